//! Unique keys: which job holds each key of a queue, and which job is next.
//!
//! A job holds its key from its send until it is done, dead or gone. `commands::submit` decides what happens to a new
//! job whose key is held.
//!
//! One outcome is a *rerun*: a job that was sent with `again` when the holder had already begun, and so may have read
//! its data. The rerun is stored, but blocked until the holder ends, and then takes the key. Meanwhile senders see it
//! instead of the holder: later jobs are its duplicates, or replace it.
//!
//! # Invariants
//! - A key has at most one rerun, and only while it has a holder.
//! - The rerun has the higher id. So nothing here is stored: of two living jobs with one key, the later is the rerun.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::Index;

use super::event::{Effect, Effects, JobEvent, JobRef, Part};
use crate::store::Store;
use crate::store::side_table::Records;
use crate::store::table::Slot;

/// The dead jobs that one replacement marks as outdated. A debounced key has just one that is not marked yet.
const OUTDATED_MAX: usize = 64;

/// A queue, and one of its unique keys.
type Key = (Slot, String);

#[derive(Clone, Debug, Default)]
pub(crate) struct UniqueKeys {
    holders: BTreeMap<Key, Index>,
    /// The job that takes each key when its holder has ended.
    reruns: BTreeMap<Key, Index>,
    /// The dead jobs that a replacement would mark as outdated.
    dead: BTreeSet<(Key, Index)>,
}

/// The key of a job, if it has one.
fn key_of(store: &Store, id: Index) -> Option<Key> {
    let key = store.unique_key_of(id)?;
    Some((store.slot_of(id), key.to_owned()))
}

/// The entry that a job has in [`UniqueKeys::dead`] while it is dead, if it has one.
fn dead_entry(store: &Store, id: Index) -> Option<(Key, Index)> {
    let options = store.job_options.get(&id)?;
    // A member is never outdated, because its join needs it.
    if options.flags.outdated || options.member.is_some() {
        return None;
    }
    Some((key_of(store, id)?, id))
}

impl UniqueKeys {
    /// The number of keys that are held.
    pub(crate) fn len(&self) -> usize {
        self.holders.len()
    }

    /// The job that holds a key of a queue.
    pub(crate) fn holder(&self, store: &Store, queue: &str, key: &str) -> Option<Index> {
        let slot = store.queues.find(queue)?;
        self.holders.get(&(slot, key.to_owned())).copied()
    }

    /// The newest dead job with a key of a queue that is not outdated.
    pub(crate) fn newest_dead(&self, store: &Store, queue: &str, key: &str) -> Option<Index> {
        let slot = store.queues.find(queue)?;
        let entry = |id| ((slot, key.to_owned()), id);
        self.dead.range(entry(0)..=entry(Index::MAX)).next_back().map(|(_, id)| *id)
    }

    /// The job that holds the key of this one, which may be this job itself.
    pub(crate) fn holder_of_same_key(&self, store: &Store, id: Index) -> Option<Index> {
        self.holders.get(&key_of(store, id)?).copied()
    }

    pub(crate) fn has_reruns(&self) -> bool {
        !self.reruns.is_empty()
    }

    /// The rerun that has the key of this job, which may be this job itself.
    pub(crate) fn rerun_of_same_key(&self, store: &Store, id: Index) -> Option<Index> {
        if !self.has_reruns() {
            return None;
        }
        self.reruns.get(&key_of(store, id)?).copied()
    }

    /// The holder that a job waits for, if the job is a rerun.
    pub(crate) fn runs_after(&self, store: &Store, id: Index) -> Option<Index> {
        if self.rerun_of_same_key(store, id) != Some(id) {
            return None;
        }
        self.holder_of_same_key(store, id)
    }

    pub(crate) fn add_holder(&mut self, job: JobRef, key: &str) {
        self.holders.insert((job.slot, key.to_owned()), job.id);
    }

    pub(crate) fn add_rerun(&mut self, job: JobRef, key: &str) {
        self.reruns.insert((job.slot, key.to_owned()), job.id);
    }

    /// Notes that a job is dead.
    pub(crate) fn add_dead(&mut self, store: &Store, id: Index) {
        if let Some(entry) = dead_entry(store, id) {
            self.dead.insert(entry);
        }
    }

    fn remove_dead(&mut self, store: &Store, id: Index) {
        if let Some(entry) = dead_entry(store, id) {
            self.dead.remove(&entry);
        }
    }

    /// The newest dead jobs with a key that are not outdated yet. The caller must mark them as outdated.
    pub(crate) fn take_dead(&mut self, slot: Slot, key: &str) -> Vec<Index> {
        let entry = |id| ((slot, key.to_owned()), id);
        let newest_first = self.dead.range(entry(0)..=entry(Index::MAX)).rev();
        let ids: Vec<Index> = newest_first.take(OUTDATED_MAX).map(|(_, id)| *id).collect();
        for id in &ids {
            self.dead.remove(&entry(*id));
        }
        ids
    }

    /// Frees the key of a living job that ends, or passes it on to the rerun.
    fn release(&mut self, store: &Store, id: Index) -> Effects {
        let Some(key) = key_of(store, id) else { return Effects::new() };
        match self.reruns.remove(&key) {
            // The rerun itself ends, and the holder stays.
            Some(rerun) if rerun == id => Effects::new(),
            Some(rerun) => {
                self.holders.insert(key, rerun);
                vec![Effect::StartRerun(rerun)]
            }
            None => {
                self.holders.remove(&key);
                Effects::new()
            }
        }
    }

    /// Adds a restored job. Call this in the order of the ids.
    pub(super) fn index_restored_job(&mut self, store: &Store, job: JobRef, is_dead: bool) {
        let Some(key) = store.unique_key_of(job.id) else { return };
        if is_dead {
            self.add_dead(store, job.id);
        } else if self.holder_of_same_key(store, job.id).is_some() {
            self.add_rerun(job, key);
        } else {
            self.add_holder(job, key);
        }
    }
}

impl Part for UniqueKeys {
    #[inline(always)]
    fn on_event(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects {
        match event {
            JobEvent::Died { .. } => {
                self.add_dead(store, job.id);
                return self.release(store, job.id);
            }
            JobEvent::Left { was_dead: false, .. } => return self.release(store, job.id),
            JobEvent::Left { was_dead: true, .. } => self.remove_dead(store, job.id),
            // The command has checked that no other job holds the key.
            JobEvent::Revived => {
                self.remove_dead(store, job.id);
                if let Some(key) = store.unique_key_of(job.id) {
                    self.add_holder(job, key);
                }
            }
            // A job keeps its key through all its attempts.
            JobEvent::Delivered | JobEvent::DeliveryUnused { .. } | JobEvent::Requeued | JobEvent::RunNow { .. } => {}
        }
        Effects::new()
    }

    fn has_rows(&self) -> bool {
        false
    }

    fn tables(&self) -> Vec<&dyn Records> {
        Vec::new()
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        Vec::new()
    }

    fn check_invariants(&self, store: &Store) {
        let mut holders = 0;
        let mut dead = BTreeSet::new();
        for (id, options) in store.job_options.iter() {
            if store.is_dead_or_left_dead(*id) {
                dead.extend(dead_entry(store, *id));
            } else if options.unique_key().is_some() && self.runs_after(store, *id).is_none() {
                holders += 1;
                assert_eq!(self.holder_of_same_key(store, *id), Some(*id), "holder of '{}'", options.unique);
            }
        }
        assert_eq!(holders, self.holders.len(), "unique keys");
        assert_eq!(self.dead, dead, "dead jobs with unique keys");
        for (key, id) in &self.reruns {
            assert!(self.holders.get(key).is_some_and(|holder| holder < id), "the holder before {id}");
            assert!(store.queues[key.0].delayed.contains(id), "rerun {id} is delayed");
            assert_eq!(key_of(store, *id).as_ref(), Some(key), "the key of rerun {id}");
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::queue::JobState;

    use super::*;
    use crate::store::job_options::JobOptions;
    use crate::store::tests::{QUEUE, SLOT, with_jobs};

    const HOLDER: JobRef = JobRef { id: 1, slot: SLOT };
    const RERUN: JobRef = JobRef { id: 2, slot: SLOT };
    const DONE: JobEvent = JobEvent::Left { end: JobState::Done, was_dead: false };

    fn holder_and_rerun() -> (Store, UniqueKeys) {
        let options = JobOptions { unique: "k".into(), ..JobOptions::default() };
        let store = with_jobs([options.clone(), options]);
        let mut keys = UniqueKeys::default();
        keys.index_restored_job(&store, HOLDER, false);
        keys.index_restored_job(&store, RERUN, false);
        assert_eq!(keys.runs_after(&store, RERUN.id), Some(HOLDER.id));
        (store, keys)
    }

    #[test]
    fn the_rerun_takes_the_key_when_the_holder_is_done_or_dead() {
        for event in [DONE, JobEvent::Died { in_join: false }] {
            let (store, mut keys) = holder_and_rerun();
            assert_eq!(keys.on_event(&store, HOLDER, event), [Effect::StartRerun(RERUN.id)]);
            assert_eq!(keys.holder(&store, QUEUE, "k"), Some(RERUN.id));
            assert_eq!(keys.on_event(&store, RERUN, DONE), []);
            assert_eq!(keys.holder(&store, QUEUE, "k"), None);
        }
    }

    #[test]
    fn the_holder_keeps_the_key_when_the_rerun_leaves() {
        let (store, mut keys) = holder_and_rerun();
        assert_eq!(keys.on_event(&store, RERUN, DONE), []);
        assert_eq!(keys.holder(&store, QUEUE, "k"), Some(HOLDER.id));
        assert!(!keys.has_reruns());
    }

    #[test]
    fn a_dead_job_is_outdated_only_once_and_not_after_its_redrive() {
        let (store, mut keys) = holder_and_rerun();
        keys.on_event(&store, HOLDER, JobEvent::Died { in_join: false });
        keys.on_event(&store, RERUN, JobEvent::Died { in_join: false });
        keys.on_event(&store, RERUN, JobEvent::Revived);
        assert_eq!(keys.holder(&store, QUEUE, "k"), Some(RERUN.id));
        assert_eq!(keys.take_dead(SLOT, "k"), [HOLDER.id]);
        assert!(keys.take_dead(SLOT, "k").is_empty());
    }
}
