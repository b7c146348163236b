//! What `ls`, `show` and `peek` print on a terminal. A pipe gets the lines of `queries`.

use trine_protocol::limits::{DEDUP_WINDOW_MS_DEFAULT, VISIBILITY_MS_DEFAULT};
use trine_protocol::queue::{BackOff, Expired, Flow, Overflow, PeekedMessage, Policy, QueueLine, QueueShown};

use crate::terminal::duration::text_of;
use crate::terminal::human::{size, span};
use crate::terminal::layout;
use crate::text::printable::escaped;

use super::policy::{limits_text, weights_text};
use super::queries::{flow_name, reason_name};

fn name(line: &QueueLine) -> String {
    if line.flow == Flow::Open { line.queue.clone() } else { format!("{} ({})", line.queue, flow_name(line.flow)) }
}

pub(super) fn list(lines: &[QueueLine]) -> String {
    if lines.is_empty() {
        return "no queues; `trine queue push QUEUE MESSAGE` makes one\n".to_owned();
    }
    let row = |line: &QueueLine| {
        let [ready, in_flight, delayed, dead] =
            [line.ready, line.in_flight, line.delayed, line.dead].map(|count| count.to_string());
        let oldest = if line.ready > 0 { span(line.oldest_ready_ms) } else { "-".to_owned() };
        [name(line), ready, in_flight, delayed, dead, oldest, size(line.bytes), line.waiting.to_string()]
    };
    let heading = ["QUEUE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "OLDEST", "SIZE", "IDLE CONSUMERS"];
    layout::headed(heading, lines.iter().map(row))
}

pub(super) fn show(QueueShown { line, group, policy, limits, profile }: &QueueShown) -> String {
    let QueueLine { ready, in_flight, delayed, dead, .. } = line;
    let mut facts = vec![
        ("queue", format!("{}, in group {group}", escaped(&name(line)))),
        ("messages", format!("{ready} ready, {in_flight} in flight, {delayed} delayed, {dead} dead")),
        ("size", size(line.bytes)),
    ];
    facts.extend((*ready > 0).then(|| ("oldest ready", span(line.oldest_ready_ms))));
    facts.push(("idle consumers", line.waiting.to_string()));
    facts.push(("policy", if policy.is_some() { "declared" } else { "not declared" }.to_owned()));
    facts.extend(settings(&policy.as_deref().cloned().unwrap_or_default()));
    facts.extend(limits.map(|limits| ("limits", limits_text(limits))));
    facts.extend(profile.iter().flat_map(|profile| super::profile::facts(profile)));
    Vec::from_iter(facts.iter().map(|(name, value)| format!("{name:21}{value}"))).join("\n")
}

/// The settings that apply, under the names of their options. Those that are off are left out, except for retries.
fn settings(policy: &Policy) -> impl Iterator<Item = (&'static str, String)> {
    let time = |ms: u32| text_of(ms.into());
    let or_default = |ms, default| Some(if ms == 0 { format!("{} (default)", time(default)) } else { time(ms) });
    let count = |count: u64| (count > 0).then(|| count.to_string());
    let flag = |is_set: bool| is_set.then(|| "yes".to_owned());
    let back_off = match policy.back_off {
        BackOff::None => "none".to_owned(),
        BackOff::Fixed { ms } => time(ms),
        BackOff::Linear { step_ms, max_ms } => format!("{} more each time, up to {}", time(step_ms), time(max_ms)),
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => {
            format!("{}, doubling up to {}, with {jitter_percent} % jitter", time(first_ms), time(max_ms))
        }
    };
    let all = [
        ("  max-deliveries", count(policy.max_deliveries.into()).or_else(|| Some("no limit".to_owned()))),
        ("  back-off", Some(back_off)),
        ("  visibility", or_default(policy.visibility_ms, VISIBILITY_MS_DEFAULT)),
        ("  dedup-window", or_default(policy.dedup_window_ms, DEDUP_WINDOW_MS_DEFAULT)),
        ("  messages-max", count(policy.messages_max)),
        ("  bytes-max", (policy.bytes_max > 0).then(|| size(policy.bytes_max))),
        ("  age-max", (policy.age_ms_max > 0).then(|| text_of(policy.age_ms_max))),
        ("  drop-oldest", flag(policy.overflow == Overflow::DropOldest)),
        ("  bury-expired", flag(policy.expired == Expired::Bury)),
        ("  ageing", (policy.ageing_ms > 0).then(|| time(policy.ageing_ms))),
        ("  key-in-flight-max", count(policy.key_in_flight_max.into())),
        ("  fair", flag(policy.fair)),
        ("  weight", (!policy.weights.is_empty()).then(|| weights_text(policy))),
        ("  partitions", count(policy.partitions.into())),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

pub(super) fn peek(messages: &[(Option<u32>, PeekedMessage)]) -> String {
    let row = |(partition, message): &(Option<u32>, PeekedMessage)| {
        let partition = partition.map(|number| format!("#{number}")).unwrap_or_default();
        let due = if message.due_in_ms > 0 { span(message.due_in_ms) } else { String::new() };
        let dead = message.dead.as_ref().map(|dead| match dead.note.as_str() {
            "" => reason_name(dead.reason).to_owned(),
            note => format!("{}: {note}", reason_name(dead.reason)),
        });
        [
            format!("{}{partition}", message.id),
            span(message.age_ms),
            message.deliveries.to_string(),
            due,
            message.consumer.clone(),
            dead.unwrap_or_default(),
            String::from_utf8_lossy(&message.body).into_owned(),
        ]
    };
    let heading = ["ID", "AGE", "DELIVERIES", "DUE IN", "CONSUMER", "REASON", "BODY"].map(str::to_owned);
    let rows = Vec::from_iter(std::iter::once(heading).chain(messages.iter().map(row)));
    let used = Vec::from_iter((0..rows[0].len()).filter(|column| rows[1..].iter().any(|row| !row[*column].is_empty())));
    layout::table(&Vec::from_iter(rows.iter().map(|row| used.iter().map(|column| row[*column].clone()).collect())))
}
