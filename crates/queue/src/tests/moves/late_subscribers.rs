//! A queue that subscribes while its topic keeps adopted messages gets every message since, and no message twice.

use trine_protocol::limits::{TOPIC_ADOPTED_MAX, TOPIC_ADOPTED_MS};

use super::topics::{listener, publish, topic_adopting};
use super::*;

#[test]
fn a_second_subscriber_gets_what_was_published_since_the_first() {
    let mut group = topic_adopting(&["a", "b"]);
    group.call(SubscribeQueue::new("t", "first").filter("a").filter("c").filter("e")).unwrap();
    assert_eq!(publish(&mut group, "t", &["c", "d", "x"]), Ok(vec![1, 0, 0]));
    group.run();
    group.call(SubscribeQueue::new("t", "second").filter("a").filter("c").filter("d").filter("e")).unwrap();
    publish(&mut group, "t", &["e"]).unwrap();
    group.run();
    assert_eq!(group.letters(["first", "second"]), ["ace", "acde"]);

    group.pass(TOPIC_ADOPTED_MS);
    assert_eq!((group.letters(["t"]), group.losses()), (["".into()], vec!["t unrouted 2".into()]));
}

#[test]
fn a_queue_that_subscribes_again_or_changes_its_filters_gets_only_what_it_lacks() {
    for unsubscribes in [true, false] {
        let mut group = topic_adopting(&["a"]);
        group.call(SubscribeQueue::new("t", "q").filter("a").filter("b")).unwrap();
        publish(&mut group, "t", &["b", "c"]).unwrap();
        group.run();
        if unsubscribes {
            group.call(UnsubscribeQueue::new("t", "q")).unwrap();
            group.run();
        }
        group.call(SubscribeQueue::new("t", "q")).unwrap();
        publish(&mut group, "t", &["d"]).unwrap();
        (0..3).for_each(|_| group.pass(1));
        assert_eq!(group.letters(["q"]), ["abcd"]);
    }
}

#[test]
fn a_message_that_has_matched_survives_a_second_change_of_filters() {
    let mut group = topic_adopting(&["a"]);
    group.call(SubscribeQueue::new("t", "q").filter("a")).unwrap();
    group.call(SubscribeQueue::new("t", "q").filter("b")).unwrap();
    publish(&mut group, "t", &["b", "x"]).unwrap();
    group.call(SubscribeQueue::new("t", "q").filter("c")).unwrap();
    (0..3).for_each(|_| group.pass(1));
    assert_eq!(group.letters(["q"]), ["ab"]);
}

#[test]
fn a_topic_that_can_keep_no_more_goes_on_and_reports_the_gap_of_a_late_subscriber() {
    let mut group = topic_adopting(&["a"]);
    group.call(SubscribeQueue::new("t", "first").filter("none")).unwrap();
    let batch = EnqueueBatch::new("t", vec![BatchMessage::new(""); 250]);
    for _ in 0..TOPIC_ADOPTED_MAX / 250 {
        group.execute(batch.clone().into()).unwrap();
    }
    group.execute(EnqueueBatch::new("t", [BatchMessage::new("")]).into()).unwrap();
    assert_eq!(group.state.engine.jobs.topics.adopted("t"), 1 + TOPIC_ADOPTED_MAX);
    group.execute(SubscribeQueue::new("t", "late").into()).unwrap();
    assert_eq!(group.losses(), ["t dropped 1", "t unrouted 1"]);
}

#[test]
fn a_topic_with_only_listeners_keeps_no_later_message() {
    let mut group = topic_adopting(&["a"]);
    group.call(listener()).unwrap();
    publish(&mut group, "t", &["b"]).unwrap();
    group.run();
    assert_eq!(group.letters(["t"]), ["a"]);
    group.call(SubscribeQueue::new("t", "q")).unwrap();
    assert_eq!(group.losses(), ["t dropped 1"]);
}

#[test]
fn kept_messages_push_out_none_that_a_queue_waits_for() {
    let mut group = topic_adopting(&["b"]);
    group.call(Amend::new("t", vec![Setting::MessagesMax(4), Setting::Overflow(Overflow::DropOldest)])).unwrap();
    group.set_flow("slow", Flow::Draining);
    group.call(SubscribeQueue::new("t", "slow").filter("a")).unwrap();
    group.call(SubscribeQueue::new("t", "fast").filter("b")).unwrap();
    for key in ["a", "b", "b", "b", "b", "b", "b"] {
        publish(&mut group, "t", &[key]).unwrap();
        group.run();
    }
    group.set_flow("slow", Flow::Open);
    group.run();
    assert_eq!(group.letters(["slow"]), ["a"]);
}

#[test]
fn kept_messages_refuse_no_publisher_when_the_lease_ends() {
    let mut group = topic_adopting(&["a"]);
    group.call(Amend::new("t", vec![Setting::MessagesMax(4)])).unwrap();
    group.call(SubscribeQueue::new("t", "first").filter("a")).unwrap();
    for _ in 0..8 {
        publish(&mut group, "t", &["x"]).unwrap();
        group.run();
    }
    // This queue has yet to filter the kept messages, so they stay for another lease.
    group.set_flow("slow", Flow::Draining);
    group.call(SubscribeQueue::new("t", "slow")).unwrap();
    group.pass(TOPIC_ADOPTED_MS);
    assert_eq!(publish(&mut group, "t", &["a"; 4]), Ok(vec![2; 4]));
}
