//! What a client holds on a real node ends with its token, its permission or its CA, and the client hears why.

use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use trine::native::Connection;
use trine_protocol::cache::{GetOrFill, Put};
use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::Hello;
use trine_protocol::lock::Acquire;
use trine_protocol::operations::{ask, show};
use trine_protocol::queue::{Amend, Dequeue, Enqueue, ExplainQueue, Nack, Setting, Subscribe};
use trine_protocol::tls::{Files, Tls};
use trine_protocol::{Error, ErrorCode, Push, Request};
use trine_testkit::certificates::CertificateAuthority;
use trine_testkit::ports::{CLIENT, LOCK_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::{Ended, Sandbox};
use trine_testkit::wait::{self, PATIENCE};

use crate::TRINE;

/// Milliseconds that outlast every test, so that nothing ends by itself.
const LONG_MS: u32 = 300_000;
const ALL: &str = r#"["queue:* a/*", "lock:* a/*", "cache:* a/*", "cache:* own/*"]"#;

/// One node with the identities `admin` and `a`.
struct Guarded {
    sandbox: Sandbox,
    admin: Client,
    _node: Process,
}

/// Writes the access file, in which `a` has this token and these permissions.
fn write_access_file(sandbox: &Sandbox, token: &str, may: &str) {
    let digest = |token| hex::encode(Sha256::digest(token));
    let (admin, a) = (digest("admin"), digest(token));
    let text = format!(
        "[identity.admin]\ntokens = [\"sha256:{admin}\"]\nmay = [\"queue:* *\", \"lock:* *\", \"cache:* *\"]\n\
         [identity.Team_A]\nmay = [\"queue:* team/*\"]\n\
         [identity.a]\ntokens = [\"sha256:{a}\"]\nconnections_max = 3\nmay = {may}\n"
    );
    std::fs::write(sandbox.folder().join("access.toml"), text).unwrap();
}

async fn client(sandbox: &Sandbox, token: &'static str) -> Client {
    let config = ClientConfig { credentials: token.into(), ..ClientConfig::new([sandbox.endpoints(&[1])]) };
    wait::until("a connection", PATIENCE, async || Client::connect(config.clone()).await.ok()).await
}

impl Guarded {
    async fn start(sandbox: Sandbox, more: &[&str]) -> Self {
        write_access_file(&sandbox, "old", ALL);
        let member = sandbox.member(1);
        let serve = ["serve", "--node", "node1", "--member", &member, "--data-dir", "data", "--cluster-id", "1"];
        let node = sandbox.start("node1", [&serve[..], &["--access", "access.toml"], more].concat());
        let admin = client(&sandbox, "admin").await;
        let guarded = Self { sandbox, admin, _node: node };
        wait::until("a ready node", PATIENCE, async || (guarded.run("health").code == 0).then_some(())).await;
        guarded
    }

    fn run(&self, line: &str) -> Ended {
        self.sandbox.run(line.split(' ').chain(["--endpoints", &self.sandbox.endpoints(&[1])]))
    }

    async fn open(&self, port: u16) -> TcpStream {
        TcpStream::connect(self.sandbox.address(port, 1)).await.unwrap()
    }

    /// Makes the client hold a pushed message and a fill lease, and wait for a lock.
    async fn hold_and_wait<S: AsyncRead + AsyncWrite + Unpin>(&self, raw: &mut Raw<S>) {
        ask(&self.admin, Enqueue { queue: "a/jobs".into(), ..Enqueue::default() }).await.unwrap();
        // Without further credit, no dequeue is under way that could notice a change.
        raw.send(Subscribe { queue: "a/jobs".into(), consumer: "c".into(), credit: 1, visibility_ms: LONG_MS });
        raw.next(Kind::Push).await;
        raw.send(GetOrFill { key: "a/page".into(), lease_ms: LONG_MS });
        raw.next(Kind::Response).await;
        let acquire = |client: &str| Acquire {
            lock: "a/lock".into(),
            client: client.into(),
            lease_ms: LONG_MS,
            ..Acquire::default()
        };
        ask(&self.admin, acquire("holder")).await.unwrap();
        raw.send(Acquire { wait_ms: LONG_MS, ..acquire("waiter") });
        raw.0.flush().await.unwrap();
        wait::until("the waiter", PATIENCE, async || (self.waiters().await == 1).then_some(())).await;
    }

    async fn waiters(&self) -> usize {
        self.admin.explain_lock("a/lock").await.unwrap().waiters.len()
    }

    async fn until_all_is_free(&self) {
        let is_back = async || (show(&self.admin, "a/jobs").await.unwrap().line.ready == 1).then_some(());
        wait::until("the message", PATIENCE, is_back).await;
        wait::until("the end of the wait", PATIENCE, async || (self.waiters().await == 0).then_some(())).await;
        let filling = ask(&self.admin, GetOrFill { key: "a/page".into(), lease_ms: 1_000 }).await;
        assert_eq!(filling.expect("the fill lease is free").found, None);
    }

    /// Starts a request over HTTP that waits for a message.
    async fn poll(&self, stream: &mut (impl AsyncWrite + Unpin), token: &str) {
        let body = r#"{"queue": "a/empty", "wait_ms": 20000}"#;
        let head = format!("POST /v1/queue/receive HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n");
        let request = format!("{head}content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.unwrap();
        let waits = async || (show(&self.admin, "a/empty").await.unwrap().line.waiting == 1).then_some(());
        wait::until("the long poll", PATIENCE, waits).await;
    }
}

/// A connection that repeats nothing, and the id of its last request.
struct Raw<S>(Connection<S>, u64);

impl<S: AsyncRead + AsyncWrite + Unpin> Raw<S> {
    async fn greet(stream: S, token: &'static str) -> Self {
        let mut raw = Self(Connection::new(stream), 0);
        raw.0.put_frame(&Hello::client("test", Bytes::from(token)).to_frame()).unwrap();
        raw.next(Kind::Welcome).await;
        raw
    }

    fn send(&mut self, request: impl Into<Request>) {
        self.1 += 1;
        let header = RequestHeader { remaining_ms: 60_000, ..RequestHeader::default() };
        self.0.put_frame(&Frame::request(self.1, &header, &request.into())).unwrap();
    }

    /// Skips the frames of other kinds.
    async fn next(&mut self, kind: Kind) -> Frame {
        let mut skipped = Vec::new();
        loop {
            match tokio::time::timeout(PATIENCE, self.0.read_frame()).await {
                Ok(Ok(Some(frame))) if frame.kind == kind => return frame,
                Ok(Ok(Some(frame))) => skipped.push(frame),
                other => panic!("no {kind:?}: {other:?} after {skipped:?}"),
            }
        }
    }

    async fn goodbye(&mut self) -> Error {
        self.next(Kind::Goodbye).await.decode_error().unwrap()
    }
}

/// Everything until the node closes an HTTP connection, which it would keep for much longer by itself.
async fn rest_of(mut stream: impl AsyncRead + Unpin) -> String {
    let mut rest = Vec::new();
    drop(tokio::time::timeout(Duration::from_secs(10), stream.read_to_end(&mut rest)).await.expect("it is closed"));
    String::from_utf8(rest).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_token_loses_its_connections_and_what_they_held() {
    let node = Guarded::start(Sandbox::new(TRINE), &[]).await;
    let mut raw = Raw::greet(node.open(CLIENT).await, "old").await;
    node.hold_and_wait(&mut raw).await;
    let (mut polling, mut idle) = (node.open(LOCK_HTTP).await, node.open(LOCK_HTTP).await);
    node.poll(&mut polling, "old").await;
    idle.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer old\r\n\r\n").await.unwrap();
    idle.read_u8().await.unwrap();

    write_access_file(&node.sandbox, "new", ALL);
    let why = raw.goodbye().await;
    assert!(why.code == ErrorCode::Unauthenticated && why.message.contains("token of 'a' is revoked"), "{why}");
    let answer = rest_of(polling).await;
    assert!(answer.starts_with("HTTP/1.1 401") && answer.contains("is revoked"), "{answer}");
    assert!(rest_of(idle).await.contains("200 OK"));
    node.until_all_is_free().await;
    let mut connections = Vec::new();
    for _ in 0..3 {
        connections.push(client(&node.sandbox, "new").await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_permission_ends_subscriptions_waits_fills_and_copies() {
    let node = Guarded::start(Sandbox::new(TRINE), &[]).await;
    let mut raw = Raw::greet(node.open(CLIENT).await, "old").await;
    node.hold_and_wait(&mut raw).await;
    ask(&node.admin, Put { key: "a/price".into(), value: "7".into(), ..Put::default() }).await.unwrap();
    let near = client(&node.sandbox, "old").await.near_cache(1_000_000);
    let hits = async || near.get("a/price").await.ok().filter(|_| near.stats().hits > 0);
    wait::until("a copy", PATIENCE, hits).await;

    write_access_file(&node.sandbox, "old", r#"["cache:* own/*"]"#);
    let refused = wait::until("the end of the copy", PATIENCE, async || near.get("a/price").await.err()).await;
    assert_eq!(refused.code, ErrorCode::Forbidden);
    let push = raw.next(Kind::Push).await;
    let Ok(Some(Push::Pushed(last))) = Push::decode(push.command, &push.body) else { panic!("{push:?}") };
    assert!(last.error.unwrap().message.contains("may not queue:take 'a/jobs'"));
    node.until_all_is_free().await;
    raw.send(Put { key: "own/key".into(), ..Put::default() });
    raw.next(Kind::Response).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_wait_while_their_permission_is_lost() {
    let node = Guarded::start(Sandbox::new(TRINE), &[]).await;
    let a = client(&node.sandbox, "old").await;
    let (queue, failed) = (|| "a/jobs".to_owned(), || "a/failed".to_owned());
    ask(&a, Amend::new(failed(), vec![Setting::MaxDeliveries(9)])).await.unwrap();
    ask(&a, Amend::new(queue(), vec![Setting::DeadTo(failed())])).await.unwrap();
    write_access_file(&node.sandbox, "old", r#"["queue:* a/jobs"]"#);
    wait::until("the end of the permission", PATIENCE, async || show(&a, &failed()).await.err()).await;

    ask(&a, Enqueue { queue: queue(), ..Enqueue::default() }).await.unwrap();
    let receipt = ask(&a, Dequeue { queue: queue(), ..Dequeue::default() }).await.unwrap().deliveries[0].receipt();
    ask(&a, Nack { queue: queue(), receipt, reject: true, ..Nack::default() }).await.unwrap();
    let names_permission = async || {
        let explained = ask(&a, ExplainQueue { queue: queue(), ..ExplainQueue::default() }).await.ok()?;
        explained.further.into_iter().find(|cause| cause.sentence.contains("may not queue:send 'a/failed'"))
    };
    wait::until("the refusal", PATIENCE, names_permission).await;
    let arrived = async || show(&node.admin, &failed()).await.ok().filter(|shown| shown.line.ready == 1);
    assert!(arrived().await.is_none());
    write_access_file(&node.sandbox, "old", ALL);
    wait::until("the dead letter", PATIENCE, arrived).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_ca_loses_its_connections_and_what_they_held() {
    let (sandbox, old, new) =
        (Sandbox::new(TRINE), CertificateAuthority::new("main"), CertificateAuthority::new("main"));
    let own = sandbox.folder().join("node1.pem");
    std::fs::write(&own, new.node("node1") + old.pem()).unwrap();
    let node = Guarded::start(sandbox, &["--tls-dir", "node1.pem"]).await;
    let tls = Tls::new(Files::in_one(old.client("a")).certificates().unwrap()).unwrap();
    let open = async |port| tls.handshake(node.open(port).await).await.unwrap();
    let mut raw = Raw::greet(open(CLIENT).await, "").await;
    node.hold_and_wait(&mut raw).await;
    let mut polling = open(LOCK_HTTP).await;
    node.poll(&mut polling, "").await;

    std::fs::write(&own, new.node("node1")).unwrap();
    let words = "client a of cluster main is not signed by a CA that this side trusts now";
    let (why, answer) = (raw.goodbye().await, rest_of(polling).await);
    assert!(why.message.contains(words) && answer.contains(words), "{why}; {answer}");
    node.until_all_is_free().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_refused_files_and_an_empty_secret() {
    let (sandbox, ca) = (Sandbox::new(TRINE), CertificateAuthority::new("main"));
    let own = sandbox.folder().join("node1.pem");
    std::fs::write(&own, ca.node("node1")).unwrap();
    let node = Guarded::start(sandbox, &["--tls-dir", "node1.pem", "--credentials", ""]).await;
    assert!(node.run("status --credentials admin").printed.contains("node1 asks for no secret"));
    write_access_file(&node.sandbox, "old", "[]\nrevoked = []");
    std::fs::write(&own, ca.node("node2")).unwrap();
    let status = async |count| {
        Some(node.run("status --credentials admin").printed)
            .filter(|it| it.matches("node1 has refused its").count() == count)
    };
    let printed = wait::until("two refusals", PATIENCE, async || status(2).await).await;
    assert!(printed.contains("belongs at the top") && printed.contains("is that of node2"), "{printed}");
    write_access_file(&node.sandbox, "old", ALL);
    std::fs::write(&own, ca.node("node1")).unwrap();
    wait::until("no refusal", PATIENCE, async || status(0).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_lists_its_own_names_and_errors_say_what_would_be_right() {
    let sandbox = Sandbox::new(TRINE);
    assert!(sandbox.run(["cert", "client", "Team_A"]).printed.contains("trine-data/tls/authority.pem"));
    for line in ["cert authority", "cert node node1", "cert client Team_A"] {
        assert_eq!(sandbox.run(line.split(' ')).code, 0);
    }
    let node = Guarded::start(sandbox, &["--tls-dir", "node1.pem"]).await;
    for name in ["a/mine", "b/foreign", "team/ours"] {
        ask(&node.admin, Enqueue { queue: name.into(), ..Enqueue::default() }).await.unwrap();
        ask(&node.admin, Acquire { lock: name.into(), client: "c".into(), lease_ms: LONG_MS, ..Acquire::default() })
            .await
            .unwrap();
        ask(&node.admin, Put { key: name.into(), through: true, ..Put::default() }).await.unwrap();
    }
    std::fs::write(node.sandbox.folder().join("token"), "\u{feff}old \r\n\r\n").unwrap();
    for service in ["queue", "lock", "cache"] {
        let Ended { code, printed } = node.run(&format!("{service} ls --credentials-file token"));
        assert!(code == 0 && printed.contains("a/mine") && !printed.contains("b/foreign"), "{printed}");
        let Ended { code, printed } = node.run(&format!("{service} ls"));
        assert_eq!((code, printed.lines().count()), (4, 1), "{printed}");
    }
    assert!(node.run("queue ls --tls-dir Team_A.pem").printed.contains("team/ours"));
    let tested = node.sandbox.run(["access", "test", "--access", "access.toml", "Team_B", "queue:take x"]);
    assert!(tested.code == 4 && tested.printed.contains("has no identity 'Team_B'"), "{}", tested.printed);
    let token = format!("trine_{}", "x".repeat(43));
    for line in ["queue ls --credentials-file", "queue ls --tls-dir", "queue ls"] {
        let Ended { code, printed } = node.run(&format!("{line} {token}"));
        assert!(code != 0 && !printed.is_empty() && !printed.contains(&token), "{printed}");
    }
}
