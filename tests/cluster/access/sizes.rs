//! Every command and every route with each field at its largest and beyond, with and without permission, on a real
//! node. And what the node's audit log says about a flood.

use std::time::Duration;

use bytes::Bytes;
use rustix::process::Signal;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use trine::native::Connection;
use trine_gateway::request_memory::REQUESTS_BYTES_MAX;
use trine_primitives::random::Random;
use trine_protocol::cache::{DeletePrefix, Get};
use trine_protocol::cluster::ListRefusals;
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::Hello;
use trine_protocol::limits::{CREDENTIALS_BYTES_MAX, HANDSHAKE_BYTES_MAX, NAME_BYTES_MAX};
use trine_protocol::{Command, Error, ErrorCode, Request};
use trine_testkit::http::{self, Answer};
use trine_testkit::ports::{CLIENT, LOCK_HTTP};
use trine_testkit::process::{Process, peak_resident_bytes};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait::PATIENCE;

use crate::TRINE;
use crate::support::largest::{commands, routes};

const SEED: u64 = 31;
/// The tokens of a client without permissions and of one with all.
const STRANGER: &str = "";
const ADMIN: &str = "admin";
/// The growth of a node's peak while one client without permissions sends one request at a time: an identity's
/// `bytes_max`.
const STRANGER_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Bytes of an error, which may name what it is about but does not repeat what is too large.
const ERROR_BYTES_MAX: usize = 32 * 1024;
/// Bytes of a log line that `trine up` does not split.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// One node with one group, so that any names may stand together.
struct Node {
    process: Process,
    sandbox: Sandbox,
    peak_at_start: u64,
}

impl Node {
    async fn start(log_format: &str) -> Self {
        let sandbox = Sandbox::busy(TRINE);
        let identity = |name: &str, may: &str| {
            format!("[identity.{name}]\ntokens = [\"sha256:{}\"]\nmay = [{may}]\n", hex::encode(Sha256::digest(name)))
        };
        let all = r#""queue:* *", "lock:* *", "cache:* *", "cluster:*", "node:metrics""#;
        std::fs::write(sandbox.folder().join("access.toml"), identity(ADMIN, all) + &identity("b", r#""cache:* b/*""#))
            .expect("the access file");
        let line = format!(
            "serve --node node1 --member {} --listen-http {} --data-dir data --cluster-id 5eed --groups 1 \
             --access access.toml --open-port client --open-port http --log info --log-format {log_format}",
            sandbox.member(1),
            sandbox.address(LOCK_HTTP, 1)
        );
        let process = sandbox.start("node1", line.split_whitespace());
        sandbox.ready(&[1]).await;
        Self { peak_at_start: peak_resident_bytes(process.pid()), process, sandbox }
    }

    async fn connect(&self, token: &str) -> Asking {
        let stream = TcpStream::connect(self.sandbox.address(CLIENT, 1)).await.expect("a connection");
        let mut connection = Connection::new(stream);
        connection.put_frame(&Hello::client("test", token.to_owned().into()).to_frame()).expect("a small frame");
        assert_eq!(connection.read_frame().await.expect("an answer").expect("an answer").kind, Kind::Welcome);
        Asking { connection, id: 0 }
    }

    async fn ask_over_http(&self, token: &str, line: &str, body: &str) -> Answer {
        let address = self.sandbox.address(LOCK_HTTP, 1);
        let token = if token == STRANGER { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
        let head = format!("Host: {address}\r\nConnection: close\r\nContent-Length: {}\r\n{token}", body.len());
        let mut stream = TcpStream::connect(address).await.expect("a connection");
        stream.write_all(format!("{line} HTTP/1.1\r\n{head}\r\n{body}").as_bytes()).await.expect("the node reads");
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.expect("an answer");
        Answer::parse(&answer)
    }

    #[track_caller]
    fn stays_within_its_memory(&self, token: &str, what: &str) -> u64 {
        let grown = peak_resident_bytes(self.process.pid()).saturating_sub(self.peak_at_start);
        let allowed = if token == STRANGER { STRANGER_BYTES_MAX } else { REQUESTS_BYTES_MAX as u64 };
        assert!(grown <= allowed, "'{token}', {what}: the node has grown by {} MiB", grown >> 20);
        grown >> 20
    }

    /// Stops the node, and returns its audit events. They are JSON and numbered without a gap, and no line acts.
    async fn stop(mut self) -> Vec<Value> {
        assert_eq!(self.connect(ADMIN).await.call(ListRefusals {}).await, None);
        self.process.signal(Signal::TERM);
        assert!(self.process.exit_within(PATIENCE).success());
        let mut events = Vec::new();
        for line in self.process.printed().lines() {
            assert!(line.len() <= LINE_BYTES_MAX && trine_text::printable::escaped(line) == line, "{line:.300?}");
            let event = match serde_json::from_str::<Value>(line) {
                Ok(json) => json["fields"]["message"].as_str().filter(|_| json["target"] == "audit").map(str::to_owned),
                Err(_) => line.split_once(" audit: ").map(|(_, event)| event.to_owned()),
            };
            events.extend(event.map(|event| serde_json::from_str::<Value>(&event).expect("an event is JSON")));
        }
        assert!(!events.is_empty() && events.iter().zip(1..).all(|(event, number)| event["number"] == number));
        events
    }
}

struct Asking {
    connection: Connection<TcpStream>,
    id: u64,
}

impl Asking {
    async fn call(&mut self, request: impl Into<Request>) -> Option<Error> {
        let request = request.into();
        self.send(request.command(), request.encode_body(&RequestHeader::default())).await
    }

    /// Returns the error, if the answer is one.
    async fn send(&mut self, command: Command, body: Bytes) -> Option<Error> {
        self.id += 1;
        let frame = Frame { kind: Kind::Request, id: self.id, command: command.code(), body };
        self.connection.put_frame(&frame).expect("it fits a frame");
        loop {
            let frame = timeout(PATIENCE, self.connection.read_frame()).await.expect("an answer in time");
            match frame.expect("a frame").expect("an open connection") {
                Frame { kind: Kind::Response, .. } => return None,
                frame @ Frame { kind: Kind::Error | Kind::Goodbye, .. } => {
                    return Some(frame.decode_error().expect("an error"));
                }
                _ => {}
            }
        }
    }
}

#[tokio::test]
#[ignore = "slow: gigabytes of requests"]
async fn every_command_at_its_largest_and_beyond_leaves_a_node_within_its_memory() {
    let schema: Value = serde_json::from_str(include_str!("../../../protocol/schema.json")).expect("JSON");
    let mut random = Random::new(SEED);
    // No client may send the steps of transfers, so only the frame limits them.
    let for_clients = Command::ALL.iter().filter(|it| !matches!(it, Command::ApplyTransfer | Command::ReadTransfer));
    let cases: Vec<_> = for_clients.map(|it| (*it, commands::cases(&schema, *it, &mut random))).collect();
    let node = Node::start("text").await;
    for token in [STRANGER, ADMIN] {
        let (mut sent, mut done, mut grown) = (0, 0, 0);
        for (command, cases) in &cases {
            let mut asking = node.connect(token).await;
            for case in cases {
                let body = Bytes::from(case.body());
                let mut request = Request::decode(*command, &body).ok().map(|(_, request)| request);
                request.iter_mut().for_each(Request::cut_notes);
                let passing = request.filter(|request| case.is_valid || request.check().is_ok());
                let error = asking.send(*command, body).await;
                let what = format!("'{token}', {}: {:.300}", case.what, format!("{error:?}"));
                assert!(error.as_ref().is_none_or(|it| it.message.len() + it.hint.len() <= ERROR_BYTES_MAX), "{what}");
                let code = error.map(|error| error.code);
                let is_expected = match passing {
                    None => matches!(code, Some(ErrorCode::TooLarge | ErrorCode::InvalidArgument)),
                    Some(request) if token == STRANGER && !request.needs().is_empty() => {
                        code == Some(ErrorCode::Forbidden)
                    }
                    Some(_) => {
                        !matches!(code, Some(ErrorCode::Forbidden | ErrorCode::Internal | ErrorCode::MalformedBody))
                    }
                };
                assert!(is_expected, "{what}");
                (sent, done) = (sent + 1, done + usize::from(code.is_none()));
                grown = node.stays_within_its_memory(token, &case.what);
            }
        }
        println!("'{token}': {sent} requests, {done} done, {grown} MiB more at the peak");
        assert!(token == STRANGER || done >= sent / 10, "the valid requests are executed");
    }
    node.stop().await;
}

#[tokio::test]
#[ignore = "long: gigabytes of JSON"]
async fn every_route_at_its_largest_and_beyond_leaves_a_node_within_its_memory() {
    send_the_largest_requests_to(|_| true).await;
}

#[tokio::test]
#[ignore = "slow: hundreds of megabytes of JSON"]
async fn a_route_of_each_service_at_its_largest_leaves_a_node_within_its_memory() {
    send_the_largest_requests_to(|path| {
        ["/v1/queue/send", "/v1/lock/acquire", "/v1/cache/put", "/enqueue"].contains(&path)
    })
    .await;
}

async fn send_the_largest_requests_to(is_chosen: fn(&str) -> bool) {
    let node = Node::start("json").await;
    let api = routes::Api(http::get(node.sandbox.address(LOCK_HTTP, 1), "/openapi.json").expect("an answer").json());
    let mut faults = Vec::new();
    for token in [STRANGER, ADMIN] {
        let (mut sent, mut done, mut grown) = (0, 0, 0);
        for (method, path, route) in api.routes().filter(|(_, path, _)| is_chosen(path)) {
            for case in api.cases(route) {
                let what = format!("{path} {}", case.what);
                // The longest wait is as long as it says. The client leaves instead.
                let may_wait =
                    token == ADMIN && !case.is_beyond && (case.query.contains("wait") || case.body.contains("wait"));
                let line = format!("{method} {path}?{}", case.query);
                let within = if may_wait { Duration::from_millis(500) } else { PATIENCE };
                // Every client may see its own permissions.
                let is_public =
                    path == "/v1/access/show" || (route["parameters"].is_null() && route["requestBody"].is_null());
                let answer = timeout(within, node.ask_over_http(token, &line, &case.body)).await.ok();
                let is_expected = match &answer {
                    Some(Answer { status: ..400, .. }) => !case.is_beyond && (token == ADMIN || is_public),
                    Some(answer) => answer.status != 500 && answer.body.len() <= ERROR_BYTES_MAX,
                    None => may_wait,
                };
                done += usize::from(answer.as_ref().is_some_and(|answer| answer.status < 400));
                if !is_expected {
                    let answer = answer.map(|it| format!("{}, {} bytes: {:.200}", it.status, it.body.len(), it.text()));
                    faults.push(format!("'{token}', {what}: {answer:?}"));
                }
                sent += 1;
                grown = node.stays_within_its_memory(token, &what);
            }
        }
        println!("'{token}': {sent} requests, {done} done, {grown} MiB more at the peak");
        assert!(token == STRANGER || done >= sent / 10, "the valid requests are executed");
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    node.stop().await;
}

#[tokio::test]
async fn the_first_frame_at_its_largest_and_beyond_leaves_no_long_line_in_the_log() {
    let node = Node::start("text").await;
    let text = |bytes: usize| "\u{1}".repeat(bytes);
    let hello = |name, token| Hello::client(text(name), text(token).into()).to_frame();
    let far = HANDSHAKE_BYTES_MAX - 100;
    for (frame, want) in [
        (hello(NAME_BYTES_MAX, CREDENTIALS_BYTES_MAX), Some(ErrorCode::Unauthenticated)),
        (hello(far, 0), Some(ErrorCode::TooLarge)),
        (hello(1, far), Some(ErrorCode::TooLarge)),
        (hello(HANDSHAKE_BYTES_MAX, 0), Some(ErrorCode::FrameTooLarge)),
        (Frame::goodbye(&Error::new(ErrorCode::BadFrame, text(far))), None),
    ] {
        let mut stream = TcpStream::connect(node.sandbox.address(CLIENT, 1)).await.expect("a connection");
        stream.write_all(&frame.to_bytes().expect("a frame")).await.expect("the node reads");
        let answer = Connection::new(stream).read_frame().await.expect("a frame or the end");
        assert_eq!(answer.map(|frame| frame.decode_error().expect("an error").code), want);
    }
    node.stop().await;
}

#[tokio::test]
async fn the_audit_log_accounts_for_every_refusal_and_is_json_whatever_the_name() {
    const ACTS: &str = "\n\u{1b}[2J\u{7f}\u{9b}\u{202e}\"";
    for log_format in ["text", "json"] {
        let node = Node::start(log_format).await;
        let (mut stranger, mut team) = (node.connect(STRANGER).await, node.connect("b").await);
        let code = |error: Option<Error>| error.map(|error| error.code);
        for number in 0..1_000 {
            assert_eq!(code(stranger.call(Get { key: format!("{number}{ACTS}") }).await), Some(ErrorCode::Forbidden));
            if number == 500 {
                assert_eq!(code(team.call(Get { key: format!("a/{ACTS}") }).await), Some(ErrorCode::Forbidden));
            }
        }
        assert_eq!(code(stranger.call(Get { key: "x".repeat(4_000_000) }).await), Some(ErrorCode::TooLarge));
        assert_eq!(team.call(DeletePrefix { prefix: format!("b/{ACTS}") }).await, None);
        drop((stranger, team));
        let events = node.stop().await;
        let of = |identity: &str| Vec::from_iter(events.iter().filter(|event| event["identity"] == identity));
        let count =
            |event: &&Value| event["times"].as_u64().expect("times") + event["suppressed"].as_u64().expect("a count");
        assert_eq!(of("anyone").iter().map(count).sum::<u64>(), 1_000);
        assert!(of("b").iter().any(|event| event["need"] == format!("cache:read 'a/{ACTS}'")), "{:?}", of("b"));
        let needs = serde_json::json!([format!("cache:write 'b/{ACTS}*'")]);
        assert!(
            of("b").iter().any(|event| event["command"] == "DeletePrefix" && event["needs"] == needs),
            "{:?}",
            of("b")
        );
    }
}
