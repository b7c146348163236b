//! The inputs of a replica, and its effects.

use std::sync::Arc;

use bytes::Bytes;
use trine_cache::{JournalRecord, LineChange};
use trine_primitives::ids::{GroupId, Index, NodeId, Term};
use trine_primitives::ledger::Payer;
use trine_primitives::record::Change;
use trine_protocol::build::Build;
use trine_protocol::{Error, Push, Request, Response};
use trine_raft::{self as raft, ArchiveIo, Piece, PieceWanted, SnapshotMeta, Stage};

use crate::Roster;
use crate::claim::Won;
use crate::cluster::placement::{Capacity, GroupReport};
use crate::group::free_space::Shortages;
use crate::message::GroupMessage;
use crate::recovered::Records;
use crate::redis::{MainMemory, MainMemoryEvent};

/// The caller's number for a client's request; the answer carries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A client's own session, from the header of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRef {
    /// Id of the session.
    pub session: u64,
    /// Number of the request in the session, from 1.
    pub sequence: u64,
    /// The client has received all answers below this number.
    pub acked_below: u64,
    /// If the request may have to open an offered session: the log index from which the offer counts. Otherwise 0.
    pub opens: u64,
}

/// An event that a replica handles. The large ones are boxed, because each is moved several times on its way.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed. Needed at least every 50 ms, unless the replica [rests](super::Replica::rests_until_us).
    Tick,
    /// A message from the group's replica on another node.
    Peer { from: NodeId, message: Box<GroupMessage> },
    /// A request of a client of this node. It is answered exactly once, at `deadline_us` of the monotonic clock at the
    /// latest. Requests with the same `connection` keep their order where that is promised, and share their turns.
    Request {
        id: RequestId,
        connection: u64,
        session: Option<SessionRef>,
        deadline_us: u64,
        payer: Payer,
        request: Box<Request>,
    },
    /// The client's connection has closed. The request is still answered once.
    Gone { id: RequestId },
    /// No client received this answer. The replica gives back the messages, locks or fill lease in it.
    Undelivered(Won),
    /// The write with this sequence number is durable, and so are all before it.
    Persisted { sequence: u64 },
    /// The checkpoint up to this index is durable in the state store.
    Checkpointed { index: Index },
    /// A [`SnapshotIo`] is done.
    SnapshotIoDone(SnapshotIoDone),
    /// The records that a [`Fetch`] asked for; None for a missing one. The bodies with the ids in `damaged` are left
    /// out, because they cannot be read.
    Fetched { ticket: u64, records: Vec<(Vec<u8>, Option<Bytes>)>, damaged: Vec<Index> },
    /// Work that the replica has not asked for, such as a backup, cannot read the body with this id.
    Damaged { id: Index },
    /// The newest list of nodes that the node knows.
    Roster(Box<Roster>),
    /// For group 0: the [report](crate::Replica::group_report) of a replica on this node has changed.
    GroupReport { group: GroupId, report: Option<GroupReport> },
    /// For group 0: how much this node has left for further groups.
    SpareSpace(Capacity),
    /// Whether this node's disk has stopped answering. For the replica of group 0.
    DiskHangs(bool),
    /// Another node has connected, and reports its build.
    PeerBuild { node: NodeId, build: Build },
    /// Another node already has a cluster, so this node must not bootstrap one. If `lasts` is set, the objection stays
    /// in force and is not repeated.
    Objection { lasts: bool },
    /// The nodes that are short of space, this one included: all that are known, and no others.
    Shortages(Shortages),
    /// The new limit for the cache's lines on this node, in bytes. Repeated while the limit is reduced.
    LinesBytesMax(usize),
    /// The bytes of keys and values that the cache's main memory may hold from now on, and this node's room for them.
    CacheBounds { bytes_max: usize, room: trine_cache::Room },
    /// The result of a [`MainMemory`] effect of this term.
    MainMemory { term: Term, event: MainMemoryEvent },
    /// Only lets a follower apply its next entries: see [`Replica::is_replaying`](super::Replica::is_replaying).
    Replay,
    /// The machine was suspended, and its clocks with it: no lease of this node may be relied on.
    Paused,
    /// Moves the clock of an ephemeral node forward. The next one may follow once
    /// [`Replica::advances`](super::Replica::advances) has counted this one.
    Advance { by_ms: u64 },
    /// Takes the data of erased jobs out of the state store and the log: see
    /// [`Replica::wipe_status`](super::Replica::wipe_status). Repeat it until that shows the result.
    Wipe,
    /// The node is about to stop.
    Drain,
}

/// The caller's work, **in the order of the fields**. Effects that depend on a write are not in here yet; handling the
/// [`Input::Persisted`] of that write returns them.
#[derive(Debug, Default)]
pub struct Effects {
    /// 1. Remove these lines from the table that readers see, before anything else leaves the node.
    pub retract: Vec<LineChange>,
    /// 2. Hand these writes to the log's writer, in order.
    pub persist: Vec<Write>,
    /// 3. Add these lines to the table that readers see.
    pub publish: Vec<LineChange>,
    /// 4. Send these messages to the group's replicas on other nodes. They may get lost.
    pub send: Vec<(NodeId, Arc<GroupMessage>)>,
    /// 5. Push these to clients that have copies of lines, by the clients' numbers.
    pub push: Vec<(u64, Push)>,
    /// 6. Answer these requests.
    pub reply: Vec<(RequestId, Result<Response, Error>)>,
    /// Write these to the state store; [`Input::Checkpointed`] follows.
    pub checkpoint: Vec<Checkpoint>,
    /// Let the state store do these after the checkpoints, in order; [`Input::SnapshotIoDone`] follows each.
    pub snapshot_io: Vec<(GroupId, SnapshotIo)>,
    /// Read these from the state store; [`Input::Fetched`] follows.
    pub fetch: Vec<Fetch>,
    /// Operations on Redis, in order; [`Input::MainMemory`] follows.
    pub main_memory: Vec<MainMemory>,
    /// A newer list of nodes. Store it next to the node's identity, and pass it to every replica of the node
    /// ([`Input::Roster`]).
    pub roster: Option<Box<Roster>>,
    /// The replica cannot continue, for this reason. The node must stop without carrying out any of the other effects.
    pub fatal: Option<String>,
}

/// One write of one group to the log. Atomic.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    /// The group.
    pub group: GroupId,
    /// Consecutive number of the write since the replica was created; comes back in [`Input::Persisted`].
    pub sequence: u64,
    /// Raft's entries and state. If this includes a snapshot, the state store must hold it before the write counts as
    /// durable.
    pub raft: Option<raft::Persist>,
    /// Start and end records of local cache writes.
    pub journal: Vec<JournalRecord>,
    /// Entries up to here can be removed from the log, because the state store covers them.
    pub compact: Option<SnapshotMeta>,
}

/// A group's state on its way to the state store.
#[derive(Clone, Debug, PartialEq)]
pub struct Checkpoint {
    /// The group.
    pub group: GroupId,
    /// The position in the log that the state corresponds to.
    pub meta: SnapshotMeta,
    /// The records that changed since the last checkpoint.
    pub changes: Vec<Change>,
    /// The state store is then complete: it has the bodies of all messages, not only of those whose entries are being
    /// compacted.
    pub whole: bool,
}

/// The state store's work on a group's whole state, a part at a time: to send a snapshot, to receive one, or to scrub.
#[derive(Clone, Debug, PartialEq)]
pub enum SnapshotIo {
    /// Read the next piece of the group's state, as of the last checkpoint.
    Read(PieceWanted),
    /// Write a piece beside the group's state.
    Stage(Stage),
    /// Read the staged records after this key, about `bytes_max` of them, without the bodies.
    Load { after: Option<Vec<u8>>, bytes_max: usize },
    /// Discard the staged pieces. No input follows.
    Discard,
    /// Check about `bytes_max` of the bodies after this id.
    Scrub { after: Index, bytes_max: usize },
    /// Keep, read or discard the entries that a follower lacks. An input follows only a read or a failure.
    Archive(ArchiveIo),
}

impl SnapshotIo {
    /// Whether this discards the pieces that were staged before.
    pub fn gives_up_earlier(&self) -> bool {
        matches!(self, Self::Discard | Self::Stage(Stage { first: true, .. }))
    }
}

/// The result of a [`SnapshotIo`].
#[derive(Clone, Debug, PartialEq)]
pub enum SnapshotIoDone {
    /// The piece; None if the snapshot has to begin again, because a checkpoint in between did not complete the state
    /// store.
    Read { number: u64, piece: Option<Piece> },
    /// The piece ends before the body with this id, which is damaged. The next piece begins with that body.
    ReadUpToDamage { number: u64, piece: Piece, id: Index },
    /// The piece is written, unless its bytes cannot be read.
    Staged { ticket: u64, readable: bool },
    /// The disk has no space for the piece.
    NoSpace { ticket: u64 },
    /// The records, in key order. There are none after the last ones.
    Loaded { records: Records },
    /// The bodies up to the id `last` are intact, and have these bytes. None if there were no more.
    Scrubbed { last: Option<Index>, bytes: u64 },
    /// The next body to check has this id, and is damaged.
    ScrubbedUpToDamage { id: Index },
    /// The archive's entries from this index on.
    FromArchive { from: Index, entries: Vec<raft::Entry> },
    /// The archive is gone, because it could not be written or read.
    ArchiveLost,
}

/// A read from the state store.
#[derive(Clone, Debug, PartialEq)]
pub struct Fetch {
    /// The group.
    pub group: GroupId,
    /// Identifies the read; comes back in [`Input::Fetched`].
    pub ticket: u64,
    /// The keys.
    pub keys: Vec<Vec<u8>>,
}
