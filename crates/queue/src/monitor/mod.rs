//! What a replica remembers for people who watch its queues.
//!
//! | module | remembers |
//! | --- | --- |
//! | `history` | the last jobs, and an hour of traffic |
//! | `tasks` | the figures of each task |
//! | `health` | whether a queue fails |
//! | `changes` | when each message last changed its state, for searches |
//!
//! # Invariants
//! - No record has any of this, and no command's result depends on it.
//! - Each replica derives it from the entries alone, so a new leader has it too.
//!
//! # Caveats
//! - A replica that restarts knows only the entries since its checkpoint. It learns the task of an older message when
//!   it delivers that as the leader.

pub(crate) mod changes;
pub(crate) mod health;
pub(crate) mod history;
mod tasks;

use changes::Changes;
use history::Histories;
use trine_primitives::ids::Index;
use trine_protocol::queue::{FinishedJob, JobState, JobTask, Receipt};

use crate::store::Store;
use crate::store::table::Slot;
use crate::time::Instants;

#[derive(Clone, Debug, Default)]
pub(crate) struct Monitor {
    pub(crate) histories: Histories,
    pub(crate) changes: Changes,
}

impl Monitor {
    /// Notes that a message was stored.
    pub(crate) fn sent(&mut self, store: &mut Store, slot: Slot, id: Index, task: Option<&JobTask>) {
        let now_ms = store.time.now.elapsed_ms;
        let queue = &mut store.queues[slot];
        queue.traffic.sent += 1;
        self.histories.count_sent(&queue.name, now_ms);
        if let Some(task) = task {
            self.histories.learn_task(&queue.name, id, task, now_ms, store.rules.keeps_history);
        }
    }

    /// Learns the task of a message that was sent before this replica's start. `read_task` is called only for such a one.
    pub(crate) fn learn_task(&mut self, store: &Store, id: Index, read_task: impl FnOnce() -> Option<JobTask>) {
        let is_unknown = self.changes.was_restored(id) && self.histories.task(id).is_none() && store.is_live(id);
        if is_unknown && let Some(task) = read_task() {
            let now_ms = store.time.now.elapsed_ms;
            self.histories.learn_task(&store.queue_of(id).name, id, &task, now_ms, store.rules.keeps_history);
        }
    }

    /// Notes the first delivery of a message.
    #[inline]
    pub(crate) fn begun(&mut self, store: &Store, id: Index) {
        if self.histories.task(id).is_some() {
            let Instants { log_ms, elapsed_ms } = store.time.now;
            let waited_ms = log_ms.saturating_sub(store.messages[id].enqueued_ms);
            self.histories.count_wait(&store.queue_of(id).name, id, waited_ms, elapsed_ms);
        }
    }

    /// Notes that the newest delivery of a message has failed. Call this before the message is in its next state.
    pub(crate) fn failed(&mut self, store: &mut Store, slot: Slot, id: Index, reason: &str) {
        let now = store.time.now;
        let queue = &mut store.queues[slot];
        let duration_ms = queue.deliveries.get(id).and_then(|delivery| delivery.age_ms(now.log_ms));
        queue.traffic.failed += 1;
        let token = queue.deliveries.get(id).map_or(0, |delivery| delivery.token);
        self.histories.count_failure(&queue.name, Receipt { id, token }, duration_ms, now.elapsed_ms);
        health::count_failure(store, slot, id, reason);
    }

    /// Notes that a message is about to die or to leave its queue. `by_attempt` says that a delivery has ended it, and
    /// so has a duration.
    pub(crate) fn ended(&mut self, store: &mut Store, slot: Slot, id: Index, outcome: JobState, by_attempt: bool) {
        let Instants { log_ms, elapsed_ms } = store.time.now;
        let age_ms = log_ms.saturating_sub(store.messages[id].enqueued_ms);
        let queue = &mut store.queues[slot];
        if outcome == JobState::Done {
            queue.traffic.acknowledged += 1;
            queue.attempts.succeed(log_ms, !queue.retrying.is_empty());
        } else if outcome != JobState::Dead && queue.dead.contains(&id) {
            // The history has listed it when it died.
            return self.histories.forget_task(id);
        }
        let delivery = queue.deliveries.get(id);
        let attempts = delivery.map_or(0, |delivery| delivery.count);
        let duration_ms = if by_attempt { delivery.and_then(|delivery| delivery.age_ms(log_ms)) } else { None };
        let job = FinishedJob { id, task: String::new(), outcome, attempts, duration_ms, age_ms, ended_ms: elapsed_ms };
        self.histories.add_finished(&queue.name, job);
    }
}
