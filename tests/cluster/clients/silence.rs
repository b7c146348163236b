//! A client that has left a silent node keeps what it was granted. One that is gone does not keep its fill lease.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{sleep, timeout};
use trine_protocol::client::SubscriptionConfig;
use trine_testkit::cluster::{Cluster, NODES};

use crate::TRINE;

const LEASE_MS: u32 = 120_000;
/// Longer than the 8 s for which a leader counts on a node that has asked for a lock.
const PAUSE: Duration = Duration::from_secs(9);
/// A node that is ready again has reported its closed connections within this time.
const REPORTED: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn a_node_that_wakes_from_a_pause_ends_no_lock_and_no_delivery_of_a_client_that_has_left_it() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let (queue, lock) = ("{paused}jobs", "{paused}invoices");
    let leader = cluster.sandbox.leader(client.ring().group_of_lock(lock)).await;
    let config = SubscriptionConfig { visibility_ms: LEASE_MS, ..SubscriptionConfig::new("worker") };
    let mut jobs = client.subscribe(queue, config).unwrap();
    client.enqueue(queue, "job").await.unwrap();
    let job = jobs.next().await.unwrap().unwrap();
    // The client has its session for waits, and its connection to the leader.
    client.lock(lock).wait(PAUSE).acquire().await.unwrap().release().await.unwrap();

    cluster.node(leader).signal(Signal::STOP);
    let lease = Duration::from_millis(LEASE_MS.into());
    let held = client.lock(lock).lease(lease).wait(lease).acquire().await.unwrap();
    sleep(PAUSE).await;
    cluster.node(leader).signal(Signal::CONT);
    cluster.sandbox.ready(&[leader]).await;

    let (again, ()) = tokio::join!(timeout(REPORTED, jobs.next()), sleep(REPORTED));
    let holders = client.explain_lock(lock).await.unwrap().holders;
    assert_eq!((holders.len(), again.ok()), (1, None), "the holders of the lock, and a second delivery");
    jobs.ack(&job).await.unwrap();
    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fill_lease_ends_with_the_connection_that_had_it() {
    let cluster = Cluster::start(TRINE).await;
    let waiter = cluster.sandbox.patient_client(&[1]).await;
    for node in 1..=NODES {
        let key = format!("report{node}");
        let filler = cluster.sandbox.patient_client(&[node]).await;
        let first = filler.get_or_fill(key.as_str(), LEASE_MS).await.unwrap();
        assert!(first.found.is_none());
        drop(filler);
        let next = waiter.get_or_fill(key.as_str(), LEASE_MS).await.expect("the right, long before its time is over");
        waiter.fill(key.as_str(), "value", next.token).await.unwrap();
    }
}
