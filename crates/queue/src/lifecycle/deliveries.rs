//! A delivery begins, and ends by a timeout or because its consumer returns it.
//!
//! ```text
//!   IN FLIGHT -- Nack, or the visibility timeout
//!       |-- rejected, or delivered too often -------------> DEAD      with its history
//!       |-- Nack with a delay, or a back-off -------------> DELAYED
//!       '-- otherwise ------------------------------------> READY
//! ```
//!
//! The newest delivery of a message is kept after its end, so that a late acknowledgement finds out what became of it.
//!
//! A `Slot` is the number of a queue in memory. *Marks* pass from one delivery of a message to the next. One of them is
//! the *suspicion* that the message crashes its consumers. A consumer is *isolated* if the queue keeps such messages
//! apart for it. A *reception* is what a `Receive`, the dequeue of SQS, stores with a delivery.

use std::num::NonZeroU32;

use trine_primitives::ids::{At, Index};
use trine_protocol::queue::{Attempt, AttemptEnd, DeadReason};

use super::Engine;
use crate::answer::DeliveredMessage;
use crate::history::What;
use crate::jobs::event::{JobEvent, JobRef};
use crate::store::delivery::{BodyKey, Delivery, DeliveryDetails, Marks};
use crate::store::peek::TIMED_OUT;
use crate::store::table::Slot;
use crate::time::Instants;

impl Engine {
    /// Delivers a ready message to a consumer, until this log time. Its suspicion stays only if the consumer
    /// `is_isolated`.
    pub(crate) fn deliver(
        &mut self,
        at: At,
        slot: Slot,
        id: Index,
        deadline_ms: u64,
        consumer: &str,
        is_isolated: bool,
    ) -> DeliveredMessage {
        self.order().charge_tenant(slot, id);
        let queue = &mut self.store.queues[slot];
        let previous = queue.deliveries.get(id);
        let is_first = previous.is_none();
        let mut marks = previous.map_or_else(Marks::default, Delivery::marks);
        if !is_isolated {
            marks = Marks { declined_ms: marks.declined_ms, ..Marks::default() };
        }
        // A delivery that was given back unseen counts as none.
        let previous = previous.filter(|previous| previous.count > 0);
        let count = previous.map_or(1, |previous| previous.count.saturating_add(1));
        let reception = previous.and_then(Delivery::reception).cloned().map(Box::new);
        self.store.counts.redelivered += u64::from(previous.is_some());
        self.store.counts.delivered += 1;
        queue.traffic.delivered += 1;

        let mut details = None;
        if !consumer.is_empty() || reception.is_some() || marks != Marks::default() {
            let (consumer, since_ms) = (consumer.to_owned(), at.log_ms);
            details = Some(Box::new(DeliveryDetails { consumer, since_ms, reception, marks, ..Default::default() }));
        }
        let began_ms = NonZeroU32::new(at.log_ms as u32);
        let delivery = Delivery { token: at.token(), deadline_ms: Some(deadline_ms), count, began_ms, details };
        self.record(id, |_| What::Delivered { token: at.token(), worker: consumer.to_owned() });
        if is_first {
            self.monitor.begun(&self.store, id);
        }
        self.put_in_flight(slot, id, delivery);
        self.store.delivered_message(&self.store.queues[slot], id, at.token(), count)
    }

    /// Puts a ready message in flight with this delivery, which must have a deadline.
    pub(crate) fn put_in_flight(&mut self, slot: Slot, id: Index, mut delivery: Delivery) {
        if let Some(details) = &mut delivery.details {
            details.marks.set_aside = false;
            details.marks.frees_key = false;
            details.marks.has_outlasted = false;
            details.marks.is_held_back = false;
        }
        self.store.mark_dirty(id);
        self.leave_ready(slot, id);
        let store = &mut self.store;
        store.unindex_body(slot, id);
        let message = &store.messages[id];
        if let Some(by_body) = &mut store.by_body {
            by_body.insert(BodyKey::new(id, message, &delivery));
        }
        store.timers.timeouts.insert(delivery.deadline_ms.expect("a delivery in flight has a deadline"), id);
        let queue = &mut store.queues[slot];
        queue.deliveries.replace(id, delivery);
        queue.in_flight += 1;
        queue.in_flight_bytes += u64::from(message.bytes);
        store.gauges.in_flight += 1;
        self.order().flight_began(slot, id);
        self.emit(JobRef { id, slot }, JobEvent::Delivered);
    }

    /// Ends the flight of a message. The caller puts it into its next state.
    pub(super) fn leave_flight(&mut self, slot: Slot, id: Index) {
        let store = &mut self.store;
        store.forget_receive_name(slot, id);
        let queue = &mut store.queues[slot];
        let delivery = queue.deliveries.get_mut(id).expect("a message in flight has a delivery");
        let deadline_ms = delivery.deadline_ms.take().expect("a message in flight has a deadline");
        queue.in_flight -= 1;
        queue.in_flight_bytes -= u64::from(store.messages[id].bytes);
        store.gauges.in_flight -= 1;
        store.timers.timeouts.remove(deadline_ms, id);
        self.order().flight_ended(slot, id);
    }

    /// Ends a delivery in flight so that its receipt is void. The caller puts the message into its next state.
    pub(crate) fn void_delivery(&mut self, slot: Slot, id: Index) -> &mut Delivery {
        self.store.mark_dirty(id);
        self.store.unindex_body(slot, id);
        self.leave_flight(slot, id);
        let delivery = self.store.queues[slot].deliveries.get_mut(id).expect("it was delivered");
        delivery.make_void();
        delivery
    }

    /// [`Engine::void_delivery`] for a delivery that does not count towards the maximum.
    pub(crate) fn undo_delivery(&mut self, slot: Slot, id: Index) -> &mut DeliveryDetails {
        self.record(id, |engine| What::Waited { token: engine.store.queues[slot].deliveries[id].token });
        let delivery = self.void_delivery(slot, id);
        delivery.count -= 1;
        delivery.details.get_or_insert_default()
    }

    /// Lets a message whose delivery is void back off until this log time. It holds its key meanwhile.
    pub(crate) fn back_off(&mut self, slot: Slot, id: Index, deadline_ms: u64) {
        // A back-off that yields holds its key only while the key allows a single message in flight.
        let yields = self.store.rules.back_off_frees_key && self.store.key_of(id).is_some();
        let queue = &mut self.store.queues[slot];
        let delivery = queue.deliveries.get_mut(id).expect("it was delivered");
        delivery.deadline_ms = Some(deadline_ms);
        delivery.details.get_or_insert_default().yields = yields;
        if delivery.is_retrying() {
            queue.retrying.insert(id);
        }
        queue.delayed.insert(id);
        self.store.gauges.delayed += 1;
        self.store.timers.timeouts.insert(deadline_ms, id);
        self.monitor.changes.note(id);
        self.order().hold_key(slot, id);
    }

    /// Ends a delivery whose consumer has crashed before it could decline it. No handler has begun, so it uses no attempt.
    pub(crate) fn time_out_held_back(&mut self, slot: Slot, id: Index, now: Instants) {
        self.emit(
            JobRef { id, slot },
            JobEvent::DeliveryUnused { token: self.store.queues[slot].deliveries[id].token },
        );
        self.undo_delivery(slot, id);
        // Without a limit of its own, the message may have had attempts to spare, and may have run and caused the crash.
        if self.store.max_deliveries(&self.store.queues[slot], id) == 0 {
            self.order().raise_suspicion(slot, id, now.log_ms);
        }
        self.requeue(id, now);
    }

    /// Ends a delivery in flight as timed out. Its receipt stays valid until the message is delivered again.
    pub(crate) fn time_out(&mut self, slot: Slot, id: Index, now: Instants) {
        self.store.mark_dirty(id);
        let delivery = &self.store.queues[slot].deliveries[id];
        // As on AWS, a first delivery that runs out of time keeps its position, unlike one that is released early.
        let has_run_out = delivery.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now.log_ms);
        let keeps_position = delivery.count == 1 && has_run_out;
        let consumer = delivery.consumer().to_owned();
        let attempt = Attempt { token: delivery.token, consumer, end: AttemptEnd::TimedOut, ended_ms: now.elapsed_ms };
        if let Some(by_body) = &mut self.store.by_body {
            let in_flight = BodyKey::new(id, &self.store.messages[id], delivery);
            by_body.remove(&in_flight);
            by_body.insert(BodyKey { timed_out: true, ..in_flight });
        }
        self.leave_flight(slot, id);
        self.store.counts.timed_out += 1;
        self.record(id, |_| What::TimedOut { token: attempt.token });
        self.monitor.failed(&mut self.store, slot, id, TIMED_OUT);
        self.store.record_attempt(id, attempt);
        if let Some(details) = self.store.queues[slot].deliveries.get_mut(id).and_then(|it| it.details.as_mut()) {
            details.marks.declined_ms = 0;
        }
        if has_run_out {
            self.order().raise_suspicion(slot, id, now.log_ms);
        }

        // A late acknowledgement could not follow a message to a dead-letter queue. So where there is one, the message
        // dies as late as it can: when a consumer reaches it.
        let dies_now = self.store.deliveries_exhausted(id) && !self.store.has_dead_letter_queue(slot);
        if dies_now {
            self.bury(id, DeadReason::MaxDeliveries, String::new(), now.elapsed_ms);
        } else if keeps_position {
            self.requeue(id, now);
        } else {
            self.requeue_retry(id, now);
        }
    }
}
