//! The work that a replica hands out after its inputs, in the order in which it must be done.

use bytes::Bytes;
use trine_primitives::ids::{Index, NodeId};

use super::archive::ArchiveIo;
use super::message::{Entry, HardState, Message, SnapshotMeta};

/// Everything that has resulted from the inputs since the previous `Ready`.
#[derive(Debug, Default, PartialEq)]
pub struct Ready {
    /// 1. Make this durable, in the order handed out, and then call `Raft::persisted` with its
    ///    sequence number. Messages that depend on it, such as votes and acknowledgements, are held
    ///    back until then.
    pub persist: Option<Persist>,
    /// 2. Send these. They need not wait for step 1: either they promise nothing, or what they
    ///    promise is already durable.
    pub messages: Vec<(NodeId, Message)>,
    /// 3. Replace the state machine with this snapshot, before applying `committed`.
    pub restore: Option<Snapshot>,
    /// 4. Apply these entries in order. They are committed, and durable on this node.
    pub committed: Vec<Entry>,
    /// 5. Answer these reads from the state as it now is.
    pub reads: Vec<u64>,
    /// 6. A follower needs the next piece of the state: call `Raft::provide_piece` with it.
    pub piece_wanted: Option<PieceWanted>,
    /// 7. Stage a piece of a snapshot in the state store, and then call `Raft::staged`.
    pub stage: Option<Stage>,
    /// 8. Discard the pieces that are staged, before any later ones are.
    pub discard: bool,
    /// 9. Do these to the archive, in order.
    pub archive: Vec<ArchiveIo>,
}

impl Ready {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.persist.is_none() && self.messages.is_empty() && self.only_leaves()
    }

    /// Whether it has nothing but a write and messages, which change nothing on this node.
    pub fn only_leaves(&self) -> bool {
        let Self { persist: _, messages: _, restore, committed, reads, piece_wanted, stage, discard, archive } = self;
        (committed.is_empty() && reads.is_empty() && restore.is_none())
            && (piece_wanted.is_none() && stage.is_none() && !discard && archive.is_empty())
    }
}

/// One write to the log. Writes are applied atomically, in the order of `sequence`.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub struct Persist {
    /// Increases by one with each write since this replica was created.
    pub sequence: u64,
    /// The new term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Delete the entries from this index on, before appending `entries`.
    pub truncate_from: Option<Index>,
    /// Entries to append, directly after the remaining ones.
    pub entries: Vec<Entry>,
    /// A snapshot from the leader. It replaces the state, and the log up to its last entry, or the
    /// whole log if that entry does not match.
    pub snapshot: Option<Snapshot>,
}

/// The next piece of a snapshot, which the state store has to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PieceWanted {
    /// Identifies the snapshot.
    pub number: u64,
    /// Whether it is the first piece. It may only be read once the state store has everything that is
    /// applied, and from then on each checkpoint must complete the state store.
    pub first: bool,
    /// About how many bytes it should have.
    pub bytes_max: usize,
}

/// Bytes of a snapshot for the state store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Stage {
    /// Identifies the work; comes back in `Raft::staged`.
    pub ticket: u64,
    /// Whether a snapshot begins with them. Earlier staged pieces are then discarded.
    pub first: bool,
    /// The bytes, which Raft does not interpret.
    pub data: Bytes,
    /// Whether the snapshot ends with them.
    pub last: bool,
}

/// The complete state of a state machine, as bytes.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub struct Snapshot {
    /// The last entry that the state includes.
    pub meta: SnapshotMeta,
    /// The state, which Raft does not interpret.
    pub data: Bytes,
    /// The state arrived in pieces, and is staged in the state store. `data` is then empty. Every snapshot from a
    /// leader is staged; only the empty state and that of a restored backup are not.
    pub staged: bool,
}
