//! The work that queues have lately refused or lost.

use serde::{Deserialize, Serialize};

use crate::spec::specs;

/// Lists what the queues and topics of a group have refused or lost within [`crate::limits::LOSS_SHOWN_MS`], ordered by
/// queue. A queue is listed even if it has vanished with its last message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListLosses {
    /// The group.
    pub group: u32,
    /// Only queues whose names begin so.
    #[serde(default)]
    pub prefix: String,
    /// Only queues after this name: for the next page, the last name of the previous one.
    #[serde(default)]
    pub after: String,
}

/// Answer to [`ListLosses`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// About [`crate::limits::QUEUES_LISTED_MAX`] at most. A page has all the losses of each of its queues.
    pub losses: Vec<Loss>,
    /// Whether more queues follow.
    pub more: bool,
}

/// The latest run of refusals or losses of one kind in one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The queue, partition or topic.
    pub queue: String,
    /// `refused`, `expired`, `dropped`, `unrouted`, `schedule_missed`, `schedule_refused` or `transfer_blocked`. Later
    /// versions add kinds.
    pub kind: String,
    /// How many messages or attempts.
    pub count: u64,
    /// Milliseconds since the first of them.
    pub first_ms: u64,
    /// Milliseconds since the last of them.
    pub last_ms: u64,
    /// All of that, and the last reason, for people to read.
    pub sentence: String,
}

impl ListLosses {
    /// Asks for the first page.
    pub fn new(group: u32, prefix: impl Into<String>) -> Self {
        Self { group, prefix: prefix.into(), after: String::new() }
    }
}

specs! {
    ListLosses { group, prefix, after } {
        check: [at_most("prefix", prefix.len(), NAME_BYTES_MAX), at_most("after", after.len(), NAME_BYTES_MAX)],
        needs: [OnAll(QueueLook, prefix)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
