//! The home's state of each key beyond the log: its sharers, the transaction in progress and the requests behind it.

use std::collections::{BTreeMap, VecDeque};

use trine_primitives::ids::{Index, NodeId};
use trine_protocol::Error;
use trine_protocol::cache::Version;

use super::fill_leases::FillLease;
use super::redis::CopiedValue;
use crate::memory::{Own, Owner, WriteDone};
use crate::message::{LeaseTag, Versioned, WriteId};
use crate::mutation::Mutation;

/// One key of the directory.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct DirectoryEntry {
    pub(super) sharers: BTreeMap<NodeId, Sharer>,
    /// The node that was told that it has the only copy.
    pub(super) exclusive: Option<NodeId>,
    /// The sharer that was granted its copy in M, and has not confirmed that it shares it. The key has no owner.
    pub(super) modified: Option<NodeId>,
    /// Boxed, because most entries have none.
    pub(super) transaction: Option<Box<Transaction>>,
    /// Requests that wait for the transaction to end, oldest first.
    pub(super) waiting: VecDeque<BusRequest>,
    pub(super) fill_lease: Option<FillLease>,
    /// The value that the sharers have. An absence, and a value that another client wrote to Redis, keeps one version
    /// while there are copies.
    pub(super) copied: Option<CopiedValue>,
    /// The value in Redis, while the request that it was fetched for is started.
    pub(super) fetched: Option<Versioned>,
}

/// A node's copy of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sharer {
    /// Number of the bus lease that the copy depends on.
    pub(super) lease: u64,
    /// The node's request that the copy answered.
    pub(super) request: u64,
}

/// One node's request for a key.
#[derive(Clone, Debug, Hash)]
pub(super) struct BusRequest {
    pub(super) node: NodeId,
    /// Grows with each message of the node, repeated ones included.
    pub(super) number: u64,
    /// The bus lease under which the node asks.
    pub(super) tag: LeaseTag,
    pub(super) kind: RequestKind,
}

#[derive(Clone, Debug, Hash)]
pub(super) enum RequestKind {
    Read,
    Write {
        write: WriteId,
        acked_below: u64,
        mutation: Mutation,
        /// It was sent before, so the write may be done already.
        again: bool,
    },
    WriteBack {
        epoch: Index,
        dirty: Option<Versioned>,
        end: bool,
    },
    /// A request for the fill lease of a key that does not exist.
    FillLease {
        lease_ms: u32,
    },
    /// The home's own: the value of that version has expired, or is evicted.
    Expire {
        version: Version,
        /// The value has been deleted in Redis already.
        left_redis: bool,
    },
    /// The home's own: Redis may have another value than the copies.
    Refresh,
    /// The home's own: the log takes the value over from Redis.
    Import,
    /// The home's own: the directory needs room, or a value that is to be evicted has an owner.
    Recall,
    /// The home's own: this batch is about to write the key.
    Hold(WriteId),
}

/// The bus transaction of a key.
#[derive(Clone, Debug, Hash)]
pub(super) struct Transaction {
    pub(super) id: u64,
    pub(super) request: BusRequest,
    pub(super) phase: Phase,
    /// When its snoops were sent last.
    pub(super) sent_us: u64,
}

/// The event that a transaction awaits.
#[derive(Clone, Debug, Hash)]
pub(super) enum Phase {
    /// The owner's answer to a snoop.
    Owner(Owner),
    /// The answer of the node that has this copy in M, and is no owner.
    Holder(NodeId, Sharer),
    /// Its command in the log, and the invalidation of copies.
    Commit {
        /// The ownership that the command ends.
        ending: Option<EndingOwnership>,
        /// Copies whose invalidation is not acknowledged yet.
        copies: BTreeMap<NodeId, Sharer>,
        /// The command's result, once it is applied.
        done: Option<Done>,
        /// A write with steps and its `acked_below`, until the copies are gone and it is proposed.
        held: Option<Box<(Own, u64)>>,
    },
    /// Redis' answer; `poisoned` if the key was written there since the fetch began.
    Redis { poisoned: bool },
    /// The log's decision on a write that fails with this error, but may have been executed before.
    Refusal(Error),
    /// The end of the batch that holds the key. No copy is left.
    Held,
}

/// An ownership that ends with a transaction.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct EndingOwnership {
    pub(super) owner: Owner,
    /// The copy that the owner may keep.
    pub(super) copy: Option<Sharer>,
}

/// The result of a transaction's command.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) enum Done {
    /// The write is in the log. `owns`: its node owns the key with it.
    Wrote { write: WriteDone, owns: bool },
    /// The expired value is removed.
    Removed,
    /// The copies go, and the value stays as it is.
    Dropped,
}

impl DirectoryEntry {
    /// The request of the transaction, and then those that wait.
    pub(super) fn requests(&self) -> impl Iterator<Item = &BusRequest> {
        let current = self.transaction.iter().map(|transaction| &transaction.request);
        current.chain(&self.waiting)
    }

    /// Takes the transaction if it waits for Redis. If a ticket is given, it must be the transaction's id.
    pub(super) fn take_redis_transaction(&mut self, ticket: Option<u64>) -> Option<Transaction> {
        let current = self.transaction.as_deref()?;
        let waits_for_redis = matches!(current.phase, Phase::Redis { .. });
        let has_ticket = ticket.is_none_or(|ticket| ticket == current.id);
        if !waits_for_redis || !has_ticket {
            return None;
        }
        let transaction = self.transaction.take()?;
        Some(*transaction)
    }

    /// Takes the transaction's request back. Copies whose invalidation is not acknowledged are sharers again.
    pub(super) fn abort(&mut self) -> Option<BusRequest> {
        let transaction = self.transaction.take()?;
        if let Phase::Commit { copies, .. } = transaction.phase {
            self.sharers.extend(copies);
        }
        Some(transaction.request)
    }
}

impl BusRequest {
    /// A request that the home makes itself.
    pub(super) fn of_home(node: NodeId, kind: RequestKind) -> Self {
        Self { node, number: 0, tag: LeaseTag::default(), kind }
    }

    /// Whether both ask for the same: a node repeats what is not answered.
    pub(super) fn repeats(&self, other: &Self) -> bool {
        if self.node != other.node {
            return false;
        }
        match (&self.kind, &other.kind) {
            (RequestKind::FillLease { .. }, RequestKind::FillLease { .. }) => self.number == other.number,
            (RequestKind::Read, RequestKind::Read)
            | (RequestKind::Expire { .. }, RequestKind::Expire { .. })
            | (RequestKind::Refresh, RequestKind::Refresh) => true,
            (RequestKind::Write { write, .. }, RequestKind::Write { write: other, .. }) => write == other,
            (
                RequestKind::WriteBack { epoch, end, .. },
                RequestKind::WriteBack { epoch: other, end: other_end, .. },
            ) => epoch == other && end == other_end,
            _ => false,
        }
    }

    /// Answers a newer duplicate of this request instead of this one.
    pub(super) fn continue_as(&mut self, newer: &Self) {
        if self.number >= newer.number {
            return;
        }
        self.number = newer.number;
        self.tag = newer.tag;
        // There is a duplicate now, so only the log can say what becomes of the write.
        if let RequestKind::Write { again, .. } = &mut self.kind
            && matches!(newer.kind, RequestKind::Write { again: true, .. })
        {
            *again = true;
        }
    }
}

impl Phase {
    /// A command is on its way into the log.
    pub(super) fn commit(ending: Option<EndingOwnership>, copies: BTreeMap<NodeId, Sharer>) -> Self {
        Self::Commit { ending, copies, done: None, held: None }
    }
}
