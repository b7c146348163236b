//! Reads of cached keys, writes of keys that only one client uses, and writes of keys that others have copies of.

use std::sync::Arc;

use crate::checks::Findings;
use crate::failure::Failure;
use crate::workload::{Worker, Workload};

use super::super::meter::{Meter, in_time};
use super::super::systems::Store;
use super::{Metered, removed, value};

/// Keys that are read: enough that no single one decides the figures, and few enough that every node has all of them in
/// its cache.
const HIT_KEYS: u64 = 64;

/// Reads that must be hits.
pub(in super::super) struct HitWork<S> {
    system: S,
    meter: Meter,
    keys: Vec<String>,
}

impl<S> HitWork<S> {
    pub(in super::super) fn new(system: S, meter: Meter, run: u64) -> Self {
        let keys = (0..HIT_KEYS).map(|index| format!("compare:{run:x}:{index}")).collect();
        Self { system, meter, keys }
    }
}

impl<S: Store> HitWork<S> {
    async fn hit(&self, connection: &S::Connection, key: &str) -> Result<(), Failure> {
        if self.system.read(connection, key).await? {
            return Ok(());
        }
        Err(Failure { name: "Miss", unknown: false, text: "the read was no hit, and this row is about hits".into() })
    }
}

impl<S> Metered for HitWork<S> {
    fn meter(&self) -> &Meter {
        &self.meter
    }
}

impl<S: Store> Workload for HitWork<S> {
    type Connection = S::Connection;

    async fn connect(&self, number: usize) -> Result<S::Connection, Failure> {
        self.system.connect(number).await
    }

    async fn prepare(&self, worker: &mut Worker<S::Connection>) -> Result<(), Failure> {
        for (key, index) in self.keys.iter().zip(0..) {
            self.system.write(&worker.connection, key, value(0, index)).await?;
            self.system.warm(&worker.connection, key).await?;
        }
        Ok(())
    }

    async fn round(&self, worker: &mut Worker<S::Connection>) -> bool {
        if worker.rounds == 0 {
            // A client gets its own copies only by reading. An error shows again in the reads that are measured.
            for key in &self.keys {
                drop(self.system.read(&worker.connection, key).await);
            }
        }
        let key = &self.keys[usize::try_from(worker.chance(HIT_KEYS)).unwrap_or(0)];
        // Pinned here, or each layer of the meter would copy the future.
        let hit = std::pin::pin!(self.hit(&worker.connection, key));
        let is_hit = self.meter.measure(worker.number, 1, hit).await;
        // A hit in this process's own memory never waits, so without this the worker would never yield to the others.
        tokio::task::consume_budget().await;
        is_hit
    }

    async fn verify(&self, worker: &mut Worker<S::Connection>) -> Findings {
        let mut findings = Findings::default();
        for key in &self.keys {
            findings.merge(removed(self.system.remove(&worker.connection, key).await));
        }
        findings
    }
}

/// Writes by clients that have a key each.
pub(in super::super) struct WriteWork<S> {
    system: S,
    meter: Meter,
    run: u64,
    clients: usize,
}

impl<S> WriteWork<S> {
    pub(in super::super) fn new(system: S, meter: Meter, run: u64, clients: usize) -> Self {
        Self { system, meter, run, clients }
    }

    fn key(&self, worker: u64) -> String {
        format!("compare:{:x}:{worker}", self.run)
    }
}

impl<S> Metered for WriteWork<S> {
    fn meter(&self) -> &Meter {
        &self.meter
    }
}

impl<S: Store> Workload for WriteWork<S> {
    type Connection = S::Connection;

    async fn connect(&self, number: usize) -> Result<S::Connection, Failure> {
        self.system.connect(number).await
    }

    async fn round(&self, worker: &mut Worker<S::Connection>) -> bool {
        let key = self.key(worker.number);
        let value = value(worker.number, worker.rounds);
        let connection = worker.connection.clone();
        self.meter.measure(worker.number, 1, self.system.write(&connection, &key, value)).await
    }

    async fn verify(&self, worker: &mut Worker<S::Connection>) -> Findings {
        let mut findings = Findings::default();
        for client in 0..self.clients as u64 {
            findings.merge(removed(self.system.remove(&worker.connection, &self.key(client)).await));
        }
        findings
    }
}

/// Writes of one key that other clients read before each write.
pub(in super::super) struct SharedWriteWork<S> {
    system: S,
    meter: Meter,
    key: String,
    /// The readers' nodes, counted from the writer's: 0 is the same node.
    readers: &'static [usize],
}

impl<S> SharedWriteWork<S> {
    pub(in super::super) fn new(system: S, meter: Meter, run: u64, readers: &'static [usize]) -> Self {
        Self { system, meter, key: format!("compare:{run:x}"), readers }
    }
}

impl<S: Store> SharedWriteWork<S> {
    async fn share(&self, others: &[S::Connection]) -> Result<(), Failure> {
        for other in others {
            self.system.read(other, &self.key).await?;
        }
        Ok(())
    }
}

impl<S> Metered for SharedWriteWork<S> {
    fn meter(&self) -> &Meter {
        &self.meter
    }
}

impl<S: Store> Workload for SharedWriteWork<S> {
    type Connection = Arc<Vec<S::Connection>>;

    async fn connect(&self, number: usize) -> Result<Self::Connection, Failure> {
        let mut connections = vec![self.system.connect(number).await?];
        for reader in self.readers {
            connections.push(self.system.connect(number + reader).await?);
        }
        Ok(Arc::new(connections))
    }

    async fn prepare(&self, worker: &mut Worker<Self::Connection>) -> Result<(), Failure> {
        self.system.write(&worker.connection[0], &self.key, value(0, 0)).await
    }

    async fn round(&self, worker: &mut Worker<Self::Connection>) -> bool {
        let connections = Arc::clone(&worker.connection);
        let left = self.meter.left();
        if let Err(failure) = in_time(self.share(&connections[1..])).await {
            self.meter.fail(&failure, left);
            return false;
        }
        let value = value(worker.number, worker.rounds);
        self.meter.measure(worker.number, 1, self.system.write(&connections[0], &self.key, value)).await
    }

    async fn verify(&self, worker: &mut Worker<Self::Connection>) -> Findings {
        removed(self.system.remove(&worker.connection[0], &self.key).await)
    }
}
