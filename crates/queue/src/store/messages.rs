//! Facts about one message, and the small changes to it that affect no other.
//!
//! Unless a function says otherwise, the message must be in a queue.

use std::collections::BTreeSet;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::queue::{ATTEMPTS_DEFAULT, Attempt, AttemptEnd, BackOff, DeadLetter, DeliveryTerms, MessageState};

use super::Store;
use super::delivery::{BodyKey, Delivery};
use super::job_options::{Excused, Link};
use super::positions::Position;
use super::queues::Queue;
use super::table::Slot;
use super::transit::InTransit;
use crate::time::{Deadline, Instants};

/// The state of a message, with the cases that clients do not see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredState<'a> {
    Queued(MessageState),
    /// It is on its way to another queue, and may come back: see `transit`.
    InTransit(&'a InTransit),
    Gone,
}

impl Store {
    /// Whether a message is in a queue.
    pub(crate) fn is_live(&self, id: Index) -> bool {
        self.messages.get(id).is_some()
    }

    pub(crate) fn slot_of(&self, id: Index) -> Slot {
        self.messages[id].slot
    }

    pub(crate) fn queue_of(&self, id: Index) -> &Queue {
        &self.queues[self.slot_of(id)]
    }

    /// The state of any message, also of one that is in no queue.
    pub(crate) fn state_of(&self, id: Index) -> StoredState<'_> {
        let Some(message) = self.messages.get(id) else { return StoredState::Gone };
        match self.queues[message.slot].state_of(id) {
            Some(state) => StoredState::Queued(state),
            None => self.in_transit.get(&id).map_or(StoredState::Gone, StoredState::InTransit),
        }
    }

    /// Whether a message is in this state. False if it is in transit, or in no queue.
    pub(crate) fn is_in_state(&self, id: Index, state: MessageState) -> bool {
        self.state_of(id) == StoredState::Queued(state)
    }

    /// The newest delivery of a message, if it was ever delivered.
    pub(crate) fn delivery_of(&self, id: Index) -> Option<&Delivery> {
        self.queue_of(id).deliveries.get(id)
    }

    pub(crate) fn priority_of(&self, id: Index) -> u8 {
        self.attributes.get(&id).map_or(0, |attributes| attributes.priority)
    }

    /// The ordering key of a message, if it has one.
    pub(crate) fn key_of(&self, id: Index) -> Option<&str> {
        let key = &self.attributes.get(&id)?.details().key;
        if key.is_empty() { None } else { Some(key) }
    }

    /// The tenant of a message. Messages that name none share the tenant with the empty name.
    pub(crate) fn tenant_of(&self, id: Index) -> &str {
        self.attributes.get(&id).map_or("", |attributes| &attributes.tenant)
    }

    /// The unique key of a job, if it has one. A dead job keeps its key, although it does not hold it.
    pub(crate) fn unique_key_of(&self, id: Index) -> Option<&str> {
        self.job_options.get(&id)?.unique_key()
    }

    /// Whether a newer job with the same unique key was sent to replace this one while it was dead or ran.
    pub(crate) fn is_outdated(&self, id: Index) -> bool {
        self.job_options.get(&id).is_some_and(|options| options.flags.outdated)
    }

    /// Why a dead message has died.
    pub(crate) fn dead_letter(&self, id: Index) -> &DeadLetter {
        let attributes = self.attributes.get(&id);
        attributes.and_then(|attributes| attributes.details().dead.as_ref()).expect("a dead message has its reason")
    }

    /// Where a message stands among the ready ones of its queue.
    pub(crate) fn position_of(&self, id: Index) -> Position {
        self.positions.get(&id).copied().unwrap_or(Position::of(id))
    }

    /// For how long a message has stood at its position.
    pub(crate) fn waited_ms(&self, position: Position, log_ms: u64) -> u64 {
        let since_ms = self.messages[position.id].enqueued_ms.max(position.since_ms);
        log_ms.saturating_sub(since_ms)
    }

    /// Whether a message is delayed until other jobs release it. False if it is in no queue.
    pub(crate) fn is_blocked(&self, id: Index) -> bool {
        let due = self.attributes.get(&id).and_then(|attributes| attributes.due());
        due.is_some_and(Deadline::is_never)
    }

    /// Whether the time to live of a message is over.
    pub(crate) fn is_expired(&self, id: Index, now: Instants) -> bool {
        let expiry = self.attributes.get(&id).and_then(|attributes| attributes.expiry());
        expiry.is_some_and(|expiry| expiry.ms <= self.time.read(expiry.clock, now))
    }

    /// The number of deliveries after which a message is dead: its own limit, or else that of its queue. 0 for none.
    pub(crate) fn max_deliveries(&self, queue: &Queue, id: Index) -> u32 {
        match self.attributes.get(&id) {
            Some(attributes) if attributes.max_deliveries > 0 => attributes.max_deliveries,
            _ => queue.policy().max_deliveries,
        }
    }

    /// The back-off of a message: its own, or else that of its queue.
    pub(crate) fn back_off(&self, queue: &Queue, id: Index) -> Option<BackOff> {
        let of_queue = Some(queue.policy().back_off).filter(|back_off| *back_off != BackOff::None);
        self.attributes.get(&id).and_then(|attributes| attributes.details().back_off).or(of_queue)
    }

    /// Whether the job that has called this one has gone on without it.
    pub(crate) fn is_given_up(&self, id: Index) -> bool {
        self.job_options.get(&id).is_some_and(|options| options.flags.given_up)
    }

    /// Whether a job has done its work, and is dead only because its result cannot be stored.
    pub(crate) fn is_result_unstored(&self, id: Index) -> bool {
        self.job_options.get(&id).is_some_and(|options| options.flags.result_unstored)
    }

    pub(crate) fn link_of(&self, id: Index) -> Link {
        self.job_options.get(&id).map(|options| options.link).unwrap_or_default()
    }

    pub(crate) fn update_link(&mut self, id: Index, change: impl FnOnce(&mut Link)) {
        let mut options = self.job_options.remove(&id).unwrap_or_default();
        change(&mut options.link);
        self.job_options.insert(id, options);
    }

    pub(crate) fn mark_result_unstored(&mut self, id: Index) {
        let mut options = self.job_options.remove(&id).unwrap_or_default();
        options.flags.result_unstored = true;
        self.job_options.insert(id, options);
    }

    fn excused_deliveries(&self, id: Index) -> u32 {
        self.excused.get(&id).map_or(0, |excused| excused.0)
    }

    /// Lets so many more deliveries of a job count for its steps instead.
    pub(crate) fn excuse(&mut self, id: Index, deliveries: u32) {
        if deliveries > 0 {
            self.excused.insert(id, Excused(self.excused_deliveries(id).saturating_add(deliveries)));
        }
    }

    /// Forgets the excused deliveries and the declines of a message.
    pub(crate) fn forget_excuses_and_declines(&mut self, id: Index) {
        self.excused.remove(&id);
        self.hidden.remove(&id);
    }

    /// Removes the optional rows of a message that leaves its queue.
    #[inline]
    pub(crate) fn remove_rows(&mut self, id: Index) {
        self.job_options.remove(&id);
        self.positions.remove(&id);
        self.task_defaults.remove(&id);
        self.forget_excuses_and_declines(id);
        if let Some(expiry) = self.attributes.remove(&id).and_then(|attributes| attributes.expiry()) {
            self.timers.expiries.remove(expiry, id);
        }
    }

    /// The deliveries of a message that count towards its maximum.
    pub(crate) fn counted_deliveries(&self, queue: &Queue, id: Index) -> u32 {
        let before_redrive = self.attributes.get(&id).map_or(0, |attributes| attributes.details().forgiven);
        queue.delivery_count(id).saturating_sub(before_redrive).saturating_sub(self.excused_deliveries(id))
    }

    /// Whether a message has been delivered as often as it may be.
    pub(crate) fn deliveries_exhausted(&self, id: Index) -> bool {
        let max = self.max_deliveries_or_default(id);
        max > 0 && self.counted_deliveries(self.queue_of(id), id) >= max && !bugs::has(Bug::DeliveriesNotCounted)
    }

    /// The limits of a message's newest delivery: its own, or else those of its queue.
    pub(crate) fn delivery_terms(&self, queue: &Queue, id: Index) -> DeliveryTerms {
        let policy = queue.policy();
        let attributes = self.attributes.get(&id);
        let forgiven = attributes.map_or(0, |attributes| attributes.details().forgiven);
        let excused = self.excused_deliveries(id);
        let back_off_ms = self.back_off(queue, id).and_then(|back_off| {
            let delivery = queue.deliveries.get(id)?;
            Some(back_off.wait_ms(id, delivery.token, delivery.count.saturating_sub(forgiven).saturating_sub(excused)))
        });
        let max_deliveries = match self.max_deliveries(queue, id) {
            // The default would override the limit of a worker's task. So only its last attempt is told of it.
            0 if self.has_default_limit(id) && self.default_attempts_exhausted(id) => {
                ATTEMPTS_DEFAULT.saturating_add(excused)
            }
            0 => 0,
            max => max.saturating_add(excused),
        };
        DeliveryTerms { visibility_ms: policy.visibility_ms, max_deliveries, back_off_ms, forgiven, excused }
    }

    /// Adds a delivery to the history of a message. To save memory, this is skipped if the message has no attributes
    /// yet, its queue has no maximum of deliveries, and the consumer gave no reason.
    pub(crate) fn record_attempt(&mut self, id: Index, attempt: Attempt) {
        let may_die = self.max_deliveries_or_default(id) > 0;
        let has_attributes = self.attributes.contains_key(&id);
        let has_reason = matches!(&attempt.end, AttemptEnd::GivenBack(reason) if !reason.is_empty());
        if may_die || has_attributes || has_reason {
            self.attributes.or_default(&id).record_attempt(attempt);
        }
    }

    /// Lets the visibility timeout or the back-off of a message end at another log time.
    pub(crate) fn move_timeout(&mut self, slot: Slot, id: Index, deadline_ms: u64) {
        self.mark_dirty(id);
        let delivery = self.queues[slot].deliveries.get_mut(id).expect("it was delivered");
        let previous_ms = delivery.deadline_ms.replace(deadline_ms).expect("it is in flight or backs off");
        self.timers.timeouts.remove(previous_ms, id);
        self.timers.timeouts.insert(deadline_ms, id);
    }

    /// Restarts the age of a job that has waited for other jobs or for its steps. With `ttl_ms`, its time to live
    /// begins too.
    pub(crate) fn restart_clocks(&mut self, id: Index, ttl_ms: Option<u64>) {
        if !self.rules.blocked_jobs_do_not_age {
            return;
        }
        let now = self.time.now;
        self.mark_dirty(id);
        self.messages.restart_age(id, now.log_ms);
        if let Some(ttl_ms) = ttl_ms {
            let attributes = self.attributes.get_mut(&id).expect("a join has attributes");
            let expiry = attributes.start_ttl(&self.time, ttl_ms);
            self.timers.expiries.insert(expiry, id);
        }
    }

    /// Lets a message live for ever.
    pub(crate) fn clear_ttl(&mut self, id: Index) {
        if let Some(expiry) = self.attributes.get(&id).and_then(|attributes| attributes.expiry()) {
            self.timers.expiries.remove(expiry, id);
            self.attributes.or_default(&id).clear_expiry();
        }
    }

    /// Takes the message's delivery, if it has one, out of the index for acknowledgements by body.
    pub(crate) fn unindex_body(&mut self, slot: Slot, id: Index) {
        if let Some(by_body) = &mut self.by_body
            && let Some(delivery) = self.queues[slot].deliveries.get(id)
            && !delivery.is_void()
        {
            by_body.remove(&BodyKey::new(id, &self.messages[id], delivery));
        }
    }

    /// Builds the index for acknowledgements by body from all deliveries.
    pub(crate) fn body_index(&self) -> BTreeSet<BodyKey> {
        let deliveries = self.queues.iter().flat_map(|(_, queue)| queue.deliveries.iter());
        let valid = deliveries.filter(|(_, delivery)| !delivery.is_void());
        valid.map(|(id, delivery)| BodyKey::new(id, &self.messages[id], delivery)).collect()
    }

    /// Takes the name of its receive (`Receive::attempt`) off a delivery, so that a retry of that receive no longer
    /// returns it.
    pub(crate) fn forget_receive_name(&mut self, slot: Slot, id: Index) {
        if self.by_attempt.is_empty() {
            return;
        }
        self.mark_dirty(id);
        let delivery = self.queues[slot].deliveries.get_mut(id);
        if let Some(mark) = delivery.and_then(Delivery::take_attempt) {
            self.by_attempt.remove(&(slot, mark.attempt, id));
        }
    }
}
