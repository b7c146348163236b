//! Deletes segments when the history is too large. The identity with the most bytes loses the oldest segment of its
//! largest queue. So a flood pushes out only its own history, until that is no larger than the others.

use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use trine_primitives::ids::Index;

use super::HistoryFiles;
use super::group::Segment;

/// The least that a segment counts as. So the limit on bytes also bounds the number of files, and their memory.
const SEGMENT_BYTES_MIN: u64 = 16 * 1024;

/// The segments that one identity has in one queue. It compares by its bytes.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Holding {
    bytes: u64,
    group: usize,
    queue: Arc<str>,
    /// First ids and bytes, newest first.
    segments: Vec<(Index, u64)>,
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
            let Some((first_id, bytes)) = largest.segments.pop() else { return };
            largest.bytes -= bytes;
            *owned -= bytes;
            total -= bytes;
            let group = &mut self.groups[largest.group];
            let last_ms = group.remove(&largest.queue, first_id).map_or(0, |segment| group.last_ms(&segment));
            if is_common {
                group.coverage.add_eviction(&largest.queue, last_ms + 1);
            } else {
                group.coverage.add_gap(0, last_ms + 1);
            }
        }
    }

    /// The bytes and the holdings of each identity.
    fn holdings(&self) -> Vec<(u64, BinaryHeap<Holding>)> {
        let mut owners = BTreeMap::<&str, (u64, BinaryHeap<Holding>)>::new();
        for (number, group) in self.groups.iter().enumerate() {
            for (queue, segments) in &group.queues {
                let mut of_queue = BTreeMap::<&str, Holding>::new();
                for segment in segments.values().rev() {
                    let holding = of_queue.entry(&segment.owner).or_default();
                    holding.bytes += charge(segment);
                    holding.segments.push((segment.first_id, charge(segment)));
                }
                for (owner, holding) in of_queue {
                    let (owned, holdings) = owners.entry(owner).or_default();
                    *owned += holding.bytes;
                    holdings.push(Holding { group: number, queue: Arc::clone(queue), ..holding });
                }
            }
        }
        owners.into_values().collect()
    }
}
