//! Commands that read queues and messages and change nothing.

use serde_json::{Map, Value, json};
use trine_http::v1::objects;
use trine_protocol::operations::{self, AnyCause, Explanation, Kind, Page};
use trine_protocol::queue::{
    About, Attempt, AttemptEnd, Cause, Flow, JobPlace, MessageState, Peek, PeekedMessage, QueueLine,
};

pub(super) use trine_protocol::words::reason_name;

use trine_text::printable::escaped;

use super::admin::no_queue;
use super::settings::{limits_json, limits_text, settings_json, settings_line};
use super::{profile, screen};
use crate::commands::delivery::headers_json;
use crate::terminal::client::{ClientArgs, merged, with_text};
use crate::terminal::output::is_for_people;
use crate::terminal::{Exit, Failure, print, print_data, print_error};

pub(super) fn state_name(state: MessageState) -> &'static str {
    match state {
        MessageState::Ready => "ready",
        MessageState::Delayed => "delayed",
        MessageState::InFlight => "in-flight",
        MessageState::Dead => "dead",
    }
}

pub(super) fn flow_name(flow: Flow) -> &'static str {
    match flow {
        Flow::Open => "open",
        Flow::Paused => "paused",
        Flow::Draining => "draining",
    }
}

fn line_json(line: &QueueLine, kind: Kind) -> Value {
    json!({
        "queue": line.queue,
        "kind": if kind == Kind::Topic { "topic" } else { "queue" },
        "declared": line.declared,
        "flow": flow_name(line.flow),
        "ready": line.ready,
        "held_by_key": line.held_by_key,
        "delayed": line.delayed,
        "retrying": line.retrying(),
        "in_flight": line.in_flight,
        "dead": line.dead,
        "bytes": line.bytes,
        "oldest_ready_ms": line.oldest_ready_ms,
        "waiting": line.waiting,
        "failing": line.health.as_ref().and_then(|health| health.failing.as_ref()),
        "looping": line.health.as_ref().and_then(|health| health.looping.as_ref()),
        "paused_ms": line.health.as_ref().and_then(|health| health.paused_ms),
    })
}

fn line_text(line: &QueueLine, kind: Kind) -> String {
    let QueueLine { queue, ready, delayed, in_flight, dead, bytes, waiting, .. } = line;
    let flow = if line.flow == Flow::Open { String::new() } else { format!(", {}", flow_name(line.flow)) };
    let queue = escaped(queue);
    let kind = if kind == Kind::Topic { ", topic" } else { "" };
    format!(
        "{queue}\t{ready} ready, {in_flight} in flight, {delayed} delayed, {dead} dead, {bytes} bytes, {waiting} waiting{kind}{flow}\n"
    )
}

pub(super) async fn list(client: &ClientArgs) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let groups = connected.ring().groups();
    let lines = operations::with_kinds(&connected, 0..groups, operations::list(&connected, groups).await?).await?;
    if is_for_people() && !client.json {
        return print(screen::list(&lines).as_bytes()).map(|()| Exit::Done);
    }
    for (line, kind) in &lines {
        let text = if client.json { format!("{}\n", line_json(line, *kind)) } else { line_text(line, *kind) };
        print(text.as_bytes())?;
    }
    Ok(Exit::Done)
}

pub(super) async fn show(client: &ClientArgs, queue: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let shown = operations::show(&connected, queue).await?;
    let feeds = operations::feeds(&connected, connected.ring().groups(), queue).await;
    if shown.line.queue.is_empty() {
        feeds.feeds.iter().for_each(|feed| print_error(&feed.to_string()));
        return Err(no_queue(&connected, queue).await);
    }
    let kind = operations::kind_of(&connected, &shown.line).await?;
    let mut json = line_json(&shown.line, kind);
    json["feeds"] = feeds.feeds.iter().map(objects::feed).collect();
    json["more_feeds"] = feeds.more.into();
    json["group"] = shown.group.into();
    json["policy_settings"] = shown.policy.as_deref().map(settings_json).into();
    json["limits"] = shown.limits.map(limits_json).into();
    if let Some(profile) = &shown.profile {
        json["profile"] = profile::json(profile);
    }
    if is_for_people() {
        return client.answer_lines(screen::show(&shown, kind, &feeds.feeds), &json);
    }
    let policy = shown.policy.as_deref().map_or_else(|| "not declared".to_owned(), settings_line);
    let mut lines = vec![format!("{}group {}", line_text(&shown.line, kind), shown.group), policy];
    lines.extend(shown.limits.map(limits_text));
    lines.extend(
        shown.profile.iter().flat_map(|profile| profile::facts(profile)).map(|(name, text)| format!("{name} {text}")),
    );
    lines.extend(feeds.feeds.iter().map(|feed| escaped(&feed.to_string()).into_owned()));
    client.answer_lines(lines.join("\n"), &json)
}

pub(super) async fn peek(
    client: &ClientArgs,
    queue: &str,
    state: MessageState,
    after: u64,
    count: u32,
) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut peek = Peek { queue: queue.to_owned(), state, after, count_max: count };
    let mut from = None;
    let mut messages: Vec<(Option<u32>, PeekedMessage)> = Vec::new();
    loop {
        let Page { messages: page, partition, next } = operations::peek(&connected, &peek, from).await?;
        peek.count_max = peek.count_max.saturating_sub(page.len() as u32);
        messages.extend(page.into_iter().map(|message| (partition, message)));
        let Some((number, id)) = next.filter(|_| peek.count_max > 0) else { break };
        (from, peek.after) = (Some(number), id);
    }
    if messages.is_empty() {
        return Err(Failure::new(Exit::Nothing, format!("no message of queue '{queue}' is {}", state_name(state))));
    }
    if is_for_people() && !client.json {
        return print(screen::peek(&messages).as_bytes()).map(|()| Exit::Done);
    }
    for (partition, message) in messages {
        let line = match client.json {
            true => format!("{}\n", with_partition(message_json(&message), partition)).into_bytes(),
            false => message_text(&message, partition),
        };
        print_data(&line, client.json)?;
    }
    Ok(Exit::Done)
}

/// An object with the number of the partition that it is about, if there is one.
pub(super) fn with_partition(mut object: Value, partition: Option<u32>) -> Value {
    if let Some(number) = partition {
        object["partition"] = number.into();
    }
    object
}

pub(super) fn message_json(message: &PeekedMessage) -> Value {
    let fields = json!({
        "id": message.id,
        "state": state_name(message.state),
        "age_ms": message.age_ms,
        "deliveries": message.deliveries,
        "consumer": message.consumer,
        "due_in_ms": message.due_in_ms,
        "priority": message.attributes.priority,
        "key": message.attributes.key,
        "tenant": message.attributes.tenant,
        "headers": headers_json(&message.attributes.headers),
        "dead": message.dead.as_ref().map(|dead| reason_name(dead.reason)),
        "note": message.dead.as_ref().map(|dead| dead.note.clone()),
        "events": message.history.iter().map(attempt_json).collect::<Vec<_>>(),
    });
    merged(with_text(json!({}), "message", &message.body), fields)
}

fn attempt_json(attempt: &Attempt) -> Value {
    let Attempt { token, consumer, end, ended_ms } = attempt;
    let (end, reason) = match end {
        AttemptEnd::TimedOut => ("timed-out", None),
        AttemptEnd::GivenBack(reason) => ("given-back", Some(reason)),
    };
    json!({ "token": token, "consumer": consumer, "end": end, "reason": reason, "ended_ms": ended_ms })
}

fn message_text(message: &PeekedMessage, partition: Option<u32>) -> Vec<u8> {
    let mut words = vec![format!("{} ms old", message.age_ms), format!("{} deliveries", message.deliveries)];
    if !message.consumer.is_empty() {
        words.push(format!("by {}", escaped(&message.consumer)));
    }
    if message.due_in_ms > 0 {
        words.push(format!("due in {} ms", message.due_in_ms));
    }
    if let Some(dead) = &message.dead {
        words.push(format!("{} {}", reason_name(dead.reason), escaped(&dead.note)).trim_end().to_owned());
    }
    let partition = partition.map(|number| format!("#{number}")).unwrap_or_default();
    [format!("{}{partition}\t{}\t", message.id, words.join(", ")).as_bytes(), &message.body, b"\n"].concat()
}

pub(super) async fn explain(
    client: &ClientArgs,
    queue: &str,
    message: Option<u64>,
    consumer: Option<String>,
) -> Result<Exit, Failure> {
    let about = match (message, consumer) {
        (Some(id), _) => About::Message(id),
        (None, Some(consumer)) => About::Consumer(consumer),
        (None, None) => About::Queue,
    };
    let connected = client.connect().await?;
    let all = operations::explain(&connected, queue, &about).await?;
    let (mut summaries, mut lines) = (Vec::new(), Vec::new());
    let (mut sentences, mut details) = (Vec::new(), Vec::new());
    for explanation in &all {
        let (Explanation { queue: name, partition, explained }, causes) = (explanation, explanation.causes());
        let prefix = if partition.is_some() { format!("{name}: ") } else { String::new() };
        // A sentence may quote a key, a consumer or a reason.
        let line = |sentence: &str| escaped(&format!("{prefix}{sentence}")).into_owned();
        let summary = format!("{prefix}{}", explained.summary);
        if explained.causes.is_empty() && causes.first().is_none_or(|first| first.to_string() != explained.summary) {
            lines.push(line(&explained.summary));
        }
        summaries.push(summary);
        for cause in causes {
            let sentence = format!("{prefix}{cause}");
            lines.push(line(&cause.to_string()));
            sentences.push(sentence);
            details.push(with_partition(cause_json(cause), *partition));
        }
    }
    let mut json = json!({ "summary": summaries.join("; "), "sentences": sentences, "details": details });
    if let (Some(id), [only]) = (message, &all[..]) {
        let (way, held_up) = super::children::holdup(&connected, &JobPlace { queue: only.queue.clone(), id }).await;
        if !way.is_empty() {
            json["held_up_by"] = way.iter().map(super::children::json).collect();
        }
        lines.extend(held_up);
    }
    client.answer_lines(lines.join("\n"), &json)
}

/// The name of a cause under `cause`, and its fields.
fn cause_json(any: AnyCause<'_>) -> Value {
    let cause = match any {
        AnyCause::Typed(cause) => cause,
        AnyCause::Further(cause) => return json!({ "cause": cause.kind, "ends_in_ms": cause.ends_in_ms }),
    };
    let mut object = Map::from_iter([("cause".to_owned(), any.name().into())]);
    // A cause with fields is serialised as `{ NAME: { FIELD: VALUE } }`, one without as its name.
    if let Ok(Value::Object(named)) = serde_json::to_value(cause) {
        object.extend(named.into_iter().filter_map(|(_, fields)| fields.as_object().cloned()).flatten());
    }
    if let Cause::Dead { reason, .. } = cause {
        object.insert("reason".into(), reason_name(*reason).into());
    }
    Value::Object(object)
}
