//! The messages of a queue that have the same ordering key. `scheduling::order` has the rules for them.

use std::collections::BTreeSet;

use trine_primitives::ids::Index;

use super::positions::KeyPositions;

/// The messages with one key that are ready, in flight or backing off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyMessages {
    pub(crate) ready: KeyPositions,
    /// The messages that are in flight or backing off.
    pub(crate) holders: BTreeSet<Index>,
    /// The holders that are backing off. They count only if the key allows one message in flight.
    pub(crate) backing_off: BTreeSet<Index>,
    /// The ready message that is in the lanes, if the key is free.
    pub(crate) candidate: Option<Index>,
}

impl KeyMessages {
    /// The number of holders that count under this maximum. Above 1 there is no order that a back-off has to keep.
    pub(crate) fn counted_holders(&self, max: usize) -> usize {
        if max > 1 { self.holders.len() - self.backing_off.len() } else { self.holders.len() }
    }

    pub(crate) fn is_at(&self, max: usize) -> bool {
        self.counted_holders(max) >= max
    }

    pub(crate) fn add_holder(&mut self, id: Index, yields: bool) {
        self.holders.insert(id);
        if yields {
            self.backing_off.insert(id);
        }
    }

    pub(crate) fn remove_holder(&mut self, id: Index) {
        self.holders.remove(&id);
        self.backing_off.remove(&id);
    }
}
