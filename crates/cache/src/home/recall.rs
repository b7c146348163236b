//! Room in the directory. Nodes report the copies that they evict, and the home forgets those. A report may be lost.
//! When the directory is almost full, the home therefore takes copies back
//! for each new entry, going round the keys in their order.
//!
//! A copy whose lease has expired goes at once. Other copies are invalidated as for a write, and their entry goes when
//! all nodes have acknowledged that. Until then a node that reads another key gets the value, but may not keep it.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_primitives::marks::{Rare, mark};

use super::directory::{BusRequest, RequestKind};
use super::{Home, HomeTurn};
use crate::message::LeaseTag;
use crate::uses::Use;

/// One entry in this many is kept free, so that a new entry rarely has to wait for room.
const FREE_PART: usize = 64;

impl Home {
    /// Whether a key without copies may get an entry. Takes back the copies of other keys if there is little room.
    pub(super) fn has_room_for(&mut self, turn: &mut HomeTurn<'_>, key: &str) -> bool {
        let directory_max = self.config.directory_max;
        let headroom = directory_max / FREE_PART;
        if self.entries_other_than(key) + headroom < directory_max {
            return true;
        }
        if !bugs::has(Bug::DirectoryNeverEmptied) {
            self.recall(turn);
        }
        self.entries_other_than(key) < directory_max
    }

    /// Counts the directory's entries without that of `key`, which may have one for the request being answered.
    fn entries_other_than(&self, key: &str) -> usize {
        self.directory.len() - usize::from(self.directory.contains(key))
    }

    /// Takes back the copies of one idle key. The key that needs the room has a request, and so is not idle.
    fn recall(&mut self, turn: &mut HomeTurn<'_>) {
        let Some(key) = self.directory.next_idle(&self.last_recalled).map(str::to_owned) else { return };
        mark(Rare::CopiesRecalled);
        self.drop_copies(turn, &key, BusRequest::of_home(self.node, RequestKind::Recall));
        self.last_recalled = key;
    }

    /// Handles a node's report. It evicted the keys in `evicted` before it sent request number `request`, and its
    /// readers have hit the keys whose fingerprints are in `used`.
    pub(super) fn take_report(
        &mut self,
        turn: &mut HomeTurn<'_>,
        from: NodeId,
        request: u64,
        tag: LeaseTag,
        evicted: &[String],
        used: &[u64],
    ) {
        if !self.holds_lease(from, tag, turn.now_us()) {
            return;
        }
        for fingerprint in used {
            turn.note_use(*fingerprint, Use::Reported);
        }
        for key in evicted {
            let entry = self.directory.entry(key);
            // A copy that answered a later request was made after the eviction, so the node still has it.
            let is_older = entry.sharers.get(&from).is_some_and(|copy| copy.request < request);
            if is_older || bugs::has(Bug::LateReportCounts) {
                mark(Rare::EvictionReported);
                entry.sharers.remove(&from);
                if entry.exclusive == Some(from) {
                    entry.exclusive = None;
                }
            }
            self.advance(turn, key);
        }
    }
}
