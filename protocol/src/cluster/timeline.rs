//! The last hour of the cluster, as its nodes remember it.

use serde::{Deserialize, Serialize};

use crate::spec::specs;

/// Returns samples of the last hour, and the last events. The asked node merges what it remembers with what the others
/// tell it within a second. The request needs no leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowTimeline {
    /// Only samples from this time on, in milliseconds since 1970.
    #[serde(default)]
    pub since_ms: u64,
}

/// Answer to [`ShowTimeline`]. Its times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// The length of a sample in milliseconds.
    pub every_ms: u64,
    /// Oldest first.
    pub samples: Vec<ClusterSample>,
    /// Oldest first.
    pub events: Vec<ClusterEvent>,
}

/// What the cluster has done in one period. Requests count only for the nodes that still remember it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSample {
    /// The end of the period.
    pub at_ms: u64,
    /// Messages that were sent.
    pub sent: u64,
    /// Messages that were acknowledged.
    pub acknowledged: u64,
    /// Deliveries that were nacked or timed out.
    pub failed: u64,
    /// Requests of applications to queues.
    pub queue: u64,
    /// The same to locks.
    pub lock: u64,
    /// The same to the cache.
    pub cache: u64,
    /// Reads of the cache that have found a value.
    pub found: u64,
    /// Those that have not.
    pub missing: u64,
    /// The median time of the requests that only wait for the log, in microseconds; 0 if there was none.
    pub median_us: u64,
    /// Their 99th percentile.
    pub slowest_us: u64,
}

/// A change in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// When a node has noticed it.
    pub at_ms: u64,
    /// `election`, `start`, `away` or `back`. Later versions add kinds.
    pub kind: String,
    /// The node that was elected, has started, or has gone or come back.
    pub node: String,
    /// The sentence for people to read.
    pub sentence: String,
}

impl ShowTimeline {
    /// Asks for the samples from this time on.
    pub fn new(since_ms: u64) -> Self {
        Self { since_ms }
    }
}

specs! {
    ShowTimeline { since_ms } {
        check: [],
        needs: [Somewhere(NodeMetrics)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
