//! What operators and load balancers learn of a node's health, and where the lead of a group stays.

use std::time::Duration;

use rustix::process::Signal;
use trine_testkit::cluster::Cluster;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait::{self, PATIENCE};

use crate::TRINE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_stop_only_while_the_others_are_a_healthy_majority() {
    let mut cluster = Cluster::start(TRINE).await;
    let may_stop = |cluster: &Cluster, node| {
        cluster.sandbox.run(["health", "--may-stop", node, "--endpoints", &cluster.sandbox.endpoints(&[1])])
    };
    wait::until("a node that may stop", PATIENCE, async || (may_stop(&cluster, "node2").code == 0).then_some(())).await;
    let unknown = may_stop(&cluster, "node9");
    assert!(unknown.code == 4 && unknown.printed.contains("node1, node2, node3"), "{unknown:?}");

    cluster.node(3).signal(Signal::TERM);
    cluster.node(3).exit_within(PATIENCE);
    let needed = may_stop(&cluster, "node2");
    assert!(needed.code == 5 && needed.printed.contains("node3 does not answer"), "{needed:?}");
    wait::until("no need of node3", PATIENCE, async || (may_stop(&cluster, "node3").code == 0).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_is_down_everywhere_leaves_the_other_nodes_in_the_load_balancer() {
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &["--replicas", "1"]).await;
    cluster.node(3).kill();
    let sandbox = &cluster.sandbox;
    let misses_a_group = async || sandbox.status(1).await?.groups.into_iter().find(|group| !group.ready);
    wait::until("a group that is down", PATIENCE, misses_a_group).await;
    sandbox.ready(&[1, 2]).await;
    assert_eq!(sandbox.run(["health", "--endpoints", &sandbox.endpoints(&[1])]).code, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits until leaders return"]
async fn the_lead_returns_to_a_restarted_node_but_not_from_a_node_that_the_operator_chose() {
    let mut cluster = Cluster::start(TRINE).await;
    let transfer = ["cluster", "transfer", "0", "node2", "--endpoints", &cluster.sandbox.endpoints(&[1])];
    assert_eq!(cluster.sandbox.run(transfer).code, 0);
    cluster.node(3).signal(Signal::TERM);
    cluster.node(3).exit_within(PATIENCE);
    cluster.restart(3);
    let has_returned = async || (cluster.sandbox.leader(2).await == 3).then_some(());
    wait::until("node3 to lead its group again", Duration::from_secs(90), has_returned).await;
    assert_eq!(cluster.sandbox.leader(0).await, 2);
}
