//! The step that runs a job for each of many items, and ends with their outcomes.

use serde::{Deserialize, Serialize};

use super::steps::check_step;
use super::{BatchMessage, EnqueueBatch, Header, Receipt, RefusedMessages, StepLine};
use crate::error::Error;
use crate::spec::specs;
use crate::validate;

impl Header {
    /// Marks a job of a map. Its value is the position of its item, from 0.
    pub const ITEM: &str = "trine-item";
}

/// Takes a step of the kind `Call` that sends one job for each item, exactly once and to a queue of any group. Begin with
/// `from` 0, and repeat the request from each answer's `next`. Each job gets the headers `trine-caller` and `trine-item`.
///
/// The last answer is a step that waits, so go on as after [`super::TakeStep`]. If it has no `job`, the queue has no room
/// yet, and a later delivery begins again. The result comes only with [`super::ResumeSteps`].
///
/// That result is the JSON `{"pages": [NAME, ...], "outcomes": LIST}`. Each name is that of a step of the kind `Run` with
/// a further list, and those come first. An outcome is `[RESULT]`, or a text that says why its job has no result.
///
/// Errors: those of [`super::CallJob`]; `InvalidArgument` if an earlier delivery has named another number of items.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MapJobs {
    /// Name of the caller's queue.
    pub queue: String,
    /// The caller's delivery.
    pub receipt: Receipt,
    /// The step's name.
    pub name: String,
    /// The queue of the jobs. If it has partitions, they go to the first one.
    pub to: String,
    /// The number of all items, 1 to [`crate::limits::JOIN_MEMBERS_MAX`].
    pub items: u32,
    /// The position of the first of `messages` among the items.
    pub from: u32,
    /// The jobs of the next items, within the limits of an [`EnqueueBatch`] less 512 bytes for each. They have no unique
    /// key, no `dedup_id` and no part in a join.
    pub messages: Vec<BatchMessage>,
    /// At most so many of the jobs are unfinished at once, apart from those that wait for their turn; 0 for no limit. With a
    /// limit, they have no delay.
    #[serde(default)]
    pub at_once: u32,
    /// As in [`super::CallJob::has_priority`].
    #[serde(default)]
    pub has_priority: bool,
}

/// Answer to [`MapJobs`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobsMapped {
    /// The step.
    pub step: StepLine,
    /// The `from` of the next request; nil if there is none.
    pub next: Option<u32>,
}

/// The log entry with which a node prepares the group of a map's jobs. They then are members of a join without a job, whose
/// id this returns. A second request with the same key finds that one.
///
/// Errors: `QueuePartitioned`; `QueueFull` while results fill the quota `step_bytes`; `NoSuchJob` if the map is over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OpenMap {
    /// The queue or partition of the jobs.
    pub queue: String,
    /// [`StepLine::unique`] of the step.
    pub key: String,
    /// As in [`MapJobs::items`].
    pub items: u32,
    /// As in [`MapJobs::at_once`].
    pub at_once: u32,
    /// The jobs have the header `trine:detached`.
    pub is_detached: bool,
}

/// Answer to [`OpenMap`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapOpened {
    /// The id of the map.
    pub id: u64,
    /// The first position that has no job yet.
    pub next: u32,
    /// Milliseconds since it was opened or has last got a job.
    pub idle_ms: u64,
}

/// Acknowledges deliveries, and gives their results to the maps that wait for them. No result is stored elsewhere.
///
/// Errors: `QueuePartitioned`. Each receipt is refused by itself, as by [`super::AckBatch`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FinishItems {
    /// Name of the queue.
    pub queue: String,
    /// 1 to [`crate::limits::BATCH_MAX`].
    pub receipts: Vec<Receipt>,
    /// The JSON for each receipt, with at most [`crate::limits::VALUE_BYTES_MAX`] bytes in all.
    pub results: Vec<String>,
}

/// Answer to [`FinishItems`]. Every job that is not listed is done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemsFinished {
    /// The refused receipts, in the order of the request.
    pub refused: Vec<RefusedMessages>,
}

impl MapJobs {
    /// The first request of a map, which still lacks its `messages`.
    pub fn new(queue: impl Into<String>, receipt: Receipt, name: impl Into<String>, to: &str, items: u32) -> Self {
        Self { queue: queue.into(), receipt, name: name.into(), to: to.to_owned(), items, ..Self::default() }
    }
}

impl JobsMapped {
    /// The answer with this step.
    pub fn new(step: StepLine, next: Option<u32>) -> Self {
        Self { step, next }
    }
}

impl OpenMap {
    /// Opens a map whose jobs may all run at once.
    pub fn new(queue: impl Into<String>, key: impl Into<String>, items: u32) -> Self {
        Self { queue: queue.into(), key: key.into(), items, ..Self::default() }
    }
}

impl FinishItems {
    /// Finishes each delivery with its result.
    pub fn new(queue: impl Into<String>, items: impl IntoIterator<Item = (Receipt, String)>) -> Self {
        let (receipts, results) = items.into_iter().unzip();
        Self { queue: queue.into(), receipts, results }
    }
}

impl ItemsFinished {
    /// The answer of each receipt of a request with so many.
    pub fn results(&self, count: usize) -> Vec<Result<(), Error>> {
        RefusedMessages::fill_in(&self.refused, vec![Ok(()); count])
    }
}

fn check_items(to: &str, messages: &[BatchMessage], at_once: u32) -> Result<(), Error> {
    EnqueueBatch::new(to, messages.iter().cloned()).check()?;
    for message in messages {
        let (options, job) = (message.options.as_deref(), message.job.as_deref());
        let has_identity = job.is_some_and(|job| job.unique.is_some() || job.join.is_some() || job.member.is_some())
            || options.is_some_and(|options| !options.dedup_id.is_empty());
        let why = "a job of a map has no unique key, no dedup_id and no part in a join: the step sends it once";
        validate::holds(!has_identity, why)?;
        let is_delayed = options.is_some_and(|options| options.delay_ms > 0 || options.at_ms > 0);
        let why = "the jobs of a map with a limit wait for their turn, and not for a time: sleep before the map";
        validate::holds(at_once == 0 || !is_delayed, why)?;
        let why =
            "the jobs of a map with a limit would expire while they wait for their turn: leave their time to live out";
        validate::holds(at_once == 0 || options.is_none_or(|options| options.ttl_ms == 0), why)?;
    }
    Ok(())
}

specs! {
    MapJobs { queue, receipt, name, to, items, from, messages, at_once, has_priority } {
        check: [
            validate::name("queue", queue),
            check_step(name, ""),
            validate::name("to", to),
            in_range("items", *items, 1, JOIN_MEMBERS_MAX),
            check_items(to, messages, *at_once),
            in_range("from", *from, 0, items.saturating_sub(messages.len() as u32)),
            validate::holds(messages.len() <= *items as usize, "there are more messages than items"),
        ],
        needs: [On(QueueTake, queue), On(QueueSend, to)],
        routing: Node,
        class: { sends: Sends::WithOtherSteps, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { payload_bytes: messages.iter().map(BatchMessage::payload_bytes).sum(), ..Effect::NONE },
    }
    OpenMap { queue, key, items, at_once, is_detached } {
        check: [
            name("queue", queue),
            validate::not_empty("key", key),
            at_most("key", key.len(), UNIQUE_KEY_BYTES_MAX),
            in_range("items", *items, 1, JOIN_MEMBERS_MAX),
        ],
        needs: [On(QueueSend, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    FinishItems { queue, receipts, results } {
        check: [
            name("queue", queue),
            count("receipts", receipts, 1, BATCH_MAX as usize),
            validate::holds(results.len() == receipts.len(), "give one result for each receipt"),
            at_most("the sum of the results", results.iter().map(String::len).sum(), VALUE_BYTES_MAX),
        ],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect {
            settles: crate::spec::Settles::Many(receipts),
            payload_bytes: results.iter().map(String::len).sum(),
            ..Effect::NONE
        },
    }
}
