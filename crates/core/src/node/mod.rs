//! One group's replica on one node: consensus, the state machines and the cache, put together.
//!
//! [`Replica::handle`] takes an [`Input`] and returns [`Effects`], which the caller carries out in the order of their
//! fields. There is no I/O in here: the server and the simulator drive the same code.
//!
//! ```text
//!   clients ──▶ requests ──▶ leader ──▶ raft ──▶ apply ──▶ machine (sessions, queue, lock, main memory)
//!      │            │          ▲                   │
//!      │            └── leader on another node: Forward, Answer
//!      └─▶ agent (this node's cache lines) ◀── snoop bus ──▶ home (if this node leads)
//! ```
//!
//! | folder | role |
//! | --- | --- |
//! | `requests` | the node that has the client: sends each request to the leader until it is answered |
//! | `leader` | proposes commands, answers reads, and keeps the requests that wait |
//! | `machine` | the replicated state, and the commands that change it |
//! | `bus` | the cache's snoop bus, the copies of clients, and Redis |
//! | `snapshot` | checkpoints, compaction, snapshots, and the state found on disk |
//! | `repair` | finds damaged bodies and replaces them, and decides whether a damaged node is rebuilt |
//! | `membership` | the list of nodes, a node's start, and the feature level |
//!
//! To follow a request, start in `requests`; to follow a committed entry, in `apply`.
//!
//! A node that is neither voter nor learner of the group has a [`Replica`] too: it forwards requests and has an agent,
//! and its log stays empty. Voters and learners follow from the list of nodes ([`roster`]); the group's leader changes
//! the membership to match it (`membership::reconcile`).
//!
//! # Invariants
//! - A client's request is answered exactly once, at its deadline at the latest.
//! - A command is proposed under (session, sequence), so it can safely be resent to any leader.
//! - The commands of a node enter the log in the order in which they arrived there, even if messages are lost
//!   (`requests::stream`).
//! - The home exists exactly as long as this node leads in one term.
//! - An effect that depends on a write leaves only after the [`Input::Persisted`] of that write.
//!
//! # Caveats
//! - Below feature level [`level::PIECES`], leader and follower hold a whole snapshot in memory, up to
//!   [`Timing::snapshot_bytes_max`].
//! - The number of groups is fixed when the cluster is created.

mod apply;
mod bus;
mod drain;
pub mod effect;
mod ephemeral;
mod health;
mod leader;
pub mod machine;
mod membership;
pub mod message;
pub mod repair;
mod requests;
mod rest;
mod settle;
mod setup;
mod snapshot;
mod status;
mod step;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::bugs::{self, Bug};
use crate::cache::{Agent, ClientCopies, Clocks, LeaderView, Uses};
use crate::ids::{Index, NodeId, Now};
use crate::level;
use crate::raft::{self, InitialState, PieceWanted, Raft};
use crate::record::BadRecord;

use apply::{FetchFor, Waiter};
pub use bus::redis;
use effect::{Effects, Input};
use leader::Leadership;
pub use leader::job_waits::JOB_WAITS_MAX;
pub use leader::waiting_dequeues::POLLS_MAX;
pub use machine::body::body_key;
pub use machine::command::{Answer, Command, Once, Operation, Outcome, Sent, Stored};
pub use machine::session::{SESSION_TIMEOUT_MS, SESSIONS_MAX, WINDOW_MAX};
pub use machine::{Machine, rehearsal, session_id};
use membership::bootstrap::Gathering;
pub use membership::bootstrap::{TOKEN_FLOOR_BITS, position_of};
use membership::reconcile::Upkeep;
pub use membership::roster::Roster;
use membership::upgrade::Builds;
pub use membership::{history, placement, roster, start};
use message::GroupMessage;
use requests::ClientRequests;
use requests::free_space::Shortages;
use requests::leader_search::LeaderSearch;
pub use requests::{claim, free_space};
use settle::Writes;
pub use setup::{Setup, Timing};
use snapshot::batches::Batches;
use snapshot::checkpoint::Checkpoints;
pub use snapshot::recovered::{Records, Recovered};
use snapshot::restoring::Restoring;
pub use snapshot::salvage::Salvaged;
use step::Step;

/// Once a batch of inputs has added this many bytes to the log, they are written before more inputs are taken.
const TOGETHER_BYTES_MAX: usize = 1024 * 1024;

/// One group on one node.
#[derive(Debug)]
pub struct Replica {
    setup: Setup,
    /// The group's log, and the state that follows from it.
    member: LogState,

    // Every node has these for every group, with or without a log.
    /// The cache's lines on this node.
    agent: Agent,
    /// Which of these lines clients have copies of.
    copies: ClientCopies,
    /// The clients that wait until a key changes.
    watches: crate::cache::Watches,
    /// How often the cache's keys are read, as this leader or the last one has counted.
    uses: Uses,
    /// Unanswered requests, and this node's own sessions, in which it sends them.
    requests: ClientRequests,
    /// Finds the leader as long as this node has no log of the group.
    leader_search: LeaderSearch,
    /// Writes to the disk that are not durable yet.
    writes: Writes,
    /// Whether clients should use this replica.
    health: health::Health,
    /// The empty queues of the last step.
    spare_queues: Option<Box<step::BusQueues>>,
    /// The connection to Redis, if that holds the cache's values.
    redis: redis::Link,
    /// The node's access file, for the schedules. Without one, they send with the permissions and quotas that applied
    /// when they were created.
    permissions: Option<std::sync::Arc<dyn crate::queue::Permissions>>,
    /// When the last tick came. None if an input since then needs another.
    ticked_us: Option<u64>,
    /// Some on a node for tests, whose clock can be moved.
    ephemeral: Option<Box<ephemeral::Ephemeral>>,

    // This node's view of the cluster.
    /// The newest list of nodes.
    roster: Roster,
    /// The leader's retry timers, and the reason why a membership change waits.
    upkeep: Upkeep,
    /// What this node reports to the planner. Empty in all groups but the first.
    reporter: placement::reports::Reporter,
    /// The builds of the other nodes. Empty in all groups but the first.
    builds: Builds,
    /// The conditions for bootstrapping the cluster.
    gathering: Gathering,
    /// The nodes that are short of space.
    shortages: Shortages,
    /// How much room the replicas have for the cache's evictable values.
    rooms: bus::eviction::Rooms,

    // Shutdown.
    /// When the node began to drain.
    draining_since_us: Option<u64>,
    /// Why the replica cannot continue.
    fatal: Option<String>,
}

/// The group's log on this node, and the state that follows from it. Both stay empty if the node is neither voter nor
/// learner.
#[derive(Debug)]
struct LogState {
    /// Decides which entries are committed.
    raft: Raft,
    /// Sessions, queues, locks and main memory, as of the last applied entry.
    machine: Machine,
    /// Which entries of the log have the bodies of which messages.
    batches: Batches,
    /// See [`Replica::last_move`].
    last_move: Index,
    /// Some only while this node leads.
    leadership: Option<Leadership>,
    /// The waiters that a deposed leader would still answer. Empty unless `Bug::WaitersKeptAcrossTerms` is planted.
    deposed: BTreeMap<Index, Waiter>,
    /// The changes that the state store lacks.
    checkpoints: Checkpoints,
    /// The snapshot from the leader that will replace the machine.
    restoring: Option<Restoring>,
    /// Reads from the state store that are not answered yet, by ticket.
    fetches: BTreeMap<u64, FetchFor>,
    /// Those of them that are for the cache.
    reading: bus::files::Reading,
    /// The damaged bodies in the state store, and the search for more.
    repairs: repair::Repairs,
    /// Numbers the fetches, and the reads that wait until a majority has confirmed the leader.
    next_ticket: u64,
    /// A follower needs a snapshot, and no checkpoint has asked for one yet.
    wants_snapshot: bool,
    /// A follower needs a snapshot in pieces, and the checkpoint that it begins with has not left yet.
    first_piece: Option<PieceWanted>,
    /// The last applied entry when a snapshot did not fit on the disk.
    no_space_at: Option<Index>,
}

impl LogState {
    /// Restores the log and the state that the node found on disk.
    fn restore(
        setup: &Setup,
        mut recovered: Recovered,
        more: &mut dyn Iterator<Item = (Vec<u8>, Bytes)>,
        now: Now,
    ) -> Result<Self, BadRecord> {
        let records = recovered.state.drain(..).chain(more);
        let mut machine = Machine::restore(setup.generation, recovered.applied.clone(), records)?;
        machine.memory.set_evictable(&setup.timing.cache.evictable);
        if let Err(why) = level::check(&setup.build, machine.level(), machine.roster().version_needed()) {
            return Err(BadRecord { key: Vec::new(), why });
        }
        let bodies_through = recovered.base.index;
        // This replica may lead, and count lost time by the wall clock, before it has applied the end of its log.
        let wall_offset_ms = leader::wall_clock::newest_in(&recovered.entries).or(machine.wall_offset_ms());
        let applied =
            recovered.entries.iter().filter(|entry| entry.index <= recovered.applied.index && !machine.is_discarded);
        let batches = Batches::new(&machine, applied);
        let restart = InitialState {
            hard_state: recovered.hard_state,
            base: recovered.base,
            entries: recovered.entries,
            applied: recovered.applied.index,
        };
        let mut raft = Raft::new(setup.raft(), restart, now);
        raft.set_wall_offset(wall_offset_ms.unwrap_or(0));
        if machine.is_discarded {
            raft.set_lacks_state();
        }
        Ok(Self {
            raft,
            machine,
            batches,
            last_move: recovered.applied.index,
            leadership: None,
            deposed: BTreeMap::new(),
            checkpoints: Checkpoints::new(recovered.applied.index, bodies_through),
            restoring: None,
            fetches: BTreeMap::new(),
            reading: bus::files::Reading::default(),
            repairs: repair::Repairs::default(),
            next_ticket: 0,
            wants_snapshot: false,
            first_piece: None,
            no_space_at: None,
        })
    }

    fn take_waiter(&mut self, index: Index) -> Option<Waiter> {
        match &mut self.leadership {
            Some(leadership) => leadership.take_waiter(index),
            None => self.deposed.remove(&index),
        }
    }
}

impl Replica {
    /// Creates a replica from the state that its node found on disk.
    ///
    /// # Errors
    /// If that state cannot be read.
    pub fn new(setup: Setup, recovered: Recovered, now: Now) -> Result<Self, BadRecord> {
        Self::with_records(setup, recovered, &mut std::iter::empty(), now)
    }

    /// Like [`Replica::new`], for a node that reads the records of the state while they are restored.
    ///
    /// # Errors
    /// As [`Replica::new`].
    pub fn with_records(
        setup: Setup,
        recovered: Recovered,
        records: &mut dyn Iterator<Item = (Vec<u8>, Bytes)>,
        now: Now,
    ) -> Result<Self, BadRecord> {
        let agent = Agent::new(setup.group, setup.node, setup.incarnation, setup.cache(), &recovered.journal);
        let member = LogState::restore(&setup, recovered, records, now)?;
        let copies = ClientCopies::new(setup.group, setup.timing.drift_ppm, now.mono_us, setup.lived_before);
        // The shift clears the top bit, so that request ids cannot overflow.
        let first_request = if bugs::has(Bug::RequestIdsFromTheClock) { now.mono_us } else { setup.seed >> 1 };
        let mut replica = Self {
            roster: setup.roster.clone(),
            setup,
            member,
            agent,
            copies,
            watches: Default::default(),
            requests: ClientRequests::new(first_request),
            leader_search: LeaderSearch::default(),
            writes: Writes::default(),
            health: health::Health::default(),
            spare_queues: None,
            draining_since_us: None,
            upkeep: Upkeep::default(),
            reporter: Default::default(),
            builds: Builds::default(),
            gathering: Gathering::default(),
            shortages: Shortages::default(),
            uses: Uses::default(),
            rooms: Default::default(),
            fatal: None,
            redis: redis::Link::default(),
            permissions: None,
            ticked_us: None,
            ephemeral: None,
        };
        replica.update_raft_peers();
        replica.allow_discarding();
        Ok(replica)
    }

    /// Handles one input.
    pub fn handle(&mut self, now: Now, input: Input) -> Effects {
        self.handle_all(&mut std::iter::once((now, input)))
    }

    /// Handles a batch of inputs, each with the time at which it is read. They are handled one after the other, but
    /// raft's writes and messages leave once for the whole batch, and then the committed entries are applied. Stops
    /// early if the write would grow too large; the caller then calls again with the rest.
    pub fn handle_all(&mut self, inputs: &mut dyn Iterator<Item = (Now, Input)>) -> Effects {
        let Some((now, input)) = inputs.next() else { return Effects::default() };
        let queues = self.spare_queues.take().unwrap_or_default();
        let mut step = Step::new(now, queues);
        let log_bytes = self.member.raft.log_bytes();
        self.take(&mut step, input);
        while self.fatal.is_none() && self.member.raft.log_bytes() < log_bytes + TOGETHER_BYTES_MAX {
            let Some((now, input)) = inputs.next() else { break };
            self.settle_bus(&mut step);
            step.now = now;
            self.take(&mut step, input);
        }
        self.settle(&mut step);
        self.continue_advance(&mut step);
        if step.is_quiet() {
            self.spare_queues = Some(step.bus);
        }
        step.effects.fatal = self.fatal.clone();
        step.effects
    }

    fn take(&mut self, step: &mut Step, input: Input) {
        self.note_input(step.now, &input);
        if self.clock_is_moving() && ephemeral::has_to_wait(&input) {
            return self.hold_for_clock(input);
        }
        match input {
            Input::Tick => self.tick(step),
            Input::Peer { from, message } => self.peer(step, from, *message),
            Input::Request { id, session, deadline_us, payer, request } => {
                self.request(step, id, session, deadline_us, payer, *request);
            }
            Input::Gone { id } => self.client_gone(step, id),
            Input::Undelivered(won) => self.take_back(step, won),
            Input::Persisted { sequence } => self.persisted(step, sequence),
            Input::Checkpointed { index } => self.checkpointed(step, index),
            Input::StateRead { snapshot } => self.state_read(step, snapshot),
            Input::SnapshotIoDone(done) => self.snapshot_io_done(step, done),
            Input::Fetched { ticket, records, damaged } if damaged.is_empty() => self.fetched(step, ticket, &records),
            Input::Fetched { ticket, records, damaged } => self.fetched_with_damage(step, ticket, records, damaged),
            Input::Damaged { id } => self.note_damage(step, id),
            Input::Roster(roster) => {
                self.adopt_roster(&roster);
            }
            Input::GroupReport { group, report } => self.reporter.note(group, report),
            Input::SpareSpace(spare) => self.reporter.spare = Some(spare),
            Input::PeerBuild { node, build } => self.hear_build(node, build),
            Input::Objection { lasts } => self.hear_objection(step.now, lasts),
            Input::Shortages(shortages) => self.shortages = shortages,
            Input::LinesBytesMax(bytes_max) => {
                self.with_agent(step, |agent, turn| agent.limit_lines(turn, bytes_max));
            }
            Input::CacheBounds { bytes_max, room } => self.set_cache_bounds(bytes_max, room),
            Input::MainMemory { term, event } => self.main_memory(step, term, event),
            Input::Paused if bugs::has(Bug::MachinePauseIgnored) => {}
            Input::Paused => self.doubt_leases(step),
            Input::Advance { by_ms } => self.begin_advance(by_ms),
            Input::Drain => self.drain(step),
        }
    }

    fn tick(&mut self, step: &mut Step) {
        self.member.raft.set_in_pieces(self.roster.level() >= level::PIECES);
        let machine = &self.member.machine;
        self.member.raft.set_state_bytes(machine.queue().bytes() + machine.memory().bytes() as u64);
        if self.gathers(step.now) {
            self.member.raft.postpone_election(step.now);
        } else {
            self.member.raft.tick(step.now);
        }
        self.continue_restore(step);
        self.follow_leader(step);
        self.tick_bus(step);
        self.tick_copies(step);
        self.tick_health(step);
        self.tick_requests(step);
        self.tick_abandoned_acquires(step);
        self.tick_dequeues(step);
        self.tick_log_time(step);
        self.tick_lock_waits(step);
        self.spread_roster(step);
        self.tick_moves(step);
        self.tick_upgrade(step);
        self.tick_placement(step);
        self.discard_if_moved_away(step);
        self.tick_rehearsal(step);
        self.tick_wall_clock(step);
        self.tick_schedules(step);
        self.tick_job_waits(step);
        self.reconcile(step);
        self.tick_handover(step);
        self.tick_scrub(step);
        self.continue_repairs(step);
        self.tick_drain(step);
    }

    fn peer(&mut self, step: &mut Step, from: NodeId, message: GroupMessage) {
        // A sender that this node does not know may still have a newer list of nodes.
        if !self.roster.nodes.contains_key(&from) && !matches!(message, GroupMessage::Roster(_)) {
            return;
        }
        if let Some(leadership) = &mut self.member.leadership {
            leadership.heard_us.insert(from, step.now.mono_us);
        }
        match message {
            GroupMessage::Raft(message) => {
                self.member.raft.step(step.now, from, message);
                self.check_commit();
            }
            GroupMessage::Bus(message) => self.bus(step, from, message),
            GroupMessage::Forward(forward) => self.handle_forward(step, *forward, Some(from)),
            GroupMessage::Answer(answer) => self.answered(step, answer.id, answer.result),
            GroupMessage::Probe(id) => self.probed(step, id),
            GroupMessage::Room(room) => self.hear_room(step, from, room),
            GroupMessage::Uses(news) => self.hear_uses(&news),
            GroupMessage::BodyWanted(id) => self.send_copy(step, from, id),
            GroupMessage::BodyCopy(copy) => self.receive_copy(step, from, copy),
            GroupMessage::OutOfOrder(stream) => self.out_of_order(step, stream),
            GroupMessage::Roster(roster) => {
                self.receive_roster(step, *roster);
                step.send(from, GroupMessage::RosterSeen(self.roster.version));
            }
            GroupMessage::NodeReport(report) => self.hear_report(from, *report),
            GroupMessage::RosterSeen(version) => self.roster_seen(from, version),
            GroupMessage::Moved(addresses) => self.hear_of_move(step, from, *addresses),
        }
    }

    /// Stops the replica if the leader has replaced an entry that is committed here.
    fn check_commit(&mut self) {
        if let Some(conflict) = self.member.raft.conflict() {
            self.fatal.get_or_insert(format!(
                "{conflict}: a majority has lost data that was acknowledged. This node has it, and keeps its disk as it is. \
                 To go on with this node's data, stop all nodes and run `trine recover` here"
            ));
        }
    }

    fn leads(&self) -> bool {
        self.member.raft.role() == raft::Role::Leader
    }

    /// Whether this node has a replica of the group, as a voter or a learner, according to its own log. A leader that
    /// is being removed has one until it steps down, and a voter for as long as the others need it.
    fn takes_part(&self) -> bool {
        let raft = &self.member.raft;
        self.leads() || raft.membership().contains(raft.replica()) || raft.is_still_needed()
    }

    /// The time by which the cache's values expire. Only a leader knows it.
    pub fn clocks(&self, now: Now) -> Clocks {
        let raft = &self.member.raft;
        Clocks {
            log_ms: raft.log_time_ms(now),
            elapsed_ms: raft.elapsed_time_ms(now),
            uncounted_ms: raft.uncounted_ms(now),
        }
    }

    /// This node's leadership as the home needs to know it.
    fn leader_view(&self, now: Now) -> LeaderView {
        let member = &self.member;
        // A leader's term begins with a no-op: once the no-op is applied, so are all entries of earlier terms.
        let settled = bugs::has(Bug::HomeBeforeNoOp) || member.machine.applied().term == member.raft.term();
        let now_us = now.mono_us;
        LeaderView {
            now_us,
            leader_until_us: member.raft.lease_until_us(),
            settled,
            clocks: self.clocks(now),
            redis: self.redis_status(),
        }
    }
}

#[cfg(test)]
mod tests;
