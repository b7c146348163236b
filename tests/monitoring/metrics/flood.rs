//! A flood of sends shows in the metrics, and costs none of its senders a lock.

use futures_util::future::join_all;
use trine_protocol::client::Client;
use trine_testkit::cluster::Cluster;
use trine_testkit::ports::LOCK_HTTP;
use trine_testkit::{http, wait};

use super::{PATIENCE, sums};
use crate::TRINE;

/// Each has at least 256 KiB in flight, so together they have more than the largest window of a node.
const CLIENTS: usize = 40;
const LEASE_MS: u32 = 60_000;

async fn flood(client: &Client) {
    let sender = async || loop {
        client.enqueue("{a}orders", vec![b'x'; 64 * 1024]).await.unwrap();
    };
    join_all([(); 4].map(|()| sender())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn senders_that_wait_for_their_turn_are_counted_and_renew_their_locks() {
    let cluster = Cluster::start(TRINE).await;
    let clients = join_all((0..CLIENTS).map(|_| cluster.sandbox.patient_client(&[1, 2, 3]))).await;
    let holder = &clients[0];
    let token = holder.acquire("{a}lock", "holder", LEASE_MS).await.unwrap().token;
    let waiting = |node| {
        let page = http::get(cluster.sandbox.address(LOCK_HTTP, node), "/metrics").expect("metrics");
        sums(page.text())["trine_admission_waiting"]
    };
    let observe = wait::until("sends that wait", PATIENCE, async || {
        holder.renew("{a}lock", "holder", token, LEASE_MS).await.unwrap();
        (1..=3).any(|node| waiting(node) > 0.0).then_some(())
    });
    tokio::select! {
        () = observe => {}
        _ = join_all(clients.iter().map(flood)) => unreachable!("the flood has no end"),
    }
}
