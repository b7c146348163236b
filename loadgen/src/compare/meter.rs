//! Counts the units and failures of one run of a row within the measured seconds.
//!
//! ```text
//!   first round            measured from here            until here
//!   |------- warm-up -------|---------- seconds ----------|--- stragglers, not counted ---|
//! ```
//! The generator waits for every operation that has begun, and a queue's last consumer may wait for a message that
//! another one has. A rate over the whole time would depend on these stragglers, so rate and latencies cover the
//! measured seconds alone.
//!
//! The workers' own measurements are not used: 3,200 histograms would fit no CPU cache, and filling them would be
//! part of what is measured. A few shared ones replace them, each behind a lock that workers hardly ever wait for.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use crate::clock;
use crate::failure::Failure;
use crate::measurements::{Measurements, per_second};
use crate::plan::{Arrivals, Pace, Plan};

use super::figures::Sample;
use super::processes::Processes;
use super::rows::Row;

/// Time for clients to create consumers, find leaders and load scripts.
const WARM_UP: Duration = Duration::from_millis(500);
/// Time limit of an operation on every system: twice the default deadline of Trine's client.
const OPERATION_TIME_MAX: Duration = Duration::from_secs(10);
/// The name of all measured operations.
const MEASURED: &str = "measured";
/// Measurements that the workers share: a few more than a common machine has cores.
const SHARDS: usize = 8;
/// Seed of the workers' random choices, the same on every system.
const SEED: u64 = 1;
/// An operation that began at least this long before the end, and failed after it, failed because of the system and not
/// because the other workers had stopped.
const STALLED: Duration = Duration::from_secs(1);
/// Messages of failures that are kept, one of each kind.
const MESSAGES_MAX: usize = 8;

/// The counts of one run.
#[derive(Debug)]
pub(super) struct Meter {
    seconds: Duration,
    started: OnceLock<Instant>,
    has_started: Notify,
    servers: Option<Processes>,
    /// CPU time of each node and of the generator in the measured seconds.
    used: OnceLock<(Option<Vec<Duration>>, Duration)>,
    units: AtomicU64,
    untimed: AtomicU64,
    failed: AtomicU64,
    measurements: [Mutex<Measurements>; SHARDS],
    messages: Mutex<BTreeMap<&'static str, String>>,
}

impl Meter {
    pub(super) fn new(seconds: Duration) -> Self {
        Self {
            seconds,
            started: OnceLock::new(),
            has_started: Notify::new(),
            servers: None,
            used: OnceLock::new(),
            units: AtomicU64::new(0),
            untimed: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            measurements: Default::default(),
            messages: Mutex::default(),
        }
    }

    /// The same meter, which reads the CPU time of the servers at these addresses.
    pub(super) fn of_servers(self, addresses: &[String]) -> Self {
        Self { servers: Processes::serving(addresses), ..self }
    }

    /// Reads the CPU times at the start and at the end of the measured seconds.
    pub(super) async fn watch_cpu_time(&self) {
        let servers = || self.servers.as_ref().and_then(Processes::cpu_times);
        self.has_started.notified().await;
        tokio::time::sleep(self.left().saturating_sub(self.seconds)).await;
        let (servers_before, own_before) = (servers(), clock::cpu_time());
        tokio::time::sleep(self.left()).await;
        let of_servers = servers().zip(servers_before).map(|(after, before)| {
            Vec::from_iter(after.iter().zip(before).map(|(after, before)| after.saturating_sub(before)))
        });
        self.used.get_or_init(|| (of_servers, clock::cpu_time().saturating_sub(own_before)));
    }

    /// The generator's plan for a row.
    pub(super) fn plan(&self, row: &Row) -> Plan {
        Plan {
            clients: row.clients,
            in_flight: row.in_flight,
            pace: row.rate.map_or(Pace::Closed, |rate| Pace::Open { rate: rate.into(), arrivals: Arrivals::Constant }),
            warm_up: WARM_UP,
            duration: self.seconds,
            seed: SEED,
            // The workloads use the verification step to remove what the run made.
            verify: true,
            quiet: true,
        }
    }

    /// Starts the warm-up at the instant when the generator started. With a later start of its own, the meter would go
    /// on measuring after the generator has stopped.
    pub(super) fn begin(&self, started: Instant) {
        self.started.get_or_init(|| started);
        self.has_started.notify_one();
    }

    /// Time until the end of the measured seconds.
    pub(super) fn left(&self) -> Duration {
        self.left_at(clock::now())
    }

    fn left_at(&self, now: Instant) -> Duration {
        (WARM_UP + self.seconds).saturating_sub(now - *self.started.get().unwrap_or(&now))
    }

    /// Whether the measured seconds are over.
    pub(super) fn is_over(&self) -> bool {
        self.left().is_zero()
    }

    /// Awaits an operation of a worker and counts its latency and its `units`. False if it failed.
    pub(super) async fn measure(
        &self,
        worker: u64,
        units: u64,
        operation: impl Future<Output = Result<(), Failure>>,
    ) -> bool {
        self.measure_from(None, worker, units, operation).await
    }

    /// The same, but the latency counts from when the operation was due, if it has such a time.
    pub(super) async fn measure_from(
        &self,
        due: Option<Instant>,
        worker: u64,
        units: u64,
        operation: impl Future<Output = Result<(), Failure>>,
    ) -> bool {
        let started = due.unwrap_or_else(clock::now);
        let left = self.left_at(started);
        let result = in_time(operation).await;
        let ended = clock::now();
        match &result {
            // An operation with a due time counts by that time. If it counted by its end, a stall across the end of the
            // measured seconds would take the slowest operations out of the percentiles.
            Ok(()) if self.is_measured(due.unwrap_or(ended)) => {
                self.units.fetch_add(units, Ordering::Relaxed);
                let shard = &self.measurements[usize::try_from(worker).unwrap_or(0) % SHARDS];
                shard.lock().expect("nobody panics with it held").record(MEASURED, ended - started, Ok(()));
            }
            Ok(()) => {}
            Err(failure) => self.fail(failure, left),
        }
        result.is_ok()
    }

    /// Counts units of an operation whose time is not measured.
    pub(super) fn count(&self, units: u64) {
        if self.is_measured(clock::now()) {
            self.units.fetch_add(units, Ordering::Relaxed);
            self.untimed.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts the failure of an operation that began with `left` until the end, and keeps its message. A failure after
    /// the end counts if the operation was stuck. Otherwise a system that stops answering would only look slow.
    pub(super) fn fail(&self, failure: &Failure, left: Duration) {
        let was_stuck = self.is_over() && left >= STALLED;
        if !self.is_measured(clock::now()) && !was_stuck {
            return;
        }
        self.failed.fetch_add(1, Ordering::Relaxed);
        let mut messages = self.messages.lock().expect("nobody panics with it held");
        if messages.len() < MESSAGES_MAX {
            messages.entry(failure.name).or_insert_with(|| failure.to_string());
        }
    }

    fn is_measured(&self, now: Instant) -> bool {
        let left = self.left_at(now);
        !left.is_zero() && left <= self.seconds
    }

    /// The figures of the run. Takes the latencies out of the meter.
    ///
    /// # Errors
    /// If no operation has ended in the measured seconds, or failed.
    #[expect(clippy::cast_precision_loss, reason = "a share is shown to a few digits")]
    pub(super) fn sample(&self) -> Result<Sample, Failure> {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let mut measurements = Measurements::default();
        for shard in &self.measurements {
            measurements.merge(std::mem::take(&mut *shard.lock().expect("nobody panics with it held")));
        }
        let latency_ms = |quantile| {
            measurements.operations().next().map(|(_, operation)| operation.latency_us(quantile) as f64 / 1000.0)
        };
        let done = measurements.done() + load(&self.untimed);
        let failed = load(&self.failed);
        let units = load(&self.units);
        let per_unit_us = |used: Duration| (units > 0).then(|| used.as_secs_f64() * 1e6 / units as f64);
        if units + failed == 0 {
            let text = format!("no work has ended in the {:?} after the warm-up: raise --seconds", self.seconds);
            return Err(Failure { name: "NothingMeasured", unknown: false, text });
        }
        let nodes = self.used.get().and_then(|(nodes, _)| nodes.as_ref());
        Ok(Sample {
            rate: per_second(units, self.seconds),
            server_us: nodes.and_then(|nodes| per_unit_us(nodes.iter().sum())),
            busiest_us: nodes.and_then(|nodes| per_unit_us(*nodes.iter().max()?)),
            client_us: self.used.get().and_then(|(_, own)| per_unit_us(*own)),
            bytes: None,
            limit_ms: None,
            p50_ms: latency_ms(0.5),
            p99_ms: latency_ms(0.99),
            failed_share: failed as f64 / (done + failed).max(1) as f64,
            errors: self.messages.lock().expect("nobody panics with it held").values().cloned().collect(),
        })
    }
}

/// Awaits an operation for at most [`OPERATION_TIME_MAX`].
pub(super) async fn in_time<T>(operation: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::time::timeout(OPERATION_TIME_MAX, operation).await.unwrap_or_else(|_| {
        Err(Failure { name: "NoAnswer", unknown: true, text: format!("no answer within {OPERATION_TIME_MAX:?}") })
    })
}

// These depend on timing, so they run only where comparisons do.
#[cfg(all(test, feature = "peers"))]
mod tests {
    use super::*;

    const SECONDS: Duration = Duration::from_millis(600);

    fn begun() -> Meter {
        let meter = Meter::new(SECONDS);
        meter.begin(clock::now());
        meter
    }

    async fn failing(after: Duration) -> Result<(), Failure> {
        tokio::time::sleep(after).await;
        Err(Failure { name: "NoLeader", unknown: false, text: "none".into() })
    }

    #[tokio::test]
    async fn warm_up_counts_nothing() {
        let meter = begun();
        assert!(meter.measure(0, 5, async { Ok(()) }).await);
        assert!(!meter.measure(0, 5, failing(Duration::ZERO)).await);
        meter.count(5);
        assert_eq!(meter.sample().unwrap_err().name, "NothingMeasured");
    }

    #[tokio::test]
    async fn units_and_latencies_cover_the_measured_seconds() {
        let meter = begun();
        tokio::time::sleep(WARM_UP.min(meter.left())).await;
        for worker in 0..3 {
            let operation = async {
                tokio::time::sleep(Duration::from_millis(20)).await;
                Ok(())
            };
            assert!(meter.measure(worker, 100, operation).await);
        }
        assert!(!meter.measure(3, 100, failing(Duration::ZERO)).await);
        let sample = meter.sample().unwrap();
        assert!((sample.rate - 300.0 / 0.6).abs() < 0.1, "{sample:?}");
        assert!(sample.p50_ms.is_some_and(|p50_ms| (20.0..200.0).contains(&p50_ms)), "{sample:?}");
        assert!((sample.failed_share - 0.25).abs() < 1e-9, "{sample:?}");
        assert_eq!(sample.errors, ["NoLeader: none"]);
    }

    #[tokio::test]
    async fn an_operation_that_is_stuck_beyond_the_end_has_failed() {
        let meter = begun();
        assert!(!meter.measure(0, 1, failing(WARM_UP + SECONDS + Duration::from_millis(50))).await);
        assert!(meter.is_over());
        assert_eq!(
            (meter.sample().unwrap().failed_share, meter.sample().unwrap().errors),
            (1.0, vec!["NoLeader: none".into()])
        );
        // An operation that began after the end says nothing about the system.
        let late = begun();
        tokio::time::sleep(late.left()).await;
        assert!(!late.measure(0, 1, failing(Duration::ZERO)).await);
        assert!(late.sample().is_err());
    }
}
