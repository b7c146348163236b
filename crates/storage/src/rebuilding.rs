//! The note with which a node remembers, across restarts, that it has set damaged data aside and has to ask for its
//! readmission.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{Incarnation, NodeId};

use crate::StorageError;
use crate::files::{failed, names_in, sync_directory};
use crate::identity::{read_json, write_json};

pub(super) const FILE: &str = "rebuilding";

/// The content of `<data>/rebuilding`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rebuilding {
    /// The damaged data directory.
    pub former: Incarnation,
    /// The other nodes and their peer addresses. The flags may name none of them any more.
    pub peers: BTreeSet<(NodeId, String)>,
}

impl Rebuilding {
    /// Reads the note of a data directory, if it has one.
    ///
    /// # Errors
    /// If the disk fails, or the file is damaged.
    pub fn read(directory: &Path) -> Result<Option<Self>, StorageError> {
        read_json(&directory.join(FILE), "note of a rebuild")
    }

    /// Stores the note durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep(&self, directory: &Path) -> Result<(), StorageError> {
        write_json(&directory.join(FILE), self)
    }

    /// Removes the note durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn end(directory: &Path) -> Result<(), StorageError> {
        let path = directory.join(FILE);
        std::fs::remove_file(&path).map_err(failed("remove", &path))?;
        sync_directory(directory)
    }

    /// The bytes of all files below a folder, which a rebuild needs once more.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn bytes_below(folder: &Path) -> Result<u64, StorageError> {
        let bytes_of = |name: String| {
            let path = folder.join(name);
            let metadata = std::fs::symlink_metadata(&path).map_err(failed("measure", &path))?;
            if metadata.is_dir() { Self::bytes_below(&path) } else { Ok(metadata.len()) }
        };
        names_in(folder)?.into_iter().map(bytes_of).sum()
    }
}
