//! Load on one group, and a record of what was acknowledged.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinHandle;
use trine_protocol::Error;
use trine_protocol::client::Client;
use trine_testkit::clients::name_where;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

/// Acknowledged operations of each service that show that it is served.
pub(crate) const OPERATIONS: usize = 100;

/// A service's acknowledged writes.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// The value of each acknowledged operation (a body, a token, a written number).
    done: Mutex<Vec<u64>>,
    /// Operations that ended with an error and may have been executed all the same.
    pub(crate) failed: AtomicU64,
}

impl Record {
    fn note(&self, value: u64) {
        self.done.lock().expect("nobody panics with it held").push(value);
    }

    pub(crate) fn values(&self) -> Vec<u64> {
        self.done.lock().expect("nobody panics with it held").clone()
    }

    fn count(&self) -> usize {
        self.done.lock().expect("nobody panics with it held").len()
    }
}

/// Three loops against one group: one enqueues, one acquires and releases a lock, one writes a key.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) queue: String,
    pub(crate) lock: String,
    pub(crate) key: String,
    pub(crate) enqueues: Arc<Record>,
    pub(crate) grants: Arc<Record>,
    pub(crate) writes: Arc<Record>,
    client: Client,
    group: u32,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the loops through these nodes; keys are written to the cache of the first one.
    pub(crate) async fn start(sandbox: &Sandbox, nodes: &[usize], group: u32) -> Self {
        let client = sandbox.patient_client(nodes).await;
        let client = client.at(client.cache_endpoint()).expect("a known endpoint");
        let ring = client.ring();
        let mut load = Self {
            queue: name_where("queue", |name| ring.group_of_queue(name) == group),
            lock: name_where("space", |name| ring.group_of_lock(&format!("{name}/lock")) == group) + "/lock",
            key: name_where("key", |name| ring.group_of_key(name) == group),
            enqueues: Arc::default(),
            grants: Arc::default(),
            writes: Arc::default(),
            client: client.clone(),
            group,
            stop: Arc::default(),
            tasks: Vec::new(),
        };
        let queue = load.queue.clone();
        let lock = load.lock.clone();
        let key = load.key.clone();
        load.spawn(&client, load.enqueues.clone(), move |client, number| {
            let queue = queue.clone();
            async move { client.enqueue(queue, number.to_string()).await.map(|_| number) }
        });
        load.spawn(&client, load.grants.clone(), move |client, _| {
            let lock = lock.clone();
            async move {
                let granted = client.acquire(&lock, "holder", 600_000).await;
                // A grant whose answer was lost holds the lock for this same client; token 0 releases that one, too.
                client.release(&lock, "holder", 0).await?;
                granted.map(|granted| granted.token)
            }
        });
        load.spawn(&client, load.writes.clone(), move |client, number| {
            let key = key.clone();
            async move { client.put(key, number.to_string()).await.map(|_| number) }
        });
        load
    }

    fn spawn<F>(&mut self, client: &Client, record: Arc<Record>, operation: impl Fn(Client, u64) -> F + Send + 'static)
    where
        F: Future<Output = Result<u64, Error>> + Send,
    {
        let client = client.clone();
        let stop = self.stop.clone();
        self.tasks.push(tokio::spawn(async move {
            let mut number = 0;
            while !stop.load(Ordering::SeqCst) {
                match operation(client.clone(), number).await {
                    Ok(value) => record.note(value),
                    Err(_) => {
                        record.failed.fetch_add(1, Ordering::SeqCst);
                    }
                }
                number += 1;
            }
        }));
    }

    fn records(&self) -> [(&'static str, &Arc<Record>); 3] {
        [("enqueue", &self.enqueues), ("acquire", &self.grants), ("put", &self.writes)]
    }

    /// Waits until each loop has `more` further acknowledged operations.
    pub(crate) async fn advance(&self, more: usize) {
        let goals = self.records().map(|(name, record)| (name, record, record.count() + more));
        for (name, record, goal) in goals {
            wait::until(&format!("{goal} acknowledged operations of {name}"), Duration::from_secs(30), async || {
                (record.count() >= goal).then_some(())
            })
            .await;
        }
    }

    /// Waits until every service answers again after a failure.
    ///
    /// The owner of a key may go on writing for the rest of its bus lease, so only a write of a key that nobody owns
    /// yet shows the end of the takeover.
    pub(crate) async fn taken_over(&self) {
        let fresh = name_where("fresh", |name| self.client.ring().group_of_key(name) == self.group);
        self.client.put(fresh, "").await.expect("a write of a new key after the failure");
        self.advance(OPERATIONS).await;
    }

    /// Ends the loops, each after its current operation.
    pub(crate) async fn stop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for task in self.tasks.drain(..) {
            task.await.expect("a loop of the load");
        }
    }
}
