//! Dequeue: delivers ready messages to a consumer.

use std::num::NonZeroU32;

use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_base::refusal::{check_name, invalid, too_large};
use trine_protocol::Error;
use trine_protocol::limits::{BATCH_MAX, CONSUMER_BYTES_MAX, VISIBILITY_MS_DEFAULT, VISIBILITY_MS_MAX};
use trine_protocol::queue::{DeadReason, Dequeue, Flow, Receive};

use crate::state::State;
use crate::store::delivery::{BodyKey, Delivery, DeliveryDetails};
use crate::store::table::Slot;
use crate::{DeliveredMessage, Received};

impl State {
    /// Delivers messages, for a `Receive` with `runs` all that are ready of each key.
    pub(super) fn take_ready(&mut self, at: At, dequeue: &Dequeue, of: Option<&Receive>) -> Result<Received, Error> {
        let packs = of.is_some_and(|receive| receive.runs);
        check_name("queue", &dequeue.queue)?;
        if dequeue.visibility_ms > VISIBILITY_MS_MAX {
            return Err(out_of_range("visibility_ms", dequeue.visibility_ms, VISIBILITY_MS_MAX));
        }
        if dequeue.count_max > BATCH_MAX {
            return Err(out_of_range("count_max", dequeue.count_max, BATCH_MAX));
        }
        if dequeue.consumer.len() > CONSUMER_BYTES_MAX {
            return Err(too_large("consumer's name", dequeue.consumer.len(), CONSUMER_BYTES_MAX));
        }
        self.check_not_retired(&dequeue.queue)?;
        let Some(slot) = self.find_unpartitioned(&dequeue.queue)? else { return Ok(Received::default()) };
        if self.queues[slot].flow() == Flow::Paused && !bugs::has(Bug::PausedDelivers) {
            return Ok(Received::default());
        }
        let visibility_ms = self.visibility_ms(slot, dequeue.visibility_ms);
        let deadline_ms = at.log_ms.saturating_add(u64::from(visibility_ms));
        let (packs, moves_dead) = (packs && !self.queues[slot].limits().limit_deliveries(), self.moves_dead(slot));
        let count_max = dequeue.count_max.max(1) as usize;
        let mut delivered: Vec<DeliveredMessage> =
            Vec::with_capacity(count_max.min(self.queues[slot].deliverable() as usize));
        let (mut bytes, mut died, mut parked) = (0, 0, 0);
        // A delivery closes no queue that has no limits.
        let is_unlimited = self.allowance(slot) == u64::MAX;
        while delivered.len() < count_max && died + parked < self.limits.budget.changes_max {
            let in_pack = delivered.last().filter(|_| packs).and_then(|last| self.next_of_key(slot, last.id));
            let next = in_pack.or_else(|| self.next_ready(slot, at.log_ms, of.is_some()));
            let Some(id) = next.filter(|_| is_unlimited || self.allowance(slot) > 0) else { break };
            if moves_dead && self.deliveries_exhausted(id) {
                self.leave_ready(slot, id);
                self.bury(id, DeadReason::MaxDeliveries, String::new(), at.elapsed_ms);
                died += 1;
                continue;
            }
            if self.park(slot, id) {
                parked += 1;
                continue;
            }
            bytes += self.answer_bytes(id);
            if bytes > self.limits.batch_bytes_max && !delivered.is_empty() {
                break;
            }
            delivered.push(self.deliver(slot, id, at, deadline_ms, &dequeue.consumer));
        }
        Ok(Received { messages: delivered, dates: Vec::new(), died: died as u32 })
    }

    /// The first ready message with the key of this one, unless a holder of the key is between the two.
    fn next_of_key(&self, slot: Slot, id: Index) -> Option<Index> {
        let of_key = self.queues[slot].features.as_ref()?.keys.get(&self.attributes.get(&id)?.key)?;
        let next = if bugs::has(Bug::PackOutOfOrder) { of_key.ready.last()?.id } else { of_key.ready.oldest()? };
        of_key.holders.range(id + 1..).next().is_none_or(|holder| next < *holder).then_some(next)
    }

    /// The visibility timeout for a request: its own, else that of the queue's policy, else the default.
    pub(crate) fn visibility_ms(&self, slot: Slot, requested_ms: u32) -> u32 {
        let policy_ms = self.queues[slot].policy().visibility_ms;
        [requested_ms, policy_ms].into_iter().find(|ms| *ms > 0).unwrap_or(VISIBILITY_MS_DEFAULT)
    }

    /// Puts a ready message in flight.
    fn deliver(&mut self, slot: Slot, id: Index, at: At, deadline_ms: u64, consumer: &str) -> DeliveredMessage {
        self.mark_dirty(id);
        self.charge_tenant(slot, id);
        self.leave_ready(slot, id);
        self.forget_body(slot, id);
        let queue = &mut self.queues[slot];
        self.counts.delivered += 1;
        let (mut count, mut reception) = (1, None);
        if let Some(previous) = queue.deliveries.get(id) {
            count = previous.count.saturating_add(1);
            reception = previous.reception().filter(|_| previous.count > 0).cloned().map(Box::new);
            self.counts.redelivered += u64::from(previous.count > 0);
        }
        let details = (!consumer.is_empty() || reception.is_some()).then(|| {
            let (consumer, since_ms) = (consumer.to_owned(), at.log_ms);
            Box::new(DeliveryDetails { consumer, since_ms, reception, ..DeliveryDetails::default() })
        });
        queue.traffic.delivered += 1;
        let began_ms = NonZeroU32::new(at.log_ms as u32);
        self.enter_flight(
            slot,
            id,
            Delivery { token: at.token(), deadline_ms: None, count, began_ms, details },
            deadline_ms,
        );
        let (attributes, terms) = (self.wire_attributes(id), self.wire_terms(slot, id));
        DeliveredMessage { id, token: at.token(), deliveries: count, attributes, terms }
    }

    /// Puts a message that is in no state in flight, until this log time.
    pub(crate) fn enter_flight(&mut self, slot: Slot, id: Index, mut delivery: Delivery, deadline_ms: u64) {
        let (queue, message) = (&mut self.queues[slot], &self.messages[id]);
        delivery.deadline_ms = Some(deadline_ms);
        if let Some(by_body) = &mut self.by_body {
            by_body.insert(BodyKey::new(id, message, &delivery));
        }
        self.timers.deadlines.insert(deadline_ms, id);
        queue.deliveries.replace(id, delivery);
        queue.in_flight += 1;
        queue.in_flight_bytes += u64::from(message.bytes);
        self.gauges.in_flight += 1;
        self.hold_key(slot, id);
        self.flight_began(slot, id);
    }
}

fn out_of_range(field: &str, value: u32, value_max: u32) -> Error {
    invalid(format!("{field} is {value}, at most {value_max} is allowed"))
}
