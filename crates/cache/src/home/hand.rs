//! Which values go first: the least read, and among equals the oldest.
//!
//! A hand goes round the keys in their order, so main memory needs no second order and no bytes for one. Each round
//! samples the values that it leaves, and the next round evicts those that rank among the lowest sixteenth. The newest
//! values stay until they have had a chance to be read, as in the window of Caffeine or the small queue of S3-FIFO.
//!
//! # Caveats
//! - The hand passes the keys that are not evictable too. If those are nearly all of millions, writes wait for it.

use trine_base::ids::Index;

use crate::uses::UNREAD;

/// Samples of one round: beyond it, every second one is dropped.
const SAMPLES_MAX: usize = 2_048;
/// A round evicts this part of the values, unless there is a hurry.
const LOWEST_PART: u64 = 16;
/// This part of the values is too new to go.
const NEWEST_PART: usize = 32;

/// The lowest goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Rank {
    pub(super) reads: u8,
    pub(super) written: Index,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Cutoff {
    rank_max: Rank,
    written_max: Index,
}

/// One round.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Hand {
    /// The next key.
    pub(super) key: String,
    /// Bytes of the evictable values that it has passed.
    pub(super) met_bytes: u64,
    /// None in a round that only samples.
    cutoff: Option<Cutoff>,
    samples: Vec<Rank>,
    /// One value in 2 to this power is a sample.
    thinned: u32,
    spared: u64,
}

impl Hand {
    pub(super) fn takes(&self, rank: Rank) -> bool {
        self.cutoff.is_some_and(|cutoff| rank <= cutoff.rank_max && rank.written <= cutoff.written_max)
    }

    pub(super) fn spare(&mut self, rank: Rank) {
        if self.spared.trailing_zeros() >= self.thinned {
            self.samples.push(rank);
        }
        self.spared += 1;
        if self.samples.len() > SAMPLES_MAX {
            self.samples = self.samples.iter().copied().step_by(2).collect();
            self.thinned += 1;
        }
    }

    /// A write waits for a long round that only samples. Its samples may all be of one hot prefix, so until its end only
    /// unread values go.
    pub(super) fn hurry(&mut self) {
        if self.cutoff.is_none()
            && self.thinned > 0
            && let Some(Cutoff { rank_max, .. }) = self.lowest(LOWEST_PART)
        {
            let rank_max = rank_max.min(Rank { reads: UNREAD, written: Index::MAX });
            self.cutoff = Some(Cutoff { rank_max, written_max: Index::MAX });
        }
    }

    /// Begins the next round, which evicts one value in `part`, within bounds. It only samples if this round has missed
    /// many of the evictable bytes, because they came behind the hand.
    pub(super) fn end_round(&mut self, evictable_bytes: u64, part: u64) {
        let is_fair = self.met_bytes >= evictable_bytes - evictable_bytes / 4;
        *self = Self { cutoff: self.lowest(part.clamp(2, LOWEST_PART)).filter(|_| is_fair), ..Self::default() };
    }

    fn lowest(&self, part: u64) -> Option<Cutoff> {
        let mut samples = self.samples.clone();
        samples.sort_unstable_by_key(|rank| (rank.written, rank.reads));
        samples.truncate(samples.len() - samples.len() / NEWEST_PART);
        let written_max = samples.last()?.written;
        samples.sort_unstable();
        Some(Cutoff { rank_max: samples[(samples.len() - 1) / part as usize], written_max })
    }
}
