//! Nothing goes to a client that is gone.

use serde_json::{Value, json};

use super::{Api, each, with};

#[test]
fn a_wait_ends_with_its_connection() {
    let api = Api::start(3);
    api.ok("queue/declare", json!({ "queue": "parts", "policy": { "partitions": 3 } }));
    api.ok("queue/declare", json!({ "queue": "one" }));
    for (queue, parts) in [("one", &["one"][..]), ("parts", &["parts#0", "parts#1", "parts#2"])] {
        let waiting = api.begin("queue/receive", "", &json!({ "queue": queue, "wait_ms": 30_000 }));
        for part in parts {
            api.until("queue/show", json!({ "queue": part }), "waiting", json!(1));
        }
        drop(waiting);
        api.until("queue/show", json!({ "queue": queue }), "waiting", json!(0));
        api.send(queue, "m", json!({}));
        // A wait that was just on its way to a new leader can still win the message. Its node then gives that back
        // unused, long before the visibility timeout.
        let received = api.ok("queue/receive", json!({ "queue": queue, "wait_ms": 15_000 }));
        assert_eq!(each(&received["messages"], "/deliveries"), json!([1]), "{queue}");
    }

    let acquire = |client| json!({ "lock": "l", "client": client, "lease_ms": 60_000, "wait_ms": 55_000 });
    api.ok("lock/acquire", acquire("holder"));
    let waiting = api.begin("lock/acquire", "", &acquire("gone"));
    api.until("lock/explain", json!({ "lock": "l" }), "waiters_total", json!(1));
    drop(waiting);
    api.until("lock/explain", json!({ "lock": "l" }), "waiters_total", json!(0));

    // Neither of the two that leave may keep the right for its minute.
    let fill = json!({ "key": "k", "lease_ms": 60_000, "wait_ms": 15_000 });
    assert_eq!(api.ok("cache/fill", with(&fill, json!({ "lease_ms": 2_000 })))["status"], "yours");
    let waiting = api.begin("cache/fill", "", &fill);
    assert_eq!(api.ok("cache/fill", with(&fill, json!({ "wait_ms": 100 })))["status"], "timed_out");
    drop(waiting);
    assert_eq!(api.ok("cache/fill", fill)["status"], "yours");
}

#[test]
fn what_other_partitions_deliver_in_the_same_moment_goes_back() {
    let api = Api::start(3);
    let queue = json!({ "queue": "q" });
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "partitions": 9 } }));
    api.ok("queue/set-flow", json!({ "queue": "q", "flow": "paused" }));
    for number in 0..9 {
        api.send(&format!("q#{number}"), "m", json!({}));
    }
    let waiting = api.begin("queue/receive", "", &json!({ "queue": "q", "wait_ms": 30_000, "visibility_ms": 600_000 }));
    api.until("queue/show", queue.clone(), "waiting", json!(1));
    api.ok("queue/set-flow", json!({ "queue": "q", "flow": "open" }));
    api.ok("queue/ack", json!({ "queue": "q", "receipt": api.finish(waiting).json()["messages"][0]["receipt"] }));
    let next = |_| api.ok("queue/receive", with(&queue, json!({ "wait_ms": 15_000 })));
    assert_eq!(each(&(0..8).map(next).collect::<Value>(), "/messages/0/deliveries"), json!(vec![1; 8]));
}
