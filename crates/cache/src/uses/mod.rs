//! How often and how recently keys are used, for eviction from main memory.
//!
//! As in TinyLFU (Einziger, Friedman and Manes), a count has four bits, outlasts its key's value, and is halved now and
//! then. Unlike there, each count has a part of its key's fingerprint beside it. So the table grows one bucket at a time
//! (linear hashing), and the leader can tell its followers single counts, which they have when one of them leads.
//!
//! Each key also has the time of its last use. Time is counted in writes, because only they push values out.
//! `hit_rates` measures what a count and an age say about the next read.
//!
//! Reads, additions and changes of a time to live count as uses. A put makes a key recent, but does not raise its
//! count. Clients report the reads from their own copies: up to 1,900 keys a second, and each key at most once in 5 s.
//!
//! # Invariants
//! - No call does work in proportion to the table.
//! - Unread keys push no key that was read out of a bucket of which they have half.
//! - Time stands still while no key is read again, so a scan does not make the other keys look unused.
//!
//! # Caveats
//! - Followers get no ages, so a new leader takes all keys for just used.
//! - No count is on disk: if all replicas restart at once, the age of the values decides until they are read again.

mod hit_rates;

use serde::{Deserialize, Serialize};

pub(crate) use self::hit_rates::{Class, HitRates};
use self::hit_rates::{Tallies, Tally};

/// Slots in a bucket. A bucket that is not split yet has twice the keys, so with fewer slots it would overflow.
const SLOTS: usize = 32;
/// The table has a bucket for so many keys of main memory. The other slots are for keys that have no value now.
const KEYS_PER_BUCKET: usize = 8;
/// What a key of main memory costs here.
pub(super) const BYTES_PER_KEY: u64 = size_of::<[Slot; SLOTS]>().div_ceil(KEYS_PER_BUCKET) as u64;
/// The bits of a fingerprint that its bucket always tells.
const LOW_BITS: u32 = 8;
const BUCKETS_MIN: usize = 1 << LOW_BITS;
/// 640 MiB, for 33 million keys. Beyond it, not every key has a count.
const BUCKETS_MAX: usize = 1 << 22;
/// A count is halved once in so many uses for each key of main memory.
const USES_PER_HALVING: usize = 16;
/// Time advances by so many ticks while as many values are written as main memory has evictable ones.
const TICKS_PER_TURNOVER: usize = 32;
/// Ages stop here. The rest of a byte's range is for the ticks that pass until a bucket is sampled again.
const AGE_MAX: u8 = 192;
/// A read of a known key turns up to so many earlier writes into time.
const WRITES_PER_READ: usize = 8;
/// Writes wait for such reads up to this many ticks' worth, because nodes report their hits in bursts. Further writes
/// take no time.
const TICKS_OWED_MAX: usize = 4;
/// A node reports a line once, however often it was hit since the last report. Counted as one read, that would make
/// stored values look less used than evicted ones, each of whose misses the home sees.
const READS_PER_REPORT: u64 = 3;
/// The counts in one message to the followers, and the buckets that are searched for them.
const TOLD_MAX: usize = 16_384;
/// A key that was asked for once is no better than one that nobody has read: a scan asks for each key.
pub(super) const UNREAD: u8 = 1;
/// The least count after a read that has found a value. It stays above [`UNREAD`] for a whole round of halvings.
const FOUND: u8 = 3;
/// The least count after an update. It keeps a new counter apart from values that are read once and never again.
const UPDATED: u8 = 5;
const COUNT_MAX: u8 = 15;

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// The home has answered a read with a value.
    Hit,
    /// The home has answered a read, and had no value.
    Miss,
    /// A node has answered reads from its copy, which may be that of an absence.
    Reported,
    /// A write that builds on the value, such as an addition or a new time to live.
    Update,
    /// A write of a whole value. It makes the key young, but is no sign that anybody needs the value.
    Put,
}

/// The size of a main memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) keys: usize,
    pub(super) evictable: usize,
}

/// What is known of one key. It is packed, because padding would add three bytes to five.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C, packed)]
struct Slot {
    /// 27 bits of a fingerprint, whether the followers lack the count, and the count. All are 0 in an empty slot.
    bits: u32,
    /// The tick of the last use.
    used: u8,
}

impl Slot {
    fn new(fingerprint: u64, count: u8, is_news: bool, used: u8) -> Self {
        let tag = (fingerprint >> LOW_BITS) as u32;
        Self { bits: tag << 5 | u32::from(is_news) << 4 | u32::from(count.min(COUNT_MAX)), used }
    }

    fn with_count(self, count: u8, is_news: bool) -> Self {
        Self::new(self.fingerprint(0), count, is_news, self.used)
    }

    fn fingerprint(self, bucket: usize) -> u64 {
        u64::from(self.bits >> 5) << LOW_BITS | (bucket % BUCKETS_MIN) as u64
    }

    fn is_of(self, fingerprint: u64) -> bool {
        self.bits >> 5 == Self::new(fingerprint, 0, false, 0).bits >> 5
    }

    fn is_empty(self) -> bool {
        self.bits == 0
    }

    fn is_news(self) -> bool {
        self.bits & 1 << 4 != 0
    }

    fn count(self) -> u8 {
        self.bits as u8 & COUNT_MAX
    }

    fn age(self, now: u8) -> u8 {
        now.wrapping_sub(self.used)
    }

    fn class(self, now: u8) -> Class {
        Class::of(self.count(), self.age(now))
    }
}

/// The counts that a leader tells its followers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsesNews {
    /// The size of its table: a follower may not have the keys yet.
    buckets: usize,
    counts: Vec<(u64, u8)>,
    /// What the hit rates are computed from. Empty if no value was written lately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tallies: Vec<Tally>,
}

/// The uses of one group's keys.
#[derive(Clone, Debug, Default)]
pub struct Uses {
    buckets: Vec<[Slot; SLOTS]>,
    tallies: Tallies,
    /// Whether the followers lack the tallies.
    tallies_are_news: bool,
    /// Writes since the tallies faded.
    writes: usize,
    /// The current tick. It wraps around.
    now: u8,
    /// Writes that have not become time yet, and those that have in the current tick.
    writes_owed: usize,
    writes_in_tick: usize,
    /// Whether so many writes are owed that they look like a scan.
    is_scanning: bool,
    /// The age of keys without a slot: the ticks since this node began to lead. Followers hear of no unread key.
    unknown_age: u8,
    /// The bucket that was sampled last.
    sampled: usize,
    /// Uses since a bucket was halved, and that bucket.
    uses: usize,
    halved: usize,
    /// The bucket that was searched last for *news*: counts that the followers lack.
    hand: usize,
    /// So many buckets after `hand` may have news.
    untold: usize,
    /// In so many buckets after `hand`, every count above `UNREAD` is sent, because a follower may have restarted.
    unknown: usize,
}

impl Uses {
    /// Notes a use of a key.
    pub(super) fn note(&mut self, fingerprint: u64, what: Use, size: Size) {
        self.resize(size.keys / KEYS_PER_BUCKET, 2);
        let known = self.find(fingerprint);
        if let Some(slot) = known
            && what != Use::Put
        {
            let reads = if what == Use::Reported { READS_PER_REPORT } else { 1 };
            self.tallies.note_reads(slot.class(self.now), reads);
            self.pass_time(size);
        }

        let before = known.unwrap_or_default();
        let count = match what {
            Use::Put => before.count(),
            Use::Miss | Use::Reported => before.count() + 1,
            Use::Hit => (before.count() + 1).max(FOUND),
            Use::Update => (before.count() + 1).max(UPDATED),
        };
        let count = count.min(COUNT_MAX);
        let is_news = before.is_news() || (count > UNREAD && count != before.count());
        self.set(fingerprint, Slot::new(fingerprint, count, is_news, self.now));

        self.fade();
        if matches!(what, Use::Put | Use::Update) {
            self.note_write(size);
        }
    }

    /// A key's class, and its count from [`UNREAD`] up.
    pub(super) fn class_and_count(&self, fingerprint: u64) -> (Class, u8) {
        match self.find(fingerprint) {
            Some(slot) => (slot.class(self.now), slot.count().max(UNREAD)),
            None => (Class::of(0, self.unknown_age), UNREAD),
        }
    }

    /// The hit rate of each class, as measured lately.
    pub(super) fn hit_rates(&self) -> HitRates {
        self.tallies.hit_rates(self.is_scanning)
    }

    /// Halves the counts of one bucket, if that is due.
    fn fade(&mut self) {
        self.uses = (self.uses + 1) % (USES_PER_HALVING * KEYS_PER_BUCKET);
        if self.uses > 0 {
            return;
        }
        self.halved = (self.halved + 1) % self.buckets.len();
        // A scan lowers the counts too, but leaves the keys that were read above its own.
        let count_min = if self.is_scanning { UNREAD + 1 } else { UNREAD };
        let buckets = self.buckets.len();
        for slot in self.buckets[self.halved].iter_mut().filter(|slot| slot.count() > count_min) {
            *slot = slot.with_count(slot.count().div_ceil(2), true);
            self.untold = buckets;
        }
    }

    /// Samples the keys of one bucket for each write, and lets the tallies fade once in a tick's worth of writes.
    fn note_write(&mut self, size: Size) {
        self.sampled = (self.sampled + 1) % self.buckets.len();
        for slot in self.buckets[self.sampled].iter_mut().filter(|slot| !slot.is_empty()) {
            slot.used = self.now.wrapping_sub(slot.age(self.now).min(AGE_MAX));
            self.tallies.note_sample(slot.class(self.now));
        }

        let writes_per_tick = self.writes_per_tick(size);
        let owed_max = TICKS_OWED_MAX * writes_per_tick;
        self.writes_owed = (self.writes_owed + 1).min(owed_max);
        self.is_scanning = self.writes_owed > owed_max / 2;
        self.writes += 1;
        if self.writes >= writes_per_tick {
            self.writes = 0;
            self.tallies.fade();
            self.tallies_are_news = true;
        }
    }

    /// Turns some writes into time, because a key was read again.
    fn pass_time(&mut self, size: Size) {
        let writes = self.writes_owed.min(WRITES_PER_READ);
        self.writes_owed -= writes;
        self.writes_in_tick += writes;
        if self.writes_in_tick >= self.writes_per_tick(size) {
            self.writes_in_tick = 0;
            self.now = self.now.wrapping_add(1);
            self.unknown_age = self.unknown_age.saturating_add(1);
        }
    }

    /// A tick is long enough that every bucket is sampled before an age in it wraps around.
    fn writes_per_tick(&self, size: Size) -> usize {
        size.evictable.max(self.buckets.len()).div_ceil(TICKS_PER_TURNOVER)
    }

    /// Sends every count again, because a follower may have restarted.
    pub(super) fn tell_all(&mut self) {
        (self.untold, self.unknown) = (self.buckets.len(), self.buckets.len());
        self.tallies_are_news = !self.buckets.is_empty();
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
                    *slot = slot.with_count(slot.count(), false);
                }
            }
            (self.untold, self.unknown) = (self.untold - 1, self.unknown.saturating_sub(1));
        }
        let tells_tallies = std::mem::take(&mut self.tallies_are_news);
        let tallies = if tells_tallies { self.tallies.to_vec() } else { Vec::new() };
        let has_news = tells_tallies || !counts.is_empty();
        has_news.then_some(UsesNews { buckets: self.buckets.len(), counts, tallies })
    }

    /// Takes the leader's counts.
    pub fn hear(&mut self, news: &UsesNews) {
        self.resize(news.buckets, TOLD_MAX);
        self.tallies.replace(&news.tallies);
        self.unknown_age = 0;
        for &(fingerprint, count) in news.counts.iter().take(TOLD_MAX) {
            self.set(fingerprint, Slot::new(fingerprint, count, false, self.now));
        }
    }

    fn bucket(&self, fingerprint: u64) -> usize {
        let whole = self.buckets.len().next_power_of_two();
        let index = fingerprint as usize & (whole - 1);
        if index < self.buckets.len() { index } else { index - whole / 2 }
    }

    fn find(&self, fingerprint: u64) -> Option<Slot> {
        let slots = self.buckets.get(self.bucket(fingerprint))?;
        slots.iter().copied().find(|slot| slot.is_of(fingerprint))
    }

    fn set(&mut self, fingerprint: u64, slot: Slot) {
        let index = self.bucket(fingerprint);
        let slots = &mut self.buckets[index];
        let own = slots.iter().position(|slot| slot.is_of(fingerprint));
        let at = own.unwrap_or_else(|| slot_to_replace(slots, fingerprint, self.now));
        slots[at] = slot;
        if slot.is_news() {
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
            for slot in slots.into_iter().filter(|slot| !slot.is_empty()) {
                self.set(slot.fingerprint(from), slot);
            }
        }
    }
}

/// The slot that a new key gets: an empty one, or else that of the key that is oldest for its count.
fn slot_to_replace(slots: &[Slot; SLOTS], fingerprint: u64, now: u8) -> usize {
    if let Some(empty) = slots.iter().position(|slot| slot.is_empty()) {
        return empty;
    }
    let unread = slots.iter().filter(|slot| slot.count() <= UNREAD).count();
    let spares_read_keys = unread >= SLOTS / 2;
    // The search begins anywhere, or each new key would replace the one before it.
    let first = (fingerprint >> 31) as usize % SLOTS;
    let candidates = (0..SLOTS).map(|offset| (first + offset) % SLOTS);
    let staleness = |slot: Slot| (u32::from(slot.age(now)) + 1) * 256 / u32::from(slot.count().max(UNREAD));
    candidates
        .filter(|at| !spares_read_keys || slots[*at].count() <= UNREAD)
        .max_by_key(|at| staleness(slots[*at]))
        .unwrap_or(first)
}

#[cfg(test)]
mod tests;
