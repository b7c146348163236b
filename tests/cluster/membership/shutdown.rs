//! A cluster shuts down on request, and starts again.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use trine_testkit::clients::{bodies, drain};
use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{process, wait};

use crate::TRINE;

/// Nodes drain for at most 10 s; the rest is for the processes to end.
const DRAINED_WITHIN: Duration = Duration::from_secs(12);

fn is_node(pid: Pid) -> bool {
    process::runs(pid, TRINE.as_ref())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_ends_the_cluster_cleanly_and_a_restart_goes_on() {
    let sandbox = Sandbox::new(TRINE);
    let mut up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[1]).await;
    let sent: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    for number in &sent {
        client.enqueue("orders", number.clone()).await.expect("an enqueue");
        client.put("key", number.clone()).await.expect("a write");
    }
    let token = client.acquire("lock", "holder", 3_600_000).await.expect("a grant").token;

    let children = up.children();
    assert_eq!(children.len(), NODES);
    up.signal(Signal::TERM);
    let status = up.exit_within(DRAINED_WITHIN);
    assert_eq!(status.code(), Some(0), "{}", up.printed());
    assert!(!children.into_iter().any(is_node), "a child is left behind");

    let mut up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[2]).await;
    assert_eq!(bodies(&drain(&client, "orders").await), sent);
    assert_eq!(client.get("key").await.expect("a read").value.expect("a value"), "99");
    assert!(client.release("lock", "holder", token).await.expect("a release").was_held);
    client.enqueue("orders", "of the old cluster").await.expect("an enqueue");
    up.signal(Signal::TERM);
    assert_eq!(up.exit_within(DRAINED_WITHIN).code(), Some(0), "{}", up.printed());

    let _up = sandbox.up(&["--fresh"]);
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[3]).await;
    assert!(drain(&client, "orders").await.is_empty(), "a message of the old cluster is left");
    assert_eq!(client.get("key").await.expect("a read").value, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_asked_to_end_hands_over_and_loses_no_dirty_line() {
    let mut cluster = Cluster::start_writing_back(TRINE).await;
    let client = cluster.sandbox.patient_client(&[2]).await;
    for count in 0..20 {
        client.put("key", count.to_string()).await.expect("a write");
    }
    cluster.node(2).signal(Signal::TERM);
    let status = cluster.node(2).exit_within(DRAINED_WITHIN);
    assert_eq!(status.code(), Some(0), "{}", cluster.node(2).printed());
    // It wrote its lines back before it ended, so a read does not wait for it.
    let other = cluster.sandbox.patient_client(&[3]).await;
    let got = other.get("key").await.expect("a read while the last writer is gone");
    assert_eq!(got.value.expect("a value"), "19");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_nodes_end_with_their_parent_and_a_dead_node_is_started_again() {
    let sandbox = Sandbox::new(TRINE);
    let mut up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    let first = up.children();
    assert_eq!(first.len(), NODES);
    kill_process(first[1], Signal::KILL).expect("our own grandchild");
    let second = wait::until("a new child", wait::PATIENCE, async || {
        let children = up.children();
        (children.len() == NODES && !children.contains(&first[1])).then_some(children)
    })
    .await;
    assert!(up.printed().contains("node2"), "the death of node2 is not reported:\n{}", up.printed());
    sandbox.ready(&[1, 2, 3]).await;

    up.kill();
    wait::until("the end of every child", DRAINED_WITHIN, async || {
        (!second.iter().any(|child| is_node(*child))).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn a_cluster_that_was_killed_can_be_started_again_at_once() {
    let sandbox = Sandbox::new(TRINE);
    let mut up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    sandbox.patient_client(&[1]).await.enqueue("orders", "kept").await.expect("an enqueue");
    for _ in 0..3 {
        let former = up.children();
        up.kill();
        up = sandbox.up(&[]);
        // The former nodes answer on the same ports until they have ended.
        wait::until_blocking("the new nodes", 3 * DRAINED_WITHIN, || {
            assert!(up.exit_status().is_none(), "{}", up.printed());
            (up.children().len() == NODES && !former.iter().any(|child| is_node(*child))).then_some(())
        });
        sandbox.ready(&[1, 2, 3]).await;
    }
    let client = sandbox.patient_client(&[2]).await;
    assert_eq!(bodies(&drain(&client, "orders").await), ["kept"]);
}

/// All other tests rely on this to cover the scheduler that they are meant for.
#[tokio::test]
async fn the_nodes_of_up_have_the_threads_that_the_environment_asks_for() {
    let sandbox = Sandbox::new(TRINE);
    let up = sandbox.up(&["--nodes", "1"]);
    sandbox.ready(&[1]).await;
    let node = up.children()[0].as_raw_nonzero();
    let arguments = std::fs::read_to_string(format!("/proc/{node}/cmdline")).expect("the node runs");
    let mut after_flag = arguments.split(['\0', '=']).skip_while(|word| *word != "--threads").skip(1);
    assert_eq!(after_flag.next(), Some(process::node_threads().to_string().as_str()));
}
