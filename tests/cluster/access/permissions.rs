//! Permissions and limits on a real node that requires TLS: each command and each route with exactly the permissions
//! that it needs, with one fewer and with none, and one client that takes all that it can get.

use std::fmt::Write;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use trine::native::Connection;
use trine_protocol::cache::{Get, ListKeys, Put};
use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::Hello;
use trine_protocol::lock::{Acquire, ListLocks};
use trine_protocol::needs::{Action, Need};
use trine_protocol::queue::{Enqueue, ListQueues};
use trine_protocol::tls::Tls;
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_testkit::cluster::GROUPS;
use trine_testkit::ports::{CLIENT, LOCK_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, samples, wait};

use crate::TRINE;

const READY_WITHIN: Duration = Duration::from_secs(60);
/// Milliseconds for a request of which only the permission check matters.
const ASKED_MS: u32 = 500;
/// Everything that somebody may do.
const ALL: [&str; 5] = ["queue:* *", "lock:* *", "cache:* *", "cluster:*", "node:metrics"];

/// An access file. Each identity has its own name as its token.
#[derive(Default)]
struct AccessFile(String);

impl AccessFile {
    fn add(&mut self, identity: &str, may: &[impl AsRef<str>], more: &str) {
        let may: Vec<&str> = may.iter().map(AsRef::as_ref).collect();
        let may = serde_json::to_string(&may).expect("strings");
        let digest = hex::encode(Sha256::digest(identity));
        writeln!(self.0, "[identity.{identity}]\ntokens = [\"sha256:{digest}\"]\nmay = {may}\n{more}")
            .expect("a string");
    }
}

/// One node with certificates of its own that requires TLS, and asks who may do what.
struct Closed {
    sandbox: Sandbox,
    tls: Tls,
    _up: Process,
}

impl Closed {
    async fn start(sandbox: Sandbox, file: &AccessFile) -> Self {
        let path = sandbox.folder().join("access.toml");
        std::fs::write(&path, &file.0).expect("the access file");
        let up = sandbox.up(&["--nodes", "1", "--secure", "--access", path.to_str().expect("UTF-8")]);
        wait::until("the addresses", READY_WITHIN, async || up.printed().contains("TRINE_TLS_DIR").then_some(())).await;
        // The CA's certificate alone: tokens say who comes.
        let tls = Tls::read(&sandbox.folder().join("trine-data/tls/authority.pem")).expect("a certificate");
        Self { sandbox, tls, _up: up }
    }

    async fn client(&self, identity: &str) -> Client {
        let config = ClientConfig { credentials: token(identity), ..ClientConfig::new([self.sandbox.endpoints(&[1])]) };
        Client::connect_with_tls(config, self.tls.clone()).await.expect("a connection")
    }

    /// A connection that sends what it is told and repeats nothing.
    async fn connect(&self, identity: &str) -> Asking {
        let stream = TcpStream::connect(self.sandbox.address(CLIENT, 1)).await.expect("a connection");
        let mut connection = Connection::new(self.tls.handshake(stream).await.expect("TLS"));
        connection.put_frame(&Hello::client("test", token(identity)).to_frame()).expect("a small frame");
        let welcome = connection.read_frame().await.expect("an answer").expect("an answer");
        assert_eq!(welcome.kind, Kind::Welcome, "{:?}", welcome.decode_error());
        Asking(connection)
    }

    /// The visible state that an executed request would change.
    async fn state(&self, admin: &Client) -> Vec<String> {
        let mut state = vec![format!("nodes {}", admin.status().await.expect("a status").nodes_version)];
        for group in 0..GROUPS {
            let list = ListQueues { group, after: String::new() };
            let Ok(Response::ListQueues(queues)) = admin.call(list).await else { panic!("no queues") };
            state.extend(queues.queues.iter().map(|it| {
                format!(
                    "queue {} {:?} {:?}",
                    it.queue,
                    it.flow,
                    (it.declared, it.ready, it.delayed, it.in_flight, it.dead)
                )
            }));
            let list = ListLocks { group, prefix: String::new(), after: String::new() };
            let Ok(Response::ListLocks(page)) = admin.call(list).await else { panic!("no locks") };
            let token = |holder: &trine_protocol::lock::HolderView| holder.token;
            state.extend(page.locks.iter().map(|it| format!("lock {} {:?}", it.lock, it.holder.as_ref().map(token))));
            let list = ListKeys { group, prefix: String::new(), after: String::new() };
            let Ok(Response::ListKeys(page)) = admin.call(list).await else { panic!("no keys") };
            for key in page.keys {
                let Ok(Response::Get(got)) = admin.call(Get { key: key.clone() }).await else { panic!("no {key}") };
                state.push(format!("key {key} {:?} {:?}", got.value, got.version));
            }
        }
        state
    }
}

fn token(identity: &str) -> Bytes {
    Bytes::copy_from_slice(identity.as_bytes())
}

struct Asking(Connection<tokio_rustls::client::TlsStream<TcpStream>>);

impl Asking {
    /// The error of a request; None if it was done, or if it waits.
    async fn error(&mut self, request: &Request) -> Option<Error> {
        let header = RequestHeader { remaining_ms: ASKED_MS, ..RequestHeader::default() };
        self.0.put_frame(&Frame::request(7, &header, request)).expect("a sample is small");
        let answered = async {
            loop {
                let frame = self.0.read_frame().await.expect("an answer").expect("an answer");
                match frame.kind {
                    Kind::Response if frame.id == 7 => return None,
                    Kind::Error if frame.id == 7 => return Some(frame.decode_error().expect("an error")),
                    _ => {}
                }
            }
        };
        tokio::time::timeout(READY_WITHIN, answered).await.expect("an answer in time")
    }
}

/// Makes one thing of each name that the samples are about, so that there is something to change.
async fn fill(admin: &Client, requests: &[Request]) {
    for need in requests.iter().flat_map(Request::needs) {
        let (Need::On(action, name) | Need::OnAll(action, name)) = need else { continue };
        let name = if name.is_empty() { "x".to_owned() } else { name.to_owned() };
        // A sample may refer to nothing: a partition of a queue that has none.
        let _ = match action.service() {
            "queue" => admin.call(Enqueue { queue: name, body: "first".into(), ..Enqueue::default() }).await,
            "lock" => {
                let acquire = Acquire { lock: name, client: "holder".into(), lease_ms: 600_000, ..Acquire::default() };
                admin.call(acquire).await
            }
            _ => admin.call(Put { key: name, value: "first".into(), ..Put::default() }).await,
        };
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn each_command_is_done_with_exactly_the_permissions_that_it_needs() {
    let is_for_nodes = |request: &Request| matches!(request, Request::ApplyTransfer(_) | Request::ReadTransfer(_));
    let (for_nodes, requests): (Vec<_>, Vec<_>) = samples::requests().into_iter().partition(is_for_nodes);
    let mut file = AccessFile::default();
    file.add("admin", &ALL, "");
    file.add("nobody", &[""; 0], "");
    for (number, request) in requests.iter().enumerate() {
        let permissions = samples::permissions(request);
        file.add(&format!("r{number}"), &permissions, "");
        for left_out in 0..permissions.len() {
            let mut fewer = permissions.clone();
            fewer.remove(left_out);
            file.add(&format!("r{number}-{left_out}"), &fewer, "");
        }
    }
    let closed = Closed::start(Sandbox::new(TRINE), &file).await;
    let admin = closed.client("admin").await;
    fill(&admin, &requests).await;
    let before = closed.state(&admin).await;
    assert!(["queue ", "lock ", "key "].iter().all(|kind| before.iter().any(|it| it.starts_with(kind))), "{before:?}");
    for (number, request) in requests.iter().enumerate() {
        let permissions = samples::permissions(request).len();
        let poorer = (0..permissions).map(|left_out| format!("r{number}-{left_out}"));
        for identity in poorer.chain((permissions > 0).then(|| "nobody".to_owned())) {
            let error = closed.connect(&identity).await.error(request).await;
            assert_eq!(error.map(|error| error.code), Some(ErrorCode::Forbidden), "{identity}: {request:?}");
        }
    }
    for request in &for_nodes {
        let error = closed.connect("admin").await.error(request).await;
        assert_eq!(error.map(|error| error.code), Some(ErrorCode::Forbidden), "{request:?}");
    }
    assert_eq!(closed.state(&admin).await, before, "something was refused and done");
    for (number, request) in requests.iter().enumerate() {
        let error = closed.connect(&format!("r{number}")).await.error(request).await;
        let refused = [ErrorCode::Forbidden, ErrorCode::Unauthenticated];
        assert!(error.as_ref().is_none_or(|error| !refused.contains(&error.code)), "{request:?}: {error:?}");
    }
    assert_ne!(closed.state(&admin).await, before, "nothing was done");
}

/// The permissions that each route needs with the example of its description.
const ROUTES: &[(&str, &[&str])] = &[
    ("/", &[]),
    ("/enqueue", &["queue:send queue:node1"]),
    ("/dequeue", &["queue:take queue:node1"]),
    ("/ack", &["queue:take queue:node1"]),
    ("/lock/acquire", &["lock:hold demo"]),
    ("/lock/release", &["lock:hold demo"]),
    ("/cache/read", &["cache:read x"]),
    ("/cache/write", &["cache:write user:123"]),
    ("/cache/writeback", &["cache:write x"]),
    ("/docs", &[]),
    ("/redoc", &[]),
    ("/openapi.json", &[]),
    ("/healthz", &[]),
    ("/readyz", &[]),
    ("/metrics", &["node:metrics"]),
    ("/v1/queue/send", &["queue:send jobs"]),
    ("/v1/queue/send-batch", &["queue:send jobs"]),
    ("/v1/queue/receive", &["queue:take jobs"]),
    ("/v1/queue/ack", &["queue:take jobs"]),
    ("/v1/queue/ack-batch", &["queue:take jobs"]),
    ("/v1/queue/ack-and-receive", &["queue:take jobs"]),
    ("/v1/queue/nack", &["queue:take jobs"]),
    ("/v1/queue/report-log", &["queue:take jobs"]),
    ("/v1/queue/extend", &["queue:take jobs"]),
    ("/v1/queue/peek", &["queue:take jobs"]),
    ("/v1/queue/show", &["queue:look jobs"]),
    ("/v1/queue/explain", &["queue:look jobs"]),
    ("/v1/queue/list", &["queue:look *"]),
    ("/v1/queue/rank", &["queue:look *"]),
    ("/v1/queue/dead-reasons", &["queue:look jobs"]),
    ("/v1/queue/search", &["queue:take jobs"]),
    ("/v1/queue/causes", &["queue:look jobs"]),
    ("/v1/queue/count", &["queue:look jobs"]),
    ("/v1/queue/remove", &["queue:look jobs", "queue:manage jobs"]),
    ("/v1/queue/retry", &["queue:look jobs", "queue:manage jobs"]),
    ("/v1/queue/bury", &["queue:look jobs", "queue:manage jobs"]),
    ("/v1/queue/losses", &["queue:look jobs"]),
    ("/v1/queue/sources", &["queue:look failed"]),
    ("/v1/job/search", &["queue:take jobs"]),
    ("/v1/job/show", &["queue:look jobs"]),
    ("/v1/job/tasks", &["queue:take jobs"]),
    ("/v1/job/retention", &["queue:look jobs"]),
    ("/v1/job/set-retention", &["queue:look jobs", "queue:manage jobs"]),
    ("/v1/job/retentions", &["queue:look jobs"]),
    ("/v1/job/rerun", &["queue:send jobs", "queue:take jobs"]),
    ("/v1/job/rerun-all", &["queue:take jobs"]),
    ("/v1/job/erase", &["queue:manage jobs"]),
    ("/v1/job/erase-all", &["queue:manage jobs"]),
    ("/v1/job/workers", &["queue:look jobs"]),
    ("/v1/job/announce-worker", &["queue:take jobs"]),
    ("/v1/queue/finished", &["queue:take jobs"]),
    ("/v1/queue/traffic", &["queue:look jobs"]),
    ("/v1/queue/consumers", &["queue:look jobs"]),
    ("/v1/queue/declare", &["queue:manage jobs"]),
    ("/v1/queue/set-flow", &["queue:manage jobs"]),
    ("/v1/queue/redrive", &["queue:manage jobs"]),
    ("/v1/queue/purge", &["queue:manage jobs"]),
    ("/v1/queue/delete", &["queue:manage jobs"]),
    ("/v1/queue/amend", &["queue:manage jobs"]),
    ("/v1/queue/start-move", &["queue:manage failed", "queue:take failed", "queue:send jobs"]),
    ("/v1/queue/cancel-move", &["queue:manage failed"]),
    ("/v1/queue/state", &["queue:look jobs"]),
    ("/v1/queue/result", &["queue:look jobs", "cache:read {jobs}:job:*"]),
    ("/v1/queue/cancel", &["queue:manage jobs"]),
    ("/v1/queue/run", &["queue:send jobs"]),
    ("/v1/queue/progress", &["queue:take jobs"]),
    ("/v1/queue/emit", &["queue:take jobs"]),
    ("/v1/queue/events", &["queue:look jobs", "cache:read {jobs}:job:*"]),
    ("/v1/queue/snooze", &["queue:take jobs"]),
    ("/v1/queue/decline", &["queue:take jobs"]),
    ("/v1/queue/suspicion", &["queue:take jobs"]),
    ("/v1/queue/ended", &["queue:look jobs"]),
    ("/v1/queue/steps", &["queue:take jobs"]),
    ("/v1/queue/late-step", &["queue:take jobs"]),
    ("/v1/queue/step", &["queue:take jobs"]),
    ("/v1/queue/step-value", &["queue:take jobs"]),
    ("/v1/queue/resume-steps", &["queue:take jobs"]),
    ("/v1/queue/fail-step", &["queue:take jobs"]),
    ("/v1/queue/handle-step", &["queue:take jobs"]),
    ("/v1/queue/ignore-steps", &["queue:take jobs"]),
    ("/v1/queue/finish-call", &["queue:take jobs"]),
    ("/v1/queue/signal", &["queue:send jobs"]),
    ("/v1/queue/hold", &["queue:take jobs"]),
    ("/v1/queue/join", &["queue:send jobs"]),
    ("/v1/queue/members", &["queue:take jobs"]),
    ("/v1/queue/map", &["queue:take jobs", "queue:send pages"]),
    ("/v1/queue/finish-items", &["queue:take pages"]),
    ("/v1/queue/children", &["queue:look jobs"]),
    ("/v1/queue/descendants", &["queue:look jobs"]),
    ("/v1/queue/holdup", &["queue:look jobs"]),
    ("/v1/topic/declare", &["queue:manage events"]),
    ("/v1/topic/subscribe", &["queue:take events", "queue:send invoices"]),
    ("/v1/topic/publish", &["queue:send events"]),
    ("/v1/topic/publish-batch", &["queue:send events"]),
    ("/v1/topic/show", &["queue:look events"]),
    ("/v1/topic/list", &["queue:look ev*"]),
    ("/v1/topic/unsubscribe", &["queue:take events", "queue:send invoices"]),
    ("/v1/topic/delete", &["queue:look events", "queue:manage events"]),
    ("/v1/schedule/put", &["queue:manage jobs", "queue:send jobs"]),
    ("/v1/schedule/show", &["queue:send jobs"]),
    ("/v1/schedule/list", &["queue:look jo*"]),
    ("/v1/schedule/run", &["queue:send jobs"]),
    ("/v1/schedule/pause", &["queue:manage jobs"]),
    ("/v1/schedule/resume", &["queue:manage jobs"]),
    ("/v1/schedule/delete", &["queue:manage jobs"]),
    ("/v1/lock/acquire", &["lock:hold report"]),
    ("/v1/lock/renew", &["lock:hold report"]),
    ("/v1/lock/hold-at-least", &["lock:hold report"]),
    ("/v1/lock/release", &["lock:hold report"]),
    ("/v1/lock/force-release", &["lock:force report"]),
    ("/v1/lock/fence", &["lock:hold disk"]),
    ("/v1/lock/unfence", &["lock:hold disk"]),
    ("/v1/lock/unfence-prefix", &["lock:force orders/2025-*"]),
    ("/v1/lock/list-fences", &["lock:look orders/*"]),
    ("/v1/lock/explain", &["lock:look report"]),
    ("/v1/lock/list", &["lock:look rep*"]),
    ("/v1/cache/get", &["cache:read user:1"]),
    ("/v1/cache/get-batch", &["cache:read user:1", "cache:read user:2"]),
    ("/v1/cache/put", &["cache:write user:1"]),
    ("/v1/cache/put-batch", &["cache:write user:1", "cache:write user:2"]),
    ("/v1/cache/delete-batch", &["cache:write user:1", "cache:write user:2"]),
    ("/v1/cache/delete", &["cache:write user:1"]),
    ("/v1/cache/add", &["cache:read visits", "cache:write visits"]),
    ("/v1/cache/fill", &["cache:read user:1", "cache:write user:1"]),
    ("/v1/cache/delete-prefix", &["cache:write user:*"]),
    ("/v1/cache/list", &["cache:look user:*"]),
    ("/v1/cache/explain", &["cache:look user:1"]),
    ("/v1/cache/ttl", &["cache:read user:1"]),
    ("/v1/cache/watch", &["cache:read user:1"]),
    ("/v1/cache/watch-keys", &["cache:look user:*"]),
    ("/v1/cache/expire", &["cache:read user:1", "cache:write user:1"]),
    ("/v1/cache/persist", &["cache:read user:1", "cache:write user:1"]),
    ("/v1/cache/put-ephemeral", &["cache:write {hosts}a", "lock:hold {hosts}a"]),
    ("/v1/cluster/show", &["node:metrics"]),
    ("/v1/cluster/timeline", &["node:metrics"]),
    ("/v1/access/show", &[]),
    ("/v1/access/check", &[]),
    ("/v1/clock/advance", &[]),
    ("/v1/transact", &["queue:send jobs", "cache:write {jobs}result"]),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_route_is_served_with_exactly_the_permission_that_it_needs() {
    let mut file = AccessFile::default();
    for (number, (path, permissions)) in ROUTES.iter().enumerate() {
        file.add(&format!("r{number}"), permissions, "");
        for left_out in 0..permissions.len() {
            file.add(
                &format!("r{number}-{left_out}"),
                &[&permissions[..left_out], &permissions[left_out + 1..]].concat(),
                "",
            );
        }
        // Everything but that.
        let needed =
            |action: &&Action| permissions.iter().any(|permission| permission.starts_with(&action.to_string()));
        // A manager of a topic may end its subscriptions too, and a consumer may read the streams of its jobs.
        let alternatives = [("/v1/topic/unsubscribe", Action::QueueManage), ("/v1/queue/events", Action::QueueTake)];
        let also_suffices = |action: &Action| alternatives.contains(&(*path, *action));
        let others = Action::ALL.iter().filter(|action| !needed(action) && !also_suffices(action));
        let others = others.map(|action| if action.has_names() { format!("{action} *") } else { action.to_string() });
        file.add(&format!("o{number}"), &others.collect::<Vec<_>>(), "");
    }
    file.add("admin", &ALL, "");
    let closed = Closed::start(Sandbox::new(TRINE), &file).await;
    let address = closed.sandbox.address(LOCK_HTTP, 1);
    let ask = async |method: &str, target: &str, identity: &str, body: &str| {
        let token = if identity.is_empty() { String::new() } else { format!("Authorization: Bearer {identity}\r\n") };
        http::over_tls(&closed.tls, address, method, target, &token, body).await.expect("an answer")
    };
    let description = ask("GET", "/openapi.json", "", "").await.json();
    let paths = description["paths"].as_object().expect("paths");
    assert_eq!(paths.len(), ROUTES.len(), "every route has its row: {:?}", paths.keys());
    // Deleting a topic that does not exist only looks.
    closed.client("admin").await.declare_topic("events").await.expect("a topic");
    let before = closed.state(&closed.client("admin").await).await;
    let mut allowed = Vec::new();
    for (number, (path, permissions)) in ROUTES.iter().enumerate() {
        let (method, route) = paths[*path].as_object().and_then(|it| it.iter().next()).expect("a method");
        let method = method.to_uppercase();
        let parameters = route["parameters"].as_array().into_iter().flatten().filter(|it| it["required"] == true);
        let query: Vec<String> = parameters.map(|it| format!("{}=x", it["name"].as_str().expect("a name"))).collect();
        let target = format!("{path}?{}", query.join("&"));
        let example = &route["requestBody"]["content"]["application/json"]["example"];
        let body = if *example == Value::Null { String::new() } else { example.to_string() };
        let poorer = (0..permissions.len()).map(|left_out| format!("r{number}-{left_out}"));
        for identity in poorer.chain([format!("o{number}")]) {
            let answer = ask(&method, &target, &identity, &body).await;
            assert_eq!(answer.status == 403, !permissions.is_empty(), "{path} as '{identity}': {answer:?}");
        }
        allowed.push((method, target, format!("r{number}"), body));
    }
    assert_eq!(closed.state(&closed.client("admin").await).await, before, "something was refused and done");
    for (method, target, identity, body) in allowed {
        let answer = ask(&method, &target, &identity, &body).await;
        assert!(![401, 403].contains(&answer.status), "{target} as {identity}: {answer:?}");
    }
}

/// Connections of a greedy client, and the writes that it keeps in flight on each, whatever it hears.
const GREEDY: (usize, u64) = (8, 64);
/// The allowance for a busy machine.
const SLACK: Duration = Duration::from_millis(20);
/// Calls of a modest client, of which the slowest in a hundred is compared.
const MODEST: usize = 400;

/// The time of the slowest in a hundred writes and reads, one after the other.
async fn slowest(client: &Client) -> Duration {
    let mut times = Vec::with_capacity(MODEST);
    for number in 0..MODEST {
        let began = wait::now();
        let enqueue = Enqueue { queue: "invoices".into(), body: vec![7; 100].into(), ..Enqueue::default() };
        let call =
            if number % 2 == 0 { Request::from(enqueue) } else { Get { key: format!("invoice{number}") }.into() };
        client.call(call).await.expect("a modest client is served");
        times.push(began.elapsed());
    }
    times.sort_unstable();
    times[MODEST * 99 / 100]
}

/// The same when other programs of this machine disturb the least.
async fn undisturbed(client: &Client) -> Duration {
    let mut best = slowest(client).await;
    for _ in 0..2 {
        best = best.min(slowest(client).await);
    }
    best
}

/// Sends writes without end, and reports what the node says against it.
async fn be_greedy(mut asking: Asking, refusals: mpsc::Sender<Error>) {
    let request = |id| {
        let put = Put { key: format!("greedy{id}"), value: vec![7; 1_000].into(), through: true, ..Put::default() };
        Frame::request(id, &RequestHeader::default(), &put.into())
    };
    (0..GREEDY.1).for_each(|id| asking.0.put_frame(&request(id)).expect("a small frame"));
    while let Ok(Some(frame)) = asking.0.read_frame().await {
        if frame.kind == Kind::Error {
            // One is enough for the test.
            let _ = refusals.try_send(frame.decode_error().expect("an error"));
        }
        asking.0.put_frame(&request(frame.id)).expect("a small frame");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: compares latencies, on a quiet machine"]
async fn one_greedy_identity_does_not_slow_another_down() {
    let mut file = AccessFile::default();
    file.add("modest", &ALL, "");
    file.add("greedy", &ALL, "connections_max = 9\nrequests_max = 32\n");
    let closed = Closed::start(Sandbox::alone(TRINE), &file).await;
    let modest = closed.client("modest").await;
    slowest(&modest).await;
    let alone = undisturbed(&modest).await;

    let (refusals, mut refused) = mpsc::channel(1);
    let mut greedy = JoinSet::new();
    for _ in 0..GREEDY.0 {
        greedy.spawn(be_greedy(closed.connect("greedy").await, refusals.clone()));
    }
    let error = refused.recv().await.expect("a refusal");
    assert_eq!(error.code, ErrorCode::TooManyInFlight);
    assert!(error.message.ends_with("raise requests_max of [identity.greedy] in the access file"), "{error}");
    let beside = undisturbed(&modest).await;
    println!("the slowest in a hundred calls: {alone:?} alone, {beside:?} beside a greedy client");
    assert!(beside < 2 * alone + SLACK, "{alone:?} alone, {beside:?} beside a greedy client");

    let _last = closed.connect("greedy").await;
    let config = ClientConfig {
        credentials: token("greedy"),
        retry: false,
        ..ClientConfig::new([closed.sandbox.endpoints(&[1])])
    };
    let one_more = Client::connect_with_tls(config, closed.tls.clone()).await.map(drop).expect_err("9 are its limit");
    assert!(one_more.message.contains("raise connections_max of [identity.greedy]"), "{one_more}");
}
