//! The step that sends another job, and ends with its result.

use serde::{Deserialize, Serialize};

use super::steps::check_step;
use super::{Inherited, JobPlace, Receipt, StepLine, Submit};
use crate::error::Error;
use crate::spec::{Spec, specs};
use crate::validate;

/// Takes a step that sends a job exactly once, to a queue of any group, and ends with its result. Repeat it in a later
/// delivery while the step waits. The job gets the header `trine-caller`. From feature level 7, it has the caller's
/// tenant and priority unless it names its own, and is cancelled with the caller unless it has the header `trine:detached`.
///
/// If the answer is a step that waits, go on as after [`super::TakeStep`]. That includes a step without a `job`, whose
/// queue has no room yet.
///
/// Errors: those of [`super::TakeStep`] and [`Submit`]; `InvalidArgument` for a job with an ordering key if the caller
/// blocks one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CallJob {
    /// Name of the caller's queue.
    pub queue: String,
    /// The caller's delivery.
    pub receipt: Receipt,
    /// The step's name.
    pub name: String,
    /// The job to send. It has no unique key and no `dedup_id`.
    pub job: Box<Submit>,
    /// The worker would rather wait briefly for the result than suspend the caller. The answer then takes up to
    /// [`crate::limits::CALL_WAIT_MS_MAX`] longer. The node does not wait if that would get around a limit of the caller's
    /// queue, and waits the longer the more steps a replay would have to pass.
    #[serde(default)]
    pub may_wait: bool,
    /// The job keeps its priority even if that is 0, instead of getting the caller's.
    #[serde(default)]
    pub has_priority: bool,
}

/// Answer to [`CallJob`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobCalled {
    /// The step.
    pub step: StepLine,
}

/// The log entry with which a node begins a [`CallJob`]. It does what [`super::StepAction::Calling`] does, and then tries
/// to send the job and to note it in the step.
///
/// Errors: those of [`super::TakeStep`]. If the job is refused, the answer has the step without it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BeginCall {
    /// Name of the caller's queue.
    pub queue: String,
    /// The caller's delivery.
    pub receipt: Receipt,
    /// The step's name.
    pub name: String,
    /// The job, with the header `trine-caller`. Nil if its queue is in another group.
    pub job: Option<Box<Submit>>,
    /// As in [`CallJob::may_wait`].
    pub may_wait: bool,
    /// As in [`CallJob::has_priority`].
    pub has_priority: bool,
    /// The queue of the job. The step keeps it until it has the job, so that a cancel can stop a send that is on its way.
    pub to: String,
    /// The step is a [`super::MapJobs`].
    pub is_map: bool,
    /// That map, if it waits for room for its jobs. The step keeps it only to show it.
    pub opened: Option<JobPlace>,
}

/// Answer to [`BeginCall`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallBegun {
    /// The step.
    pub step: StepLine,
    /// As in [`super::JobSteps::blocks_key`].
    pub blocks_key: bool,
    /// This entry has sent the job.
    pub is_sent: bool,
    /// How long to wait for the result with [`super::ReadJobValue`]. Unless it is 0, the job that was sent is noted as by
    /// [`super::StepAction::Sent`].
    pub wait_ms: u32,
    /// What a job that has yet to be sent gets from the caller.
    pub inherited: Inherited,
}

impl CallJob {
    /// A call that does not wait.
    pub fn new(queue: impl Into<String>, receipt: Receipt, name: impl Into<String>, job: Submit) -> Self {
        Self {
            queue: queue.into(),
            receipt,
            name: name.into(),
            job: Box::new(job),
            may_wait: false,
            has_priority: false,
        }
    }
}

impl JobCalled {
    /// The answer with this step.
    pub fn new(step: StepLine) -> Self {
        Self { step }
    }
}

impl BeginCall {
    /// Begins a call. The entry has the job only if `is_in_group`.
    pub fn new(call: &CallJob, is_in_group: bool) -> Self {
        Self {
            queue: call.queue.clone(),
            receipt: call.receipt,
            name: call.name.clone(),
            job: is_in_group.then(|| call.job.clone()),
            may_wait: call.may_wait,
            has_priority: call.has_priority,
            to: call.job.enqueue.queue.clone(),
            is_map: false,
            opened: None,
        }
    }

    /// Begins a map.
    pub fn of_map(map: &super::MapJobs) -> Self {
        Self {
            queue: map.queue.clone(),
            receipt: map.receipt,
            name: map.name.clone(),
            job: None,
            may_wait: false,
            has_priority: map.has_priority,
            to: map.to.clone(),
            is_map: true,
            opened: None,
        }
    }
}

fn check_called(job: &Submit) -> Result<(), Error> {
    job.check()?;
    let has_key = job.unique.is_some() || job.enqueue.options.as_ref().is_some_and(|it| !it.dedup_id.is_empty());
    validate::holds(!has_key, "a called job has no unique key and no dedup_id: the step sends it once")
}

specs! {
    CallJob { queue, receipt, name, job, may_wait, has_priority } {
        check: [validate::name("queue", queue), check_step(name, ""), check_called(job)],
        needs: [On(QueueTake, queue), &**job],
        routing: Node,
        class: { sends: Sends::WithOtherSteps, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { payload_bytes: job.effect().payload_bytes, ..Effect::NONE },
        level: Spec::level(&**job),
    }
    BeginCall { queue, receipt, name, job, may_wait, has_priority, to, is_map, opened } {
        check: [
            validate::name("queue", queue),
            check_step(name, ""),
            job.as_deref().map_or(Ok(()), check_called),
            validate::name("to", to),
            opened.as_ref().map_or(Ok(()), |map| validate::name("opened.queue", &map.queue)),
        ],
        needs: [On(QueueTake, queue), job.as_deref()],
        routing: Names,
        class: {
            sends: job.as_deref().map_or(Sends::Nothing, Spec::sends),
            begins_work: false,
            frees_room: false,
            applies_to_topic: false,
        },
        effect: job.as_deref().map_or(Effect::NONE, Spec::effect),
    }
}
