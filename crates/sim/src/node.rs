//! One simulated node: its replicas, its readers' cache lines, its disk and its clock, and whether its process runs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::checker::raft::{Fingerprint, LogView};
use super::cluster::Event;
use super::disk::NodeDisk;
use super::network::NodeIndex;
use super::starts::Starts;
use super::swarm::RATE_PPM_MAX;
use trine_core::cache::Lines;
use trine_core::ids::{GroupId, Incarnation, Index, NodeId, Now, Term};
use trine_core::node::effect::{Effects, Input, RequestId};
use trine_core::node::placement::GroupReport;
use trine_core::node::roster::{Addresses, Listed};
use trine_core::node::start::Flags;
use trine_core::node::{Replica, Roster};
use trine_core::raft::{Raft, Role};
use trine_core::random::Random;

/// A node's clock, with its own speed and offset. It keeps running while the node is down, and stands still while the
/// machine is paused; the wall clock is set right afterwards.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    rate_ppm: i64,
    offset_us: u64,
    /// The time that the monotonic clock has not counted: pauses of the machine, and all before its last boot.
    paused_us: u64,
    wall_offset_ms: u64,
    wall_error_ms: u64,
    /// The wall clock is an hour ahead for a moment.
    leaps: bool,
    /// When that began last.
    leapt_us: u64,
    /// The time that has passed before the run began, with the machine on or off.
    pub(crate) before_us: u64,
}

/// The wall time at which every run begins, in milliseconds since 1970, apart from each node's error.
const WALL_BEGIN_MS: u64 = 1_700_000_000_000;
/// A leap of a wall clock that does not last.
const LEAP_MS: u64 = 3_600_000;
/// The least time between the beginnings of two such leaps.
const LEAPS_APART_US: u64 = 6_000_000;
/// The largest error of a wall clock by default, also after a jump, in milliseconds.
pub(crate) const WALL_ERROR_MS_MAX: u64 = 60_000;

impl Clock {
    /// Creates a clock whose wall time is wrong by up to `wall_error_ms`, in either direction.
    pub(crate) fn new(random: &mut Random, rate_ppm: i64, wall_error_ms: u64) -> Self {
        assert!(rate_ppm.unsigned_abs() <= RATE_PPM_MAX, "{rate_ppm} ppm is outside the drift bound");
        let offset_us = random.between(1, 1_000_000_000_000);
        let mut clock = Self { rate_ppm, offset_us, wall_error_ms, ..Self::default() };
        clock.jump_wall(random);
        clock
    }

    /// The node's clocks at that true time.
    pub(crate) fn at(&self, true_us: u64) -> Now {
        let passed_us = self.passed_us(true_us);
        let mono_us = self.offset_us + passed_us - self.paused_us;
        let leap_ms = if self.leaps { LEAP_MS } else { 0 };
        let wall_ms = self.wall_offset_ms + leap_ms + (self.before_us + passed_us) / 1_000;
        Now { mono_us: mono_us + self.before_us, wall_ms }
    }

    fn passed_us(&self, true_us: u64) -> u64 {
        let drift_us = i128::from(true_us) * i128::from(self.rate_ppm) / 1_000_000;
        u64::try_from(i128::from(true_us) + drift_us).expect("no clock runs backwards")
    }

    /// The machine has booted, and its monotonic clock shows `uptime_us` at that true time.
    pub(crate) fn reboot(&mut self, true_us: u64, uptime_us: u64) {
        self.offset_us = uptime_us;
        self.paused_us = self.passed_us(true_us);
    }

    /// The machine was paused between these times.
    pub(crate) fn pause(&mut self, from_us: u64, to_us: u64) {
        self.paused_us += self.passed_us(to_us) - self.passed_us(from_us);
    }

    /// Lets the wall clock be an hour ahead. False if that was so a moment ago: two leaps that follow each other
    /// closely look like one that lasts.
    pub(crate) fn leap_wall(&mut self, true_us: u64) -> bool {
        let leaps = self.leapt_us == 0 || true_us > self.leapt_us + LEAPS_APART_US;
        if leaps {
            self.leaps = true;
            self.leapt_us = true_us;
        }
        leaps
    }

    /// The wall clock is no longer an hour ahead.
    pub(crate) fn end_leap(&mut self) {
        self.leaps = false;
    }

    /// Lets the wall clock jump to another error.
    pub(crate) fn jump_wall(&mut self, random: &mut Random) {
        self.wall_offset_ms = WALL_BEGIN_MS - self.wall_error_ms + random.below(2 * self.wall_error_ms);
    }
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
    pub(crate) clock: Clock,
    pub(crate) disk: NodeDisk,
    /// Empty while the process is down.
    pub(crate) replicas: BTreeMap<GroupId, Replica>,
    pub(crate) lines: BTreeMap<GroupId, Lines>,
    /// The index at which each replica's state was last compared with that of the others.
    pub(crate) compared: BTreeMap<GroupId, Index>,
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
            clock,
            disk,
            replicas: BTreeMap::new(),
            compared: BTreeMap::new(),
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
        self.compared.clear();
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

impl LogView for Raft {
    fn term(&self) -> Term {
        Raft::term(self)
    }

    fn is_leader(&self) -> bool {
        self.role() == Role::Leader
    }

    fn commit_index(&self) -> Index {
        self.commit()
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        Raft::term_at(self, index)
    }

    fn fingerprint_at(&self, index: Index) -> Option<Fingerprint> {
        self.entry(index).map(Fingerprint::of)
    }

    fn base_index(&self) -> Index {
        self.base().index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_runs_at_its_speed_and_its_wall_jumps_alone() {
        let mut random = Random::new(1);
        let mut clock = Clock::new(&mut random, 4_000, WALL_ERROR_MS_MAX);
        let first = clock.at(5_000_000);
        let second = clock.at(6_000_000);
        assert_eq!(second.mono_us - first.mono_us, 1_004_000);
        clock.jump_wall(&mut random);
        assert_eq!(clock.at(6_000_000).mono_us, second.mono_us);
        assert_ne!(clock.at(6_000_000).wall_ms, second.wall_ms);
        let wall_ms = clock.at(9_000_000).wall_ms;
        clock.pause(6_000_000, 8_000_000);
        assert_eq!(clock.at(8_000_000).mono_us, second.mono_us);
        assert_eq!(clock.at(9_000_000).wall_ms, wall_ms);
        assert!(clock.leap_wall(9_000_000));
        assert_eq!(clock.at(9_000_000).wall_ms, wall_ms + LEAP_MS);
        clock.end_leap();
        assert_eq!(clock.at(9_000_000).wall_ms, wall_ms);
        assert!(!clock.leap_wall(10_000_000), "too soon");
    }
}
