//! Topics on three real nodes, through the Rust client.

use futures_util::future::try_join_all;
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{About, BatchMessage, Dequeue, Policy, SubscribeQueue};
use trine_testkit::cluster::Cluster;
use trine_testkit::wait;

use crate::TRINE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_queue_gets_concurrent_publishes_in_the_order_of_their_ids_through_a_failover() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    client.declare_topic("events").await.unwrap();
    let listener = client.listen("events", &["order.*"]).await.unwrap();
    let queues = ["a", "b", "c", listener.queue()];
    for queue in &queues[..3] {
        client.subscribe_queue(SubscribeQueue::new("events", *queue)).await.unwrap();
    }

    let publish = async |number: u32| {
        let message = BatchMessage::routed("order.paid", number.to_string());
        let published = client.publish_counted("events", vec![message]).await?[0];
        assert_eq!(published.subscriptions, Some(4));
        Ok::<_, trine_protocol::Error>((published.submitted.id, number))
    };
    let leader = cluster.sandbox.leader(client.ring().group_of_queue("events") as _).await;
    let mut published = try_join_all((0..100).map(&publish)).await.unwrap();
    cluster.node(leader).kill();
    published.extend(try_join_all((100..200).map(&publish)).await.unwrap());
    published.sort_unstable();

    let is_sent = async || client.show_topic("events").await.ok().filter(|shown| shown.line.backlog == 0);
    wait::until("the backlog is empty", wait::PATIENCE, is_sent).await;
    for queue in queues {
        let taken = ask(&client, Dequeue { queue: queue.into(), count_max: 256, ..Dequeue::default() }).await.unwrap();
        let bodies = Vec::from_iter(taken.deliveries.into_iter().map(|delivery| delivery.body));
        assert_eq!(bodies, Vec::from_iter(published.iter().map(|(_, number)| number.to_string())), "{queue}");
    }
    listener.close().await.unwrap();
    assert_eq!(client.show_topic("events").await.unwrap().line.subscriptions, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_tells_of_copies_that_wait_for_their_partitions() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    client.declare_topic("t").await.unwrap();
    client.declare_partitioned("q", Policy { partitions: 2, messages_max: 1, ..Policy::default() }).await.unwrap();
    client.call(SubscribeQueue::new("t", "q")).await.unwrap();
    for body in ["a", "b", "c"] {
        client.publish("t", "", body).await.unwrap();
    }
    wait::until("the blocked transfer to show", wait::PATIENCE, async || {
        let partitions = operations::explain(&client, "q", &About::Queue).await.ok()?;
        let mut causes = partitions.into_iter().flat_map(|partition| partition.explained.further);
        causes.find(|cause| cause.sentence.contains("wait for their partitions"))
    })
    .await;
}
