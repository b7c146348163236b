//! The file format of `trine backup` and `trine restore`: the applied state of every group of a cluster.
//!
//! ```text
//!   "trinebak" version | header | group 0: bytes, bytes, ... end | group 1: ... | ... | end | SHA-256 of all before
//!                       '--------------------- blocks, each with number, length and CRC32C --------------------'
//! ```
//!
//! The data blocks of a group form one stream of key-value pairs, with values as the state store keeps them
//! ([`pairs`]). The group keeps working during the copy, so a key may appear more than once: **its last pair counts**,
//! and a pair without a value removes the key. The block after the stream says which log entry the copy ends at. The
//! result is the state of a follower that has applied the log up to that entry. Each group is copied at an instant of
//! its own, after the backup began.
//!
//! A restore drops the data that concerns only the old cluster's nodes ([`cleanse`]): owners of cache lines, nodes on
//! the bus, members of the cluster. Every other record stays as it is, so only a version that reads the backup's
//! feature level restores it. The [`Successor`] decides where the log and the tokens of the new cluster begin.
//!
//! # Invariants
//! - Any difference from what was written is detected and reported with its byte range: a flipped bit, a missing end,
//!   trailing bytes.
//! - Nothing is restored from a file before it was read to its end and found intact.
//! - The id of the new cluster is derived from the file's digest and the id of the restore ([`RestoreId`]). So nodes
//!   restored from the same file in one restore form one cluster, and others do not join it.
//!
//! # Caveats
//! - The format has neither compression nor encryption: the command line puts gzip and `age` around it.
//! - The backup is no single instant across groups: if a client changed one group and then another, only part of that
//!   may be included.

pub mod cleanse;
pub mod file;
pub mod pairs;
pub mod read;
mod restore_id;
pub mod stopped;
mod successor;
pub mod write;

use serde::{Deserialize, Serialize};
use trine_primitives::level;
use trine_replica::roster::Raised;

pub use read::{Damage, Item, Reader, Verified, verify, verify_rest};
pub use restore_id::RestoreId;
pub use stopped::Stopped;
pub use successor::{Successor, Wishes};
pub use write::{Cut, Mark, Writer};

/// The first bytes of a backup.
pub const MAGIC: &[u8; 8] = b"trinebak";
/// The newest version of the format. A later one keeps the first block, so that this version can say what to install.
pub const FORMAT_VERSION: u32 = 2;
/// The format in which versions up to 0.5.0 wrote a backup below [`NAMED_LEVEL`]. It is only read.
const FORMAT_FIRST: u32 = 1;
/// A backup in the first format is below this feature level. It names neither its level nor its stale groups.
const NAMED_LEVEL: u32 = 3;
/// Maximum length of a block's payload: a part of a copy, and the data that identifies it.
pub const BLOCK_BYTES_MAX: usize = 1024 * 1024 + 4096;

/// The length of magic and version.
const PREAMBLE_BYTES: u64 = 12;
/// The length of a block's header: length, kind, number, checksum.
const BLOCK_HEADER_BYTES: usize = 13;
/// The length of the digest.
const DIGEST_BYTES: usize = 32;

/// The kind of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    /// The first block: [`Header`].
    Header = 1,
    /// Part of the current group's stream.
    Bytes = 2,
    /// The end of a group: [`GroupEnd`].
    GroupEnd = 3,
    /// The last block: [`Summary`].
    End = 4,
}

impl Kind {
    fn of(code: u8) -> Option<Self> {
        [Self::Header, Self::Bytes, Self::GroupEnd, Self::End].into_iter().find(|kind| *kind as u8 == code)
    }
}

/// The beginning of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The cluster that was copied.
    pub cluster_id: u64,
    /// The number of groups in it.
    pub groups: u32,
    /// When the backup began, in milliseconds since the Unix epoch.
    pub begun_ms: u64,
    /// The version of the program that wrote the backup.
    pub program: String,
    /// The feature level of the cluster. The first format has it only in the list of nodes among the records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<Raised>,
}

impl Header {
    /// The header of a backup that this program begins, of a cluster with this feature level.
    pub fn new(cluster_id: u64, groups: u32, begun_ms: u64, level: Raised) -> Self {
        Self { cluster_id, groups, begun_ms, program: env!("CARGO_PKG_VERSION").to_owned(), level: Some(level) }
    }

    /// Whether the header is right for records of this feature level.
    pub fn covers(&self, level: u32) -> bool {
        level <= self.level.as_ref().map_or(NAMED_LEVEL - 1, |named| named.level)
    }

    fn format(&self) -> u32 {
        if self.level.is_some() { FORMAT_VERSION } else { FORMAT_FIRST }
    }
}

/// Checks that this program reads the records of a feature level.
///
/// # Errors
/// One line that names the version to install.
pub fn check_level(Raised { level, version, .. }: &Raised) -> Result<(), String> {
    if *level <= level::HIGHEST {
        return Ok(());
    }
    let own = env!("CARGO_PKG_VERSION");
    let is_known = version != own && version.starts_with(|first: char| first.is_ascii_digit());
    let needed = if is_known { format!("Trine {version} or later") } else { "a newer version".to_owned() };
    Err(format!("it has feature level {level}, and Trine {own} reads up to level {}: install {needed}", level::HIGHEST))
}

/// The end of a group's stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupEnd {
    /// The number of the group.
    pub group: u32,
    /// The index of the last entry that the copy includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The log time of that entry. Stored backups fix the name.
    pub stamp_ms: u64,
    /// The elapsed time of that entry. Stored backups fix the name.
    pub wall_ms: u64,
    /// The group's voters.
    pub voters: Vec<String>,
    /// The group's learners.
    pub learners: Vec<String>,
    /// The number of pairs, including repeated keys.
    pub records: u64,
    /// The length of the stream in bytes.
    pub bytes: u64,
}

/// The end of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The generation of the copied cluster, which is the number of times it was restored.
    pub generation: u16,
    /// The number of pairs of all groups.
    pub records: u64,
    /// The length of their streams in bytes.
    pub bytes: u64,
    /// Nodes whose last cache writes may be missing.
    pub missing: Vec<Missing>,
    /// The groups whose copy no leader has confirmed, so that it may lack what was acknowledged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<u32>,
}

impl Summary {
    /// The summary of these groups.
    pub fn of(groups: &[GroupEnd], surveys: &[cleanse::Survey], missing: Vec<Missing>, stale: Vec<u32>) -> Self {
        let restored = surveys.iter().find_map(|survey| survey.roster.as_ref().filter(|roster| roster.is_restored()));
        // Versions before 0.3.0 counted their restores in the top bits of the tokens.
        let of_tokens = surveys.iter().map(|survey| survey.generation).max().unwrap_or(0);
        let generation = restored.map_or(of_tokens, |roster| roster.history.restores);
        let sum = |of: fn(&GroupEnd) -> u64| groups.iter().map(of).sum();
        Self { generation, records: sum(|end| end.records), bytes: sum(|end| end.bytes), missing, stale }
    }
}

/// A node that did not write back its dirty cache lines before the copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missing {
    /// The name of the node.
    pub node: String,
    /// The reason.
    pub why: String,
    /// The number of keys it owned, whose newest values may be only on its disk.
    pub keys: u64,
}

/// The SHA-256 of all bytes of a file before the digest.
pub type FileDigest = [u8; DIGEST_BYTES];

/// The checksum of a block. It covers the block's number, so that no block can take another one's place.
fn checksum(length: u32, kind: u8, number: u32, payload: &[u8]) -> u32 {
    let mut head = [0; 9];
    head[..4].copy_from_slice(&length.to_be_bytes());
    head[4] = kind;
    head[5..].copy_from_slice(&number.to_be_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&head), payload)
}

#[cfg(test)]
mod tests;
