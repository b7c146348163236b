//! Linearizable reads without a log entry: the read index (section 6.4 of Ongaro's thesis).
//!
//! A leader may have been deposed without knowing it, and its state may then be outdated. A read
//! therefore waits until a majority has answered a message that was sent *after* the read arrived.
//! This proves that there was no newer leader at that moment, so this leader's commit index covers
//! everything that any client had been told. The read is answered once the state machine has
//! applied the log up to that index.
//!
//! ```text
//!   read ──▶ the term's no-op is committed ──▶ index := commit
//!        ──▶ a majority acknowledges a round begun after the read ──▶ applied >= index ──▶ answer
//! ```
//!
//! # Invariants
//! - Reads share the heartbeat rounds, which are numbered within the term and never reused. An
//!   answer to an earlier round proves nothing about a read. (Reusing an identifier let late
//!   answers confirm new reads in etcd bug 20418.)
//! - Until it has committed an entry of its own term, a leader does not know how far the log is
//!   committed, so reads get no index.
//! - Reads are answered in order of arrival. When leadership ends, pending reads are dropped, and
//!   callers retry with the new leader.
//!
//! Only one round at a time is sent on behalf of reads. Reads that arrive in the meantime share the
//! next round, so many reads cost few messages. The next heartbeat makes up for a lost round.

use std::collections::VecDeque;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId, Now};

use super::common::{RaftCore, RoleState};
use super::progress::Progress;

/// Why a read was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Another replica leads, or none does.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<NodeId>,
    },
    /// [`Config::reads_max`](super::Config::reads_max) is reached.
    #[error("too many reads are waiting")]
    Overloaded,
}

/// The reads that a leader has yet to answer, in order of arrival.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Reads {
    pending: VecDeque<PendingRead>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct PendingRead {
    ticket: u64,
    /// The first round whose acknowledgement confirms the read.
    round: u64,
    /// The entry up to which the state must be applied. None until the leader has committed an
    /// entry of its term.
    index: Option<Index>,
}

impl Reads {
    /// Whether to begin a round now: a read needs one, and the current round is already
    /// acknowledged.
    pub(super) fn needs_round(&self, acknowledged: impl FnOnce() -> u64, current: u64) -> bool {
        self.pending.back().is_some_and(|read| read.round > current) && acknowledged() >= current
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Removes and returns the reads that can be answered, in order.
    fn take(&mut self, commit: Option<Index>, acknowledged: u64, applied: Index) -> Vec<u64> {
        for read in self.pending.iter_mut().filter(|read| read.index.is_none()) {
            read.index = commit;
        }
        let ready = |read: &PendingRead| read.round <= acknowledged && read.index.is_some_and(|index| index <= applied);
        let count = self.pending.iter().take_while(|read| ready(read)).count();
        self.pending.drain(..count).map(|read| read.ticket).collect()
    }
}

impl RaftCore {
    pub(super) fn read(&mut self, now: Now, ticket: u64) -> Result<(), ReadError> {
        self.advance(now);
        let commit = self.known_commit();
        let RoleState::Leader(leader) = &mut self.role else {
            return Err(ReadError::NotLeader { leader: self.leader.map(|leader| leader.node) });
        };
        if leader.reads.len() >= self.config.reads_max {
            return Err(ReadError::Overloaded);
        }
        let round = if bugs::has(Bug::ReadRoundUsedAgain) { leader.round } else { leader.round + 1 };
        leader.reads.pending.push_back(PendingRead { ticket, round, index: commit });
        Ok(())
    }

    /// The commit index, if this leader knows how far the log is committed.
    fn known_commit(&self) -> Option<Index> {
        (self.committed_in_term() || bugs::has(Bug::ReadBeforeNoOp)).then_some(self.commit)
    }

    /// The newest round that a majority has acknowledged.
    pub(super) fn acknowledged_round(&self) -> u64 {
        let RoleState::Leader(leader) = &self.role else { return 0 };
        let of = |progress: &Progress| progress.acknowledged_round;
        self.reached_by_majority(leader.round, |id| leader.followers.get(&id).map_or(0, of))
    }

    /// Removes and returns the reads that can be answered now.
    pub(super) fn take_reads(&mut self) -> Vec<u64> {
        let RoleState::Leader(leader) = &self.role else { return Vec::new() };
        if leader.reads.len() == 0 {
            return Vec::new();
        }
        let commit = self.known_commit();
        let acknowledged = self.acknowledged_round();
        let applied = self.applied;
        let RoleState::Leader(leader) = &mut self.role else { return Vec::new() };
        leader.reads.take(commit, acknowledged, applied)
    }
}
