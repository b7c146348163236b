//! Publishes to topics, and manages them.

use std::ops::Range;

use super::{Call, Deleted, ask, delete};
use crate::error::{Error, ErrorCode};
use crate::queue::{
    BatchMessage, DescribeTopic, EnqueueBatch, ListTopics, Publish, QueueLine, QueueUnsubscribed, ShowTopic, Submitted,
    TopicDescribed, TopicLine, UnsubscribeQueue,
};
use crate::small_code::SharedSort;

/// What has become of a published message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Publication {
    /// Its id in the topic.
    pub submitted: Submitted,
    /// The number of queues that get it. With 0, it is dropped.
    pub subscriptions: Option<u32>,
}

/// Publishes messages in one commit: all of them, or none. Returns their ids in the topic.
///
/// # Errors
/// Those of an atomic `EnqueueBatch`; `NoSuchQueue` unless the topic is declared; `QueueFull` at its largest backlog.
pub async fn publish(node: &dyn Call, topic: &str, messages: Vec<BatchMessage>) -> Result<Vec<Submitted>, Error> {
    let published = publish_counted(node, topic, messages).await?;
    Ok(published.into_iter().map(|publication| publication.submitted).collect())
}

/// The same, and tells how many queues get each message.
///
/// # Errors
/// Those of [`publish`].
pub async fn publish_counted(
    node: &dyn Call,
    topic: &str,
    messages: Vec<BatchMessage>,
) -> Result<Vec<Publication>, Error> {
    let count = messages.len();
    let batch = EnqueueBatch { atomic: true, ..EnqueueBatch::new(topic, messages) };
    let published = ask(node, Publish::new(batch)).await?;
    let mut counts = published.subscriptions.into_iter();
    let results = published.batch.results(count).into_iter();
    results.map(|result| Ok(Publication { submitted: result?, subscriptions: counts.next() })).collect()
}

/// Shows a topic with its subscriptions and its settings.
///
/// # Errors
/// Those of `ShowTopic`.
pub async fn describe_topic(node: &dyn Call, topic: &str) -> Result<TopicDescribed, Error> {
    ask(node, DescribeTopic::new(topic)).await
}

/// Ends a subscription, with the permissions of either its subscriber or a manager of the topic.
///
/// # Errors
/// Those of `UnsubscribeQueue`.
pub async fn unsubscribe_queue(node: &dyn Call, topic: &str, queue: &str) -> Result<QueueUnsubscribed, Error> {
    let request = UnsubscribeQueue::new(topic, queue);
    match super::probe(ask(node, request.clone())).await {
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
    topics_through(node, 0..groups, prefix, None).await
}

/// Reads no further page once it has passed the name `end`.
async fn topics_through(
    node: &dyn Call,
    groups: Range<u32>,
    prefix: &str,
    end: Option<&str>,
) -> Result<Vec<TopicLine>, Error> {
    let mut all = Vec::new();
    for group in groups {
        let mut next = Some(String::new());
        while let Some(after) = next.filter(|after| end.is_none_or(|end| after.as_str() < end)) {
            let page = ask(node, ListTopics { after, ..ListTopics::new(group, prefix) }).await?;
            next = page.topics.last().filter(|_| page.more).map(|last| last.topic.clone());
            all.extend(page.topics);
        }
    }
    all.shared_sort_by(|one, other| one.topic.cmp(&other.topic));
    Ok(all)
}

/// What a name in a list of queues stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A queue, or a partition of one.
    Queue,
    /// A topic, whose messages are its backlog.
    Topic,
}

/// Tells whether one line of a queue is that of a topic.
///
/// # Errors
/// Those of `ShowTopic`, except for `NoSuchQueue`.
pub async fn kind_of(node: &dyn Call, line: &QueueLine) -> Result<Kind, Error> {
    if !line.declared {
        return Ok(Kind::Queue);
    }
    match ask(node, ShowTopic::new(&line.queue)).await {
        Ok(_) => Ok(Kind::Topic),
        Err(error) if error.code == ErrorCode::NoSuchQueue => Ok(Kind::Queue),
        Err(error) => Err(error),
    }
}

/// The same for many lines, which are from these groups.
///
/// # Errors
/// Those of `ListTopics`.
pub async fn with_kinds(
    node: &dyn Call,
    groups: Range<u32>,
    lines: Vec<QueueLine>,
) -> Result<Vec<(QueueLine, Kind)>, Error> {
    let last_declared = lines.iter().filter(|line| line.declared).map(|line| line.queue.as_str()).max();
    let topics = match last_declared {
        Some(last) => topics_through(node, groups, "", Some(last)).await?,
        None => Vec::new(),
    };
    let with_kind = |line: QueueLine| {
        let is_topic = topics.binary_search_by(|topic| topic.topic.cmp(&line.queue)).is_ok();
        (line, if is_topic { Kind::Topic } else { Kind::Queue })
    };
    Ok(lines.into_iter().map(with_kind).collect())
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
