//! The messages of a group's snoop bus, between nodes and the home.
//!
//! Any message may be lost, delayed or delivered twice. Nodes repeat what is not answered, and both sides ignore what
//! comes too late. The names of variants are what travels between nodes of different versions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::{Incarnation, Index, NodeId, Term};
use trine_protocol::Error;
use trine_protocol::cache::{LineState, Version};

use super::clocks::EPHEMERAL_BASE;
use super::mutation::Mutation;
use super::steps::StepsDone;

/// Identifies one bus lease. A line is valid only under the tag that it came with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct LeaseTag {
    /// Term of the home that granted it.
    pub term: Term,
    /// Grows with each lease of that home.
    pub number: u64,
}

/// Identifies one write, so that the replicated log executes it once however often it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WriteId {
    /// The writing node's session in the group.
    pub session: u64,
    /// The write's number in it.
    pub sequence: u64,
}

/// A key's value, or its absence, with its version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Versioned {
    /// The write that made it.
    pub version: Version,
    /// The value; None if the key does not exist.
    pub value: Option<Bytes>,
    /// The content type that its writer gave; empty for none.
    #[serde(default)]
    pub content_type: String,
    /// When it expires, by the [`Clocks`](super::Clocks); 0 for never. A key that expires has no owner.
    #[serde(default)]
    pub expires_ms: u64,
}

impl Versioned {
    /// A value without a content type that never expires.
    pub fn new(version: Version, value: Option<Bytes>) -> Self {
        Self { version, value, content_type: String::new(), expires_ms: 0 }
    }

    /// Whether it ends with the grant of a lock.
    pub fn is_ephemeral(&self) -> bool {
        self.expires_ms >= EPHEMERAL_BASE
    }

    /// Bytes that it takes in memory.
    pub fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len) + self.content_type.len()
    }
}

/// A message of a node to a key's home.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToHome {
    /// Asks for a new bus lease. The sender has read its journal and dropped every clean line that it got from a home
    /// before that of term `home`.
    Register {
        incarnation: Incarnation,
        round: u64,
        #[serde(default)]
        home: Term,
    },
    /// Renews the lease. `round` numbers the attempt; the holder counts the lease from when it sent it.
    Renew { tag: LeaseTag, round: u64 },
    /// A read miss. `request` grows with every message of this node about lines: a copy that was granted to a lower
    /// number than that of a later `BusRdX` is known to be gone.
    BusRd { request: u64, key: String, tag: LeaseTag },
    /// A write without a line (`BusRdX`), or with a clean one (`held` S or E: `BusUpgr`), which the sender has dropped
    /// already. `again`: it was sent before, so it may be done.
    BusRdX {
        request: u64,
        write: WriteId,
        acked_below: u64,
        key: String,
        #[serde(rename = "change")]
        mutation: Mutation,
        held: LineState,
        tag: LeaseTag,
        again: bool,
    },
    /// The newest value of an owned line; `end` ends the ownership with it. Without `dirty`, main memory has the value
    /// already.
    WriteBack { request: u64, key: String, epoch: Index, dirty: Option<Versioned>, end: bool, tag: LeaseTag },
    /// A client here wants the fill lease of that key, which does not exist, for so long. Sent again until it is
    /// answered.
    FillLease { request: u64, key: String, lease_ms: u32, tag: LeaseTag },
    /// Returns that fill lease: no local client uses it.
    FillReturn { key: String, token: u64, tag: LeaseTag },
    /// Asks for the newest version of a key, for the auditor, which has checked a copy here.
    Audit { request: u64, key: String, tag: LeaseTag },
    /// The sender takes no more ownerships and has none: main memory has the value of every key that it owns by the
    /// log.
    Release { incarnation: Incarnation, tag: LeaseTag },
    /// The sender serves nothing any more and takes no other lease until its process restarts, so no home need wait for
    /// this one to expire. Sent once.
    Leave { incarnation: Incarnation, tag: LeaseTag },
    /// Answers a snoop: the copy is gone (`SnoopInv`), or taken back (`SnoopRd`).
    SnoopAck {
        request: u64,
        transaction: u64,
        key: String,
        tag: LeaseTag,
        snooped: Snooped,
        #[serde(default)]
        incarnation: Incarnation,
    },
    /// The sender has dropped its copies of the `evicted` keys. That holds only for copies that it asked for with a
    /// number below `request`, because it may have read a key again since. Its readers have hit the keys with the
    /// fingerprints in `used`. Sent once, and from feature level 3.
    Report { request: u64, tag: LeaseTag, evicted: Vec<String>, used: Vec<u64> },
}

/// Stands for a key in [`ToHome::Report`].
pub(super) fn fingerprint(key: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key.as_bytes())
}

/// The result of a snoop.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Snooped {
    /// The node serves no copy any more.
    Gone,
    /// The owner's newest value. The owner serves no hit until it hears that its ownership is over.
    Dirty(Versioned),
    /// The node has nothing newer than main memory, neither in memory nor in its journal.
    Clean,
}

/// A message of a key's home to a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToNode {
    /// The sender is not the home; the leader is, if it is known.
    NotHome { leader: Option<NodeId>, term: Term },
    /// Grants the lease that the `Register` of that round asked for.
    Registered { tag: LeaseTag, round: u64 },
    /// Renews the lease, for the `Renew` of that round.
    Renewed { tag: LeaseTag, round: u64 },
    /// That lease has expired for the home: register again.
    Lapsed { tag: LeaseTag },
    /// Answers `BusRd`. In state I the value may be used once and not be kept.
    Filled {
        request: u64,
        key: String,
        tag: LeaseTag,
        state: LineState,
        value: Versioned,
        writer: Option<NodeId>,
        /// The time that the value has left to live, if it expires. From feature level 4.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        left_ms: Option<u64>,
    },
    /// Answers `BusRdX`: the write is done, and its version is (`epoch`, 0). `sum`: the result of an addition. `owns`:
    /// the node owns the line under `tag`; otherwise it was a write-through, or another write has followed already.
    Owned {
        write: WriteId,
        key: String,
        tag: LeaseTag,
        epoch: Index,
        owns: bool,
        sum: Option<i64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        steps: Option<StepsDone>,
    },
    /// Answers a `BusRdX` that has asked to keep its line: the write is done in the entry at
    /// `epoch`, and the node may keep the line in M under `tag`. It does not own the key. From feature level 7.
    Modified { write: WriteId, key: String, tag: LeaseTag, epoch: Index },
    /// The read of that number failed.
    ReadFailed { request: u64, key: String, error: Error },
    /// The write was not done, or its outcome is unknown. `request` is the newest duplicate that this answers.
    WriteFailed {
        request: u64,
        write: WriteId,
        key: String,
        error: Error,
        /// The log has stored this result, so every duplicate gets it. Set only for writes with steps, which nodes of
        /// the first feature level never see.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stored: bool,
    },
    /// Main memory has the line up to `version`. `ended`: the ownership of `epoch` is over, and the node may keep the
    /// line as `state` (I, S or E) under `tag`.
    WrittenBack { key: String, epoch: Index, version: Version, ended: bool, state: LineState, tag: LeaseTag },
    /// Answers `FillLease`.
    FillAnswered { request: u64, key: String, answer: FillAnswer },
    /// Answers `Audit`, if the home knows the newest version; with the value's checksum, unless an owner has the value.
    Audited { request: u64, tag: LeaseTag, newest: Version, checksum: Option<u64> },
    /// Answers `Release`: the node owns nothing by the log either.
    Released { tag: LeaseTag },
    /// Another node reads: hand over the owned line `owner`, or, without one, turn M or E into S. Transaction 0 needs
    /// no answer.
    SnoopRd { transaction: u64, key: String, owner: Option<OwnerMark> },
    /// Another node writes: drop the copy, or hand over the owned line.
    SnoopInv { transaction: u64, key: String, owner: Option<OwnerMark> },
}

impl ToNode {
    /// Its name, for the history that a person reads.
    pub fn name(&self) -> &'static str {
        match self {
            Self::NotHome { .. } => "NotHome",
            Self::Registered { .. } => "Registered",
            Self::Renewed { .. } => "Renewed",
            Self::Lapsed { .. } => "Lapsed",
            Self::Filled { .. } => "Filled",
            Self::Owned { .. } => "Owned",
            Self::Modified { .. } => "Modified",
            Self::ReadFailed { .. } => "ReadFailed",
            Self::WriteFailed { .. } => "WriteFailed",
            Self::WrittenBack { .. } => "WrittenBack",
            Self::FillAnswered { .. } => "FillAnswered",
            Self::Audited { .. } => "Audited",
            Self::Released { .. } => "Released",
            Self::SnoopRd { .. } => "SnoopRd: another node reads",
            Self::SnoopInv { .. } => "SnoopInv: another node writes",
        }
    }
}

/// The home's answer to a request for the fill lease of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FillAnswer {
    /// The node's client has the fill lease.
    Yours { token: u64 },
    /// The key was written: read it.
    Written,
    /// The home does not know whether the key exists, or too many requests wait.
    Refused(Error),
}

/// Identifies the ownership that a snoop means: its epoch, and the write that began it, whose grant the node may not
/// have received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OwnerMark {
    /// Log index of the ownership entry.
    pub epoch: Index,
    /// The write that it carried.
    pub write: WriteId,
    /// The write's sum, if it was an addition.
    pub sum: Option<i64>,
}

/// A message in either direction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BusMessage {
    /// To the leader of the key's group.
    ToHome(ToHome),
    /// From it.
    ToNode(ToNode),
}
