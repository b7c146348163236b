//! The rules of topics that need no faults. `tests::transfers` has the others.

use super::jobs::unique;
use super::*;
use crate::commands::dequeue;

/// The topic `t`, with these subscribed queues.
fn topic_with(queues: &[&str]) -> Group {
    let mut group = Group::default();
    group.call(DeclareTopic::new("t")).unwrap();
    for queue in queues {
        group.call(SubscribeQueue::new("t", *queue)).unwrap();
    }
    group
}

fn listener() -> SubscribeQueue {
    let mut subscribe = SubscribeQueue::new("t", "t.listener-1");
    (subscribe.lease_ms, subscribe.temporary) = (1_000, true);
    subscribe
}

#[test]
fn a_full_queue_delays_only_itself_until_the_topic_is_full() {
    let mut group = topic_with(&["slow", "fast"]);
    group.declare("slow", Policy { messages_max: 1, ..Policy::default() });
    group.call(Amend::new("t", vec![Setting::MessagesMax(3)])).unwrap();
    for letter in ["a", "b", "c", "d", "e"] {
        group.send("t", letter);
        group.run();
    }
    assert_eq!(group.letters(["slow", "fast"]), ["a", "abcd"]);
    assert_eq!(group.losses(), ["t refused 1", "t transfer_blocked 1"]);
    assert!(group.explained("t", About::Queue).starts_with("3 messages wait for queue 'slow': QueueFull"));

    group.call(UnsubscribeQueue::new("t", "slow")).unwrap();
    group.run();
    assert_eq!(group.letters(["t", "slow"]), ["", "a"]);
    assert_eq!(group.losses(), ["t refused 1", "t dropped 3"]);
}

#[test]
fn a_message_goes_to_the_subscriptions_of_its_moment_and_waits_in_a_paused_topic() {
    let mut group = topic_with(&[]);
    group.set_flow("t", Flow::Paused);
    group.send("t", "x");
    for (filter, letter) in [("eu.*", "a"), ("us.*", "y"), ("#.paid", "b")] {
        group.call(SubscribeQueue::new("t", "q").filter(filter)).unwrap();
        group.call(EnqueueBatch::new("t", [BatchMessage::routed("eu.paid", letter)])).unwrap();
    }
    group.run();
    assert_eq!(group.letters(["t", "q"]), ["ab", ""]);
    group.set_flow("t", Flow::Open);
    group.run();
    assert_eq!((group.letters(["t", "q"]), group.losses()), (["".into(), "ab".into()], vec!["t unrouted 2".into()]));
    let headers = [Header::new(Header::ROUTING_KEY, "eu.paid"), Header::new(Header::TOPIC, "t")];
    assert_eq!(group.messages("q")[0].attributes.headers, headers);
}

#[test]
fn a_listener_ends_with_its_lease_or_its_topic_and_leaves_nothing() {
    for deletes_topic in [false, true] {
        let mut group = topic_with(&[]);
        for made in [true, false] {
            assert_eq!(group.call(listener()), Ok(Response::SubscribeQueue(QueueSubscribed { made })));
            group.send("t", "a");
            group.pass(900);
        }
        assert_eq!(group.letters(["t.listener-1"]), ["aa"]);
        if deletes_topic {
            group.call(DeleteQueue::new("t")).unwrap();
        }
        group.pass(if deletes_topic { 0 } else { 100 });
        assert!(group.state.is_empty() && group.state.due_work().is_empty());
    }
}

#[test]
fn no_single_message_blocks_a_subscription() {
    let mut group = topic_with(&["q"]);
    group.declare("q", Policy { bytes_max: 3, age_ms_max: 100, ..Policy::default() });
    group.submit("t", "large", BatchJob::default());
    group.send_with("t", "d", EnqueueOptions { delay_ms: 500, ..EnqueueOptions::default() });
    group.send("t", "a");
    group.run();
    assert_eq!(group.letters(["q"]), ["l"]);
    group.pass(100);
    assert_eq!((group.letters(["q"]), group.in_state("q", MessageState::Delayed)[0].due_in_ms), (["a".into()], 400));
}

#[test]
fn the_limits_of_a_partitioned_queue_are_those_of_each_partition() {
    for overflow in [Overflow::Reject, Overflow::DropOldest] {
        let mut group = topic_with(&["q"]);
        for (queue, partitions) in [("q#0", 0), ("q#1", 0), ("q", 2)] {
            group.declare(queue, Policy { partitions, messages_max: 1, overflow, ..Policy::default() });
        }
        for (number, letters) in [(0, "aa"), (1, "b")] {
            let key = (0..).map(|key: u32| key.to_string()).find(|key| partition_of(key, 2) == number).unwrap();
            group.send_with("t", letters, EnqueueOptions { key, ..EnqueueOptions::default() });
        }
        group.run();
        group.run();
        assert_eq!(group.letters(["q#0", "q#1"]), ["a", "b"]);
        while group.call(Purge { queue: "q".into(), state: None }).is_ok() {}
        assert_eq!(group.state.len(), 2, "a purge covers what waits for a partition");
    }
}

#[test]
fn a_topic_refuses_what_only_a_queue_can_do() {
    let mut group = topic_with(&[]);
    group.send("q", "a");
    let mut misnamed = listener();
    misnamed.queue = "q".into();
    let refused: [trine_protocol::Request; 7] = [
        DeclareTopic::new("q").into(),
        misnamed.into(),
        SubscribeQueue::new("t", "q").filter("order*").into(),
        Undeclare { queue: "t".into() }.into(),
        Declare { queue: "t".into(), policy: Policy { partitions: 2, ..Policy::default() } }.into(),
        StartMove { queue: "t".into(), to: "q".into(), per_second: 0 }.into(),
        Submit { unique: unique("k").unique, ..Submit::new(Enqueue { queue: "t".into(), ..Enqueue::default() }) }
            .into(),
    ];
    for request in refused {
        assert_eq!(group.call(request.clone()).unwrap_err().code, ErrorCode::InvalidArgument, "{request:?}");
    }
    let at = group.next_entry();
    assert!(
        dequeue::dequeue(&mut group.state.engine, at, &Dequeue { queue: "t".into(), ..Dequeue::default() }).is_err()
    );
}
