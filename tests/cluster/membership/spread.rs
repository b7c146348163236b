//! Leaders spread over the nodes, and the messages of many groups to one peer share frames.

use std::collections::BTreeSet;
use std::time::Duration;

use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

/// A leader that is not the group's first voter hands over to it after a calm time. This covers that time and an
/// election.
const SPREAD_WITHIN: Duration = Duration::from_secs(45);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_of_a_calm_cluster_leads_a_group() {
    let cluster = Cluster::start(TRINE).await;
    let leaders = async || {
        let status = cluster.sandbox.status(1).await?;
        let leaders: BTreeSet<String> = status.groups.into_iter().filter_map(|group| group.leader).collect();
        (leaders.len() == NODES).then_some(leaders)
    };
    wait::until("three leaders of three groups", SPREAD_WITHIN, leaders).await;
}

/// The frames that the nodes have sent to each other, and the messages in them.
fn sent(sandbox: &Sandbox) -> (f64, f64) {
    let of = |name| {
        let page = |node| http::get(sandbox.address(QUEUE_HTTP, node), "/metrics").expect("metrics");
        (1..=NODES).map(|node| http::metric(page(node).text(), name, "direction=\"sent\"")).sum()
    };
    (of("trine_peer_frames_total"), of("trine_peer_messages_total"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_of_many_groups_share_a_frame() {
    check_shared_frames(Sandbox::busy(TRINE), 16).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: so many groups keep a core busy in an unoptimised build"]
async fn heartbeats_of_64_groups_share_a_frame() {
    check_shared_frames(Sandbox::alone(TRINE), 64).await;
}

async fn check_shared_frames(sandbox: Sandbox, group_count: usize) {
    let cluster = Cluster::start_in(sandbox, &["--groups", &group_count.to_string()]).await;
    let leaders = async || {
        let groups = cluster.sandbox.status(1).await?.groups;
        (groups.len() == group_count && groups.iter().all(|group| group.leader.is_some())).then_some(())
    };
    wait::until("leaders of all groups", SPREAD_WITHIN, leaders).await;
    let before = sent(&cluster.sandbox);
    let since = wait::now();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let after = sent(&cluster.sandbox);
    let seconds = since.elapsed().as_secs_f64();
    let frames = (after.0 - before.0) / seconds;
    let messages = (after.1 - before.1) / seconds;
    println!("{group_count} idle groups: {messages:.0} messages in {frames:.0} frames a second");
    // Each leader sends a heartbeat to two followers, and gets their answers, ten times a second.
    assert!(messages > group_count as f64 * 20.0, "only {messages} messages a second: some group is silent");
    assert!(messages > 2.0 * frames, "{messages:.0} messages in {frames:.0} frames a second");
}
