//! What the history of jobs keeps, what workers add to it, and the figures of tasks.

use serde::{Deserialize, Serialize};

use super::Receipt;
use super::job_record::one_of;
use crate::error::Error;
use crate::limits::{NAME_BYTES_MAX, REASON_BYTES_MAX, RECORDED_BYTES_MAX};
use crate::needs::Need;
use crate::spec::specs;
use crate::validate::at_most;

/// Changes what one group keeps of the jobs of a queue, or of all queues without a setting of their own. Send it to
/// every group, because partitions and moved jobs may be in any.
///
/// Errors: `TooLarge` if too many queues have settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetRetention {
    /// The group.
    pub group: u32,
    /// Name of the queue; empty for the cluster's default, which needs the permission `cluster:change`. From feature
    /// level 7, a name that ends with `*` stands for all queues that begin with the rest.
    #[serde(default)]
    pub queue: String,
    /// Sets [`Retention::keep_ms`], up to [`crate::limits::TTL_MS_MAX`].
    #[serde(default)]
    pub keep_ms: Option<u64>,
    /// Sets [`Retention::messages`].
    #[serde(default)]
    pub messages: Option<bool>,
    /// Sets [`Retention::values`].
    #[serde(default)]
    pub values: Option<bool>,
    /// First removes the earlier settings.
    #[serde(default)]
    pub reset: bool,
}

/// Answer to [`SetRetention`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetentionSet {}

/// Returns what a group keeps of the jobs of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowRetention {
    /// The group.
    pub group: u32,
    /// Name of the queue; empty for the cluster's default.
    #[serde(default)]
    pub queue: String,
}

/// Answer to [`ShowRetention`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retention {
    /// How long a job is kept after it has left its queue, in milliseconds; 0 for no history.
    pub keep_ms: u64,
    /// Whether plain messages are kept too, and not only the jobs of tasks.
    pub messages: bool,
    /// Whether arguments, results and the values of steps are kept.
    pub values: bool,
    /// The last log entry that the group has applied. A replica's history is up to date once it has this entry.
    pub index: u64,
}

/// Erases what one group has of a job or of a queue, apart from results. It is a step of [`super::EraseJobs`].
///
/// Errors: `InvalidArgument` if the job is still in its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EraseHistory {
    /// Name of the queue. Without an id, this includes its partitions.
    pub queue: String,
    /// The job; nil for all that were sent so far.
    pub id: Option<u64>,
    /// The group, if there is no id.
    #[serde(default)]
    pub group: u32,
    /// `queue` is the start of the names, and may be empty. Needs feature level 7, and no id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_prefix: bool,
}

/// Answer to [`EraseHistory`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryErased {}

/// Adds to the history what only a worker knows of its deliveries. It changes no job, and may come before or after the
/// end of a delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReportAttempts {
    /// Name of the queue or partition.
    pub queue: String,
    /// 1 to [`crate::limits::REPORTS_MAX`].
    pub reports: Vec<AttemptReport>,
}

/// A worker's report on one delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptReport {
    /// The delivery.
    pub receipt: Receipt,
    /// The traceback of its failure, at most [`crate::limits::RECORDED_BYTES_MAX`] bytes.
    #[serde(default)]
    pub traceback: String,
    /// How a Celery task has ended: `done`, `failed`, `retried` or `cancelled`. For other jobs the queue knows that, so
    /// this and the following fields are empty.
    #[serde(default)]
    pub outcome: String,
    /// The task's name.
    #[serde(default)]
    pub task: String,
    /// Its error, at most [`crate::limits::REASON_BYTES_MAX`] bytes.
    #[serde(default)]
    pub error: String,
    /// Its result, at most [`crate::limits::RECORDED_BYTES_MAX`] bytes.
    #[serde(default)]
    pub result: String,
    /// How long it has run, in milliseconds.
    #[serde(default)]
    pub duration_ms: u32,
    /// Milliseconds between its end and this request.
    #[serde(default)]
    pub ago_ms: u32,
    /// The last lines that the attempt has logged, at most [`crate::limits::RECORDED_BYTES_MAX`] bytes. A queue keeps
    /// them only if it keeps values. Needs feature level 7.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub log: String,
}

/// Answer to [`ReportAttempts`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptsReported {}

/// Returns the last hour of each task of a queue. Like [`super::ShowHistory`], it knows what the leader has seen since
/// its start.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowTasks {
    /// Name of the queue.
    pub queue: String,
}

/// Answer to [`ShowTasks`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TasksShown {
    /// The time from which the leader knows the queue, in milliseconds since 1970.
    pub since_ms: u64,
    /// The time of the answer.
    pub now_ms: u64,
    /// Ordered by name.
    pub tasks: Vec<TaskTraffic>,
}

/// What the jobs of one task have done lately.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskTraffic {
    /// The task.
    pub task: String,
    /// Whether it is a task of Celery, whose acknowledgement says nothing of its outcome.
    pub is_celery: bool,
    /// Its acknowledged jobs whose outcome nobody has reported.
    pub acknowledged: u64,
    /// Oldest first. A period without traffic has none.
    pub samples: Vec<TaskSample>,
    /// The reports on those of its jobs that [`super::ShowHistory`] lists, with only their outcomes and durations.
    pub reports: Vec<AttemptReport>,
}

impl TaskTraffic {
    /// The traffic of a task, so far without any. `reports_outcome` is that of its [`super::JobTask`].
    pub fn new(task: &str, reports_outcome: bool) -> Self {
        Self { task: task.to_owned(), is_celery: reports_outcome, ..Self::default() }
    }
}

/// What the jobs of one task have done in [`crate::limits::TASK_SAMPLE_MS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskSample {
    /// The start of the period, in milliseconds since 1970.
    pub at_ms: u64,
    /// Jobs that are done.
    pub done: u32,
    /// Attempts that have failed.
    pub failed: u32,
    /// Attempts whose duration is known.
    pub timed: u32,
    /// The sum of those durations, in milliseconds.
    pub total_ms: u64,
    /// Jobs that have begun their first attempt.
    pub begun: u32,
    /// The sum of their waits since they were sent, in milliseconds.
    pub waited_ms: u64,
}

impl ShowRetention {
    /// Asks this group.
    pub fn new(group: u32, queue: impl Into<String>) -> Self {
        Self { group, queue: queue.into() }
    }
}

impl EraseHistory {
    /// Erases one job.
    pub fn job(queue: impl Into<String>, id: u64) -> Self {
        Self { queue: queue.into(), id: Some(id), ..Self::default() }
    }

    /// Erases all that one group has of a queue.
    pub fn queue(queue: impl Into<String>, group: u32) -> Self {
        Self { queue: queue.into(), group, ..Self::default() }
    }
}

impl ReportAttempts {
    /// Reports on deliveries of this queue.
    pub fn new(queue: impl Into<String>, reports: Vec<AttemptReport>) -> Self {
        Self { queue: queue.into(), reports }
    }
}

impl ShowTasks {
    /// Asks for the tasks of this queue.
    pub fn new(queue: impl Into<String>) -> Self {
        Self { queue: queue.into() }
    }
}

impl AttemptReport {
    /// A report with only a traceback.
    pub fn new(receipt: Receipt, traceback: impl Into<String>) -> Self {
        Self { receipt, traceback: traceback.into(), ..Self::default() }
    }

    fn check(&self) -> Result<(), Error> {
        at_most("traceback", self.traceback.len(), RECORDED_BYTES_MAX)?;
        at_most("task", self.task.len(), NAME_BYTES_MAX)?;
        at_most("error", self.error.len(), REASON_BYTES_MAX)?;
        at_most("result", self.result.len(), RECORDED_BYTES_MAX)?;
        at_most("log", self.log.len(), RECORDED_BYTES_MAX)?;
        one_of("outcome", &self.outcome, &["done", "failed", "retried", "cancelled"])
    }

    /// The bytes of its texts.
    pub fn bytes(&self) -> usize {
        self.traceback.len() + self.task.len() + self.error.len() + self.result.len() + self.log.len()
    }
}

specs! {
    SetRetention { group, queue, keep_ms, messages, values, reset } {
        check: [
            at_most("queue", queue.len(), NAME_BYTES_MAX),
            validate::holds(
                crate::placement::partition(queue).is_none(),
                "all partitions of a queue keep the same history: name the queue without '#'",
            ),
            in_range("keep_ms", keep_ms.unwrap_or(0), 0, TTL_MS_MAX),
        ],
        needs: [if queue.is_empty() { Somewhere(ClusterChange) } else { Need::on_pattern(QueueManage, queue) }],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
        level: if queue.ends_with('*') { 7 } else { 1 },
    }
    ShowRetention { group, queue } {
        check: [at_most("queue", queue.len(), NAME_BYTES_MAX)],
        needs: [if queue.is_empty() { Somewhere(QueueLook) } else { On(QueueLook, queue) }],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    EraseHistory { queue, id, group, is_prefix } {
        check: [
            if *is_prefix { at_most("queue", queue.len(), NAME_BYTES_MAX) } else { name("queue", queue) },
            validate::holds(!*is_prefix || id.is_none(), "an id belongs to one queue: name it, and no prefix"),
        ],
        needs: [if *is_prefix { OnAll(QueueManage, queue) } else { On(QueueManage, queue) }],
        routing: if id.is_some() { Names } else { Group(*group) },
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
        level: if *is_prefix { 7 } else { 1 },
    }
    ReportAttempts { queue, reports } {
        check: [
            name("queue", queue),
            count("reports", reports, 1, REPORTS_MAX),
            reports.iter().try_for_each(AttemptReport::check),
        ],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        // The history drops what it has no room for. A refusal would hold up the workers that make room.
        effect: Effect { payload_bytes: reports.iter().map(AttemptReport::bytes).sum(), ..Effect::NONE },
        level: if reports.iter().any(|report| !report.log.is_empty()) { 7 } else { 1 },
    }
    // The name of a task is a part of a body.
    ShowTasks { queue } {
        check: [name("queue", queue)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
}
