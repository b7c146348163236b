//! Unique jobs, results, joins, limits and schedules.

use serde_json::{Value, json};

use super::{Api, each, with};

fn of(queue: &str, sent: &Value) -> Value {
    json!({ "queue": queue, "job": { "id": sent["id"] } })
}

fn under(queue: &str, delivery: &Value, more: Value) -> Value {
    with(&json!({ "queue": queue, "receipt": delivery["receipt"] }), more)
}

#[test]
fn a_job_is_followed_from_its_unique_key_to_its_result() {
    let api = Api::start(1);
    let debounced = json!({ "unique": { "key": "k", "replace": true }, "delay_ms": 3_600_000 });
    let (first, second) = (api.send("q", "old", debounced.clone()), api.send("q", "new", debounced));
    assert_eq!(second["replaced"], first["id"]);
    assert_eq!(api.ok("queue/result", of("q", &first))["replaced_by"], second["id"]);
    assert_eq!(api.ok("queue/run", json!({ "queue": "q", "job": { "unique": "k" } }))["was"], "delayed");

    api.ok("queue/snooze", under("q", &api.receive("q")[0], json!({ "delay_ms": 0 })));
    let delivery = api.receive("q")[0].take();
    let duplicate = api.send("q", "late", json!({ "unique": { "key": "k" } }));
    assert_eq!(duplicate, json!({ "id": second["id"], "duplicate": true, "running": true }));
    api.ok("queue/progress", under("q", &delivery, json!({ "progress": { "json": 7 } })));
    let running = api.ok("queue/result", with(&of("q", &second), json!({ "wait_ms": 50, "encoding": "json" })));
    let seen = [&running["state"], &running["progress"]["json"], &running["message"]["deliveries"]];
    assert_eq!(seen, [&json!("running"), &json!(7), &json!(1)]);

    let waiting = api.begin("queue/result", "", &with(&of("q", &second), json!({ "wait_ms": 30_000 })));
    api.ok("queue/ack", under("q", &delivery, json!({ "result": { "value": { "json": 42 } } })));
    let done = json!({ "state": "done", "summary": "it is done", "id": second["id"], "result": { "text": "42" } });
    assert_eq!(api.finish(waiting).json(), done);
    assert_eq!(api.ok("queue/state", of("q", &second)), done);
    assert_eq!(api.value(&format!("{{q}}:job:{}", second["id"])), "42");
    api.refused("queue/cancel", of("q", &second), "NoSuchJob");

    let sent = api.send("q", "never", json!({}));
    let delivery = api.receive("q")[0].take();
    assert_eq!(api.ok("queue/cancel", of("q", &sent))["was"], "running");
    api.refused("queue/progress", under("q", &delivery, json!({ "progress": { "json": 1 } })), "StaleReceipt");
    assert_eq!(api.ok("queue/result", of("q", &sent))["state"], "cancelled");
    assert_eq!(api.ok("queue/result", of("q", &json!({ "id": 0 })))["state"], "gone");
}

#[test]
fn partitions_share_limits_holds_and_unique_keys_and_are_deleted_together() {
    let api = Api::start(1);
    let limits = json!({ "rate": { "count": 5, "per_ms": 1_000 }, "limit_by": "key" });
    let declare = |partitions: u32| json!({ "queue": "p", "policy": { "partitions": partitions } });
    api.refused("queue/declare", with(&declare(2), json!({ "limits": { "in_flight_max": 1 } })), "InvalidArgument");
    api.ok("queue/declare", with(&declare(2), json!({ "limits": limits })));
    api.ok("queue/declare", declare(3));
    let amended = api.ok("queue/amend", json!({ "queue": "p", "settings": { "max_deliveries": 4 } }));
    assert_eq!((&amended["policy"]["partitions"], &amended["limits"]), (&json!(3), &limits));
    let added = api.show("p#2");
    assert_eq!((&added["policy"]["max_deliveries"], &added["limits"]), (&json!(4), &limits));

    api.ok("queue/hold", json!({ "queue": "p", "key": "busy", "for_ms": 3_600_000 }));
    for unique in ["a", "b", "c", "d"] {
        let sent = api.send("p", "m", json!({ "key": "busy", "unique": { "key": unique } }));
        let found = api.ok("queue/state", json!({ "queue": "p", "job": { "unique": unique } }));
        assert_eq!((&found["id"], &found["partition"]), (&sent["id"], &sent["partition"]));
        api.refused("queue/state", of("p", &sent), "QueuePartitioned");
        let named = with(&of("p", &sent), json!({ "partition": sent["partition"] }));
        assert_eq!(api.ok("queue/state", named)["state"], "waiting");
    }
    assert_eq!(api.receive("p"), json!([]));
    let causes = each(&api.ok("queue/explain", json!({ "queue": "p" }))["causes"], "/name");
    assert!(causes.as_array().unwrap().contains(&json!("Held")), "{causes}");
    assert_eq!(api.ok("queue/cancel", json!({ "queue": "p", "job": { "unique": "a" } }))["was"], "waiting");
    assert_eq!(api.ok("queue/state", json!({ "queue": "p", "job": { "unique": "a" } }))["state"], "gone");

    let warning = api.ok("queue/purge", json!({ "queue": "pp" }))["warning"].take();
    assert_eq!(warning, "there is no queue 'pp'; did you mean 'p'?");
    assert_eq!(api.ok("queue/delete", json!({ "queue": "p" })), json!({ "messages": 3, "more": false }));
    assert_eq!(api.ok("queue/list", json!({}))["items"], json!([]));

    // From a limit of the whole queue to partitions, and back.
    let whole = json!({ "queue": "p", "limits": { "in_flight_max": 1 } });
    for body in [whole.clone(), with(&declare(2), json!({ "limits": limits })), whole] {
        api.ok("queue/declare", body);
    }
    assert_eq!(api.show("p")["limits"], json!({ "in_flight_max": 1, "limit_by": "queue" }));
}

#[test]
fn again_a_burst_a_back_off_of_days_and_the_window_of_a_schedule_are_members() {
    let api = Api::start(1);
    let month_ms = 2_592_000_000_u64;
    let settings =
        json!({ "rate": { "count": 1, "per_ms": 3_600_000 }, "burst": 2, "back_off": { "fixed_ms": month_ms } });
    assert_eq!(api.ok("queue/amend", json!({ "queue": "q", "settings": settings }))["limits"]["burst"], 2);
    let send = || api.send("q", "m", json!({ "unique": { "key": "k", "again": true }, "headers": { "a": "b" } }));
    send();
    let holder = api.receive("q")[0].take();
    let rerun = send();
    assert_eq!((&rerun["duplicate"], send()), (&json!(false), with(&rerun, json!({ "duplicate": true }))));
    api.ok("queue/nack", under("q", &holder, json!({ "delay_ms": month_ms })));
    assert_eq!(api.receive("q"), json!([]));
    api.ok("queue/cancel", of("q", &holder));
    assert_eq!(api.receive("q")[0]["id"], rerun["id"]);

    let put = json!({ "schedule": "s", "queue": "r", "every_ms": 1_000, "message": { "body": { "text": "m" } } });
    api.refused("schedule/put", with(&put, json!({ "start_ms": 2, "end_ms": 1 })), "InvalidArgument");
    api.ok("schedule/put", with(&put, json!({ "start_ms": 1, "end_ms": 2, "jitter_ms": 3 })));
    let shown = api.ok("schedule/show", json!({ "schedule": "s" }));
    let members = ["start_ms", "end_ms", "jitter_ms", "ended", "upcoming"].map(|name| &shown[name]);
    assert_eq!(json!(members), json!([1, 2, 3, true, []]));
}

#[test]
fn amendments_at_the_same_time_lose_nothing() {
    let api = Api::start(1);
    let amend = |tenant: u32| json!({ "queue": "q", "settings": { "weights": { tenant.to_string(): 2 } } });
    for begun in Vec::from_iter((0..20).map(|tenant| api.begin("queue/amend", "", &amend(tenant)))) {
        assert_eq!(api.finish(begun).status, 200);
    }
    assert_eq!(api.show("q")["policy"]["weights"].as_object().unwrap().len(), 20);
}

#[test]
fn a_join_reads_the_results_of_its_members() {
    let api = Api::start(1);
    api.ok("queue/declare", json!({ "queue": "parts", "policy": { "partitions": 2 } }));
    let member = json!({ "queue": "parts", "body": { "text": "m" } });
    let join =
        json!({ "queue": "{parts}sum", "body": { "text": "sum" }, "unique": { "key": "k" }, "on_dead": "count" });
    let join = with(&join, json!({ "members": [member, member, member, member] }));
    let (first, again) = (api.ok("queue/join", join.clone()), api.ok("queue/join", join));
    assert_eq!(each(&first["members"], "/id"), each(&again["members"], "/id"));
    let parts = api.receive("parts");
    // Three of these results do not fit one page.
    let large = json!({ "result": { "value": { "text": "x".repeat(900_000) } } });
    for index in 0..3 {
        api.ok("queue/ack", under("parts", &parts[index], large.clone()));
    }
    assert_eq!(api.ok("queue/state", of("{parts}sum", &first["join"]))["join"]["unfinished"], 1);
    api.ok("queue/nack", under("parts", &parts[3], json!({ "reject": true })));
    api.until("queue/state", of("{parts}sum", &first["join"]), "state", json!("waiting"));

    let members = json!({ "queue": "{parts}sum", "id": first["join"]["id"] });
    let page = api.ok("queue/members", members.clone());
    assert_eq!(page["members"][1]["result"], large["result"]["value"]);
    let rest = api.ok("queue/members", with(&members, json!({ "after": page["next"] })));
    assert_eq!((each(&rest["members"], "/state"), &rest["next"]), (json!(["done", "dead"]), &Value::Null));

    let waits = api.send("own", "sum", json!({ "join": { "members": 1 } }));
    let as_member = json!({ "member": { "queue": "own", "id": waits["id"], "place": 0 } });
    api.ok("queue/cancel", of("own", &api.send("own", "m", as_member)));
    assert_eq!(api.ok("queue/result", of("own", &waits))["state"], "dead");
}

#[test]
fn a_join_is_refused_if_its_key_belongs_to_a_job_that_cannot_take_its_members() {
    let api = Api::start(1);
    let member = json!({ "queue": "sum", "body": { "text": "m" } });
    let join = |key: &str, members: usize| json!({ "queue": "sum", "body": { "text": "sum" }, "unique": { "key": key }, "members": vec![&member; members] });
    let smaller_join = api.ok("queue/join", join("smaller", 1))["join"].clone();
    let plain_job = api.send("sum", "plain", json!({ "unique": { "key": "plain" } }));
    // A retry cannot help with either, so the answer must not be `OutcomeUnknown`.
    for (key, earlier) in [("smaller", smaller_join), ("plain", plain_job)] {
        let answer = api.ask("queue/join", &join(key, 2));
        assert_eq!((answer.status, &answer.json()["code"]), (409, &json!("InvalidArgument")), "{}", answer.text());
        let names_earlier = format!("job {} was sent earlier", earlier["id"].to_string().trim_matches('"'));
        assert!(answer.text().contains(&names_earlier), "{}", answer.text());
    }
}

#[test]
fn a_schedule_is_found_by_its_name_and_moves_with_its_pause() {
    let api = Api::start(1);
    let named = json!({ "schedule": "nightly" });
    let message =
        json!({ "queue": "a", "cron": "0 3 29 2 *", "zone": "Asia/Jakarta", "message": { "body": { "text": "m" } } });
    let put = |more: Value| with(&with(&named, message.clone()), more);
    api.refused("schedule/put", put(json!({ "zone": "Mars/Olympus" })), "InvalidArgument");
    assert_eq!(api.ok("schedule/put", put(json!({}))), json!({ "made": true, "changed": true, "moved_from": [] }));
    // 03:00 in Jakarta is 20:00 in UTC.
    assert_eq!(
        api.ok("schedule/show", named.clone())["upcoming"][0]["at_ms"].as_u64().unwrap() % 86_400_000,
        72_000_000
    );
    api.ok("schedule/pause", named.clone());
    assert_eq!(api.ok("schedule/put", put(json!({ "queue": "b" })))["moved_from"], json!(["a"]));
    api.ok("schedule/run", named.clone());
    assert_eq!(api.receive("b")[0]["headers"], json!({ "trine-schedule": "nightly" }));
    assert_eq!(api.ok("schedule/resume", named.clone()), json!({ "queue": "b", "was_paused": true }));

    api.ok("schedule/put", put(json!({ "source": "another program" })));
    api.refused("schedule/delete", named.clone(), "InvalidArgument");
    let after = json!({ "after": { "schedule": "nightly", "queue": "a" } });
    assert_eq!(each(&api.ok("schedule/list", after)["items"], "/queue"), json!(["b"]));
    api.ok("schedule/delete", with(&named, json!({ "queue": "a" })));
    let missing = api.ask("schedule/run", &json!({ "schedule": "nighly" })).json();
    assert_eq!(missing["detail"], "there is no schedule 'nighly'; did you mean 'nightly'?");
}

#[test]
fn a_counter_expires_although_additions_go_on() {
    let api = Api::start(1);
    let add = |ttl_ms: u32| json!({ "key": "n", "by": 1, "ttl_ms": ttl_ms });
    api.ok("cache/add", json!({ "key": "n", "by": 5 }));
    assert_eq!(api.ok("cache/add", add(200))["sum"], 6);
    api.until("cache/add", add(200), "sum", json!(1));
}

#[test]
fn a_team_finds_its_own_schedules_and_moves_no_other() {
    let file = "[identity.anyone]\nmay = [\"queue:* own/*\", \"queue:* one\", \"queue:send,manage one-more\"]\n";
    let api = Api::with_access(1, Some(file));
    let put = |name: &str, queue: &str| {
        let message = json!({ "body": { "text": "m" } });
        api.ok("schedule/put", json!({ "schedule": name, "queue": queue, "cron": "@yearly", "message": message }))
    };
    for (name, queue) in [("b", "one-more"), ("a", "own/x"), ("c", "own/y"), ("b", "one")] {
        assert_eq!(put(name, queue)["moved_from"], json!([]));
    }
    assert_eq!(each(&api.ok("schedule/list", json!({}))["items"], "/queue"), json!(["own/x", "one", "own/y"]));
    assert_eq!(each(&api.ok("schedule/list", json!({ "queue_prefix": "own/y" }))["items"], "/schedule"), json!(["c"]));
    assert_eq!(api.ok("schedule/pause", json!({ "schedule": "b" }))["queue"], "one");
    assert_eq!(api.ask("schedule/list", &json!({ "queue_prefix": "other" })).status, 403);
}

#[test]
fn a_schedule_stops_with_the_permission_of_its_identity_and_no_other_identity_moves_it() {
    use sha2::Digest;
    let file = |may: &str| {
        let token = hex::encode(sha2::Sha256::digest("token-b"));
        format!(
            "[identity.anyone]\nmay = [\"queue:* *\"]\n[identity.b]\ntokens = [\"sha256:{token}\"]\nmay = [\"{may}\"]\n"
        )
    };
    let api = Api::with_access(1, Some(&file("queue:* b-*")));
    let put =
        |queue| json!({ "schedule": "tick", "queue": queue, "every_ms": 100, "message": { "body": { "text": "m" } } });
    assert_eq!(api.finish(api.begin("schedule/put", "authorization: Bearer token-b\r\n", &put("b-1"))).status, 200);
    assert_eq!(api.ok("schedule/put", put("a-1"))["moved_from"], json!([]));
    assert_eq!(api.ok("schedule/put", put("a-2"))["moved_from"], json!(["a-1"]));

    std::fs::write(api.sandbox.folder().join("access.toml"), file("queue:take b-*")).unwrap();
    let why = "'b' has put it, and may no longer send to its queue: grant queue:send, or put it as another identity";
    api.until("schedule/show", json!({ "schedule": "tick", "queue": "b-1" }), "trouble", json!(why));
    assert!(api.ok("queue/explain", json!({ "queue": "b-1" })).to_string().contains(why));
}
