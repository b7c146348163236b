//! Work on a whole queue that the entries do by themselves, a part each: no client has to stay for it.

use std::ops::Bound;

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_protocol::queue::{DeleteQueue, JobState, LimitBy, MessageState, QueueDeleted};
use trine_protocol::{Error, ErrorCode};

use super::gates::{Gate, GateKey, lead_us, spacing_us};
use crate::state::State;
use crate::store::table::Slot;
use crate::store::timed::Row;
use crate::{Handle, Progress};

/// Bounds of the time between two looks at the dead messages of a queue. A look needs no index of them by age.
const DEAD_PAUSE_MS: (u64, u64) = (250, 3_600_000);
/// When a client should retry at a queue that is being deleted, or held by a move.
pub(super) const RETRY_AFTER_MS: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ChoreKind {
    /// Removes messages, deduplication ids, gates and places.
    Delete,
    /// Lets no gate wait for longer than the new rate asks.
    NewRate,
    /// Removes the dead messages that are too old.
    OldDead,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chore {
    /// Log time. An unfinished chore gets the current time, so that long chores take turns.
    due_ms: u64,
    /// The last message and the last gate that it has looked at.
    message: Index,
    gate: Option<GateKey>,
}

impl Row for Chore {
    fn due_ms(&self) -> Option<u64> {
        Some(self.due_ms)
    }
}

impl Handle<DeleteQueue> for State {
    fn handle(&mut self, _: At, delete: &DeleteQueue, _: Progress) -> Result<QueueDeleted, Error> {
        delete.check()?;
        self.check_queue_is(&delete.queue, delete.if_queue)?;
        let slot = self.find_unpartitioned(&delete.queue)?;
        let messages = slot.map_or(0, |slot| self.queues[slot].len());
        let existed = self.declarations.contains_key(delete.queue.as_str()) || messages > 0;
        if !delete.keeps_declaration {
            self.remove_declaration(&delete.queue);
        }
        self.begin_chore(&delete.queue, ChoreKind::Delete);
        self.do_chore(&(delete.queue.clone(), ChoreKind::Delete));
        Ok(QueueDeleted { existed, messages })
    }
}

impl State {
    pub(crate) fn begin_chore(&mut self, queue: &str, kind: ChoreKind) {
        self.jobs.chores.insert((queue.to_owned(), kind), Chore { due_ms: self.jobs.now.log_ms, ..Chore::default() });
    }

    /// Plans a look at the dead messages of a queue that limits their age.
    pub(super) fn plan_dead_chore(&mut self, slot: Slot) {
        let queue = &self.queues[slot];
        let dead_ms_max = queue.limits().dead_ms_max;
        let key = || (queue.name.to_string(), ChoreKind::OldDead);
        if dead_ms_max > 0 && !queue.dead.is_empty() && self.jobs.chores.find(key).is_none() {
            let due_ms = self.jobs.now.log_ms + (dead_ms_max / 20).clamp(DEAD_PAUSE_MS.0, DEAD_PAUSE_MS.1);
            self.jobs.chores.insert(key(), Chore { due_ms, ..Chore::default() });
        }
    }

    pub(crate) fn is_deleting(&self, queue: &str) -> bool {
        self.jobs.chores.find(|| (queue.to_owned(), ChoreKind::Delete)).is_some()
    }

    pub(crate) fn check_not_deleting(&self, queue: &str) -> Result<(), Error> {
        if !self.is_deleting(queue) {
            return Ok(());
        }
        let why = format!("queue '{queue}' is being deleted, and takes messages again when that is done");
        Err(Error::new(ErrorCode::QueueDraining, why).retry_after(RETRY_AFTER_MS))
    }

    /// Does one entry's part of a chore.
    pub(super) fn do_chore(&mut self, key: &(String, ChoreKind)) {
        let mut chore = self.jobs.chores.remove(key).expect("a chore that is due exists");
        let (queue, kind) = key;
        let goes_on = match kind {
            ChoreKind::Delete => self.delete_part(queue),
            ChoreKind::NewRate => self.unpark_unlimited(queue) | self.follow_rate(queue, &mut chore.gate),
            ChoreKind::OldDead => self.remove_old_dead(queue, &mut chore.message),
        };
        if goes_on {
            self.jobs.chores.insert(key.clone(), Chore { due_ms: self.jobs.now.log_ms, ..chore });
        } else if let Some(slot) = self.queues.find(queue) {
            self.plan_dead_chore(slot);
        }
    }

    /// A budget of the gates of a queue that follow this one.
    fn next_gates(&self, queue: &str, after: Option<GateKey>) -> Vec<(GateKey, Gate)> {
        let first = || Bound::Included((queue.to_owned(), LimitBy::Queue, String::new()));
        let gates = self.jobs.gates.range((after.map_or_else(first, Bound::Excluded), Bound::Unbounded));
        let of_queue = gates.take_while(|((name, ..), _)| name == queue).take(self.limits.budget.changes_max);
        of_queue.map(|(key, gate)| (key.clone(), gate.clone())).collect()
    }

    fn delete_part(&mut self, queue: &str) -> bool {
        let changes_max = self.limits.budget.changes_max;
        let oldest = |state: &Self| state.queues.find(queue).and_then(|slot| state.queues[slot].oldest());
        for _ in 0..changes_max {
            let Some(id) = oldest(self) else { break };
            self.remove_message(id, JobState::Removed);
            self.counts.purged += 1;
        }
        self.queues.resting.take(queue);
        self.histories.forget(queue);
        let ids_are_left =
            !bugs::has(Bug::DedupOutlivesDeletion) && self.dedup.forget_queue(&mut self.ledger, queue, changes_max);
        let gates = self.next_gates(queue, None);
        let gates_are_left = gates.len() == changes_max;
        gates.into_iter().for_each(|(key, gate)| self.set_gate(key, Gate { closed: gate.closed, ..Gate::default() }));
        let places = self.jobs.places.range((queue.to_owned(), 0)..=(queue.to_owned(), Index::MAX));
        let places: Vec<_> = places.map(|(key, _)| key.clone()).take(changes_max).collect();
        places.iter().for_each(|key| self.free_place(key));
        oldest(self).is_some() || ids_are_left || gates_are_left || places.len() == changes_max
    }

    fn follow_rate(&mut self, queue: &str, after: &mut Option<GateKey>) -> bool {
        let limits = self.jobs.limits_of(queue).unwrap_or_default();
        let gates = self.next_gates(queue, after.take());
        *after = gates.last().filter(|_| gates.len() == self.limits.budget.changes_max).map(|(key, _)| key.clone());
        for (key, gate) in gates {
            let rate = limits.rate.filter(|_| limits.by == key.1);
            let lead_us = rate.map_or(0, |rate| lead_us(rate, limits.burst));
            let latest_us = rate.map_or(0, |rate| self.jobs.now.log_ms * 1_000 + spacing_us(rate).0 + lead_us);
            let used_us = gate.used_us().min(latest_us);
            self.set_gate(key, gate.used_until(used_us, lead_us));
        }
        after.is_some()
    }

    fn remove_old_dead(&mut self, queue: &str, after: &mut Index) -> bool {
        let Some(queue) = self.queues.find(queue).map(|slot| &self.queues[slot]) else { return false };
        let (dead_ms_max, budget) = (queue.limits().dead_ms_max, self.limits.budget);
        let mut dead = queue.in_state(MessageState::Dead, *after).take_while(|_| dead_ms_max > 0);
        let mut old = Vec::new();
        for id in dead.by_ref().take(budget.looks_max) {
            *after = id;
            let since_ms = self.attributes.get(&id).and_then(|it| it.dead.as_ref()).map_or(0, |dead| dead.since_ms);
            old.extend((since_ms.saturating_add(dead_ms_max) <= self.jobs.now.elapsed_ms).then_some(id));
            if old.len() == budget.changes_max {
                break;
            }
        }
        let goes_on = dead.next().is_some();
        drop(dead);
        self.counts.dead_removed += old.len() as u64;
        old.into_iter().for_each(|id| self.remove_message(id, JobState::Removed));
        goes_on
    }
}
