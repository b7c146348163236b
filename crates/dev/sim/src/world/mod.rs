//! The things that a run consists of: nodes with their disks and clocks, the network, and the schedule.
//!
//! The [`World`] runs no replica and judges nothing. The cluster, the clients and the faults change it. Checkers get a
//! shared reference, so a new check cannot change what a seed does.
//!
//! # Random streams
//! One more draw from a stream changes all later ones, and with them the seeds of the bank. So a new fault or workload
//! gets a stream of its own, and uses neither of the two that are shared here.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod kinds;
pub(crate) mod lives;
pub(crate) mod machines;
mod members;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod peers;
mod schedule;
pub(crate) mod trace;
mod turns;

use std::collections::VecDeque;

use trine_primitives::ids::{GroupId, Incarnation, NodeId, Now};
use trine_primitives::random::Random;
use trine_replica::Machine;
use trine_replica::effect::Effects;
use trine_replica::placement::Planning;
use trine_replica::repair::ScrubTiming;
use trine_replica::start::Flags;

use crate::Report;
use crate::event::{Event, Repair};
use crate::swarm::{Options, Swarm, hazards};
use clock::Clock;
use disk::NodeDisk;
use network::{Network, NodeIndex};
use node::{Halted, Node, bootstrap_roster};
use schedule::Schedule;
use trace::Trace;
use turns::Turns;

/// The shortest and longest time that a message takes between a client and its node.
pub(crate) const CLIENT_US: (u64, u64) = (50, 500);

/// The generation of a cluster that was not restored. It is not 0, so that no code takes a token for an index.
pub(crate) const GENERATION: u16 = 1;

/// The phases of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Clients work while faults strike.
    Faulty,
    /// No more faults, and clients begin nothing new.
    Healing,
    /// The audit checks that everything promised is there.
    Auditing,
    Done,
}

pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) swarm: Swarm,
    pub(crate) options: Options,
    /// How nodes search their disks for damage. None in a seed without damaged bodies.
    pub(crate) scrub: Option<ScrubTiming>,
    pub(crate) phase: Phase,
    pub(crate) nodes: Vec<Node>,
    pub(crate) turns: Turns,
    pub(crate) network: Network,
    pub(crate) schedule: Schedule<Event>,
    /// Decides delays, the requests of clients, and the recurring faults.
    pub(crate) random: Random,
    /// Decides when hazards strike.
    pub(crate) hazard_random: Random,
    pub(crate) trace: Trace,
    /// The part of the report that is counted during the run.
    pub(crate) counts: Report,
}

impl World {
    /// The world of a seed, in which no node has started yet.
    pub(crate) fn new(seed: u64, options: &Options) -> Self {
        let mut random = Random::new(seed);
        let swarm = Swarm::of_seed(seed, options, &mut random);
        let new_node = |node_index: NodeIndex| {
            let rate_ppm = swarm.rates_ppm.get(node_index).copied().unwrap_or(0);
            let clock = Clock::new(&mut random, rate_ppm, swarm.wall_error_ms);
            let roster = bootstrap_roster(swarm.nodes, swarm.replicas);
            let flags = Flags { node: NodeId::numbered(node_index), roster, groups: swarm.groups, join: false };
            Node::new(flags, &mut random, clock, NodeDisk::new(swarm.disk.clone()))
        };
        let mut nodes: Vec<Node> = (0..swarm.nodes + swarm.spares).map(new_node).collect();
        nodes[swarm.nodes..].iter_mut().for_each(|spare| spare.absent = true);
        Self {
            seed,
            options: Options { faulty_us: options.faulty_us + swarm.long_fault_us(), ..options.clone() },
            scrub: None,
            phase: Phase::Faulty,
            turns: Turns::new(seed),
            network: Network::new(nodes.len(), swarm.network.clone()),
            schedule: Schedule::new(),
            random,
            hazard_random: Random::new(seed ^ hazards::STRIKE_STREAM),
            trace: Trace::new(options.trace),
            counts: Report::default(),
            nodes,
            swarm,
        }
    }

    /// Whether the seed alone has chosen this world. A world of the bank has only the features that it asks for.
    pub(crate) fn is_as_drawn(&self) -> bool {
        self.options.adjust.is_none()
    }

    /// Whether a fault that restarts nodes may add itself to those of the swarm.
    pub(crate) fn allows_more_faults(&self) -> bool {
        self.is_as_drawn() && !self.swarm.hazards.steady && self.swarm.hazards.outage.is_none()
    }

    /// Makes this new world the second part of a run: its nodes are other incarnations, and the trace goes on.
    pub(crate) fn continue_from(&mut self, earlier: Self) {
        self.random = earlier.random;
        self.trace = earlier.trace;
        self.counts = earlier.counts;
        self.options = earlier.options;
        for (node, earlier) in self.nodes.iter_mut().zip(earlier.nodes) {
            node.incarnation = Incarnation(self.random.any().max(1));
            node.clock.before_us = earlier.clock.before_us;
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.schedule.now_us()
    }

    /// A node's clocks at this moment.
    pub(crate) fn now_at(&self, node_index: NodeIndex) -> Now {
        self.nodes[node_index].clock.at(self.now_us())
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (0..self.swarm.groups).map(GroupId)
    }

    /// The state machines of a group's running replicas.
    pub(crate) fn machines(&self, group: GroupId) -> impl Iterator<Item = &Machine> {
        self.nodes.iter().filter_map(move |node| node.replicas.get(&group)?.machine())
    }

    /// Whether the process of this boot is still alive.
    pub(crate) fn is_up(&self, node_index: NodeIndex, boot: u64) -> bool {
        self.nodes[node_index].is_up() && self.nodes[node_index].boots == boot
    }

    /// Whether a process is alive and not paused.
    pub(crate) fn runs(&self, node_index: NodeIndex) -> bool {
        self.nodes[node_index].is_up() && self.nodes[node_index].paused.is_none()
    }

    /// A node's settings for the planner. The bank's seeds for other bugs were found without one.
    pub(crate) fn planning(&self, node_index: NodeIndex) -> Option<Planning> {
        let zone = self.swarm.zone_of(node_index).map(|zone| format!("zone{zone}")).unwrap_or_default();
        (self.is_as_drawn() || self.swarm.hazards.unequal_machines)
            .then_some(Planning { groups: self.swarm.groups, zone })
    }

    /// Adds a line to the trace that is no event.
    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now_us(), line);
    }

    /// Adds an event to the trace. The first number tells its kind.
    pub(crate) fn record(&mut self, numbers: &[u64], line: impl FnOnce() -> String) {
        self.trace.event(self.now_us(), numbers, line);
    }

    pub(crate) fn count_fault(&mut self, name: &'static str) {
        *self.counts.faults.entry(name).or_insert(0) += 1;
    }

    /// Whether a hazard strikes now, as it does so many times out of 1,000 until everything heals.
    pub(crate) fn strikes(&mut self, name: &'static str, per_mille: u64) -> bool {
        let strikes = per_mille > 0 && self.phase == Phase::Faulty && self.hazard_random.chance(per_mille);
        if strikes {
            self.count_fault(name);
        }
        strikes
    }

    /// Restarts a dead process after a while.
    pub(crate) fn start_later(&mut self, node_index: NodeIndex) {
        let (low_us, high_us) = self.swarm.process.down_us;
        let delay_us = self.random.between(low_us, high_us);
        self.schedule.after(delay_us, Event::Repair(Repair::Start { node_index }));
    }

    /// The process pauses. The effects that it holds are performed when it resumes.
    pub(crate) fn pause(&mut self, node_index: NodeIndex, held: Vec<(GroupId, Effects)>) {
        let length_us = self.random.between(200_000, 3_000_000);
        self.pause_for(node_index, held, length_us);
    }

    pub(crate) fn pause_for(&mut self, node_index: NodeIndex, held: Vec<(GroupId, Effects)>, length_us: u64) {
        self.note(|| format!("n{node_index} pauses, holding {} effects", held.len()));
        let node = &mut self.nodes[node_index];
        node.pause_armed = false;
        node.paused = Some(Halted { held, arrived: VecDeque::new() });
        let boot = node.boots;
        self.schedule.after(length_us, Event::Repair(Repair::Resume { node_index, boot }));
    }
}
