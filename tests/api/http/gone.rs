//! An answer that brings a lock or a message, for a client that has closed its connection or half of it.

use std::io::Write;
use std::net::{Shutdown, TcpStream};

use serde_json::json;
use trine_http::http::RestOptions;
use trine_testkit::wait;

use super::plain::{Service, read};

/// Each request that wins something from a node with two messages in the queue `q`.
fn winning_requests() -> [String; 4] {
    let post = |path: &str, body: serde_json::Value| {
        let body = body.to_string();
        format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    };
    [
        post("/lock/acquire", json!({ "lock_name": "a", "client_id": "c", "wait_ms": 9_000 })),
        post("/v1/lock/acquire", json!({ "lock": "b", "client": "c", "lease_ms": 9_000, "wait_ms": 9_000 })),
        "GET /dequeue?queue=q HTTP/1.1\r\nhost: localhost\r\n\r\n".to_owned(),
        post("/v1/queue/receive", json!({ "queue": "q" })),
    ]
}

async fn start() -> Service {
    let service = Service::start(RestOptions::default()).await;
    service.node.change(|world| drop(world.queues.insert("q".into(), [(1, "1".into()), (2, "2".into())].into())));
    service
}

/// Blocks, so the service on the same thread finds the request and what follows it at once.
async fn send(service: &Service, request: &str) -> TcpStream {
    let mut stream = service.connect().await.into_std().unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn taken_back(service: &Service) -> usize {
    let mut count = 0;
    service.node.change(|world| count = world.taken_back.len());
    count
}

#[tokio::test]
async fn what_is_won_for_a_client_that_has_closed_its_connection_goes_back() {
    let service = start().await;
    for (before, request) in winning_requests().iter().enumerate() {
        drop(send(&service, request).await);
        wait::until(request, wait::PATIENCE, async || (taken_back(&service) == before + 1).then_some(())).await;
    }
}

#[tokio::test]
async fn a_client_that_has_closed_only_its_sending_side_keeps_what_it_wins() {
    let service = start().await;
    for request in winning_requests() {
        let stream = send(&service, &request).await;
        stream.shutdown(Shutdown::Write).unwrap();
        let answer = read(&mut tokio::net::TcpStream::from_std(stream).unwrap()).await;
        assert_eq!(answer.status, 200, "{request}");
        assert_eq!(taken_back(&service), 0, "{request}");
    }
}
