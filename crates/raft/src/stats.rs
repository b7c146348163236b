//! Statistics of a replica, which the server publishes as metrics. They never affect a decision.

use trine_primitives::ids::{Index, NodeId, ReplicaId, Term};

use super::common::{RaftCore, RoleState};
use super::progress::Progress;
use super::{FollowerStatus, ProposeError};

/// Counters of one replica since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Elections in which this replica was a candidate.
    pub elections: u64,
    /// Terms for which this replica has learned the leader, itself included.
    pub leader_changes: u64,
    /// Proposals refused because this replica does not lead.
    pub refused_not_leader: u64,
    /// Proposals refused because too many bytes were uncommitted.
    pub refused_overloaded: u64,
    /// Proposals refused because leadership was being transferred.
    pub refused_transferring: u64,
    /// The newest term counted in `leader_changes`.
    pub(super) led_term: Term,
}

impl Stats {
    /// Counts the leader of `term`, once per term.
    pub(super) fn saw_leader(&mut self, term: Term) {
        if term > self.led_term {
            self.led_term = term;
            self.leader_changes += 1;
        }
    }

    pub(super) fn count_refusal(&mut self, error: ProposeError) {
        match error {
            ProposeError::NotLeader { .. } => self.refused_not_leader += 1,
            ProposeError::Overloaded => self.refused_overloaded += 1,
            ProposeError::Transferring => self.refused_transferring += 1,
        }
    }
}

impl RaftCore {
    /// This leader's view of the other members. Empty if this replica does not lead.
    pub(super) fn followers(&self) -> Vec<FollowerStatus> {
        let RoleState::Leader(leader) = &self.role else { return Vec::new() };
        let now_us = self.now.mono_us;
        let election_us = self.config.election_us_max;
        let of = |(id, progress): (&ReplicaId, &Progress)| FollowerStatus {
            replica: *id,
            matched: progress.matched,
            lost: progress.lost,
            active: progress.is_active(now_us, election_us),
            ack_us: progress.ack_times.estimate_us(now_us),
        };
        leader.followers.iter().map(of).collect()
    }

    /// How many voters, including the leader, are known to hold an entry durably, and how many
    /// voters there are. None if this replica does not lead.
    pub(super) fn durable_voters(&self, index: Index) -> Option<(u32, u32)> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let membership = self.log.membership();
        let is_voter = |id: &ReplicaId| membership.is_voter(*id);
        let others =
            leader.followers.iter().filter(|(id, progress)| is_voter(id) && progress.counted() >= index).count();
        let own = is_voter(&self.config.replica()) && self.log.durable() >= index;
        // This runs for every enqueue, so avoid building a set in the common case.
        let voters = if membership.is_joint() { membership.all_voters().len() } else { membership.voters.len() };
        Some((others as u32 + u32::from(own), voters as u32))
    }

    /// For each follower, the number of log entries that it is not known to hold. Empty if this
    /// replica does not lead. A follower that has not answered in this term counts as holding only
    /// the compacted entries.
    pub(super) fn lags(&self) -> Vec<(NodeId, u64)> {
        let RoleState::Leader(leader) = &self.role else { return Vec::new() };
        let base = self.log.base().index;
        let last = self.log.last_index();
        leader.followers.iter().map(|(id, progress)| (id.node, last - progress.matched.max(base))).collect()
    }
}
