//! Searches, causes, exact removals, finished jobs and the timeline, on real nodes.

use serde_json::{Value, json};
use trine_testkit::wait;

use super::{Api, SOON, each, with};

/// Sends a message and fails it.
fn fail(api: &Api, queue: &str, body: &str, how: Value) -> Value {
    api.send(queue, body, json!({}));
    let message = api.receive(queue)[0].take();
    api.ok("queue/nack", with(&json!({ "queue": queue, "receipt": message["receipt"] }), how));
    message["id"].clone()
}

fn bury(api: &Api, queue: &str, body: &str, reason: &str) -> Value {
    fail(api, queue, body, json!({ "reason": reason, "reject": true }))
}

/// The bodies of all pages.
fn bodies(api: &Api, request: &Value) -> Value {
    let (mut messages, mut page) = (Vec::new(), api.ok("queue/search", request.clone()));
    loop {
        messages.extend(page["messages"].as_array().unwrap().clone());
        let Some(next) = page.get("next") else { return each(&messages.into(), "/body/text") };
        page = api.ok("queue/search", with(request, json!({ "after": next })));
    }
}

fn troubles(api: &Api) -> Value {
    api.ok("cluster/show", json!({ "queues": true }))["troubles"].take()
}

#[test]
fn a_job_is_found_by_each_of_its_marks() {
    let api = Api::start(1);
    let job = r#"{"task":"mail","args":["Ada@example.org"]}"#;
    let marks = json!({ "key": "k1", "tenant": "t1", "unique": { "key": "u1" }, "headers": { "trace": "h1" } });
    bury(&api, "q", "first", "no such Address");
    let id = api.send("q", job, marks)["id"].clone();
    api.send("q", "last", json!({ "delay_ms": 600_000 }));
    let find = |criteria| bodies(&api, &with(&json!({ "queue": "q", "count_max": 1 }), criteria));
    assert_eq!(find(json!({})), json!(["last", job, "first"]));
    let exact = json!({ "ids": [id], "unique": "u1", "task": "mail", "key": "k1", "tenant": "t1", "state": "ready" });
    for (name, value) in exact.as_object().unwrap() {
        assert_eq!(find(json!({ name: value })), json!([job]), "{name}");
    }
    for text in ["ada@", "u1", "k1", "T1", "h1"] {
        assert_eq!(find(json!({ "text": text })), json!([job]), "{text}");
    }
    assert_eq!(find(json!({ "text": "such address" })), json!(["first"]));
    assert_eq!(find(json!({ "state": "scheduled" })), json!(["last"]));
    assert_eq!(find(json!({ "task": "mail", "tenant": "t2" })), json!([]));
    assert_eq!(api.ask("queue/search", &json!({ "queue": "q", "after": "7" })).status, 422);
}

#[test]
fn a_cause_is_counted_listed_retried_and_removed_in_all_partitions_and_spares_newcomers() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "partitions": 3 } }));
    let declined = |order: u32| format!("Declined: order {order} [at shop.py:11 in charge]");
    for order in 0..7 {
        bury(&api, &format!("q#{}", order * order % 3), &order.to_string(), &declined(order));
    }
    bury(&api, "q#2", "late", "no answer");
    let (dead, cause) = (json!({ "queue": "q", "state": "dead" }), "Declined: * [at shop.py:11 in charge]");
    let causes = api.ok("queue/causes", dead.clone())["groups"].take();
    assert_eq!(json!([each(&causes, "/cause"), each(&causes, "/count")]), json!([[cause, "no answer"], [7, 1]]));
    assert!(causes[0]["first_ms"].as_u64() <= causes[0]["example"]["at_ms"].as_u64());
    let group = with(&dead, json!({ "cause": cause }));
    let mut listed = bodies(&api, &with(&group, json!({ "count_max": 2 })));
    listed.as_array_mut().unwrap().sort_by_key(Value::to_string);
    assert_eq!(listed, json!(["0", "1", "2", "3", "4", "5", "6"]));

    let reasons = api.ok("queue/dead-reasons", json!({ "queue": "q" }))["groups"].take();
    assert_eq!(json!([each(&reasons, "/note"), each(&reasons, "/count")]), json!([[cause, "no answer"], [7, 1]]));
    assert_eq!(api.ok("queue/redrive", json!({ "queue": "q", "note": cause, "count_max": 1 }))["messages"], 1);

    let counted = api.ok("queue/count", group.clone());
    assert_eq!(counted["messages"], 6);
    // The redriven job is older than all that were counted, and dies again.
    let again = api.receive("q#0")[0]["receipt"].take();
    api.ok("queue/nack", json!({ "queue": "q#0", "receipt": again, "reason": declined(0), "reject": true }));
    bury(&api, "q#2", "new", &declined(8));
    let removed = api.ok("queue/remove", with(&group, json!({ "as_of": counted["as_of"] })));
    assert_eq!(removed, json!({ "messages": 6, "spared": 0 }));
    assert_eq!(api.ok("queue/retry", group)["messages"], 2);
    assert_eq!(bodies(&api, &dead), json!(["late"]));
    api.refused("queue/remove", json!({ "queue": "q", "ids": [causes[1]["id"]] }), "QueuePartitioned");
    api.refused("queue/retry", json!({ "queue": "q" }), "InvalidArgument");
}

#[test]
fn the_moment_of_a_search_is_that_of_its_first_page() {
    let api = Api::start(1);
    ["a", "b"].into_iter().for_each(|body| drop(api.send("q", body, json!({}))));
    let next = api.ok("queue/search", json!({ "queue": "q", "count_max": 1 }))["next"].take();
    api.send("q", "never listed", json!({}));
    let as_of = api.ok("queue/search", json!({ "queue": "q", "after": next }))["as_of"].take();
    assert_eq!(api.ok("queue/remove", json!({ "queue": "q", "as_of": as_of }))["messages"], 2);
}

#[test]
fn a_failing_queue_is_told_everywhere_until_its_jobs_succeed() {
    let api = Api::start(1);
    for number in 0..6 {
        fail(&api, "hooks", "m", json!({ "reason": format!("503 for hook {number}"), "delay_ms": 600_000 }));
    }
    api.send("hooks", "later", json!({ "delay_ms": 600_000 }));
    let shown = api.show("hooks");
    assert_eq!(json!([shown["delayed"], shown["retrying"], shown["failing"]["failed"]]), json!([7, 6, 6]));
    let explained = api.ok("queue/explain", json!({ "queue": "hooks" }))["causes"].take();
    assert_eq!(each(&explained, "/name"), json!(["Failing", "Retrying", "NothingReady"]));
    assert_eq!(each(&troubles(&api), "/kind"), json!(["failing"]));
    let findings = api.ok("cluster/show", json!({ "queues": true }))["findings"].take();
    assert!(each(&findings, "/check").as_array().unwrap().contains(&json!("failures")), "{findings}");
    assert!(!findings.to_string().contains("for hook"), "a finding may go into a support bundle: {findings}");
    assert_eq!(api.ok("queue/rank", json!({ "sort": "retrying" }))["sums"]["retrying"], 6);

    assert_eq!(api.ok("queue/retry", json!({ "queue": "hooks", "state": "retrying" }))["messages"], 6);
    for message in api.receive("hooks").as_array().unwrap() {
        api.ok("queue/ack", json!({ "queue": "hooks", "receipt": message["receipt"] }));
    }
    assert_eq!(troubles(&api), json!([]));
    let finished = api.ok("queue/finished", json!({ "queue": "hooks" }));
    assert_eq!(each(&finished["jobs"], "/attempts"), json!([2, 2, 2, 2, 2, 2]));
    assert_eq!(json!([finished["tasks"][0]["done"], finished["tasks"][0]["failed"]]), json!([6, 6]));
    let sent = each(&api.ok("queue/traffic", json!({ "queue": "hooks" }))["samples"], "/sent");
    assert_eq!(sent.as_array().unwrap().iter().filter_map(Value::as_u64).sum::<u64>(), 7);
}

#[test]
fn a_dead_letter_queue_counts_as_dead_and_sends_one_cause_back() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "failed" }));
    api.ok("queue/amend", json!({ "queue": "pay", "settings": { "dead_to": "failed" } }));
    for (number, what) in ["order", "bank", "order", "bank", "order"].into_iter().enumerate() {
        bury(&api, "pay", &format!("{what} {number}"), &format!("{what} {number} has failed"));
    }
    api.until("cluster/show", json!({ "queues": true }), "dead_letters", json!(5));
    assert_eq!(api.ok("queue/sources", json!({ "queue": "failed" }))["queues"], json!(["pay"]));
    let causes = api.ok("queue/causes", json!({ "queue": "failed" }))["groups"].take();
    assert_eq!(each(&causes, "/cause"), json!(["order * has failed", "bank * has failed"]));

    api.ok("queue/start-move", json!({ "queue": "failed", "cause": "bank * has failed" }));
    let state = || api.show("failed")["profile"]["moves"][0]["state"].take();
    assert_eq!(wait::until_blocking("the move", SOON, || Some(state()).filter(|it| it != "running")), "completed");
    assert_eq!(bodies(&api, &json!({ "queue": "pay", "state": "ready" })), json!(["bank 3", "bank 1"]));
    assert_eq!(api.ok("queue/remove", json!({ "queue": "failed", "cause": "order * has failed" }))["messages"], 3);
}

#[test]
fn who_may_only_look_learns_nothing_of_bodies() {
    let api = Api::with_access(1, Some("[identity.anyone]\nmay = [\"queue:send,look *\"]\n"));
    api.send("q", "secret", json!({}));
    assert_eq!(api.ok("queue/count", json!({ "queue": "q" }))["messages"], 1);
    api.ok("queue/causes", json!({ "queue": "q" }));
    api.ok("queue/traffic", json!({ "queue": "q" }));
    for (route, more) in [
        ("queue/search", json!({})),
        ("queue/count", json!({ "text": "secret" })),
        ("queue/causes", json!({ "task": "secret" })),
        ("queue/finished", json!({})),
        ("queue/remove", json!({})),
    ] {
        assert_eq!(api.ask(route, &with(&json!({ "queue": "q" }), more)).status, 403, "{route}");
    }
    assert_eq!(api.ask("cluster/timeline", &json!({})).status, 403);
}

#[test]
fn a_forced_release_spares_a_holder_that_came_after_the_query() {
    let api = Api::start(1);
    let acquire =
        |client| api.ok("lock/acquire", json!({ "lock": "l", "client": client, "lease_ms": 60_000 }))["token"].take();
    let seen = acquire("ada");
    api.ok("lock/release", json!({ "lock": "l", "client": "ada", "token": seen }));
    let later = acquire("bob");
    let force = |token: &Value| api.ok("lock/force-release", json!({ "lock": "l", "through_token": token }));
    assert_eq!(json!([force(&seen)["spared"], force(&later)["clients"]]), json!([1, ["bob"]]));
}

#[test]
fn the_timeline_has_the_past_of_all_nodes() {
    let api = Api::start(3);
    (0..30).for_each(|_| drop(api.send("q", "m", json!({}))));
    let timeline = wait::until_blocking("a sample of the messages", SOON, || {
        let timeline = api.ok("cluster/timeline", json!({}));
        api.send("q", "m", json!({}));
        let has_all = |sample: &Value| ["sent", "queue", "median_us"].iter().all(|it| sample[it].as_u64() > Some(0));
        timeline["samples"].as_array().unwrap().iter().any(has_all).then_some(timeline)
    });
    let events = timeline["events"].as_array().unwrap().iter();
    let started = Vec::from_iter(events.filter(|event| event["kind"] == "start").map(|event| &event["node"]));
    assert!(
        started.len() == 3 && ["node1", "node2", "node3"].iter().all(|it| started.contains(&&json!(it))),
        "{timeline}"
    );
    assert_eq!(api.ok("cluster/timeline", json!({ "since_ms": 1_u64 << 60 }))["samples"], json!([]));
}

#[tokio::test]
async fn the_largest_cause_is_listed_behind_more_than_a_thousand_newer_ones() {
    let api = Api::start(1);
    for _ in 0..2 {
        bury(&api, "q", "old", "the bank is down");
    }
    let client = api.sandbox.patient_client(&[1]).await;
    for _ in 0..11 {
        api.ok(
            "queue/send-batch",
            json!({ "queue": "q", "messages": vec![json!({ "body": { "text": "new" } }); 100] }),
        );
        let deliveries = client.dequeue("q", 600_000, 100).await.unwrap().deliveries;
        let rejections = deliveries.iter().map(|delivery| {
            // A cause has `*` for a number, so the names consist of letters.
            let name: String = delivery.id.to_string().bytes().map(|digit| char::from(digit - b'0' + b'k')).collect();
            client.reject("q", delivery, format!("no such user {name}"))
        });
        futures_util::future::try_join_all(rejections).await.unwrap();
    }
    // Unlike the route, the command has no limit of time.
    let ended = api.sandbox.run(["queue", "causes", "q", "--endpoints", &api.sandbox.endpoints(&[1])]);
    assert_eq!(ended.printed.lines().next(), Some("2\tthe bank is down"));
}
