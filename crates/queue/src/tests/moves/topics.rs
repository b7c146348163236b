//! The rules of topics that need no faults. `tests::transfers` has the others.

use trine_primitives::record::encode;
use trine_protocol::limits::{TOPIC_ADOPTED_MAX, TOPIC_ADOPTED_MS};
use trine_protocol::{Reason, Rpc};

use super::jobs::unique;
use super::*;
use crate::commands::dequeue;
use crate::jobs::event::Part;
use crate::request::transfer::{PublishNumber, Step, Work};

/// The topic `t`, with these subscribed queues.
pub(super) fn topic_with(queues: &[&str]) -> Group {
    let mut group = Group::default();
    group.call(DeclareTopic::new("t")).unwrap();
    for queue in queues {
        group.call(SubscribeQueue::new("t", *queue)).unwrap();
    }
    group
}

pub(super) fn listener() -> SubscribeQueue {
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
    group.declare("q", Policy::default());
    let mut misnamed = listener();
    misnamed.queue = "q".into();
    let timing = Timing { every_ms: 1_000, ..Timing::default() };
    let definition = Box::new(Schedule { timing, skip_if_unfinished: true, ..Schedule::default() });
    let refused: [trine_protocol::Request; 13] = [
        Declare { queue: "t".into(), policy: Policy { max_deliveries: 2, ..Policy::default() } }.into(),
        Amend::new("t", vec![Setting::InFlightMax(1)]).into(),
        Amend::new("t", vec![Setting::DeadTo("q".into())]).into(),
        Hold { queue: "t".into(), for_ms: 1_000, ..Hold::default() }.into(),
        CancelMove { queue: "t".into(), task: 0 }.into(),
        PutSchedule { queue: "t".into(), schedule: "s".into(), definition }.into(),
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

/// The topic `t` with the plain queue `q`, and `p` with two partitions. Also gives a key that belongs to `p#0`.
fn plain_and_partitioned(policy: &Policy) -> (Group, EnqueueOptions) {
    let mut group = topic_with(&["p", "q"]);
    for (queue, partitions) in [("q", 0), ("p#0", 0), ("p#1", 0), ("p", 2)] {
        group.declare(queue, Policy { partitions, ..policy.clone() });
    }
    let key = (0..).map(|key: u32| key.to_string()).find(|key| partition_of(key, 2) == 0).unwrap();
    (group, EnqueueOptions { key, ..EnqueueOptions::default() })
}

#[test]
fn a_copy_does_not_age_while_it_waits_for_room() {
    let (mut group, keyed) = plain_and_partitioned(&Policy { messages_max: 1, age_ms_max: 100, ..Policy::default() });
    group.send_with("t", "abc", keyed);
    group.run();
    group.run();
    for letter in ["a", "b", "c"] {
        assert_eq!(group.letters(["q", "p#0"]), [letter; 2]);
        group.pass(100);
    }
}

#[test]
fn a_delayed_copy_keeps_its_place_and_ages_from_the_end_of_its_delay() {
    let (mut group, keyed) = plain_and_partitioned(&Policy { age_ms_max: 100, ..Policy::default() });
    group.send_with("t", "a", EnqueueOptions { delay_ms: 500, ..keyed.clone() });
    group.send_with("t", "b", keyed);
    group.run();
    group.run();
    for queue in ["q", "p#0"] {
        let delayed = &group.in_state(queue, MessageState::Delayed)[0];
        assert_eq!(delayed.due_in_ms, 500);
        assert!(delayed.id < group.messages(queue)[0].id);
    }
    group.pass(499);
    group.pass(100);
    assert_eq!(group.letters(["q", "p#0"]), ["a"; 2]);
    group.pass(1);
    assert_eq!(group.letters(["q", "p#0"]), [""; 2]);
}

#[test]
fn a_copy_that_its_partition_refuses_keeps_its_delay() {
    let (mut group, keyed) = plain_and_partitioned(&Policy { messages_max: 1, ..Policy::default() });
    group.send_with("t", "ab", EnqueueOptions { delay_ms: 500, ..keyed });
    group.run();
    group.pass(100);
    group.call(Purge { queue: "p#0".into(), state: None }).unwrap();
    group.run();
    let delayed = &group.in_state("p#0", MessageState::Delayed)[0];
    assert_eq!((delayed.body[0], delayed.due_in_ms), (b'b', 400));
}

#[test]
fn a_late_copy_does_not_revive_the_queue_of_a_listener() {
    let mut group = topic_with(&[]);
    let queue = listener().queue;
    let close = Step::Close { from: 0, subscription: 7, temporary_queue: Some(queue.clone()) };
    group.call(ApplyTransfer::new(0, encode(&close), None)).unwrap();
    let copy =
        Step::Copy { from: 0, subscription: 7, numbers: vec![PublishNumber { token: 1, id: 1 }], to_listener: true };
    let batch = EnqueueBatch::new(&queue, [BatchMessage::new("a")]);
    group.call(ApplyTransfer::new(0, encode(&copy), Some(batch))).unwrap();
    assert!(group.state.is_empty());
}

pub(super) fn publish(group: &mut Group, topic: &str, keys: &[&str]) -> Result<Vec<u32>, Error> {
    let messages = keys.iter().map(|key| BatchMessage::routed(key, key.to_string()));
    let response = group.call(Publish::new(EnqueueBatch { atomic: true, ..EnqueueBatch::new(topic, messages) }))?;
    Ok(Publish::answer(response).unwrap().subscriptions)
}

#[test]
fn a_publisher_learns_how_many_queues_get_each_message_or_is_refused() {
    let mut group = topic_with(&[]);
    group.call(SubscribeQueue::new("t", "one").filter("a").filter("a.#")).unwrap();
    group.call(SubscribeQueue::new("t", "two").filter("a").filter("b")).unwrap();
    assert_eq!(publish(&mut group, "t", &["a", "x", "b"]), Ok(vec![2, 0, 1]));

    group.call(DeclareTopic::new("t").refuse_unrouted(true)).unwrap();
    group.call(DeclareTopic::new("t")).unwrap();
    assert_eq!(publish(&mut group, "t", &["a", "x"]).unwrap_err().reason(), Some(Reason::Unrouted));
    let send = Submit::new(Enqueue { queue: "t".into(), ..Enqueue::default() });
    assert_eq!(group.call(send).unwrap_err().reason(), Some(Reason::Unrouted));
    group.run();
    assert_eq!(group.letters(["one", "two"]), ["a", "ab"]);
    assert_eq!(group.losses(), ["t refused 3", "t unrouted 1"]);

    group.declare("q", Policy::default());
    assert_eq!(publish(&mut group, "q", &["a"]).unwrap_err().code, ErrorCode::NoSuchQueue);
}

#[test]
fn a_topic_keeps_early_messages_for_the_subscriptions_of_its_deploy() {
    let mut group = topic_with(&["other"]);
    let early = |key: &str| BatchMessage::routed(key, key.to_owned());
    group.call(EnqueueBatch::new("new", [early("a")])).unwrap();
    // More than a page matches no filter, and the last bucket of ids has an older token than the first.
    for _ in 0..2 {
        group.call(EnqueueBatch::new("new", vec![early("x"); 256])).unwrap();
    }
    group.send("t", "o");
    group.call(EnqueueBatch::new("new", ["a", "b"].map(early))).unwrap();
    group.call(DeclareTopic::new("new")).unwrap();
    group.pass(2 * TOPIC_ADOPTED_MS);

    group.call(SubscribeQueue::new("new", "first").filter("a").filter("c")).unwrap();
    group.run();
    group.call(UnsubscribeQueue::new("new", "first")).unwrap();
    group.run();
    group.call(SubscribeQueue::new("new", "first").filter("a").filter("c")).unwrap();
    group.pass(TOPIC_ADOPTED_MS - 1);
    group.call(SubscribeQueue::new("new", "second").filter("b").filter("c")).unwrap();
    group.run();
    group.pass(1);
    group.call(SubscribeQueue::new("new", "late")).unwrap();
    assert_eq!(publish(&mut group, "new", &["c"]), Ok(vec![3]));
    group.run();
    assert_eq!(group.letters(["first", "second", "late", "new"]), ["aac", "bc", "c", ""]);
    assert_eq!(group.losses(), ["new unrouted 512"]);
}

/// The topic `t`, which has adopted a message for each of these routing keys.
pub(super) fn topic_adopting(keys: &[&'static str]) -> Group {
    let mut group = Group::default();
    group.call(EnqueueBatch::new("t", keys.iter().map(|key| BatchMessage::routed(key, *key)))).unwrap();
    group.call(DeclareTopic::new("t")).unwrap();
    group
}

#[test]
fn a_topic_that_refuses_unrouted_messages_keeps_early_ones_until_a_queue_wants_them() {
    let mut group = topic_adopting(&["a", "b", "c"]);
    group.call(DeclareTopic::new("t").refuse_unrouted(true)).unwrap();
    group.call(SubscribeQueue::new("t", "first").filter("a")).unwrap();
    for _ in 0..3 {
        group.run();
        group.pass(TOPIC_ADOPTED_MS);
    }
    assert_eq!(group.letters(["first", "t"]), ["a", "bc"]);
    assert_eq!(group.state.engine.jobs.topics.adopted("t"), 2);

    group.call(SubscribeQueue::new("t", "late").filter("a").filter("b")).unwrap();
    group.call(UnsubscribeQueue::new("t", "first")).unwrap();
    group.run();
    group.call(SubscribeQueue::new("t", "first")).unwrap();
    group.run();
    group.pass(TOPIC_ADOPTED_MS);
    assert_eq!(group.letters(["first", "late", "t"]), ["ac", "b", ""]);
    assert_eq!(group.losses(), [""; 0]);
}

#[test]
fn a_corrected_filter_gets_the_early_messages() {
    let mut group = topic_adopting(&["a", "b"]);
    group.call(SubscribeQueue::new("t", "all")).unwrap();
    for filter in ["typo", "a", "another typo", "a", "b"] {
        group.call(SubscribeQueue::new("t", "q").filter(filter)).unwrap();
        group.pass(1);
    }
    group.pass(TOPIC_ADOPTED_MS);
    assert_eq!(group.letters(["all", "q", "t"]), ["ab", "ab", ""]);
    assert_eq!(group.state.engine.jobs.topics.subscription_lines("t", 0)[1].delivered, 2);
    group.call(DeleteQueue::new("t")).unwrap();
    group.run();
    assert!(!group.state.engine.jobs.topics.has_rows());
}

#[test]
fn early_messages_wait_for_a_new_filter_and_come_before_later_ones() {
    let mut group = topic_adopting(&["a", "c", "b", "x"]);
    group.declare("q", Policy { messages_max: 1, ..Policy::default() });
    group.call(SubscribeQueue::new("t", "q").filter("a").filter("b")).unwrap();
    group.run();
    group.call(SubscribeQueue::new("t", "q").filter("a").filter("c").filter("d")).unwrap();
    assert_eq!(publish(&mut group, "t", &["d"]), Ok(vec![1]));
    assert_eq!(group.state.engine.jobs.topics.subscription_lines("t", 0)[0].backlog, 2);
    group.pass(2 * TOPIC_ADOPTED_MS);
    group.declare("q", Policy::default());
    for _ in 0..4 {
        group.pass(TOPIC_ADOPTED_MS);
    }
    assert_eq!(group.letters(["q"]), ["abcd"]);
    assert_eq!(group.losses(), ["t unrouted 1"]);
}

/// The queue `q` has got no early message, and has changed its filter while `b` is on its way. `c` was published since.
fn changed_filter_behind_a_backlog() -> Group {
    let mut group = topic_adopting(&["a"]);
    group.call(SubscribeQueue::new("t", "all")).unwrap();
    group.call(SubscribeQueue::new("t", "q").filter("b")).unwrap();
    group.run();
    group.set_flow("t", Flow::Paused);
    let options = Some(Box::new(EnqueueOptions { ttl_ms: 3 * TOPIC_ADOPTED_MS, ..EnqueueOptions::default() }));
    group.call(EnqueueBatch::new("t", [BatchMessage { options, ..BatchMessage::routed("b", "b") }])).unwrap();
    group.call(SubscribeQueue::new("t", "q")).unwrap();
    publish(&mut group, "t", &["c"]).unwrap();
    group
}

#[test]
fn a_new_filter_gets_early_messages_however_its_backlog_ends() {
    for (periods, letters) in [(2, "bac"), (4, "ac")] {
        let mut group = changed_filter_behind_a_backlog();
        (0..periods).for_each(|_| group.pass(TOPIC_ADOPTED_MS));
        group.set_flow("t", Flow::Open);
        // The old backlog, the end of the old id, and the new backlog.
        (0..3).for_each(|_| group.pass(1));
        assert_eq!(group.letters(["q"]), [letters]);
        (0..2).for_each(|_| group.pass(TOPIC_ADOPTED_MS));
        assert_eq!(group.letters(["t"]), [""]);
    }

    let mut group = changed_filter_behind_a_backlog();
    let ended = UnsubscribeQueue::answer(group.call(UnsubscribeQueue::new("t", "q")).unwrap()).unwrap();
    group.set_flow("t", Flow::Open);
    (0..3).for_each(|_| group.pass(TOPIC_ADOPTED_MS));
    assert_eq!((ended.dropped, group.letters(["q", "t"])), (2, ["", ""].map(String::from)));
}

#[test]
fn a_topic_that_has_adopted_messages_adopts_all_until_its_first_subscription() {
    let mut group = topic_adopting(&["a"]);
    group.call(Amend::new("t", vec![Setting::MessagesMax(2)])).unwrap();
    group.send("t", "b");
    assert_eq!(publish(&mut group, "t", &["c"]), Ok(vec![1]));
    assert_eq!(publish(&mut group, "t", &["x"]).unwrap_err().code, ErrorCode::QueueFull);
    group.pass(2 * TOPIC_ADOPTED_MS);
    group.call(SubscribeQueue::new("t", "first")).unwrap();
    group.call(SubscribeQueue::new("t", "second").filter("c").filter("d")).unwrap();
    assert_eq!(publish(&mut group, "t", &["d"]), Ok(vec![2]));
    group.run();
    group.pass(TOPIC_ADOPTED_MS);
    assert_eq!(group.letters(["first", "second", "t"]), ["abcd", "cd", ""]);
    assert!(group.losses().iter().all(|loss| loss.starts_with("t refused")));
}

#[test]
fn a_topic_refuses_more_messages_than_it_may_adopt() {
    let mut group = topic_adopting(&["a"]);
    let batch = EnqueueBatch { atomic: true, ..EnqueueBatch::new("t", vec![BatchMessage::new(""); 250]) };
    for _ in 0..TOPIC_ADOPTED_MAX / 250 {
        group.execute(batch.clone().into()).unwrap();
    }
    assert_eq!(group.execute(batch.clone().into()).unwrap_err().code, ErrorCode::QueueFull);
    group.execute(SubscribeQueue::new("t", "q").into()).unwrap();
    group.execute(batch.into()).unwrap();
}

#[test]
fn a_topic_adopts_no_more_once_it_has_had_a_listener_or_refuses_unrouted_messages() {
    let mut group = topic_adopting(&["a"]);
    group.call(listener()).unwrap();
    group.pass(1_000);
    assert_eq!(publish(&mut group, "t", &["b"]), Ok(vec![0]));

    let mut group = topic_adopting(&["a"]);
    group.call(DeclareTopic::new("t").refuse_unrouted(true)).unwrap();
    assert_eq!(publish(&mut group, "t", &["b"]).unwrap_err().reason(), Some(Reason::Unrouted));
}

#[test]
fn an_early_message_is_not_unrouted_while_a_queue_may_yet_get_it() {
    let mut group = topic_adopting(&["a", "x", "a"]);
    group.set_flow("t", Flow::Paused);
    group.call(SubscribeQueue::new("t", "slow").filter("a")).unwrap();
    group.pass(TOPIC_ADOPTED_MS);
    assert_eq!(group.losses(), [""; 0]);

    group.set_flow("t", Flow::Open);
    group.run();
    group.pass(TOPIC_ADOPTED_MS);
    group.run();
    assert_eq!(group.letters(["slow", "t"]), ["aa", ""]);
    assert_eq!(group.losses(), ["t unrouted 1"]);
}

#[test]
fn a_topic_adopts_no_unique_job_and_its_deletion_ends_the_adoption() {
    let mut group = Group::default();
    group.submit("jobs", "a", unique("k"));
    assert!(group.call(DeclareTopic::new("jobs")).unwrap_err().message.contains("cannot adopt"));
    group.send("t", "a");
    group.call(DeclareTopic::new("t")).unwrap();
    assert_eq!(group.state.engine.jobs.topics.adopted("t"), 1);
    group.call(DeleteQueue::new("t")).unwrap();
    assert!(!group.state.engine.jobs.topics.has_rows());
}

#[test]
fn a_schedule_needs_a_routing_key_that_its_topic_takes() {
    let headers = vec![Header::new(Header::ROUTING_KEY, "a".repeat(256))];
    let timing = Timing { every_ms: 1_000, ..Timing::default() };
    let definition = Box::new(Schedule { timing, headers, ..Schedule::default() });
    let put = PutSchedule { queue: "t".into(), schedule: "s".into(), definition };
    assert_eq!(topic_with(&[]).call(put).unwrap_err().code, ErrorCode::TooLarge);
}

#[test]
fn an_entry_expires_fewer_messages_if_many_subscriptions_wait_for_them() {
    let mut group = topic_with(&[]);
    for number in 0..400 {
        group.execute(SubscribeQueue::new("t", format!("q{number}")).into()).unwrap();
    }
    group.send_with("t", &"a".repeat(256), EnqueueOptions { ttl_ms: 1, ..EnqueueOptions::default() });
    group.now_ms += 1;
    group.next_entry();
    assert!((1..256).contains(&group.state.len()));
    group.now_ms += 1;
    group.next_entry();
    assert!(group.state.is_empty());
}

#[test]
fn a_group_lists_what_it_sends_to_a_queue() {
    let mut group = topic_with(&["q"]);
    for queue in ["q", "failed"] {
        group.declare(queue, Policy::default());
    }
    group.send("t", "abc");
    group.send("failed", "ab");
    group.start("failed", "", 0);
    group.send("source", "a");
    group.kill("source", "q");
    let feeds = [(Feed::TOPIC, "t", 3), (Feed::MOVE, "failed", 2), (Feed::DEAD_LETTERS, "source", 1)];
    let expected = feeds.map(|(kind, name, waiting)| Feed::new(kind, name, waiting, ""));
    assert_eq!(group.state.list_feeds(&ListFeeds::new(0, "q", "failed")).feeds, expected);
    assert_eq!(group.state.list_feeds(&ListFeeds::new(0, "other", "")).feeds, []);
}

#[test]
fn a_subscription_counts_only_the_early_messages_that_it_gets() {
    let mut group = topic_adopting(&["a", "x", "a", "x"]);
    group.call(SubscribeQueue::new("t", "q").filter("a")).unwrap();
    group.call(SubscribeQueue::new("t", "typo").filter("b")).unwrap();
    group.run();
    let lines = group.state.engine.jobs.topics.subscription_lines("t", 0);
    assert_eq!(Vec::from_iter(lines.iter().map(|line| (line.delivered, line.backlog))), [(2, 0), (0, 0)]);
}

#[test]
fn an_early_message_that_has_reached_its_queues_is_not_lost_when_the_topic_removes_it() {
    let expires = vec![Setting::AgeMsMax(1_000)];
    let drops_oldest = vec![Setting::MessagesMax(1), Setting::Overflow(Overflow::DropOldest)];
    for (settings, loss) in [(expires, "t expired 1"), (drops_oldest, "t dropped 1")] {
        let mut group = topic_adopting(&["a", "x", "a"]);
        group.call(SubscribeQueue::new("t", "q").filter("a")).unwrap();
        group.run();
        group.call(Amend::new("t", settings)).unwrap();
        group.pass(1_000);
        publish(&mut group, "t", &["a"]).unwrap();
        group.run();
        assert_eq!(group.letters(["q"]), ["aaa"]);
        assert_eq!(group.losses(), [loss]);
    }
}

#[test]
fn early_messages_leave_the_bounds_of_their_topic_to_the_publishers() {
    for bound in [Setting::MessagesMax(2), Setting::BytesMax(2)] {
        let mut group = topic_adopting(&["a", "b", "c"]);
        group.call(Amend::new("t", vec![bound])).unwrap();
        group.call(DeclareTopic::new("t").refuse_unrouted(true)).unwrap();
        group.call(SubscribeQueue::new("t", "q").filter("d")).unwrap();
        let atomic = EnqueueBatch { atomic: true, ..EnqueueBatch::new("t", vec![BatchMessage::routed("d", "d"); 2]) };
        // In the second round, the topic keeps them only because they have matched no filter.
        for _ in 0..2 {
            group.call(atomic.clone()).unwrap();
            assert_eq!(group.call(atomic.clone()).unwrap_err().code, ErrorCode::QueueFull);
            group.run();
            group.pass(TOPIC_ADOPTED_MS);
        }
        assert_eq!(group.letters(["q", "t"]), ["dddd", "abc"]);
    }
}

#[test]
fn a_queue_that_has_got_no_early_message_gets_all_when_it_subscribes_again() {
    let mut group = topic_adopting(&["a", "b"]);
    group.call(SubscribeQueue::new("t", "all")).unwrap();
    group.call(SubscribeQueue::new("t", "q").filter("typo")).unwrap();
    group.run();
    for _ in 0..2 {
        group.call(UnsubscribeQueue::new("t", "q")).unwrap();
        group.run();
        group.call(SubscribeQueue::new("t", "q").filter("a")).unwrap();
        group.run();
    }
    assert_eq!(group.letters(["all", "q"]), ["ab", "a"]);
}

#[test]
fn a_late_report_from_a_deleted_topic_does_not_reach_a_new_one_of_its_name() {
    let mut group = topic_adopting(&["a"]);
    group.call(SubscribeQueue::new("t", "q")).unwrap();
    let topics = &group.state.engine.jobs.topics;
    let subscription = topics.of_topic("t").next().unwrap().1.id;
    let report =
        Step::MatchAdopted { subscription, wanted: topics.waiting(subscription, 0).collect(), unwanted: vec![] };

    group.call(DeleteQueue::new("t")).unwrap();
    group.send("t", "b");
    group.call(DeclareTopic::new("t")).unwrap();
    group.call(ApplyTransfer::new(0, encode(&report), None)).unwrap();
    group.call(SubscribeQueue::new("t", "other")).unwrap();
    group.state.engine.jobs.topics.check_invariants(&group.state.engine.store);
    group.run();
    assert_eq!(group.letters(["q", "other"]), ["", "b"]);
}

/// Otherwise a late copy of a purged or expired message could arrive behind newer ones.
#[test]
fn a_changed_filter_copies_under_its_new_id_only_when_the_queue_has_closed_the_old_one() {
    let mut group = changed_filter_behind_a_backlog();
    let (_, old) = group.state.engine.jobs.topics.of_topic("t").find(|((_, queue), _)| queue == "q").unwrap();
    let old_work = Work::Subscription { id: old.id, queue: "q".to_owned() };
    group.call(Purge { queue: "t".into(), state: None }).unwrap();
    publish(&mut group, "t", &["d"]).unwrap();
    group.next_entry();
    let is_for_q = |work: &Work| matches!(work, Work::Subscription { queue, .. } if queue == "q");
    assert_eq!(Vec::from_iter(group.state.engine.jobs.topics.due_work().filter(is_for_q)), [old_work]);

    group.set_flow("t", Flow::Open);
    (0..2).for_each(|_| group.pass(1));
    assert_eq!(group.letters(["q"]), ["d"]);
}

#[test]
fn each_step_of_a_change_of_filters_wakes_the_next() {
    let woken = |group: &mut Group| Vec::from_iter(group.state.engine.jobs.topics.take_woken());
    let work = |id| [Work::Subscription { id, queue: "q".to_owned() }];
    let id_of = |group: &Group| group.state.engine.jobs.topics.of_topic("t").next().unwrap().1.id;
    let mut group = topic_adopting(&["a"]);
    group.call(SubscribeQueue::new("t", "q").filter("a")).unwrap();
    let subscription = id_of(&group);

    group.call(SubscribeQueue::new("t", "q").filter("b")).unwrap();
    assert_eq!(woken(&mut group), work(subscription));
    let confirm = Step::Confirm { subscription, through: u64::MAX, error: String::new() };
    group.call(ApplyTransfer::new(0, encode(&confirm), None)).unwrap();
    assert_eq!(woken(&mut group), work(subscription));
    // Without an early message left for it, only the new one gives the new id work.
    group.call(Purge { queue: "t".into(), state: None }).unwrap();
    publish(&mut group, "t", &["b"]).unwrap();
    group.call(ApplyTransfer::new(0, encode(&Step::Forget { subscription }), None)).unwrap();
    assert_ne!(id_of(&group), subscription);
    assert_eq!(woken(&mut group), work(id_of(&group)));
}

#[test]
fn a_change_of_filters_does_not_delete_a_queue_that_has_become_temporary() {
    let mut group = topic_adopting(&["a", "b"]);
    let queue = listener().queue;
    group.call(SubscribeQueue::new("t", &queue).filter("a")).unwrap();
    group.run();
    group.call(listener()).unwrap();
    (0..2).for_each(|_| group.pass(1));
    assert_eq!(group.letters([&queue]), ["ab"]);
}

#[test]
fn a_temporary_subscription_that_ends_during_a_change_of_filters_leaves_no_queue() {
    let mut group = topic_adopting(&["a", "b"]);
    let queue = listener().queue;
    group.call(SubscribeQueue::new("t", &queue).filter("a")).unwrap();
    group.run();
    let subscription = group.state.engine.jobs.topics.of_topic("t").next().unwrap().1.id;
    group.call(listener()).unwrap();

    // The leader closes the old id, and the subscription ends before it has reported that.
    let close = Step::Close { from: 0, subscription, temporary_queue: None };
    group.call(ApplyTransfer::new(0, encode(&close), None)).unwrap();
    group.call(UnsubscribeQueue::new("t", &queue)).unwrap();
    group.call(ApplyTransfer::new(0, encode(&Step::Forget { subscription }), None)).unwrap();
    (0..2).for_each(|_| group.pass(1));
    assert_eq!(group.letters([&queue]), [""]);
    assert!(group.state.due_work().is_empty());
}
