//! Time limits, the connection limit, and shutdown: each test triggers one.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use trine_gateway::request_memory::RequestMemory;
use trine_http::http::RestOptions;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_testkit::http::Answer;

use super::plain::{Service, read};

/// Longer than any limit that a test sets, far shorter than any default.
const SOON: Duration = Duration::from_secs(4);

/// Reads until the service closes the connection, which has to be soon.
async fn closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    // A reset closes it, too.
    drop(timeout(SOON, stream.read_to_end(&mut bytes)).await.expect("the connection is still open"));
    bytes
}

#[tokio::test]
async fn a_head_that_drips_in_is_cut_off() {
    let service = Service::start(RestOptions { head_ms_max: 400, ..Default::default() }).await;
    let (mut reading, mut writing) = service.connect().await.into_split();
    let dripping = tokio::spawn(async move {
        writing.write_all(b"GET /dequeue HTTP/1.1\r\nhost: localhost\r\n").await.unwrap();
        // Each line comes well within the time limit, but the head never ends.
        while writing.write_all(b"x-slow: loris\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let mut bytes = Vec::new();
    drop(timeout(SOON, reading.read_to_end(&mut bytes)).await.expect("the service waits for a slow head without end"));
    assert!(bytes.is_empty(), "{}", String::from_utf8_lossy(&bytes));
    timeout(SOON, dripping).await.expect("the socket still accepts lines").unwrap();
    assert_eq!(service.node.last_asked(), None);
}

#[tokio::test]
async fn a_connection_that_says_nothing_or_nothing_more_is_closed() {
    let service = Service::start(RestOptions { head_ms_max: 300, ..Default::default() }).await;
    assert!(closed(&mut service.connect().await).await.is_empty());
    let service = Service::start(RestOptions { keep_alive_ms: 0, ..Default::default() }).await;
    let mut stream = service.connect().await;
    stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let answer = closed(&mut stream).await;
    assert!(answer.starts_with(b"HTTP/1.1 200 OK"), "kept alive, answered, then closed");
}

#[tokio::test]
async fn a_rest_between_two_requests_may_be_longer_than_a_head() {
    let service = Service::start(RestOptions { head_ms_max: 100, ..Default::default() }).await;
    let mut stream = service.connect().await;
    for _ in 0..2 {
        stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"}") {
            assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "closed between requests");
        }
        let answer = Answer::parse(&answer);
        assert_eq!(
            (answer.header("connection"), answer.header("keep-alive")),
            (Some("keep-alive"), Some("timeout=75"))
        );
        timeout(Duration::from_millis(300), stream.read_u8()).await.expect_err("closed between requests");
    }
    // The head of the next request has its own limit again.
    stream.write_all(b"GET /healthz").await.unwrap();
    assert!(closed(&mut stream).await.is_empty());
    assert_eq!(service.get("/healthz").await.header("keep-alive"), None, "the client wants no further request");
}

#[tokio::test]
async fn a_client_that_closed_its_sending_side_gets_its_answer_in_the_end() {
    let service = Service::start(RestOptions { deadline_ms: 1_200, ..Default::default() }).await;
    let body = "x".repeat(VALUE_BYTES_MAX - 2);
    service.post("/cache/write", &json!({ "key": "k", "data": body }).to_string()).await;
    let mut stream = service.connect().await;
    // Two requests, and a long answer that does not fit into the buffers.
    let request = "GET /cache/read?key=k HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(2);
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let answers = closed(&mut stream).await;
    assert_eq!(String::from_utf8(answers).unwrap().matches(&body).count(), 2);
    // An answer that takes longer than the time after which the service asks whether the client is still there.
    service.node.change(|world| world.silent = true);
    let mut stream = service.connect().await;
    stream.write_all(b"GET /dequeue HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    stream.shutdown().await.unwrap();
    let answer = timeout(SOON, read(&mut stream)).await.expect("no answer");
    assert_eq!(answer.json()["outcome"], "unknown");
    answer.detail(503);
}

#[tokio::test]
async fn a_request_ends_with_the_client_that_closed_its_connection() {
    let service = Service::start(RestOptions { deadline_ms: 60_000, ..Default::default() }).await;
    service.node.change(|world| world.silent = true);
    // Another request behind the first one must not hide the end.
    for behind in ["", "GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n"] {
        let mut stream = service.connect().await;
        let request = format!("GET /dequeue HTTP/1.1\r\nhost: localhost\r\n\r\n{behind}");
        stream.write_all(request.as_bytes()).await.unwrap();
        while service.node.waiting() == 0 {
            tokio::task::yield_now().await;
        }
        drop(stream);
        let ended = async {
            while service.node.waiting() > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(SOON, ended).await.expect("the request outlives its client");
    }
}

#[tokio::test]
async fn a_kept_connection_serves_request_after_request() {
    let service = Service::start(RestOptions::default()).await;
    let mut stream = service.connect().await;
    for _ in 0..3 {
        stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"}") {
            assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "closed between requests");
        }
    }
}

#[tokio::test]
async fn a_body_that_drips_in_is_told_so() {
    let service = Service::start(RestOptions { body_ms_max: 300, ..Default::default() }).await;
    let mut stream = service.connect().await;
    let head = "POST /enqueue HTTP/1.1\r\nhost: localhost\r\ncontent-length: 100\r\n\r\n{\"mess";
    stream.write_all(head.as_bytes()).await.unwrap();
    timeout(SOON, read(&mut stream)).await.expect("the service waits for a slow body").detail(408);
    assert_eq!(service.node.last_asked(), None);
}

#[tokio::test]
async fn a_client_that_does_not_read_its_answers_is_cut_off() {
    let service = Service::start(RestOptions { write_ms_max: 300, ..Default::default() }).await;
    let message = "x".repeat(VALUE_BYTES_MAX - 2);
    service.post("/cache/write", &json!({ "key": "k", "data": message }).to_string()).await;
    let mut stream = service.connect().await;
    // The answers are more than the buffers of two sockets hold, and the client reads none.
    let request = "GET /cache/read?key=k HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(40);
    stream.write_all(request.as_bytes()).await.unwrap();
    // Reading would empty the buffers, so the test writes until that fails: then the service has closed the connection.
    let gone = async {
        while stream.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(SOON, gone).await.expect("the service keeps an answer that nobody reads without end");
}

#[tokio::test]
async fn a_node_that_does_not_answer_is_503_at_the_deadline() {
    let service = Service::start(RestOptions { deadline_ms: 100, ..Default::default() }).await;
    service.node.change(|world| world.silent = true);
    let answer = timeout(SOON, service.get("/dequeue")).await.expect("a request hangs");
    answer.detail(503);
    assert_eq!((answer.json()["outcome"].as_str(), answer.header("retry-after")), (Some("unknown"), Some("1")));
    assert_eq!(service.get("/healthz").await.status, 200, "a request that needs no group is answered");
}

#[tokio::test]
async fn a_connection_too_many_is_told_so_and_a_free_slot_is_used_again() {
    let service = Service::start(RestOptions { connections_max: 2, ..Default::default() }).await;
    let mut kept = Vec::new();
    for _ in 0..2 {
        let mut stream = service.connect().await;
        stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
        kept.push(stream);
    }
    // Silent connections beyond the limit keep no probe out.
    let mut silent = Vec::new();
    for _ in 0..40 {
        silent.push(service.connect().await);
    }
    assert_eq!(service.get("/readyz").await.status, 200);
    let answer = service.get("/").await;
    answer.detail(503);
    assert_eq!(answer.header("retry-after"), Some("3"));
    drop(kept);
    let served = async {
        loop {
            let mut stream = service.connect().await;
            let request = b"GET / HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
            stream.write_all(request).await.unwrap();
            if read(&mut stream).await.status == 200 {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(SOON, served).await.expect("a closed connection makes no room");
}

#[tokio::test]
async fn one_address_cannot_take_all_slots() {
    let options = RestOptions { connections_max: 3, connections_of_address_max: 2, ..Default::default() };
    let service = Service::start(options).await;
    let request = b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let mut kept = Vec::new();
    for _ in 0..2 {
        let mut stream = service.connect().await;
        stream.write_all(request).await.unwrap();
        assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
        kept.push(stream);
    }
    let refused = service.get("/").await;
    refused.detail(503);
    assert!(refused.text().contains("this address"), "{}", refused.text());
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let mut other = socket.connect(service.addresses[0]).await.unwrap();
    other.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await.unwrap();
    assert_eq!(read(&mut other).await.status, 200, "another address finds a slot");
}

#[tokio::test]
async fn a_body_for_which_there_is_no_memory_is_told_so() {
    let service = Service::start(RestOptions { memory: RequestMemory::new(1_000), ..Default::default() }).await;
    let body = |length: usize| json!({ "message": "x".repeat(length) }).to_string();
    let answer = service.post("/enqueue", &body(20_000)).await;
    answer.detail(503);
    assert_eq!(answer.json()["code"], "Overloaded");
    assert_eq!(service.post("/enqueue", &body(500)).await.status, 200);
}

#[tokio::test]
async fn at_shutdown_idle_connections_close_and_requests_under_way_are_answered() {
    let service = Service::start(RestOptions { deadline_ms: 300, ..Default::default() }).await;
    let mut idle = service.connect().await;
    idle.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    assert_ne!(idle.read(&mut [0; 1024]).await.unwrap(), 0);
    service.node.change(|world| world.silent = true);
    let mut busy = service.connect().await;
    busy.write_all(b"GET /dequeue HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    while service.node.last_asked().is_none() {
        tokio::task::yield_now().await;
    }
    service.shutdown.cancel();
    assert!(closed(&mut idle).await.is_empty());
    timeout(SOON, read(&mut busy)).await.expect("no answer").detail(503);
    timeout(SOON, service.task).await.expect("the service does not end").unwrap();
    assert!(TcpStream::connect(service.addresses[0]).await.is_err(), "nobody listens any more");
}

#[tokio::test]
async fn a_request_that_crosses_the_shutdown_gets_an_answer_that_closes_its_connection() {
    let service = Service::start(RestOptions::default()).await;
    let request = b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let mut used = service.connect().await;
    used.write_all(request).await.unwrap();
    assert_ne!(used.read(&mut [0; 1024]).await.unwrap(), 0);
    service.shutdown.cancel();
    // The service runs on this thread, and now sees the shutdown first.
    for _ in 0..3 {
        tokio::task::yield_now().await;
    }
    used.write_all(request).await.unwrap();
    assert_eq!(read(&mut used).await.header("connection"), Some("close"));
}

#[tokio::test]
async fn an_unhealthy_node_closes_the_connection_so_that_a_balancer_chooses_again() {
    use trine_protocol::ErrorCode::{BusLeaseLapsed, NoLeader, NotReady, QueueFull};

    let service = Service::start(RestOptions::default()).await;
    let request = "POST /enqueue HTTP/1.1\r\nhost: localhost\r\ncontent-length: 15\r\n\r\n{\"message\":\"m\"}";
    for (code, closes) in [(NoLeader, true), (NotReady, true), (BusLeaseLapsed, true), (QueueFull, false)] {
        service.node.fail(code);
        let mut stream = service.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        let head = String::from_utf8(head).unwrap().to_lowercase();
        assert!(head.starts_with("http/1.1 503"), "{head}");
        assert_eq!(head.contains("connection: close"), closes, "{head}");
    }
}

#[tokio::test]
async fn what_is_no_http_is_turned_away() {
    let service = Service::start(RestOptions::default()).await;
    let head_too_long = [&b"GET / HTTP/1.1\r\nx: "[..], &[b'x'; 100_000]].concat();
    for bytes in
        [&b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\x00\x00\x00\x00"[..], b"hello\r\n\r\n", &head_too_long]
    {
        let mut stream = service.connect().await;
        // The service may close the connection before it has read everything.
        drop(stream.write_all(bytes).await);
        let answer = closed(&mut stream).await;
        assert!(answer.is_empty() || answer.starts_with(b"HTTP/1.1 4"), "{}", String::from_utf8_lossy(&answer));
    }
    assert_eq!(service.get("/healthz").await.status, 200);
}
