//! The errors that keep a node from starting.

use trine_primitives::ids::GroupId;
use trine_primitives::record::BadRecord;
use trine_storage::StorageError;

use super::ports::CannotListen;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// A port is in use, or needs more privileges.
    #[error("{0}")]
    Listen(#[from] CannotListen),
    /// A port would be more open than the settings say.
    #[error("{0}")]
    Open(#[from] trine_settings::ConfigError),
    /// The data directory belongs to another node or cluster, is damaged, or cannot be written.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The flags contradict the data directory.
    #[error("{0}")]
    Flags(String),
    /// This version cannot read what the cluster writes, or the running nodes are too old for it.
    #[error("{0}")]
    Level(String),
    /// A group's state on disk cannot be read.
    #[error("the state of {group}: {source}")]
    State {
        /// The group.
        group: GroupId,
        /// The error in the record.
        source: BadRecord,
    },
    /// The data is damaged, and the node may not replace it with that of the others.
    #[error("{damage}. The node does not rebuild itself, because {why}")]
    NotRebuilt {
        /// The damage.
        damage: Box<ServeError>,
        /// The reason.
        why: String,
    },
    /// The node's certificates are missing, or other nodes would refuse them.
    #[error("--tls-dir {0}")]
    Tls(String),
    /// The access file is wrong.
    #[error("--access {0}")]
    Access(String),
    /// The file of the access keys is wrong.
    #[error("{0}")]
    Keys(String),
    /// The public certificate cannot be used.
    #[error("--sqs-certificate {0}")]
    Public(String),
    /// `--main-memory` is not the URL of a Redis.
    #[error("--main-memory: {0}")]
    MainMemory(String),
    /// The operating system gives no randomness.
    #[error("no random numbers: {0}")]
    Random(getrandom::Error),
}

impl ServeError {
    /// Whether the data is damaged although the disk works, so that a rebuild on the same disk can help.
    pub(crate) fn is_corruption(&self) -> bool {
        self.is_damage()
            && !matches!(self, Self::Storage(StorageError::Io { source, .. }) if source.raw_os_error().is_some())
    }

    /// The line with which a node ends: the error and, if the disk has failed or its data is damaged, this advice.
    pub fn with_way_out(&self, if_damaged: &str) -> String {
        if self.is_damage() { format!("{self}. {if_damaged}") } else { self.to_string() }
    }

    fn is_damage(&self) -> bool {
        match self {
            Self::NotRebuilt { .. } => true,
            Self::Storage(error) => error.is_damage(),
            // An error without a key is about the feature level, and already names the version to install.
            Self::State { source, .. } => !source.key.is_empty(),
            _ => false,
        }
    }
}
