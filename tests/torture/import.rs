//! An import: batches of small messages with deduplication ids. Each id is a record in sled, so checkpoints are large.

use std::time::Duration;

use futures_util::future::try_join_all;
use trine_protocol::client::Client;
use trine_protocol::limits::{BATCH_MAX, DEDUP_ID_BYTES_MAX, DEDUP_WINDOW_MS_MAX};
use trine_protocol::queue::{BatchMessage, EnqueueBatch, EnqueueOptions, EnqueuedBatch, Policy};

use crate::torture::ledger::Broken;
use crate::torture::load::Shared;

const QUEUE: &str = "import";
/// A check asks for one of so many ids of each acknowledged batch. A page of sled has no more records.
const CHECKED_EVERY: usize = 16;
/// Batches that a check has in flight.
const CHECKS_MAX: usize = 32;

/// The id of the first message of each batch that was sent, once the batch is acknowledged.
#[derive(Clone, Debug, Default)]
pub(crate) struct Import(Vec<Option<u64>>);

impl Import {
    /// The messages that were sent.
    pub(crate) fn messages(&self) -> u64 {
        self.0.len() as u64 * u64::from(BATCH_MAX)
    }

    /// Notes the answer to so many messages of a batch. All of them are new or none is, and none after an answer.
    fn answered(&mut self, number: usize, count: usize, answer: &EnqueuedBatch) -> Result<(), Broken> {
        let known = answer.matched.len();
        let id = answer.matched.first().map_or(answer.first_id, |first| first.submitted.id);
        match self.0[number].replace(id) {
            None if known == 0 || known == count => Ok(()),
            Some(before) if before == id && known == count => Ok(()),
            before => {
                Err(format!("batch {number} had the id {before:?}; it has {id}, and {known} of {count} are known"))
            }
        }
    }
}

/// Sends every `stride`th message of a batch.
async fn send(
    client: &Client,
    ledger: &Shared,
    number: usize,
    stride: usize,
) -> Result<Result<(), Broken>, trine_protocol::Error> {
    let padding = "-".repeat(DEDUP_ID_BYTES_MAX - 12);
    let message = |index| {
        let options =
            EnqueueOptions { dedup_id: format!("{number:08}{index:04}{padding}"), ..EnqueueOptions::default() };
        BatchMessage { options: Some(Box::new(options)), ..BatchMessage::default() }
    };
    let messages: Vec<BatchMessage> = (0..BATCH_MAX).step_by(stride).map(message).collect();
    let count = messages.len();
    let batch = EnqueueBatch { queue: QUEUE.to_owned(), messages, atomic: true, ..EnqueueBatch::default() };
    let answer = client.enqueue_batch(batch).await?;
    Ok(ledger.lock().import.answered(number, count, &answer))
}

/// Sends batch after batch, each until it is answered.
pub(crate) async fn run(client: Client, ledger: Shared) {
    loop {
        let number = {
            let batches = &mut ledger.lock().import.0;
            batches.push(None);
            batches.len() - 1
        };
        loop {
            match send(&client, &ledger, number, 1).await {
                Ok(result) => break ledger.lock().note(result),
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }
}

/// Completes the batches that have no answer, and checks the ids of the others and the number of messages. The first
/// check declares the queue.
pub(crate) async fn check(client: &Client, ledger: &Shared) -> Result<(), Broken> {
    let failed = |error| format!("the import cannot be checked: {error}");
    let import = ledger.lock().import.clone();
    if import.0.is_empty() {
        let policy = Policy { dedup_window_ms: DEDUP_WINDOW_MS_MAX, ..Policy::default() };
        client.declare(QUEUE, policy).await.map_err(failed)?;
    }
    let lanes = (0..CHECKS_MAX).map(async |lane| {
        for (number, id) in import.0.iter().enumerate().skip(lane).step_by(CHECKS_MAX) {
            send(client, ledger, number, if id.is_some() { CHECKED_EVERY } else { 1 }).await.map_err(failed)??;
        }
        Ok::<(), Broken>(())
    });
    try_join_all(lanes).await?;
    let (found, sent) = (client.show_queue(QUEUE).await.map_err(failed)?.line.ready, import.messages());
    if found == sent { Ok(()) } else { Err(format!("the import has {found} messages of {sent}")) }
}
