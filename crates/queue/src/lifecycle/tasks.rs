//! Does one entry's part of a background task. `jobs::tasks` keeps the tasks and their cursors.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::queue::{JobState, LimitBy, MessageState};

use super::Engine;
use crate::jobs::keys::LimitKey;
use crate::jobs::tasks::{TaskKey, TaskKind};
use crate::store::losses::LossKind;

impl Engine {
    /// Begins to remove all that a queue has, except its declaration. The first part is done at once, so a short queue
    /// is gone with this entry.
    pub(crate) fn begin_deletion(&mut self, queue: &str) {
        self.jobs.tasks.start(&self.store, queue, TaskKind::Delete);
        self.run_task((queue.to_owned(), TaskKind::Delete));
    }

    /// Works on a task, and puts it back if it is unfinished.
    pub(crate) fn run_task(&mut self, key: TaskKey) {
        let mut task = self.jobs.tasks.take(&key);
        let (queue, kind) = &key;
        let is_unfinished = match kind {
            TaskKind::Delete => self.delete_part(queue),
            TaskKind::NewRate => {
                let more_parked = self.unpark_unlimited(queue);
                let more_limiters = self.apply_new_rate(queue, &mut task.last_limiter);
                more_parked || more_limiters
            }
            TaskKind::OldDead => self.remove_old_dead(queue, &mut task.last_message),
        };
        if is_unfinished {
            return self.jobs.tasks.resume(&self.store, key, task);
        }
        if *kind == TaskKind::Delete {
            self.erase_deleted(queue);
        }
        if let Some(queue) = self.store.queues.get(queue) {
            self.jobs.tasks.plan_dead_scan(&self.store, queue);
        }
    }

    fn oldest_message(&self, queue: &str) -> Option<Index> {
        self.store.queues.get(queue)?.oldest()
    }

    /// Removes a budget of each thing that a queue has. Returns whether more may be left.
    fn delete_part(&mut self, queue: &str) -> bool {
        let budget = self.store.capacity.budget.changes_max;
        for _ in 0..budget {
            let Some(id) = self.oldest_message(queue) else { break };
            self.remove_message(id, JobState::Removed);
            self.store.counts.purged += 1;
        }
        if let Some(slot) = self.store.queues.find(queue) {
            self.store.purge_in_transit(slot, None);
        }
        self.store.forget_losses(queue);
        self.store.queues.idle.take(queue);
        self.monitor.histories.forget(queue);

        let more_dedup_ids = !bugs::has(Bug::DedupOutlivesDeletion)
            && self.store.dedup.forget_queue(&mut self.store.ledger, queue, budget);

        let limiters = self.jobs.rate_limiter.keys_after(queue, None, budget);
        let more_limiters = limiters.len() == budget;
        for key in limiters {
            let effects = self.jobs.rate_limiter.remove(key);
            self.perform(effects);
        }

        let held_slots = self.jobs.held_slots.of_queue(queue, budget);
        for key in &held_slots {
            self.release_slot(key);
        }
        self.oldest_message(queue).is_some() || more_dedup_ids || more_limiters || held_slots.len() == budget
    }

    /// Unparks a budget of the keys and tenants that have no rate any more. Returns whether more may be left.
    fn unpark_unlimited(&mut self, queue: &str) -> bool {
        let budget = self.store.capacity.budget.changes_max;
        let limits = self.store.limits_of(queue).unwrap_or_default();
        let unlimited =
            [LimitBy::Key, LimitBy::Tenant].into_iter().filter(|by| limits.rate.is_none() || limits.by != *by);
        let parked = unlimited.flat_map(|by| self.jobs.rate_limiter.parked_in(queue, by));
        let keys: Vec<LimitKey> = parked.take(budget).cloned().collect();
        let more = keys.len() == budget;
        for key in keys {
            let effects = self.jobs.rate_limiter.unpark(key);
            self.perform(effects);
        }
        more
    }

    /// Applies the queue's limits to a budget of its limiters after `cursor`. Returns whether more may be left.
    fn apply_new_rate(&mut self, queue: &str, cursor: &mut Option<LimitKey>) -> bool {
        let budget = self.store.capacity.budget.changes_max;
        let limits = self.store.limits_of(queue).unwrap_or_default();
        let keys = self.jobs.rate_limiter.keys_after(queue, cursor.take(), budget);
        if keys.len() == budget {
            *cursor = keys.last().cloned();
        }
        for key in keys {
            let effects = self.jobs.rate_limiter.apply_new_rate(&self.store, key, &limits);
            self.perform(effects);
        }
        cursor.is_some()
    }

    /// Removes those of the dead messages after `cursor` that are too old. Returns whether more are left to scan.
    fn remove_old_dead(&mut self, queue: &str, cursor: &mut Index) -> bool {
        let Some(queue) = self.store.queues.get(queue) else { return false };
        let dead_ms_max = queue.limits().dead_ms_max;
        if dead_ms_max == 0 {
            return false;
        }
        let budget = self.store.capacity.budget;
        let mut too_old = Vec::new();
        for id in queue.in_state(MessageState::Dead, *cursor).take(budget.scans_max) {
            *cursor = id;
            if self.store.dead_letter(id).since_ms.saturating_add(dead_ms_max) <= self.store.time.now.elapsed_ms {
                too_old.push(id);
            }
            if too_old.len() == budget.changes_max {
                break;
            }
        }
        let more = queue.in_state(MessageState::Dead, *cursor).next().is_some();
        let name = queue.name.clone();
        let half_done = too_old.iter().filter(|id| self.jobs.steps.is_half_done(**id)).count() as u64;
        self.store.record_loss(
            &name,
            LossKind::Expired,
            half_done,
            "dead_ms_max has removed a job with half-done steps",
        );
        self.store.counts.dead_removed += too_old.len() as u64;
        for id in too_old {
            self.remove_message(id, JobState::Removed);
        }
        more
    }
}
