//! Disks that fill up: what grows is refused, the queue can be drained to make room, and service comes back by itself.
//!
//! Each node is on a small file system of its own. Mounting them takes root; without that, the test is left out, which
//! `TRINE_REQUIRE_MOUNT=1` forbids.

use std::time::Duration;

use rustix::process::Signal;
use trine_protocol::client::Client;
use trine_protocol::queue::{About, Cause};
use trine_protocol::{Error, ErrorCode};
use trine_testkit::clients::drain;
use trine_testkit::cluster::NODES;
use trine_testkit::disk::SmallDisk;
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, slow, wait};

use crate::TRINE;

const MIB: u64 = 1024 * 1024;
/// The size of a node's disk. It takes memory only as far as it is used.
const DISK_BYTES: u64 = 400 * MIB;
/// What is left of a full disk. With the 32 MiB that a node holds in reserve, it is still less than ends a shortage.
const LEFT_BYTES: u64 = 8 * MIB;
const MESSAGE_BYTES: usize = 200_000;
/// Messages in the queue while the disks are full.
const MESSAGES: usize = 100;
/// From a change of the room until every node acts on it.
const NOTICED_WITHIN: Duration = Duration::from_secs(10);

/// A node stops within 14 s, after which `trine up` waits for one more before it kills it.
const STOPPED_WITHIN: Duration = Duration::from_secs(15);

async fn refusal(client: &Client, code: ErrorCode, put: bool) -> Error {
    wait::until("a refusal for lack of room", NOTICED_WITHIN, async || {
        let answer = match put {
            true => client.put("key", "value").await.map(drop),
            false => client.enqueue("other", "more").await.map(drop),
        };
        answer.err().filter(|error| error.code == code && error.message.contains("short of room"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_what_grows_and_a_drained_queue_makes_room() {
    if !slow::runs() {
        return;
    }
    let sandbox = Sandbox::new(TRINE);
    let disks: Option<Vec<SmallDisk>> =
        (1..=NODES).map(|node| SmallDisk::mount(&sandbox.data(node), DISK_BYTES)).collect();
    let Some(disks) = disks else { return };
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
        wait::until("a node that is ready, and says that room is short", NOTICED_WITHIN, async || {
            let ready = page("/readyz");
            assert_eq!(ready.status, 200, "{}", ready.text());
            let counted = http::metric(page("/metrics").text(), "trine_room_short", "disk") > 0.0;
            (counted && ready.text().contains("short of room")).then_some(())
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
