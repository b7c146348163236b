//! The errors that keep a node from starting.

use trine_core::ids::GroupId;
use trine_core::record::BadRecord;
use trine_storage::StorageError;

use super::ports::CannotListen;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// A port is in use, or needs more rights.
    #[error("{0}")]
    Listen(#[from] CannotListen),
    /// The data directory belongs to another node or cluster, is damaged, or cannot be written.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The flags contradict the data directory.
    #[error("{0}")]
    Flags(String),
    /// This version cannot read what the cluster writes.
    #[error("{0}")]
    Level(String),
    /// A group's state on disk cannot be read.
    #[error("{group}: {source}")]
    State {
        /// The group.
        group: GroupId,
        /// The error in the record.
        source: BadRecord,
    },
    /// The node's certificates are missing, or others would refuse them.
    #[error("--tls-dir {0}")]
    Tls(String),
    /// The access file is wrong.
    #[error("--access {0}")]
    Access(String),
    /// `--main-memory` is not the URL of a Redis.
    #[error("--main-memory: {0}")]
    MainMemory(String),
    /// The operating system gives no randomness.
    #[error("no random numbers: {0}")]
    Random(getrandom::Error),
}
