//! Checks batches, as the single commands that they stand for.
//!
//! The other checkers judge each of these [`parts`]. So they find a message that is stored although its batch was
//! refused, one that a refused batch has removed, and a body under the id of another message.

use trine_protocol::cache::{KeyWrite, KeysWritten, Put, WriteKeys};
use trine_protocol::queue::{
    Ack, AckBatch, AckWhich, Acked, AckedBatch, Dequeued, EnqueueBatch, Enqueued, EnqueuedBatch, Submitted,
};
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::{Check, Operation, Verdict};

/// The commands that a batch stands for, each with its verdict. None if the operation is no batch.
pub(super) fn parts(operation: &Operation, verdict: &Verdict) -> Option<Vec<(Operation, Verdict)>> {
    let response = if let Verdict::Answered(response) = verdict { Some(response) } else { None };
    let (requests, results): (Vec<Request>, Vec<_>) = match (&operation.request, response) {
        (Request::EnqueueBatch(batch), Some(Response::EnqueueBatch(done))) => (enqueues(batch), enqueued(batch, done)),
        (Request::EnqueueBatch(batch), _) if *verdict == Verdict::NotExecuted(ErrorCode::QueueFull) => {
            // The batch does not fit as a whole. The first part checks that, while the others still count as possible.
            // They may fit by themselves, so their refusal says nothing about the queue.
            let first = vec![Err(Error::new(ErrorCode::QueueFull, ""))];
            return Some(with(operation, enqueues(batch), first, &Verdict::NotExecuted(ErrorCode::Overloaded)));
        }
        (Request::EnqueueBatch(batch), _) => (enqueues(batch), Vec::new()),
        (Request::AckBatch(batch), Some(Response::AckBatch(done))) => {
            (acks(batch).collect(), acked(batch, done).collect())
        }
        (Request::AckBatch(batch), _) => (acks(batch).collect(), Vec::new()),
        (Request::AckAndDequeue(step), _) => {
            let requests = acks(&step.ack).chain([step.dequeue.clone().into()]).collect();
            let Some(Response::AckAndDequeue(done)) = response else {
                return Some(with(operation, requests, Vec::new(), verdict));
            };
            let dequeued = Response::Dequeue(Dequeued { deliveries: done.deliveries.clone() });
            (requests, acked(&step.ack, &done.acked).chain([Ok(dequeued)]).collect())
        }
        (Request::WriteKeys(keys), Some(Response::WriteKeys(done))) => (writes(keys), written(keys, done)),
        (Request::WriteKeys(keys), _) => (writes(keys), Vec::new()),
        _ => return None,
    };
    Some(with(operation, requests, results, verdict))
}

/// Without results, each part has the verdict of the whole.
fn with(
    operation: &Operation,
    requests: Vec<Request>,
    results: Vec<Result<Response, Error>>,
    whole: &Verdict,
) -> Vec<(Operation, Verdict)> {
    let verdicts = results
        .into_iter()
        .map(|result| result.map_or_else(|error| Verdict::NotExecuted(error.code), Verdict::Answered));
    let parts = requests.into_iter().map(|request| Operation { request, ..operation.clone() });
    parts.zip(verdicts.chain(std::iter::repeat(whole.clone()))).collect()
}

/// An atomic batch that is answered has refused nothing, and the writes of a batch have one version.
pub(super) fn check_whole(operation: &Operation, parts: &[(Operation, Verdict)]) -> Check {
    let is_atomic = match &operation.request {
        Request::EnqueueBatch(batch) => batch.atomic,
        Request::AckBatch(batch) => batch.atomic,
        Request::AckAndDequeue(step) => step.ack.atomic,
        Request::WriteKeys(keys) => keys.atomic,
        _ => false,
    };
    let mut versions = parts.iter().filter_map(|(_, verdict)| match verdict {
        Verdict::Answered(Response::Put(written) | Response::Delete(written)) => Some(written.version),
        _ => None,
    });
    if versions.next().is_some_and(|first| versions.any(|other| other != first)) {
        return Err(format!("{:?} was not executed in one entry", operation.request));
    }
    let answered = parts.iter().filter(|(_, verdict)| matches!(verdict, Verdict::Answered(_))).count();
    match is_atomic && (1..parts.len()).contains(&answered) {
        true => Err(format!("{answered} of the {} parts of {:?} were executed", parts.len(), operation.request)),
        false => Ok(()),
    }
}

/// An evictable value may vanish once and at any time, like one that expires.
fn writes(keys: &WriteKeys) -> Vec<Request> {
    let single = |write: &KeyWrite| match write.clone() {
        KeyWrite::Put(put) if keys.evictable => Put { ttl_ms: put.ttl_ms.max(1), ..put }.into(),
        write => Request::from(write),
    };
    keys.writes.iter().map(single).collect()
}

fn written(keys: &WriteKeys, done: &KeysWritten) -> Vec<Result<Response, Error>> {
    assert_eq!(done.results.len(), keys.writes.len(), "each write has a result");
    let results = done.results.iter().cloned().zip(&keys.writes);
    results
        .map(|(result, write)| result.map(if write.put().is_some() { Response::Put } else { Response::Delete }))
        .collect()
}

fn enqueues(batch: &EnqueueBatch) -> Vec<Request> {
    batch.messages.iter().map(|message| batch.single(message.clone()).enqueue.into()).collect()
}

fn enqueued(batch: &EnqueueBatch, done: &EnqueuedBatch) -> Vec<Result<Response, Error>> {
    let response = |Submitted { id, duplicate, .. }| Response::Enqueue(Enqueued { id, duplicate, reached: None });
    done.results(batch.messages.len()).into_iter().map(|result| result.map(response)).collect()
}

fn acks(batch: &AckBatch) -> impl Iterator<Item = Request> {
    batch.receipts.iter().map(|receipt| {
        let which = AckWhich::Receipt { id: receipt.id, token: receipt.token };
        Ack { queue: batch.queue.clone(), which, if_token: batch.if_token.clone() }.into()
    })
}

fn acked(batch: &AckBatch, done: &AckedBatch) -> impl Iterator<Item = Result<Response, Error>> {
    let results = done.results(batch.receipts.len()).into_iter().zip(&batch.receipts);
    results.map(|(result, receipt)| result.map(|()| Response::Ack(Acked { id: receipt.id })))
}
