//! A message enters and leaves the states ready, delayed and dead, and at last leaves its queue.
//!
//! A `Slot` is the number of a queue in memory, whereas a *held slot* is a removed job's place under a limit of jobs in
//! flight. The *parts* are the features in `jobs`, which `emit` tells of each change. A *blocked* job is delayed with a
//! deadline that never comes, until another job lets it go on.

use trine_primitives::ids::{At, Index};
use trine_protocol::queue::{AttemptEnd, Cause, DeadLetter, DeadReason, Expired, JobState, MessageState};

use super::Engine;
use crate::history::What;
use crate::jobs::event::{JobEvent, JobRef};
use crate::jobs::held_slots::HeldSlot;
use crate::jobs::keys::HeldSlotKey;
use crate::jobs::tombstones::describe_end;
use crate::scheduling::Origin;
use crate::store::attributes::Attributes;
use crate::store::delivery::Marks;
use crate::store::job_options::GIVEN_UP;
use crate::store::losses::LossKind;
use crate::store::table::Slot;
use crate::time::{Deadline, Instants};

/// Entering a state. The message must be in none.
impl Engine {
    pub(crate) fn make_ready(&mut self, slot: Slot, id: Index) {
        let queue = &mut self.store.queues[slot];
        if self.store.attributes.get(&id).is_some_and(Attributes::affects_order) {
            // This creates the *lanes*, which order the deliverable messages, from all that is in `ready`. So it comes
            // first, or the message would be added to them twice.
            queue.enable_features();
        }
        queue.ready.insert(id);
        if queue.is_declined(id) {
            queue.declined.insert(id);
        }
        self.store.gauges.ready.insert(id);
        self.monitor.changes.note(id);
        let mut order = self.order();
        order.add_ready(slot, id, Origin::Entry);
        order.update_age_timer(slot);
        self.order_tables.wake(slot);
        if !self.jobs.held_slots.is_empty() || self.jobs.unique_keys.has_reruns() {
            self.block_behind_predecessor(slot, id);
        }
    }

    /// Delays a message until the deadline that its attributes have, or makes it ready if there is none.
    pub(crate) fn make_ready_at(&mut self, slot: Slot, id: Index, due: Option<Deadline>) {
        let Some(due) = due else { return self.make_ready(slot, id) };
        self.store.timers.scheduled.insert(due, id);
        self.store.queues[slot].delayed.insert(id);
        self.store.gauges.delayed += 1;
        if due.is_never() {
            self.store.blocked.add(slot, self.store.messages[id].bytes);
        }
        self.monitor.changes.note(id);
    }

    /// Makes a message ready again, or expires it if its time to live is over.
    pub(crate) fn requeue(&mut self, id: Index, now: Instants) {
        let slot = self.store.slot_of(id);
        self.emit(JobRef { id, slot }, JobEvent::Requeued);
        self.order().note_returned(slot, id);
        self.make_ready(slot, id);
        if self.store.is_expired(id, now) {
            self.expire_message(id, DeadReason::Expired, now.elapsed_ms);
        }
    }

    /// [`Engine::requeue`] for a message that a consumer has tried, and that may have to move to the back.
    pub(crate) fn requeue_retry(&mut self, id: Index, now: Instants) {
        let slot = self.store.slot_of(id);
        self.order().reposition_retry(slot, id, now.log_ms);
        self.requeue(id, now);
    }

    /// Makes a message dead. Without a note, the reason of its last nack is noted.
    pub(crate) fn bury(&mut self, id: Index, reason: DeadReason, mut note: String, elapsed_ms: u64) {
        let slot = self.store.slot_of(id);
        let attributes = self.store.attributes.or_default(&id);
        let last_attempt = attributes.details().history.last();
        if note.is_empty()
            && let Some(AttemptEnd::GivenBack(nack_reason)) = last_attempt.map(|attempt| &attempt.end)
        {
            note.clone_from(nack_reason);
        }
        let has_just_failed = last_attempt.is_some_and(|attempt| attempt.ended_ms == elapsed_ms);
        self.record_end(id, JobState::Dead, || Cause::Dead { reason, note: note.clone() }.to_string());
        self.publish_end(id, JobState::Dead, || Cause::Dead { reason, note: note.clone() }.to_string());
        self.monitor.ended(&mut self.store, slot, id, JobState::Dead, has_just_failed);
        self.monitor.changes.note(id);
        self.enter_dead(slot, id, DeadLetter { reason, note, since_ms: elapsed_ms });
        self.store.queues[slot].traffic.died += 1;
        self.store.counts.buried += 1;
        self.ended.push((id, JobState::Dead));
        if self.store.rules.copies_dead_joins && self.jobs.joins.is_join(id) {
            self.store.update_link(id, |link| link.is_copied = true);
        }
        let leaves_map = self.jobs.joins.leaves_when_dead(&self.store, id);
        let in_join = !leaves_map && self.jobs.joins.keeps_dead(&self.store, id);
        self.emit(JobRef { id, slot }, JobEvent::Died { in_join });
        if leaves_map {
            self.store.job_options.update(&id, |options| options.member = None);
            self.give_up(id);
        }
    }

    /// Lists a message among the dead ones, without telling the parts.
    pub(super) fn enter_dead(&mut self, slot: Slot, id: Index, dead: DeadLetter) {
        let queue = &mut self.store.queues[slot];
        queue.dead.insert(id);
        queue.deaths.insert((dead.since_ms, id));
        self.store.gauges.dead += 1;
        let attributes = self.store.attributes.or_default(&id);
        attributes.details_mut().dead = Some(dead);
        if let Some(expiry) = attributes.expiry() {
            self.store.timers.expiries.remove(expiry, id);
        }
    }
}

/// Leaving a state. The caller puts the message into its next one.
impl Engine {
    /// Takes a message out of its state, whichever that is. Its newest delivery stays.
    pub(crate) fn leave_state(&mut self, slot: Slot, id: Index) {
        self.store.mark_dirty(id);
        let queue = &self.store.queues[slot];
        if queue.ready.contains(id) {
            self.leave_ready(slot, id);
        } else if queue.dead.contains(&id) {
            self.leave_dead(slot, id);
        } else if queue.delayed.contains(&id) {
            self.leave_delayed(slot, id);
        } else {
            self.leave_flight(slot, id);
        }
    }

    pub(crate) fn leave_ready(&mut self, slot: Slot, id: Index) {
        self.order().remove_ready(slot, id);
        let was_ready = self.store.queues[slot].ready.remove(id) && self.store.gauges.ready.remove(id);
        assert!(was_ready, "message {id} is not ready");
        if !self.store.queues[slot].declined.is_empty() {
            self.store.queues[slot].declined.remove(&id);
        }
        self.order().update_age_timer(slot);
    }

    pub(super) fn leave_delayed(&mut self, slot: Slot, id: Index) {
        let queue = &mut self.store.queues[slot];
        assert!(queue.delayed.remove(&id), "message {id} is not delayed");
        queue.retrying.remove(&id);
        self.store.gauges.delayed -= 1;
        let back_off_ends_ms = queue.deliveries.get_mut(id).and_then(|delivery| delivery.deadline_ms.take());
        if let Some(deadline_ms) = back_off_ends_ms {
            self.store.timers.timeouts.remove(deadline_ms, id);
            return self.order().release_key(slot, id);
        }
        let attributes = self.store.attributes.get_mut(&id).expect("a scheduled message has attributes");
        let due = attributes.take_due().expect("a scheduled message has its time");
        self.store.timers.scheduled.remove(due, id);
        if due.is_never() {
            self.store.blocked.remove(slot, self.store.messages[id].bytes);
        }
    }

    /// The parts must have had their event, `Revived` or `Left`.
    fn leave_dead(&mut self, slot: Slot, id: Index) {
        let attributes = self.store.attributes.get_mut(&id);
        let dead = attributes
            .and_then(|attributes| attributes.details_mut().dead.take())
            .expect("a dead message has its reason");
        let queue = &mut self.store.queues[slot];
        queue.dead.remove(&id);
        queue.deaths.remove(&(dead.since_ms, id));
        self.store.gauges.dead -= 1;
    }
}

/// From one state to another.
impl Engine {
    /// Makes a message ready if it is delayed.
    pub(crate) fn end_delay(&mut self, id: Index) {
        let slot = self.store.slot_of(id);
        if self.store.queues[slot].delayed.contains(&id) {
            self.leave_state(slot, id);
            self.requeue(id, self.store.time.now);
        }
    }

    /// Makes a message dead that no consumer has now, because it can never run.
    pub(crate) fn reject(&mut self, id: Index, note: String, elapsed_ms: u64) {
        self.leave_state(self.store.slot_of(id), id);
        self.bury(id, DeadReason::Rejected, note, elapsed_ms);
    }

    /// Marks a called job that no consumer has now, so that no bulk retry runs it. A dead letter becomes dead where it is,
    /// because its queue may have workers too.
    pub(crate) fn give_up(&mut self, id: Index) {
        let is_alive = !self.store.is_in_state(id, MessageState::Dead);
        let mut options = self.store.job_options.remove(&id).unwrap_or_default();
        options.flags.given_up = true;
        options.flags.cannot_move |= is_alive;
        self.store.job_options.insert(id, options);
        self.record(id, |_| What::GivenUp);
        if is_alive {
            self.reject(id, GIVEN_UP.to_owned(), self.store.time.now.elapsed_ms);
        }
    }

    /// Blocks a ready job while an earlier job with its unique key holds that key, or was cancelled and may still run.
    pub(crate) fn block_behind_predecessor(&mut self, slot: Slot, id: Index) {
        let queue = &self.store.queues[slot];
        if !queue.ready.contains(id) {
            return;
        }
        let is_rerun = self.jobs.unique_keys.runs_after(&self.store, id).is_some();
        if !is_rerun {
            let Some(held_slot) = self.jobs.held_slots.of_predecessor(&self.store, id) else { return };
            // A job in the order of a key stays ready, because later ones would overtake a delayed one.
            if self.store.key_of(id).is_some() && queue.policy().key_in_flight_max <= 1 {
                return;
            }
            self.jobs.held_slots.set_successor(&held_slot, id);
        }
        self.leave_ready(slot, id);
        let due = self.store.attributes.or_default(&id).block();
        self.make_ready_at(slot, id, Some(due));
    }

    /// Makes a dead message ready, now or after a wait. A join waits for its members again.
    pub(crate) fn revive(&mut self, at: At, slot: Slot, id: Index, wait_ms: u64) {
        self.record(id, |_| What::Revived);
        self.emit(JobRef { id, slot }, JobEvent::Revived);
        if self.store.job_options.get(&id).is_some_and(|options| options.flags != options.flags.after_redrive()) {
            self.store.job_options.update(&id, |options| options.flags = options.flags.after_redrive());
        }
        self.store.forget_excuses_and_declines(id);
        self.leave_state(slot, id);
        self.store.counts.redriven += 1;

        // An old message would expire again at once.
        if self.store.rules.redrive_restarts_age && self.store.queues[slot].policy().age_ms_max > 0 {
            self.store.messages.restart_age(id, at.log_ms + wait_ms);
        }
        // A late acknowledgement of its last delivery must not remove it now.
        self.store.unindex_body(slot, id);
        let is_blocked = self.jobs.joins.is_waiting(id) || self.jobs.joins.is_blocked_member(&self.store, id);
        let queue = &mut self.store.queues[slot];
        if let Some(delivery) = queue.deliveries.get_mut(id) {
            delivery.make_void();
            *delivery.marks_mut() = Marks::default();
        }
        let time = &self.store.time;
        let due = if is_blocked {
            Some(Deadline::never(time.duration_clock()))
        } else if wait_ms > 0 {
            Some(time.deadline_after(at.into(), wait_ms))
        } else {
            None
        };
        let attributes = self.store.attributes.get_mut(&id).expect("a message that was dead has attributes");
        attributes.redrive(queue.delivery_count(id), due);
        self.make_ready_at(slot, id, due);
    }

    /// Drops or buries a message that is ready or delayed, whichever the queue's policy says.
    pub(super) fn expire_message(&mut self, id: Index, reason: DeadReason, elapsed_ms: u64) {
        let slot = self.store.slot_of(id);
        self.store.counts.expired += 1;
        let why = if reason == DeadReason::TooOld {
            "the queue's age_ms_max was reached"
        } else {
            "the time to live has ended"
        };
        if !self.jobs.topics.is_kept_only_for_later(id) {
            self.store.record_loss_in(slot, LossKind::Expired, 1, why);
        }
        if self.buries_expired(slot, id, reason) {
            self.leave_state(slot, id);
            self.bury(id, reason, String::new(), elapsed_ms);
        } else {
            self.remove_because(id, JobState::Removed, why);
        }
    }

    fn buries_expired(&self, slot: Slot, id: Index, reason: DeadReason) -> bool {
        let store = &self.store;
        let queue = &store.queues[slot];
        // No redrive would reach it there.
        if queue.passes_messages_on() {
            return false;
        }
        if store.rules.begun_jobs_can_finish && self.jobs.steps.is_half_done(id) {
            return true;
        }
        // A job that has failed was on its way to the dead-letter queue, and only its back-off has made it too old.
        let was_nacked = queue
            .deliveries
            .get(id)
            .is_some_and(|delivery| delivery.is_void() && !delivery.is_snoozed() && delivery.count > 0);
        let is_aged_retry = store.rules.buries_aged_retries && reason == DeadReason::TooOld && was_nacked;
        queue.policy().expired == Expired::Bury || (is_aged_retry && store.has_dead_letter_queue(slot))
    }
}

/// Leaving the queue.
impl Engine {
    /// Removes a message for good, and its queue if that is now empty and was not declared.
    pub(crate) fn remove_message(&mut self, id: Index, end: JobState) {
        self.remove_because(id, end, "");
    }

    /// The same with a reason for the job's history, where `end` does not say enough.
    fn remove_because(&mut self, id: Index, end: JobState, why: &str) {
        if self.store.profiles.has_events() {
            self.publish_removal(id, end, why);
        }
        self.remove_unpublished(id, end, why);
    }

    /// Notes the end of a job for the topic of its queue, if that has one.
    fn publish_end(&mut self, id: Index, state: JobState, reason: impl FnOnce() -> String) {
        if self.store.profiles.has_events() {
            let effects = self.jobs.endings.add(&self.store, (id, state), reason, self.monitor.histories.task(id));
            self.perform(effects);
        }
    }

    #[inline(never)]
    fn publish_removal(&mut self, id: Index, end: JobState, why: &str) {
        let reason = || if why.is_empty() && end != JobState::Done { describe_end(end) } else { why }.to_owned();
        match end {
            JobState::Done | JobState::Cancelled => self.publish_end(id, end, reason),
            // The death of a job was its end, and a replacement goes on in its place.
            JobState::Removed if !self.store.is_in_state(id, MessageState::Dead) => {
                self.publish_end(id, JobState::Cancelled, reason);
            }
            _ => {}
        }
    }

    /// Removes a message without publishing that, as for one that has only moved.
    #[inline]
    pub(super) fn remove_unpublished(&mut self, id: Index, end: JobState, why: &str) {
        self.record_end(id, end, || why.to_owned());
        let message = self.store.messages[id];
        let slot = message.slot;
        let was_dead = self.store.queues[slot].dead.contains(&id);
        self.ended.push((id, end));
        self.emit(JobRef { id, slot }, JobEvent::Left { end, was_dead });
        self.monitor.ended(&mut self.store, slot, id, end, end == JobState::Done);
        self.monitor.changes.forget(id);
        self.store.unindex_body(slot, id);
        self.leave_state(slot, id);
        self.order().uncount_message(slot, id);

        let store = &mut self.store;
        store.messages.remove(id);
        store.refund_message(id, message.bytes);
        let queue = &mut store.queues[slot];
        queue.deliveries.remove(id);
        queue.bytes -= u64::from(message.bytes);
        store.gauges.bytes -= u64::from(message.bytes);
        store.remove_rows(id);
        store.close_queue_keeping_traffic(slot);
        self.removed.push(id);
    }

    /// Removes a message without its worker's word. If it is in flight under a limit, it keeps holding its slot.
    pub(crate) fn revoke(&mut self, id: Index, end: JobState) {
        self.revoke_because(id, end, "");
    }

    pub(super) fn revoke_because(&mut self, id: Index, end: JobState, why: &str) {
        if let Some(held) = HeldSlot::of(&self.store, id) {
            if let Some(evicted) = self.jobs.held_slots.next_to_evict() {
                self.release_slot(&evicted);
            }
            let key = HeldSlotKey { queue: self.store.queue_of(id).name.to_string(), id };
            self.jobs.held_slots.insert(key, held);
        }
        self.remove_because(id, end, why);
    }

    /// Removes a job because a new one with its unique key takes over.
    pub(crate) fn replace(&mut self, old: Index, new: Index) {
        self.remove_message(old, JobState::Replaced);
        self.jobs.tombstones.set_replaced_by(old, new);
        self.store.counts.replaced += 1;
    }
}
