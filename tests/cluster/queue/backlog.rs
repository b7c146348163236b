//! A backlog larger than a node's memory limit: it lies on disk, survives the death of every process, and its disk
//! space is reclaimed once it is drained.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use tokio::task::JoinSet;
use trine_protocol::client::Client;
use trine_protocol::queue::Delivery;
use trine_testkit::process::{Process, anonymous_bytes};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;

/// Messages of 1 KiB: one and a half times the memory limit.
const MESSAGES: u64 = 100_000;
const BODY_BYTES: usize = 1024;
/// The memory limit of each node.
const MEMORY_MB: u64 = 64;
/// The most anonymous memory that a node may have: the limit does not cover the index, which takes 230 bytes a message at most.
const MEMORY_BYTES_MAX: u64 = MEMORY_MB * 1024 * 1024 + MESSAGES * 230;
/// Requests in flight.
const WORKERS: usize = 64;
const QUEUE: &str = "backlog";
/// From the last acknowledgement until the disk space is reclaimed.
const RECLAIMED_WITHIN: Duration = Duration::from_secs(60);
const ENDS_WITHIN: Duration = Duration::from_secs(30);

/// A body that begins with the number of its message.
fn body(number: u64) -> Vec<u8> {
    let mut body = vec![b'.'; BODY_BYTES];
    body[..8].copy_from_slice(&number.to_be_bytes());
    body
}

/// Bytes that the files of a directory take on disk.
fn disk_bytes(path: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        // It was removed just now.
        Err(_) => 0,
    };
    entries.flatten().map(bytes).sum()
}

/// The same for the node whose data takes the most.
fn disk_bytes_max(sandbox: &Sandbox) -> u64 {
    let data = |node| sandbox.folder().join(format!("trine-data/node{node}/data"));
    (1..=3).map(|node| disk_bytes(&data(node))).max().unwrap_or(0)
}

fn anonymous_bytes_max(up: &Process) -> u64 {
    up.children().into_iter().map(anonymous_bytes).max().expect("three nodes")
}

async fn fill(client: &Client) {
    let next = Arc::new(AtomicU64::new(0));
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let client = client.clone();
        let next = Arc::clone(&next);
        workers.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= MESSAGES {
                    return;
                }
                client.enqueue(QUEUE, body(number)).await.expect("an enqueue");
            }
        });
    }
    workers.join_all().await;
}

/// Takes and acknowledges every message. Returns their numbers, and how many deliveries there were.
async fn drain(client: &Client) -> (BTreeSet<u64>, u64) {
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS / 8 {
        let client = client.clone();
        workers.spawn(async move {
            let mut seen = Vec::new();
            loop {
                let taken = client.dequeue(QUEUE, 600_000, 16).await.expect("a dequeue").deliveries;
                if taken.is_empty() {
                    return seen;
                }
                for delivery in &taken {
                    let number = u64::from_be_bytes(delivery.body[..8].try_into().expect("eight bytes"));
                    assert_eq!(delivery.body, body(number), "the body of message {number}");
                    seen.push(number);
                }
                let receipts = Vec::from_iter(taken.iter().map(Delivery::receipt));
                assert_eq!(client.ack_many(QUEUE, receipts).await.expect("an acknowledgement").refused, []);
            }
        });
    }
    let seen: Vec<u64> = workers.join_all().await.concat();
    (seen.iter().copied().collect(), seen.len() as u64)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn a_backlog_deeper_than_the_bound_on_memory_lies_on_disk_and_leaves_no_room_taken() {
    let sandbox = Sandbox::busy(TRINE);
    let memory = MEMORY_MB.to_string();
    let arguments = ["--memory-mb", memory.as_str(), "--log", "warn"];
    let mut up = sandbox.up(&arguments);
    sandbox.ready(&[1, 2, 3]).await;
    let start = disk_bytes_max(&sandbox);

    fill(&sandbox.patient_client(&[1, 2, 3]).await).await;
    let memory = anonymous_bytes_max(&up);
    let disk = disk_bytes_max(&sandbox);
    println!("filled: {} MiB of memory, {} MiB of disk", memory >> 20, disk >> 20);
    assert!(memory < MEMORY_BYTES_MAX, "{memory} bytes resident with the backlog");
    let live = MESSAGES * BODY_BYTES as u64;
    assert!(disk < 3 * live, "{disk} bytes of disk for {live} of bodies");

    // The nodes die with their parent, as abruptly as it does.
    up.kill();
    wait::until("the end of the nodes", ENDS_WITHIN, async || sandbox.ports_are_free().then_some(())).await;
    let mut up = sandbox.up(&arguments);
    sandbox.ready(&[1, 2, 3]).await;
    let memory = anonymous_bytes_max(&up);
    println!("restarted: {} MiB of memory", memory >> 20);
    assert!(memory < MEMORY_BYTES_MAX, "{memory} bytes resident after the restart");

    let (seen, count) = drain(&sandbox.patient_client(&[1, 2, 3]).await).await;
    assert_eq!((seen.len() as u64, count), (MESSAGES, MESSAGES), "every message, each once");
    let memory = anonymous_bytes_max(&up);
    println!("drained: {} MiB of memory, {} MiB of disk", memory >> 20, disk_bytes_max(&sandbox) >> 20);
    assert!(memory < MEMORY_BYTES_MAX, "{memory} bytes resident after the drain");
    let most = start * 3 / 2;
    wait::until(&format!("at most {most} bytes of disk"), RECLAIMED_WITHIN, async || {
        (disk_bytes_max(&sandbox) < most).then_some(())
    })
    .await;
    up.signal(Signal::TERM);
    up.exit_within(ENDS_WITHIN);
}
