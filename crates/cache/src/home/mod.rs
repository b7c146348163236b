//! The home's side of the bus: the leader of a group orders the bus transactions of the group's keys.
//!
//! A transaction is one request of one node for one key. A key has at most one at a time; later requests wait in the
//! order in which they came.
//!
//! ```text
//!   BusRd      unowned                     ─▶ Filled E or S
//!              owned    ─▶ SnoopRd owner   ─▶ its value and the end of its ownership in the log ─▶ Filled S
//!   BusRdX     unowned  ─▶ SnoopInv sharers, and beside it the ownership in the log ─▶ both done ─▶ Owned
//!              owned    ─▶ SnoopInv owner  ─▶ the ownership in the log ─▶ Owned
//!   WriteBack  ─▶ the value in the log ─▶ WrittenBack
//!   (expired)  ─▶ SnoopInv sharers, and beside it the removal in the log
//!   (evicted)  ─▶ the same
//!   a batch    ─▶ SnoopInv owners and sharers of all its keys ─▶ then one entry in the log
//!   Release    ─▶ the end of all ownerships of a node that stops, in the log ─▶ Released
//!   Leave      ─▶ its bus lease ends, and the log takes the node off the bus
//! ```
//!
//! Start with `transaction`, which takes a request from its arrival to its end; `read`, `write` and `owner` are the
//! steps in between. `directory` has the types. `leases` grants the bus leases on which everything else depends.
//!
//! Invariants:
//!
//! - the home grants, fills and renews only under its leader lease, checked when it makes the answer;
//! - it answers a write only when each node that may have a copy has acknowledged, or its bus lease has expired;
//! - only the home knows who shares a key, and it loses that with its term; who owns a key is in the log;
//! - a new home waits ([`Home::is_active`]) before it answers its first request.
//!
//! The home's own node is a node like any other: its lines depend on a bus lease that it takes from itself. So "the
//! home's own lines" need no rule: that lease, too, was granted under the leader lease, and a new home waits for its
//! expiry.
//!
//! # The table
//!
//! The home's transitions for every state of a key and every event; a test prints them and compares.
//!
//! ```text
#![doc = include_str!("../table/home.txt")]
//! ```

mod batch;
#[cfg(test)]
mod digest;
mod directory;
mod evict;
mod expiry;
mod fill_leases;
mod hand;
mod leases;
mod modified;
mod owner;
mod owners_away;
mod read;
mod recall;
mod redis;
mod sharers;
mod space;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transaction;
mod view;
mod write;

use std::collections::BTreeSet;

use directory::{BusRequest, RequestKind, Sharer};
use leases::Leases;
use owner::SnoopAnswer;
pub use redis::{Fetched, Lifetime, RedisAnswer, RedisCall, RedisStatus, ScanPage, ScannedKey, StoreRefusal};
use redis::{RedisTraffic, StageWork};
use sharers::Directory;
pub use space::Room;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{NodeId, Term};
use trine_protocol::Error;

use super::clocks::Clocks;
use super::config::Config;
use super::memory::{Applied, Batch, Command, Memory, Own};
use super::message::{ToHome, ToNode, WriteId};
use super::uses::{Size, Use, Uses};

/// This node's position as the group's leader, at the instant of the step.
#[derive(Clone, Copy, Debug)]
pub struct LeaderView {
    /// The node's monotonic clock.
    pub now_us: u64,
    /// End of its leader lease on that clock.
    pub leader_until_us: Option<u64>,
    /// Whether it has applied the no-op of its own term, and with it all entries of earlier terms.
    pub settled: bool,
    /// The time by which values expire.
    pub clocks: Clocks,
    /// Whether values are in Redis, and whether it can be reached.
    pub redis: RedisStatus,
}

impl LeaderView {
    /// Whether this node is certainly the home: only then may it grant, fill and renew.
    fn may_act(&self) -> bool {
        bugs::has(Bug::GrantWithoutLeaseCheck) || self.leader_until_us.is_some_and(|until_us| self.now_us < until_us)
    }
}

/// The inputs of one step of the home, and the sink for its effects.
pub struct HomeTurn<'a> {
    /// This node as the leader.
    pub leader: LeaderView,
    /// The group's main memory, as far as this node has applied the log.
    pub memory: &'a Memory,
    /// How often and how recently its keys are used.
    pub uses: &'a mut Uses,
    /// The effects of the step.
    pub out: &'a mut HomeOut,
}

impl HomeTurn<'_> {
    fn now_us(&self) -> u64 {
        self.leader.now_us
    }

    /// Notes a use of a key. A main memory without evictable values needs no counts.
    fn note_use(&mut self, fingerprint: u64, what: Use) {
        let size = Size { keys: self.memory.count(), evictable: self.memory.evictable().count as usize };
        if size.evictable > 0 {
            self.uses.note(fingerprint, what, size);
        }
    }

    fn send(&mut self, node: NodeId, message: ToNode) {
        self.out.to_node.push((node, message));
    }

    /// Proposes the command of a key's transaction.
    fn propose(&mut self, key: &str, transaction: u64, command: Command) {
        self.out.propose.push(Proposal { key: key.to_owned(), transaction, command, write: None });
    }

    /// Proposes a write under its node's session, so that the log executes it once.
    fn propose_write(&mut self, transaction: u64, own: Own, acked_below: u64) {
        let write = Some((own.write, acked_below));
        self.out.propose.push(Proposal { key: own.key.clone(), transaction, command: Command::Own(own), write });
    }

    /// Proposes a command that belongs to no transaction.
    fn propose_standalone(&mut self, command: Command) {
        self.propose("", 0, command);
    }
}

/// The effects of a step.
#[derive(Debug, Default)]
pub struct HomeOut {
    /// Messages to nodes, this one included.
    pub to_node: Vec<(NodeId, ToNode)>,
    /// Commands for the log; each comes back in [`Home::committed`] or [`Home::rejected`].
    pub propose: Vec<Proposal>,
    /// Batches for the log; each comes back in [`Home::batch_ended`].
    pub batches: Vec<(WriteId, Batch)>,
    /// Calls to Redis; the answers come in [`Home::redis_answered`].
    pub redis: Vec<RedisCall>,
}

/// A command that the home wants in the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The key whose transaction it belongs to; empty if it belongs to none.
    pub key: String,
    /// The transaction; 0 if it belongs to none.
    pub transaction: u64,
    /// The command.
    pub command: Command,
    /// For an ownership: the number that identifies a repeated write, and the window of its session.
    pub write: Option<(WriteId, u64)>,
}

/// The outcome of a proposal that is in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Committed {
    /// It was applied now.
    Applied(Applied),
    /// The same write was applied before, with this result.
    Repeated(Applied),
    /// The write's session no longer accepts it.
    Refused(Error),
    /// The same write was refused before, and its session has stored this error.
    RefusedBefore(Error),
}

/// The home of a group for one term.
#[derive(Clone, Debug)]
pub struct Home {
    node: NodeId,
    term: Term,
    config: Config,
    elected_us: u64,
    /// The newest transaction id or fill lease token. Both come from this counter.
    last_transaction: u64,
    leases: Leases,
    directory: Directory,
    /// The last key whose copies were taken back to make room.
    last_recalled: String,
    /// Keys with a transaction or waiting requests, except those that a batch only holds.
    busy: BTreeSet<String>,
    /// When each fill lease expires, with its key.
    fill_deadlines: BTreeSet<(u64, String)>,
    redis: RedisTraffic,
    stage: StageWork,
    batches: batch::PendingBatches,
    eviction: evict::Eviction,
}

impl Home {
    /// The home of a term that begins now.
    pub fn new(node: NodeId, term: Term, config: Config, now_us: u64) -> Self {
        Self {
            node,
            term,
            config,
            elected_us: now_us,
            // Unique over all homes of the group: an answer to an older home's snoop must not pass for one to ours.
            last_transaction: term << 32,
            leases: Leases::default(),
            directory: Directory::default(),
            last_recalled: String::new(),
            busy: BTreeSet::new(),
            fill_deadlines: BTreeSet::new(),
            redis: RedisTraffic::default(),
            stage: StageWork::default(),
            batches: batch::PendingBatches::default(),
            eviction: evict::Eviction::default(),
        }
    }

    /// Its term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// When its term began, on the node's monotonic clock.
    pub fn elected_us(&self) -> u64 {
        self.elected_us
    }

    /// Handles a message of a node.
    pub fn handle(&mut self, turn: &mut HomeTurn<'_>, from: NodeId, message: ToHome) {
        let request = |number, tag, kind| BusRequest { node: from, number, tag, kind };
        match message {
            ToHome::Register { incarnation, round, home } => self.register(turn, from, incarnation, round, home),
            ToHome::Renew { tag, round } => self.renew(turn, from, tag, round),
            ToHome::Release { incarnation, tag } => self.release(turn, from, incarnation, tag),
            ToHome::Leave { incarnation, tag } => self.leave(turn, from, incarnation, tag),
            ToHome::SnoopAck { request, transaction, key, tag, snooped, incarnation } => {
                if self.leases.is_current(from, incarnation) {
                    // A lease from another home does not allow the node to keep a copy.
                    let copy = if tag.term == self.term { Some(Sharer { lease: tag.number, request }) } else { None };
                    self.snoop_answered(turn, &key, transaction, SnoopAnswer { from, copy, snooped });
                }
            }
            ToHome::Report { request, tag, evicted, used } => {
                self.take_report(turn, from, request, tag, &evicted, &used)
            }
            ToHome::Audit { request, key, tag } => self.audit(turn, from, request, &key, tag),
            ToHome::FillReturn { key, token, .. } => self.return_fill_lease(turn, &key, token),
            ToHome::BusRd { request: number, key, tag } => {
                self.take_request(turn, &key, request(number, tag, RequestKind::Read));
            }
            ToHome::BusRdX { request: number, write, acked_below, key, mutation, tag, again, .. } => {
                let kind = RequestKind::Write { write, acked_below, mutation, again };
                self.take_request(turn, &key, request(number, tag, kind));
            }
            ToHome::FillLease { request: number, key, lease_ms, tag } => {
                self.take_request(turn, &key, request(number, tag, RequestKind::FillLease { lease_ms }));
            }
            ToHome::WriteBack { request: number, key, epoch, dirty, end, tag } => {
                self.take_request(turn, &key, request(number, tag, RequestKind::WriteBack { epoch, dirty, end }));
            }
        }
    }

    /// Whether ticks up to `until_us` would have nothing to do.
    pub fn rests(&self, leader: LeaderView, memory: &Memory, until_us: u64) -> bool {
        let ahead_ms = until_us.saturating_sub(leader.now_us).div_ceil(1_000);
        let until = leader.clocks.after(ahead_ms);
        leader.redis == RedisStatus::None
            && !memory.is_backed_by_redis()
            && self.busy.is_empty()
            && self.fill_deadlines.first().is_none_or(|(due_us, _)| *due_us > until_us)
            && memory.expired(until).next().is_none()
            && self.batches.rests()
            && self.eviction.rests()
    }

    /// Handles the passing of time: repeats snoops, stops waiting for nodes whose lease has expired, and removes
    /// expired keys.
    pub fn tick(&mut self, turn: &mut HomeTurn<'_>) {
        self.remove_expired(turn);
        self.expire_fill_leases(turn);
        self.tend_redis(turn);
        for key in self.busy.clone() {
            self.repeat(turn, &key);
            self.advance(turn, &key);
        }
        self.keep_bounds(turn);
        self.tend_eviction(turn, true);
        self.admit_batches(turn);
    }

    /// Whether it may answer bus requests now.
    fn is_serving(&self, turn: &HomeTurn<'_>) -> bool {
        turn.leader.may_act() && self.is_active(turn.memory, turn.leader)
    }

    /// A new home answers no bus request until every node on the bus has registered with it, and so has dropped what
    /// older homes gave it, or until the longest lease of an older home has expired.
    fn is_active(&self, memory: &Memory, leader: LeaderView) -> bool {
        if !leader.settled || !self.knows_where_values_are(memory, leader) {
            return false;
        }
        let old_leases_expired = leader.now_us >= self.elected_us + self.config.home_lease_us();
        if old_leases_expired || bugs::has(Bug::NewHomeNotSilent) {
            return true;
        }
        memory.members().iter().all(|(node, incarnation)| self.leases.has_registered(*node, *incarnation))
    }

    /// Whether it answers bus requests.
    ///
    /// # Errors
    /// The error names the unmet condition.
    pub fn readiness(&self, memory: &Memory, leader: LeaderView) -> Result<(), String> {
        if !leader.settled {
            return Err(format!("{} has not applied the entries of earlier terms", self.node));
        }
        if !self.knows_where_values_are(memory, leader) {
            return Err(format!("{} is beginning to use Redis", self.node));
        }
        if !self.is_active(memory, leader) {
            return Err(format!("{} waits for the bus leases of the home before it", self.node));
        }
        Ok(())
    }

    /// Whether that node has a valid bus lease.
    pub fn has_lease(&self, node: NodeId, now_us: u64) -> bool {
        self.leases.valid(node, now_us).is_some()
    }
}
