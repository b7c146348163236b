//! Trine, with the client of its own protocol.
//!
//! - The `number`th client uses the cache of the `number`th node. The client itself sends queue and lock commands to
//!   the leader of their group, in a session, so that a retry is not executed twice.
//! - Several messages are one `EnqueueBatch` and one `AckBatch`; a cluster without those gets single enqueues and one
//!   `AckMany`. The client also joins single calls that start together.
//! - Clients of a hot lock wait in its line, so the release of one is the grant of the next.
//! - The queues of a run are not removed, so the messages that are left stay on the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use trine_protocol::cache::{Got, MultiPut, Put, Source, WriteKey};
use trine_protocol::client::Client;
use trine_protocol::client::lock::Guard;
use trine_protocol::limits::DEADLINE_MS_MAX;
use trine_protocol::queue::{AckBatch, BatchMessage, Delivery, Dequeue, EnqueueBatch, RefusedMessages, SubscribeQueue};
use trine_protocol::tls::Tls;
use trine_protocol::{Error, ErrorCode, Response};

use crate::failure::Failure;
use crate::native;

use super::super::systems::{Loads, Locks, Queues, Store, System, Topics};

/// Lease of a lock, far longer than a cycle.
const LEASE_MS: u32 = 10_000;
/// How long one request of a consumer waits for a message.
const WAIT_MS: u32 = 5_000;

/// A Trine cluster.
#[derive(Clone, Debug)]
pub(crate) struct Trine {
    endpoints: Vec<String>,
    tls: Option<Tls>,
    waits: bool,
    /// Replaces the default time limit of a call.
    deadline: Option<Duration>,
    /// Whether cache writes ask for write-back. It is cleared if the nodes do not know that option. They are then so
    /// old that write-back is their default.
    asks_write_back: Arc<AtomicBool>,
    /// Set once the cluster has refused a batch as a command that it does not have.
    lacks_batches: Arc<AtomicBool>,
}

impl Trine {
    pub(crate) fn new(endpoints: &[String], tls: Option<Tls>) -> Self {
        Self {
            endpoints: endpoints.to_vec(),
            tls,
            waits: false,
            deadline: None,
            asks_write_back: Arc::default(),
            lacks_batches: Arc::default(),
        }
    }

    /// The same cluster, whose clients ask for write-back or leave the default.
    pub(crate) fn writing_back(self, asks: bool) -> Self {
        Self { asks_write_back: Arc::new(asks.into()), ..self }
    }

    /// The same cluster, whose clients wait in line for a lock that is held.
    pub(crate) fn waiting_in_line(self) -> Self {
        Self { waits: true, ..self }
    }

    /// The same cluster, for a row in which one late answer would end the run. RabbitMQ's client has no deadline.
    pub(crate) fn with_longest_deadline(self) -> Self {
        Self { deadline: Some(Duration::from_millis(DEADLINE_MS_MAX.into())), ..self }
    }

    /// The answer to a batch; None if the cluster has no batches.
    async fn batched<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<Option<T>, Error> {
        if self.lacks_batches.load(Ordering::Relaxed) {
            return Ok(None);
        }
        match call.await {
            Err(error) if error.code == ErrorCode::InvalidArgument => {
                self.lacks_batches.store(true, Ordering::Relaxed);
                Ok(None)
            }
            answer => answer.map(Some),
        }
    }
}

fn none_refused(mut refused: Vec<RefusedMessages>) -> Result<(), Failure> {
    refused.pop().map_or(Ok(()), |refused| Err(refused.error.into()))
}

/// A lock that is held.
pub(crate) enum Grant {
    /// The fencing token of an acquire that did not wait.
    Token(u64),
    Guard(Guard),
}

/// Fails if a read found no value: every key that a row reads has one.
pub(crate) fn has_value(got: &Got, key: &str) -> Result<(), Failure> {
    if got.value.is_some() {
        return Ok(());
    }
    Err(Failure { name: "Missing", unknown: false, text: format!("{key} has no value") })
}

impl System for Trine {
    type Connection = Client;

    fn addresses(&self) -> &[String] {
        &self.endpoints
    }

    async fn connect(&self, number: usize) -> Result<Client, Failure> {
        let mut config = native::config(&self.endpoints, number);
        config.deadline = self.deadline.unwrap_or(config.deadline);
        native::connect_with(config, self.tls.as_ref()).await
    }
}

impl Locks for Trine {
    type Grant = Grant;

    async fn acquire(&self, connection: &Client, lock: &str, client: &str) -> Result<Option<Grant>, Failure> {
        if self.waits {
            let request = connection.lock(lock).holder(client).lease(Duration::from_millis(LEASE_MS.into()));
            return Ok(Some(Grant::Guard(request.acquire().await?)));
        }
        match connection.acquire(lock, client, LEASE_MS).await {
            Ok(granted) => Ok(Some(Grant::Token(granted.token))),
            Err(error) if error.code == ErrorCode::LockHeld => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn release(&self, connection: &Client, lock: &str, client: &str, grant: Grant) -> Result<(), Failure> {
        match grant {
            Grant::Token(token) => connection.release(lock, client, token).await?,
            Grant::Guard(guard) => guard.release().await?,
        };
        Ok(())
    }
}

impl Queues for Trine {
    type Delivery = Delivery;

    /// Nothing to do: the first message creates the queue.
    async fn create(&self, _connection: &Client, _queue: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn remove(&self, _connection: &Client, _queue: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn publish(&self, connection: &Client, queue: &str, body: Bytes) -> Result<(), Failure> {
        connection.enqueue(queue, body).await?;
        Ok(())
    }

    async fn publish_all(&self, connection: &Client, queue: &str, bodies: Vec<Bytes>) -> Result<(), Failure> {
        if let [only] = &bodies[..] {
            return self.publish(connection, queue, only.clone()).await;
        }
        let batch = EnqueueBatch::new(queue, bodies.iter().cloned().map(BatchMessage::new));
        match self.batched(connection.enqueue_batch(batch)).await? {
            Some(sent) => none_refused(sent.refused),
            None => try_join_all(bodies.into_iter().map(|body| self.publish(connection, queue, body))).await.map(drop),
        }
    }

    async fn take(&self, connection: &Client, queue: &str, count: usize) -> Result<Vec<Delivery>, Failure> {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        Ok(connection.dequeue(queue, 0, count).await?.deliveries)
    }

    async fn receive(&self, connection: &Client, queue: &str, count: usize) -> Result<Vec<Delivery>, Failure> {
        let count_max = u32::try_from(count).unwrap_or(u32::MAX);
        let dequeue = Dequeue { queue: queue.to_owned(), count_max, wait_ms: WAIT_MS, ..Dequeue::default() };
        Ok(connection.dequeue_with(dequeue).await?.deliveries)
    }

    async fn acknowledge(&self, connection: &Client, queue: &str, deliveries: Vec<Delivery>) -> Result<(), Failure> {
        let receipts = || deliveries.iter().map(Delivery::receipt).collect::<Vec<_>>();
        match &deliveries[..] {
            [] => return Ok(()),
            [only] => return Ok(connection.ack(queue, only).await.map(drop)?),
            _ => {}
        }
        let batch = AckBatch { queue: queue.to_owned(), receipts: receipts(), ..AckBatch::default() };
        if let Some(acked) = self.batched(connection.ack_batch(batch)).await? {
            return none_refused(acked.refused);
        }
        match connection.ack_many(queue, receipts()).await?.refused.first() {
            Some(refused) => Err(Failure { name: "Refused", unknown: false, text: format!("{refused:?}") }),
            None => Ok(()),
        }
    }
}

impl Topics for Trine {
    async fn create_topic(&self, connection: &Client, topic: &str) -> Result<(), Failure> {
        connection.declare_topic(topic).await?;
        Ok(())
    }

    async fn subscribe(&self, connection: &Client, topic: &str, queue: &str) -> Result<Client, Failure> {
        connection.subscribe_queue(SubscribeQueue::new(topic, queue)).await?;
        Ok(connection.clone())
    }

    /// The queues are not declared, so they have vanished with their last messages.
    async fn remove_topic(&self, connection: &Client, topic: &str, _queues: &[String]) -> Result<(), Failure> {
        connection.delete_topic(topic).await?;
        Ok(())
    }

    async fn publish_to_topic(&self, connection: &Client, topic: &str, body: Bytes) -> Result<(), Failure> {
        connection.publish(topic, "", body).await?;
        Ok(())
    }

    fn body(delivery: &Delivery) -> &[u8] {
        &delivery.body
    }
}

impl Store for Trine {
    async fn write(&self, connection: &Client, key: &str, value: Bytes) -> Result<(), Failure> {
        if self.asks_write_back.load(Ordering::Relaxed) {
            let put = Put { key: key.to_owned(), value: value.clone(), ..Put::default() };
            match connection.write_key(WriteKey::put(put).write_back()).await {
                Err(error) if error.reason() == Some(trine_protocol::Reason::NeedsLevel) => {
                    self.asks_write_back.store(false, Ordering::Relaxed)
                }
                written => return Ok(written.map(drop)?),
            }
        }
        connection.put(key, value).await?;
        Ok(())
    }

    /// True for a hit in the node's own cache.
    async fn read(&self, connection: &Client, key: &str) -> Result<bool, Failure> {
        let got = connection.get(key).await?;
        has_value(&got, key)?;
        Ok(got.source == Source::LocalCache)
    }

    async fn warm(&self, connection: &Client, key: &str) -> Result<(), Failure> {
        for endpoint in &self.endpoints {
            self.read(&connection.at(endpoint)?, key).await?;
        }
        Ok(())
    }

    async fn remove(&self, connection: &Client, key: &str) -> Result<(), Failure> {
        connection.delete(key).await?;
        Ok(())
    }
}

impl Loads for Trine {
    async fn write_all(&self, connection: &Client, values: Vec<(String, Bytes)>) -> Result<(), Failure> {
        let puts: Vec<Put> = values.into_iter().map(|(key, value)| Put { key, value, ..Put::default() }).collect();
        let Response::MultiPut(written) = connection.call(MultiPut { puts }).await? else {
            return Err(Failure { name: "Answer", unknown: true, text: "it is not that of a multi-put".into() });
        };
        written.results.into_iter().find_map(Result::err).map_or(Ok(()), |error| Err(error.into()))
    }
}
