//! Publishes to topics, and manages their subscriptions.

use trine_gateway::paging::Listing;
use trine_protocol::Error;
use trine_protocol::limits::{BATCH_MAX, LEASE_MS_MAX, ROUTING_KEY_BYTES_MAX, SESSION_MS_MIN, TOPIC_FILTERS_MAX};
use trine_protocol::operations::{self, Deleted, Publication};
use trine_protocol::queue::{
    BatchMessage, DeclareTopic, Header, ListTopics, QueueSubscribed, QueueUnsubscribed, ShowTopic, Submit,
    SubscribeQueue, SubscriptionLine, TopicDeclared, TopicDescribed, TopicLine, filter_warning,
};

use super::common::{NAME, QUEUE};
use super::form::{FLAG, Form, NUMBER, TEXT, nonempty, range, text};
use super::lists::{self, NEXT, OF_PREFIX, Page, Window};
use super::node::Caller;
use super::send::{MESSAGE, batch_message, batch_messages};
use super::trace;

const TOPIC: Form = NAME.about("Name of the topic.");
const FILTER: Form = nonempty(ROUTING_KEY_BYTES_MAX);
const TEMPORARY: Form =
    FLAG.about("The queue's messages go when the subscription ends. Its name has to begin with `TOPIC.listener-`.");

requests! {
    ROUTED = RoutedMessage(message: Submit) {
        ..MESSAGE;
        routing_key?: text(ROUTING_KEY_BYTES_MAX), "Words between dots, which the filters of subscriptions match."
            => set_routing_key(&mut message.headers, routing_key);
    };
}

answers! {
    pub(super) DECLARED = TopicDeclared(declared: TopicDeclared) { made: FLAG, "False if the topic existed." };
    pub(super) PUBLISHED = Published(published: Publication) {
        id: NUMBER, "The message's id in the topic. Each copy gets another one in its queue." => published.submitted.id;
        duplicate: FLAG, "Whether `id` is that of an earlier message with this `dedup_id`." => published.submitted.duplicate;
        subscriptions?: NUMBER, "The number of queues that get it. With 0, it is dropped.";
    };
    pub(super) SUBSCRIBED = QueueSubscribed(subscribed: QueueSubscribed, warning: Option<String>) {
        made: FLAG, "False if it was subscribed already. After a renewal, true means that it may have missed messages.";
        *warning?: TEXT, "Present if a filter seems to have the syntax of another system.";
    };
    pub(super) UNSUBSCRIBED = QueueUnsubscribed(unsubscribed: QueueUnsubscribed) {
        existed: FLAG, "False if the queue was not subscribed.";
        dropped: NUMBER, "The messages that still waited in the topic for it.";
    };
    pub(super) TOPIC_SUMMARY = TopicSummary(line: TopicLine) {
        topic: TOPIC;
        subscriptions_total: NUMBER, "The number of subscribed queues." => line.subscriptions;
        blocked: NUMBER, "Those of them that do not take their next message.";
        backlog: NUMBER, "The messages that some queue has yet to get.";
        backlog_max: NUMBER, "The backlog at which publishers get `QueueFull`.";
    };
    SUBSCRIPTION = TopicSubscription(line: SubscriptionLine) {
        queue: QUEUE;
        filters: TEXT.list(), "Empty if it gets all messages.";
        lease_left_ms?: NUMBER, "The rest of its lease, if it has one.";
        temporary: TEMPORARY;
        delivered: NUMBER, "The messages that the queue has got.";
        backlog: NUMBER, "The messages that it has yet to get.";
        error?: TEXT, "Why it does not take the next one.";
    };
    pub(super) SHOWN = TopicShown(topic: TopicDescribed) {
        ..TOPIC_SUMMARY => topic.shown.line;
        refuse_unrouted: FLAG, "Whether it refuses a message that matches no subscription.";
        adopted: NUMBER, "The adopted messages that it keeps for new subscriptions.";
        subscriptions: SUBSCRIPTION.list(), "Ordered by queue." => topic.shown.subscriptions;
    };
    pub(super) DELETED = TopicDeleted(deleted: Deleted) {
        existed: FLAG, "False if there was no such topic.";
        messages: NUMBER, "How many messages of its backlog the request has removed." => deleted.progress.messages;
        more: FLAG, "Whether some may be left. Repeat the request for them." => deleted.progress.more;
    };
}

routes! {
    /// Creates a topic, unless it exists. Topics and queues share their names.
    changes "/v1/topic/declare" {
        example: r#"{"topic": "events"}"#,
        request: DeclareTopicRequest(declare: DeclareTopic) {
            topic: TOPIC;
            refuse_unrouted?: FLAG, "Whether to refuse a message that matches no subscription. If absent, the setting stays.";
        },
        answer: DECLARED,
    }

    /// Gives a queue the messages that are published from now on. A repeat replaces the options and renews the lease.
    changes "/v1/topic/subscribe" {
        example: r#"{"topic": "events", "queue": "invoices", "filters": ["order.*"]}"#,
        request: SubscribeQueueRequest(subscribe: SubscribeQueue) {
            topic: TOPIC;
            queue: QUEUE;
            filters?: FILTER.list_of(0, TOPIC_FILTERS_MAX),
                "Only messages whose routing key matches one of these. `*` matches one word, `#` any number of words.";
            lease_ms?: range(SESSION_MS_MIN, LEASE_MS_MAX), "The subscription ends unless it is renewed in this time.";
            temporary?: TEMPORARY;
        },
        answer: SUBSCRIBED,
        execute: |caller| {
            let warning = filter_warning(&subscribe.filters);
            (caller.ask(subscribe).await?, warning)
        },
    }

    /// Publishes a message, which each matching queue gets once. The answer comes when a majority has it on disk.
    changes "/v1/topic/publish" {
        example: r#"{"topic": "events", "routing_key": "order.paid", "body": {"json": {"order": 17}}}"#,
        request: PublishRequest(message: Submit, topic: String) { *topic: TOPIC; ..ROUTED },
        answer: PUBLISHED,
        execute: |caller| publish(caller, &topic, batch_message(&trace::of(caller), message)?).await?,
    }

    /// Publishes messages in their order: all of them, or none.
    changes "/v1/topic/publish-batch" {
        example: r#"{"topic": "events", "messages": [{"routing_key": "order.paid", "body": {"text": "17"}}]}"#,
        request: PublishBatchRequest(topic: String, messages: Vec<Submit>) {
            *topic: TOPIC;
            *messages: ROUTED.list_of(1, BATCH_MAX as usize), "Each has a routing key of its own.";
        },
        answer: PublishedBatch(results: Vec<Publication>) { *results: PUBLISHED.list(), "One for each message." },
        execute: |caller| operations::publish_counted(caller.node, &topic, batch_messages(caller, messages)?).await?,
    }

    /// Shows a topic with its subscriptions and their backlogs.
    reads "/v1/topic/show" {
        example: r#"{"topic": "events"}"#,
        request: ShowTopicRequest(show: ShowTopic) { topic: TOPIC },
        answer: SHOWN,
        execute: |caller| operations::describe_topic(caller.node, &show.topic).await?,
    }

    /// Lists the topics.
    reads "/v1/topic/list" {
        example: r#"{"prefix": "ev"}"#,
        request: ListTopicsRequest(window: Window) { ..OF_PREFIX },
        answer: TopicPage(page: Page) { items: lists::items(&TOPIC_SUMMARY); next?: NEXT },
        execute: |caller| {
            lists::page(caller, window, |group, prefix, after| ListTopics::new(group, prefix).after(after).into()).await?
        },
    }

    /// Ends a subscription, and drops the messages that still wait in the topic for its queue.
    changes "/v1/topic/unsubscribe" {
        example: r#"{"topic": "events", "queue": "invoices"}"#,
        request: UnsubscribeQueueRequest(topic: String, queue: String) { *topic: TOPIC; *queue: QUEUE },
        answer: UNSUBSCRIBED,
        execute: |caller| operations::unsubscribe_queue(caller.node, &topic, &queue).await?,
    }

    /// Deletes a topic with its subscriptions and its backlog. Repeat it if it fails half-way.
    changes "/v1/topic/delete" {
        example: r#"{"topic": "events"}"#,
        request: DeleteTopicRequest(topic: String) { *topic: TOPIC },
        answer: DELETED,
        execute: |caller| operations::delete_topic(caller.node, &topic, &caller.has_time()).await?,
    }
}

/// Sets the routing key's header. A message that a consumer publishes again has one already, which is replaced.
fn set_routing_key(headers: &mut Vec<Header>, routing_key: String) {
    headers.retain(|header| header.name != Header::ROUTING_KEY);
    if !routing_key.is_empty() {
        headers.push(Header::new(Header::ROUTING_KEY, routing_key));
    }
}

async fn publish(caller: Caller<'_>, topic: &str, message: BatchMessage) -> Result<Publication, Error> {
    let mut published = operations::publish_counted(caller.node, topic, vec![message]).await?;
    Ok(published.pop().expect("each message has a result"))
}
