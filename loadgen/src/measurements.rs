//! Latencies and failures of a run, by operation.
//!
//! Each worker fills [`Measurements`] of its own, without a lock, and the run adds them up at the end.
//!
//! # Caveats
//! - Failed operations have no latency here: a rejection is fast and a deadline is slow, and neither says how fast the
//!   service is.
//! - A histogram keeps three digits, so 4,562 us may be shown as 4,563.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::failure::Failure;

/// Longest latency that is distinguished, in microseconds. The deadline of a request is shorter.
const LATENCY_US_MAX: u64 = 120_000_000;
/// Significant digits of a latency: a p99 of 4,560 us is exact to 0.1 %.
const DIGITS: u8 = 3;

/// Latencies and failures by operation.
#[derive(Debug, Default)]
pub(crate) struct Measurements {
    operations: BTreeMap<&'static str, Operation>,
}

/// Latencies and failures of one kind of operation.
#[derive(Debug)]
pub(crate) struct Operation {
    latencies_us: Histogram<u64>,
    errors: BTreeMap<&'static str, u64>,
    unknown: u64,
}

impl Default for Operation {
    fn default() -> Self {
        let latencies_us = Histogram::new_with_bounds(1, LATENCY_US_MAX, DIGITS).expect("constant bounds");
        Self { latencies_us, errors: BTreeMap::new(), unknown: 0 }
    }
}

impl Operation {
    /// Operations that succeeded.
    pub(crate) fn done(&self) -> u64 {
        self.latencies_us.len()
    }

    /// The latency in microseconds at a quantile of the operations that succeeded.
    pub(crate) fn latency_us(&self, quantile: f64) -> u64 {
        self.latencies_us.value_at_quantile(quantile)
    }

    /// The longest latency in microseconds.
    pub(crate) fn latency_us_max(&self) -> u64 {
        self.latencies_us.max()
    }

    /// Operations that failed for certain.
    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum::<u64>() - self.unknown
    }

    /// Operations that may or may not have taken effect.
    pub(crate) fn unknown(&self) -> u64 {
        self.unknown
    }

    /// Failures by name, those of unknown outcome included.
    pub(crate) fn errors(&self) -> &BTreeMap<&'static str, u64> {
        &self.errors
    }
}

impl Measurements {
    /// Counts one operation: its latency if it succeeded, its name of failure otherwise.
    pub(crate) fn record(&mut self, name: &'static str, took: Duration, result: Result<(), &Failure>) {
        let operation = self.operations.entry(name).or_default();
        match result {
            Ok(()) => {
                let micros = u64::try_from(took.as_micros()).unwrap_or(LATENCY_US_MAX);
                operation.latencies_us.saturating_record(micros);
            }
            Err(failure) => {
                *operation.errors.entry(failure.name).or_default() += 1;
                operation.unknown += u64::from(failure.unknown);
            }
        }
    }

    /// Adds the measurements of another worker.
    pub(crate) fn merge(&mut self, other: Self) {
        for (name, theirs) in other.operations {
            let ours = self.operations.entry(name).or_default();
            ours.latencies_us.add(theirs.latencies_us).expect("the same bounds");
            ours.unknown += theirs.unknown;
            for (error, count) in theirs.errors {
                *ours.errors.entry(error).or_default() += count;
            }
        }
    }

    /// Every kind of operation by its name.
    pub(crate) fn operations(&self) -> impl Iterator<Item = (&'static str, &Operation)> {
        self.operations.iter().map(|(name, operation)| (*name, operation))
    }

    /// Operations that succeeded, of all kinds.
    pub(crate) fn done(&self) -> u64 {
        self.operations.values().map(Operation::done).sum()
    }
}

/// The rate of so many operations in a time.
#[expect(clippy::cast_precision_loss, reason = "a rate is shown to a few digits")]
pub(crate) fn per_second(count: u64, measured: Duration) -> f64 {
    count as f64 / measured.as_secs_f64().max(1e-9)
}

/// The middle figure, or the mean of the two in the middle. None if there is none.
pub(crate) fn median(mut figures: Vec<f64>) -> Option<f64> {
    figures.sort_unstable_by(f64::total_cmp);
    let lower = figures.len().checked_sub(1)? / 2;
    Some(f64::midpoint(figures[lower], figures[figures.len() / 2]))
}

/// The measurements that tests share: 100 enqueues of 1 to 100 ms, one that failed, two of unknown outcome.
#[cfg(test)]
pub(crate) fn sample() -> Measurements {
    let mut measurements = Measurements::default();
    for millis in 1..=100 {
        measurements.record("enqueue", Duration::from_millis(millis), Ok(()));
    }
    let failure = |name, unknown| Failure { name, unknown, text: String::new() };
    measurements.record("enqueue", Duration::from_secs(9), Err(&failure("NoLeader", false)));
    for _ in 0..2 {
        measurements.record("enqueue", Duration::from_secs(9), Err(&failure("DeadlineExceeded", true)));
    }
    measurements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_of_two_workers_add_up() {
        let mut measurements = sample();
        measurements.merge(sample());
        assert_eq!(measurements.done(), 200);
        let (name, enqueue) = measurements.operations().next().unwrap();
        assert_eq!((name, enqueue.done(), enqueue.failed(), enqueue.unknown()), ("enqueue", 200, 2, 4));
        assert_eq!(enqueue.errors(), &[("DeadlineExceeded", 4), ("NoLeader", 2)].into());
    }
}
