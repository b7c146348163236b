//! No flag of a later start changes who votes, empty nodes are told from new ones, and nodes may move to other addresses.

use std::time::Duration;

use trine_primitives::level;
use trine_protocol::client::{Client, ClientConfig};
use trine_testkit::clients::{bodies, drain};
use trine_testkit::cluster::{Cluster, GROUPS};
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;

const WITHIN: Duration = Duration::from_secs(30);

/// Starts a node with only these members.
fn serve_with(sandbox: &Sandbox, node: usize, members: &[usize], more: &[&str]) -> Process {
    let mut arguments = sandbox.serve_arguments(node);
    for left_out in (1..=3).filter(|member| !members.contains(member)) {
        let at = arguments.iter().position(|argument| *argument == sandbox.member(left_out)).expect("a member");
        arguments.drain(at - 1..=at);
    }
    arguments.extend(more.iter().map(|text| (*text).to_owned()));
    sandbox.start(&format!("node{node}"), arguments)
}

/// Waits until a node says that it takes no part, with these words.
async fn is_outside(sandbox: &Sandbox, node: usize, words: &str) {
    let says = async || sandbox.status(node).await.filter(|status| status.outside.contains(words));
    wait::until(&format!("node{node} to say '{words}'"), WITHIN, says).await;
}

async fn token(sandbox: &Sandbox, nodes: &[usize], lock: &str) -> u64 {
    sandbox.patient_client(nodes).await.acquire(lock, "holder", 1_000).await.expect("a grant").token
}

fn lose_disk(cluster: &mut Cluster, node: usize) {
    cluster.node(node).kill();
    std::fs::remove_dir_all(cluster.sandbox.data(node)).expect("the directory was there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_members_and_replicas_at_a_later_start_change_no_voter() {
    let mut cluster = Cluster::start(TRINE).await;
    (1..=3).for_each(|node| cluster.node(node).kill());
    // Its directory is as an older version leaves it.
    std::fs::remove_file(cluster.sandbox.data(2).join("founding")).expect("the founding is stored");
    let cases = [
        (1, &[1][..], &[][..], "`trine cluster remove`"),
        (2, &[2], &[], "`trine cluster remove`"),
        (3, &[1, 2, 3], &["--replicas", "1"], "--replicas 1 is ignored"),
    ];
    for (node, members, more, line) in cases {
        let process = serve_with(&cluster.sandbox, node, members, more);
        for group in 0..GROUPS {
            let reported = async || cluster.sandbox.group(node, group).await.filter(|status| status.last_index > 0);
            let status = wait::until("the status of a group", WITHIN, reported).await;
            assert_eq!((status.voters.len(), status.leader), (3, None), "node{node}, group {group}");
        }
        assert!(process.printed().contains(line), "{}", process.printed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_with_itself_as_the_only_member_serves_nothing_beside_its_cluster() {
    let mut cluster = Cluster::start(TRINE).await;
    // It founds a cluster while nobody calls it, and yields when they do.
    (1..=2).for_each(|node| cluster.node(node).kill());
    lose_disk(&mut cluster, 3);
    let alone = serve_with(&cluster.sandbox, 3, &[3], &[]);
    cluster.sandbox.ready(&[3]).await;
    (1..=2).for_each(|node| cluster.restart(node));
    is_outside(&cluster.sandbox, 3, "trine cluster replace node3").await;
    assert!(cluster.sandbox.data(3).join("old-copy-1/identity").exists(), "it keeps what it has acknowledged");
    cluster.sandbox.ready(&[1, 2]).await;
    drop(alone);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_nodes_with_another_cluster_id_found_nothing_in_the_place_of_members() {
    let mut cluster = Cluster::start(TRINE).await;
    let _nodes = [2, 3].map(|node| {
        lose_disk(&mut cluster, node);
        let mut arguments = cluster.sandbox.serve_arguments(node);
        *arguments.last_mut().expect("the cluster id") = "bb".to_owned();
        cluster.sandbox.start(&format!("node{node}"), arguments)
    });
    for node in [2, 3] {
        is_outside(&cluster.sandbox, node, "bootstraps no cluster beside that of node1").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_nodes_found_no_cluster_beside_a_node_with_data() {
    let sandbox = Sandbox::new(TRINE);
    let _first = serve_with(&sandbox, 1, &[1], &[]);
    sandbox.ready(&[1]).await;
    sandbox.patient_client(&[1]).await.enqueue("q", "kept").await.expect("an enqueue");
    let _others = [2, 3].map(|node| sandbox.serve(node, &[]));
    for node in [2, 3] {
        is_outside(&sandbox, node, "bootstraps no cluster").await;
    }
    // The advice works.
    let (address, endpoints) = (sandbox.endpoints(&[2]), sandbox.endpoints(&[1]));
    let added = sandbox.run(["cluster", "add", &address, "--promote", "--endpoints", &endpoints]);
    assert_eq!(added.code, 0, "{}", added.printed);
    sandbox.ready(&[1, 2]).await;
    assert_eq!(bodies(&drain(&sandbox.patient_client(&[2]).await, "q").await), ["kept"]);
    assert_eq!(sandbox.group(3, 0).await.expect("it answers").term, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_empty_nodes_repeat_no_token_and_the_node_that_returns_keeps_its_data() {
    let mut cluster = Cluster::start(TRINE).await;
    let mut before = 0;
    for number in 0..30 {
        before = token(&cluster.sandbox, &[1], &format!("lock{number}")).await;
    }
    cluster.node(1).kill();
    for node in [2, 3] {
        lose_disk(&mut cluster, node);
    }
    (2..=3).for_each(|node| cluster.restart(node));
    cluster.sandbox.ready(&[2, 3]).await;
    assert!(token(&cluster.sandbox, &[2], "lock0").await > before);
    assert_eq!(cluster.sandbox.status(2).await.expect("it answers").level, level::HIGHEST);

    cluster.restart(1);
    is_outside(&cluster.sandbox, 1, "trine recover --accept-loss").await;
    assert!(!cluster.sandbox.data(1).join("old-copy-1").exists());
    token(&cluster.sandbox, &[2, 3], "still").await;
    assert!((1..=3).all(|node| cluster.node(node).exit_status().is_none()), "no node ends");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_and_then_one_move_to_other_addresses() {
    let mut cluster = Cluster::start(TRINE).await;
    cluster.sandbox.patient_client(&[1]).await.enqueue("q", "kept").await.expect("an enqueue");
    (1..=3).for_each(|node| cluster.node(node).kill());
    let sandbox = &cluster.sandbox;
    let serve_at = |node: usize, hosts: [&str; 3]| {
        let mut arguments = sandbox.serve_arguments(node);
        for (member, host) in (1..).zip(hosts) {
            let old = sandbox.member(member);
            arguments.iter_mut().filter(|it| **it == old).for_each(|it| *it = old.replace("127.0.0.1", host));
        }
        sandbox.start(&format!("node{node}"), arguments)
    };
    // The list on the disk of node1 is the one that the log has made.
    let is_listed = async |node: usize, host: &str| {
        let stored = async || {
            let list: serde_json::Value =
                serde_json::from_slice(&std::fs::read(sandbox.data(1).join("nodes")).ok()?).ok()?;
            list["nodes"][format!("node{node}")]["peer"].as_str()?.starts_with(host).then_some(())
        };
        wait::until(&format!("node{node} to be listed at {host}"), WITHIN, stored).await;
    };
    let mut nodes = [1, 2, 3].map(|node| serve_at(node, ["127.0.0.9"; 3]));
    for node in 1..=3 {
        is_listed(node, "127.0.0.9").await;
    }
    // The flags of the others still have the address before.
    nodes[2].kill();
    nodes[2] = serve_at(3, ["127.0.0.9", "127.0.0.9", "127.0.0.8"]);
    is_listed(3, "127.0.0.8").await;
    let endpoint = sandbox.endpoints(&[3]).replace("127.0.0.1", "127.0.0.8");
    let client = Client::connect(ClientConfig { deadline: WITHIN, ..ClientConfig::new([endpoint]) })
        .await
        .expect("a connection");
    assert_eq!(bodies(&drain(&client, "q").await), ["kept"]);
}
