//! The live messages of a group, packed into buckets of 64 consecutive ids.
//!
//! A bucket has one bit for each index, set if that message is live, and a vector of just the live messages in order.
//! The position of a message in the vector is the number of set bits below its own. A waiting message costs its 32
//! bytes and about two more, and one bucket becomes one record on disk.

use std::collections::{BTreeMap, VecDeque};

use xxhash_rust::xxh3::xxh3_128;

use crate::ids::Index;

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
pub(crate) fn ids_of(bucket: u64, bits: u64) -> impl Iterator<Item = Index> {
    (0..BUCKET_INDICES)
        .filter(move |offset| bits & (1 << offset) != 0)
        .map(move |offset| bucket * BUCKET_INDICES + offset)
}

/// XXH3-128 of a body, high word first: enough to tell whether another body is the same.
///
/// Not a `u128`, because its alignment would cost each message up to eight bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Digest(pub [u64; 2]);

impl Digest {
    pub(crate) fn of(body: &[u8]) -> Self {
        let digest = xxh3_128(body);
        Self([(digest >> 64) as u64, digest as u64])
    }
}

/// Number of a queue in memory. Reused, and never in a record or an answer.
pub(crate) type Slot = u32;

/// The state of every live message. Deliveries and attributes are kept elsewhere, because most messages wait for their
/// first delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub digest: Digest,
    /// Log time at which it was enqueued.
    pub enqueued_ms: u64,
    /// Size of the body.
    pub bytes: u32,
    pub slot: Slot,
}

/// The live messages of 64 consecutive indices.
#[derive(Clone, Debug, Default)]
struct Bucket {
    /// Bit i is set if index `bucket * 64 + i` is live.
    live: u64,
    /// The live messages, in order.
    messages: VecDeque<Message>,
}

impl Bucket {
    /// Position of an id among the live messages.
    fn position(&self, id: Index) -> usize {
        (self.live & (bit_of(id) - 1)).count_ones() as usize
    }
}

/// All live messages of a group, by id.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    buckets: BTreeMap<u64, Bucket>,
    count: usize,
}

impl Table {
    /// Number of live messages.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn get(&self, id: Index) -> Option<&Message> {
        let bucket = self.buckets.get(&bucket_of(id))?;
        (bucket.live & bit_of(id) != 0).then(|| &bucket.messages[bucket.position(id)])
    }

    /// Lets the age of a live message count from this log time.
    pub(crate) fn restart_age(&mut self, id: Index, now_ms: u64) {
        let bucket = self.buckets.get_mut(&bucket_of(id)).expect("the message is live");
        let position = bucket.position(id);
        bucket.messages[position].enqueued_ms = now_ms;
    }

    /// The live ids of a bucket, as bits.
    pub(crate) fn live_bits(&self, bucket: u64) -> u64 {
        self.buckets.get(&bucket).map_or(0, |bucket| bucket.live)
    }

    /// Adds a message.
    ///
    /// # Panics
    /// If the id is live already: each message has its own.
    pub(crate) fn insert(&mut self, id: Index, message: Message) {
        let number = bucket_of(id);
        if !self.buckets.contains_key(&number) {
            // Ids arrive in order, so the previous bucket is complete: release the spare capacity of its vector.
            if let Some(mut last) = self.buckets.last_entry() {
                last.get_mut().messages.shrink_to_fit();
            }
        }
        let bucket = self.buckets.entry(number).or_default();
        assert!(bucket.live & bit_of(id) == 0, "message {id} is there twice");
        let position = bucket.position(id);
        bucket.messages.insert(position, message);
        bucket.live |= bit_of(id);
        self.count += 1;
    }

    pub(crate) fn remove(&mut self, id: Index) -> Option<Message> {
        let number = bucket_of(id);
        let bucket = self.buckets.get_mut(&number)?;
        if bucket.live & bit_of(id) == 0 {
            return None;
        }
        let position = bucket.position(id);
        let message = bucket.messages.remove(position)?;
        bucket.live &= !bit_of(id);
        self.count -= 1;
        if bucket.live == 0 {
            self.buckets.remove(&number);
        } else if bucket.messages.len() * 2 < bucket.messages.capacity() {
            // One unacknowledged message must not keep the memory of its 63 neighbours.
            bucket.messages.shrink_to_fit();
        }
        Some(message)
    }

    /// The buckets with live messages, in order.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = u64> {
        self.buckets.keys().copied()
    }

    /// The live ids in (after, through], in order.
    pub(crate) fn ids(&self, after: Index, through: Index) -> impl Iterator<Item = Index> {
        let buckets = (after < through).then(|| self.buckets.range(bucket_of(after)..=bucket_of(through)));
        let ids = buckets.into_iter().flatten().flat_map(|(number, bucket)| ids_of(*number, bucket.live));
        ids.filter(move |id| *id > after && *id <= through)
    }
}

impl std::ops::Index<Index> for Table {
    type Output = Message;

    /// # Panics
    /// If the message is not live.
    fn index(&self, id: Index) -> &Message {
        self.get(id).unwrap_or_else(|| panic!("message {id} is not live"))
    }
}

/// A set of ids, 64 to a word, such as the ready messages of one queue. An index costs half a byte if the queue
/// has the log to itself, and about 30 bytes if only one in 64 entries belongs to the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bitmap {
    words: BTreeMap<u64, u64>,
    count: u64,
}

impl Bitmap {
    /// Number of indices.
    pub(crate) fn len(&self) -> u64 {
        self.count
    }

    /// The lowest index.
    pub(crate) fn first(&self) -> Option<Index> {
        let (bucket, word) = self.words.first_key_value()?;
        Some(bucket * BUCKET_INDICES + u64::from(word.trailing_zeros()))
    }

    pub(crate) fn contains(&self, id: Index) -> bool {
        self.words.get(&bucket_of(id)).is_some_and(|word| word & bit_of(id) != 0)
    }

    /// Returns whether the index is new.
    pub(crate) fn insert(&mut self, id: Index) -> bool {
        let word = self.words.entry(bucket_of(id)).or_default();
        let new = *word & bit_of(id) == 0;
        *word |= bit_of(id);
        self.count += u64::from(new);
        new
    }

    /// Returns whether the index was there.
    pub(crate) fn remove(&mut self, id: Index) -> bool {
        let Some(word) = self.words.get_mut(&bucket_of(id)) else { return false };
        let was_in = *word & bit_of(id) != 0;
        *word &= !bit_of(id);
        if *word == 0 {
            self.words.remove(&bucket_of(id));
        }
        self.count -= u64::from(was_in);
        was_in
    }

    /// Number of lower indices. Takes time in proportion to the words below.
    pub(crate) fn below(&self, id: Index) -> u64 {
        let words_below = self.words.range(..bucket_of(id)).map(|(_, word)| u64::from(word.count_ones())).sum::<u64>();
        let own_word = self.words.get(&bucket_of(id)).map_or(0, |word| word & (bit_of(id) - 1));
        words_below + u64::from(own_word.count_ones())
    }

    /// The lowest index above this one.
    pub(crate) fn after(&self, id: Index) -> Option<Index> {
        self.words.range(bucket_of(id)..).find_map(|(bucket, word)| {
            let word = if *bucket == bucket_of(id) { word & !(bit_of(id) | (bit_of(id) - 1)) } else { *word };
            (word != 0).then(|| bucket * BUCKET_INDICES + u64::from(word.trailing_zeros()))
        })
    }

    /// The highest index below this one.
    pub(crate) fn before(&self, id: Index) -> Option<Index> {
        self.words.range(..=bucket_of(id)).rev().find_map(|(bucket, word)| {
            let word = if *bucket == bucket_of(id) { word & (bit_of(id) - 1) } else { *word };
            word.checked_ilog2().map(|offset| bucket * BUCKET_INDICES + u64::from(offset))
        })
    }

    /// The indices, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Index> {
        self.words.iter().flat_map(|(bucket, word)| ids_of(*bucket, *word))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn message(bytes: u32) -> Message {
        Message { digest: Digest::of(b""), enqueued_ms: 0, bytes, slot: 0 }
    }

    #[test]
    fn a_message_takes_32_bytes() {
        assert_eq!(size_of::<Message>(), 32);
    }

    #[test]
    fn the_digest_is_the_published_one() {
        // The digest stands in records, so it is a format: XXH3-128 of the empty input, from the specification's
        // vectors.
        assert_eq!(Digest::of(b""), Digest([0x99aa_06d3_0147_98d8, 0x6001_c324_468d_497f]));
    }

    proptest! {
        #[test]
        fn a_table_and_a_bitmap_are_sets(steps in prop::collection::vec((any::<bool>(), 1..300_u64), 0..400), window in (0..310_u64, 0..310_u64)) {
            let mut table = Table::default();
            let mut bitmap = Bitmap::default();
            let mut set = BTreeSet::new();
            for (insert, id) in steps {
                if insert {
                    if set.insert(id) {
                        table.insert(id, message(id as u32));
                        prop_assert!(bitmap.insert(id));
                    } else {
                        prop_assert!(!bitmap.insert(id));
                    }
                } else {
                    let was_in = set.remove(&id);
                    prop_assert_eq!(table.remove(id).map(|message| message.bytes), was_in.then_some(id as u32));
                    prop_assert_eq!(bitmap.remove(id), was_in);
                }
                prop_assert_eq!(table.len(), set.len());
                prop_assert_eq!(bitmap.len(), set.len() as u64);
                prop_assert_eq!(bitmap.first(), set.first().copied());
                prop_assert_eq!(table.get(id).map(|message| message.bytes), set.contains(&id).then_some(id as u32));
                prop_assert_eq!(bitmap.after(id), set.range(id + 1..).next().copied());
                prop_assert_eq!(bitmap.before(id), set.range(..id).next_back().copied());
                prop_assert_eq!(bitmap.contains(id), set.contains(&id));
            }
            prop_assert!(bitmap.iter().eq(set.iter().copied()));
            let (after, through) = window;
            let expected: Vec<Index> = set.iter().copied().filter(|id| *id > after && *id <= through).collect();
            prop_assert_eq!(table.ids(after, through).collect::<Vec<_>>(), expected);
        }
    }
}
