//! Handles what is due at the start of an entry: visibility timeouts, back-offs, delays, times to live, age limits,
//! deduplication windows, and the timers of the parts. `time` says which clock counts for what.
//!
//! One entry handles as many timeouts as its budget allows, and at most [`DUE_MAX`] of each other kind. The leader then
//! proposes another entry at once, which continues. A delivery stays in flight until its turn comes.
//!
//! # Caveats
//! - The age limit watches the ready message with the lowest id. If the age of that message was restarted, as by a
//!   redrive, the messages behind it can expire late, by at most the limit.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::queue::{DeadReason, MessageState};

use super::Engine;
use crate::jobs::Jobs;
use crate::time::{Clock, Instants};

/// How many due things of one kind one entry handles, timeouts excepted.
pub(crate) const DUE_MAX: usize = 10_000;
/// So many subscriptions or steps of a message cost about as much as the rest of its removal.
const ROWS_PER_REMOVAL: usize = 8;

impl Engine {
    /// Starts an entry, and handles what is due at its times. Returns the number of deliveries that timed out.
    pub(crate) fn expire(&mut self, now: Instants) -> usize {
        self.store.time.now = now;
        self.ended.clear();
        self.changed.clear();
        let timed_out = self.end_timeouts(now);
        for clock in Clock::ALL {
            self.end_delays(clock, now);
        }
        for clock in [Clock::Elapsed, Clock::Log] {
            self.end_times_to_live(clock, now);
        }
        self.expire_too_old(now);
        if !self.store.hidden.is_empty() || !self.store.consumers.is_empty() {
            self.order().expire_declines(now.log_ms);
        }
        self.store.dedup.expire(&mut self.store.ledger, &self.store.time, DUE_MAX);
        // An earlier entry may have left some of this: dropping what is over a queue's limits, and reordering a queue
        // whose policy has changed.
        self.continue_overflow_drops();
        self.order().continue_transition();
        self.expire_parts(now);
        timed_out
    }

    /// The log time at which [`Engine::expire`] has something to do; 0 if an earlier entry has left work.
    pub(crate) fn next_log_ms(&self) -> Option<u64> {
        let timers = &self.store.timers;
        if self.order_tables.has_transitions() || !timers.overfull.is_empty() {
            return Some(0);
        }
        let due_ms = [
            timers.timeouts.first().map(|(due_ms, _)| due_ms),
            timers.ages.first().map(|(due_ms, _)| *due_ms),
            timers.scheduled.next_ms(Clock::Log),
            timers.expiries.next_ms(Clock::Log),
            self.store.dedup.next_due_ms(Clock::Log),
            self.store.hidden.next_due_ms(),
            self.store.consumers.next_due_ms(),
            self.jobs.next_due_ms(),
        ];
        due_ms.into_iter().flatten().min()
    }

    /// The elapsed time at which [`Engine::expire`] has something to do, unless the wall clock is set before then.
    pub(crate) fn next_elapsed_ms(&self) -> Option<u64> {
        let timers = &self.store.timers;
        let wall_to_elapsed_ms = self.store.time.wall_offset_ms.unwrap_or(0).saturating_neg();
        let due_ms = [
            timers.scheduled.next_ms(Clock::Elapsed),
            timers.scheduled.next_ms(Clock::Wall).map(|wall_ms| wall_ms.saturating_add_signed(wall_to_elapsed_ms)),
            timers.expiries.next_ms(Clock::Elapsed),
            self.store.dedup.next_due_ms(Clock::Elapsed),
        ];
        due_ms.into_iter().flatten().min()
    }

    /// For how many plain removals that of this message counts towards [`DUE_MAX`].
    pub(super) fn removal_cost(&self, id: Index) -> usize {
        let rows = self.jobs.topics.masks_near(id) + self.jobs.steps.count_of(id);
        if self.store.rules.weighs_removals { 1 + rows / ROWS_PER_REMOVAL } else { 1 }
    }

    /// Ends the deliveries and the back-offs whose time is over. Returns the number of those deliveries.
    fn end_timeouts(&mut self, now: Instants) -> usize {
        let mut timed_out = 0;
        for _ in 0..self.store.budget().changes_max {
            let first = self.store.timers.timeouts.first();
            let Some((_, id)) = first.filter(|(due_ms, _)| *due_ms <= now.log_ms) else { break };
            let slot = self.store.slot_of(id);
            // Timeouts and back-offs share this timer. A nack or a snooze, which begins a back-off, voids the receipt.
            let is_back_off = self.store.queues[slot].deliveries[id].is_void();
            if is_back_off {
                self.leave_state(slot, id);
                self.requeue_retry(id, now);
            } else if self.store.queues[slot].deliveries[id].marks().is_held_back {
                self.time_out_held_back(slot, id, now);
                timed_out += 1;
            } else {
                self.time_out(slot, id, now);
                timed_out += 1;
            }
        }
        timed_out
    }

    fn end_delays(&mut self, clock: Clock, now: Instants) {
        let now_ms = self.store.time.read(clock, now);
        for _ in 0..DUE_MAX {
            let Some((_, id)) = self.store.timers.scheduled.first_due(clock, now_ms) else { break };
            let slot = self.store.slot_of(id);
            self.leave_delayed(slot, id);
            self.make_ready(slot, id);
        }
    }

    fn end_times_to_live(&mut self, clock: Clock, now: Instants) {
        let now_ms = self.store.time.read(clock, now);
        let mut expired = 0;
        while expired < DUE_MAX {
            let Some((expiry, id)) = self.store.timers.expiries.first_due(clock, now_ms) else { break };
            self.store.timers.expiries.remove(expiry, id);
            // A message in flight only loses its timer, and is checked again when its delivery ends. A restore creates
            // that timer again. If it counted towards the maximum, a restored replica would stop earlier than the others.
            let queue = self.store.queue_of(id);
            let waits = queue.has(MessageState::Ready, id) || queue.has(MessageState::Delayed, id);
            if waits && !bugs::has(Bug::ExpiredDelivered) {
                expired += self.removal_cost(id);
                self.expire_message(id, DeadReason::Expired, now.elapsed_ms);
            }
        }
    }

    fn expire_too_old(&mut self, now: Instants) {
        let mut expired = 0;
        while expired < DUE_MAX {
            let first = self.store.timers.ages.first();
            let Some(&(_, oldest)) = first.filter(|(due_ms, _)| *due_ms <= now.log_ms) else { break };
            expired += self.removal_cost(oldest);
            self.expire_message(oldest, DeadReason::TooOld, now.elapsed_ms);
        }
    }

    fn expire_parts(&mut self, now: Instants) {
        if self.jobs.next_due_ms().is_none_or(|due_ms| due_ms > now.log_ms) {
            return;
        }
        for _ in 0..self.store.capacity.budget.changes_max {
            for index in 0..Jobs::PARTS {
                let effects = self.jobs.parts_mut()[index].expire_next(&self.store);
                self.perform(effects);
            }
        }
        // Each of these may use a whole budget by itself, so an entry does only one.
        self.unpark_due_sender();
        if let Some(task) = self.jobs.tasks.first_due(&self.store) {
            self.run_task(task);
        }
    }

    /// Unblocks keys and tenants that wait (are *parked*) because their sender had no quota for another rate limiter, as
    /// many of one sender as its quota now has room for.
    fn unpark_due_sender(&mut self) {
        let Some((sender, room)) = self.jobs.rate_limiter.sender_to_check(&self.store) else { return };
        let budget = self.store.capacity.budget.changes_max as u64;
        for _ in 0..room.min(budget) {
            let Some(key) = self.jobs.rate_limiter.oldest_parked_of(&sender) else { break };
            let effects = self.jobs.rate_limiter.unpark(key);
            self.perform(effects);
        }
        let has_room_left = room >= budget;
        self.jobs.rate_limiter.finish_check(&self.store, &sender, has_room_left);
    }
}
