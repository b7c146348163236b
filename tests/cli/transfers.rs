//! `trine topic`, and the commands of `trine queue` that take messages to other queues. These talk to a real node.

use std::time::Duration;

use rustix::process::Signal;
use trine_testkit::wait;

use super::jobs::Real;
use super::{DONE, NOTHING, REFUSED};

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_topic_reaches_its_queues_and_a_listener_until_ctrl_c() {
    let node = Real::start().await;
    node.trine("topic publish events early").await.fails(NOTHING, &["no topic 'events'"]);
    node.ok("topic declare events").await;
    node.ok("topic subscribe events orders --filter order.* --filter refund.#").await;
    let endpoints = node.sandbox.endpoints(&[1]);
    let mut listener = node.sandbox.start("listener", ["topic", "listen", "events", "--endpoints", &endpoints]);
    wait::until("the subscription", PATIENCE, async || listener.printed().contains("listening").then_some(())).await;

    node.ok("topic publish events ada --routing-key user.new").await;
    assert_eq!(node.trine("topic publish events 17 --routing-key order.paid --json").await.json()["duplicate"], false);
    assert_eq!(node.ok("queue pull orders --wait 20s --ack").await, "17");
    wait::until("both messages", PATIENCE, async || listener.printed().ends_with("\nada\n17\n").then_some(())).await;
    listener.signal(Signal::INT);
    assert_eq!(listener.exit_within(PATIENCE).code(), Some(DONE));
    assert_eq!(node.trine("topic ls --json").await.json()["subscriptions_total"], 1);
    assert!(node.ok("topic show events").await.contains("order.* refund.#"));

    assert!(node.ok("queue ls").await.contains("0 waiting, topic"));
    node.trine("queue rm events -y").await.fails(REFUSED, &["is a topic", "trine topic rm"]);
    let is_confirmed = async || node.ok("topic show events").await.contains("a backlog of 0").then_some(());
    wait::until("the end of the backlog", PATIENCE, is_confirmed).await;
    node.ok("topic unsubscribe events orders").await;
    node.trine("topic unsubscribe events orders").await.fails(NOTHING, &["not subscribed"]);
    node.ok("topic delete events").await;
    node.trine("topic delete events").await.fails(NOTHING, &["no topic 'events'"]);
}

#[tokio::test]
async fn a_look_at_a_new_topic_does_not_end_its_adoption() {
    let node = Real::start().await;
    node.ok("queue push events early").await;
    node.ok("topic declare events").await;
    node.trine("topic listen events").await.fails(REFUSED, &["subscribe a queue first"]);
    assert!(node.ok("topic show events").await.contains("adopts new messages too"));
    node.ok("queue push events later").await;
    node.ok("topic subscribe events orders").await;
    for body in ["early", "later"] {
        assert_eq!(node.ok("queue pull orders --wait 20s --ack").await, body);
    }
}

#[tokio::test]
async fn buried_jobs_of_one_source_move_on_to_a_queue_with_partitions() {
    let node = Real::start().await;
    node.ok("queue declare failed").await;
    node.ok("queue declare wide --partitions 2").await;
    for queue in ["mail", "pay"] {
        node.ok(&format!("queue declare {queue}")).await;
        node.ok(&format!("queue set {queue} --dead-to failed")).await;
        node.ok(&format!("queue push {queue} {queue}")).await;
        node.ok(&format!("queue nack {queue} {} --delay 1h --reason down", node.pull(queue).await)).await;
        assert_eq!(node.ok(&format!("queue bury {queue} --cause other")).await, "buried 0");
        assert_eq!(node.ok(&format!("queue bury {queue} --cause down")).await, "buried 1");
    }
    wait::until("both dead letters", PATIENCE, async || (node.ok("queue count failed").await == "2").then_some(()))
        .await;
    node.ok("queue move failed --source pay --to wide").await;
    assert_eq!(node.ok("queue pull wide --wait 20s --ack").await, "pay");
    assert_eq!(node.ok("queue pull failed --ack").await, "mail");
}
