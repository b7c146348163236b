//! The service does what `/openapi.json` says: every documented operation is sent and its answer compared.

use serde_json::{Value, json};
use trine_http::http::RestOptions;
use trine_testkit::http::Answer;

use super::plain::Service;

fn resolve<'a>(api: &'a Value, value: &'a Value) -> &'a Value {
    match value["$ref"].as_str() {
        Some(reference) => {
            resolve(api, api.pointer(reference.strip_prefix('#').unwrap()).expect("a dangling reference"))
        }
        None => value,
    }
}

/// Checks a value against a schema. Knows only the parts of JSON Schema that the description uses.
fn check(api: &Value, schema: &Value, value: &Value, location: &str) {
    let schema = resolve(api, schema);
    let is = |kind: &Value| match kind.as_str().unwrap() {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_u64() || value.is_i64(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        other => panic!("{location}: this test does not know the type {other}"),
    };
    match &schema["type"] {
        Value::Null => {}
        Value::Array(kinds) => assert!(kinds.iter().any(is), "{location}: {value}"),
        kind => assert!(is(kind), "{location}: {value} is not {kind}"),
    }
    // The examples of a word in an answer are all that this version has.
    if let Some(choices) = schema["enum"].as_array().or(schema["examples"].as_array()) {
        assert!(choices.contains(value), "{location}: {value}");
    }
    for item in value.as_array().into_iter().flatten() {
        check(api, &schema["items"], item, &format!("{location}[]"));
    }
    for name in schema["required"].as_array().into_iter().flatten() {
        assert!(value.get(name.as_str().unwrap()).is_some(), "{location}: no {name} in {value}");
    }
    if let (Some(properties), Some(members)) = (schema["properties"].as_object(), value.as_object()) {
        for (name, member) in members {
            if let Some(property) = properties.get(name) {
                check(api, property, member, &format!("{location}.{name}"));
            } else {
                panic!("{location}: {name} is not documented");
            }
        }
    }
}

/// The status of the answer is documented, and its body matches the schema of that status.
pub(crate) fn compare(api: &Value, operation: &Value, answer: &Answer, location: &str) {
    let response = resolve(api, &operation["responses"][answer.status.to_string()]);
    assert!(response.is_object(), "{location}: {} is not documented", answer.status);
    let content = response["content"].as_object().expect("every answer has content");
    let (kind, media) = content.iter().next().unwrap();
    let sent = answer.header("content-type").unwrap();
    assert!(sent.starts_with(kind.as_str()), "{location}: {sent} instead of {kind}");
    if kind == "application/json" && media["schema"].get("properties").or(media["schema"].get("$ref")).is_some() {
        check(api, &media["schema"], &answer.json(), location);
    }
}

/// Whether an operation belongs to the complete API, whose tests have real nodes.
pub(crate) fn is_v1(operation: &Value) -> bool {
    operation["operationId"].as_str().is_some_and(|id| id.starts_with("v1_"))
}

fn target(path: &str, operation: &Value) -> String {
    let needed = operation["parameters"].as_array().into_iter().flatten().filter(|one| one["required"] == true);
    let query: Vec<String> = needed.map(|one| format!("{}=user:123", one["name"].as_str().unwrap())).collect();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{}", query.join("&")) }
}

#[tokio::test]
async fn every_documented_operation_does_what_it_says() {
    let service = Service::start(RestOptions::default()).await;
    let api = service.get("/openapi.json").await.json();
    assert_eq!(api["openapi"], "3.1.0");
    let contract = [
        "GET /",
        "POST /enqueue",
        "GET /dequeue",
        "POST /ack",
        "POST /lock/acquire",
        "POST /lock/release",
        "GET /cache/read",
        "POST /cache/write",
        "POST /cache/writeback",
        "GET /docs",
        "GET /redoc",
        "GET /openapi.json",
        "GET /healthz",
        "GET /readyz",
        "GET /metrics",
    ];
    let mut documented = Vec::new();
    // Two rounds: whatever is empty, missing or free in the first one is full, present or held in the second.
    for round in 0..2 {
        for (path, verbs) in api["paths"].as_object().unwrap() {
            for (verb, operation) in verbs.as_object().unwrap().iter().filter(|(_, operation)| !is_v1(operation)) {
                let location = format!("{} {path}", verb.to_uppercase());
                let example = &operation["requestBody"]["content"]["application/json"]["example"];
                let body = if example.is_null() { String::new() } else { example.to_string() };
                let answer = service.ask(&verb.to_uppercase(), &target(path, operation), &body).await;
                assert!(answer.status != 422 && answer.status < 500, "{location}: the example is refused: {answer:?}");
                compare(&api, operation, &answer, &location);
                if round == 0 {
                    documented.push(location);
                }
            }
        }
    }
    assert_eq!(documented, contract);
}

#[tokio::test]
async fn what_every_operation_may_answer_is_documented_too() {
    let service = Service::start(RestOptions::default()).await;
    let api = service.get("/openapi.json").await.json();
    let operation = |path: &str, verb: &str| api["paths"][path][verb].clone();
    let invalid = service.post("/lock/acquire", "{}").await;
    compare(&api, &operation("/lock/acquire", "post"), &invalid, "invalid");
    assert_eq!(invalid.status, 422);
    service.node.fail(trine_protocol::ErrorCode::NoLeader);
    for (path, body) in
        [("/enqueue", json!({ "message": "m" })), ("/lock/release", json!({ "lock_name": "l", "client_id": "c" }))]
    {
        let unavailable = service.post(path, &body.to_string()).await;
        compare(&api, &operation(path, "post"), &unavailable, path);
        assert_eq!(unavailable.status, 503);
    }
    let wrong = service.get("/enqueue").await;
    compare(&api, &operation("/enqueue", "post"), &wrong, "wrong method");
    service.node.change(|world| world.readiness = Err("why".into()));
    let answer = service.get("/readyz").await;
    assert_eq!(answer.status, 503);
}

#[tokio::test]
async fn the_pages_need_nothing_from_elsewhere() {
    let service = Service::start(RestOptions::default()).await;
    for path in ["/docs", "/redoc"] {
        let page = service.get(path).await;
        assert_eq!(page.header("content-type"), Some("text/html; charset=utf-8"));
        assert!(page.header("content-security-policy").unwrap().starts_with("default-src 'none'"));
        let text = page.text();
        assert!(text.contains("<title>Trine") && !text.contains("//"), "{text}");
        let files = Vec::from_iter(text.split('"').filter(|value| value.starts_with("docs/")));
        assert!(files.len() >= 2, "{text}");
        for file in files {
            let answer = service.get(&format!("/{file}")).await;
            assert_eq!((answer.status, answer.header("content-encoding")), (200, None), "{file}");
            assert!(!answer.text().is_empty(), "{file}");
        }
    }
}

#[tokio::test]
async fn swagger_ui_is_compressed_for_clients_that_accept_it() {
    let service = Service::start(RestOptions::default()).await;
    let (at, path) = (service.addresses[0], "/docs/swagger-ui-bundle.js");
    let plain = service.ask_at(at, "GET", path, "accept-encoding: gzip;q=0\r\n", b"").await;
    assert!(plain.text().contains("SwaggerUIBundle"));
    let packed = service.ask_at(at, "GET", path, "accept-encoding: br, gzip\r\n", b"").await;
    assert_eq!(packed.header("content-encoding"), Some("gzip"));
    assert!(packed.body.len() < 500_000, "{} bytes", packed.body.len());
    assert!(packed.body.ends_with(&u32::try_from(plain.body.len()).unwrap().to_le_bytes()));
    for missing in ["/docs/", "/docs/swagger-ui.js", "/docs/../docs/docs.js"] {
        assert_eq!(service.get(missing).await.status, 404, "{missing}");
    }
}
