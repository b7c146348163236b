//! Samples of topics, transfers and losses.

use trine_protocol::queue::*;
use trine_protocol::{Request, Response};

use super::answers;

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let mut listen = SubscribeQueue::new("orders", "orders.listener-7f").filter("eu.*").filter("#.paid");
    listen.lease_ms = 30_000;
    listen.temporary = true;
    let mut unsubscribe = UnsubscribeQueue::new("orders", "mail");
    unsubscribe.as_manager = true;
    let mut list_topics = ListTopics::new(2, "o");
    list_topics.after = "offers".into();
    let mut list_losses = ListLosses::new(2, "m");
    list_losses.after = "mail".into();
    let routed = EnqueueBatch::new("orders", [BatchMessage::routed("eu.paid", "one")]);
    let publish = EnqueueBatch { atomic: true, if_queue: Some(IfQueue::Declared), ..routed };
    let start = StartMove { queue: "failed".into(), ..StartMove::default() };
    let arriving = EnqueueBatch::new("mail", [BatchMessage::new("one")]);
    let mut bury = ChangeMessages::new("mail", vec![Pick { id: 41, token: 45, state: MessageState::Delayed }], None);
    bury.bury = true;
    let mut admitted = ApplyTransfer::new(2, "step", Some(arriving.clone()));
    admitted.is_admitted = true;
    let counted = Publish::new(EnqueueBatch { if_queue: None, ..publish.clone() });
    vec![
        ("declare topic", DeclareTopic::new("orders").into()),
        ("subscribe queue", SubscribeQueue::new("orders", "mail").into()),
        ("subscribe queue: everything", listen.into()),
        ("unsubscribe queue", unsubscribe.into()),
        ("show topic", ShowTopic::new("orders").into()),
        ("list topics", list_topics.into()),
        ("enqueue a batch, to publish it", publish.into()),
        ("start move by source", StartMoveBySource::new(start, "mail", Some("order *".into())).into()),
        ("apply transfer", ApplyTransfer::new(2, "step", Some(arriving)).into()),
        ("read transfer", ReadTransfer::new(2, "query").into()),
        ("list losses", list_losses.into()),
        ("change messages: bury", bury.into()),
        ("declare topic: refuse unrouted", DeclareTopic::new("orders").refuse_unrouted(true).into()),
        ("publish", counted.into()),
        ("describe topic", DescribeTopic::new("orders").into()),
        ("list feeds", ListFeeds::new(2, "mail", "failed").into()),
        ("apply transfer: admitted", admitted.into()),
    ]
}

fn topic_line() -> TopicLine {
    TopicLine { topic: "orders".into(), subscriptions: 1, blocked: 1, backlog: 9, backlog_max: 1_000 }
}

fn shown() -> TopicShown {
    let subscription = SubscriptionLine {
        queue: "mail".into(),
        filters: vec!["eu.*".into()],
        lease_left_ms: Some(29_200),
        temporary: true,
        delivered: 41,
        backlog: 9,
        error: "full".into(),
    };
    TopicShown { line: topic_line(), subscriptions: vec![subscription] }
}

fn described() -> TopicDescribed {
    let mut described = TopicDescribed::from(shown());
    described.refuse_unrouted = true;
    described.adopted = 3;
    described.is_adopting = true;
    described
}

fn feeds() -> Feeds {
    let mut feeds = Feeds::default();
    feeds.add(Feed::new(Feed::TOPIC, "orders", 9, "full"));
    feeds
}

fn loss() -> Loss {
    Loss {
        queue: "mail".into(),
        kind: "refused".into(),
        count: 3,
        first_ms: 9_000,
        last_ms: 70,
        sentence: "3 messages were refused".into(),
    }
}

answers! {
    let contents = vec![MessageContent { id: 41, body: "one".into(), headers: vec![Header::new("team", "billing")] }];
    let published = PublishedBatch::new(EnqueuedBatch { first_id: 41, ..EnqueuedBatch::default() }, vec![2]);
    [
        ("answer to declare topic", Response::DeclareTopic(TopicDeclared { made: true })),
        ("answer to subscribe queue", Response::SubscribeQueue(QueueSubscribed { made: true })),
        ("answer to unsubscribe queue", Response::UnsubscribeQueue(QueueUnsubscribed { existed: true, dropped: 9 })),
        ("answer to show topic", Response::ShowTopic(shown())),
        ("answer to list topics", Response::ListTopics(Topics { topics: vec![topic_line()], more: false })),
        ("answer to start move by source", Response::StartMoveBySource(MoveBySourceStarted { task: 50 })),
        ("answer to apply transfer", Response::ApplyTransfer(TransferApplied { result: "result".into() })),
        ("answer to read transfer", Response::ReadTransfer(TransferRead { result: "result".into(), contents })),
        ("answer to list losses", Response::ListLosses(Losses { losses: vec![loss()], more: false })),
        ("answer to publish", Response::Publish(published)),
        ("answer to describe topic", Response::DescribeTopic(described())),
        ("answer to list feeds", Response::ListFeeds(feeds())),
    ]
}
