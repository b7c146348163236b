//! The stream of a job: its routes, and its form as server-sent events. `http::event_source` sends those.

use std::fmt::Write;

use bytes::Bytes;
use hyper::HeaderMap;
use serde::de::IgnoredAny;
use serde_json::json;
use trine_protocol::limits::{EVENT_STEP_BYTES_MAX, LIST_MAX, WAIT_MS_MAX};
use trine_protocol::operations;
use trine_protocol::placement::partition_name;
use trine_protocol::queue::{EmitEvents, EventsEmitted, EventsRead, JobEvent, NewEvent, ReadEvents};
use trine_protocol::{Error, ErrorCode};

use super::check::check_query;
use super::common::{ENCODING, QUEUE, RECEIPT, read_receipt};
use super::form::{DATA, FLAG, NUMBER, TEXT, range, text};
use super::input::digits;
use super::jobs::{IN_PARTITION, JOB_LOCATION, STATE, TIME_MS};
use crate::http::reply::Failure;

/// The route that also answers `GET`, with server-sent events.
pub(crate) const PATH: &str = "/v1/queue/events";

/// Ends the id of the event `end`. A browser reconnects after every response, and sends the last id that it has seen.
/// With the offset alone, a reader that has seen the end would look like one that was cut off just before it.
const END_SUFFIX: &str = "-end";

requests! {
    NEW_EVENT = NewEvent(step: String, value: Bytes) {
        *step?: text(EVENT_STEP_BYTES_MAX), "The part of the job that emits it, such as the name of a step.";
        *value: DATA, "Its JSON.";
    };
    pub(super) POSITION = EventsPosition(read: ReadEvents) {
        queue: QUEUE;
        partition?: IN_PARTITION => read.queue = partition_name(&read.queue, partition);
        id: NUMBER, "The job's id.";
        after?: NUMBER, "The offset of the last event that the reader has; by default 0.";
    };
}

answers! {
    EVENT = JobEvent(event: JobEvent) {
        offset: NUMBER, "Its position in the stream, from 1.";
        step: TEXT, "The name of a step, `after NAME` for the code that follows one, or empty before any step.";
        value?: DATA, "Its JSON; absent for a restart." => (!event.restart).then(|| Bytes::from(event.value.clone()));
        restart: FLAG, "Whether that part of the job runs again, so that the earlier events with this `step` are void.";
    };
}

routes! {
    /// Appends events to the stream of a delivery's job. With `emitted`, it may be repeated.
    changes "/v1/queue/emit" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "events": [{"step": "answer", "value": {"json": "Hello"}}]}"#,
        request: EmitRequest(emit: EmitEvents, events: Vec<(String, Bytes)>) {
            queue: QUEUE;
            receipt: RECEIPT => emit.receipt = read_receipt(receipt, &mut emit.queue);
            *events: NEW_EVENT.list_of(1, LIST_MAX), "The events, with values of at most 1 MiB in all.";
            emitted?: NUMBER, "How many events this delivery has emitted before these. None is then stored twice.";
            keep_ms?: TIME_MS, "How long the stream stays after the job's end at least; by default ten minutes.";
        },
        answer: EventsEmitted(emitted: EventsEmitted) { offset: NUMBER, "The offset of the stream's newest event." },
        execute: |caller| caller.ask(with_events(emit, events)?).await?,
    }

    /// Reads a job's stream. Repeat it with the answer's `after` until `ended`. With `GET`, it is server-sent events.
    reads "/v1/queue/events" {
        example: r#"{"queue": "jobs", "id": 1, "after": 0, "wait_ms": 500}"#,
        request: EventsRequest(read: ReadEvents) {
            ..POSITION;
            wait_ms?: range(0, WAIT_MS_MAX), "How long to wait for an event or the job's end; by default 0.";
            ..ENCODING;
        },
        answer: JobEvents(page: EventsRead) {
            events: EVENT.list(), "Oldest first; none if the wait is over.";
            missed: NUMBER, "How many events before these the reader has missed, because they were dropped or erased.";
            after: NUMBER, "The `after` of the next request.";
            ended: FLAG, "Whether the job is dead or has left its queue, and no event follows these.";
            state: STATE, "The job's state. `gone`: neither it nor its stream is known." => page.state.name();
            summary?: TEXT, "Present with `ended`: how the job has ended, for a person.";
            moved_to?: JOB_LOCATION, "Where it has moved. Its stream goes on there, with the same offsets.";
        },
        execute: |caller| operations::read_events(caller.node, &read).await?,
    }
}

fn with_events(mut emit: EmitEvents, events: Vec<(String, Bytes)>) -> Result<EmitEvents, Error> {
    for (index, (step, value)) in events.into_iter().enumerate() {
        let Some(value) = String::from_utf8(value.into()).ok().filter(|text| is_json(text)) else {
            let why = format!(r#"the value of event {index} is not JSON: send it as {{"json": ...}}"#);
            return Err(Error::new(ErrorCode::InvalidArgument, why));
        };
        emit.events.push(NewEvent { step, value });
    }
    Ok(emit)
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// The value of an event as JSON on one line, with its numbers and the order of its members as they were written. The
/// node does not parse what a native client emits, so a value that is not JSON becomes a string.
pub fn value_on_one_line(value: &str) -> String {
    // JSON has these characters only between its tokens.
    if is_json(value) { value.trim_ascii().replace(['\n', '\r', '\t'], " ") } else { json!(value).to_string() }
}

/// Reads a request for server-sent events. Returns None if its reader has seen the end already.
///
/// # Errors
/// `Faults`.
pub(crate) fn position(query: &str, headers: &HeaderMap) -> Result<Option<ReadEvents>, Failure> {
    let mut read = POSITION.parse(&mut check_query(POSITION.kind, query)?);
    let Some(last_id) = headers.get("last-event-id").filter(|id| !id.is_empty()) else { return Ok(Some(read)) };
    let last_id = last_id.to_str().unwrap_or_default();
    let before_end = last_id.strip_suffix(END_SUFFIX);
    read.after = digits(before_end.unwrap_or(last_id)).ok_or_else(|| {
        Failure::Faults(vec![(String::new(), "Last-Event-ID must be the id of an event, such as 12".into())])
    })?;
    Ok(before_end.is_none().then_some(read))
}

/// Writes a page as server-sent events, for a reader who has the events up to the offset `after`.
pub(crate) fn server_sent(page: &EventsRead, after: u64) -> String {
    let mut text = String::new();
    let mut write = |lines: std::fmt::Arguments<'_>| writeln!(text, "{lines}\n").expect("a string grows");
    if page.missed > 0 {
        write(format_args!("event: missed\nid: {}\ndata: {}", after + page.missed, json!({ "count": page.missed })));
    }
    for JobEvent { offset, step, value, restart } in &page.events {
        let step = json!(step);
        if *restart {
            write(format_args!("event: restart\nid: {offset}\ndata: {{\"step\":{step}}}"));
        } else {
            write(format_args!("id: {offset}\ndata: {{\"step\":{step},\"value\":{}}}", value_on_one_line(value)));
        }
    }
    if page.ended {
        let mut end = json!({ "state": page.state.name(), "summary": page.summary });
        if let Some(place) = &page.moved_to {
            end["moved_to"] = json!(place);
        }
        write(format_args!("event: end\nid: {}{END_SUFFIX}\ndata: {end}", page.after));
    }
    text
}
