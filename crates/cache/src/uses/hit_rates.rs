//! Measures which kinds of keys are likely to be read next.
//!
//! Keys are put in classes by their count and their age, the time since their last use. A class's *hit rate* is the
//! number of reads that its keys get, divided by the number of its keys. A read counts whether or not the value was
//! still there, so a class that is evicted too early shows that. The idea is that of LHD (least hit density).
//!
//! The same rule yields LFU where counts predict reads and LRU where ages do. It also yields what neither does: if
//! values are read only once, those that were read go first.

use serde::{Deserialize, Serialize};

use super::{TICKS_OWED_MAX, UNREAD};

/// The row of each count. High counts differ little, and would each have too few keys to measure.
const ROW_OF_COUNT: [u8; 16] = [0, 1, 2, 3, 4, 5, 5, 6, 6, 6, 7, 7, 7, 7, 7, 7];
const ROWS: usize = 8;
/// The lowest age of each column.
const AGE_FROM: [u8; 14] = [0, 1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64, 128];
const COLUMNS: usize = AGE_FROM.len();
const CLASSES: usize = ROWS * COLUMNS;
/// The column of each age.
const COLUMN_OF_AGE: [u8; 256] = {
    let mut columns = [0; 256];
    let mut age = 1;
    while age < columns.len() {
        let previous = columns[age - 1];
        let next = previous as usize + 1;
        let begins_next = next < COLUMNS && AGE_FROM[next] as usize == age;
        columns[age] = previous + begins_next as u8;
        age += 1;
    }
    columns
};
/// The measurements lose one part in so many whenever they fade.
const FORGET_ONE_IN: u64 = 32;
/// What one read or one sampled key adds, so that a part of it can be forgotten.
const ONE: u64 = 1 << 12;
/// Each class counts as if it had so many more samples, so that a few lucky reads do not make it the best.
const SAMPLES_ASSUMED: u64 = 64 * ONE;
/// The rate of a class with as many reads as samples.
const RATE_SCALE: u64 = 1 << 16;

/// A range of counts and a range of ages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Class(u8);

impl Class {
    pub(super) fn of(count: u8, age: u8) -> Self {
        Self(ROW_OF_COUNT[usize::from(count)] * COLUMNS as u8 + COLUMN_OF_AGE[usize::from(age)])
    }

    fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// For each class, how many reads a key can be expected to get for the time that it is kept. Only the order of the
/// rates has a meaning.
#[derive(Clone, Debug, Hash)]
pub(crate) struct HitRates([u32; CLASSES]);

impl HitRates {
    pub(crate) fn of(&self, class: Class) -> u32 {
        self.0[class.index()]
    }

    /// The rate of a value that was just written, with or without a miss before that.
    pub(crate) fn of_new_values(&self) -> u32 {
        self.of(Class::of(0, 0)).max(self.of(Class::of(UNREAD, 0)))
    }
}

/// The recent reads of one class, and how often its keys were sampled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tally {
    reads: u64,
    samples: u64,
}

/// The tally of each class, row by row.
#[derive(Clone, Debug)]
pub(super) struct Tallies(Box<[Tally; CLASSES]>);

impl Default for Tallies {
    fn default() -> Self {
        Self(Box::new([Tally::default(); CLASSES]))
    }
}

impl Tallies {
    pub(super) fn note_reads(&mut self, class: Class, reads: u64) {
        let tally = &mut self.0[class.index()];
        tally.reads = tally.reads.saturating_add(reads * ONE);
    }

    pub(super) fn note_sample(&mut self, class: Class) {
        let tally = &mut self.0[class.index()];
        tally.samples = tally.samples.saturating_add(ONE);
    }

    pub(super) fn fade(&mut self) {
        for tally in self.0.iter_mut() {
            tally.reads -= tally.reads.div_ceil(FORGET_ONE_IN);
            tally.samples -= tally.samples.div_ceil(FORGET_ONE_IN);
        }
    }

    pub(super) fn to_vec(&self) -> Vec<Tally> {
        self.0.to_vec()
    }

    /// Takes the tallies of another node, unless it has other classes.
    pub(super) fn replace(&mut self, tallies: &[Tally]) {
        if tallies.len() == CLASSES {
            self.0.copy_from_slice(tallies);
        }
    }

    /// `is_scanning`: values are being written, and no key is read again.
    pub(super) fn hit_rates(&self, is_scanning: bool) -> HitRates {
        let first_read_row = usize::from(ROW_OF_COUNT[usize::from(UNREAD)]) + 1;
        let young_columns = usize::from(COLUMN_OF_AGE[TICKS_OWED_MAX]) + 1;
        let mut rates = [0; CLASSES];
        let mut rates_of_lower_count = [0; COLUMNS];
        for (row, (tallies, rates)) in self.0.chunks(COLUMNS).zip(rates.chunks_mut(COLUMNS)).enumerate() {
            for (column, rate) in rates.iter_mut().enumerate() {
                let ages_ahead = &tallies[column..];
                *rate = best_rate(ages_ahead);
                // Where too few keys were seen to tell, one more read does not make a key worth less.
                if samples_of(ages_ahead) < SAMPLES_ASSUMED {
                    *rate = rates_of_lower_count[column].max(*rate);
                }
            }
            rates_of_lower_count.copy_from_slice(rates);

            // Keys that are read in step all reach a new count together, where no read is measured yet. They keep
            // their place against a scan unless keys with that count are known to grow old.
            let (young, old) = tallies.split_at(young_columns);
            let few_grow_old = samples_of(old) < samples_of(young) / 4;
            if is_scanning && row >= first_read_row && few_grow_old {
                rates[..young_columns].fill(u32::MAX);
            }
        }
        HitRates(rates)
    }
}

fn samples_of(tallies: &[Tally]) -> u64 {
    tallies.iter().map(|tally| tally.samples).fold(0, u64::saturating_add)
}

/// The rate of a key in the first of these classes, if it is kept up to the age that gives the highest rate. A value
/// that is read only after a wait is worth keeping during that wait.
fn best_rate(ages_ahead: &[Tally]) -> u32 {
    let (mut reads, mut samples, mut best) = (0_u64, SAMPLES_ASSUMED, 0);
    for tally in ages_ahead {
        reads = reads.saturating_add(tally.reads);
        samples = samples.saturating_add(tally.samples);
        best = best.max(reads.saturating_mul(RATE_SCALE) / samples);
    }
    u32::try_from(best).unwrap_or(u32::MAX)
}
