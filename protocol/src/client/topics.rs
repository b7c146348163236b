//! Topics: the [operations](crate::operations) as methods, and a subscription that lasts as long as its process.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::Client;
use crate::error::{Error, ErrorCode, Outcome};
use crate::operations::{self, Deleted, Publication, ask};
use crate::queue::{
    BatchMessage, DeclareTopic, QueueSubscribed, QueueUnsubscribed, ShowTopic, Submitted, SubscribeQueue,
    TopicDeclared, TopicLine, TopicShown, UnsubscribeQueue,
};
use crate::small_code::boxed;

/// The lease of a [`Listener`], which outlasts a failover and a few failed renewals.
const LEASE_MS: u32 = 30_000;
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// A temporary queue that gets the messages of a topic for as long as this value lives. Consume [`Listener::queue`]
/// like any other queue. If the process dies, the cluster removes the subscription and the queue within 30 seconds.
#[derive(Debug)]
pub struct Listener {
    queue: String,
    gaps: Arc<AtomicU64>,
    /// Dropping this makes the task unsubscribe.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

impl Listener {
    /// The name of the queue.
    pub fn queue(&self) -> &str {
        &self.queue
    }

    /// How often a renewal has found that the subscription had ended, so that messages may have been missed.
    pub fn gaps(&self) -> u64 {
        self.gaps.load(Ordering::Relaxed)
    }

    /// Ends the subscription, and waits until the cluster knows.
    ///
    /// # Errors
    /// Those of [`UnsubscribeQueue`]. The subscription then ends with its lease.
    pub async fn close(self) -> Result<(), Error> {
        drop(self.stop);
        self.task.await.map_err(|error| Error::new(ErrorCode::Internal, error.to_string()))?
    }
}

/// Renews a subscription until `stopped`, and then ends it. One task does both, so no renewal can follow the end.
async fn keep_subscribed(
    client: Client,
    subscribe: SubscribeQueue,
    gaps: Arc<AtomicU64>,
    mut stopped: oneshot::Receiver<()>,
) -> Result<(), Error> {
    // A renewal whose answer is lost may have made the subscription again, after a lapse or after it fell behind.
    let mut has_lost_answer = false;
    while tokio::time::timeout(RENEW_EVERY, &mut stopped).await.is_err() {
        let has_ended = match ask(&client, subscribe.clone()).await {
            Ok(renewed) => std::mem::take(&mut has_lost_answer) || renewed.made,
            Err(error) => {
                has_lost_answer |= error.code.outcome() == Outcome::Unknown;
                matches!(error.code, ErrorCode::NoSuchQueue | ErrorCode::Forbidden)
            }
        };
        gaps.fetch_add(has_ended.into(), Ordering::Relaxed);
    }
    ask(&client, UnsubscribeQueue::new(subscribe.topic, subscribe.queue)).await.map(drop)
}

impl Client {
    /// Creates a topic, unless it exists.
    ///
    /// # Errors
    /// Those of [`DeclareTopic`].
    pub async fn declare_topic(&self, topic: &str) -> Result<TopicDeclared, Error> {
        ask(self, DeclareTopic::new(topic)).await
    }

    /// Publishes a message. The routing key may be empty.
    ///
    /// # Errors
    /// Those of [`operations::publish`].
    pub async fn publish(&self, topic: &str, routing_key: &str, body: impl Into<Bytes>) -> Result<Submitted, Error> {
        let mut published = self.publish_batch(topic, vec![BatchMessage::routed(routing_key, body)]).await?;
        Ok(published.pop().expect("each message has a result"))
    }

    /// Publishes messages, which may have options, in one commit.
    ///
    /// # Errors
    /// Those of [`operations::publish`].
    pub async fn publish_batch(&self, topic: &str, messages: Vec<BatchMessage>) -> Result<Vec<Submitted>, Error> {
        operations::publish(self, topic, messages).await
    }

    /// The same, and tells how many queues get each message.
    ///
    /// # Errors
    /// Those of [`operations::publish`].
    pub async fn publish_counted(&self, topic: &str, messages: Vec<BatchMessage>) -> Result<Vec<Publication>, Error> {
        operations::publish_counted(self, topic, messages).await
    }

    /// Subscribes a queue to a topic. [`crate::queue::filter_warning`] finds a filter in another system's syntax.
    ///
    /// # Errors
    /// Those of [`SubscribeQueue`]; `InvalidArgument` if the queue is a topic.
    pub async fn subscribe_queue(&self, subscribe: SubscribeQueue) -> Result<QueueSubscribed, Error> {
        operations::ask(self, subscribe).await
    }

    /// Ends the subscription of a queue.
    ///
    /// # Errors
    /// Those of [`operations::unsubscribe_queue`].
    pub async fn unsubscribe_queue(&self, topic: &str, queue: &str) -> Result<QueueUnsubscribed, Error> {
        operations::unsubscribe_queue(self, topic, queue).await
    }

    /// Subscribes a temporary queue, whose name is that of the topic, `.listener-` and a random number.
    ///
    /// # Errors
    /// Those of [`SubscribeQueue`].
    pub async fn listen(&self, topic: &str, filters: &[&str]) -> Result<Listener, Error> {
        let queue = format!("{topic}.listener-{:016x}", RandomState::new().hash_one(topic));
        let filters = filters.iter().map(|filter| (*filter).to_owned()).collect();
        let subscribe =
            SubscribeQueue { filters, lease_ms: LEASE_MS, temporary: true, ..SubscribeQueue::new(topic, &queue) };
        ask(self, subscribe.clone()).await?;
        let gaps = Arc::default();
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(boxed(keep_subscribed(self.clone(), subscribe, Arc::clone(&gaps), stopped)));
        Ok(Listener { queue, gaps, stop, task })
    }

    /// Shows a topic with its subscriptions.
    ///
    /// # Errors
    /// Those of [`ShowTopic`].
    pub async fn show_topic(&self, topic: &str) -> Result<TopicShown, Error> {
        ask(self, ShowTopic::new(topic)).await
    }

    /// Lists the topics whose names begin so.
    ///
    /// # Errors
    /// Those of [`operations::topics`].
    pub async fn topics(&self, prefix: &str) -> Result<Vec<TopicLine>, Error> {
        operations::topics(self, self.ring().groups(), prefix).await
    }

    /// Deletes a topic with its subscriptions and its backlog.
    ///
    /// # Errors
    /// Those of [`operations::delete_topic`].
    pub async fn delete_topic(&self, topic: &str) -> Result<Deleted, Error> {
        operations::delete_topic(self, topic, &|| true).await
    }
}
