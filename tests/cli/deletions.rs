//! A script deletes messages only with `--accept-loss`. These talk to a real node; `screen` has the questions.

use trine_protocol::placement::partition_name;
use trine_protocol::queue::ShowQueue;
use trine_protocol::{ErrorCode, operations};

use super::jobs::Real;
use super::{NOTHING, USAGE};

#[tokio::test]
async fn rm_counts_the_messages_of_every_state_and_partition() {
    let node = Real::start().await;
    node.ok("queue push delayed m --delay 1h").await;
    for queue in ["running", "dead"] {
        node.ok(&format!("queue push {queue} m")).await;
    }
    node.pull("running").await;
    node.ok(&format!("queue nack dead {} --reject", node.pull("dead").await)).await;
    node.ok("queue declare wide --partitions 4").await;
    node.ok("queue push wide m --key k").await;
    for queue in ["delayed", "running", "dead", "wide"] {
        node.trine(&format!("queue rm {queue}")).await.fails(USAGE, &["1 message for good", "--accept-loss"]);
        assert_eq!(
            node.ok(&format!("queue rm {queue} --accept-loss")).await,
            format!("deleted {queue} with 1 message")
        );
    }
    node.ok("queue declare empty --partitions 2").await;
    assert_eq!(node.ok("queue rm empty").await, "deleted empty with 0 messages");
}

#[tokio::test]
async fn a_message_that_arrives_after_the_count_keeps_its_queue_and_all_settings() {
    let node = Real::start().await;
    node.ok("queue declare wide --partitions 3 --max-deliveries 2").await;
    let client = node.sandbox.patient_client(&[1]).await;
    let last = partition_name("wide", 2);
    client.enqueue(&last, "m").await.unwrap();
    let refusal = operations::delete_if_empty(&client, "wide").await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::VersionMismatch);
    for (partition, ready) in [(0, 0), (1, 0), (2, 1)] {
        let shown = operations::ask(&client, ShowQueue { queue: partition_name("wide", partition) }).await.unwrap();
        assert_eq!((shown.line.ready, shown.policy.map(|policy| policy.max_deliveries)), (ready, Some(2)));
    }
}

#[tokio::test]
async fn a_backlog_keeps_its_subscription_and_its_topic() {
    let node = Real::start().await;
    node.ok("topic declare events").await;
    for queue in ["audit", "mail"] {
        node.ok(&format!("topic subscribe events {queue}")).await;
    }
    node.ok("queue pause events").await;
    node.ok("topic publish events m").await;
    node.ok("topic subscribe events late").await;
    assert_eq!(node.ok("topic unsubscribe events late").await, "unsubscribed");
    for line in ["topic unsubscribe events audit", "topic rm events"] {
        node.trine(line).await.fails(USAGE, &["1 message for good", "--accept-loss"]);
        assert!(node.ok(&format!("{line} --accept-loss")).await.ends_with("1 message"));
    }
    node.trine("topic unsubscribe events audit").await.fails(NOTHING, &["events"]);
}

#[tokio::test]
async fn the_messages_of_a_temporary_queue_keep_its_subscription() {
    let node = Real::start().await;
    node.ok("topic declare events").await;
    node.ok("topic subscribe events events.listener-1 --temporary --lease 1h").await;
    node.ok("queue push events.listener-1 m").await;
    node.trine("topic unsubscribe events events.listener-1").await.fails(USAGE, &["1 message for good"]);
}
