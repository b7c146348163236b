//! Two versions in one cluster: an operator installs the next version node by node, goes back, and goes forward again.
//!
//! Nodes of the next version know one more feature level, [`level::REHEARSAL`], and use what it adds once the cluster
//! has reached it. The cluster raises its level on its own, soon after every node runs the next version.
//!
//! Seeds with jobs go from the level of the previous release to the highest one instead, so that the rules change while
//! jobs run.
//!
//! ```text
//!   a node starts ──▶ which version? ── the cluster's level allows both ──▶ either; later in the run rather the next one
//!                          └─────────── the node has reported that it is too old ──▶ the next one
//! ```
//!
//! # Caveats
//! - Nodes learn which versions the others run even if a partition separates them.

use std::collections::BTreeSet;

use trine_primitives::ids::GroupId;
use trine_primitives::level;
use trine_primitives::random::Random;
use trine_protocol::build::Build;
use trine_raft::Entry;
use trine_replica::effect::Input;
use trine_replica::{Command, Timing};

use crate::event::Event;
use crate::swarm::Swarm;
use crate::world::network::NodeIndex;
use crate::world::{Phase, World};

/// Selects the seeds with two versions. The random stream is its own, so that the other seeds stay as they are.
const STREAM: u64 = 5_901_733 << 20;
/// Out of 1,000 seeds, how many have two versions.
const PER_MILLE: u64 = 250;
/// How long all nodes run the next version before the cluster raises its level.
const RISES_AFTER_US: u64 = 300_000;
/// The time from a node's start until the others know its version.
const HANDSHAKE_US: u64 = 2_000;
/// The shortest and longest time between two restarts that install another version.
const RESTART_US: (u64, u64) = (200_000, 1_500_000);

/// The operator who installs versions.
#[derive(Debug)]
pub(crate) struct Versions {
    random: Random,
    /// Whether this seed has two versions.
    pub(crate) two: bool,
    /// The feature level that only the next version reads.
    next_level: u32,
    /// Whether the cluster stays at the level at which it begins, as one that nobody upgrades.
    stays: bool,
    /// The nodes whose next start installs the old version. None until the level is about to rise.
    going_back: Option<BTreeSet<NodeIndex>>,
}

impl Versions {
    /// With `draws`, a seed may have two versions on its own. Without it, only a world that asks for them has.
    pub(crate) fn new(seed: u64, swarm: &Swarm, draws: bool) -> Self {
        let mut random = Random::new(seed ^ STREAM);
        let drawn = random.chance(PER_MILLE) && draws && !swarm.hazards.unequal_machines;
        let two = swarm.two_versions || drawn;
        let has_jobs = swarm.jobs || swarm.progress || swarm.transfers;
        let next_level = if drawn && has_jobs && swarm.mistakes.is_none() { level::HIGHEST } else { level::REHEARSAL };
        let stays = !two && seed % 8 == 7;
        Self { random, two, next_level, stays, going_back: None }
    }

    /// The build of the old version, or of the next one.
    pub(crate) fn build(&self, is_next: bool) -> Build {
        let level_max = if is_next { self.next_level } else { self.next_level - 1 };
        Build { level_max, ..level::this_build(is_next) }
    }

    /// Whether the entry raises the cluster to the level that only the next version knows.
    fn raises(&self, entry: &Entry) -> bool {
        let Ok(Some(command)) = Command::read(entry, u32::MAX) else { return false };
        command.level() >= self.next_level && matches!(command, Command::Upgrade(_) | Command::Found(_))
    }

    /// When a cluster that can have a higher feature level has it: with two versions after a while, and otherwise at
    /// once. A cluster that `is_bootstrapped` by this version does not need that.
    pub(crate) fn rises_after_us(&self, is_bootstrapped: bool) -> Option<u64> {
        let of_one_version = if is_bootstrapped { Timing::default().auto_upgrade_us } else { Some(0) };
        if self.two { Some(RISES_AFTER_US) } else { of_one_version.filter(|_| !self.stays) }
    }

    /// Schedules the next installation, if this seed has two versions.
    pub(crate) fn schedule(&mut self, world: &mut World) {
        if self.two {
            let delay_us = self.random.between(RESTART_US.0, RESTART_US.1);
            world.schedule.after(delay_us, Event::OtherVersion);
        }
    }

    /// The node that gets another version next.
    pub(crate) fn next_to_restart(&mut self, world: &World) -> NodeIndex {
        self.random.below(world.nodes.len() as u64) as NodeIndex
    }

    /// If a replica has just appended the first entry that raises the level, most nodes restart with the old version
    /// while that entry is on its way.
    pub(crate) fn go_back_at_a_rise(&mut self, world: &mut World, node_index: NodeIndex, group: GroupId) {
        if !world.swarm.hazards.goes_back || self.going_back.is_some() {
            return;
        }
        let raft = world.nodes[node_index].replicas.get(&group).and_then(|replica| replica.raft());
        if !raft.and_then(|raft| raft.entry(raft.last_index())).is_some_and(|entry| self.raises(entry)) {
            return;
        }
        let node_indexes: BTreeSet<NodeIndex> = (0..world.nodes.len()).filter(|_| self.random.chance(700)).collect();
        for &node_index in &node_indexes {
            let delay_us = self.random.below(2 * (world.swarm.disk.sync_us.1 + world.swarm.network.delay_us.1));
            world.schedule.after(delay_us, Event::Restart { node_index, boot: world.nodes[node_index].boots });
        }
        self.going_back = Some(node_indexes);
    }

    /// Chooses the version for a node that is about to start.
    pub(crate) fn choose(&mut self, world: &mut World, node_index: NodeIndex) {
        if !self.two {
            return;
        }
        let needed = world.nodes[node_index].roster.level() >= self.next_level || world.nodes[node_index].too_old;
        let late_per_mille = 1_000 * world.now_us() / world.options.faulty_us.max(1);
        let goes_back = self.going_back.as_mut().is_some_and(|node_indexes| node_indexes.remove(&node_index));
        // Nodes go back only while there are faults, so the level has to rise early.
        let hurries = world.swarm.hazards.goes_back && self.going_back.is_none();
        let per_mille = if hurries { 800 } else { 300 } + late_per_mille;
        let next = (self.random.chance(per_mille) && !goes_back) || world.phase != Phase::Faulty;
        world.nodes[node_index].next_version = next || needed;
        let version = if next || needed { "next" } else { "old" };
        world.note(|| format!("n{node_index} runs the {version} version"));
    }

    /// After a node's start, it and the others tell each other which versions they run.
    pub(crate) fn tell_peers(&self, world: &mut World, node_index: NodeIndex) {
        let others: Vec<NodeIndex> = (0..world.nodes.len()).filter(|other| *other != node_index).collect();
        for other in others.into_iter().filter(|other| world.nodes[*other].is_up()) {
            for (from, to) in [(node_index, other), (other, node_index)] {
                let node = world.nodes[from].id;
                let boot = world.nodes[to].boots;
                let build = self.build(world.nodes[from].next_version);
                let input = Input::PeerBuild { node, build };
                let event = Event::Input { node_index: to, boot, group: GroupId(0), input };
                world.schedule.after(HANDSHAKE_US, event);
            }
        }
    }

    /// The level has risen once its entry is committed. No list of nodes shows that yet if the first node to apply the
    /// entry went back to the old version after it was proposed.
    pub(crate) fn has_level_risen(&self, world: &World) -> bool {
        let logs = world.nodes.iter().filter_map(|node| node.replicas.get(&GroupId(0))?.raft());
        let mut committed =
            logs.flat_map(|raft| (raft.base().index + 1..=raft.commit()).filter_map(|index| raft.entry(index)));
        world.nodes.iter().any(|node| node.roster.level() >= self.next_level)
            || committed.any(|entry| self.raises(entry))
    }

    /// Whether node `to` refuses `from` because that one is too old for the cluster.
    pub(crate) fn refuses(&self, world: &World, to: NodeIndex, from: NodeIndex) -> bool {
        self.two && world.nodes[to].roster.level() >= self.next_level && !world.nodes[from].next_version
    }
}
