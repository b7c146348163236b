//! The history of jobs, and the list of workers.

use serde_json::{Value, json};
use trine_testkit::wait;

use super::{Api, SOON, each, with};

fn task(argument: &str) -> String {
    json!({ "task": "ship", "args": [argument] }).to_string()
}

/// The only ready message of a queue, as the routes for a delivery name it.
fn take(api: &Api, queue: &str) -> Value {
    let received = api.ok("queue/receive", json!({ "queue": queue, "consumer": "web1", "wait_ms": 10_000 }));
    json!({ "queue": queue, "receipt": received["messages"][0]["receipt"] })
}

/// Sends and acknowledges a message, and returns its queue and id.
fn finish(api: &Api, queue: &str, body: &str) -> Value {
    let id = api.send(queue, body, json!({}))["id"].take();
    api.ok("queue/ack", take(api, queue));
    json!({ "queue": queue, "id": id })
}

/// All pages of a search.
fn search(api: &Api, mut filter: Value) -> Value {
    let mut jobs = Vec::new();
    loop {
        let page = api.ok("job/search", filter.clone());
        jobs.extend(page["jobs"].as_array().unwrap().clone());
        let Some(next) = page.get("next") else { return jobs.into() };
        filter["after"] = next.clone();
    }
}

/// A job as the routes of queues name it.
fn named(job: &Value) -> Value {
    json!({ "queue": job["queue"], "job": { "id": job["id"] } })
}

fn show(api: &Api, job: &Value) -> Value {
    api.ok("job/show", json!({ "queue": job["queue"], "id": job["id"] }))["job"].take()
}

#[test]
fn a_finished_job_is_found_by_each_criterion_with_its_attempts() {
    let api = Api::start(3);
    let id = api.send("orders", &task("<b>Müller</b>"), json!({ "unique": { "key": "order:17" } }))["id"].take();
    let failure = json!({ "reason": "no carrier", "traceback": "line 3", "delay_ms": 0 });
    api.ok("queue/nack", with(&take(&api, "orders"), failure));
    api.ok("queue/ack", take(&api, "orders"));
    finish(&api, "orders", "a plain message of Müller");

    let criteria =
        json!({ "text": "MÜLLER", "unique": "order:17", "task": "ship", "state": "done", "ids": [id], "since_ms": 1 });
    let others =
        json!({ "text": "Meier", "unique": "order:1", "task": "shi", "state": "dead", "ids": [1], "until_ms": 1 });
    for (filters, expected) in [(criteria, json!([id])), (others, json!([]))] {
        for (name, value) in filters.as_object().unwrap() {
            assert_eq!(each(&search(&api, json!({ name: value })), "/id"), expected, "{name}");
        }
    }
    let job = show(&api, &search(&api, json!({ "text": "carrier" }))[0]);
    assert_eq!(job["arguments"], "\"<b>Müller</b>\"");
    assert_eq!(each(&job["attempts"], "/outcome"), json!(["failed", "done"]));
    assert_eq!(each(&job["attempts"], "/traceback"), json!(["line 3", null]));
    assert_eq!(each(&job["attempts"], "/worker"), json!(["web1", "web1"]));
    assert_eq!(api.ok("queue/count", json!({ "queue": "orders" }))["messages"], 0);
    let samples = api.ok("job/tasks", json!({ "queue": "orders" }))["tasks"][0]["samples"].take();
    let sum = |name| samples.as_array().unwrap().iter().map(|sample| sample[name].as_u64().unwrap()).sum::<u64>();
    assert_eq!(["done", "failed"].map(sum), [1, 1]);
    api.refused("job/search", json!({ "after": "nonsense" }), "InvalidArgument");
}

#[test]
fn pages_have_each_job_once_whether_or_not_it_has_a_history() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "split", "policy": { "partitions": 3 } }));
    api.ok("job/set-retention", json!({ "queue": "private", "values": false }));
    finish(&api, "done", &task("x1"));
    for queue in ["split", "private", "usual"] {
        api.send(queue, &task("x2"), json!({}));
        api.send(queue, &task("x3"), json!({ "delay_ms": 600_000 }));
        api.send(queue, "x4", json!({}));
    }
    take(&api, "usual");
    for (filter, count) in [
        (json!({}), 10),
        (json!({ "text": "x" }), 10),
        (json!({ "queue": "split" }), 3),
        (json!({ "state": "delayed" }), 3),
        (json!({ "state": "waiting", "text": "x" }), 5),
        (json!({ "state": "running" }), 1),
    ] {
        for count_max in [1, 4, 100] {
            let jobs = search(&api, with(&filter, json!({ "count_max": count_max })));
            let places =
                Vec::from_iter(jobs.as_array().unwrap().iter().map(|job| format!("{}{}", job["queue"], job["id"])));
            assert_eq!(
                (places.len(), std::collections::BTreeSet::from_iter(&places).len()),
                (count, count),
                "{filter}"
            );
        }
    }
}

#[test]
fn retention_and_erasure_follow_a_job_to_its_dead_letter_queue() {
    let api = Api::start(3);
    for queue in ["pay", "failed"] {
        api.ok("queue/declare", json!({ "queue": queue }));
    }
    api.ok("queue/amend", json!({ "queue": "pay", "settings": { "dead_to": "failed" } }));
    api.ok("job/set-retention", json!({ "queue": "pay", "values": false }));
    let first = json!({ "queue": "pay", "id": api.send("pay", &task("card 4242"), json!({}))["id"] });
    api.ok("queue/nack", with(&take(&api, "pay"), json!({ "reason": "declined", "reject": true })));
    let copy = wait::until_blocking("the move", SOON, || show(&api, &first).get("moved_to").cloned());
    api.refused("job/erase", first.clone(), "InvalidArgument");
    api.ok("queue/ack", take(&api, "failed"));
    assert_eq!((&show(&api, &first)["state"], &show(&api, &copy)["earlier"]), (&json!("dead"), &json!([first])));
    assert_eq!(search(&api, json!({ "text": "card 4242" })), json!([]));
    assert_eq!(api.ok("job/erase", first.clone())["jobs"], json!([first, copy]));
    (0..3).for_each(|_| assert_eq!(search(&api, json!({})), json!([])));

    api.ok("job/set-retention", json!({ "queue": "events", "messages": true }));
    let old = finish(&api, "events", "old");
    assert_eq!(show(&api, &old)["arguments"], "old");
    api.ok("job/erase-all", json!({ "queue": "events" }));
    finish(&api, "events", "new");
    assert_eq!(each(&search(&api, json!({})), "/arguments"), json!(["new"]));
    api.ok("job/set-retention", json!({ "keep_ms": 1 }));
    api.until("job/search", json!({}), "jobs", json!([]));
    api.ok("job/set-retention", json!({ "reset": true }));
    assert_eq!(search(&api, json!({})), json!([]));
}

#[test]
fn a_client_sees_only_what_it_could_see_in_the_queues() {
    let may = r#"["queue:send *", "queue:take,look own", "queue:look watched", "queue:take unseen"]"#;
    let api = Api::with_access(1, Some(&format!("[identity.anyone]\nmay = {may}\n")));
    let [own, watched, foreign] = ["own", "watched", "foreign"]
        .map(|queue| json!({ "queue": queue, "id": api.send(queue, &task("secret"), json!({}))["id"] }));
    api.send("watched", "plain secret", json!({}));
    api.send("foreign", "plain secret", json!({}));
    api.ok("queue/nack", with(&take(&api, "own"), json!({ "traceback": "line 3" })));
    let all = search(&api, json!({})).to_string();
    assert_eq!(["secret", "watched", "foreign"].map(|word| all.matches(word).count()), [1, 2, 0]);
    assert_eq!(each(&search(&api, json!({ "text": "secret" })), "/queue"), json!(["own"]));
    assert!(!show(&api, &watched).to_string().contains("secret") && !show(&api, &own).to_string().contains("line 3"));
    for (route, body) in [
        ("job/show", foreign),
        ("job/search", json!({ "queue": "watched", "text": "secret" })),
        ("job/erase", own),
        ("job/set-retention", json!({ "values": true })),
    ] {
        assert_eq!(api.ask(route, &body).status, 403, "{route}");
    }
    let running = json!([{ "queue": "unseen", "id": 1 }]);
    let worker =
        json!({ "instance": "1", "name": "w", "version": "", "queues": ["own", "unseen"], "running": running });
    api.ok("job/announce-worker", worker);
    let listed = api.ok("job/workers", json!({}))["workers"][0].take();
    assert_eq!((&listed["queues"], &listed["running"]), (&json!(["own"]), &json!([])));
}

#[test]
fn a_waiting_job_is_found_after_its_history_is_deleted() {
    let api = Api::start(1);
    for (route, more) in [("job/erase-all", json!({})), ("job/set-retention", json!({ "keep_ms": 0 }))] {
        let text = format!(r#"{route} "C:\new""#);
        api.send("q", &task(&text), json!({}));
        let found = || search(&api, json!({ "text": text }));
        assert_eq!(each(&found(), "/arguments"), json!([json!(text).to_string()]));
        api.ok(route, with(&json!({ "queue": "q" }), more));
        assert_eq!(each(&found(), "/recorded"), json!([false]));
    }
    api.ok("topic/declare", json!({ "topic": "events" }));
    api.refused("job/set-retention", json!({ "queue": "events", "values": false }), "InvalidArgument");
}

#[test]
fn a_prefix_is_erased_with_its_results_and_has_a_retention() {
    let api = Api::start(3);
    let done = |queue: &str| {
        let id = api.send(queue, &task("card 4242"), json!({ "keep_ms": 60_000 }))["id"].take();
        api.ok("queue/ack", with(&take(&api, queue), json!({ "result": { "value": { "text": "paid" } } })));
        json!({ "queue": queue, "id": id })
    };
    // The last two share their placement key, and so the form of their results' keys.
    let [pay, tagged, other] = ["shop.pay", "shop.{a}", "blog.{a}"].map(done);
    api.refused("job/erase-all", json!({ "queue": "*" }), "InvalidArgument");
    api.refused("job/search", json!({ "queue": "shop.*" }), "InvalidArgument");
    let erased = api.ok("job/erase-all", json!({ "queue": "shop.*" }));
    assert_eq!(erased, json!({ "jobs": [], "queues": ["shop.pay", "shop.{a}"], "records": 2, "results": 2 }));
    assert_eq!(each(&search(&api, json!({})), "/queue"), json!(["blog.{a}"]));
    let has_result = |job: &Value| api.ask("queue/state", &named(job)).text().contains("paid");
    assert_eq!([&pay, &tagged, &other].map(has_result), [false, false, true]);
    assert_eq!(api.ok("job/erase", json!({ "queue": "shop.{a}", "id": other["id"] }))["results"], 0);
    assert_eq!(api.ok("job/erase-all", json!({ "queue": "shop.*" }))["records"], 0);

    api.ok("job/set-retention", json!({ "queue": "shop.*", "values": false }));
    assert_eq!(api.ok("job/retentions", json!({}))["retentions"], json!([{ "queue": "shop.*", "values": false }]));
    finish(&api, "shop.new", &task("card 4242"));
    let found = api.ok("job/search", json!({ "text": "card 4242" }));
    assert_eq!((each(&found["jobs"], "/queue"), &found["unsearched"]["jobs"]), (json!(["blog.{a}"]), &json!(1)));
}

#[test]
fn a_queue_has_the_jobs_of_its_earlier_partitions_until_it_is_deleted() {
    let api = Api::start(3);
    let unpartitioned = finish(&api, "orders", &task("first"));
    api.ok("queue/declare", json!({ "queue": "orders", "policy": { "partitions": 4 } }));
    (0..4).for_each(|number| drop(finish(&api, &format!("orders#{number}"), &task("later"))));
    assert_eq!(api.ok("job/erase", unpartitioned)["records"], 1);
    api.ok("queue/declare", json!({ "queue": "orders", "policy": { "partitions": 1 } }));
    assert_eq!(search(&api, json!({ "queue": "orders" })).as_array().unwrap().len(), 4);
    api.ok("queue/delete", json!({ "queue": "orders" }));
    assert_eq!(search(&api, json!({})), json!([]));
}

#[test]
fn a_job_is_found_by_its_end_and_its_tenant_and_has_its_log() {
    let api = Api::start(1);
    api.ok("job/set-retention", json!({ "queue": "private", "values": false }));
    let [logged, private] = ["orders", "private"].map(|queue| {
        let id = api.send(queue, &task("17"), json!({ "tenant": queue }))["id"].take();
        let delivery = take(&api, queue);
        api.ok("queue/ack", delivery.clone());
        api.ok("queue/report-log", with(&delivery, json!({ "log": "é".repeat(5_000) + "." })));
        show(&api, &json!({ "queue": queue, "id": id }))
    });
    assert_eq!(logged["attempts"][0]["log"], "é".repeat(4_095) + ".");
    assert_eq!(private["attempts"][0].get("log"), None);
    api.send("orders", &task("waits"), json!({}));
    let ended_ms = logged["ended_ms"].as_u64().unwrap();
    for (criterion, ids) in [
        (json!({ "tenant": "orders" }), json!([logged["id"]])),
        (json!({ "ended_since_ms": ended_ms - 100 }), json!([logged["id"]])),
        (json!({ "ended_until_ms": ended_ms + 100 }), json!([logged["id"]])),
        (json!({ "ended_since_ms": ended_ms + 100 }), json!([])),
        (json!({ "ended_until_ms": ended_ms - 100 }), json!([])),
    ] {
        assert_eq!(each(&search(&api, with(&criterion, json!({ "queue": "orders" }))), "/id"), ids, "{criterion}");
    }
}

#[test]
fn a_finished_job_runs_again_with_its_body_unless_the_history_lacks_that() {
    let api = Api::start(3);
    let body = r#"{ "task": "ship", "kwargs": {"price": 1.10} }"#;
    let options = json!({ "tenant": "acme", "key": "k", "priority": 3, "dedup_id": "once" });
    let job = json!({ "queue": "orders", "id": api.send("orders", body, options)["id"] });
    api.refused("job/rerun", job.clone(), "InvalidArgument");
    api.ok("queue/ack", take(&api, "orders"));
    let new = api.ok("job/rerun", job)["job"].take();
    let message = api.ok("queue/peek", json!({ "queue": "orders" }))["messages"][0].take();
    let sent = ["id", "tenant", "key", "priority"].map(|name| message[name].clone());
    assert_eq!(json!([sent, message["body"]["text"]]), json!([[new["id"], "acme", "k", 3], body]));
    api.ok("queue/ack", take(&api, "orders"));

    api.ok("job/set-retention", json!({ "queue": "private", "values": false }));
    for job in [finish(&api, "orders", &task(&"x".repeat(9_000))), finish(&api, "private", &task("17"))] {
        api.refused("job/rerun", job, "InvalidArgument");
    }
    api.refused("job/rerun", json!({ "queue": "orders", "id": 1 }), "NoSuchJob");

    let plan = api.ok("job/rerun-all", json!({ "task": "ship" }));
    assert_eq!(json!([plan["count"], plan["sent"], plan["refused"]]), json!([2, 0, 2]));
    api.refused("job/rerun-all", json!({ "task": "ship", "confirm": 4 }), "VersionMismatch");
    assert_eq!(api.ok("job/rerun-all", json!({ "task": "ship", "confirm": 2 }))["sent"], 2);
    assert_eq!(api.ok("queue/count", json!({ "queue": "orders" }))["messages"], 2);
}

#[test]
fn a_dead_job_runs_again_in_its_own_queue_and_only_once_for_a_search() {
    let api = Api::start(3);
    api.ok("queue/declare", json!({ "queue": "failed" }));
    api.ok("queue/amend", json!({ "queue": "pay", "settings": { "dead_to": "failed" } }));
    let first = json!({ "queue": "pay", "id": api.send("pay", &task("17"), json!({}))["id"] });
    api.ok("queue/nack", with(&take(&api, "pay"), json!({ "reject": true })));
    let copy = wait::until_blocking("the move", SOON, || show(&api, &first).get("moved_to").cloned());
    api.ok("queue/cancel", named(&copy));
    api.refused("job/rerun", copy, "InvalidArgument");
    assert_eq!(api.ok("job/rerun-all", json!({ "confirm": 1 }))["sent"], 1);
    assert_eq!(api.ok("queue/count", json!({ "queue": "pay" }))["messages"], 1);
}

#[test]
fn of_the_jobs_with_one_unique_key_only_the_newest_runs_again() {
    let api = Api::start(1);
    for argument in ["stale", "fresh"] {
        api.send("sync", &task(argument), json!({ "unique": { "key": "customer:17" } }));
        api.ok("queue/ack", take(&api, "sync"));
    }
    assert_eq!(api.ok("job/rerun-all", json!({ "confirm": 1 }))["refused"], 1);
    assert_eq!(each(&search(&api, json!({ "state": "waiting" })), "/arguments"), json!(["\"fresh\""]));
}
