//! State and code that all roles share: term, log, clock, and the handling of inputs and outputs.
//!
//! Every message first passes `RaftCore::check_term`, which alone decides what the message's term
//! does to this replica. The roles never look at it.

use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId, Now, ReplicaId, Term};
use trine_primitives::marks::{Rare, mark};

use super::archive::{Archive, ArchiveIo};
use super::candidate::Ballot;
use super::config::Config;
use super::follower::{Conflict, Follower};
use super::leader::Leader;
use super::log::{Log, Unsubmitted, entry_bytes};
use super::log_clock::LogClock;
use super::membership::Membership;
use super::message::{Body, Entry, HardState, Message};
use super::random::Random;
use super::ready::{Persist, Ready, Snapshot, Stage};
use super::receiving::Receiving;
use super::stats::Stats;
use super::writes::Writes;
use super::{InitialState, Role};

/// How often the election timeout doubles. Four times the timeout is enough for disks that take two seconds per sync.
const BACKOFF_DOUBLINGS_MAX: u32 = 2;

/// The role with its own state, which a change of role discards.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Hash))]
pub(super) enum RoleState {
    Follower(Follower),
    PreCandidate(Ballot),
    Candidate(Ballot),
    Leader(Box<Leader>),
}

impl RoleState {
    pub(super) fn kind(&self) -> Role {
        match self {
            RoleState::Follower(_) => Role::Follower,
            RoleState::PreCandidate(_) => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct RaftCore {
    pub(super) config: Config,
    /// This replica as other replicas address it.
    pub(super) id: ReplicaId,
    /// The latest time that any input has reported.
    pub(super) now: Now,
    pub(super) hard_state: HardState,
    pub(super) role: RoleState,
    /// The leader of `hard_state.term`.
    pub(super) leader: Option<ReplicaId>,
    pub(super) log: Log,
    pub(super) commit: Index,
    /// The highest commit index that a leader has sent.
    pub(super) announced_commit: Index,
    pub(super) applied: Index,
    /// Set during a replay, in which committed entries are left for a later call of `ready`: the last entry that may be
    /// acknowledged before it is applied.
    pub(super) replay_ack_limit: Option<Index>,
    pub(super) clock: LogClock,
    pub(super) random: Random,
    /// Replicas that receive pre-vote requests in addition to the voters.
    pub(super) extra_peers: Vec<ReplicaId>,
    /// When this replica campaigns unless it hears from a leader.
    pub(super) election_deadline_us: u64,
    /// The number of terms that this replica has entered since it last knew a leader.
    pub(super) leaderless_terms: u32,
    /// Until this time the replica refuses to vote: it heard a leader, or may have forgotten that
    /// it did.
    pub(super) refuse_votes_until_us: u64,
    pub(super) writes: Writes,
    pub(super) outbox: Vec<(ReplicaId, Message)>,
    /// A complete snapshot that has not been handed out yet.
    pub(super) restore: Option<Snapshot>,
    /// A committed entry that a leader has replaced. No entries are accepted any more.
    pub(super) conflict: Option<Conflict>,
    /// Index of the snapshot that is being made durable. No entries are accepted until it is.
    pub(super) installing: Option<Index>,
    pub(super) stats: Stats,
    /// The snapshot in pieces that is arriving.
    pub(super) receiving: Option<Receiving>,
    /// About how large a snapshot would be.
    pub(super) state_bytes: u64,
    /// The compacted entries that this leader keeps for a follower.
    pub(super) archive: Option<Archive>,
    /// Work on the archive that `ready` has not handed out yet.
    pub(super) archive_io: Vec<ArchiveIo>,
    pub(super) is_short_of_space: bool,
    /// Numbers the pieces that are staged.
    pub(super) stage_ticket: u64,
    /// The piece to be staged next.
    pub(super) stage: Option<Stage>,
    /// The state store may have staged pieces.
    pub(super) is_staged: bool,
    /// The applied state was discarded: see `discard`.
    pub(super) lacks_state: bool,
    /// What takes the place of a discarded state. None while an older version may run, which discards nothing.
    pub(super) empty_state: Option<Bytes>,
}

impl RaftCore {
    pub(super) fn new(config: Config, initial: InitialState, now: Now) -> Self {
        config.check();
        let InitialState { hard_state, base, entries, applied } = initial;
        let initial_membership = Arc::new(Membership::initial(&config.voters));
        let log = Log::new(base, entries, initial_membership);
        let clock = LogClock::new(now, log.last_times());
        let base = log.base().index;
        let last = log.last_index();
        assert!(base <= applied && applied <= last, "applied {applied} is outside {base}..={last}");
        assert!(log.last_term() <= hard_state.term, "term {} on disk, {} in the log", hard_state.term, log.last_term());
        // Mix the node's name into the seed: replicas with equal timeouts would campaign in
        // lockstep.
        let seed = config
            .id
            .as_str()
            .bytes()
            .fold(config.seed, |seed, byte| seed.wrapping_mul(0x100_0000_01b3).wrapping_add(u64::from(byte)));
        let mut core = Self {
            id: config.replica(),
            now,
            hard_state,
            role: RoleState::Follower(Follower::default()),
            leader: None,
            log,
            commit: applied,
            announced_commit: 0,
            applied,
            replay_ack_limit: None,
            clock,
            random: Random::new(seed),
            extra_peers: Vec::new(),
            election_deadline_us: now.mono_us,
            leaderless_terms: 0,
            refuse_votes_until_us: now.mono_us.saturating_add(config.election_us_min),
            writes: Writes::new(hard_state),
            outbox: Vec::new(),
            restore: None,
            conflict: None,
            installing: None,
            stats: Stats::default(),
            receiving: None,
            state_bytes: 0,
            archive: None,
            archive_io: Vec::new(),
            is_short_of_space: false,
            stage_ticket: 0,
            stage: None,
            is_staged: false,
            lacks_state: false,
            empty_state: None,
            config,
        };
        if bugs::has(Bug::VoteRightAfterRestart) {
            core.refuse_votes_until_us = now.mono_us;
        }
        if core.log.membership().all_voters().len() > 1 {
            core.start_election_timer();
        } else if core.log.membership_has_changed() && !bugs::has(Bug::SoleVoterCampaignsAtOnce) {
            // The leader that removed the other voters may be one of them, and still have its lease.
            core.election_deadline_us = core.refuse_votes_until_us;
        }
        // Otherwise this is a group of one, which has no leader to wait for and campaigns at once.
        core
    }

    /// Sets the first timeout after a start. All voters refuse votes for `election_us_min` after
    /// starting, so the preferred leader waits slightly longer than that, to allow for voters that
    /// started after it.
    fn start_election_timer(&mut self) {
        self.restart_election_timer();
        let min_us = self.config.election_us_min;
        let now_us = self.now.mono_us;
        self.election_deadline_us = match self.config.preferred_leader {
            Some(preferred) if preferred == self.config.id => now_us.saturating_add(min_us + min_us / 4),
            Some(_) => self.election_deadline_us.saturating_add(min_us * 2 / 3),
            None => self.election_deadline_us,
        };
    }

    pub(super) fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Whether the newest committed entry is of the current term. Only then does a leader know how
    /// far the log is committed.
    pub(super) fn committed_in_term(&self) -> bool {
        self.log.term_at(self.commit) == Some(self.hard_state.term)
    }

    pub(super) fn advance(&mut self, now: Now) {
        self.now = Now { mono_us: self.now.mono_us.max(now.mono_us), wall_ms: now.wall_ms };
        self.clock.poll(self.now);
    }

    pub(super) fn tick(&mut self, now: Now) {
        self.advance(now);
        match self.role {
            RoleState::Leader(_) => self.tick_leader(),
            _ if self.now.mono_us < self.election_deadline_us => {}
            _ if self.is_voter() => self.pre_campaign(),
            _ if self.is_learner() || self.awaits_removal() => self.seek_leader(),
            _ => {}
        }
    }

    pub(super) fn rests(&self, until_us: u64) -> bool {
        let is_committed = self.commit == self.log.last_index();
        match &self.role {
            RoleState::Leader(leader) => {
                is_committed && leader.rests(self.commit, self.config.election_us_max, until_us)
            }
            _ if self.replay_ack_limit.is_some() => false,
            _ if !self.is_voter() && !self.is_learner() => true,
            _ => is_committed && self.leader.is_some() && self.election_deadline_us >= until_us,
        }
    }

    pub(super) fn postpone_election(&mut self, now: Now) {
        self.advance(now);
        let is_preferred = self.config.preferred_leader == Some(self.config.id);
        if !is_preferred && self.election_deadline_us < self.now.mono_us.saturating_add(self.config.election_us_min) {
            self.restart_election_timer();
        }
    }

    pub(super) fn step(&mut self, now: Now, from: NodeId, message: Message) {
        self.advance(now);
        // Drop messages for another incarnation of this node. The sender may be unknown here: it
        // may have a newer membership than this replica.
        let ours = from != self.id.node && message.to == self.id.incarnation;
        let from = ReplicaId { node: from, incarnation: message.from };
        if !ours || !message.is_well_formed() || !self.check_term(from, &message) {
            return;
        }
        match message.body {
            Body::PreVote { last_index, last_term } => {
                self.add_removed_follower(from);
                self.on_pre_vote(from, message.term, (last_term, last_index));
            }
            Body::PreVoteReply { granted } => self.on_pre_vote_reply(from, granted),
            Body::Vote { last_index, last_term, .. } => self.on_vote(from, (last_term, last_index)),
            Body::VoteReply { granted } => self.on_vote_reply(from, granted),
            Body::Append { prev_index, prev_term, entries, commit, round, log_time_ms, outages_counted } => {
                if self.follow_leader(from) {
                    self.clock.observe(self.now, self.hard_state.term, log_time_ms);
                    if outages_counted {
                        self.clock.rule_out_lost_time();
                    }
                    self.announced_commit = self.announced_commit.max(commit);
                    self.on_append(from, (prev_index, prev_term), entries, commit, round);
                }
            }
            Body::Appended { index, round } => self.on_appended(from, index, round),
            Body::Rejected { prev_index, hint_index, hint_term, round } => {
                self.on_rejected(from, prev_index, (hint_index, hint_term), round);
            }
            Body::SnapshotReply { index, installed: true, .. } => self.on_appended(from, index, 0),
            Body::SnapshotReply { installed: false, .. } => {}
            Body::Removed { end } => {
                if self.follow_leader(from) {
                    self.on_removed(from, end);
                }
            }
            Body::TimeoutNow => self.on_timeout_now(from),
            Body::Piece { number, offset, data, end } => {
                if self.follow_leader(from) {
                    self.on_piece(from, number, offset, data, end);
                }
            }
            Body::PieceReply { number, next_offset } => self.on_piece_reply(from, number, next_offset),
            Body::SnapshotNeeded { round } => self.on_snapshot_needed(from, round),
        }
    }

    /// Compares the message's term with this replica's, and adopts a newer one. Returns false if
    /// the message needs no further handling.
    fn check_term(&mut self, from: ReplicaId, message: &Message) -> bool {
        let own = self.term();
        match message.body {
            // Pre-vote requests and grants refer to a future term, which no replica enters because of them.
            Body::PreVote { .. } => return true,
            Body::PreVoteReply { granted: true } => return message.term == own + 1,
            Body::PreVoteReply { granted: false } if message.term <= own => return true,
            // A candidate that does not hear the leader must not depose it, so even its term is
            // ignored.
            Body::Vote { transfer: false, .. } if self.refuses_votes() => {
                mark(Rare::VoteRefusedUnderLease);
                return false;
            }
            _ => {}
        }
        if message.term > own {
            self.become_follower(message.term);
            if matches!(message.body, Body::PreVoteReply { .. }) {
                // The sender is in an election of its own, which another pre-vote would only disturb.
                self.await_election();
            }
        } else if message.term < own
            && !(bugs::has(Bug::DeposedLeaderFollowed) && matches!(message.body, Body::Append { .. }))
        {
            self.answer_stale_sender(from, &message.body);
            return false;
        }
        true
    }

    /// Tells a leader or candidate of an earlier term about the current one. Otherwise a replica
    /// that reached a higher term in an election it lost would stay cut off for good: it ignores
    /// the leader, and all others ignore it.
    fn answer_stale_sender(&mut self, from: ReplicaId, body: &Body) {
        match body {
            Body::Append { .. } | Body::Piece { .. } => {
                mark(Rare::OldLeaderCorrected);
                self.send(from, Body::Rejected { prev_index: 0, hint_index: 0, hint_term: 0, round: 0 });
            }
            Body::Vote { .. } => self.send(from, Body::VoteReply { granted: false }),
            _ => {}
        }
    }

    /// Becomes a follower in `term`, whose leader is not known yet.
    pub(super) fn become_follower(&mut self, term: Term) {
        assert!(term >= self.term(), "term {} after {}", term, self.term());
        if term > self.term() {
            self.hard_state = HardState { term, vote: None };
            self.leaderless_terms = self.leaderless_terms.saturating_add(1);
            self.writes.drop_held();
            self.receiving = None;
        }
        if matches!(self.role, RoleState::Leader(_)) {
            // Readers rely on this leader's lease until it expires, so refuse to elect a successor before then.
            let promised_us = self.lease_until_us().unwrap_or(0);
            self.refuse_votes_until_us = self.refuse_votes_until_us.max(promised_us);
            self.restart_election_timer();
        }
        // The next leader has to learn of all entries here, or it would resend them, or even send a snapshot.
        self.replay_ack_limit = self.replay_ack_limit.map(|_| self.log.last_index());
        self.leader = None;
        self.role = RoleState::Follower(Follower::default());
    }

    pub(super) fn refuses_votes(&self) -> bool {
        matches!(self.role, RoleState::Leader(_)) || self.now.mono_us < self.refuse_votes_until_us
    }

    pub(super) fn restart_election_timer(&mut self) {
        self.set_election_timer(0);
    }

    /// Gives the election of the current term time to finish. An election takes two syncs in a row, so
    /// with slow disks a fixed timeout would end every one of them. The time doubles after each that has failed.
    pub(super) fn await_election(&mut self) {
        self.set_election_timer(self.backoff_doublings());
    }

    fn set_election_timer(&mut self, doublings: u32) {
        let timeout_us = self.random.between(self.config.election_us_min, self.config.election_us_max);
        self.election_deadline_us = self.now.mono_us.saturating_add(timeout_us << doublings);
    }

    fn backoff_doublings(&self) -> u32 {
        if bugs::has(Bug::ElectionsDoNotBackOff) {
            return 0;
        }
        self.leaderless_terms.saturating_sub(1).min(BACKOFF_DOUBLINGS_MAX)
    }

    pub(super) fn other_voters(&self) -> Vec<ReplicaId> {
        self.log.membership().all_voters().into_iter().filter(|voter| *voter != self.id).collect()
    }

    /// Whether there is no other voter.
    pub(super) fn is_alone(&self) -> bool {
        let membership = self.log.membership();
        membership.voters.iter().chain(&membership.outgoing).all(|voter| *voter == self.id)
    }

    /// Whether this replica is a voter, which it must be to campaign. It answers vote requests in
    /// any case, because the candidate may have a newer membership. A voter that an entry removes
    /// stays one until that entry is committed: it may be the only replica that holds the entry,
    /// and the old majority may need its vote.
    pub(super) fn is_voter(&self) -> bool {
        self.log.is_voter(self.id, self.commit)
    }

    /// Whether this replica is a learner, as far as it knows.
    fn is_learner(&self) -> bool {
        self.log.membership().learners.contains(&self.id)
    }

    /// Sends a message that promises nothing, or only what is already durable.
    pub(super) fn send(&mut self, to: ReplicaId, body: Body) {
        self.outbox.push((to, Message::new(self.term(), body)));
    }

    /// Sends a message that depends on the current term and vote, once both are durable.
    pub(super) fn send_when_durable(&mut self, to: ReplicaId, body: Body) {
        if self.persistent_state() == self.writes.durable() {
            self.send(to, body);
        } else {
            self.writes.hold(to, Message::new(self.term(), body));
        }
    }

    /// The term and vote that belong on disk.
    pub(super) fn persistent_state(&self) -> HardState {
        let vote = if bugs::has(Bug::VoteNotPersisted) { None } else { self.hard_state.vote };
        HardState { term: self.term(), vote }
    }

    pub(super) fn persisted(&mut self, now: Now, sequence: u64) {
        self.advance(now);
        let was_voting =
            self.leader.is_none() && self.hard_state.vote.is_some() && self.hard_state != self.writes.durable();
        let write_us = self.writes.waiting_us(self.now.mono_us).min(self.config.election_us_max.saturating_mul(2));
        let mut completed = self.writes.complete(sequence);
        if was_voting && !bugs::has(Bug::ElectionsDoNotBackOff) {
            // The others hear of the vote only now. If their disks are like this one, they need up to two writes to answer.
            let patience_us = (self.config.election_us_min << self.backoff_doublings()) + 2 * write_us;
            let answered_us = self.now.mono_us.saturating_add(patience_us);
            self.election_deadline_us = self.election_deadline_us.max(answered_us);
        }
        self.log.mark_durable(completed.last);
        self.outbox.append(&mut completed.released);
        if completed.snapshot.is_some() && completed.snapshot == self.installing {
            self.installing = None;
            if !self.lacks_state {
                self.snapshot_installed();
            }
        }
        match &mut self.role {
            RoleState::Follower(_) => self.acknowledge_durable(),
            RoleState::Candidate(_) => self.count_own_vote(),
            RoleState::Leader(leader) => {
                leader.ack_times.on_acknowledged(self.log.durable(), self.now.mono_us);
                self.advance_commit();
            }
            RoleState::PreCandidate(_) => {}
        }
    }

    /// Handles that the terms and votes up to a write are durable, while a snapshot before them is
    /// not.
    pub(super) fn votes_persisted(&mut self, now: Now, sequence: u64) {
        self.advance(now);
        self.writes.complete_votes(sequence);
        // A candidate asks for votes only after the snapshot: it could not lead without its state.
        if !matches!(self.role, RoleState::Candidate(_)) {
            self.outbox.extend(self.writes.release_up_to(sequence));
        }
    }

    pub(super) fn ready(&mut self, now: Now, apply_bytes_left: &mut usize) -> Option<Ready> {
        self.advance(now);
        self.replicate();
        self.discard_unused_archive();
        let piece_wanted = self.send_pieces();
        let stage = self.stage.take().filter(|_| self.receiving.is_some());
        let discard = self.take_discard();
        let has_snapshot_work = piece_wanted.is_some() || stage.is_some() || discard || !self.archive_io.is_empty();
        if !has_snapshot_work && !self.has_output() {
            return None;
        }
        let committed = self.take_committed(apply_bytes_left);
        let restore = self.restore.take();
        let persist = self.take_persist(restore.as_ref());
        if persist.is_none() && self.writes.holds_any() {
            self.outbox.extend(self.writes.release_held());
        }
        let messages = self.take_messages();
        let reads = self.take_reads();
        let archive = std::mem::take(&mut self.archive_io);
        Some(Ready { persist, messages, restore, committed, reads, piece_wanted, stage, discard, archive })
    }

    /// The last entry that is both committed and durable here.
    fn last_applicable(&self) -> Index {
        self.commit.min(self.log.durable())
    }

    /// Hands out the next entries to apply. A leader gets all of them, because its clients wait for them.
    fn take_committed(&mut self, bytes_left: &mut usize) -> Vec<Entry> {
        let (first, last) = (self.applied + 1, self.last_applicable());
        if first > last || matches!(self.role, RoleState::Leader(_)) {
            self.applied = last;
        } else {
            for entry in self.log.range(first, last) {
                if *bytes_left == 0 {
                    mark(Rare::AppliedInParts);
                    break;
                }
                *bytes_left = bytes_left.saturating_sub(entry_bytes(entry));
                self.applied = entry.index;
            }
        }
        let was_replaying = self.replay_ack_limit.is_some();
        let ack_limit = self.replay_ack_limit.unwrap_or(self.log.durable());
        self.replay_ack_limit = (self.applied < last).then_some(ack_limit);
        if was_replaying {
            self.acknowledge_durable();
        }
        self.log.copy(first, self.applied)
    }

    /// Whether there may be something to write, send, apply or answer. Most calls of `ready` find nothing.
    fn has_output(&self) -> bool {
        !self.outbox.is_empty()
            || self.applied != self.last_applicable()
            || self.replay_ack_limit.is_some()
            || self.log.has_unsubmitted()
            || self.persistent_state() != self.writes.submitted()
            || self.restore.is_some()
            || self.writes.holds_any()
            || matches!(&self.role, RoleState::Leader(leader) if leader.reads.len() > 0)
    }

    /// Empties the outbox, which keeps its memory.
    fn take_messages(&mut self) -> Vec<(NodeId, Message)> {
        if self.outbox.is_empty() {
            return Vec::new();
        }
        let (own, mut messages) = (self.id, Vec::with_capacity(self.outbox.len()));
        // An earlier incarnation of this node may still be a member. It no longer exists, so send it nothing.
        for (to, message) in self.outbox.drain(..).filter(|(to, _)| to.node != own.node) {
            messages.push((to.node, Message { from: own.incarnation, to: to.incarnation, ..message }));
        }
        messages
    }

    fn take_persist(&mut self, snapshot: Option<&Snapshot>) -> Option<Persist> {
        let state = self.persistent_state();
        let hard_state = (state != self.writes.submitted()).then_some(state);
        let Unsubmitted { truncate_from, entries } = self.log.take_unsubmitted();
        if hard_state.is_none() && truncate_from.is_none() && entries.is_empty() && snapshot.is_none() {
            return None;
        }
        let last = entries.last().map_or(0, |entry| entry.index);
        let snapshot_index = snapshot.map(|snapshot| snapshot.meta.index);
        let sequence = self.writes.begin(self.now.mono_us, last, hard_state, snapshot_index);
        Some(Persist { sequence, hard_state, truncate_from, entries, snapshot: snapshot.cloned() })
    }
}
