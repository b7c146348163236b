//! Server-sent events with a bad request, a node that fails, and a reader that is gone or slow. `v1` has the ordinary cases.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use trine_gateway::{CallOptions, Gateway, Pushes};
use trine_http::http::{RestOptions, serve};
use trine_protocol::cluster::NodeStatus;
use trine_protocol::queue::{EventsRead, JobEvent};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_testkit::wait;

use super::plain::Service;
use crate::support::fake::Fake;

const REQUEST: &[u8] = b"GET /v1/queue/events?queue=q&id=1 HTTP/1.1\r\nhost: localhost\r\n\r\n";
const SOON: Duration = Duration::from_secs(60);
const EVENT_BYTES: usize = 256 * 1024;

#[tokio::test]
async fn a_wrong_request_gets_its_status_before_any_event() {
    let service = Service::start(RestOptions::default()).await;
    for (query, headers, told) in [
        ("queue=q", "", "/id is missing"),
        ("queue=q&id=one", "", "/id must be an integer"),
        ("queue=q&id=1&id=2", "", "/id is given twice"),
        ("queue=q&id=1&aftr=2", "", "did you mean 'after'?"),
        ("queue=q&id=1&partition=64", "", "/partition must be an integer from 0 to 63"),
        ("queue=%FF&id=1", "", "must be UTF-8"),
        ("queue=q&id=1", "last-event-id: -1\r\n", "Last-Event-ID must be"),
    ] {
        let target = format!("/v1/queue/events?{query}");
        let detail = service.ask_at(service.addresses[0], "GET", &target, headers, b"").await.detail(422);
        assert!(detail.contains(told), "{query}: {detail}");
    }
    assert_eq!(service.node.last_asked(), None);
    assert_eq!(service.ask("PUT", "/v1/queue/events", "").await.header("allow"), Some("GET, HEAD, POST, OPTIONS"));
    let for_health = Service::start(RestOptions::default().for_health()).await;
    assert_eq!(for_health.get("/v1/queue/events?queue=q&id=1").await.status, 404);
}

#[tokio::test]
async fn only_the_pages_of_an_allowed_site_may_read_the_events() {
    let service = Service::start(RestOptions { origins: vec!["https://a.example".into()], ..Default::default() }).await;
    service.node.fail(ErrorCode::NoLeader);
    for (origin, allowed) in [("https://a.example", Some("https://a.example")), ("https://b.example", None)] {
        let (target, headers) = ("/v1/queue/events?queue=q&id=1", format!("origin: {origin}\r\n"));
        let answer = service.ask_at(service.addresses[0], "HEAD", target, &headers, b"").await;
        assert_eq!((answer.status, answer.header("access-control-allow-origin")), (200, allowed));
    }
}

#[tokio::test]
async fn a_node_without_a_leader_ends_the_response_so_that_a_browser_tries_again() {
    let service = Service::start(RestOptions { deadline_ms: 100, ..RestOptions::default() }).await;
    service.node.change(|world| world.failure = Some(Error::new(ErrorCode::NoLeader, "no\n\ndata: majority")));
    let (mut socket, mut text) = (service.connect().await, String::new());
    socket.write_all(REQUEST).await.unwrap();
    socket.read_to_string(&mut text).await.unwrap();
    assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("\r\n0\r\n\r\n"), "{text}");
    assert!(text.contains("majority") && !text.contains("\ndata:"), "{text}");
}

#[tokio::test]
async fn the_wait_of_a_reader_ends_with_its_connection() {
    let service = Service::start(RestOptions { deadline_ms: 600_000, ..RestOptions::default() }).await;
    service.node.change(|world| world.failure = Some(Error::new(ErrorCode::NoLeader, "an election")));
    let mut socket = service.connect().await;
    socket.write_all(REQUEST).await.unwrap();
    // With unread bytes, the close would be a reset.
    let mut text = Vec::new();
    while !text.ends_with(b"retry: 1000\n\n\r\n") {
        text.push(socket.read_u8().await.unwrap());
    }
    service.node.change(|world| world.silent = true);
    wait::until("the wait", SOON, async || (service.node.waiting() == 1).then_some(())).await;
    while socket.try_read(&mut [0; 1_024]).is_ok() {}
    drop(socket);
    wait::until("its end", SOON, async || (service.node.waiting() == 0).then_some(())).await;
}

/// A node with a stream that never ends. It counts the pages that were read.
#[derive(Clone)]
struct Endless(Arc<AtomicUsize>);

impl Gateway for Endless {
    async fn call(&self, _: Request, _: CallOptions) -> Result<Response, Error> {
        let mut page = EventsRead::default();
        page.after = self.0.fetch_add(1, Relaxed) as u64 + 1;
        let value = format!("\"{}\"", "x".repeat(EVENT_BYTES));
        page.events.push(JobEvent { offset: page.after, value, ..JobEvent::default() });
        Ok(Response::ReadEvents(page))
    }

    fn listen(&self, _: u64) -> Option<Pushes> {
        None
    }

    fn status(&self) -> NodeStatus {
        Fake::new().status()
    }

    fn readiness(&self) -> Result<(), String> {
        Ok(())
    }

    fn metrics(&self) -> String {
        String::new()
    }
}

#[tokio::test]
async fn the_node_does_not_read_ahead_of_a_reader_that_has_stopped_and_disconnects_it() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (pages, options) = (Arc::default(), RestOptions { write_ms_max: 1_000, ..RestOptions::default() });
    tokio::spawn(serve(vec![listener], Endless(Arc::clone(&pages)), options, CancellationToken::new()));
    socket.write_all(REQUEST).await.unwrap();
    wait::until("the disconnect", SOON, async || socket.write_all(b" ").await.err()).await;
    // The buffers of the two sockets hold a few MiB.
    let read_bytes = pages.load(Relaxed) * EVENT_BYTES;
    assert!((1..16 * 1024 * 1024).contains(&read_bytes), "{read_bytes} bytes");
}
