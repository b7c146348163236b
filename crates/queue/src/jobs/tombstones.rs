//! Tombstones: how jobs have left their queues.
//!
//! A message that has left its queue takes no memory, so the group knows its end only from a tombstone. A job gets one
//! if it has asked for that with `keep_ms`, or if it was cancelled or replaced.
//!
//! # Invariants
//! - A job with a tombstone is in no queue.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Table};
use trine_protocol::limits::ENDING_MS_DEFAULT;
use trine_protocol::phrases;
use trine_protocol::queue::JobState;

use super::event::{Effects, JobEvent, JobRef, Part};
use crate::store::Store;
use crate::store::side_table::{Records, Row, SideTable};

/// Tombstones of one group. One more evicts the one that expires first, of the identity that has the most.
pub const TOMBSTONES_MAX: usize = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Tombstone {
    queue: String,
    state: JobState,
    /// 0 unless it was replaced.
    replaced_by: Index,
    /// The log time at which the tombstone is removed.
    until_ms: u64,
    /// The sender of the job.
    identity: Identity,
}

impl Row for Tombstone {
    const LETTER: u8 = b'e';
    const TABLES: &[Table] = &[Table::Tombstones];
    const IS_BY_IDENTITY: bool = true;

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }
}

/// How a job has left its queue, in words.
#[expect(clippy::wildcard_enum_match_arm, reason = "a job in any other state has not ended in a known way")]
pub(crate) fn describe_end(state: JobState) -> &'static str {
    match state {
        JobState::Done => "it is done",
        JobState::Cancelled => "it was cancelled",
        JobState::Replaced => "another job has replaced it",
        JobState::Removed => "it has expired, or was dropped or purged",
        _ => phrases::UNKNOWN_JOB,
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Tombstones {
    by_job: SideTable<Index, Tombstone>,
}

impl Tombstones {
    pub(crate) fn len(&self) -> usize {
        self.by_job.len()
    }

    /// How a job of this queue has ended, if that is known.
    pub(crate) fn end_of(&self, queue: &str, id: Index) -> Option<JobState> {
        let tombstone = self.by_job.get(&id)?;
        (tombstone.queue == queue).then_some(tombstone.state)
    }

    /// The queue that a job has left, if that is known.
    pub(crate) fn queue_of(&self, id: Index) -> Option<&str> {
        self.by_job.get(&id).map(|tombstone| tombstone.queue.as_str())
    }

    pub(crate) fn was_cancelled(&self, queue: &str, id: Index) -> bool {
        self.end_of(queue, id) == Some(JobState::Cancelled)
    }

    /// The job that has replaced this one; 0 if none is known.
    pub(crate) fn replaced_by(&self, id: Index) -> Index {
        self.by_job.get(&id).map_or(0, |tombstone| tombstone.replaced_by)
    }

    /// Completes the tombstone of a job that has just left because it was replaced.
    pub(crate) fn set_replaced_by(&mut self, id: Index, new: Index) {
        self.by_job.update(&id, |tombstone| tombstone.replaced_by = new);
    }

    fn job_left(&mut self, store: &Store, job: JobRef, state: JobState) {
        let mut keep_ms = store.job_options.get(&job.id).map_or(0, |options| options.keep_ms);
        // The sender or the worker of such a job is likely to ask what became of it.
        if matches!(state, JobState::Cancelled | JobState::Replaced) {
            keep_ms = keep_ms.max(ENDING_MS_DEFAULT);
        }
        if keep_ms == 0 {
            return;
        }
        if self.by_job.len() >= TOMBSTONES_MAX {
            self.by_job.evict(Table::Tombstones);
        }
        let tombstone = Tombstone {
            queue: store.queues[job.slot].name.to_string(),
            state,
            replaced_by: 0,
            until_ms: store.time.now.log_ms.saturating_add(keep_ms),
            identity: store.sender_of(job.id),
        };
        self.by_job.insert(job.id, tombstone);
    }
}

impl Part for Tombstones {
    #[inline(always)]
    fn on_event(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects {
        match event {
            JobEvent::Left { end, .. } => self.job_left(store, job, end),
            // A dead job is still in its queue, and shows its own state.
            JobEvent::Died { .. }
            | JobEvent::Revived
            | JobEvent::Delivered
            | JobEvent::DeliveryUnused { .. }
            | JobEvent::Requeued
            | JobEvent::RunNow { .. } => {}
        }
        Effects::new()
    }

    fn next_due_ms(&self) -> Option<u64> {
        self.by_job.next_due_ms()
    }

    fn expire_next(&mut self, store: &Store) -> Effects {
        if let Some(id) = self.by_job.first_due(store.time.now.log_ms) {
            self.by_job.remove(&id);
        }
        Effects::new()
    }

    fn has_rows(&self) -> bool {
        !self.by_job.is_empty()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.by_job]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![&mut self.by_job]
    }

    fn check_invariants(&self, store: &Store) {
        assert!(self.by_job.iter().all(|(id, _)| !store.is_live(*id)), "a tombstone of a job that is there");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::job_options::JobOptions;
    use crate::store::tests::{QUEUE, SLOT, with_jobs};

    #[test]
    fn a_job_is_remembered_if_it_asks_for_that_or_is_cancelled() {
        let asks = JobOptions { keep_ms: 50, ..JobOptions::default() };
        let mut store = with_jobs([asks, JobOptions::default(), JobOptions::default()]);
        let mut tombstones = Tombstones::default();
        for (id, end) in [(1, JobState::Done), (2, JobState::Done), (3, JobState::Cancelled)] {
            tombstones.on_event(&store, JobRef { id, slot: SLOT }, JobEvent::Left { end, was_dead: false });
        }
        let ends = |tombstones: &Tombstones| [1, 2, 3].map(|id| tombstones.end_of(QUEUE, id));
        assert_eq!(ends(&tombstones), [Some(JobState::Done), None, Some(JobState::Cancelled)]);
        assert_eq!(tombstones.end_of("another", 1), None);

        store.time.now.log_ms = 50;
        tombstones.expire_next(&store);
        assert_eq!(ends(&tombstones), [None, None, Some(JobState::Cancelled)]);
        assert_eq!(tombstones.next_due_ms(), Some(ENDING_MS_DEFAULT));
    }
}
