//! RabbitMQ, with a quorum queue, publisher confirms and consumers with a prefetch.
//!
//! - A publish is persistent and awaited until its confirm, which a quorum queue sends when a majority has the message
//!   on disk.
//! - Messages are taken with consumers, to which the server sends up to `prefetch` messages ahead. Its documentation
//!   advises against `basic.get`, a round trip for each message. The prefetch is the number that one call takes, so no
//!   client holds messages that another one waits for.
//! - One acknowledgement covers all messages of a call (`multiple`). It is not answered, as users do it.
//! - A client is one connection with one channel. Users would rather open many channels on one connection, but all
//!   systems must have the same number of connections.
//! - A topic is a fanout exchange. Each of its queues has a channel of its own, and is declared over its consumer's
//!   connection. That spreads the leaders over the nodes, and puts each on the node of its consumer.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Confirmation, ConnectionProperties, Consumer, ExchangeKind};
use tokio::sync::Mutex;

use crate::failure::Failure;

use super::super::systems::{Queues, System, Topics};
use super::common::{address_of, connected, failed};

/// Delivery mode of a message that survives a restart of its broker.
const PERSISTENT: u8 = 2;

/// A RabbitMQ cluster.
#[derive(Clone, Debug)]
pub(crate) struct Rabbit {
    addresses: Vec<String>,
}

impl Rabbit {
    pub(crate) fn new(addresses: &[String]) -> Self {
        Self { addresses: addresses.to_vec() }
    }
}

/// A connection with its channel and its consumer, which the first call of `take` creates because a publisher needs
/// none.
#[derive(Clone)]
pub(crate) struct Connection {
    channel: Channel,
    consumer: Arc<Mutex<Option<Consumer>>>,
    open: Arc<lapin::Connection>,
}

impl Connection {
    /// Removes the messages that wait in a queue.
    #[cfg(feature = "peers")]
    pub(crate) async fn purge(&self, queue: &str) -> Result<(), Failure> {
        let options = lapin::options::QueuePurgeOptions::default();
        self.channel.queue_purge(queue.into(), options).await.map(drop).map_err(failed("Purge"))
    }
}

async fn consume(channel: &Channel, queue: &str, prefetch: usize) -> Result<Consumer, Failure> {
    let prefetch = u16::try_from(prefetch).unwrap_or(u16::MAX);
    channel.basic_qos(prefetch, BasicQosOptions::default()).await.map_err(failed("Consume"))?;
    let options = BasicConsumeOptions::default();
    channel.basic_consume(queue.into(), "".into(), options, FieldTable::default()).await.map_err(failed("Consume"))
}

async fn publish(channel: &Channel, exchange: &str, routing_key: &str, body: &[u8]) -> Result<(), Failure> {
    let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
    let options = BasicPublishOptions::default();
    let sent = channel.basic_publish(exchange.into(), routing_key.into(), options, body, properties).await;
    match sent.map_err(failed("Publish"))?.await.map_err(failed("Publish"))? {
        Confirmation::Ack(None) => Ok(()),
        other => Err(Failure { name: "Publish", unknown: true, text: format!("not confirmed: {other:?}") }),
    }
}

impl System for Rabbit {
    type Connection = Connection;

    fn addresses(&self) -> &[String] {
        &self.addresses
    }

    async fn connect(&self, number: usize) -> Result<Connection, Failure> {
        let address = address_of(&self.addresses, number)?;
        connected(address, async {
            let uri = format!("amqp://guest:guest@{address}/%2f");
            let open = lapin::Connection::connect(&uri, ConnectionProperties::default());
            let open = open.await.map_err(failed("Connect"))?;
            let channel = open.create_channel().await.map_err(failed("Channel"))?;
            channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(failed("Channel"))?;
            Ok(Connection { channel, consumer: Arc::default(), open: Arc::new(open) })
        })
        .await
    }
}

impl Queues for Rabbit {
    type Delivery = Delivery;

    async fn create(&self, connection: &Connection, queue: &str) -> Result<(), Failure> {
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        let options = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        connection.channel.queue_declare(queue.into(), options, arguments).await.map_err(failed("Declare"))?;
        Ok(())
    }

    async fn remove(&self, connection: &Connection, queue: &str) -> Result<(), Failure> {
        connection.channel.queue_delete(queue.into(), QueueDeleteOptions::default()).await.map_err(failed("Delete"))?;
        Ok(())
    }

    async fn publish(&self, connection: &Connection, queue: &str, body: Bytes) -> Result<(), Failure> {
        publish(&connection.channel, "", queue, &body).await
    }

    async fn take(&self, connection: &Connection, queue: &str, count: usize) -> Result<Vec<Delivery>, Failure> {
        let mut consumer = connection.consumer.lock().await;
        if consumer.is_none() {
            *consumer = Some(consume(&connection.channel, queue, count).await?);
        }
        let Some(consumer) = consumer.as_mut() else { return Ok(Vec::new()) };
        let mut deliveries = Vec::with_capacity(count);
        let mut next = consumer.next().await;
        while let Some(delivery) = next {
            deliveries.push(delivery.map_err(failed("Take"))?);
            if deliveries.len() == count {
                break;
            }
            next = consumer.next().now_or_never().flatten();
        }
        Ok(deliveries)
    }

    async fn receive(&self, connection: &Connection, queue: &str, count: usize) -> Result<Vec<Delivery>, Failure> {
        let deliveries = self.take(connection, queue, count).await?;
        if deliveries.is_empty() {
            return Err(Failure {
                name: "Take",
                unknown: false,
                text: format!("the consumer of {queue} was cancelled"),
            });
        }
        Ok(deliveries)
    }

    async fn acknowledge(&self, connection: &Connection, _queue: &str, taken: Vec<Delivery>) -> Result<(), Failure> {
        let Some(last) = taken.last() else { return Ok(()) };
        let options = BasicAckOptions { multiple: taken.len() > 1 };
        connection.channel.basic_ack(last.delivery_tag, options).await.map_err(failed("Acknowledge"))
    }
}

impl Topics for Rabbit {
    async fn create_topic(&self, connection: &Connection, topic: &str) -> Result<(), Failure> {
        let options = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
        let declared =
            connection.channel.exchange_declare(topic.into(), ExchangeKind::Fanout, options, FieldTable::default());
        declared.await.map_err(failed("Declare"))
    }

    async fn subscribe(&self, connection: &Connection, topic: &str, queue: &str) -> Result<Connection, Failure> {
        let channel = connection.open.create_channel().await.map_err(failed("Channel"))?;
        let own = Connection { channel, consumer: Arc::default(), open: Arc::clone(&connection.open) };
        self.create(&own, queue).await?;
        let options = QueueBindOptions::default();
        let bound = own.channel.queue_bind(queue.into(), topic.into(), "".into(), options, FieldTable::default());
        bound.await.map_err(failed("Bind"))?;
        Ok(own)
    }

    async fn remove_topic(&self, connection: &Connection, topic: &str, queues: &[String]) -> Result<(), Failure> {
        for queue in queues {
            self.remove(connection, queue).await?;
        }
        let deleted = connection.channel.exchange_delete(topic.into(), ExchangeDeleteOptions::default());
        deleted.await.map_err(failed("Delete"))
    }

    async fn publish_to_topic(&self, connection: &Connection, topic: &str, body: Bytes) -> Result<(), Failure> {
        publish(&connection.channel, topic, "", &body).await
    }

    fn body(delivery: &Delivery) -> &[u8] {
        &delivery.data
    }
}
