//! The applied state of a node's groups, in sled.
//!
//! The log replays whatever sled loses in a crash, so sled must keep only three promises. This module enforces each of
//! them:
//! - **A checkpoint is written completely or not at all**, together with the index it brings the state to. Replaying an
//!   entry onto a state that already has part of its effects would do harm: a counter would count twice.
//! - **A checkpoint is on disk after [`StateStore::sync`].** That includes a check that `blobs/` is empty, because sled
//!   never syncs the files in it.
//! - **Synced data is there at the next open, or the open fails.** If sled silently truncates its tail, either the log
//!   replays the missing part, or the applied state ends before the log begins and `assemble` reports the damage. If
//!   sled silently skips a part, the records do not match their checksum (`contents`).
//!
//! sled recovers a prefix of its batches, in the order they were written, and each batch completely. That holds only
//! because [`trine_platform`] makes its syncs real.
//!
//! A *generation* is one numbered set of a group's records. The group's *pointer* is a record that names the generation
//! in use, and the last log entry that it includes. Data is *dead* once it is replaced or removed.
//!
//! # A checkpoint
//! Up to 1,024 changes and 1 MiB are written as one batch, together with the group's pointer. A larger batch would
//! block every read while it is applied. So the changes of a larger checkpoint are first *staged* as bytes in chunks.
//! Then one small batch commits the checkpoint: it moves the pointer to the new index and stores the number of staged
//! chunks. After that the changes are applied in bounded batches, and the number is reset. If an open finds staged
//! chunks in the pointer, it applies them again, which is harmless because they are plain puts and removals. Staged
//! chunks that no pointer mentions belong to a checkpoint that was never committed.
//!
//! # A snapshot
//! A snapshot's records are written as a new generation beside the current one, all at once or in pieces. One batch
//! moves the pointer to it, then everything is synced. A crash at any point leaves one complete generation in use. The
//! others are removed a little at a time, when there is nothing else to do.
//!
//! # Caveats
//! - A large checkpoint is written twice. A snapshot needs space for both generations until it is installed.
//! - sled's file does not shrink, and sled's memory may reach several times its cache. So a store that is mostly dead
//!   is rewritten (`rewrite`).
//! - Opening a damaged sled fails, and changes nothing (`start`). The node then gets the state from a leader.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sled::Batch;

use trine_primitives::ids::GroupId;
use trine_primitives::record::{self, Change};
use trine_raft::{Snapshot, SnapshotMeta};
use trine_replica::effect::Checkpoint;

use super::bodies::BodyReader;
use super::keys::{self, STORED_BYTES_MAX, Stored};
use super::state_reader::{self, SharedTree, StateReader};
use super::{Part, Records, StateLoad, StateStore, StorageError, Visitor};
use contents::Contents;
use database::Database;

/// The size of sled's own segments in bytes, which is fixed when a database is created. With sled's default of 512 KiB,
/// values of 20,000 bytes already end up in files that are never synced.
const SLED_SEGMENT_BYTES: usize = 8 * 1024 * 1024;
/// Maximum changes in a batch. Small batches block reads only briefly.
const BATCH_CHANGES_MAX: usize = 1024;
/// Maximum bytes in a batch, unless a single value is larger.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// A scan accesses a page once for so many bytes. About 8 MiB of pages then wait for their eviction.
const BYTES_PER_ACCESS: usize = 512;

/// Which records of a group are in use, and how far they are applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Pointer {
    /// The generation of records in use, starting at 1.
    pub(super) generation: u32,
    /// The last log entry that the records include.
    pub(super) applied: SnapshotMeta,
    /// The number of staged chunks that belong to `applied` and may not have been applied to the records yet.
    staged: u32,
}

impl Default for Pointer {
    fn default() -> Self {
        Self { generation: 1, applied: SnapshotMeta::default(), staged: 0 }
    }
}

/// The state store on sled. See the module documentation.
#[derive(Debug)]
pub struct SledStore {
    path: PathBuf,
    database: Database,
    /// The current database, shared with concurrent readers.
    shared: SharedTree,
    cache_bytes: u64,
    /// The contents of sled, with the batch that is being put together.
    contents: Contents,
    /// Set as long as `database` is only a copy of the store in `path`.
    examined: Option<start::Examined>,
    /// The database is not rewritten before its file is larger than this: the disk was full at the last attempt.
    rewrite_above: u64,
    /// The weight of the values that were replaced or removed since the last rewrite; None before the first one.
    dead_weight: Option<u64>,
    rewrite: Option<rewrite::Rewrite>,
    /// The database has to be rewritten, however little of it is dead.
    is_wiping: bool,
    pointers: BTreeMap<GroupId, Pointer>,
    /// The generation of each group in which a snapshot is staged.
    staging: BTreeMap<GroupId, u32>,
    /// Generations that nothing refers to any more. They are removed when there is time.
    dead: Vec<(GroupId, u32)>,
    failed: bool,
    /// Simulates a crash by failing after this many batches.
    #[cfg(test)]
    pub(super) batches_left: Option<usize>,
}

impl SledStore {
    /// The file in which sled has the records.
    pub(super) fn file(&self) -> PathBuf {
        self.database.path.join("db")
    }

    fn corrupt(&self, why: &str) -> StorageError {
        StorageError::Corrupt { what: format!("{}: {why}", self.file().display()) }
    }

    /// The keys and values in a range, read so that sled's cache keeps its limit.
    ///
    /// sled evicts only at every 64th access to one of its 256 shards, and a scan accesses each page once. So 16,384
    /// pages would stay beyond the limit, however large. Further accesses in proportion to the bytes prevent that.
    fn scan(
        &self,
        range: impl std::ops::RangeBounds<Vec<u8>>,
    ) -> impl Iterator<Item = Result<(sled::IVec, sled::IVec), StorageError>> {
        let mut bytes = 0;
        self.database.tree.range(range).map(move |pair| {
            let accessed = pair.and_then(|(key, value)| {
                bytes += key.len() + value.len();
                while bytes >= BYTES_PER_ACCESS {
                    bytes -= BYTES_PER_ACCESS;
                    self.database.tree.contains_key(&key)?;
                }
                Ok((key, value))
            });
            accessed.map_err(|error| sled_failed("read", &self.file())(error))
        })
    }

    fn get(&self, key: &[u8]) -> Result<Option<sled::IVec>, StorageError> {
        self.database.tree.get(key).map_err(|error| sled_failed("read", &self.file())(error))
    }

    fn pointer(&self, group: GroupId) -> Pointer {
        self.pointers.get(&group).cloned().unwrap_or_default()
    }

    /// Writes a batch. With a group's pointer comes the checksum of its records.
    fn write(&mut self, mut batch: Batch, pointer: Option<(GroupId, Pointer)>) -> Result<(), StorageError> {
        #[cfg(test)]
        if let Some(left) = &mut self.batches_left {
            *left = left.checked_sub(1).ok_or_else(|| StorageError::Corrupt { what: "crashed".to_owned() })?;
        }
        if let Some((group, pointer)) = &pointer {
            let checksum = self.contents.checksum(*group, pointer.generation);
            self.set(&mut batch, keys::pointer(*group), Some(record::encode(pointer)))?;
            self.set(&mut batch, keys::checksum(*group), Some(checksum.to_vec()))?;
        }
        self.write_to_next(&batch)?;
        self.database.apply(batch)?;
        self.pointers.extend(pointer);
        Ok(())
    }

    /// Makes a batch set or remove a key of sled, which it must not do twice. Returns the value before.
    fn set(
        &mut self,
        batch: &mut Batch,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> Result<Option<sled::IVec>, StorageError> {
        let before = self.get(&key)?;
        if let Some(before) = &before {
            self.count_as_dead(&key, before);
        }
        match value {
            Some(value) => {
                self.contents.add(&key, &value);
                batch.insert(key, value);
            }
            None => batch.remove(key),
        }
        Ok(before)
    }

    fn count_as_dead(&mut self, key: &[u8], value: &[u8]) {
        self.contents.subtract(key, value);
        self.dead_weight = self.dead_weight.map(|dead| dead + contents::weight(key, value));
    }

    /// Adds one change to a batch and returns its size in bytes.
    fn put_change(
        &mut self,
        batch: &mut Batch,
        group: GroupId,
        generation: u32,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<usize, StorageError> {
        let (stored, chunks) = value.map(keys::split).unzip();
        let before = self.set(batch, keys::record(group, generation, key), stored)?;
        let chunks_before = before.as_deref().and_then(Stored::decode).map_or(0, |stored| stored.chunks());
        let mut chunks_now = 0;
        for chunk in chunks.into_iter().flatten() {
            self.set(batch, keys::chunk(group, generation, key, chunks_now), Some(chunk.to_vec()))?;
            chunks_now += 1;
        }
        for number in chunks_now..chunks_before {
            self.set(batch, keys::chunk(group, generation, key, number), None)?;
        }
        Ok(keys::RECORD_KEY_OFFSET + key.len() + value.map_or(0, <[u8]>::len))
    }

    /// Writes changes, one per key, in bounded batches. The last batch includes `pointer`.
    fn write_changes<'a>(
        &mut self,
        group: GroupId,
        generation: u32,
        changes: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
        pointer: Option<Pointer>,
    ) -> Result<(), StorageError> {
        // Records in use never change without their checksum.
        let in_use =
            self.pointers.get(&group).filter(|old| old.generation == generation).map(|old| (group, old.clone()));
        let mut batch = Batch::default();
        let mut count = 0;
        let mut bytes = 0;
        for (key, value) in changes {
            if count >= BATCH_CHANGES_MAX || bytes >= BATCH_BYTES_MAX {
                self.write(std::mem::take(&mut batch), in_use.clone())?;
                count = 0;
                bytes = 0;
            }
            bytes += self.put_change(&mut batch, group, generation, key, value)?;
            count += 1;
        }
        self.write(batch, pointer.map(|pointer| (group, pointer)))
    }

    /// Writes a checkpoint that is too large for one batch; see the module documentation.
    fn stage(&mut self, group: GroupId, meta: &SnapshotMeta, changes: &[Change]) -> Result<(), StorageError> {
        let bytes = keys::encode_changes(changes);
        let mut number = 0;
        for part in bytes.chunks(BATCH_BYTES_MAX) {
            let mut batch = Batch::default();
            for chunk in part.chunks(STORED_BYTES_MAX) {
                self.set(&mut batch, keys::staged(group, number), Some(chunk.to_vec()))?;
                number += 1;
            }
            self.write(batch, None)?;
        }
        let pointer = Pointer { applied: meta.clone(), staged: number, ..self.pointer(group) };
        self.write(Batch::default(), Some((group, pointer.clone())))?;
        self.apply_staged(group, pointer)
    }

    /// Applies the staged changes and removes them.
    fn apply_staged(&mut self, group: GroupId, pointer: Pointer) -> Result<(), StorageError> {
        let mut bytes = Vec::new();
        for number in 0..pointer.staged {
            let chunk = self.get(&keys::staged(group, number))?;
            let chunk = chunk.ok_or_else(|| self.corrupt(&format!("{group}: staged chunk {number} is missing")))?;
            bytes.extend_from_slice(&chunk);
        }
        let changes = keys::decode_changes(&bytes).map_err(|bad| self.corrupt(&format!("{group}: {bad}")))?;
        let generation = pointer.generation;
        let done = Pointer { staged: 0, ..pointer };
        self.write_changes(group, generation, last_of_each(&changes).into_iter(), Some(done))?;
        self.remove(keys::all_staged(group))
    }

    /// Removes all keys in a range, in bounded batches.
    fn remove(&mut self, range: std::ops::Range<Vec<u8>>) -> Result<(), StorageError> {
        while self.remove_some(range.clone())? {}
        Ok(())
    }

    /// Removes some keys in a range. Returns false if there were none.
    fn remove_some(&mut self, range: std::ops::Range<Vec<u8>>) -> Result<bool, StorageError> {
        let mut batch = Batch::default();
        let mut count = 0;
        for pair in self.database.tree.range(range).take(BATCH_CHANGES_MAX) {
            let (key, value) = pair.map_err(sled_failed("read", &self.path))?;
            self.count_as_dead(&key, &value);
            batch.remove(key);
            count += 1;
        }
        if count > 0 {
            self.write(batch, None)?;
        }
        Ok(count > 0)
    }

    /// Decodes what is stored under a record's key and returns the record's value.
    fn value(&self, group: GroupId, generation: u32, key: &[u8], stored: &[u8]) -> Result<Bytes, StorageError> {
        state_reader::decode_value(&self.database.tree, &self.path, group, generation, key, stored)
    }

    /// Returns a reader that another thread can use while this store is written.
    pub(super) fn reader(&self, bodies: BodyReader) -> StateReader {
        StateReader::new(&self.path, &self.shared, bodies)
    }

    /// Runs a step unless an earlier one failed, and remembers a failure.
    fn attempt<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T, StorageError>) -> Result<T, StorageError> {
        if self.failed {
            return Err(self.corrupt("the store failed earlier and accepts no more writes"));
        }
        let result = step(self);
        self.failed = result.is_err();
        result
    }

    fn write_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        let Checkpoint { group, meta, changes, whole: _ } = checkpoint;
        let pointer = self.pointer(*group);
        if meta.index < pointer.applied.index {
            let why = format!("{group}: a checkpoint at {} after one at {}", meta.index, pointer.applied.index);
            return Err(self.corrupt(&why));
        }
        let bytes_of = |change: &Change| change.key.len() + change.value.as_ref().map_or(0, Vec::len);
        let bytes: usize = changes.iter().map(bytes_of).sum();
        if changes.len() > BATCH_CHANGES_MAX || bytes > BATCH_BYTES_MAX {
            return self.stage(*group, meta, changes);
        }
        let mut batch = Batch::default();
        for (key, value) in last_of_each(changes) {
            self.put_change(&mut batch, *group, pointer.generation, key, value)?;
        }
        self.write(batch, Some((*group, Pointer { applied: meta.clone(), ..pointer })))
    }

    fn write_snapshot(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        let old = self.pointer(group);
        if snapshot.meta.index < old.applied.index {
            let index = snapshot.meta.index;
            let applied = old.applied.index;
            return Err(self.corrupt(&format!("{group}: a snapshot at {index} is older than the state at {applied}")));
        }
        let applied = snapshot.meta.clone();
        if snapshot.staged {
            let staged = self.staging.remove(&group);
            let generation = staged.ok_or_else(|| self.corrupt(&format!("{group}: no snapshot is staged")))?;
            self.write(Batch::default(), Some((group, Pointer { generation, applied, staged: 0 })))?;
        } else {
            let records = record::decode_records(&snapshot.data).map_err(|bad| self.corrupt(&bad.to_string()))?;
            let generation = self.next_generation(group);
            let pairs = records.iter().map(|(key, value)| (key.as_slice(), Some(value.as_ref())));
            self.write_changes(group, generation, pairs, Some(Pointer { generation, applied, staged: 0 }))?;
        }
        self.dead.push((group, old.generation));
        self.database.sync()
    }

    /// Reads records of one generation in these ranges that come after a key, until they have `bytes_max` bytes; at least
    /// one.
    fn records_in(
        &self,
        (group, generation): (GroupId, u32),
        ranges: &[std::ops::Range<Vec<u8>>],
        after: Option<&[u8]>,
        bytes_max: usize,
    ) -> Result<Records, StorageError> {
        // A key followed by a zero byte is the smallest key after it.
        let first = after.map_or_else(Vec::new, |key| [keys::record(group, generation, key), vec![0]].concat());
        let mut records = Vec::new();
        let mut bytes = 0;
        for range in ranges {
            let start = range.start.clone().max(first.clone());
            if start >= range.end {
                continue;
            }
            for pair in self.scan(start..range.end.clone()) {
                let (full, stored) = pair?;
                let key = full[keys::RECORD_KEY_OFFSET..].to_vec();
                let value = self.value(group, generation, &key, &stored)?;
                bytes += key.len() + value.len();
                records.push((key, value));
                if bytes >= bytes_max {
                    return Ok(records);
                }
            }
        }
        Ok(records)
    }
}

/// The last change of each key, in key order. [`SledStore::put_change`] compares each change with the tree, so a batch
/// must not change a key twice.
fn last_of_each(changes: &[Change]) -> BTreeMap<&[u8], Option<&[u8]>> {
    changes.iter().map(|change| (change.key.as_slice(), change.value.as_deref())).collect()
}

/// Converts sled's error into a [`StorageError`].
pub(super) fn sled_failed(what: &str, path: &Path) -> impl FnOnce(sled::Error) -> StorageError {
    let what = format!("{what} {}", path.display());
    move |error| match error {
        sled::Error::Io(source) => StorageError::Io { what, source },
        sled::Error::Corruption { .. } => StorageError::Corrupt {
            what: format!("{what}: a checksum does not match in sled's file db, conf or snap.*"),
        },
        other => StorageError::Corrupt { what: format!("{what}: {other}") },
    }
}

impl StateStore for SledStore {
    fn checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        self.attempt(|store| store.write_checkpoint(checkpoint))
    }

    fn install(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.attempt(|store| store.write_snapshot(group, snapshot))
    }

    fn part(
        &self,
        group: GroupId,
        part: Part,
        after: Option<&[u8]>,
        bytes_max: usize,
    ) -> Result<Records, StorageError> {
        let own = self.pointer(group).generation;
        let Some(generation) = (if part.staged { self.staging.get(&group).copied() } else { Some(own) }) else {
            return Ok(Records::new());
        };
        let bodies = keys::bodies(group, generation);
        let ranges = if part.bodies { vec![bodies] } else { keys::but_bodies(group, generation).into() };
        self.records_in((group, generation), &ranges, after, bytes_max)
    }

    fn stage(&mut self, group: GroupId, first: bool, changes: &[Change]) -> Result<(), StorageError> {
        self.attempt(|store| store.write_staged(group, first, changes))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.attempt(|store| store.database.sync())
    }

    fn read(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let generation = self.pointer(group).generation;
        let stored = self.get(&keys::record(group, generation, key))?;
        stored.map(|stored| self.value(group, generation, key, &stored)).transpose()
    }

    /// Removes some records of a dead generation. If there is none, rewrites the store if it is mostly dead.
    fn reclaim(&mut self) -> Result<bool, StorageError> {
        if let Some((group, generation)) = self.dead.last().copied() {
            if !self.attempt(|store| store.remove_some(keys::generation(group, generation)))? {
                self.dead.pop();
            }
            return Ok(true);
        }
        self.attempt(Self::rewrite_if_mostly_dead)
    }

    fn begin_wipe(&mut self) -> Result<(), StorageError> {
        self.is_wiping = true;
        // A copy that is under way has the records that were removed since it began.
        self.put_off_reclaiming()
    }

    fn is_wiping(&self) -> bool {
        self.is_wiping
    }

    fn put_off_reclaiming(&mut self) -> Result<(), StorageError> {
        // The new database is closed before it is removed.
        let was_under_way = self.rewrite.take().is_some();
        if was_under_way { self.attempt(Self::put_off_rewrite) } else { Ok(()) }
    }

    fn bytes_on_disk(&self) -> u64 {
        self.database.bytes() + self.rewrite.as_ref().map_or(0, |rewrite| rewrite.next.bytes())
    }
}

impl StateLoad for SledStore {
    fn applied_meta(&self, group: GroupId) -> SnapshotMeta {
        self.pointer(group).applied
    }

    fn for_each_body(&self, group: GroupId, visit: Visitor<'_>) -> Result<(), StorageError> {
        let generation = self.pointer(group).generation;
        for pair in self.scan(keys::bodies(group, generation)) {
            let (full, stored) = pair?;
            let key = &full[keys::RECORD_KEY_OFFSET..];
            visit(key, &self.value(group, generation, key, &stored)?)?;
        }
        Ok(())
    }
}

mod contents;
mod copy;
mod database;
mod rewrite;
mod staged;
mod start;
#[cfg(test)]
mod tests;
