//! A state of the model: nodes, homes, the log, and the messages between them.
//!
//! Agents and homes are those of the server. Each node also has its table of lines, a journal that loses what was not
//! flushed, and its session. The network is a set of messages: it delivers them in any order or never, and more than
//! once if the budget allows it. Messages between a node and a home on the same node do not travel, as in the server.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Incarnation, Index, NodeId, Term};
use trine_primitives::sequence::Sequences;
use trine_protocol::cache::Version;

use super::batches::BatchKind;
use super::digest;
use super::log::{Entry, Machine};
use crate::{Agent, BusMessage, Config, Home, JournalRecord, Lines, Versioned};

/// All instants are multiples of a retry, except rounds that follow each other at once.
pub(super) const RETRY_US: u64 = 10;
pub(super) const LEASE_US: u64 = 40;
/// The length of the leader lease.
pub(super) const LEADER_US: u64 = 10;
/// Main memory has room for any small values, and for one large one.
const MEMORY_BYTES: usize = 160;
pub(super) const LARGE_BYTES: usize = 100;
const BEGIN_US: u64 = 1_000;

pub(super) const KEYS: [&str; 2] = ["a", "b"];

/// How often each kind of action may still happen. Their product makes the state space large, so each is small.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) reads: u8,
    pub(super) writes: u8,
    pub(super) deletes: u8,
    pub(super) batches: u8,
    /// Clients that ask for a line to be written back.
    pub(super) write_backs: u8,
    /// Clients that give up.
    pub(super) expires: u8,
    /// Messages that arrive and will arrive again.
    pub(super) repeats: u8,
    /// Moves of the clock.
    pub(super) advances: u8,
    /// Elections of another home.
    pub(super) failovers: u8,
    /// Crashes, each followed by a restart.
    pub(super) crashes: u8,
    /// Crashes that leave nothing of the disk.
    pub(super) wipes: u8,
    /// Entries that do not get into the log.
    pub(super) refusals: u8,
    /// Nodes that are told to stop.
    pub(super) drains: u8,
}

/// Settings that do not change during a search.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    pub(super) nodes: usize,
    pub(super) keys: usize,
    /// Nodes whose clients read, and nodes whose clients write and ask for write-backs.
    pub(super) readers: &'static [usize],
    pub(super) writers: &'static [usize],
    /// Nodes that may become the home.
    pub(super) electable: &'static [usize],
    /// Nodes that may crash, lose their disk, or stop.
    pub(super) crashers: &'static [usize],
    /// Nodes that are cut off during the whole search.
    pub(super) absent: &'static [usize],
    /// Nodes that only answer messages: they do not check the clock, nor hear of a new home.
    pub(super) still: &'static [usize],
    /// Nodes that renew their leases; the leases of the others expire.
    pub(super) renews: &'static [usize],
    /// Whether a new home may not have applied the last committed entry.
    pub(super) lags: bool,
    /// Whether a node has room for one line only.
    pub(super) cramped: bool,
    /// The batches that clients send.
    pub(super) batches: &'static [BatchKind],
}

impl Limits {
    pub(super) const NONE: Self = Self {
        nodes: 3,
        keys: 1,
        readers: &[],
        writers: &[],
        electable: &[],
        crashers: &[],
        absent: &[],
        still: &[],
        renews: &[],
        lags: false,
        cramped: false,
        batches: &[],
    };

    /// Whether that node takes no action of its own.
    pub(super) fn is_idle(&self, at: usize) -> bool {
        self.absent.contains(&at) || self.still.contains(&at)
    }

    fn config(&self, number: usize) -> Config {
        let never_us = 1_000_000;
        Config {
            lease_us: LEASE_US,
            renew_us: if self.renews.contains(&number) { RETRY_US } else { never_us },
            drift_ppm: 0,
            // A dirty line is written back only when somebody asks for it.
            dirty_us_max: never_us,
            retry_us: RETRY_US,
            audit_us: never_us,
            lines_bytes_max: if self.cramped { 3 } else { 1_000 },
            memory_bytes_max: MEMORY_BYTES,
            ..Config::default()
        }
    }
}

/// One node.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) agent: Agent,
    pub(super) sequences: Sequences,
    pub(super) lines: Lines,
    /// The end of its lease, as its readers know it.
    pub(super) lease_us: u64,
    /// The records on its disk: the last one of each key, unless it has ended.
    pub(super) journal: Vec<JournalRecord>,
    /// Records that are not flushed yet.
    pub(super) writes: VecDeque<JournalRecord>,
    pub(super) incarnation: Incarnation,
    /// How often it was started.
    pub(super) life: u64,
    /// The newest home that it has heard of.
    pub(super) heard: Term,
    /// It was told to stop.
    pub(super) drains: bool,
    /// The hash of all of the above.
    pub(super) digest: u64,
}

/// A home, current or deposed, with its replica of the log.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) node: usize,
    pub(super) term: Term,
    /// None if its node knows that it no longer leads.
    pub(super) home: Option<Home>,
    pub(super) machine: Arc<Machine>,
    pub(super) leader_until_us: u64,
    /// The index of its no-op, once that is applied.
    pub(super) settled: Option<Index>,
    /// Entries that it has not applied yet.
    pub(super) log: VecDeque<Entry>,
    /// Its state before the last entry, and that entry, if a successor may not have applied it.
    pub(super) before: Option<(Arc<Machine>, Entry)>,
    /// When the leases that it granted expire.
    pub(super) ends_us: BTreeMap<NodeId, u64>,
    /// The hash of all of the above.
    pub(super) digest: u64,
}

/// A message on its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Flight {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) message: BusMessage,
}

/// A client's operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Want {
    Read,
    /// None deletes.
    Write(Option<Bytes>),
    WriteBack,
    Batch(BatchKind),
}

/// A client that waits for an answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Waits {
    pub(super) node: usize,
    pub(super) key: usize,
    pub(super) want: Want,
    /// The newest version that anybody had seen when it asked.
    pub(super) floor: Version,
}

/// The memory of an observer who sees everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Seen {
    /// The newest version of each key that anybody has seen, and its value.
    pub(super) newest: BTreeMap<usize, Versioned>,
    /// Values of writes that were refused.
    pub(super) refused: BTreeSet<Bytes>,
    /// Operations that have succeeded.
    pub(super) done: u8,
    /// Properties that do not hold, and why.
    pub(super) broken: BTreeMap<&'static str, String>,
}

/// A state of the model.
#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) now_us: u64,
    pub(super) nodes: Vec<Arc<Node>>,
    /// The current home is the last one.
    pub(super) replicas: Vec<Arc<Replica>>,
    /// Messages on their way, by their hash.
    pub(super) flights: BTreeMap<u64, Arc<Flight>>,
    pub(super) waits: BTreeMap<u64, Waits>,
    pub(super) next_caller: u64,
    pub(super) seen: Arc<Seen>,
    pub(super) budget: Budget,
    /// Whether writes go through and keep their line. It does not change during a search.
    pub(super) keeps_lines: bool,
}

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        digest(self) == digest(other)
    }
}

impl Hash for World {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { now_us, nodes, replicas, flights, waits, next_caller, seen, budget, keeps_lines: _ } = self;
        for digest in nodes.iter().map(|node| node.digest).chain(replicas.iter().map(|replica| replica.digest)) {
            hasher.write_u64(digest);
        }
        for flight in flights.keys() {
            hasher.write_u64(*flight);
        }
        (flights.len(), now_us, waits, next_caller, seen, budget).hash(hasher);
    }
}

impl Node {
    /// Starts with the journal on its disk, and knows no home yet.
    fn start(number: usize, life: u64, incarnation: Incarnation, config: Config, journal: Vec<JournalRecord>) -> Self {
        let mut sequences = Sequences::default();
        sequences.opened(life * 10 + number as u64);
        let agent = Agent::new(GroupId(0), NodeId::numbered(number), incarnation, config, &journal);
        let (lines, writes) = (Lines::default(), VecDeque::new());
        Self {
            agent,
            sequences,
            lines,
            lease_us: 0,
            journal,
            writes,
            incarnation,
            life,
            heard: 0,
            drains: false,
            digest: 0,
        }
    }

    /// Writes a record to the disk. Only the last record of a key counts, until it ends.
    pub(super) fn write(&mut self, record: JournalRecord) {
        let key = match &record {
            JournalRecord::Written { key, .. } | JournalRecord::Ended { key, .. } => key.clone(),
        };
        let of_key = |other: &JournalRecord| matches!(other, JournalRecord::Written { key: it, .. } if *it == key);
        match record {
            JournalRecord::Written { .. } => {
                self.journal.retain(|other| !of_key(other));
                self.journal.push(record);
            }
            JournalRecord::Ended { version, .. } => {
                let is_over = |other: &JournalRecord| matches!(other, JournalRecord::Written { dirty, .. } if dirty.version <= version);
                self.journal.retain(|other| !of_key(other) || !is_over(other));
            }
        }
    }

    /// The record of a key on the disk.
    pub(super) fn journaled(&self, key: &str) -> Option<&Versioned> {
        self.journal.iter().find_map(|record| match record {
            JournalRecord::Written { key: it, dirty } if it == key => Some(dirty),
            _ => None,
        })
    }

    pub(super) fn refresh(&mut self) {
        let Self { agent, sequences, lines, lease_us, journal, writes, incarnation, life, heard, drains: _, digest: _ } =
            self;
        let lines: Vec<_> = lines.iter().collect();
        self.digest = digest((agent, sequences, lines, lease_us, journal, writes, incarnation, life, heard));
    }
}

impl Replica {
    pub(super) fn new(node: usize, term: Term, now_us: u64, machine: Arc<Machine>, limits: &Limits) -> Self {
        let home = Some(Home::new(NodeId::numbered(node), term, limits.config(node), now_us));
        Self {
            node,
            term,
            home,
            machine,
            leader_until_us: now_us + LEADER_US,
            settled: None,
            log: VecDeque::from([Entry { term, proposal: None, batch: None }]),
            before: None,
            ends_us: BTreeMap::new(),
            digest: 0,
        }
    }

    pub(super) fn refresh(&mut self) {
        let Self { node, term, home, machine, leader_until_us, settled, log, before, ends_us: _, digest: _ } = self;
        let before = before.as_ref().map(|(machine, entry)| (machine.digest, entry));
        self.digest = digest((node, term, home, machine.digest, leader_until_us, settled, log, before));
    }
}

impl World {
    /// Nodes that have just started with empty disks, and a home on the first of them.
    pub(super) fn new(limits: &Limits) -> Self {
        let node = |number| {
            let incarnation = Incarnation(number as u64);
            let mut node = Node::start(number, 0, incarnation, limits.config(number), Vec::new());
            node.refresh();
            Arc::new(node)
        };
        let replica = Replica::new(1, 1, BEGIN_US, Arc::default(), limits);
        let mut world = Self {
            now_us: BEGIN_US,
            nodes: (1..=limits.nodes).map(node).collect(),
            replicas: vec![Arc::new(replica)],
            flights: BTreeMap::new(),
            keeps_lines: false,
            waits: BTreeMap::new(),
            next_caller: 0,
            seen: Arc::default(),
            budget: Budget::default(),
        };
        for at in 1..=limits.nodes {
            world.hear(at);
        }
        world
    }

    /// The current home.
    pub(super) fn present(&self) -> &Replica {
        self.replicas.last().expect("there is always one")
    }

    /// The committed log: the replica that has applied the most.
    pub(super) fn truth(&self) -> &Machine {
        let furthest = self.replicas.iter().map(|replica| &replica.machine).max_by_key(|machine| machine.index);
        furthest.expect("there is always one")
    }

    /// The value of the next write, which is different for each caller.
    pub(super) fn value(&self) -> Bytes {
        Bytes::from(self.next_caller.to_string())
    }

    /// Crashes and restarts a node. `flushed`: its journal has reached the disk.
    pub(super) fn crash(&mut self, limits: &Limits, at: usize, flushed: bool) {
        let node = Arc::make_mut(&mut self.nodes[at - 1]);
        while let Some(record) = node.writes.pop_front().filter(|_| flushed) {
            node.write(record);
        }
        let journal = std::mem::take(&mut node.journal);
        let (life, incarnation) = (node.life + 1, node.incarnation);
        self.start(limits, at, life, incarnation, journal);
    }

    /// Restarts a node with an empty disk, as another incarnation.
    pub(super) fn wipe(&mut self, limits: &Limits, at: usize) {
        let node = &self.nodes[at - 1];
        let (life, incarnation) = (node.life + 1, Incarnation(node.incarnation.0 + 10));
        self.start(limits, at, life, incarnation, Vec::new());
    }

    fn start(&mut self, limits: &Limits, at: usize, life: u64, incarnation: Incarnation, journal: Vec<JournalRecord>) {
        assert_ne!(self.present().node, at, "the home's node goes with an election");
        self.nodes[at - 1] = Arc::new(Node::start(at, life, incarnation, limits.config(at), journal));
        self.waits.retain(|_, waits| waits.node != at);
        self.hear(at);
    }
}
