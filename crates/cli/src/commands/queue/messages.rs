//! Sends one message, and reads receipts.

use trine_http::receipt;
use trine_protocol::operations::Queue;
use trine_protocol::queue::{QueueReceipt, Submit};

use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, print_error};

use super::jobs::{sent_id, sent_json};

/// Reads the receipt that `pull` printed for a message of a queue.
pub(super) fn read_receipt(queue: &str, text: &str) -> Result<QueueReceipt, Failure> {
    receipt::read_in(queue, text).ok_or_else(|| Failure::usage(format!("'{text}' is not a receipt")))
}

pub(super) async fn push(job: Submit, if_declared: bool, client: &ClientArgs) -> Result<Exit, Failure> {
    let is_plain = job.is_plain();
    let replaces = job.unique.as_ref().is_some_and(|unique| unique.replace);
    let (connected, queue) = (client.connect().await?, Queue::new(job.enqueue.queue.as_str()));
    let sent = match if_declared {
        true => queue.submit_if_declared(&connected, &job).await?,
        false => queue.submit(&connected, &job).await?,
    };
    if replaces && sent.submitted.duplicate {
        let why = if sent.submitted.running { "is running" } else { "cannot be replaced" };
        print_error(&format!("nothing was sent, because job {} {why}", sent_id(&sent)));
    }
    // Scripts read the id of a plain message as a number, also if its queue has partitions.
    client.answer(if is_plain { sent.submitted.id.to_string() } else { sent_id(&sent) }, &sent_json(&sent))
}
