//! The work that is counted.

use crate::cluster::Cluster;
use bytes::Bytes;
use trine_protocol::cache::{Get, KeyWrite, Put, Source, WriteKeys};
use trine_protocol::lock::{Acquire, Release};
use trine_protocol::queue::{
    Ack, AckBatch, AckWhich, BatchMessage, Delivery, Dequeue, Enqueue, EnqueueBatch, Header, Receive,
};

const QUEUE: &str = "compare-18f3a9c0d2e";
const KEY: &str = "compare:18f3a9c0d2e";

pub(crate) struct Row {
    pub(crate) name: &'static str,
    /// So many rounds are counted, after as many that are not. They include several checkpoints.
    pub(crate) rounds: u64,
    pub(crate) round: fn(&mut Cluster, u64),
}

pub(crate) const ROWS: &[Row] = &[
    Row { name: "lock", rounds: 1_024, round: lock },
    Row { name: "message", rounds: 1_024, round: message },
    Row { name: "hit", rounds: 1_024, round: hit },
    Row { name: "write-two-sharers", rounds: 1_024, round: write_two_sharers },
    Row { name: "batch-100", rounds: 80, round: batch },
    Row { name: "keys-100", rounds: 80, round: keys },
    Row { name: "sqs-batch-10", rounds: 512, round: sqs_batch },
];

/// 256 bytes that no other number has.
fn value(number: u64) -> Bytes {
    number.to_be_bytes().repeat(32).into()
}

fn lock(cluster: &mut Cluster, _: u64) {
    let (lock, client) = ("compare-18f3a9c0d2e-7/own", "worker-7");
    let token = cluster.command(Acquire::new(lock, client, 10_000)).token;
    let release = Release { lock: lock.into(), client: client.into(), token, ..Release::default() };
    assert!(cluster.command(release).was_held);
}

fn dequeue(count_max: u32) -> Dequeue {
    Dequeue { queue: QUEUE.into(), count_max, ..Dequeue::default() }
}

fn message(cluster: &mut Cluster, round: u64) {
    cluster.command(Enqueue { queue: QUEUE.into(), body: value(round), ..Enqueue::default() });
    let Delivery { id, token, .. } = cluster.command(dequeue(1)).deliveries.remove(0);
    cluster.command(Ack { queue: QUEUE.into(), which: AckWhich::Receipt { id, token }, if_token: None });
}

fn put(key: String) -> Put {
    Put { key, value: value(0), ..Put::default() }
}

fn get(cluster: &mut Cluster, node: usize) -> Source {
    cluster.ask(node, Get { key: KEY.into() }).source
}

fn hit(cluster: &mut Cluster, round: u64) {
    if round == 0 {
        cluster.ask(0, put(KEY.into()));
        // A write-through leaves no copy, so the first read fetches one.
        get(cluster, 0);
    }
    assert_eq!(get(cluster, 0), Source::LocalCache);
}

fn write_two_sharers(cluster: &mut Cluster, _: u64) {
    cluster.ask(0, put(KEY.into()));
    for node in [1, 2] {
        assert_ne!(get(cluster, node), Source::LocalCache);
    }
}

fn acknowledge(deliveries: &[Delivery], count: usize) -> AckBatch {
    assert_eq!(deliveries.len(), count);
    AckBatch {
        queue: QUEUE.into(),
        receipts: deliveries.iter().map(Delivery::receipt).collect(),
        ..AckBatch::default()
    }
}

fn batch(cluster: &mut Cluster, _: u64) {
    cluster.command(EnqueueBatch::new(QUEUE, (0..100).map(value).map(BatchMessage::new)));
    let deliveries = cluster.command(dequeue(100)).deliveries;
    assert!(cluster.command(acknowledge(&deliveries, 100)).refused.is_empty());
}

fn keys(cluster: &mut Cluster, round: u64) {
    let writes = (0..100).map(|number| KeyWrite::Put(put(format!("key:{}", 100 * round + number)))).collect();
    let written = cluster.ask(0, WriteKeys { writes, atomic: false, evictable: false });
    assert!(written.results.iter().all(Result::is_ok));
}

/// The commands into which a node turns `SendMessageBatch`, `ReceiveMessage` and `DeleteMessageBatch`.
fn sqs_batch(cluster: &mut Cluster, _: u64) {
    let message =
        |body| BatchMessage { headers: vec![Header::new(Header::SENT_MS, "1800000000000")], ..BatchMessage::new(body) };
    cluster.ask(0, EnqueueBatch { atomic: true, ..EnqueueBatch::new(QUEUE, (0..10).map(value).map(message)) });
    let dequeue = Dequeue { consumer: "sqs".into(), ..dequeue(10) };
    let deliveries = cluster.ask(0, Receive { dequeue, ..Receive::default() }).deliveries;
    assert!(cluster.ask(0, acknowledge(&deliveries, 10)).refused.is_empty());
}
