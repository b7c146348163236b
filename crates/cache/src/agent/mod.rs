//! The node's side of the bus: one group's lines on one node.
//!
//! ```text
//!            BusRd            Filled                    BusRdX            Owned
//!      I ───────────▶ IS ───────────────▶ S, E  ───────────────▶ SM ───────────────▶ M
//!      │              │ SnoopInv                                 ▲                   │ SnoopRd, SnoopInv,
//!      │              ▼                                          │                   │ write-back, lapse
//!      │             IS_I ── Filled: used, not kept ─▶ I         │                   ▼
//!      └──────────────────── BusRdX ───────────────▶ IM ─────────┘                   MI ── WrittenBack ─▶ S, E or I
//! ```
//!
//! Every input is a method of [`Agent`] and appends its effects to an [`AgentOut`]. `serve` has the clients' operations
//! and is where to start; `answer` handles the home's answers and `snoop` its questions. `lease` keeps the bus
//! lease, `combine` lets write-throughs share an entry, `evict` makes room. `slot` has the states, and `lines` the
//! table of all slots.
//!
//! Invariants:
//!
//! - a published line depends on the current lease; when that lease expires, all lines are retracted before anything
//!   else happens;
//! - a line is retracted before the message that says so is sent, and before a `BusRdX` for it is sent;
//! - a local write is published and acknowledged only when its journal record is flushed and the lease, checked then,
//!   is valid;
//! - a node in MI repeats its write-back until the home says that the ownership is over, so nothing waits forever;
//! - an answer of the home counts only for the read or write that waits for it, whichever duplicate of the request it
//!   answers.
//!
//! # The table
//!
//! The agent's transitions for every state and event; a test prints them and compares.
//!
//! ```text
#![doc = include_str!("../table/node.txt")]
//! ```

mod answer;
mod audit;
mod combine;
#[cfg(test)]
mod digest;
mod evict;
mod fill_leases;
mod large;
mod lease;
mod lines;
mod modified;
mod recent_changes;
mod report;
mod serve;
mod slot;
mod snoop;
mod stats;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod write_back_all;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use audit::Audit;
pub(super) use audit::checksum;
use fill_leases::FillWaiters;
use lease::BusLease;
use lines::Lines;
use recent_changes::RecentChanges;
pub use slot::CacheOperation;
use slot::{Leaving, Owned, Slot, State};
pub use stats::{Counts, Stats};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{GroupId, Incarnation, Index, NodeId};
use trine_primitives::sequence::Sequences;
use trine_protocol::{Error, Response};
use write_back_all::FullWriteBack;

use super::config::Config;
use super::journal::JournalRecord;
use super::line::{Line, LineChange};
use super::message::ToHome;

/// The effects of an input, in the order in which they must be done.
#[derive(Debug, Default)]
pub struct AgentOut {
    /// 1. Lines that readers no longer see.
    pub retract: Vec<LineChange>,
    /// 2. Records for the journal.
    pub journal: Vec<JournalRecord>,
    /// 3. Lines that readers see from now on.
    pub publish: Vec<LineChange>,
    /// 4. Messages to the home.
    pub to_home: Vec<ToHome>,
    /// 5. Answers to clients.
    pub reply: Vec<(u64, Result<Response, Error>)>,
}

impl AgentOut {
    pub fn is_empty(&self) -> bool {
        let Self { retract, journal, publish, to_home, reply } = self;
        retract.is_empty() && journal.is_empty() && publish.is_empty() && to_home.is_empty() && reply.is_empty()
    }

    /// Retracts a line. If it was to be published earlier in this step, that must not happen afterwards.
    fn retract(&mut self, key: &str) {
        self.publish.retain(|change| !matches!(change, LineChange::Put(other, _) if **other == *key));
        self.retract.push(LineChange::Drop(key.into()));
    }

    fn retract_all(&mut self) {
        self.publish.clear();
        self.retract.push(LineChange::DropAll);
    }

    fn publish(&mut self, key: Arc<str>, line: Line) {
        self.publish.push(LineChange::Put(key, line));
    }
}

/// The inputs of one step of the agent, and the sink for its effects.
pub struct AgentTurn<'a> {
    /// The node's monotonic clock.
    pub now_us: u64,
    /// The node's session in the group, which numbers its writes.
    pub sequences: &'a mut Sequences,
    /// The effects of the step.
    pub out: &'a mut AgentOut,
}

/// The optional parts of an agent. A node always sends reports and combines writes; models and scripts leave those out
/// to stay small.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Features {
    /// The agent reports its evictions and hits to the home.
    pub sends_reports: bool,
    /// The writes that wait for one key share an entry.
    pub combines_writes: bool,
    /// Redis is main memory, and does not know which node wrote a value.
    pub has_redis: bool,
}

/// One group's lines on one node.
#[derive(Clone, Debug)]
pub struct Agent {
    group: GroupId,
    node: NodeId,
    incarnation: Incarnation,
    config: Config,
    features: Features,
    lease: BusLease,
    lines: Lines,
    /// The key that each waiting client asked for.
    callers: BTreeMap<u64, String>,
    /// With Redis: the log entries of this node's latest write-throughs, oldest first.
    written_epochs: VecDeque<Index>,
    /// The number of the newest request to the home.
    last_request: u64,
    /// How many journal records were handed out; the number of the last one is its ticket.
    journaled: u64,
    /// Journal records that are not flushed yet: ticket and key.
    flushing: VecDeque<(u64, String)>,
    draining: bool,
    full_write_backs: Vec<FullWriteBack>,
    fill_waiters: BTreeMap<String, FillWaiters>,
    /// Tokens of the fill leases that clients of this node were given last.
    granted_fills: VecDeque<u64>,
    /// Unused fill leases, by key, until there is a bus lease under which they can be returned.
    unused_fills: BTreeMap<String, u64>,
    /// The home knows that this node owns nothing any more, and the node has left the bus for good. Only while it
    /// drains.
    released: bool,
    /// When to send the next `Release`.
    release_us: u64,
    counts: Counts,
    audit: Audit,
    history: RecentChanges,
    report: report::Report,
}

impl Agent {
    /// A node without a lease, with the journal that it found on disk.
    pub fn new(
        group: GroupId,
        node: NodeId,
        incarnation: Incarnation,
        config: Config,
        journal: &[JournalRecord],
    ) -> Self {
        let lines = Lines::new(config.lines_bytes_max);
        let mut agent = Self {
            group,
            node,
            incarnation,
            config,
            features: Features::default(),
            lease: BusLease::default(),
            lines,
            callers: BTreeMap::new(),
            written_epochs: VecDeque::new(),
            last_request: 1,
            journaled: 0,
            flushing: VecDeque::new(),
            draining: false,
            full_write_backs: Vec::new(),
            fill_waiters: BTreeMap::new(),
            granted_fills: VecDeque::new(),
            unused_fills: BTreeMap::new(),
            released: false,
            release_us: 0,
            counts: Counts::default(),
            audit: Audit::default(),
            history: RecentChanges::default(),
            report: report::Report::default(),
        };
        for record in journal {
            agent.recover(record);
        }
        agent
    }

    /// Sets the optional parts.
    pub fn set_features(&mut self, features: Features) {
        self.features = features;
    }

    /// Takes a journal record over. A restarted owner does not resume its M lines but writes them back.
    fn recover(&mut self, record: &JournalRecord) {
        match record {
            JournalRecord::Written { key, dirty } => {
                let leaving = Leaving {
                    epoch: dirty.version.epoch,
                    value: dirty.clone(),
                    dirty: true,
                    dirty_since_us: None,
                    poisoned: true,
                    callers: Vec::new(),
                    large_sent: None,
                };
                self.set(key, State::Leaving(Box::new(leaving)));
                if bugs::has(Bug::OwnerResumes) {
                    self.set(key, State::Owned(Box::new(Owned::new(dirty.clone(), 0))));
                }
            }
            JournalRecord::Ended { key, version } => {
                let is_covered =
                    |slot: &Slot| matches!(&slot.state, State::Leaving(it) if it.value.version <= *version);
                if self.lines.get(key.as_str()).is_some_and(is_covered) {
                    self.set(key, State::Invalid);
                    self.lines.tidy(key);
                }
            }
        }
    }

    /// The number of the last journal record handed out; pass it to [`Agent::flushed`] when that record is on disk.
    pub fn ticket(&self) -> u64 {
        self.journaled
    }

    /// Stops local writes and gives every owned line back.
    pub fn drain(&mut self, turn: &mut AgentTurn<'_>) {
        self.set_cause(turn, "the node is about to stop");
        self.draining = true;
        for key in self.lines.keys(|state| matches!(state, State::Owned(_))) {
            self.leave(turn, &key, None);
        }
    }

    /// Whether main memory has everything that this node wrote.
    pub fn is_drained(&self) -> bool {
        !self.lines.may_own_any()
    }

    /// Whether, besides, the home knows that this node owns nothing. A crash can make a node forget an ownership that
    /// it was granted, so being drained is not enough to stop for good.
    pub fn is_released(&self) -> bool {
        self.released && self.is_drained()
    }

    /// Whether it owns no line, and will own none.
    fn owns_nothing(&self) -> bool {
        self.draining && self.is_drained()
    }

    /// The name of a key's state on this node, transient states included.
    pub fn state_name(&self, key: &str) -> &'static str {
        self.lines.get(key).map_or("I", |slot| slot.state.name())
    }

    /// [`Lines::set`], with an entry in the history.
    fn set(&mut self, key: &str, state: State) -> State {
        let name = state.name();
        let former = self.lines.set(key, state, &self.config);
        self.history.note(key, former.name(), name);
        former
    }

    /// [`Lines::take`], with an entry in the history.
    fn take(&mut self, key: &str) -> State {
        let Some(former) = self.lines.take(key) else { return State::Invalid };
        self.history.note(key, former.name(), "I");
        former
    }

    fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    fn reply(&mut self, turn: &mut AgentTurn<'_>, caller: u64, result: Result<Response, Error>) {
        self.callers.remove(&caller);
        turn.out.reply.push((caller, result));
    }
}
