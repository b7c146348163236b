//! Shares on three real nodes with an access file. Every request goes to node1, which forwards those of the groups that
//! it does not lead.

use std::fmt::Write;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::Signal;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use trine::native::Connection;
use trine_protocol::cache::{Get, Put, WriteKey};
use trine_protocol::cluster::{OpenSession, Status};
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::Hello;
use trine_protocol::lock::{Acquire, Fence, Observe};
use trine_protocol::placement::Ring;
use trine_protocol::queue::{Amend, CacheWrite, Dequeue, Enqueue, EnqueueOptions, Expired, Purge, Setting, Transact};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_testkit::cluster::GROUPS;
use trine_testkit::ports::{CLIENT, LOCK_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::{Ended, Sandbox};
use trine_testkit::{http, wait};

use crate::TRINE;

const PATIENCE: Duration = Duration::from_secs(60);

/// Three nodes. Each identity has its own name as its token; `a` has these shares, and `b` the defaults. `small` has
/// little memory for its requests.
fn start(sandbox: &Sandbox, shares: &str) -> Process {
    let mut file = String::from("[identity.anyone]\nmay = [\"node:metrics\", \"lock:* rest/*\"]\n");
    for (identity, permission, shares) in
        [("a", "", shares), ("b", "", ""), ("admin", ", \"cluster:*\"", ""), ("small", "", "")]
    {
        let digest = hex::encode(Sha256::digest(identity));
        let may = format!("[\"queue:* *\", \"lock:* *\", \"cache:* *\"{permission}]");
        writeln!(file, "[identity.{identity}]\ntokens = [\"sha256:{digest}\"]\nmay = {may}\nshares = {{ {shares} }}")
            .expect("a string");
    }
    file += "bytes_max = 100_000\n";
    let path = sandbox.folder().join("access.toml");
    std::fs::write(&path, file).expect("the access file");
    let _ = std::fs::remove_file(sandbox.folder().join("up.log"));
    let up = sandbox.up(&["--nodes", "3", "--access", path.to_str().expect("UTF-8")]);
    wait::until_blocking("the cluster", PATIENCE, || up.printed().contains("Ctrl-C").then_some(()));
    up
}

fn run(sandbox: &Sandbox, identity: &str, command: &str) -> Ended {
    sandbox.run(format!("{command} --endpoints {} --credentials {identity}", sandbox.endpoints(&[1])).split(' '))
}

/// A tag for each group.
fn tags() -> Vec<String> {
    let ring = Ring::new(GROUPS).expect("a number of groups");
    let tag_of = |group| (0..).map(|number| format!("{{{number}}}")).find(|tag| ring.group_of_lock(tag) == group);
    (0..GROUPS).filter_map(tag_of).collect()
}

/// A connection to node1 that repeats a request only while the cluster is not ready.
struct Sender {
    connection: Connection<TcpStream>,
    id: u64,
}

impl Sender {
    async fn of(sandbox: &Sandbox, identity: &'static str) -> Self {
        let stream = TcpStream::connect(sandbox.address(CLIENT, 1)).await.expect("a connection");
        let mut connection = Connection::new(stream);
        connection.put_frame(&Hello::client("test", Bytes::from(identity)).to_frame()).expect("a small frame");
        assert_eq!(connection.read_frame().await.expect("an answer").expect("an answer").kind, Kind::Welcome);
        Self { connection, id: 0 }
    }

    fn send(&mut self, header: RequestHeader, request: &Request) {
        self.id += 1;
        let header = RequestHeader { remaining_ms: 60_000, ..header };
        self.connection.put_frame(&Frame::request(self.id, &header, request)).expect("a small frame");
    }

    /// The next answer, to a request of this kind.
    async fn answer(&mut self, request: &Request) -> Result<Response, Error> {
        loop {
            let frame = self.connection.read_frame().await.expect("an answer").expect("an answer");
            match frame.kind {
                Kind::Response => return Response::decode(request.command(), &frame.body),
                Kind::Error => return Err(frame.decode_error().expect("an error")),
                _ => {}
            }
        }
    }

    async fn call_in(&mut self, header: RequestHeader, request: impl Into<Request>) -> Result<Response, Error> {
        let request = request.into();
        let attempt = async || {
            self.send(header, &request);
            let answer = self.answer(&request).await;
            let is_early = |error: &Error| matches!(error.code, ErrorCode::BusLeaseLapsed | ErrorCode::NotReady);
            (!answer.as_ref().is_err_and(is_early)).then_some(answer)
        };
        wait::until("an answer", PATIENCE, attempt).await
    }

    async fn call(&mut self, request: impl Into<Request>) -> Result<Response, Error> {
        self.call_in(RequestHeader::default(), request).await
    }
}

fn assert_at_share(result: Result<Response, Error>, table: &str, code: ErrorCode) {
    let error = result.expect_err(table);
    let remedy = format!("raise shares.{table} of [identity.a]");
    assert!(error.code == code && error.message.starts_with("'a' has") && error.message.contains(&remedy), "{error}");
}

fn put(key: String, bytes: usize) -> Put {
    Put { key, value: vec![0; bytes].into(), ..Put::default() }
}

/// For each stored table: a request that adds one more thing under this name, and the error at the share.
fn growth(group: u32, name: &str) -> [(&'static str, Request, ErrorCode); 6] {
    let enqueue = |queue: String, dedup_id: &str| {
        let options = Some(Box::new(EnqueueOptions { dedup_id: dedup_id.into(), ..EnqueueOptions::default() }));
        Request::from(Enqueue { queue, options, ..Enqueue::default() })
    };
    [
        ("queues", enqueue(name.into(), ""), ErrorCode::TooLarge),
        ("dedup_ids", enqueue(name.into(), "id"), ErrorCode::Overloaded),
        ("locks", Acquire::new(name, "c", 600_000).into(), ErrorCode::Overloaded),
        ("fences", Fence { resource: name.into(), token: 1 }.into(), ErrorCode::TooLarge),
        ("sessions", OpenSession { group, timeout_ms: 600_000 }.into(), ErrorCode::Overloaded),
        ("cache_bytes", put(name.into(), 600).into(), ErrorCode::TooLarge),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_identity_at_its_share_is_refused_and_named_and_the_others_go_on() {
    let sandbox = Sandbox::new(TRINE);
    let shares = "queues = 1, dedup_ids = 1, locks = 1, fences = 1, sessions = 1, cache_bytes = 1000";
    let mut up = start(&sandbox, shares);
    let mut a = Sender::of(&sandbox, "a").await;
    for (group, tag) in (0..).zip(tags()) {
        for (table, request, _) in growth(group, &format!("{tag}first")) {
            a.call(request).await.expect(table);
        }
    }
    up.signal(Signal::TERM);
    up.exit_within(PATIENCE);
    let _up = start(&sandbox, shares);
    let (mut a, mut b) = (Sender::of(&sandbox, "a").await, Sender::of(&sandbox, "b").await);
    for (group, tag) in (0..).zip(tags()) {
        let name = format!("{tag}second");
        for (table, request, code) in growth(group, &name) {
            assert_at_share(a.call(request).await, table, code);
        }
        for (table, request, _) in growth(group, &name) {
            b.call(request).await.expect(table);
        }
        let fence = Some(Fence { resource: format!("{tag}third"), token: 1 });
        let write = Some(Box::new(CacheWrite::Put(put(format!("{tag}first"), 1))));
        assert_at_share(a.call(Transact { fence, write, ..Transact::default() }).await, "fences", ErrorCode::TooLarge);
        // The node owns the line after the first write, and must not let it grow unseen.
        let write_back = |bytes| WriteKey::put(put(format!("{tag}small"), bytes)).write_back();
        a.call(write_back(1)).await.expect("room for a byte");
        assert_at_share(a.call(write_back(5_000)).await, "cache_bytes", ErrorCode::TooLarge);
    }
    let line = "near a limit: 'a' has 1 of its quota of 1 fences in group 0";
    wait::until_blocking("the status", PATIENCE, || {
        run(&sandbox, "admin", "status").printed.contains(line).then_some(())
    });
    let Ok(Response::Status(status)) = b.call(Status {}).await else { panic!("no status") };
    assert_eq!(status.near_limits, [], "b does not see the shares of a");
    wait::until_blocking("the metric", PATIENCE, || {
        let metrics = http::get(sandbox.address(LOCK_HTTP, 1), "/metrics").expect("metrics");
        metrics.text().contains("trine_limit_used_ratio{table=\"fences\",identity=\"a\"} 1\n").then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_requests_have_shares() {
    let sandbox = Sandbox::new(TRINE);
    let _up = start(&sandbox, "waiting_dequeues = 1, observers = 1, lock_waiters = 1");
    let mut b = Sender::of(&sandbox, "b").await;
    for tag in tags() {
        b.call(Acquire::new(format!("{tag}held"), "holder", 600_000)).await.expect("a free lock");
        let waits: [(&str, Request); 3] = [
            ("waiting_dequeues", Dequeue { queue: tag.clone(), wait_ms: 30_000, ..Dequeue::default() }.into()),
            ("observers", Observe { lock: format!("{tag}free"), seen: 0 }.into()),
            ("lock_waiters", Acquire { wait_ms: 50_000, ..Acquire::new(format!("{tag}held"), "c", 1_000) }.into()),
        ];
        for (table, request) in waits {
            let mut a = Sender::of(&sandbox, "a").await;
            a.send(RequestHeader::default(), &request);
            assert_at_share(a.call(request).await, table, ErrorCode::Overloaded);
        }
        let brief = Dequeue { queue: tag, wait_ms: 20, ..Dequeue::default() };
        b.call(brief).await.expect("b may wait");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_larger_than_the_memory_of_its_identity_is_refused_for_good() {
    let sandbox = Sandbox::new(TRINE);
    let _up = start(&sandbox, "");
    let (mut small, mut b) = (Sender::of(&sandbox, "small").await, Sender::of(&sandbox, "b").await);
    b.call(put("large".into(), 1_000_000)).await.expect("b has the default");
    let large: [Request; 3] =
        [put("k".into(), 130_000).into(), put("k".into(), 1_000_000).into(), Get { key: "large".into() }.into()];
    for request in large {
        let error = small.call(request).await.map(drop).expect_err("it never fits");
        assert!(
            error.code == ErrorCode::TooLarge && error.message.contains("bytes_max of [identity.small]"),
            "{error}"
        );
    }
    small.call(put("k".into(), 50_000)).await.expect("the connection goes on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identities_keep_their_clients_apart_and_sequences_their_commands() {
    let sandbox = Sandbox::new(TRINE);
    let _up = start(&sandbox, "");
    let (mut a, mut b) = (Sender::of(&sandbox, "a").await, Sender::of(&sandbox, "b").await);
    for (group, tag) in (0..).zip(tags()) {
        let acquire =
            |lock: &str, client, wait_ms| Acquire { wait_ms, ..Acquire::new(format!("{tag}{lock}"), client, 60_000) };
        a.call(acquire("report", "w1", 0)).await.expect("a free lock");
        b.call(acquire("customer", "w2", 0)).await.expect("a free lock");
        let mut waiter = Sender::of(&sandbox, "b").await;
        waiter.send(RequestHeader::default(), &acquire("customer", "w1", 50_000).into());
        waiter.call(Status {}).await.expect("a status");
        let explain = format!("lock explain {tag}customer");
        let waits = || run(&sandbox, "admin", &explain).printed.contains("w1 of b has waited").then_some(());
        wait::until_blocking("the wait", PATIENCE, waits);
        assert_eq!(a.call(acquire("report", "w2", 20)).await.expect_err("it is held").code, ErrorCode::LockTimeout);
        let held = a.call(acquire("customer", "w1", 0)).await.expect_err("it is held");
        assert!(held.message.ends_with("a client of another identity") && held.hint.is_empty(), "{held:?}");

        let Ok(Response::OpenSession(opened)) = a.call(OpenSession { group, timeout_ms: 0 }).await else { panic!() };
        let header = RequestHeader { session: opened.session, sequence: 1, acked_below: 1, remaining_ms: 0 };
        let later = |delay_ms| {
            let options = EnqueueOptions { delay_ms, at_ms: 4_000_000_000_000, ..EnqueueOptions::default() };
            Enqueue { queue: tag.clone(), options: Some(Box::new(options)), ..Enqueue::default() }
        };
        a.call_in(header, later(1)).await.expect("room");
        a.call_in(header, later(1)).await.expect("the same command");
        assert_eq!(a.call_in(header, later(2)).await.expect_err("another one").code, ErrorCode::InvalidArgument);
    }
}

#[test]
fn fences_are_listed_removed_and_expire() {
    let sandbox = Sandbox::new(TRINE);
    let _up = start(&sandbox, "fences = 2");
    let a = |command: &str| run(&sandbox, "a", command);
    assert_eq!([a("lock fence a/1 2").code, a("lock fence a/2 2 --ttl 7d").code], [0, 0]);
    assert!(a("lock fence a/3 2").printed.contains("TooLarge: 'a' has 2 fences"));
    let listed = a("lock fences a/").printed;
    assert!(listed.lines().count() == 3 && listed.contains("a/1       2      for ever"), "{listed}");
    let codes = ["lock unfence a/1 --token 1", "lock unfence a/1 --token 2", "lock unfence a/1"].map(|it| a(it).code);
    assert_eq!(codes, [4, 0, 3]);
    assert_eq!(a("lock fence a/1 1 --ttl 1ms").code, 0, "a removed fence refuses nothing");
    wait::until_blocking("the expiry", PATIENCE, || (!a("lock fences").printed.contains("a/1")).then_some(()));
    assert_eq!(a("lock unfence --prefix a/").printed.trim(), "removed 1");

    let post = |route: &str, body| {
        http::post(sandbox.address(LOCK_HTTP, 1), &format!("/v1/lock/{route}"), &body).expect("an answer").json()
    };
    // More than one entry removes.
    for number in 0..130 {
        let fence = json!({ "resource": format!("rest/{number:03}"), "token": 1, "ttl_ms": 600_000 });
        assert_eq!(post("fence", fence), json!({ "before": 0 }));
    }
    let page = post("list-fences", json!({ "prefix": "rest/", "count_max": 1 }));
    assert_eq!((&page["next"], &page["items"][0]["identity"]), (&json!("rest/000"), &json!("anyone")));
    assert!(page["items"][0]["left_ms"].as_u64() > Some(0), "{page}");
    assert_eq!(post("unfence", json!({ "resource": "rest/000", "token": 1 })), json!({ "token": 1 }));
    assert_eq!(post("unfence-prefix", json!({ "prefix": "rest/" })), json!({ "removed": 129 }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_in_another_group_count_until_they_are_purged() {
    let sandbox = Sandbox::new(TRINE);
    let _up = start(&sandbox, "messages = 2");
    let [pay, failed] = [0, 1].map(|group| format!("{}q", tags()[group]));
    let (mut admin, mut team) = (Sender::of(&sandbox, "admin").await, Sender::of(&sandbox, "a").await);
    admin.call(Amend::new(&failed, Vec::new())).await.expect("a declaration");
    admin
        .call(Amend::new(&pay, vec![Setting::Expired(Expired::Bury), Setting::DeadTo(failed.clone())]))
        .await
        .expect("a declaration");

    let options = Some(Box::new(EnqueueOptions { ttl_ms: 1, ..EnqueueOptions::default() }));
    let doomed = Enqueue { queue: pay, options, ..Enqueue::default() };
    let is_refused_for_them =
        async || team.call(doomed.clone()).await.err().filter(|error| error.message.contains("has 0 in this group"));
    wait::until("the dead letters to count", PATIENCE, is_refused_for_them).await;
    admin.call(Purge { queue: failed, state: None }).await.expect("a purge");
    wait::until("room again", PATIENCE, async || team.call(doomed.clone()).await.ok()).await;
}
