//! Which values go first: those with the lowest hit rate, and among equals the least read, then the oldest.
//!
//! As in the CLOCK algorithm, a *hand* goes round the keys. It follows the key order, so main memory needs no extra
//! index for eviction. Each round samples the values that it does not evict, and the next round evicts those that rank
//! among the lowest sixteenth. The newest values stay until they have had a chance to be read, as in the window of
//! Caffeine or the small queue of S3-FIFO.
//!
//! # Caveats
//! - The hand passes the keys that are not evictable, or are in the other tier, too. If those are nearly all of
//!   millions, writes wait for it.

use trine_primitives::ids::Index;

use crate::uses::{Class, HitRates, UNREAD, Uses};

/// The most samples of one round. Beyond it, every second sample is dropped.
const SAMPLES_MAX: usize = 2_048;
/// A round evicts one value in this many, unless more space is needed quickly.
const EVICT_ONE_IN: u64 = 16;
/// The newest values, one in this many, are not evicted.
const SPARE_NEWEST_ONE_IN: usize = 32;

/// What decides whether a value is evicted.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Candidate {
    pub(super) class: Class,
    pub(super) reads: u8,
    pub(super) written: Index,
}

/// The order of eviction: the lowest rank goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Rank {
    hit_rate: u32,
    reads: u8,
    written: Index,
}

impl Candidate {
    fn rank(self, hit_rates: &HitRates) -> Rank {
        Rank { hit_rate: hit_rates.of(self.class), reads: self.reads, written: self.written }
    }
}

/// A value is evicted if it is within both limits.
#[derive(Clone, Debug, Hash)]
struct Cutoff {
    /// The rates when the cutoff was chosen. With later ones, which may all be lower, a round could take every value.
    hit_rates: HitRates,
    rank_max: Rank,
    written_max: Index,
}

/// The state of the hand's current round.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Hand {
    /// The next key.
    pub(super) key: String,
    /// Bytes of the evictable values that it has passed.
    pub(super) passed_bytes: u64,
    /// None in a round that only samples.
    cutoff: Option<Cutoff>,
    samples: Vec<Candidate>,
    /// How often the samples were halved. One in `2^halvings` spared values is sampled.
    halvings: u32,
    /// The number of values that this round has passed without evicting them.
    spared: u64,
}

impl Hand {
    /// Whether this round evicts the value.
    pub(super) fn takes(&self, value: Candidate) -> bool {
        let Some(cutoff) = &self.cutoff else { return false };
        value.rank(&cutoff.hit_rates) <= cutoff.rank_max && value.written <= cutoff.written_max
    }

    /// Records that a value stays, and samples it for the next round's cutoff.
    pub(super) fn spare(&mut self, value: Candidate) {
        // Holds for every multiple of `2^halvings`.
        let is_sampled = self.spared.trailing_zeros() >= self.halvings;
        if is_sampled {
            self.samples.push(value);
        }
        self.spared += 1;
        if self.samples.len() > SAMPLES_MAX {
            self.samples = self.samples.iter().copied().step_by(2).collect();
            self.halvings += 1;
        }
    }

    /// Lets a long round that only samples begin to evict, because a write is waiting. The samples so far may all come
    /// from one hot prefix, so the rest of the round evicts nothing that ranks above a new, unread value.
    pub(super) fn hurry(&mut self, uses: &Uses) {
        let is_long = self.halvings > 0;
        if self.cutoff.is_some() || !is_long {
            return;
        }
        let Some(sampled) = self.lowest(EVICT_ONE_IN, uses) else { return };
        let new_value = Rank { hit_rate: sampled.hit_rates.of_new_values(), reads: UNREAD, written: Index::MAX };
        let rank_max = sampled.rank_max.min(new_value);
        self.cutoff = Some(Cutoff { rank_max, written_max: Index::MAX, ..sampled });
    }

    /// Begins the next round, which evicts one in so many values: at most a half, and at least one in [`EVICT_ONE_IN`].
    pub(super) fn end_round(&mut self, evictable_bytes: u64, one_in: u64, uses: &Uses) {
        // Values that were written behind the hand were not sampled. If they are more than a quarter of the evictable
        // bytes, the samples are not representative, and the next round only samples.
        let is_representative = self.passed_bytes >= evictable_bytes - evictable_bytes / 4;
        let cutoff = if is_representative { self.lowest(one_in.clamp(2, EVICT_ONE_IN), uses) } else { None };
        *self = Self { cutoff, ..Self::default() };
    }

    /// The cutoff that selects the lowest-ranked samples, one in so many. None if there are no samples.
    fn lowest(&self, one_in: u64, uses: &Uses) -> Option<Cutoff> {
        let hit_rates = uses.hit_rates();
        let mut samples: Vec<Rank> = self.samples.iter().map(|value| value.rank(&hit_rates)).collect();

        // Leave out the newest values, which have had no chance to be read.
        samples.sort_unstable_by_key(|rank| (rank.written, rank.reads));
        let too_new = samples.len() / SPARE_NEWEST_ONE_IN;
        samples.truncate(samples.len() - too_new);
        let written_max = samples.last()?.written;

        samples.sort_unstable();
        let quantile = (samples.len() - 1) / one_in as usize;
        Some(Cutoff { hit_rates, rank_max: samples[quantile], written_max })
    }
}
