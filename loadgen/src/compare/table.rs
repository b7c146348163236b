//! The comparisons as a table for a person, with notes and errors below it.

use std::fmt::Write as _;

use super::figures::{Comparison, Trials};
use super::limit::Limit;
use super::rows::Kind;

/// The table, then a note on each row, then the problems.
pub(super) fn table(comparisons: &[Comparison]) -> String {
    let mut out = format!(
        "{:<18} {:>11} {:>9}   {:<24} {:<26} {:>11} {:>9} {:>8} {:>22} {:>22}\n",
        "work", "Trine /s", "ms", "peer", "its answer means", "peer /s", "ms", "ratio", "Trine µs", "peer µs"
    );
    for comparison in comparisons.iter().filter(|comparison| comparison.row.kind != Kind::Idle) {
        let latency = if comparison.row.rate.is_some() { Trials::p99_ms } else { Trials::p50_ms };
        let _ = writeln!(
            out,
            "{:<18} {:>11} {:>9}   {:<24} {:<26} {:>11} {:>9} {:>8} {:>22} {:>22}",
            comparison.row.name,
            marked(&comparison.ours, comparison.ours.rate(), 0),
            marked(&comparison.ours, latency(&comparison.ours), 3),
            comparison.peer,
            comparison.durability,
            marked(&comparison.theirs, comparison.theirs.rate(), 0),
            marked(&comparison.theirs, latency(&comparison.theirs), 3),
            ratio(comparison),
            cpu_time(&comparison.ours),
            cpu_time(&comparison.theirs),
        );
    }
    out += "\nms: the median latency, or the 99th percentile in the steady rows\n";
    out += "µs: CPU time for one unit, of all servers (of the busiest one) + of the generator\n";
    out.extend(comparisons.iter().map(costs));
    let mut noted = "";
    for comparison in comparisons {
        if comparison.row.name != noted {
            noted = comparison.row.name;
            let _ = writeln!(out, "{noted}: {}", comparison.row.note);
            out.extend(limit(comparison));
        }
    }
    out + &problems(comparisons)
}

/// A line with the limit of a row, if it has one.
fn limit(comparison: &Comparison) -> Option<String> {
    let Limit { syncs, round_trips, .. } = Limit::of(comparison.row)?;
    let (work, ms, ratio) = (comparison.row.name, comparison.limit_ms()?, comparison.limit_ratio()?);
    let rate = comparison.limit_rate().map_or_else(String::new, |rate| format!(", or {rate:.0}/s"));
    let waits = format!("{syncs} x sync + {round_trips} x round trip");
    Some(format!("{work}, limit: {waits} = {ms:.3} ms{rate}; Trine takes {ratio:.2} times as long\n"))
}

/// The figures of a row about costs, each with Trine's as a multiple of the peer's. Empty for other rows.
fn costs(comparison: &Comparison) -> String {
    let Comparison { row, ours, peer, theirs, .. } = comparison;
    let line = |unit: &str, digits: usize, of: fn(&Trials) -> Option<f64>| {
        let multiple = of(ours).zip(of(theirs)).filter(|(_, theirs)| *theirs > 0.0);
        let multiple = multiple.map_or_else(String::new, |(ours, theirs)| format!(": {:.2} times", ours / theirs));
        let [ours, theirs] = [ours, theirs].map(|trials| marked(trials, of(trials), digits));
        format!("{}, {unit}: Trine {ours}; {peer} {theirs}{multiple}\n", row.name)
    };
    match row.kind {
        Kind::Load(_) => line("bytes a key", 0, Trials::bytes) + &line("µs a key", 1, Trials::server_us),
        Kind::Idle => line("% of a core", 2, |trials| Some(trials.server_us()? / 1e4)),
        _ => String::new(),
    }
}

/// Absent peers and failed operations, with their messages. Empty if there were none.
pub(super) fn problems(comparisons: &[Comparison]) -> String {
    let mut out = String::new();
    let mut ours = "";
    for comparison in comparisons {
        let work = comparison.row.name;
        if work != ours {
            ours = work;
            out += &problem(work, "Trine", &comparison.ours);
        }
        out += &problem(work, comparison.peer, &comparison.theirs);
    }
    out
}

fn problem(work: &str, system: &str, trials: &Trials) -> String {
    let mut out = String::new();
    if let Some(why) = trials.absent() {
        let _ = writeln!(out, "{work}, {system}: not there: {why}");
    }
    let errors = trials.errors();
    if !errors.is_empty() {
        let verdict = if trials.has_too_many_failures() { "too many to compare" } else { "few enough to compare" };
        let _ = writeln!(out, "{work}, {system}: ! up to {:.2} % failed, {verdict}", trials.failed_share() * 100.0);
    }
    for error in errors {
        let _ = writeln!(out, "{work}, {system}: {error}");
    }
    out
}

/// A figure, with `!` in front if too many operations failed for a comparison.
fn marked(trials: &Trials, figure: Option<f64>, digits: usize) -> String {
    let mark = if trials.has_too_many_failures() { "!" } else { "" };
    figure.map_or_else(|| "-".into(), |figure| format!("{mark}{figure:.digits$}"))
}

fn cpu_time(trials: &Trials) -> String {
    let [all, busiest, own] =
        [trials.server_us(), trials.busiest_us(), trials.client_us()].map(|it| marked(trials, it, 1));
    format!("{all}({busiest})+{own}")
}

/// The ratio, with `p50` or `p99` in front if it is one of latencies, and `RAM` if it is one of memory.
fn ratio(comparison: &Comparison) -> String {
    let by = match comparison.row.kind {
        Kind::Load(_) => "RAM",
        _ if comparison.row.rate.is_some() => "p99",
        _ if comparison.row.is_latency => "p50",
        _ => "",
    };
    comparison.ratio().map_or_else(|| "-".into(), |ratio| format!("{by} {ratio:.2}").trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::figures::tests::{absent, comparison, trials};
    use super::*;

    #[test]
    fn rows_about_costs_show_trine_as_a_multiple_of_the_peer() {
        let text = table(&[
            comparison("load-keys", trials(&[(100.0, 3.0, 0.0)]), trials(&[(300.0, 2.0, 0.0)])),
            comparison("idle", trials(&[(0.2, 1.0, 0.0)]), absent()),
        ]);
        for line in [
            "load-keys, bytes a key: Trine 300; etcd x3 200: 1.50 times",
            "load-keys, µs a key: Trine 30.0; etcd x3 10.0: 3.00 times",
            "idle, % of a core: Trine 1.50; etcd x3 -",
        ] {
            assert!(text.lines().any(|other| other == line), "{text}");
        }
    }

    #[test]
    fn each_pair_has_a_line_and_the_errors_are_below() {
        let ours = || trials(&[(300.0, 2.0, 0.0)]);
        let text = table(&[
            comparison("queue-32", ours(), trials(&[(100.0, 8.0, 0.0)])),
            comparison("queue-32", ours(), absent()),
            comparison("commit-1", ours(), trials(&[(100.0, 8.0, 0.02)])),
            comparison("commit-1", ours(), trials(&[(100.0, 8.0, 0.0)])),
        ]);
        let lines: Vec<_> = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[1], "queue-32 300 2.000 etcd x3 majority, flushed 100 8.000 3.00 10.0(4.0)+5.0 30.0(4.0)+5.0");
        assert_eq!(lines[2], "queue-32 300 2.000 etcd x3 majority, flushed - - - 10.0(4.0)+5.0 -(-)+-");
        assert_eq!(
            lines[3],
            "commit-1 300 2.000 etcd x3 majority, flushed !100 !8.000 - 10.0(4.0)+5.0 !30.0(!4.0)+!5.0"
        );
        assert_eq!(
            lines[4],
            "commit-1 300 2.000 etcd x3 majority, flushed 100 8.000 p50 4.00 10.0(4.0)+5.0 30.0(4.0)+5.0"
        );
        let below = &lines[5..];
        let has = |line: &str| below.iter().filter(|other| other.as_str() == line).count() == 1;
        assert!(has("commit-1, limit: 1 x sync + 2 x round trip = 1.600 ms; Trine takes 1.25 times as long"), "{text}");
        assert!(has("queue-32, etcd x3: not there: connection refused"), "{text}");
        assert!(has("commit-1, etcd x3: ! up to 2.00 % failed, too many to compare"), "{text}");
        assert!(has("commit-1, etcd x3: NoLeader: none"), "{text}");
        assert_eq!(below.iter().filter(|line| line.starts_with("queue-32: ")).count(), 1, "one note for a row: {text}");
    }
}
