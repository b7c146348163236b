//! When the cluster was last backed up, as far as one node has heard.
//!
//! The note is the file `<data>/backed-up`, and no part of the replicated state. So a cluster without a leader can take
//! one, a restored cluster starts without one, and an older version ignores the file.
//!
//! # Caveats
//! - A node that is away misses a note, so the newest one of all nodes counts.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::StorageError;
use super::identity::{read_json, write_json};

pub(super) const FILE: &str = "backed-up";

/// The note of a verified backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// When this node heard of the backup, in milliseconds since 1970.
    pub at_ms: u64,
    /// Milliseconds from one backup to the next; 0 if not known.
    pub every_ms: u64,
}

impl LastBackup {
    /// Reads the note of a data directory, if that has one.
    ///
    /// # Errors
    /// If the disk fails, or the file is damaged.
    pub fn read(directory: &Path) -> Result<Option<Self>, StorageError> {
        read_json(&directory.join(FILE), "note of a backup")
    }

    /// Stores the note durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep(&self, directory: &Path) -> Result<(), StorageError> {
        write_json(&directory.join(FILE), self)
    }
}
