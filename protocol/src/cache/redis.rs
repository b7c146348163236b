//! The way from Redis as main memory back to the nodes' own store.

use serde::{Deserialize, Serialize};

use crate::spec::specs;

/// The content type that marks a value as a lock. With Redis as main memory, the nodes keep such a value themselves,
/// and grant the lock even while Redis is away.
pub const LOCK_CONTENT_TYPE: &str = "application/x-trine-lock";

/// Takes one step in moving a group's values from Redis to the nodes. The group's leader works in the background, so
/// repeat the request until the step is done.
///
/// Errors: `TooLarge` if the values do not fit, and the group then stays with Redis; `MainMemoryAway`; `NotReady` while
/// the group has a new leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaveRedis {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// What to do.
    pub step: LeaveStep,
}

/// A step of [`LeaveRedis`]. For a group that does not use Redis, each is done at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LeaveStep {
    /// Checks that the values fit, and changes nothing.
    Measure,
    /// Copies the values, and then stops using Redis. This goes on after a failover.
    Copy,
    /// Stops using a Redis that cannot be reached, which loses the values that only it has. Changes nothing unless Redis
    /// has been away for 10 s.
    GiveUp,
}

/// Answer to [`LeaveRedis`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaveProgress {
    /// Whether the step is done.
    pub done: bool,
    /// The keys that the group's current leader has measured or copied in this step.
    pub keys: u64,
    /// The bytes of those keys and their values.
    pub bytes: u64,
}

impl LeaveRedis {
    /// Asks this group for this step.
    pub fn new(group: u32, step: LeaveStep) -> Self {
        Self { group, step }
    }
}

impl LeaveProgress {
    /// The progress after so many keys and bytes.
    pub fn new(done: bool, keys: u64, bytes: u64) -> Self {
        Self { done, keys, bytes }
    }
}

specs! {
    LeaveRedis { group, step } {
        check: [],
        needs: [Somewhere(ClusterChange)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
