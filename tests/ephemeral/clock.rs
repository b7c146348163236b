//! Moving the clock. No test polls after an advance: its answer says that all has happened.

use trine_protocol::client::{Client, ClientConfig, SubscriptionConfig};

use super::*;

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

impl Node {
    fn advance(&self, by_ms: u64) -> Value {
        self.ok("clock/advance", json!({ "by_ms": by_ms }))
    }

    /// Takes all ready messages for ten minutes, and counts them.
    fn take(&self, queue: &str) -> usize {
        let receive = json!({ "queue": queue, "count_max": 256, "visibility_ms": 10 * MINUTE });
        self.ok("queue/receive", receive)["messages"].as_array().unwrap().len()
    }

    fn schedule(&self, timing: &str, value: Value) {
        let message = json!({ "body": { "text": "a" } });
        self.ok(
            "schedule/put",
            json!({ "schedule": "s", "queue": "q", timing: value, "catch_up": "skip", "message": message }),
        );
    }

    async fn client(&self) -> Client {
        Client::connect(ClientConfig::new([self.address("client").to_string()])).await.unwrap()
    }
}

#[test]
fn delays_and_wall_clock_times_pass_and_not_early() {
    let node = Node::start();
    let at_ms = node.advance(90 * DAY)["now_ms"].as_u64().unwrap() + DAY;
    node.ok("queue/send", json!({ "queue": "q", "body": { "text": "a" }, "at_ms": at_ms }));
    node.send("q", DAY);
    node.advance(DAY - MINUTE);
    assert_eq!(node.take("q"), 0);
    assert_eq!(node.advance(MINUTE + 100)["ahead_ms"], 91 * DAY + 100);
    assert_eq!(node.take("q"), 2);
}

#[test]
fn a_timeout_and_its_back_off_pass_in_one_advance_and_the_dead_message_moves() {
    let node = Node::start();
    node.ok("queue/declare", json!({ "queue": "failed" }));
    node.ok(
        "queue/declare",
        json!({ "queue": "q", "policy": { "max_deliveries": 2, "back_off": { "fixed_ms": 10 * MINUTE } } }),
    );
    node.ok("queue/amend", json!({ "queue": "q", "settings": { "dead_to": "failed" } }));
    node.send("q", 0);
    for _ in 0..2 {
        assert_eq!(node.take("q"), 1);
        node.advance(21 * MINUTE);
    }
    assert_eq!(node.take("q"), 0, "this request lets the message die");
    node.advance(0);
    assert_eq!(node.take("failed"), 1);
}

#[test]
fn a_schedule_sends_at_each_fire_time() {
    let node = Node::start();
    node.advance(DAY - node.advance(0)["now_ms"].as_u64().unwrap() % DAY);
    node.schedule("cron", json!("0 3 * * *"));
    node.advance(90 * DAY);
    assert_eq!(node.take("q"), 90);
}

#[test]
fn too_many_fire_times_count_as_missed() {
    let node = Node::start();
    node.schedule("every_ms", json!(1_000));
    node.advance(30 * DAY);
    let shown = node.ok("schedule/list", json!({}))["items"][0].take();
    assert!(shown["sent"].as_u64() >= Some(1_000) && shown["missed"].as_u64() > Some(0), "{shown}");
}

#[test]
fn a_lease_expires_and_the_waiter_gets_a_whole_one() {
    let node = Node::start();
    let acquire = |client| {
        node.ok("lock/acquire", json!({ "lock": "{a}l", "client": client, "lease_ms": 5 * MINUTE, "wait_ms": 50_000 }))
    };
    acquire("first");
    // The clock stops here, after the first lease.
    node.send("{a}q", 10 * MINUTE);
    let grant = std::thread::scope(|scope| {
        let waiter = scope.spawn(|| acquire("second"));
        let waits = || node.ok("lock/explain", json!({ "lock": "{a}l" })).to_string().contains("\"second\"");
        wait::until_blocking("the waiter", wait::PATIENCE, || waits().then_some(()));
        node.advance(DAY);
        waiter.join().unwrap()
    });
    node.ok("lock/release", json!({ "lock": "{a}l", "client": "second", "token": grant["token"] }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_keeps_its_session_and_loses_no_attempt() {
    let node = Node::start();
    node.ok("queue/declare", json!({ "queue": "q", "policy": { "max_deliveries": 1 } }));
    let mut jobs = node.client().await.subscribe("q", SubscriptionConfig::new("worker")).unwrap();
    for _ in 0..3 {
        node.send("q", 10 * MINUTE);
        let waits = async || (node.ok("queue/show", json!({ "queue": "q" }))["waiting"] != 0).then_some(());
        wait::until("the subscriber", wait::PATIENCE, waits).await;
        node.advance(30 * DAY);
        let delivery = tokio::time::timeout(wait::PATIENCE, jobs.next()).await.unwrap().unwrap().unwrap();
        jobs.ack(&delivery).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_expires_in_a_client_side_cache_too_and_a_dirty_one_stays() {
    let node = Node::start();
    let client = node.client().await;
    let near = client.near_cache(1024 * 1024);
    node.ok("cache/put", json!({ "key": "brief", "value": { "text": "v" }, "ttl_ms": DAY }));
    let is_copied = async || near.get("brief").await.unwrap().value.filter(|_| near.stats().hits > 0);
    wait::until("a copy", wait::PATIENCE, is_copied).await;
    for value in ["old", "new"] {
        node.ok("cache/put", json!({ "key": "lasting", "value": { "text": value }, "write_back": true }));
    }
    node.advance(DAY);
    assert_eq!(near.get("brief").await.unwrap().value, None);
    assert_eq!(near.get("lasting").await.unwrap().value.unwrap(), "new");
}

#[test]
fn advances_at_once_add_up_and_no_request_fails_meanwhile() {
    let node = Node::start();
    std::thread::scope(|scope| {
        let advances = [(); 4].map(|()| scope.spawn(|| (0..5).for_each(|_| drop(node.advance(DAY)))));
        while !advances.iter().all(|advance| advance.is_finished()) {
            node.send("q", MINUTE);
            node.ok("cache/add", json!({ "key": "count", "by": 1 }));
        }
    });
    assert_eq!(node.advance(0)["ahead_ms"], 20 * DAY);
}

#[test]
fn the_clock_goes_neither_back_nor_beyond_a_century() {
    let node = Node::start();
    node.advance(36_525 * DAY);
    for (by_ms, status) in [(json!(-1), 422), (json!(u64::MAX), 422), (json!(1), 409)] {
        assert_eq!(node.ask("clock/advance", json!({ "by_ms": by_ms })).status, status);
    }
    node.send("q", 0);
    assert_eq!(node.take("q"), 1);
}
