//! Enqueue, dequeue and acknowledge messages. `--verify` drains the queues at the end and checks the messages by the
//! rules of [`crate::checks::queue`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;
use trine_protocol::client::Client;
use trine_protocol::queue::{Ack, AckWhich, Delivery, Dequeue, Dequeued, Enqueue};
use trine_protocol::{Request, Response};

use super::Target;
use crate::arguments::Native;
use crate::checks::Findings;
use crate::checks::queue::{QueueLedger, Receipt};
use crate::clock;
use crate::failure::Failure;
use crate::tag::Tag;
use crate::workload::{Worker, Workload};

/// Visibility timeout of a delivery. A message whose acknowledgement failed is delivered again after it.
const VISIBILITY_MS: u32 = 10_000;
/// The drain ends after this long without a delivery or an error: every hidden message is visible again by then, also
/// one whose acknowledgement the cluster has forgotten.
const DRAIN_IDLE: Duration = Duration::from_millis(VISIBILITY_MS as u64 + 5_000);
/// The drain ends after this long in any case, even if the cluster delivers the same messages for ever.
const DRAIN_MAX: Duration = Duration::from_secs(300);
/// Pause of the drain while all queues are empty.
const DRAIN_PAUSE: Duration = Duration::from_millis(100);
/// Messages that one dequeue of the drain asks for, and that are acknowledged concurrently.
const DRAIN_BATCH: u32 = 64;

/// The queues of a run, and with `--verify` the ledger of their messages.
#[derive(Debug)]
pub(crate) struct QueueWorkload {
    target: Target,
    run: u64,
    value_bytes: usize,
    /// The body of every message without `--verify`.
    body: Bytes,
    ledger: Option<Arc<QueueLedger>>,
}

impl QueueWorkload {
    /// Queues that only this run uses, with bodies of `value_bytes`; with `verify`, of at least
    /// [`TAG_BYTES`](crate::tag::TAG_BYTES).
    ///
    /// # Errors
    /// If the popularity of the names is invalid.
    pub(crate) fn new(native: &Native, run: u64, value_bytes: usize, verify: bool) -> Result<Self, Failure> {
        let visibility = Duration::from_millis(VISIBILITY_MS.into());
        Ok(Self {
            target: Target::new(native, |index| format!("loadgen:{run:x}:{index}"))?,
            run,
            value_bytes,
            body: vec![b'.'; value_bytes].into(),
            ledger: verify.then(|| Arc::new(QueueLedger::new(visibility))),
        })
    }

    /// Enqueues the worker's message of this round.
    async fn enqueue(&self, worker: &mut Worker<Client>, index: usize) -> Result<(), Failure> {
        let queue = self.target.names[index].clone();
        let Some(ledger) = &self.ledger else {
            let enqueue = Enqueue { queue, body: self.body.clone(), ..Enqueue::default() };
            return worker.request("enqueue", enqueue).await.map(drop);
        };
        let tag = Tag { writer: worker.number, number: worker.rounds };
        ledger.sending(tag, queue_number(index));
        let body = tag.bytes(self.run, self.value_bytes);
        let result = worker.request("enqueue", Enqueue { queue, body, ..Enqueue::default() }).await;
        ledger.sent(tag, result.as_ref());
        result.map(|_| ())
    }

    /// Enters a delivery in the ledger. Returns the tag of its message.
    fn note_delivery(&self, index: usize, delivery: &Delivery, asked: Instant, received: Instant) -> Option<Tag> {
        let ledger = self.ledger.as_ref()?;
        let tag = Tag::of_bytes(&delivery.body, self.run, self.value_bytes);
        ledger.delivered(queue_number(index), tag, Receipt { token: delivery.token, asked, received });
        tag
    }

    fn note_acknowledgement(&self, tag: Option<Tag>, delivery: &Delivery, result: &Result<Response, Failure>) {
        if let (Some(ledger), Some(tag)) = (&self.ledger, tag) {
            ledger.acknowledged(tag, delivery.token, result.as_ref(), clock::now());
        }
    }

    /// Dequeues once from one queue and acknowledges what came. Returns the number of messages, or None if the dequeue
    /// failed.
    async fn drain(&self, worker: &Worker<Client>, index: usize) -> Option<usize> {
        let asked = clock::now();
        let dequeued = worker.call(dequeue(&self.target.names[index], DRAIN_BATCH)).await;
        let Ok(Response::Dequeue(Dequeued { deliveries })) = dequeued else { return None };
        let received = clock::now();
        let mut acknowledgements = JoinSet::new();
        for delivery in &deliveries {
            let tag = self.note_delivery(index, delivery, asked, received);
            let ledger = self.ledger.clone();
            let client = worker.connection.clone();
            let token = delivery.token;
            let request = acknowledge(&self.target.names[index], delivery);
            acknowledgements.spawn(async move {
                let result = client.call(request).await.map_err(Failure::from);
                if let (Some(ledger), Some(tag)) = (ledger, tag) {
                    ledger.acknowledged(tag, token, result.as_ref(), clock::now());
                }
            });
        }
        acknowledgements.join_all().await;
        Some(deliveries.len())
    }

    /// Drains all queues, until nothing more can come. Returns false if they were not empty and answering for long
    /// enough.
    async fn drain_all(&self, worker: &Worker<Client>) -> bool {
        let started = clock::now();
        let mut last_active = started;
        while last_active.elapsed() < DRAIN_IDLE {
            if started.elapsed() >= DRAIN_MAX {
                return false;
            }
            let mut all_empty = true;
            let mut all_answered = true;
            for index in 0..self.target.names.len() {
                match self.drain(worker, index).await {
                    Some(count) => all_empty &= count == 0,
                    None => all_answered = false,
                }
            }
            if !(all_empty && all_answered) {
                last_active = clock::now();
            }
            if all_empty {
                tokio::time::sleep(DRAIN_PAUSE).await;
            }
        }
        true
    }
}

/// The number of a queue in the ledger.
fn queue_number(index: usize) -> u32 {
    u32::try_from(index).expect("at most NAMES_MAX queues")
}

fn dequeue(queue: &str, count_max: u32) -> Dequeue {
    Dequeue { queue: queue.to_owned(), visibility_ms: VISIBILITY_MS, count_max, ..Dequeue::default() }
}

fn acknowledge(queue: &str, delivery: &Delivery) -> Request {
    Ack { queue: queue.to_owned(), which: AckWhich::from(delivery), if_token: None }.into()
}

impl Workload for QueueWorkload {
    type Connection = Client;

    async fn connect(&self, number: usize) -> Result<Client, Failure> {
        self.target.connect(number).await
    }

    async fn round(&self, worker: &mut Worker<Client>) -> bool {
        let index = self.target.popularity.pick(worker.random());
        if self.enqueue(worker, index).await.is_err() {
            return false;
        }
        let asked = clock::now();
        let dequeued = worker.request("dequeue", dequeue(&self.target.names[index], 1)).await;
        let Ok(Response::Dequeue(Dequeued { deliveries })) = dequeued else { return false };
        let received = clock::now();
        let mut succeeded = true;
        for delivery in &deliveries {
            let tag = self.note_delivery(index, delivery, asked, received);
            let result = worker.request("ack", acknowledge(&self.target.names[index], delivery)).await;
            self.note_acknowledgement(tag, delivery, &result);
            succeeded &= result.is_ok();
        }
        succeeded
    }

    async fn verify(&self, worker: &mut Worker<Client>) -> Findings {
        let Some(ledger) = &self.ledger else { return Findings::default() };
        let drained = self.drain_all(worker).await;
        let mut findings = ledger.findings();
        if !drained {
            let what =
                format!("the queues still delivered messages or errors after {DRAIN_MAX:?}, so `lost` may be too high");
            findings.incomplete.push(what);
        }
        findings
    }
}
