//! Administration of whole queues: policy, flow, purging, and redriving of dead messages.

use serde::{Deserialize, Serialize};

use super::delivery::MessageState;
use super::policy::Policy;
use crate::spec::specs;

/// Declares a queue, or replaces its policy. A declared queue exists even while it is empty.
///
/// Errors: `InvalidArgument` for partitioning a queue that has messages; `QueuePartitioned` for another number of
/// partitions while one has a message; `VersionMismatch` if another client changes that number at the same time;
/// `TooLarge` if the group has no room for one more queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declare {
    /// Name of the queue.
    pub queue: String,
    /// Its policy.
    pub policy: Policy,
}

/// Answer to [`Declare`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declared {
    /// False if it had been declared before and only got the new policy.
    pub made: bool,
}

/// Removes a declaration. Messages stay, under the default policy; an empty queue ceases to exist.
///
/// Errors: `QueuePartitioned` while a partition of the queue has a message; `VersionMismatch` if another client changes
/// the number of partitions at the same time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undeclare {
    /// Name of the queue.
    pub queue: String,
}

/// Answer to [`Undeclare`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undeclared {
    /// False if it was not declared.
    pub was_declared: bool,
}

/// Whether a queue accepts and delivers messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Flow {
    /// It does both.
    #[default]
    Open,
    /// It delivers nothing. Messages in flight can still be acknowledged.
    Paused,
    /// It accepts nothing: an enqueue gets `QueueDraining`.
    Draining,
}

/// Opens, pauses or drains a queue, and declares it if necessary.
///
/// Errors: `TooLarge` if the group has no room for one more queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetFlow {
    /// Name of the queue.
    pub queue: String,
    /// The new flow.
    pub flow: Flow,
}

/// Answer to [`SetFlow`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowSet {
    /// The flow before the change.
    pub before: Flow,
}

/// Removes messages, oldest first, at most [`crate::limits::PURGE_MAX`] at a time.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purge {
    /// Name of the queue.
    pub queue: String,
    /// Only messages in this state; nil for all.
    #[serde(default)]
    pub state: Option<MessageState>,
}

/// Answer to [`Purge`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purged {
    /// Number of removed messages.
    pub messages: u32,
    /// Whether messages are left. Repeat the request to remove them.
    pub more: bool,
}

/// Why a message is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeadReason {
    /// It reached its maximum number of deliveries.
    MaxDeliveries,
    /// A consumer rejected it.
    Rejected,
    /// Its time to live ended.
    Expired,
    /// It reached the queue's maximum age.
    TooOld,
}

/// Makes dead messages ready again, ordered by id. Their deliveries count from 0 again, and they have no time to live.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redrive {
    /// Name of the queue.
    pub queue: String,
    /// The messages to redrive; nil for all.
    #[serde(default)]
    pub filter: Option<RedriveFilter>,
    /// Maximum number of messages, 1 to [`crate::limits::REDRIVE_MAX`]; 0 means that limit.
    #[serde(default)]
    pub count_max: u32,
    /// Spreads the messages out: this many become ready per second of wall time; 0 for all at once.
    #[serde(default)]
    pub per_second: u32,
}

/// Selects dead messages by all the criteria that are given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedriveFilter {
    /// Reason of death.
    #[serde(default)]
    pub reason: Option<DeadReason>,
    /// Key; empty for any.
    #[serde(default)]
    pub key: String,
    /// Tenant; empty for any.
    #[serde(default)]
    pub tenant: String,
    /// Ids, at most [`crate::limits::BATCH_MAX`]; none for any.
    #[serde(default)]
    pub ids: Vec<u64>,
}

/// Answer to [`Redrive`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redriven {
    /// Number of redriven messages.
    pub messages: u32,
    /// Whether more messages match. Repeat the request for them.
    pub more: bool,
}

specs! {
    Declare { queue, policy } {
        check: [name("queue", queue), validate::policy(policy)],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: {
            sends: Sends::Nothing,
            begins_work: false,
            frees_room: false,
            applies_to_topic: policy.partitions <= 1 && super::QueueLimits::default().apply_to_topic(policy),
        },
        effect: Effect { grows: Some(Growth::Other), ..Effect::NONE },
        level: policy.back_off.level(),
    }
    Undeclare { queue } {
        check: [name("queue", queue)],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
    }
    SetFlow { queue, flow } {
        check: [name("queue", queue)],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    Purge { queue, state } {
        check: [name("queue", queue)],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: true },
        effect: Effect::NONE,
    }
    Redrive { queue, filter, count_max, per_second } {
        check: [
            name("queue", queue),
            in_range("count_max", *count_max, 0, REDRIVE_MAX),
            filter.as_ref().map_or(Ok(()), validate::redrive_filter),
        ],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect { has_spans: *per_second > 0, ..Effect::NONE },
    }
}
