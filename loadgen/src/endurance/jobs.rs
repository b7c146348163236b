//! Sends and finishes the jobs of a round, and checks them by the rules of [`crate::checks::queue`].
//!
//! Each job names a task, so the nodes keep its history. The client hides the loss of one node, so any error ends the run.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde::Deserialize;
use trine_protocol::client::Client;
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::queue::{AckBatch, BatchMessage, Delivery, EnqueueBatch, EnqueueOptions, Setting};

use crate::checks::Findings;
use crate::checks::queue::{QueueLedger, Receipt};
use crate::clock;
use crate::cluster::failure;
use crate::failure::Failure;
use crate::native;
use crate::tag::Tag;

/// Each has a client of its own.
const QUEUES: u32 = 6;
const VISIBILITY_MS: u32 = 10_000;
/// One batch in so many is sent twice, and its queue has to recognise it.
const REPEAT_ONE_IN: u64 = 16;
/// Longest wait for the last jobs of a round.
const DRAIN_MAX: Duration = Duration::from_secs(120);
const DRAIN_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Jobs {
    queues: Vec<Queue>,
}

struct Queue {
    client: Client,
    number: u32,
    name: String,
    /// Differs after a resumption, which repeats the numbers of the round that was interrupted.
    run: u64,
    dedup_window: Duration,
}

#[derive(Deserialize)]
struct Body {
    /// The run, and the job's number.
    args: (u64, u64),
}

fn new_ledger() -> QueueLedger {
    QueueLedger::new(Duration::from_millis(VISIBILITY_MS.into()))
}

fn tag_of(number: u64) -> Tag {
    Tag { writer: 0, number }
}

impl Jobs {
    /// Sets the queues up, and removes what an interrupted round has left in them.
    pub(super) async fn connect(endpoints: &[String], dedup_window: Duration) -> Result<Self, Failure> {
        let window_ms = u32::try_from(dedup_window.as_millis()).unwrap_or(u32::MAX);
        let run = clock::run_number();
        let connect = async |number: u32| {
            let client = native::connect(endpoints, None, number as usize).await?;
            let name = format!("loadgen-endurance-{number}");
            client.amend(&name, vec![Setting::DedupWindowMs(window_ms)]).await?;
            let queue = Queue { client, number, name, run, dedup_window };
            queue.drain(&new_ledger()).await?;
            Ok::<_, Failure>(queue)
        };
        Ok(Self { queues: try_join_all((0..QUEUES).map(connect)).await? })
    }

    /// Runs the jobs with these numbers.
    pub(super) async fn round(&self, numbers: Range<u64>) -> Result<Findings, Failure> {
        let ledger = new_ledger();
        let next = Cell::new(numbers.start);
        let work = async |queue: &Queue| {
            while next.get() < numbers.end {
                let first = next.replace(numbers.end.min(next.get() + u64::from(BATCH_MAX)));
                queue.send(first..next.get(), &ledger).await?;
                queue.finish_batch(&ledger).await?;
            }
            queue.drain(&ledger).await
        };
        try_join_all(self.queues.iter().map(work)).await?;
        Ok(ledger.findings())
    }
}

impl Queue {
    fn job(&self, number: u64) -> BatchMessage {
        let run = self.run;
        let options = EnqueueOptions { dedup_id: format!("{number}-{run:x}"), ..EnqueueOptions::default() };
        let body = format!(r#"{{"task":"loadgen:endure","args":[{run},{number}]}}"#);
        BatchMessage { options: Some(Box::new(options)), ..BatchMessage::new(body) }
    }

    fn tag_in(&self, delivery: &Delivery) -> Option<Tag> {
        let Body { args: (run, number) } = serde_json::from_slice(&delivery.body).ok()?;
        (run == self.run).then(|| tag_of(number))
    }

    async fn send(&self, numbers: Range<u64>, ledger: &QueueLedger) -> Result<(), Failure> {
        let started = clock::now();
        numbers.clone().for_each(|number| ledger.sending(tag_of(number), self.number));
        self.enqueue(numbers.clone()).await?;
        numbers.clone().for_each(|number| ledger.sent(tag_of(number), Ok(())));

        let is_chosen = numbers.start / u64::from(BATCH_MAX) % REPEAT_ONE_IN == 0;
        // After its window, the queue would be right to store the jobs again.
        if is_chosen && started.elapsed() < self.dedup_window / 10 {
            self.enqueue(numbers).await?;
        }
        Ok(())
    }

    async fn enqueue(&self, numbers: Range<u64>) -> Result<(), Failure> {
        let batch = EnqueueBatch::new(&self.name, numbers.map(|number| self.job(number)));
        let stored = self.client.enqueue_batch(batch).await?;
        stored.refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.error.into()))
    }

    /// Takes and acknowledges a batch. Returns false if no job was ready.
    async fn finish_batch(&self, ledger: &QueueLedger) -> Result<bool, Failure> {
        let asked = clock::now();
        let deliveries = self.client.dequeue(&self.name, VISIBILITY_MS, BATCH_MAX).await?.deliveries;
        if deliveries.is_empty() {
            return Ok(false);
        }
        let received = clock::now();
        let tags = Vec::from_iter(deliveries.iter().map(|delivery| self.tag_in(delivery)));
        for (delivery, tag) in deliveries.iter().zip(&tags) {
            ledger.delivered(self.number, *tag, Receipt { token: delivery.token, asked, received });
        }

        let receipts = deliveries.iter().map(Delivery::receipt).collect();
        let acked =
            self.client.ack_batch(AckBatch { queue: self.name.clone(), receipts, ..AckBatch::default() }).await?;
        let answered = clock::now();
        for ((delivery, tag), result) in deliveries.iter().zip(tags).zip(acked.results(deliveries.len())) {
            if let (Some(tag), Ok(())) = (tag, result) {
                ledger.acknowledged(tag, delivery.token, Ok(()), answered);
            }
        }
        Ok(true)
    }

    /// Finishes jobs until the queue has none, neither ready nor hidden.
    async fn drain(&self, ledger: &QueueLedger) -> Result<(), Failure> {
        let started = clock::now();
        while started.elapsed() < DRAIN_MAX {
            if self.finish_batch(ledger).await? {
                continue;
            }
            let line = self.client.show_queue(&self.name).await?.line;
            if line.ready + line.delayed + line.in_flight == 0 {
                return Ok(());
            }
            tokio::time::sleep(DRAIN_PAUSE).await;
        }
        Err(failure(format!("queue {} is not empty after {DRAIN_MAX:?}", self.name)))
    }
}
