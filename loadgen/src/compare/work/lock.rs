//! Acquire and release locks: one for each worker, or one for all.

use std::time::Duration;

use crate::failure::Failure;
use crate::workload::{Worker, Workload};

use super::super::systems::Locks;
use super::Work;

/// Pause before a retry if another client holds the lock and the system does not wait for it. With 32 clients one of
/// them asks every 0.06 ms, so the lock is idle for less time than any of the systems needs to grant it.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// Cycles of acquire and release.
pub(crate) struct Cycles {
    pub(crate) run: u64,
    pub(crate) is_shared: bool,
}

impl<S: Locks> Work<S, Cycles> {
    /// Each worker's own lock is in a namespace of its own, because Trine spreads namespaces over its groups. To the
    /// other systems the namespace is only a part of the name.
    fn name(&self, worker: u64) -> String {
        let Cycles { run, is_shared } = self.kind;
        if is_shared { format!("compare-{run:x}/hot") } else { format!("compare-{run:x}-{worker}/own") }
    }

    async fn cycle(&self, connection: &S::Connection, lock: &str, client: &str) -> Result<(), Failure> {
        loop {
            if let Some(grant) = self.system.acquire(connection, lock, client).await? {
                return self.system.release(connection, lock, client, grant).await;
            }
            if self.meter.is_over() {
                // The cycle is not counted any more. It has not failed: the locks promise no order, so a client may
                // wait to the end.
                return Ok(());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

impl<S: Locks> Workload for Work<S, Cycles> {
    type Connection = S::Connection;

    async fn connect(&self, number: usize) -> Result<S::Connection, Failure> {
        self.system.connect(number).await
    }

    async fn round(&self, worker: &mut Worker<S::Connection>) -> bool {
        let lock = self.name(worker.number);
        let client = format!("worker-{}", worker.number);
        let connection = worker.connection.clone();
        self.meter.measure_from(worker.due, worker.number, 1, self.cycle(&connection, &lock, &client)).await
    }
}
