//! The steps of a job, by which a later attempt goes on where an earlier one has stopped.

use serde::{Deserialize, Serialize};

use super::{JobPlace, Receipt, WhichJob};
use crate::error::Error;
use crate::limits::{STEP_NAME_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX};
use crate::spec::{Growth, specs};
use crate::validate;

/// The limit on a value, and on all steps of a job, below feature level 7.
#[doc(hidden)]
pub const STEPS_BYTES_OF_LEVEL_6: usize = 256 * 1024;
/// A node keeps a value of up to so many bytes in memory, and a longer one on disk.
#[doc(hidden)]
pub const SMALL_VALUE_BYTES_MAX: usize = 256;

/// Reads or stores a step of the job that a delivery belongs to. The first outcome of a step is final, so the command
/// may be repeated. The steps stay with the job while it is dead, move with it, and end with it. A job with steps has
/// no time to live, and is not replaced.
///
/// If the answer is a step that waits, put the delivery off for its `left_ms` with [`super::Snooze`]. That snooze ends
/// as soon as any step is due that this delivery has found waiting.
///
/// Errors: those of [`super::Extend`]; `TooLarge` above [`crate::limits::STEPS_MAX`] steps or
/// [`crate::limits::STEPS_BYTES_MAX`] bytes; `QueueFull` if the group has no room for steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TakeStep {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// The step's name, 1 to [`crate::limits::STEP_NAME_BYTES_MAX`] bytes; empty for `Begin`.
    pub name: String,
    /// What to do.
    pub action: StepAction,
}

/// What a [`TakeStep`] does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StepAction {
    /// Returns all steps. A job with a failed function gets `QueueFull`, because it needs [`super::UpdateSteps`].
    #[default]
    Begin,
    /// Stores the result of a function, at most [`crate::limits::VALUE_BYTES_MAX`] bytes.
    Run(String),
    /// Waits for so many milliseconds of log time from its first use, up to [`crate::limits::TTL_MS_MAX`].
    Sleep(u64),
    /// Waits for a [`Signal`] for so many milliseconds from its first use, up to [`crate::limits::TTL_MS_MAX`].
    Wait(u64),
    /// Waits for the end of another job, under its current queue and id. The cluster stores the outcome of a job that
    /// was sent as `Calling` says. Otherwise, for a job of another group, the step is due again after a quarter of its
    /// age, and within a minute.
    Call(JobPlace),
    /// Stores the result of the job that `Call` has named.
    Called(String),
    /// Notes why that job has no result. The failure is final if this delivery ends with a snooze.
    CallFailed(String),
    /// Returns the step of a call. If that has no `job`, send one with its `unique` as unique key and deduplication id.
    Calling,
    /// Like `CallFailed`, for a job that is gone. After a redrive of the caller, the step forgets that job instead.
    CallLost(String),
    /// Makes the job dead if this delivery waits for a step, also after its snooze. Send it for a step that begins
    /// beside that wait and cannot run any more, since the wait may depend on that step. The answer has no step.
    Late,
    /// Like `Call`, but the delivery does not wait for the step yet, so its end cuts no snooze short. From feature level 7.
    Sent(JobPlace),
}

/// Steps of one job. Answer to [`TakeStep`], with all steps for `Begin`, and otherwise with one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSteps {
    /// Names the job for as long as it lives. With a colon and a step's name, it is an idempotency key.
    pub key: String,
    /// In the order of their first use.
    pub steps: Vec<StepLine>,
    /// The job or one of its callers blocks an ordering key while it waits. Such a job calls no job with a key, because
    /// that could wait behind it for ever.
    pub blocks_key: bool,
}

/// One step. Its kind and its name identify it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepLine {
    /// Its name.
    pub name: String,
    /// Its kind.
    pub kind: StepKind,
    /// Its state.
    pub state: StepState,
    /// The result, or the value of the signal; empty for none.
    pub value: String,
    /// Milliseconds until a step that waits is due.
    pub left_ms: u64,
    /// Milliseconds since it has got this state.
    pub age_ms: u64,
    /// The job that it has called.
    pub job: Option<JobPlace>,
    /// The unique key of the job that a call has yet to send.
    #[serde(default)]
    pub unique: String,
    /// Present if `value` is only the start of the value, because the whole does not fit into the answer.
    /// [`super::ReadJobValue`] returns it. An answer to a worker's own request never has this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub large: Option<LargeValue>,
}

/// A value of a job that is on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeValue {
    /// Its number in the group.
    pub number: u64,
    /// Its length.
    pub bytes: u32,
}

/// The kind of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepKind {
    /// A function of the worker.
    #[default]
    Run,
    /// A wait for a time.
    Sleep,
    /// A wait for a signal.
    Wait,
    /// A wait for another job.
    Call,
}

/// The state of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepState {
    /// It has no outcome yet.
    #[default]
    Waiting,
    /// It has its value.
    Done,
    /// No signal has come in time.
    TimedOut,
    /// Its function has used up its attempts, or the called job is dead or gone. The value says why.
    Failed,
}

/// Ends a job's wait with this name, also one that the job has not reached yet.
///
/// Errors: `NoSuchJob`; `QueuePartitioned`; `Overloaded` while the job moves; `UniqueHeld` while it is a rerun that waits for another job;
/// `TooLarge` above
/// [`crate::limits::SIGNALS_BYTES_MAX`]; the limits of [`TakeStep`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Signal {
    /// Name of the queue.
    pub queue: String,
    /// The job.
    pub job: WhichJob,
    /// The name of the wait, 1 to [`crate::limits::STEP_NAME_BYTES_MAX`] bytes.
    pub name: String,
    /// What the wait returns, as JSON; empty for nothing.
    pub value: String,
}

/// Answer to [`Signal`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signalled {
    /// The job's id.
    pub id: u64,
    /// An earlier signal has this name, so this one was not stored.
    pub duplicate: bool,
    /// The wait has timed out, so the signal was not stored.
    pub late: bool,
}

impl TakeStep {
    /// A step of this delivery's job.
    pub fn new(queue: impl Into<String>, receipt: Receipt, name: impl Into<String>, action: StepAction) -> Self {
        Self { queue: queue.into(), receipt, name: name.into(), action }
    }
}

impl Signal {
    /// A signal for this job.
    pub fn new(queue: impl Into<String>, job: WhichJob, name: impl Into<String>, value: impl Into<String>) -> Self {
        Self { queue: queue.into(), job, name: name.into(), value: value.into() }
    }
}

impl StepKind {
    /// The word for it in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Run => "run",
            Self::Sleep => "sleep",
            Self::Wait => "wait",
            Self::Call => "call",
        }
    }
}

impl StepState {
    /// The word for it in lower case, such as `timed_out`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Done => "done",
            Self::TimedOut => "timed_out",
            Self::Failed => "failed",
        }
    }
}

impl StepAction {
    fn value(&self) -> &str {
        match self {
            Self::Run(value) | Self::Called(value) | Self::CallFailed(value) | Self::CallLost(value) => value,
            _ => "",
        }
    }

    fn check(&self, name: &str) -> Result<(), Error> {
        match self {
            Self::Begin => return validate::holds(name.is_empty(), "Begin names no step: leave the name empty"),
            Self::Run(_) | Self::Called(_) | Self::Calling | Self::Late => {}
            Self::CallFailed(why) | Self::CallLost(why) => {
                validate::not_empty("the reason of a failed call", why)?;
                validate::at_most("the reason of a failed call", why.len(), STEPS_BYTES_OF_LEVEL_6)?;
            }
            Self::Sleep(ms) | Self::Wait(ms) => validate::in_range("the time of a step", *ms, 0, TTL_MS_MAX)?,
            Self::Call(job) | Self::Sent(job) => validate::name("the called queue", &job.queue)?,
        }
        check_step(name, self.value())
    }
}

pub(super) fn check_step(name: &str, value: &str) -> Result<(), Error> {
    validate::not_empty("the name of a step", name)?;
    validate::at_most("the name of a step", name.len(), STEP_NAME_BYTES_MAX)?;
    validate::at_most("the value of a step", value.len(), VALUE_BYTES_MAX)
}

/// A small value does not count as growth, because a job frees its room only by finishing its steps.
fn effect_of_value(value: &str) -> crate::spec::Effect<'static> {
    let grows = (value.len() > SMALL_VALUE_BYTES_MAX).then_some(Growth::JobData);
    crate::spec::Effect { payload_bytes: value.len(), grows, ..crate::spec::Effect::NONE }
}

fn level_of_value(value: &str) -> u32 {
    if value.len() > STEPS_BYTES_OF_LEVEL_6 { 7 } else { 1 }
}

specs! {
    TakeStep { queue, receipt, name, action } {
        check: [validate::name("queue", queue), action.check(name)],
        needs: [
            On(QueueTake, queue),
            if let StepAction::Call(job) | StepAction::Sent(job) = action { Some(On(QueueSend, &job.queue)) } else { None },
        ],
        routing: FirstName,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: effect_of_value(action.value()),
        level: if matches!(action, StepAction::Sent(_)) { 7 } else { level_of_value(action.value()) },
    }
    Signal { queue, job, name, value } {
        check: [validate::name("queue", queue), job.check(), check_step(name, value)],
        needs: [On(QueueSend, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: effect_of_value(value),
        level: level_of_value(value),
    }
}
