//! Rewrites a store that is mostly dead, because neither sled's file nor the memory that sled keeps for it shrinks by
//! itself.
//!
//! ```text
//!   <state>/sled-1, in use ──▶ <state>/sled-2: everything copied, synced ──▶ sled-2/whole ──▶ sled-2 in use, sled-1 removed
//! ```
//! The new database has the same contents as the one before, because nothing is written to that one while it is copied.
//!
//! The size of the file alone does not show that it is mostly dead. sled writes a whole index page whenever a leaf of
//! 16 keys splits, so even a new copy of small records takes five times their bytes. So each rewrite but the first
//! after a start also waits until much more has died than it would copy, which keeps its cost per change constant.
//!
//! A rewrite can wait, so it never costs a node its life: if the disk lacks the free space, the old database stays in
//! use.

use std::io;

use sled::Batch;

use crate::StorageError;
use crate::log::{Folder, Medium as _};

use super::database::{Database, remove};
use super::{BATCH_BYTES_MAX, BATCH_CHANGES_MAX, SLED_SEGMENT_BYTES, SledStore, sled_failed};

/// Files up to this size are never rewritten: two of sled's segments.
const FILE_BYTES_MIN: u64 = 2 * SLED_SEGMENT_BYTES as u64;
/// How many times the size of the live data the file may take, beyond [`FILE_BYTES_MIN`].
const FILE_SHARE_MAX: u64 = 4;
/// How many times the weight of the live data must have died since the last rewrite.
const DEAD_SHARE_MIN: u64 = 3;
/// The store is not rewritten if its live data weighs more than this. Copying this much delays checkpoints by a second
/// or two.
const LIVE_WEIGHT_MAX: u64 = 128 * 1024 * 1024;

impl SledStore {
    /// Rewrites the database if its file is mostly dead. Everything must be durable.
    pub(super) fn rewrite_if_mostly_dead(&mut self) -> Result<(), StorageError> {
        let needed = FILE_SHARE_MAX * self.contents.bytes + FILE_BYTES_MIN;
        let live = self.contents.weight;
        let is_worth_it = live <= LIVE_WEIGHT_MAX && self.dead_weight.is_none_or(|dead| dead >= DEAD_SHARE_MIN * live);
        if !is_worth_it || self.database.bytes() <= needed.max(self.rewrite_above) {
            return Ok(());
        }
        let number = self.database.number + 1;
        let free = Folder::at(&self.path).free_bytes();
        let rewritten = if free.is_some_and(|free| free < needed) {
            Err(StorageError::NoSpace { what: format!("{}: {needed} bytes are needed", self.path.display()) })
        } else {
            self.copy_live(number)
        };
        let next = match rewritten {
            Err(error) if error.is_full() => {
                self.rewrite_above = self.database.bytes() + SLED_SEGMENT_BYTES as u64;
                return remove(&self.path, number);
            }
            rewritten => rewritten?,
        };
        self.shared.replace(&next.tree);
        let old = std::mem::replace(&mut self.database, next).number;
        self.dead_weight = Some(0);
        // This thread may now be idle for long, and the allocator would keep the old database's cache meanwhile.
        trine_platform::release_free_memory();
        match remove(&self.path, old) {
            // On NFS, a file that is still open elsewhere in this process keeps a name until it is closed. The next
            // start removes the rest.
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            removed => removed,
        }
    }

    /// Copies everything to a new database, durably.
    fn copy_live(&self, number: u64) -> Result<Database, StorageError> {
        let next = Database::open(&self.path, number, self.cache_bytes)?;
        let mut batch = Batch::default();
        let mut count = 0;
        let mut bytes = 0;
        for pair in self.scan(..) {
            let (key, value) = pair?;
            bytes += key.len() + value.len();
            count += 1;
            batch.insert(key, value);
            if count >= BATCH_CHANGES_MAX || bytes >= BATCH_BYTES_MAX {
                next.tree.apply_batch(std::mem::take(&mut batch)).map_err(sled_failed("write", &next.path))?;
                count = 0;
                bytes = 0;
            }
        }
        next.tree.apply_batch(batch).map_err(sled_failed("write", &next.path))?;
        next.sync()?;
        next.mark_whole(&self.path)?;
        Ok(next)
    }
}
