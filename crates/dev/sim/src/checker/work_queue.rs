//! Work queue guarantees: the order of keys, delays, deduplication ids, counted deliveries, fair turns of tenants, and
//! atomic hand-offs.
//!
//! Like the other checkers of services, this one knows only what clients saw. It gives the queue the benefit of the
//! doubt for every operation with an unknown outcome. A check fails only if no order of events could have led to what
//! was seen.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_protocol::limits::DEDUP_WINDOW_MS_DEFAULT;
use trine_protocol::queue::{Delivery, Dequeue, Dequeued, Enqueued, HandOff, LockStep, Nack, Receipt};
use trine_protocol::{Request, Response};

use super::deliveries::{Message, Messages, Seen, check_count, receipts_of};
use super::queue::QueueName;
use super::{Check, Operation, Verdict, index_of, lasts_us};
use crate::workload::work_queue::{DELIVERIES_MAX, takes_turns};

/// The largest difference of two wall clocks, now and earlier: each may be wrong by a minute in either direction.
const WALL_ERROR_US: u64 = 240_000_000;

/// Every work queue of the cluster, as its clients saw it.
#[derive(Debug, Default)]
pub(crate) struct WorkQueueChecker {
    queues: BTreeMap<QueueName, Queue>,
    /// For each body that a hand-off enqueues: the queue and the id of the message that the hand-off acknowledges.
    follows: BTreeMap<Bytes, (QueueName, u64)>,
    /// The elapsed time of the first entry of each group.
    first_elapsed_ms: BTreeMap<GroupId, u64>,
}

#[derive(Debug, Default)]
struct Queue {
    messages: Messages,
    /// For each key: the token of the first delivery of each message that was not delayed.
    firsts: BTreeMap<String, BTreeMap<u64, u64>>,
    /// For each deduplication id: the message that was accepted with it, and when that was known.
    ids: BTreeMap<String, (u64, u64)>,
    /// The window of a deduplication id may have ended.
    may_forget: bool,
    /// Dead messages may have been revived.
    redriven: bool,
    /// When the queue was known to be declared.
    declared_us: Option<u64>,
    /// Dequeues that served one tenant three times or more: the token, when it was sent, and the tenants that it did
    /// not serve.
    unfair: Vec<(u64, u64, BTreeSet<String>)>,
}

/// Whether a request names a work queue.
pub(crate) fn is_named(request: &Request) -> bool {
    let queue = match request {
        Request::Enqueue(enqueue) => &enqueue.queue,
        Request::Dequeue(dequeue) => &dequeue.queue,
        Request::Ack(ack) => &ack.queue,
        Request::HandOff(_) | Request::AckMany(_) | Request::Nack(_) | Request::Extend(_) => return true,
        Request::Redrive(_) | Request::Declare(_) => return true,
        _ => return false,
    };
    queue.starts_with('j')
}

impl WorkQueueChecker {
    fn queue(&mut self, operation: &Operation, name: &str) -> &mut Queue {
        self.queues.entry((operation.group, name.to_owned())).or_default()
    }

    /// A client sends an operation.
    pub(crate) fn sent(&mut self, operation: &Operation) {
        let sent_us = operation.sent_us;
        match &operation.request {
            Request::Enqueue(enqueue) => self.queue(operation, &enqueue.queue).messages.sent(enqueue, sent_us),
            Request::AckMany(ack) => {
                let queue = self.queue(operation, &ack.queue);
                ack.receipts.iter().for_each(|receipt| queue.ack_sent(operation, *receipt));
            }
            Request::HandOff(hand_off) => self.hand_off_sent(operation, hand_off),
            Request::Nack(nack) => {
                let queue = self.queue(operation, &nack.queue);
                let ends_us = sent_us + queue.delay_us(nack);
                queue.may_end(operation, nack.receipt, ends_us);
            }
            Request::Extend(extend) => {
                let queue = self.queue(operation, &extend.queue);
                queue.may_end(operation, extend.receipt, sent_us + lasts_us(extend.visibility_ms));
            }
            Request::Redrive(redrive) => self.queue(operation, &redrive.queue).redriven = true,
            _ => {}
        }
    }

    fn hand_off_sent(&mut self, operation: &Operation, hand_off: &HandOff) {
        let (Some(ack), Some(enqueue)) = (&hand_off.ack, &hand_off.enqueue) else { return };
        self.queue(operation, &ack.queue).ack_sent(operation, ack.receipt);
        self.queue(operation, &enqueue.queue).messages.sent(enqueue, operation.sent_us);
        let from = (operation.group, ack.queue.clone());
        self.follows.insert(enqueue.body.clone(), (from, ack.receipt.id));
    }

    /// A node writes an entry. Wrong wall clocks add to each outage, so a short run can outlast a deduplication window.
    pub(crate) fn wrote(&mut self, group: GroupId, elapsed_ms: u64) {
        if elapsed_ms > 0
            && elapsed_ms
                >= *self.first_elapsed_ms.entry(group).or_insert(elapsed_ms) + u64::from(DEDUP_WINDOW_MS_DEFAULT)
        {
            self.queues.iter_mut().filter(|((of, _), _)| *of == group).for_each(|(_, queue)| queue.may_forget = true);
        }
    }

    /// A node gives back messages that nobody has seen.
    pub(crate) fn gave_back(&mut self, group: GroupId, name: &str, ids: impl Iterator<Item = u64>) {
        if let Some(queue) = self.queues.get_mut(&(group, name.to_owned())) {
            queue.messages.given_back.extend(ids);
        }
    }

    /// A client has the verdict of an operation.
    pub(crate) fn ended(&mut self, now_us: u64, operation: &Operation, verdict: &Verdict) -> Check {
        let checked = match &operation.request {
            Request::Enqueue(enqueue) => {
                let answer =
                    if let Verdict::Answered(Response::Enqueue(enqueued)) = verdict { Some(*enqueued) } else { None };
                self.queue(operation, &enqueue.queue).enqueued(now_us, &enqueue.body, verdict, answer)
            }
            Request::Dequeue(dequeue) => self.dequeued(now_us, operation, dequeue, verdict),
            Request::AckMany(ack) => {
                let queue = self.queue(operation, &ack.queue);
                let mut receipts = receipts_of(ack, verdict).into_iter();
                receipts.try_for_each(|(receipt, is_good)| queue.acked(now_us, operation, receipt, is_good, None))
            }
            Request::HandOff(hand_off) => self.handed_off(now_us, operation, hand_off, verdict),
            Request::Nack(nack) => {
                let queue = self.queue(operation, &nack.queue);
                let ends_us = operation.sent_us + queue.delay_us(nack);
                match (verdict, queue.messages.delivery(nack.receipt)) {
                    (Verdict::Answered(_), Some(seen)) => seen.ended_us = Some(ends_us),
                    (Verdict::NotExecuted(_), Some(seen)) => seen.rule_out(operation.number),
                    _ => {}
                }
                Ok(())
            }
            Request::Extend(extend) => {
                match (verdict, self.queue(operation, &extend.queue).messages.delivery(extend.receipt)) {
                    (Verdict::Answered(_), Some(seen)) => seen.rule_out(Seen::TIMEOUT),
                    (Verdict::NotExecuted(_), Some(seen)) => seen.rule_out(operation.number),
                    _ => {}
                }
                Ok(())
            }
            Request::Declare(declare) => {
                if matches!(verdict, Verdict::Answered(_)) {
                    self.queue(operation, &declare.queue).declared_us.get_or_insert(now_us);
                }
                Ok(())
            }
            _ => Ok(()),
        };
        checked.map_err(|what| format!("work queues of {}: {what}", operation.group))
    }

    fn dequeued(&mut self, now_us: u64, operation: &Operation, dequeue: &Dequeue, verdict: &Verdict) -> Check {
        let Verdict::Answered(Response::Dequeue(Dequeued { deliveries })) = verdict else { return Ok(()) };
        check_count(dequeue, deliveries)?;
        let queue = self.queue(operation, &dequeue.queue);
        for delivery in deliveries {
            queue.delivered(delivery, &Seen::new(now_us, operation, dequeue, delivery))?;
        }
        queue.check_fair_turns(&dequeue.queue, operation, deliveries)?;
        // A delivered message that a hand-off enqueued proves that the hand-off was executed, so the message before it
        // is acknowledged.
        for delivery in deliveries {
            let Some((name, before)) = self.follows.remove(&delivery.body) else { continue };
            let Some(message) = self.queues.entry(name).or_default().messages.with_id(before) else { continue };
            message.acked_at = Some(delivery.id);
            if let Some(token) = message.deliveries.keys().find(|token| index_of(**token) > delivery.id) {
                return Err(format!(
                    "{before} was acknowledged by the hand-off of entry {}, but delivered by token {token}",
                    delivery.id
                ));
            }
        }
        Ok(())
    }

    fn handed_off(&mut self, now_us: u64, operation: &Operation, hand_off: &HandOff, verdict: &Verdict) -> Check {
        let (Some(ack), Some(enqueue)) = (&hand_off.ack, &hand_off.enqueue) else { return Ok(()) };
        let (answer, is_good) = match verdict {
            Verdict::Answered(Response::HandOff(done)) => {
                let Some(enqueued) = done.enqueued else { return Err(format!("{done:?} for {hand_off:?}")) };
                if let Some(LockStep::Release(release)) = &hand_off.lock
                    && release.token == 0
                {
                    return Err(format!("a hand-off without a token was executed: {release:?}"));
                }
                (Some(enqueued), done.acked == Some(ack.receipt.id))
            }
            Verdict::Answered(other) => return Err(format!("HandOff answered by {other:?}")),
            Verdict::NotExecuted(_) => (None, false),
            Verdict::Unknown => return Ok(()),
        };
        let at = answer.map(|enqueued| enqueued.id);
        self.queue(operation, &ack.queue).acked(now_us, operation, ack.receipt, is_good, at)?;
        self.queue(operation, &enqueue.queue).enqueued(now_us, &enqueue.body, verdict, answer)
    }

    /// The messages that must still be in the queue and that no client has seen since that time. Delayed messages do
    /// not count: if a wall clock was ahead and is right now, they become due a minute late.
    pub(crate) fn missing(&self, group: GroupId, name: &str, since_us: u64) -> Vec<u64> {
        let Some(queue) = self.queues.get(&(group, name.to_owned())) else { return Vec::new() };
        queue
            .messages
            .missing(since_us, |message| message.options.delay_ms == 0 && !message.refused && message.is_unsettled())
    }
}

impl Queue {
    fn ack_sent(&mut self, operation: &Operation, receipt: Receipt) {
        self.messages.ack_sent(receipt.id);
        self.may_end(operation, receipt, operation.sent_us);
    }

    /// The least time for which a message that is returned stays hidden. After its last delivery it dies at once.
    fn delay_us(&mut self, nack: &Nack) -> u64 {
        let dies = self.messages.delivery(nack.receipt).is_some_and(|seen| seen.count >= DELIVERIES_MAX);
        if dies { 0 } else { nack.delay_ms.map_or(0, lasts_us) }
    }

    /// The delivery may end at this time, if the operation is executed.
    fn may_end(&mut self, operation: &Operation, receipt: Receipt, ends_us: u64) {
        if let Some(seen) = self.messages.delivery(receipt) {
            seen.ends_us.push((operation.number, ends_us));
        }
    }

    /// An enqueue or a hand-off has its verdict, with this answer about the new message.
    fn enqueued(&mut self, now_us: u64, body: &Bytes, verdict: &Verdict, answer: Option<Enqueued>) -> Check {
        if matches!(verdict, Verdict::NotExecuted(_)) {
            return self.messages.refused(body, verdict);
        }
        let Some(Enqueued { id, duplicate, .. }) = answer else { return Ok(()) };
        if duplicate {
            self.messages.refused(body, verdict)?;
        } else {
            self.messages.accepted(now_us, body, id)?;
        }
        self.check_dedup_id(now_us, body, id)
    }

    /// Records the message that was accepted with this body's deduplication id. No other message may have been accepted
    /// with it, if the first one was known when this one was sent.
    fn check_dedup_id(&mut self, now_us: u64, body: &Bytes, first: u64) -> Check {
        let message = &self.messages.by_body[body];
        let id = &message.options.dedup_id;
        if id.is_empty() || self.may_forget {
            return Ok(());
        }
        let (known, known_us) = *self.ids.entry(id.clone()).or_insert((first, now_us));
        if known != first && known_us < message.sent_us {
            return Err(format!("two messages with the id '{id}' were accepted: {known} and {first}"));
        }
        Ok(())
    }

    fn delivered(&mut self, delivery: &Delivery, seen: &Seen) -> Check {
        let Delivery { id, token, deliveries, .. } = delivery;
        let message = self.messages.delivered(delivery, seen)?;
        if message.acked_at.is_some_and(|at| at < index_of(*token)) {
            return Err(format!("{id} was delivered by token {token} after the entry that acknowledged it"));
        }
        if *deliveries > DELIVERIES_MAX && !self.redriven {
            return Err(format!("{id} was delivered {deliveries} times, {DELIVERIES_MAX} are allowed"));
        }
        let due_us = (message.sent_us + message.options.delay_ms * 1_000).saturating_sub(WALL_ERROR_US);
        if seen.answered_us < due_us {
            return Err(format!("{id} was delivered at {} us, and was not due before {due_us} us", seen.answered_us));
        }
        let key = message.options.key.clone();
        let delayed = message.options.delay_ms > 0;
        if key.is_empty() {
            return Ok(());
        }
        if *deliveries == 1 && !delayed {
            self.check_key_order(&key, *id, *token)?;
        }
        self.check_alone_in_key(&key, *id, *token, seen)
    }

    /// First deliveries of a key follow the order of the ids, each by an entry of its own.
    fn check_key_order(&mut self, key: &str, id: u64, token: u64) -> Check {
        let firsts = self.firsts.entry(key.to_owned()).or_default();
        let before = firsts.range(..id).next_back().filter(|(_, other)| **other >= token);
        let after = firsts.range(id + 1..).next().filter(|(_, other)| **other <= token);
        if let Some((other, by)) = before.or(after) {
            return Err(format!("key {key}: {id} was first delivered by token {token}, and {other} by {by}"));
        }
        firsts.insert(id, token);
        Ok(())
    }

    /// While a message is in flight, no other message of its key may be.
    fn check_alone_in_key(&self, key: &str, id: u64, token: u64, seen: &Seen) -> Check {
        let others = self.messages.all().filter(|message| message.options.key == key && message.id != Some(id));
        for other in others {
            let Some((earlier, held)) = other.deliveries.range(..=token).next_back() else { continue };
            // The acknowledgement of the other message may have come before this delivery.
            if !other.may_be_acked() && seen.answered_us < held.free_us() {
                return Err(format!(
                    "key {key}: {id} was delivered by token {token} while {:?} was held by token {earlier}",
                    other.id
                ));
            }
        }
        Ok(())
    }

    /// `at` is the log index of the acknowledgement, if the answer tells it.
    fn acked(&mut self, now_us: u64, operation: &Operation, receipt: Receipt, is_good: bool, at: Option<u64>) -> Check {
        if let Some(message) = self.messages.ack_ended(now_us, operation, receipt, is_good)? {
            message.acked_at = at.or(message.acked_at);
        } else if let Some(seen) = self.messages.delivery(receipt) {
            seen.rule_out(operation.number);
        }
        Ok(())
    }

    /// Tenants take turns: a tenant with a ready message is not passed over while another one is served three times.
    fn check_fair_turns(&mut self, name: &str, operation: &Operation, deliveries: &[Delivery]) -> Check {
        if !takes_turns(name) || self.declared_us.is_none_or(|declared_us| declared_us >= operation.sent_us) {
            return Ok(());
        }
        let Messages { by_body, given_back, .. } = &self.messages;
        // A message that was given back has had a turn that no client saw.
        let first = |delivery: &&Delivery| delivery.deliveries == 1 && !given_back.contains(&delivery.id);
        for delivery in deliveries.iter().filter(first) {
            let Message { known_us, options, .. } = &by_body[&delivery.body];
            let ready_us = known_us.filter(|_| options.delay_ms == 0);
            let of = &options.tenant;
            let passed_over = self.unfair.iter().find(|(token, sent_us, unserved)| {
                *token < delivery.token && ready_us.is_some_and(|since_us| since_us < *sent_us) && unserved.contains(of)
            });
            if let Some((token, ..)) = passed_over {
                return Err(format!("{} of tenant '{of}' was ready and passed over by token {token}", delivery.id));
            }
        }
        let mut served: BTreeMap<String, usize> = BTreeMap::new();
        for delivery in deliveries {
            *served.entry(by_body[&delivery.body].options.tenant.clone()).or_default() += 1;
        }
        if let Some(first) = deliveries.first().filter(|_| served.values().any(|count| *count >= 3)) {
            let all = ["", "t0", "t1"].map(str::to_owned);
            let unserved = all.into_iter().filter(|tenant| !served.contains_key(tenant)).collect();
            self.unfair.push((first.token, operation.sent_us, unserved));
        }
        Ok(())
    }
}
