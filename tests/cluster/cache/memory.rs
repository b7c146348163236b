//! A node takes the memory that it counts for the cache's keys, and at most `--memory-mb` beside it. Large values lie
//! on disk, where they survive snapshots and backups, and their space comes back.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::Signal;
use trine_protocol::Response;
use trine_protocol::cache::{MultiPut, Put};
use trine_protocol::client::Client;
use trine_protocol::limits::{MULTI_BYTES_MAX, MULTI_MAX};
use trine_testkit::ports::LOCK_HTTP;
use trine_testkit::process::{Process, peak_resident_bytes, resident_bytes};
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

const MIB: u64 = 1024 * 1024;
const MEMORY_MB: u64 = 64;
/// Memory of a node that has just started, beyond an empty one and its keys: the log since the last checkpoint, the
/// entries before it that followers may need, and what the allocator keeps of reading them.
const STARTED_BYTES_MAX: u64 = 32 * MIB;
const RECLAIMED_WITHIN: Duration = Duration::from_secs(60);

/// The lengths of keys and values.
#[derive(Clone, Copy)]
struct Shape {
    key_bytes: usize,
    value_bytes: usize,
}

const SMALL: Shape = Shape { key_bytes: 16, value_bytes: 100 };
const LONG: Shape = Shape { key_bytes: 1_000, value_bytes: 10 };
const LARGE: Shape = Shape { key_bytes: 20, value_bytes: 64 * 1024 };

impl Shape {
    /// The keys come in no order.
    fn key(self, number: u32) -> String {
        format!("{:01$}", number.wrapping_mul(0x9e37_79b1), self.key_bytes)
    }

    fn value(self, number: u32) -> Bytes {
        let mut value = vec![b'.'; self.value_bytes];
        value[..4].copy_from_slice(&number.to_be_bytes());
        value.into()
    }

    async fn fill(self, client: &Client, numbers: Range<u32>) {
        let put = |number| Put { key: self.key(number), value: self.value(number), through: true, ..Put::default() };
        for batch in Vec::from_iter(numbers).chunks(MULTI_MAX.min(MULTI_BYTES_MAX / self.value_bytes)) {
            let answer = client.call(MultiPut { puts: batch.iter().copied().map(put).collect() }).await;
            let Ok(Response::MultiPut(written)) = answer else { panic!("{answer:?}") };
            assert_eq!(written.results.into_iter().find_map(Result::err), None);
        }
    }

    /// Reads fifty of the keys.
    async fn check(self, client: &Client, count: u32) {
        for number in (0..count).step_by(count as usize / 50) {
            let got = client.get(&self.key(number)).await.expect("a read");
            assert!(got.value == Some(self.value(number)), "the value of key {number}");
        }
    }
}

fn metric(sandbox: &Sandbox, node: usize, name: &str) -> u64 {
    let metrics = http::get(sandbox.address(LOCK_HTTP, node), "/metrics").expect("the metrics");
    http::metric(metrics.text(), name, "") as u64
}

/// Runs a command that may warn: one node of three cannot know that it has everything.
fn run(sandbox: &Sandbox, arguments: &[&str]) {
    let ended = sandbox.run(arguments.iter().copied());
    assert!(matches!(ended.code, 0 | 7), "{}", ended.printed);
}

/// Waits until a node has applied so many bytes of keys and values.
async fn has(sandbox: &Sandbox, node: usize, bytes: usize) {
    let has_all = async || (metric(sandbox, node, "trine_cache_memory_bytes") == bytes as u64).then_some(());
    wait::until("all keys in main memory", RECLAIMED_WITHIN, has_all).await;
}

async fn serve_alone(sandbox: &Sandbox, more: &str) -> Process {
    let (member, http) = (sandbox.member(1), sandbox.address(LOCK_HTTP, 1));
    let line = format!(
        "serve --node node1 --member {member} --listen-http {http} --data-dir data --cluster-id 5eed --groups 1 \
         --memory-mb {MEMORY_MB} {more}"
    );
    let process = sandbox.start("node1", line.split_whitespace());
    sandbox.ready(&[1]).await;
    process
}

/// Fills a node and starts it again. Returns the bytes that it counts for each key.
async fn counts_what_it_takes(shape: Shape, count: u32) -> u64 {
    let sandbox = Sandbox::busy(TRINE);
    let mut node = serve_alone(&sandbox, "").await;
    let empty = resident_bytes(node.pid());
    shape.fill(&sandbox.patient_client(&[1]).await, 0..count).await;
    let bytes = count as usize * (shape.key_bytes + shape.value_bytes);
    has(&sandbox, 1, bytes).await;
    let counted = metric(&sandbox, 1, "trine_cache_memory_resident_bytes");
    let filled = peak_resident_bytes(node.pid());
    node.kill();

    let node = serve_alone(&sandbox, "").await;
    has(&sandbox, 1, bytes).await;
    let (started, taken) = (peak_resident_bytes(node.pid()), resident_bytes(node.pid()));
    let figures = [empty, counted, filled, started, taken].map(|bytes| bytes / MIB);
    println!("MiB: empty, counted, most while filled, most while started, then: {figures:?}");
    assert_eq!(metric(&sandbox, 1, "trine_cache_memory_resident_bytes"), counted);
    assert!((counted..empty + counted + MEMORY_MB * MIB).contains(&filled), "filled: {figures:?}");
    assert!((counted..empty + counted + STARTED_BYTES_MAX).contains(&taken), "started: {figures:?}");
    assert!(started <= filled + filled / 10, "the start: {figures:?}");
    shape.check(&sandbox.patient_client(&[1]).await, count).await;
    counted / u64::from(count)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn small_keys_take_the_memory_that_a_node_counts() {
    assert!(counts_what_it_takes(SMALL, 400_000).await < 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn long_keys_take_the_memory_that_a_node_counts() {
    assert!(counts_what_it_takes(LONG, 80_000).await < 1_400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn large_values_take_the_memory_that_a_node_counts() {
    assert!(counts_what_it_takes(LARGE, 3_000).await < 150);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn large_values_survive_a_snapshot_and_a_backup_and_their_space_comes_back() {
    const COUNT: u32 = 600;
    let bytes = COUNT as usize * (LARGE.key_bytes + LARGE.value_bytes + SMALL.key_bytes + SMALL.value_bytes);
    let sandbox = Sandbox::busy(TRINE);
    let serve = |node| sandbox.serve(node, &["--memory-mb", "64"]);
    let mut nodes = [1, 2, 3].map(serve);
    sandbox.ready(&[1, 2, 3]).await;
    nodes[2].kill();
    let client = sandbox.patient_client(&[1, 2]).await;
    SMALL.fill(&client, 0..COUNT).await;
    LARGE.fill(&client, 0..COUNT).await;
    nodes[2] = serve(3);
    sandbox.ready(&[3]).await;
    has(&sandbox, 3, bytes).await;

    let endpoint = sandbox.endpoints(&[1]);
    run(&sandbox, &["backup", "running.bak", "--endpoints", &endpoint]);
    nodes[2].signal(Signal::TERM);
    nodes[2].exit_within(wait::PATIENCE);
    let data = sandbox.data(3).display().to_string();
    run(&sandbox, &["backup", "stopped.bak", "--accept-loss", "--data-dir", &data]);

    let before = metric(&sandbox, 1, "trine_state_disk_bytes");
    for number in 0..COUNT {
        client.delete(&LARGE.key(number)).await.expect("a deletion");
    }
    let is_free = async || (metric(&sandbox, 1, "trine_state_disk_bytes") + bytes as u64 / 2 < before).then_some(());
    wait::until("the space of the values", RECLAIMED_WITHIN, is_free).await;

    nodes[..2].iter_mut().for_each(Process::kill);
    for backup in ["running", "stopped"] {
        wait::until("the end of the nodes", wait::PATIENCE, async || sandbox.ports_are_free().then_some(())).await;
        run(&sandbox, &["restore", &format!("{backup}.bak"), "--data-dir", backup]);
        let mut up = sandbox.up(&["--data-dir", backup]);
        sandbox.ready(&[1, 2, 3]).await;
        let client = sandbox.patient_client(&[1, 2, 3]).await;
        SMALL.check(&client, COUNT).await;
        LARGE.check(&client, COUNT).await;
        up.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn large_values_go_from_their_files_to_a_redis_that_comes_later() {
    const COUNT: u32 = 200;
    let sandbox = Sandbox::busy(TRINE);
    let mut node = serve_alone(&sandbox, "").await;
    LARGE.fill(&sandbox.patient_client(&[1]).await, 0..COUNT).await;
    node.kill();

    let mut redis = Redis::stopped();
    redis.start();
    let _node = serve_alone(&sandbox, &format!("--main-memory {}", redis.url())).await;
    let client = sandbox.patient_client(&[1]).await;
    LARGE.check(&client, COUNT).await;
    has(&sandbox, 1, 0).await;
    for number in 0..COUNT {
        let length = redis.cli(&["STRLEN", &format!("db:main_memory:{}", LARGE.key(number))]);
        assert_eq!(length, LARGE.value_bytes.to_string(), "the value of key {number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn values_that_are_written_again_and_again_take_bounded_space() {
    const COUNT: u32 = 1_000;
    const MEDIUM: Shape = Shape { key_bytes: 30, value_bytes: 4_000 };
    let sandbox = Sandbox::busy(TRINE);
    let mut node = serve_alone(&sandbox, "").await;
    let client = sandbox.patient_client(&[1]).await;
    // These keys never change, so they have to move out of each run that is removed.
    SMALL.fill(&client, 0..COUNT).await;
    for _ in 0..50 {
        MEDIUM.fill(&client, 0..COUNT).await;
    }
    let disk = || metric(&sandbox, 1, "trine_state_disk_bytes") + metric(&sandbox, 1, "trine_queue_disk_bytes");
    let is_small = async || (disk() < 64 * MIB).then_some(());
    wait::until("the space of outdated values", RECLAIMED_WITHIN, is_small).await;
    node.kill();

    let _node = serve_alone(&sandbox, "").await;
    let client = sandbox.patient_client(&[1]).await;
    SMALL.check(&client, COUNT).await;
    MEDIUM.check(&client, COUNT).await;
}
