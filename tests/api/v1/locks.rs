//! Locks: modes, several at once, waiting and fences.

use serde_json::{Value, json};

use super::{Api, each, with};

fn request(lock: &str, client: &str, more: Value) -> Value {
    with(&json!({ "lock": lock, "client": client, "lease_ms": 60_000 }), more)
}

#[test]
fn a_lock_is_shared_as_its_mode_says() {
    let api = Api::start(1);
    let permits = json!({ "permits": { "count": 2, "of": 5 } });
    for client in ["a", "b"] {
        api.ok("lock/acquire", request("x/read", client, json!({ "mode": "shared", "note": client })));
        api.ok("lock/acquire", request("y/pool", client, permits.clone()));
    }
    api.refused("lock/acquire", request("x/read", "c", json!({ "wait_ms": 1 })), "LockTimeout");
    api.refused("lock/acquire", request("y/pool", "c", permits.clone()), "LockHeld");
    assert_eq!(each(&api.ok("lock/explain", json!({ "lock": "x/read" }))["holders"], "/note"), json!(["a", "b"]));
    let listed = api.ok("lock/list", json!({ "prefix": "y" }));
    assert_eq!(each(&listed["items"], "/holder/permits"), json!([permits["permits"]]));
    assert_eq!(api.ok("lock/force-release", json!({ "lock": "x/read" }))["clients"], json!(["a", "b"]));
    let grant = api.ok("lock/acquire", request("x/read", "c", json!({ "delay_ms": 60_000 })));
    assert_eq!(grant["previous"][0]["ending"], "forced");
    api.ok("lock/force-release", json!({ "lock": "x/read" }));
    assert!(api.ok("lock/explain", json!({ "lock": "x/read" }))["delayed_ms"].as_u64() > Some(0));
}

#[test]
fn several_locks_pass_to_who_waits_and_a_fence_refuses_the_old_token() {
    let api = Api::start(3);
    let token = api.ok("lock/acquire", request("one", "a", json!({ "also": ["two"] })))["token"].take();
    let grant = json!({ "lock": "one", "also": ["two"], "client": "a", "token": token });
    let waiting = api.begin("lock/acquire", "", &request("two", "b", json!({ "wait_ms": 55_000 })));
    api.until("lock/explain", json!({ "lock": "two" }), "waiters_total", json!(1));
    assert_eq!(api.ok("lock/renew", with(&grant, json!({ "lease_ms": 900_000 })))["token"], token);
    assert!(api.ok("lock/explain", json!({ "lock": "two" }))["holders"][0]["lease_left_ms"].as_u64() > Some(800_000));
    api.refused("lock/release", with(&grant, json!({ "client": "b" })), "LockHeldByOther");
    assert_eq!(api.ok("lock/release", with(&grant, json!({ "left": "page 7" })))["was_held"], true);
    let next = api.finish(waiting).json();
    assert_eq!(next["previous"][0]["left"], "page 7");
    assert_eq!(api.ok("lock/fence", json!({ "resource": "disk", "token": next["token"] }))["before"], 0);
    api.refused("lock/fence", json!({ "resource": "disk", "token": token }), "StaleToken");
}

#[test]
fn a_repeated_acquire_takes_over_its_wait_but_not_its_grant() {
    let api = Api::start(3);
    let token = api.ok("lock/acquire", request("x", "a", json!({})))["token"].take();
    let acquire = request("x", "b", json!({ "wait_ms": 55_000, "keep_ms": 10_000 }));
    let first = api.begin("lock/acquire", "", &acquire);
    api.until("lock/explain", json!({ "lock": "x" }), "waiters_total", json!(1));
    let repeated = api.begin("lock/acquire", "", &acquire);
    assert_eq!(api.finish(first).json()["code"], "WaitCancelled");
    api.ok("lock/release", json!({ "lock": "x", "client": "a", "token": token }));
    assert!(api.finish(repeated).json()["token"].as_u64() > token.as_u64());
    api.refused("lock/acquire", acquire, "Deadlock");
}

#[test]
fn a_waiter_keeps_its_position_from_one_request_to_the_next() {
    let api = Api::start(3);
    let token = api.ok("lock/acquire", request("x", "a", json!({})))["token"].take();
    let refused = api.ask("lock/acquire", &request("x", "b", json!({ "wait_ms": 1, "keep_ms": 10_000 }))).json();
    assert_eq!(refused["code"], "LockTimeout");
    let _behind = api.begin("lock/acquire", "", &request("x", "c", json!({ "wait_ms": 55_000 })));
    api.until("lock/explain", json!({ "lock": "x" }), "waiters_total", json!(2));
    api.ok("lock/release", json!({ "lock": "x", "client": "a", "token": token }));
    api.ok("lock/acquire", request("x", "b", json!({ "wait_ms": 1_000 })));
}
