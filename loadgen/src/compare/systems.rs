//! The interface of the compared systems: a few small traits, so that the work of each row is written only once.
//!
//! Each method is one thing that a user would await, done with the system's own client. It promises no more than the
//! system does.

use std::future::Future;

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::failure::Failure;

/// A call to a system, which may fail.
pub(crate) trait Call<T>: Future<Output = Result<T, Failure>> + Send {}

impl<T, F: Future<Output = Result<T, Failure>> + Send> Call<T> for F {}

/// A system that clients connect to.
pub(crate) trait System: Send + Sync + 'static {
    /// One TCP connection, shared by the workers on it.
    type Connection: Clone + Send + Sync + 'static;

    /// The addresses of its nodes.
    fn addresses(&self) -> &[String];
    /// Opens the `number`th connection, to the nodes in turn.
    fn connect(&self, number: usize) -> impl Call<Self::Connection>;
}

/// A lock service.
pub(crate) trait Locks: System {
    /// The handle that releases the lock.
    type Grant: Send;

    /// Acquires a lock for `client`. None if another client holds it and the system does not wait for it.
    fn acquire(&self, connection: &Self::Connection, lock: &str, client: &str) -> impl Call<Option<Self::Grant>>;
    /// Releases the lock.
    fn release(&self, connection: &Self::Connection, lock: &str, client: &str, grant: Self::Grant) -> impl Call<()>;
}

/// A queue.
pub(crate) trait Queues: System {
    /// A message that was taken and is to be acknowledged.
    type Delivery: Send;

    /// Creates the queue, if the system needs that.
    fn create(&self, connection: &Self::Connection, queue: &str) -> impl Call<()>;
    /// Removes the queue with its messages, if the system can do that.
    fn remove(&self, connection: &Self::Connection, queue: &str) -> impl Call<()>;
    /// Publishes a message and awaits its confirmation.
    fn publish(&self, connection: &Self::Connection, queue: &str, body: Bytes) -> impl Call<()>;
    /// Publishes messages and awaits their confirmations. All are in flight at once, unless the system has a command
    /// for a batch.
    fn publish_all(&self, connection: &Self::Connection, queue: &str, bodies: Vec<Bytes>) -> impl Call<()> {
        let mut publishing = Vec::with_capacity(bodies.len());
        for body in bodies {
            publishing.push(self.publish(connection, queue, body));
        }
        async move { try_join_all(publishing).await.map(drop) }
    }
    /// Takes up to `count` messages. The first call on a connection must have the largest `count`. Returns no messages
    /// if none is ready, unless the system can wait for one.
    fn take(&self, connection: &Self::Connection, queue: &str, count: usize) -> impl Call<Vec<Self::Delivery>>;
    /// Like [`Queues::take`], but waits for the first message.
    fn receive(&self, connection: &Self::Connection, queue: &str, count: usize) -> impl Call<Vec<Self::Delivery>>;
    /// Acknowledges the messages of one call of `take`, so that they are not delivered again.
    fn acknowledge(&self, connection: &Self::Connection, queue: &str, deliveries: Vec<Self::Delivery>)
    -> impl Call<()>;
}

/// Queues that each get a copy of a topic's messages.
pub(crate) trait Topics: Queues {
    /// Creates the topic.
    fn create_topic(&self, connection: &Self::Connection, topic: &str) -> impl Call<()>;
    /// Creates a queue that gets all messages of the topic. Returns a share of the connection for the queue's consumer.
    fn subscribe(&self, connection: &Self::Connection, topic: &str, queue: &str) -> impl Call<Self::Connection>;
    /// Removes the topic and its queues.
    fn remove_topic(&self, connection: &Self::Connection, topic: &str, queues: &[String]) -> impl Call<()>;
    /// Publishes a message and awaits its confirmation.
    fn publish_to_topic(&self, connection: &Self::Connection, topic: &str, body: Bytes) -> impl Call<()>;
    /// The body of a message.
    fn body(delivery: &Self::Delivery) -> &[u8];
}

/// A store of values by key.
pub(crate) trait Store: System {
    /// Writes a value.
    fn write(&self, connection: &Self::Connection, key: &str, value: Bytes) -> impl Call<()>;
    /// Reads a key that has a value. True if the value came from the fastest tier that the system has.
    fn read(&self, connection: &Self::Connection, key: &str) -> impl Call<bool>;
    /// Brings the value of a key to that tier, on every node.
    fn warm(&self, connection: &Self::Connection, key: &str) -> impl Call<()>;
    /// Removes a key after a run.
    fn remove(&self, connection: &Self::Connection, key: &str) -> impl Call<()>;
}

/// A store that takes many keys in one request.
pub(crate) trait Loads: System {
    /// Writes all values.
    fn write_all(&self, connection: &Self::Connection, values: Vec<(String, Bytes)>) -> impl Call<()>;
}
