//! A node that was away while a group grew gets the group's state in pieces. So it comes back under load, and the memory of
//! nobody grows with the state.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use trine_protocol::client::Client;
use trine_testkit::cluster::Cluster;
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::process::peak_resident_bytes;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

/// MiB that the group grows by. This variable sets another size, to try it by hand.
const GROWS_MB: u64 = 512;
const GROWS_MB_VARIABLE: &str = "TRINE_TEST_STATE_MB";
const BODY_BYTES: u64 = 64 * 1024;
/// The nodes' memory for caches and writes.
const MEMORY_MB: &str = "64";
/// The most that a node may ever have resident, whatever the size of the state.
const PEAK_BYTES_MAX: u64 = 320 * 1024 * 1024;
/// Requests in flight while the group grows, and while the node comes back.
const WORKERS: usize = 32;
const LOAD_WORKERS: usize = 4;
const QUEUE: &str = "behind";
/// From the restart until the node has everything, for each GiB.
const BACK_WITHIN: Duration = Duration::from_secs(240);

async fn grow(client: &Client, messages: u64) {
    let next = Arc::new(AtomicU64::new(0));
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let (client, next) = (client.clone(), Arc::clone(&next));
        workers.spawn(async move {
            while next.fetch_add(1, Ordering::Relaxed) < messages {
                client.enqueue(QUEUE, vec![b'.'; BODY_BYTES as usize]).await.expect("an enqueue");
            }
        });
    }
    workers.join_all().await;
}

/// Sends messages until told to stop. Returns how many there were, and the longest time that one took.
async fn load(client: Client, stop: Arc<AtomicBool>) -> (u64, Duration) {
    let mut count = 0;
    let mut longest = Duration::ZERO;
    while !stop.load(Ordering::Relaxed) {
        let sent = wait::now();
        client.enqueue(QUEUE, vec![b'+'; BODY_BYTES as usize]).await.expect("an enqueue under load");
        longest = longest.max(sent.elapsed());
        count += 1;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    (count, longest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: writes 512 MiB"]
async fn a_node_that_was_away_while_a_group_grew_comes_back_under_load_in_bounded_memory() {
    let grows_mb = std::env::var(GROWS_MB_VARIABLE).map_or(GROWS_MB, |mb| mb.parse().expect("a number of MiB"));
    let mut cluster = Cluster::start_in(Sandbox::busy(TRINE), &["--memory-mb", MEMORY_MB, "--log", "warn"]).await;
    let client = cluster.sandbox.patient_client(&[1, 2]).await;
    let group = client.ring().group_of_queue(QUEUE);
    cluster.node(3).kill();
    let started = wait::now();
    grow(&client, grows_mb * 1024 * 1024 / BODY_BYTES).await;
    println!("the group grew by {grows_mb} MiB in {:?}", started.elapsed());

    let stop = Arc::new(AtomicBool::new(false));
    let mut workers = JoinSet::new();
    for _ in 0..LOAD_WORKERS {
        workers.spawn(load(client.clone(), Arc::clone(&stop)));
    }
    cluster.restart(3);
    let restarted = wait::now();
    let within = BACK_WITHIN * u32::try_from(grows_mb.div_ceil(1024)).expect("some GiB");
    wait::until("the group's state at node3", within, async || {
        let leader = cluster.sandbox.leader_among(&[1, 2], group).await;
        let goal = cluster.sandbox.group(leader, group).await?.commit_index;
        let status = cluster.sandbox.group(3, group).await?;
        (status.applied_index + 1_000 >= goal && status.ready).then_some(())
    })
    .await;
    let back = restarted.elapsed();
    stop.store(true, Ordering::Relaxed);
    let done = workers.join_all().await;
    let count: u64 = done.iter().map(|(count, _)| count).sum();
    let longest = done.iter().map(|(_, longest)| *longest).max().expect("some workers");
    let peaks = [1, 2, 3].map(|node| peak_resident_bytes(cluster.node(node).pid()));
    let mib = peaks.map(|bytes| bytes >> 20);
    println!("node3 was back after {back:?}, with {count} messages meanwhile, the slowest in {longest:?}");
    println!("the most that the nodes had resident: {mib:?} MiB");

    let metrics = http::get(cluster.sandbox.address(QUEUE_HTTP, 3), "/metrics").expect("metrics of node3");
    let installed = http::metric(metrics.text(), "trine_snapshots_installed_total", "");
    assert!(installed >= 1.0, "node3 needed no snapshot");
    assert!(count > 0, "no message was sent while node3 came back");
    assert!(peaks.iter().all(|bytes| *bytes < PEAK_BYTES_MAX), "{mib:?} MiB resident");
}
