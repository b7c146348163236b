//! `trine queue`.

use serde_json::{Value, json};
use trine_protocol::Request;
use trine_protocol::queue::{About, BackOff, DeadReason};

use super::{DONE, NOTHING, Node, USAGE};

#[tokio::test]
async fn messages_are_pushed_pulled_and_acknowledged() {
    let node = Node::start().await;
    node.trine("queue pull orders").await.fails(NOTHING, &["orders"]);
    let id: u64 = node.trine("queue push orders first").await.text().trim().parse().unwrap();
    assert_eq!(node.trine("queue push orders second --json").await.json()["status"], "enqueued");
    let pulled = node.trine("queue pull orders --visibility-ms 700").await;
    let (receipt, message) = pulled.text().split_once('\t').unwrap();
    assert_eq!(message, "first\n");
    let Some(Request::Dequeue(dequeue)) = node.fake.last_asked() else { panic!("no dequeue") };
    assert_eq!((dequeue.visibility_ms, dequeue.count_max), (700, 1));
    let acked = node.trine(&format!("queue ack orders {receipt} --json")).await.json();
    assert_eq!(acked["id"], id);
    node.trine(&format!("queue ack orders {receipt}")).await.fails(NOTHING, &["NotInFlight"]);
    node.trine("queue ack orders no-receipt").await.fails(USAGE, &["no-receipt"]);
    assert_eq!(node.trine("queue pull orders --ack").await.text(), "second\n");
    node.trine("queue ack orders --message second").await.fails(NOTHING, &["NotInFlight"]);
}

#[tokio::test]
async fn a_queue_has_its_own_visibility_timeout_unless_another_is_given() {
    let node = Node::start().await;
    node.trine("queue push orders first").await;
    for (option, expected) in [("", 0), (" --visibility-ms 30000", 30_000), (" --visibility 5m", 300_000)] {
        node.trine(&format!("queue pull orders{option}")).await;
        let Some(Request::Dequeue(dequeue)) = node.fake.last_asked() else { panic!("no dequeue") };
        node.trine(&format!("queue extend orders 1-2{option}")).await;
        let Some(Request::Extend(extend)) = node.fake.last_asked() else { panic!("no extend") };
        assert_eq!([dequeue.visibility_ms, extend.visibility_ms], [expected; 2], "{option}: 0 is the queue's own");
    }
}

#[tokio::test]
async fn what_a_message_is_given_goes_to_the_node() {
    let node = Node::start().await;
    let push = "queue push orders hello --priority 7 --key k --tenant t --delay-ms 5 --ttl-ms 60 --dedup-id d";
    assert_eq!(node.trine(push).await.code, DONE);
    let Some(Request::Enqueue(enqueue)) = node.fake.last_asked() else { panic!("no enqueue") };
    let options = enqueue.options.expect("it has options");
    assert_eq!((options.priority, options.key.as_str(), options.tenant.as_str()), (7, "k", "t"));
    assert_eq!((options.delay_ms, options.ttl_ms, options.dedup_id.as_str()), (5, 60, "d"));
    node.trine("queue push orders hello --priority 32").await.rejects_arguments("32");
    let pulled = node.trine("queue pull orders --wait-ms 100 --consumer me").await;
    let (receipt, _) = pulled.text().split_once('\t').unwrap();
    // Only a pull that finds no message waits.
    node.trine("queue pull orders --wait-ms 100 --consumer me").await.fails(NOTHING, &["orders"]);
    let Some(Request::Dequeue(dequeue)) = node.fake.last_asked() else { panic!("no dequeue") };
    assert_eq!((dequeue.wait_ms, dequeue.consumer.as_str()), (100, "me"));
    assert!(
        node.trine(&format!("queue extend orders {receipt} --visibility-ms 70")).await.text().starts_with("extended")
    );
    assert!(
        node.trine(&format!("queue nack orders {receipt} --delay-ms 9 --reason why")).await.text().contains("delayed")
    );
    let Some(Request::Nack(nack)) = node.fake.last_asked() else { panic!("no nack") };
    assert_eq!((nack.delay_ms, nack.reason.as_str(), nack.reject), (Some(9), "why", false));
    assert!(node.trine(&format!("queue nack orders {receipt} --reject")).await.text().contains("dead"));
}

#[tokio::test]
async fn a_queue_is_declared_paused_drained_and_emptied() {
    let node = Node::start().await;
    let declare = "queue declare orders --max-deliveries 5 --back-off 100:9000:20 --bytes-max 1000 --drop-oldest \
                   --bury-expired --fair --weight eu=3";
    assert_eq!(node.trine(declare).await.text(), "declared\n");
    let Some(Request::Declare(declared)) = node.fake.last_asked() else { panic!("no declare") };
    let policy = declared.policy;
    assert_eq!((policy.max_deliveries, policy.bytes_max, policy.fair, policy.weights[0].weight), (5, 1000, true, 3));
    assert_eq!(policy.back_off, BackOff::Exponential { first_ms: 100, max_ms: 9_000, jitter_percent: 20 });
    for (wrong, why) in
        [("--back-off 1:2:3:4", "three"), ("--back-off x", "x"), ("--fair --weight eu", "TENANT=WEIGHT")]
    {
        node.trine(&format!("queue declare orders {wrong}")).await.rejects_arguments(why);
    }
    assert_eq!(node.trine("queue pause orders").await.text(), "paused\n");
    assert_eq!(node.trine("queue pause orders --off").await.text(), "open\n");
    assert_eq!(node.trine("queue drain orders").await.text(), "draining\n");
    node.trine("queue purge orders").await.rejects_arguments("--accept-loss");
    assert!(node.trine("queue purge orders --state dead --accept-loss").await.text().starts_with("purged "));
    let redriven = node.trine("queue redrive orders --reason rejected --per-second 10 --count 2 --json").await.json();
    assert_eq!((&redriven["messages"], &redriven["more"]), (&json!(2), &json!(true)));
    let Some(Request::Redrive(redrive)) = node.fake.last_asked() else { panic!("no redrive") };
    assert_eq!((redrive.filter.unwrap().reason, redrive.per_second), (Some(DeadReason::Rejected), 10));
    assert_eq!(node.trine("queue undeclare orders").await.text(), "undeclared\n");
}

#[tokio::test]
async fn a_second_declaration_prints_the_settings_that_it_changes() {
    let node = Node::start().await;
    let declare = "queue declare orders --max-deliveries 3 --back-off 100:9000:20 --fair --weight eu=3";
    for _ in 0..2 {
        let ended = node.trine(declare).await;
        assert_eq!((ended.text(), ended.errors.as_str()), ("declared\n", ""));
    }
    let ended = node.trine("queue declare orders --back-off 50 --drop-oldest --json").await;
    assert_eq!(ended.json(), json!({ "status": "declared", "queue": "orders", "made": false }));
    let changes = "max-deliveries 3 -> 0\nback-off 100:9000:20 -> 50\ndrop-oldest false -> true\nfair true -> false\n\
                   weight eu=3 -> none\n";
    assert_eq!(ended.errors, changes);
}

#[tokio::test]
async fn set_changes_the_named_settings_and_no_other() {
    let node = Node::start().await;
    node.trine("queue set orders --max-deliveries 3").await.fails(NOTHING, &["orders"]);
    let declare =
        "queue declare orders --max-deliveries 3 --back-off 50 --drop-oldest --fair --weight eu=3 --weight us=2";
    assert_eq!(node.trine(declare).await.code, DONE);
    let ended = node.trine("queue set orders --max-deliveries 5 --drop-oldest=false --weight eu=4").await;
    let changes = "max-deliveries 3 -> 5\ndrop-oldest true -> false\nweight eu=3 us=2 -> eu=4 us=2\n";
    assert_eq!((ended.text(), ended.errors.as_str()), ("set\n", changes));
    let shown = node.trine("queue show orders --json").await.json();
    let settings = &shown["policy_settings"];
    assert_eq!(settings["back_off"], json!({ "kind": "fixed", "ms": 50 }));
    assert_eq!((&settings["max_deliveries"], &settings["fair"]), (&json!(5), &json!(true)));

    let unnamed = node.trine("queue set orders").await;
    for option in ["--max-deliveries", "--back-off", "--drop-oldest", "--weight", "--partitions"] {
        unnamed.rejects_arguments(option);
    }
    node.trine("queue declare orders --weight eu=3").await.rejects_arguments("--fair");
}

#[tokio::test]
async fn queues_are_listed_shown_looked_into_and_explained() {
    let node = Node::start().await;
    node.trine("queue show orders").await.fails(NOTHING, &["orders"]);
    node.trine("queue peek orders --state dead").await.fails(NOTHING, &["dead"]);
    assert_eq!(node.trine("queue push orders hello").await.code, DONE);
    assert!(node.trine("queue ls").await.text().starts_with("orders\t1 ready"));
    assert_eq!(node.trine("queue show orders --json").await.json()["group"], 2);
    assert!(node.trine("queue peek orders").await.text().ends_with("\thello\n"));
    assert_eq!(node.trine("queue peek orders --json").await.json()["message"], "hello");
    let explained = node.trine("queue explain orders --json").await.json();
    assert_eq!(explained["summary"], "the queue is paused");
    assert!(node.trine("queue explain orders --message 7").await.text().starts_with("the queue is paused\n"));
    let is_about_it = |asked: &Request| matches!(asked, Request::ExplainQueue(it) if it.about == About::Message(7));
    node.fake.change(|world| assert!(world.asked.iter().any(is_about_it)));
}

#[tokio::test]
async fn what_others_wrote_does_nothing_in_a_table_and_is_exact_for_programs() {
    let node = Node::start().await;
    let name = "or\u{1b}[2Jd\u{202e}ers";
    assert_eq!(node.trine(&format!("queue push {name} hel\u{1b}lo")).await.code, DONE);
    assert!(node.trine("queue ls").await.text().starts_with("or\\u{1b}[2Jd\\u{202e}ers\t1 ready"));
    let listed = node.trine("queue ls --json").await;
    let first: Value = serde_json::from_str(listed.text().lines().next().expect("a line")).unwrap();
    assert_eq!(first["queue"], name);
    assert!(node.trine(&format!("queue peek {name}")).await.text().ends_with("\thel\u{1b}lo\n"));
    assert!(node.trine(&format!("queue pull {name} --ack")).await.text().ends_with("hel\u{1b}lo\n"));
}

#[tokio::test]
async fn json_has_a_field_for_each_value() {
    let node = Node::start().await;
    node.trine("queue push orders hello").await;
    assert_eq!(node.trine("queue show orders --json").await.json()["policy_settings"], Value::Null);
    node.trine("queue declare orders --max-deliveries 3 --back-off 100:9000 --drop-oldest --fair --weight eu=3").await;
    let shown = node.trine("queue show orders --json").await.json();
    let settings = json!({
        "max_deliveries": 3,
        "back_off": { "kind": "exponential", "first_ms": 100, "max_ms": 9_000, "jitter_percent": 0 },
        "visibility_ms": 0, "messages_max": 0, "bytes_max": 0, "age_ms_max": 0,
        "drop_oldest": true, "bury_expired": false, "dedup_window_ms": 0, "ageing_ms": 0, "key_in_flight_max": 0,
        "fair": true, "weights": { "eu": 3 }, "partitions": 0,
    });
    assert_eq!(shown["policy_settings"], settings);
    let piped = node.trine("queue show orders").await;
    let line = "max_deliveries: 3, back_off: exponential, first_ms: 100, max_ms: 9000, jitter_percent: 0, \
                visibility_ms: 30000, messages_max: 0, bytes_max: 0, age_ms_max: 0, drop_oldest: true, \
                bury_expired: false, dedup_window_ms: 300000, ageing_ms: 0, key_in_flight_max: 0, fair: true, \
                weights: eu=3, partitions: 0";
    assert_eq!(Vec::from_iter(piped.text().lines().skip(1)), ["group 2", line]);

    let peeked = node.trine("queue peek orders --json").await.json();
    let event =
        json!({ "token": 5, "consumer": "worker", "end": "given-back", "reason": "disk full", "ended_ms": 1_000 });
    assert_eq!(peeked["events"], json!([event]));

    let explained = node.trine("queue explain orders --json").await.json();
    let details = json!([{ "cause": "Paused" }, { "cause": "HeldByKeys", "messages": 2, "keys": 1 }]);
    assert_eq!(explained["details"], details);
}

#[tokio::test]
async fn options_of_a_profile_that_contradict_each_other_are_rejected() {
    let node = Node::start().await;
    node.trine("queue set q --dead-to failed --no-dead-to").await.rejects_arguments("--no-dead-to");
    node.trine("queue set q --attribute team").await.rejects_arguments("NAME=VALUE");
    node.trine("queue move q --cancel 7 --to failed").await.rejects_arguments("--to");
}

#[tokio::test]
async fn an_empty_criterion_does_not_select_all_messages() {
    let node = Node::start().await;
    for (command, option) in [("redrive", "--tenant"), ("redrive", "--key"), ("bury", "--cause"), ("move", "--source")]
    {
        node.trine(&format!("queue {command} orders {option}=")).await.rejects_arguments(option);
    }
}
