//! A backup that is made under load, and the cluster that is restored from it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use trine_protocol::ErrorCode;
use trine_protocol::cache::LineState;
use trine_protocol::client::Client;
use trine_protocol::queue::Delivery;
use trine_testkit::clients::{bodies, drain, name_where};
use trine_testkit::cluster::{GROUPS, NODES};
use trine_testkit::process::Process;
use trine_testkit::sandbox::{CLUSTER_ID, Ended, Sandbox};
use trine_testkit::wait;

use crate::TRINE;
use crate::support::load::Load;

/// From a signal, or from the start of a node, to what follows from it.
pub(super) const SOON: Duration = Duration::from_secs(60);
/// A lease, and a visibility timeout, that outlasts the test.
pub(super) const LONG_MS: u32 = 3_600_000;

pub(super) fn backup(sandbox: &Sandbox, file: &Path, nodes: &[usize]) -> Ended {
    let file = file.display().to_string();
    sandbox.run(["backup", &file, "--json", "--endpoints", &sandbox.endpoints(nodes)])
}

/// The line of JSON in what a command printed.
pub(crate) fn object(printed: &str) -> Value {
    let line = printed.lines().find(|line| line.starts_with('{')).unwrap_or_else(|| panic!("no JSON: {printed}"));
    serde_json::from_str(line).expect("JSON")
}

fn restored_data(sandbox: &Sandbox, node: usize) -> PathBuf {
    sandbox.folder().join(format!("restored{node}"))
}

/// Starts a node whose dirty lines stay dirty until somebody asks for them.
fn serve(sandbox: &Sandbox, node: usize) -> Process {
    sandbox.serve(node, &["--write-back=*", "--dirty-ms-max", "3600000"])
}

/// `--member` for each node.
fn members(sandbox: &Sandbox) -> Vec<String> {
    (1..=NODES).flat_map(|node| ["--member".to_owned(), sandbox.member(node)]).collect()
}

pub(super) fn restore(sandbox: &Sandbox, file: &Path, node: usize) -> Ended {
    let file = file.display().to_string();
    let data = restored_data(sandbox, node).display().to_string();
    let arguments = ["restore", &file, "--json", "--node", &format!("node{node}"), "--data-dir", &data];
    sandbox.run(arguments.map(str::to_owned).into_iter().chain(members(sandbox)))
}

/// Starts a node on restored data, which already says which cluster it belongs to.
pub(super) fn serve_restored(sandbox: &Sandbox, node: usize) -> Process {
    let mut arguments = sandbox.serve_arguments(node);
    let id = arguments.iter().position(|word| word == "--cluster-id").expect("a cluster id");
    arguments.drain(id..id + 2);
    let data = arguments.iter().position(|word| word == "--data-dir").expect("a directory");
    arguments[data + 1] = restored_data(sandbox, node).display().to_string();
    sandbox.start(&format!("restored-{node}"), arguments)
}

/// The name of one queue in each group.
pub(crate) fn queues(client: &Client, prefix: &str) -> Vec<String> {
    let ring = client.ring();
    (0..GROUPS).map(|group| name_where(prefix, |name| ring.group_of_queue(name) == group)).collect()
}

/// The data that a cluster stores in each of its groups before its backup, and must have after a restore.
struct Stored {
    /// Queues whose messages all wait.
    queues: Vec<String>,
    /// The bodies of the messages in each of `queues`, in order.
    bodies: Vec<String>,
    /// Queues with one message in flight and one that waits.
    flights: Vec<String>,
    /// The message in flight of each of `flights`.
    deliveries: Vec<Delivery>,
    locks: Vec<String>,
    /// The fencing token of each of `locks`.
    tokens: Vec<u64>,
}

impl Stored {
    async fn store(sandbox: &Sandbox) -> Self {
        let client = sandbox.patient_client(&[1, 2, 3]).await;
        let ring = client.ring();
        let lock = |group| name_where("space", |name| ring.group_of_lock(&format!("{name}/held")) == group) + "/held";
        let mut stored = Self {
            queues: queues(&client, "kept"),
            flights: queues(&client, "flight"),
            deliveries: Vec::new(),
            locks: (0..GROUPS).map(lock).collect(),
            tokens: Vec::new(),
            // Some are large, so that a backup has several parts.
            bodies: (0..50).map(|it| if it % 20 == 7 { "x".repeat(900_000) } else { it.to_string() }).collect(),
        };
        for ((queue, flight), lock) in stored.queues.iter().zip(&stored.flights).zip(&stored.locks) {
            for body in &stored.bodies {
                client.enqueue(queue, body.clone()).await.expect("an enqueue");
            }
            client.enqueue(flight, "in flight").await.expect("an enqueue");
            client.enqueue(flight, "waits").await.expect("an enqueue");
            stored.deliveries.extend(client.dequeue(flight, LONG_MS, 1).await.expect("a dequeue").deliveries);
            stored.tokens.push(client.acquire(lock, "holder", LONG_MS).await.expect("a grant").token);
        }
        for node in 1..=NODES {
            let writer = sandbox.patient_client(&[node]).await;
            writer.put(format!("of-node{node}"), "old").await.expect("a write");
            // Now this node owns the line: the second write is on its own disk only, and stays there.
            writer.put(format!("of-node{node}"), "newest").await.expect("a write");
            let got = writer.get(format!("of-node{node}")).await.expect("a read");
            assert_eq!(got.state, LineState::M);
            writer.put(format!("gone-{node}"), "old").await.expect("a write");
            writer.delete(format!("gone-{node}")).await.expect("a deletion");
        }
        stored
    }

    /// Queues and locks are as they were. New grants have tokens greater than `highest`, and below 2^53.
    async fn is_restored(&self, client: &Client, highest: u64) {
        for group in 0..GROUPS as usize {
            let found = bodies(&drain(client, &self.queues[group]).await);
            assert!(found == self.bodies, "messages of group {group}");
            // The message in flight stays with its consumer: nobody else gets it, and the old receipt acknowledges it.
            assert_eq!(bodies(&drain(client, &self.flights[group]).await), ["waits"]);
            let acked = client.ack(&self.flights[group], &self.deliveries[group]).await;
            acked.expect("a receipt from before the backup");
            let lock = &self.locks[group];
            let token = self.tokens[group];
            let holder = client.inspect(lock).await.expect("an answer");
            assert_eq!((holder.client.as_str(), holder.token), ("holder", token));
            let refused = client.acquire(lock, "another", LONG_MS).await.expect_err("it is held");
            assert_eq!(refused.code, ErrorCode::LockHeld);
            client.release(lock, "holder", token).await.expect("the holder releases it");
            let token = client.acquire(lock, "another", LONG_MS).await.expect("a grant").token;
            assert!(token > highest && token < 1 << 53, "{token} after {highest}");
        }
    }

    /// Every node reads the last value of each key: no line belongs to a node that is away.
    async fn is_cached(sandbox: &Sandbox) {
        for node in 1..=NODES {
            let reader = sandbox.patient_client(&[node % NODES + 1]).await;
            let got = reader.get(format!("of-node{node}")).await.expect("nobody owns it");
            assert_eq!(got.value.as_deref(), Some(b"newest".as_slice()), "the value that was dirty on node{node}");
            assert_eq!(reader.get(format!("gone-{node}")).await.expect("a read").value, None);
            reader.put(format!("of-node{node}"), "written anew").await.expect("a write");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_before_a_backup_is_there_after_a_restore() {
    let sandbox = Sandbox::busy(TRINE);
    let file = sandbox.folder().join("cluster.bak");
    let mut old: Vec<Process> = (1..=NODES).map(|node| serve(&sandbox, node)).collect();
    sandbox.ready(&[1, 2, 3]).await;
    let stored = Stored::store(&sandbox).await;
    let mut load = Load::start(&sandbox, &[2, 1, 3], 0).await;
    load.advance(50).await;
    let enqueued = load.enqueues.values();
    let ended = backup(&sandbox, &file, &[1, 2, 3]);
    assert_eq!(ended.code, 0, "{ended:?}");
    let made = object(&ended.printed);
    assert_eq!((made["status"].as_str(), made["generation"].as_u64()), (Some("complete"), Some(0)), "{made}");
    load.advance(5).await;
    load.stop().await;
    let highest = stored.tokens.iter().chain(&load.grants.values()).max().copied().expect("a grant");
    assert!(!sandbox.folder().join("cluster.bak.partial").exists());
    let ended = backup(&sandbox, &file, &[1]);
    assert!(ended.code == 1 && ended.printed.contains("exists already"), "{ended:?}");
    for node in &mut old {
        node.kill();
    }

    let mut cluster_ids = Vec::new();
    for node in 1..=NODES {
        let ended = restore(&sandbox, &file, node);
        assert_eq!(ended.code, 0, "{ended:?}");
        let made = object(&ended.printed);
        assert_eq!(made["generation"], 1);
        cluster_ids.push(made["cluster_id"].as_str().expect("an id").to_owned());
    }
    assert!(cluster_ids.iter().all(|id| *id == cluster_ids[0] && id != CLUSTER_ID), "{cluster_ids:?}");
    let mut new: Vec<Process> = (1..=NODES).map(|node| serve_restored(&sandbox, node)).collect();
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[1, 2, 3]).await;
    stored.is_restored(&client, highest).await;
    Stored::is_cached(&sandbox).await;
    let found: Vec<u64> = bodies(&drain(&client, &load.queue).await).iter().filter_map(|it| it.parse().ok()).collect();
    assert!(found.starts_with(&enqueued), "{} of {} messages", found.len(), enqueued.len());
    assert!(found.windows(2).all(|pair| pair[0] < pair[1]), "duplicated, or out of order");

    // A node of the old cluster, on its old data, starts in place of a node of the new one.
    new[0].kill();
    let stranger = serve(&sandbox, 1);
    wait::until("the refusal of a node of the old cluster", SOON, async || {
        stranger.printed().contains("WrongCluster").then_some(())
    })
    .await;
    let status = sandbox.status(2).await.expect("it answers");
    assert_eq!(format!("{:016x}", status.cluster_id), cluster_ids[0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_without_a_node_says_what_may_be_missing() {
    let sandbox = Sandbox::new(TRINE);
    let file = sandbox.folder().join("cluster.bak");
    let mut nodes: Vec<Process> = (1..=NODES).map(|node| serve(&sandbox, node)).collect();
    sandbox.ready(&[1, 2, 3]).await;
    let writer = sandbox.patient_client(&[3]).await;
    for number in 0..10 {
        for value in ["old", "newest"] {
            writer.put(format!("key-{number}"), value).await.expect("a write");
        }
    }
    nodes[2].kill();
    for group in 0..GROUPS {
        sandbox.leader_among(&[1, 2], group).await;
    }
    let ended = backup(&sandbox, &file, &[1, 2]);
    let made = object(&ended.printed);
    let says = "node3 did not write its dirty cache lines back";
    assert!(ended.code == 7 && ended.printed.contains(says), "{ended:?}");
    assert_eq!(made["status"], "incomplete");
    assert_eq!((made["missing"][0]["node"].as_str(), made["missing"][0]["keys"].as_u64()), (Some("node3"), Some(10)));
    // It can be restored all the same, and the restore says again what it lacks.
    for node in 1..=NODES {
        let ended = restore(&sandbox, &file, node);
        assert!(ended.code == 0 && ended.printed.contains("lacks the last cache writes of node3"), "{ended:?}");
    }
    for node in &mut nodes {
        node.kill();
    }
    let _new: Vec<Process> = (1..=NODES).map(|node| serve_restored(&sandbox, node)).collect();
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[1]).await;
    for number in 0..10 {
        let got = client.get(format!("key-{number}")).await.expect("nobody is away");
        assert_eq!(got.value.as_deref(), Some(b"old".as_slice()));
    }
}

/// Every file below a folder, with its content.
pub(crate) fn listing(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            match path.is_dir() {
                true => folders.push(path),
                false => files.push((path.clone(), std::fs::read(path).expect("a file"))),
            }
        }
    }
    files.sort();
    files
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_backup_and_a_directory_in_use_are_refused_and_nothing_is_touched() {
    let sandbox = Sandbox::new(TRINE);
    let file = sandbox.folder().join("one.bak");
    let mut up = sandbox.up(&["--nodes", "1"]);
    sandbox.ready(&[1]).await;
    let client = sandbox.patient_client(&[1]).await;
    client.put("kept", "a value").await.expect("a write");
    let first = client.acquire("lock", "holder", 1_000).await.expect("a grant").token;
    let ended = backup(&sandbox, &file, &[1]);
    assert_eq!(ended.code, 0, "{ended:?}");
    drop(client);
    up.signal(Signal::TERM);
    up.exit_within(SOON);

    let whole = std::fs::read(&file).expect("the backup");
    let damaged = sandbox.folder().join("damaged.bak");
    let middle = whole.len() / 2;
    let mut flipped = whole.clone();
    flipped[middle] ^= 1;
    let longer = [&whole[..], b"x"].concat();
    for (bytes, at) in [(&flipped[..], middle), (&whole[..middle], middle), (&longer[..], whole.len())] {
        std::fs::write(&damaged, bytes).expect("a file");
        let name = damaged.display().to_string();
        for arguments in [
            &["restore", &name, "--check"][..],
            &["backup", &name, "--verify"],
            &["restore", &name, "--data-dir", "made"],
        ] {
            let ended = sandbox.run(arguments.iter().copied());
            let rest = ended.printed.split("bytes ").nth(1);
            let range = rest.and_then(|rest| rest.split(':').next()).unwrap_or_default();
            let (from, to) = range.split_once(" to ").unwrap_or_else(|| panic!("no range: {ended:?}"));
            let from: usize = from.parse().expect("a number");
            let to: usize = to.parse().expect("a number");
            assert!(ended.code == 1 && from <= at && at <= to, "{ended:?}");
        }
    }
    assert!(!sandbox.folder().join("made").exists(), "nothing is made from a damaged file");

    let data = sandbox.folder().join("trine-data");
    let before = listing(&data);
    let name = file.display().to_string();
    let whole_cluster = vec!["restore".to_owned(), name.clone()];
    let one_node = ["--node", "node1", "--data-dir", "trine-data/node1/data"].map(str::to_owned);
    let one_node = whole_cluster.iter().cloned().chain(one_node).chain(members(&sandbox)).collect();
    for arguments in [whole_cluster, one_node] {
        let ended = sandbox.run(arguments);
        assert!(ended.code == 1 && ended.printed.contains("not empty"), "{ended:?}");
        assert!(listing(&data) == before, "a directory that is refused stays as it is");
    }
    // Twice, because a backup of a restored cluster raises the generation again.
    let mut last = first;
    for generation in 1..=2 {
        let data = format!("data-{generation}");
        let ended = sandbox.run(["restore", &name, "--nodes", "1", "--data-dir", &data]);
        assert!(ended.code == 0 && ended.printed.contains(&format!("generation {generation}")), "{ended:?}");
        let mut up = sandbox.up(&["--nodes", "1", "--data-dir", &data]);
        sandbox.ready(&[1]).await;
        let client = sandbox.patient_client(&[1]).await;
        assert_eq!(client.get("kept").await.expect("a read").value.as_deref(), Some(b"a value".as_slice()));
        let token = wait::until("the end of a lease that counts in log time", SOON, async || {
            client.acquire("lock", "another", 1_000).await.ok().map(|granted| granted.token)
        })
        .await;
        assert!(token > last && token < 1 << 53, "{token} after {last}");
        last = token;
        std::fs::remove_file(&file).expect("the backup");
        assert_eq!(backup(&sandbox, &file, &[1]).code, 0);
        up.signal(Signal::TERM);
        up.exit_within(SOON);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_is_restored_twice_makes_two_clusters() {
    let sandbox = Sandbox::new(TRINE);
    let file = sandbox.folder().join("one.bak");
    let mut up = sandbox.up(&["--nodes", "1"]);
    sandbox.ready(&[1]).await;
    let ended = backup(&sandbox, &file, &[1]);
    assert_eq!(ended.code, 0, "{ended:?}");
    up.signal(Signal::TERM);
    up.exit_within(SOON);
    let name = file.display().to_string();
    let mut clusters = Vec::new();
    let mut tokens = Vec::new();
    for data in ["first", "second"] {
        let ended = sandbox.run(["restore", &name, "--json", "--nodes", "1", "--data-dir", data]);
        assert_eq!(ended.code, 0, "{ended:?}");
        clusters.push(object(&ended.printed)["cluster_id"].clone());
        let mut up = sandbox.up(&["--nodes", "1", "--data-dir", data]);
        sandbox.ready(&[1]).await;
        let client = sandbox.patient_client(&[1]).await;
        for holder in 0..5 {
            let granted = client.acquire(format!("lock-{holder}"), "holder", LONG_MS).await.expect("a grant");
            tokens.push(granted.token);
        }
        drop(client);
        up.signal(Signal::TERM);
        up.exit_within(SOON);
    }
    assert_ne!(clusters[0], clusters[1]);
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}
