//! Checks transactions and headers.
//!
//! The other checkers judge the [`parts`] of a transaction under its one verdict, so they find a part that is missing
//! or that happened alone. This one checks what joins the parts, also if only a read shows that the transaction was
//! executed:
//! - the delivery that a write depends on is the newest one before the write's entry;
//! - a message that is acknowledged with a write is not delivered after that entry;
//! - each delivery has the headers of its message;
//! - once a message is delivered, the write that came with it is complete: no read that begins then returns an older
//!   value.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Index};
use trine_protocol::cache::{Got, Version, Written};
use trine_protocol::queue::{CacheWrite, Delivery, HandOff, HandedOff, Header, Receipt, Transact};
use trine_protocol::{Request, Response};

use super::{Check, Operation, Verdict, index_of};

#[derive(Debug, Default)]
pub(super) struct TransactionChecker {
    /// By the body of their message.
    headers: BTreeMap<Bytes, Vec<Header>>,
    /// The writes whose entry is not known yet, by their value: the delivery, and whether they acknowledge it.
    writes: BTreeMap<Bytes, (Receipt, bool)>,
    messages: BTreeMap<(GroupId, Index), Message>,
    /// The keys that were written with messages that nobody has received yet, by the body of the message.
    keys: BTreeMap<Bytes, String>,
    /// Whether ids may be ahead of log indexes. An id then does not tell the version of a write.
    pub(super) has_id_offset: bool,
}

#[derive(Debug, Default)]
struct Message {
    /// The entries that delivered it.
    deliveries: BTreeSet<Index>,
    /// Pairs of entries between which a write shows that there is no delivery.
    held: Vec<(Index, Index)>,
}

impl Message {
    fn check(&self, id: Index) -> Check {
        for (from, to) in &self.held {
            if let Some(other) = self.deliveries.range(from + 1..).next().filter(|other| *other < to) {
                return Err(format!(
                    "message {id} was delivered at {other}, although a write under its delivery at {from} rules that out"
                ));
            }
        }
        Ok(())
    }
}

impl TransactionChecker {
    pub(super) fn sent(&mut self, transact: &Transact) {
        if let Some(enqueue) = &transact.enqueue {
            self.headers.insert(enqueue.body.clone(), transact.headers.clone());
            if let Some(CacheWrite::Put(put)) = transact.write.as_deref() {
                self.keys.insert(enqueue.body.clone(), put.key.clone());
            }
        }
        if let Some(CacheWrite::Put(put)) = transact.write.as_deref()
            && let Some(delivery) = transact.ack.as_ref().or(transact.if_delivery.as_ref())
        {
            self.writes.insert(put.value.clone(), (delivery.receipt, transact.ack.is_some()));
        }
    }

    pub(super) fn sent_batch(&mut self, request: &Request) {
        if let Request::EnqueueBatch(batch) = request {
            self.headers.extend(batch.messages.iter().map(|message| (message.body.clone(), message.headers.clone())));
        }
    }

    pub(super) fn ended(&mut self, operation: &Operation, verdict: &Verdict) -> Check {
        let Verdict::Answered(response) = verdict else { return Ok(()) };
        let group = operation.group;
        match (&operation.request, response) {
            (_, Response::Dequeue(got)) => got.deliveries.iter().try_for_each(|one| self.delivered(group, one)),
            (_, Response::Peek(got)) => {
                got.messages.iter().try_for_each(|one| self.check_headers(&one.body, &one.attributes.headers))
            }
            (_, Response::Get(Got { value: Some(value), version, .. })) => self.written(group, value, *version),
            (Request::Put(put), Response::Put(written)) => self.written(group, &put.value, written.version),
            (Request::Transact(transact), Response::Transact(done)) => {
                let differ = |epoch, id| if self.has_id_offset { epoch > id } else { epoch != id };
                let is_split = done
                    .version
                    .zip(done.enqueued)
                    .is_some_and(|(version, enqueued)| differ(version.epoch, enqueued.id));
                if is_split || done.version.is_some() != transact.write.is_some() {
                    return Err(format!("{transact:?} was not executed in one entry: {done:?}"));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The write that came with a delivered message: its key and its version.
    pub(super) fn take_write_of(&mut self, delivery: &Delivery) -> Option<(String, Version)> {
        Some((
            self.keys.remove(&delivery.body).filter(|_| !self.has_id_offset)?,
            Version { epoch: delivery.id, count: 0 },
        ))
    }

    fn delivered(&mut self, group: GroupId, delivery: &Delivery) -> Check {
        self.check_headers(&delivery.body, delivery.headers())?;
        let message = self.messages.entry((group, delivery.id)).or_default();
        message.deliveries.insert(index_of(delivery.token));
        message.check(delivery.id)
    }

    fn written(&mut self, group: GroupId, value: &Bytes, version: Version) -> Check {
        let Some((receipt, acknowledges)) = self.writes.remove(value) else { return Ok(()) };
        let message = self.messages.entry((group, receipt.id)).or_default();
        message.held.push((index_of(receipt.token), if acknowledges { Index::MAX } else { version.epoch }));
        message.check(receipt.id)
    }

    fn check_headers(&self, body: &Bytes, headers: &[Header]) -> Check {
        let sent = self.headers.get(body).map_or(&[][..], Vec::as_slice);
        if sent == headers { Ok(()) } else { Err(format!("{body:?} was sent with {sent:?}, and has {headers:?}")) }
    }
}

/// A transaction as a hand-off and a put, as far as it has them.
pub(super) fn parts(operation: &Operation, transact: &Transact, verdict: &Verdict) -> Vec<(Operation, Verdict)> {
    let (handed_off, written) = match verdict {
        Verdict::Answered(Response::Transact(done)) => (
            Verdict::Answered(Response::HandOff(HandedOff { acked: done.acked, enqueued: done.enqueued })),
            Verdict::Answered(Response::Put(Written { version: done.version.unwrap_or_default() })),
        ),
        other => (other.clone(), other.clone()),
    };
    let part = |request: Request| Operation { request, ..operation.clone() };
    let Transact { ack, enqueue, lock, write, .. } = transact.clone();
    let mut parts = Vec::new();
    if ack.is_some() {
        let hand_off = HandOff { ack, enqueue: enqueue.map(|boxed| *boxed), lock: lock.map(|boxed| *boxed) };
        parts.push((part(hand_off.into()), handed_off));
    }
    if let Some(CacheWrite::Put(put)) = write.map(|boxed| *boxed) {
        parts.push((part(put.into()), written));
    }
    parts
}
