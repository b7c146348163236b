//! What `ls`, `show` and `peek` print on a terminal. A pipe gets the lines of `queries`.

use trine_protocol::operations::Kind;
use trine_protocol::queue::{AttemptEnd, Feed, Flow, PeekedMessage, QueueLine, QueueShown};
use trine_text::printable::escaped;

use super::history::id_text;
use super::queries::{flow_name, reason_name};
use super::settings::{self, limits_text};
use crate::terminal::human::{size, span};
use crate::terminal::layout;

fn name(line: &QueueLine, kind: Kind) -> String {
    let marks = [(kind == Kind::Topic).then_some("topic"), (line.flow != Flow::Open).then(|| flow_name(line.flow))];
    let marks = Vec::from_iter(marks.into_iter().flatten());
    if marks.is_empty() { line.queue.clone() } else { format!("{} ({})", line.queue, marks.join(", ")) }
}

/// The part of the delayed messages that is retrying, if there is one.
fn retrying(line: &QueueLine) -> String {
    if line.retrying() > 0 { format!(" ({} retrying)", line.retrying()) } else { String::new() }
}

pub(super) fn list(lines: &[(QueueLine, Kind)]) -> String {
    if lines.is_empty() {
        return "no queues; `trine queue push QUEUE MESSAGE` makes one\n".to_owned();
    }
    let row = |(line, kind): &(QueueLine, Kind)| {
        let [ready, in_flight, dead] = [line.ready, line.in_flight, line.dead].map(|count| count.to_string());
        let delayed = format!("{}{}", line.delayed, retrying(line));
        let oldest = if line.ready > 0 { span(line.oldest_ready_ms) } else { "-".to_owned() };
        [name(line, *kind), ready, in_flight, delayed, dead, oldest, size(line.bytes), line.waiting.to_string()]
    };
    let heading = ["QUEUE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "OLDEST", "SIZE", "IDLE CONSUMERS"];
    layout::headed(heading, lines.iter().map(row))
}

pub(super) fn show(
    QueueShown { line, group, policy, limits, profile }: &QueueShown,
    kind: Kind,
    feeds: &[Feed],
) -> String {
    let QueueLine { ready, in_flight, delayed, dead, .. } = line;
    let mut facts = vec![
        ("queue", format!("{}, in group {group}", escaped(&name(line, kind)))),
        ("messages", format!("{ready} ready, {in_flight} in flight, {delayed} delayed{}, {dead} dead", retrying(line))),
        ("size", size(line.bytes)),
    ];
    facts.extend((*ready > 0).then(|| ("oldest ready", span(line.oldest_ready_ms))));
    let health = line.health.as_deref().cloned().unwrap_or_default();
    facts.extend(health.paused_ms.map(|ms| ("paused for", span(ms))));
    facts.extend(
        health
            .failing
            .map(|failing| ("failing", escaped(&format!("for {}, {failing}", span(failing.for_ms))).into_owned())),
    );
    facts.extend(health.looping.map(|looping| ("looping", escaped(&looping.to_string()).into_owned())));
    facts.extend(feeds.iter().map(|feed| ("source", escaped(&feed.to_string()).into_owned())));
    facts.push(("idle consumers", line.waiting.to_string()));
    facts.push(("policy", if policy.is_some() { "declared" } else { "not declared" }.to_owned()));
    let line = |(name, value): (&str, String)| format!("{name:21}{value}");
    let mut lines: Vec<String> = facts.into_iter().map(line).collect();
    let policy = policy.as_deref().cloned().unwrap_or_default();
    lines.extend(settings::facts(&policy).map(|(flag, value)| line((&format!("  {flag}"), value))));
    lines.extend(limits.map(|limits| line(("limits", limits_text(limits)))));
    lines.extend(profile.iter().flat_map(|profile| super::profile::facts(profile)).map(line));
    lines.join("\n")
}

pub(super) fn peek(messages: &[(Option<u32>, PeekedMessage)]) -> String {
    let row = |(partition, message): &(Option<u32>, PeekedMessage)| {
        let due = if message.due_in_ms > 0 { span(message.due_in_ms) } else { String::new() };
        let dead = message.dead.as_ref().map(|dead| match dead.note.as_str() {
            "" => reason_name(dead.reason).to_owned(),
            note => format!("{}: {note}", reason_name(dead.reason)),
        });
        let last = message.history.last().map(|attempt| match &attempt.end {
            AttemptEnd::TimedOut => "timed out".to_owned(),
            AttemptEnd::GivenBack(reason) => reason.clone(),
        });
        [
            id_text(message.id, *partition),
            span(message.age_ms),
            message.deliveries.to_string(),
            due,
            message.consumer.clone(),
            dead.or(last).unwrap_or_default(),
            String::from_utf8_lossy(&message.body).into_owned(),
        ]
    };
    let heading = ["ID", "AGE", "DELIVERIES", "DUE IN", "CONSUMER", "REASON", "BODY"].map(str::to_owned);
    let rows = Vec::from_iter(std::iter::once(heading).chain(messages.iter().map(row)));
    let used = Vec::from_iter((0..rows[0].len()).filter(|column| rows[1..].iter().any(|row| !row[*column].is_empty())));
    layout::table(&Vec::from_iter(rows.iter().map(|row| used.iter().map(|column| row[*column].clone()).collect())))
}
