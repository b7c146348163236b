//! Late writers, transactions and traces.

use serde_json::{Value, json};

use super::{Api, each, with};

/// The writes that take both conditions.
fn writes() -> Vec<(&'static str, Value)> {
    let message = json!({ "body": { "text": "m" } });
    vec![
        ("queue/send", with(&message, json!({ "queue": "{q}out" }))),
        ("queue/send-batch", json!({ "queue": "{q}out", "messages": [message, message] })),
        ("cache/delete", json!({ "key": "{q}n" })),
        ("cache/put", json!({ "key": "{q}n", "value": { "json": 5 } })),
        ("cache/add", json!({ "key": "{q}n", "by": 2 })),
    ]
}

#[test]
fn every_write_of_a_worker_that_lost_its_message_is_refused() {
    let api = Api::start(3);
    api.send("q", "job", json!({}));
    let late = api.ok("queue/receive", json!({ "queue": "q", "visibility_ms": 1 }))["messages"][0].take();
    let current = api.ok("queue/receive", json!({ "queue": "q", "wait_ms": 10_000 }))["messages"][0].take();
    let under = |message: &Value| json!({ "if_delivery": { "queue": "q", "receipt": message["receipt"] } });
    let mut writes = writes();
    writes.push(("lock/fence", json!({ "resource": "{q}disk", "token": current["token"] })));
    writes.push(("transact", json!({ "steps": { "cache": { "delete": { "key": "{q}other" } } } })));
    for (route, body) in writes {
        api.ok(route, with(&body, under(&current)));
        api.refused(route, with(&body, under(&late)), "StaleReceipt");
    }
    assert_eq!(json!([api.value("{q}n"), api.show("{q}out")["ready"]]), json!(["7", 3]));
}

#[test]
fn every_write_of_a_holder_that_lost_its_lock_is_refused() {
    let api = Api::start(1);
    let [late, current] = ["a", "b"].map(|client| {
        api.ok("lock/force-release", json!({ "lock": "{q}l" }));
        let grant = api.ok("lock/acquire", json!({ "lock": "{q}l", "client": client, "lease_ms": 60_000 }));
        json!({ "if_token": { "lock": "{q}l", "token": grant["token"] } })
    });
    let receipt = || {
        api.send("q", "job", json!({}));
        api.receive("q")[0]["receipt"].take()
    };
    let mut writes = writes();
    api.refused("transact", json!({ "steps": { "send": with(&writes[0].1, late.clone()) } }), "StaleToken");
    writes.push(("queue/ack", json!({ "queue": "q", "receipt": receipt() })));
    writes.push(("queue/nack", json!({ "queue": "q", "receipt": receipt() })));
    writes.push(("queue/ack-batch", json!({ "queue": "q", "receipts": [receipt()] })));
    for (route, body) in writes {
        api.refused(route, with(&body, late.clone()), "StaleToken");
        api.ok(route, with(&body, current.clone()));
    }
    assert_eq!(json!([api.value("{q}n"), api.show("{q}out")["ready"]]), json!(["7", 3]));
}

#[test]
fn a_transaction_does_all_of_its_steps_or_none() {
    let api = Api::start(3);
    let id = api.send("q", "job", json!({}))["id"].take();
    let token = api.ok("lock/acquire", json!({ "lock": "{q}l", "client": "c", "lease_ms": 1_000_000 }))["token"].take();
    let grant = json!({ "lock": "{q}l", "client": "c", "token": token });
    let lock = || api.ok("lock/explain", json!({ "lock": "{q}l" }));
    api.ok("transact", json!({ "steps": { "lock": { "renew": with(&grant, json!({ "lease_ms": 60_000 })) } } }));
    assert!(lock()["holders"][0]["lease_left_ms"].as_u64().unwrap() <= 60_000);
    let mut steps = json!({
        "ack": { "queue": "q", "receipt": api.receive("q")[0]["receipt"] },
        "send": { "queue": "{q}out", "body": { "text": "next" }, "headers": { "a": "1" } },
        "lock": { "release": grant },
        "fence": { "resource": "{q}disk", "token": token },
        "cache": { "put": { "key": "{q}result", "value": { "text": "done" }, "if_exists": true } },
    });
    let state = || {
        let sent = each(&api.receive("{q}out"), "/headers/a");
        json!([api.show("q")["in_flight"], sent, lock()["holders_total"], api.value("{q}result")])
    };
    api.refused("transact", json!({ "steps": steps }), "ConditionFailed");
    assert_eq!(state(), json!([1, [], 1, null]));
    steps["cache"]["put"]["if_exists"] = false.into();
    let done = api.ok("transact", json!({ "steps": steps }));
    assert_eq!(json!([done["acked"], done["before"]]), json!([id, 0]));
    assert_eq!(state(), json!([0, ["1"], 0, "done"]));
}

#[test]
fn the_trace_of_a_request_goes_with_its_message_if_there_is_room() {
    let api = Api::start(1);
    let trace = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
    for headers in [json!({}), json!({ "traceparent": "own" }), json!({ "a": "x".repeat(4_090) })] {
        let body = json!({ "queue": "q", "body": { "text": "m" }, "headers": headers });
        api.finish(api.begin(
            "queue/send",
            &format!("traceparent: {trace}\r\ntracestate: a=1\r\ntracestate: b=2\r\n"),
            &body,
        ));
    }
    let body = json!({ "queue": "q", "body": { "text": "m" } });
    api.finish(api.begin("queue/send", "traceparent: 00-1-2-01\r\ntracestate: a=1\r\n", &body));
    let messages = api.receive("q");
    assert_eq!(each(&messages, "/headers/traceparent"), json!([trace, "own", null, null]));
    assert_eq!(each(&messages, "/headers/tracestate"), json!(["a=1,b=2", null, null, null]));
}
