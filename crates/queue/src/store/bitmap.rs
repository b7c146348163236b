//! Sets of ids, 64 to a word. The messages of a batch are neighbours, so a tree grows by one row for many of them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use trine_primitives::ids::Index;

/// Consecutive ids in one bucket: the bits of a word.
pub(crate) const BUCKET_INDICES: u64 = 64;

/// The bucket that an id belongs to.
pub(crate) const fn bucket_of(id: Index) -> u64 {
    id / BUCKET_INDICES
}

/// The bit of an id within its bucket.
pub(crate) const fn bit_of(id: Index) -> u64 {
    1 << (id % BUCKET_INDICES)
}

/// The ids of the set bits of a bucket, in order.
pub(crate) fn ids_of(bucket: u64, mut bits: u64) -> impl Iterator<Item = Index> {
    std::iter::from_fn(move || {
        if bits == 0 {
            return None;
        }
        let id = bucket * BUCKET_INDICES + u64::from(bits.trailing_zeros());
        // Clears the lowest set bit.
        bits &= bits - 1;
        Some(id)
    })
}

/// The lowest id above this one. The buckets begin at that of the id, or later.
pub(super) fn first_above(id: Index, mut buckets: impl Iterator<Item = (u64, u64)>) -> Option<Index> {
    buckets.find_map(|(bucket, bits)| {
        let up_to_id = bit_of(id) | (bit_of(id) - 1);
        let bits = if bucket == bucket_of(id) { bits & !up_to_id } else { bits };
        ids_of(bucket, bits).next()
    })
}

/// The highest id below this one. The buckets end at that of the id, or earlier.
pub(super) fn last_below(id: Index, buckets: impl DoubleEndedIterator<Item = (u64, u64)>) -> Option<Index> {
    buckets.rev().find_map(|(bucket, bits)| {
        let bits = if bucket == bucket_of(id) { bits & (bit_of(id) - 1) } else { bits };
        bits.checked_ilog2().map(|offset| bucket * BUCKET_INDICES + u64::from(offset))
    })
}

/// Words that are not 0, and the number of their set bits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Words<K> {
    words: BTreeMap<K, u64>,
    count: u64,
}

impl<K: Ord> Words<K> {
    fn has(&self, key: &K, id: Index) -> bool {
        self.words.get(key).is_some_and(|word| word & bit_of(id) != 0)
    }

    fn set(&mut self, key: K, id: Index) -> bool {
        let word = self.words.entry(key).or_default();
        let new = *word & bit_of(id) == 0;
        *word |= bit_of(id);
        self.count += u64::from(new);
        new
    }

    fn clear(&mut self, key: K, id: Index) -> bool {
        let Entry::Occupied(mut word) = self.words.entry(key) else { return false };
        let was_in = word.get() & bit_of(id) != 0;
        *word.get_mut() &= !bit_of(id);
        if *word.get() == 0 {
            word.remove();
        }
        self.count -= u64::from(was_in);
        was_in
    }
}

/// A set of ids, such as the ready messages of one queue. An id costs half a byte if the queue has the log to itself,
/// and about 30 bytes if only one in 64 entries belongs to the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bitmap(Words<u64>);

impl Bitmap {
    pub(crate) fn len(&self) -> u64 {
        self.0.count
    }

    /// The lowest id.
    pub(crate) fn first(&self) -> Option<Index> {
        let (bucket, word) = self.0.words.first_key_value()?;
        ids_of(*bucket, *word).next()
    }

    pub(crate) fn contains(&self, id: Index) -> bool {
        self.0.has(&bucket_of(id), id)
    }

    /// Returns whether the id is new.
    pub(crate) fn insert(&mut self, id: Index) -> bool {
        self.0.set(bucket_of(id), id)
    }

    /// Returns whether the id was there.
    pub(crate) fn remove(&mut self, id: Index) -> bool {
        self.0.clear(bucket_of(id), id)
    }

    /// Number of lower ids. Takes time in proportion to the words below.
    pub(crate) fn below(&self, id: Index) -> u64 {
        let words = &self.0.words;
        let words_below = words.range(..bucket_of(id)).map(|(_, word)| u64::from(word.count_ones())).sum::<u64>();
        let own_word = words.get(&bucket_of(id)).map_or(0, |word| word & (bit_of(id) - 1));
        words_below + u64::from(own_word.count_ones())
    }

    /// The lowest id above this one.
    pub(crate) fn after(&self, id: Index) -> Option<Index> {
        first_above(id, self.0.words.range(bucket_of(id)..).map(|(bucket, word)| (*bucket, *word)))
    }

    /// The highest id below this one.
    pub(crate) fn before(&self, id: Index) -> Option<Index> {
        last_below(id, self.0.words.range(..=bucket_of(id)).map(|(bucket, word)| (*bucket, *word)))
    }

    /// The ids, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Index> {
        self.0.words.iter().flat_map(|(bucket, word)| ids_of(*bucket, *word))
    }
}

/// Ids with a log time each, in the order of time and id. This is denser than a set of pairs, because the deliveries of
/// one dequeue share their timeout.
#[derive(Clone, Debug, Default)]
pub(crate) struct TimeoutSet(Words<(u64, u64)>);

impl TimeoutSet {
    pub(crate) fn len(&self) -> usize {
        self.0.count as usize
    }

    pub(crate) fn first(&self) -> Option<(u64, Index)> {
        let ((due_ms, bucket), word) = self.0.words.first_key_value()?;
        Some((*due_ms, ids_of(*bucket, *word).next()?))
    }

    pub(crate) fn contains(&self, due_ms: u64, id: Index) -> bool {
        self.0.has(&(due_ms, bucket_of(id)), id)
    }

    pub(crate) fn insert(&mut self, due_ms: u64, id: Index) {
        self.0.set((due_ms, bucket_of(id)), id);
    }

    pub(crate) fn remove(&mut self, due_ms: u64, id: Index) {
        self.0.clear((due_ms, bucket_of(id)), id);
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = Index> {
        self.0.words.iter().flat_map(|((_, bucket), word)| ids_of(*bucket, *word))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_bitmap_is_a_set(steps in prop::collection::vec((any::<bool>(), 0..300_u64), 0..400)) {
            let (mut bitmap, mut set) = (Bitmap::default(), BTreeSet::new());
            for (insert, id) in steps {
                match insert {
                    true => prop_assert_eq!(bitmap.insert(id), set.insert(id)),
                    false => prop_assert_eq!(bitmap.remove(id), set.remove(&id)),
                }
                prop_assert_eq!(bitmap.len(), set.len() as u64);
                prop_assert_eq!(bitmap.first(), set.first().copied());
                prop_assert_eq!(bitmap.after(id), set.range(id + 1..).next().copied());
                prop_assert_eq!(bitmap.before(id), set.range(..id).next_back().copied());
                prop_assert_eq!(bitmap.below(id), set.range(..id).count() as u64);
                prop_assert_eq!(bitmap.contains(id), insert);
            }
            prop_assert!(bitmap.iter().eq(set));
        }

        #[test]
        fn deadlines_are_a_set_of_pairs(steps in prop::collection::vec((any::<bool>(), 0..3_u64, 60..140_u64), 0..400)) {
            let (mut deadlines, mut set) = (TimeoutSet::default(), BTreeSet::new());
            for (insert, due_ms, id) in steps {
                if insert {
                    deadlines.insert(due_ms, id);
                    set.insert((due_ms, id));
                } else {
                    deadlines.remove(due_ms, id);
                    set.remove(&(due_ms, id));
                }
                prop_assert_eq!((deadlines.len(), deadlines.first()), (set.len(), set.first().copied()));
                prop_assert_eq!(deadlines.contains(due_ms, id), insert);
            }
            prop_assert!(deadlines.ids().eq(set.iter().map(|(_, id)| *id)));
        }
    }
}
