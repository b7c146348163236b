//! How often keys are read, for eviction from main memory.
//!
//! As in TinyLFU (Einziger, Friedman and Manes), a count has four bits, outlasts its key's value, and is halved now and
//! then. Unlike there, each count has a part of its key's fingerprint beside it. So the table grows one bucket at a time
//! (linear hashing), and the leader can tell its followers single counts, which they have when one of them leads.
//!
//! # Invariants
//! - No call does work in proportion to the table.
//! - A full bucket forgets its lowest count, but no key that was read for one that was not.
//!
//! # Caveats
//! - No count is on disk: if all replicas restart at once, the age of the values decides until they are read again.

use serde::{Deserialize, Serialize};

/// A bucket that is not split yet has twice the keys, and smaller ones would overflow.
const SLOTS: usize = 32;
/// The other slots are for keys that have no value now.
const KEYS_PER_BUCKET: usize = 10;
/// What a key of main memory costs here.
pub(super) const BYTES_PER_KEY: u64 = size_of::<[Slot; SLOTS]>().div_ceil(KEYS_PER_BUCKET) as u64;
/// The bits of a fingerprint that its bucket always tells.
const LOW_BITS: u32 = 8;
const BUCKETS_MIN: usize = 1 << LOW_BITS;
/// 512 MiB, for 42 million keys. Beyond it, only the most read keys have a count.
const BUCKETS_MAX: usize = 1 << 22;
/// A count is halved once in so many reads for each key of main memory.
const READS_PER_HALVING: usize = 8;
/// The counts in one message to the followers, and the buckets that are searched for them.
const TOLD_MAX: usize = 16_384;
/// A key that was asked for once is no better than one that nobody has read: a scan asks for each key.
pub(super) const UNREAD: u8 = 1;
/// The least count after a read that has found a value. It stays above [`UNREAD`] for a whole round of halvings.
const FOUND: u8 = 3;
const COUNT_MAX: u8 = 15;

/// 27 bits of a fingerprint, whether the followers lack the count, and the count.
#[derive(Clone, Copy, Debug, Default)]
struct Slot(u32);

impl Slot {
    fn new(fingerprint: u64, count: u8, is_news: bool) -> Self {
        Self(((fingerprint >> LOW_BITS) as u32) << 5 | u32::from(is_news) << 4 | u32::from(count.min(COUNT_MAX)))
    }

    fn fingerprint(self, bucket: usize) -> u64 {
        u64::from(self.0 >> 5) << LOW_BITS | (bucket % BUCKETS_MIN) as u64
    }

    fn is_of(self, fingerprint: u64) -> bool {
        self.0 >> 5 == Self::new(fingerprint, 0, false).0 >> 5
    }

    fn is_news(self) -> bool {
        self.0 & 1 << 4 != 0
    }

    fn count(self) -> u8 {
        self.0 as u8 & COUNT_MAX
    }
}

/// The counts that a leader tells its followers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsesNews {
    /// The size of its table: a follower may not have the keys yet.
    buckets: usize,
    counts: Vec<(u64, u8)>,
}

/// The counts of one group.
#[derive(Clone, Debug, Default)]
pub struct Uses {
    buckets: Vec<[Slot; SLOTS]>,
    /// Reads since a bucket was halved, and that bucket.
    reads: usize,
    halved: usize,
    /// The next bucket to search for news.
    hand: usize,
    /// So many buckets from there on may have news.
    untold: usize,
    /// In so many, every count is news to some follower.
    unknown: usize,
}

impl Uses {
    /// Counts a read, in a main memory with so many keys. `found`: it is known to have found a value.
    pub(super) fn note(&mut self, fingerprint: u64, found: bool, keys: usize) {
        self.resize(keys / KEYS_PER_BUCKET, 2);
        let before = self.stored(fingerprint);
        if before < COUNT_MAX {
            let count = (before + 1).max(if found { FOUND } else { UNREAD });
            self.set(fingerprint, count, count > UNREAD);
        }
        // The misses of a scan let no count fade.
        if found || before > 0 {
            self.fade();
        }
    }

    fn fade(&mut self) {
        self.reads = (self.reads + 1) % (READS_PER_HALVING * KEYS_PER_BUCKET);
        if self.reads == 0 {
            self.halved = (self.halved + 1) % self.buckets.len();
            for slot in &mut self.buckets[self.halved] {
                let half = if slot.count() > UNREAD { slot.count().div_ceil(2) } else { 0 };
                *slot = Slot::new(slot.fingerprint(0), half, slot.is_news() || slot.count() > UNREAD);
            }
            self.untold = self.buckets.len();
        }
    }

    /// A key's count, from [`UNREAD`] up.
    pub(super) fn count(&self, fingerprint: u64) -> u8 {
        self.stored(fingerprint).max(UNREAD)
    }

    /// Sends every count again, because a follower may have restarted.
    pub(super) fn tell_all(&mut self) {
        (self.untold, self.unknown) = (self.buckets.len(), self.buckets.len());
    }

    /// The next counts for the followers. If they are lost, the next read of each key or its halving fixes that.
    pub fn take_news(&mut self) -> Option<UsesNews> {
        let mut counts = Vec::new();
        for _ in 0..self.untold.min(TOLD_MAX) {
            if counts.len() + SLOTS > TOLD_MAX {
                break;
            }
            self.hand = (self.hand + 1) % self.buckets.len();
            for slot in &mut self.buckets[self.hand] {
                if slot.is_news() || (self.unknown > 0 && slot.count() > UNREAD) {
                    counts.push((slot.fingerprint(self.hand), slot.count()));
                    *slot = Slot::new(slot.fingerprint(0), slot.count(), false);
                }
            }
            (self.untold, self.unknown) = (self.untold - 1, self.unknown.saturating_sub(1));
        }
        (!counts.is_empty()).then_some(UsesNews { buckets: self.buckets.len(), counts })
    }

    /// Takes the leader's counts.
    pub fn hear(&mut self, news: &UsesNews) {
        self.resize(news.buckets, TOLD_MAX);
        news.counts.iter().take(TOLD_MAX).for_each(|(fingerprint, count)| self.set(*fingerprint, *count, false));
    }

    fn bucket(&self, fingerprint: u64) -> usize {
        let whole = self.buckets.len().next_power_of_two();
        let index = fingerprint as usize & (whole - 1);
        if index < self.buckets.len() { index } else { index - whole / 2 }
    }

    fn stored(&self, fingerprint: u64) -> u8 {
        let mut slots = self.buckets.get(self.bucket(fingerprint)).into_iter().flatten();
        slots.find(|slot| slot.is_of(fingerprint)).map_or(0, |slot| slot.count())
    }

    fn set(&mut self, fingerprint: u64, count: u8, is_news: bool) {
        let index = self.bucket(fingerprint);
        let slots = &mut self.buckets[index];
        // The search begins anywhere, or each new key would replace the one before it.
        let lowest = || {
            (0..SLOTS).map(|at| (at + (fingerprint >> 31) as usize % SLOTS) % SLOTS).min_by_key(|at| slots[*at].count())
        };
        let at = slots.iter().position(|slot| slot.is_of(fingerprint)).or_else(lowest).unwrap_or_default();
        if count <= UNREAD && slots[at].count() > UNREAD && !slots[at].is_of(fingerprint) {
            return;
        }
        slots[at] = Slot::new(fingerprint, count, is_news);
        if is_news {
            self.untold = self.buckets.len();
        }
    }

    /// Splits buckets while there are too few, or joins them while there are twice too many.
    fn resize(&mut self, wanted: usize, steps_max: usize) {
        self.buckets.resize(self.buckets.len().max(BUCKETS_MIN), Default::default());
        let wanted = wanted.clamp(BUCKETS_MIN, BUCKETS_MAX);
        for _ in 0..steps_max {
            let size = self.buckets.len();
            let (from, slots) = if size < wanted {
                let from = self.bucket(size as u64);
                self.buckets.push(Default::default());
                (from, std::mem::take(&mut self.buckets[from]))
            } else if size > 2 * wanted {
                self.buckets.shrink_to(2 * size.next_power_of_two());
                (size - 1, self.buckets.pop().unwrap_or_default())
            } else {
                return;
            };
            for slot in slots.into_iter().filter(|slot| slot.count() > 0) {
                self.set(slot.fingerprint(from), slot.count(), slot.is_news());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_base::testing::short_or_full;

    use super::*;

    fn key(mut number: u64) -> u64 {
        trine_base::random::split_mix(&mut number)
    }

    fn tell(leader: &mut Uses, follower: &mut Uses) {
        while leader.untold > 0 {
            leader.take_news().iter().for_each(|news| follower.hear(news));
        }
    }

    #[test]
    fn a_follower_knows_the_hot_keys_among_many_also_after_its_restart() {
        let keys: u64 = short_or_full(200_000, 10_000_000);
        let (mut leader, mut follower, mut restarted) = <(Uses, Uses, Uses)>::default();
        (0..keys).for_each(|number| leader.note(key(number), number % 10 == 0, number as usize));
        tell(&mut leader, &mut follower);
        leader.tell_all();
        tell(&mut leader, &mut restarted);
        for uses in [&leader, &follower, &restarted] {
            let read = |first| {
                (first..keys).step_by(keys as usize / 10_000).filter(|number| uses.count(key(*number)) > UNREAD).count()
            };
            assert!(read(0) > 9_990 && read(1) < 20, "{} hot keys and {} others of 10,000", read(0), read(1));
        }
    }

    #[test]
    fn a_count_outlasts_a_table_that_shrinks_and_fades_without_reads() {
        let (mut leader, mut follower) = <(Uses, Uses)>::default();
        (0..2_000).for_each(|_| leader.note(key(1), true, 10_000));
        (0..1_000).for_each(|_| leader.note(key(2), true, 0));
        tell(&mut leader, &mut follower);
        assert!(leader.buckets.len() == 2 * BUCKETS_MIN && follower.count(key(1)) >= COUNT_MAX / 2);
        (0..170_000).for_each(|_| leader.note(key(2), true, 0));
        tell(&mut leader, &mut follower);
        assert_eq!([1, 2].map(|number| follower.count(key(number))), [UNREAD, leader.count(key(2))]);
    }
}
