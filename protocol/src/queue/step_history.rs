//! Failures of steps, and the other changes that make every replay of a job take the same way.

use serde::{Deserialize, Serialize};

use super::steps::check_step;
use super::{BackOff, Receipt, StepKind, StepLine};
use crate::error::Error;
use crate::limits::{LIST_MAX, REASON_BYTES_MAX, STEP_ERROR_BYTES_MAX, VALUE_BYTES_MAX};
use crate::spec::specs;
use crate::validate;

/// The content type of the cache key that holds the result of a job.
pub const RESULT_TYPE: &str = "application/vnd.trine.result+json";

/// Reads or changes the history of the job that a delivery belongs to. Outcomes other than failures are stored with
/// [`super::TakeStep`]. Every change but `Finish` and `RejectUnstored` may be repeated.
///
/// Errors: those of [`super::TakeStep`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UpdateSteps {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// What to do.
    pub change: StepChange,
}

/// What an [`UpdateSteps`] does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StepChange {
    /// Returns all steps, and lets this delivery wait for those that are not over. A job whose steps do not fit into one
    /// answer gets a `wait_ms`, because it needs [`ResumeSteps`].
    #[default]
    Resume,
    /// Counts a failed attempt of a function, and returns its step. If that still waits, end the delivery with a
    /// [`super::Nack`] whose delay is the step's `left_ms`. That nack uses none of the job's own attempts.
    Fail(StepFailure),
    /// Makes a failure final, so that no redrive runs the step again. Send it before the next step begins. If the
    /// returned step is not `handled`, begin no step, and snooze for its `left_ms`.
    Handle(StepName),
    /// The job no longer waits for these steps, until it takes them again. At most [`crate::limits::LIST_MAX`].
    Ignore(Vec<StepName>),
    /// The same, and marks them as `abandoned`.
    Abandon(Vec<StepName>),
    /// Acknowledges a called job, and keeps this result for its caller. It gets `InvalidArgument` for a stored job that
    /// was called below feature level 5: store the result in the job's record then.
    Finish(String),
    /// The worker applies its task's limit of attempts to this job, so the queue must not end it at the default of a
    /// Python task. A limit of the message or its queue stays. The job need not have steps.
    LiftDefaultLimit,
    /// Rejects a job that has done its work, but whose result cannot be stored. The text is the `reason` of a
    /// [`super::Nack`]. A caller of the job does not take this for a failure, and so compensates nothing.
    RejectUnstored(String),
}

/// Names one step of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepName {
    /// Its kind.
    pub kind: StepKind,
    /// Its name.
    pub name: String,
}

/// A failed attempt of a step's function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StepFailure {
    /// The step's name.
    pub name: String,
    /// What to store if this was the last attempt, 1 to [`crate::limits::STEP_ERROR_BYTES_MAX`] bytes.
    pub error: String,
    /// The attempts that the step has; 0 for as many as its job.
    pub attempts_max: u32,
    /// The attempts of the job if neither it nor its queue has a limit; 0 for no limit.
    pub task_attempts_max: u32,
    /// The back-off if neither the job nor its queue has one.
    pub task_back_off: BackOff,
}

/// Answer to [`UpdateSteps`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepHistory {
    /// As in [`super::JobSteps::key`]. Only for `Resume`, like the next field.
    pub key: String,
    /// As in [`super::JobSteps::blocks_key`].
    pub blocks_key: bool,
    /// All steps for `Resume`, and one for `Fail` and `Handle`.
    pub steps: Vec<StepEntry>,
    /// Unless it is 0, the job may not begin its steps yet: snooze for so many milliseconds.
    pub wait_ms: u64,
}

/// A step with its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepEntry {
    /// The step.
    pub step: StepLine,
    /// How often its function has failed.
    pub failures: u32,
    /// It has failed, and that is final.
    pub handled: bool,
    /// This delivery waits for it already, so the worker can snooze without taking the step.
    pub awaited: bool,
    /// The job has gone on without the branch that waited here. In a replay, that branch stops at this step.
    pub abandoned: bool,
    /// It is a wait whose signal has come before any run has waited for it. A worker that reaches it takes it like a new
    /// step, so that later runs can tell how far this one has come.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub early: bool,
}

/// Prepares a delivery for its steps, and returns a page of them. The delivery waits for those of the page that are not
/// over. Read all pages before the first step.
///
/// Errors: those of [`super::TakeStep`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ResumeSteps {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// If the worker still has the steps that an earlier delivery has read for this queue and id: the `version` of its
    /// first page. The answer then leaves out outcomes that the worker has. Otherwise empty.
    #[serde(default)]
    pub known: String,
    /// 0 for the first page, and then `next` of the page before.
    #[serde(default)]
    pub from: u32,
}

/// Answer to [`ResumeSteps`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepsResumed {
    /// The key, and the steps of this page in the order of their first use, or the time to wait.
    pub history: StepHistory,
    /// The `from` of the next page; 0 after the last one.
    pub next: u32,
    /// Names what a worker has once it has read all pages.
    pub version: String,
    /// If the `known` steps still count: by how many milliseconds they have aged. A step of these pages replaces the known
    /// one of its kind and name. Nil if the worker has to forget the known steps.
    pub aged_ms: Option<u64>,
}

impl ResumeSteps {
    /// Asks for the first page of all steps.
    pub fn new(queue: impl Into<String>, receipt: Receipt) -> Self {
        Self { queue: queue.into(), receipt, known: String::new(), from: 0 }
    }
}

impl UpdateSteps {
    /// A change for this delivery's job.
    pub fn new(queue: impl Into<String>, receipt: Receipt, change: StepChange) -> Self {
        Self { queue: queue.into(), receipt, change }
    }
}

impl StepFailure {
    /// A failure of a step whose task has neither a limit nor a back-off.
    pub fn new(name: impl Into<String>, error: impl Into<String>) -> Self {
        Self { name: name.into(), error: error.into(), ..Self::default() }
    }
}

impl StepChange {
    fn check(&self) -> Result<(), Error> {
        match self {
            Self::Resume | Self::LiftDefaultLimit => Ok(()),
            Self::Fail(StepFailure { name, error, task_back_off, .. }) => {
                validate::back_off(task_back_off)?;
                check_step(name, "")?;
                validate::not_empty("the error of a step", error)?;
                validate::at_most("the error of a step", error.len(), STEP_ERROR_BYTES_MAX)
            }
            Self::Handle(step) => check_step(&step.name, ""),
            Self::Ignore(steps) | Self::Abandon(steps) => {
                validate::count("steps", steps, 0, LIST_MAX)?;
                steps.iter().try_for_each(|step| check_step(&step.name, ""))
            }
            Self::Finish(result) => validate::at_most("the result", result.len(), VALUE_BYTES_MAX),
            Self::RejectUnstored(reason) => validate::at_most("reason", reason.len(), REASON_BYTES_MAX),
        }
    }

    fn payload_bytes(&self) -> usize {
        match self {
            Self::Resume | Self::Handle(_) | Self::LiftDefaultLimit | Self::RejectUnstored(_) => 0,
            Self::Fail(failure) => failure.error.len(),
            Self::Ignore(steps) | Self::Abandon(steps) => steps.iter().map(|step| step.name.len()).sum(),
            Self::Finish(result) => result.len(),
        }
    }
}

specs! {
    ResumeSteps { queue, receipt, known, from } {
        check: [name("queue", queue), at_most("known", known.len(), NAME_BYTES_MAX)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    UpdateSteps { queue, receipt, change } {
        check: [validate::name("queue", queue), change.check()],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: {
            sends: Sends::Nothing,
            begins_work: false,
            frees_room: matches!(change, StepChange::Finish(_)),
            applies_to_topic: false,
        },
        effect: match change {
            StepChange::RejectUnstored(_) => Effect { settles: Settles::One(*receipt), ..Effect::NONE },
            _ => Effect { payload_bytes: change.payload_bytes(), ..Effect::NONE },
        },
        level: if matches!(change, StepChange::LiftDefaultLimit | StepChange::RejectUnstored(_)) { 6 } else { 1 },
    }
}
