//! Trine, with the client of its own protocol.
//!
//! - The `number`th client uses the cache of the `number`th node. The client itself sends queue and lock commands to
//!   the leader of their group, in a session, so that a retry is not executed twice.
//! - The client joins the enqueues that start together into one batch. Several acknowledgements are one `AckBatch`.
//! - The queues of a run are not removed, so the messages that are left stay on the cluster.

use bytes::Bytes;
use trine_protocol::ErrorCode;
use trine_protocol::cache::{Got, Source};
use trine_protocol::client::Client;
use trine_protocol::queue::{AckBatch, Delivery};
use trine_protocol::tls::Tls;

use crate::failure::Failure;
use crate::native;

use super::super::systems::{Locks, Queues, Store, System};

/// Lease of a lock, far longer than a cycle.
const LEASE_MS: u32 = 10_000;

/// A Trine cluster.
#[derive(Clone, Debug)]
pub(in super::super) struct Trine {
    endpoints: Vec<String>,
    tls: Option<Tls>,
}

impl Trine {
    pub(in super::super) fn new(endpoints: &[String], tls: Option<Tls>) -> Self {
        Self { endpoints: endpoints.to_vec(), tls }
    }
}

/// Fails if a read found no value: every key that a row reads has one.
pub(super) fn has_value(got: &Got, key: &str) -> Result<(), Failure> {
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
        native::connect(&self.endpoints, self.tls.as_ref(), number).await
    }
}

impl Locks for Trine {
    /// The fencing token.
    type Grant = u64;

    async fn acquire(&self, connection: &Client, lock: &str, client: &str) -> Result<Option<u64>, Failure> {
        match connection.acquire(lock, client, LEASE_MS).await {
            Ok(granted) => Ok(Some(granted.token)),
            Err(error) if error.code == ErrorCode::LockHeld => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn release(&self, connection: &Client, lock: &str, client: &str, token: u64) -> Result<(), Failure> {
        connection.release(lock, client, token).await?;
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

    async fn take(&self, connection: &Client, queue: &str, count: usize) -> Result<Vec<Delivery>, Failure> {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        Ok(connection.dequeue(queue, 0, count).await?.deliveries)
    }

    async fn acknowledge(&self, connection: &Client, queue: &str, deliveries: Vec<Delivery>) -> Result<(), Failure> {
        match &deliveries[..] {
            [] => {}
            [only] => drop(connection.ack(queue, only).await?),
            many => {
                let receipts = many.iter().map(Delivery::receipt).collect();
                let batch = AckBatch { queue: queue.to_owned(), receipts, ..AckBatch::default() };
                connection.ack_batch(batch).await?.refused.pop().map_or(Ok(()), |refused| Err(refused.error))?;
            }
        }
        Ok(())
    }
}

impl Store for Trine {
    async fn write(&self, connection: &Client, key: &str, value: Bytes) -> Result<(), Failure> {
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
