//! The methods of [`State`] for the [history](crate::history) of jobs.

use trine_primitives::ids::Index;
use trine_protocol::Error;
use trine_protocol::queue::{Retention, TasksShown};

use super::State;
use crate::history::{Batch, Point};
use crate::time::Instants;

impl State {
    /// Records events from the entry after `applied` on, unless it does already. The caller has to take them.
    #[inline]
    pub fn keep_recording(&mut self, applied: Point, is_new_cluster: bool) {
        self.engine.keep_recording(applied, is_new_cluster);
    }

    /// What was recorded since the last call; None if no entry was applied.
    pub fn take_recorded(&mut self, applied: Point) -> Option<Batch> {
        self.engine.take_recorded(applied)
    }

    /// A number that grows with each erasure, and is at least the index of its entry. 0 before the first.
    pub fn last_erasure(&self) -> Index {
        self.engine.store.last_erasure()
    }

    /// Whether the next entries have erased events to remove.
    pub fn has_erased_events(&self) -> bool {
        self.engine.jobs.steps.has_erased_events()
    }

    /// What the history keeps of a queue's jobs. The caller fills in the index.
    pub fn retention(&self, queue: &str, is_new_cluster: bool) -> Retention {
        self.engine.store.retentions(is_new_cluster).of(queue)
    }

    /// The last hour of each task of a queue, in elapsed times.
    pub fn tasks(&self, now: Instants, queue: &str) -> Result<TasksShown, Error> {
        self.engine.store.find_unpartitioned(queue)?;
        Ok(self.engine.monitor.histories.show_tasks(now.elapsed_ms, queue))
    }
}
