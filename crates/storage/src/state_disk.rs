//! The state store of a node: sled, and the body files beside it.
//!
//! ```text
//!   <data>/state           sled: records, and the location of each body
//!   <data>/state/bodies    the body files
//! ```
//! Neither is of use without the other, so they are created, removed and opened together.

use std::path::Path;

use super::bodies::{self, BODY_FILE_BYTES, Bodies, BodyReader};
use super::log::Folder;
use super::state_reader::StateReader;
use super::{SledStore, StorageError};

/// The default size of sled's cache in bytes. sled takes several times as much memory.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;
/// The directory of the body files.
const BODIES: &str = "bodies";

/// The state store of a node.
pub type StateDisk = Bodies<SledStore, Folder>;

/// Options of the state store.
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// The size of sled's cache in bytes.
    pub cache_bytes: u64,
    /// The size of a body file in bytes.
    pub body_file_bytes: u64,
}

impl Default for StateOptions {
    fn default() -> Self {
        Self { cache_bytes: CACHE_BYTES, body_file_bytes: BODY_FILE_BYTES }
    }
}

/// Gives up the reserve that the store in `path` holds if the disk is otherwise full.
///
/// # Errors
/// If the disk fails.
pub(super) fn free_space_to_start(path: &Path, options: &StateOptions) -> Result<(), StorageError> {
    bodies::free_space_to_start(&path.join(BODIES), options.body_file_bytes)
}

impl StateDisk {
    /// Opens the store in `path`, or creates it. If `fresh` is set, existing files are the remains of a first start
    /// that was killed, and are removed.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if the store is damaged; otherwise any disk error.
    pub fn open_at(path: &Path, fresh: bool, groups: u32, options: &StateOptions) -> Result<Self, StorageError> {
        free_space_to_start(path, options)?;
        let records = SledStore::open(path, fresh, options.cache_bytes)?;
        let medium = Folder::open(&path.join(BODIES))?;
        Self::open(records, medium, groups, options.body_file_bytes)
    }

    /// Opens the existing store in `path` for reading, checks it, and changes nothing.
    pub(super) fn examine_at(path: &Path, groups: u32, options: &StateOptions) -> Result<Self, StorageError> {
        let records = SledStore::examine(path, options.cache_bytes)?;
        Self::examine(records, Folder::at(&path.join(BODIES)), groups, options.body_file_bytes)
    }

    /// Opens the examined store in `path` for writing, and removes what a crash has left.
    pub(super) fn take_over(self, path: &Path) -> Result<Self, StorageError> {
        let mut store = self.map_records(SledStore::take_over)?;
        Folder::open(&path.join(BODIES))?;
        store.clean()?;
        Ok(store)
    }

    /// Names sled's file in an error that says that the state does not fit the log: sled drops a damaged part and all
    /// after it silently.
    pub(super) fn blamed(&self, error: StorageError) -> StorageError {
        match error {
            StorageError::Corrupt { what } => {
                StorageError::Corrupt { what: format!("{} has lost data: {what}", self.records().file().display()) }
            }
            other => other,
        }
    }

    /// Returns a reader that another thread can use while this store is written.
    pub fn reader(&self) -> StateReader {
        self.records().reader(BodyReader(self.medium()))
    }
}
