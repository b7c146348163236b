//! Membership changes, as the leader carries them out. [`membership`](super::membership) explains
//! what a membership is.
//!
//! The caller names the new voters and learners. The leader appends an entry for the joint
//! configuration. When both majorities have committed it, the leader appends the entry that leaves
//! the joint configuration. A new leader that finds a joint configuration in its log completes the
//! change once its own no-op, and with it the joint entry, is committed.
//!
//! # Invariants
//! - Only one change runs at a time, and none starts before the leader has committed an entry of
//!   its own term (Ongaro, 2015).
//! - The joint configuration is left only after it is committed. (Leaving it on restart was Camunda
//!   bug 60086.)
//! - A replica that the newest membership removes can still campaign, and lead without counting
//!   itself, until that membership is committed: the old majority may need it (section 4.2.2 of
//!   Ongaro's thesis).
//! - A leader that is no longer a voter keeps leading, without counting itself, until the entry
//!   that removes it is committed. It then hands over to an up-to-date voter.
//! - A removed replica keeps receiving entries until it has learned of its removal or falls silent,
//!   and again if it sends a pre-vote. A replica that was away when it was removed therefore does
//!   not campaign forever.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId, Now, ReplicaId};

use super::common::{RaftCore, RoleState};
use super::membership::Membership;
use super::message::Body;
use super::progress::Progress;

/// Why a membership change was rejected. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Another replica leads, or none does.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<NodeId>,
    },
    /// Leadership is being transferred.
    #[error("leadership is being transferred")]
    Transferring,
    /// The leader has not committed an entry of its own term yet.
    #[error("the leader was only just elected and does not know yet what is committed")]
    LeaderNotReady,
    /// The previous change is not complete.
    #[error("another change is in progress")]
    InProgress,
    /// There is no voter, there are too many members, or a replica is both voter and learner.
    #[error("the membership is invalid")]
    InvalidMembership,
    /// The group already has this membership.
    #[error("the group already has this membership")]
    Unchanged,
}

impl RaftCore {
    pub(super) fn change_membership(
        &mut self,
        now: Now,
        voters: BTreeSet<ReplicaId>,
        learners: BTreeSet<ReplicaId>,
    ) -> Result<Index, ChangeError> {
        self.advance(now);
        let RoleState::Leader(leader) = &self.role else {
            return Err(ChangeError::NotLeader { leader: self.leader.map(|leader| leader.node) });
        };
        if leader.transfer.is_some() {
            return Err(ChangeError::Transferring);
        }
        if !self.committed_in_term() {
            return Err(ChangeError::LeaderNotReady);
        }
        let index = self.log.membership_index();
        let current = self.log.membership();
        if (index > self.commit || current.is_joint()) && !bugs::has(Bug::ChangeDuringAChange) {
            return Err(ChangeError::InProgress);
        }
        let target = Membership::new(voters, learners);
        if !target.is_valid() {
            return Err(ChangeError::InvalidMembership);
        }
        if target == **current {
            return Err(ChangeError::Unchanged);
        }
        let next = if bugs::has(Bug::VotersChangedAtOnce) { target } else { current.transition_to(target) };
        Ok(self.append_membership(next))
    }

    fn append_membership(&mut self, membership: Membership) -> Index {
        let membership = Arc::new(membership);
        let index = self.append_entry(Bytes::new(), Some(Arc::clone(&membership)));
        self.track_members();
        index
    }

    /// Starts tracking every member that the leader does not track yet.
    pub(super) fn track_members(&mut self) {
        let now_us = self.now.mono_us;
        let next = self.log.last_index() + 1;
        let replicas = self.log.membership().replicas();
        let own = self.id;
        let RoleState::Leader(leader) = &mut self.role else { return };
        for id in replicas.into_iter().filter(|id| *id != own) {
            leader.followers.entry(id).or_insert_with(|| Progress::new(next, now_us));
        }
    }

    /// Takes the next step of a membership change after the commit index has advanced: leaves a
    /// committed joint configuration, or steps down if this leader is no longer a voter. During a
    /// leadership transfer nothing is appended, because the new leader would then lack an entry; it
    /// will leave the joint configuration itself.
    pub(super) fn on_commit_advanced(&mut self) {
        let index = self.log.membership_index();
        let membership = self.log.membership();
        let committed = index <= self.commit;
        let is_transferring = matches!(&self.role, RoleState::Leader(leader) if leader.transfer.is_some());
        if membership.is_joint() && (committed || bugs::has(Bug::JointLeftEarly)) {
            if is_transferring {
                return;
            }
            let next = membership.without_outgoing();
            self.append_membership(next);
        } else if committed && !membership.is_voter(self.id) {
            self.step_down_after_removal();
        }
    }

    /// Steps down because the entry that removes this leader is committed, after telling the most
    /// up-to-date voter to campaign (unless a transfer has already done so). Entries that this
    /// voter lacks are not committed.
    fn step_down_after_removal(&mut self) {
        let membership = Arc::clone(self.log.membership());
        let RoleState::Leader(leader) = &self.role else { return };
        let matched = |id: &ReplicaId| leader.followers.get(id).map_or(0, Progress::counted);
        let furthest = membership.voters.iter().max_by_key(|id| (matched(id), std::cmp::Reverse(**id))).copied();
        let already_sent = leader.transfer.is_some_and(|transfer| transfer.timeout_now_sent);
        if let Some(successor) = furthest
            && !already_sent
        {
            self.send(successor, Body::TimeoutNow);
        }
        self.become_follower(self.term());
    }

    /// Sends the log to a replica that asks for pre-votes, which may have been removed without
    /// knowing it.
    pub(super) fn add_removed_follower(&mut self, from: ReplicaId) {
        let now_us = self.now.mono_us;
        let next = self.log.last_index() + 1;
        if let RoleState::Leader(leader) = &mut self.role {
            leader.followers.entry(from).or_insert_with(|| Progress::new(next, now_us));
        }
    }

    /// Stops tracking removed replicas that have learned of their removal or are silent.
    pub(super) fn drop_removed_followers(&mut self) {
        self.dismiss_removed_followers();
        let now_us = self.now.mono_us;
        let silence_us = self.config.election_us_max;
        let index = self.log.membership_index();
        let membership = self.log.membership();
        let membership = Arc::clone(membership);
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.followers.retain(|id, progress| {
            let informed = progress.matched >= index && progress.commit_sent >= index;
            membership.contains(*id) || !(informed || now_us.saturating_sub(progress.heard_us) > silence_us)
        });
    }

    /// The highest value that a majority has reached, or both majorities in a joint configuration.
    /// `own` is this replica's value, and `of` returns that of any other.
    pub(super) fn reached_by_majority(&self, own: u64, of: impl Fn(ReplicaId) -> u64) -> u64 {
        let value = |id| if id == self.id { own } else { of(id) };
        let membership = self.log.membership();
        if bugs::has(Bug::LearnersCounted) {
            let all = Membership::new(membership.replicas(), BTreeSet::new());
            return all.reached_by_majority(value);
        }
        membership.reached_by_majority(value)
    }
}
