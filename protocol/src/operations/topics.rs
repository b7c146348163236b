//! Publishes to topics, and manages them. All need feature level 5.

use super::{Call, Deleted, ask, delete};
use crate::error::{Error, ErrorCode};
use crate::queue::{
    BatchMessage, EnqueueBatch, IfQueue, ListTopics, QueueUnsubscribed, ShowTopic, Submitted, TopicLine,
    UnsubscribeQueue,
};
use crate::small_code::SharedSort;

/// Publishes messages in one commit: all of them, or none. Returns their ids in the topic.
///
/// # Errors
/// Those of an atomic `EnqueueBatch`; `NoSuchQueue` unless the topic is declared; `QueueFull` at its largest backlog.
pub async fn publish(node: &dyn Call, topic: &str, messages: Vec<BatchMessage>) -> Result<Vec<Submitted>, Error> {
    let count = messages.len();
    let batch = EnqueueBatch { atomic: true, if_queue: Some(IfQueue::Declared), ..EnqueueBatch::new(topic, messages) };
    match ask(node, batch).await {
        Ok(stored) => stored.results(count).into_iter().collect(),
        Err(error) if error.code == ErrorCode::NoSuchQueue => {
            Err(Error { message: format!("there is no topic '{topic}': declare it first"), ..error })
        }
        Err(error) => Err(error),
    }
}

/// Ends a subscription, with the permissions of either its subscriber or a manager of the topic.
///
/// # Errors
/// Those of `UnsubscribeQueue`.
pub async fn unsubscribe_queue(node: &dyn Call, topic: &str, queue: &str) -> Result<QueueUnsubscribed, Error> {
    let request = UnsubscribeQueue::new(topic, queue);
    match ask(node, request.clone()).await {
        Err(error) if error.code == ErrorCode::Forbidden => {
            ask(node, UnsubscribeQueue { as_manager: true, ..request }).await
        }
        result => result,
    }
}

/// Lists the topics of all groups whose names begin so, ordered by name.
///
/// # Errors
/// Those of `ListTopics`.
pub async fn topics(node: &dyn Call, groups: u32, prefix: &str) -> Result<Vec<TopicLine>, Error> {
    let mut all = Vec::new();
    for group in 0..groups {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = ask(node, ListTopics { after, ..ListTopics::new(group, prefix) }).await?;
            next = page.topics.last().filter(|_| page.more).map(|last| last.topic.clone());
            all.extend(page.topics);
        }
    }
    all.shared_sort_by(|one, other| one.topic.cmp(&other.topic));
    Ok(all)
}

/// Deletes a topic with its subscriptions and its backlog. A queue of that name stays.
///
/// # Errors
/// Those of `ShowTopic` and [`delete`].
pub async fn delete_topic(
    node: &dyn Call,
    topic: &str,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<Deleted, Error> {
    match ask(node, ShowTopic::new(topic)).await {
        Ok(_) => delete(node, topic, has_time).await,
        Err(error) if error.code == ErrorCode::NoSuchQueue => Ok(Deleted::default()),
        Err(error) => Err(error),
    }
}
