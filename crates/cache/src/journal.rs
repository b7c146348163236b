//! The cache journal: local writes to owned lines, which are on disk before readers see them.

use serde::{Deserialize, Serialize};
use trine_protocol::cache::Version;

use super::message::Versioned;

/// A record of the journal. Per key, the record with the highest version counts; `Ended` removes all records up to its
/// version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum JournalRecord {
    /// The owner wrote this.
    Written {
        /// The key.
        key: String,
        /// The value and its version.
        dirty: Versioned,
    },
    /// Main memory has everything up to this version, or the ownership was lost: a restart has nothing to write back.
    Ended {
        /// The key.
        key: String,
        /// Up to and including this version.
        version: Version,
    },
}
