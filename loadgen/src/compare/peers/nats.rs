//! NATS JetStream, with a replicated work-queue stream in files and one durable pull consumer that all clients share.
//!
//! - A publish is awaited until its acknowledgement, which NATS sends when a majority of the replicas has the message.
//!   By default NATS flushes its files every two minutes and not for each message; the table says so. A second
//!   cluster has `sync_interval: always`, and keeps Trine's promise. A client cannot check that setting.
//! - Messages are pulled. Clients that take one message after the other, and those of the pipeline, keep a stream of
//!   pulls open, which saves a subscription for each. A batch is one pull for exactly as many messages, so no client
//!   holds messages that another one waits for.
//! - An acknowledgement is the plain one, which is not answered, as users do it.
//! - A client stays with its node and does not discover others.

use std::sync::Arc;
use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::stream::{Config, RetentionPolicy, StorageType};
use async_nats::jetstream::{self, Context, Message};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::Mutex;

use crate::failure::Failure;

use super::super::systems::{Queues, System};
use super::common::{CONNECT_TIME_MAX, address_of, connected, failed};

/// Replicas of the stream, as many as Trine has.
const REPLICAS: usize = 3;
/// The consumer that all clients share.
const CONSUMER: &str = "takers";
/// Most messages that are taken and not acknowledged: more than all clients of a row have together.
const UNACKNOWLEDGED_MAX: i64 = 4096;
/// Longest wait for a full batch.
const BATCH_WAIT: Duration = Duration::from_secs(5);

/// How messages are pulled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pull {
    /// With an open stream of pulls.
    Stream,
    /// With one pull for each batch.
    Batch,
}

/// A NATS cluster.
#[derive(Clone, Debug)]
pub(crate) struct Nats {
    addresses: Vec<String>,
    pull: Pull,
}

impl Nats {
    pub(crate) fn new(addresses: &[String], pull: Pull) -> Self {
        Self { addresses: addresses.to_vec(), pull }
    }
}

/// A connection with its way to take messages, which the first call of `take` creates because a publisher needs none.
#[derive(Clone)]
pub(crate) struct Connection {
    context: Context,
    taking: Arc<Mutex<Option<Taking>>>,
}

impl Connection {
    pub(crate) fn new(client: async_nats::Client) -> Self {
        Self { context: jetstream::new(client), taking: Arc::default() }
    }
}

enum Taking {
    Stream(Box<pull::Stream>),
    Batch(Box<PullConsumer>),
}

impl Nats {
    async fn taking(&self, connection: &Connection, queue: &str, count: usize) -> Result<Taking, Failure> {
        let consumer: PullConsumer =
            connection.context.get_consumer_from_stream(CONSUMER, queue).await.map_err(failed("Consumer"))?;
        Ok(match self.pull {
            Pull::Batch => Taking::Batch(Box::new(consumer)),
            Pull::Stream => {
                let stream = consumer.stream().max_messages_per_batch(count).messages().await;
                Taking::Stream(Box::new(stream.map_err(failed("Pull"))?))
            }
        })
    }
}

impl System for Nats {
    type Connection = Connection;

    fn addresses(&self) -> &[String] {
        &self.addresses
    }

    async fn connect(&self, number: usize) -> Result<Connection, Failure> {
        let address = address_of(&self.addresses, number)?;
        connected(address, async {
            let options = ConnectOptions::new().connection_timeout(CONNECT_TIME_MAX).ignore_discovered_servers();
            let client = options.connect(address).await.map_err(failed("Connect"))?;
            Ok(Connection::new(client))
        })
        .await
    }
}

/// Waits for a message and returns it with those that are ready, up to `count`.
async fn ready(stream: &mut pull::Stream, count: usize) -> Result<Vec<Message>, Failure> {
    let mut messages = Vec::with_capacity(count);
    let mut next = stream.next().await;
    while let Some(message) = next {
        messages.push(message.map_err(failed("Take"))?);
        if messages.len() == count {
            break;
        }
        next = stream.next().now_or_never().flatten();
    }
    Ok(messages)
}

impl Queues for Nats {
    type Delivery = Message;

    async fn create(&self, connection: &Connection, queue: &str) -> Result<(), Failure> {
        let stream = Config {
            name: queue.to_owned(),
            subjects: vec![queue.to_owned()],
            retention: RetentionPolicy::WorkQueue,
            storage: StorageType::File,
            num_replicas: REPLICAS.min(self.addresses.len()),
            ..Config::default()
        };
        connection.context.create_stream(stream).await.map_err(failed("Stream"))?;
        let consumer = pull::Config {
            durable_name: Some(CONSUMER.to_owned()),
            ack_policy: AckPolicy::Explicit,
            max_ack_pending: UNACKNOWLEDGED_MAX,
            ..pull::Config::default()
        };
        connection.context.create_consumer_on_stream(consumer, queue).await.map_err(failed("Consumer"))?;
        Ok(())
    }

    async fn remove(&self, connection: &Connection, queue: &str) -> Result<(), Failure> {
        connection.context.delete_stream(queue).await.map_err(failed("Delete"))?;
        Ok(())
    }

    async fn publish(&self, connection: &Connection, queue: &str, body: Bytes) -> Result<(), Failure> {
        let acknowledgement = connection.context.publish(queue.to_owned(), body).await.map_err(failed("Publish"))?;
        acknowledgement.await.map_err(failed("Publish"))?;
        Ok(())
    }

    async fn take(&self, connection: &Connection, queue: &str, count: usize) -> Result<Vec<Message>, Failure> {
        let mut taking = connection.taking.lock().await;
        if taking.is_none() {
            *taking = Some(self.taking(connection, queue, count).await?);
        }
        match taking.as_mut() {
            Some(Taking::Stream(stream)) => ready(stream, count).await,
            Some(Taking::Batch(consumer)) => {
                let batch = consumer.batch().max_messages(count).expires(BATCH_WAIT).messages().await;
                let messages = batch.map_err(failed("Pull"))?.map(|message| message.map_err(failed("Take")));
                messages.collect::<Vec<_>>().await.into_iter().collect()
            }
            None => Ok(Vec::new()),
        }
    }

    async fn receive(&self, connection: &Connection, queue: &str, count: usize) -> Result<Vec<Message>, Failure> {
        self.take(connection, queue, count).await
    }

    async fn acknowledge(&self, _connection: &Connection, _queue: &str, messages: Vec<Message>) -> Result<(), Failure> {
        for message in messages {
            message.ack().await.map_err(failed("Acknowledge"))?;
        }
        Ok(())
    }
}
