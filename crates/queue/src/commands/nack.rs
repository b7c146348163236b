//! Extend and nack: a consumer keeps a delivery for longer, or returns it. Also the dead messages that failed
//! deliveries lead to.
//!
//! ```text
//!   IN FLIGHT -- Extend ----------------------------------> IN FLIGHT, until later
//!   IN FLIGHT -- Nack, or the visibility timeout
//!       |-- rejected, or delivered too often -------------> DEAD      with its history
//!       |-- Nack with a delay, or a back-off -------------> DELAYED
//!       '-- otherwise ------------------------------------> READY     see `places`
//! ```
//!
//! - A nack voids the receipt: the consumer said that the work is not done, so a later acknowledgement gets
//!   `NotInFlight`.
//! - A delivery that timed out can still be acknowledged while the message was not delivered again, even if it is dead.
//! - Back-offs follow nacks only. After a timeout the message has waited long enough.
//! - If the time to live is over when the delivery ends, the message is dropped or buried, as the policy says. The
//!   answer to the nack is `Dead` in both cases.

use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_protocol::limits::VISIBILITY_MS_MAX;
use trine_protocol::queue::{
    Attempt, AttemptEnd, BackOff, DeadLetter, DeadReason, DeliveryTerms, Extend, Extended, JobState, MessageState,
    Nack, Nacked, Receipt,
};
use trine_protocol::{Error, ErrorCode};

use crate::inspect::search::NO_REASON;
use crate::state::State;
use crate::store::table::Slot;
use crate::{Handle, Progress};

impl Handle<Extend> for State {
    fn handle(&mut self, at: At, extend: &Extend, _: Progress) -> Result<Extended, Error> {
        extend.check()?;
        let id = extend.receipt.id;
        let slot = self.find_in_flight(&extend.queue, extend.receipt)?;
        let visibility_ms = u64::from(self.visibility_ms(slot, extend.visibility_ms).min(VISIBILITY_MS_MAX));
        self.forget_attempt(slot, id);
        self.move_deadline(slot, id, at.log_ms.saturating_add(visibility_ms));
        self.counts.extended += 1;
        Ok(Extended { id })
    }
}

impl Handle<Nack> for State {
    fn handle(&mut self, at: At, nack: &Nack, _: Progress) -> Result<Nacked, Error> {
        nack.check()?;
        let id = nack.receipt.id;
        let slot = self.find_in_flight(&nack.queue, nack.receipt)?;
        self.mark_dirty(id);
        let delay_ms = nack.delay_ms.or_else(|| self.terms(slot, id).back_off_ms).unwrap_or(0);
        self.end_by_nack(slot, id, &nack.reason, at.elapsed_ms);
        let dead = match nack.reject {
            true => Some(DeadReason::Rejected),
            false => self.deliveries_exhausted(id).then_some(DeadReason::MaxDeliveries),
        };
        let state = if let Some(reason) = dead {
            self.bury(id, reason, nack.reason.clone(), at.elapsed_ms);
            MessageState::Dead
        } else if self.is_expired(id, at.into()) {
            self.requeue(id, at.into());
            MessageState::Dead
        } else if delay_ms == 0 {
            self.requeue_tried(id, at.into());
            MessageState::Ready
        } else {
            self.delay(slot, id, at.log_ms.saturating_add(delay_ms.into()));
            MessageState::Delayed
        };
        Ok(Nacked { state })
    }
}

impl State {
    /// Lets a delivery in flight time out at another log time.
    pub(crate) fn move_deadline(&mut self, slot: Slot, id: Index, deadline_ms: u64) {
        self.mark_dirty(id);
        let delivery = self.queues[slot].deliveries.get_mut(id).expect("it was delivered");
        let previous_ms = delivery.deadline_ms.replace(deadline_ms).expect("it is in flight");
        self.timers.deadlines.remove(previous_ms, id);
        self.timers.deadlines.insert(deadline_ms, id);
    }

    /// The slot of the queue in which this delivery is in flight.
    pub fn find_in_flight(&self, queue: &str, receipt: Receipt) -> Result<Slot, Error> {
        let Receipt { id, token } = receipt;
        let slot = self.find_unpartitioned(queue)?;
        self.find_receipt(queue, slot, receipt)?;
        let slot = slot.expect("the receipt was found in it");
        if self.queues[slot].deliveries[id].is_in_flight() {
            return Ok(slot);
        }
        let message = format!("the time of message {id}'s delivery with token {token} is over");
        Err(Error::new(ErrorCode::NotInFlight, message))
    }

    /// The limits of a message's last delivery: its own, or else those of its queue.
    fn terms(&self, slot: Slot, id: Index) -> DeliveryTerms {
        let (queue, attributes) = (&self.queues[slot], self.attributes.get(&id));
        let (policy, forgiven) = (queue.policy(), attributes.map_or(0, |attributes| attributes.forgiven));
        let own = attributes.and_then(|attributes| attributes.back_off);
        let back_off = own.or(Some(policy.back_off).filter(|it| *it != BackOff::None));
        let back_off_ms = back_off.and_then(|back_off| {
            let delivery = queue.deliveries.get(id)?;
            Some(back_off.wait_ms(id, delivery.token, delivery.count.saturating_sub(forgiven)))
        });
        let max_deliveries = attributes.map_or(policy.max_deliveries, |of| of.max_deliveries(policy));
        DeliveryTerms { visibility_ms: policy.visibility_ms, max_deliveries, back_off_ms, forgiven }
    }

    /// The same for an answer. Most messages have none.
    pub(crate) fn wire_terms(&self, slot: Slot, id: Index) -> Option<Box<DeliveryTerms>> {
        Some(self.terms(slot, id)).filter(|terms| !self.old_rules && *terms != DeliveryTerms::default()).map(Box::new)
    }

    /// Ends a delivery and voids its receipt. The caller puts the message into its next state.
    fn end_by_nack(&mut self, slot: Slot, id: Index, reason: &str, elapsed_ms: u64) {
        let delivery = self.void_flight(slot, id);
        let (token, consumer) = (delivery.token, delivery.consumer().to_owned());
        self.counts.given_back += 1;
        self.note_failure(slot, id, if reason.is_empty() { NO_REASON } else { reason });
        let end = AttemptEnd::GivenBack(reason.to_owned());
        self.record_attempt(id, Attempt { token, consumer, end, ended_ms: elapsed_ms });
    }

    /// Lets a message back off until this log time. It holds its key meanwhile, if the key has an order.
    pub(crate) fn delay(&mut self, slot: Slot, id: Index, deadline_ms: u64) {
        let yields = !self.old_rules && self.key_of(id).is_some();
        let queue = &mut self.queues[slot];
        let delivery = queue.deliveries.get_mut(id).expect("it was delivered");
        delivery.deadline_ms = Some(deadline_ms);
        delivery.details.get_or_insert_default().yields = yields;
        queue.retrying.extend(delivery.is_retrying().then_some(id));
        queue.delayed.insert(id);
        self.changes.note(id);
        self.gauges.delayed += 1;
        self.timers.deadlines.insert(deadline_ms, id);
        self.hold_key(slot, id);
    }

    /// Whether a message has been delivered as often as it may be.
    pub(crate) fn deliveries_exhausted(&self, id: Index) -> bool {
        let queue = &self.queues[self.messages[id].slot];
        let attributes = self.attributes.get(&id);
        let max = attributes.map_or(queue.policy().max_deliveries, |of| of.max_deliveries(queue.policy()));
        let forgiven = attributes.map_or(0, |attributes| attributes.forgiven);
        let deliveries = queue.deliveries.get(id).map_or(0, |delivery| delivery.count);
        max > 0 && deliveries.saturating_sub(forgiven) >= max && !bugs::has(Bug::DeliveriesNotCounted)
    }

    /// Adds a delivery to the message's history. Skipped, to save memory, if the message has no attributes, its queue
    /// has no maximum of deliveries and the consumer gave no reason.
    pub(crate) fn record_attempt(&mut self, id: Index, attempt: Attempt) {
        let may_die = self.queues[self.messages[id].slot].policy().max_deliveries > 0;
        let has_attributes = self.attributes.contains_key(&id);
        let has_reason = matches!(&attempt.end, AttemptEnd::GivenBack(reason) if !reason.is_empty());
        if may_die || has_attributes || has_reason {
            self.attributes.or_default(&id).record_attempt(attempt);
        }
    }

    /// Makes a message that is in no state a dead message. Without a note, the reason of its last nack is noted.
    pub(crate) fn bury(&mut self, id: Index, reason: DeadReason, note: String, elapsed_ms: u64) {
        let attributes = self.attributes.or_default(&id);
        let last_reason = attributes.history.last().and_then(|attempt| match &attempt.end {
            AttemptEnd::GivenBack(reason) => Some(reason.clone()),
            AttemptEnd::TimedOut => None,
        });
        let has_just_failed = attributes.history.last().is_some_and(|attempt| attempt.ended_ms == elapsed_ms);
        let note = if note.is_empty() { last_reason.unwrap_or_default() } else { note };
        attributes.dead = Some(DeadLetter { reason, note, since_ms: elapsed_ms });
        if let Some(expires_ms) = attributes.expires_ms {
            self.timers.expiries(attributes.by_log).remove(&(expires_ms, id));
        }
        let slot = self.messages[id].slot;
        self.note_end(slot, id, JobState::Dead, has_just_failed);
        self.changes.note(id);
        self.queues[slot].dead.insert(id);
        self.queues[slot].deaths.insert((elapsed_ms, id));
        self.gauges.dead += 1;
        self.counts.buried += 1;
        self.queues[slot].traffic.died += 1;
        self.job_died(slot, id);
        self.note_dead(slot, id, true);
    }
}
