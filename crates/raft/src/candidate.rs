//! Elections: a replica first asks whether it could win one (pre-vote), and only then requests
//! votes.
//!
//! A pre-vote changes nothing at the other replicas. One that was cut off therefore cannot return
//! with a high term and depose a leader that everyone else hears.
//!
//! Pre-votes also tell a removed replica of its removal. If it was away at the time, it sends them
//! to the voters in its outdated log. A leader that receives one replies with the newer log. That
//! leader may have joined later, so pre-votes also go to the extra peers, whose answers do not
//! count. Learners that hear no leader send pre-votes for the same reason.

use std::collections::BTreeSet;

use trine_primitives::ids::{Index, ReplicaId, Term};
use trine_primitives::marks::{Rare, mark};

use super::common::{RaftCore, RoleState};
use super::membership::Membership;
use super::message::{Body, HardState, Message, TERM_MAX};
use super::quorum::Tally;

/// The answers to one round of pre-votes or votes.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Ballot {
    granted: BTreeSet<ReplicaId>,
    refused: BTreeSet<ReplicaId>,
}

impl Ballot {
    /// Records an answer. A voter's first answer is final.
    fn count(&mut self, voter: ReplicaId, granted: bool, membership: &Membership) -> Tally {
        if !self.granted.contains(&voter) && !self.refused.contains(&voter) {
            if granted {
                self.granted.insert(voter)
            } else {
                self.refused.insert(voter)
            };
        }
        membership.tally(&self.granted, &self.refused)
    }
}

impl RaftCore {
    /// Starts a round of pre-votes, because the leader is silent.
    pub(super) fn pre_campaign(&mut self) {
        self.restart_election_timer();
        let mut ballot = Ballot::default();
        if ballot.count(self.id, true, self.log.membership()) == Tally::Won {
            self.campaign(false);
            return;
        }
        self.role = RoleState::PreCandidate(ballot);
        self.send_pre_votes();
    }

    /// Sends pre-votes as a learner, because the leader is silent. A learner cannot be elected, but
    /// a leader that receives the request sends it the entries it has missed, which may include its
    /// removal.
    pub(super) fn seek_leader(&mut self) {
        self.restart_election_timer();
        self.send_pre_votes();
    }

    fn send_pre_votes(&mut self) {
        self.leader = None;
        let last_index = self.log.last_index();
        let last_term = self.log.last_term();
        let others = self.other_voters();
        let extra_peers = self.extra_peers.iter().filter(|replica| !others.contains(replica));
        for replica in others.iter().chain(extra_peers) {
            let message = Message::new(self.term() + 1, Body::PreVote { last_index, last_term });
            self.outbox.push((*replica, message));
        }
    }

    /// Requests votes in the next term. The requests are held until this replica's own vote is
    /// durable. Otherwise a replica that won without it and then crashed would campaign in the same
    /// term again, and could win it twice.
    pub(super) fn campaign(&mut self, transfer: bool) {
        if self.term() >= TERM_MAX {
            // Only a faulty peer can have driven the term this high. The group can no longer elect
            // a leader, but no replica votes twice.
            return;
        }
        let term = self.term() + 1;
        self.become_follower(term);
        self.hard_state = HardState { term, vote: Some(self.id) };
        self.role = RoleState::Candidate(Ballot::default());
        self.stats.elections += 1;
        self.await_election();
        let last_index = self.log.last_index();
        let last_term = self.log.last_term();
        for voter in self.other_voters() {
            let body = Body::Vote { last_index, last_term, transfer };
            self.writes.hold(voter, Message::new(term, body));
        }
    }

    /// Counts this replica's own vote once it is durable, like any other vote, and once a snapshot is installed: no
    /// replica leads without its state.
    pub(super) fn count_own_vote(&mut self) {
        if self.installing.is_none() && self.persistent_state() == self.writes.durable() {
            self.on_vote_reply(self.id, true);
        }
    }

    /// Ends this replica's own round of pre-votes if `rival`, whose log ends with `last`, is the better candidate. Two
    /// replicas that time out together would otherwise grant each other's pre-vote, and then both vote for themselves.
    pub(super) fn yield_to(&mut self, rival: ReplicaId, last: (Term, Index)) {
        let is_better = last > (self.log.last_term(), self.log.last_index()) || rival < self.id;
        if is_better && matches!(self.role, RoleState::PreCandidate(_)) && self.log.membership().is_voter(rival) {
            self.become_follower(self.term());
        }
    }

    pub(super) fn on_pre_vote_reply(&mut self, from: ReplicaId, granted: bool) {
        let RoleState::PreCandidate(ballot) = &mut self.role else { return };
        match ballot.count(from, granted, self.log.membership()) {
            Tally::Won => self.campaign(false),
            Tally::Lost => self.become_follower(self.term()),
            Tally::Open => {}
        }
    }

    pub(super) fn on_vote_reply(&mut self, from: ReplicaId, granted: bool) {
        let RoleState::Candidate(ballot) = &mut self.role else { return };
        match ballot.count(from, granted, self.log.membership()) {
            Tally::Won => self.become_leader(),
            Tally::Lost => {
                mark(Rare::ElectionLost);
                self.become_follower(self.term());
            }
            Tally::Open => {}
        }
    }
}
