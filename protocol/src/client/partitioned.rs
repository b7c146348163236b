//! The client under the [operations](crate::operations), and a queue in partitions for a program that keeps using it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::mutex::Mutex;
use super::{Client, clock};
use crate::command::{Request, Response};
use crate::error::Error;
use crate::operations::{self, Call, Queue, Sent, Taken};
use crate::queue::{Delivery, Dequeue, Enqueue, EnqueueOptions, Enqueued, Policy, Receipt, SendJob, Submit, Transact};

/// Longest single wait at all partitions, so that a consumer that gives up leaves few requests behind.
const ROUND: Duration = Duration::from_secs(2);
/// Longest time that [`Client::settle`] takes.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);
/// A consumer reads the number of partitions again after this time, to find added ones.
const REFRESH_AFTER: Duration = Duration::from_secs(10);

/// A queue in partitions, created by [`Client::partitioned`]: one logical queue over several groups. It exceeds the
/// throughput of one leader and keeps the order of each key. It follows changes of the number of partitions.
pub struct Partitioned {
    client: Client,
    queue: Queue,
    refreshed: Mutex<Instant>,
}

impl Call for Client {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(Client::call(self, request))
    }

    fn first_deliveries(&self, queues: Vec<String>, dequeue: Dequeue) -> BoxFuture<'_, Result<Option<Taken>, Error>> {
        Box::pin(async move {
            if let [queue] = &queues[..] {
                let deliveries = self.dequeue_with(Dequeue { queue: queue.clone(), ..dequeue }).await?.deliveries;
                return Ok((!deliveries.is_empty()).then(|| (queue.clone(), deliveries)));
            }
            let until = clock::now() + Duration::from_millis(dequeue.wait_ms.into());
            while clock::now() < until {
                let round = Dequeue { wait_ms: ms_until(until, ROUND).max(1), ..dequeue.clone() };
                if let Some(taken) = self.first_of(&queues, &round).await? {
                    return Ok(Some(taken));
                }
            }
            Ok(None)
        })
    }
}

fn ms_until(until: Instant, most: Duration) -> u32 {
    until.saturating_duration_since(clock::now()).min(most).as_millis() as u32
}

impl Client {
    /// Opens a queue with the number of partitions in its declaration. An undeclared queue has one.
    ///
    /// # Errors
    /// Those of `show_queue`.
    pub async fn partitioned(&self, queue: impl Into<String>) -> Result<Partitioned, Error> {
        let queue = Queue::starting_at(queue.into(), 0);
        queue.refresh(self).await?;
        Ok(Partitioned { client: self.clone(), queue, refreshed: Mutex::new(clock::now()) })
    }

    /// Declares a queue with `policy.partitions` partitions, which get the rest of the policy.
    ///
    /// # Errors
    /// Those of [`operations::declare`]. If it fails half-way, declare the queue again.
    pub async fn declare_partitioned(&self, queue: impl Into<String>, policy: Policy) -> Result<Partitioned, Error> {
        let queue = queue.into();
        operations::declare(self, &queue, &policy).await?;
        self.partitioned(queue).await
    }

    /// Waits at all queues at once. If several deliver, gives back the deliveries of all but the first.
    async fn first_of(&self, queues: &[String], dequeue: &Dequeue) -> Result<Option<Taken>, Error> {
        let mut waiting = JoinSet::<Result<Option<Taken>, Error>>::new();
        let decided = Arc::new(AtomicBool::new(false));
        for queue in queues {
            let (client, decided) = (self.clone(), decided.clone());
            let dequeue = Dequeue { queue: queue.clone(), ..dequeue.clone() };
            waiting.spawn(async move {
                let queue = dequeue.queue.clone();
                let deliveries = client.dequeue_with(dequeue).await?.deliveries;
                if deliveries.is_empty() {
                    return Ok(None);
                }
                if !decided.swap(true, Ordering::SeqCst) {
                    return Ok(Some((queue, deliveries)));
                }
                client.shared.returning.send_modify(|partitions| *partitions += 1);
                client.return_unseen(&queue, &deliveries, "another partition was faster").await;
                client.shared.returning.send_modify(|partitions| *partitions -= 1);
                Ok(None)
            });
        }
        while let Some(joined) = waiting.join_next().await {
            let result = match joined {
                Err(_) | Ok(Ok(None)) => continue,
                // An error decides the wait too, so that later deliveries are given back. But if a partition has
                // already delivered, its task is about to finish, and returning the error would strand its messages.
                Ok(Err(_)) if decided.swap(true, Ordering::SeqCst) => continue,
                Ok(result) => result,
            };
            // The other tasks go on, and give back their deliveries.
            waiting.detach_all();
            return result;
        }
        Ok(None)
    }

    /// Returns deliveries that no consumer has seen. They do not count as attempts, so no reason is stored.
    /// After an error, the messages return when their visibility timeout expires.
    pub async fn return_unseen(&self, queue: &str, deliveries: &[Delivery], _reason: &str) {
        if deliveries.is_empty() {
            return;
        }
        let receipts = deliveries.iter().map(Delivery::receipt).collect();
        let _ = self.give_back(queue, receipts).await;
    }

    /// If several partitions deliver at once, a consumer gets the messages of one, and the others are given back. This
    /// waits for that, a second at most. Call it before the program exits: otherwise those messages return only after
    /// their visibility timeout.
    pub async fn settle(&self) {
        let mut returning = self.shared.returning.subscribe();
        let _ = timeout(SETTLES_WITHIN, returning.wait_for(|partitions| *partitions == 0)).await;
    }
}

impl Partitioned {
    /// The names of the partitions.
    pub fn names(&self) -> Vec<String> {
        self.queue.names()
    }

    /// Appends a message to the partition of its key. Without a key, the `dedup_id` selects the partition, so that a
    /// duplicate finds the first.
    ///
    /// # Errors
    /// Those of `enqueue`.
    pub async fn enqueue(&self, body: impl Into<Bytes>, options: EnqueueOptions) -> Result<Enqueued, Error> {
        let enqueue = Enqueue { body: body.into(), options: Some(Box::new(options)), ..Enqueue::default() };
        self.queue.send(&self.client, &Transact::enqueue(enqueue, Vec::new()), operations::plain).await?.enqueued()
    }

    /// Sends a job to its partition. Ignores the name of the queue in the job.
    ///
    /// # Errors
    /// Those of `submit`.
    pub async fn submit(&self, job: &Submit) -> Result<Sent, Error> {
        self.queue.submit(&self.client, job).await
    }

    /// Sends a job with further options to its partition. Ignores the name of the queue in the job. A job that has a
    /// fence and no key goes to the first partition.
    ///
    /// # Errors
    /// Those of `send_job`.
    pub async fn send_job(&self, send: &SendJob) -> Result<Sent, Error> {
        self.queue.send_job(&self.client, send).await
    }

    /// Takes messages from one partition and returns its name with them: see [`Queue::receive`].
    ///
    /// # Errors
    /// Those of `dequeue`.
    pub async fn dequeue(&self, dequeue: Dequeue) -> Result<Option<(String, Vec<Delivery>)>, Error> {
        let until = clock::now() + Duration::from_millis(dequeue.wait_ms.into());
        if *self.refreshed.lock() + REFRESH_AFTER < clock::now() {
            self.refresh().await;
        }
        loop {
            let part = Dequeue { wait_ms: ms_until(until, REFRESH_AFTER), ..dequeue.clone() };
            let received = self.queue.receive(&self.client, &part).await?;
            if !received.deliveries.is_empty() {
                return Ok(Some((received.queue, received.deliveries)));
            }
            if !self.refresh().await && ms_until(until, REFRESH_AFTER) == 0 {
                return Ok(None);
            }
        }
    }

    /// Returns whether the number of partitions has changed. If it cannot be read, the known partitions may still work.
    async fn refresh(&self) -> bool {
        *self.refreshed.lock() = clock::now();
        self.queue.refresh(&self.client).await.unwrap_or(false)
    }

    /// See [`Client::settle`].
    pub async fn settle(&self) {
        self.client.settle().await;
    }

    /// Acknowledges a delivery of a partition.
    ///
    /// # Errors
    /// Those of `ack`.
    pub async fn ack(&self, partition: &str, delivery: &Delivery) -> Result<(), Error> {
        self.client.ack(partition, delivery).await.map(drop)
    }
}

impl From<&Delivery> for Receipt {
    fn from(delivery: &Delivery) -> Self {
        delivery.receipt()
    }
}
