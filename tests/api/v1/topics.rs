//! Topics on real nodes.

use serde_json::json;

use super::{Api, each, with};

#[test]
fn each_subscribed_queue_gets_the_messages_that_match() {
    let api = Api::start(1);
    let topic = json!({ "topic": "events" });
    let message = |key: &str| json!({ "routing_key": key, "body": { "text": key }, "dedup_id": key });
    api.refused("topic/publish", with(&topic, message("early")), "NoSuchQueue");
    assert_eq!(api.ok("topic/declare", topic.clone())["made"], true);
    api.ok("topic/subscribe", with(&topic, json!({ "queue": "all" })));
    api.ok("topic/subscribe", with(&topic, json!({ "queue": "orders", "filters": ["order.*"] })));
    api.refused("topic/subscribe", with(&topic, json!({ "queue": "q", "filters": ["order*"] })), "InvalidArgument");

    // A consumer that publishes a message again has its old key among the headers.
    let again = with(&message("order.paid"), json!({ "headers": { "trine:routing_key": "old" } }));
    api.ok("topic/publish", with(&topic, again));
    let messages = ["order.paid", "user.new", "order.sent"].map(message);
    let published = api.ok("topic/publish-batch", with(&topic, json!({ "messages": messages })));
    assert_eq!(each(&published["results"], "/duplicate"), json!([true, false, false]));
    api.until("topic/show", topic.clone(), "backlog", json!(0));
    assert_eq!(each(&api.receive("all"), "/body/text"), json!(["order.paid", "user.new", "order.sent"]));
    assert_eq!(each(&api.receive("orders"), "/headers/trine:routing_key"), json!(["order.paid", "order.sent"]));
    assert_eq!(each(&api.ok("topic/show", topic.clone())["subscriptions"], "/delivered"), json!([3, 2]));

    assert_eq!(api.ok("topic/unsubscribe", with(&topic, json!({ "queue": "all" })))["existed"], true);
    api.ok("topic/declare", json!({ "topic": "news" }));
    let first = api.ok("topic/list", json!({ "count_max": 1 }));
    assert_eq!(each(&first["items"], "/subscriptions_total"), json!([1]));
    assert_eq!(each(&api.ok("topic/list", json!({ "after": first["next"] }))["items"], "/topic"), json!(["news"]));
    assert_eq!(api.ok("topic/delete", json!({ "topic": "orders" }))["existed"], false, "a queue is no topic");
    assert_eq!(api.ok("topic/delete", topic.clone())["existed"], true);
    api.refused("topic/show", topic, "NoSuchQueue");
}

#[test]
fn a_topic_cannot_become_the_target_of_a_transfer() {
    let api = Api::start(1);
    for topic in ["events", "news"] {
        api.ok("topic/declare", json!({ "topic": topic }));
    }
    api.ok("queue/amend", json!({ "queue": "mail", "settings": { "dead_to": "failed" } }));
    api.ok("topic/subscribe", json!({ "topic": "events", "queue": "audit" }));
    for (route, request) in [
        ("queue/amend", json!({ "queue": "mail", "settings": { "dead_to": "news" } })),
        ("queue/start-move", json!({ "queue": "mail", "to": "news" })),
        ("topic/subscribe", json!({ "topic": "events", "queue": "news" })),
        ("topic/declare", json!({ "topic": "failed" })),
        ("topic/declare", json!({ "topic": "audit" })),
    ] {
        api.refused(route, request, "InvalidArgument");
    }
}

#[test]
fn a_publisher_learns_that_nobody_gets_its_message() {
    let api = Api::start(1);
    let topic = json!({ "topic": "events" });
    let message = |key: &str| with(&topic, json!({ "routing_key": key, "body": { "text": key } }));
    api.ok("topic/declare", topic.clone());
    for (filter, is_foreign) in
        [("order.>", true), ("a,b", true), ("a/+/b", true), ("^order", true), ("order.*", false)]
    {
        let subscribed = api.ok("topic/subscribe", with(&topic, json!({ "queue": "q", "filters": [filter] })));
        assert_eq!(subscribed["warning"].is_string(), is_foreign, "{filter}");
    }
    assert_eq!(api.ok("topic/publish", message("order.paid"))["subscriptions"], 1);
    assert_eq!(api.ok("topic/publish", message("oder.paid"))["subscriptions"], 0);

    api.ok("topic/declare", with(&topic, json!({ "refuse_unrouted": true })));
    assert_eq!(api.ok("topic/show", topic.clone())["refuse_unrouted"], true);
    api.refused("topic/publish", message("oder.paid"), "InvalidArgument");
    api.ok("topic/declare", with(&topic, json!({ "refuse_unrouted": false })));
    api.ok("topic/publish", message("oder.paid"));
}

#[test]
fn the_commands_about_a_queue_tell_what_is_on_its_way() {
    let api = Api::start(1);
    let queue = json!({ "queue": "billing" });
    api.ok("queue/declare", queue.clone());
    api.ok("topic/declare", json!({ "topic": "events" }));
    api.ok("topic/subscribe", with(&queue, json!({ "topic": "events" })));
    api.ok("queue/set-flow", json!({ "queue": "events", "flow": "paused" }));
    api.ok("topic/publish", json!({ "topic": "events", "body": { "text": "17" } }));
    for route in ["queue/list", "queue/rank"] {
        assert_eq!(each(&api.ok(route, json!({}))["items"], "/kind"), json!(["queue", "topic"]));
    }
    assert_eq!(each(&api.ok("queue/show", queue.clone())["feeds"], "/waiting"), json!([1]));
    for route in ["queue/explain", "queue/purge", "queue/delete"] {
        let answer = api.ok(route, queue.clone()).to_string();
        assert!(answer.contains("the topic 'events'") && !answer.contains("nothing is on its way"), "{answer}");
    }
}
