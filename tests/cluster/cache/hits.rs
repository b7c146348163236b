//! Read hits of the cache send no message, end with the bus lease, and are never stale.

use std::time::Duration;

use rustix::process::Signal;
use trine_protocol::ErrorCode;
use trine_protocol::cache::{LineState, Source};
use trine_protocol::client::Client;
use trine_testkit::clients::name_where;
use trine_testkit::cluster::{Cluster, NODES, others};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

const HITS: usize = 10_000;
/// How long the nodes are idle, to measure how many frames heartbeats and lease renewals take.
const IDLE: Duration = Duration::from_secs(3);
/// The bus lease, plus the clock drift of its holder and of the home, plus the time to notice.
const LEASE_AND_SLACK: Duration = Duration::from_millis(1_500);
/// The group that the tests look at.
const GROUP: u32 = 0;

/// Frames that the nodes have sent to each other since they started.
fn frames_sent(sandbox: &Sandbox) -> f64 {
    let of = |node| {
        let answer = http::get(sandbox.address(QUEUE_HTTP, node), "/metrics").expect("metrics");
        http::metric(answer.text(), "trine_peer_frames_total", "direction=\"sent\"")
    };
    (1..=NODES).map(of).sum()
}

async fn read(client: &Client, key: &str) -> (String, LineState, Source) {
    let got = client.get(key).await.expect("a read");
    let value = got.value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned());
    (value.expect("a value"), got.state, got.source)
}

/// The node that is the home of the group's keys, and the other two.
async fn home_and_others(sandbox: &Sandbox) -> (usize, usize, usize) {
    let home = sandbox.leader(GROUP).await;
    let others = others(home);
    (home, others[0], others[1])
}

/// A key of the group.
fn key_of_group(client: &Client) -> String {
    name_where("key", |key| client.ring().group_of_key(key) == GROUP)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn ten_thousand_hits_send_no_frame() {
    let cluster = Cluster::start_in(Sandbox::busy(TRINE), &[]).await;
    let sandbox = &cluster.sandbox;
    let (_, reader, writer) = home_and_others(sandbox).await;
    let reader = sandbox.client(reader).await;
    let writer = sandbox.client(writer).await;
    let key = key_of_group(&writer);
    writer.put(&key, "value").await.expect("a write");
    assert_eq!(read(&reader, &key).await, ("value".into(), LineState::E, Source::MainMemory));
    assert_eq!(read(&reader, &key).await, ("value".into(), LineState::E, Source::LocalCache));

    let before_idle = frames_sent(sandbox);
    let idle_since = wait::now();
    tokio::time::sleep(IDLE).await;
    let idle_rate = (frames_sent(sandbox) - before_idle) / idle_since.elapsed().as_secs_f64();

    let before_hits = frames_sent(sandbox);
    let hits_since = wait::now();
    for _ in 0..HITS {
        let got = reader.get(&key).await.expect("a hit");
        assert_eq!(got.source, Source::LocalCache);
    }
    let took = hits_since.elapsed();
    let sent = frames_sent(sandbox) - before_hits;
    let allowed = 1.5 * idle_rate * took.as_secs_f64() + 50.0;
    println!("{HITS} hits in {took:?}: {sent} frames; idle: {idle_rate:.0} frames/s");
    assert!(idle_rate > 0.0, "the metric counts nothing: idle nodes send heartbeats");
    assert!(sent <= allowed, "{sent} frames during {HITS} hits in {took:?}; idle nodes send {idle_rate} each second");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hits_end_with_the_bus_lease() {
    let mut cluster = Cluster::start_in(Sandbox::busy(TRINE), &[]).await;
    let (home, reader, third) = home_and_others(&cluster.sandbox).await;
    let reader = cluster.sandbox.client(reader).await;
    let key = key_of_group(&reader);
    cluster.sandbox.client(home).await.put(&key, "value").await.expect("a write");
    read(&reader, &key).await;
    assert_eq!(read(&reader, &key).await.2, Source::LocalCache);

    // The third node freezes, too: without a majority there is no new home, so only the lease can end the hits.
    cluster.node(home).signal(Signal::STOP);
    cluster.node(third).signal(Signal::STOP);
    let stopped = wait::now();
    let mut hits = 0;
    let refusal = loop {
        // Taken before the read, so that a late answer does not count as a late hit.
        let asked_after = stopped.elapsed();
        match reader.get(&key).await {
            Ok(got) => {
                assert_eq!(got.source, Source::LocalCache);
                assert!(asked_after < LEASE_AND_SLACK, "a hit {asked_after:?} after the home stopped");
                hits += 1;
            }
            Err(refusal) => break refusal,
        }
    };
    println!("{hits} hits until the lease ended, {:?} after the home stopped", stopped.elapsed());
    assert!(hits > 0, "the hits ended at once, not with the lease");
    assert_eq!(refusal.code, ErrorCode::BusLeaseLapsed, "{refusal}");
    let again = reader.get(&key).await.expect_err("a read without a lease");
    assert_eq!(again.code, ErrorCode::BusLeaseLapsed, "{again}");

    cluster.node(home).signal(Signal::CONT);
    cluster.node(third).signal(Signal::CONT);
    let value =
        wait::until("a read after the home is back", wait::PATIENCE, async || reader.get(&key).await.ok()?.value).await;
    assert_eq!(value, "value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_home_serves_nothing_stale_when_it_wakes() {
    let mut cluster = Cluster::start(TRINE).await;
    let (home, writer, _) = home_and_others(&cluster.sandbox).await;
    let writer = cluster.sandbox.client(writer).await;
    let at_home = cluster.sandbox.client(home).await;
    let key = key_of_group(&writer);
    at_home.put(&key, "old").await.expect("a write");
    assert_eq!(read(&at_home, &key).await.0, "old");

    cluster.node(home).signal(Signal::STOP);
    let frozen = wait::now();
    wait::until("a write while the home is frozen", wait::PATIENCE, async || writer.put(&key, "new").await.ok()).await;
    println!("written {:?} after the home froze", frozen.elapsed());
    // The request is in the frozen node's socket when it wakes up, before any message that tells it what it missed.
    let asked = tokio::spawn({
        let client = at_home.clone();
        let key = key.clone();
        async move { client.get(key).await }
    });
    tokio::task::yield_now().await;
    cluster.node(home).signal(Signal::CONT);
    if let Ok(got) = asked.await.expect("no panic") {
        assert_eq!(got.value.expect("a value"), "new");
    }
    let read = async || at_home.get(&key).await.ok();
    let got = wait::until("a read at the old home", wait::PATIENCE, read).await;
    assert_eq!(got.value.expect("a value"), "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_takes_every_other_copy_before_it_is_answered() {
    let cluster = Cluster::start(TRINE).await;
    let reader = cluster.sandbox.client(2).await;
    let writer = cluster.sandbox.client(3).await;
    writer.put("key", "0").await.expect("a write");
    for round in 1..=100 {
        read(&reader, "key").await;
        assert_eq!(read(&reader, "key").await.2, Source::LocalCache, "round {round}");
        let began = wait::now();
        writer.put("key", round.to_string()).await.expect("a write");
        let (value, state, source) = read(&reader, "key").await;
        assert_eq!((value, source), (round.to_string(), Source::MainMemory), "round {round}");
        // Slow messages are repeated, and a read that meets the repeat of an invalidation keeps no copy.
        let may_be_repeated = began.elapsed().as_micros() >= trine_cache::Config::default().retry_us.into();
        // The writer keeps no copy, so the reader has the only one.
        assert!(state == LineState::E || (state == LineState::I && may_be_repeated), "round {round}: {state:?}");
    }
}
