//! Nodes inside the test's process: real ports on loopback, real disks, real clients. `tests/cluster` tests kills and
//! cuts on processes of their own.
//!
//! This is a binary of its own, in which no test starts a process. A child holds copies of the listeners of its parent
//! for a moment, so a node that restarts just then would find its ports taken.

use std::ffi::OsString;
use std::net::TcpListener;
use std::time::Duration;

use clap::{Args, Command, FromArgMatches};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use trine::node::{self, ServeError};
use trine_protocol::cache::{Get, LineState, Source};
use trine_protocol::client::Client;
use trine_protocol::cluster::Role;
use trine_protocol::lock::Acquire;
use trine_protocol::queue::{Dequeue, Enqueue, ShowQueue};
use trine_protocol::{ErrorCode, Request, Response};
use trine_settings::{ServeArgs, ServeConfig};
use trine_testkit::ports::PEER;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

const PATIENCE: Duration = Duration::from_secs(30);

/// A running node.
struct Running {
    stop: CancellationToken,
    task: JoinHandle<Result<(), ServeError>>,
}

impl Running {
    fn start(config: ServeConfig) -> Self {
        let stop = CancellationToken::new();
        Self { task: tokio::spawn(node::run(config, stop.clone())), stop }
    }

    async fn stop(self) {
        self.stop.cancel();
        let ended = tokio::time::timeout(PATIENCE, self.task).await.expect("a node drains in time");
        ended.expect("no panic").expect("no error");
    }
}

/// A cluster of so many nodes, and its sandbox.
struct Plan {
    nodes: usize,
    sandbox: Sandbox,
}

impl Plan {
    fn new(nodes: usize) -> Self {
        // The binary is not used: the nodes run in this process.
        Self { nodes, sandbox: Sandbox::new(env!("CARGO_BIN_EXE_trine")) }
    }

    fn config(&self, node: usize, more: &str) -> ServeConfig {
        let members: Vec<String> =
            (1..=self.nodes).map(|member| format!("--member {}", self.sandbox.member(member))).collect();
        let line = format!("serve --node node{node} {} {more} --data-dir", members.join(" "));
        let words = line.split_whitespace().map(OsString::from).chain([self.sandbox.data(node).into()]);
        // The developer's shell may set variables for a cluster of theirs.
        let command = ServeArgs::augment_args(Command::new("serve")).mut_args(|flag| flag.env(None));
        let args = ServeArgs::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap();
        ServeConfig::new(args).unwrap()
    }

    fn start(&self, node: usize) -> Running {
        Running::start(self.config(node, "--cluster-id 5eed"))
    }

    /// Starts the first node, and waits until it takes a write. [`Self::ready`] blocks, so a node on the same thread could not answer it.
    async fn start_on_this_thread(&self) -> (Running, Client) {
        let node = self.start(1);
        let client = self.sandbox.patient_client(&[1]).await;
        client.put("key", "value").await.unwrap();
        (node, client)
    }

    /// A client of a node, once the node is ready.
    async fn ready(&self, node: usize) -> Client {
        self.sandbox.ready(&[node]).await;
        self.sandbox.patient_client(&[node]).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_serve_one_after_another_stop_and_come_back_with_all_they_had() {
    let plan = Plan::new(3);
    let mut nodes: Vec<Option<Running>> = (1..=3).map(|number| Some(plan.start(number))).collect();
    let clients = [plan.ready(1).await, plan.ready(2).await, plan.ready(3).await];

    let first = clients[0].enqueue("orders", "one").await.unwrap();
    let second = clients[1].enqueue("orders", "two").await.unwrap();
    assert!(first.id < second.id);
    let granted = clients[2].acquire("door", "me", 60_000).await.unwrap();
    assert_eq!(clients[0].acquire("door", "you", 60_000).await.unwrap_err().code, ErrorCode::LockHeld);

    clients[0].put("key", "new").await.unwrap();
    let read = clients[1].get("key").await.unwrap();
    assert_eq!((read.value.as_deref(), read.source), (Some(b"new".as_slice()), Source::MainMemory));
    // A stall can cost the node its copy, by a repeated invalidation or the end of its bus lease.
    let hit = wait::until("a hit", PATIENCE, async || {
        let again = clients[1].get("key").await.unwrap();
        assert_eq!(again.value, read.value);
        (again.source == Source::LocalCache).then_some(again)
    });
    assert_eq!(hit.await.state, LineState::E);
    clients[2].put("key", "newer").await.unwrap();
    assert_eq!(clients[1].get("key").await.unwrap().value.as_deref(), Some(b"newer".as_slice()), "no stale copy");

    // Each node in turn stops and comes back; the other two serve all the time.
    for number in 1..=3 {
        nodes[number - 1].take().unwrap().stop().await;
        let other = &clients[number % 3];
        other.enqueue("orders", format!("while node{number} is away")).await.unwrap();
        assert_eq!(other.get("key").await.unwrap().value.as_deref(), Some(b"newer".as_slice()));
        nodes[number - 1] = Some(plan.start(number));
        plan.ready(number).await;
    }
    let taken = clients[0].dequeue("orders", 0, 10).await.unwrap().deliveries;
    let bodies: Vec<&[u8]> = taken.iter().map(|delivery| delivery.body.as_ref()).collect();
    let away = [1, 2, 3].map(|number| format!("while node{number} is away"));
    let expected: Vec<&[u8]> =
        [b"one".as_slice(), b"two"].into_iter().chain(away.iter().map(String::as_bytes)).collect();
    assert_eq!(bodies, expected);
    assert_eq!(clients[1].renew("door", "me", granted.token, 60_000).await.unwrap().token, granted.token);
    for node in nodes.into_iter().flatten() {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_alone_is_a_cluster() {
    let plan = Plan::new(1);
    let node = plan.start(1);
    let client = plan.ready(1).await;
    let status = client.status().await.unwrap();
    assert!(status.groups.iter().all(|group| group.role == Role::Leader), "{status:?}");
    let id = client.enqueue("q", "alone").await.unwrap().id;
    client.put("key", "value").await.unwrap();
    node.stop().await;
    let node = plan.start(1);
    let client = plan.ready(1).await;
    assert_eq!(client.dequeue("q", 0, 1).await.unwrap().deliveries[0].id, id);
    assert_eq!(client.get("key").await.unwrap().value.as_deref(), Some(b"value".as_slice()));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_installations_of_the_package_have_different_cluster_ids_and_keep_them() {
    let variables = include_str!("../../deploy/debian/trine.env");
    assert!(!variables.lines().any(|line| line.starts_with("TRINE_CLUSTER_ID")));
    assert!(variables.lines().any(|line| line == "TRINE_RANDOM_CLUSTER_ID=true"));
    let id_of = async |plan: &Plan| {
        let node = Running::start(plan.config(1, "--random-cluster-id"));
        let id = plan.ready(1).await.status().await.unwrap().cluster_id;
        node.stop().await;
        id
    };
    let other = id_of(&Plan::new(1)).await;
    let plan = Plan::new(1);
    let id = id_of(&plan).await;
    assert_ne!(id, other);
    assert_eq!(id, id_of(&plan).await);
}

async fn refusal(config: ServeConfig) -> String {
    let run = tokio::time::timeout(PATIENCE, node::run(config, CancellationToken::new()));
    run.await.expect("it does not start").unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_start_says_why_in_one_line() {
    let error = refusal(Plan::new(3).config(1, "--random-cluster-id")).await;
    assert!(error.contains("--cluster-id"), "{error}");
    let plan = Plan::new(1);
    let error = refusal(plan.config(1, "")).await;
    assert!(error.contains("--cluster-id"), "{error}");

    let address = plan.sandbox.address(PEER, 1);
    let taken = TcpListener::bind(address).unwrap();
    let elsewhere = plan.sandbox.folder().join("elsewhere");
    let mut config = plan.config(1, "--cluster-id 5eed");
    config.flags.data_dir.clone_from(&elsewhere);
    let error = refusal(config).await;
    assert!(error.contains(&address.port().to_string()) && error.contains("--port-offset"), "{error}");
    assert!(!elsewhere.exists(), "nothing is written if a port is in use");
    drop(taken);

    plan.start(1).stop().await;
    for (more, word) in [("--cluster-id beef", "beef"), ("--cluster-id 5eed --groups 5", "5")] {
        let error = refusal(plan.config(1, more)).await;
        assert!(error.contains(word) && error.contains("node1"), "{error}");
    }
    // Since its first start the node knows its cluster without `--cluster-id`.
    let running = Running::start(plan.config(1, ""));
    plan.ready(1).await;
    running.stop().await;
}

/// A node of one and its client share this thread, so the numbers are their sum, without the threads of the disk.
#[test]
fn a_request_allocates_no_more_than_is_stated() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let plan = Plan::new(1);
    let (node, client) = runtime.block_on(plan.start_on_this_thread());
    // The minimum leaves out what ticks and the first request of a session allocate. On a busy machine nearly all requests see a tick.
    let least = |request: &dyn Fn(usize) -> Request| {
        let count =
            |request| allocation_counter::measure(|| drop(runtime.block_on(client.call(request)).unwrap())).count_total;
        (0..201).map(request).map(count).min().unwrap()
    };
    let hit = least(&|_| Get { key: "key".into() }.into());
    let enqueue = least(&|_| Enqueue { queue: "orders".into(), body: "one".into(), ..Enqueue::default() }.into());
    let acquire = least(&|n| {
        Acquire { lock: format!("door{n}"), client: "me".into(), lease_ms: 60_000, ..Acquire::default() }.into()
    });
    println!("allocations: hit {hit}, enqueue {enqueue}, acquire {acquire}");
    assert!((1..=3).contains(&hit) && enqueue <= 19 && acquire <= 25);
    runtime.block_on(node.stop());
}

#[tokio::test]
async fn a_queue_that_does_not_exist_yet_shows_who_waits_for_it() {
    let plan = Plan::new(1);
    let (node, client) = plan.start_on_this_thread().await;
    let has_waiter = |shown| matches!(shown, Ok(Response::ShowQueue(shown)) if shown.line.waiting == 1);
    tokio::select! {
        ended = client.call(Dequeue { queue: "new".into(), wait_ms: 10_000, ..Dequeue::default() }) => panic!("never shown: {ended:?}"),
        () = async { while !has_waiter(client.call(ShowQueue { queue: "new".into() }).await) {} } => {}
    }
    drop(client);
    node.stop().await;
}
