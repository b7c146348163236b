//! The runs of each fault and node, combined and printed.
//!
//! Times are medians of the runs. Counts are sums, because a median would hide an error in two runs of five.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;

use crate::measurements::median;

use super::figures::{Figures, Run};
use super::probe::Operation;

const HEADER: &str = "\
system    fault           node client  pause s  worst s  errors lost locks  latency | unknown writes owner wait s write-back
";
const LEGEND: &str = "
pause: the median of each run's longest pause; worst: the longest of all; >: it had not ended when the run did
latency: 15 s after the disk became slow, as a multiple of the usual
write-back: the same for writes in write-back mode, which usually wait for one node's disk and now for a majority
Counts are sums of all runs. The last three columns are exempt, and are not part of the others.
";

/// One fault of one node of one system.
#[derive(Debug, Default, Serialize)]
pub(super) struct Case {
    pub(super) system: String,
    pub(super) fault: String,
    pub(super) node: u16,
    pub(super) clients: BTreeMap<&'static str, Summary>,
    /// Why the fault does not apply to the system.
    pub(super) not_measured: Option<&'static str>,
    /// Why runs could not be carried out.
    pub(super) failed_runs: Vec<String>,
}

impl Case {
    pub(super) fn title(&self) -> String {
        format!("{}, {}, node {}", self.system, self.fault, self.node)
    }
}

/// What one client saw in all runs.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pause_seconds: f64,
    /// Whether the median is only a lower bound.
    unfinished: bool,
    worst_pause_seconds: f64,
    errors: BTreeMap<String, u64>,
    lost_locks: u64,
    /// That of the operation which slowed down most.
    latency_ratio: Option<f64>,
    unknown_writes: u64,
    owner_wait_seconds: f64,
    write_back_latency_ratio: Option<f64>,
    runs: Vec<Run>,
}

impl Summary {
    fn of(runs: Vec<Run>) -> Self {
        let mut errors = BTreeMap::<String, u64>::new();
        for (name, count) in runs.iter().flat_map(|run| &run.errors) {
            *errors.entry(name.clone()).or_default() += count;
        }
        let mut ratios = BTreeMap::<&str, Vec<f64>>::new();
        for (operation, latency) in runs.iter().flat_map(|run| &run.latencies) {
            ratios.entry(operation).or_default().push(latency.later_ms / latency.usual_ms);
        }
        let write_back_ratios = ratios.remove(Operation::WriteBack.name()).unwrap_or_default();
        let median_of = |figure: fn(&Run) -> f64| median(runs.iter().map(figure).collect()).unwrap_or_default();
        let pause_seconds = median_of(Run::pause_seconds);
        let upper_bound = median_of(|run| if run.unfinished { f64::INFINITY } else { run.pause_seconds() });
        Self {
            pause_seconds,
            unfinished: upper_bound > pause_seconds,
            worst_pause_seconds: runs.iter().map(Run::pause_seconds).fold(0.0, f64::max),
            errors,
            lost_locks: runs.iter().map(|run| run.lost_locks).sum(),
            latency_ratio: ratios.into_values().filter_map(median).reduce(f64::max),
            unknown_writes: runs.iter().map(|run| run.unknown_writes).sum(),
            owner_wait_seconds: median_of(|run| run.owner_wait_seconds),
            write_back_latency_ratio: median(write_back_ratios),
            runs,
        }
    }
}

/// Combines the runs of a case, by client.
pub(super) fn summarise(runs: Vec<Figures>) -> BTreeMap<&'static str, Summary> {
    let mut clients = BTreeMap::<_, Vec<Run>>::new();
    for (client, run) in runs.into_iter().flatten() {
        clients.entry(client).or_default().push(run);
    }
    clients.into_iter().map(|(client, runs)| (client, Summary::of(runs))).collect()
}

fn pause(seconds: f64, unfinished: bool) -> String {
    format!("{}{seconds:.2}", if unfinished { ">" } else { "" })
}

fn ratio(ratio: Option<f64>) -> String {
    ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"))
}

/// One run in one line.
pub(super) fn progress(figures: &Figures) -> String {
    let mut out = String::new();
    for (client, run) in figures {
        let _ = write!(out, "{client} {} s, ", pause(run.pause_seconds(), run.unfinished));
    }
    let errors: u64 = figures.values().flat_map(|run| run.errors.values()).sum();
    let lost_locks: u64 = figures.values().map(|run| run.lost_locks).sum();
    format!("{out}errors: {errors}, lost locks: {lost_locks}")
}

/// The table, with the names of the errors and the failed runs below it.
pub(super) fn table(cases: &[Case]) -> String {
    let (mut rows, mut notes) = (String::new(), String::new());
    for case in cases {
        let start = format!("{:<9} {:<15} {:>4}", case.system, case.fault, case.node);
        if case.clients.is_empty() {
            let _ = writeln!(rows, "{start} not measured: {}", case.not_measured.unwrap_or("every run failed"));
        }
        for (client, summary) in &case.clients {
            let _ = writeln!(
                rows,
                "{start} {client:<6} {:>8} {:>8} {:>7} {:>10} {:>8} | {:>14} {:>12.2} {:>10}",
                pause(summary.pause_seconds, summary.unfinished),
                pause(summary.worst_pause_seconds, summary.runs.iter().any(|run| run.unfinished)),
                summary.errors.values().sum::<u64>(),
                summary.lost_locks,
                ratio(summary.latency_ratio),
                summary.unknown_writes,
                summary.owner_wait_seconds,
                ratio(summary.write_back_latency_ratio),
            );
            for (error, count) in &summary.errors {
                let _ = writeln!(notes, "{}, {error} ({count})", case.title());
            }
        }
        for why in &case.failed_runs {
            let _ = writeln!(notes, "{}: a run failed: {why}", case.title());
        }
    }
    [HEADER, &rows, LEGEND, &notes].concat()
}

#[cfg(test)]
mod tests {
    use super::super::figures::Latency;
    use super::*;

    fn paused(seconds: f64) -> Run {
        Run { pauses_seconds: [("lock", seconds)].into(), unfinished: seconds >= 20.0, ..Run::default() }
    }

    #[test]
    fn one_bad_run_shows_in_the_counts_and_the_worst_pause_but_not_in_the_median() {
        let bad = Run { errors: [("lock: NoLeader".to_owned(), 4)].into(), lost_locks: 1, ..paused(20.0) };
        let clients = summarise([paused(1.0), bad, paused(2.0)].map(|run| [("lock", run)].into()).into());
        let table =
            table(&[Case { system: "trine".into(), fault: "kill".into(), node: 2, clients, ..Case::default() }]);
        let row: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(row.join(" "), "trine kill 2 lock 2.00 >20.00 4 1 - | 0 0.00 -");
        assert!(table.ends_with("trine, kill, node 2, lock: NoLeader (4)\n"), "{table}");
    }

    #[test]
    fn a_median_that_depends_on_an_unfinished_pause_is_a_lower_bound() {
        assert!(Summary::of(vec![paused(1.0), paused(20.0)]).unfinished);
    }

    #[test]
    fn the_latency_ratio_is_the_highest_of_the_operations_medians() {
        let run = |(read, write)| {
            let latency = |later_ms| Latency { usual_ms: 2.0, later_ms };
            let latencies = [("read", latency(read)), ("write-through", latency(write)), ("write-back", latency(10.0))];
            Run { latencies: latencies.into(), ..Run::default() }
        };
        let summary = Summary::of([(2.0, 6.0), (90.0, 4.0), (2.0, 8.0)].map(run).into());
        assert_eq!((summary.latency_ratio, summary.write_back_latency_ratio), (Some(3.0), Some(5.0)));
    }
}
