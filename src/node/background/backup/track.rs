//! Tracks which records change while a group is backed up. The writer thread does the tracking.
//!
//! The records of a checkpoint are marked as changed before they are written, so a reader that meets a half-written one
//! finds it marked. Starting to track, or taking the changed records to read them again, waits until the current
//! checkpoint is written; otherwise its marks would be lost. A *whole* checkpoint (after which the state store has all
//! of the state) may finish a backup: the last changed records are then read on the same thread before anything else is
//! written. So the backup is consistent as of that instant.
//!
//! # Invariants
//! - `writing` is held for the whole write of a checkpoint, so only threads that may block take it. `backups` is held
//!   briefly, and is taken after `writing`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use tokio::sync::Notify;
use trine_primitives::ids::GroupId;
use trine_raft::{Snapshot, SnapshotMeta};
use trine_replica::effect::Checkpoint;
use trine_runtime::mutex::Mutex;
use trine_storage::{StateDisk, StateStore, StorageError};

/// Changed records of one backup. A group that changes faster is not backed up.
const CHANGED_MAX: usize = 1_000_000;
/// Bytes of their keys.
const CHANGED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Records that are read at once to finish a backup, besides those of the last checkpoint: a few milliseconds of the
/// writer thread.
pub(super) const FINAL_RECORDS_MAX: usize = 16_384;
/// Bytes of those records.
const FINAL_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A record's key and value; None if the record is deleted.
pub(super) type Record = (Vec<u8>, Option<Bytes>);

/// The result of an attempt to finish a backup.
#[derive(Debug)]
pub(super) enum FinalRead {
    /// The last changed records, and the instant that the backup is of.
    Records(SnapshotMeta, Vec<Record>),
    /// Too many records have changed; another round is needed.
    TooManyChanges,
}

#[derive(Debug)]
struct TrackedBackup {
    group: GroupId,
    changed: BTreeSet<Vec<u8>>,
    changed_bytes: usize,
    /// Whether the next whole checkpoint finishes the backup.
    ends_next: bool,
    final_read: Option<FinalRead>,
    wake: Arc<Notify>,
    failure: Option<&'static str>,
}

/// The backups that are being made on this node.
#[derive(Debug, Default)]
pub(in crate::node) struct ChangeTracker {
    writing: Mutex<()>,
    backups: Mutex<BTreeMap<u64, TrackedBackup>>,
}

impl ChangeTracker {
    /// Waits until no checkpoint is being written; none begins as long as the guard is held.
    fn between_writes(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }

    /// Begins to track the changes of a group. Waits for a checkpoint that is being written.
    pub(super) fn begin(&self, backup: u64, group: GroupId) {
        let _between = self.between_writes();
        self.backups.lock().insert(backup, TrackedBackup::new(group));
    }

    /// Stops tracking for a backup.
    pub(super) fn end(&self, backup: u64) {
        self.backups.lock().remove(&backup);
    }

    /// Whether the record has changed.
    pub(super) fn has_changed(&self, backup: u64, key: &[u8]) -> bool {
        self.backups.lock().get(&backup).is_some_and(|tracked| tracked.changed.contains(key))
    }

    /// The number of changed records.
    ///
    /// # Errors
    /// The reason why the backup has failed.
    pub(super) fn changed(&self, backup: u64) -> Result<usize, &'static str> {
        let backups = self.backups.lock();
        let tracked = backups.get(&backup).ok_or("it has ended")?;
        tracked.failure.map_or(Ok(tracked.changed.len()), Err)
    }

    /// Takes the changed records to read them again; later changes are tracked as new ones. Waits like
    /// [`ChangeTracker::begin`].
    pub(super) fn take_changed(&self, backup: u64) -> VecDeque<Vec<u8>> {
        let _between = self.between_writes();
        let mut backups = self.backups.lock();
        let Some(tracked) = backups.get_mut(&backup) else { return VecDeque::new() };
        tracked.changed_bytes = 0;
        std::mem::take(&mut tracked.changed).into_iter().collect()
    }

    /// Finishes the backup with the next whole checkpoint, and returns the `Notify` that signals it.
    pub(super) fn end_at_next_checkpoint(&self, backup: u64) -> Arc<Notify> {
        let mut backups = self.backups.lock();
        let Some(tracked) = backups.get_mut(&backup) else { return Arc::default() };
        tracked.ends_next = true;
        tracked.final_read = None;
        Arc::clone(&tracked.wake)
    }

    /// Takes the result, once there is one.
    pub(super) fn take_final_read(&self, backup: u64) -> Option<FinalRead> {
        self.backups.lock().get_mut(&backup)?.final_read.take()
    }
}

impl TrackedBackup {
    fn new(group: GroupId) -> Self {
        Self {
            group,
            changed: BTreeSet::new(),
            changed_bytes: 0,
            ends_next: false,
            final_read: None,
            wake: Arc::default(),
            failure: None,
        }
    }

    fn note(&mut self, checkpoint: &Checkpoint) {
        for change in &checkpoint.changes {
            if self.failure.is_none() && self.changed.insert(change.key.clone()) {
                self.changed_bytes += change.key.len();
            }
        }
        if self.changed.len() > CHANGED_MAX || self.changed_bytes > CHANGED_BYTES_MAX {
            self.fail("the group changes faster than the backup is read");
        }
    }

    fn fail(&mut self, why: &'static str) {
        self.failure = Some(why);
        self.changed.clear();
        self.changed_bytes = 0;
        self.wake.notify_one();
    }

    /// Takes the changed records if they are few enough to be read at once.
    fn take_if_few(&mut self, count_max: usize) -> Option<BTreeSet<Vec<u8>>> {
        self.ends_next = false;
        if self.changed.len() > count_max {
            self.report(FinalRead::TooManyChanges);
            return None;
        }
        self.changed_bytes = 0;
        Some(std::mem::take(&mut self.changed))
    }

    fn report(&mut self, final_read: FinalRead) {
        self.final_read = Some(final_read);
        self.wake.notify_one();
    }
}

/// Reads these records, unless they are too large in all or one is damaged. Damage must fail the backup in its
/// next round, and not the checkpoint.
fn read_all(store: &StateDisk, group: GroupId, keys: &BTreeSet<Vec<u8>>) -> Result<Option<Vec<Record>>, StorageError> {
    let mut records = Vec::with_capacity(keys.len());
    let mut bytes = 0;
    for key in keys {
        let value = match store.read(group, key) {
            Err(StorageError::DamagedBody { .. }) => return Ok(None),
            read => read?,
        };
        bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        if bytes > FINAL_BYTES_MAX {
            return Ok(None);
        }
        records.push((key.clone(), value));
    }
    Ok(Some(records))
}

impl ChangeTracker {
    /// Marks the records of a checkpoint as changed, and writes it to the store.
    pub(in crate::node) fn checkpoint(
        &self,
        store: &mut StateDisk,
        checkpoint: &Checkpoint,
    ) -> Result<(), StorageError> {
        let _writing = self.between_writes();
        for tracked in self.backups.lock().values_mut().filter(|tracked| tracked.group == checkpoint.group) {
            tracked.note(checkpoint);
        }
        store.checkpoint(checkpoint)?;
        if checkpoint.whole { self.end_backups(store, checkpoint) } else { Ok(()) }
    }

    /// Fails the backups of a group, and installs a snapshot in the store.
    pub(in crate::node) fn install(
        &self,
        store: &mut StateDisk,
        group: GroupId,
        snapshot: &Snapshot,
    ) -> Result<(), StorageError> {
        let _writing = self.between_writes();
        for tracked in self.backups.lock().values_mut().filter(|tracked| tracked.group == group) {
            tracked.fail("the node received a new snapshot of the group from its leader");
        }
        store.install(group, snapshot)
    }

    /// Finishes the backups that wait for this checkpoint.
    fn end_backups(&self, store: &StateDisk, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        let group = checkpoint.group;
        let count_max = FINAL_RECORDS_MAX + checkpoint.changes.len();
        let mut finishing = Vec::new();
        for (backup, tracked) in self.backups.lock().iter_mut() {
            if tracked.group == group && tracked.ends_next && tracked.failure.is_none() {
                finishing.extend(tracked.take_if_few(count_max).map(|keys| (*backup, keys)));
            }
        }
        for (backup, keys) in finishing {
            let records = read_all(store, group, &keys)?;
            let mut backups = self.backups.lock();
            let Some(tracked) = backups.get_mut(&backup) else { continue };
            match records {
                Some(records) => tracked.report(FinalRead::Records(checkpoint.meta.clone(), records)),
                None => {
                    tracked.changed_bytes += keys.iter().map(Vec::len).sum::<usize>();
                    tracked.changed.extend(keys);
                    tracked.report(FinalRead::TooManyChanges);
                }
            }
        }
        Ok(())
    }
}
