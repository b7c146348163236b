//! Disks that fill up: what grows is refused, the queue can be drained to make room, and service comes back by itself.
//!
//! Each node is on a small file system of its own. Mounting them takes root.

use std::time::Duration;

use rustix::process::Signal;
use trine_protocol::client::Client;
use trine_protocol::queue::{About, Cause, Enqueue, HandOff, Policy, QueueReceipt};
use trine_protocol::{Error, ErrorCode};
use trine_testkit::clients::drain;
use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::disk::SmallDisk;
use trine_testkit::ports::{CLIENT, QUEUE_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

const MIB: u64 = 1024 * 1024;
/// The size of a node's disk. It takes memory only as far as it is used.
const DISK_BYTES: u64 = 400 * MIB;
/// The free space on a full disk. With the 32 MiB that a node holds in reserve, it is still less than ends a shortage.
const LEFT_BYTES: u64 = 8 * MIB;
const MESSAGE_BYTES: usize = 200_000;
/// Messages in the queue while the disks are full.
const MESSAGES: usize = 100;

/// Longest time to send a state of 80 MB.
const STATE_SENT_WITHIN: Duration = Duration::from_secs(60);
/// A node stops within 14 s, after which `trine up` waits for one more before it kills it.
const STOPPED_WITHIN: Duration = Duration::from_secs(15);

async fn refusal(client: &Client, code: ErrorCode, put: bool) -> Error {
    wait::until("a refusal for lack of room", wait::PATIENCE, async || {
        let answer = match put {
            true => client.put("key", "value").await.map(drop),
            false => client.enqueue("other", "more").await.map(drop),
        };
        answer.err().filter(|error| error.code == code && error.message.contains("short of space"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "privileged: mounts a file system"]
async fn a_full_disk_refuses_what_grows_and_a_drained_queue_makes_room() {
    let sandbox = Sandbox::new(TRINE);
    let disks: Vec<SmallDisk> = (1..=NODES).map(|node| SmallDisk::mount(&sandbox.data(node), DISK_BYTES)).collect();
    let mut nodes: Vec<Process> = (1..=NODES).map(|node| sandbox.serve(node, &["--log", "warn"])).collect();
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[1, 2, 3]).await;
    for round in 0..2 {
        for number in 0..MESSAGES {
            client.enqueue("full", vec![number as u8; MESSAGE_BYTES]).await.expect("there is room");
        }
        for disk in &disks {
            disk.settles().await;
        }
        disks.iter().for_each(|disk| disk.leave(LEFT_BYTES));
        for node in 1..=3 {
            let impatient = sandbox.client(node).await;
            let refused = refusal(&impatient, ErrorCode::QueueFull, false).await;
            assert!(refused.message.contains("the disk of /") && refused.retry_after_ms > 0, "{refused}");
            refusal(&impatient, ErrorCode::Overloaded, true).await;
        }
        let page = |path| http::get(sandbox.address(QUEUE_HTTP, 2), path).expect("an answer");
        wait::until("a node that is ready, and says that room is short", wait::PATIENCE, async || {
            let ready = page("/readyz");
            assert_eq!(ready.status, 200, "{}", ready.text());
            let counted = http::metric(page("/metrics").text(), "trine_room_short", "disk") > 0.0;
            (counted && ready.text().contains("short of space")).then_some(())
        })
        .await;
        let explained = client.explain_queue("full", About::Queue).await.expect("an explanation");
        assert!(
            matches!(&explained.causes[0], Cause::LimitReached { limit, .. } if limit.contains("disk")),
            "{explained:?}"
        );

        let drained = drain(&client, "full").await;
        assert_eq!(drained.len(), MESSAGES, "everything that was acknowledged, in round {round}");
        client.delete("key").await.expect("a deletion needs no room");
        client.purge("full", None).await.expect("nor does a purge");
        disks.iter().for_each(SmallDisk::make_room);
        client.enqueue("other", "again").await.expect("service comes back by itself");
        client.put("key", "again").await.expect("the cache too");
    }
    assert!(nodes.iter_mut().all(|node| node.exit_status().is_none()), "no node has ended");
    disks.iter().for_each(|disk| disk.leave(0));
    nodes.iter_mut().for_each(|node| node.signal(Signal::TERM));
    for node in &mut nodes {
        node.exit_within(STOPPED_WITHIN);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_that_runs_out_refuses_what_grows() {
    let sandbox = Sandbox::new(TRINE);
    // No machine has so much that a pebibyte is free.
    let _up = sandbox.up(&["--log", "warn", "--memory-reserve", "1073741824"]);
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.client(1).await;
    let refused = refusal(&client, ErrorCode::QueueFull, false).await;
    assert!(refused.message.contains("the memory of the "), "{refused}");
    client.dequeue("other", 0, 1).await.expect("an empty queue");
    client.acquire("lock", "me", 1_000).await.expect("a lock");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_gets_the_room_that_a_consumer_makes_and_a_hand_off_needs_none() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    client.declare("{a}one", Policy { messages_max: 1, ..Policy::default() }).await.expect("a queue");
    client.enqueue("{a}one", "first").await.expect("there is room");
    let consumer = async {
        wait::until("a refusal", wait::PATIENCE, async || {
            let page = http::get(cluster.sandbox.address(QUEUE_HTTP, 1), "/metrics").ok()?;
            (http::metric(page.text(), "trine_queue_refused_total", "") > 0.0).then_some(())
        })
        .await;
        client.purge("{a}one", None).await.expect("a purge");
    };
    tokio::join!(client.enqueue("{a}one", "second"), consumer).0.expect("a later attempt finds room");

    cluster.node(3).kill();
    let _short = cluster.sandbox.serve(3, &["--memory-reserve", "1073741824"]);
    refusal(&cluster.sandbox.client(1).await, ErrorCode::QueueFull, false).await;
    let receipt = client.dequeue("{a}one", 0, 1).await.expect("a message").deliveries[0].receipt();
    let ack = Some(QueueReceipt { queue: "{a}one".into(), receipt });
    let enqueue = Some(Enqueue { queue: "{a}two".into(), body: "next".into(), ..Enqueue::default() });
    client.hand_off(HandOff { ack, enqueue, lock: None }).await.expect("it drains a queue");
}

const ONE_GROUP: [&str; 4] = ["--groups", "1", "--memory-mb", "64"];

/// Three nodes, of which the third has come back to a state that does not fit on its disk.
async fn with_a_state_too_large(sandbox: &Sandbox) -> (Vec<Process>, SmallDisk) {
    let disk = SmallDisk::mount(&sandbox.data(3), 100 * MIB);
    let mut nodes: Vec<Process> = (1..=NODES).map(|node| sandbox.serve(node, &ONE_GROUP)).collect();
    sandbox.ready(&[1, 2, 3]).await;
    nodes[2].kill();
    let client = sandbox.patient_client(&[1, 2]).await;
    for _ in 0..80 {
        client.enqueue("backlog", vec![7; 1_000_000]).await.expect("the others have room");
    }
    nodes[2] = sandbox.serve(3, &ONE_GROUP);
    wait::until("a node that says why it stays behind", STATE_SENT_WITHIN, async || {
        sandbox.group(3, 0).await.filter(|group| !group.ready && group.why_not_ready.contains("does not fit"))
    })
    .await;
    (nodes, disk)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "privileged: mounts a file system"]
async fn a_follower_whose_snapshot_does_not_fit_catches_up_after_a_purge() {
    let sandbox = Sandbox::new(TRINE);
    let _running = with_a_state_too_large(&sandbox).await;
    let client = sandbox.patient_client(&[1, 2]).await;
    client.purge("backlog", None).await.expect("a purge needs no room");
    let id = client.enqueue("other", "again").await.expect("service comes back by itself").id;
    wait::until("a follower that has caught up", STATE_SENT_WITHIN, async || {
        sandbox.group(3, 0).await.filter(|group| group.ready && group.applied_index >= id)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "privileged: mounts a file system"]
async fn a_follower_whose_snapshot_does_not_fit_can_be_replaced() {
    let sandbox = Sandbox::new(TRINE);
    let (mut nodes, _disk) = with_a_state_too_large(&sandbox).await;
    let _new = sandbox.serve(4, &ONE_GROUP);
    wait::until("the new node", wait::PATIENCE, async || sandbox.status(4).await).await;
    let (new, endpoints) = (sandbox.address(CLIENT, 4).to_string(), sandbox.endpoints(&[1, 2]));
    let replaced = sandbox.run(["cluster", "replace", "node3", &new, "--endpoints", &endpoints]);
    assert_eq!((replaced.code, nodes[2].exit_within(STOPPED_WITHIN).code()), (0, Some(0)), "{}", replaced.printed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "privileged: needs root, and a kernel with btrfs"]
async fn a_queue_is_drained_on_a_full_disk_that_copies_on_write() {
    let sandbox = Sandbox::new(TRINE);
    let disk = SmallDisk::btrfs(&sandbox.data(1), 300 * MIB);
    let (data, member) = (sandbox.data(1).join("data").display().to_string(), sandbox.member(1));
    let arguments = ["serve", "--node", "node1", "--cluster-id", "1", "--data-dir", &data, "--member", &member];
    let _node = sandbox.start("node1", arguments);
    wait::until("the node", wait::PATIENCE, async || sandbox.status(1).await).await;
    let client = sandbox.patient_client(&[1]).await;
    for number in 0..30 {
        client.enqueue("q", number.to_string()).await.expect("there is room");
    }
    for _ in 0..30 {
        disk.fill();
        let delivery = client.dequeue("q", 0, 1).await.expect("a message").deliveries.remove(0);
        client.ack("q", &delivery).await.expect("it is acknowledged");
    }
}
