//! Rewrites a store that is mostly dead, because neither sled's file nor the memory that sled keeps for it shrinks by
//! itself. A wipe rewrites any store.
//!
//! ```text
//!   <state>/sled-1, in use ──▶ <state>/sled-2: everything copied, synced ──▶ sled-2/whole ──▶ sled-2 in use, sled-1 removed
//! ```
//! The copy is made in steps, between which checkpoints go on. Each of their batches is written to both databases, so
//! the two have the same contents in the end.
//!
//! sled writes a whole index page whenever a leaf of 16 keys splits, so even a new copy of small records takes five times
//! their bytes. So the file may take more for each record, and each rewrite but the first after a start also waits until
//! much more has died than it would copy. That keeps its cost per change constant.
//!
//! A rewrite can wait, so it never costs a node its life: if the disk lacks the free space, the old database stays in
//! use.

use std::io;

use sled::Batch;

use crate::StorageError;
use crate::log::{Folder, Medium as _};

use super::database::{Database, remove};
use super::{BATCH_BYTES_MAX, BATCH_CHANGES_MAX, SLED_SEGMENT_BYTES, SledStore};

/// Files up to this size are never rewritten: two of sled's segments.
const FILE_BYTES_MIN: u64 = 2 * SLED_SEGMENT_BYTES as u64;
/// How many times the size of the live data the file may take, beyond its weight and [`FILE_BYTES_MIN`].
const FILE_SHARE_MAX: u64 = 4;
/// How many times the weight of the live data must have died since the last rewrite.
const DEAD_SHARE_MIN: u64 = 3;
/// The batches that one step copies. A full step holds up checkpoints for about half a second. Tests have small stores.
const STEP_BATCHES: usize = if cfg!(test) { 2 } else { 64 };

/// A rewrite that is under way.
#[derive(Debug)]
pub(super) struct Rewrite {
    pub(super) next: Database,
    /// The first key that is not copied yet.
    from: Vec<u8>,
}

impl SledStore {
    /// Does a step of a rewrite, if one is under way or due. Returns whether more remain. Everything must be durable.
    pub(super) fn rewrite_if_mostly_dead(&mut self) -> Result<bool, StorageError> {
        let under_way = self.rewrite.take();
        if under_way.is_none() && !self.is_wiping && !self.is_mostly_dead() {
            return Ok(false);
        }
        let stepped = under_way.map_or_else(|| self.begin_rewrite(), Ok).and_then(|mut rewrite| {
            let is_whole = self.copy_some(&mut rewrite)?;
            Ok((rewrite, is_whole))
        });
        match stepped {
            Ok((rewrite, true)) => self.switch_to(rewrite.next)?,
            Ok((rewrite, false)) => self.rewrite = Some(rewrite),
            Err(error) => self.put_off_if_full(error)?,
        }
        Ok(self.rewrite.is_some())
    }

    /// Writes a batch to the new database too, if a rewrite is under way.
    pub(super) fn write_to_next(&mut self, batch: &Batch) -> Result<(), StorageError> {
        let Some(rewrite) = self.rewrite.take() else { return Ok(()) };
        // The last free space belongs to the database in use.
        match self.check_free_space(FILE_BYTES_MIN).and_then(|()| rewrite.next.apply(batch.clone())) {
            Ok(()) => {
                self.rewrite = Some(rewrite);
                Ok(())
            }
            Err(error) => {
                drop(rewrite);
                self.put_off_if_full(error)
            }
        }
    }

    /// The most that a new copy takes.
    fn needed_bytes(&self) -> u64 {
        FILE_SHARE_MAX * self.contents.bytes + self.contents.weight + FILE_BYTES_MIN
    }

    fn is_mostly_dead(&self) -> bool {
        let live = self.contents.weight;
        let is_worth_it = self.dead_weight.is_none_or(|dead| dead >= DEAD_SHARE_MIN * live);
        is_worth_it && self.database.bytes() > self.needed_bytes().max(self.rewrite_above)
    }

    fn check_free_space(&self, needed: u64) -> Result<(), StorageError> {
        if Folder::at(&self.path).free_bytes().is_some_and(|free| free < needed) {
            return Err(StorageError::NoSpace { what: format!("{}: {needed} bytes are needed", self.path.display()) });
        }
        Ok(())
    }

    fn put_off_if_full(&mut self, error: StorageError) -> Result<(), StorageError> {
        if error.is_full() { self.put_off_rewrite() } else { Err(error) }
    }

    /// Removes the new database, which must be closed, and begins no other until the file has grown.
    pub(super) fn put_off_rewrite(&mut self) -> Result<(), StorageError> {
        self.rewrite_above = self.database.bytes() + SLED_SEGMENT_BYTES as u64;
        remove(&self.path, self.database.number + 1)
    }

    fn begin_rewrite(&self) -> Result<Rewrite, StorageError> {
        self.check_free_space(self.needed_bytes())?;
        let next = Database::open(&self.path, self.database.number + 1, self.cache_bytes)?;
        Ok(Rewrite { next, from: Vec::new() })
    }

    /// Copies the next records. Returns true once the new database has all of them, durably.
    fn copy_some(&self, rewrite: &mut Rewrite) -> Result<bool, StorageError> {
        let mut pairs = self.scan(rewrite.from.clone()..);
        for _ in 0..STEP_BATCHES {
            let mut batch = Batch::default();
            let mut bytes = 0;
            for pair in pairs.by_ref().take(BATCH_CHANGES_MAX) {
                let (key, value) = pair?;
                bytes += key.len() + value.len();
                batch.insert(key, value);
                if bytes >= BATCH_BYTES_MAX {
                    break;
                }
            }
            if bytes == 0 {
                break;
            }
            rewrite.next.apply(batch)?;
        }
        if let Some((key, _)) = pairs.next().transpose()? {
            rewrite.from = key.to_vec();
            return Ok(false);
        }
        rewrite.next.sync()?;
        rewrite.next.mark_whole(&self.path)?;
        Ok(true)
    }

    fn switch_to(&mut self, next: Database) -> Result<(), StorageError> {
        self.shared.replace(&next.tree);
        let old = std::mem::replace(&mut self.database, next).number;
        (self.dead_weight, self.rewrite_above, self.is_wiping) = (Some(0), 0, false);
        // This thread may now be idle for long, and the allocator would keep the old database's cache meanwhile.
        trine_platform::release_free_memory();
        match remove(&self.path, old) {
            // On NFS, a file that is still open elsewhere in this process keeps a name until it is closed. The next
            // start removes the rest.
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            removed => removed,
        }
    }
}
