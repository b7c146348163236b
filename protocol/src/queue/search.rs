//! Finds messages, counts them by their cause, and changes exactly those that were found.
//!
//! ```text
//!   SearchMessages: Count --as_of--> SearchMessages: Picks --picks--> ChangeMessages
//!   "delete these 3?"                leaves out what has              leaves out what has
//!                                    changed since the count          changed since the picks
//! ```

use serde::{Deserialize, Serialize};

use super::{MessageState, PeekedMessage};
use crate::spec::specs;

/// Scans the next [`crate::limits::SEARCH_LOOKS_MAX`] messages of a queue, and fewer if it reads their bodies. Repeat
/// it with `after` for the rest.
///
/// Errors: `QueuePartitioned`; `VersionMismatch` if the leader has restarted since `as_of`, or if that has not come yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SearchMessages {
    /// Name of the queue.
    pub queue: String,
    /// The messages to find.
    #[serde(default)]
    pub filter: MessageFilter,
    /// The form of the answer, which also decides the order.
    #[serde(default)]
    pub wants: Wanted,
    /// `next` of the answer before; nil at first.
    #[serde(default)]
    pub after: Option<SearchPlace>,
    /// Only messages that have been in their state since this moment of an earlier answer; nil for all.
    #[serde(default)]
    pub as_of: Option<Moment>,
    /// Maximum number of messages or picks, 1 to [`crate::limits::BATCH_MAX`]; 0 means that limit.
    #[serde(default)]
    pub count_max: u32,
    /// The search may skip the jobs that were sent from this time on and whose arguments are in the history. In
    /// milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded_since_ms: Option<u64>,
}

/// Selects the messages that meet all criteria. An empty one selects any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MessageFilter {
    /// Their state.
    #[serde(default)]
    pub state: Option<SearchState>,
    /// Their ids, at most [`crate::limits::BATCH_MAX`].
    #[serde(default)]
    pub ids: Vec<u64>,
    /// Their unique key.
    #[serde(default)]
    pub unique: String,
    /// The member `task` of their body, if that is the first or the last one of a JSON object.
    #[serde(default)]
    pub task: String,
    /// Their key.
    #[serde(default)]
    pub key: String,
    /// Their tenant.
    #[serde(default)]
    pub tenant: String,
    /// A text in their body, headers, keys, tenant or reasons, in any case. At most
    /// [`crate::limits::REASON_BYTES_MAX`] bytes.
    #[serde(default)]
    pub text: String,
    /// A [`CauseGroup::cause`].
    #[serde(default)]
    pub cause: String,
    /// How far their steps are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<StepFilter>,
}

/// Selects jobs by their steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StepFilter {
    /// Half-done jobs: those that have a step or a signal.
    Begun,
    /// Jobs that wait for a step, or until they may take one. Their cause is what they wait for.
    Waiting,
}

/// The state of a message, with the two kinds of delay apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SearchState {
    /// It waits for a consumer.
    Ready,
    /// It is scheduled or retrying.
    Delayed,
    /// It waits for its time, and not because of a failure.
    Scheduled,
    /// It backs off after a failed attempt.
    Retrying,
    /// A consumer has it.
    InFlight,
    /// It is not delivered any more.
    Dead,
}

/// What a search returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// The messages, newest first: by their time of death if only dead ones are asked for, otherwise by id.
    #[default]
    Messages,
    /// Their groups by cause. The search goes in the same order.
    Causes,
    /// Only their number.
    Count,
    /// What [`ChangeMessages`] takes, oldest first.
    Picks,
}

/// How far a search has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SearchPlace {
    /// A number that goes before the id in the search's order.
    pub order: u64,
    /// The id of the last message that was scanned.
    pub id: u64,
}

/// A point in the log of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// Earlier messages have lower ids.
    pub id: u64,
    /// Later deliveries have higher tokens.
    pub token: u64,
}

/// Answer to [`SearchMessages`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagesFound {
    /// If they are wanted.
    pub messages: Vec<FoundMessage>,
    /// If they are wanted.
    pub causes: Vec<CauseGroup>,
    /// If they are wanted.
    pub picks: Vec<Pick>,
    /// Messages that match, of those that were scanned.
    pub matched: u64,
    /// Messages that were scanned.
    pub examined: u64,
    /// Messages that the whole search scans, as the queue is now.
    pub total: u64,
    /// Where to go on; nil at the end.
    pub next: Option<SearchPlace>,
    /// The moment of the request if it has one, otherwise that of this answer.
    pub as_of: Moment,
}

/// A message that a search has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundMessage {
    /// The message.
    pub message: PeekedMessage,
    /// Its position in the search.
    pub place: SearchPlace,
    /// Whether it is delayed because of a failure.
    pub retrying: bool,
    /// Its unique key; empty for none.
    pub unique: String,
    /// Its task; empty for none.
    pub task: String,
    /// Why it has died, here or before it became a dead letter, or else why its last attempt has failed.
    pub failure: Option<MessageFailure>,
    /// What it waits for in its steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<StepWait>,
}

/// What a job waits for in its steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepWait {
    /// In words, such as `waits for the signal 'approved'`.
    pub what: String,
    /// The same without the parts that differ between jobs.
    pub cause: String,
    /// When the wait has begun, in milliseconds since 1970.
    pub since_ms: u64,
}

/// A failure of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageFailure {
    /// The reason that its consumer gave, or else words of the cluster.
    pub reason: String,
    /// Milliseconds since 1970; 0 if that is unknown.
    pub at_ms: u64,
}

/// Messages whose failures have one cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CauseGroup {
    /// Their reasons, with `*` for the parts that vary.
    pub cause: String,
    /// Their number.
    pub count: u64,
    /// The time of the first failure, in milliseconds since 1970; 0 if that is unknown.
    pub first_ms: u64,
    /// The last failure.
    pub example: MessageFailure,
    /// The message that had it.
    pub id: u64,
}

/// A message as a search has seen it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pick {
    /// Its id.
    pub id: u64,
    /// The token of its latest delivery; 0 if there was none.
    pub token: u64,
    /// Its state.
    pub state: MessageState,
}

/// Removes or retries the messages that are still as they were picked.
///
/// Errors: `QueuePartitioned`; `Overloaded` while a move copies one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeMessages {
    /// Name of the queue.
    pub queue: String,
    /// At most [`crate::limits::BATCH_MAX`].
    pub picks: Vec<Pick>,
    /// Retries dead and retrying messages like this; nil removes the messages.
    pub retry: Option<RetryPace>,
    /// Makes retrying messages dead instead of removing them, so that they wait for a retry by hand.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bury: bool,
}

/// When retried messages become ready. A message that is retrying never waits longer for this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPace {
    /// So many a second; 0 for all at once.
    pub per_second: u32,
    /// The messages that earlier requests have retried at this rate.
    pub earlier: u32,
    /// Whether a person has chosen each message. Then a job is retried that a newer edit has outdated.
    pub chosen: bool,
}

/// Answer to [`ChangeMessages`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagesChanged {
    /// The messages that were removed or retried.
    pub messages: u32,
}

impl SearchMessages {
    /// The first request of a search.
    pub fn new(queue: impl Into<String>, filter: MessageFilter, wants: Wanted) -> Self {
        Self { queue: queue.into(), filter, wants, ..Self::default() }
    }
}

impl MessageFilter {
    /// Selects all messages in a state, or in any.
    pub fn of(state: Option<SearchState>) -> Self {
        Self { state, ..Self::default() }
    }
}

impl ChangeMessages {
    /// Retries the picks at a pace, or removes them.
    pub fn new(queue: impl Into<String>, picks: Vec<Pick>, retry: Option<RetryPace>) -> Self {
        Self { queue: queue.into(), picks, retry, bury: false }
    }
}

impl FoundMessage {
    /// Its state, which is never [`SearchState::Delayed`].
    pub fn state(&self) -> SearchState {
        match self.message.state {
            MessageState::Ready => SearchState::Ready,
            MessageState::Delayed if self.retrying => SearchState::Retrying,
            MessageState::Delayed => SearchState::Scheduled,
            MessageState::InFlight => SearchState::InFlight,
            MessageState::Dead => SearchState::Dead,
        }
    }
}

impl CauseGroup {
    /// Adds other messages with the same cause. Returns whether theirs is the example now.
    pub fn absorb(&mut self, other: Self) -> bool {
        let is_later = self.count == 0 || other.example.at_ms > self.example.at_ms;
        let first_ms = [self.first_ms, other.first_ms].into_iter().filter(|ms| *ms > 0).min().unwrap_or(0);
        let count = self.count + other.count;
        if is_later {
            *self = other;
        }
        (self.count, self.first_ms) = (count, first_ms);
        is_later
    }
}

specs! {
    // A text or a task tells what is in a body.
    SearchMessages { queue, filter, wants, after, as_of, count_max, recorded_since_ms } {
        check: [
            name("queue", queue),
            count("ids", &filter.ids, 0, BATCH_MAX as usize),
            at_most("unique", filter.unique.len(), UNIQUE_KEY_BYTES_MAX),
            at_most("task", filter.task.len(), NAME_BYTES_MAX),
            at_most("key", filter.key.len(), ORDER_KEY_BYTES_MAX),
            at_most("tenant", filter.tenant.len(), TENANT_BYTES_MAX),
            at_most("text", filter.text.len(), REASON_BYTES_MAX),
            at_most("cause", filter.cause.len(), REASON_BYTES_MAX),
            in_range("count_max", *count_max, 0, BATCH_MAX),
        ],
        needs: [match *wants == Wanted::Messages || !filter.text.is_empty() || !filter.task.is_empty() {
            true => On(QueueTake, queue),
            false => On(QueueLook, queue),
        }],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
        level: if recorded_since_ms.is_some() { 6 } else if filter.steps.is_some() { 5 } else { 4 },
    }
    ChangeMessages { queue, picks, retry, bury } {
        check: [
            name("queue", queue),
            count("picks", picks, 0, BATCH_MAX as usize),
            validate::holds(!bury || retry.is_none(), "messages are either retried or buried: leave one of the two out"),
        ],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: {
            sends: Sends::Nothing,
            begins_work: false,
            frees_room: retry.is_none() && !bury,
            applies_to_topic: true,
        },
        effect: Effect { has_spans: retry.is_some_and(|pace| pace.per_second > 0), ..Effect::NONE },
        level: if *bury { 5 } else { 4 },
    }
}
