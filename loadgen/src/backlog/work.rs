//! The load on the queue: fills it, drains it, and keeps count of the messages that were seen.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use trine_protocol::client::Client;
use trine_protocol::queue::Delivery;

use crate::clock;
use crate::failure::Failure;
use crate::measurements::per_second;
use crate::native;
use crate::tag::Tag;

use super::Arguments;
use crate::cluster::Cluster;

/// Messages that one dequeue asks for.
const BATCH: u32 = 16;
/// Visibility timeout: long enough for a drain under load, and short enough to wait for messages whose delivery was
/// lost.
const VISIBILITY_MS: u32 = 60_000;
/// Pause of a worker after a failure or an empty dequeue.
const PAUSE: Duration = Duration::from_millis(50);
/// A worker gives up the missing messages after this long without a delivery.
const IDLE_MAX: Duration = Duration::from_secs(2 * VISIBILITY_MS as u64 / 1_000);

/// Rates of the shallow queue, in messages per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rates {
    pub(super) enqueue: f64,
    pub(super) drain: f64,
}

/// The queue of this run and the connections that use it.
#[derive(Debug)]
pub(super) struct Work {
    clients: Vec<Client>,
    in_flight: usize,
    queue: String,
    value_bytes: usize,
}

/// The messages that were seen, a bit for each.
#[derive(Debug)]
struct Seen {
    words: Vec<AtomicU64>,
    count: AtomicU64,
}

impl Seen {
    fn new(messages: u64) -> Self {
        let words = (0..=messages / 64).map(|_| AtomicU64::new(0)).collect();
        Self { words, count: AtomicU64::new(0) }
    }

    fn note(&self, number: u64) {
        let Some(word) = self.words.get(usize::try_from(number / 64).unwrap_or(usize::MAX)) else { return };
        if word.fetch_or(1 << (number % 64), Ordering::Relaxed) & (1 << (number % 64)) == 0 {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

impl Work {
    pub(super) async fn connect(arguments: &Arguments, cluster: &Cluster) -> Result<Self, Failure> {
        let endpoints = cluster.endpoints();
        let mut clients = Vec::new();
        for number in 0..arguments.clients.max(1) {
            clients.push(native::connect(&endpoints, None, number).await?);
        }
        let Arguments { value_bytes, in_flight, .. } = *arguments;
        Ok(Self { clients, in_flight: in_flight.max(1), queue: "backlog".into(), value_bytes })
    }

    /// Measures the rates while the queue is shallow.
    pub(super) async fn shallow(&self, messages: u64, rounds: u64) -> Result<Rates, Failure> {
        let mut filling = Duration::ZERO;
        let mut draining = Duration::ZERO;
        for round in 0..=rounds {
            let started = clock::now();
            self.enqueue(messages).await?;
            let filled = started.elapsed();
            self.dequeue(messages).await?;
            if round > 0 {
                filling += filled;
                draining += started.elapsed() - filled;
            }
        }
        let count = messages * rounds;
        Ok(Rates { enqueue: per_second(count, filling), drain: per_second(count, draining) })
    }

    fn workers(&self) -> impl Iterator<Item = Client> + '_ {
        (0..self.in_flight).flat_map(|_| self.clients.iter().cloned())
    }

    /// Enqueues so many messages.
    pub(super) async fn enqueue(&self, messages: u64) -> Result<(), Failure> {
        let next = Arc::new(AtomicU64::new(0));
        let mut workers = JoinSet::new();
        for client in self.workers() {
            let next = Arc::clone(&next);
            let queue = self.queue.clone();
            let length = self.value_bytes;
            workers.spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= messages {
                        return;
                    }
                    let body = Tag { writer: 0, number }.bytes(0, length);
                    // A retry after an unknown outcome may enqueue the message twice. The drain counts it once.
                    while client.enqueue(queue.clone(), body.clone()).await.is_err() {
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            });
        }
        join(workers).await
    }

    /// Dequeues and acknowledges so many messages. Returns the number of missing ones.
    pub(super) async fn dequeue(&self, messages: u64) -> Result<u64, Failure> {
        let seen = Arc::new(Seen::new(messages));
        let mut workers = JoinSet::new();
        for client in self.workers().take(self.in_flight.max(self.clients.len())) {
            let seen = Arc::clone(&seen);
            let queue = self.queue.clone();
            let length = self.value_bytes;
            workers.spawn(async move {
                let mut last_delivery = clock::now();
                while seen.count() < messages && last_delivery.elapsed() < IDLE_MAX {
                    match client.dequeue(queue.clone(), VISIBILITY_MS, BATCH).await {
                        Ok(dequeued) if !dequeued.deliveries.is_empty() => {
                            last_delivery = clock::now();
                            acknowledge(&client, &queue, dequeued.deliveries, &seen, length).await;
                        }
                        _ => tokio::time::sleep(PAUSE).await,
                    }
                }
            });
        }
        join(workers).await?;
        Ok(messages - seen.count())
    }
}

/// Acknowledges all deliveries concurrently, and notes the messages whose acknowledgement succeeded.
async fn acknowledge(client: &Client, queue: &str, deliveries: Vec<Delivery>, seen: &Arc<Seen>, length: usize) {
    let mut answers = JoinSet::new();
    for delivery in deliveries {
        let client = client.clone();
        let seen = Arc::clone(seen);
        let queue = queue.to_owned();
        answers.spawn(async move {
            let tag = Tag::of_bytes(&delivery.body, 0, length);
            let answer = client.ack(queue, &delivery).await;
            if let (Ok(_), Some(tag)) = (answer, tag) {
                seen.note(tag.number);
            }
        });
    }
    answers.join_all().await;
}

async fn join(mut workers: JoinSet<()>) -> Result<(), Failure> {
    while let Some(ended) = workers.join_next().await {
        ended.map_err(|error| Failure { name: "worker", unknown: true, text: error.to_string() })?;
    }
    Ok(())
}
