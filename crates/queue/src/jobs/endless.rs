//! Jobs that are delayed without an end, because they wait for other jobs: joins, followers, and the job after a
//! cancelled one.
//!
//! No consumer could have taken such a job, so `DropOldest` spares it like a message in flight. A join does not age
//! either, and its time to live has not begun.

use std::collections::BTreeMap;

use trine_base::ids::Index;
use trine_protocol::queue::{Enqueue, MessageState};
use trine_protocol::{Error, ErrorCode};

use super::FOR_MEMBERS_MS;
use crate::commands::enqueue::RETRY_AFTER_MS;
use crate::state::State;
use crate::store::table::Slot;

/// The number and the bytes of these jobs, for each queue that has any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Endless(BTreeMap<Slot, (u64, u64)>);

impl Endless {
    /// Counts a message that is scheduled for this time, if the time never comes.
    pub(crate) fn add(&mut self, slot: Slot, due_ms: u64, bytes: u32) {
        if due_ms == FOR_MEMBERS_MS {
            let sums = self.0.entry(slot).or_default();
            *sums = (sums.0 + 1, sums.1 + u64::from(bytes));
        }
    }

    pub(crate) fn remove(&mut self, slot: Slot, due_ms: u64, bytes: u32) {
        let Some(sums) = self.0.get_mut(&slot).filter(|_| due_ms == FOR_MEMBERS_MS) else { return };
        *sums = (sums.0 - 1, sums.1 - u64::from(bytes));
        if sums.0 == 0 {
            self.0.remove(&slot);
        }
    }
}

impl State {
    /// Whether a message is delayed without an end.
    pub(crate) fn has_no_end(&self, id: Index) -> bool {
        self.attributes.get(&id).is_some_and(|attributes| attributes.due_ms == Some(FOR_MEMBERS_MS))
    }

    /// The number and the bytes of the delayed messages that `DropOldest` spares.
    pub(crate) fn spared(&self, slot: Slot) -> (u64, u64) {
        self.jobs.endless.0.get(&slot).filter(|_| !self.old_rules).copied().unwrap_or_default()
    }

    /// The oldest delayed message that may be dropped. Behind more joins than an entry looks at, it is the newest.
    pub(crate) fn delayed_to_drop(&self, slot: Slot) -> Option<Index> {
        let (delayed, looks_max) = (&self.queues[slot].delayed, self.limits.budget.changes_max);
        match self.spared(slot).0 {
            0 => delayed.first().copied(),
            spared if spared == delayed.len() as u64 => None,
            _ => {
                let ends = delayed.iter().take(looks_max).chain(delayed.iter().rev().take(looks_max));
                ends.copied().find(|id| !self.has_no_end(*id))
            }
        }
    }

    /// Refuses a member that would make room by dropping its own join or another member of it. Its sender tries again
    /// when consumers have made room.
    pub(super) fn check_spares_its_join(&self, enqueue: &Enqueue, join: Index) -> Result<(), Error> {
        let slot = self.queues.find(&enqueue.queue).filter(|_| !self.old_rules);
        if !slot.is_some_and(|slot| self.may_drop_of_join(slot, enqueue.body.len() as u64, join)) {
            return Ok(());
        }
        let why = format!("queue '{}' is full, and a member drops nothing of its own join {join}", enqueue.queue);
        Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS))
    }

    /// Whether the room for one more body costs a part of this join, or more messages than an entry looks at.
    fn may_drop_of_join(&self, slot: Slot, bytes: u64, join: Index) -> bool {
        let (queue, looks_max) = (&self.queues[slot], self.limits.budget.looks_max);
        let (mut messages, mut bytes) = (queue.len() + 1, queue.bytes + bytes);
        if !queue.overflows(messages, bytes) {
            return false;
        }
        let of_state = |state| queue.in_state(state, 0).take(looks_max).filter(|id| !self.has_no_end(*id)).peekable();
        let mut lines = [MessageState::Ready, MessageState::Delayed, MessageState::Dead].map(of_state);
        for _ in 0..looks_max {
            let oldest = lines.iter_mut().filter_map(|line| Some((*line.peek()?, line))).min_by_key(|(id, _)| *id);
            let Some(id) = oldest.and_then(|(_, line)| line.next()) else { break };
            if id == join || self.jobs.jobs.get(&id).and_then(|job| job.member).is_some_and(|(of, _)| of == join) {
                break;
            }
            (messages, bytes) = (messages - 1, bytes - u64::from(self.messages[id].bytes));
            if !queue.overflows(messages, bytes) {
                return false;
            }
        }
        true
    }

    /// Begins the age and the time to live of a join that is about to become ready.
    pub(super) fn start_clocks(&mut self, id: Index, ttl_ms: Option<u64>) {
        if self.old_rules {
            return;
        }
        let now = self.jobs.now;
        self.mark_dirty(id);
        self.messages.restart_age(id, now.log_ms);
        let Some(ttl_ms) = ttl_ms else { return };
        let attributes = self.attributes.get_mut(&id).expect("a join has attributes");
        let expires_ms = ttl_ms.saturating_add(if attributes.by_log { now.log_ms } else { now.elapsed_ms });
        attributes.expires_ms = Some(expires_ms);
        self.timers.expiries(attributes.by_log).insert((expires_ms, id));
    }

    /// See [`State::check_invariants`].
    pub(super) fn check_endless(&self) {
        let mut recount = Endless::default();
        for id in self.attributes.keys().filter(|id| self.has_no_end(**id)) {
            recount.add(self.messages[*id].slot, FOR_MEMBERS_MS, self.messages[*id].bytes);
        }
        assert_eq!(self.jobs.endless, recount, "jobs that wait for others");
    }
}
