//! Attributes, dead-letter queues, moves, sends that require a declared queue, and large headers.

use serde_json::{Value, json};
use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_MAX, ENQUEUE_BATCH_BYTES_MAX};
use trine_protocol::operations::{Queue, ask};
use trine_protocol::queue::{BatchMessage, Dequeue, Enqueue, EnqueueBatch, Header, Receive, Submit};
use trine_testkit::wait;

use super::{Api, SOON, each, with};

fn declare(api: &Api, queue: &str, partitions: u32) {
    api.ok("queue/declare", json!({ "queue": queue, "policy": { "partitions": partitions } }));
}

fn amend(api: &Api, queue: &str, settings: Value) {
    api.ok("queue/amend", json!({ "queue": queue, "settings": settings }));
}

/// Waits until a text in the profile of a queue has a word.
fn until_profile(api: &Api, queue: &str, pointer: &str, word: &str) {
    let has_word = || api.show(queue)["profile"].pointer(pointer)?.as_str()?.contains(word).then_some(());
    wait::until_blocking(&format!("{word} in {pointer} of {queue}"), SOON, has_word);
}

async fn connect(api: &Api) -> Client {
    Client::connect(ClientConfig::new([api.sandbox.endpoints(&[1])])).await.unwrap()
}

#[test]
fn dead_letters_of_new_partitions_move_to_another_queue_and_back() {
    let api = Api::start(3);
    amend(&api, "q", json!({ "dead_to": "failed" }));
    declare(&api, "q", 3);
    let partitions = ["q#0", "q#1", "q#2"];
    for queue in partitions {
        api.send(queue, queue, json!({}));
        api.ok("queue/nack", json!({ "queue": queue, "receipt": api.receive(queue)[0]["receipt"], "reject": true }));
    }
    until_profile(&api, "q", "/trouble", "not declared");
    declare(&api, "failed", 1);
    api.until("queue/show", json!({ "queue": "q" }), "dead", json!(0));
    let copies = api.ok("queue/peek", json!({ "queue": "failed" }))["messages"].take();
    assert_eq!(each(&copies, "/headers/trine:died_in"), each(&copies, "/body/text"));

    api.ok("queue/set-flow", json!({ "queue": "q", "flow": "draining" }));
    let task = with(&api.ok("queue/start-move", json!({ "queue": "failed" })), json!({ "queue": "failed" }));
    api.refused("queue/start-move", json!({ "queue": "failed" }), "VersionMismatch");
    assert_eq!(api.ok("queue/cancel-move", task.clone())["moved"], 0);
    until_profile(&api, "failed", "/moves/0/state", "cancelled");
    api.refused("queue/cancel-move", task, "NoSuchJob");

    api.ok("queue/set-flow", json!({ "queue": "q", "flow": "open" }));
    api.ok("queue/start-move", json!({ "queue": "failed", "per_second": 100 }));
    until_profile(&api, "failed", "/moves/0/state", "completed");
    for queue in partitions {
        assert_eq!(each(&api.receive(queue), "/body/text"), json!([queue]));
    }
    api.refused("queue/amend", json!({ "queue": "q", "settings": { "dead_to": "q#1" } }), "InvalidArgument");
    amend(&api, "q", json!({ "dead_to": "" }));
    assert_eq!(api.show("q#2")["profile"].get("dead_to"), None);
}

#[test]
fn attributes_change_one_by_one_within_their_limits_and_outlive_a_declaration() {
    let api = Api::start(1);
    declare(&api, "q", 2);
    assert_eq!(api.show("q").get("profile"), None);
    amend(&api, "q", json!({ "attributes": { "a": "1", "b": "2" } }));
    amend(&api, "q", json!({ "attributes": { "c": "" }, "remove_attributes": ["a"] }));
    declare(&api, "q", 2);
    let many = Value::from_iter((0..ATTRIBUTES_MAX).map(|name| (name.to_string(), "")));
    let long = json!({ "d": "x".repeat(ATTRIBUTES_BYTES_MAX - 1) });
    for (queue, attributes, code) in [("many", many, "InvalidArgument"), ("long", long, "TooLarge")] {
        amend(&api, queue, json!({ "attributes": attributes }));
        assert_eq!(api.show(queue)["profile"]["attributes"], attributes);
        api.refused("queue/amend", json!({ "queue": "q", "settings": { "attributes": attributes } }), code);
    }
    let shown = api.show("q");
    assert_eq!((&shown["profile"]["attributes"], shown.get("limits")), (&json!({ "b": "2", "c": "" }), None));
    assert_eq!(api.show("q#0").get("profile"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_send_requires_a_declared_queue_whatever_its_partitions() {
    let api = Api::start(1);
    let (condition, message) = (json!({ "queue": "q", "if_declared": true }), json!({ "body": { "text": "m" } }));
    let (one, batch) = (with(&condition, message.clone()), with(&condition, json!({ "messages": [message] })));
    api.refused("queue/send", one.clone(), "NoSuchQueue");
    api.refused("queue/send-batch", batch.clone(), "NoSuchQueue");
    declare(&api, "q", 2);
    assert_eq!(api.ok("queue/send-batch", batch)["failed"], 0);
    let unique = with(&one, json!({ "unique": { "key": "k" } }));
    assert_eq!([(); 2].map(|()| api.ok("queue/send", unique.clone())["duplicate"].take()), [false, true]);

    let (client, kept) = (connect(&api).await, Queue::new("q"));
    let job = Submit::new(Enqueue { queue: "q".into(), ..Enqueue::default() });
    assert!(kept.submit_if_declared(&client, &job).await.unwrap().partition.is_some());
    assert_eq!(api.ok("queue/purge", json!({ "queue": "q" }))["messages"], 3);
    declare(&api, "q", 1);
    assert_eq!(kept.submit_if_declared(&client, &job).await.unwrap().queue, "q");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_message_with_the_largest_headers_is_awaited_retried_and_handed_off() {
    let api = Api::start(3);
    let client = connect(&api).await;
    let value = "x".repeat(ENQUEUE_BATCH_BYTES_MAX - 2);
    let message = BatchMessage { headers: vec![Header::new("h", value.as_str())], ..BatchMessage::new("m") };
    let dequeue = Dequeue { queue: "q".into(), wait_ms: 30_000, ..Dequeue::default() };
    let receive = Receive { dequeue, visible: true, ..Receive::default() };
    let (received, sent) = tokio::join!(ask(&client, receive), ask(&client, EnqueueBatch::new("q", [message])));
    assert_eq!(received.unwrap().deliveries[0].id, sent.unwrap().first_id);

    api.ok("queue/nack", json!({ "queue": "q", "receipt": api.receive("q")[0]["receipt"] }));
    let again = api.receive("q")[0].take();
    assert!(again["headers"]["h"] == value && again["deliveries"] == 3);
    let ack = json!({ "queue": "q", "receipt": again["receipt"] });
    api.ok("transact", json!({ "steps": { "ack": ack, "send": { "queue": "{q}next", "body": again["body"] } } }));
    assert_eq!([&api.show("q")["in_flight"], &api.show("{q}next")["ready"]], [0, 1]);
}
