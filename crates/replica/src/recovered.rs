//! The state that a replica finds on disk when its node starts.

use bytes::Bytes;
use trine_cache::JournalRecord;
use trine_raft::{Entry, HardState, SnapshotMeta};

/// Records, in key order.
pub type Records = Vec<(Vec<u8>, Bytes)>;

/// A group's state on disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The last entry that was compacted, just before the first one in the log.
    pub base: SnapshotMeta,
    /// The entries after `base`, without gaps or overlaps. Their terms never decrease.
    pub entries: Vec<Entry>,
    /// Journal records of local cache writes that have not ended, oldest first.
    pub journal: Vec<JournalRecord>,
    /// The position in the log that `state` corresponds to; not before `base`.
    pub applied: SnapshotMeta,
    /// All records of the state, except for the message bodies. Empty if they go to
    /// [`Replica::with_records`](crate::Replica::with_records).
    pub state: Records,
}
