//! Background tasks: work on a whole queue that is too long for one entry. Each following entry does a part of it, so
//! no client has to stay for it. This module keeps the tasks and their cursors, and `lifecycle::tasks` does the work.
//!
//! # Invariants
//! - A queue has at most one task of each kind. Starting it again restarts it from the beginning.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::{Error, ErrorCode};

use super::event::{Effects, JobEvent, JobRef, Part};
use super::keys::LimitKey;
use crate::store::Store;
use crate::store::queues::Queue;
use crate::store::side_table::{Records, Row, SideTable};

/// When a client should retry at a queue that is being deleted, or held by a move.
pub(crate) const RETRY_AFTER_MS: u32 = 100;
/// The dead messages of a queue are scanned twenty times within their maximum age, but with a pause between these
/// bounds. Scanning needs no index of them by age.
const DEAD_SCANS_PER_AGE: u64 = 20;
const DEAD_PAUSE_MS_MIN: u64 = 250;
const DEAD_PAUSE_MS_MAX: u64 = 3_600_000;

/// Records store the names of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum TaskKind {
    /// Removes the queue's messages, deduplication ids, rate limiters and held slots.
    Delete,
    /// Shortens the waits of the queue's rate limiters to what a new rate asks for.
    NewRate,
    /// Removes the dead messages that are too old.
    OldDead,
}

/// A queue, and the kind of its task.
pub(crate) type TaskKey = (String, TaskKind);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingWork {
    /// The log time at which it runs next.
    due_ms: u64,
    /// The last message that it has scanned.
    pub(crate) last_message: Index,
    /// The last rate limiter that it has scanned.
    pub(crate) last_limiter: Option<LimitKey>,
}

impl Row for PendingWork {
    const LETTER: u8 = b'c';

    fn due_ms(&self) -> Option<u64> {
        Some(self.due_ms)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BackgroundTasks {
    tasks: SideTable<TaskKey, PendingWork>,
}

impl BackgroundTasks {
    /// Starts a task from its beginning. It is due at once.
    pub(crate) fn start(&mut self, store: &Store, queue: &str, kind: TaskKind) {
        self.resume(store, (queue.to_owned(), kind), PendingWork::default());
    }

    /// Puts an unfinished task back. It is due at once, but behind the others that are due, so long tasks take turns.
    pub(crate) fn resume(&mut self, store: &Store, key: TaskKey, task: PendingWork) {
        self.tasks.insert(key, PendingWork { due_ms: store.time.now.log_ms, ..task });
    }

    /// The task that has been due for the longest time.
    pub(crate) fn first_due(&self, store: &Store) -> Option<TaskKey> {
        self.tasks.first_due(store.time.now.log_ms)
    }

    /// Takes a task out in order to work on it.
    pub(crate) fn take(&mut self, key: &TaskKey) -> PendingWork {
        self.tasks.remove(key).expect("a task that is due exists")
    }

    /// Plans a scan of a queue's dead messages, if it has any and limits their age.
    pub(crate) fn plan_dead_scan(&mut self, store: &Store, queue: &Queue) {
        let dead_ms_max = queue.limits().dead_ms_max;
        if dead_ms_max == 0 || queue.dead.is_empty() || self.has(&queue.name, TaskKind::OldDead) {
            return;
        }
        let pause_ms = (dead_ms_max / DEAD_SCANS_PER_AGE).clamp(DEAD_PAUSE_MS_MIN, DEAD_PAUSE_MS_MAX);
        let task = PendingWork { due_ms: store.time.now.log_ms + pause_ms, ..PendingWork::default() };
        self.tasks.insert((queue.name.to_string(), TaskKind::OldDead), task);
    }

    fn has(&self, queue: &str, kind: TaskKind) -> bool {
        self.tasks.find(|| (queue.to_owned(), kind)).is_some()
    }

    pub(crate) fn is_deleting(&self, queue: &str) -> bool {
        self.has(queue, TaskKind::Delete)
    }

    pub(crate) fn check_not_deleting(&self, queue: &str) -> Result<(), Error> {
        if !self.is_deleting(queue) {
            return Ok(());
        }
        let why = format!("queue '{queue}' is being deleted, and takes messages again when that is done");
        Err(Error::new(ErrorCode::QueueDraining, why).retry_after(RETRY_AFTER_MS))
    }
}

impl Part for BackgroundTasks {
    #[inline(always)]
    fn on_event(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects {
        match event {
            JobEvent::Died { .. } => self.plan_dead_scan(store, &store.queues[job.slot]),
            // A scan that finds no dead message any more simply ends.
            JobEvent::Revived
            | JobEvent::Left { .. }
            | JobEvent::Delivered
            | JobEvent::DeliveryUnused { .. }
            | JobEvent::Requeued
            | JobEvent::RunNow { .. } => {}
        }
        Effects::new()
    }

    fn next_due_ms(&self) -> Option<u64> {
        self.tasks.next_due_ms()
    }

    fn has_rows(&self) -> bool {
        !self.tasks.is_empty()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.tasks]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![&mut self.tasks]
    }

    /// Nothing is derived, and a task may outlive its queue.
    fn check_invariants(&self, _: &Store) {}
}
