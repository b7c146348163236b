//! Timed events: visibility timeouts, back-offs, schedules, times to live, age limits, deduplication windows.
//!
//! | due | clock | why that clock |
//! | --- | --- | --- |
//! | a delivery times out, or a back-off expires | log time | it must not come early, whatever a wall clock does |
//! | the oldest ready message exceeds the queue's age limit | log time | a message stores the log time of its enqueue anyway |
//! | a delay, a time to live or a deduplication window expires | elapsed time | time during which the whole cluster is down counts |
//! | the same of a message that came right after every replica was down | log time | the lag of elapsed time is not known yet |
//! | a message that is scheduled for a date becomes ready | the date | it names a point in calendar time, and a change of the clock is intended |
//!
//! The date is elapsed time plus what the leader told the log last ([`State::set_date_ahead`]).
//!
//! Age and time to live of a join begin when its members are done, and a redrive starts the age again. The age limit
//! looks at the ready message with the lowest id, so those behind such a message can expire late, by at most the limit.
//!
//! One entry handles as many timeouts as its budget allows, and at most [`DUE_MAX`] of each other kind; the leader then
//! proposes another entry at once, which continues. A delivery stays in flight until its turn comes.

use std::collections::BTreeSet;

use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_protocol::queue::{Attempt, AttemptEnd, DeadReason, Expired, JobState, MessageState};

use crate::inspect::queries::Instants;
use crate::inspect::search::TIMED_OUT;
use crate::state::{State, Timers};
use crate::store::attributes::Clock;
use crate::store::delivery::BodyKey;

/// How many due things of one kind one entry handles, timeouts excepted.
pub(crate) const DUE_MAX: usize = 10_000;

/// The first entry of a set of timers, if it is due.
fn first_due(timers: &BTreeSet<(u64, Index)>, now_ms: u64) -> Option<(u64, Index)> {
    timers.first().copied().filter(|(due_ms, _)| *due_ms <= now_ms)
}

impl Timers {
    fn next_log_ms(&self) -> Option<u64> {
        if !self.overfull.is_empty() {
            return Some(0);
        }
        let others = next_due_ms([&self.ages, &self.scheduled_by_log, &self.expiries_by_log]);
        self.deadlines.first().map(|(due_ms, _)| due_ms).into_iter().chain(others).min()
    }

    /// When scheduled messages become ready, by this clock.
    pub(crate) fn schedules(&mut self, clock: Clock) -> &mut BTreeSet<(u64, Index)> {
        match clock {
            Clock::Span => &mut self.scheduled,
            Clock::Log => &mut self.scheduled_by_log,
            Clock::Date => &mut self.dated,
        }
    }

    /// When times to live expire, in log time or in elapsed time.
    pub(crate) fn expiries(&mut self, by_log: bool) -> &mut BTreeSet<(u64, Index)> {
        if by_log { &mut self.expiries_by_log } else { &mut self.expiries }
    }
}

fn next_due_ms<const N: usize>(timers: [&BTreeSet<(u64, Index)>; N]) -> Option<u64> {
    timers.into_iter().filter_map(|timers| timers.first()).map(|(due_ms, _)| *due_ms).min()
}

impl State {
    /// Handles what is due at these times, and returns the number of deliveries that timed out. Call it with the stamps
    /// of every entry before the entry is applied.
    pub fn expire(&mut self, log_ms: u64, elapsed_ms: u64) -> usize {
        let now = Instants { log_ms, elapsed_ms };
        self.jobs.begin_entry(now);
        let mut timed_out = 0;
        for _ in 0..self.budget().changes_max {
            let Some((_, id)) = self.timers.deadlines.first().filter(|(due_ms, _)| *due_ms <= log_ms) else { break };
            timed_out += usize::from(self.deadline_reached(id, now));
        }
        self.counts.timed_out += timed_out as u64;
        // A state that was restored from a backup has dated messages before its log knows the date.
        let date_ms = self.date_ms(elapsed_ms).unwrap_or(elapsed_ms);
        for (clock, now_ms) in [(Clock::Span, elapsed_ms), (Clock::Log, log_ms), (Clock::Date, date_ms)] {
            for _ in 0..DUE_MAX {
                let Some((_, id)) = first_due(self.timers.schedules(clock), now_ms) else { break };
                let slot = self.messages[id].slot;
                self.leave_delayed(slot, id);
                self.make_ready(slot, id);
            }
        }
        self.expire_messages(false, elapsed_ms, elapsed_ms);
        self.expire_messages(true, log_ms, elapsed_ms);
        for _ in 0..DUE_MAX {
            let Some((_, oldest)) = first_due(&self.timers.ages, log_ms) else { break };
            self.expire_message(oldest, DeadReason::TooOld, elapsed_ms);
        }
        self.dedup.forget(&mut self.ledger, now, DUE_MAX);
        self.drop_overfull();
        self.continue_transitions();
        self.expire_jobs();
        timed_out
    }

    /// The log time at which [`State::expire`] has something to do.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        if !self.transitions.is_empty() {
            return Some(0);
        }
        [self.timers.next_log_ms(), self.dedup.next_due_ms(true), self.jobs.next_deadline_ms()]
            .into_iter()
            .flatten()
            .min()
    }

    /// The elapsed time at which [`State::expire`] has something to do, if no clock is set until then.
    pub fn next_elapsed_ms(&self) -> Option<u64> {
        let back_ms = self.date_ahead_ms.unwrap_or(0).saturating_neg();
        let dated = self.timers.dated.first().map(|(due_ms, _)| due_ms.saturating_add_signed(back_ms));
        let spans = next_due_ms([&self.timers.scheduled, &self.timers.expiries]);
        [spans, self.dedup.next_due_ms(false), dated].into_iter().flatten().min()
    }

    /// The date is ahead of elapsed time by so many milliseconds from now on.
    pub fn set_date_ahead(&mut self, ahead_ms: i64) {
        self.date_ahead_ms = Some(ahead_ms);
    }

    /// Sets whether elapsed time has yet to include an outage of all replicas. If so, the spans of the commands that
    /// follow count in log time.
    pub fn expect_gap(&mut self, before_gap: bool) {
        self.before_gap = before_gap;
    }

    /// The time from which the spans of the current command count.
    pub(crate) fn span_now_ms(&self, at: At) -> u64 {
        if self.before_gap { at.log_ms } else { at.elapsed_ms }
    }

    /// The date at an elapsed time, if the log knows dates.
    pub(crate) fn date_ms(&self, elapsed_ms: u64) -> Option<u64> {
        self.date_ahead_ms.map(|ahead_ms| elapsed_ms.saturating_add_signed(ahead_ms))
    }

    /// The date of an entry. Elapsed time stands in until the log knows dates.
    pub(crate) fn date_now_ms(&self, at: At) -> u64 {
        self.date_ms(at.elapsed_ms).unwrap_or(at.elapsed_ms)
    }

    /// Ends a delivery that timed out, or a back-off. Returns whether it was a timeout.
    pub(crate) fn deadline_reached(&mut self, id: Index, now: Instants) -> bool {
        self.mark_dirty(id);
        let message = self.messages[id];
        let slot = message.slot;
        let delivery = &self.queues[slot].deliveries[id];
        if delivery.is_void() {
            self.leave_state(slot, id);
            self.requeue_tried(id, now);
            return false;
        }
        // As on AWS, a first delivery that runs out of time keeps its place, unlike one that is released.
        let keeps_place = delivery.count == 1 && delivery.deadline_ms.is_some_and(|due_ms| due_ms <= now.log_ms);
        let token = delivery.token;
        let consumer = delivery.consumer().to_owned();
        if let Some(by_body) = &mut self.by_body {
            let in_flight = BodyKey::new(id, &message, delivery);
            by_body.remove(&in_flight);
            by_body.insert(BodyKey { timed_out: true, ..in_flight });
        }
        self.leave_in_flight(slot, id);
        self.note_failure(slot, id, TIMED_OUT);
        self.record_attempt(id, Attempt { token, consumer, end: AttemptEnd::TimedOut, ended_ms: now.elapsed_ms });
        // A late acknowledgement could not follow a message to another queue, so that one dies as late as it can.
        if self.deliveries_exhausted(id) && !self.moves_dead(slot) {
            self.bury(id, DeadReason::MaxDeliveries, String::new(), now.elapsed_ms);
        } else if keeps_place {
            self.requeue(id, now);
        } else {
            self.requeue_tried(id, now);
        }
        true
    }

    /// Makes a message that is in no state ready, or expires it if its time to live is over.
    pub(crate) fn requeue(&mut self, id: Index, now: Instants) {
        self.resume_steps(id);
        self.make_ready(self.messages[id].slot, id);
        if self.is_expired(id, now) {
            self.expire_message(id, DeadReason::Expired, now.elapsed_ms);
        }
    }

    /// Whether the time to live of a message is over.
    pub(crate) fn is_expired(&self, id: Index, now: Instants) -> bool {
        let attributes = self.attributes.get(&id);
        let Some((by_log, expires_ms)) = attributes.and_then(|it| Some((it.by_log, it.expires_ms?))) else {
            return false;
        };
        expires_ms <= if by_log { now.log_ms } else { now.elapsed_ms }
    }

    /// Expires the messages whose time to live is over, by log time or by elapsed time.
    fn expire_messages(&mut self, by_log: bool, now_ms: u64, elapsed_ms: u64) {
        let mut expired = 0;
        while expired < DUE_MAX {
            let Some((expires_ms, id)) = first_due(self.timers.expiries(by_log), now_ms) else { return };
            self.timers.expiries(by_log).remove(&(expires_ms, id));
            // A message in flight is checked again when its delivery ends. It does not count towards the maximum: a
            // restored replica has it in `expiries` once more, and both must expire the same messages at the same
            // entry.
            let queue = &self.queues[self.messages[id].slot];
            let waits = queue.has(MessageState::Ready, id) || queue.has(MessageState::Delayed, id);
            if waits && !bugs::has(Bug::ExpiredDelivered) {
                expired += 1;
                self.expire_message(id, DeadReason::Expired, elapsed_ms);
            }
        }
    }

    /// Drops or buries a waiting message, whichever the queue's policy says.
    fn expire_message(&mut self, id: Index, reason: DeadReason, elapsed_ms: u64) {
        let slot = self.messages[id].slot;
        self.counts.expired += 1;
        match self.queues[slot].policy().expired {
            Expired::Drop => self.remove_message(id, JobState::Removed),
            Expired::Bury => {
                // Needed for a message that backs off: its record holds the end of the back-off.
                self.mark_dirty(id);
                self.leave_state(slot, id);
                self.bury(id, reason, String::new(), elapsed_ms);
            }
        }
    }
}
