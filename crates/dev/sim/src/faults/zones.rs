//! Seeds for the planner: nodes in zones, deaths that last, a node that flaps, and an operator who holds moves up.
//!
//! These seeds have more nodes than replicas, and a node counts as dead after a few seconds, so the other faults of the
//! seed cause repairs too. A random stream of its own selects them. `checker::placement` has the checks.

use std::collections::BTreeSet;

use trine_primitives::ids::{GroupId, NodeId};
use trine_primitives::random::Random;
use trine_protocol::cluster::{DrainNode, HoldPlacement};
use trine_replica::placement::Table;

use super::choose_victim;
use super::damage::Damage;
use crate::checker::Check;
use crate::cluster::Cluster;
use crate::event::{Event, Repair};
use crate::swarm::Swarm;
use crate::world::network::NodeIndex;
use crate::world::{Phase, World};

const STREAM: u64 = 8_015_521 << 20;
/// Out of 1,000 seeds that could have zones, how many do.
const PER_MILLE: u64 = 100;
pub(crate) const DEAD_AFTER_US: u64 = 3_500_000;
const CALM_US: u64 = 2_000_000;
/// The time after which a fault that cannot strike yet tries again.
const AGAIN_US: u64 = 200_000;

/// The names of these faults, as in [`Report::faults`](crate::Report), in the order of [`ZoneFault`].
pub(crate) const NAMES: [&str; 5] =
    ["node dies", "zone dies", "dead nodes return", "node flaps", "moves held or resumed"];

#[derive(Clone, Copy, Debug)]
pub(crate) enum ZoneFault {
    NodeDies,
    ZoneDies,
    DeadReturn,
    Flap,
    Hold,
}

impl Swarm {
    /// Gives some seeds zones.
    pub(crate) fn choose_zones(&mut self, seed: u64, in_any_case: bool) {
        let random = &mut Random::new(seed ^ STREAM);
        let is_free = !self.hazards.steady && self.hazards.outage.is_none() && self.hazards.long_fault.is_none();
        if !(random.chance(PER_MILLE) && is_free || in_any_case) {
            return;
        }
        self.hazards.zones = Some(*random.pick(&[1, 2, 3, 3, 3, 4]));
        self.nodes = *random.pick(&[4, 5, 6, 6, 7]);
        self.replicas = if self.nodes == 7 { self.replicas.max(3) } else { 3 };
        self.groups = self.groups.clamp(2, 3);
        self.hazards.unequal_machines = random.chance(500);
        self.bounds.dead_after_us = DEAD_AFTER_US;
        self.bounds.calm_us = CALM_US;
        // These take further nodes away for good.
        (self.mistakes, self.disk.rot, self.process.old_copy) = (None, None, None);
        (self.hazards.steady, self.hazards.sole_voters) = (false, false);
    }

    /// Neighbours share a zone, which is the worst case for the placement that a cluster begins with.
    pub(crate) fn zone_of(&self, node_index: NodeIndex) -> Option<usize> {
        self.hazards.zones.map(|zones| node_index * zones / self.nodes % zones)
    }
}

pub(crate) fn schedule(world: &mut World) {
    if world.swarm.hazards.zones.is_none() {
        return;
    }
    let random = &mut world.hazard_random;
    // An operator who empties a disk relies on all other nodes.
    let death_per_mille = if world.swarm.process.churn.is_some() { 0 } else { 900 };
    let death = *random.pick(&[ZoneFault::NodeDies, ZoneFault::ZoneDies]);
    let faults = [
        (death, death_per_mille, 1_000_000),
        (ZoneFault::DeadReturn, 400, 7_000_000),
        (ZoneFault::Flap, 500, 1_000_000),
        (ZoneFault::Hold, 400, 1_000_000),
    ];
    for (fault, per_mille, from_us) in faults {
        if random.chance(per_mille) {
            world.schedule.at(from_us + random.below(3_000_000), Event::ZoneFault(fault));
        }
    }
}

pub(crate) fn inject(cluster: &mut Cluster, damage: &Damage, fault: ZoneFault) -> Check {
    let world = &mut cluster.world;
    if world.phase != Phase::Faulty {
        return Ok(());
    }
    let victim = choose_victim(world);
    let all = 0..world.nodes.len();
    let shares_zone = |other: &NodeIndex| world.swarm.zone_of(*other) == world.swarm.zone_of(victim);
    let dying = match fault {
        ZoneFault::NodeDies => vec![victim],
        ZoneFault::ZoneDies => all.clone().filter(shares_zone).collect(),
        ZoneFault::DeadReturn | ZoneFault::Flap | ZoneFault::Hold => Vec::new(),
    };
    if world.newest_roster().table.is_none() || !can_spare(world, &dying) || damage.has_last_copy(world, &dying) {
        world.schedule.after(AGAIN_US, Event::ZoneFault(fault));
        return Ok(());
    }
    let name = NAMES[fault as usize];
    world.count_fault(name);
    world.record(&[30, fault as u64, victim as u64], || format!("fault: {name} {dying:?}"));
    match fault {
        ZoneFault::NodeDies | ZoneFault::ZoneDies => {
            for node_index in dying {
                cluster.crash(node_index, true);
                cluster.world.nodes[node_index].lost = true;
            }
        }
        ZoneFault::DeadReturn => {
            for node_index in all {
                cluster.world.nodes[node_index].lost = false;
                cluster.start_if_down(node_index)?;
            }
        }
        ZoneFault::Flap => flap(cluster),
        ZoneFault::Hold => {
            let random = &mut cluster.world.hazard_random;
            cluster.world.schedule.after(random.below(3_000_000), Event::ZoneFault(fault));
            let node = random.chance(500).then(|| cluster.world.nodes[victim].id.to_string());
            let begins = random.chance(500);
            let request = match node {
                Some(node) if random.chance(500) => DrainNode::new(node, begins).into(),
                node => HoldPlacement::new(node, begins).into(),
            };
            cluster.ask_any_node(GroupId(0), request)?;
        }
    }
    Ok(())
}

/// Always the same node stops, for about the time after which it is dead, and runs for about the time after which
/// it is trusted again.
fn flap(cluster: &mut Cluster) {
    let world = &mut cluster.world;
    let node_index = world.seed as usize % world.swarm.nodes;
    let down_us = world.hazard_random.below(DEAD_AFTER_US * 3 / 2);
    let up_us = world.hazard_random.below(CALM_US * 3 / 2);
    if cluster.world.nodes[node_index].is_up() {
        cluster.stop(node_index, true);
        cluster.world.schedule.after(down_us, Event::Repair(Repair::Start { node_index }));
    }
    cluster.world.schedule.after(down_us + up_us, Event::ZoneFault(ZoneFault::Flap));
}

/// Whether these nodes are a minority in every membership that a group has or is about to have.
fn can_spare(world: &World, dying: &[NodeIndex]) -> bool {
    let is_minority = |group: GroupId| {
        let rafts = world.nodes.iter().filter_map(|node| node.replicas.get(&group)?.raft());
        let wanted = world.nodes.iter().flat_map(|node| node.roster.placement(group, true));
        let members = rafts.flat_map(|raft| raft.membership().replicas()).chain(wanted);
        // The planner may yet undo a move, even one that raft has completed.
        let moves = world.nodes.iter().filter_map(|node| node.roster.table.as_ref()?.moving.as_ref());
        let former = moves.filter(|moving| moving.group == group).map(|moving| moving.from);
        let members: BTreeSet<NodeId> = members.map(|replica| replica.node).chain(former).collect();
        dying.iter().filter(|dying| members.contains(&world.nodes[**dying].id)).count() * 2 < world.swarm.replicas
    };
    // The log of a node that is down may have another membership.
    let are_all_known = world.nodes.iter().all(|node| node.is_up());
    dying.len() <= 1 || (are_all_known && world.groups().all(is_minority))
}

/// The operator ends one hold or drain of the table. Returns whether there was one.
pub(crate) fn end_hold(cluster: &mut Cluster, table: &Table) -> Result<bool, String> {
    let is_held = table.is_paused || !table.maintenance.is_empty();
    if is_held {
        let node = table.maintenance.first().map(NodeId::to_string);
        cluster.ask_any_node(GroupId(0), HoldPlacement::new(node, false).into())?;
    }
    for node in &table.marks.draining {
        cluster.ask_any_node(GroupId(0), DrainNode::new(node.as_str(), false).into())?;
    }
    Ok(is_held || !table.marks.draining.is_empty())
}
