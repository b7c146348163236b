//! The record of a job's life, and the search for jobs in all queues.

use serde::ser::SerializeTuple;
use serde::{Deserialize, Serialize, Serializer};

use super::{JobPlace, StepKind, StepState};
use crate::spec::specs;

/// Finds waiting, running and finished jobs in the queues that the client may see. Jobs with a history come first,
/// newest first, and then the other messages of each queue. One request does a bounded amount of work, so a page may be
/// empty although more follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SearchJobs {
    /// The jobs to find.
    #[serde(default)]
    pub filter: JobFilter,
    /// `next` of the answer before; empty at first.
    #[serde(default)]
    pub after: String,
    /// Maximum number of jobs, 1 to [`crate::limits::JOBS_FOUND_MAX`]; 0 means that limit.
    #[serde(default)]
    pub count_max: u32,
}

/// Selects the jobs that meet all criteria. An empty one selects any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct JobFilter {
    /// Their queue with all its partitions, or one partition.
    #[serde(default)]
    pub queue: String,
    /// Their ids, at most [`crate::limits::JOBS_FOUND_MAX`].
    #[serde(default)]
    pub ids: Vec<u64>,
    /// Their unique key, or their Celery task id.
    #[serde(default)]
    pub unique: String,
    /// Their task.
    #[serde(default)]
    pub task: String,
    /// A [`JobRecord::state`], or `finished` for all but `waiting`, `delayed` and `running`.
    #[serde(default)]
    pub state: String,
    /// A text in their arguments, errors or keys, in any case.
    #[serde(default)]
    pub text: String,
    /// The schedule that has sent them.
    #[serde(default)]
    pub schedule: String,
    /// They were sent at this time or later, in milliseconds since 1970.
    #[serde(default)]
    pub since_ms: u64,
    /// They were sent before this time.
    #[serde(default)]
    pub until_ms: u64,
    /// Their parent. This and the following criteria need feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// They have ended at this time or later.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ended_since_ms: u64,
    /// They have ended before this time.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ended_until_ms: u64,
    /// Their tenant.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
}

/// Leaves out the last fields while all of them have their defaults.
impl Serialize for JobFilter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_whole = self.needs_level_7();
        let mut fields = serializer.serialize_tuple(if is_whole { 13 } else { 9 })?;
        fields.serialize_element(&self.queue)?;
        fields.serialize_element(&self.ids)?;
        for text in [&self.unique, &self.task, &self.state, &self.text, &self.schedule] {
            fields.serialize_element(text)?;
        }
        fields.serialize_element(&self.since_ms)?;
        fields.serialize_element(&self.until_ms)?;
        if is_whole {
            fields.serialize_element(&self.lineage)?;
            fields.serialize_element(&self.ended_since_ms)?;
            fields.serialize_element(&self.ended_until_ms)?;
            fields.serialize_element(&self.tenant)?;
        }
        fields.end()
    }
}

/// Selects jobs by their parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lineage {
    /// Those that have none.
    Roots,
    /// Those that this job has called or mapped, or the members of this join.
    ChildrenOf(JobPlace),
}

impl Lineage {
    /// Whether it selects a job with this parent.
    pub fn accepts(&self, parent: Option<&JobPlace>) -> bool {
        match self {
            Self::Roots => parent.is_none(),
            Self::ChildrenOf(wanted) => parent == Some(wanted),
        }
    }

    fn queue_bytes(&self) -> usize {
        if let Self::ChildrenOf(parent) = self { parent.queue.len() } else { 0 }
    }
}

/// Answer to [`SearchJobs`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobsFound {
    /// The jobs, without their results, steps and children. They have only the start of their arguments, and only their
    /// last attempt, without its traceback and its log.
    pub jobs: Vec<JobRecord>,
    /// Where to go on; empty at the end.
    pub next: String,
    /// The history is complete for the jobs that were sent from this time on, in milliseconds since 1970.
    pub complete_since_ms: u64,
    /// What this page and those before it could not search; nil if there is nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsearched: Option<Unsearched>,
}

/// The places in which a search may have missed a match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Unsearched {
    /// Jobs that meet all criteria but the text, and whose arguments the history lacks in whole or in part. A page
    /// counts up to 1,000 in each group.
    pub jobs: u64,
    /// Groups that have not answered, in which the named queue may once have had partitions.
    pub groups: u32,
}

/// Returns all that is known of one job.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowJobRecord {
    /// Name of the queue or partition.
    pub queue: String,
    /// The job's id.
    pub id: u64,
}

/// Answer to [`ShowJobRecord`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobRecordShown {
    /// Nil if the job is neither in its queue nor in the history.
    pub job: Option<Box<JobRecord>>,
    /// As in [`JobsFound::complete_since_ms`].
    pub complete_since_ms: u64,
}

/// The life of a job in one queue. Times are milliseconds since 1970. What is unknown is 0 or empty. A text is cut at
/// [`crate::limits::RECORDED_BYTES_MAX`] bytes, and then ends with `…`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobRecord {
    /// Its queue or partition.
    pub queue: String,
    /// Its id.
    pub id: u64,
    /// Its task.
    pub task: String,
    /// `waiting`, `delayed`, `running`, `dead`, `done`, `cancelled`, `replaced`, `removed`, `moved`, or `gone` if its end
    /// is unknown. A Celery task is `acknowledged` until its worker reports `done`, `failed`, `retried` or `cancelled`.
    pub state: String,
    /// Why it is in this state, for people to read.
    pub summary: String,
    /// The arguments of a task, or the body of another message.
    pub arguments: String,
    /// The result that it has stored or reported.
    pub result: String,
    /// Its last error.
    pub error: String,
    /// Its unique key.
    pub unique: String,
    /// Its ordering key.
    pub key: String,
    /// Its tenant.
    pub tenant: String,
    /// Its Celery task id.
    pub task_id: String,
    /// The id of the Celery task that has sent it.
    pub parent_task_id: String,
    /// The schedule that has sent it.
    pub schedule: String,
    /// The id of its trace.
    pub trace_id: String,
    /// When it was sent.
    pub sent_ms: u64,
    /// When it has ended.
    pub ended_ms: u64,
    /// The number of its attempts. One that ends in a wait does not count.
    pub attempt_count: u32,
    /// Oldest first: the first and the last ones, at most [`crate::limits::RECORDED_ATTEMPTS_MAX`].
    pub attempts: Vec<AttemptRecord>,
    /// Its steps.
    pub steps: Vec<StepRecord>,
    /// The job that has called it, or the join of which it is a member.
    pub parent: Option<JobPlace>,
    /// The jobs that it has called, and the first members of its join.
    pub children: Vec<JobPlace>,
    /// Where it was before it moved here.
    pub earlier: Vec<JobPlace>,
    /// Where it has moved to.
    pub moved_to: Option<JobPlace>,
    /// It is dead, and its caller has gone on without it. A retry would do work that the caller may have compensated.
    pub given_up: bool,
    /// Whether the history has it. Otherwise this is only what its queue knows.
    pub recorded: bool,
    /// The parts that the client may not read: `arguments` (with the task, the values of steps and the logs), `result` and
    /// `tracebacks`.
    pub withheld: Vec<String>,
    /// The number of its steps before `steps`, which has at most [`crate::limits::STEPS_SHOWN_MAX`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_steps: Option<u32>,
}

/// One delivery of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptRecord {
    /// The consumer's name.
    pub worker: String,
    /// When it was delivered, or when Celery began the task.
    pub began_ms: u64,
    /// When it has ended.
    pub ended_ms: u64,
    /// `running`, `failed`, `timed_out`, `waited` if it has ended in a wait or was returned, or else the state in which
    /// it has left the job.
    pub outcome: String,
    /// The reason of its failure.
    pub error: String,
    /// The traceback of that failure.
    pub traceback: String,
    /// The last lines that it has logged, if its worker has reported them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub log: String,
}

/// One step of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StepRecord {
    /// Its name.
    pub name: String,
    /// Its kind.
    pub kind: StepKind,
    /// Its state.
    pub state: StepState,
    /// The start of its result or its failure.
    pub value: String,
    /// When it has begun. A function counts from the step before it, or from the start of its attempt.
    pub began_ms: u64,
    /// When it has ended.
    pub ended_ms: u64,
    /// How often its function has failed.
    pub failures: u32,
    /// The job that it has called.
    pub job: Option<JobPlace>,
}

impl JobFilter {
    /// The words for [`JobFilter::state`].
    pub const STATES: &[&str] = &[
        "waiting",
        "delayed",
        "running",
        "finished",
        "done",
        "failed",
        "dead",
        "retried",
        "acknowledged",
        "cancelled",
        "replaced",
        "removed",
        "moved",
    ];

    /// Whether a job in this state meets the criterion `state`.
    pub fn accepts_state(&self, state: &str) -> bool {
        match self.state.as_str() {
            "" => true,
            "finished" => !matches!(state, "waiting" | "delayed" | "running"),
            wanted => wanted == state,
        }
    }

    /// Whether a job that has ended at this time meets the criteria for the end. The time is 0 if it has not.
    pub fn accepts_end(&self, ended_ms: u64) -> bool {
        ended_ms >= self.ended_since_ms && (self.ended_until_ms == 0 || (1..self.ended_until_ms).contains(&ended_ms))
    }

    fn needs_level_7(&self) -> bool {
        self.lineage.is_some() || self.ended_since_ms != 0 || self.ended_until_ms != 0 || !self.tenant.is_empty()
    }

    /// The permission that the search needs on each queue. A text or a task tells what is in a body.
    pub fn action(&self) -> crate::needs::Action {
        use crate::needs::Action::{QueueLook, QueueTake};
        if self.text.is_empty() && self.task.is_empty() { QueueLook } else { QueueTake }
    }
}

impl SearchJobs {
    /// The first request of a search.
    pub fn new(filter: JobFilter, count_max: u32) -> Self {
        Self { filter, after: String::new(), count_max }
    }
}

impl ShowJobRecord {
    /// Asks for this job.
    pub fn new(queue: impl Into<String>, id: u64) -> Self {
        Self { queue: queue.into(), id }
    }
}

/// Checks that a field is empty, or one of these words.
pub(super) fn one_of(field: &str, word: &str, words: &[&str]) -> Result<(), crate::Error> {
    crate::validate::at_most(field, word.len(), crate::limits::NAME_BYTES_MAX)?;
    if word.is_empty() || words.contains(&word) {
        return Ok(());
    }
    let why = format!("'{word}' is no {field}: expected one of {}", words.join(", "));
    Err(crate::Error::new(crate::ErrorCode::InvalidArgument, why))
}

specs! {
    SearchJobs { filter, after, count_max } {
        check: [
            at_most("queue", filter.queue.len(), NAME_BYTES_MAX),
            count("ids", &filter.ids, 0, JOBS_FOUND_MAX as usize),
            at_most("unique", filter.unique.len(), UNIQUE_KEY_BYTES_MAX),
            at_most("task", filter.task.len(), NAME_BYTES_MAX),
            one_of("state", &filter.state, JobFilter::STATES),
            at_most("text", filter.text.len(), REASON_BYTES_MAX),
            at_most("schedule", filter.schedule.len(), NAME_BYTES_MAX),
            at_most("the parent's queue", filter.lineage.as_ref().map_or(0, Lineage::queue_bytes), NAME_BYTES_MAX),
            at_most("tenant", filter.tenant.len(), TENANT_BYTES_MAX),
            at_most("after", after.len(), RECORDED_BYTES_MAX),
            in_range("count_max", *count_max, 0, JOBS_FOUND_MAX),
        ],
        needs: [if filter.queue.is_empty() { Somewhere(filter.action()) } else { On(filter.action(), &filter.queue) }],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
        level: if filter.needs_level_7() { 7 } else { 1 },
    }
    ShowJobRecord { queue, id } {
        check: [name("queue", queue)],
        needs: [On(QueueLook, queue)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
}
