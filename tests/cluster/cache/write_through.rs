//! With default settings, a write waits for a majority, and the writes that wait for one key share an entry.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::json;
use trine_protocol::cache::{Put, WriteKey};
use trine_protocol::client::Client;
use trine_protocol::{Error, ErrorCode};
use trine_testkit::cluster::Cluster;
use trine_testkit::http;
use trine_testkit::ports::CACHE_HTTP;
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;

fn put(key: &str, value: &'static str) -> Put {
    Put { key: key.into(), value: value.into(), ..Put::default() }
}

async fn state(client: &Client, key: &str) -> String {
    client.explain(key).await.unwrap().state
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_a_lost_disk_loses_no_write_and_leaves_the_next_backup_complete() {
    let mut cluster = Cluster::start(TRINE).await;
    let writer = cluster.sandbox.patient_client(&[1]).await;
    for round in 1..=5 {
        writer.put("repeated", round.to_string()).await.unwrap();
        writer.add("counter", 1).await.unwrap();
        writer.put("deleted", "for a moment").await.unwrap();
        writer.delete("deleted").await.unwrap();
    }
    cluster.node(1).kill();
    std::fs::remove_dir_all(cluster.sandbox.data(1)).unwrap();

    let reader = cluster.sandbox.patient_client(&[2]).await;
    for (key, expected) in [("repeated", Some("5")), ("counter", Some("5")), ("deleted", None)] {
        assert_eq!(reader.get(key).await.unwrap().value, expected.map(Into::into), "{key}");
    }
    let file = cluster.sandbox.folder().join("after.bak");
    let backup =
        cluster.sandbox.run(["backup", file.to_str().unwrap(), "--endpoints", &cluster.sandbox.endpoints(&[2, 3])]);
    assert_eq!(backup.code, 0, "{backup:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_prefix_or_a_request_makes_a_node_the_owner_of_a_key() {
    let prefixes = ["--write-back", "fast:", "--write-through", "fast:safe:", "--write-through", "safe:"];
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &prefixes).await;
    let client = cluster.sandbox.client(1).await;
    for (write, is_owner) in [
        (WriteKey::put(put("plain", "v")), false),
        (WriteKey::put(put("asked", "v")).write_back(), true),
        (WriteKey::put(put("fast:plain", "v")), true),
        (WriteKey::put(Put { through: true, ..put("fast:demanded", "v") }), false),
        (WriteKey::put(put("fast:safe:plain", "v")), false),
        (WriteKey::put(put("safe:asked", "v")).write_back(), false),
    ] {
        let key = write.write.key().to_owned();
        client.write_key(write).await.unwrap();
        // An idle owner gives the key up, so the history tells more reliably than the present state.
        let transitions = client.explain(&key).await.unwrap().transitions;
        assert_eq!(transitions.iter().any(|transition| transition.to == "M"), is_owner, "{key}: {transitions:?}");
    }
}

/// Released programs ask for a write-back after a plain put, and only its writer may.
async fn write_back_after_a_plain_put(cluster: &Cluster, before_write_back: impl AsyncFn()) {
    let clients = cluster.sandbox.clients().await;
    clients[0].put("key", "value").await.unwrap();
    assert_eq!(state(&clients[0], "key").await, "I");
    before_write_back().await;
    clients[0].write_back("key").await.unwrap();
    assert_eq!(clients[1].write_back("key").await.unwrap_err().code, ErrorCode::NotWrittenHere);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_back_succeeds_after_a_write_through() {
    write_back_after_a_plain_put(&Cluster::start(TRINE).await, async || {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_write_back_succeeds_when_only_redis_has_the_value() {
    let mut redis = Redis::stopped();
    redis.start();
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let client = cluster.sandbox.client(1).await;
    let home = cluster.sandbox.client(cluster.sandbox.leader(client.ring().group_of_key("key")).await).await;
    let is_in_redis = async || home.explain("key").await.ok()?.home?.in_redis.then_some(());
    let flushed = async || wait::until("the value to leave the log", wait::PATIENCE, is_in_redis).await;
    write_back_after_a_plain_put(&cluster, flushed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn additions_to_a_hot_counter_share_entries_and_each_gets_its_own_sum() {
    const ADDITIONS: usize = 300;
    let cluster = Cluster::start(TRINE).await;
    let clients = cluster.sandbox.clients().await;
    let additions = (0..ADDITIONS).map(|number| clients[number % clients.len()].add("hot", 1));
    let mut added: Vec<_> = join_all(additions).await.into_iter().map(Result::unwrap).collect();

    added.sort_by_key(|added| added.version);
    assert!(added.iter().map(|added| added.sum).eq(1..=ADDITIONS as i64), "{added:?}");
    let entries: BTreeSet<u64> = added.iter().map(|added| added.version.epoch).collect();
    assert!(entries.len() < ADDITIONS / 3, "{} entries", entries.len());
    let last = clients[1].get("hot").await.unwrap();
    assert_eq!((last.value.unwrap(), last.version), (ADDITIONS.to_string().into(), added[ADDITIONS - 1].version));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_addition_that_overflows_fails_no_other_one() {
    let cluster = Cluster::start(TRINE).await;
    // The refused additions take one commit after another, which can outlast the usual deadline on a busy machine.
    let client = cluster.sandbox.patient_client(&[1]).await;
    client.put("nearly full", (i64::MAX - 10).to_string()).await.unwrap();
    let results = join_all((0..30).map(|_| client.add("nearly full", 1))).await;
    let refused = results.iter().filter(|result| matches!(result, Err(error) if error.code == ErrorCode::NotANumber));
    assert_eq!((results.iter().flatten().count(), refused.count()), (10, 20), "{results:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_updates_of_a_missing_key_all_count_and_keep_its_time_to_live() {
    let cluster = Cluster::start(TRINE).await;
    let clients = cluster.sandbox.clients().await;
    let append = |old: Option<&[u8]>| Ok::<_, Error>([old.unwrap_or_default(), b"x"].concat());
    for result in join_all((0..9).map(|number| clients[number % clients.len()].update("list", append))).await {
        result.unwrap();
    }
    assert_eq!(clients[0].get("list").await.unwrap().value.unwrap(), "x".repeat(9));

    clients[0].set_ttl("list", 3_600_000).await.unwrap();
    assert_eq!(clients[1].update("list", append).await.unwrap(), "x".repeat(10));
    assert!((3_000_000..=3_600_000).contains(&clients[2].ttl("list").await.unwrap().ttl_ms));
}

async fn the_older_route_outlives_its_node(mut cluster: Cluster) {
    let address = cluster.sandbox.address(CACHE_HTTP, 1);
    for cents in [995, 996, 997, 1295] {
        let answer = http::post(address, "/cache/write", &json!({ "key": "price", "data": cents })).unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    let writer = cluster.sandbox.patient_client(&[1]).await;
    let history = writer.explain("price").await.unwrap().transitions;
    assert!(history.iter().any(|change| change.to == "M"), "{history:?}");
    cluster.node(1).kill();
    for node in [2, 3] {
        let reader = cluster.sandbox.patient_client(&[node]).await;
        assert_eq!(reader.get("price").await.unwrap().value.unwrap(), "1295");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_older_route_takes_the_line_to_m_and_loses_nothing_with_its_node() {
    the_older_route_outlives_its_node(Cluster::start(TRINE).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn the_older_route_loses_nothing_with_redis_as_main_memory() {
    let mut redis = Redis::stopped();
    redis.start();
    the_older_route_outlives_its_node(Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await)
        .await;
}
