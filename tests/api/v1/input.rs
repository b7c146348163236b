//! Requests that break their schema, and errors that no handler makes.

use serde_json::json;
use trine_http::http::RestOptions;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::{ErrorCode, Request};

use super::{Api, with};
use crate::api::http::documented::{compare, is_v1};
use crate::api::http::plain::Service;

#[test]
fn every_route_takes_its_example_and_nothing_beside_it() {
    let api = Api::start(1);
    let paths = api.description["paths"].as_object().unwrap().iter().filter(|(_, verbs)| is_v1(&verbs["post"]));
    assert_eq!(paths.clone().count(), 124);
    api.ok("queue/declare", json!({ "queue": "failed" }));
    for (path, verbs) in paths {
        let route = path.strip_prefix("/v1/").unwrap();
        let example = &verbs["post"]["requestBody"]["content"]["application/json"]["example"];
        assert_eq!(api.ask(route, &with(example, json!({ "if_tokn": 1 }))).json()["faults"][0]["at"], "/if_tokn");
        assert_eq!(api.ask(&format!("{route}?queue=q"), example).status, 422, "{path}");
        let reads = [
            "peek",
            "show",
            "check",
            "explain",
            "list",
            "list-fences",
            "get",
            "get-batch",
            "state",
            "result",
            "ended",
            "events",
            "step-value",
            "suspicion",
            "members",
            "children",
            "descendants",
            "holdup",
            "rank",
            "dead-reasons",
            "tasks",
            "/retention",
            "workers",
            "losses",
            "consumers",
            "ttl",
            "watch",
            "watch-keys",
            "search",
            "causes",
            "count",
            "sources",
            "finished",
            "traffic",
            "timeline",
            "retentions",
        ]
        .iter()
        .any(|verb| path.ends_with(verb));
        let foreign = api.finish(api.begin(route, "origin: https://other.example\r\n", example));
        assert_eq!(foreign.status == 403, !reads, "{path}");
        if route == "clock/advance" {
            api.refused(route, example.clone(), "InvalidArgument");
            continue;
        }
        let answer = api.ask(route, example);
        let is_made_up =
            ["receipt", "token", "job", "id", "task", "ends_with"].iter().any(|name| example.get(name).is_some());
        assert!(answer.status == 200 || is_made_up && answer.status == 409, "{path}: {}", answer.text());
    }
}

#[tokio::test]
async fn a_fault_is_reported_with_its_location_and_nothing_is_done() {
    let service = Service::start(RestOptions::default()).await;
    let put = |more: &str| ("cache/put", format!(r#"{{"key":"k","value":{{"text":"v"}},{more}}}"#));
    let send = |messages: &str| ("queue/send-batch", format!(r#"{{"queue":"q","messages":[{messages}]}}"#));
    for ((route, body), told) in [
        (put(r#""if_exist":true"#), "/if_exist is unknown; did you mean 'if_exists'?"),
        (put(r#""if_token":null"#), "leave out what has no value"),
        (put(r#""if_token":{"lock":"l"}"#), "/if_token/token is missing"),
        (put(r#""if_token":{"lock":"l","token":1,"a/b":1}"#), "/if_token/a~1b is unknown; the fields are lock, token"),
        (put(r#""if_token":{"lock":"l","token":9007199254740993.0}"#), "/if_token/token must be an integer"),
        (put(r#""if_exists":true,"if_exists":false"#), "/if_exists is given twice"),
        (put(r#""if_exists":true,"if_version":"1.0""#), "exclude each other"),
        (put(r#""if_exists":"true""#), "/if_exists must be true or false, without quotes"),
        (put(r#""if_version":"""#), "/if_version must be a string from an earlier answer"),
        (put(r#""if_delivery":{"queue":"q","receipt":"a-c#64"}"#), "/if_delivery/receipt must be the receipt"),
        (put(r#""fill":"0""#), "/fill must be"),
        (put(r#""ttl_ms":0"#), "/ttl_ms must be an integer from 1 to"),
        (put(r#""ttl_ms":1.5"#), "/ttl_ms must be an integer"),
        (put(""), "the body is not JSON"),
        (send(""), "/messages must be a list of 1 to 256 items"),
        (send(&["0"; 100_000].join(",")), "/messages must be a list of 1 to 256 items"),
        (send(&("[".repeat(100_000) + &"]".repeat(100_000))), "/messages/0 must be an object"),
        (send(r#"{"body":{"text":"a"}},{"body":"b"}"#), "/messages/1/body must be an object with exactly one of text,"),
        (send(r#"{"body":{"text":"a","json":1}}"#), "exactly one of"),
        (send(r#"{"body":{"text":"\ud800"}}"#), "valid Unicode"),
        (send(r#"{"body":{"base64":"YQ"}}"#), "with padding"),
        (send(r#"{"body":{"text":"a"},"headers":{"":"v"}}"#), "the name must be a string of 1 to"),
        (("transact", r#"{"steps":{}}"#.into()), "/steps must be an object with at least one of ack,"),
        (("queue/purge", r#"{"queue":"q","state":"Dead"}"#.into()), "/state must be one of ready,"),
    ] {
        let detail = service.post(&format!("/v1/{route}"), &body).await.detail(422);
        assert!(detail.contains(told), "{told}: {detail}");
    }
    assert_eq!(service.node.last_asked(), None);
    assert_eq!(service.post("/v1/cache/put", &put(r#""ttl_ms":5e3,"through":true"#).1).await.status, 200);
    assert!(matches!(service.node.last_asked(), Some(Request::Put(put)) if put.ttl_ms == 5_000 && put.through));
}

#[tokio::test]
async fn every_error_has_the_same_body() {
    let service = Service::start(RestOptions::default()).await;
    let (api, path) = (service.get("/openapi.json").await.json(), "/v1/queue/send");
    let message = |bytes: usize| json!({ "queue": "q", "body": { "text": "x".repeat(bytes) } }).to_string();
    for (method, body, status) in [
        ("GET", Vec::new(), 405),
        ("POST", b"\"\xff\"".to_vec(), 422),
        ("POST", message(VALUE_BYTES_MAX).into(), 200),
        ("POST", message(VALUE_BYTES_MAX + 1).into(), 413),
    ] {
        let answer = service.ask_at(service.addresses[0], method, path, "", &body).await;
        assert_eq!(answer.status, status);
        compare(&api, &api["paths"][path]["post"], &answer, path);
    }
    for code in ErrorCode::ALL {
        service.node.fail(*code);
        let answer = service.post(path, &message(1)).await;
        assert_eq!((answer.json()["code"].as_str(), answer.status == 422), (Some(code.name()), false));
        compare(&api, &api["paths"][path]["post"], &answer, code.name());
    }
}

#[test]
fn words_are_closed_in_requests_and_open_in_answers() {
    let schemas = &Api::start(1).description["components"]["schemas"];
    assert_eq!(schemas["LockMode"]["enum"], json!(["exclusive", "shared"]));
    let mut properties = schemas.as_object().unwrap().values().map(|schema| &schema["properties"]["code"]);
    let code = properties.find(|code| code["examples"].is_array()).expect("the code of an error");
    assert!(code["enum"].is_null() && code["examples"].as_array().unwrap().contains(&json!("NoLeader")), "{code}");
}

#[tokio::test]
async fn a_request_with_two_hosts_is_refused() {
    let service = Service::start(RestOptions::default()).await;
    for path in ["/v1/queue/send", "/queue/enqueue"] {
        assert_eq!(service.ask_at(service.addresses[0], "POST", path, "host: other\r\n", b"{}").await.status, 400);
    }
}
