//! Sends the events of jobs to the parts, and performs the effects that they return.
//!
//! An effect can cause further events, for example when the end of a job wakes its caller. The recursion is shallow,
//! because the end of a job only marks its children, and the next entries cancel them.

use trine_primitives::ids::Index;
use trine_protocol::queue::{JobState, Receipt};

use super::Engine;
use crate::jobs::Jobs;
use crate::jobs::event::{Effect, Effects, JobEvent, JobRef};
use crate::jobs::keys::HeldSlotKey;
use crate::request::transfer::CallState;
use crate::store::losses::LossKind;

impl Engine {
    /// Tells every part of an event.
    ///
    /// This is inlined and has no loop, so that the compiler knows both the part and the event, and drops the parts that
    /// ignore it. With a loop, a batch of plain messages costs a sixth more instructions.
    #[inline(always)]
    pub(crate) fn emit(&mut self, job: JobRef, event: JobEvent) {
        const { assert!(Jobs::PARTS == 12, "each part needs a line here") };
        self.emit_to::<0>(job, event);
        self.emit_to::<1>(job, event);
        self.emit_to::<2>(job, event);
        self.emit_to::<3>(job, event);
        self.emit_to::<4>(job, event);
        self.emit_to::<5>(job, event);
        self.emit_to::<6>(job, event);
        self.emit_to::<7>(job, event);
        self.emit_to::<8>(job, event);
        self.emit_to::<9>(job, event);
        self.emit_to::<10>(job, event);
        self.emit_to::<11>(job, event);
    }

    #[inline(always)]
    fn emit_to<const PART: usize>(&mut self, job: JobRef, event: JobEvent) {
        let effects = self.jobs.parts_mut()[PART].on_event(&self.store, job, event);
        self.perform(effects);
    }

    #[inline(always)]
    pub(crate) fn perform(&mut self, effects: Effects) {
        if !effects.is_empty() {
            self.perform_each(effects);
        }
    }

    #[cold]
    fn perform_each(&mut self, effects: Effects) {
        for effect in effects {
            match effect {
                Effect::LimitChanged(key) => self.order().limit_changed(&key),
                Effect::Unpark(key) => {
                    let effects = self.jobs.rate_limiter.unpark(key);
                    self.perform(effects);
                }
                Effect::ReleaseSlot(key) => self.release_slot(&key),
                Effect::StartRerun(id) => self.start_rerun(id),
                Effect::WakeIfDue(id) => self.wake_if_due(id),
                Effect::RestartAge(id) => self.store.restart_clocks(id, None),
                Effect::JoinReleased { id, ttl_ms } => {
                    self.store.restart_clocks(id, ttl_ms);
                    self.store.counts.joined += 1;
                }
                Effect::Remove(id) => self.remove_message(id, JobState::Removed),
                Effect::CountUnmatched { topic, count } => {
                    let reason = "the topic has dropped adopted messages that matched no filter";
                    self.store.record_loss(&topic, LossKind::Unrouted, count, reason);
                }
                Effect::Unsubscribe(key) => {
                    self.unsubscribe(&key);
                }
                Effect::Wake(work) => {
                    self.new_work.insert(work);
                }
                Effect::CancelChild(id) => self.cancel_child(id),
                Effect::CancelCall { call, id } => {
                    // Without an id, only the leader can tell which group has the job.
                    let has_ended = id != 0 && self.cancel_call(&call, id) == CallState::GivenUp;
                    let effects = self.jobs.steps.note_try(call, has_ended);
                    self.perform(effects);
                }
                Effect::RetireCall { call, id } => self.jobs.steps.results.retire(&self.store, call, id),
                Effect::GiveUp(id) => self.give_up(id),
                Effect::EndDelay(id) => self.end_delay(id),
                Effect::Reject { id, note } => self.reject(id, note, self.store.time.now.elapsed_ms),
            }
        }
    }

    /// Unblocks a rerun that has just got its unique key.
    fn start_rerun(&mut self, id: Index) {
        // Its own delay may not be over yet.
        if !self.store.is_blocked(id) {
            return;
        }
        self.store.restart_clocks(id, None);
        if let Some(held_slot) = self.jobs.held_slots.of_predecessor(&self.store, id) {
            // The holder was cancelled, and its worker may still run.
            return self.jobs.held_slots.set_successor(&held_slot, id);
        }
        // Not `end_delay`, which may expire the rerun while the current command still has its id in a list.
        let slot = self.store.slot_of(id);
        self.leave_state(slot, id);
        self.make_ready(slot, id);
    }

    /// Makes a job ready if it waits for its steps and one of them is due.
    pub(crate) fn wake_if_due(&mut self, id: Index) {
        self.changed.push(id);
        let slot = self.store.slot_of(id);
        if self.store.queues[slot].delayed.contains(&id) && self.jobs.steps.can_resume(&self.store, id) {
            self.leave_state(slot, id);
            self.requeue_retry(id, self.store.time.now);
        }
    }

    /// Frees the slot of a delivery whose job is gone, if it holds one. Its worker has stopped.
    pub(crate) fn release_slot_of(&mut self, queue: &str, receipt: Receipt) {
        if let Some(key) = self.jobs.held_slots.of_receipt(queue, receipt) {
            self.release_slot(&key);
        }
    }

    /// Frees a held slot, and lets everything go on that has waited for it.
    pub(super) fn release_slot(&mut self, key: &HeldSlotKey) {
        let Some(released) = self.jobs.held_slots.release(key) else { return };
        for limit in &released.limits {
            self.order().limit_changed(limit);
        }
        if self.store.is_blocked(released.successor) {
            self.end_delay(released.successor);
        }
    }
}
