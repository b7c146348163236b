//! Topics, which copy each message to their subscribed queues.
//!
//! A topic is a kind of declared queue. So every command that sends a message can publish one, and the commands that
//! show, limit, purge and delete a queue work on a topic too.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{BatchMessage, EnqueueBatch, EnqueuedBatch, Header};
use crate::error::Error;
use crate::limits::ROUTING_KEY_BYTES_MAX;
use crate::spec::{Spec, specs};
use crate::validate;

/// Creates a topic, unless it exists. Topics and queues share their names.
///
/// It adopts the messages of an undeclared queue of this name, and keeps them for its first subscriptions. Until the
/// first one, it then adopts new messages too, and counts as one subscription of them.
///
/// Errors: `InvalidArgument` if a queue of this name is declared, or has jobs that a topic cannot hold; `TooLarge` if it
/// has more than [`crate::limits::TOPIC_ADOPTED_MAX`] messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeclareTopic {
    /// Name of the topic.
    pub topic: String,
    /// Whether the topic refuses a message that matches no subscription, instead of dropping it. Nil keeps the setting,
    /// which is false at first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refuse_unrouted: Option<bool>,
}

/// Answer to [`DeclareTopic`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicDeclared {
    /// False if the topic existed.
    pub made: bool,
}

/// An [`EnqueueBatch`] that only a topic takes, and that tells how many queues get each message.
///
/// Errors: those of [`EnqueueBatch`]; `NoSuchQueue` if there is no such topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Publish {
    /// The messages, with the topic as their queue.
    pub batch: EnqueueBatch,
}

/// Answer to [`Publish`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PublishedBatch {
    /// The ids in the topic.
    pub batch: EnqueuedBatch,
    /// For each message, the number of subscriptions that match its routing key. With 0, nobody gets it. For a
    /// duplicate, these are the subscriptions of now.
    pub subscriptions: Vec<u32>,
}

/// Gives a queue the messages that are published to a topic from now on. If the queue is subscribed already, replaces
/// its options and renews its lease.
///
/// Errors: `NoSuchQueue` if there is no such topic; `TooLarge` at a limit of subscriptions; `Overloaded` while the
/// queue's previous subscription is being removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SubscribeQueue {
    /// Name of the topic.
    pub topic: String,
    /// A queue of any group. It need not be declared, and may have partitions.
    pub queue: String,
    /// The queue gets the messages whose routing key matches any of these; all messages if there are none. Keys and
    /// filters are words between dots. In a filter, the word `*` matches one word, and `#` any number of words. At most
    /// [`crate::limits::TOPIC_FILTERS_MAX`].
    #[serde(default)]
    pub filters: Vec<String>,
    /// The subscription ends unless it is renewed within so many milliseconds of log time, from
    /// [`crate::limits::SESSION_MS_MIN`] to [`crate::limits::LEASE_MS_MAX`]; 0 for never.
    #[serde(default)]
    pub lease_ms: u32,
    /// The queue exists only for this subscription, so its messages are removed when the subscription ends. Needs the
    /// permission `queue:take` on the queue too.
    #[serde(default)]
    pub temporary: bool,
}

/// Answer to [`SubscribeQueue`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSubscribed {
    /// False if the queue was subscribed already. After a renewal, true means that messages may have been missed.
    pub made: bool,
}

/// Ends a subscription, and drops the messages that still wait in the topic for its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnsubscribeQueue {
    /// Name of the topic.
    pub topic: String,
    /// Name of the queue.
    pub queue: String,
    /// The client manages the topic, so it needs the permission `queue:manage` on that, and none on the queue.
    #[serde(default)]
    pub as_manager: bool,
}

/// Answer to [`UnsubscribeQueue`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueUnsubscribed {
    /// False if the queue was not subscribed.
    pub existed: bool,
    /// The messages that the queue had not confirmed yet.
    pub dropped: u64,
}

/// Returns a topic with its subscriptions, ordered by queue.
///
/// Errors: `NoSuchQueue` if there is no such topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowTopic {
    /// Name of the topic.
    pub topic: String,
}

/// Answer to [`ShowTopic`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicShown {
    /// Its summary.
    pub line: TopicLine,
    /// At most [`crate::limits::TOPIC_SUBSCRIPTIONS_MAX`].
    pub subscriptions: Vec<SubscriptionLine>,
}

/// A [`ShowTopic`] that also tells the topic's settings.
///
/// Errors: `NoSuchQueue` if there is no such topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeTopic {
    /// Name of the topic.
    pub topic: String,
}

/// Answer to [`DescribeTopic`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicDescribed {
    /// The topic and its subscriptions.
    pub shown: TopicShown,
    /// As in [`DeclareTopic::refuse_unrouted`].
    pub refuse_unrouted: bool,
    /// The adopted messages that it keeps for new subscriptions.
    pub adopted: u64,
    /// Whether it adopts new messages too. Its first subscription ends that, even that of a listener.
    pub is_adopting: bool,
}

/// Lists the topics of a group, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListTopics {
    /// The group.
    pub group: u32,
    /// Only topics whose names begin so.
    #[serde(default)]
    pub prefix: String,
    /// Only topics after this name: for the next page, the last name of the previous one.
    #[serde(default)]
    pub after: String,
}

/// Answer to [`ListTopics`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topics {
    /// At most [`crate::limits::QUEUES_LISTED_MAX`].
    pub topics: Vec<TopicLine>,
    /// Whether more topics follow.
    pub more: bool,
}

/// Summary of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicLine {
    /// Its name.
    pub topic: String,
    /// Its subscriptions.
    pub subscriptions: u32,
    /// The subscriptions whose queues do not take their next message.
    pub blocked: u32,
    /// The messages that some queue has yet to get.
    pub backlog: u64,
    /// The backlog at which publishers get `QueueFull`.
    pub backlog_max: u64,
}

/// A subscribed queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionLine {
    /// Name of the queue.
    pub queue: String,
    /// As in [`SubscribeQueue::filters`].
    pub filters: Vec<String>,
    /// Milliseconds until its lease ends; nil if it has none.
    pub lease_left_ms: Option<u64>,
    /// As in [`SubscribeQueue::temporary`].
    pub temporary: bool,
    /// The messages that the queue has got.
    pub delivered: u64,
    /// The messages that it has yet to get.
    pub backlog: u64,
    /// Why it does not take the next one; empty if it does.
    pub error: String,
}

impl Header {
    /// The routing key of a published message, at most [`ROUTING_KEY_BYTES_MAX`] bytes.
    pub const ROUTING_KEY: &str = "trine:routing_key";
    /// The topic that has copied a message to its queue.
    pub const TOPIC: &str = "trine:topic";
}

impl BatchMessage {
    /// A message for a topic, with a routing key unless that is empty.
    pub fn routed(routing_key: &str, body: impl Into<Bytes>) -> Self {
        let header = (!routing_key.is_empty()).then(|| Header::new(Header::ROUTING_KEY, routing_key));
        Self { headers: header.into_iter().collect(), ..Self::new(body) }
    }
}

impl DeclareTopic {
    /// Declares this topic.
    pub fn new(topic: impl Into<String>) -> Self {
        Self { topic: topic.into(), refuse_unrouted: None }
    }

    /// Sets whether the topic refuses a message that matches no subscription.
    pub fn refuse_unrouted(self, refuses: bool) -> Self {
        Self { refuse_unrouted: Some(refuses), ..self }
    }
}

impl Publish {
    /// Publishes this batch.
    pub fn new(batch: EnqueueBatch) -> Self {
        Self { batch }
    }
}

impl PublishedBatch {
    /// The answer for a batch whose messages match so many subscriptions.
    pub fn new(batch: EnqueuedBatch, subscriptions: Vec<u32>) -> Self {
        Self { batch, subscriptions }
    }
}

impl DescribeTopic {
    /// Asks for this topic.
    pub fn new(topic: impl Into<String>) -> Self {
        Self { topic: topic.into() }
    }
}

impl From<TopicShown> for TopicDescribed {
    fn from(shown: TopicShown) -> Self {
        Self { shown, ..Self::default() }
    }
}

impl SubscribeQueue {
    /// A permanent subscription to all messages.
    pub fn new(topic: impl Into<String>, queue: impl Into<String>) -> Self {
        Self { topic: topic.into(), queue: queue.into(), ..Self::default() }
    }

    /// Adds a filter.
    pub fn filter(mut self, filter: impl Into<String>) -> Self {
        self.filters.push(filter.into());
        self
    }
}

impl UnsubscribeQueue {
    /// Ends a subscription with the permissions that have made it.
    pub fn new(topic: impl Into<String>, queue: impl Into<String>) -> Self {
        Self { topic: topic.into(), queue: queue.into(), as_manager: false }
    }
}

impl ShowTopic {
    /// Asks for this topic.
    pub fn new(topic: impl Into<String>) -> Self {
        Self { topic: topic.into() }
    }
}

impl ListTopics {
    /// Asks for the first page.
    pub fn new(group: u32, prefix: impl Into<String>) -> Self {
        Self { group, prefix: prefix.into(), after: String::new() }
    }
}

/// A warning about the first filter that seems to have the syntax of another system. Such a filter is valid, but
/// matches only a routing key with that very text.
pub fn filter_warning(filters: &[String]) -> Option<String> {
    filters.iter().find_map(|filter| {
        let has_word = |wanted: &str| filter.split(['.', '/']).any(|word| word == wanted);
        let advice = if has_word(">") || filter.starts_with('%') || filter.ends_with('%') {
            "'#' stands for any number of words"
        } else if has_word("+") {
            "dots separate the words, and '*' stands for one word"
        } else if filter.contains([',', '|', ';', ' ']) {
            "give each alternative as a filter of its own"
        } else if filter.contains(['^', '\\', '[', '(', '?']) || filter.ends_with('$') {
            "the only wildcards are the words '*' and '#'"
        } else {
            return None;
        };
        Some(format!(
            "the filter '{filter}' seems to have another system's syntax, which counts as plain text: {advice}"
        ))
    })
}

fn check_filter(filter: &str) -> Result<(), Error> {
    validate::not_empty("a filter", filter)?;
    // `order*` would match only itself, and its subscriber would wait in vain.
    let is_plain_or_wildcard = |word: &str| word.len() == 1 || !word.contains(['*', '#']);
    validate::at_most("a filter", filter.len(), ROUTING_KEY_BYTES_MAX)?;
    validate::holds(
        filter.split('.').all(is_plain_or_wildcard),
        "in a filter, * and # stand for whole words: put dots around them, as in 'order.*' or 'order.#'",
    )
}

specs! {
    DeclareTopic { topic, refuse_unrouted } {
        check: [
            name("topic", topic),
            validate::holds(
                crate::placement::partition(topic).is_none(),
                "a name that ends in # and a number is that of a partition: give the topic another one",
            ),
        ],
        needs: [On(QueueManage, topic)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect { grows: Some(Growth::Other), ..Effect::NONE },
        level: if refuse_unrouted.is_some() { 6 } else { 1 },
    }
    Publish { batch } {
        check: [batch.check()],
        needs: [batch],
        routing: Names,
        class: {
            sends: batch.sends(),
            begins_work: batch.begins_work(),
            frees_room: false,
            applies_to_topic: batch.applies_to_topic(),
        },
        effect: Spec::effect(batch),
        level: Spec::level(batch),
    }
    DescribeTopic { topic } {
        check: [name("topic", topic)],
        needs: [On(QueueLook, topic)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    // It does not count as growth, because a lease has to be renewed while a disk is nearly full too.
    SubscribeQueue { topic, queue, filters, lease_ms, temporary } {
        check: [
            name("topic", topic),
            name("queue", queue),
            validate::holds(topic != queue, "a topic cannot subscribe to itself: name a queue"),
            count("filters", filters, 0, TOPIC_FILTERS_MAX),
            filters.iter().try_for_each(|filter| check_filter(filter)),
            at_most("the sum of the filters", filters.iter().map(String::len).sum(), TOPIC_FILTERS_BYTES_MAX),
            if *lease_ms == 0 { Ok(()) } else { in_range("lease_ms", *lease_ms, SESSION_MS_MIN, LEASE_MS_MAX) },
        ],
        needs: [On(QueueTake, topic), On(QueueSend, queue), temporary.then_some(On(QueueTake, queue))],
        routing: FirstName,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    UnsubscribeQueue { topic, queue, as_manager } {
        check: [name("topic", topic), name("queue", queue)],
        needs: [
            On(if *as_manager { QueueManage } else { QueueTake }, topic),
            (!as_manager).then_some(On(QueueSend, queue)),
        ],
        routing: FirstName,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: true },
        effect: Effect::NONE,
    }
    ShowTopic { topic } {
        check: [name("topic", topic)],
        needs: [On(QueueLook, topic)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    ListTopics { group, prefix, after } {
        check: [at_most("prefix", prefix.len(), NAME_BYTES_MAX), at_most("after", after.len(), NAME_BYTES_MAX)],
        needs: [OnAll(QueueLook, prefix)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
