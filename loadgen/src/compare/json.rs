//! The comparisons as one JSON array, for programs.

use serde::Serialize;

use super::figures::{Comparison, Sample, Trials};
use super::limit::Limit;

/// One object of the array.
#[derive(Serialize)]
struct Object<'a> {
    work: &'a str,
    ours: Option<f64>,
    ours_p50_ms: Option<f64>,
    ours_p99_ms: Option<f64>,
    peer: &'a str,
    peer_rate: Option<f64>,
    peer_p50_ms: Option<f64>,
    peer_p99_ms: Option<f64>,
    ratio: Option<f64>,
    ours_server_us: Option<f64>,
    ours_client_us: Option<f64>,
    peer_server_us: Option<f64>,
    peer_client_us: Option<f64>,
    ours_bytes: Option<f64>,
    peer_bytes: Option<f64>,
    ours_busiest_us: Option<f64>,
    peer_busiest_us: Option<f64>,
    sync_delay_ms: u16,
    limit_syncs: Option<u32>,
    limit_round_trips: Option<u32>,
    limit_ms: Option<f64>,
    limit_rate: Option<f64>,
    limit_ratio: Option<f64>,
    /// Too many of Trine's operations failed, so its figures mean nothing.
    ours_failed: bool,
    ours_spread: Spread,
    peer_spread: Spread,
}

/// For each figure, the largest distance of a run from the median, in percent of that median.
#[derive(Serialize)]
struct Spread {
    rate: Option<f64>,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    server_us: Option<f64>,
    busiest_us: Option<f64>,
    bytes: Option<f64>,
}

impl Spread {
    fn of(trials: &Trials) -> Self {
        let percent = |of: fn(&Sample) -> Option<f64>| rounded(trials.spread(of).map(|share| 100.0 * share), 1.0);
        Self {
            rate: percent(|sample| Some(sample.rate)),
            p50_ms: percent(|sample| sample.p50_ms),
            p99_ms: percent(|sample| sample.p99_ms),
            server_us: percent(|sample| sample.server_us),
            busiest_us: percent(|sample| sample.busiest_us),
            bytes: percent(|sample| sample.bytes),
        }
    }
}

/// Rounds a figure to a multiple of 1 / `unit`: further digits would differ between two runs anyway.
fn rounded(figure: Option<f64>, unit: f64) -> Option<f64> {
    figure.map(|figure| (figure * unit).round() / unit)
}

/// The array, with one object for each row and peer.
pub(super) fn json(comparisons: &[Comparison], sync_delay_ms: u16) -> String {
    let objects: Vec<_> = comparisons
        .iter()
        .map(|comparison| Object {
            work: comparison.row.name,
            ours: rounded(comparison.ours.rate(), 10.0),
            ours_p50_ms: rounded(comparison.ours.p50_ms(), 1000.0),
            ours_p99_ms: rounded(comparison.ours.p99_ms(), 1000.0),
            peer: comparison.peer,
            peer_rate: rounded(comparison.theirs.rate(), 10.0),
            peer_p50_ms: rounded(comparison.theirs.p50_ms(), 1000.0),
            peer_p99_ms: rounded(comparison.theirs.p99_ms(), 1000.0),
            ratio: rounded(comparison.ratio(), 1000.0),
            ours_server_us: rounded(comparison.ours.server_us(), 100.0),
            ours_client_us: rounded(comparison.ours.client_us(), 100.0),
            peer_server_us: rounded(comparison.theirs.server_us(), 100.0),
            peer_client_us: rounded(comparison.theirs.client_us(), 100.0),
            ours_bytes: rounded(comparison.ours.bytes(), 1.0),
            peer_bytes: rounded(comparison.theirs.bytes(), 1.0),
            ours_busiest_us: rounded(comparison.ours.busiest_us(), 100.0),
            peer_busiest_us: rounded(comparison.theirs.busiest_us(), 100.0),
            sync_delay_ms,
            limit_syncs: Limit::of(comparison.row).map(|limit| limit.syncs),
            limit_round_trips: Limit::of(comparison.row).map(|limit| limit.round_trips),
            limit_ms: rounded(comparison.limit_ms(), 1000.0),
            limit_rate: rounded(comparison.limit_rate(), 10.0),
            limit_ratio: rounded(comparison.limit_ratio(), 1000.0),
            ours_failed: comparison.ours.has_too_many_failures(),
            ours_spread: Spread::of(&comparison.ours),
            peer_spread: Spread::of(&comparison.theirs),
        })
        .collect();
    serde_json::to_string_pretty(&objects).expect("names and finite numbers have a JSON form")
}

#[cfg(test)]
mod tests {
    use super::super::figures::tests::{absent, comparison, trials};
    use super::*;

    #[test]
    fn each_pair_has_an_object_with_null_for_missing_figures() {
        let ours = || trials(&[(300.04, 2.0004, 0.0)]);
        let text = json(
            &[comparison("queue-32", ours(), trials(&[(100.0, 8.0, 0.0)])), comparison("commit-1", ours(), absent())],
            2,
        );
        let parsed: serde_json::Value = serde_json::from_str(&text).unwrap();
        let spread = |percent: Option<f64>| serde_json::json!({"rate": percent, "p50_ms": percent, "p99_ms": percent, "server_us": percent, "busiest_us": percent, "bytes": percent});
        let expected = serde_json::json!([
            {"work": "queue-32", "ours": 300.0, "ours_p50_ms": 2.0, "ours_p99_ms": 8.002, "peer": "etcd x3", "peer_rate": 100.0, "peer_p50_ms": 8.0, "peer_p99_ms": 32.0, "ratio": 3.0,
             "ours_server_us": 10.0, "ours_client_us": 5.0, "peer_server_us": 30.0, "peer_client_us": 5.0, "ours_bytes": 200.0, "peer_bytes": 800.0, "ours_busiest_us": 4.0, "peer_busiest_us": 4.0,
             "sync_delay_ms": 2, "limit_syncs": 3, "limit_round_trips": 6, "limit_ms": 1.6, "limit_rate": 20000.0, "limit_ratio": 66.658, "ours_failed": false,
             "ours_spread": spread(Some(0.0)), "peer_spread": spread(Some(0.0))},
            {"work": "commit-1", "ours": 300.0, "ours_p50_ms": 2.0, "ours_p99_ms": 8.002, "peer": "etcd x3", "peer_rate": null, "peer_p50_ms": null, "peer_p99_ms": null, "ratio": null,
             "ours_server_us": 10.0, "ours_client_us": 5.0, "peer_server_us": null, "peer_client_us": null, "ours_bytes": 200.0, "peer_bytes": null, "ours_busiest_us": 4.0, "peer_busiest_us": null,
             "sync_delay_ms": 2, "limit_syncs": 1, "limit_round_trips": 2, "limit_ms": 1.6, "limit_rate": null, "limit_ratio": 1.25, "ours_failed": false,
             "ours_spread": spread(Some(0.0)), "peer_spread": spread(None)},
        ]);
        assert_eq!(parsed, expected);
    }

    #[test]
    fn the_spread_is_that_of_the_run_furthest_from_the_median() {
        let spread = Spread::of(&trials(&[(300.0, 1.0, 0.0), (180.0, 2.2, 0.0), (200.0, 2.0, 0.0)]));
        assert_eq!((spread.rate, spread.p50_ms, spread.busiest_us), (Some(50.0), Some(50.0), Some(0.0)));
    }
}
