//! An answer for which there is no memory tells the truth about what was done.

use serde_json::json;
use trine_gateway::request_memory::RequestMemory;
use trine_http::http::RestOptions;
use trine_protocol::Request;

use super::plain::Service;

const MESSAGE_BYTES: usize = 100_000;

/// Sizes of the memory from too small for the message to ample, some of them just around its size.
fn sizes() -> impl Iterator<Item = usize> {
    (40_000..130_000).step_by(9_000).chain([MESSAGE_BYTES + 20, MESSAGE_BYTES + 40])
}

async fn start(bytes: usize) -> Service {
    Service::start(RestOptions { memory: RequestMemory::new(bytes), ..RestOptions::default() }).await
}

#[tokio::test]
async fn a_message_is_delivered_or_goes_back() {
    for (method, target, body) in [("GET", "/dequeue?queue=q", ""), ("POST", "/v1/queue/receive", r#"{"queue":"q"}"#)] {
        let mut statuses = Vec::new();
        for bytes in sizes() {
            let service = start(bytes).await;
            let waiting = [(1, "x".repeat(MESSAGE_BYTES).into())].into();
            service.node.change(|world| drop(world.queues.insert("q".into(), waiting)));
            let status = service.ask(method, target, body).await.status;
            let back = usize::from(status != 200);
            service.node.change(|world| assert_eq!(world.taken_back.len(), back, "{target}: {status} with {bytes}"));
            statuses.push(status);
        }
        assert!(statuses.contains(&200) && statuses.contains(&503), "{statuses:?}");
    }
}

#[tokio::test]
async fn a_request_whose_answer_repeats_its_message_is_answered_or_not_done() {
    let utf8 = json!({ "message": "x".repeat(MESSAGE_BYTES) }).to_string().into_bytes();
    // Its answer is twice as long.
    let latin = [&br#"{"message":""#[..], &[0xe9; MESSAGE_BYTES / 2], br#""}"#].concat();
    for body in [utf8, latin] {
        let mut statuses = Vec::new();
        for bytes in sizes() {
            let service = start(bytes).await;
            let typed = "content-type: application/json; charset=latin1\r\n";
            let status = service.ask_at(service.addresses[0], "POST", "/enqueue", typed, &body).await.status;
            assert_eq!(service.node.last_asked().is_some(), status == 200, "{status} with {bytes}");
            statuses.push(status);
            service.get("/dequeue").await;
            let status = service.ask_at(service.addresses[0], "POST", "/ack", typed, &body).await.status;
            let was_asked = matches!(service.node.last_asked(), Some(Request::Ack(_)));
            assert_eq!(was_asked, status == 200, "/ack: {status} with {bytes}");
        }
        assert!(statuses.contains(&200) && statuses.contains(&503), "{statuses:?}");
    }
}

#[tokio::test]
async fn a_change_whose_answer_finds_no_room_is_not_reported_as_not_done() {
    let service = start(1_000).await;
    // As long as the names of many holders.
    service.node.change(|world| drop(world.locks.insert("l".into(), ("c".repeat(MESSAGE_BYTES), 1))));
    let answer = service.post("/v1/lock/force-release", r#"{"lock":"l"}"#).await;
    assert_eq!((answer.status, &answer.json()["outcome"]), (503, &json!("unknown")));
}

#[tokio::test]
async fn acknowledgements_are_not_reported_as_not_done_if_the_next_messages_go_back() {
    let service = start(1_000).await;
    let waiting = [(1, "x".repeat(MESSAGE_BYTES).into())].into();
    service.node.change(|world| drop(world.queues.insert("q".into(), waiting)));
    let answer = service.post("/v1/queue/ack-and-receive", r#"{"queue":"q","receipts":["a-c"]}"#).await;
    assert_eq!((answer.status, &answer.json()["outcome"]), (503, &json!("unknown")));
    service.node.change(|world| assert_eq!(world.taken_back.len(), 1));
}

#[tokio::test]
async fn a_small_request_is_served_although_all_memory_is_taken() {
    let service = start(0).await;
    let lock = r#"{"lock_name":"l","client_id":"c"}"#;
    let message = r#"{"message":"m"}"#;
    for (path, body) in [("/lock/acquire", lock), ("/lock/release", lock), ("/enqueue", message)] {
        assert_eq!(service.post(path, body).await.status, 200, "{path}");
    }
}
