//! Medians and ratios of the runs, and the exit code that follows from them.

use super::limit::Limit;
use super::rows::{Kind, Row};
use crate::measurements::median;

/// Largest share of failed operations at which a figure is still compared.
pub(super) const FAILED_SHARE_MAX: f64 = 0.01;

/// One run of one row on one system.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Sample {
    /// Units of the row per second.
    pub(super) rate: f64,
    /// Median latency in milliseconds. None if nothing succeeded.
    pub(super) p50_ms: Option<f64>,
    /// 99th percentile of the latency in milliseconds.
    pub(super) p99_ms: Option<f64>,
    /// CPU time of all servers for one unit, in microseconds. None if their processes cannot be read.
    pub(super) server_us: Option<f64>,
    /// The same for the node that has taken the most.
    pub(super) busiest_us: Option<f64>,
    /// The same for the generator with the system's client.
    pub(super) client_us: Option<f64>,
    /// Growth of the resident memory for one unit, on the node that grew most. Only in the rows that load keys.
    pub(super) bytes: Option<f64>,
    /// The shortest round that the row's [`Limit`] allows, in milliseconds. Only in Trine's runs.
    pub(super) limit_ms: Option<f64>,
    /// Failed operations as a share of all.
    pub(super) failed_share: f64,
    /// Messages of failed operations, one of each kind.
    pub(super) errors: Vec<String>,
}

/// All runs of one row on one system.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Trials {
    samples: Vec<Sample>,
    absent: Option<String>,
}

impl Trials {
    /// Adds a run, or why it failed. One failed run leaves the system without figures, because medians of fewer runs do
    /// not compare.
    pub(super) fn add(&mut self, run: Result<Sample, String>) {
        match run {
            Ok(sample) => self.samples.push(sample),
            Err(why) => self.absent = Some(why),
        }
    }

    /// Why the system has no figures, if it has none.
    pub(super) fn absent(&self) -> Option<&str> {
        self.absent.as_deref()
    }

    /// Median of the runs' rates.
    pub(super) fn rate(&self) -> Option<f64> {
        self.figure(|sample| Some(sample.rate))
    }

    /// Median of the runs' median latencies.
    pub(super) fn p50_ms(&self) -> Option<f64> {
        self.figure(|sample| sample.p50_ms)
    }

    /// Median of the runs' 99th percentiles.
    pub(super) fn p99_ms(&self) -> Option<f64> {
        self.figure(|sample| sample.p99_ms)
    }

    /// Median of the servers' CPU time for one unit.
    pub(super) fn server_us(&self) -> Option<f64> {
        self.figure(|sample| sample.server_us)
    }

    /// Median of the busiest node's CPU time for one unit.
    pub(super) fn busiest_us(&self) -> Option<f64> {
        self.figure(|sample| sample.busiest_us)
    }

    /// Median of the generator's CPU time for one unit.
    pub(super) fn client_us(&self) -> Option<f64> {
        self.figure(|sample| sample.client_us)
    }

    /// Median of the memory for one unit.
    pub(super) fn bytes(&self) -> Option<f64> {
        self.figure(|sample| sample.bytes)
    }

    /// Median of a figure. None if the system was absent or a run lacks the figure.
    fn figure(&self, of: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        if self.absent.is_some() {
            return None;
        }
        median(self.samples.iter().map(of).collect::<Option<Vec<f64>>>()?)
    }

    /// The largest distance of a run from the median of a figure, as a share of that median.
    pub(super) fn spread(&self, of: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        let median = self.figure(&of).filter(|median| *median > 0.0)?;
        self.samples.iter().filter_map(of).map(|figure| (figure - median).abs() / median).reduce(f64::max)
    }

    /// Share of failed operations in the worst run.
    pub(super) fn failed_share(&self) -> f64 {
        self.samples.iter().map(|sample| sample.failed_share).fold(0.0, f64::max)
    }

    /// Whether too many operations failed for a comparison.
    pub(super) fn has_too_many_failures(&self) -> bool {
        self.failed_share() > FAILED_SHARE_MAX
    }

    /// The distinct messages of failed operations.
    pub(super) fn errors(&self) -> Vec<&str> {
        let mut errors: Vec<_> =
            self.samples.iter().flat_map(|sample| sample.errors.iter().map(String::as_str)).collect();
        errors.sort_unstable();
        errors.dedup();
        errors
    }
}

/// Trine beside one peer in one row.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    /// The row.
    pub(super) row: &'static Row,
    /// Trine's runs, the same for all peers of the row.
    pub(super) ours: Trials,
    /// The peer's name.
    pub(super) peer: &'static str,
    /// The meaning of the peer's answer.
    pub(super) durability: &'static str,
    /// The peer's runs.
    pub(super) theirs: Trials,
}

impl Comparison {
    /// How many times better Trine is, by the figure that the row is about: the rate, a latency, the memory,
    /// or the CPU time. None if a side has no figure or too many failures.
    pub(super) fn ratio(&self) -> Option<f64> {
        if self.ours.has_too_many_failures() || self.theirs.has_too_many_failures() {
            return None;
        }
        let (better, worse) = match self.row.kind {
            Kind::Load(_) => (self.theirs.bytes()?, self.ours.bytes()?),
            Kind::Idle => (self.theirs.server_us()?, self.ours.server_us()?),
            _ if self.row.rate.is_some() => (self.theirs.p99_ms()?, self.ours.p99_ms()?),
            _ if self.row.is_latency => (self.theirs.p50_ms()?, self.ours.p50_ms()?),
            _ => (self.ours.rate()?, self.theirs.rate()?),
        };
        (better > 0.0 && worse > 0.0).then(|| better / worse)
    }

    /// Median of the shortest round that syncs and round trips allow.
    pub(super) fn limit_ms(&self) -> Option<f64> {
        self.ours.figure(|sample| sample.limit_ms)
    }

    /// The highest rate that syncs and round trips allow. None if the row is about latency.
    pub(super) fn limit_rate(&self) -> Option<f64> {
        Some(Limit::of(self.row)?.units? as f64 * 1e3 / self.limit_ms()?)
    }

    /// How many times slower than the limit Trine is, by its rate or else by its median latency.
    pub(super) fn limit_ratio(&self) -> Option<f64> {
        let ratio = match self.limit_rate() {
            Some(limit) => limit / self.ours.rate()?,
            None => self.ours.p50_ms()? / self.limit_ms()?,
        };
        (ratio.is_finite() && !self.ours.has_too_many_failures()).then_some(ratio)
    }
}

/// 2 if a peer was absent, 1 if any other comparison has no ratio, 0 otherwise.
pub(super) fn exit_code(comparisons: &[Comparison]) -> u8 {
    if comparisons.iter().any(|comparison| comparison.theirs.absent().is_some()) {
        2
    } else {
        u8::from(comparisons.iter().any(|comparison| comparison.ratio().is_none()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::rows;
    use super::*;

    pub(in super::super) fn trials(samples: &[(f64, f64, f64)]) -> Trials {
        let mut trials = Trials::default();
        for (rate, p50_ms, failed_share) in samples {
            let errors = if *failed_share > 0.0 { vec!["NoLeader: none".into()] } else { Vec::new() };
            trials.add(Ok(Sample {
                rate: *rate,
                p50_ms: Some(*p50_ms),
                p99_ms: Some(4.0 * *p50_ms),
                server_us: Some((3_000.0 / *rate).round()),
                busiest_us: Some(4.0),
                client_us: Some(5.0),
                bytes: Some(100.0 * *p50_ms),
                limit_ms: Some(1.6),
                failed_share: *failed_share,
                errors,
            }));
        }
        trials
    }

    pub(in super::super) fn absent() -> Trials {
        let mut trials = trials(&[(50.0, 1.0, 0.0)]);
        trials.add(Err("connection refused".into()));
        trials
    }

    pub(in super::super) fn comparison(row: &str, ours: Trials, theirs: Trials) -> Comparison {
        Comparison { row: rows::find(row).unwrap(), ours, peer: "etcd x3", durability: "majority, flushed", theirs }
    }

    #[test]
    fn a_median_does_not_depend_on_the_order() {
        assert_eq!(median(vec![]), None);
        assert_eq!(median(vec![7.0]), Some(7.0));
        assert_eq!(median(vec![100.0, 1.0, 3.0]), Some(3.0));
        assert_eq!(median(vec![4.0, 100.0, 1.0, 2.0]), Some(3.0));
    }

    #[test]
    fn rate_and_latency_have_medians_of_their_own() {
        let trials = trials(&[(300.0, 1.0, 0.0), (100.0, 9.0, 0.0), (200.0, 2.0, 0.0)]);
        assert_eq!((trials.rate(), trials.p50_ms()), (Some(200.0), Some(2.0)));
    }

    #[test]
    fn a_ratio_above_1_means_that_trine_is_better_in_all_rows() {
        let (fast, slow) = (trials(&[(300.0, 2.0, 0.0)]), trials(&[(100.0, 8.0, 0.0)]));
        assert_eq!(comparison("lock-own-1", fast.clone(), slow.clone()).ratio(), Some(3.0));
        assert_eq!(comparison("lock-own-1", slow.clone(), fast.clone()).ratio(), Some(1.0 / 3.0));
        assert_eq!(comparison("commit-1", fast.clone(), slow.clone()).ratio(), Some(4.0));
        assert_eq!(comparison("queue-steady", fast.clone(), slow.clone()).ratio(), Some(4.0));
        assert_eq!(comparison("load-keys", fast.clone(), slow.clone()).ratio(), Some(4.0));
        assert_eq!(comparison("idle", fast.clone(), slow.clone()).ratio(), Some(3.0));
        assert_eq!(comparison("commit-1", slow, fast).ratio(), Some(0.25));
    }

    #[test]
    fn the_limit_is_compared_by_rate_or_by_median_latency() {
        let ratio = |row, failed| comparison(row, trials(&[(5_000.0, 3.2, failed)]), absent()).limit_ratio();
        assert_eq!(ratio("queue-32", 0.0), Some(4.0), "32 clients could make 20,000 rounds of 1.6 ms a second");
        assert_eq!(ratio("commit-1", 0.0), Some(2.0));
        assert_eq!(ratio("queue-steady", 0.0), Some(2.0));
        assert_eq!(ratio("commit-1", 0.5), None);
    }

    #[test]
    fn more_than_one_percent_of_failures_in_any_run_leaves_no_ratio() {
        let good = trials(&[(300.0, 2.0, 0.0)]);
        let (just, over) =
            (trials(&[(100.0, 8.0, 0.01)]), trials(&[(100.0, 8.0, 0.0), (100.0, 8.0, 0.011), (100.0, 8.0, 0.0)]));
        assert_eq!(comparison("hit-1x50", good.clone(), just.clone()).ratio(), Some(3.0));
        assert_eq!(comparison("hit-1x50", good.clone(), over.clone()).ratio(), None);
        assert_eq!(comparison("hit-1x50", over.clone(), good.clone()).ratio(), None);
        assert_eq!(over.rate(), Some(100.0), "the figure itself stays");
        assert_eq!(over.errors(), ["NoLeader: none"]);
        assert_eq!(exit_code(&[comparison("hit-1x50", good.clone(), just)]), 0);
        assert_eq!(exit_code(&[comparison("hit-1x50", good, over)]), 1);
    }

    #[test]
    fn a_peer_that_was_absent_once_has_no_figures_and_the_exit_code_is_2() {
        let good = trials(&[(300.0, 2.0, 0.0)]);
        let row = comparison("queue-32", good.clone(), absent());
        assert_eq!((row.theirs.rate(), row.theirs.p50_ms(), row.ratio()), (None, None, None));
        let marked = comparison("queue-32", good.clone(), trials(&[(100.0, 8.0, 0.5)]));
        let fine = comparison("queue-32", good.clone(), good);
        assert_eq!(exit_code(&[fine.clone(), row, marked]), 2);
        assert_eq!(exit_code(&[fine]), 0);
    }

    #[test]
    fn without_any_success_there_is_no_ratio() {
        let mut nothing = Trials::default();
        nothing.add(Ok(Sample::default()));
        let good = trials(&[(300.0, 2.0, 0.0)]);
        assert_eq!(comparison("queue-32", good.clone(), nothing.clone()).ratio(), None);
        assert_eq!(comparison("commit-1", good.clone(), nothing.clone()).ratio(), None);
        assert_eq!(comparison("commit-1", nothing, good).ratio(), None);
    }
}
