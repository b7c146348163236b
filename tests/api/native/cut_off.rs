//! A real node that is cut off sends its subscribers away, whichever client they use.

use std::collections::BTreeMap;

use rustix::process::Signal;
use trine_protocol::ErrorCode;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::Hello;
use trine_protocol::queue::{Credit, Subscribe};
use trine_testkit::cluster::Cluster;
use trine_testkit::sandbox::Sandbox;

use super::bench::Client;
use crate::TRINE;

const SUBSCRIPTION: u64 = 1;

/// Connects, subscribes, and returns the answer.
async fn subscribe(address: &str, queue: &str) -> (Client, Frame) {
    let mut client = Client::connect(address).await;
    client.greet(&Hello::client("test", Default::default())).await.unwrap();
    let subscribe = Subscribe { queue: queue.into(), consumer: "worker".into(), credit: 2, visibility_ms: 600_000 };
    client.put(SUBSCRIPTION, subscribe);
    client.flush().await;
    let answer = client.receive().await.unwrap();
    (client, answer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_cut_off_sends_a_subscriber_away_once_it_holds_no_delivery() {
    let mut cluster = Cluster::start(TRINE).await;
    let address = cluster.sandbox.endpoints(&[1]);
    cluster.sandbox.patient_client(&[1]).await.enqueue("reports", "long job").await.unwrap();
    let (mut busy, _) = subscribe(&address, "reports").await;
    assert_eq!(busy.receive().await.unwrap().kind, Kind::Push);
    let (mut idle, subscribed) = subscribe(&address, "mail").await;
    assert_eq!(subscribed.kind, Kind::Response);

    cluster.node(2).signal(Signal::STOP);
    cluster.node(3).signal(Signal::STOP);
    assert_eq!(idle.last_words().await.code, ErrorCode::NoLeader);
    let (_, refused) = subscribe(&address, "mail").await;
    assert_eq!(refused.decode_error().unwrap().code, ErrorCode::NoLeader);

    // The busy consumer has acknowledged its job at another node, and asks for the next one.
    busy.put(2, Credit { subscription: SUBSCRIPTION, more: 1 });
    busy.flush().await;
    assert_eq!(busy.receive().await.unwrap().kind, Kind::Response, "its connection was still open");
    assert_eq!(busy.last_words().await.code, ErrorCode::NoLeader);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_lost_one_group_sends_only_its_subscribers_away() {
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &["--replicas", "1"]).await;
    let address = cluster.sandbox.endpoints(&[1]);
    let client = cluster.sandbox.patient_client(&[1]).await;
    let mut queue_of_node = BTreeMap::new();
    for queue in (0..20).map(|number| format!("queue{number}")) {
        queue_of_node.insert(cluster.sandbox.leader(client.ring().group_of_queue(&queue)).await, queue);
    }
    let (mut served, _) = subscribe(&address, &queue_of_node[&1]).await;
    let (mut stranded, _) = subscribe(&address, &queue_of_node[&3]).await;

    cluster.node(3).kill();
    assert_eq!(stranded.last_words().await.code, ErrorCode::NoLeader);
    client.enqueue(queue_of_node[&1].as_str(), "job").await.unwrap();
    assert_eq!(served.receive().await.unwrap().kind, Kind::Push);
}
