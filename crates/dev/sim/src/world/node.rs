//! One simulated node: its replicas, its readers' cache lines, its disk and its clock, and whether its process runs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trine_cache::Lines;
use trine_primitives::ids::{GroupId, Incarnation, NodeId};
use trine_primitives::random::Random;
use trine_raft::{Raft, Role};
use trine_replica::effect::{Effects, Input, RequestId};
use trine_replica::placement::GroupReport;
use trine_replica::repair::rebuild::Readmit;
use trine_replica::roster::{Addresses, Listed};
use trine_replica::start::Flags;
use trine_replica::{Replica, Roster};

use super::clock::Clock;
use super::disk::NodeDisk;
use super::lives::Lives;
use super::network::NodeIndex;
use super::peers::Starts;
use crate::event::Event;

/// How far a node is whose start has found damaged data.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rebuild {
    /// It asks its peers whether they can do without its data.
    Asking,
    /// It has set its data aside, and sends this request until it votes again.
    Joining(Readmit),
}

/// A process that does not run, with everything that waits for it.
#[derive(Debug)]
pub(crate) struct Halted {
    /// Effects that it had decided on but not yet performed.
    pub(crate) held: Vec<(GroupId, Effects)>,
    pub(crate) arrived: VecDeque<Event>,
}

/// One node.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) incarnation: Incarnation,
    /// It joined after the cluster was bootstrapped, or has lost its first disk.
    pub(crate) joins: bool,
    /// The newest roster that it has on disk.
    pub(crate) roster: Roster,
    pub(crate) starts: Starts,
    pub(crate) lives: Lives,
    pub(crate) rebuild: Option<Rebuild>,
    pub(crate) clock: Clock,
    pub(crate) disk: NodeDisk,
    /// Empty while the process is down.
    pub(crate) replicas: BTreeMap<GroupId, Replica>,
    /// The replicas that have started with their data in the log alone, and have applied none of it yet.
    pub(crate) unapplied: BTreeSet<GroupId>,
    pub(crate) lines: BTreeMap<GroupId, Lines>,
    /// The report of each replica that group 0 has been given.
    pub(crate) reports: BTreeMap<GroupId, Option<GroupReport>>,
    /// Its disk is damaged or its machine is dead, so it never starts again.
    pub(crate) lost: bool,
    /// It is not part of the cluster: not yet, or no longer.
    pub(crate) absent: bool,
    /// How often the process has started.
    pub(crate) boots: u64,
    /// Its monotonic clock is reset before the next start.
    pub(crate) reboots: bool,
    /// Set while the process is paused.
    pub(crate) paused: Option<Halted>,
    /// Since when the whole machine is paused, and its clocks with it.
    pub(crate) machine_paused_us: Option<u64>,
    /// How often it was.
    pub(crate) machine_pauses: u64,
    /// The process pauses at the next step of a replica, between its decision and the effects.
    pub(crate) pause_armed: bool,
    /// Replicas whose tasks get no CPU time, with the inputs that wait for them.
    pub(crate) starved: BTreeMap<GroupId, VecDeque<Input>>,
    /// Requests that have no answer yet.
    pub(crate) unanswered: BTreeSet<RequestId>,
    /// The last time, past or future, at which a part of the process could not run.
    pub(crate) disturbed_us: u64,
    pub(crate) draining: bool,
    /// It runs the next version.
    pub(crate) next_version: bool,
    /// It has stopped because the cluster needs the next version.
    pub(crate) too_old: bool,
}

/// The roster of a new cluster of that size. A node's index is the number in its name.
pub(crate) fn bootstrap_roster(nodes: usize, replicas: usize) -> Roster {
    let nodes = (0..nodes).map(|node_index| (NodeId::numbered(node_index), listed(node_index, 0))).collect();
    Roster { version: 0, replicas: u32::try_from(replicas).expect("a few"), nodes, ..Roster::default() }
}

/// Where a node is after so many moves.
pub(crate) fn addresses(node_index: NodeIndex, moves: u32) -> Addresses {
    let at = |port: u32| format!("node{node_index}:{}", port + moves);
    Addresses { client: at(4100), peer: at(4200), http: at(9000) }
}

/// A founder's entry in the roster.
pub(crate) fn listed(node_index: NodeIndex, moves: u32) -> Listed {
    Listed::at(addresses(node_index, moves), None, trine_protocol::cluster::NodeStanding::Voter)
}

/// The Raft of a replica that leads its group.
pub(crate) fn leader(replica: &Replica) -> Option<&Raft> {
    replica.raft().filter(|raft| raft.role() == Role::Leader)
}

impl Node {
    pub(crate) fn new(flags: Flags, random: &mut Random, clock: Clock, disk: NodeDisk) -> Self {
        Self {
            id: flags.node,
            incarnation: Incarnation(random.any().max(1)),
            joins: false,
            roster: flags.roster.clone(),
            starts: Starts::new(flags, 0),
            lives: Lives::default(),
            rebuild: None,
            clock,
            disk,
            replicas: BTreeMap::new(),
            unapplied: BTreeSet::new(),
            reports: BTreeMap::new(),
            lines: BTreeMap::new(),
            lost: false,
            absent: false,
            boots: 0,
            reboots: false,
            paused: None,
            machine_paused_us: None,
            machine_pauses: 0,
            pause_armed: false,
            starved: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            disturbed_us: 0,
            draining: false,
            next_version: false,
            too_old: false,
        }
    }

    /// Makes it a node that knows only these flags, for a new disk.
    pub(crate) fn reincarnate(&mut self, flags: Flags, random: &mut Random) {
        self.incarnation = Incarnation(random.any().max(1));
        self.joins = flags.join;
        self.absent = false;
        self.lost = false;
        self.roster = flags.roster.clone();
        self.starts = Starts::new(flags, self.starts.moves);
    }

    /// Its request to be taken in again, if it has set damaged data aside.
    pub(crate) fn readmit(&self) -> Option<Readmit> {
        match self.rebuild? {
            Rebuild::Asking => None,
            Rebuild::Joining(readmit) => Some(readmit),
        }
    }

    /// Whether it never restarts on its own.
    pub(crate) fn is_gone(&self) -> bool {
        self.lost || self.absent
    }

    pub(crate) fn is_up(&self) -> bool {
        !self.replicas.is_empty()
    }

    /// The process dies; with `power`, the whole machine loses power.
    pub(crate) fn stop(&mut self, random: &mut Random, power: bool) {
        self.disk.die(random, power);
        self.replicas.clear();
        self.reports.clear();
        self.lines.clear();
        self.paused = None;
        self.machine_paused_us = None;
        self.pause_armed = false;
        self.starved.clear();
        self.unanswered.clear();
        self.draining = false;
    }
}
