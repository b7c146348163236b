//! The messages between the replicas of a group, and the log entries they carry.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::{Incarnation, Index, ReplicaId, Term};

use super::membership::Membership;

/// The highest term that a correct replica can reach. Messages with a higher term are dropped, so
/// that adding 1 never overflows.
pub const TERM_MAX: Term = 1 << 62;
/// The highest index that a correct replica can reach: a fencing token has 48 bits for the index.
pub const INDEX_MAX: Index = (1 << 48) - 1;

/// One log entry. An entry without data is the no-op that starts a leader's term.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// Position in the log.
    pub index: Index,
    /// Term of the leader that created it.
    pub term: Term,
    /// Log time, which never decreases along the log. Leases expire by it.
    pub log_ms: u64,
    /// Elapsed time, in milliseconds since 1970 as the group has counted them. It never decreases along the log. Delays
    /// and times to live expire by it, and never leases.
    pub elapsed_ms: u64,
    /// The command, which Raft does not interpret.
    pub data: Bytes,
    /// The membership from this entry on, if the entry changes it.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "super::membership::shared")]
    pub membership: Option<Arc<Membership>>,
}

/// The state that a replica must never forget, stored as one atomic record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct HardState {
    /// The newest term seen.
    pub term: Term,
    /// The replica that this one voted for in that term.
    pub vote: Option<ReplicaId>,
}

/// The last entry that a snapshot covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// Index of the entry.
    pub index: Index,
    /// Term of the entry.
    pub term: Term,
    /// Log time of the entry.
    pub log_ms: u64,
    /// Elapsed time of the entry.
    pub elapsed_ms: u64,
    /// The membership as of that entry. None if the group still has its initial membership.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "super::membership::shared")]
    pub membership: Option<Arc<Membership>>,
}

/// A message between two replicas of a group, with the sender's term.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The sender's term. A pre-vote request, or a grant of one, carries the term of the proposed
    /// election.
    pub term: Term,
    /// The content.
    pub body: Body,
    /// The sender's incarnation: 0 for a first node of the group, otherwise that of its data
    /// directory.
    #[serde(default)]
    pub from: Incarnation,
    /// The receiver's incarnation, as the sender knows it. Another incarnation of the same node
    /// must ignore the message.
    #[serde(default)]
    pub to: Incarnation,
}

/// The content of a [`Message`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// Asks whether the receiver would vote for the sender. Changes nothing at the receiver.
    PreVote { last_index: Index, last_term: Term },
    /// Answers [`Body::PreVote`].
    PreVoteReply { granted: bool },
    /// Requests a vote. `transfer` means that the current leader requested this election, which
    /// overrides the voter's refusal to depose it.
    Vote { last_index: Index, last_term: Term, transfer: bool },
    /// Answers [`Body::Vote`].
    VoteReply { granted: bool },
    /// Carries the entries after (`prev_index`, `prev_term`), or none if it is a heartbeat or a
    /// probe. `round` numbers the heartbeat rounds that the leader lease is based on. `log_time_ms`
    /// is the leader's log time. `outages_counted` says that the elapsed time of the committed entries
    /// includes every outage so far.
    Append {
        prev_index: Index,
        prev_term: Term,
        entries: Vec<Entry>,
        commit: Index,
        round: u64,
        log_time_ms: u64,
        #[serde(default)]
        outages_counted: bool,
    },
    /// The follower's log matches the leader's up to `index`, durably. `round` is the newest round
    /// that the follower has seen.
    Appended { index: Index, round: u64 },
    /// The follower has no entry (`prev_index`, `prev_term`). The logs can match at most up to
    /// `hint_index`, where the follower has an entry of `hint_term`.
    Rejected { prev_index: Index, hint_index: Index, hint_term: Term, round: u64 },
    /// The follower has the snapshot that ends at `index`, durably. `next_offset` is always 0 and `installed` always
    /// true, but nodes of the previous release cannot read the message without them.
    SnapshotReply { index: Index, next_offset: u64, installed: bool },
    /// Tells the receiver to campaign at once, because the leader is transferring leadership to it.
    TimeoutNow,
    /// Bytes of a snapshot, starting at byte `offset`. `number` tells it from others of the
    /// same term. `end` comes with the final bytes: the last entry that the state includes.
    Piece { number: u64, offset: u64, data: Bytes, end: Option<SnapshotMeta> },
    /// The follower has staged the bytes before `next_offset`. None if it does not have those before
    /// the ones that it got, or has no space, so that the snapshot has to begin again.
    PieceReply { number: u64, next_offset: Option<u64> },
    /// Answers [`Body::Append`]: the follower has discarded its state, so entries are of no use to it.
    SnapshotNeeded { round: u64 },
    /// Takes the place of a snapshot for a replica that is no member as of this committed entry.
    Removed { end: SnapshotMeta },
}

impl Message {
    /// Creates a message. The incarnations are filled in when it is sent.
    pub fn new(term: Term, body: Body) -> Self {
        Self { term, body, from: Incarnation::default(), to: Incarnation::default() }
    }

    /// Whether a correct replica could have sent this message. Any other message is dropped before
    /// it is handled, so that later arithmetic cannot overflow and no log can get a gap.
    pub(super) fn is_well_formed(&self) -> bool {
        let term = self.term;
        let sound = match &self.body {
            Body::Append { prev_index, prev_term, entries, commit, .. } => {
                *commit <= INDEX_MAX && are_consecutive(*prev_index, *prev_term, entries, term)
            }
            Body::Piece { offset, data, end, .. } => {
                end.as_ref().is_none_or(|end| is_end_of_state(end, term))
                    && offset.checked_add(data.len() as u64).is_some()
            }
            Body::PreVote { .. } | Body::Vote { .. } | Body::PreVoteReply { .. } | Body::VoteReply { .. } => true,
            Body::Appended { .. } | Body::Rejected { .. } | Body::SnapshotReply { .. } | Body::TimeoutNow => true,
            Body::PieceReply { .. } | Body::SnapshotNeeded { .. } => true,
            Body::Removed { end } => is_end_of_state(end, term),
        };
        // A replica that has never seen an election is in term 0, and can only send refusals.
        let least = u64::from(self.body != Body::PreVoteReply { granted: false });
        sound && (least..=TERM_MAX).contains(&term)
    }
}

/// Whether a leader of this term can have a state that ends with that entry.
fn is_end_of_state(meta: &SnapshotMeta, term: Term) -> bool {
    (1..=INDEX_MAX).contains(&meta.index) && (1..=term).contains(&meta.term)
}

/// Whether the entries follow (`prev_index`, `prev_term`) without a gap, with terms that never
/// decrease and never exceed `term`.
fn are_consecutive(prev_index: Index, prev_term: Term, entries: &[Entry], term: Term) -> bool {
    let starts = prev_index <= INDEX_MAX - entries.len() as u64 && (prev_index == 0) == (prev_term == 0);
    let mut previous = (prev_index, prev_term);
    starts
        && entries.iter().all(|entry| {
            let follows = entry.index == previous.0 + 1 && entry.term >= previous.1.max(1);
            previous = (entry.index, entry.term);
            follows && entry.membership.as_ref().is_none_or(|membership| membership.is_valid())
        })
        && previous.1 <= term
}
