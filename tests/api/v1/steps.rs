//! What a thin client leaves to the node: the terms of a delivery, the report of a failure, and steps.

use serde_json::{Value, json};

use super::{Api, with};

pub(super) fn take(api: &Api, queue: &str) -> Value {
    api.ok("queue/receive", json!({ "queue": queue, "wait_ms": 30_000 }))["messages"][0].take()
}

pub(super) fn under(queue: &str, message: &Value, more: Value) -> Value {
    with(&json!({ "queue": queue, "receipt": message["receipt"] }), more)
}

fn terms(message: &Value) -> Value {
    json!(["attempt", "visibility_ms", "max_attempts", "back_off_ms"].map(|name| &message[name]))
}

#[test]
fn the_limits_of_a_task_count_only_where_message_and_queue_have_none() {
    let api = Api::start(1);
    let defaults = json!({ "defaults": { "max_deliveries": 2, "back_off": { "fixed_ms": 1 } }, "traceback": "at 7" });
    let policy = json!({ "max_deliveries": 3, "back_off": { "fixed_ms": 600_000 }, "visibility_ms": 70_000 });
    api.ok("queue/declare", json!({ "queue": "own", "policy": policy }));
    let job = json!({ "queue": "own", "job": { "id": api.send("own", "job", json!({}))["id"] } });
    for attempt in 1..3 {
        let message = take(&api, "own");
        assert_eq!(terms(&message), json!([attempt, 70_000, 3, 600_000]));
        api.ok("queue/nack", under("own", &message, defaults.clone()));
        assert_eq!(api.ok("queue/run", job.clone())["was"], "delayed");
    }
    let job = json!({ "queue": "q", "job": { "id": api.send("q", "job", json!({}))["id"] } });
    for (attempt, state) in [(1, "delayed"), (2, "dead"), (1, "delayed"), (2, "dead")] {
        let message = take(&api, "q");
        assert_eq!(terms(&message), json!([attempt, 30_000, null, null]));
        assert_eq!(api.ok("queue/nack", under("q", &message, defaults.clone()))["state"], state);
        if state == "dead" {
            assert_eq!(api.ok("queue/state", job.clone())["traceback"], "at 7");
            api.ok("queue/run", job.clone());
        }
    }
}

#[test]
fn the_trace_of_a_request_fails_neither_a_call_nor_a_batch() {
    let api = Api::start(1);
    let parent = "traceparent: 00-0123456789abcdef0123456789abcdef-0123456789abcdef-01\r\n";
    let send = |route, state_bytes, body: Value| {
        let answer =
            api.finish(api.begin(route, &format!("{parent}tracestate: {}\r\n", "x".repeat(state_bytes)), &body));
        assert_eq!(answer.status, 200, "{}", String::from_utf8_lossy(&answer.body));
    };
    api.send("q", "caller", json!({}));
    // With this state, the trace alone just fits into a message's headers.
    let call = json!({ "name": "ship", "call": { "queue": "other", "body": { "text": "it" } } });
    send("queue/step", 4_015, under("q", &take(&api, "q"), call));

    let messages = vec![json!({ "body": { "text": "m".repeat(3_900) } }); 256];
    send("queue/send-batch", 3_000, json!({ "queue": "many", "messages": messages }));
    assert!(take(&api, "many")["headers"]["traceparent"].is_string());
}

#[test]
fn a_step_calls_a_job_of_any_group_once_and_stores_its_result() {
    let api = Api::start(3);
    for other in ["{q}b", "b", "c", "d"] {
        let job = json!({ "queue": "q", "job": { "id": api.send("q", "job", json!({}))["id"] } });
        let call = json!({ "name": "ship", "call": { "queue": other, "body": { "text": "it" } } });
        let caller = take(&api, "q");
        let [first, second] = [(); 2].map(|()| api.ok("queue/step", under("q", &caller, call.clone())));
        assert_eq!((&first["state"], &first["job"]), (&json!("waiting"), &second["job"]));
        api.ok("queue/snooze", under("q", &caller, json!({ "delay_ms": second["left_ms"] })));
        api.ok("queue/nack", under(other, &take(&api, other), json!({ "reject": true, "reason": "no van" })));
        let caller = take(&api, "q");
        let failed = api.ok("queue/step", under("q", &caller, call.clone()));
        assert!(failed["reason"].as_str().unwrap().contains("no van"), "{failed}");
        api.ok("queue/redrive", json!({ "queue": other }));
        let called = take(&api, other);
        let result = json!({ "result": { "value": { "json": 7 }, "keep_ms": called["keep_ms"] } });
        api.ok("queue/ack", under(other, &called, result));
        for _ in 0..2 {
            assert_eq!(api.ok("queue/step", under("q", &caller, call.clone()))["value"], json!({ "text": "7" }));
        }
        assert_eq!(api.ok("queue/state", job)["steps"][0]["value"], json!({ "text": "7" }));
        api.ok("queue/ack", under("q", &caller, json!({})));
    }
}

#[test]
fn no_job_with_a_key_is_called_below_one_that_blocks_a_key() {
    let api = Api::start(1);
    api.send("q", "job", json!({ "key": "k" }));
    let call = |more| json!({ "name": "a", "call": with(&json!({ "queue": "q", "body": { "text": "it" } }), more) });
    for _ in 0..2 {
        let caller = take(&api, "q");
        api.refused("queue/step", under("q", &caller, call(json!({ "key": "k" }))), "InvalidArgument");
        api.ok("queue/step", under("q", &caller, call(json!({}))));
    }
}

#[test]
fn a_step_has_one_action_and_a_value_of_json() {
    let api = Api::start(1);
    api.send("q", "job", json!({}));
    let step = under("q", &take(&api, "q"), json!({ "name": "a" }));
    for wrong in [json!({}), json!({ "sleep_ms": 1, "wait": {} }), json!({ "result": { "text": "no JSON" } })] {
        api.refused("queue/step", with(&step, wrong), "InvalidArgument");
    }
}

#[test]
fn a_redriven_caller_sends_its_cancelled_job_anew_and_a_late_step_ends_its_wait() {
    let api = Api::start(1);
    let job = json!({ "queue": "q", "job": { "id": api.send("q", "job", json!({}))["id"] } });
    let call = json!({ "name": "ship", "call": { "queue": "b", "body": { "text": "it" } } });
    let caller = take(&api, "q");
    let first = api.ok("queue/step", under("q", &caller, call.clone()))["job"].take();
    let key_of = |called: &Value| api.ok("queue/steps", under("b", called, json!({})))["key"].take();
    let first_key = key_of(&take(&api, "b"));
    api.ok("queue/cancel", json!({ "queue": "b", "job": { "id": first["id"] } }));
    assert_eq!(api.ok("queue/step", under("q", &caller, call.clone()))["state"], "failed");
    api.ok("queue/nack", under("q", &caller, json!({ "reject": true })));
    api.ok("queue/run", job.clone());
    let caller = take(&api, "q");
    let second = api.ok("queue/step", under("q", &caller, call));
    let called = take(&api, "b");
    assert_eq!(
        (&second["state"], &second["job"]["id"], key_of(&called)),
        (&json!("waiting"), &called["id"], first_key)
    );
    api.ok("queue/snooze", under("q", &caller, json!({ "delay_ms": second["left_ms"] })));
    api.ok("queue/late-step", under("q", &caller, json!({ "name": "ask" })));
    assert_eq!(api.ok("queue/state", job)["state"], "dead");
}

#[test]
fn waiting_jobs_are_found_by_what_they_wait_for() {
    let api = Api::start(1);
    api.ok("queue/send", json!({ "queue": "orders", "body": { "text": "reminder" }, "delay_ms": 3_600_000 }));
    for name in ["paid:1", "paid:2", "approved"] {
        api.ok("queue/send", json!({ "queue": "orders", "body": { "text": name } }));
        let delivery = json!({ "queue": "orders", "receipt": api.receive("orders")[0]["receipt"] });
        let step = api.ok("queue/step", with(&delivery, json!({ "name": name, "wait": {} })));
        api.ok("queue/snooze", with(&delivery, json!({ "delay_ms": step["left_ms"] })));
    }
    let waiting = json!({ "queue": "orders", "steps": "waiting" });
    let largest = api.ok("queue/causes", waiting.clone())["groups"][0].clone();
    assert_eq!((&largest["cause"], &largest["count"]), (&json!("waits for the signal 'paid:*'"), &json!(2)));
    let found = api.ok("queue/search", with(&waiting, json!({ "cause": largest["cause"] })));
    assert_eq!(found["messages"][0]["wait"]["what"], "waits for the signal 'paid:2'");
    assert_eq!(api.ok("queue/count", json!({ "queue": "orders", "steps": "begun" }))["messages"], 3);
    assert_eq!(api.ok("queue/count", json!({ "queue": "orders", "state": "scheduled" }))["messages"], 4);
}

#[test]
fn a_call_that_may_wait_gets_the_result_of_a_short_job_or_waits_as_a_step() {
    let api = Api::start(1);
    api.send("q", "job", json!({}));
    let call = json!({ "name": "a", "call": { "queue": "{q}b", "body": { "text": "it" }, "may_wait": true } });
    let call = under("q", &take(&api, "q"), call);
    let first = api.ok("queue/step", call.clone());
    assert_eq!(first["state"], "waiting");
    let called = take(&api, "{q}b");
    api.ok("queue/finish-call", under("{q}b", &called, json!({ "result": { "json": 7 } })));
    let second = api.ok("queue/step", call);
    assert_eq!((&second["value"], &first["job"]["id"]), (&json!({ "text": "7" }), &called["id"]));
}

#[test]
fn large_steps_are_resumed_in_pages_and_shown_by_their_length() {
    let api = Api::start(1);
    let id = api.send("q", "job", json!({}))["id"].take();
    let message = take(&api, "q");
    let value = json!({ "text": json!("x".repeat(700_000)).to_string() });
    for name in ["a", "b", "c", "d"] {
        api.ok("queue/step", under("q", &message, json!({ "name": name, "result": value })));
    }
    let first = api.ok("queue/resume-steps", under("q", &message, json!({ "from": 0 })));
    assert!(first["next"].is_u64() && first["aged_ms"].is_null());
    let next =
        |page: &Value| Some(api.ok("queue/resume-steps", under("q", &message, json!({ "from": page.get("next")? }))));
    let pages = std::iter::successors(Some(first.clone()), next);
    let steps = Vec::from_iter(pages.flat_map(|page| page["steps"].as_array().unwrap().clone()));
    assert!(steps.len() == 4 && steps.iter().all(|step| step["value"] == value));

    let known = under("q", &message, json!({ "known": first["version"] }));
    api.refused("queue/resume-steps", known.clone(), "InvalidArgument");
    let again = api.ok("queue/resume-steps", with(&known, json!({ "from": 0 })));
    assert!(again["aged_ms"].is_u64() && again["steps"] == json!([]));

    let state = api.ok("queue/state", json!({ "queue": "q", "job": { "id": id } }));
    let left_out = state["steps"].as_array().unwrap().iter().find(|step| step.get("value").is_none()).unwrap();
    assert_eq!(left_out["value_bytes"], 700_002);
    let read =
        |name: &Value| api.ok("queue/step-value", json!({ "queue": "q", "id": id, "kind": "run", "name": name }));
    assert!(read(&left_out["name"])["value"] == value);
    assert_eq!(read(&json!("unknown")), json!({}));
}

#[test]
fn progress_that_arrives_late_does_not_replace_a_newer_one() {
    let api = Api::start(1);
    let job = json!({ "queue": "q", "job": { "id": api.send("q", "job", json!({}))["id"] } });
    let message = take(&api, "q");
    for number in [2, 1] {
        api.ok("queue/progress", under("q", &message, json!({ "progress": { "json": number }, "number": number })));
    }
    assert_eq!(api.ok("queue/state", job)["progress"]["text"], "2");
}
