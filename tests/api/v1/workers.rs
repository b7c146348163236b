//! What spares the other jobs of a worker: suspects, declines, and shared waits for results.

use serde_json::{Value, json};

use super::{Api, each, with};

fn ids(received: &Value) -> Value {
    each(&received["messages"], "/id")
}

/// Sends two jobs, and lets a consumer time out with both. Each then has one attempt left, which makes it a suspect.
fn two_suspects(api: &Api) -> [Value; 2] {
    let sent = ["a", "b"].map(|text| api.send("q", text, json!({ "max_deliveries": 2 }))["id"].take());
    api.ok("queue/receive", json!({ "queue": "q", "consumer": "crashed", "count_max": 9, "visibility_ms": 1 }));
    api.until("queue/show", json!({ "queue": "q" }), "ready", json!(2));
    sent
}

fn receive_as(consumer: &str) -> Value {
    json!({ "queue": "q", "consumer": consumer, "count_max": 9, "wait_ms": 30_000, "visibility_ms": 600_000 })
}

#[test]
fn a_suspect_waits_until_its_consumer_has_finished_another() {
    let api = Api::start(3);
    let [first, second] = two_suspects(&api);
    let held = api.ok("queue/receive", receive_as("ann"));
    assert_eq!(ids(&held), json!([first]));
    let delivery = json!({ "queue": "q", "receipt": held["messages"][0]["receipt"] });
    assert_eq!(api.ok("queue/suspicion", delivery.clone())["suspicion"], "suspect");

    let waiting = api.begin("queue/receive", "", &receive_as("ann"));
    api.until("queue/show", json!({ "queue": "q" }), "waiting", json!(1));
    let state = api.ok("queue/state", json!({ "queue": "q", "job": { "id": second } }));
    assert!(state["summary"].as_str().unwrap().contains("may crash its worker"), "{state}");
    api.ok("queue/ack", delivery);
    assert_eq!(ids(&api.finish(waiting).json()), json!([second]));
}

#[test]
fn a_suspect_passes_the_consumer_that_waits_longest_for_one_that_may_take_it() {
    let api = Api::start(3);
    let [first, second] = two_suspects(&api);
    assert_eq!(ids(&api.ok("queue/receive", receive_as("ann"))), json!([first]));
    let ann = api.begin("queue/receive", "", &receive_as("ann"));
    api.until("queue/show", json!({ "queue": "q" }), "waiting", json!(1));

    assert_eq!(ids(&api.ok("queue/receive", receive_as("bob"))), json!([second]));
    let new = api.send("q", "new", json!({}));
    assert_eq!(ids(&api.finish(ann).json()), json!([new["id"]]));
}

#[test]
fn a_declined_job_keeps_its_only_attempt() {
    let api = Api::start(1);
    let sent = api.send("q", "payout", json!({ "max_deliveries": 1 }));
    let delivery = json!({ "queue": "q", "receipt": api.receive("q")[0]["receipt"] });
    let long_reason = format!("unknown task 'payout'{}", " é".repeat(500));
    assert_eq!(api.ok("queue/decline", with(&delivery, json!({ "reason": long_reason })))["state"], "delayed");
    api.refused("queue/ack", delivery, "NotInFlight");

    let again = api.ok("queue/receive", receive_as("newer"));
    assert_eq!((ids(&again), each(&again["messages"], "/attempt")), (json!([sent["id"]]), json!([1])));
}

#[test]
fn a_declined_job_is_backlog_and_passes_its_decliner_for_another_consumer() {
    let api = Api::start(1);
    let sent = api.send("q", "payout", json!({}));
    let decline = || {
        let receipt = api.ok("queue/receive", receive_as("old"))["messages"][0]["receipt"].take();
        api.ok("queue/decline", json!({ "queue": "q", "receipt": receipt, "reason": "unknown task 'payout'" }))
    };
    assert_eq!(decline(), json!({ "state": "ready", "delay_ms": 1_000 }));
    assert_eq!(api.ok("queue/show", json!({ "queue": "q" }))["ready"], 1);
    // The end of the delay wakes the decliner's next receive.
    decline();
    assert_eq!(ids(&api.ok("queue/receive", with(&receive_as("new"), json!({ "wait_ms": 0 })))), json!([sent["id"]]));
}

#[test]
fn one_request_waits_for_the_end_of_several_jobs() {
    let api = Api::start(3);
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "partitions": 2 } }));
    let sent = ["a", "b", "c"].map(|text| api.send("q#1", text, json!({}))["id"].take());
    let wait = json!({ "queue": "q", "partition": 1, "ids": sent, "wait_ms": 30_000 });
    assert_eq!(api.ok("queue/ended", with(&wait, json!({ "wait_ms": 10 })))["ids"], json!([]));
    api.refused("queue/ended", json!({ "queue": "q", "ids": sent }), "QueuePartitioned");

    let waiting = api.begin("queue/ended", "", &wait);
    api.ok("queue/cancel", json!({ "queue": "q", "partition": 1, "job": { "id": sent[1] } }));
    assert_eq!(api.finish(waiting).json()["ids"], json!([sent[1]]));
    api.ok("queue/nack", json!({ "queue": "q", "receipt": api.receive("q")[0]["receipt"], "reject": true }));
    assert_eq!(api.ok("queue/ended", wait)["ids"], json!([sent[0], sent[1]]));
}
