//! Load on a node until it is killed, with several requests of every kind in flight.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinSet;
use trine_protocol::Error;
use trine_protocol::cache::{Delete, Put, WriteKey};
use trine_protocol::client::Client;
use trine_protocol::error::{ErrorCode, Outcome};

use crate::torture::import;
use crate::torture::ledger::{KeyOperation, Ledger, Standing};

/// Queues; they are in all groups.
pub(crate) const QUEUES: Range<usize> = 0..4;
/// Keys; one task writes each, so this many writes are in flight.
pub(crate) const KEYS: usize = 10;
/// Locks; one task acquires and releases each.
pub(crate) const LOCKS: usize = 4;
/// Enqueues in flight to one queue.
const ENQUEUERS: usize = 3;
/// Batches of an import in flight.
const IMPORTERS: usize = 3;
/// Messages per dequeue.
const BATCH: u32 = 16;
/// Visibility timeout of messages, in milliseconds. The end of a drain waits for it.
const VISIBILITY_MS: u32 = 250;
/// Lease of a lock, in milliseconds: longer than any run, so that it never expires.
pub(crate) const LEASE_MS: u32 = 86_400_000;
/// The client that holds the locks.
pub(crate) const HOLDER: &str = "holder";

pub(crate) fn queue(number: usize) -> String {
    format!("queue-{number}")
}

pub(crate) fn key(number: usize) -> String {
    format!("key-{number}")
}

pub(crate) fn lock(number: usize) -> String {
    format!("space-{number}/lock")
}

/// The ledger, shared by the tasks of a load.
#[derive(Clone, Debug)]
pub(crate) struct Shared(Arc<Mutex<Ledger>>);

impl Shared {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Ledger::new(KEYS, LOCKS))))
    }

    /// A ledger of its own, for a copy of the data.
    pub(crate) fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.lock().clone())))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a failed request may be retried at once: it was not executed, and the node is alive.
fn may_retry(error: &Error) -> bool {
    error.code.outcome() == Outcome::NotDone && error.code != ErrorCode::Unreachable
}

/// One task of the load.
#[derive(Clone, Debug)]
struct Worker {
    client: Client,
    ledger: Shared,
    pause: Duration,
}

/// Tasks that send requests until the node is gone.
#[derive(Debug)]
pub(crate) struct Load(JoinSet<()>);

impl Load {
    /// Starts them. If `consuming`, some of them dequeue and acknowledge messages. Each makes a `pause` before
    /// each request.
    pub(crate) fn start(client: &Client, ledger: &Shared, consuming: bool, pause: Duration) -> Self {
        let worker = Worker { client: client.clone(), ledger: ledger.clone(), pause };
        let mut tasks = JoinSet::new();
        for number in QUEUES {
            for _ in 0..ENQUEUERS {
                tasks.spawn(worker.clone().enqueue(queue(number)));
            }
            if consuming {
                tasks.spawn(worker.clone().consume(queue(number)));
            }
        }
        for number in 0..KEYS {
            tasks.spawn(worker.clone().write(number));
        }
        for number in 0..LOCKS {
            tasks.spawn(worker.clone().acquire_and_release(number));
        }
        Self(tasks)
    }

    /// Adds tasks that [`import`] messages.
    pub(crate) fn and_import(mut self, client: &Client, ledger: &Shared) -> Self {
        for _ in 0..IMPORTERS {
            self.0.spawn(import::run(client.clone(), ledger.clone()));
        }
        self
    }

    /// Ends them. The outcome of unanswered requests stays unknown.
    pub(crate) async fn stop(mut self) {
        self.0.abort_all();
        while let Some(ended) = self.0.join_next().await {
            if let Err(error) = ended
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    }
}

impl Worker {
    async fn rest(&self) {
        // Even a sleep of no time waits for the next tick of the timer.
        if !self.pause.is_zero() {
            tokio::time::sleep(self.pause).await;
        }
    }

    async fn enqueue(self, queue: String) {
        loop {
            self.rest().await;
            let (number, body) = self.ledger.lock().messages.send();
            match self.client.enqueue(&queue, body).await {
                Ok(enqueued) => {
                    let mut ledger = self.ledger.lock();
                    let result = ledger.messages.enqueued(number, enqueued.id);
                    ledger.note(result);
                }
                Err(error) if may_retry(&error) => {}
                Err(_) => return,
            }
        }
    }

    async fn consume(self, queue: String) {
        loop {
            self.rest().await;
            match take(&self.client, &self.ledger, &queue).await {
                Ok(_) => {}
                Err(error) if may_retry(&error) => {}
                Err(_) => return,
            }
        }
    }

    async fn write(self, number: usize) {
        let key = key(number);
        loop {
            self.rest().await;
            let (operation, request) = self.ledger.lock().keys[number].send();
            let mut write = match request {
                KeyOperation::Put(value) => WriteKey::put(Put { key: key.clone(), value, ..Put::default() }),
                KeyOperation::Delete => WriteKey::delete(Delete { key: key.clone(), ..Delete::default() }),
            };
            // Half of the keys go to the cache's journal, and the others to the log.
            write.write_back = number.is_multiple_of(2);
            match self.client.write_key(write).await {
                Ok(_) => {
                    let mut ledger = self.ledger.lock();
                    ledger.keys[number].done(operation);
                    ledger.note(Ok(()));
                }
                Err(error) if may_retry(&error) => {}
                Err(_) => return,
            }
        }
    }

    async fn acquire_and_release(self, number: usize) {
        let lock = lock(number);
        loop {
            self.rest().await;
            let standing = self.ledger.lock().locks[number].standing;
            self.ledger.lock().locks[number].asking();
            let result = match standing {
                Standing::Unknown => return,
                Standing::Free => self.client.acquire(&lock, HOLDER, LEASE_MS).await.map(|granted| {
                    let mut ledger = self.ledger.lock();
                    let result = ledger.locks[number].granted(&lock, granted.token);
                    ledger.note(result);
                }),
                Standing::Held(token) => self.client.release(&lock, HOLDER, token).await.map(|_| {
                    let mut ledger = self.ledger.lock();
                    ledger.locks[number].released();
                    ledger.note(Ok(()));
                }),
            };
            match result {
                Ok(()) => {}
                Err(error) if may_retry(&error) => self.ledger.lock().locks[number].standing = standing,
                Err(error) => return self.refused(error),
            }
        }
    }

    /// Only this task uses the lock, so the lock's state is never a reason to refuse its requests.
    fn refused(&self, error: Error) {
        if error.code.outcome() == Outcome::Refused {
            self.ledger.lock().note(Err(format!("a request about a lock was refused: {error}")));
        }
    }
}

/// Dequeues a batch of messages and acknowledges them. Returns how many came.
pub(crate) async fn take(client: &Client, ledger: &Shared, queue: &str) -> Result<usize, Error> {
    let deliveries = client.dequeue(queue, VISIBILITY_MS, BATCH).await?.deliveries;
    let removals = deliveries.iter().filter_map(|delivery| {
        let mut ledger = ledger.lock();
        let delivered = ledger.messages.delivered(delivery);
        let number = delivered.as_ref().ok().copied();
        ledger.note(delivered.map(|_| ()));
        number.map(|number| async move { (number, client.ack(queue, delivery).await) })
    });
    for (number, removed) in join_all(removals).await {
        match removed {
            Ok(_) => {
                let mut ledger = ledger.lock();
                ledger.messages.removed(number);
                ledger.note(Ok(()));
            }
            // This machine was slower than the visibility timeout; the message comes again.
            Err(error) if matches!(error.code, ErrorCode::StaleReceipt | ErrorCode::NotInFlight) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(deliveries.len())
}
