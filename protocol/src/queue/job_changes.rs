//! Erases finished jobs, runs them again, and lists the retentions. The node takes the steps of each, in any groups.

use serde::{Deserialize, Serialize};

use super::JobPlace;
use crate::needs::Need;
use crate::spec::specs;

/// Erases finished jobs: their history, their streams and their results. No answer has them afterwards, and each node
/// then removes their bytes from its files. Repeat it if it fails.
///
/// Errors: `InvalidArgument` if the job with the id is still in a queue, or the name is a topic's; `QueuePartitioned`
/// for an id without its partition; `Forbidden` if that job has been in a queue that the client may not manage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EraseJobs {
    /// Name of the queue. Without an id, this includes its partitions, and a name that ends with `*` stands for all
    /// queues that begin with the rest. That needs feature level 7.
    pub queue: String,
    /// The job, in each queue that it has moved through; nil for all that were sent so far.
    #[serde(default)]
    pub id: Option<u64>,
    /// `next` of the answer before; empty at first.
    #[serde(default)]
    pub after: String,
}

/// Answer to [`EraseJobs`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobsErased {
    /// For an id: the job under each id that it had in the history.
    pub jobs: Vec<JobPlace>,
    /// The first queues and partitions that had records, by name.
    pub queues: Vec<String>,
    /// The number of records. In a large history, this counts only as many as a search reads for one page.
    pub records: u64,
    /// Whether there were more records or queues than this answer says.
    pub is_estimate: bool,
    /// The number of results that this request has deleted.
    pub results: u64,
    /// Where to go on; empty at the end. Until then, only results are deleted.
    pub next: String,
}

/// Sends a finished job once more: its body, its own headers, its keys, tenant, priority and limits of attempts. The new
/// job has no delay, time to live, trace or parent.
///
/// Errors: `NoSuchJob` if the history does not have it; `InvalidArgument` if it has not finished, or its record lacks
/// its whole body; those of [`super::SendJob`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RerunJob {
    /// Name of the queue or partition.
    pub queue: String,
    /// The job's id.
    pub id: u64,
    /// The new job's [`super::EnqueueOptions::dedup_id`], with which the request can be repeated. If it is empty, the
    /// request only checks whether the job could be sent.
    #[serde(default)]
    pub dedup_id: String,
}

/// Answer to [`RerunJob`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobRerun {
    /// The new job; nil if the request has only checked.
    pub job: Option<JobPlace>,
    /// That job was there before, with the same deduplication id or unique key.
    pub duplicate: bool,
    /// Where the finished job was first sent. Its records in several queues all name the same place.
    pub origin: JobPlace,
    /// Its caller has gone on without it, or was cancelled, and may have compensated it.
    pub given_up: bool,
}

/// Lists the retentions that somebody has set, for the queues that the client may look at.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListRetentions {}

/// Answer to [`ListRetentions`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retentions {
    /// Ordered by name.
    pub retentions: Vec<RetentionLine>,
}

/// The settings under one name, as in [`super::SetRetention`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetentionLine {
    /// A queue, a prefix with `*`, or empty for the cluster's default.
    pub queue: String,
    /// [`super::Retention::keep_ms`], if it is set here.
    pub keep_ms: Option<u64>,
    /// [`super::Retention::messages`], if it is set here.
    pub messages: Option<bool>,
    /// [`super::Retention::values`], if it is set here.
    pub values: Option<bool>,
}

impl EraseJobs {
    /// The first request for one job, or for all.
    pub fn new(queue: impl Into<String>, id: Option<u64>) -> Self {
        Self { queue: queue.into(), id, after: String::new() }
    }
}

impl RerunJob {
    /// A request that only checks.
    pub fn new(JobPlace { queue, id }: JobPlace) -> Self {
        Self { queue, id, dedup_id: String::new() }
    }
}

specs! {
    EraseJobs { queue, id, after } {
        check: [name("queue", queue), at_most("after", after.len(), RECORDED_BYTES_MAX)],
        needs: [if id.is_some() { On(QueueManage, queue) } else { Need::on_pattern(QueueManage, queue) }],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
        level: if id.is_none() && queue.ends_with('*') { 7 } else { 6 },
    }
    // Whoever may only send must not be able to repeat the jobs of others.
    RerunJob { queue, id, dedup_id } {
        check: [name("queue", queue), at_most("dedup_id", dedup_id.len(), DEDUP_ID_BYTES_MAX)],
        needs: [On(QueueSend, queue), On(QueueTake, queue)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ListRetentions {} {
        check: [],
        needs: [Somewhere(QueueLook)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
