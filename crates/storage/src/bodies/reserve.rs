//! Free space on the disk for checkpoints, which free space themselves: acknowledged messages free their space only
//! with the next one.
//!
//! While the disk has enough free space, a file holds some of it. It is removed when a checkpoint, a snapshot or a
//! start would not find enough otherwise, or leave enough for the log, for instance because another program has filled
//! the disk. It is made again later.
//!
//! # Invariants
//! - No step that needs free space is begun without it. A step that is refused has changed nothing, and can be taken
//!   again.
//!
//! # Caveats
//! - Another program can take the free space between the check and the step. sled does not go on after that, and the
//!   node stops.

use std::path::Path;

use super::files::{BodyFiles, HEADER_BYTES};
use super::{Bodies, is_body};
use crate::files::failed;
use crate::log::{Folder, Medium};
use crate::{StateLoad, StorageError};

/// The file that holds free space.
pub(super) const NAME: &str = "reserve";
/// Body files whose space is held: one for bodies, one for two of sled's segments.
const RESERVED_FILES: u64 = 2;
/// Body files that would fit on the disk from which on the reserve is held.
const HOLD_FROM_FILES: u64 = 8;

impl<M: Medium> BodyFiles<M> {
    /// Bytes that bodies of this size take from the disk: whole files, unless the current one has free space for them.
    fn new_file_bytes(&self, bytes: u64) -> u64 {
        if bytes <= self.left_in_active() { 0 } else { bytes.next_multiple_of(self.file_bytes()) }
    }
}

impl<S: StateLoad, M: Medium> Bodies<S, M> {
    /// Checks that the disk has free space for these records: each with its key, and the length of its value; None if
    /// it is removed.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`].
    pub(super) fn check_space_for<'a>(
        &mut self,
        records: impl Iterator<Item = (&'a [u8], Option<usize>)>,
    ) -> Result<(), StorageError> {
        let mut bodies = 0;
        let mut others = 0;
        for (key, bytes) in records {
            // A body that is removed needs no file, only a change of its index record: this is how a drained queue
            // frees space.
            let of_kind = if is_body(key) && bytes.is_some() { &mut bodies } else { &mut others };
            // The key, or the header of a body.
            *of_kind += (HEADER_BYTES.max(key.len()) + bytes.unwrap_or(0)) as u64;
        }
        self.check_space(bodies, others)
    }

    /// Checks that the disk has free space for bodies and other records of these sizes, and gives up the reserve if
    /// that is needed.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`].
    fn check_space(&mut self, bodies: u64, others: u64) -> Result<(), StorageError> {
        let file_bytes = self.files.file_bytes();
        // The records are staged first if there are many, so they are written twice. sled begins new segments for them.
        let needed = self.files.new_file_bytes(bodies) + 2 * others + file_bytes / 2;
        // A segment of the log is as large as a file here. Without free space for the next one, nothing is checkpointed
        // any more.
        let free_if_short = |medium: &M| medium.free_bytes().filter(|free| *free < needed.saturating_add(file_bytes));
        if free_if_short(&self.medium()).is_none() {
            return Ok(());
        }
        self.records.put_off_reclaiming()?;
        let medium = self.medium();
        let Some(free) = free_if_short(&medium) else { return Ok(()) };
        // A reserve that is not enough stays: it would be made again at once, and removed again with the next attempt.
        let is_enough = free.saturating_add(RESERVED_FILES * file_bytes) >= needed;
        if is_enough && std::mem::take(&mut self.has_reserve) {
            match medium.remove(NAME) {
                // Another caller has freed the space.
                Err(StorageError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        if medium.free_bytes().is_none_or(|free| free >= needed) {
            return Ok(());
        }
        let what = format!("{}: {needed} bytes are needed for a checkpoint", medium.path().display());
        Err(StorageError::NoSpace { what })
    }

    /// Holds the reserve again once there is enough.
    pub(super) fn hold_reserve(&mut self) -> Result<(), StorageError> {
        let file_bytes = self.files.file_bytes();
        let medium = self.files.medium();
        let enough = medium.free_bytes().is_some_and(|free| free >= HOLD_FROM_FILES * file_bytes);
        if enough && !self.has_reserve {
            match medium.allocate(NAME, RESERVED_FILES * file_bytes) {
                Err(error) if error.is_full() => {}
                allocated => self.has_reserve = allocated.map(|_| true)?,
            }
        }
        Ok(())
    }
}

/// Gives up the reserve before a start if the disk is otherwise full: opening the stores needs a little free space.
pub(crate) fn free_space_to_start(bodies: &Path, file_bytes: u64) -> Result<(), StorageError> {
    let path = bodies.join(NAME);
    if !path.exists() || Folder::at(bodies).free_bytes().is_none_or(|free| free >= RESERVED_FILES * file_bytes) {
        return Ok(());
    }
    std::fs::remove_file(&path).map_err(failed("remove", &path))
}

#[cfg(test)]
mod tests {
    use trine_primitives::ids::GroupId;
    use trine_replica::body_key;

    use super::*;
    use crate::testing::*;
    use crate::{SledStore, StateStore as _};

    const FILE: u64 = 64 * 1024;

    fn open(path: &Path) -> Bodies<SledStore> {
        let records = SledStore::open(path, false, 1024 * 1024).unwrap();
        Bodies::open(records, Folder::open(&path.join("bodies")).unwrap(), 3, FILE).unwrap()
    }

    #[test]
    fn space_is_held_and_given_up_for_a_step_that_would_not_fit() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = open(folder.path());
        let held = folder.path().join("bodies").join(NAME);
        store.reclaim().unwrap();
        assert_eq!(held.metadata().unwrap().len(), RESERVED_FILES * FILE);
        drop(store);
        let mut store = open(folder.path());
        assert!(store.has_reserve, "a new process finds it");
        store.check_space(FILE, 0).unwrap();
        assert!(held.exists());
        let body = body_key(7);
        let needed = |store: &Bodies<SledStore>, bytes| store.files.new_file_bytes(bytes);
        assert_eq!((needed(&store, 0), needed(&store, 1)), (0, FILE), "there is no current file");
        store.check_space_for(std::iter::once((body.as_slice(), None))).unwrap();
        // No disk is large enough for this, with or without the reserve.
        let refused = store.check_space(0, 1 << 60);
        assert!(matches!(refused, Err(StorageError::NoSpace { .. })), "{refused:?}");
        assert!(held.exists());
        store.checkpoint(&checkpoint(GroupId(0), 5, 1, &[("q", Some("v"))])).expect("a refusal is not final");
        // This fits only with the reserve, unless the free space changes at this moment.
        let given_up = (0..100).any(|_| {
            let free = store.files.medium().free_bytes().expect("a disk with a size");
            drop(store.check_space(0, free / 2));
            !held.exists()
        });
        assert!(given_up);
        store.reclaim().unwrap();
        assert!(held.exists());
    }
}
