//! A Redis that is there and does not serve: its reports do not arrive, it takes no writes, or it has no memory left.

use std::path::PathBuf;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::watch;
use trine_protocol::ErrorCode;
use trine_protocol::cache::OnlyIf;
use trine_protocol::client::Client;
use trine_testkit::cluster::{Cluster, GROUPS, NODES};
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;

/// A Redis that refuses is asked again every 5 s.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(6);

fn set(redis: &Redis, key: &str, value: &str) {
    assert_eq!(redis.cli(&["SET", &format!("db:main_memory:{key}"), value]), "OK");
}

async fn reaches(redis: &Redis, key: &str, expected: &str) {
    let key = format!("db:main_memory:{key}");
    let written_back = async || (redis.cli(&["GET", &key]) == expected).then_some(());
    wait::until("a value in Redis", wait::PATIENCE, written_back).await;
}

async fn reads(client: &Client, key: &str, expected: &str) {
    let read = async || client.get(key).await.ok().filter(|got| got.value.as_deref() == Some(expected.as_bytes()));
    wait::until(&format!("'{expected}' as the value of {key}"), wait::PATIENCE, read).await;
}

/// Waits until Redis has the last word on a key that was written in the cluster.
async fn leaves_the_log(clients: &[Client], key: &str) {
    let left = async || {
        for client in clients {
            if client.explain(key).await.ok()?.home.is_some_and(|home| home.in_redis) {
                return Some(());
            }
        }
        None
    };
    wait::until("the end of a write-back", wait::PATIENCE, left).await;
}

/// A way to Redis that can forget its connections, as a NAT does: they stay open, and nothing passes any more.
struct Nat {
    url: String,
    forget: watch::Sender<()>,
}

impl Nat {
    async fn start(redis: &Redis) -> Self {
        let socket = PathBuf::from(redis.url().strip_prefix("redis+unix://").expect("a socket"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("redis://{}", listener.local_addr().expect("an address"));
        let forget = watch::Sender::new(());
        let forgets = forget.clone();
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let mut forgotten = forgets.subscribe();
                let mut far = UnixStream::connect(&socket).await.expect("Redis runs");
                tokio::spawn(async move {
                    tokio::select! {
                        _ = copy_bidirectional(&mut near, &mut far) => {}
                        _ = forgotten.changed() => std::future::pending().await,
                    }
                });
            }
        });
        Self { url, forget }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn reports_of_redis_that_do_not_arrive_leave_no_old_copy() {
    let mut redis = Redis::stopped();
    redis.start();
    let nat = Nat::start(&redis).await;
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &nat.url]).await;
    let clients = cluster.sandbox.clients().await;
    clients[0].put_for("expires", "old", 600_000).await.unwrap();
    reaches(&redis, "expires", "old").await;
    for round in 0..2 {
        for key in ["plain", "expires"] {
            set(&redis, key, &format!("before {round}"));
            for client in &clients {
                reads(client, key, &format!("before {round}")).await;
            }
        }
        nat.forget.send(()).expect("connections");
        for key in ["plain", "expires"] {
            set(&redis, key, &format!("after {round}"));
        }
        let forgot = wait::now();
        for key in ["plain", "expires"] {
            for client in &clients {
                reads(client, key, &format!("after {round}")).await;
            }
        }
        println!("every node has the new values after {:?}", forgot.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn redis_that_became_a_replica_is_away_until_it_takes_writes_again() {
    let mut redis = Redis::stopped();
    redis.start();
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let clients = cluster.sandbox.clients().await;
    set(&redis, "key", "value");
    for client in &clients {
        reads(client, "key", "value").await;
    }
    // Its master accepts the connection and says nothing.
    let master = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = master.local_addr().expect("an address").port().to_string();
    assert_eq!(redis.cli(&["REPLICAOF", "127.0.0.1", &port]), "OK");
    for client in &clients {
        let refused = async || client.get("key").await.err().filter(|error| error.code == ErrorCode::MainMemoryAway);
        let error = wait::until("a refusal of what a replica has", wait::PATIENCE, refused).await;
        println!("{error}");
    }
    clients[0].put("new", "written meanwhile").await.unwrap();
    assert_eq!(redis.cli(&["REPLICAOF", "NO", "ONE"]), "OK");
    set(&redis, "key", "newer");
    for client in &clients {
        reads(client, "key", "newer").await;
    }
    reaches(&redis, "new", "written meanwhile").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn full_redis_is_taken_over_by_the_next_home_and_takes_deletions() {
    let mut redis = Redis::stopped();
    redis.start();
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let keys: Vec<String> = (0..12).map(|number| format!("key-{number}")).collect();
    for key in &keys {
        set(&redis, key, "value");
    }
    assert_eq!(redis.cli(&["CONFIG", "SET", "maxmemory", "1"]), "OK");
    // With this node, the home of some of these keys goes.
    cluster.node(1).kill();
    let client = cluster.sandbox.patient_client(&[2, 3]).await;
    for key in &keys {
        reads(&client, key, "value").await;
    }
    // More values than are sent to Redis at once are refused, and are kept. Deletions pass them.
    for number in 0..150 {
        client.put(format!("refused-{number}"), "value").await.unwrap();
    }
    client.delete(keys[0].as_str()).await.unwrap();
    reaches(&redis, &keys[0], "").await;
    assert_eq!(client.get("refused-0").await.unwrap().value.unwrap(), "value");
    assert_eq!(redis.cli(&["CONFIG", "SET", "maxmemory", "0"]), "OK");
    reaches(&redis, "refused-149", "value").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_value_that_somebody_set_in_redis_is_seen_by_every_conditional_write() {
    let mut redis = Redis::stopped();
    redis.start();
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let clients = cluster.sandbox.clients().await;
    set(&redis, "stock", "10");
    let read = clients[0].get("stock").await.unwrap();
    for client in &clients {
        assert_eq!(client.get("stock").await.unwrap().version, read.version, "one value, one version");
    }
    set(&redis, "stock", "3");
    let refused = clients[0].put_if("stock", "9", OnlyIf::Version(read.version)).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::ConditionFailed);
    reads(&clients[1], "stock", "3").await;
    assert_eq!(clients[1].add("stock", -1).await.unwrap().sum, 2);
    reaches(&redis, "stock", "2").await;

    // A value that expires is replaced like any other, and its end does not take the new one.
    let ttl = Duration::from_secs(3);
    let written = wait::now();
    clients[0].put_for("session", "ours", 3_000).await.unwrap();
    leaves_the_log(&clients, "session").await;
    let read = clients[0].get("session").await.unwrap();
    set(&redis, "session", "theirs");
    let refused = clients[2].put_if("session", "x", OnlyIf::Version(read.version)).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::ConditionFailed);
    clients[0].put_for("witness", "ours", 3_000).await.unwrap();
    let ended = async || clients[1].get("witness").await.ok().filter(|got| got.value.is_none());
    wait::until("the end of a later value", wait::PATIENCE, ended).await;
    assert!(written.elapsed() >= ttl);
    reads(&clients[1], "session", "theirs").await;
    assert_eq!(redis.cli(&["GET", "db:main_memory:session"]), "theirs");
    reaches(&redis, "witness", "").await;

    // Something of another type holds up nobody else.
    assert_eq!(redis.cli(&["RPUSH", "db:main_memory:list", "x"]), "1");
    // The client retries until its deadline, which may cut the last attempt short.
    let refusal = async || {
        Some(clients[0].get("list").await.unwrap_err().code).filter(|code| *code != ErrorCode::DeadlineExceeded)
    };
    assert_eq!(wait::until("the refusal of a list", wait::PATIENCE, refusal).await, ErrorCode::MainMemoryAway);
    clients[0].put("list", "a string").await.unwrap();
    clients[0].put("beside", "value").await.unwrap();
    reaches(&redis, "beside", "value").await;
    reaches(&redis, "list", "a string").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_right_that_redis_refuses_is_named_in_the_status_and_once_in_the_log() {
    let mut redis = Redis::stopped();
    redis.start();
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let allowed = ["~db:main_memory:*", "~trine:cluster", "~trine:fence:*", "~trine:line:*"];
    assert_eq!(redis.cli(&[&["ACL", "SETUSER", "default", "resetkeys"], &allowed[..]].concat()), "OK");
    super::redis_limits::reports(&cluster.sandbox, "status", "'trine:pulse'").await;
    tokio::time::sleep(ASKED_AGAIN_AFTER).await;
    let logged = |node| cluster.node(node).printed().matches("'trine:pulse'").count();
    assert_eq!((1..=NODES).map(logged).sum::<usize>(), GROUPS as usize, "once for each group");
    assert_eq!(redis.cli(&["ACL", "SETUSER", "default", "allkeys"]), "OK");
    cluster.sandbox.patient_client(&[1]).await.get("k").await.unwrap();
}
