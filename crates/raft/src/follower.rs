//! The follower: stores the leader's entries, votes, and notices when the leader falls silent.
//!
//! A follower acknowledges an entry when it is durable, not when it arrives. An append with entries
//! is therefore not answered at once; the next completed write acknowledges everything received
//! before it in a single message. An append without entries (a heartbeat) is answered immediately,
//! with what is durable so far: the leader lease depends on these answers and must not wait for a
//! disk.
//!
//! The exception is a *replay*: the follower has more committed entries than it may apply at once.
//! It then acknowledges further entries only once they are applied, so that the leader's window
//! bounds the unapplied log. Heartbeats are still answered immediately.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, ReplicaId, Term};
use trine_primitives::marks::{Rare, mark};

use super::common::{RaftCore, RoleState};
use super::message::{Body, Entry};

/// A committed entry that a leader has replaced: the replicas that elected it have lost the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error(
    "entry {index} was committed in term {committed}, but {leader}, the leader of term {term}, has another one there, of term {found}"
)]
pub struct Conflict {
    /// Index of the entry.
    pub index: Index,
    /// Its term.
    pub committed: Term,
    /// The term of the entry that the leader has there.
    pub found: Term,
    /// The leader.
    pub leader: ReplicaId,
    /// The leader's term.
    pub term: Term,
}

/// A follower's view of its current leader.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Follower {
    /// The last entry up to which the leader's messages have proven the logs to match.
    pub(super) matched: Index,
    /// The leader's newest heartbeat round.
    round: u64,
    /// The last acknowledgement sent, to avoid repeating it.
    replied_index: Index,
    replied_round: u64,
}

impl RaftCore {
    /// Handles a message that only the leader of the current term sends. Returns false if this
    /// replica already follows another leader: a term never has two, so the message is forged and
    /// must not disturb the real one.
    pub(super) fn follow_leader(&mut self, from: ReplicaId) -> bool {
        let other = self.leader.is_some_and(|leader| leader != from);
        if other || matches!(self.role, RoleState::Leader(_)) {
            return false;
        }
        if !matches!(self.role, RoleState::Follower(_)) {
            self.become_follower(self.term());
        }
        self.leader = Some(from);
        self.leaderless_terms = 0;
        self.stats.saw_leader(self.hard_state.term);
        self.refuse_votes_until_us = self.now.mono_us.saturating_add(self.config.election_us_min);
        self.restart_election_timer();
        true
    }

    pub(super) fn on_append(
        &mut self,
        from: ReplicaId,
        previous: (Index, Term),
        mut entries: Vec<Entry>,
        leader_commit: Index,
        round: u64,
    ) {
        let RoleState::Follower(follower) = &mut self.role else { return };
        follower.round = follower.round.max(round);
        let round = follower.round;
        if self.lacks_state {
            return self.send_when_durable(from, Body::SnapshotNeeded { round });
        }
        if self.installing.is_some() {
            // The snapshot will replace the log once it is durable. Until then, answer that this
            // replica is alive but that no entries match.
            mark(Rare::AppendDuringInstall);
            self.send_when_durable(from, Body::Appended { index: 0, round });
            return;
        }
        let entries_named = entries.iter().map(|entry| (entry.index, entry.term));
        if self.contradicts_commit(from, std::iter::once(previous).chain(entries_named)) {
            return;
        }
        let is_empty = entries.is_empty();
        if !is_empty {
            // The leader has what this replica needs after all.
            self.receiving = None;
        }
        let (mut prev_index, prev_term) = previous;
        if prev_index < self.commit {
            // Every later leader has the entries that are committed here. Skip them: an old message
            // must not undo them.
            mark(Rare::AppendBelowCommit);
            let known = (self.commit - prev_index).min(entries.len() as u64);
            entries.drain(..known as usize);
            prev_index = self.commit;
        } else if self.log.term_at(prev_index) != Some(prev_term) {
            self.reject(from, previous, round);
            return;
        }
        let proven = prev_index + entries.len() as u64;
        if let Some(entry) = entries.last() {
            self.clock.observe(self.now, self.hard_state.term, entry.log_ms);
        }
        self.merge_entries(entries, proven, is_empty);
        let RoleState::Follower(follower) = &mut self.role else { return };
        follower.matched = follower.matched.max(proven);
        // Do not use the end of the log: entries after `proven` may come from a former leader and
        // may never have been committed.
        let known = if bugs::has(Bug::CommitBeyondWhatIsProven) { self.log.last_index() } else { proven };
        self.commit = self.commit.max(leader_commit.min(known));
        self.acknowledge(from, proven, is_empty);
    }

    /// Whether the leader has another entry at an index that is committed here. `leaders` are entries
    /// of its log, in order.
    pub(super) fn contradicts_commit(
        &mut self,
        leader: ReplicaId,
        leaders: impl Iterator<Item = (Index, Term)>,
    ) -> bool {
        let different = {
            let committed = leaders.take_while(|(index, _)| *index <= self.commit);
            let mut known = committed.filter_map(|(index, found)| Some((index, self.log.term_at(index)?, found)));
            known.find(|(_, committed, found)| committed != found)
        };
        if let Some((index, committed, found)) = different {
            let term = self.term();
            self.conflict.get_or_insert(Conflict { index, committed, found, leader, term });
        }
        self.conflict.is_some()
    }

    /// Merges the leader's entries, which end at `proven`, into the log. If this truncates the log,
    /// the writes in flight no longer cover the deleted entries.
    fn merge_entries(&mut self, entries: Vec<Entry>, proven: Index, is_empty: bool) {
        let before = bugs::has(Bug::MembershipKeptWhenCut).then(|| self.log.clone());
        let mut truncated_at = self.log.merge(entries, self.commit);
        if truncated_at.is_some() {
            mark(Rare::SuffixCut);
            if let Some(before) = before {
                self.log.keep_memberships_of(before);
            }
        }
        if bugs::has(Bug::AppendCutsWithoutConflict) && !is_empty {
            truncated_at = self.log.truncate_after(proven);
        }
        if let Some(index) = truncated_at
            && !bugs::has(Bug::CompletionSpeaksForLaterEntries)
        {
            self.writes.truncate(index);
        }
    }

    /// Tells the leader where the logs may match. Entries up to `prev_index` with a term above
    /// `prev_term` cannot be the leader's; committed entries always match.
    fn reject(&mut self, from: ReplicaId, (prev_index, prev_term): (Index, Term), round: u64) {
        let by_term = self.log.last_at_or_below(prev_index, prev_term);
        let committed = (self.commit, self.log.term_at(self.commit).unwrap_or(0));
        let (hint_index, hint_term) = by_term.max(committed);
        self.send(from, Body::Rejected { prev_index, hint_index, hint_term, round });
    }

    /// The last entry that this replica may acknowledge, if it matches the leader's.
    fn last_acknowledgeable(&self) -> Index {
        match self.replay_ack_limit {
            Some(ack_limit) => self.applied.max(ack_limit).min(self.log.durable()),
            None => self.log.durable(),
        }
    }

    fn acknowledge(&mut self, leader: ReplicaId, proven: Index, is_empty: bool) {
        let is_early = bugs::has(Bug::AppendAcknowledgedEarly);
        let last = if is_early { self.log.last_index() } else { self.last_acknowledgeable() };
        let RoleState::Follower(follower) = &mut self.role else { return };
        let index = follower.matched.min(last);
        if index < proven && !is_empty {
            return;
        }
        let round = follower.round;
        // An announced commit index needs no answer unless there is something new to report.
        if is_empty && index <= follower.replied_index && round <= follower.replied_round {
            return;
        }
        follower.replied_index = index;
        follower.replied_round = round;
        self.send_when_durable(leader, Body::Appended { index, round });
    }

    /// Acknowledges the entries that a completed write has made durable, or that a replay has reached.
    pub(super) fn acknowledge_durable(&mut self) {
        if self.lacks_state {
            return;
        }
        if self.installing.is_some() || self.persistent_state() != self.writes.durable() {
            // The term, the vote or a snapshot is not durable yet. The write that makes it durable
            // will acknowledge the entries.
            return;
        }
        let last = self.last_acknowledgeable();
        let (RoleState::Follower(follower), Some(leader)) = (&mut self.role, self.leader) else { return };
        let index = follower.matched.min(last);
        if index > follower.replied_index {
            let round = follower.round;
            follower.replied_index = index;
            follower.replied_round = round;
            self.send_when_durable(leader, Body::Appended { index, round });
        }
    }

    /// Records that the log matches the leader's up to `index`, the end of a snapshot.
    pub(super) fn matched_by_snapshot(&mut self, index: Index) {
        if let RoleState::Follower(follower) = &mut self.role {
            follower.matched = follower.matched.max(index);
        }
    }

    /// Records that another message has told the leader that `index` is durable here.
    pub(super) fn mark_reported(&mut self, index: Index) {
        if let RoleState::Follower(follower) = &mut self.role {
            follower.replied_index = follower.replied_index.max(index);
        }
    }

    pub(super) fn on_pre_vote(&mut self, from: ReplicaId, asked: Term, last: (Term, Index)) {
        let granted = asked > self.term() && !self.refuses_votes() && self.is_up_to_date(last);
        if granted {
            // The answer carries the proposed term, which this replica does not enter.
            let body = Body::PreVoteReply { granted };
            self.outbox.push((from, super::Message::new(asked, body)));
            self.yield_to(from, last);
        } else {
            self.send(from, Body::PreVoteReply { granted });
        }
    }

    pub(super) fn on_vote(&mut self, from: ReplicaId, last: (Term, Index)) {
        let free = (self.hard_state.vote.is_none() || bugs::has(Bug::SecondVoteInATerm)) && self.leader.is_none();
        let granted = (free || self.hard_state.vote == Some(from)) && self.is_up_to_date(last);
        if !granted {
            self.send(from, Body::VoteReply { granted });
            return;
        }
        self.hard_state.vote = Some(from);
        self.await_election();
        if bugs::has(Bug::VoteNotPersisted) {
            self.send(from, Body::VoteReply { granted });
        } else {
            self.send_when_durable(from, Body::VoteReply { granted });
        }
    }

    /// Whether a log that ends with (term, index) has every entry that may be committed (section
    /// 5.4.1 of the Raft paper).
    fn is_up_to_date(&self, last: (Term, Index)) -> bool {
        bugs::has(Bug::VoteWithoutLogCheck) || last >= (self.log.last_term(), self.log.last_index())
    }

    /// Campaigns because the leader is transferring leadership to this replica.
    pub(super) fn on_timeout_now(&mut self, from: ReplicaId) {
        let follows = self.leader == Some(from) && matches!(self.role, RoleState::Follower(_));
        if follows && self.is_voter() {
            // `true` marks a transfer, in which voters vote although they have just heard a leader.
            self.campaign(true);
        }
    }
}
