//! New times to live, ephemeral keys and watches.

use std::time::Duration;

use tokio::task::JoinHandle;
use trine_protocol::ErrorCode;
use trine_protocol::cache::{Explain, Got, OnlyIf, Put, PutEphemeral, Version, WatchKey, WriteKey};
use trine_protocol::client::Client;
use trine_protocol::operations::ask;
use trine_testkit::cluster::{Cluster, others};
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;

const HOUR_MS: u64 = 3_600_000;

/// Begins one request, and returns when it waits at its node.
async fn watching(client: &Client, key: &str, seen: Option<Version>) -> JoinHandle<Got> {
    let (asker, watch) = (client.clone(), WatchKey { key: key.into(), seen, wait_ms: 30_000 });
    let task = tokio::spawn(async move { ask(&asker, watch).await.unwrap().changed.expect("a change") });
    let waits = async || (ask(client, Explain { key: key.into() }).await.unwrap().waiting == 1).then_some(());
    wait::until("the watch", wait::PATIENCE, waits).await;
    task
}

async fn change_lifetimes(cluster: &Cluster) {
    let clients = cluster.sandbox.clients().await;
    assert_eq!(clients[0].set_ttl("none", HOUR_MS).await.unwrap_err().code, ErrorCode::ConditionFailed);
    assert_eq!(clients[0].ttl("none").await.unwrap().version, None);
    for (key, value) in [("small", "v".to_owned()), ("filed", "v".repeat(100_000))] {
        // Only its owner has the second value.
        clients[0].put(key, "first").await.unwrap();
        clients[0].put(key, value.clone()).await.unwrap();
        for ttl_ms in [HOUR_MS, 0, 2 * HOUR_MS] {
            let version = clients[1].set_ttl(key, ttl_ms).await.unwrap().version;
            for client in &clients {
                let got = client.ttl(key).await.unwrap();
                assert!(got.version == Some(version) && (ttl_ms * 9 / 10..=ttl_ms).contains(&got.ttl_ms), "{got:?}");
                assert_eq!(client.get(key).await.unwrap().value.unwrap(), value);
            }
        }
        let version = clients[2].set_ttl(key, 200).await.unwrap().version;
        assert_eq!(clients[0].changed(key, Some(version)).await.unwrap().value, None);
    }
    let reader = clients[0].lock("{r}").shared().acquire().await.unwrap();
    let put = PutEphemeral { key: "{r}".into(), ends_with: reader.if_token(), ..PutEphemeral::default() };
    assert_eq!(ask(&clients[0], put).await.unwrap_err().code, ErrorCode::InvalidArgument);
    let guard = clients[0].put_ephemeral("hosts/a", "1").await.unwrap();
    let version = clients[1].add("hosts/a", 1).await.unwrap().version;
    assert!(clients[1].ttl("hosts/a").await.unwrap().ephemeral);
    let watch = watching(&clients[2], "hosts/a", Some(version)).await;
    drop(guard);
    assert_eq!(watch.await.unwrap().value, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_stays_under_a_new_time_to_live_and_a_watcher_sees_its_end() {
    change_lifetimes(&Cluster::start_writing_back(TRINE).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn values_in_redis_have_the_same_lifetimes() {
    let mut redis = Redis::stopped();
    redis.start();
    change_lifetimes(&Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_and_an_ephemeral_key_outlive_their_leader() {
    let mut cluster = Cluster::start(TRINE).await;
    let leader = cluster.sandbox.leader(cluster.sandbox.client(1).await.ring().group_of_key("{a}")).await;
    let client = cluster.sandbox.patient_client(&others(leader)).await;
    let guard = client.lock("{a}").lease(Duration::from_secs(600)).acquire().await.unwrap();
    let ends_with = guard.if_token();
    let put = |key: &str| PutEphemeral { key: key.into(), ends_with: ends_with.clone(), ..PutEphemeral::default() };
    for key in ["{a}watched", "{a}taken", "{a}rewritten"] {
        ask(&client, put(key)).await.unwrap();
    }
    let watch = watching(&client, "{a}watched", client.get("{a}watched").await.unwrap().seen()).await;
    cluster.node(leader).kill();
    client.put("{a}rewritten", "stays").await.unwrap();
    assert!(client.get("{a}taken").await.unwrap().value.is_some() && !watch.is_finished());
    guard.release().await.unwrap();
    client.put_if("{a}taken", "by the next", OnlyIf::Absent).await.unwrap();
    assert_eq!(watch.await.unwrap().value, None);
    assert_eq!(ask(&client, put("{a}late")).await.unwrap_err().code, ErrorCode::LockNotHeld);
    assert_eq!(client.get("{a}rewritten").await.unwrap().value.unwrap(), "stays");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_on_every_node_follow_a_counter_to_its_last_value() {
    let cluster = Cluster::start(TRINE).await;
    let clients = cluster.sandbox.clients().await;
    let follow = async |client: &Client| {
        let mut got = client.changed("n", None).await.unwrap();
        while got.value.as_ref().unwrap() != "200" {
            let next = client.changed("n", got.seen()).await.unwrap();
            assert!(next.version > got.version);
            got = next;
        }
    };
    let count = async {
        for round in 0..200 {
            clients[round / 10 % 3].add("n", 1).await.unwrap();
        }
    };
    tokio::join!(count, futures_util::future::join_all(clients.iter().cycle().take(12).map(follow)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holders_writes_keep_its_key_ephemeral_and_it_hears_of_the_keys_loss() {
    const KEY: &str = "{hosts}a";
    let cluster = Cluster::start(TRINE).await;
    let [holder, other, _] = &cluster.sandbox.clients().await[..] else { panic!("three nodes") };
    let is_ephemeral = async || other.ttl(KEY).await.unwrap().ephemeral;
    let guard = holder.put_ephemeral(KEY, "starting").await.unwrap();
    let plain = Put { key: KEY.into(), value: "ready".into(), ..Put::default() };
    let under_grant = Put { if_token: Some(guard.if_token()), ..plain.clone() };

    holder.put(KEY, "ready").await.unwrap();
    assert!(is_ephemeral().await, "the holder's plain put");
    holder.multi_put(vec![plain.clone()]).await.unwrap();
    assert!(is_ephemeral().await, "the holder's batch");
    ask(other, under_grant).await.unwrap();
    assert!(is_ephemeral().await, "another client's put under the grant");
    other.write_key(WriteKey::put(plain.clone()).keep_ttl()).await.unwrap();
    assert!(is_ephemeral().await, "another client's put that keeps the time to live");

    let (lost, _) = tokio::join!(guard.key_lost(), other.put(KEY, "taken over"));
    assert!(lost.why.contains("no longer ephemeral"), "{lost}");
    holder.put(KEY, "back").await.unwrap();
    let (lost, _) = tokio::join!(guard.key_lost(), other.delete_prefix("{hosts}"));
    assert!(lost.why.contains("was deleted"), "{lost}");
    holder.put(KEY, "back again").await.unwrap();
    assert!(is_ephemeral().await, "the holder's put of a deleted key");
    other.delete(KEY).await.unwrap();
    holder.write_key(WriteKey::put(plain.clone()).keep_ttl()).await.unwrap();
    assert!(is_ephemeral().await, "the holder's put of a deleted key, as `update` sends it");
    ask(holder, Put { ttl_ms: 60_000, only_if: OnlyIf::Absent, ..plain }).await.unwrap_err();
    holder.put(KEY, "still held").await.unwrap();
    assert!(is_ephemeral().await, "the holder's put after a refused time to live");

    guard.release().await.unwrap();
    holder.put(KEY, "permanent").await.unwrap();
    assert!(!is_ephemeral().await, "the client no longer holds the key");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_of_a_prefix_sees_members_come_and_go() {
    let cluster = Cluster::start(TRINE).await;
    let [member, watcher, _] = &cluster.sandbox.clients().await[..] else { panic!("three nodes") };
    member.put("other", "v").await.unwrap();
    let none = watcher.keys_changed("hosts/", None).await.unwrap();
    assert!(none.keys.is_empty());

    let (one, guard) = tokio::join!(watcher.keys_changed("hosts/", Some(&none)), member.put_ephemeral("hosts/a", "v"));
    let one = one.unwrap();
    assert_eq!(one.keys, ["hosts/a"]);
    drop(guard);
    assert_eq!(watcher.keys_changed("hosts/", Some(&one)).await.unwrap(), none);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn values_in_redis_end_although_the_log_with_their_lifetimes_is_lost() {
    let mut redis = Redis::stopped();
    redis.start();
    let arguments = ["--main-memory", &redis.url()];
    let in_redis = |command: &str, key: &str| redis.cli(&[command, &format!("db:main_memory:{key}")]);
    let mut old = Cluster::start_in(Sandbox::new(TRINE), &arguments).await;
    let client = old.sandbox.patient_client(&[1]).await;
    client.add_for("logins", 1, HOUR_MS).await.unwrap();
    client.put("permanent", "v").await.unwrap();
    let _guard = client.put_ephemeral("host", "v").await.unwrap();
    let are_stored =
        async || ["logins", "permanent", "host"].iter().all(|key| in_redis("EXISTS", key) == "1").then_some(());
    wait::until("the values in Redis", wait::PATIENCE, are_stored).await;
    (1..=3).for_each(|node| old.node(node).kill());
    drop(old);

    // An empty cluster knows as little of these keys as one from an older backup.
    redis.cli(&["DEL", "trine:cluster", "trine:fence:0", "trine:fence:1", "trine:fence:2"]);
    let new = Cluster::start_in(Sandbox::new(TRINE), &arguments).await;
    let client = new.sandbox.client(1).await;
    let about_an_hour = HOUR_MS / 2..HOUR_MS + 60_000;
    assert!(about_an_hour.contains(&client.ttl("logins").await.unwrap().ttl_ms));
    assert_eq!(client.add("logins", 1).await.unwrap().sum, 2);
    assert!(about_an_hour.contains(&client.ttl("logins").await.unwrap().ttl_ms), "an addition keeps the expiry");
    assert_eq!(client.get("permanent").await.unwrap().value.unwrap(), "v");
    assert_eq!(client.get("host").await.unwrap().value, None);
    let is_settled = async || (in_redis("EXISTS", "host") == "0" && in_redis("GET", "logins") == "2").then_some(());
    wait::until("the changes in Redis", wait::PATIENCE, is_settled).await;
    assert!(about_an_hour.contains(&in_redis("PTTL", "logins").parse().unwrap()));
    assert_eq!(in_redis("PTTL", "permanent"), "-1");
}
