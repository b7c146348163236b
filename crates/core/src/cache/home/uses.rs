//! When keys were read last, for eviction: a table of fixed places, in which a newer use replaces an older one.
//!
//! The home notes its own fills, and the hits that the nodes report. Time is the index of the log, as in a version.

use crate::cache::message::fingerprint;
use crate::ids::Index;

/// Places for each key of main memory, and at most: 4 MiB.
const PLACES_PER_KEY: usize = 4;
const PLACES_MAX: usize = 1 << 19;
/// A place has the index in its low bits, and the top bits of the key's fingerprint above them.
const INDEX_MASK: u64 = (1 << 48) - 1;

#[derive(Clone, Debug, Default)]
pub(super) struct Uses {
    /// Empty, or a power of two.
    places: Vec<u64>,
}

impl Uses {
    /// Notes a use of the key with this fingerprint, in a main memory with so many keys.
    pub(super) fn note(&mut self, fingerprint: u64, index: Index, keys: usize) {
        if self.places.is_empty() {
            self.places.push(0);
        }
        while self.places.len() < (keys * PLACES_PER_KEY).min(PLACES_MAX) {
            // Each use is then at both places that its key may have now.
            self.places.extend_from_within(..);
        }
        let place = self.place(fingerprint);
        self.places[place] = fingerprint & !INDEX_MASK | index & INDEX_MASK;
    }

    /// The last use of a key; 0 if none is known.
    pub(super) fn last(&self, key: &str) -> Index {
        let fingerprint = fingerprint(key);
        let found = self.places.get(self.place(fingerprint));
        found.filter(|found| (*found ^ fingerprint) & !INDEX_MASK == 0).map_or(0, |found| found & INDEX_MASK)
    }

    fn place(&self, fingerprint: u64) -> usize {
        fingerprint as usize & self.places.len().saturating_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_use_outlasts_the_growth_of_the_table_and_is_no_other_keys() {
        let mut uses = Uses::default();
        assert_eq!(uses.last("a"), 0);
        uses.note(fingerprint("a"), 7, 1);
        uses.note(fingerprint("b"), 9, 10_000);
        assert_eq!([uses.last("a"), uses.last("b"), uses.last("c")], [7, 9, 0]);
    }
}
