//! The cache: conditions, expiry, encodings, prefixes and fills.

use serde_json::{Value, json};

use super::{Api, each, with};

fn put(key: &str, text: &str, more: Value) -> Value {
    with(&json!({ "key": key, "value": { "text": text } }), more)
}

#[test]
fn a_write_obeys_its_condition_on_every_node() {
    let api = Api::start(3);
    api.refused("cache/put", put("k", "1", json!({ "if_exists": true })), "ConditionFailed");
    let version = api.ok("cache/put", put("k", "1", json!({ "if_exists": false })))["version"].take();
    api.refused("cache/put", put("k", "2", json!({ "if_exists": false })), "ConditionFailed");
    api.ok("cache/put", put("k", "3", json!({ "if_version": version, "through": true })));
    api.refused("cache/delete", json!({ "key": "k", "if_version": version }), "ConditionFailed");
    assert_eq!(api.ok("cache/add", json!({ "key": "k", "by": -3 }))["sum"], 0);
    api.ok("cache/delete", json!({ "key": "k" }));
    assert_eq!(api.ok("cache/get", json!({ "key": "k" })), json!({}));
    api.ok("cache/put", put("k", "brief", json!({ "ttl_ms": 50 })));
    api.until("cache/get", json!({ "key": "k" }), "entry", json!(null));
}

#[test]
fn data_comes_back_in_the_form_that_is_asked_for_if_it_has_one() {
    let api = Api::start(1);
    let exact = r#"{"json":{"b": 1.50, "a": 12345678901234567890123}}"#;
    for (given, encoding, shown) in [
        (exact, "json", exact),
        (r#"{"json":null}"#, "text", r#"{"text":"null"}"#),
        (r#"{"text":"ö\n"}"#, "json", r#"{"text":"ö\n"}"#),
        (r#"{"text":""}"#, "text", r#"{"text":""}"#),
        (r#"{"text":"a"}"#, "base64", r#"{"base64":"YQ=="}"#),
        (r#"{"base64":"/wA="}"#, "text", r#"{"base64":"/wA="}"#),
    ] {
        api.ask("cache/put", &format!(r#"{{"key":"k","value":{given},"content_type":"a/b"}}"#));
        let got = api.ask("cache/get", &json!({ "key": "k", "encoding": encoding }));
        assert!(got.text().contains(shown) && got.json()["entry"]["content_type"] == "a/b", "{}", got.text());
    }
}

#[test]
fn keys_of_all_groups_are_listed_in_pages_and_deleted_by_prefix() {
    let api = Api::start(1);
    for key in ["a", "p1", "p2", "p3", "p4", "p5", "p6", "z"] {
        api.ok("cache/put", put(key, key, json!({})));
    }
    let first = api.ok("cache/list", json!({ "prefix": "p", "count_max": 4 }));
    assert_eq!(each(&first["items"], "/key"), json!(["p1", "p2", "p3", "p4"]));
    let second = api.ok("cache/list", json!({ "prefix": "p", "count_max": 2, "after": first["next"] }));
    assert_eq!(second, json!({ "items": [{ "key": "p5" }, { "key": "p6" }] }));
    assert_eq!(api.ok("cache/delete-prefix", json!({ "prefix": "p" }))["deleted"], 6);
    let got = api.ok("cache/get-batch", json!({ "keys": ["z", "p1", "a"] }));
    assert_eq!(each(&got["results"], "/entry/value/text"), json!(["z", null, "a"]));
}

#[test]
fn one_caller_fills_a_key_and_the_others_get_its_value() {
    let api = Api::start(3);
    let fill = json!({ "key": "k", "lease_ms": 60_000 });
    let right = json!({ "fill": api.ok("cache/fill", fill.clone())["fill"] });
    let waiting = api.begin("cache/fill", "", &fill);
    assert_eq!(api.ok("cache/fill", with(&fill, json!({ "wait_ms": 100 }))), json!({ "status": "timed_out" }));
    api.ok("cache/put", put("k", "computed", right.clone()));
    let found = api.finish(waiting).json();
    assert_eq!(json!([found["status"], found["entry"]["value"]["text"]]), json!(["found", "computed"]));
    api.refused("cache/put", put("k", "late", right), "StaleFill");
}

#[test]
fn a_batch_has_a_result_for_each_key_or_is_atomic() {
    let api = Api::start(3);
    let texts =
        |keys: &[&str]| each(&api.ok("cache/get-batch", json!({ "keys": keys }))["results"], "/entry/value/text");
    let entries =
        [put("{t}a", "1", json!({})), put("{t}b", "1", json!({ "if_exists": true })), put("c", "1", json!({}))];
    api.refused("cache/put-batch", json!({ "entries": entries[..2], "atomic": true }), "ConditionFailed");
    assert_eq!(texts(&["{t}a"]), json!([null]));
    let written = api.ok("cache/put-batch", json!({ "entries": entries, "evictable": true }));
    assert_eq!(written["failed"], 1);
    assert_eq!(each(&written["results"], "/error/code"), json!([null, "ConditionFailed", null]));
    let swap = put("c", "2", json!({ "if_version": written["results"][2]["version"], "evictable": true }));
    let version = api.ok("cache/put", swap.clone())["version"].take();
    assert_eq!(api.ok("cache/get", json!({ "key": "c" }))["entry"]["version"], version);
    api.refused("cache/put", swap.clone(), "ConditionFailed");
    api.refused(
        "cache/put",
        with(&swap, json!({ "if_delivery": { "queue": "c", "receipt": "a-c" } })),
        "InvalidArgument",
    );
    assert_eq!(texts(&["{t}a", "{t}b", "c"]), json!(["1", null, "2"]));

    let late = json!({ "keys": ["{t}a", "{t}b"], "if_token": { "lock": "{t}lock", "token": 1 } });
    assert_eq!(api.ok("cache/delete-batch", late.clone())["failed"], 2);
    api.refused("cache/delete-batch", with(&late, json!({ "atomic": true })), "LockNotHeld");
    assert_eq!(api.ok("cache/delete-batch", json!({ "keys": ["{t}a", "{t}b", "c"] }))["failed"], 0);
    assert_eq!(texts(&["{t}a", "c"]), json!([null, null]));
}

#[test]
fn a_list_with_an_item_beyond_a_limit_is_refused_and_the_item_is_named() {
    let api = Api::start(1);
    let large = "x".repeat(trine_protocol::limits::VALUE_BYTES_MAX + 1);
    let messages = json!([{ "body": { "text": "a" } }, { "body": { "text": large } }]);
    let entries = |key: &str, text: &str| json!({ "entries": [put("a", "1", json!({})), put(key, text, json!({}))] });
    let long_key = format!("key '{}': key has 1200 bytes", "é".repeat(64));
    for (route, body, status, detail) in [
        ("queue/send-batch", json!({ "queue": "q", "messages": messages }), 413, "/messages/1: the limit"),
        (
            "queue/join",
            json!({ "queue": "q", "body": { "text": "a" }, "members": messages }),
            413,
            "/members/1: the limit",
        ),
        ("cache/put-batch", entries("b", &large), 413, "/entries/1: the limit"),
        ("cache/put-batch", entries(&"é".repeat(600), "1"), 409, long_key.as_str()),
        ("cache/delete-batch", json!({ "keys": ["a", "é".repeat(600)] }), 409, long_key.as_str()),
    ] {
        let answer = api.ask(route, &body);
        assert_eq!((answer.status, &answer.json()["code"]), (status, &json!("TooLarge")), "{route}");
        assert!(answer.text().contains(detail), "{route}: {}", answer.text());
    }
    assert_eq!(api.ok("cache/get", json!({ "key": "a" })), json!({}));
}

#[test]
fn a_watch_sees_a_key_come_and_go_with_its_lock() {
    let api = Api::start(1);
    let key = json!({ "key": "{a}k" });
    assert_eq!(api.ok("cache/watch", with(&key, json!({ "wait_ms": 1 }))), json!({ "changed": false }));
    api.refused("cache/persist", key.clone(), "ConditionFailed");
    let waiting = api.begin("cache/watch", "", &with(&key, json!({ "wait_ms": 30_000 })));
    let token = api.ok("lock/acquire", json!({ "lock": "{a}", "client": "c", "lease_ms": 600_000 }))["token"].take();
    let grant = json!({ "lock": "{a}", "token": token });
    let version = api.ok("cache/put-ephemeral", put("{a}k", "v", json!({ "ends_with": grant })))["version"].take();
    assert_eq!(api.finish(waiting).json()["entry"]["version"], version);
    assert_eq!(api.ok("cache/ttl", key.clone()), json!({ "version": version, "ephemeral": true }));
    api.refused("cache/expire", with(&key, json!({ "ttl_ms": 1, "if_version": "1.0" })), "ConditionFailed");
    api.ok("lock/hold-at-least", with(&grant, json!({ "client": "c", "at_least_ms": 600_000 })));
    api.ok("lock/release", with(&grant, json!({ "client": "c" })));
    assert_eq!(api.ok("cache/watch", with(&key, json!({ "seen": version }))), json!({ "changed": true }));
    api.refused("lock/acquire", json!({ "lock": "{a}", "client": "d", "lease_ms": 1 }), "LockHeld");
}

#[test]
fn the_hit_ratio_counts_what_a_read_finds_wherever_that_comes_from() {
    let api = Api::start(1);
    api.ok("cache/put", put("there", "v", json!({ "through": true })));
    api.ok("cache/get-batch", json!({ "keys": ["there", "missing"] }));
    for key in ["there", "missing"] {
        api.ok("cache/get", json!({ "key": key }));
    }
    api.ok("cache/fill", json!({ "key": "there", "lease_ms": 1_000 }));
    let shown = api.ok("cluster/show", json!({ "activity": true }));
    assert_eq!(shown["nodes"][0]["cache_reads"], json!({ "found": 3, "missing": 2 }));
}

#[test]
fn a_put_can_ask_for_write_back_or_keep_the_time_to_live() {
    let api = Api::start(1);
    api.ok("cache/put", put("k", "1", json!({ "write_back": true })));
    assert_eq!(api.ok("cache/add", json!({ "key": "k", "by": 1, "write_back": true }))["sum"], 2);
    api.ok("cache/delete", json!({ "key": "k", "write_back": true }));
    api.ok("cache/put", put("k", "1", json!({ "ttl_ms": 3_600_000 })));
    api.ok("cache/put", put("k", "2", json!({ "keep_ttl": true })));
    assert!(api.ok("cache/ttl", json!({ "key": "k" }))["ttl_ms"].as_u64() > Some(3_000_000));
    for contradiction in [
        json!({ "write_back": true, "through": true }),
        json!({ "keep_ttl": true, "ttl_ms": 5 }),
        json!({ "keep_ttl": true, "evictable": true }),
    ] {
        api.refused("cache/put", put("k", "3", contradiction), "InvalidArgument");
    }
}

#[test]
fn a_watch_of_a_prefix_answers_when_its_keys_differ() {
    let api = Api::start(1);
    api.ok("cache/put", put("hosts/a", "1", json!({})));
    let first = api.ok("cache/watch-keys", json!({ "prefix": "hosts/" }));
    assert_eq!((&first["changed"], &first["keys"]), (&json!(true), &json!(["hosts/a"])));
    let again = json!({ "prefix": "hosts/", "seen": first["state"], "wait_ms": 0 });
    assert_eq!(
        api.ok("cache/watch-keys", again.clone()),
        json!({ "changed": false, "keys": [], "state": first["state"] })
    );
    api.ok("cache/put", put("hosts/b", "1", json!({})));
    let second = api.ok("cache/watch-keys", again);
    assert_eq!(second["keys"], json!(["hosts/a", "hosts/b"]));

    api.ok("cache/delete", json!({ "key": "hosts/a" }));
    api.ok("cache/put", put("hosts/a", "2", json!({})));
    let replaced = api.ok("cache/watch-keys", json!({ "prefix": "hosts/", "seen": second["state"], "wait_ms": 0 }));
    assert_eq!(replaced["keys"], second["keys"]);
}
