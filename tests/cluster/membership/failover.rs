//! The leader of a group dies, or freezes and wakes up again, while the group is under load.

use std::sync::atomic::Ordering;

use rustix::process::Signal;
use trine_protocol::cluster::Role;
use trine_testkit::clients::{bodies, drain};
use trine_testkit::cluster::{Cluster, others};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;
use crate::support::load::{Load, OPERATIONS};

/// The group under load.
const GROUP: u32 = 1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_killed_under_load_loses_nothing() {
    let mut cluster = Cluster::start_in(Sandbox::busy(TRINE), &[]).await;
    let leader = cluster.sandbox.leader(GROUP).await;
    let survivors = others(leader);
    let mut load = Load::start(&cluster.sandbox, &survivors, GROUP).await;
    load.advance(OPERATIONS).await;

    cluster.node(leader).kill();
    load.taken_over().await;
    cluster.restart(leader);
    cluster.sandbox.ready(&[1, 2, 3]).await;
    load.advance(OPERATIONS).await;
    load.stop().await;

    nothing_is_lost(&cluster, &load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn a_leader_that_freezes_under_load_loses_nothing() {
    let mut cluster = Cluster::start_in(Sandbox::busy(TRINE), &[]).await;
    let leader = cluster.sandbox.leader(GROUP).await;
    let survivors = others(leader);
    let mut load = Load::start(&cluster.sandbox, &survivors, GROUP).await;
    load.advance(OPERATIONS).await;

    cluster.node(leader).signal(Signal::STOP);
    load.taken_over().await;
    let successor = cluster.sandbox.leader_among(&survivors, GROUP).await;
    let term = cluster.sandbox.group(successor, GROUP).await.expect("a status").term;
    cluster.node(leader).signal(Signal::CONT);
    wait::until("the end of the old leader's term", wait::PATIENCE, async || {
        let status = cluster.sandbox.group(leader, GROUP).await?;
        (status.role != Role::Leader || status.term > term).then_some(())
    })
    .await;
    load.advance(OPERATIONS).await;
    load.stop().await;

    nothing_is_lost(&cluster, &load).await;
}

async fn nothing_is_lost(cluster: &Cluster, load: &Load) {
    messages_are_complete(cluster, load).await;
    let tokens = load.grants.values();
    let inversion = tokens.windows(2).find(|pair| pair[0] >= pair[1]);
    assert_eq!(inversion, None, "tokens fell among the {} grants of one client", tokens.len());
    key_has_its_last_value(cluster, load).await;
}

/// Every acknowledged message is there once, in order. A message whose enqueue failed may be there, too, but only once.
async fn messages_are_complete(cluster: &Cluster, load: &Load) {
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let delivered = bodies(&drain(&client, &load.queue).await);
    let delivered: Vec<u64> = delivered.iter().map(|body| body.parse().expect("a number")).collect();
    let acknowledged = load.enqueues.values();
    let failed = load.enqueues.failed.load(Ordering::SeqCst);
    println!("{} messages acknowledged, {failed} failed, {} delivered", acknowledged.len(), delivered.len());
    assert!(delivered.windows(2).all(|pair| pair[0] < pair[1]), "out of order, or duplicated: {delivered:?}");
    let lost: Vec<&u64> = acknowledged.iter().filter(|number| delivered.binary_search(number).is_err()).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    let surplus = delivered.len() - acknowledged.len();
    assert!(surplus as u64 <= failed, "{surplus} messages were not acknowledged, but only {failed} attempts failed");
}

/// Each node reads the value that was acknowledged last, or one whose write was attempted after it.
async fn key_has_its_last_value(cluster: &Cluster, load: &Load) {
    let last = *load.writes.values().last().expect("some writes");
    for node in 1..=3 {
        let client = cluster.sandbox.patient_client(&[node]).await;
        let value = client.get(&load.key).await.expect("a read").value.expect("a value");
        let value: u64 = String::from_utf8_lossy(&value).parse().expect("a number");
        let failed = load.writes.failed.load(Ordering::SeqCst);
        assert!(value >= last && value - last <= failed, "node{node} has {value}, {last} was acknowledged last");
    }
}
