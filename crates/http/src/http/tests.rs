//! Every route, asked by clients with and without permissions.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use trine_access::{Access, Authorizer, Digest, Rules};
use trine_gateway::{CallOptions, Gateway, Pushes};
use trine_primitives::ids::NodeId;
use trine_protocol::build::Build;
use trine_protocol::cluster::NodeStatus;
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_settings::Port;
use trine_settings::{Secret, TlsMode};
use trine_testkit::certificates::CertificateAuthority;
use trine_testkit::http::Answer;
use trine_tls::{Acceptor, Tls};

use super::{RestOptions, serve};
use crate::compat::field::Presence;
use crate::compat::openapi;
use crate::compat::table::{Operation, ROUTES, Route};
use crate::v1;

/// A node that has nothing.
#[derive(Clone)]
struct Bare;

impl Gateway for Bare {
    async fn call(&self, _: Request, _: CallOptions) -> Result<Response, Error> {
        Err(Error::new(ErrorCode::NotReady, "the request came through"))
    }

    fn listen(&self, _: u64) -> Option<Pushes> {
        None
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            node: "node1".into(),
            cluster_id: 7,
            incarnation: 1,
            version: String::new(),
            uptime_ms: 0,
            nodes: Vec::new(),
            groups: Vec::new(),
            nodes_version: 0,
            outside: String::new(),
            level: 1,
            build: Build::default(),
            security: Box::default(),
            near_limits: Vec::new(),
        }
    }

    fn readiness(&self) -> Result<(), String> {
        Ok(())
    }

    fn metrics(&self) -> String {
        "trine_up 1\n".into()
    }
}

/// Serves with this access file on a free port of this machine.
async fn start(file: &str) -> (SocketAddr, CancellationToken) {
    start_with(file, RestOptions::default()).await
}

async fn start_with(file: &str, options: RestOptions) -> (SocketAddr, CancellationToken) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let access = Access::new(PathBuf::new(), Secret::default(), Rules::parse(file).unwrap());
    let shutdown = CancellationToken::new();
    let authorizer = Authorizer::new(Bare, Some(Arc::new(access)));
    tokio::spawn(serve(vec![listener], authorizer, options, shutdown.clone()));
    (address, shutdown)
}

async fn ask(address: SocketAddr, method: &str, target: &str, headers: &str, body: &str) -> Answer {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!(
        "{method} {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.unwrap();
    Answer::parse(&bytes)
}

async fn ask_route(address: SocketAddr, route: &Route, headers: &str) -> Answer {
    let needed = route.query.iter().filter(|field| field.presence == Presence::Required);
    let query: Vec<String> = needed.map(|field| format!("{}=x", field.name)).collect();
    let target = format!("{}?{}", route.path, query.join("&"));
    let example =
        openapi::stored()["paths"][route.path]["post"]["requestBody"]["content"]["application/json"]["example"].take();
    let body = if example.is_null() { String::new() } else { example.to_string() };
    ask(address, route.verb, &target, headers, &body).await
}

#[tokio::test]
async fn each_route_needs_a_permission_unless_it_says_nothing_that_is_stored() {
    let token = Digest::of(b"token");
    let file = format!(
        "[identity.all]\ntokens = [\"{token}\"]\nmay = [\"queue:* *\", \"lock:* *\", \"cache:* *\", \"node:metrics\"]\n"
    );
    let (address, shutdown) = start(&file).await;
    for route in ROUTES {
        let free = matches!(
            route.operation,
            Operation::Describe
                | Operation::Docs
                | Operation::Redoc
                | Operation::OpenApi
                | Operation::Healthz
                | Operation::Readyz
        );
        let refused = ask_route(address, route, "").await;
        assert_eq!(refused.status == 403, !free, "{} without a token: {refused:?}", route.path);
        if !free {
            assert_eq!(refused.json()["code"], "Forbidden", "{}", route.path);
        }
        let allowed = ask_route(address, route, "authorization: Bearer token\r\n").await;
        assert!(![401, 403].contains(&allowed.status), "{} with a token: {allowed:?}", route.path);
    }
    shutdown.cancel();
}

#[tokio::test]
async fn a_wrong_token_is_refused_before_the_body_is_received() {
    let (address, shutdown) = start("[identity.anyone]\nmay = [\"queue:* *\"]\n").await;
    let answer = ask(address, "POST", "/enqueue", "authorization: Bearer sesame\r\n", "").await;
    assert_eq!((answer.status, answer.header("www-authenticate")), (401, Some("Bearer")));
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = "POST /enqueue HTTP/1.1\r\nhost: localhost\r\nauthorization: Basic x\r\ncontent-length: 1000\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.unwrap();
    let answer = Answer::parse(&bytes);
    assert_eq!((answer.status, answer.header("connection")), (401, Some("close")));
    shutdown.cancel();
}

#[tokio::test]
async fn a_request_under_a_foreign_name_is_told_the_option() {
    let (address, shutdown) = start("").await;
    for (host, status) in [("evil.example:8000", 421), ("127.0.0.1:8000", 200)] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let head = format!("GET /healthz HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await.unwrap();
        let answer = Answer::parse(&bytes);
        assert_eq!(answer.status, status, "{host}");
        assert_eq!(answer.text().contains("--http-host evil.example"), status == 421, "{answer:?}");
    }
    shutdown.cancel();
}

#[tokio::test]
async fn an_address_for_health_has_no_other_route() {
    let options = RestOptions::default().for_health();
    let (address, shutdown) = start_with("[identity.anyone]\nmay = [\"node:metrics\"]\n", options).await;
    for route in ROUTES {
        let is_there = ask_route(address, route, "").await.status != 404;
        assert_eq!(is_there, ["/healthz", "/readyz", "/metrics"].contains(&route.path), "{}", route.path);
    }
    for route in v1::all() {
        assert_eq!(ask(address, "POST", route.path, "", route.example).await.status, 404, "{}", route.path);
    }
    shutdown.cancel();
}

#[tokio::test]
async fn probes_need_no_tls_at_an_address_for_health() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node1.pem");
    std::fs::write(&path, CertificateAuthority::new("main").node("node1")).unwrap();
    let tls = Tls::read(&path, NodeId::numbered(1)).unwrap();
    let options = RestOptions { acceptor: Acceptor::new(&tls, TlsMode::Demand, Port::Http), ..RestOptions::default() };
    for (options, status) in [(options.clone(), 400), (options.for_health(), 200)] {
        let (address, shutdown) = start_with("", options).await;
        assert_eq!(ask(address, "GET", "/healthz", "", "").await.status, status);
        shutdown.cancel();
    }
}

#[tokio::test]
async fn a_receive_of_sqs_above_the_limit_of_connections_gets_an_empty_answer() {
    let sqs = Some(Arc::new(crate::sqs::Endpoint::new("0".repeat(12), None)));
    let (address, shutdown) = start_with("", RestOptions { sqs, connections_max: 0, ..RestOptions::default() }).await;
    for (headers, body, status, words) in [
        ("x-amz-target: AmazonSQS.ReceiveMessage\r\n", "{}", 200, "{}"),
        ("", "Action=ReceiveMessage", 200, "<ReceiveMessageResult/>"),
        ("", "Action=DeleteMessageBatch", 400, "<Code>"),
        ("", "Action=SendMessage", 503, "<Code>RequestThrottled</Code>"),
    ] {
        let answer = ask(address, "POST", "/", headers, body).await;
        assert!(answer.status == status && answer.text().contains(words), "{}", answer.text());
    }
    shutdown.cancel();
}

#[tokio::test]
async fn identities_take_turns_behind_one_address_and_a_probe_always_gets_through() {
    let identity =
        |name: &str| format!("[identity.{name}]\ntokens = [\"{}\"]\nmay = []\n", Digest::of(name.as_bytes()));
    let file = identity("a") + &identity("b") + "[identity.anyone]\nmay = []\nconnections_max = 1\n";
    let options = RestOptions { connections_of_address_max: 4, body_ms_max: 600_000, ..RestOptions::default() };
    let (address, shutdown) = start_with(&file, options).await;
    let (a, b) = ("authorization: Bearer a\r\n", "authorization: Bearer b\r\n");
    let mut busy = Vec::new();
    for who in [a, a, a, ""] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let head = format!("POST /enqueue HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\n{who}");
        stream.write_all(format!("{head}content-length: 9\r\n\r\n").as_bytes()).await.unwrap();
        stream.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).await.unwrap();
        busy.push(stream);
    }
    assert_eq!(ask(address, "GET", "/", a, "").await.json()["code"], "TooManyConnections");
    assert_eq!(ask(address, "GET", "/readyz", "", "").await.status, 200);
    assert_eq!(ask(address, "GET", "/openapi.json", b, "").await.status, 200);
    let mut bytes = Vec::new();
    busy[0].read_to_end(&mut bytes).await.unwrap();
    assert!(Answer::parse(&bytes).text().contains("this identity has the most"));
    shutdown.cancel();
}

#[tokio::test]
async fn work_that_has_begun_is_served_above_the_limit_of_connections() {
    let options = RestOptions { connections_max: 0, ..RestOptions::default() };
    let (address, shutdown) = start_with("[identity.anyone]\nmay = [\"queue:* *\", \"lock:* *\"]\n", options).await;
    let send = ask(address, "POST", "/v1/queue/send", "", "{}").await;
    assert_eq!((send.status, send.header("retry-after")), (503, Some("3")));
    // More requests than may stay at once, so each must give its place back.
    for path in [super::dispatch::CONTINUING_WORK; 2].concat() {
        let answer = ask(address, "POST", path, "", "{}").await;
        assert!([400, 422].contains(&answer.status), "{path} reads its body, which lacks members: {answer:?}");
    }
    shutdown.cancel();
}
