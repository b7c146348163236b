//! Commands that read queues and messages and change nothing.

use serde_json::{Map, Value, json};
use trine_protocol::queue::{
    About, Attempt, AttemptEnd, Cause, DeadReason, Flow, MessageState, PeekedMessage, QueueLine,
};

use crate::cli::client::{ClientArgs, text_member};
use crate::cli::delivery::headers_json;
use crate::cli::{Exit, Failure, print, shown_body};
use crate::printable::escaped;

use super::partitions;
use super::policy::settings_json;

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

fn reason_name(reason: DeadReason) -> &'static str {
    match reason {
        DeadReason::MaxDeliveries => "max-deliveries",
        DeadReason::Rejected => "rejected",
        DeadReason::Expired => "expired",
        DeadReason::TooOld => "too-old",
    }
}

fn line_json(line: &QueueLine) -> Value {
    json!({
        "queue": line.queue,
        "declared": line.declared,
        "flow": flow_name(line.flow),
        "ready": line.ready,
        "held_by_key": line.held_by_key,
        "delayed": line.delayed,
        "in_flight": line.in_flight,
        "dead": line.dead,
        "bytes": line.bytes,
        "oldest_ready_ms": line.oldest_ready_ms,
        "waiting": line.waiting,
    })
}

fn line_text(line: &QueueLine) -> String {
    let QueueLine { queue, ready, delayed, in_flight, dead, bytes, waiting, .. } = line;
    let flow = if line.flow == Flow::Open { String::new() } else { format!(", {}", flow_name(line.flow)) };
    let queue = escaped(queue);
    format!(
        "{queue}\t{ready} ready, {in_flight} in flight, {delayed} delayed, {dead} dead, {bytes} bytes, {waiting} waiting{flow}\n"
    )
}

pub(super) async fn list(client: &ClientArgs) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut lines: Vec<QueueLine> = Vec::new();
    for group in 0..connected.ring().groups() {
        let mut after = String::new();
        loop {
            let page = connected.list_queues(group, after.as_str()).await?;
            after = page.queues.last().map_or(String::new(), |line| line.queue.clone());
            lines.extend(page.queues);
            if !page.more {
                break;
            }
        }
    }
    lines.sort_unstable_by(|one, other| one.queue.cmp(&other.queue));
    for line in &lines {
        let text = if client.json { format!("{}\n", line_json(line)) } else { line_text(line) };
        print(text.as_bytes())?;
    }
    Ok(Exit::Done)
}

pub(super) async fn show(client: &ClientArgs, queue: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut shown = connected.show_queue(queue).await?;
    if shown.line.queue.is_empty() {
        return Err(Failure::new(Exit::Nothing, format!("there is no queue '{queue}'")));
    }
    for part in partitions::of_shown(queue, &shown) {
        add(&mut shown.line, &connected.show_queue(part).await?.line);
    }
    let policy = shown.policy.as_ref().map(|policy| format!("{policy:?}"));
    let mut json = line_json(&shown.line);
    if let Value::Object(object) = &mut json {
        object.insert("group".into(), shown.group.into());
        object.insert("policy".into(), policy.clone().into());
        object.insert("policy_settings".into(), shown.policy.as_deref().map(settings_json).into());
    }
    let policy = policy.unwrap_or_else(|| "not declared".to_owned());
    client.answer(format!("{}group {}\n{policy}", line_text(&shown.line), shown.group), &json)
}

/// Counts the messages of a partition for its queue.
fn add(all: &mut QueueLine, part: &QueueLine) {
    all.ready += part.ready;
    all.held_by_key += part.held_by_key;
    all.delayed += part.delayed;
    all.in_flight += part.in_flight;
    all.dead += part.dead;
    all.bytes += part.bytes;
    all.oldest_ready_ms = all.oldest_ready_ms.max(part.oldest_ready_ms);
    // A consumer waits at every partition.
    all.waiting = all.waiting.max(part.waiting);
}

pub(super) async fn peek(
    client: &ClientArgs,
    queue: &str,
    state: MessageState,
    after: u64,
    count: u32,
) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let answer = connected.peek(queue, state, after, count).await;
    let mut messages: Vec<(Option<u32>, PeekedMessage)> = Vec::new();
    // An id belongs to one partition, so `--after` needs the name of that.
    if let Some(parts) = partitions::refused(&answer).filter(|_| after == 0) {
        let mut left = count;
        for (number, part) in (0..parts).zip(partitions::names(queue, parts)) {
            let page = connected.peek(part, state, 0, left).await?.messages;
            left = left.saturating_sub(page.len() as u32);
            messages.extend(page.into_iter().map(|message| (Some(number), message)));
            if left == 0 {
                break;
            }
        }
    } else {
        messages.extend(answer?.messages.into_iter().map(|message| (None, message)));
    }
    if messages.is_empty() {
        return Err(Failure::new(Exit::Nothing, format!("no message of queue '{queue}' is {}", state_name(state))));
    }
    for (partition, message) in messages {
        let line = match client.json {
            true => format!("{}\n", with_partition(message_json(&message), partition)).into_bytes(),
            false => message_text(&message, partition),
        };
        print(&line)?;
    }
    Ok(Exit::Done)
}

/// An object with the number of the partition that it is about, if there is one.
fn with_partition(mut object: Value, partition: Option<u32>) -> Value {
    if let Some(number) = partition {
        object["partition"] = number.into();
    }
    object
}

fn message_json(message: &PeekedMessage) -> Value {
    let mut object = Map::from_iter([text_member("message", &message.body)]);
    let attempts: Vec<String> = message.history.iter().map(|attempt| format!("{attempt:?}")).collect();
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
        "history": attempts,
        "events": message.history.iter().map(attempt_json).collect::<Vec<_>>(),
    });
    if let Value::Object(fields) = fields {
        object.extend(fields);
    }
    Value::Object(object)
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
    let body = shown_body(&message.body, escaped);
    let partition = partition.map(|number| format!("#{number}")).unwrap_or_default();
    [format!("{}{partition}\t{}\t", message.id, words.join(", ")).as_bytes(), &body, b"\n"].concat()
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
    // A group without a quorum shows nothing, but the node still explains that.
    let parts = connected.show_queue(queue).await.map(|shown| partitions::of_shown(queue, &shown)).unwrap_or_default();
    let mut asked: Vec<(Option<u32>, String)> =
        parts.into_iter().zip(0_u32..).map(|(part, number)| (Some(number), part)).collect();
    if asked.is_empty() {
        asked.push((None, queue.to_owned()));
    }
    let (mut summaries, mut lines) = (Vec::new(), Vec::new());
    let (mut names, mut sentences, mut details) = (Vec::new(), Vec::new(), Vec::new());
    for (partition, name) in asked {
        let explained = connected.explain_queue(name.as_str(), about.clone()).await?;
        let prefix = if partition.is_some() { format!("{name}: ") } else { String::new() };
        let summary = format!("{prefix}{}", explained.summary);
        if explained.causes.is_empty() {
            lines.push(escaped(&summary).into_owned());
        }
        summaries.push(summary);
        for cause in &explained.causes {
            let sentence = format!("{prefix}{cause}");
            // A sentence may quote a key, a consumer or a reason.
            lines.push(escaped(&sentence).into_owned());
            sentences.push(sentence);
            names.push(cause_name(cause));
            details.push(with_partition(cause_json(cause), partition));
        }
    }
    client.answer(
        lines.join("\n"),
        &json!({ "summary": summaries.join("; "), "causes": names, "sentences": sentences, "details": details }),
    )
}

/// The name of a cause without its fields.
fn cause_name(cause: &Cause) -> String {
    let debug = format!("{cause:?}");
    debug.split([' ', '{', '(']).next().unwrap_or_default().to_owned()
}

/// The name of a cause under `cause`, and its fields.
fn cause_json(cause: &Cause) -> Value {
    let mut object = Map::from_iter([("cause".to_owned(), cause_name(cause).into())]);
    // A cause with fields is serialised as `{ NAME: { FIELD: VALUE } }`, one without as its name.
    if let Ok(Value::Object(named)) = serde_json::to_value(cause) {
        object.extend(named.into_iter().filter_map(|(_, fields)| fields.as_object().cloned()).flatten());
    }
    if let Cause::Dead { reason, .. } = cause {
        object.insert("reason".into(), reason_name(*reason).into());
    }
    Value::Object(object)
}
