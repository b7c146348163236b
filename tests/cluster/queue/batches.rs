//! Batches of messages: each message is stored once with its own body, whoever leads and wherever the body lies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use trine_protocol::client::Client;
use trine_protocol::queue::{BatchMessage, Delivery, Dequeue, EnqueueBatch, Header, MessageState};
use trine_testkit::cluster::{Cluster, others};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait::{self, PATIENCE};

use crate::TRINE;

const QUEUE: &str = "batches";
const SENDERS: usize = 3;
const ROUNDS: usize = 40;
const MESSAGES: usize = 100;
/// All messages have 14 MiB, so the log has the newest ones, and the state store the others.
const BODY_BYTES: usize = 1_200;

fn body(name: &str) -> String {
    format!("{name:.<BODY_BYTES$}")
}

/// Sends batches: sender 0 by enqueues that the client joins, the others atomic ones. Returns the name of each id.
async fn send(client: Client, sender: usize, rounds: Arc<AtomicUsize>) -> Vec<(u64, String)> {
    let mut sent = Vec::new();
    for round in 0..ROUNDS {
        let names: Vec<String> = (0..MESSAGES).map(|index| format!("{sender}-{round}-{index}")).collect();
        let ids: Vec<u64> = if sender == 0 {
            let results = join_all(names.iter().map(|name| client.enqueue(QUEUE, body(name)))).await;
            results.into_iter().map(|result| result.unwrap().id).collect()
        } else {
            let message = |name: &String| BatchMessage {
                headers: vec![Header::new("name", name)],
                ..BatchMessage::new(body(name))
            };
            let batch = EnqueueBatch { atomic: true, ..EnqueueBatch::new(QUEUE, names.iter().map(message)) };
            let stored = client.enqueue_batch(batch).await.unwrap();
            stored.results(MESSAGES).into_iter().map(|result| result.unwrap().id).collect()
        };
        sent.extend(ids.into_iter().zip(names));
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    sent
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_outlive_their_leader_and_a_restart_with_a_partly_compacted_log() {
    let mut cluster = Cluster::start_in(Sandbox::busy(TRINE), &[]).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let group = client.ring().group_of_queue(QUEUE);
    let rounds = Arc::new(AtomicUsize::new(0));
    let senders = Vec::from_iter((0..SENDERS).map(|sender| tokio::spawn(send(client.clone(), sender, rounds.clone()))));
    let leader = cluster.sandbox.leader(group).await;
    wait::until("the first batches", PATIENCE, async || (rounds.load(Ordering::Relaxed) >= 10).then_some(())).await;
    cluster.node(leader).kill();
    let mut sent: BTreeMap<u64, String> = join_all(senders).await.into_iter().flat_map(Result::unwrap).collect();
    assert_eq!(sent.len(), SENDERS * ROUNDS * MESSAGES, "each message has an id of its own");

    for node in others(leader) {
        cluster.node(node).kill();
    }
    (1..=3).for_each(|node| cluster.restart(node));
    cluster.sandbox.ready(&[1, 2, 3]).await;
    let last = client.enqueue(QUEUE, body("0-last")).await.unwrap();
    assert!(sent.keys().all(|id| *id < last.id) && last.reached.is_some_and(|it| it.index * 10 < last.id), "{last:?}");
    sent.insert(last.id, "0-last".to_owned());
    let peeked = client.peek(QUEUE, MessageState::Ready, last.id - 3_000, 1).await.unwrap().messages.remove(0);
    assert_eq!(peeked.body, body(&sent[&peeked.id]));

    // The counts cut across the batches.
    let (mut received, mut held) = (Vec::new(), Vec::<Delivery>::new());
    for count_max in [1, 256, 37, 256].into_iter().cycle() {
        let receipts: Vec<_> = held.iter().map(Delivery::receipt).collect();
        let dequeue = Dequeue { queue: QUEUE.into(), count_max, visibility_ms: 600_000, ..Dequeue::default() };
        let (acked, deliveries) = client.ack_and_dequeue(&receipts, dequeue).await.unwrap();
        assert_eq!(acked, vec![Ok(()); receipts.len()]);
        for delivery in &deliveries {
            let name = sent.get(&delivery.id).expect("an id that a sender got");
            assert_eq!(delivery.body, body(name));
            assert_eq!(delivery.header("name"), Some(name.as_str()).filter(|name| !name.starts_with('0')));
            received.push(delivery.id);
        }
        held = deliveries;
        if held.is_empty() {
            break;
        }
    }
    assert!(received.iter().eq(sent.keys()), "{} of {} messages came", received.len(), sent.len());
    assert_eq!(client.show_queue(QUEUE).await.unwrap().line.in_flight, 0);
}
