//! A damaged body is replaced with a copy from another node, and ends no process.

use rustix::process::Signal;
use trine_protocol::client::Client;
use trine_testkit::clients::{bodies, drain};
use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::wait;

use crate::TRINE;
use crate::cluster::disasters::ways_out::{SOON, expect, flip};

const QUEUE: &str = "{one}mail";
const MESSAGES: [&str; NODES] = ["the first letter", "the second letter", "the third letter"];

/// Fills the group's log until every node has moved the messages to its body files.
async fn store_messages(cluster: &Cluster) -> Client {
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    for message in MESSAGES {
        client.enqueue(QUEUE, message).await.expect("an enqueue");
    }
    // The second checkpoint stores the tenth of these. It begins only when the first has cut the log.
    for number in 1..=20 {
        let mut body = format!("filler {number}").into_bytes();
        body.resize(1_000_000, 0);
        client.enqueue("{one}backlog", body).await.expect("an enqueue");
        if number == 9 {
            wait_until_stored(cluster, MESSAGES[2]).await;
        }
    }
    wait_until_stored(cluster, "filler 10").await;
    client
}

async fn wait_until_stored(cluster: &Cluster, text: &str) {
    for node in 1..=NODES {
        wait::until(text, SOON, async || has_intact(cluster, node, text).then_some(())).await;
    }
}

fn has_intact(cluster: &Cluster, node: usize, text: &str) -> bool {
    let entries = std::fs::read_dir(cluster.sandbox.data(node).join("state/bodies")).expect("a folder");
    let paths = entries.flatten().map(|entry| entry.path()).filter(|path| path.extension() == Some("bodies".as_ref()));
    paths.flat_map(std::fs::read).any(|bytes| memchr::memmem::Finder::new(text).find(&bytes).is_some())
}

fn damage(cluster: &Cluster, node: usize, text: &str) {
    assert_eq!(flip(&cluster.sandbox.data(node).join("state/bodies"), text).len(), 1);
}

fn assert_all_run(cluster: &mut Cluster) {
    for node in 1..=NODES {
        assert_eq!(cluster.node(node).exit_status(), None, "{}", cluster.node(node).printed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_a_different_damaged_body_on_each_node_every_message_is_delivered() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = store_messages(&cluster).await;
    (1..).zip(MESSAGES).for_each(|(node, message)| damage(&cluster, node, message));
    let delivered = drain(&client, QUEUE).await;
    assert_eq!(bodies(&delivered), MESSAGES);
    assert!(delivered.iter().all(|delivery| delivery.deliveries == 1), "a repair costs no attempt");
    assert_all_run(&mut cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_and_the_scrub_repair_bodies_that_no_consumer_reads() {
    let mut cluster = Cluster::start(TRINE).await;
    store_messages(&cluster).await;
    (1..).zip(MESSAGES).for_each(|(node, message)| damage(&cluster, node, message));
    expect(&cluster.sandbox, &format!("backup one.bak --endpoints {}", cluster.sandbox.endpoints(&[1, 2, 3])), 0, "");
    assert_all_run(&mut cluster);
    // A scrub follows each start.
    for node in 1..=NODES {
        cluster.node(node).kill();
        cluster.restart(node);
    }
    for message in MESSAGES {
        wait_until_stored(&cluster, message).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_is_damaged_on_all_nodes_is_named_and_holds_up_no_other() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = store_messages(&cluster).await;
    let at = format!("--endpoints {}", cluster.sandbox.endpoints(&[1, 2, 3]));
    // The scrub would otherwise repair the first node from the last.
    (1..=NODES).for_each(|node| cluster.node(node).signal(Signal::STOP));
    (1..=NODES).for_each(|node| damage(&cluster, node, MESSAGES[1]));
    (1..=NODES).for_each(|node| cluster.node(node).signal(Signal::CONT));
    let delivered = drain(&client, QUEUE).await;
    assert_eq!(bodies(&delivered), [MESSAGES[0], MESSAGES[2]]);

    let says = "gets no intact copy of 1 damaged body";
    let status = || cluster.sandbox.run(format!("status {at}").split(' ')).printed;
    wait::until("the status to name the damage", SOON, async || status().contains(says).then_some(())).await;
    expect(&cluster.sandbox, &format!("doctor {at}"), 5, says);
    let named = wait::until("a log to name the message", SOON, async || {
        let logs: String = (1..=NODES).map(|node| cluster.node(node).printed()).collect();
        let line = logs.lines().find(|line| line.contains("intact copy") && line.contains(QUEUE))?;
        Some(line.split_once(" id=")?.1.to_owned())
    });
    let cancel = format!("queue cancel {QUEUE} {} {at}", named.await);
    expect(&cluster.sandbox, &cancel, 0, "");
    let status = || cluster.sandbox.run(format!("status {at}").split(' ')).printed;
    wait::until("the damage to be gone", SOON, async || (!status().contains("damaged")).then_some(())).await;
    assert_all_run(&mut cluster);
}
