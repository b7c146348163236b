//! The features of jobs, from feature level 3. Each is a [`Part`]: a type with private tables, its own invariants and
//! its own tests.
//!
//! | part | what it keeps |
//! | --- | --- |
//! | [`RateLimiter`] | how much of its rate each queue, key or tenant has used, and holds |
//! | [`Steps`] | the steps of a job, its progress, its traceback and its stream of events |
//! | [`Tombstones`] | how jobs have ended |
//! | [`UniqueKeys`] | the job that holds each unique key, and the rerun that is next |
//! | [`Joins`] | jobs that wait for other jobs, and the maps of steps |
//! | [`Endings`] | the ends of jobs that have yet to be published |
//! | [`HeldSlots`] | cancelled jobs that count in the limits until their workers have stopped |
//! | [`BackgroundTasks`] | work on a whole queue that takes several entries |
//! | [`Schedules`] | recurring messages |
//! | [`Streams`] | the batches on their way to other queues, and the last ones that have come |
//! | [`Topics`] | subscriptions, and the messages that each has yet to get |
//! | [`Moves`] | where jobs have moved to, and which moves have work to do |
//!
//! A message that uses none of this takes no more memory, and its commands only find that the tables are empty.
//!
//! # To add a part
//! Implement [`Part`], and add a field to [`Jobs`] and a row to the table above. The compiler then asks for it in
//! [`Jobs::parts`], and from there it gets its events, timers, records and checks. CONTRIBUTING.md has the steps.
//!
//! # Invariants
//! - A part reads the [`Store`], and uses no other part. Questions that need several parts are in `limits`.
//! - An entry handles at most a budget of the due rows of each table. A row stores whether it was handled, so a
//!   restored replica continues like the others.

#![deny(clippy::wildcard_enum_match_arm)]

pub(crate) mod endings;
pub(crate) mod event;
pub(crate) mod held_slots;
pub(crate) mod joins;
pub(crate) mod keys;
mod limits;
pub(crate) mod moves;
pub(crate) mod rate_limiter;
pub(crate) mod schedules;
pub(crate) mod steps;
pub(crate) mod streams;
pub(crate) mod tasks;
pub(crate) mod tombstones;
pub(crate) mod topics;
pub(crate) mod unique_keys;

use endings::Endings;
use event::Part;
use held_slots::HeldSlots;
use joins::Joins;
use moves::Moves;
use rate_limiter::RateLimiter;
use schedules::Schedules;
use steps::Steps;
use streams::Streams;
use tasks::BackgroundTasks;
use tombstones::Tombstones;
use topics::Topics;
use trine_primitives::ids::Index;
use trine_primitives::record::BadRecord;
use unique_keys::UniqueKeys;

use crate::store::Store;
use crate::store::job_options::JobOptions;
use crate::store::side_table::{self, Row};

/// All parts of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Jobs {
    pub(crate) rate_limiter: RateLimiter,
    pub(crate) steps: Steps,
    pub(crate) tombstones: Tombstones,
    pub(crate) unique_keys: UniqueKeys,
    pub(crate) joins: Joins,
    pub(crate) held_slots: HeldSlots,
    pub(crate) tasks: BackgroundTasks,
    pub(crate) schedules: Schedules,
    pub(crate) streams: Streams,
    pub(crate) topics: Topics,
    pub(crate) endings: Endings,
    pub(crate) moves: Moves,
}

/// The rows of a group's parts, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobTotals {
    /// Unique keys that a job holds.
    pub unique_keys: u64,
    /// Jobs whose end is remembered.
    pub tombstones: u64,
    /// Joins, also those that no longer wait.
    pub joins: u64,
    /// Queues, keys and tenants that have used their rate or are on hold.
    pub limiters: u64,
    /// Schedules.
    pub schedules: u64,
}

impl Jobs {
    pub(crate) const PARTS: usize = 12;

    /// The parts, in the order in which they get each event and handle their timers.
    ///
    /// The effects of one part are performed before the next part is asked, so this order decides results, and
    /// replicas must agree on it. `moves` is last because it counts the dead messages, which earlier effects change.
    #[inline(always)]
    pub(crate) fn parts_mut(&mut self) -> [&mut dyn Part; Self::PARTS] {
        let Self {
            rate_limiter,
            steps,
            tombstones,
            unique_keys,
            joins,
            held_slots,
            tasks,
            schedules,
            streams,
            topics,
            endings,
            moves,
        } = self;
        [
            rate_limiter,
            steps,
            tombstones,
            unique_keys,
            joins,
            held_slots,
            tasks,
            schedules,
            streams,
            topics,
            endings,
            moves,
        ]
    }

    /// The same, for reading.
    #[inline(always)]
    pub(crate) fn parts(&self) -> [&dyn Part; Self::PARTS] {
        let Self {
            rate_limiter,
            steps,
            tombstones,
            unique_keys,
            joins,
            held_slots,
            tasks,
            schedules,
            streams,
            topics,
            endings,
            moves,
        } = self;
        [
            rate_limiter,
            steps,
            tombstones,
            unique_keys,
            joins,
            held_slots,
            tasks,
            schedules,
            streams,
            topics,
            endings,
            moves,
        ]
    }

    /// Whether the group has stored anything that needs the feature level of jobs.
    pub(crate) fn are_used(&self, store: &Store) -> bool {
        store.has_side_rows() || self.parts().iter().any(|part| part.has_rows())
    }

    /// The log time at which a part next has something to do.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        let mut next_ms = None;
        for part in self.parts() {
            next_ms = event::earlier(next_ms, part.next_due_ms());
        }
        next_ms
    }

    pub(crate) fn totals(&self) -> JobTotals {
        JobTotals {
            unique_keys: self.unique_keys.len() as u64,
            tombstones: self.tombstones.len() as u64,
            joins: self.joins.len() as u64,
            limiters: self.rate_limiter.len() as u64,
            schedules: self.schedules.len() as u64,
        }
    }

    /// Keeps the result of a job for its caller, even if a worker of a dead-letter queue has done it. False if it has none.
    pub(crate) fn keep_result(&mut self, store: &Store, id: Index, value: &[u8], is_cached: bool) -> bool {
        self.joins.keep_result(store, id, value)
            || self.steps.results.keep(store, id, self.moves.shown_unique_key(store, id), value, is_cached)
    }

    /// Whether a job stays in its queue when it dies, even if the queue has a dead-letter queue.
    pub(crate) fn stays_when_dead(&self, store: &Store, id: Index) -> bool {
        moves::stays_when_dead(store, id, self.joins.keeps_dead(store, id))
    }

    /// Adds a restored job to the indexes that have an entry for each job. Call this in the order of the ids. It is
    /// separate from [`Part::rebuild`] because there can be millions of jobs, so the caller does a few at a time.
    pub(crate) fn index_restored_job(&mut self, store: &Store, id: Index) -> Result<(), BadRecord> {
        let Some(message) = store.messages.get(id) else {
            let key = side_table::record_key(JobOptions::LETTER, &id);
            return Err(BadRecord { key, why: "options of no message".into() });
        };
        let job = event::JobRef { id, slot: message.slot };
        let is_dead = store.queues[job.slot].dead.contains(&id);
        self.unique_keys.index_restored_job(store, job, store.is_dead_or_left_dead(id));
        if is_dead && self.stays_when_dead(store, id) {
            self.moves.index_staying(job);
        }
        Ok(())
    }

    pub(crate) fn check_invariants(&self, store: &Store) {
        for part in self.parts() {
            part.check_invariants(store);
        }
        self.moves.check_staying(store, |id| self.stays_when_dead(store, id));
    }
}
