//! Names that a route does not know: ignored as ever, and listed at the end of the answer.

use serde_json::{Value, json};
use trine_http::http::RestOptions;
use trine_testkit::http::Answer;

use super::documented::is_v1;
use super::plain::Service;

async fn service() -> Service {
    Service::start(RestOptions::default()).await
}

/// The answer that lists the ignored names, from the one without any.
fn listing(answer: &str, members: &str) -> String {
    format!("{},{members}}}", answer.strip_suffix('}').expect("a JSON object"))
}

#[tokio::test]
async fn answers_have_the_same_bytes_as_ever_if_nothing_is_ignored() {
    let service = service().await;
    for (method, target, body, want) in [
        (
            "POST",
            "/enqueue",
            r#"{"message":"m"}"#,
            r#"{"status":"enqueued","node":"node1","queue":"queue:node1","message":"m","id":1}"#,
        ),
        (
            "GET",
            "/dequeue",
            "",
            r#"{"status":"dequeued","node":"node1","message":"m","id":1,"receipt":"1-1000000000002","deliveries":1,"queue":"queue:node1"}"#,
        ),
        ("GET", "/dequeue", "", r#"{"status":"empty","node":"node1","queue":"queue:node1"}"#),
        ("POST", "/ack", r#"{"message":"m"}"#, r#"{"status":"acknowledged","node":"node1","message":"m","id":1}"#),
        (
            "POST",
            "/lock/acquire",
            r#"{"lock_name":"l","client_id":"c","timeout_sec":5}"#,
            r#"{"status":"acquired","lock":"l","client_id":"c","fencing_token":11258999068426245,"fencing_token_str":"11258999068426245","expires_in_ms":5000}"#,
        ),
        (
            "POST",
            "/lock/acquire",
            r#"{"lock_name":"l","client_id":"d"}"#,
            r#"{"detail":"refused by the fake","code":"LockHeld","outcome":"refused"}"#,
        ),
        (
            "POST",
            "/lock/release",
            r#"{"lock_name":"l","client_id":"c","timeout_sec":5}"#,
            r#"{"status":"released","lock":"l"}"#,
        ),
        ("POST", "/lock/release", r#"{"lock_name":"l","client_id":"c"}"#, r#"{"status":"not_held","lock":"l"}"#),
        (
            "POST",
            "/cache/write",
            r#"{"key":"k","data":{"ignored":[1.50]}}"#,
            r#"{"status":"written_local","state":"M","key":"k","version":"9.0"}"#,
        ),
        (
            "GET",
            "/cache/read?key=k",
            "",
            r#"{"source":"local_cache","state":"M","data":{"ignored":[1.50]},"encoding":"json","version":"3.4"}"#,
        ),
        ("POST", "/cache/writeback?key=k", "", r#"{"status":"written_to_main_memory","state":"E","line_state":"E"}"#),
        ("GET", "/cache/read?key=none", "", r#"{"detail":"no key 'none'"}"#),
        (
            "POST",
            "/lock/release",
            r#"{"client_id":"c"}"#,
            r#"{"detail":[{"loc":["body","lock_name"],"msg":"Field required","type":"missing"}]}"#,
        ),
        ("GET", "/healthz", "", r#"{"status":"ok","node":"node1"}"#),
    ] {
        assert_eq!(service.ask(method, target, body).await.text(), want, "{method} {target} {body}");
    }
}

#[tokio::test]
async fn every_route_does_the_same_and_lists_what_it_ignored() {
    // Two nodes get the same requests, one of them with unknown names.
    let (plain, extended) = (service().await, service().await);
    let api = plain.get("/openapi.json").await.json();
    let mut objects = 0;
    for (path, verbs) in api["paths"].as_object().unwrap() {
        for (verb, operation) in verbs.as_object().unwrap().iter().filter(|(_, operation)| !is_v1(operation)) {
            let method = verb.to_uppercase();
            let mut body = operation["requestBody"]["content"]["application/json"]["example"].clone();
            let target = if operation["parameters"][0]["required"] == true {
                format!("{path}?{}=k&", operation["parameters"][0]["name"].as_str().unwrap())
            } else {
                format!("{path}?")
            };
            let text = if body.is_null() { String::new() } else { body.to_string() };
            let before = plain.ask(&method, &target, &text).await;
            let mut members = vec!["zzzzzzzz"];
            if body.is_object() {
                body["zzzzzzzzz"] = json!(null);
                members.push("zzzzzzzzz");
            }
            let body = if body.is_null() { String::new() } else { body.to_string() };
            let after = extended.ask(&method, &format!("{target}zzzzzzzz=1"), &body).await;
            assert_eq!(after.status, before.status, "{method} {path}");
            // The description must stay valid OpenAPI, which allows no other members.
            let object = before.text().starts_with('{') && path != "/openapi.json";
            if object {
                objects += 1;
                assert_eq!(after.text(), listing(before.text(), &format!(r#""ignored":{}"#, json!(members))));
            } else {
                assert_eq!(after.text(), before.text(), "{method} {path}");
            }
        }
    }
    assert_eq!(objects, 11);
    assert_eq!(plain.node.last_asked(), extended.node.last_asked());
}

/// The two members of an answer, null if absent.
fn members(answer: &Answer) -> (Value, Value) {
    let body = answer.json();
    (body["ignored"].clone(), body["did_you_mean"].clone())
}

#[tokio::test]
async fn a_name_near_a_known_one_comes_with_it() {
    let service = service().await;
    for (method, target, body, ignored, near) in [
        ("POST", "/enqueue", r#"{"message":"x","delay_ms":5000}"#, json!(["delay_ms"]), json!(null)),
        ("GET", "/dequeue?que=rest", "", json!(["que"]), json!({ "que": "queue" })),
        ("GET", "/dequeue?visibility=9", "", json!(["visibility"]), json!({ "visibility": "visibility_ms" })),
        ("GET", "/dequeue?queue_name=q", "", json!(["queue_name"]), json!({ "queue_name": "queue" })),
        // A parameter of the query in the body, also where the route takes no body.
        ("POST", "/enqueue", r#"{"message":"x","queue":"q"}"#, json!(["queue"]), json!({ "queue": "?queue" })),
        ("GET", "/dequeue", r#"{"queue":"q"}"#, json!(["queue"]), json!({ "queue": "?queue" })),
        ("GET", "/dequeue", "[1]", json!(null), json!(null)),
        ("GET", "/dequeue?=1", "", json!([""]), json!(null)),
        (
            "POST",
            "/lock/acquire?b=1&a=2",
            r#"{"lock_name":"l","client_id":"c","timeoutSec":5,"a":1}"#,
            json!(["a", "b", "timeoutSec"]),
            json!({ "timeoutSec": "timeout_sec" }),
        ),
    ] {
        let answer = service.ask(method, target, body).await;
        assert_eq!((answer.status, members(&answer)), (200, (ignored, near)), "{method} {target} {body}");
    }
    let answer = service.post("/lock/release", r#"{"lock":"l","client_id":"c"}"#).await;
    assert_eq!((answer.status, &answer.json()["detail"][0]["type"]), (422, &json!("missing")));
    assert_eq!(members(&answer), (json!(["lock"]), json!({ "lock": "lock_name" })), "an error says so too");
}

#[tokio::test]
async fn the_list_of_ignored_names_is_short() {
    let service = service().await;
    let mut body = json!({ "message": "x" });
    for number in 10..60 {
        body[format!("{number}{}", "ö".repeat(100))] = json!(number);
    }
    let answer = service.post("/enqueue", &body.to_string()).await;
    let ignored = answer.json()["ignored"].clone();
    assert_eq!((answer.status, ignored.as_array().unwrap().len()), (200, 16));
    assert_eq!(ignored[0], format!("10{}", "ö".repeat(62)));
}
