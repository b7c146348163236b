//! Which keys Redis decides, and what goes on without it.

use serde_json::Value;
use trine_protocol::ErrorCode;
use trine_protocol::cache::{KeyWrite, LOCK_CONTENT_TYPE, OnlyIf, Put, WriteKeys};
use trine_protocol::client::Client;
use trine_protocol::operations::ask;
use trine_testkit::cluster::Cluster;
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::{Ended, Sandbox};
use trine_testkit::wait;

use super::redis::reaches;
use crate::TRINE;

/// A pickle of the bytes `abc`.
const TOKEN: &[u8] = b"\x80\x04\x95\x07\0\0\0\0\0\0\0C\x03abc\x94.";

pub(super) fn run(sandbox: &Sandbox, words: &[&str]) -> Ended {
    sandbox.run([words, &["--endpoints", &sandbox.endpoints(&[1, 2, 3])]].concat())
}

/// Repeats `status` or `doctor` until it prints this text.
pub(super) async fn reports(sandbox: &Sandbox, command: &str, text: &str) {
    wait::until(text, wait::PATIENCE, async || run(sandbox, &[command]).printed.contains(text).then_some(())).await;
}

/// Starts a cluster, and waits until its groups have scanned Redis.
pub(super) async fn cluster_on(redis: &Redis, more: &[&str]) -> Cluster {
    let cluster = Cluster::start_in(Sandbox::busy(TRINE), &[&["--main-memory", &redis.url()], more].concat()).await;
    let all_use_it = async || run(&cluster.sandbox, &["status", "--json"]).printed.matches("InUse").count() == 3;
    wait::until("three groups that use Redis", wait::PATIENCE, async || all_use_it().await.then_some(())).await;
    cluster
}

/// Waits until the log has dropped a key's value.
pub(super) async fn is_only_in_redis(sandbox: &Sandbox, key: &str) {
    let explained = || run(sandbox, &["cache", "explain", key]).printed;
    wait::until("a value to leave", wait::PATIENCE, async || explained().contains("the value in Redis").then_some(()))
        .await;
}

fn listed(sandbox: &Sandbox, prefix: &str) -> Vec<String> {
    let ended = run(sandbox, &["cache", "ls", prefix, "--json"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    let mut answer: Value = serde_json::from_str(&ended.printed).unwrap();
    serde_json::from_value(answer["keys"].take()).unwrap()
}

async fn lock(client: &Client, key: &str) -> Result<(), ErrorCode> {
    let content_type = LOCK_CONTENT_TYPE.into();
    let put = Put { key: key.into(), value: TOKEN.into(), only_if: OnlyIf::Absent, content_type, ..Put::default() };
    ask(client, put).await.map(drop).map_err(|error| error.code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn results_locks_and_ephemeral_keys_outlast_an_emptied_and_a_stopped_redis() {
    let mut redis = Redis::stopped();
    redis.start();
    // As a cluster below feature level 6 leaves them.
    redis.cli(&["SET", "db:main_memory:celery-task-meta-1", "old result"]);
    let old_lock = r"redis.call('SET', 'db:main_memory:old-lock', '\128\4\149\7\0\0\0\0\0\0\0C\3abc\148.')";
    redis.cli(&["EVAL", old_lock, "0"]);
    let cluster = cluster_on(&redis, &["--cache-mb=3"]).await;
    let sandbox = &cluster.sandbox;
    let client = sandbox.patient_client(&[1]).await;
    lock(&client, "held").await.unwrap();
    assert_eq!(lock(&client, "old-lock").await, Err(ErrorCode::ConditionFailed));
    client.put("{q}:job:1", "result").await.unwrap();
    let _first = client.put_ephemeral("members/a", "here").await.unwrap();
    let token = String::from_utf8_lossy(TOKEN);
    for (key, value) in [("held", &*token), ("{q}:job:1", "result"), ("members/a", "here")] {
        reaches(&redis, key, value).await;
        redis.cli(&["DEL", &format!("db:main_memory:{key}")]);
    }
    assert_eq!(lock(&client, "held").await, Err(ErrorCode::ConditionFailed));
    assert_eq!(listed(sandbox, "members/"), ["members/a"]);

    // Redis forgets that a lock was released.
    lock(&client, "released").await.unwrap();
    reaches(&redis, "released", &token).await;
    let names = ["db:main_memory:released", "trine:line:released"];
    for name in names {
        redis.cli(&["COPY", name, &format!("old:{name}")]);
    }
    client.delete("released").await.unwrap();
    is_only_in_redis(sandbox, "released").await;
    for name in names {
        assert_eq!(redis.cli(&["RENAME", &format!("old:{name}"), name]), "OK");
    }
    lock(&client, "released").await.unwrap();

    redis.kill();
    reports(sandbox, "status", "the cache keys in Redis are unavailable").await;
    sandbox.ready(&[1, 2, 3]).await;
    // Users' values fill the group of the queue, as far as they may.
    for bytes in [100_000, 5_000] {
        for number in 0.. {
            let put = Put { key: format!("{{q}}{bytes}-{number}"), value: vec![0; bytes].into(), ..Put::default() };
            if let Err(error) = ask(&sandbox.clients().await[0], put).await {
                assert_eq!(error.code, ErrorCode::Overloaded);
                break;
            }
        }
    }
    assert_eq!(client.get("{q}:job:2").await.unwrap().value, None);
    client.put("{q}:job:2", vec![0; 20_000]).await.unwrap();
    assert_eq!(client.get("{q}:job:1").await.unwrap().value.unwrap(), "result");
    assert_eq!(client.get("celery-task-meta-1").await.unwrap().value.unwrap(), "old result");
    assert_eq!(lock(&client, "held").await, Err(ErrorCode::ConditionFailed));
    lock(&client, "free").await.unwrap();
    let put = Put { key: "celery-chord:1".into(), only_if: OnlyIf::Absent, ..Put::default() };
    let member = WriteKeys { writes: vec![KeyWrite::Put(put)], atomic: true, evictable: false };
    ask(&client, member.clone()).await.unwrap();
    assert_eq!(ask(&client, member).await.unwrap_err().code, ErrorCode::ConditionFailed);
    assert_eq!(listed(sandbox, "celery-chord:"), ["celery-chord:1"]);
    let unknown = run(sandbox, &["cache", "ls", "user:"]);
    assert!(unknown.printed.contains("would lack the keys in Redis"), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_listing_has_the_keys_of_redis_and_of_the_log_in_order() {
    let mut redis = Redis::stopped();
    redis.start();
    redis.cli(&["EVAL", "for i = 10000, 16999 do redis.call('SET', 'db:main_memory:u' .. i, 'x') end", "0"]);
    let cluster = cluster_on(&redis, &[]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    let names = |numbers: std::ops::Range<u32>| Vec::from_iter(numbers.map(|number| format!("u{number}")));
    assert_eq!(listed(&cluster.sandbox, "u"), names(10_000..17_000));

    redis.cli(&["LPUSH", "db:main_memory:u-list", "x"]);
    redis.cli(&["SET", "db:main_memory:u17000", "x"]);
    redis.cli(&["DEL", "db:main_memory:u10000"]);
    client.delete("u10001").await.unwrap();
    client.put("u17001", "x").await.unwrap();
    is_only_in_redis(&cluster.sandbox, "u17001").await;
    let _member = client.put_ephemeral("u17002", "x").await.unwrap();
    assert_eq!(listed(&cluster.sandbox, "u"), names(10_002..17_003));

    // More than a page of copies that the log does not know.
    redis.cli(&["EVAL", "for i = 1, 1500 do redis.call('SET', 'db:main_memory:{q}:job:' .. i, 'x') end", "0"]);
    redis.cli(&["SET", "db:main_memory:{q}last", "x"]);
    assert_eq!(listed(&cluster.sandbox, "{q}"), ["{q}last"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn an_expiry_that_is_changed_in_redis_counts() {
    let mut redis = Redis::stopped();
    redis.start();
    let cluster = cluster_on(&redis, &[]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    let put = async |key: &str, ttl_ms| {
        let put =
            Put { key: key.into(), value: "v".into(), ttl_ms, content_type: "text/plain".into(), ..Put::default() };
        ask(&client, put).await.unwrap();
        reaches(&redis, key, "v").await;
    };
    put("prolonged", 5_000).await;
    client.get("prolonged").await.unwrap();
    assert_eq!(redis.cli(&["EXPIRE", "db:main_memory:prolonged", "600"]), "1");
    put("persisted", 5_000).await;
    assert_eq!(redis.cli(&["PERSIST", "db:main_memory:persisted"]), "1");
    put("witness", 8_000).await;
    reaches(&redis, "witness", "").await;
    for key in ["prolonged", "persisted"] {
        let got = client.get(key).await.unwrap();
        assert_eq!((got.value.as_deref(), got.content_type.as_str()), (Some(&b"v"[..]), "text/plain"), "{key}");
    }
    assert!(client.ttl("prolonged").await.unwrap().ttl_ms > 400_000);

    redis.cli(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    reports(&cluster.sandbox, "doctor", "Redis may evict values").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_lock_that_is_taken_in_an_outage_spares_a_value_of_its_name() {
    let mut redis = Redis::stopped();
    redis.start();
    let cluster = cluster_on(&redis, &[]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    let keys = ["{a}released", "{a}held", "{a}deleted"];
    for key in keys {
        client.put(key, "kept").await.unwrap();
        is_only_in_redis(&cluster.sandbox, key).await;
    }
    redis.cli(&["SAVE"]);
    redis.kill();
    reports(&cluster.sandbox, "status", "the cache keys in Redis are unavailable").await;
    for key in keys {
        lock(&client, key).await.unwrap();
        client.delete(key).await.unwrap();
    }
    lock(&client, "{a}held").await.unwrap();
    client.delete("{a}deleted").await.unwrap();
    client.put("{a}last", "written").await.unwrap();

    redis.start();
    reaches(&redis, "{a}last", "written").await;
    assert_eq!(lock(&client, "{a}held").await, Err(ErrorCode::ConditionFailed));
    client.delete("{a}held").await.unwrap();
    for (key, value) in keys.into_iter().zip(["kept", "kept", ""]) {
        is_only_in_redis(&cluster.sandbox, key).await;
        assert_eq!(redis.cli(&["GET", &format!("db:main_memory:{key}")]), value, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_prefix_watch_notices_a_key_that_is_replaced_in_redis() {
    let mut redis = Redis::stopped();
    redis.start();
    let cluster = cluster_on(&redis, &[]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    client.put("hosts/a", "old").await.unwrap();
    let first = client.keys_changed("hosts/", None).await.unwrap();
    is_only_in_redis(&cluster.sandbox, "hosts/a").await;
    assert_eq!(client.keys_changed("hosts/", None).await.unwrap(), first);
    redis.cli(&["SET", "db:main_memory:hosts/a", "new"]);
    let changed = tokio::time::timeout(wait::PATIENCE, client.keys_changed("hosts/", Some(&first))).await;
    assert_eq!(changed.unwrap().unwrap().keys, ["hosts/a"]);
}
