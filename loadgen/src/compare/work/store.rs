//! Reads of cached keys, writes of keys that only one client uses, and writes of keys that others have copies of.

use std::sync::Arc;

use crate::checks::Findings;
use crate::failure::Failure;
use crate::workload::{Worker, Workload};

use super::super::meter::in_time;
use super::super::systems::Store;
use super::{Work, removed, value};

/// Keys that are read: enough that no single one decides the figures, and few enough that every node has all of them in
/// its cache.
const HIT_KEYS: u64 = 64;

/// Reads that must be hits.
pub(crate) struct Hits {
    keys: Vec<String>,
}

impl Hits {
    pub(crate) fn new(run: u64) -> Self {
        Self { keys: (0..HIT_KEYS).map(|index| key(run, index)).collect() }
    }
}

fn key(run: u64, index: u64) -> String {
    format!("compare:{run:x}:{index}")
}

impl<S: Store, K> Work<S, K> {
    async fn remove_all(&self, connection: &S::Connection, keys: &[String]) -> Findings {
        let mut findings = Findings::default();
        for key in keys {
            findings.merge(removed(self.system.remove(connection, key).await));
        }
        findings
    }
    async fn hit(&self, connection: &S::Connection, key: &str) -> Result<(), Failure> {
        if self.system.read(connection, key).await? {
            return Ok(());
        }
        Err(Failure { name: "Miss", unknown: false, text: "the read was no hit, and this row is about hits".into() })
    }
}

impl<S: Store> Workload for Work<S, Hits> {
    type Connection = S::Connection;

    async fn connect(&self, number: usize) -> Result<S::Connection, Failure> {
        let connection = self.system.connect(number).await?;
        // A client gets its own copies only by reading. An error shows again in the reads that are measured.
        for key in &self.kind.keys {
            drop(self.system.read(&connection, key).await);
        }
        Ok(connection)
    }

    async fn prepare(&self, worker: &mut Worker<S::Connection>) -> Result<(), Failure> {
        for (key, index) in self.kind.keys.iter().zip(0..) {
            self.system.write(&worker.connection, key, value(0, index)).await?;
            self.system.warm(&worker.connection, key).await?;
        }
        Ok(())
    }

    async fn round(&self, worker: &mut Worker<S::Connection>) -> bool {
        let key = &self.kind.keys[usize::try_from(worker.chance(HIT_KEYS)).unwrap_or(0)];
        // Pinned here, or each layer of the meter would copy the future.
        let hit = std::pin::pin!(self.hit(&worker.connection, key));
        let is_hit = self.meter.measure(worker.number, 1, hit).await;
        // A hit in this process's own memory never waits, so without this the worker would never yield to the others.
        tokio::task::consume_budget().await;
        is_hit
    }

    async fn verify(&self, worker: &mut Worker<S::Connection>) -> Findings {
        self.remove_all(&worker.connection, &self.kind.keys).await
    }
}

/// Writes by clients that have a key each.
pub(crate) struct OwnWrites {
    pub(crate) run: u64,
    pub(crate) clients: usize,
}

impl<S: Store> Workload for Work<S, OwnWrites> {
    type Connection = S::Connection;

    async fn connect(&self, number: usize) -> Result<S::Connection, Failure> {
        self.system.connect(number).await
    }

    async fn round(&self, worker: &mut Worker<S::Connection>) -> bool {
        let key = key(self.kind.run, worker.number);
        let value = value(worker.number, worker.rounds);
        let connection = worker.connection.clone();
        self.meter.measure(worker.number, 1, self.system.write(&connection, &key, value)).await
    }

    async fn verify(&self, worker: &mut Worker<S::Connection>) -> Findings {
        let keys: Vec<String> = (0..self.kind.clients as u64).map(|client| key(self.kind.run, client)).collect();
        self.remove_all(&worker.connection, &keys).await
    }
}

/// Writes of one key that other clients read before each write.
pub(crate) struct SharedWrites {
    pub(crate) key: String,
    /// The readers' nodes, counted from the writer's: 0 is the same node.
    pub(crate) readers: &'static [usize],
}

impl<S: Store> Work<S, SharedWrites> {
    async fn share(&self, others: &[S::Connection]) -> Result<(), Failure> {
        for other in others {
            self.system.read(other, &self.kind.key).await?;
        }
        Ok(())
    }
}

impl<S: Store> Workload for Work<S, SharedWrites> {
    type Connection = Arc<Vec<S::Connection>>;

    async fn connect(&self, number: usize) -> Result<Self::Connection, Failure> {
        let mut connections = vec![self.system.connect(number).await?];
        for reader in self.kind.readers {
            connections.push(self.system.connect(number + reader).await?);
        }
        Ok(Arc::new(connections))
    }

    async fn prepare(&self, worker: &mut Worker<Self::Connection>) -> Result<(), Failure> {
        self.system.write(&worker.connection[0], &self.kind.key, value(0, 0)).await
    }

    async fn round(&self, worker: &mut Worker<Self::Connection>) -> bool {
        let connections = Arc::clone(&worker.connection);
        let left = self.meter.left();
        if let Err(failure) = in_time(self.share(&connections[1..])).await {
            self.meter.fail(&failure, left);
            return false;
        }
        let value = value(worker.number, worker.rounds);
        self.meter.measure(worker.number, 1, self.system.write(&connections[0], &self.kind.key, value)).await
    }

    async fn verify(&self, worker: &mut Worker<Self::Connection>) -> Findings {
        removed(self.system.remove(&worker.connection[0], &self.kind.key).await)
    }
}
