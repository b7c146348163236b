//! What the history of a group lacks. Times are elapsed times.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_queue::history::{Gap, Lacks, Point};

/// Gaps that a group tells apart. Beyond that, the oldest two become one.
const GAPS_MAX: usize = 32;
/// Queues whose evictions or gaps a group tells apart. Beyond that, one counts for all its queues.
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
    /// Files may still have the jobs of the erasures after this entry.
    #[serde(default)]
    pub(super) erasing_after: Option<Index>,
    /// The gaps of single queues, whose events came faster than the disk took them.
    #[serde(default)]
    pub(super) dropped: BTreeMap<String, Gap>,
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

    /// Adds a gap of one queue. It becomes one with the earlier ones.
    pub(super) fn add_dropped(&mut self, queue: &str, gap: Gap) {
        if self.dropped.len() >= EVICTED_QUEUES_MAX && !self.dropped.contains_key(queue) {
            return self.add_gap(gap.from_ms, gap.to_ms);
        }
        let known = self.dropped.entry(queue.to_owned()).or_insert(gap);
        *known = Gap { from_ms: known.from_ms.min(gap.from_ms), to_ms: known.to_ms.max(gap.to_ms) };
    }

    pub(super) fn lacks(&self) -> Lacks {
        let Self { gaps, since_ms, evicted_ms, dropped, .. } = self.clone();
        Lacks { gaps, since_ms, evicted_ms, dropped }
    }

    /// Leaves of the gaps only what another replica lacks too, after its jobs were copied.
    pub(super) fn fill(&mut self, other: &Lacks) {
        let gaps = std::mem::take(&mut self.gaps);
        let Some(first_ms) = gaps.first().map(|gap| gap.from_ms) else { return };
        for own in &gaps {
            let in_own = |gap: &Gap| {
                let common = Gap { from_ms: own.from_ms.max(gap.from_ms), to_ms: own.to_ms.min(gap.to_ms) };
                (common.from_ms <= common.to_ms).then_some(common)
            };
            other.gaps.iter().filter_map(in_own).for_each(|gap| self.add_gap(gap.from_ms, gap.to_ms));
            for (queue, gap) in other.dropped.iter().filter_map(|(queue, gap)| Some((queue, in_own(gap)?))) {
                self.add_dropped(queue, gap);
            }
        }
        if other.since_ms >= first_ms {
            self.since_ms = self.since_ms.max(other.since_ms);
        }
        for (queue, sent_ms) in other.evicted_ms.iter().filter(|(_, sent_ms)| **sent_ms >= first_ms) {
            self.add_eviction(queue, *sent_ms);
        }
    }

    pub(super) fn add_eviction(&mut self, queue: &str, sent_ms: u64) {
        let has_room = self.evicted_ms.len() < EVICTED_QUEUES_MAX || self.evicted_ms.contains_key(queue);
        let known_ms = if has_room { self.evicted_ms.entry(queue.to_owned()).or_default() } else { &mut self.since_ms };
        *known_ms = sent_ms.max(*known_ms);
    }
}
