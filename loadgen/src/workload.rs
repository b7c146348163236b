//! The interface between the generator and what it drives: connections, preparation, rounds by many workers, and
//! checks.
//!
//! The generator knows nothing of the systems. Each workload defines its own connection, so the same code drives
//! Trine's client, a plain HTTP connection and the client of any other system.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;
use trine_protocol::ErrorCode;

use crate::checks::Findings;
use crate::clock;
use crate::failure::Failure;
use crate::gauge::Gauge;
use crate::measurements::Measurements;

/// A kind of load.
pub(crate) trait Workload: Send + Sync + 'static {
    /// One TCP connection. Each worker on it has a clone, and their requests share it.
    type Connection: Clone + Send + Sync + 'static;

    /// Opens the `number`th connection of the run.
    fn connect(&self, number: usize) -> impl Future<Output = Result<Self::Connection, Failure>> + Send;
    /// Creates what the rounds need. One worker calls it once, before any round, and it is not measured.
    fn prepare(&self, _worker: &mut Worker<Self::Connection>) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Ok(()) }
    }
    /// Performs one round. Returns false if an operation failed, so that the worker pauses.
    fn round(&self, worker: &mut Worker<Self::Connection>) -> impl Future<Output = bool> + Send;
    /// Checks what the run did. One worker calls it once, after all rounds, and it is not measured.
    fn verify(&self, _worker: &mut Worker<Self::Connection>) -> impl Future<Output = Findings> + Send {
        async { Findings::default() }
    }
}

/// A task with one request in flight at a time.
#[derive(Debug)]
pub(crate) struct Worker<C> {
    /// Its number in the run, from 0.
    pub(crate) number: u64,
    /// Rounds that it has finished.
    pub(crate) rounds: u64,
    /// Its latencies and failures.
    pub(crate) measurements: Measurements,
    /// The connection that it sends on.
    pub(crate) connection: C,
    /// Its counts for the progress display.
    pub(crate) gauge: Arc<Gauge>,
    /// When the current round was due. The first operation of the round takes it and counts its latency from there.
    pub(crate) due: Option<Instant>,
    /// End of the warm-up: operations that were due earlier are not recorded.
    pub(crate) measure_from: Instant,
    /// Whether a node has said that it belongs to another cluster than the connection does.
    is_of_old_cluster: bool,
    random: Xoshiro256PlusPlus,
}

impl<C> Worker<C> {
    /// A worker whose random choices follow from the seed and its number alone.
    pub(crate) fn new(number: u64, connection: C, seed: u64) -> Self {
        // Seeding runs this through splitmix64, so neighbouring numbers give unrelated sequences.
        let random = Xoshiro256PlusPlus::seed_from_u64(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Self {
            number,
            rounds: 0,
            measurements: Measurements::default(),
            connection,
            gauge: Arc::default(),
            due: None,
            measure_from: clock::now(),
            is_of_old_cluster: false,
            random,
        }
    }

    /// Awaits an operation and counts it under `name`.
    pub(crate) async fn measured<T, E: Into<Failure>>(
        &mut self,
        name: &'static str,
        operation: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        self.measured_as(|_| name, operation).await
    }

    /// Awaits an operation and counts it under a name that depends on its result.
    pub(crate) async fn measured_as<T, E: Into<Failure>>(
        &mut self,
        name: impl Fn(&Result<T, Failure>) -> &'static str,
        operation: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        let started = self.due.take().unwrap_or_else(clock::now);
        let result = operation.await.map_err(Into::into);
        self.record(name(&result), started, result.as_ref().map(|_| ()));
        result
    }

    /// Counts an operation that began at `started` and has just ended.
    pub(crate) fn record(&mut self, name: &'static str, started: Instant, result: Result<(), &Failure>) {
        let took = started.elapsed();
        self.is_of_old_cluster |= result.is_err_and(|failure| failure.name == ErrorCode::WrongCluster.name());
        match result {
            Ok(()) => self.gauge.succeeded(took),
            Err(failure) => self.gauge.failed(failure.unknown),
        }
        if started >= self.measure_from {
            self.measurements.record(name, took, result);
        }
    }

    /// Reconnects if the cluster was recovered or restored, as an application does when it is restarted.
    pub(crate) async fn follow_cluster(&mut self, workload: &impl Workload<Connection = C>) {
        if self.is_of_old_cluster
            && let Ok(connection) = workload.connect(usize::try_from(self.number).unwrap_or(0)).await
        {
            self.connection = connection;
            self.is_of_old_cluster = false;
        }
    }

    /// A random number below `below`. Runs with the same seed draw the same sequence.
    pub(crate) fn chance(&mut self, below: u64) -> u64 {
        self.random.random_range(0..below.max(1))
    }

    /// A random duration between the two, uniformly distributed.
    pub(crate) fn between(&mut self, shortest: Duration, longest: Duration) -> Duration {
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let span = micros(longest.saturating_sub(shortest));
        shortest + Duration::from_micros(self.chance(span.saturating_add(1)))
    }

    /// The worker's random generator.
    pub(crate) fn random(&mut self) -> &mut Xoshiro256PlusPlus {
        &mut self.random
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choices_follow_from_seed_and_number() {
        let draw = |number, seed| {
            let mut worker = Worker::new(number, (), seed);
            (0..32).map(|_| worker.chance(1_000_000)).collect::<Vec<_>>()
        };
        assert_eq!(draw(3, 1), draw(3, 1));
        assert_ne!(draw(3, 1), draw(4, 1));
        assert_ne!(draw(3, 1), draw(3, 2));
    }

    #[test]
    fn warm_up_is_not_recorded() {
        let mut worker = Worker::new(0, (), 1);
        let begun = clock::now();
        worker.measure_from = begun + Duration::from_millis(1);
        worker.record("enqueue", begun, Ok(()));
        assert_eq!(worker.measurements.done(), 0);
        worker.record("enqueue", begun + Duration::from_millis(1), Ok(()));
        assert_eq!(worker.measurements.done(), 1);
    }
}
