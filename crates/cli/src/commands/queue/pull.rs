//! `trine queue pull`: receives messages, prints them, and with `--ack` acknowledges those that were read.
//!
//! ```text
//!   a batch:  [ acknowledged | read | in the pipe | not printed ]
//!                              ack    nack          give back       when the reader leaves, or a signal comes
//!                              ack    extend        give back       after a third of the visibility timeout
//! ```
//!
//! With `--ack`, the request for the next batch acknowledges the previous one. A slow reader gets its acknowledgements
//! earlier, and smaller batches.
//!
//! # Invariants
//! - With `--ack`, no message times out because its reader is slow, so no other consumer gets it meanwhile.
//!
//! # Caveats
//! - If the process is killed or loses the cluster, up to one batch has been read and comes again.

use std::time::Duration;

use serde_json::json;
use trine_http::receipt;
use trine_protocol::client::Client;
use trine_protocol::limits::{BATCH_MAX, VISIBILITY_MS_DEFAULT};
use trine_protocol::operations::{Acks, Each, Queue, Received, ack_all, ask};
use trine_protocol::queue::{Delivery, Dequeue, QueueReceipt, Receive};
use trine_runtime::clock;

use crate::commands::delivery::headers_json;
use crate::terminal::client::{ClientArgs, with_text};
use crate::terminal::reader::{Manner, Printing};
use crate::terminal::signals::Interruption;
use crate::terminal::{Exit, Failure, shown_body};

/// The longest time for which a message that was read waits for others, to be acknowledged with them.
const ACK_DELAY_US_MAX: u64 = 100_000;

/// The reason in the history of a message that `pull` returns.
const UNREAD: &str = "nobody read the output of `pull`";

/// Receives at most `count` messages, or all if it is None. Ignores `dequeue.count_max`.
pub(super) async fn run(dequeue: Dequeue, count: Option<u64>, ack: bool, client: &ClientArgs) -> Result<Exit, Failure> {
    let is_bulk = count.is_none_or(|count| count > BATCH_MAX.into());
    if is_bulk && !ack {
        let why = "because the first messages could time out and be printed again";
        return Err(Failure::usage(format!("--all, and a --count above {BATCH_MAX}, need --ack, {why}")));
    }
    let mut pull = Pull {
        client: client.connect().await?,
        queue: Queue::new(dequeue.queue.as_str()),
        dequeue,
        count,
        ack,
        // A program that asks for a few messages may wait for the command to end before it reads them.
        manner: Manner { is_json: client.json, waits_for_reader: is_bulk, until_us: u64::MAX },
        interruption: Interruption::listen()?,
    };
    let pulled = pull.all().await;
    pull.client.settle().await;
    pulled.map(|()| Exit::Done).map_err(|failure| pull.interruption.pass_on(failure))
}

struct Pull {
    client: Client,
    queue: Queue,
    dequeue: Dequeue,
    /// The messages that are still wanted; None for all.
    count: Option<u64>,
    ack: bool,
    manner: Manner,
    interruption: Interruption,
}

/// The messages of one request. Those that are given back leave it.
struct Batch {
    received: Received,
    /// How many of the first ones are acknowledged, and how many are read.
    acked: usize,
    read: usize,
}

impl Batch {
    /// The receipts of the messages that were read since the last call.
    fn take_acks(&mut self) -> Acks {
        let Received { queue, deliveries, .. } = &self.received;
        let receipt = |delivery: &Delivery| QueueReceipt { queue: queue.clone(), receipt: delivery.receipt() };
        let deliveries = deliveries[self.acked..self.read].iter().map(receipt).collect();
        self.acked = self.read;
        Acks { deliveries, ..Acks::default() }
    }

    fn has_only_keyed_messages(&self) -> bool {
        let has_key = |delivery: &Delivery| delivery.attributes.as_ref().is_some_and(|about| !about.key.is_empty());
        self.received.deliveries.iter().all(has_key)
    }
}

impl Pull {
    async fn all(&mut self) -> Result<(), Failure> {
        self.limit_batch(BATCH_MAX as usize);
        let mut received = self.receive(self.dequeue.wait_ms).await?;
        if received.deliveries.is_empty() {
            return Err(Failure::new(Exit::Nothing, format!("no message in queue '{}' is ready", received.queue)));
        }
        let mut took_whole_keys = false;
        while !received.deliveries.is_empty() {
            let delivered = received.deliveries.len();
            let mut batch = Batch { received, acked: 0, read: 0 };
            let has_reader = self.hand_out(&mut batch).await;
            self.count = self.count.map(|count| count - batch.read as u64);
            if !matches!(has_reader, Ok(true)) || !self.ack || self.count == Some(0) {
                let finished = self.finish(&mut batch).await;
                return has_reader.and(finished);
            }
            let asked = self.dequeue.count_max as usize;
            let is_reader_slow = batch.read < delivered;
            self.limit_batch(if is_reader_slow { batch.read } else { 2 * asked });
            // A dequeue gives one message of each ordering key. Whole keys are taken only every other time, because
            // they are from one partition, and would starve the others.
            took_whole_keys = !took_whole_keys && delivered < asked && batch.has_only_keyed_messages();
            received = if took_whole_keys { self.next_of_keys(batch).await? } else { self.next(batch).await? };
            if received.deliveries.is_empty() {
                // Only this request reports why the queue gives nothing, and it asks every partition.
                received = self.receive(if self.count.is_none() { self.dequeue.wait_ms } else { 0 }).await?;
            }
        }
        Ok(())
    }

    fn limit_batch(&mut self, messages: usize) {
        let wanted = self.count.unwrap_or(u64::MAX).min(messages as u64);
        self.dequeue.count_max = wanted.clamp(1, BATCH_MAX.into()) as u32;
    }

    async fn receive(&mut self, wait_ms: u32) -> Result<Received, Failure> {
        let dequeue = Dequeue { wait_ms, ..self.dequeue.clone() };
        Ok(self.interruption.with_grace(self.queue.receive(&self.client, &dequeue)).await??)
    }

    /// Acknowledges a batch, and takes the messages that are ready.
    async fn next(&self, mut batch: Batch) -> Result<Received, Failure> {
        let dequeue = Dequeue { wait_ms: 0, ..self.dequeue.clone() };
        let answer = self.queue.ack_and_receive(&self.client, &batch.take_acks(), &dequeue).await;
        let (results, received) = answer.map_err(not_acknowledged)?;
        if let Err(failure) = all_acknowledged(results) {
            self.client.return_unseen(&received.queue, &received.deliveries, UNREAD).await;
            return Err(failure);
        }
        Ok(received)
    }

    /// Acknowledges a batch, and takes many messages of each ordering key. The reader still gets them one at a time.
    async fn next_of_keys(&self, mut batch: Batch) -> Result<Received, Failure> {
        self.acknowledge(&mut batch).await?;
        let dequeue = Dequeue { queue: batch.received.queue.clone(), wait_ms: 0, ..self.dequeue.clone() };
        let taken = ask(&self.client, Receive { dequeue, runs: true, ..Receive::default() }).await?;
        Ok(Received { deliveries: taken.deliveries, ..batch.received })
    }

    /// Prints the messages of a batch, and gives back those that it does not come to. Returns whether the reader is
    /// still there.
    async fn hand_out(&mut self, batch: &mut Batch) -> Result<bool, Failure> {
        let Received { partition, deliveries, .. } = &batch.received;
        let renew_every_us = u64::from(self.visibility_ms(&deliveries[0])) * 1_000 / 3;
        let mut renew_at_us = if self.ack { clock::mono_us() + renew_every_us } else { u64::MAX };
        let lines = deliveries.iter().map(|delivery| line(delivery, *partition, self.manner.is_json, self.ack));
        let mut printing = Printing::start(lines.collect(), Manner { until_us: renew_at_us, ..self.manner });
        let has_reader = loop {
            tokio::select! {
                biased;
                interrupted = self.interruption.wait() => {
                    printing.stop();
                    drop(self.interruption.with_grace(printing.ended()).await);
                    break Err(interrupted);
                }
                has_reader = printing.ended() => break has_reader,
                () = tokio::time::sleep(Duration::from_micros(renew_every_us.min(ACK_DELAY_US_MAX))) => {}
            }
            if clock::mono_us() >= renew_at_us {
                renew_at_us = clock::mono_us() + renew_every_us;
                self.keep_only_printed(batch, &printing).await;
            }
            batch.read = printing.progress().read;
            if let Err(failure) = self.acknowledge(batch).await {
                break Err(failure);
            }
        };
        let progress = printing.stop();
        batch.read = progress.read;
        self.give_back_from(progress.begun, batch).await;
        has_reader
    }

    fn visibility_ms(&self, delivery: &Delivery) -> u32 {
        let of_queue = delivery.terms.as_ref().map_or(0, |terms| terms.visibility_ms);
        [self.dequeue.visibility_ms, of_queue].into_iter().find(|ms| *ms > 0).unwrap_or(VISIBILITY_MS_DEFAULT)
    }

    /// Extends the message that the reader has yet to take, and gives back those after it.
    async fn keep_only_printed(&self, batch: &mut Batch, printing: &Printing) {
        let progress = printing.stop();
        let Received { queue, deliveries, .. } = &batch.received;
        if let [unread] = &deliveries[progress.read..progress.begun] {
            // If this fails and another consumer gets the message, the acknowledgement reports it.
            drop(self.client.extend(queue.as_str(), unread, self.dequeue.visibility_ms).await);
        }
        self.give_back_from(progress.begun, batch).await;
    }

    async fn give_back_from(&self, index: usize, batch: &mut Batch) {
        let unseen = batch.received.deliveries.split_off(index);
        self.client.return_unseen(&batch.received.queue, &unseen, UNREAD).await;
    }

    async fn acknowledge(&self, batch: &mut Batch) -> Result<(), Failure> {
        if !self.ack {
            return Ok(());
        }
        all_acknowledged(ack_all(&self.client, &batch.take_acks()).await.map_err(not_acknowledged)?)
    }

    /// Ends the deliveries of the last batch.
    async fn finish(&self, batch: &mut Batch) -> Result<(), Failure> {
        let acknowledged = self.acknowledge(batch).await;
        if let Some(unread) = batch.received.deliveries.get(batch.read) {
            // The reader may have a part of this message, so the delivery counts.
            drop(self.client.nack(batch.received.queue.as_str(), unread, Some(0), UNREAD).await);
        }
        acknowledged
    }
}

fn all_acknowledged(results: Each<()>) -> Result<(), Failure> {
    results.into_iter().collect::<Result<(), _>>().map_err(not_acknowledged)
}

fn not_acknowledged(error: trine_protocol::Error) -> Failure {
    let Failure { exit, line } = error.into();
    Failure::new(exit, format!("{line}; the last messages that were printed may be delivered again"))
}

fn line(delivery: &Delivery, partition: Option<u32>, json: bool, ack: bool) -> Vec<u8> {
    let receipt = || receipt::write_in(partition, delivery);
    if json {
        // This crate is not optimised. An assignment runs the library's code, which is, while `json!` would run ours.
        let mut object = with_text(json!({}), "message", &delivery.body);
        object["id"] = delivery.id.into();
        object["receipt"] = receipt().into();
        object["deliveries"] = delivery.deliveries.into();
        if !delivery.headers().is_empty() {
            object["headers"] = headers_json(delivery.headers());
        }
        return format!("{object}\n").into_bytes();
    }
    let receipt = if ack { String::new() } else { format!("{}\t", receipt()) };
    [receipt.as_bytes(), &shown_body(&delivery.body), b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use trine_protocol::queue::Receipt;

    use super::super::messages::read_receipt;
    use super::*;

    #[test]
    fn a_receipt_names_its_partition() {
        let delivery = Delivery { id: 10, token: 12, ..Delivery::default() };
        assert_eq!(line(&delivery, None, false, false), b"a-c\t\n");
        assert_eq!(line(&delivery, Some(2), false, false), b"a-c#2\t\n");
        let Ok(named) = read_receipt("clicks", "a-c#2") else { panic!("a receipt") };
        assert_eq!((named.queue.as_str(), named.receipt), ("clicks#2", Receipt { id: 10, token: 12 }));
        for wrong in ["", "a-c#", "a-c#x", "#1", "a-c#-1", "a-c#1#1"] {
            assert!(read_receipt("clicks", wrong).is_err(), "{wrong}");
        }
    }
}
