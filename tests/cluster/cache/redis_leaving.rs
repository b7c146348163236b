//! The ways back from Redis as main memory.

use trine_protocol::cache::{LeaveRedis, LeaveStep, Put};
use trine_protocol::operations::ask;
use trine_testkit::process::Process;
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use super::redis_limits::{cluster_on, is_only_in_redis, reports, run};
use crate::TRINE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn leaving_redis_keeps_every_value_and_its_expiry_although_a_leader_is_killed() {
    const KEYS: u32 = 6_000;
    let mut redis = Redis::stopped();
    redis.start();
    redis.cli(&["CONFIG", "SET", "appendfsync", "no"]);
    let fill = format!("for i = 0, {KEYS} do redis.call('SET', 'db:main_memory:{{a}}' .. i, i, 'EX', 3600 + i) end");
    redis.cli(&["EVAL", &fill, "0"]);
    let mut cluster = cluster_on(&redis, &[]).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let page = Put { key: "page".into(), value: vec![7; 300_000].into(), content_type: "a/b".into(), ..Put::default() };
    let version = ask(&client, page.clone()).await.unwrap().version;
    is_only_in_redis(&cluster.sandbox, "page").await;

    let group = client.ring().group_of_key("{a}");
    let has_begun =
        async || ask(&client, LeaveRedis::new(group, LeaveStep::Copy)).await.ok().filter(|it| it.done || it.keys > 0);
    wait::until("the first copies", wait::PATIENCE, has_begun).await;
    let leader = cluster.sandbox.leader(group).await;
    cluster.node(leader).kill();
    cluster.restart(leader);
    cluster.sandbox.ready(&[1, 2, 3]).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let deleted = format!("{{a}}{KEYS}");
    client.delete(deleted.as_str()).await.unwrap();
    for _ in 0..2 {
        let left = run(&cluster.sandbox, &["cache", "leave-redis"]);
        assert_eq!(left.code, 0, "{left:?}");
    }

    redis.kill();
    assert_eq!(client.get(deleted).await.unwrap().value, None);
    let got = client.get("page").await.unwrap();
    assert_eq!((got.value, got.content_type, got.version), (Some(page.value), page.content_type, version));
    assert_eq!(client.ttl("page").await.unwrap().ttl_ms, 0);
    let check = async |number: u32| {
        let key = format!("{{a}}{number}");
        assert_eq!(client.get(key.as_str()).await.unwrap().value.unwrap(), number.to_string());
        let left_s = client.ttl(key).await.unwrap().ttl_ms / 1_000 - u64::from(number);
        assert!((3_300..3_610).contains(&left_s), "{number}: {left_s}");
    };
    for first in (0..KEYS).step_by(100) {
        futures_util::future::join_all((first..first + 100).map(&check)).await;
    }
    assert_eq!(client.delete_prefix("page").await.unwrap().deleted, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn values_that_do_not_fit_stay_in_redis_until_an_operator_gives_them_up() {
    let mut redis = Redis::stopped();
    redis.start();
    redis.cli(&[
        "EVAL",
        "for i = 1, 40 do redis.call('SET', 'db:main_memory:{a}' .. i, string.rep('x', 1e5)) end",
        "0",
    ]);
    let cluster = cluster_on(&redis, &["--cache-mb=3"]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    client.put("{a}:job:1", "result").await.unwrap();
    let refused = run(&cluster.sandbox, &["cache", "leave-redis", "--accept-loss"]);
    assert!(refused.code != 0 && refused.printed.contains("raise --cache-mb"), "{refused:?}");
    // Redis may also grow after it was measured.
    let copy = LeaveRedis::new(client.ring().group_of_key("{a}"), LeaveStep::Copy);
    let error = wait::until("a refusal", wait::PATIENCE, async || ask(&client, copy.clone()).await.err()).await;
    assert!(error.message.contains("do not fit"), "{error}");
    client.put("{a}new", "v").await.unwrap();
    is_only_in_redis(&cluster.sandbox, "{a}new").await;
    assert!(client.get("{a}1").await.unwrap().value.is_some());

    redis.kill();
    let refused = run(&cluster.sandbox, &["cache", "leave-redis"]);
    assert!(refused.code != 0 && refused.printed.contains("--accept-loss"), "{refused:?}");
    assert_eq!(run(&cluster.sandbox, &["cache", "leave-redis", "--accept-loss"]).code, 0);
    redis.start();
    reports(&cluster.sandbox, "status", "the cache has left Redis").await;
    assert_eq!(client.get("{a}1").await.unwrap().value, None);
    assert_eq!(client.get("{a}:job:1").await.unwrap().value.unwrap(), "result");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn sentinel_and_redis_cluster_are_named_and_bind_the_cluster_to_nothing() {
    let sandbox = Sandbox::new(TRINE);
    let folder = sandbox.folder();
    let settings = folder.join("redis.conf").display().to_string();
    let port = sandbox.address(trine_testkit::ports::LOCK_HTTP, 4).port();
    let bus_port = sandbox.address(trine_testkit::ports::LOCK_HTTP, 5).port().to_string();
    let as_cluster = ["--cluster-enabled", "yes", "--cluster-port", &bus_port];
    for (kind, flags) in [("Redis Sentinel", &["--sentinel"][..]), ("Redis Cluster", &as_cluster[..])] {
        std::fs::write(&settings, format!("bind 127.0.0.1\nport {port}\ndir {}\n", folder.display())).unwrap();
        let _server = Process::start("redis-server", folder, "redis", [&[settings.as_str()], flags].concat());
        for database in [0, 1] {
            let url = format!("redis://127.0.0.1:{port}/{database}");
            let mut nodes = [1, 2, 3].map(|node| sandbox.serve(node, &["--main-memory", &url]));
            sandbox.ready(&[1, 2, 3]).await;
            reports(&sandbox, "status", kind).await;
            sandbox.patient_client(&[1]).await.put(kind, "kept").await.unwrap();
            nodes.iter_mut().for_each(Process::kill);
        }
    }
    let _nodes = [1, 2, 3].map(|node| sandbox.serve(node, &[]));
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[1]).await;
    assert_eq!(client.get("Redis Sentinel").await.unwrap().value.unwrap(), "kept");
    assert_eq!(client.get("missing").await.unwrap().value, None);
}
