//! Deletes segments when the history is too large. The identity with the most bytes loses the oldest segment of its
//! largest queue, and all its small queues count as one. So a flood pushes out only its own history until that is no
//! larger than the others, whether it goes to one queue or to many.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use trine_primitives::ids::Index;

use super::segment::{SMALL_BYTES_MAX, Segment};
use super::{Cause, HistoryFiles};

/// The least that a segment counts as, which is a block of the disk. So the limit on bytes also bounds the number of
/// files, and their memory.
const SEGMENT_BYTES_MIN: u64 = 4 * 1024;

/// The segments that one identity has in one queue, or in all its small queues. It compares by its bytes.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Holding {
    bytes: u64,
    /// The oldest is on top.
    segments: Vec<Held>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Held {
    /// The wall-clock time of its first job.
    first_ms: u64,
    first_id: Index,
    group: usize,
    queue: Arc<str>,
    bytes: u64,
}

fn charge(segment: &Segment) -> u64 {
    segment.bytes.max(SEGMENT_BYTES_MIN)
}

impl HistoryFiles {
    /// Brings the history within `bytes_max`. `is_common` says that the other nodes have the same limit, so that it is
    /// no use to ask them for what goes.
    pub fn evict(&mut self, bytes_max: u64, is_common: bool) {
        let mut total: u64 = self.groups.iter().flat_map(|group| group.segments()).map(|(_, it)| charge(it)).sum();
        if total <= bytes_max {
            return;
        }
        let mut owners = self.holdings();
        // A little more than is needed, so that the next append does not begin this again.
        while total > bytes_max / 50 * 49 {
            let Some((owned, holdings)) = owners.iter_mut().max_by_key(|(owned, _)| *owned) else { return };
            let Some(mut largest) = holdings.peek_mut() else { return };
            let Some(Held { first_id, group, queue, bytes, .. }) = largest.segments.pop() else { return };
            largest.bytes -= bytes;
            *owned -= bytes;
            total -= bytes;
            let group = &mut self.groups[group];
            let last_ms = group.remove(&queue, first_id).map_or(0, |segment| group.last_ms(&segment));
            let (cause, why) = if is_common {
                group.coverage.add_eviction(&queue, last_ms + 1);
                (Cause::Limit, "the history has reached --history-mb")
            } else {
                group.coverage.add_gap(0, last_ms + 1);
                (Cause::Disk, "the disk is nearly full")
            };
            group.lose(cause, bytes, format!("the oldest jobs of queue '{queue}', because {why}"));
        }
    }

    /// The bytes and the holdings of each identity.
    fn holdings(&self) -> Vec<(u64, BinaryHeap<Holding>)> {
        // By the owner, and by the group and the queue unless that is small.
        let mut holdings = BTreeMap::<(&str, Option<(usize, &str)>), Holding>::new();
        for (group, history) in self.groups.iter().enumerate() {
            for (queue, segments) in &history.queues {
                let is_small = segments.values().map(|segment| segment.bytes).sum::<u64>() < SMALL_BYTES_MAX;
                for segment in segments.values() {
                    let holding = holdings.entry((&segment.owner, (!is_small).then_some((group, queue)))).or_default();
                    let first_ms = segment.first_ms.saturating_add_signed(history.wall_offset_ms);
                    let (first_id, bytes) = (segment.first_id, charge(segment));
                    holding.bytes += bytes;
                    holding.segments.push(Held { first_ms, first_id, group, queue: Arc::clone(queue), bytes });
                }
            }
        }
        let mut owners = BTreeMap::<&str, (u64, BinaryHeap<Holding>)>::new();
        for ((owner, _), mut holding) in holdings {
            holding.segments.sort_unstable_by_key(|held| Reverse((held.first_ms, held.first_id)));
            let (owned, holdings) = owners.entry(owner).or_default();
            *owned += holding.bytes;
            holdings.push(holding);
        }
        owners.into_values().collect()
    }
}
