//! A node's persistent state: the write-ahead log that acknowledgements rest on, and behind it a state store.
//!
//! ```text
//!   Write --> [ segment log, one fdatasync per round ] --> durable: votes, entries, answers, cache writes
//!                      |  truncated only up to what the state store has on disk
//!   Checkpoint --> [ sled: applied state, flush and fdatasync ] --> durable: the log may forget
//! ```
//!
//! The log ([`mod@log`]) holds the hard state, entries and cache journal of all groups, in one list of preallocated,
//! checksummed and chained segments per node. The state store ([`sled_store`]) holds the applied state; replaying the
//! log brings it up to date. [`open`] takes a data directory into use ([`identity`]) and combines the two, and the
//! threads in [`writer`] do the work. Message bodies that the log no longer holds lie in files beside sled
//! ([`bodies`]). The simulator runs nodes on in-memory disks (`simulated`), which pass the same test suite.
//!
//! # What "durable" means here
//! fdatasync has returned for the file, and the directory was fsynced after the file was created, renamed or removed.
//! Data read back at startup is synced before anything rests on it: it may come from the page cache of a killed
//! process.
//!
//! # Invariants
//! - A write to the log survives a crash completely or not at all, and only if all writes before it survive too. The
//!   same holds for a checkpoint.
//! - The applied state of a group never ends before its log begins: whatever the log forgot is in the state store.
//! - A store does nothing more after its first error.
//! - Damage is never mistaken for a power cut. If in doubt the node refuses to start, because it could otherwise forget
//!   a vote.
//! - A start that refuses has changed nothing.
//!
//! # Caveats
//! - A node that refuses to start must come back with a new data directory, as a new incarnation. Only single
//!   bodies are repaired in place, by a checkpoint that writes them again.
//! - A disk that reports a sync it has not done is believed.
//! - On a full disk a step waits for free space if it is known in time that it would not fit
//!   ([`StorageError::NoSpace`]). Any other error of a full disk stops the node.

mod archive;
mod assemble;
pub mod backup;
pub mod bodies;
mod draft;
mod fetch;
mod files;
mod fold;
pub mod history;
pub mod identity;
mod keys;
mod last_backup;
pub mod lives;
mod lock;
pub mod log;
mod outdated;
mod permissions;
mod pieces;
mod rebuilding;
mod recovery;
pub mod redis;
mod restore;
#[cfg(any(test, feature = "simulation"))]
pub mod simulated;
pub mod sled_store;
mod state_disk;
mod state_reader;
mod stats;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod writer;

use bytes::Bytes;

pub use assemble::{Examined, Opened, StorageOptions, Stores, assemble, examine, open, read_records};
pub use bodies::{Bodies, BodyBytes};
pub use draft::Draft;
pub use fetch::{answer_fetch, answer_fetch_from};
pub use files::{is_empty, names_in, sync_ancestors};
pub use fold::{Inconsistency, LogRecovered};
pub use identity::{Claim, DataDirectory, Identity};
pub use last_backup::LastBackup;
pub use lives::{Lives, Outdated};
pub use lock::lock_file;
pub use log::{LogOptions, SegmentLog};
pub use permissions::{DirectoryAccess, restrict_permissions};
pub use pieces::Pieces;
pub use rebuilding::Rebuilding;
pub use recovery::{Plan as RecoveryPlan, Recovery};
pub use restore::Restoring;
pub use sled_store::SledStore;
pub use state_disk::{StateDisk, StateOptions};
pub use state_reader::{LookupResult, ScannedRecord, StateReader};
pub use stats::{SYNC_BUCKETS_US, StorageStats, SyncTimes};

use trine_primitives::ids::{GroupId, Index};
pub use trine_replica::{Records, Recovered};

use trine_primitives::record::Change;
use trine_raft::{Snapshot, SnapshotMeta};
use trine_replica::effect::{Checkpoint, Write};

/// Any of these errors but [`StorageError::NoSpace`] and [`StorageError::DamagedBody`] stops the node: an
/// acknowledgement could otherwise rest on nothing.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system reported an error.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed, with the path.
        what: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The data on disk is not what was written.
    #[error("{what}")]
    Corrupt {
        /// Where the damage is, and what was expected.
        what: String,
    },
    /// One body cannot be read. The store goes on working, and a checkpoint can replace the body.
    #[error("{what}")]
    DamagedBody {
        /// The group of the body.
        group: GroupId,
        /// Its id.
        id: Index,
        /// Where the damage is.
        what: String,
    },
    /// The directory belongs to another process, node, cluster or format.
    #[error("{what}")]
    Refused {
        /// The found and the expected value.
        what: String,
    },
    /// The disk has no free space for a step. It has changed nothing, and can be taken again when there is.
    #[error("{what}, and the disk is full")]
    NoSpace {
        /// The data that needs free space, and where.
        what: String,
    },
}

impl StorageError {
    /// Whether the disk has no free space.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Io { source, .. } => {
                matches!(source.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
            }
            Self::NoSpace { .. } => true,
            Self::Corrupt { .. } | Self::DamagedBody { .. } | Self::Refused { .. } => false,
        }
    }

    /// Whether the disk has failed, or its data is damaged.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::DamagedBody { .. } => true,
            Self::Io { source, .. } => {
                matches!(source.kind(), std::io::ErrorKind::InvalidData | std::io::ErrorKind::UnexpectedEof)
                    || rustix::io::Errno::from_io_error(source) == Some(rustix::io::Errno::IO)
            }
            Self::Refused { .. } | Self::NoSpace { .. } => false,
        }
    }

    /// Whether nothing was changed, so that the same step can be taken again.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::NoSpace { .. })
    }
}

/// The error for damaged state of a group.
fn corrupt(group: GroupId, why: &str) -> StorageError {
    StorageError::Corrupt { what: format!("{group}: {why}") }
}

/// The log of one node.
pub trait LogStore {
    /// Appends a write. It becomes durable with the next [`LogStore::sync`], together with all writes before it.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`]: try again later. If the disk fails, nothing may be appended any more.
    fn append(&mut self, write: &Write) -> Result<(), StorageError>;

    /// Makes everything appended so far durable. An error is final: the kernel may drop the pages and still mark them
    /// clean.
    ///
    /// # Errors
    /// If the disk fails.
    fn sync(&mut self) -> Result<(), StorageError>;

    /// Does the work that can wait until the acknowledgements of the last sync are out: preallocates the next segment
    /// and frees old ones. The time is read from a monotonic clock.
    ///
    /// # Errors
    /// If the disk fails.
    fn idle(&mut self, _now_us: u64) -> Result<(), StorageError> {
        Ok(())
    }

    /// Lets the following calls of [`LogStore::idle`] remove every file that has a compacted entry now. They need a sync
    /// between them.
    fn begin_wipe(&mut self) {}

    /// Whether such a file is left.
    fn is_wiping(&self) -> bool {
        false
    }

    /// The approximate size of the files in bytes; 0 if there are none.
    fn bytes_on_disk(&self) -> u64 {
        0
    }
}

/// A part of a group's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Those of the state that is staged, not of the group's own.
    pub staged: bool,
    /// The bodies; otherwise all records but those.
    pub bodies: bool,
}

/// The applied state of one node's groups.
pub trait StateStore {
    /// Writes the changes together with the index they bring the state to, atomically.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`]: try again later. Any other error is final.
    fn checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StorageError>;

    /// Replaces the whole state of a group with a snapshot from its leader, or with what is staged of it. It is durable
    /// when this returns.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`]: try again later. If the disk fails, or the snapshot cannot be read.
    fn install(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError>;

    /// Reads records of a group that come after a key, in key order, until they have about `bytes_max` bytes; at least
    /// one if there is any.
    ///
    /// # Errors
    /// If the disk fails, or a record cannot be decoded.
    fn part(&self, group: GroupId, part: Part, after: Option<&[u8]>, bytes_max: usize)
    -> Result<Records, StorageError>;

    /// Writes changes to a state beside the group's own, which [`StateStore::install`] can put in its place. If they
    /// are the `first`, what was staged before is discarded; a start discards it too.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`]: try again later. Any other error is final.
    fn stage(&mut self, group: GroupId, first: bool, changes: &[Change]) -> Result<(), StorageError>;

    /// Makes all checkpoints so far durable.
    ///
    /// # Errors
    /// If the disk fails.
    fn sync(&mut self) -> Result<(), StorageError>;

    /// Reads one record.
    ///
    /// # Errors
    /// If the disk fails.
    fn read(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Does one piece of the work that can wait, which frees disk space. Returns true if there is more to do.
    ///
    /// # Errors
    /// If the disk fails. After [`StorageError::DamagedBody`], the next call goes on with other work.
    fn reclaim(&mut self) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Lets the following calls of [`StateStore::reclaim`] replace every file that has a removed record now.
    ///
    /// # Errors
    /// If the disk fails.
    fn begin_wipe(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Whether such a file is left.
    fn is_wiping(&self) -> bool {
        false
    }

    /// Gives up work of [`StateStore::reclaim`] that is under way and takes disk space, because other work needs it.
    ///
    /// # Errors
    /// If the disk fails.
    fn put_off_reclaiming(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// A directory on the store's disk for temporary files. None if the store has no real disk.
    fn scratch_directory(&self) -> Option<&std::path::Path> {
        None
    }

    /// The approximate size of the files in bytes; 0 if there are none.
    fn bytes_on_disk(&self) -> u64 {
        0
    }

    /// The size of the body files, and of the live bodies in them.
    fn body_bytes(&self) -> BodyBytes {
        BodyBytes::default()
    }
}

/// Records looked up by key, in the order of the request; None if a record does not exist.
pub type FetchedRecords = Vec<(Vec<u8>, Option<Bytes>)>;

/// Called with the key and the value of each record.
pub type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), StorageError>;

/// Reads records of a store while another thread writes to it. Each record is read at some instant after the call.
pub trait RecordReader: Send {
    /// Reads the records with these keys; None if a record does not exist.
    ///
    /// # Errors
    /// If the disk fails, or a record cannot be decoded.
    fn read_all(&self, group: GroupId, keys: Vec<Vec<u8>>) -> Result<FetchedRecords, StorageError>;
}

/// A store of records, below the layer that keeps message bodies in files.
pub trait StateLoad: StateStore {
    /// Returns how far the state of a group is applied.
    fn applied_meta(&self, group: GroupId) -> SnapshotMeta;

    /// Passes each record under the prefix of message bodies to `visit`, in key order, until `visit` fails.
    ///
    /// # Errors
    /// If the disk fails or a record cannot be decoded, and any error of `visit`.
    fn for_each_body(&self, group: GroupId, visit: Visitor<'_>) -> Result<(), StorageError>;
}
