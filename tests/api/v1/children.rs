//! The children of a job across groups: maps, the tree, its cancel, and the published ends.

use serde_json::{Value, json};

use super::steps::{take, under};
use super::{Api, each};

/// With three groups, at least one of these is in another group than `q`.
const OTHERS: [&str; 4] = ["{q}b", "b", "c", "d"];

/// Sends the items of a map in requests of 256, and suspends the parent.
fn map(api: &Api, (queue, parent): (&str, &Value), to: &str, items: usize, more: Value) {
    let mut from = 0;
    loop {
        let messages = Vec::from_iter((from..items.min(from + 256)).map(|item| json!({ "body": { "json": item } })));
        let request = json!({ "name": "all", "to": to, "items": items, "from": from, "messages": messages });
        let answer = api.ok("queue/map", under(queue, parent, super::with(&request, more.clone())));
        let Some(next) = answer["next"].as_u64() else {
            api.ok("queue/snooze", under(queue, parent, json!({ "delay_ms": answer["step"]["left_ms"] })));
            return;
        };
        from = next as usize;
    }
}

#[test]
fn a_map_inherits_from_its_parent_and_returns_the_outcomes_of_any_group_in_order() {
    let api = Api::start(3);
    api.ok("queue/declare", json!({ "queue": "d", "policy": { "partitions": 2 } }));
    for other in OTHERS {
        api.send("q", "parent", json!({ "tenant": "acme", "priority": 4 }));
        map(&api, ("q", &take(&api, "q")), other, 3, json!({}));
        let items = [(); 3].map(|()| take(&api, other));
        assert_eq!((&items[2]["tenant"], &items[2]["priority"]), (&json!("acme"), &json!(4)));
        api.ok("queue/nack", under(other, &items[1], json!({ "reject": true, "reason": "torn" })));
        let finished = [2, 0].map(|place| json!({ "receipt": items[place]["receipt"], "result": { "json": place } }));
        assert_eq!(api.ok("queue/finish-items", json!({ "queue": other, "items": finished }))["failed"], 0);

        let parent = take(&api, "q");
        let steps = api.ok("queue/resume-steps", under("q", &parent, json!({ "from": 0, "encoding": "json" })));
        let outcomes = &steps["steps"][0]["value"]["json"]["outcomes"];
        assert_eq!((&outcomes[0], &outcomes[2]), (&json!([0]), &json!([2])), "{steps}");
        assert!(outcomes[1].as_str().unwrap().contains("torn"));
        api.ok("queue/ack", under("q", &parent, json!({})));
    }
}

#[test]
fn a_map_waits_for_room_and_goes_on_where_it_has_stopped() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "small", "policy": { "messages_max": 2 } }));
    let job = json!({ "queue": "q", "job": { "id": api.send("q", "parent", json!({}))["id"] } });
    let mut places = Vec::new();
    for _ in 0..2 {
        map(&api, ("q", &take(&api, "q")), "small", 4, json!({}));
        assert_eq!(api.ok("queue/descendants", json!({ "queue": "q", "id": job["job"]["id"] })), json!({ "count": 2 }));
        for item in api.receive("small").as_array().unwrap() {
            places.push(item["headers"]["trine-item"].clone());
            api.ok("queue/ack", under("small", item, json!({})));
        }
        api.ok("queue/run", job.clone());
    }
    assert_eq!(places, ["0", "1", "2", "3"]);
}

#[test]
fn a_tree_over_all_groups_is_shown_counted_and_cancelled_and_its_ends_are_published() {
    let api = Api::start(3);
    api.ok("topic/declare", json!({ "topic": "ends" }));
    api.ok("topic/subscribe", json!({ "topic": "ends", "queue": "alerts" }));
    api.ok("queue/amend", json!({ "queue": "b", "settings": { "events_to": "ends", "events": ["cancelled"] } }));
    let id = api.send("q", "root", json!({}))["id"].clone();
    let root = take(&api, "q");
    for (other, detached) in [("b", false), ("free", true)] {
        let call = json!({ "queue": other, "body": { "text": "middle" }, "detached": detached });
        api.ok("queue/step", under("q", &root, json!({ "name": other, "call": call })));
    }
    api.ok("queue/snooze", under("q", &root, json!({ "delay_ms": 600_000 })));
    map(&api, ("b", &take(&api, "b")), "c", 300, json!({ "at_once": 5 }));
    let leaf = take(&api, "c");

    let of_root = json!({ "queue": "q", "id": id });
    let family = api.ok("queue/children", of_root.clone());
    assert_eq!(each(&family["children"], "/detached"), json!([null, true]));
    let way = api.ok("queue/holdup", of_root.clone())["way"].take();
    assert_eq!((each(&way, "/map"), &way[2]["id"]), (json!([null, true, null]), &leaf["id"]));
    assert_eq!(api.ok("queue/descendants", of_root), json!({ "count": 301 }));
    for (queue, roots) in [("q", json!(["q"])), ("b", json!([]))] {
        let found = api.ok("job/search", json!({ "queue": queue, "roots": true, "state": "delayed" }));
        assert_eq!(each(&found["jobs"], "/queue"), roots, "{found}");
    }

    api.ok("queue/cancel", json!({ "queue": "q", "job": { "id": id } }));
    let end = take(&api, "alerts");
    assert_eq!(end["headers"]["trine:routing_key"], "cancelled");
    for state in ["ready", "delayed", "in_flight"] {
        api.until("queue/show", json!({ "queue": "c" }), state, json!(0));
    }
    assert_eq!(api.show("free")["ready"], 1);
}
