//! Counters, rankings, groups of dead letters, consumers and tracebacks.

use serde_json::{Value, json};

use super::{Api, each, with};

/// The items of all pages.
fn pages(api: &Api, route: &str, request: &Value, list: &str) -> Value {
    let (mut items, mut page) = (Vec::new(), api.ok(route, request.clone()));
    loop {
        items.extend(page[list].as_array().unwrap().clone());
        let Some(next) = page.get("next") else { return items.into() };
        page = api.ok(route, with(request, json!({ "after": next })));
    }
}

#[test]
fn queues_are_ranked_and_summed_over_all_groups() {
    let api = Api::start(1);
    for (queue, messages) in [("mail:eu", 3), ("mail:us", 1), ("mail-1.2", 3), ("index", 2), ("mail:done", 1)] {
        (0..messages).for_each(|_| drop(api.send(queue, "m", json!({}))));
    }
    api.ok("queue/ack", json!({ "queue": "mail:done", "receipt": api.receive("mail:done")[0]["receipt"] }));
    let shown = api.show("mail:done");
    assert_eq!(json!([shown["sent"], shown["delivered"], shown["acknowledged"], shown["ready"]]), json!([1, 1, 1, 0]));
    assert_eq!(each(&api.ok("queue/list", json!({}))["items"], "/sent"), json!([2, 3, 3, 1]));

    let request = json!({ "contains": "mail", "sort": "ready", "descending": true, "count_max": 1 });
    let ranked = each(&pages(&api, "queue/rank", &request, "items"), "/queue");
    assert_eq!(ranked, json!(["mail-1.2", "mail:eu", "mail:us", "mail:done"]));
    let page = api.ok("queue/rank", request);
    assert_eq!(json!([page["total"], page["sums"]["ready"], page["sums"]["sent"]]), json!([4, 7, 8]));
    let by_age = pages(&api, "queue/rank", &json!({ "sort": "oldest_ready_ms", "count_max": 2 }), "items");
    assert_eq!((by_age.as_array().unwrap().len(), &by_age[0]["queue"]), (5, &json!("mail:done")));
    assert_eq!(api.ask("queue/rank", &json!({ "after": "mail" })).status, 422);
}

#[test]
fn a_client_ranks_and_sums_only_the_queues_that_it_may_look_at() {
    let may = r#"["queue:send,manage *", "queue:look mail*", "queue:look mail:eu", "queue:look clicks"]"#;
    let api = Api::with_access(1, Some(&format!("[identity.anyone]\nmay = {may}\n")));
    api.ok("queue/declare", json!({ "queue": "clicks", "policy": { "partitions": 2 } }));
    for queue in ["mail:eu", "mail:us", "secret", "clicks", "clicks#secret"] {
        api.send(queue, "m", json!({}));
    }
    let ranked = each(&pages(&api, "queue/rank", &json!({ "count_max": 2 }), "items"), "/queue");
    assert_eq!(ranked, json!(["clicks", "clicks#0", "clicks#1", "mail:eu", "mail:us"]));
    let page = api.ok("queue/rank", json!({}));
    assert_eq!(json!([page["total"], page["sums"]["ready"]]), json!([5, 3]));
    for route in ["queue/dead-reasons", "queue/consumers"] {
        assert_eq!(api.ask(route, &json!({ "queue": "secret" })).status, 403);
    }
}

#[test]
fn a_group_of_dead_letters_is_counted_read_and_redriven_in_all_partitions() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "partitions": 3 } }));
    for (partition, note) in [(0, "bounced"), (0, ""), (2, "bounced"), (2, "bounced"), (1, "full"), (1, "full")] {
        let queue = format!("q#{partition}");
        api.send(&queue, note, json!({}));
        let nack = json!({ "queue": queue, "receipt": api.receive(&queue)[0]["receipt"], "reject": true });
        api.ok("queue/nack", if note.is_empty() { nack } else { with(&nack, json!({ "reason": note })) });
    }
    let queue = json!({ "queue": "q" });
    let groups = api.ok("queue/dead-reasons", queue.clone())["groups"].take();
    assert_eq!(json!([each(&groups, "/note"), each(&groups, "/count")]), json!([["bounced", "full", null], [3, 2, 1]]));
    let job = json!({ "job": { "id": groups[0]["ids"][0] }, "partition": groups[0]["partition"] });
    assert_eq!(api.ok("queue/state", with(&queue, job))["message"]["dead"]["note"], "bounced");

    let group = |note: &str| with(&queue, json!({ "reason": "rejected", "note": note, "count_max": 1 }));
    let bodies = |note: &str| each(&pages(&api, "queue/peek", &group(note), "messages"), "/body/text");
    assert_eq!(
        json!([bodies("bounced"), bodies(""), bodies("b")]),
        json!([["bounced", "bounced", "bounced"], [""], []])
    );
    api.refused("queue/peek", with(&group("full"), json!({ "state": "ready" })), "InvalidArgument");
    assert_eq!(api.ok("queue/redrive", with(&group("bounced"), json!({ "count_max": 9 })))["messages"], 3);
    let shown = api.show("q");
    assert_eq!(json!([shown["ready"], shown["dead"], shown["failed"], shown["died"]]), json!([3, 3, 6, 6]));
}

#[test]
fn consumers_are_listed_with_what_they_hold_and_wait_for() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "partitions": 2 } }));
    for queue in ["q#0", "q#1"] {
        api.send(queue, "m", json!({}));
        api.ok("queue/receive", json!({ "queue": queue, "consumer": "ada" }));
    }
    let _waits = api.begin("queue/receive", "", &json!({ "queue": "q", "consumer": "bob", "wait_ms": 30_000 }));
    let line =
        |consumer, in_flight, waiting| json!({ "consumer": consumer, "in_flight": in_flight, "waiting": waiting });
    api.until("queue/consumers", json!({ "queue": "q" }), "items", json!([line("ada", 2, 0), line("bob", 0, 1)]));
}

#[test]
fn a_dead_job_shows_the_traceback_of_its_last_delivery_only() {
    let api = Api::start(1);
    let id = api.send("mail", "m", json!({}))["id"].take();
    let job = json!({ "queue": "mail", "job": { "id": id } });
    let reject = || {
        let delivery = api.receive("mail")[0].take();
        api.ok("queue/nack", json!({ "queue": "mail", "receipt": delivery["receipt"], "reject": true }));
        delivery["token"].clone()
    };
    let text = format!("{id} {}\nError: no address\n  at send", reject());
    api.ok("cache/put", json!({ "key": format!("{{mail}}:job:{id}:traceback"), "value": { "text": text } }));
    assert_eq!(api.ok("queue/state", job.clone())["traceback"], "Error: no address\n  at send");
    api.ok("queue/run", job.clone());
    reject();
    assert_eq!(api.ok("queue/state", job).get("traceback"), None);
}
