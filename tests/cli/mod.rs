//! The subcommands that are clients, run as a user runs them: their output, and the exit codes that scripts rely on.
//! Most talk to a fake node over the real protocol.

use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trine::native::{NodeIdentity, Permits, listener, session};
use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::{ErrorCode, Request};
use trine_testkit::ports::{ClosedPort, PortOffset};
use trine_testkit::process;

use crate::support::fake::Fake;

mod bulk;
mod deletions;
mod events;
mod generated;
mod holders;
mod init;
mod jobs;
mod nodes;
mod pipes;
mod queues;
mod screen;
mod settings;
mod terminal;
mod transfers;
mod under_lock;

const DONE: i32 = 0;
const FAILED: i32 = 1;
const USAGE: i32 = 2;
const NOTHING: i32 = 3;
const REFUSED: i32 = 4;
const NOT_DONE: i32 = 5;
const UNKNOWN: i32 = 6;
const INCOMPLETE: i32 = 7;

struct Node {
    fake: Fake,
    address: SocketAddr,
}

/// The exit code of a command, and its output.
#[derive(Debug)]
struct Ended {
    code: i32,
    out: Vec<u8>,
    errors: String,
}

impl Ended {
    fn text(&self) -> &str {
        std::str::from_utf8(&self.out).unwrap()
    }

    fn json(&self) -> Value {
        assert_eq!(self.code, DONE, "{self:?}");
        serde_json::from_slice(&self.out).unwrap()
    }

    /// It rejected its arguments, with an error that contains this word.
    #[track_caller]
    fn rejects_arguments(&self, word: &str) {
        assert_eq!((self.code, self.out.len()), (USAGE, 0), "{self:?}");
        assert!(self.errors.contains(word), "{self:?}");
    }

    /// It failed with this code and one line that contains all the words, and printed nothing on standard output.
    #[track_caller]
    fn fails(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, code, "{self:?}");
        assert!(self.out.is_empty(), "{self:?}");
        assert_eq!(self.errors.lines().count(), 1, "{self:?}");
        assert!(self.errors.starts_with("trine: "), "{self:?}");
        for word in words {
            assert!(self.errors.contains(word), "no '{word}' in {}", self.errors);
        }
    }
}

/// Runs `trine` with the words of a line.
async fn trine(endpoints: &str, line: &str, input: &[u8]) -> Ended {
    let mut child = Command::from(process::command(env!("CARGO_BIN_EXE_trine")))
        .args(line.split_whitespace())
        .env("TRINE_ENDPOINTS", endpoints)
        .env("USER", "tester")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    // A command that takes no input may end before the input is written.
    drop(stdin.write_all(input).await);
    drop(stdin);
    let output = child.wait_with_output().await.unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    let code = output.status.code().unwrap_or_else(|| panic!("`trine {line}` ended with {}: {errors}", output.status));
    Ended { code, out: output.stdout, errors }
}

impl Node {
    async fn start() -> Self {
        let fake = Fake::new();
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let local = Arc::new(NodeIdentity {
            node: NodeId::numbered(1),
            incarnation: Incarnation(1),
            cluster_id: 0xabc,
            groups: 3,
            credentials: Bytes::from_static(b"secret"),
            build: trine_protocol::build::Build::default(),
        });
        let gateway = fake.clone();
        let close = CancellationToken::new();
        let serve =
            move |connection| session::serve(connection, Arc::clone(&local), gateway.clone(), CancellationToken::new());
        tokio::spawn(listener::accept(socket, Permits::for_clients(), TaskTracker::new(), close, serve));
        // This node is the whole cluster, because `status` asks every node.
        fake.change(|world| {
            world.status.nodes.truncate(1);
            world.status.nodes[0].client = address.to_string();
        });
        Self { fake, address }
    }

    async fn trine(&self, line: &str) -> Ended {
        self.trine_with(line, b"").await
    }

    async fn trine_with(&self, line: &str, input: &[u8]) -> Ended {
        trine(&self.address.to_string(), &format!("{line} --credentials secret"), input).await
    }
}

#[tokio::test]
async fn keys_are_written_read_and_removed() {
    let node = Node::start().await;
    node.trine("cache get greeting").await.fails(NOTHING, &["greeting"]);
    assert_eq!(node.trine("cache put greeting hello").await.code, DONE);
    assert_eq!(node.trine("cache get greeting").await.text(), "hello\n");
    let object = node.trine("cache get greeting --json").await.json();
    let want = json!({ "key": "greeting", "value": "hello", "state": "M", "source": "local_cache", "version": "3.4" });
    assert_eq!(object, want);
    assert_eq!(node.trine("cache delete greeting").await.code, DONE);
    node.trine("cache get greeting").await.fails(NOTHING, &["greeting"]);
}

#[tokio::test]
async fn a_value_may_come_from_standard_input_and_be_any_bytes() {
    let node = Node::start().await;
    let value = b"\xff\x00two\nlines\n";
    assert_eq!(node.trine_with("cache put bytes", value).await.code, DONE);
    assert_eq!(node.trine("cache get bytes").await.out, [&value[..], b"\n"].concat());
    assert_eq!(node.trine("cache get bytes --json").await.json()["value_base64"], "/wB0d28KbGluZXMK");
    let most = vec![b'x'; VALUE_BYTES_MAX];
    assert_eq!(node.trine_with("queue push q", &most).await.code, DONE);
    let more = [&most[..], b"x"].concat();
    node.trine_with("queue push q", &more).await.fails(REFUSED, &["1048576"]);
}

#[tokio::test]
async fn a_name_acts_in_no_answer_and_json_keeps_its_value() {
    let node = Node::start().await;
    let name = "k\u{1b}[2J\u{7f}\u{9b}\u{202e}";
    let is_harmless = |text: &str| text.lines().all(|line| trine_text::printable::escaped(line) == line);
    let of_lock = ["acquire", "release"].map(|verb| format!("lock {verb} {name} --client a"));
    for line in [format!("cache put {name} {name}")].into_iter().chain(of_lock) {
        let ended = node.trine(&line).await;
        assert!(ended.code == DONE && is_harmless(ended.text()), "{ended:?}");
    }
    let got = node.trine(&format!("cache get {name} --json")).await;
    assert!(is_harmless(got.text()) && got.json()["key"] == name && got.json()["value"] == name, "{got:?}");
    assert_eq!(node.trine(&format!("cache get {name}")).await.text(), format!("{name}\n"), "a pipe gets the value");
    for line in [format!("cache {name}"), format!("cache get k --deadline {name}")] {
        let ended = node.trine(&line).await;
        assert!(ended.code == USAGE && is_harmless(&ended.errors), "{ended:?}");
    }
}

#[tokio::test]
async fn locks_are_taken_renewed_and_given_back() {
    let node = Node::start().await;
    let taken = node.trine("lock acquire demo --lease-ms 5000").await;
    let token = taken.text().trim().to_owned();
    let Some(Request::Acquire(acquire)) = node.fake.last_asked() else { panic!("no acquire") };
    assert_eq!((acquire.client.as_str(), acquire.lease_ms), ("tester", 5000));
    node.trine("lock acquire demo --client other").await.fails(REFUSED, &["LockHeld"]);
    let renewed = node.trine(&format!("lock renew demo --token {token} --json")).await.json();
    assert_eq!((&renewed["fencing_token_str"], &renewed["lease_ms"]), (&json!(token), &json!(10_000)));
    node.trine("lock renew demo --token 1").await.fails(REFUSED, &["StaleToken"]);
    node.trine("lock release demo --client other").await.fails(REFUSED, &["LockHeldByOther"]);
    let release = format!("lock release demo --token {token}");
    assert_eq!(node.trine(&release).await.text(), "released demo\n");
    node.trine(&release).await.fails(NOTHING, &["demo"]);
}

#[tokio::test]
async fn the_secret_may_be_in_a_file_or_come_through_a_pipe() {
    let node = Node::start().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secret");
    std::fs::write(&file, "secret\n").unwrap();
    let address = node.address.to_string();
    let status = |path: &str| format!("status --credentials-file {path}");
    assert_eq!(trine(&address, &status(&file.display().to_string()), b"").await.code, DONE);
    // `status` connects more than once, and a pipe can be read once.
    assert_eq!(trine(&address, &status("/dev/stdin"), b"secret").await.code, DONE);
    let missing = folder.path().join("none").display().to_string();
    trine(&address, &status(&missing), b"").await.fails(FAILED, &["--credentials-file", &missing]);
}

#[tokio::test]
async fn errors_are_one_line_and_a_code_that_says_whether_to_try_again() {
    let node = Node::start().await;
    node.fake.fail(ErrorCode::Internal);
    node.trine("cache get k --deadline-ms 200").await.fails(UNKNOWN, &["Internal"]);
    node.fake.fail(ErrorCode::TooLarge);
    node.trine("cache get k").await.fails(REFUSED, &["TooLarge"]);
    node.fake.fail(ErrorCode::NoLeader);
    node.trine("cache get k --deadline-ms 200").await.fails(NOT_DONE, &["NoLeader"]);
    node.fake.change(|world| world.silent = true);
    node.trine("cache put k v --deadline-ms 200").await.fails(UNKNOWN, &["DeadlineExceeded"]);
    let closed = ClosedPort::take();
    trine(&closed.address().to_string(), "cache get k --deadline-ms 200", b"")
        .await
        .fails(NOT_DONE, &["Unreachable", "`trine up`"]);
    trine(&node.address.to_string(), "cache get k", b"").await.fails(REFUSED, &["Unauthenticated"]);
}

#[tokio::test]
async fn wrong_arguments_are_told_apart_from_everything_else() {
    let closed = ClosedPort::take();
    let nobody = closed.address().to_string();
    for line in
        ["queue ack q", "lock acquire", "up --nodes 8", "cache get k --deadline-ms 0", "frobnicate", "lock renew l"]
    {
        let ended = trine(&nobody, line, b"").await;
        assert_eq!((ended.code, ended.out.len()), (USAGE, 0), "{line}: {ended:?}");
    }
    for line in ["--help", "up --help", "--version"] {
        let ended = trine(&nobody, line, b"").await;
        assert_eq!((ended.code, ended.errors.as_str()), (DONE, ""), "{line}");
    }
    let offset = PortOffset::take();
    let ended = trine(&nobody, &format!("up --port-offset {} --data-dir /dev/null", offset.get()), b"").await;
    ended.fails(FAILED, &["/dev/null"]);
}
