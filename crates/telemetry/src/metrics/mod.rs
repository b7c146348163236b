//! Defines every metric in one table, and renders them for Prometheus.
//!
//! The tests compare the dashboards, the alert rules and the documentation with [`TABLE`], which has the name, kind,
//! unit, labels, buckets and a description of each metric. Names begin with `trine_` and end with their unit; counters
//! end with `_total`. Hot paths count with handles that are made once ([`node()`], [`storage`], [`GroupMetrics`]), so
//! that counting is one atomic addition without a lookup. The core modules know nothing of metrics: they keep plain
//! numbers, which the server reads about once a second and reports here.
//!
//! # Invariants
//! - Only metrics in [`TABLE`] can be made: handles come from [`counter`], [`gauge`] and [`histogram`], which assert
//!   that the table has the name with this kind and these labels.
//! - Labels have few values, all known when the node starts, except for a bounded number of identities and of
//!   queues ([`render_queues`]). The name of a lock or key is never a label.
//! - There are no metrics for features that Trine does not have: a line that is always zero would suggest that all is
//!   well.
//!
//! # Caveats
//! - A process has one recorder. If several nodes run in one process, as in some tests, their metrics add up.
//! - The gauges and counters of a group are updated about once a second, not with every change.
//! - Each replica of a group counts the entries that it has *applied*, so a sum over the nodes counts them three times:
//!   use the maximum. After a restart, a node applies and counts the tail of its log again.
//! - Some things cannot be measured: the disk space of one queue (all groups share one log), and backups.
//! - The margin of a lease is measured when the lease is renewed, not at each hit, which would cost more than the hit
//!   itself. At every hit the margin is at least that of the next renewal.
//! - Snoops between a home and the cache on the same node need no message and are not counted.

/// Defines a struct with a handle for each line `FIELD: KIND NAME [LABELS]`, and with the further fields after `and`.
macro_rules! handles {
    (
        $(#[$meta:meta])* $name:ident { $($field:ident: $kind:ident $metric:literal $([$($label:literal),*])?,)* }
        $(and { $($(#[$doc:meta])* $visibility:vis $other:ident: $type:ty = $value:expr,)* })?
    ) => {
        $(#[$meta])*
        #[derive(Debug)]
        pub struct $name {
            $(#[doc = concat!("`", $metric, "`, which the table describes.")] pub $field: handles!(@type $kind),)*
            $($($(#[$doc])* $visibility $other: $type,)*)?
        }

        impl $name {
            /// The labels of each handle begin with these values.
            fn labelled(common: &[&str]) -> Self {
                Self { $($field: $kind($metric, &[common, &[$($($label),*)?]].concat()),)* $($($other: $value,)*)? }
            }
        }
    };
    (@type counter) => { Counter };
    (@type gauge) => { Gauge };
    (@type histogram) => { Histogram };
}

mod group;
mod node;
mod queues;
mod table;

use std::sync::OnceLock;

use metrics::{Counter, Gauge, Histogram, Label};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

pub use group::{BusKind, GroupMetrics, MirroredTotal, bus_sent, peer_round_trip, raft_peer_lag};
pub use node::{
    Direction, NodeMetrics, ProcessMetrics, Refused, StorageMetrics, node, peer_clock_ahead, peer_connected, process,
    storage,
};
pub use queues::render_queues;
pub use queues::{render_losses, render_topics};
pub use table::REQUEST as REQUEST_SECONDS;
pub use table::{Metric, MetricKind, TABLE};

static HANDLE: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

/// Installs the recorder, once per process; further calls do nothing.
pub fn install() {
    HANDLE.get_or_init(|| {
        let mut builder = PrometheusBuilder::new();
        for metric in TABLE.iter().filter(|metric| metric.kind == MetricKind::Histogram) {
            let matcher = Matcher::Full(metric.name.to_owned());
            builder = builder.set_buckets_for_metric(matcher, metric.buckets).expect("the buckets are not empty");
        }
        let recorder = builder.build_recorder();
        let handle = recorder.handle();
        // A program that embeds this library may have its own recorder. Then that one gets the metrics, and this one
        // renders nothing.
        metrics::set_global_recorder(recorder).ok()?;
        describe();
        Some(handle)
    });
}

fn describe() {
    for metric in TABLE {
        match metric.kind {
            MetricKind::Counter => metrics::describe_counter!(metric.name, metric.help),
            MetricKind::Gauge => metrics::describe_gauge!(metric.name, metric.help),
            MetricKind::Histogram => metrics::describe_histogram!(metric.name, metric.help),
        }
    }
}

/// All metrics in the Prometheus text format.
pub fn render() -> String {
    install();
    HANDLE.get().and_then(Option::as_ref).map(PrometheusHandle::render).unwrap_or_default()
}

/// Aggregates the samples of the histograms. Call it every few seconds: otherwise the samples accumulate until the next
/// scrape.
pub fn upkeep() {
    if let Some(Some(handle)) = HANDLE.get() {
        handle.run_upkeep();
    }
}

fn labels(name: &'static str, kind: MetricKind, values: &[&str]) -> Vec<Label> {
    install();
    let metric = TABLE.iter().find(|metric| metric.name == name);
    let metric = metric.unwrap_or_else(|| panic!("{name} is not in the table of metrics"));
    assert_eq!(metric.kind, kind, "kind of {name}");
    assert_eq!(metric.labels.len(), values.len(), "labels of {name}");
    metric.labels.iter().zip(values).map(|(label, value)| Label::new(*label, (*value).to_owned())).collect()
}

/// Returns a counter of the table, with the values of its labels in order.
///
/// # Panics
/// If the table has no such counter.
pub fn counter(name: &'static str, values: &[&str]) -> Counter {
    metrics::counter!(name, labels(name, MetricKind::Counter, values))
}

/// Returns a gauge of the table, with the values of its labels in order.
///
/// # Panics
/// If the table has no such gauge.
pub fn gauge(name: &'static str, values: &[&str]) -> Gauge {
    metrics::gauge!(name, labels(name, MetricKind::Gauge, values))
}

/// Returns a histogram of the table, with the values of its labels in order.
///
/// # Panics
/// If the table has no such histogram.
pub fn histogram(name: &'static str, values: &[&str]) -> Histogram {
    metrics::histogram!(name, labels(name, MetricKind::Histogram, values))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use trine_protocol::{Command, Error};

    use super::*;

    #[test]
    fn names_are_unique_and_carry_their_kind() {
        for (at, metric) in TABLE.iter().enumerate() {
            assert!(metric.name.starts_with("trine_"), "{}", metric.name);
            assert_eq!(metric.name.ends_with("_total"), metric.kind == MetricKind::Counter, "{}", metric.name);
            assert!(metric.help.ends_with('.'), "{}", metric.name);
            assert!(TABLE[..at].iter().all(|other| other.name != metric.name), "{} stands twice", metric.name);
        }
    }

    #[test]
    fn an_answer_is_counted_by_command_and_outcome() {
        let line = |text: &str, start: &str| -> u64 {
            let line = text.lines().find_map(|line| line.strip_prefix(start));
            line.and_then(|value| value.trim().parse().ok()).unwrap_or_else(|| panic!("no {start} in\n{text}"))
        };
        let unknown = "trine_requests_total{command=\"Renew\",outcome=\"unknown\"}";
        let ok = "trine_requests_total{command=\"Renew\",outcome=\"ok\"}";
        node();
        let before = render();
        let late = Err::<(), _>(Error::new(trine_protocol::ErrorCode::DeadlineExceeded, "late"));
        node().answered(Command::Renew, &late, Duration::from_millis(3));
        let after = render();
        assert_eq!(line(&after, unknown), line(&before, unknown) + 1);
        assert_eq!(line(&after, ok), line(&before, ok));
        assert!(after.contains("trine_request_seconds_bucket{command=\"Renew\",le=\"0.005\"}"), "{after}");
    }
}
