//! The live messages of a group, or the deliveries of a queue, packed into buckets of 64 consecutive ids.
//!
//! A bucket has one bit for each id, set if the id has a value, and a vector of just those values in order. The position
//! of a value in the vector is the number of set bits below its own. A waiting message costs its 32 bytes and about two
//! more, and one bucket of messages becomes one record on disk.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use trine_primitives::ids::Index;
use xxhash_rust::xxh3::xxh3_128;

use super::bitmap::{bit_of, bucket_of, first_above, ids_of, last_below};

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

/// The values of 64 consecutive ids.
#[derive(Clone, Debug)]
struct Bucket<V> {
    /// Bit i is set if id `bucket * 64 + i` has a value.
    live: u64,
    values: VecDeque<V>,
}

impl<V> Bucket<V> {
    /// The position of an id's value; as an error, the position that it would have.
    fn position(&self, id: Index) -> Result<usize, usize> {
        let position = (self.live & (bit_of(id) - 1)).count_ones() as usize;
        if self.live & bit_of(id) != 0 { Ok(position) } else { Err(position) }
    }
}

/// A map from the ids of messages.
#[derive(Clone, Debug)]
pub(crate) struct Table<V> {
    buckets: BTreeMap<u64, Bucket<V>>,
    count: usize,
}

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self { buckets: BTreeMap::new(), count: 0 }
    }
}

impl<V> Table<V> {
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn contains(&self, id: Index) -> bool {
        self.live_bits(bucket_of(id)) & bit_of(id) != 0
    }

    pub(crate) fn get(&self, id: Index) -> Option<&V> {
        let bucket = self.buckets.get(&bucket_of(id))?;
        bucket.values.get(bucket.position(id).ok()?)
    }

    pub(crate) fn get_mut(&mut self, id: Index) -> Option<&mut V> {
        let bucket = self.buckets.get_mut(&bucket_of(id))?;
        bucket.values.get_mut(bucket.position(id).ok()?)
    }

    /// The ids of a bucket, as bits.
    pub(crate) fn live_bits(&self, bucket: u64) -> u64 {
        self.buckets.get(&bucket).map_or(0, |bucket| bucket.live)
    }

    /// Adds a value.
    ///
    /// # Panics
    /// If the id has one already.
    pub(crate) fn insert(&mut self, id: Index, value: V) {
        assert!(self.replace(id, value).is_none(), "message {id} is there twice");
    }

    /// Sets the value of an id, and returns the old one.
    pub(crate) fn replace(&mut self, id: Index, value: V) -> Option<V> {
        let number = bucket_of(id);
        if let Some(bucket) = self.buckets.get_mut(&number) {
            match bucket.position(id) {
                Ok(position) => return Some(std::mem::replace(&mut bucket.values[position], value)),
                Err(position) => bucket.values.insert(position, value),
            }
            bucket.live |= bit_of(id);
        } else {
            // Most ids arrive in order, so the previous bucket is complete: release the spare capacity of its vector.
            if let Some((_, previous)) = self.buckets.range_mut(..number).next_back() {
                previous.values.shrink_to_fit();
            }
            self.buckets.insert(number, Bucket { live: bit_of(id), values: [value].into() });
        }
        self.count += 1;
        None
    }

    pub(crate) fn remove(&mut self, id: Index) -> Option<V> {
        let Entry::Occupied(mut entry) = self.buckets.entry(bucket_of(id)) else { return None };
        let bucket = entry.get_mut();
        let value = bucket.values.remove(bucket.position(id).ok()?)?;
        bucket.live &= !bit_of(id);
        self.count -= 1;
        if bucket.live == 0 {
            entry.remove();
        } else if bucket.values.len() * 2 < bucket.values.capacity() {
            // One unacknowledged message must not keep the memory of its 63 neighbours.
            bucket.values.shrink_to_fit();
        }
        Some(value)
    }

    /// The buckets with values, in order.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = u64> {
        self.buckets.keys().copied()
    }

    /// The lowest id above this one.
    pub(crate) fn after(&self, id: Index) -> Option<Index> {
        first_above(id, self.buckets.range(bucket_of(id)..).map(|(number, bucket)| (*number, bucket.live)))
    }

    /// The highest id below this one.
    pub(crate) fn before(&self, id: Index) -> Option<Index> {
        last_below(id, self.buckets.range(..=bucket_of(id)).map(|(number, bucket)| (*number, bucket.live)))
    }

    /// The ids in (after, through], in order.
    pub(crate) fn ids(&self, after: Index, through: Index) -> impl Iterator<Item = Index> {
        let buckets = (after < through).then(|| self.buckets.range(bucket_of(after)..=bucket_of(through)));
        let ids = buckets.into_iter().flatten().flat_map(|(number, bucket)| ids_of(*number, bucket.live));
        ids.filter(move |id| *id > after && *id <= through)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Index, &V)> {
        self.iter_from(0)
    }

    /// The values of this id and the higher ones.
    pub(crate) fn iter_from(&self, first: Index) -> impl Iterator<Item = (Index, &V)> {
        let buckets = self.buckets.range(bucket_of(first)..);
        let all = buckets.flat_map(|(number, bucket)| ids_of(*number, bucket.live).zip(&bucket.values));
        all.skip_while(move |(id, _)| *id < first)
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.buckets.values().flat_map(|bucket| &bucket.values)
    }
}

impl Table<Message> {
    /// Lets the age of a live message count from this log time.
    pub(crate) fn restart_age(&mut self, id: Index, now_ms: u64) {
        self.get_mut(id).expect("the message is live").enqueued_ms = now_ms;
    }
}

impl<V> std::ops::Index<Index> for Table<V> {
    type Output = V;

    /// # Panics
    /// If the id has no value.
    fn index(&self, id: Index) -> &V {
        #[cold]
        fn missing(id: Index, what: &str) -> ! {
            panic!("message {id} has no {what}")
        }
        self.get(id).unwrap_or_else(|| missing(id, std::any::type_name::<V>()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
        fn a_table_is_a_map(steps in prop::collection::vec((any::<Option<u8>>(), 1..300_u64), 0..400), window in (0..310_u64, 0..310_u64)) {
            let (mut table, mut map) = (Table::default(), BTreeMap::new());
            for (value, id) in steps {
                match value {
                    Some(value) => prop_assert_eq!(table.replace(id, value), map.insert(id, value)),
                    None => prop_assert_eq!(table.remove(id), map.remove(&id)),
                }
                prop_assert_eq!((table.len(), table.contains(id)), (map.len(), value.is_some()));
                prop_assert_eq!((table.get(id).copied(), table.get_mut(id).copied()), (value, value));
                prop_assert_eq!(table.after(id), map.range(id + 1..).next().map(|(id, _)| *id));
                prop_assert_eq!(table.before(id), map.range(..id).next_back().map(|(id, _)| *id));
            }
            prop_assert!(table.iter().eq(map.iter().map(|(id, value)| (*id, value))));
            prop_assert!(table.values().rev().eq(map.values().rev()));
            let (after, through) = window;
            prop_assert!(table.iter_from(after).eq(map.range(after..).map(|(id, value)| (*id, value))));
            prop_assert!(table.ids(after, through).eq(map.into_keys().filter(|id| *id > after && *id <= through)));
        }
    }
}
