//! Nodes are added, promoted, removed and replaced while clients work.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use trine_protocol::client::Client;
use trine_protocol::cluster::{NewNode, Reshape, Reshaping};
use trine_protocol::operations::ask;
use trine_testkit::clients::{bodies, drain};
use trine_testkit::cluster::{Cluster, GROUPS};
use trine_testkit::ports::CLIENT;
use trine_testkit::process::Process;
use trine_testkit::sandbox::{Ended, Sandbox};
use trine_testkit::wait;

use crate::TRINE;

/// A change of nodes, and all groups that follow it.
const CHANGE_WITHIN: Duration = Duration::from_secs(60);

/// Runs `trine cluster` with these words through the nodes that are known.
fn operate(sandbox: &Sandbox, known: &[usize], words: &[&str]) -> Ended {
    let endpoints = sandbox.endpoints(known);
    sandbox.run([&["cluster"], words, &["--endpoints", &endpoints]].concat())
}

fn operate_well(sandbox: &Sandbox, known: &[usize], words: &[&str]) {
    let ended = operate(sandbox, known, words);
    assert_eq!(ended.code, 0, "{words:?}: {ended:?}");
}

/// Enqueues until it is told to stop. Returns what was acknowledged.
async fn write(client: Client, queue: &'static str, stop: Arc<AtomicBool>) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let body = number.to_string();
        if client.enqueue(queue, body.clone()).await.is_ok() {
            acknowledged.push(body);
        }
    }
    acknowledged
}

/// Waits until only these nodes vote in every group, at least three in each.
async fn vote_everywhere(sandbox: &Sandbox, nodes: &[usize]) {
    wait::until(&format!("replicas on {nodes:?} alone"), CHANGE_WITHIN, async || {
        for group in 0..GROUPS {
            let leader = sandbox.leader_among(nodes, group).await;
            let status = sandbox.group(leader, group).await?;
            let mut voters: Vec<usize> = status.voters.iter().filter_map(|name| number(name)).collect();
            voters.sort_unstable();
            if !status.learners.is_empty() || voters.iter().any(|voter| !nodes.contains(voter)) || voters.len() < 3 {
                return None;
            }
        }
        Some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leaving_node_keeps_its_votes_over_a_restart_and_can_be_taken_back() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2]).await;
    // The new node never starts, so nothing can move.
    let [client_address, peer, http] = [4, 5, 6].map(|node| cluster.sandbox.address(CLIENT, node).to_string());
    let by = NewNode { node: "node4".into(), incarnation: 7, client: client_address, peer, http };
    ask(&client, Reshape { change: Reshaping::Replace { node: "node3".into(), by }, at_version: None }).await.unwrap();
    let says_why =
        async || operate(&cluster.sandbox, &[3], &["plan"]).printed.contains("node3 cannot be drained").then_some(());
    wait::until("the reason", CHANGE_WITHIN, says_why).await;
    cluster.node(3).kill();
    cluster.restart(3);
    cluster.sandbox.ready(&[1, 2, 3]).await;

    operate_well(&cluster.sandbox, &[1, 2], &["promote", "node3"]);
    operate_well(&cluster.sandbox, &[1, 2], &["remove", "node4"]);
    let drain = operate(&cluster.sandbox, &[1, 2], &["drain", "node3", "--wait", "0"]);
    assert!(drain.printed.contains("draining node3"), "{drain:?}");
    operate_well(&cluster.sandbox, &[1, 2], &["drain", "node3", "--end"]);
    cluster.node(1).kill();
    cluster.sandbox.patient_client(&[3]).await.enqueue("q", "needs the vote of node3").await.unwrap();
}

/// `node4.00000000000000af` is 4.
fn number(name: &str) -> Option<usize> {
    name.split('.').next()?.strip_prefix("node")?.parse().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn every_node_is_replaced_under_load_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::start_in(Sandbox::busy(TRINE), &[]).await;
    let stop = Arc::new(AtomicBool::new(false));
    let client = cluster.sandbox.patient_client(&[1, 2, 3, 4, 5, 6]).await;
    client.put("kept", "from the beginning").await.expect("a write");
    let writer = tokio::spawn(write(client, "moving", Arc::clone(&stop)));

    // 3 -> 4 -> 5
    let mut newcomers: Vec<Process> = Vec::new();
    for node in [4, 5] {
        newcomers.push(cluster.sandbox.serve(node, &[]));
        let address = cluster.sandbox.address(CLIENT, node).to_string();
        wait::until("the newcomer's first answer", CHANGE_WITHIN, async || cluster.sandbox.status(node).await).await;
        operate_well(&cluster.sandbox, &[1, 2, 3], &["add", &address, "--promote"]);
    }
    vote_everywhere(&cluster.sandbox, &[1, 2, 3, 4, 5]).await;
    // 5 -> 3, and then a sixth node replaces the last of the first three.
    for node in [1, 2] {
        operate_well(&cluster.sandbox, &[3, 4, 5], &["remove", &format!("node{node}")]);
        assert!(cluster.node(node).exit_within(CHANGE_WITHIN).success(), "a node that is removed ends by itself");
    }
    newcomers.push(cluster.sandbox.serve(6, &[]));
    wait::until("the newcomer's first answer", CHANGE_WITHIN, async || cluster.sandbox.status(6).await).await;
    let address = cluster.sandbox.address(CLIENT, 6).to_string();
    operate_well(&cluster.sandbox, &[4, 5], &["replace", "node3", &address]);
    assert!(cluster.node(3).exit_within(CHANGE_WITHIN).success());
    vote_everywhere(&cluster.sandbox, &[4, 5, 6]).await;

    stop.store(true, Ordering::Relaxed);
    let acknowledged = writer.await.expect("the writer does not panic");
    assert!(acknowledged.len() > 100, "{} acknowledged", acknowledged.len());
    let client = cluster.sandbox.patient_client(&[4, 5, 6]).await;
    let mut found = bodies(&drain(&client, "moving").await);
    found.retain(|body| acknowledged.contains(body));
    assert_eq!(found, acknowledged, "lost, duplicated or out of order");
    let kept = client.get("kept").await.expect("a read").value;
    assert_eq!(kept.as_deref(), Some(b"from the beginning".as_slice()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_waits_and_is_let_in_with_one_command() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2]).await;
    for number in 0..20 {
        client.enqueue("before", number.to_string()).await.expect("an enqueue");
    }
    cluster.node(3).kill();
    std::fs::remove_dir_all(cluster.sandbox.data(3)).expect("the directory was there");
    cluster.restart(3);
    let outside = wait::until("a node that knows that it lost its data", CHANGE_WITHIN, async || {
        let status = cluster.sandbox.status(3).await?;
        (!status.outside.is_empty()).then_some(status.outside)
    })
    .await;
    assert!(outside.contains("trine cluster replace node3"), "{outside}");
    for group in 0..GROUPS {
        let status = cluster.sandbox.group(3, group).await.expect("it answers");
        assert_eq!((status.term, status.voters.len()), (0, 0), "it takes no part: {status:?}");
    }
    operate_well(&cluster.sandbox, &[1, 2], &["replace", "node3"]);
    cluster.sandbox.ready(&[1, 2, 3]).await;
    vote_everywhere(&cluster.sandbox, &[1, 2, 3]).await;
    // Its vote counts now: there is a majority although one of the others is gone.
    cluster.node(1).kill();
    let client = cluster.sandbox.patient_client(&[2, 3]).await;
    let expected: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    assert_eq!(bodies(&drain(&client, "before").await), expected);
}

/// Where the copy of a node's data is.
fn image(sandbox: &Sandbox, node: usize) -> PathBuf {
    sandbox.folder().join(format!("image{node}"))
}

/// Stops a node, copies its disk, and starts it again.
async fn take_image(cluster: &mut Cluster, node: usize) {
    cluster.node(node).kill();
    copy_folder(&cluster.sandbox.data(node), &image(&cluster.sandbox, node));
    cluster.restart(node);
    cluster.sandbox.ready(&[1, 2, 3]).await;
}

/// Puts the copy in place of a dead node's disk.
fn put_image_back(sandbox: &Sandbox, node: usize) {
    std::fs::remove_dir_all(sandbox.data(node)).expect("the directory was there");
    std::fs::rename(image(sandbox, node), sandbox.data(node)).expect("the copy was there");
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("a new folder");
    for entry in std::fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("a file");
        }
    }
}

/// Waits until a node says that it takes no part.
async fn stays_outside(sandbox: &Sandbox, node: usize) {
    wait::until("a node that takes no part", CHANGE_WITHIN, async || {
        let status = sandbox.status(node).await?;
        status.outside.contains(&format!("trine cluster replace node{node}")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_on_an_old_copy_of_its_disk_takes_no_part_until_it_is_let_in() {
    let mut cluster = Cluster::start(TRINE).await;
    take_image(&mut cluster, 3).await;
    // Later writes are acknowledged by node1 and node3 alone.
    cluster.node(2).kill();
    let client = cluster.sandbox.patient_client(&[1, 3]).await;
    let expected: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    for body in &expected {
        client.enqueue("since", body.clone()).await.expect("an enqueue");
    }
    let token = client.acquire("since", "one", 1).await.expect("a grant").token;
    cluster.node(1).kill();
    cluster.node(3).kill();
    put_image_back(&cluster.sandbox, 3);
    cluster.restart(2);
    cluster.restart(3);
    stays_outside(&cluster.sandbox, 3).await;
    assert!(cluster.sandbox.data(3).join("old-copy-1/identity").exists(), "the copy is kept");

    cluster.restart(1);
    operate_well(&cluster.sandbox, &[1, 2], &["replace", "node3"]);
    cluster.sandbox.ready(&[1, 2, 3]).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    assert_eq!(bodies(&drain(&client, "since").await), expected);
    let next = wait::until("the end of the lease", CHANGE_WITHIN, async || {
        client.acquire("since", "two", 1_000).await.ok().map(|granted| granted.token)
    })
    .await;
    assert!(next > token, "{next} after {token}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn nodes_that_all_have_old_copies_go_on_if_they_are_told_to() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    client.enqueue("before", "kept").await.expect("an enqueue");
    // Each copy is from before the last start of the nodes with a lower number, and knows of it.
    for node in [1, 2, 3] {
        take_image(&mut cluster, node).await;
    }
    for node in [1, 2, 3] {
        cluster.node(node).kill();
    }
    for node in [1, 2, 3] {
        put_image_back(&cluster.sandbox, node);
        cluster.restart(node);
    }
    stays_outside(&cluster.sandbox, 1).await;
    stays_outside(&cluster.sandbox, 2).await;
    for node in [1, 2, 3] {
        cluster.node(node).kill();
    }
    let _nodes = [1, 2, 3].map(|node| cluster.sandbox.serve(node, &["--accept-old-copy"]));
    cluster.sandbox.ready(&[1, 2, 3]).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    assert_eq!(bodies(&drain(&client, "before").await), ["kept"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_does_not_wait_says_how_far_the_change_is() {
    let cluster = Cluster::start(TRINE).await;
    let sandbox = &cluster.sandbox;
    let mut fourth = sandbox.serve(4, &[]);
    wait::until("the newcomer's first answer", CHANGE_WITHIN, async || sandbox.status(4).await).await;
    let listed = async || sandbox.status(1).await.expect("it answers").nodes.len();

    let address = sandbox.address(CLIENT, 4).to_string();
    let ended = operate(sandbox, &[1, 2, 3], &["add", &address, "--promote", "--wait", "0", "--json"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    if !ended.printed.contains(r#""status":"promoting""#) {
        // On a busy machine the change can be done before the command polls. Then that has to be true. A majority
        // commits the change, and node4 need not be a part of it, so ask the others.
        assert!(ended.printed.contains(r#""status":"promoted""#), "{ended:?}");
        let mut voters = Vec::new();
        for node in 1..=3 {
            let groups = sandbox.status(node).await.expect("it answers").groups;
            voters.extend(groups.into_iter().flat_map(|group| group.voters));
        }
        // The replica of a node that has joined is named with its incarnation.
        assert!(voters.iter().any(|voter| voter.starts_with("node4")), "{voters:?}");
    }
    operate_well(sandbox, &[1, 2, 3], &["promote", "node4"]);

    let ended = operate(sandbox, &[1, 2, 3], &["remove", "node4", "--wait", "0", "--json"]);
    assert!(ended.code == 0 && ended.printed.contains(r#""status":"removing""#), "{ended:?}");
    assert_eq!(listed().await, 4, "it still hands over its data");
    assert!(fourth.exit_within(CHANGE_WITHIN).success());
    wait::until("the end of the change", CHANGE_WITHIN, async || {
        let ended = operate(sandbox, &[1, 2, 3], &["remove", "node4", "--wait", "0", "--json"]);
        (ended.code == 0 && ended.printed.contains(r#""status":"removed""#)).then_some(())
    })
    .await;
    for node in 1..=3 {
        assert_eq!(sandbox.status(node).await.expect("it answers").nodes.len(), 3, "node{node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_would_be_unsafe_is_refused_with_the_reason() {
    let mut cluster = Cluster::start(TRINE).await;
    let sandbox = &cluster.sandbox;
    for group in 0..GROUPS {
        sandbox.leader(group).await;
    }
    let refused = |words: &[&str], says: &str| {
        let ended = operate(sandbox, &[1, 2, 3], words);
        assert!(ended.code == 4 && ended.printed.contains(says), "{words:?}: {ended:?}");
    };
    refused(&["remove", "node3"], "2 nodes for 3 replicas");
    refused(&["promote", "node7"], "there is no node node7");
    refused(&["transfer", "0", "node7"], "node7 is no voter of g0");
    operate_well(sandbox, &[1, 2, 3], &["transfer", "0", "node2"]);
    assert_eq!(sandbox.leader(0).await, 2);
    cluster.node(2).kill();
    let ended = operate(&cluster.sandbox, &[1, 3], &["remove", "node3"]);
    assert!(ended.code == 4 && ended.printed.contains("node2 does not answer"), "{ended:?}");
}
