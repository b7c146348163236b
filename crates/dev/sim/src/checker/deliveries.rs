//! What clients saw of a queue's messages, and the rules for their ids, deliveries and acknowledgements that hold in
//! every kind of queue.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_protocol::Response;
use trine_protocol::queue::{AckMany, Delivery, Dequeue, Enqueue, EnqueueOptions, Receipt};

use super::{Check, Operation, Verdict, lasts_us};

/// The messages of one queue.
#[derive(Debug, Default)]
pub(super) struct Messages {
    pub(super) by_body: BTreeMap<Bytes, Message>,
    by_id: BTreeMap<u64, Bytes>,
    /// Messages that a node gave back for a client that was gone. No client saw those deliveries.
    pub(super) given_back: BTreeSet<u64>,
}

/// A message that some client enqueued.
#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) id: Option<u64>,
    pub(super) bytes: u64,
    pub(super) options: EnqueueOptions,
    /// When its enqueue was sent.
    pub(super) sent_us: u64,
    /// When it was known to be accepted.
    pub(super) known_us: Option<u64>,
    /// It is certainly not in the queue: its enqueue was refused, or it was a duplicate.
    pub(super) refused: bool,
    /// Acknowledgements that are in progress or have an unknown outcome. Each may have removed the message.
    pub(super) acks_open: u32,
    pub(super) acked_us: Option<u64>,
    /// The log index of its acknowledgement, if a hand-off shows it.
    pub(super) acked_at: Option<u64>,
    /// By their tokens.
    pub(super) deliveries: BTreeMap<u64, Seen>,
    /// When a client last saw it.
    pub(super) seen_us: u64,
}

/// A delivery that a client saw.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) operation: u64,
    pub(super) sent_us: u64,
    pub(super) answered_us: u64,
    pub(super) count: u32,
    /// The earliest times at which it may have ended, by the operations that may have ended it.
    pub(super) ends_us: Vec<(u64, u64)>,
    /// When it ended, if that is certain. Then the other times do not matter.
    pub(super) ended_us: Option<u64>,
}

impl Seen {
    /// Stands for the visibility timeout among the operations.
    pub(super) const TIMEOUT: u64 = 0;
    pub(super) fn new(now_us: u64, operation: &Operation, dequeue: &Dequeue, delivery: &Delivery) -> Self {
        Self {
            operation: operation.number,
            sent_us: operation.sent_us,
            answered_us: now_us,
            count: delivery.deliveries,
            ends_us: vec![(Self::TIMEOUT, operation.sent_us + lasts_us(dequeue.visibility_ms))],
            ended_us: None,
        }
    }

    /// This operation has certainly not ended it.
    pub(super) fn rule_out(&mut self, operation: u64) {
        self.ends_us.retain(|(number, _)| *number != operation);
    }

    /// The time before which nobody else may get the message.
    pub(super) fn free_us(&self) -> u64 {
        let possible = self.ends_us.iter().map(|(_, ends_us)| *ends_us).min().unwrap_or(0);
        self.ended_us.unwrap_or(possible)
    }
}

impl Message {
    /// Whether it was accepted, and no acknowledgement can have removed it.
    pub(super) fn is_unsettled(&self) -> bool {
        self.known_us.is_some() && !self.may_be_acked()
    }

    pub(super) fn may_be_acked(&self) -> bool {
        self.acked_us.is_some() || self.acked_at.is_some() || self.acks_open > 0
    }

    /// An acknowledgement has removed it. If that was by a receipt, no newer delivery may have been seen before the
    /// receipt was sent.
    pub(super) fn acked(&mut self, now_us: u64, operation: &Operation, id: u64, token: Option<u64>) -> Check {
        if let Some(earlier) = self.acked_us.replace(now_us) {
            return Err(format!("{id} was acknowledged twice, at {earlier} and {now_us} us"));
        }
        let Some(token) = token else { return Ok(()) };
        match self.deliveries.range(token + 1..).find(|(_, seen)| seen.answered_us < operation.sent_us) {
            Some((newer, _)) => Err(format!("the receipt of token {token} was good after a delivery by token {newer}")),
            None => Ok(()),
        }
    }
}

impl Messages {
    /// A client sends an enqueue.
    pub(super) fn sent(&mut self, enqueue: &Enqueue, sent_us: u64) {
        let options = enqueue.options.as_deref().cloned().unwrap_or_default();
        let message = Message { bytes: enqueue.body.len() as u64, options, sent_us, ..Message::default() };
        self.by_body.insert(enqueue.body.clone(), message);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Message> {
        self.by_body.values()
    }

    pub(super) fn with_id(&mut self, id: u64) -> Option<&mut Message> {
        self.by_body.get_mut(self.by_id.get(&id)?)
    }

    pub(super) fn with_body(&mut self, body: &Bytes) -> &mut Message {
        self.by_body.get_mut(body).expect("noted when it was sent")
    }

    pub(super) fn delivery(&mut self, receipt: Receipt) -> Option<&mut Seen> {
        self.with_id(receipt.id)?.deliveries.get_mut(&receipt.token)
    }

    /// The ids of the messages that `must` be in the queue, and that no client has seen since that time.
    pub(super) fn missing(&self, since_us: u64, must: impl Fn(&Message) -> bool) -> Vec<u64> {
        self.all()
            .filter(|message| message.seen_us < since_us && must(message))
            .filter_map(|message| message.id)
            .collect()
    }

    /// Records that the body has this id. It must have no other one, and no other body may have it.
    pub(super) fn identify(&mut self, body: &Bytes, id: u64) -> Check {
        let first = *self.with_body(body).id.get_or_insert(id);
        if first != id {
            return Err(format!("{body:?} is in the queue twice, as {first} and {id}"));
        }
        match self.by_id.insert(id, body.clone()) {
            Some(other) if other != *body => Err(format!("id {id} is both {other:?} and {body:?}")),
            _ => Ok(()),
        }
    }

    /// A client knows that the message was accepted with this id.
    pub(super) fn accepted(&mut self, now_us: u64, body: &Bytes, id: u64) -> Check {
        self.with_body(body).known_us.get_or_insert(now_us);
        self.identify(body, id)
    }

    /// A client was told that the message was not stored.
    pub(super) fn refused(&mut self, body: &Bytes, verdict: &Verdict) -> Check {
        let message = self.with_body(body);
        message.refused = true;
        message.id.map_or(Ok(()), |id| Err(format!("{body:?} was refused by {verdict:?}, but is in the queue as {id}")))
    }

    /// A client sends an acknowledgement of this message.
    pub(super) fn ack_sent(&mut self, id: u64) {
        if let Some(message) = self.with_id(id) {
            message.acks_open += 1;
        }
    }

    /// A client has the verdict of an acknowledgement. Returns the message if that has removed it.
    pub(super) fn ack_ended(
        &mut self,
        now_us: u64,
        operation: &Operation,
        receipt: Receipt,
        is_good: bool,
    ) -> Result<Option<&mut Message>, String> {
        let Some(message) = self.with_id(receipt.id) else { return Ok(None) };
        message.acks_open -= 1;
        if !is_good {
            return Ok(None);
        }
        message.acked(now_us, operation, receipt.id, Some(receipt.token))?;
        Ok(Some(message))
    }

    /// Checks a delivery and records it. Returns its message.
    pub(super) fn delivered(&mut self, delivery: &Delivery, seen: &Seen) -> Result<&mut Message, String> {
        let Delivery { id, token, body, .. } = delivery;
        let Some(message) = self.by_body.get_mut(body) else { return Err(format!("{body:?} was never enqueued")) };
        if message.refused {
            return Err(format!("{body:?} was delivered, but its enqueue was refused"));
        }
        if let Some(acked_us) = message.acked_us.filter(|acked_us| *acked_us < seen.sent_us) {
            return Err(format!("{id} was delivered by token {token} after its acknowledgement at {acked_us} us"));
        }
        check_delivery(&message.deliveries, *id, *token, seen)?;
        message.seen_us = seen.answered_us;
        message.deliveries.insert(*token, seen.clone());
        self.identify(body, *id)?;
        Ok(self.with_body(body))
    }
}

/// A dequeue brings no more messages than it has asked for.
pub(super) fn check_count(dequeue: &Dequeue, deliveries: &[Delivery]) -> Check {
    if deliveries.len() > dequeue.count_max.max(1) as usize {
        return Err(format!("{} deliveries for a count of {}", deliveries.len(), dequeue.count_max));
    }
    Ok(())
}

/// Each receipt of an `AckMany`, and whether it was good. There are none if the outcome is unknown.
pub(super) fn receipts_of(ack: &AckMany, verdict: &Verdict) -> Vec<(Receipt, bool)> {
    let is_good = |index| match verdict {
        Verdict::Answered(Response::AckMany(acked)) => acked.refused.iter().all(|one| one.place as usize != index),
        _ => false,
    };
    let receipts = ack.receipts.iter().enumerate().filter(|_| *verdict != Verdict::Unknown);
    receipts.map(|(index, receipt)| (*receipt, is_good(index))).collect()
}

/// Checks a delivery against those seen so far. Each token belongs to one consumer, the count grows, and no delivery
/// comes before the last one has ended.
fn check_delivery(by_token: &BTreeMap<u64, Seen>, id: u64, token: u64, seen: &Seen) -> Check {
    if let Some(other) = by_token.get(&token).filter(|other| other.operation != seen.operation) {
        return Err(format!("{id} by token {token} went to operations {} and {}", other.operation, seen.operation));
    }
    if let Some((earlier, before)) = by_token.range(..token).next_back() {
        if before.count >= seen.count {
            return Err(format!("{id}: delivery {} by token {earlier}, then {} by {token}", before.count, seen.count));
        }
        // If there was a delivery in between that nobody saw, the end of the earlier one says nothing.
        if before.count + 1 == seen.count {
            check_hidden(id, token, before, seen)?;
        }
    }
    if let Some((later, after)) = by_token.range(token + 1..).next()
        && after.count <= seen.count
    {
        return Err(format!("{id}: delivery {} by token {token}, then {} by {later}", seen.count, after.count));
    }
    Ok(())
}

/// The delivery by this token must not come while the one before it hides the message.
pub(super) fn check_hidden(id: u64, token: u64, before: &Seen, seen: &Seen) -> Check {
    let free_us = before.free_us();
    if seen.answered_us < free_us {
        return Err(format!("{id} by token {token} at {} us, hidden until {free_us} us", seen.answered_us));
    }
    Ok(())
}
