//! Requests of real clients, browsers and proxies: other encodings, origins, and a message that is not text.

use bytes::Bytes;
use serde_json::json;
use trine_http::http::{BODY_BYTES_MAX, RestOptions};
use trine_protocol::limits::VALUE_BYTES_MAX;

use super::plain::Service;

/// Enqueues a body with this content type, and returns the status and the message that the queue then has.
async fn enqueued(service: &Service, content_type: &str, body: &[u8]) -> (u16, String) {
    let headers = format!("content-type: {content_type}\r\n");
    let answer = service.ask_at(service.addresses[0], "POST", "/enqueue", &headers, body).await;
    let message = service.get("/dequeue").await.json()["message"].as_str().unwrap_or_default().to_owned();
    (answer.status, message)
}

#[tokio::test]
async fn a_message_is_the_same_in_every_encoding() {
    let service = Service::start(RestOptions::default()).await;
    let json = r#"{"message": "Grüße €"}"#;
    let utf16 = |to: fn(u16) -> [u8; 2]| json.encode_utf16().flat_map(to).collect::<Vec<_>>();
    for (content_type, body) in [
        ("application/json", json.as_bytes().to_vec()),
        ("application/json", [&b"\xef\xbb\xbf"[..], json.as_bytes()].concat()),
        ("application/json; charset=utf-16le", utf16(u16::to_le_bytes)),
        ("application/json; charset=utf-16", [&b"\xfe\xff"[..], &utf16(u16::to_be_bytes)].concat()),
        ("application/json; charset=windows-1252", b"{\"message\": \"Gr\xfc\xdfe \x80\"}".to_vec()),
    ] {
        assert_eq!(
            enqueued(&service, content_type, &body).await,
            (200, "Grüße €".to_owned()),
            "{content_type} {body:?}"
        );
    }
    let latin = b"{\"message\": \"Gr\xfc\xdfe\"}";
    let answer = service.ask_at(service.addresses[0], "POST", "/enqueue", "", latin).await;
    let problem = &answer.json()["detail"][0];
    assert_eq!((answer.status, &problem["loc"], &problem["type"]), (422, &json!(["body", 15]), &json!("json_invalid")));
    assert!(problem["msg"].as_str().unwrap().contains("not UTF-8"), "{problem}");
}

#[tokio::test]
async fn limits_hold_before_and_after_decoding() {
    let service = Service::start(RestOptions::default()).await;
    let wide = |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    // Each character has two bytes in UTF-16 and three in UTF-8.
    let fits = "漢".repeat(VALUE_BYTES_MAX / 3);
    let (status, message) =
        enqueued(&service, "application/json", &wide(&json!({ "message": fits }).to_string())).await;
    assert!(status == 200 && message == fits, "{status}, {} bytes", message.len());
    for (message, status) in [("漢".repeat(VALUE_BYTES_MAX / 3 + 1), 413), ("漢".repeat(BODY_BYTES_MAX / 3), 413)] {
        let body = wide(&json!({ "message": message }).to_string());
        assert!(body.len() < BODY_BYTES_MAX);
        assert_eq!(enqueued(&service, "application/json", &body).await, (status, String::new()));
    }
}

#[tokio::test]
async fn what_dequeue_shows_of_a_message_that_is_no_text_acknowledges_it() {
    let service = Service::start(RestOptions::default()).await;
    let bodies = [&b"caf\xe9"[..], "caf\u{fffd}".as_bytes(), b"\xff\xfe\x00"].map(Bytes::copy_from_slice);
    let queue = bodies.iter().cloned().zip(7..).map(|(body, id)| (id, body)).collect();
    service.node.change(|world| drop(world.queues.insert("queue:node1".into(), queue)));
    let mut shown = Vec::new();
    for _ in &bodies {
        shown.push(service.get("/dequeue").await.json()["message"].clone());
    }
    // The text itself goes first, as it is what the consumer names.
    for (message, id) in [(&shown[0], 8), (&shown[2], 9), (&shown[0], 7)] {
        let answer = service.post("/ack", &json!({ "message": message }).to_string()).await;
        assert_eq!((answer.status, &answer.json()["id"], &answer.json()["message"]), (200, &json!(id), message));
    }
    let advice = service.post("/ack", &json!({ "message": shown[0] }).to_string()).await.detail(404);
    assert!(advice.contains("'receipt'"), "{advice}");
}

#[tokio::test]
async fn the_pages_of_an_allowed_site_may_ask_and_read_the_answer() {
    let options = RestOptions { origins: vec!["https://queues.example".into()], ..Default::default() };
    let service = Service::start(options).await;
    let at = service.addresses[0];
    let ask = "access-control-request-method: POST\r\naccess-control-request-headers: content-type\r\n";
    for (origin, status, allowed) in
        [("https://queues.example", 200, Some("https://queues.example")), ("https://elsewhere.example", 403, None)]
    {
        let headers = format!("origin: {origin}\r\nsec-fetch-site: cross-site\r\n");
        let asked = service.ask_at(at, "OPTIONS", "/enqueue", &format!("{headers}{ask}"), b"").await;
        let answer = service.ask_at(at, "POST", "/enqueue", &headers, br#"{"message":"from a page"}"#).await;
        assert_eq!((asked.status, answer.status), (204, status), "{origin}");
        for answer in [&asked, &answer] {
            assert_eq!(answer.header("access-control-allow-origin"), allowed, "{origin}");
            assert_eq!(answer.header("vary"), Some("origin"));
        }
        assert_eq!(asked.header("access-control-allow-headers"), allowed.map(|_| "content-type"));
    }
}

#[tokio::test]
async fn the_own_page_works_behind_a_proxy() {
    let service = Service::start(RestOptions::default()).await;
    let body = br#"{"message":"from the page"}"#;
    let origin = "origin: https://queues.example\r\n";
    for (headers, status) in [
        ("sec-fetch-site: same-origin\r\n", 200),
        ("x-forwarded-host: queues.example\r\n", 200),
        ("forwarded: for=192.0.2.1;host=queues.example;proto=https\r\n", 200),
        ("x-forwarded-host: inner.example\r\n", 403),
        ("sec-fetch-site: cross-site\r\n", 403),
        ("", 403),
    ] {
        let answer =
            service.ask_at(service.addresses[0], "POST", "/enqueue", &format!("{origin}{headers}"), body).await;
        assert_eq!(answer.status, status, "{headers}");
    }
}
