//! Queues: options, batches, dead letters, policies and partitions.

use serde_json::{Value, json};
use trine_protocol::placement::partition_of;

use super::{Api, each, with};

#[test]
fn the_options_of_a_message_decide_when_it_is_delivered() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "expired": "bury" } }));
    api.send("q", "short-lived", json!({ "ttl_ms": 1 }));
    api.until("queue/show", json!({ "queue": "q" }), "dead", json!(1));
    api.send("q", "later", json!({ "delay_ms": 600_000 }));
    api.send("q", "next century", json!({ "at_ms": 4_200_000_000_000_u64 }));
    let first = api.send("q", "first", json!({ "key": "k", "tenant": "t", "dedup_id": "d" }));
    assert_eq!(api.send("q", "again", json!({ "dedup_id": "d" })), json!({ "id": first["id"], "duplicate": true }));
    api.send("q", "second", json!({ "key": "k" }));
    api.send("q", "urgent", json!({ "priority": 9, "back_off": { "fixed_ms": 600_000 } }));
    let taken = api.receive("q");
    assert_eq!(each(&taken, "/body/text"), json!(["urgent", "first"]));
    assert_eq!(json!([taken[0]["priority"], taken[1]["key"], taken[1]["tenant"]]), json!([9, "k", "t"]));
    let delivery = |number: usize| json!({ "queue": "q", "receipt": taken[number]["receipt"] });
    assert_eq!(api.ok("queue/nack", delivery(0))["state"], "delayed");
    api.ok("queue/extend", with(&delivery(1), json!({ "visibility_ms": 900_000 })));
    let peeked = api.ok("queue/peek", json!({ "queue": "q", "state": "in_flight" }));
    assert!(peeked["messages"][0]["due_in_ms"].as_u64() > Some(800_000), "{peeked}");
    assert_eq!(api.ok("queue/explain", json!({ "queue": "q", "id": first["id"] }))["causes"][0]["name"], "InFlight");
    assert_eq!(api.ok("queue/ack", delivery(1))["id"], first["id"]);
    api.refused("queue/ack", delivery(1), "NotInFlight");
    assert_eq!(each(&api.receive("q"), "/body/text"), json!(["second"]));
    assert_eq!(
        api.ok("queue/purge", json!({ "queue": "q", "state": "delayed" })),
        json!({ "messages": 3, "more": false })
    );
}

#[test]
fn a_batch_keeps_its_order_beyond_the_requests_that_a_client_may_have_in_flight() {
    let api = Api::with_access(1, Some("[identity.anyone]\nmay = [\"queue:* *\"]\nrequests_max = 20\n"));
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "messages_max": 255 } }));
    let messages: Vec<Value> = (0..256).map(|number| json!({ "body": { "text": number.to_string() } })).collect();
    let sent = api.ok("queue/send-batch", json!({ "queue": "q", "messages": messages }));
    assert_eq!(json!([sent["failed"], sent["results"][255]["error"]["code"]]), json!([1, "QueueFull"]));
    let full = api.ask("queue/send-batch", &json!({ "queue": "q", "messages": messages }));
    assert_eq!((full.status, full.header("retry-after").is_some()), (429, true));
    let taken = api.receive("q");
    assert_eq!(each(&taken, "/body"), each(&json!(messages[..255]), "/body"));
    let mut receipts = each(&taken, "/receipt");
    receipts[7] = json!("1-1");
    let acked = api.ok("queue/ack-batch", json!({ "queue": "q", "receipts": receipts }));
    assert_eq!(json!([acked["failed"], acked["results"][7]["error"]["code"]]), json!([1, "NotInFlight"]));
    let too_long = with(&messages[1], json!({ "tenant": "ö".repeat(40) }));
    api.refused("queue/send-batch", json!({ "queue": "q", "messages": [messages[0], too_long] }), "TooLarge");
    let shown = api.show("q");
    assert_eq!(json!([shown["in_flight"], shown["ready"]]), json!([1, 0]));
}

#[test]
fn an_atomic_batch_is_whole_and_a_worker_acknowledges_and_receives_in_one_request() {
    let api = Api::start(1);
    let batch = |queue: &str, keys: &[&str]| {
        let messages: Vec<Value> = keys.iter().map(|key| json!({ "body": { "text": key }, "key": key })).collect();
        json!({ "queue": queue, "messages": messages, "atomic": true })
    };
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "messages_max": 3 } }));
    api.refused("queue/send-batch", batch("q", &["a"; 4]), "TooLarge");
    assert_eq!(api.ok("queue/send-batch", batch("q", &["a", "a"]))["failed"], 0);
    assert_eq!(api.ask("queue/send-batch", &batch("q", &["b", "c"])).status, 429);
    let next = |queue: &str, receipts: Value| json!({ "queue": queue, "receipts": receipts, "count_max": 9 });
    let first = api.ok("queue/ack-and-receive", next("q", json!([])))["messages"].take();
    assert_eq!(each(&first, "/body/text"), json!(["a"]));
    let with_wrong = next("q", json!([first[0]["receipt"], "1-1"]));
    api.refused("queue/ack-and-receive", with(&with_wrong, json!({ "atomic": true })), "NotInFlight");
    api.refused(
        "queue/ack-batch",
        json!({ "queue": "q", "receipts": with_wrong["receipts"], "atomic": true }),
        "NotInFlight",
    );
    let second = api.ok("queue/ack-and-receive", with_wrong);
    assert_eq!(each(&second["results"], "/id"), json!([first[0]["id"], null]));
    assert_eq!(each(&second["messages"], "/body/text"), json!(["a"]));

    api.ok("queue/declare", json!({ "queue": "wide", "policy": { "partitions": 4 } }));
    let keys = ["a", "b", "c", "d", "e", "f"];
    api.refused("queue/send-batch", batch("wide", &keys), "NotColocated");
    api.ok("queue/send-batch", batch("wide", &["z", "z"]));
    let sent = api.ok("queue/send-batch", with(&batch("wide", &keys), json!({ "atomic": false })));
    let partitions = keys.map(|key| trine_protocol::placement::partition_of(key, 4));
    assert_eq!(each(&sent["results"], "/sent/partition"), json!(partitions));
    let (mut receipts, mut count) = (json!([]), 0);
    while count < 8 {
        let done = api.ok("queue/ack-and-receive", next("wide", receipts));
        receipts = each(&done["messages"], "/receipt");
        assert!(done["failed"] == 0 && receipts != json!([]), "{done} after {count} messages");
        count += receipts.as_array().unwrap().len();
    }
}

#[test]
fn a_worker_stores_results_and_receives_in_one_request() {
    let api = Api::start(1);
    let messages = ["a", "b", "c", "a"].map(|key| json!({ "body": { "text": key }, "key": key }));
    api.ok("queue/send-batch", json!({ "queue": "q", "messages": messages }));
    let jobs = api.ok("queue/receive", json!({ "queue": "q", "count_max": 9 }))["messages"].take();
    let finished = |receipt: &Value| json!({ "receipt": receipt, "result": { "value": { "text": "done" } } });
    let with_results = [finished(&jobs[0]["receipt"]), finished(&json!("1-1"))];
    let request = json!({ "queue": "q", "receipts": [jobs[1]["receipt"]], "with_results": with_results });
    api.refused("queue/ack-and-receive", with(&request, json!({ "atomic": true })), "InvalidArgument");

    let done = api.ok("queue/ack-and-receive", request);
    assert_eq!(each(&done["results"], "/id"), json!([jobs[1]["id"], jobs[0]["id"], null]));
    assert_eq!(done["failed"], 1);
    // The result has come first, and so has let the next message of its key go.
    assert_eq!(each(&done["messages"], "/body/text"), json!(["a"]));
    let stored = api.ok("queue/result", json!({ "queue": "q", "job": { "id": jobs[0]["id"] } }));
    assert!(stored.to_string().contains(r#"{"text":"done"}"#), "{stored}");
}

#[test]
fn dead_letters_are_read_and_redriven_with_their_headers() {
    let api = Api::start(1);
    api.send("q", "bad", json!({ "headers": { "a": "1" } }));
    api.send("q", "tired", json!({ "max_deliveries": 1 }));
    let taken = api.receive("q");
    api.ok("queue/nack", json!({ "queue": "q", "receipt": taken[0]["receipt"], "reject": true }));
    api.ok("queue/nack", json!({ "queue": "q", "receipt": taken[1]["receipt"], "reason": "disk full" }));
    let peek = json!({ "queue": "q", "state": "dead", "count_max": 1 });
    let first = api.ok("queue/peek", peek.clone());
    assert_eq!(each(&first["messages"], "/dead/reason"), json!(["rejected"]));
    let second = api.ok("queue/peek", with(&peek, json!({ "after": first["next"] })));
    assert_eq!(json!([second["messages"][0]["history"][0]["reason"], second["next"]]), json!(["disk full", null]));
    for other in [json!({ "key": "k" }), json!({ "tenant": "t" }), json!({ "ids": [1] })] {
        assert_eq!(api.ok("queue/redrive", with(&other, json!({ "queue": "q" })))["messages"], 0, "{other}");
    }
    assert_eq!(api.ok("queue/redrive", json!({ "queue": "q", "reason": "rejected" }))["messages"], 1);
    assert_eq!(each(&api.receive("q"), "/headers"), json!([{ "a": "1" }]));
}

#[test]
fn a_policy_is_shown_as_it_was_declared() {
    let api = Api::start(1);
    for back_off in [
        json!({ "fixed_ms": 1 }),
        json!({ "linear": { "step_ms": 1, "max_ms": 2 } }),
        json!({ "exponential": { "first_ms": 1, "max_ms": 2, "jitter_percent": 3 } }),
    ] {
        let policy = json!({
            "max_deliveries": 4, "back_off": back_off, "visibility_ms": 5, "messages_max": 6, "bytes_max": 7,
            "age_ms_max": 8, "overflow": "drop_oldest", "expired": "bury", "dedup_window_ms": 9, "ageing_ms": 10,
            "key_in_flight_max": 11, "fair": true, "weights": { "a": 12 }, "partitions": 2,
        });
        api.ok("queue/declare", json!({ "queue": "q", "policy": policy }));
        assert_eq!(api.show("q")["policy"], policy);
        assert_eq!(api.show("q#1")["policy"]["back_off"], back_off);
    }
    api.send("q", "m", json!({}));
    api.refused("queue/declare", json!({ "queue": "q" }), "QueuePartitioned");
    api.send("used", "m", json!({}));
    api.refused("queue/declare", json!({ "queue": "used", "policy": { "partitions": 2 } }), "InvalidArgument");
    assert_eq!(each(&api.ok("queue/list", json!({}))["items"], "/queue"), json!(["q", "q#0", "q#1", "used"]));
}

#[test]
fn a_partitioned_queue_works_by_its_own_name() {
    let api = Api::start(3);
    let queue = json!({ "queue": "q" });
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "partitions": 3 } }));
    let keys: Vec<String> = (0..12).map(|number| format!("k{number}")).collect();
    let messages: Value = keys.iter().map(|key| json!({ "key": key, "body": { "text": key } })).collect();
    let sent = api.ok("queue/send-batch", json!({ "queue": "q", "messages": messages }));
    assert_eq!(
        each(&sent["results"], "/sent/partition"),
        keys.iter().map(|key| partition_of(key, 3)).collect::<Value>()
    );
    assert_eq!(api.show("q")["ready"], 12);
    let (mut after, mut peeked) = (json!("0.0"), 0);
    while !after.is_null() {
        let page = api.ok("queue/peek", json!({ "queue": "q", "count_max": 2, "after": after }));
        peeked += page["messages"].as_array().unwrap().len();
        after = page["next"].clone();
    }
    assert_eq!(peeked, 12);
    api.ok("queue/set-flow", json!({ "queue": "q", "flow": "paused" }));
    assert_eq!(api.receive("q"), json!([]));
    assert_eq!(each(&api.ok("queue/explain", queue.clone())["causes"], "/queue"), json!(["q#0", "q#1", "q#2"]));
    assert_eq!(api.ok("queue/set-flow", json!({ "queue": "q", "flow": "open" }))["before"], "paused");
    let all = || -> Vec<Value> { (0..3).flat_map(|_| api.receive("q").as_array().unwrap().clone()).collect() };
    for message in all() {
        api.ok("queue/nack", json!({ "queue": "q", "receipt": message["receipt"], "reject": true }));
    }
    api.refused("queue/redrive", json!({ "queue": "q", "ids": [1] }), "QueuePartitioned");
    assert_eq!(
        api.ok("queue/redrive", json!({ "queue": "q", "count_max": 9 })),
        json!({ "messages": 9, "more": true })
    );
    assert_eq!(api.ok("queue/redrive", queue.clone()), json!({ "messages": 3, "more": false }));
    let taken = json!(all()[1..]);
    let acked = api.ok("queue/ack-batch", json!({ "queue": "q", "receipts": each(&taken, "/receipt") }));
    assert_eq!(each(&acked["results"], "/id"), each(&taken, "/id"));
    assert_eq!(api.send("q", "m", json!({ "dedup_id": "d" }))["partition"], partition_of("d", 3));
    let steps =
        json!({ "send": { "queue": "q", "body": { "text": "m" } }, "cache": { "add": { "key": "{q}n", "by": 1 } } });
    let done = api.ok("transact", json!({ "steps": steps }));
    assert_eq!(json!([done["sent"]["partition"], done["sum"]]), json!([0, 1]));
    assert_eq!(api.ok("queue/delete", queue), json!({ "messages": 3, "more": false }));
    assert_eq!(api.ok("queue/list", json!({}))["items"], json!([]));
}

#[test]
fn a_delivery_of_a_partition_goes_together_with_a_message_for_the_same_partition() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "partitions": 3 } }));
    let key_of = |partition: u32| {
        (0..100).map(|number| format!("k{number}")).find(|key| partition_of(key, 3) == partition).unwrap()
    };
    api.send("q", "first", json!({ "key": key_of(1) }));
    let delivery = json!({ "queue": "q", "receipt": api.receive("q")[0]["receipt"] });
    assert_eq!(api.send("q", "second", json!({ "key": key_of(1), "if_delivery": delivery }))["partition"], 1);
    let steps = |partition: u32| {
        let send = json!({ "queue": "q", "key": key_of(partition), "body": { "text": "third" } });
        json!({ "steps": { "ack": delivery, "send": send } })
    };
    api.refused("transact", steps(2), "NotColocated");
    assert_eq!(api.ok("transact", steps(1))["sent"]["partition"], 1);
    let shown = api.show("q#1");
    assert_eq!(json!([shown["ready"], shown["in_flight"]]), json!([2, 0]));
}
