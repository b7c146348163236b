//! The stream of a job: the events that its workers emit, for readers who follow it while it runs.

use serde::{Deserialize, Serialize};

use super::{JobPlace, JobState, Receipt};
use crate::error::Error;
use crate::limits::{EVENT_STEP_BYTES_MAX, LIST_MAX, VALUE_BYTES_MAX};
use crate::spec::specs;
use crate::validate;

/// Appends events to the stream of the job that a delivery belongs to.
///
/// If an earlier attempt has emitted events under the same `step`, the stream first gets a [`JobEvent::restart`]. But
/// events with an empty `step` are left out if that attempt has gone on to a step, since they only replay its own.
/// A function that an earlier delivery has left without an outcome is restarted by [`super::ResumeSteps`].
///
/// A stream keeps its newest [`crate::limits::STREAM_BYTES_MAX`] bytes. It moves with its job. After the job's end it
/// stays for the longest of the job's `keep_ms`, this `keep_ms` and [`crate::limits::STREAM_MS_MIN`], unless it is erased.
///
/// Errors: those of [`super::Extend`]; `TooLarge` for the first data of a job if jobs that have not ended fill the quota
/// `job_data_bytes`. The streams of ended jobs are dropped before that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EmitEvents {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// 1 to [`crate::limits::LIST_MAX`] events, whose values have at most [`crate::limits::VALUE_BYTES_MAX`] bytes in all.
    pub events: Vec<NewEvent>,
    /// How many events this delivery has emitted before these. Those that are stored already are left out, so the
    /// request may be repeated. With nil, all are appended.
    #[serde(default)]
    pub emitted: Option<u64>,
    /// How long the stream stays after the job's end at least, in milliseconds, up to [`crate::limits::TTL_MS_MAX`].
    #[serde(default)]
    pub keep_ms: u64,
}

/// An event that a worker emits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewEvent {
    /// As in [`JobEvent::step`], at most [`crate::limits::EVENT_STEP_BYTES_MAX`] bytes.
    pub step: String,
    /// Its value, as JSON.
    pub value: String,
}

/// Answer to [`EmitEvents`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EventsEmitted {
    /// The offset of the stream's newest event.
    pub offset: u64,
}

/// Reads the next events of a job's stream. To follow it, repeat the request with the answer's `after` until `ended`.
/// The node follows a job that has moved without having died.
///
/// Errors: `QueuePartitioned`; `InvalidArgument` if `after` is beyond the end of the stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadEvents {
    /// Name of the queue.
    pub queue: String,
    /// The job's id.
    pub id: u64,
    /// The offset of the last event that the reader has; 0 to read from the start.
    #[serde(default)]
    pub after: u64,
    /// Waits this many milliseconds, 0 to [`crate::limits::WAIT_MS_MAX`], for an event or the job's end.
    #[serde(default)]
    pub wait_ms: u32,
    /// As in [`super::ReadJobValue::as_consumer`].
    #[serde(default)]
    pub as_consumer: bool,
}

/// Answer to [`ReadEvents`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EventsRead {
    /// The next events, oldest first.
    pub events: Vec<JobEvent>,
    /// The number of events before these that the reader has missed, because they were dropped or erased.
    pub missed: u64,
    /// The `after` of the next request.
    pub after: u64,
    /// The job is dead or has left its queue, and no event follows these.
    pub ended: bool,
    /// The job's state. `Gone` means that the group knows neither the job nor its stream any more.
    pub state: JobState,
    /// If the stream has ended: how the job has, as a sentence for people to read.
    pub summary: String,
    /// Where the job has moved to. Its stream goes on there, with the same offsets.
    pub moved_to: Option<JobPlace>,
}

/// An event in the stream of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEvent {
    /// Its position in the stream, from 1.
    pub offset: u64,
    /// The part of the job that has emitted it: the name of a step, `after NAME` for the code that follows a step, or
    /// empty for the code before any step. Once that part has saved a bookmark with [`super::SaveProgress`], `from OFFSET`
    /// follows.
    pub step: String,
    /// Its value, as JSON. Empty for a restart.
    pub value: String,
    /// That part of the job runs again, so the earlier events with the same `step` no longer count.
    pub restart: bool,
}

impl EmitEvents {
    /// Appends these events.
    pub fn new(queue: impl Into<String>, receipt: Receipt, events: Vec<NewEvent>) -> Self {
        Self { queue: queue.into(), receipt, events, emitted: None, keep_ms: 0 }
    }
}

impl EventsEmitted {
    /// The answer for a stream whose newest event has this offset.
    pub fn new(offset: u64) -> Self {
        Self { offset }
    }
}

impl ReadEvents {
    /// Reads the events after an offset, without a wait.
    pub fn new(queue: impl Into<String>, id: u64, after: u64) -> Self {
        Self { queue: queue.into(), id, after, wait_ms: 0, as_consumer: false }
    }
}

fn bytes_of(events: &[NewEvent]) -> usize {
    events.iter().map(|event| event.value.len()).sum()
}

fn check_events(events: &[NewEvent]) -> Result<(), Error> {
    validate::count("events", events, 1, LIST_MAX)?;
    for event in events {
        validate::at_most("the step of an event", event.step.len(), EVENT_STEP_BYTES_MAX)?;
    }
    validate::at_most("the sum of the events' values", bytes_of(events), VALUE_BYTES_MAX)
}

specs! {
    EmitEvents { queue, receipt, events, emitted, keep_ms } {
        check: [name("queue", queue), check_events(events), in_range("keep_ms", *keep_ms, 0, TTL_MS_MAX)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { payload_bytes: bytes_of(events), grows: Some(Growth::JobData), ..Effect::NONE },
    }
    ReadEvents { queue, id, after, wait_ms, as_consumer } {
        check: [name("queue", queue), in_range("wait_ms", *wait_ms, 0, WAIT_MS_MAX)],
        needs: [On(if *as_consumer { QueueTake } else { QueueLook }, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { waits: *wait_ms > 0, ..Effect::NONE },
    }
}
