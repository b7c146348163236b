//! Redis as the cache's main memory. Values are stored as plain bytes, so that `redis-cli` reads and writes the same
//! data.
//!
//! ```text
//!   db:main_memory:KEY     the value, exactly as written
//!   trine:line:KEY         version, content type and checksum of that value, and whether it is ephemeral
//!   trine:fence:GROUP      "TERM CONNECTION" of the group's home
//!   trine:cluster          the cluster that this main memory belongs to
//! ```
//!
//! Each group that a node leads has one [`Connection`] for reads, writes and tracking. So the server reports changes by
//! others in order with what was read. A [`Push`] is a hint, not a fact, because the server also reports our own
//! writes: we ask for `NOLOOP`, but Redis 7 treats a script as another client. A node that caches a reported key reads
//! it again, and compares versions.
//!
//! # The fence
//! On every new connection, a group's home first raises the group's fence to its term and the number of the connection.
//! Every script compares the fence and does nothing if it differs. So late writes of an older home or an older
//! connection have no effect. The home checks it every moment with [`Connection::pulse`], and so notices a Redis that
//! is silent, has become a replica, or has lost its data.
//!
//! # Versions
//! The value itself has no version, and `redis-cli` stores none. The line beside it holds the version and a checksum of
//! the value that it belongs to. If the checksum does not match, another client wrote the value. The first reader gives
//! it a version, in a line of its own. Deleting a value directly in Redis leaves its line, so [`Connection::tidy`]
//! looks for such lines.
//!
//! A value and its line get the same expiry. If they differ, another client has changed that of the value. This counts
//! as a write, so the value gets a new version, and the log's reminder for the old one no longer applies.
//!
//! # Caveats
//! - Client certificates are not supported.
//! - Written values are only as durable as Redis is configured to make them; see [`Connection::settings`].
//! - Only a single Redis works, or one behind a proxy that speaks RESP3. Redis Cluster does not, because a script uses
//!   keys of several slots.
//! - A Redis that evicts (`maxmemory-policy` other than `noeviction`) loses values for good.

mod connection;
mod errors;
mod pushes;
mod scan;
mod scripts;
mod settings;
#[cfg(test)]
mod tests;

pub use connection::{Connection, Server};
pub use pushes::Push;
pub use scan::Scan;

use bytes::Bytes;
use trine_cache::Lifetime;
use trine_protocol::cache::Version;

/// The prefix of the Redis key that holds a value.
pub const VALUE_PREFIX: &str = "db:main_memory:";
/// The prefix of the Redis key that holds a value's line.
const LINE_PREFIX: &str = "trine:line:";

/// Identifies the only connection whose writes take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fence {
    /// The term of the group's home.
    pub term: u64,
    /// The number of the connection, which increases with each connection of the node.
    pub connection: u64,
}

/// A key's state in Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The value; None if there is none.
    pub value: Option<Bytes>,
    /// The version of the write that made it.
    pub version: Version,
    /// Whether Redis keeps that version.
    pub has_version: bool,
    /// The content type given by the writer; empty if there is none.
    pub content_type: String,
    /// When the value ends. Redis reports an expiry late.
    pub lifetime: Lifetime,
}

/// Why Redis did not execute a request. Nothing was written, except possibly with [`MemoryError::Lost`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemoryError {
    /// The connection was lost or could not be made, or the server does not serve now. A write in flight may have taken
    /// effect.
    #[error("Redis cannot be reached: {0}")]
    Lost(String),
    /// Another home, or another connection of this home, has raised the fence; or the fence is gone, with all data in
    /// Redis.
    #[error("the fence in Redis is {0}")]
    Fenced(String),
    /// This Redis is the main memory of another cluster.
    #[error(
        "this Redis is the main memory of cluster {0}: give each cluster its own Redis or its own database number; if that cluster no longer exists, delete the key 'trine:cluster'"
    )]
    OtherCluster(String),
    /// The server is of a kind that cannot be main memory.
    #[error("{0}")]
    Unusable(&'static str),
    /// Redis has no memory left.
    #[error("Redis is full: {0}")]
    Full(String),
    /// The key holds a type other than string.
    #[error(
        "'{VALUE_PREFIX}{0}' in Redis is not a string: another program stored a different type there; delete the key"
    )]
    NoString(String),
    /// Any other error that Redis reported.
    #[error("Redis returned an error: {0}")]
    Refused(String),
}
