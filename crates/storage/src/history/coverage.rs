//! What the history of a group lacks. Times are elapsed times.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_queue::history::{Gap, Point};

/// Gaps that a group tells apart. Beyond that, the oldest two become one.
const GAPS_MAX: usize = 32;
/// Queues whose evictions a group tells apart. Beyond that, an eviction counts for all its queues.
const EVICTED_QUEUES_MAX: usize = 1_024;

/// The content of the file `coverage`. If that is lost, everything before the node's start counts as a gap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// The events up to this entry are on disk, also after a power cut.
    pub(super) durable: Point,
    /// No queue is complete before this time.
    pub(super) since_ms: u64,
    /// Ordered by their start.
    pub(super) gaps: Vec<Gap>,
    /// When the last evicted job of each queue was sent.
    pub(super) evicted_ms: BTreeMap<String, u64>,
    /// The bytes of all segments if the node has stopped in order; otherwise 0.
    pub(super) closed_bytes: u64,
}

impl Coverage {
    pub(super) fn add_gap(&mut self, from_ms: u64, to_ms: u64) {
        let position = self.gaps.partition_point(|gap| gap.from_ms <= from_ms);
        self.gaps.insert(position, Gap { from_ms, to_ms });
        if self.gaps.len() > GAPS_MAX {
            self.gaps[1].from_ms = self.gaps[0].from_ms;
        }
        self.gaps.dedup_by(|later, earlier| {
            let overlaps = later.from_ms <= earlier.to_ms;
            if overlaps {
                earlier.to_ms = earlier.to_ms.max(later.to_ms);
            }
            overlaps
        });
    }

    pub(super) fn add_eviction(&mut self, queue: &str, sent_ms: u64) {
        let has_room = self.evicted_ms.len() < EVICTED_QUEUES_MAX || self.evicted_ms.contains_key(queue);
        let known_ms = if has_room { self.evicted_ms.entry(queue.to_owned()).or_default() } else { &mut self.since_ms };
        *known_ms = sent_ms.max(*known_ms);
    }
}
