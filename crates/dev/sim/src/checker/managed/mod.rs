//! Managed queue guarantees: times to live, priorities, limits, pauses and purges.
//!
//! Like the other checkers of services, this one knows only what clients saw. It gives the queue the benefit of the
//! doubt for every operation with an unknown outcome. A check fails only if no order of events could have led to what
//! was seen.
//!
//! | promise | is broken if |
//! | --- | --- |
//! | nothing is lost | the final drain does not deliver a message that was accepted and neither acknowledged, purged, expired nor dropped |
//! | a time to live ends a message | a message is delivered after its time to live has ended by the slowest wall clock |
//! | a pause holds ([`flow`]) | a dequeue that began after a pause was known, and ended before anybody asked to open the queue, delivers something |
//! | a purge removes everything that is there, and nothing else | a message from before the purge is delivered after it, or the purge's count is impossible |
//! | higher priorities go first ([`order`]) | a ready message stays while one of lower priority is delivered |
//! | limits | the queue certainly has more than it may, or rejects a message as full although it cannot be |
//!
//! Ids and tokens are log indexes, so they tell the order of operations in the log.
//!
//! # Caveats
//! - If wall clocks may be wrong by a minute, no time to live ends for certain within a run.
//! - A queue that drops its oldest messages is checked only for those that it must keep: the newest ones, up to its
//!   limit.

mod flow;
mod lifetime;
mod order;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_protocol::queue::{
    Delivery, Dequeue, Dequeued, Expired, Flow, MessageState, Nack, Nacked, Overflow, Policy, Purge, Purged,
    QueueShown, Receipt,
};
use trine_protocol::{ErrorCode, Request, Response};

use super::deliveries::{Message, Messages, Seen, check_count, receipts_of};
use super::queue::QueueName;
use super::{Check, Operation, Verdict, index_of, lasts_us};
use crate::workload::managed::policy;
use crate::world::clock::WALL_ERROR_MS_MAX;
use flow::Flows;
use lifetime::WallClocks;
use order::{Order, Ready};
use trine_primitives::ids::GroupId;

/// Every managed queue of the cluster, as its clients saw it.
#[derive(Debug)]
pub(crate) struct ManagedChecker {
    walls: WallClocks,
    led_since_us: BTreeMap<GroupId, u64>,
    queues: BTreeMap<QueueName, Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    policy: Policy,
    walls: WallClocks,
    messages: Messages,
    /// When the queue was known to be declared.
    declared_us: Option<u64>,
    /// Enqueues that may have been accepted before that.
    undeclared: u64,
    flows: Flows,
    purges: BTreeMap<u64, Purging>,
    order: Order,
    /// Dequeues that are in progress, have an unknown outcome, or waited. Each may have taken any message.
    dequeues_open: u32,
    /// Dead messages may have been revived, without a time to live.
    redriven: bool,
}

/// A purge that was executed, or may be.
#[derive(Clone, Copy, Debug)]
struct Purging {
    sent_us: u64,
    /// When it was known to be executed.
    done_us: Option<u64>,
    /// It removed every message, in any state.
    all: bool,
}

impl Purging {
    /// Whether it has certainly removed the message before that time.
    fn has_taken(&self, message: &Message, before_us: u64) -> bool {
        let was_there = message.known_us.is_some_and(|known_us| known_us < self.sent_us);
        was_there && self.all && self.done_us.is_some_and(|done_us| done_us < before_us)
    }
}

/// The queue that a request is about, if it is a managed one.
pub(crate) fn queue_of(request: &Request) -> Option<&str> {
    let queue = match request {
        Request::Enqueue(enqueue) => &enqueue.queue,
        Request::Dequeue(dequeue) => &dequeue.queue,
        Request::AckMany(ack) => &ack.queue,
        Request::Nack(nack) => &nack.queue,
        Request::Declare(declare) => &declare.queue,
        Request::SetFlow(set) => &set.queue,
        Request::Purge(purge) => &purge.queue,
        Request::Redrive(redrive) => &redrive.queue,
        Request::ShowQueue(show) => &show.queue,
        _ => return None,
    };
    queue.starts_with('m').then_some(queue)
}

impl Default for ManagedChecker {
    fn default() -> Self {
        Self::new(WALL_ERROR_MS_MAX * 1_000)
    }
}

impl ManagedChecker {
    /// Creates a checker for a cluster whose wall clocks are wrong by at most `wall_error_us`.
    pub(crate) fn new(wall_error_us: u64) -> Self {
        let walls = WallClocks { error_us: wall_error_us, led_since_us: 0 };
        Self { walls, led_since_us: BTreeMap::new(), queues: BTreeMap::new() }
    }

    /// A group has another leader. Where it continues, elapsed time may be late.
    pub(crate) fn leader_changed(&mut self, group: GroupId, now_us: u64) {
        self.led_since_us.insert(group, now_us);
        let queues = self.queues.iter_mut().filter(|((of, _), _)| *of == group);
        queues.for_each(|(_, queue)| queue.walls.led_since_us = now_us);
    }

    /// A node gives back messages that nobody has seen.
    pub(crate) fn gave_back(&mut self, group: GroupId, name: &str, ids: impl Iterator<Item = u64>) {
        if let Some(queue) = self.queues.get_mut(&(group, name.to_owned())) {
            queue.messages.given_back.extend(ids);
        }
    }

    fn queue(&mut self, operation: &Operation, name: &str) -> &mut Queue {
        let led_since_us = self.led_since_us.get(&operation.group).copied().unwrap_or(0);
        let walls = WallClocks { led_since_us, ..self.walls };
        let new = || Queue { policy: policy(name), walls, ..Queue::default() };
        self.queues.entry((operation.group, name.to_owned())).or_insert_with(new)
    }

    /// A client sends an operation about a queue.
    pub(crate) fn sent(&mut self, operation: &Operation, name: &str) {
        self.queue(operation, name).sent(operation);
    }

    /// A client has the verdict of an operation about a queue.
    pub(crate) fn ended(&mut self, now_us: u64, operation: &Operation, name: &str, verdict: &Verdict) -> Check {
        let checked = self.queue(operation, name).ended(now_us, operation, verdict);
        checked.map_err(|what| format!("managed queue {name} of {}: {what}", operation.group))
    }

    /// The messages that must be in the queue now and that no client has seen since that time.
    pub(crate) fn missing(&self, group: GroupId, name: &str, since_us: u64, now_us: u64) -> Vec<u64> {
        let Some(queue) = self.queues.get(&(group, name.to_owned())) else { return Vec::new() };
        queue.messages.missing(since_us, |message| queue.is_there(message, now_us) && !queue.may_be_dropped(message))
    }
}

impl Queue {
    fn sent(&mut self, operation: &Operation) {
        let number = operation.number;
        let sent_us = operation.sent_us;
        match &operation.request {
            Request::Enqueue(enqueue) => {
                self.messages.sent(enqueue, sent_us);
                self.undeclared += u64::from(self.declared_us.is_none());
            }
            Request::Dequeue(_) => self.dequeues_open += 1,
            Request::AckMany(ack) => ack.receipts.iter().for_each(|receipt| self.messages.ack_sent(receipt.id)),
            Request::Nack(nack) => {
                if let Some(seen) = self.messages.delivery(nack.receipt) {
                    // The client has returned it, or may have, so the next delivery may come at any time.
                    seen.ended_us = Some(0);
                }
            }
            Request::SetFlow(set) => self.flows.sent(number, set.flow, sent_us),
            Request::Purge(_) => {
                self.purges.insert(number, Purging { sent_us, done_us: None, all: false });
            }
            Request::Redrive(_) => self.redriven |= self.policy.expired == Expired::Bury,
            _ => {}
        }
    }

    fn ended(&mut self, now_us: u64, operation: &Operation, verdict: &Verdict) -> Check {
        // A waiting dequeue has no session, so a late duplicate of it is another dequeue, and nobody learns what that
        // one takes.
        let alone = matches!(&operation.request, Request::Dequeue(dequeue) if dequeue.wait_ms == 0);
        if alone && *verdict != Verdict::Unknown {
            self.dequeues_open -= 1;
        }
        match (&operation.request, verdict) {
            (Request::Enqueue(enqueue), _) => self.enqueued(now_us, operation, &enqueue.body, verdict),
            (Request::Dequeue(dequeue), Verdict::Answered(Response::Dequeue(Dequeued { deliveries }))) => {
                self.dequeued(now_us, operation, dequeue, deliveries)
            }
            (Request::AckMany(ack), _) => {
                let mut receipts = receipts_of(ack, verdict).into_iter();
                receipts.try_for_each(|(receipt, is_good)| self.acked(now_us, operation, receipt, is_good))
            }
            (Request::Nack(nack), Verdict::Answered(Response::Nack(Nacked { state }))) => self.given_back(nack, *state),
            (Request::Declare(_), Verdict::Answered(_)) => {
                self.declared_us.get_or_insert(now_us);
                Ok(())
            }
            (Request::SetFlow(_), _) => {
                self.flows.ended(operation.number, now_us, verdict);
                Ok(())
            }
            (Request::Purge(purge), _) => self.purged(now_us, operation, purge, verdict),
            (Request::ShowQueue(_), Verdict::Answered(Response::ShowQueue(shown))) => {
                self.shown(now_us, operation, shown)
            }
            _ => Ok(()),
        }
    }

    fn enqueued(&mut self, now_us: u64, operation: &Operation, body: &Bytes, verdict: &Verdict) -> Check {
        let from_us = operation.sent_us;
        match verdict {
            Verdict::Answered(Response::Enqueue(enqueued)) => {
                self.messages.accepted(now_us, body, enqueued.id)?;
                if self.flows.is(Flow::Draining, from_us, now_us) {
                    return Err(format!("{} was accepted while the queue was being drained", enqueued.id));
                }
                self.check_had_room(now_us, operation, body, enqueued.id)
            }
            Verdict::Answered(_) | Verdict::Unknown => Ok(()),
            Verdict::NotExecuted(code) => {
                self.messages.refused(body, verdict)?;
                match code {
                    ErrorCode::QueueFull => self.check_was_full(from_us, body),
                    ErrorCode::QueueDraining if !self.flows.may_be(Flow::Draining, from_us, now_us) => {
                        Err(format!("{body:?} was refused as if the queue were being drained, but nobody drains it"))
                    }
                    _ => Ok(()),
                }
            }
        }
    }

    /// A message was accepted, so a queue that rejects what exceeds its limits must not have been full for certain.
    fn check_had_room(&self, now_us: u64, operation: &Operation, body: &Bytes, id: u64) -> Check {
        let declared = self.declared_us.is_some_and(|declared_us| declared_us < operation.sent_us);
        if !declared || self.policy.overflow != Overflow::Reject {
            return Ok(());
        }
        let earlier = |message: &&Message| message.id.is_some_and(|other| other < id);
        let there = self.messages.all().filter(earlier).filter(|message| self.is_there(message, now_us));
        self.check_fits(there, body).map_err(|what| format!("{id} was accepted, but {what}"))
    }

    /// Checks that the limits allow this body beside these messages.
    fn check_fits<'a>(&self, there: impl Iterator<Item = &'a Message>, body: &Bytes) -> Check {
        let (count, bytes) = there.fold((0, 0), |(count, bytes), message| (count + 1, bytes + message.bytes));
        let Policy { messages_max, bytes_max, .. } = self.policy;
        if messages_max > 0 && count >= messages_max {
            return Err(format!("there were already {count} messages, and {messages_max} are allowed"));
        }
        if bytes_max > 0 && bytes + body.len() as u64 > bytes_max {
            return Err(format!("there were already {bytes} bytes, and {bytes_max} are allowed"));
        }
        Ok(())
    }

    /// A message was rejected because the queue was full, so it must be possible that it was.
    fn check_was_full(&self, from_us: u64, body: &Bytes) -> Check {
        let others = || self.messages.by_body.iter().filter(|(other, _)| *other != body).map(|(_, message)| message);
        let there = || others().filter(|message| self.may_be_there(message, from_us, true));
        if self.check_fits(there(), body).is_err() {
            return Ok(());
        }
        let (count, bytes) = (there().count(), there().map(|message| message.bytes).sum::<u64>());
        Err(format!("{body:?} was refused because the queue was full, but it had {count} messages of {bytes} bytes"))
    }

    fn dequeued(&mut self, now_us: u64, operation: &Operation, dequeue: &Dequeue, deliveries: &[Delivery]) -> Check {
        let sent_us = operation.sent_us;
        let asked = dequeue.count_max.max(1) as usize;
        check_count(dequeue, deliveries)?;
        let Some(first) = deliveries.first() else {
            // A waiting dequeue may also be answered without a scan of the queue.
            let was_scanned = dequeue.wait_ms == 0 && !self.flows.may_be(Flow::Paused, sent_us, now_us);
            if was_scanned && !self.may_leave_out(now_us, operation, dequeue) {
                self.order.found_nothing(sent_us, now_us);
            }
            return Ok(());
        };
        if self.flows.is(Flow::Paused, sent_us, now_us) {
            return Err(format!("{} was delivered while the queue was paused", first.id));
        }
        for delivery in deliveries {
            self.delivered(delivery, &Seen::new(now_us, operation, dequeue, delivery))?;
        }
        let all_asked_for = deliveries.len() == asked || self.may_leave_out(now_us, operation, dequeue);
        self.handed_out_in_order(sent_us, deliveries, all_asked_for)?;
        let at = index_of(first.token);
        let with_it = self.messages.all().filter(|message| {
            let delivered = message.deliveries.contains_key(&first.token);
            delivered || message.id.is_some_and(|id| id < at) && self.is_there(message, now_us)
        });
        self.is_within_limit(with_it.count() as u64)
    }

    fn delivered(&mut self, delivery: &Delivery, seen: &Seen) -> Check {
        let Delivery { id, token, body, .. } = delivery;
        if let Some(message) = self.messages.by_body.get(body) {
            if self.is_purged(message, seen.sent_us) {
                return Err(format!("{id} was delivered by token {token}, and was purged before"));
            }
            if !self.redriven && message.is_over(self.walls, seen.sent_us) {
                let ttl_ms = message.options.ttl_ms;
                return Err(format!("{id} was delivered at {} us, and had {ttl_ms} ms to live", seen.answered_us));
            }
        }
        self.messages.delivered(delivery, seen)?.known_us.get_or_insert(seen.answered_us);
        Ok(())
    }

    /// Whether a dequeue's messages may be gone before its answer arrives. A repeated answer leaves out such messages.
    fn may_leave_out(&self, now_us: u64, operation: &Operation, dequeue: &Dequeue) -> bool {
        let since = |purge: &Purging| purge.done_us.is_none_or(|done_us| done_us > operation.sent_us);
        now_us >= operation.sent_us + lasts_us(dequeue.visibility_ms) || self.purges.values().any(since)
    }

    /// The messages of a dequeue must go before those that it left, and before those that other dequeues left and that
    /// were first delivered later.
    fn handed_out_in_order(&mut self, sent_us: u64, deliveries: &[Delivery], all_asked_for: bool) -> Check {
        let of = |delivery: &Delivery| {
            let Message { options, known_us, .. } = &self.messages.by_body[&delivery.body];
            // A message that was revived or given back was not ready all the time.
            let returned = self.redriven && options.ttl_ms > 0 || self.messages.given_back.contains(&delivery.id);
            let always_ready = delivery.deliveries == 1 && !returned;
            let ready = Ready { priority: options.priority, id: delivery.id, known_us: known_us.unwrap_or(sent_us) };
            (ready, always_ready)
        };
        let all: Vec<(Ready, bool)> = deliveries.iter().map(of).collect();
        let at = index_of(deliveries[0].token);
        let last =
            all.iter().map(|(ready, _)| *ready).max_by_key(Ready::position).expect("a dequeue that brings something");
        self.order.handed_out(at, last, all_asked_for)?;
        let firsts = all.into_iter().filter(|(_, always_ready)| *always_ready);
        firsts.map(|(ready, _)| ready).try_for_each(|ready| self.order.first_delivery(at, sent_us, ready))
    }

    fn acked(&mut self, now_us: u64, operation: &Operation, receipt: Receipt, is_good: bool) -> Check {
        let Some(message) = self.messages.ack_ended(now_us, operation, receipt, is_good)? else { return Ok(()) };
        if self.purges.values().any(|purge| purge.has_taken(message, operation.sent_us)) {
            return Err(format!("{} was acknowledged, and was purged before", receipt.id));
        }
        Ok(())
    }

    /// A client returned a delivery. The message is then ready or delayed, or its time to live has ended. No policy
    /// here limits the number of deliveries.
    fn given_back(&mut self, nack: &Nack, state: MessageState) -> Check {
        let asks_to_wait = nack.delay_ms.is_some_and(|delay_ms| delay_ms > 0);
        let Some(message) = self.messages.with_id(nack.receipt.id) else { return Ok(()) };
        match state {
            MessageState::Ready if !asks_to_wait => Ok(()),
            MessageState::Delayed if asks_to_wait => Ok(()),
            MessageState::Dead if message.options.ttl_ms > 0 => Ok(()),
            _ => Err(format!("{} was returned by {nack:?}, but is {state:?}", nack.receipt.id)),
        }
    }

    fn purged(&mut self, now_us: u64, operation: &Operation, purge: &Purge, verdict: &Verdict) -> Check {
        let known = self.purges.remove(&operation.number);
        let (Some(known), false) = (known, matches!(verdict, Verdict::NotExecuted(_))) else { return Ok(()) };
        if let Verdict::Answered(Response::Purge(Purged { messages, more })) = verdict {
            let (least, most) = self.count_between(known.sent_us, now_us, true);
            let gone = u64::from(*messages);
            if purge.state.is_none() && !more && gone < least {
                return Err(format!("a purge took {gone} messages, and there were {least}"));
            }
            if gone > most {
                return Err(format!("a purge took {gone} messages, and there were {most} at most"));
            }
            if gone == 0 {
                return Ok(());
            }
            let purging = Purging { done_us: Some(now_us), all: purge.state.is_none() && !more, ..known };
            self.purges.insert(operation.number, purging);
            return Ok(());
        }
        self.purges.insert(operation.number, known);
        Ok(())
    }

    /// A client inspected the queue. It must have every message that is certainly there, and no more than are possible.
    fn shown(&mut self, now_us: u64, operation: &Operation, shown: &QueueShown) -> Check {
        let line = &shown.line;
        let from_us = operation.sent_us;
        let total = line.ready + line.delayed + line.in_flight + line.dead;
        self.is_within_limit(total)?;
        if !self.flows.may_be(line.flow, from_us, now_us) {
            return Err(format!("it is shown as {:?}, but nobody has changed it to that", line.flow));
        }
        let (least, most) = self.count_between(from_us, now_us, false);
        if !(least..=most).contains(&total) {
            return Err(format!("it is shown with {total} messages, and has {least} to {most}"));
        }
        Ok(())
    }

    /// The least and the most messages that the queue can have at some time between these two. `expires` is as for
    /// [`Queue::may_be_there`].
    fn count_between(&self, from_us: u64, now_us: u64, expires: bool) -> (u64, u64) {
        let before = |message: &&Message| message.known_us.is_some_and(|known_us| known_us < from_us);
        let least = self.messages.all().filter(before).filter(|message| self.is_there(message, now_us)).count();
        let most = self.messages.all().filter(|message| self.may_be_there(message, from_us, expires)).count();
        (least as u64, most as u64)
    }

    /// Checks the number of messages that are in the queue at once. A queue that was declared late may have had more
    /// before, and then accepts none.
    fn is_within_limit(&self, messages: u64) -> Check {
        let most = self.policy.messages_max.max(self.undeclared);
        if self.policy.messages_max == 0 || self.declared_us.is_none() || messages <= most {
            return Ok(());
        }
        Err(format!("there are {messages} messages, {} are allowed", self.policy.messages_max))
    }

    /// Whether a message has certainly been there since it was accepted.
    fn is_there(&self, message: &Message, now_us: u64) -> bool {
        // Until it is declared, the queue drops expired messages.
        let declared = self.declared_us.is_some_and(|declared_us| declared_us < message.sent_us);
        let buries = declared && self.policy.expired == Expired::Bury;
        let expires = !buries && message.may_be_over(self.walls, self.policy.age_ms_max, now_us);
        message.is_unsettled()
            && !expires
            && !self.may_be_purged(message)
            && (self.policy.overflow == Overflow::Reject || !self.may_be_dropped(message))
    }

    /// Whether a message may be there at that time or later. With `expires`, expired messages are gone by then.
    fn may_be_there(&self, message: &Message, from_us: u64, expires: bool) -> bool {
        // A message in flight outlives its time to live until the delivery ends.
        let is_ready = message.deliveries.is_empty() && self.dequeues_open == 0;
        let over = expires && is_ready && self.policy.expired == Expired::Drop && message.is_over(self.walls, from_us);
        let acked = message.acked_us.is_some_and(|acked_us| acked_us < from_us);
        !message.refused && !acked && !over && !self.is_purged(message, from_us)
    }

    /// Whether some purge may have removed it.
    fn may_be_purged(&self, message: &Message) -> bool {
        self.purges.values().any(|purge| purge.done_us.is_none_or(|done_us| done_us > message.sent_us))
    }

    /// Whether it was certainly purged before that time.
    fn is_purged(&self, message: &Message, before_us: u64) -> bool {
        self.purges.values().any(|purge| purge.has_taken(message, before_us))
    }

    /// Whether a message may have been dropped to make room. That happens to the oldest message when there are as many
    /// others as the limit allows.
    fn may_be_dropped(&self, message: &Message) -> bool {
        let Policy { messages_max, bytes_max, overflow, .. } = self.policy;
        if overflow == Overflow::Reject || (messages_max == 0 && bytes_max == 0) {
            return false;
        }
        let Some(id) = message.id.filter(|_| bytes_max == 0) else { return true };
        let beside = |other: &&Message| {
            let later = other.id.is_none_or(|other| other > id);
            // An earlier message would be dropped first, unless it was in flight.
            let may_fly = !other.deliveries.is_empty() || self.dequeues_open > 0;
            let earlier = may_fly && self.may_be_there(other, message.sent_us, true);
            !other.refused && other.id != Some(id) && (later || earlier)
        };
        self.messages.all().filter(beside).count() as u64 >= messages_max
    }
}
