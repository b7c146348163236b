//! Redis as main memory, with a real `redis-server`.

use trine_protocol::ErrorCode;
use trine_protocol::cache::{OnlyIf, Source};
use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use super::redis_limits::reports;
use crate::TRINE;

/// The value that Redis has for a key of the cache.
fn value(redis: &Redis, key: &str) -> String {
    redis.cli(&["GET", &format!("db:main_memory:{key}")])
}

pub(super) async fn reaches(redis: &Redis, key: &str, expected: &str) {
    let written_back = async || (value(redis, key) == expected).then_some(());
    wait::until("a value in Redis", wait::PATIENCE, written_back).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn what_is_written_is_in_redis_and_what_somebody_sets_there_is_seen_by_every_node() {
    let mut redis = Redis::stopped();
    redis.start();
    redis.cli(&["SET", "db:main_memory:before", "was there"]);
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let clients = cluster.sandbox.clients().await;
    for client in &clients {
        assert_eq!(client.get("before").await.unwrap().value.unwrap(), "was there");
        assert_eq!(client.get("nowhere").await.unwrap().value, None);
        let again = client.get("before").await.unwrap();
        assert_eq!((again.value.unwrap(), again.source), ("was there".into(), Source::LocalCache));
    }
    clients[0].put("key", "by node1").await.unwrap();
    reaches(&redis, "key", "by node1").await;
    clients[1].delete("key").await.unwrap();
    reaches(&redis, "key", "").await;
    // Every operation works on values that only Redis has.
    redis.cli(&["SET", "db:main_memory:number", "41"]);
    assert_eq!(clients[2].add("number", 1).await.unwrap().sum, 42);
    reaches(&redis, "number", "42").await;
    let refused = clients[0].put_if("before", "x", OnlyIf::Absent).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::ConditionFailed);
    let got = clients[0].get("before").await.unwrap();
    clients[1].put_if("before", "swapped", OnlyIf::Version(got.version)).await.unwrap();
    reaches(&redis, "before", "swapped").await;
    let found = clients[2].get_or_fill("before", 1_000).await.unwrap().found.expect("it is there");
    assert_eq!(found.value.unwrap(), "swapped");
    let token = clients[2].get_or_fill("hole", 1_000).await.unwrap().token;
    clients[2].fill("hole", "filled", token).await.unwrap();
    reaches(&redis, "hole", "filled").await;

    for round in 0..50 {
        // Each node has a copy; a write by another program invalidates all of them.
        for client in &clients {
            client.get("shared").await.unwrap();
        }
        let value = format!("outside {round}");
        redis.cli(&["SET", "db:main_memory:shared", &value]);
        for client in &clients {
            wait::until("a value that another program wrote", wait::PATIENCE, async || {
                (client.get("shared").await.unwrap().value.as_deref() == Some(value.as_bytes())).then_some(())
            })
            .await;
        }
    }
    redis.cli(&["FLUSHDB"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn redis_may_be_away_and_what_is_written_meanwhile_is_there_when_it_is_back() {
    let mut redis = Redis::stopped();
    redis.start();
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--write-back=mine", "--main-memory", &redis.url()]).await;
    let clients = cluster.sandbox.clients().await;
    clients[0].put("cached", "value").await.unwrap();
    clients[0].put("alone", "in redis").await.unwrap();
    reaches(&redis, "cached", "value").await;
    reaches(&redis, "alone", "in redis").await;
    for outage in 0..2 {
        clients[2].put("mine", format!("mine {outage}")).await.unwrap();
        redis.kill();
        // A node serves and writes the lines that it owns as ever, for longer than a line may stay dirty.
        for count in 0..40 {
            clients[2].put("mine", format!("{outage}.{count}")).await.unwrap();
            let got = clients[2].get("mine").await.unwrap();
            assert_eq!(got.value.unwrap(), format!("{outage}.{count}"));
            clients[count % NODES].put(format!("new-{outage}-{count}"), format!("{count}")).await.unwrap();
        }
        // The other nodes read these values, too.
        assert_eq!(clients[0].get("mine").await.unwrap().value.unwrap(), format!("{outage}.39"));
        // A value that only Redis has cannot be read, and the error says why.
        let error = wait::until("a key that is in Redis alone", wait::PATIENCE, async || {
            // On a busy machine the deadline may pass before the home has noticed.
            clients[1].get("never-read").await.err().filter(|error| error.code != ErrorCode::DeadlineExceeded)
        })
        .await;
        assert_eq!(error.code, ErrorCode::MainMemoryAway, "{error}");
        let error = wait::until("the refusal of an addition", wait::PATIENCE, async || {
            // The client retries until its deadline, which may cut the last attempt short.
            Some(clients[1].add("never-read", 1).await.unwrap_err())
                .filter(|error| error.code != ErrorCode::DeadlineExceeded)
        })
        .await;
        assert_eq!(error.code, ErrorCode::MainMemoryAway, "{error}");
        redis.start();
        for count in 0..40 {
            reaches(&redis, &format!("new-{outage}-{count}"), &format!("{count}")).await;
        }
        reaches(&redis, "mine", &format!("{outage}.39")).await;
        for client in &clients {
            wait::until("Redis to be back", wait::PATIENCE, async || {
                client.get("alone").await.ok().filter(|got| got.value.as_deref() == Some(b"in redis"))
            })
            .await;
            assert_eq!(client.get("cached").await.unwrap().value.unwrap(), "value");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_cluster_starts_without_its_redis_says_so_and_goes_on_when_it_comes() {
    let mut redis = Redis::stopped();
    let sandbox = Sandbox::new(TRINE);
    let _up = sandbox.up(&["--main-memory", &redis.url()]);
    sandbox.ready(&[1, 2, 3]).await;
    reports(&sandbox, "doctor", "No value has gone to Redis yet").await;
    // Queue and lock need no Redis.
    let client = sandbox.patient_client(&[1]).await;
    client.enqueue("q", "message").await.unwrap();
    client.put("key", "value").await.unwrap();
    redis.start();
    reaches(&redis, "key", "value").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_value_ends_with_its_expiry_in_redis_also_for_a_user_without_dangerous_commands() {
    let mut redis = Redis::stopped();
    redis.start();
    // Among so many keys with an expiry, the sampling of Redis takes minutes to meet one.
    redis.cli(&["EVAL", "for i = 1, 100000 do redis.call('SET', 'other:' .. i, 'x', 'EX', 86400) end", "0"]);
    assert_eq!(redis.cli(&["ACL", "SETUSER", "default", "-@dangerous", "+client"]), "OK");
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    let keys = ["a", "b", "c", "d", "e"];
    for key in keys {
        let in_redis = format!("db:main_memory:{key}");
        redis.cli(&["SET", &in_redis, "4711"]);
        assert_eq!(client.get(key).await.unwrap().value.unwrap(), "4711");
        redis.cli(&["PEXPIRE", &in_redis, "500"]);
    }
    for key in keys {
        let is_gone = async || client.get(key).await.unwrap().value.is_none().then_some(());
        wait::until("the end of a value that has expired in Redis", wait::PATIENCE, is_gone).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn delete_prefix_deletes_the_keys_that_only_redis_has() {
    let mut redis = Redis::stopped();
    redis.start();
    for key in ["page:read", "page:unread", "other"] {
        redis.cli(&["SET", &format!("db:main_memory:{key}"), "old"]);
    }
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    assert_eq!(client.get("page:read").await.unwrap().value.unwrap(), "old");
    client.put("page:new", "new").await.unwrap();
    assert_eq!(client.delete_prefix("page:").await.unwrap().deleted, 3);
    for key in ["page:read", "page:unread", "page:new"] {
        assert_eq!(client.get(key).await.unwrap().value, None, "{key}");
    }
    assert_eq!(client.get("other").await.unwrap().value.unwrap(), "old");
}
