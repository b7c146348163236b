//! Receipt handles, and the actions that take one: DeleteMessage, ChangeMessageVisibility and their batches.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use md5::{Digest, Md5};
use serde_json::Value;
use trine_protocol::ErrorCode;
use trine_protocol::needs::Action;
use trine_protocol::queue::{AckBatch, NewTimeout, Receipt, Retime, ShowJob};

use super::attributes::VISIBILITY_SECONDS_MAX;
use super::batch::{self, Results};
use super::context::Context;
use super::fault::{Fault, Kind};
use super::input::{Input, missing};
use super::queue::is_fifo;

/// Id, token, and a checksum that ties them to the cluster that made the message, and to its queue. No later queue of that name reuses an id.
pub(super) fn handle_of(cx: &Context<'_>, queue: &str, Receipt { id, token }: Receipt) -> String {
    let receipt = [id.to_be_bytes(), token.to_be_bytes()].concat();
    let seed = cx.seeds.of(queue, id);
    let sum = Md5::new().chain_update(&receipt).chain_update(seed.to_be_bytes()).chain_update(queue).finalize();
    URL_SAFE_NO_PAD.encode([&receipt[..], &sum[..8]].concat())
}

fn receipt_of(cx: &Context<'_>, queue: &str, input: Input<'_>) -> Result<Receipt, Fault> {
    let handle = input.required("ReceiptHandle")?;
    let read = |bytes: Vec<u8>| {
        let (id, rest) = bytes.split_first_chunk()?;
        Some(Receipt { id: u64::from_be_bytes(*id), token: u64::from_be_bytes(*rest.first_chunk()?) })
    };
    let receipt =
        URL_SAFE_NO_PAD.decode(handle).ok().and_then(read).filter(|receipt| handle_of(cx, queue, *receipt) == handle);
    receipt.ok_or_else(|| Kind::Handle.of(format!("'{handle:.80}' is no ReceiptHandle from a receive at '{queue}'")))
}

pub(super) async fn delete(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    batch::single(delete_all(cx, cx.name(input, Action::QueueTake)?, &[input]).await?)
}

pub(super) async fn delete_many(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let queue = cx.name(input, Action::QueueTake)?;
    let entries = batch::entries(input, "DeleteMessageBatchRequestEntry")?;
    Ok(batch::answer(&entries, delete_all(cx, queue, &entries).await?))
}

/// A handle of a message that is gone succeeds. An old one deletes the message of a standard queue; FIFO refuses it.
async fn delete_all(cx: &Context<'_>, queue: &str, entries: &[Input<'_>]) -> Result<Results, Fault> {
    let checked: Vec<_> = entries.iter().map(|entry| receipt_of(cx, queue, *entry)).collect();
    let receipts: Vec<_> = checked.iter().flatten().copied().collect();
    let in_time = is_fifo(queue);
    let ack = async |receipts: Vec<Receipt>| match receipts.len() {
        0 => Ok(Vec::new()),
        count => {
            let batch = AckBatch { queue: queue.into(), receipts, in_time, ..AckBatch::default() };
            cx.ask(batch).await.map(|acked| acked.results(count))
        }
    };
    let results = ack(receipts.clone()).await?;
    // The handles that were refused may be old ones, which still delete the message of a standard queue.
    let old = receipts.iter().zip(&results).filter(|(_, result)| !in_time && result.is_err());
    let old = old.map(|(receipt, _)| Receipt { token: Receipt::ANY_TOKEN, ..*receipt }).collect();
    ack(old).await?;
    if results.iter().all(Result::is_err) {
        cx.queue(queue).await?;
    }
    let outcomes = results.into_iter().map(|result| match result {
        Err(error) if in_time && error.code == ErrorCode::StaleReceipt => Err(expired()),
        _ => Ok(Value::Null),
    });
    Ok(batch::merge(checked, outcomes))
}

pub(super) async fn change(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    batch::single(change_all(cx, cx.name(input, Action::QueueTake)?, &[input]).await?)
}

pub(super) async fn change_many(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let queue = cx.name(input, Action::QueueTake)?;
    let entries = batch::entries(input, "ChangeMessageVisibilityBatchRequestEntry")?;
    Ok(batch::answer(&entries, change_all(cx, queue, &entries).await?))
}

async fn change_all(cx: &Context<'_>, queue: &str, entries: &[Input<'_>]) -> Result<Results, Fault> {
    let read = |entry: &Input<'_>| {
        let receipt = receipt_of(cx, queue, *entry)?;
        let seconds = entry.number("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?;
        Ok(NewTimeout { receipt, visibility_ms: seconds.ok_or_else(|| missing("VisibilityTimeout"))? * 1_000 })
    };
    let checked: Vec<_> = entries.iter().map(read).collect();
    let timeouts: Vec<_> = checked.iter().flatten().copied().collect();
    let mut results = match timeouts.len() {
        0 => Vec::new(),
        count => cx.ask(Retime { queue: queue.into(), timeouts: timeouts.clone() }).await?.results(count),
    };
    // In a standard queue, an old handle changes the newest delivery of its message.
    for (result, mut timeout) in results.iter_mut().zip(timeouts) {
        if !is_fifo(queue) && result.as_ref().is_err_and(|error| error.code == ErrorCode::StaleReceipt) {
            let show = ShowJob { as_consumer: true, ..ShowJob::new(queue, timeout.receipt.id) };
            timeout.receipt.token = cx.ask(show).await?.message.map_or(0, |message| message.token);
            *result = cx.ask(Retime { queue: queue.into(), timeouts: vec![timeout] }).await?.results(1).remove(0);
        }
    }
    if results.iter().all(Result::is_err) {
        cx.queue(queue).await?;
    }
    let outcomes = results.into_iter().map(|result| match result {
        Ok(()) => Ok(Value::Null),
        Err(error) if error.code == ErrorCode::StaleReceipt => Err(expired()),
        Err(_) => Err(Kind::InvalidValue.of("the message of this ReceiptHandle does not exist any more")),
    });
    Ok(batch::merge(checked, outcomes))
}

fn expired() -> Fault {
    Kind::InvalidValue
        .of("the receipt handle has expired: use that of the newest receive, within its visibility timeout")
}
