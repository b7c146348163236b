//! Raft consensus over opaque bytes, with no clock, socket or disk of its own.
//!
//! A group of replicas keeps one log. Each entry is a command for a state machine. Every replica
//! applies the same entries in the same order, so all replicas reach the same state, and the group
//! keeps working as long as a majority is alive.
//!
//! # Raft in brief
//!
//! Time is divided into **terms**. Each term has at most one **leader**, elected by a majority; no
//! replica votes twice in a term. Clients send commands to the leader, which appends them to its
//! log and sends them to the **followers**. An entry is **committed** once a majority holds it
//! durably. Every later leader has it: the majority that elects a leader includes a replica that
//! holds the entry, and a replica never votes for a candidate whose log is behind its own.
//!
//! A follower's log may diverge from the leader's, because a former leader sent it entries that
//! were never committed. The leader finds the last point where the two logs agree, and the follower
//! replaces everything after it. A follower that needs entries the leader has already discarded
//! receives the state itself, as a **snapshot**.
//!
//! The algorithm is from Ongaro and Ousterhout, *In Search of an Understandable Consensus
//! Algorithm* (2014). Pre-vote and leadership transfer are from Ongaro's thesis (sections 9.6 and
//! 3.10).
//!
//! ```text
//!                  silence                  a majority would         a majority did
//!   Follower ------------------> PreCandidate --------> Candidate --------> Leader
//!     ^  ^                           |                     |                  |
//!     |  +---- refused, or a leader is heard --------------+                  |
//!     +---- a higher term, no majority heard, or a stalled disk --------------+
//! ```
//!
//! # Usage
//!
//! Nothing here blocks, reads a clock or touches a disk. An input ([`Raft::step`], [`Raft::tick`],
//! [`Raft::propose`], [`Raft::persisted`] and others) changes the state. [`Raft::ready`] then
//! returns the work to do, in the order of its fields.
//!
//! A message that makes a promise is held back until the write behind the promise is durable. This
//! covers votes, acknowledgements, and vote requests, which rest on the candidate's vote for
//! itself. Other messages leave at once: a leader sends entries while its own disk is still writing
//! them, and counts its own copy only once that copy is durable.
//!
//! # Invariants
//!
//! - Each term has at most one leader. A leader never overwrites its own log. Two logs with the
//!   same (index, term) are equal up to that entry. Every later leader has every committed entry
//!   (figure 3 of the paper). Randomised runs in `tests` check all of this.
//! - Term and vote form one record, which is durable before any message that depends on it leaves.
//! - A leader commits by counting replicas only for entries of its own term (figure 8). It
//!   therefore starts its term with a **no-op**, so that it need not wait for a client. Until the
//!   no-op is committed, the leader does not know how far the log is committed
//!   ([`Raft::committed_in_term`]).
//! - A follower commits no further than an append has *proven* its log to match, and truncates its
//!   log only at a conflicting entry.
//! - The completion of a write covers only the entries that the write carried, never entries that
//!   have replaced them since.
//! - Until [`Raft::lease_until_us`] no other replica can be elected in a later term: a replica that
//!   heard the leader, or that restarted and may have forgotten it, refuses votes for the shortest
//!   election timeout. The exception is an election that the leader itself requested; it gives up
//!   its lease first.
//! - Log time and elapsed time never decrease along the log, and both run no faster than the leader's
//!   monotonic clock, except after all replicas were down.
//!
//! # Where to find what
//!
//! | file | contents |
//! | --- | --- |
//! | `common` | state and code that all roles share; the only place that reacts to a message's term |
//! | `follower`, `candidate`, `leader` | the roles |
//! | `replication`, `progress`, `ack_times`, `congestion` | what a leader sends, and what it knows of each follower |
//! | `catch_up`, `archive` | entries for a follower that is behind |
//! | `membership`, `change` | who takes part, and how that changes |
//! | `discard` | how a removed replica frees its space |
//! | `reads` | linearizable reads without a log entry |
//! | `sending`, `pace`, `receiving` | snapshots in pieces |
//! | `log`, `writes`, `snapshot`, `log_clock`, `wall_clock`, `quorum` | building blocks that can be read on their own |
//!
//! Each file in `scripts/` shows one scenario.
//!
//! # Caveats
//!
//! - A follower that has lost entries it acknowledged is not repaired. The leader notices it, counts
//!   it for no majority, and repeats its probe with each heartbeat but sends no entries; the group
//!   continues with the other replicas.
//! - If a majority has lost committed entries, it can elect a leader without them. A replica that has
//!   them notices the [`Conflict`] and goes no further.
//! - Under a partial partition, a group in which no replica hears a majority has no leader. A
//!   leader that hears a majority stays leader even if clients cannot reach it. Plain Raft does no
//!   better.
//! - Messages are neither signed nor encrypted. [`Raft::step`] tolerates any message from any
//!   sender, but a voter that lies can break the guarantees: Raft assumes crashes, not malice.

mod ack_times;
mod archive;
mod candidate;
mod catch_up;
mod change;
mod common;
mod config;
mod congestion;
mod discard;
mod follower;
mod invariants;
mod leader;
mod log;
mod log_clock;
mod membership;
mod message;
mod pace;
mod progress;
mod quorum;
mod random;
mod reads;
mod ready;
mod receiving;
mod replication;
mod sending;
mod snapshot;
mod stats;
mod wall_clock;
mod writes;

use std::collections::BTreeSet;

pub use archive::ArchiveIo;
use bytes::Bytes;
pub use change::ChangeError;
use common::{RaftCore, RoleState};
pub use config::Config;
pub use follower::Conflict;
pub use log::ENTRY_OVERHEAD_BYTES;
pub use membership::{LEARNERS_MAX, Membership};
pub use message::{Body, Entry, HardState, INDEX_MAX, Message, SnapshotMeta, TERM_MAX};
pub use quorum::VOTERS_MAX;
pub use reads::ReadError;
pub use ready::{Persist, PieceWanted, Ready, Snapshot, Stage};
pub use sending::Piece;
pub use stats::Stats;
use trine_primitives::ids::{Index, NodeId, Now, ReplicaId, Term};

/// The state that storage recovered when the node started.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InitialState {
    /// Term and vote.
    pub hard_state: HardState,
    /// The entry before the first one in the log.
    pub base: SnapshotMeta,
    /// The entries after `base`, with consecutive indexes and terms that never decrease.
    pub entries: Vec<Entry>,
    /// The last entry that the state machine has applied: at or after `base`, and in the log.
    pub applied: Index,
}

/// The current role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Receives entries from a leader, or waits for one.
    Follower,
    /// Asks whether it could win an election.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Accepts proposals.
    Leader,
}

/// A leader's view of another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    /// The replica.
    pub replica: ReplicaId,
    /// The last entry up to which its log is known to match, durably.
    pub matched: Index,
    /// Whether it lacks entries that it had confirmed. It then counts for no majority.
    pub lost: bool,
    /// Whether it has replied within the longest election timeout.
    pub active: bool,
    /// How long it takes to acknowledge an entry, in microseconds. None until it has acknowledged a few.
    pub ack_us: Option<u64>,
}

/// Why a proposal was rejected. A rejected proposal is never committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another replica leads, or none does.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<NodeId>,
    },
    /// [`Config::uncommitted_bytes_max`] is reached: followers or disks are falling behind.
    #[error("too many bytes of proposals are uncommitted")]
    Overloaded,
    /// Leadership is being transferred; retry with the new leader.
    #[error("leadership is being transferred")]
    Transferring,
}

/// One replica of one group. Start with the [module documentation](self).
#[derive(Clone, Debug)]
pub struct Raft {
    core: RaftCore,
}

impl Raft {
    /// Creates a replica that continues from the recovered state.
    ///
    /// # Panics
    /// If the configuration is unsafe ([`Config::check`]) or `initial` is inconsistent.
    pub fn new(config: Config, initial: InitialState, now: Now) -> Self {
        Self { core: RaftCore::new(config, initial, now) }
    }

    /// Tells the replica that time has passed. Call it at least a few times per heartbeat interval, unless it
    /// [rests](Raft::rests).
    pub fn tick(&mut self, now: Now) {
        self.core.tick(now);
    }

    /// Whether the whole log is committed and known to be, and no tick before this instant has work.
    pub fn rests(&self, until_us: u64) -> bool {
        self.core.rests(until_us)
    }

    /// Takes the place of [`Raft::tick`] while a replica that does not lead must not stand for election. Afterwards the
    /// preferred leader stands first.
    pub fn postpone_election(&mut self, now: Now) {
        self.core.postpone_election(now);
    }

    /// Handles a message. Messages may arrive in any order, more than once, and from strangers.
    pub fn step(&mut self, now: Now, from: NodeId, message: Message) {
        self.core.step(now, from, message);
    }

    /// Appends a command to the log. The command is committed if [`Ready::committed`] returns an
    /// entry with this index *and the current term*. If another entry appears at that index, the
    /// command is lost for good.
    ///
    /// # Errors
    /// [`ProposeError`]: the command was not appended.
    pub fn propose(&mut self, now: Now, data: Bytes) -> Result<Index, ProposeError> {
        self.core.propose(now, data)
    }

    /// Bytes of the log entries in memory, including [`ENTRY_OVERHEAD_BYTES`] for each.
    pub fn log_bytes(&self) -> usize {
        self.core.log.bytes()
    }

    /// Reports that the write with this sequence number, and all before it, are durable.
    ///
    /// # Panics
    /// If no such write was handed out.
    pub fn persisted(&mut self, now: Now, sequence: u64) {
        self.core.persisted(now, sequence);
    }

    /// Reports that the terms and votes ([`Persist::hard_state`]) of all writes up to this one are
    /// durable. The caller may write them ahead of the rest while a snapshot takes long. The writes
    /// must then come without them, or an older vote would replace a newer one.
    pub fn votes_persisted(&mut self, now: Now, sequence: u64) {
        self.core.votes_persisted(now, sequence);
    }

    /// Sets about how large a snapshot would be. A follower that has given one up gets the next one early if that is
    /// much smaller.
    pub fn set_state_bytes(&mut self, bytes: u64) {
        self.core.state_bytes = bytes;
    }

    /// Whether a follower is getting a snapshot in pieces. While one does, each checkpoint must leave the whole state
    /// in the state store, new bodies included, because the pieces are read from there.
    pub fn sends_pieces(&self) -> bool {
        matches!(&self.core.role, RoleState::Leader(leader) if leader.sending.is_some())
    }

    /// The node that is receiving a snapshot from this leader, and the bytes that it has confirmed.
    pub fn snapshot_progress(&self) -> Option<(NodeId, u64)> {
        let RoleState::Leader(leader) = &self.core.role else { return None };
        leader.sending.as_ref().map(sending::Sending::progress)
    }

    /// Asks the follower that gets a snapshot whether its log reaches the base of this leader's log after all, which
    /// ends the snapshot. A new leader assumes the worst of a follower that has been silent.
    pub fn probe_snapshot_receiver(&mut self, now: Now) {
        self.core.probe_snapshot_receiver(now);
    }

    /// Supplies the piece that [`Ready::piece_wanted`] asked for. None if the state store has lost its position, so
    /// that the snapshot has to begin again.
    pub fn provide_piece(&mut self, now: Now, number: u64, piece: Option<Piece>) {
        self.core.provide_piece(now, number, piece);
    }

    /// Supplies the entries that [`ArchiveIo::Read`] asked for: at least one, beginning with `from`.
    pub fn provide_archived(&mut self, from: Index, entries: Vec<Entry>) {
        self.core.provide_archived(from, entries);
    }

    /// Reports that storage has lost the archive. The followers that need it get a snapshot.
    pub fn give_up_archive(&mut self) {
        self.core.give_up_archive();
    }

    /// Says whether this node is short of space. It keeps no archive meanwhile.
    pub fn set_short_of_space(&mut self, is_short: bool) {
        self.core.is_short_of_space = is_short;
        if is_short {
            self.core.give_up_archive();
        }
    }

    /// Reports that what [`Ready::stage`] asked for is done. If the bytes were not `written`, because they cannot be
    /// read or the disk is full, what is staged is discarded, and the leader has to begin again.
    pub fn staged(&mut self, now: Now, ticket: u64, written: bool) {
        self.core.staged(now, ticket, written);
    }

    /// Discards the entries up to `index`, which the state store already holds durably. Returns the
    /// new base of the log. It may be earlier than `index` while a follower is receiving a snapshot
    /// and will need the entries after that snapshot.
    ///
    /// # Panics
    /// If `index` is not applied.
    pub fn compact(&mut self, index: Index) -> SnapshotMeta {
        self.core.compact(index)
    }

    /// Whether the leader keeps entries up to `index` on disk for a follower that lacks them.
    pub fn has_archived(&self, index: Index) -> bool {
        self.core.has_archived(index)
    }

    /// Transfers leadership to the most up-to-date follower. The leader gives up its lease and
    /// refuses proposals at once, and tells the follower to campaign as soon as it has the whole
    /// log. The transfer is abandoned after an election timeout. Does nothing if this replica does
    /// not lead, is the only voter, or hears from no other.
    pub fn transfer(&mut self, now: Now) {
        self.core.transfer(now);
    }

    /// Transfers leadership to `target`. Does nothing if that follower is silent or lacks a
    /// committed entry.
    pub fn transfer_to(&mut self, now: Now, target: NodeId) {
        self.core.transfer_to(now, target);
    }

    /// Changes the membership, passing through a joint configuration if the voters change. The
    /// change is complete when [`Raft::membership`] is the requested one and
    /// [`Raft::change_in_progress`] is false. It may be lost if this leader is deposed first.
    ///
    /// # Errors
    /// [`ChangeError`]: nothing has changed.
    pub fn change_membership(
        &mut self,
        now: Now,
        voters: BTreeSet<ReplicaId>,
        learners: BTreeSet<ReplicaId>,
    ) -> Result<Index, ChangeError> {
        self.core.change_membership(now, voters, learners)
    }

    /// Whether this replica has applied its own removal, and still has the group's state.
    pub fn can_discard_state(&self) -> bool {
        self.core.can_discard_state()
    }

    /// Allows removed replicas to discard their state, and gives the one that takes its place.
    pub fn set_empty_state(&mut self, empty: Bytes) {
        self.core.empty_state = Some(empty);
    }

    /// Replaces the state with the empty one, which [`Ready`] hands out like a snapshot from the leader. The caller must
    /// recognise that state after a restart, and call [`Raft::set_lacks_state`].
    ///
    /// # Panics
    /// Unless [`Raft::can_discard_state`].
    pub fn discard_state(&mut self) {
        self.core.discard_state();
    }

    /// Tells a new replica that its recovered state is a discarded one.
    pub fn set_lacks_state(&mut self) {
        self.core.lacks_state = true;
    }

    /// Discards the pieces of a snapshot that have arrived so far.
    pub fn give_up_snapshot(&mut self) {
        self.core.receiving = None;
    }

    /// Sets replicas that may know a newer membership than this replica's log. They receive its
    /// pre-vote requests too, although their answers do not count. If one of them leads, it tells a
    /// removed replica of its removal.
    pub fn set_extra_peers(&mut self, replicas: Vec<ReplicaId>) {
        self.core.extra_peers = replicas;
        self.core.extra_peers.retain(|replica| *replica != self.core.id);
    }

    /// Requests a linearizable read. [`Ready::reads`] returns the ticket once the applied state is
    /// recent enough, or never if leadership ends first.
    ///
    /// # Errors
    /// [`ReadError`]: the ticket will not be returned.
    pub fn read(&mut self, now: Now, ticket: u64) -> Result<(), ReadError> {
        self.core.read(now, ticket)
    }

    /// Returns the work that results from the inputs so far.
    pub fn ready(&mut self, now: Now) -> Ready {
        let mut unlimited = usize::MAX;
        self.ready_if_any(now, &mut unlimited).unwrap_or_default()
    }

    /// The same, but None in place of most empty ones. A replica that does not lead gets committed entries only until
    /// they have used up `apply_bytes_left`. A later call has the rest.
    pub fn ready_if_any(&mut self, now: Now, apply_bytes_left: &mut usize) -> Option<Ready> {
        self.core.ready(now, apply_bytes_left)
    }

    /// Whether the last call of [`Raft::ready_if_any`] has left committed entries for a later one.
    pub fn is_replaying(&self) -> bool {
        self.core.replay_ack_limit.is_some()
    }

    /// This replica's node.
    pub fn id(&self) -> NodeId {
        self.core.config.id
    }

    /// This replica's identity in a membership.
    pub fn replica(&self) -> ReplicaId {
        self.core.id
    }

    /// The newest membership in the log, committed or not.
    pub fn membership(&self) -> &Membership {
        self.core.log.membership()
    }

    /// Whether this replica is being removed, and the others may still need its vote.
    pub fn is_still_needed(&self) -> bool {
        self.core.log.needs_outgoing(self.core.id, self.core.commit)
    }

    /// The index of the entry with the newest membership.
    pub fn membership_index(&self) -> Index {
        self.core.log.membership_index()
    }

    /// Whether the newest membership in the log is joint or not yet committed.
    pub fn change_in_progress(&self) -> bool {
        let index = self.core.log.membership_index();
        let membership = self.core.log.membership();
        index > self.core.commit || membership.is_joint()
    }

    /// The current role.
    pub fn role(&self) -> Role {
        self.core.role.kind()
    }

    /// The newest term that this replica has seen.
    pub fn term(&self) -> Term {
        self.core.hard_state.term
    }

    /// The node that this replica voted for in the current term.
    pub fn vote(&self) -> Option<NodeId> {
        self.core.hard_state.vote.map(|vote| vote.node)
    }

    /// The leader of the current term, if this replica knows it.
    pub fn leader(&self) -> Option<NodeId> {
        self.core.leader.map(|leader| leader.node)
    }

    /// The last entry that this replica knows to be committed.
    pub fn commit(&self) -> Index {
        self.core.commit
    }

    /// The last entry that a leader has announced as committed. It is beyond [`Raft::commit`] while this replica lacks
    /// entries.
    pub fn leader_commit(&self) -> Index {
        self.core.announced_commit.max(self.core.commit)
    }

    /// How long ago this leader last heard from a majority, in microseconds. None if this replica does not lead.
    pub fn majority_silent_us(&self) -> Option<u64> {
        self.core.majority_silent_us()
    }

    /// [`FollowerStatus::ack_us`] of this leader's own disk.
    pub fn own_ack_us(&self) -> Option<u64> {
        let RoleState::Leader(leader) = &self.core.role else { return None };
        leader.ack_times.estimate_us(self.core.now.mono_us)
    }

    /// The last entry that [`Ready::committed`] or [`Ready::restore`] has handed out.
    pub fn applied(&self) -> Index {
        self.core.applied
    }

    /// The last entry of the log, durable or not.
    pub fn last_index(&self) -> Index {
        self.core.log.last_index()
    }

    /// A committed entry that the leader has replaced. The replica takes no entries any more, and its
    /// node must stop.
    pub fn conflict(&self) -> Option<&Conflict> {
        self.core.conflict.as_ref()
    }

    /// The entry before the first one in the log.
    pub fn base(&self) -> &SnapshotMeta {
        self.core.log.base()
    }

    /// The entry at `index`, or None if it is compacted or not there yet.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.core.log.get(index)
    }

    /// The term of the entry at `index`, which may be that of [`Raft::base`].
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.core.log.term_at(index)
    }

    /// Whether this replica leads and has committed an entry of its own term. From then on its
    /// commit index is at least that of any earlier leader.
    pub fn committed_in_term(&self) -> bool {
        matches!(self.core.role, RoleState::Leader(_)) && self.core.committed_in_term()
    }

    /// The time on this node's monotonic clock, in microseconds, until which no other replica can
    /// be elected. None if this replica does not lead or is transferring leadership; `u64::MAX` in
    /// a group of one.
    pub fn lease_until_us(&self) -> Option<u64> {
        self.core.lease_until_us()
    }

    /// Gives up the leader lease: this node's clocks may have stood still while time passed. The
    /// answers to the next heartbeats renew it.
    pub fn doubt_lease(&mut self, now: Now) {
        self.core.doubt_lease(now);
    }

    /// Relies on the wall clock without watching it first.
    pub fn trust_wall_clock(&mut self) {
        self.core.clock.trust_wall();
    }

    /// Moves log time, elapsed time and wall-clock time forward. Only for the leader of a group of one.
    pub fn skip_time(&mut self, ms: u64) {
        self.core.clock.skip(ms);
    }

    /// The group's log time in milliseconds, as this replica knows it.
    pub fn log_time_ms(&self, now: Now) -> u64 {
        self.core.clock.now_ms(now)
    }

    /// The group's elapsed time in milliseconds, by which delays and times to live pass. Only a leader
    /// knows it.
    pub fn elapsed_time_ms(&self, now: Now) -> u64 {
        self.core.clock.elapsed_ms(now)
    }

    /// By how many milliseconds elapsed time will yet go on, for the time in which no replica ran. Only a
    /// leader knows it.
    pub fn uncounted_ms(&self, now: Now) -> u64 {
        self.core.clock.uncounted_ms(now)
    }

    /// Whether elapsed time may yet go on by time in which no replica ran. Only a leader knows it.
    pub fn awaits_gap(&self) -> bool {
        self.core.clock.awaits_gap()
    }

    /// Whether elapsed time may jump by time that has passed already, so that a duration that begins now must not count
    /// in it. Only a leader knows it.
    pub fn elapsed_time_may_jump(&self, now: Now) -> bool {
        self.core.clock.may_jump(now)
    }

    /// The elapsed time at which the wall clock will show this time.
    pub fn wall_to_elapsed_ms(&self, now: Now, wall_ms: u64) -> u64 {
        self.core.clock.wall_to_elapsed_ms(now, wall_ms)
    }

    /// The time that the wall clock showed at this elapsed time.
    pub fn elapsed_to_wall_ms(&self, now: Now, elapsed_ms: u64) -> u64 {
        self.core.clock.elapsed_to_wall_ms(now, elapsed_ms)
    }

    /// By how many milliseconds this leader's wall-clock time is ahead of elapsed time, once its wall clock can be
    /// relied on.
    pub fn wall_offset_ms(&self, now: Now) -> Option<i64> {
        self.core.clock.wall_offset_ms(now)
    }

    /// Notes by how many milliseconds wall-clock time is ahead of elapsed time, as the state machine knows it.
    pub fn set_wall_offset(&mut self, ahead_ms: i64) {
        self.core.clock.set_wall_offset(ahead_ms);
    }

    /// Whether elapsed time has gone on by time in which no replica ran, and no entry says so yet.
    pub fn has_news_of_time(&self) -> bool {
        self.core.clock.gap_is_news()
    }

    /// Counters since this replica was created.
    pub fn stats(&self) -> Stats {
        self.core.stats
    }

    /// For each follower, the number of log entries that it is not known to hold. Empty if this
    /// replica does not lead.
    pub fn lags(&self) -> Vec<(NodeId, u64)> {
        self.core.lags()
    }

    /// How many voters are known to hold an entry durably, and how many voters there are. None if
    /// this replica does not lead.
    pub fn durable_voters(&self, index: Index) -> Option<(u32, u32)> {
        self.core.durable_voters(index)
    }

    /// This leader's view of the other members. Empty if this replica does not lead.
    pub fn followers(&self) -> Vec<FollowerStatus> {
        self.core.followers()
    }

    /// Asserts the invariants that hold between any two calls.
    ///
    /// # Panics
    /// If an invariant is violated; the message gives the numbers.
    pub fn check_invariants(&self) {
        self.core.check_invariants();
    }
}

#[cfg(test)]
mod tests;
