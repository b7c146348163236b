//! Message bodies that the log no longer holds, in files of their own.
//!
//! A body is first stored in the log, in the entry whose index is the message's id. If compaction removes that entry
//! while the message is still in its queue, the body moves here and is written once more, sequentially. It is deleted
//! with its message, and its space is freed with its file. Queues empty roughly in the order in which they fill, so the
//! bodies of a file die together and hardly any need copying.
//!
//! ```text
//!   Checkpoint (records, some of them bodies)
//!       |  bodies                                  |  the other records
//!       v                                          v
//!   [ 17.bodies | 18.bodies | 19.bodies ]     [ record store: sled, or the simulator's model ]
//!       1. appended, fdatasync                     ^  the location of each body
//!       +-------- 2. locations, 64 per record -----+  in the same batch that moves the applied index
//! ```
//!
//! [`Bodies`] is a layer over any store of records. A value under a body's key ([`prefix::BODY`]) goes into the files.
//! The record store holds an *index record* under that prefix for each 64 consecutive log indices, with the locations
//! of the live bodies.
//!
//! From feature level 3 on, the cache's large values and the slabs of its cells are bodies too, with ids from
//! [`record::BLOB_FIRST`] on. Their bytes count for the state store, and not for the queues. From level 7, so are the
//! values of jobs, with ids from [`record::JOB_VALUE_FIRST`] on. Those count for the queues.
//!
//! A *bucket* is the 64 ids of one index record. A *cell* is the cache's state of one key, and a *slab* has the cells
//! that a checkpoint stores together. A snapshot is *staged* while its pieces are collected beside the group's own
//! state. The *reserve* is a file that holds disk space back, so that a checkpoint can be written on a full disk.
//!
//! # Why bodies are not stored elsewhere
//! - **In sled**: 2 GiB of bodies that came and went leave a file of 3.6 GiB and take 2 GB of memory, and each
//!   checkpoint with more than 1 MiB of bodies is written twice. An index record of 600 bytes for 64 bodies has no such
//!   cost.
//! - **In the log's segments**, read where they were first written: startup would read and check the whole backlog,
//!   about one second per GiB, before the node can vote; the fate of compacted entries would complicate every rule of
//!   log recovery; and groups would keep each other's segments. It would save only the second, sequential write of
//!   bodies that wait for long.
//!
//! # Invariants
//! - Every location in an index record is durable, because bodies are synced before the batch that refers to them is
//!   written.
//! - A file is removed only when no durable index record refers to it.
//! - Files that exist at startup receive no more bodies, so a torn end is never overwritten.
//! - Files take at most twice the size of the live bodies plus [`FILES_SPARE`] files. Beyond that, the live bodies of
//!   the emptiest file are *carried*, which means appended to the current file.
//! - Every read checks the body's checksum, which covers its location and its message's id.
//!
//! # Caveats
//! - A body that waits for longer than a few megabytes of log is written twice, to the log and to a file here.
//! - One message that is never acknowledged keeps its file, up to the limit above or until a wipe.
//! - A removed body keeps its space until the next checkpoint, for up to
//!   [`Timing::checkpoint_bytes`](trine_replica::Timing) of changes.

mod carry;
mod files;
mod index;
mod reader;
mod reserve;
mod staged;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
#[cfg(any(test, feature = "simulation"))]
use trine_primitives::ids::Index;
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record::{self, Change, prefix};
use trine_raft::{Snapshot, SnapshotMeta};
use trine_replica::effect::Checkpoint;

use super::log::{Folder, Medium};
use super::{Part, Records, StateLoad, StateStore, StorageError, corrupt};
use carry::Carrying;
use files::BodyFiles;
pub(super) use index::{BodyLocation, id_of_key, locations};
use index::{Bucket, bucket_key, bucket_of};
pub(super) use reader::BodyReader;
pub(super) use reserve::free_space_to_start;

/// The default size of a body file in bytes. It holds a few seconds of a busy queue, so space is freed soon.
pub const BODY_FILE_BYTES: u64 = 16 * 1024 * 1024;
/// Files that may exist beyond twice the live bytes before bodies are carried.
pub const FILES_SPARE: u64 = 4;
/// Maximum bytes carried at a time, unless a single body is larger.
const CARRY_BYTES: usize = 2 * 1024 * 1024;

/// The disk space of all bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BodyBytes {
    /// Bytes of the files.
    pub disk: u64,
    /// Bytes of the live bodies in them.
    pub live: u64,
}

/// A record store with message bodies in separate files. See the module documentation.
#[derive(Debug)]
pub struct Bodies<S, M: Medium = Folder> {
    records: S,
    files: BodyFiles<M>,
    /// How far the state of each group is applied.
    applied: BTreeMap<GroupId, SnapshotMeta>,
    carrying: Option<Carrying>,
    /// Groups of which a snapshot may be staged. No bodies are carried meanwhile.
    staging: BTreeSet<GroupId>,
    /// Whether a file holds free space; see `reserve`.
    has_reserve: bool,
    failed: bool,
}

impl<S: StateLoad, M: Medium> Bodies<S, M> {
    /// Adds the layer to a record store. Files without live bodies are removed.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if an index record refers to a missing body; otherwise any disk error.
    pub fn open(records: S, medium: M, groups: u32, file_bytes: u64) -> Result<Self, StorageError> {
        let mut bodies = Self::examine(records, medium, groups, file_bytes)?;
        bodies.clean()?;
        Ok(bodies)
    }

    /// The first half of [`Bodies::open`], which changes no file.
    pub(super) fn examine(records: S, medium: M, groups: u32, file_bytes: u64) -> Result<Self, StorageError> {
        let files = BodyFiles::open(medium, file_bytes)?;
        let (applied, staging) = (BTreeMap::new(), BTreeSet::new());
        let mut bodies = Self { records, files, applied, carrying: None, staging, has_reserve: false, failed: false };
        bodies.recount(groups)?;
        Ok(bodies)
    }

    /// Removes the files without live bodies, and holds the reserve. The records must be durable.
    pub(super) fn clean(&mut self) -> Result<(), StorageError> {
        for number in self.files.take_dead() {
            self.files.remove(number)?;
        }
        self.has_reserve = self.files.medium().names()?.iter().any(|name| name == reserve::NAME);
        self.hold_reserve()
    }

    /// Counts the live bodies after a start.
    fn recount(&mut self, groups: u32) -> Result<(), StorageError> {
        for group in (0..groups).map(GroupId) {
            self.applied.insert(group, self.records.applied_meta(group));
            let files = &mut self.files;
            self.records.for_each_body(group, &mut |key, value| {
                locations(group, key, value)?.into_iter().for_each(|(id, location)| files.count_up(id, location));
                Ok(())
            })?;
        }
        self.files.check()
    }

    /// The record store below.
    pub(super) fn records(&self) -> &S {
        &self.records
    }

    /// Exchanges the record store for one with the same contents.
    pub(super) fn map_records(self, map: impl FnOnce(S) -> Result<S, StorageError>) -> Result<Self, StorageError> {
        Ok(Self { records: map(self.records)?, ..self })
    }

    /// The record store, for changes that do not concern bodies.
    pub(super) fn records_mut(&mut self) -> &mut S {
        &mut self.records
    }

    /// The directory of the body files, for a [`BodyReader`].
    pub(super) fn medium(&self) -> Arc<M> {
        Arc::clone(self.files.medium())
    }

    /// The file, the offset and the length of a body's record.
    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn place_of(&self, group: GroupId, id: Index) -> Option<(String, u64, u64)> {
        let BodyLocation { file, offset, bytes } = self.bucket(group, bucket_of(id)).ok()?.get(id)?;
        Some((files::name_of(file), offset, files::HEADER_BYTES as u64 + u64::from(bytes)))
    }

    /// Runs a step unless an earlier one failed, and remembers a failure.
    fn attempt<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T, StorageError>) -> Result<T, StorageError> {
        if self.failed {
            let what = "the body store failed earlier and accepts no more writes".to_owned();
            return Err(StorageError::Corrupt { what });
        }
        let result = step(self);
        self.failed = result
            .as_ref()
            .is_err_and(|error| !error.is_retryable() && !matches!(error, StorageError::DamagedBody { .. }));
        result
    }

    fn bucket(&self, group: GroupId, number: u64) -> Result<Bucket, StorageError> {
        let key = bucket_key(number);
        match self.records.read(group, &key)? {
            Some(value) => Bucket::decode(group, &key, &value),
            None => Ok(Bucket::default()),
        }
    }

    /// Checks that the disk has free space for these changes.
    fn check_space_for_changes(&mut self, changes: &[Change]) -> Result<(), StorageError> {
        self.check_space_for(changes.iter().map(|change| (change.key.as_slice(), change.value.as_ref().map(Vec::len))))
    }

    /// Appends the bodies among these changes to the files, for the group's own state or for the `staged` one. Returns
    /// the changes for the record store, with index records in place of bodies, and the effect on the files' live
    /// bytes.
    fn append_bodies(
        &mut self,
        group: GroupId,
        changes: &[Change],
        staged: bool,
    ) -> Result<(Vec<Change>, index::Turnover), StorageError> {
        let mut bodies = BTreeMap::new();
        for change in changes.iter().filter(|change| is_body(&change.key)) {
            bodies.insert(id_of_key(group, &change.key)?, change.value.as_deref());
        }
        let mut below: Vec<Change> = changes.iter().filter(|change| !is_body(&change.key)).cloned().collect();
        let mut turnover = index::Turnover::default();
        let mut bodies = bodies.into_iter().peekable();
        while let Some((first, _)) = bodies.peek() {
            let number = bucket_of(*first);
            let mut bucket = if staged { self.staged_bucket(group, number)? } else { self.bucket(group, number)? };
            let before = bucket.clone();
            while let Some((id, body)) = bodies.next_if(|(id, _)| bucket_of(*id) == number) {
                let location = body.map(|body| self.files.append(group, id, body)).transpose()?;
                turnover.replaced(id, bucket.set(id, location), location);
            }
            if staged || bucket != before {
                below.push(bucket.change(number));
            }
        }
        Ok((below, turnover))
    }

    fn write_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        let Checkpoint { group, meta, changes, whole } = checkpoint;
        self.check_space_for_changes(changes)?;
        if !changes.iter().any(|change| is_body(&change.key)) {
            self.records.checkpoint(checkpoint)?;
        } else {
            let (changes, turnover) = self.append_bodies(*group, changes, false)?;
            if !turnover.added.is_empty() {
                self.files.sync()?;
            }
            let (group, meta) = (*group, meta.clone());
            let below = Checkpoint { group, meta, changes, whole: *whole };
            self.records.checkpoint(&below)?;
            self.files.turn_over(&turnover);
        }
        self.applied.insert(*group, meta.clone());
        Ok(())
    }

    fn write_snapshot(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        if snapshot.staged {
            return self.install_staged(group, snapshot);
        }
        let unreadable = |bad: record::BadRecord| corrupt(group, &bad.to_string());
        let records = record::decode_records(&snapshot.data).map_err(unreadable)?;
        self.check_space_for(records.iter().map(|(key, value)| (key.as_slice(), Some(value.len()))))?;
        let mut turnover = index::Turnover::default();
        self.records.for_each_body(group, &mut |key, value| turnover.remove_all(group, key, value))?;
        let mut buckets: BTreeMap<u64, Bucket> = BTreeMap::new();
        for (key, body) in records.iter().filter(|(key, _)| is_body(key)) {
            let id = id_of_key(group, key)?;
            let location = self.files.append(group, id, body)?;
            buckets.entry(bucket_of(id)).or_default().set(id, Some(location));
            turnover.replaced(id, None, Some(location));
        }
        self.files.sync()?;
        let mut below: Records = records.into_iter().filter(|(key, _)| !is_body(key)).collect();
        below.extend(buckets.iter().map(|(number, bucket)| (bucket_key(*number), Bytes::from(bucket.encode()))));
        below.sort();
        let data = record::encode_records(below.iter().map(|(key, value)| (key.as_slice(), value.as_ref())));
        self.records.install(group, &Snapshot { meta: snapshot.meta.clone(), data, staged: false })?;
        self.files.turn_over(&turnover);
        self.applied.insert(group, snapshot.meta.clone());
        // The group has probably moved to another node, and then no checkpoint follows that would remove its files.
        self.files.is_shrinking |= buckets.is_empty();
        self.make_durable()
    }

    /// Makes all changes durable, then removes the files that hold no live body according to the durable state.
    fn make_durable(&mut self) -> Result<(), StorageError> {
        let dead = self.files.take_dead();
        self.records.sync()?;
        for number in dead {
            mark(Rare::BodyFileRemoved);
            self.files.remove(number)?;
        }
        Ok(())
    }
}

/// The key of the index record for a body's key.
pub(super) fn index_key(group: GroupId, key: &[u8]) -> Result<Vec<u8>, StorageError> {
    Ok(bucket_key(bucket_of(id_of_key(group, key)?)))
}

/// Whether a key belongs to a body.
pub(super) fn is_body(key: &[u8]) -> bool {
    key.first() == Some(&prefix::BODY)
}

impl<S: StateLoad, M: Medium> StateStore for Bodies<S, M> {
    fn checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        self.attempt(|bodies| bodies.write_checkpoint(checkpoint))
    }

    fn install(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.attempt(|bodies| bodies.write_snapshot(group, snapshot))
    }

    fn part(
        &self,
        group: GroupId,
        part: Part,
        after: Option<&[u8]>,
        bytes_max: usize,
    ) -> Result<Records, StorageError> {
        match part {
            Part { bodies: true, .. } => self.bodies_after(group, part, after, bytes_max),
            _ => self.records.part(group, part, after, bytes_max),
        }
    }

    fn stage(&mut self, group: GroupId, first: bool, changes: &[Change]) -> Result<(), StorageError> {
        self.attempt(|bodies| bodies.write_staged(group, first, changes))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.attempt(Self::make_durable)
    }

    fn read(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if !is_body(key) {
            return self.records.read(group, key);
        }
        let id = id_of_key(group, key)?;
        let location = self.bucket(group, bucket_of(id))?.get(id);
        location.map(|location| self.files.read(group, id, location)).transpose()
    }

    /// Carries bodies if too much space is dead; otherwise lets the record store free space. Both wait while the disk
    /// is full: they need free space before they free some.
    fn reclaim(&mut self) -> Result<bool, StorageError> {
        let reclaimed = self.attempt(|bodies| {
            bodies.hold_reserve()?;
            Ok(bodies.staging.is_empty() && bodies.carry()? || bodies.records.reclaim()?)
        });
        match reclaimed {
            Err(error) if error.is_retryable() => Ok(false),
            done => done,
        }
    }

    fn begin_wipe(&mut self) -> Result<(), StorageError> {
        self.attempt(|bodies| {
            bodies.files.begin_wipe()?;
            bodies.make_durable()?;
            bodies.records.begin_wipe()
        })
    }

    fn is_wiping(&self) -> bool {
        self.files.is_wiping() || self.records.is_wiping()
    }

    fn bytes_on_disk(&self) -> u64 {
        self.records.bytes_on_disk() + self.files.cache_bytes()
    }

    fn body_bytes(&self) -> BodyBytes {
        let (BodyBytes { disk, live }, cache) = (self.files.body_bytes(), self.files.cache_bytes());
        BodyBytes { disk: disk.saturating_sub(cache), live: live - cache }
    }
}
