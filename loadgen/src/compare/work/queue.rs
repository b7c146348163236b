//! Messages through a queue: in batches by the same client, from some connections to others, or published only.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};

use crate::checks::Findings;
use crate::failure::Failure;
use crate::workload::{Worker, Workload};

use super::super::systems::Queues;
use super::{Work, removed, value};

/// Pause of a consumer that found no message, if the system does not wait for one.
const EMPTY_PAUSE: Duration = Duration::from_millis(1);
/// Most messages that a consumer of the pipeline takes at once: half of what the publishers have in flight, so two of
/// the eight consumers can keep up with them.
const TAKE_MAX: usize = 64;
/// Most messages of the pipeline that are published and not yet taken. Publishers wait at this limit, because a queue
/// that only grew would show the rate of the publishers and not that of acknowledged messages.
const BACKLOG_MAX: usize = 1024;

/// Each client publishes a batch, takes as many, and acknowledges them.
pub(crate) struct BatchCycles {
    pub(crate) queue: String,
    pub(crate) batch: usize,
}

impl<S: Queues> Work<S, BatchCycles> {
    async fn cycle(&self, connection: &S::Connection, worker: u64, round: u64) -> Result<(), Failure> {
        let batch = self.kind.batch as u64;
        let bodies = (0..batch).map(|number| value(worker, round * batch + number)).collect();
        self.system.publish_all(connection, &self.kind.queue, bodies).await?;
        let mut missing = self.kind.batch;
        while missing > 0 {
            // Never more than are missing: another consumer would wait for the surplus.
            let deliveries = self.system.take(connection, &self.kind.queue, missing).await?;
            if deliveries.is_empty() {
                tokio::time::sleep(EMPTY_PAUSE).await;
            }
            missing = missing.saturating_sub(deliveries.len());
            self.system.acknowledge(connection, &self.kind.queue, deliveries).await?;
        }
        Ok(())
    }
}

impl<S: Queues> Workload for Work<S, BatchCycles> {
    type Connection = S::Connection;

    async fn connect(&self, number: usize) -> Result<S::Connection, Failure> {
        self.system.connect(number).await
    }

    async fn prepare(&self, worker: &mut Worker<S::Connection>) -> Result<(), Failure> {
        self.system.create(&worker.connection, &self.kind.queue).await
    }

    async fn round(&self, worker: &mut Worker<S::Connection>) -> bool {
        let connection = worker.connection.clone();
        let cycle = self.cycle(&connection, worker.number, worker.rounds);
        self.meter.measure_from(worker.due, worker.number, self.kind.batch as u64, cycle).await
    }

    async fn verify(&self, worker: &mut Worker<S::Connection>) -> Findings {
        removed(self.system.remove(&worker.connection, &self.kind.queue).await)
    }
}

/// A connection of the pipeline.
#[derive(Clone)]
pub(crate) enum End<C> {
    /// Its workers publish.
    Publish(C),
    /// Its workers take and acknowledge, one at a time: a consumer has one call in flight.
    Take(C, Arc<Mutex<()>>),
}

/// Half of the connections publish, the others take and acknowledge. The rate is that of acknowledged messages, the
/// latency that of a publish.
pub(crate) struct Pipeline {
    queue: String,
    publishers: usize,
    room: Semaphore,
}

impl Pipeline {
    pub(crate) fn new(queue: String, clients: usize) -> Self {
        Self { queue, publishers: clients / 2, room: Semaphore::new(BACKLOG_MAX) }
    }
}

impl<S: Queues> Work<S, Pipeline> {
    async fn publish(&self, worker: &Worker<End<S::Connection>>, connection: &S::Connection) -> bool {
        let Ok(Ok(room)) = tokio::time::timeout(self.meter.left(), self.kind.room.acquire()).await else { return true };
        let body = value(worker.number, worker.rounds);
        let published =
            self.meter.measure(worker.number, 0, self.system.publish(connection, &self.kind.queue, body)).await;
        if published {
            // The consumer that takes the message returns the permit.
            room.forget();
        }
        published
    }

    async fn take(&self, connection: &S::Connection, turn: &Mutex<()>) -> bool {
        let _turn = turn.lock().await;
        let left = self.meter.left();
        if left.is_zero() {
            return true;
        }
        match tokio::time::timeout(left, self.take_some(connection)).await {
            Ok(Ok(0)) => tokio::time::sleep(EMPTY_PAUSE).await,
            Ok(Ok(taken)) => self.meter.count(taken as u64),
            Ok(Err(failure)) => {
                self.meter.fail(&failure, left);
                return false;
            }
            // The measured seconds are over. The meter counts it as a failure only if no message came for long.
            Err(_) => {
                let text = "no message came until the end of the run".into();
                self.meter.fail(&Failure { name: "NothingTaken", unknown: false, text }, left);
            }
        }
        true
    }

    async fn take_some(&self, connection: &S::Connection) -> Result<usize, Failure> {
        let deliveries = self.system.take(connection, &self.kind.queue, TAKE_MAX).await?;
        let taken = deliveries.len();
        self.kind.room.add_permits(taken);
        self.system.acknowledge(connection, &self.kind.queue, deliveries).await?;
        Ok(taken)
    }
}

impl<S: Queues> Workload for Work<S, Pipeline> {
    type Connection = End<S::Connection>;

    async fn connect(&self, number: usize) -> Result<End<S::Connection>, Failure> {
        let connection = self.system.connect(number).await?;
        Ok(if number < self.kind.publishers { End::Publish(connection) } else { End::Take(connection, Arc::default()) })
    }

    async fn prepare(&self, worker: &mut Worker<End<S::Connection>>) -> Result<(), Failure> {
        let (End::Publish(connection) | End::Take(connection, _)) = &worker.connection;
        self.system.create(connection, &self.kind.queue).await
    }

    async fn round(&self, worker: &mut Worker<End<S::Connection>>) -> bool {
        match worker.connection.clone() {
            End::Publish(connection) => self.publish(worker, &connection).await,
            End::Take(connection, turn) => self.take(&connection, &turn).await,
        }
    }

    async fn verify(&self, worker: &mut Worker<End<S::Connection>>) -> Findings {
        let (End::Publish(connection) | End::Take(connection, _)) = &worker.connection;
        removed(self.system.remove(connection, &self.kind.queue).await)
    }
}

/// Publishes only. Each publish is one durable command.
pub(crate) struct Commits {
    pub(crate) queue: String,
}

impl<S: Queues> Workload for Work<S, Commits> {
    type Connection = S::Connection;

    async fn connect(&self, number: usize) -> Result<S::Connection, Failure> {
        self.system.connect(number).await
    }

    async fn prepare(&self, worker: &mut Worker<S::Connection>) -> Result<(), Failure> {
        self.system.create(&worker.connection, &self.kind.queue).await
    }

    async fn round(&self, worker: &mut Worker<S::Connection>) -> bool {
        let connection = worker.connection.clone();
        let body = value(worker.number, worker.rounds);
        self.meter.measure(worker.number, 1, self.system.publish(&connection, &self.kind.queue, body)).await
    }

    async fn verify(&self, worker: &mut Worker<S::Connection>) -> Findings {
        removed(self.system.remove(&worker.connection, &self.kind.queue).await)
    }
}
