//! A job's progress and traceback, and single values of its steps.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::steps::check_step;
use super::{JobPlace, JobState, Receipt, StepName};
use crate::spec::specs;
use crate::validate::holds;

/// Saves the progress of the job that a delivery belongs to, in place of the earlier one. It moves with the job, and
/// ends with it.
///
/// Errors: those of [`super::Extend`]; `StaleReceipt` if the job has left its queue; `TooLarge` for the first
/// data of a job if jobs that have not ended fill the quota `job_data_bytes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SaveProgress {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// The progress, at most [`crate::limits::VALUE_BYTES_MAX`] bytes. The packages read it as JSON.
    pub value: Bytes,
    /// Removes it after so many milliseconds of log time, up to [`crate::limits::TTL_MS_MAX`]; 0 keeps it for as long as
    /// the job.
    #[serde(default)]
    pub keep_ms: u64,
    /// Counts the saves of this delivery, from 1. A save that arrives after one with a higher number changes nothing.
    /// With 0, it is stored in any case.
    #[serde(default)]
    pub number: u64,
    /// The part of the job that would go on from this progress if it ran again, as in [`super::NewEvent::step`]. No
    /// restart voids the events that it has stored so far. Nil if the progress is only for display.
    #[serde(default)]
    pub step: Option<String>,
}

/// Answer to [`SaveProgress`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProgressSaved {}

/// Reads one value of a job.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadJobValue {
    /// Name of the queue.
    pub queue: String,
    /// The job's id.
    pub id: u64,
    /// The value to read.
    pub which: JobValue,
    /// For a step: waits this many milliseconds, 0 to [`crate::limits::WAIT_MS_MAX`], until it has a result or has failed.
    #[serde(default)]
    pub wait_ms: u32,
    /// The client is the job's consumer, so it needs the permission `queue:take`. Otherwise it needs `queue:look`, and
    /// `cache:read` on the key of the job's result. The value of a step always needs `queue:take`.
    #[serde(default)]
    pub as_consumer: bool,
}

/// Names one value of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JobValue {
    /// What [`SaveProgress`] has stored last.
    #[default]
    Progress,
    /// The traceback that [`super::ReportAttempts`] has brought for the job's last delivery.
    Traceback,
    /// The result of this step.
    Step(StepName),
}

/// Answer to [`ReadJobValue`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobValueRead {
    /// Nil if the job has no such value, or has left its queue.
    pub value: Option<Bytes>,
    /// The job's state.
    pub state: JobState,
    /// Where the job was before it moved here, newest first.
    pub earlier: Vec<JobPlace>,
    /// Where it has moved to. The node reads a progress or a traceback there.
    pub moved_to: Option<JobPlace>,
}

impl SaveProgress {
    /// Saves a value for as long as this delivery's job exists.
    pub fn new(queue: impl Into<String>, receipt: Receipt, value: impl Into<Bytes>) -> Self {
        Self { queue: queue.into(), receipt, value: value.into(), keep_ms: 0, number: 0, step: None }
    }
}

impl ReadJobValue {
    /// Reads a value without a wait.
    pub fn new(queue: impl Into<String>, id: u64, which: JobValue) -> Self {
        Self { queue: queue.into(), id, which, wait_ms: 0, as_consumer: false }
    }

    /// Whether it needs the permission `queue:take`.
    pub fn is_of_consumer(&self) -> bool {
        self.as_consumer || matches!(self.which, JobValue::Step(_))
    }
}

impl JobValueRead {
    /// The answer for a job in this state that has no such value.
    pub fn new(state: JobState) -> Self {
        Self { state, ..Self::default() }
    }
}

specs! {
    SaveProgress { queue, receipt, value, keep_ms, number, step } {
        check: [
            name("queue", queue),
            at_most("the progress", value.len(), VALUE_BYTES_MAX),
            in_range("keep_ms", *keep_ms, 0, TTL_MS_MAX),
            at_most("the step", step.as_ref().map_or(0, String::len), EVENT_STEP_BYTES_MAX),
        ],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { payload_bytes: value.len(), grows: Some(Growth::JobData), ..Effect::NONE },
    }
    ReadJobValue { queue, id, which, wait_ms, as_consumer } {
        check: [
            name("queue", queue),
            in_range("wait_ms", *wait_ms, 0, WAIT_MS_MAX),
            match which {
                JobValue::Step(step) => check_step(&step.name, ""),
                _ => holds(*wait_ms == 0, "only the value of a step can be waited for: leave wait_ms out"),
            },
        ],
        needs: [On(if *as_consumer || matches!(which, JobValue::Step(_)) { QueueTake } else { QueueLook }, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { waits: *wait_ms > 0, ..Effect::NONE },
    }
}
