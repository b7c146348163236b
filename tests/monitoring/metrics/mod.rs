//! A running node exports every metric of the table, and work leaves a trace in the metrics that count it. Metrics
//! belong to a process, so each node is one.

mod flood;
mod queues;

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::Signal;
use trine_protocol::ErrorCode;
use trine_protocol::cache::{KeyWrite, Put, WriteKeys};
use trine_protocol::client::{Client, Subscription, SubscriptionConfig};
use trine_protocol::queue::{EnqueueOptions, MessageState, Overflow, Policy, Redrive};
use trine_telemetry::metrics::{Metric, MetricKind, TABLE};
use trine_testkit::ports::LOCK_HTTP;
use trine_testkit::process::Process;
use trine_testkit::sandbox::{CLUSTER_ID, Sandbox};
use trine_testkit::{http, wait};

use crate::TRINE;

const PATIENCE: Duration = Duration::from_secs(60);
/// Metrics that stay at zero in a few seconds of a healthy cluster.
const QUIET: &[&str] = &[
    "trine_admission_waiting",
    "trine_admission_wait_seconds",
    "trine_admission_refused_total",
    "trine_placement_missing_copies",
    "trine_placement_zone_critical_groups",
    "trine_placement_moves",
    "trine_placement_paused",
    "trine_clock_pauses_total",
    "trine_disk_wait_seconds",
    "trine_erasure_waiting_seconds",
    "trine_exposed",
    "trine_history_dropped_bytes_total",
    "trine_log_lines_dropped_total",
    "trine_file_unusable",
    "trine_peer_clock_ahead_seconds",
    "trine_refused_total",
    "trine_sqs_excused_receives_total",
    "trine_room_short",
    "trine_requests_in_flight",
    "trine_peer_dropped_total",
    "trine_log_waiting",
    "trine_state_fsync_seconds",
    "trine_state_checkpoints_total",
    "trine_snapshots_installed_total",
    "trine_snapshot_left_bytes",
    "trine_damaged_bodies",
    "trine_cache_redis_unreachable",
    "trine_repaired_bodies_total",
    "trine_scrubbed_bytes_total",
    "trine_rebuilding",
    "trine_raft_peer_lag_entries",
    "trine_raft_proposals_refused_total",
    "trine_cache_dirty_lines",
    "trine_cache_dirty_bytes",
    "trine_cache_oldest_dirty_seconds",
    "trine_queue_disk_bytes",
    "trine_queue_live_bytes",
    "trine_cache_evictions_total",
    "trine_cache_evicted_values_total",
    "trine_cache_client_copies",
    "trine_cache_copy_notices_total",
    "trine_cache_writes_lost_total",
    "trine_cache_coherence_violations_total",
    "trine_bus_lease_lapses_total",
    "trine_schedule_missed_total",
    "trine_queues_without_metrics",
    "trine_per_queue_paused",
    "trine_schedule_refused_total",
];

/// Starts one of two nodes.
fn start(sandbox: &Sandbox, node: usize) -> Process {
    let name = format!("node{node}");
    let members = [sandbox.member(1), sandbox.member(2)];
    let [first, second] = &members;
    let who = ["serve", "--cluster-id", CLUSTER_ID, "--log", "warn", "--node", &name, "--data-dir", &name];
    sandbox.start(&name, who.into_iter().chain(["--write-back=*", "--member", first, "--member", second]))
}

/// The sum over all labels of every metric in a Prometheus text.
fn sums(text: &str) -> BTreeMap<String, f64> {
    let mut sums = BTreeMap::new();
    for line in text.lines().filter(|line| line.starts_with("trine_")) {
        let (name, value) = line.rsplit_once(' ').expect("a name and a value");
        let name = name.split('{').next().expect("there is a first part");
        *sums.entry(name.to_owned()).or_default() += value.parse::<f64>().expect("a number");
    }
    sums
}

/// The sums of both nodes' metrics.
fn scrape(sandbox: &Sandbox) -> BTreeMap<String, f64> {
    let page = |node| http::get(sandbox.address(LOCK_HTTP, node), "/metrics").expect("metrics");
    sums(&[page(1).text(), page(2).text()].join("\n"))
}

/// Uses locks, keys and queues in every way that leaves a trace in a metric.
async fn work(client: &Client, other_node: &Client) {
    let writes = vec![KeyWrite::Put(Put { key: "page".into(), value: "value".into(), ..Put::default() })];
    client.call(WriteKeys { writes, atomic: false, evictable: true }).await.unwrap();
    for key in ["a", "b", "c", "d", "e", "f"] {
        client.put(key, "value").await.unwrap();
        client.get(key).await.unwrap();
        // The next write invalidates this copy; the write after it is local.
        other_node.get(key).await.unwrap();
        client.put(key, "newer").await.unwrap();
        client.put(key, "newest").await.unwrap();
        client.get(format!("{key}-absent")).await.unwrap();
        client.enqueue(key, "waits").await.unwrap();
        client.enqueue(key, "is taken").await.unwrap();
        client.dequeue(key, 60_000, 1).await.unwrap();
        client.acquire(format!("{key}/lock"), "me", 60_000).await.unwrap();
        let other = format!("{key}/other");
        let token = client.acquire(&other, "me", 60_000).await.unwrap().token;
        client.renew(&other, "me", token, 60_000).await.unwrap();
        client.acquire(&other, "you", 60_000).await.unwrap_err();
        // One gives up, the holder would wait for itself, and one waits until the lock is granted.
        let wait = |holder: &str| client.lock(&other).holder(holder).wait(Duration::from_millis(50));
        assert_eq!(wait("late").acquire().await.unwrap_err().code, ErrorCode::LockTimeout);
        assert_eq!(wait("me").acquire().await.unwrap_err().code, ErrorCode::Deadlock);
        client.fence(&other, token).await.unwrap();
        let waiting = tokio::spawn(client.lock(&other).holder("next").acquire());
        while client.explain_lock(&other).await.unwrap().waiters_total == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        client.release(&other, "me", token).await.unwrap();
        waiting.await.unwrap().unwrap().release().await.unwrap();
    }
    // This client waits until the end of the test.
    let held = client.acquire("a/lock", "you", 60_000).await.unwrap_err();
    assert_eq!(held.code, ErrorCode::LockHeld);
    let waiting = client.clone();
    tokio::spawn(async move { waiting.lock("a/lock").holder("for ever").acquire().await });
    client.acquire("forced", "me", 60_000).await.unwrap();
    client.force_release("forced").await.unwrap();
    for _ in 0..2 {
        // Nobody acknowledges the first delivery, so the message comes again.
        client.enqueue("slow", "comes again").await.unwrap();
        let mut delivered = client.dequeue("slow", 100, 1).await.unwrap().deliveries;
        while delivered.iter().all(|delivery| delivery.deliveries < 2) {
            tokio::time::sleep(Duration::from_millis(20)).await;
            delivered = client.dequeue("slow", 100, 1).await.unwrap().deliveries;
        }
        client.ack("slow", &delivered[0]).await.unwrap();
    }
    client.acquire("forgotten", "me", 1).await.unwrap();
}

/// Uses everything that a queue counts. Leaves one message delayed and one dead, and returns a subscription that waits.
async fn work_of_queues(client: &Client) -> Subscription {
    let once = || EnqueueOptions { dedup_id: "once".into(), delay_ms: 3_600_000, ..EnqueueOptions::default() };
    client.enqueue_with("special", "later", once()).await.unwrap();
    assert!(client.enqueue_with("special", "later", once()).await.unwrap().duplicate);
    client.enqueue_with("short", "expires", EnqueueOptions { ttl_ms: 1, ..EnqueueOptions::default() }).await.unwrap();
    for _ in 0..2 {
        client.enqueue("poison", "dies").await.unwrap();
    }
    let dies = client.dequeue("poison", 60_000, 2).await.unwrap().deliveries;
    client.extend("poison", &dies[0], 60_000).await.unwrap();
    for delivery in &dies {
        client.reject("poison", delivery, "no JSON").await.unwrap();
    }
    client.redrive(Redrive { queue: "poison".into(), count_max: 1, ..Redrive::default() }).await.unwrap();
    client.purge("poison", Some(MessageState::Ready)).await.unwrap();
    let full = Policy { messages_max: 1, ..Policy::default() };
    client.declare("full", full.clone()).await.unwrap();
    client.enqueue("full", "first").await.unwrap();
    let impatient = tokio::time::timeout(Duration::from_millis(300), client.enqueue("full", "second")).await;
    assert!(impatient.is_err(), "the client retries while the queue is full: {impatient:?}");
    client.declare("full", Policy { overflow: Overflow::DropOldest, ..full }).await.unwrap();
    client.enqueue("full", "third").await.unwrap();
    client.purge("full", None).await.unwrap();
    client.subscribe("nothing", SubscriptionConfig::new("consumer")).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_metric_is_there_and_what_is_worked_with_is_counted() {
    let sandbox = Sandbox::new(TRINE);
    let mut nodes = [start(&sandbox, 1), start(&sandbox, 2)];
    sandbox.ready(&[1, 2]).await;
    let client = sandbox.patient_client(&[1]).await;
    work(&client, &sandbox.patient_client(&[2]).await).await;
    let subscription = work_of_queues(&client).await;
    // Nodes update the gauges of groups about once a second.
    let mut sums = wait::until("the gauges to be set", PATIENCE, async || {
        let sums = scrape(&sandbox);
        let gauges = ["trine_locks_held", "trine_queue_ready", "trine_queue_in_flight"].map(|name| sums[name]);
        let counted = [
            "trine_queue_polls",
            "trine_queue_expired_total",
            "trine_cache_write_backs_total",
            "trine_cache_coherence_checks_total",
        ];
        // Six of each on both nodes, because each node applies every entry.
        (gauges == [12.0; 3] && counted.iter().all(|name| sums[*name] > 0.0)).then_some(sums)
    })
    .await;
    drop(subscription);
    // Afterwards, because jobs would change the gauges above.
    super::dashboards::load::topic_round(&client).await.unwrap();
    let jobs = wait::until("the metrics of jobs", PATIENCE, async || {
        super::dashboards::load::job_round(&client).await.unwrap();
        let sums = scrape(&sandbox);
        let last = [
            "trine_queue_dead_removed_total",
            "trine_schedule_skipped_total",
            "trine_queue_joins",
            "trine_per_queue_failing",
            "trine_per_topic_blocked",
        ];
        last.iter().all(|name| sums.get(*name).is_some_and(|sum| *sum > 0.0)).then_some(sums)
    });
    for (name, value) in jobs.await {
        sums.entry(name).and_modify(|sum| *sum = sum.max(value)).or_insert(value);
    }
    for metric in TABLE {
        let name = match metric.kind {
            MetricKind::Histogram => format!("{}_count", metric.name),
            _ => metric.name.to_owned(),
        };
        match (sums.get(&name), QUIET.contains(&metric.name)) {
            (None, _) => panic!("{name} is in the table but not on the page"),
            (Some(value), false) => assert!(*value > 0.0, "{name} stays at zero"),
            _ => {}
        }
    }
    for name in sums.keys() {
        let is_known = |metric: &Metric| {
            let rest = name.strip_prefix(metric.name);
            rest.is_some_and(|rest| {
                rest.is_empty() || metric.kind == MetricKind::Histogram && ["_bucket", "_sum", "_count"].contains(&rest)
            })
        };
        assert!(TABLE.iter().any(is_known), "{name} is on the page but not in the table");
    }
    for node in &mut nodes {
        node.signal(Signal::TERM);
        assert_eq!(node.exit_within(PATIENCE).code(), Some(0));
    }
}
