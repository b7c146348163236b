//! Accepted work reaches its consumers although there is no room for new work, and nothing else gets past the limits.

use trine_primitives::ledger::{Identity, Table, Terms};
use trine_protocol::limits::LISTENER_LATE_MS;

use super::topics::{listener, topic_with};
use super::*;

fn set_quota(group: &mut Group, messages: u64) {
    let shares = vec![(Table::Messages as u8, messages)];
    group.payer = Some(Terms { identity: Identity::named("shop"), shares, ..Terms::default() }.into());
}

/// Lets the transfers run, and takes all messages of a queue, until no more come.
fn consume(group: &mut Group, queue: &str) -> String {
    let mut all = String::new();
    loop {
        group.run();
        group.run();
        let [letters] = group.letters([queue]);
        if letters.is_empty() {
            return all;
        }
        all += &letters;
        group.call(Purge { queue: queue.into(), state: None }).unwrap();
    }
}

#[test]
fn a_topic_that_holds_the_whole_quota_drains_within_the_bound_of_its_queue() {
    let mut group = topic_with(&["q"]);
    group.declare("q", Policy { messages_max: 2, ..Policy::default() });
    set_quota(&mut group, 5);
    group.send("t", "abcdef");
    group.run();
    assert_eq!(group.letters(["q"]), ["ab"]);
    assert_eq!(consume(&mut group, "q"), "abcde");
}

#[test]
fn a_full_group_lets_topics_and_moves_drain() {
    let mut group = topic_with(&["q"]);
    group.state.engine.store.capacity.messages_max = 3;
    group.send("t", "abcd");
    assert_eq!(consume(&mut group, "q"), "abc");
    for queue in ["q", "failed"] {
        group.declare(queue, Policy::default());
    }
    group.send("failed", "abcd");
    group.start("failed", "q", 0);
    assert_eq!(consume(&mut group, "q"), "abc");
}

#[test]
fn neither_delays_nor_partitions_nor_keys_let_a_queue_without_consumers_outgrow_the_quota() {
    let delayed = EnqueueOptions { delay_ms: 60_000, ..EnqueueOptions::default() };
    let keyed = EnqueueOptions { key: "k".into(), ..EnqueueOptions::default() };
    for (options, partitions) in [(delayed, 0), (keyed.clone(), 0), (keyed, 2)] {
        let mut group = topic_with(&["q"]);
        group.declare("q", Policy { partitions, ..Policy::default() });
        group.send_with("t", &"a".repeat(40), options);
        set_quota(&mut group, 5);
        for _ in 0..4 {
            group.run();
        }
        assert_eq!(group.state.show_topic(group.now(), "t").unwrap().line.backlog, 35);
    }
}

#[test]
fn a_stuck_listener_leaves_room_in_its_quota_and_gets_a_gap() {
    let mut group = topic_with(&[]);
    let mut subscribe = listener();
    subscribe.lease_ms = 30_000;
    group.call(subscribe.clone()).unwrap();
    group.send("t", "abcdefgh");
    set_quota(&mut group, 10);
    group.run();
    group.pass(LISTENER_LATE_MS - 1);
    assert_eq!(group.letters(["t.listener-1", "t"]), ["abcde", "fgh"]);
    group.pass(1);
    assert!(group.state.is_empty());
    assert_eq!(group.losses(), ["t dropped 3"]);
    assert_eq!(group.call(subscribe), Ok(Response::SubscribeQueue(QueueSubscribed { made: true })));
}
