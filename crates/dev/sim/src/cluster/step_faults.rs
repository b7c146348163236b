//! Faults that wait for a certain step of a replica, because one at a random time would rarely hit that moment.

use trine_primitives::ids::{GroupId, NodeId};
use trine_raft::Role;
use trine_replica::Replica;

use crate::checker::replicas::ReplicaStep;
use crate::event::{Event, Repair};
use crate::swarm::hazards;
use crate::world::network::NodeIndex;
use crate::world::{Phase, World};

/// Work that takes less is not charged: it vanishes in the delays of network and disk.
const CHARGED_US_MIN: u64 = 500;

/// Seeds never draw this fault on their own: only worlds of the bank have it.
const CHANGE_CUT: &str = "a change of voters is cut";

/// A new leader may die with most of its work half done.
pub(crate) fn strike_new_leader(world: &mut World, node_index: NodeIndex) {
    if world.random.chance(world.swarm.process.new_leader_dies_per_mille) {
        let delay_us = world.random.below(30_000);
        world.schedule.after(delay_us, Event::KillNewLeader { node_index, boot: world.nodes[node_index].boots });
    }
}

/// A change of voters may be cut as it begins, and a replica may restart as it becomes the only voter.
pub(crate) fn strike_after(world: &mut World, step: &ReplicaStep) {
    let ReplicaStep { node_index, group, before, after } = *step;
    if after.changes_voters && !before.changes_voters {
        cut_change(world, node_index, group);
    }
    let became_sole_voter = after.is_sole_voter && !before.is_sole_voter;
    if world.swarm.hazards.sole_voters && became_sole_voter && world.strikes(hazards::SOLE_VOTER, 700) {
        let delay_us = world.hazard_random.below(2 * world.swarm.disk.sync_us.1);
        world.schedule.after(delay_us, Event::Restart { node_index, boot: world.nodes[node_index].boots });
    }
}

/// A leader begins to change the voters of its group. If the seed says so, a partition separates it and the new
/// voters from all others before any message leaves. Each side then has a majority: one of the new voters, the
/// other of the old ones.
fn cut_change(world: &mut World, leader: NodeIndex, group: GroupId) {
    if world.swarm.process.change_is_cut_per_mille == 0 || world.phase != Phase::Faulty {
        return;
    }
    let Some(raft) = world.nodes[leader].replicas.get(&group).and_then(Replica::raft) else { return };
    let membership = raft.membership().clone();
    let leads = raft.role() == Role::Leader;
    if !leads || !membership.is_joint() || !world.random.chance(world.swarm.process.change_is_cut_per_mille) {
        return;
    }
    let comes = |id: &NodeId| {
        membership.voters.iter().any(|voter| voter.node == *id)
            && !membership.outgoing.iter().any(|voter| voter.node == *id)
    };
    let is_left = |node_index: NodeIndex| node_index == leader || comes(&world.nodes[node_index].id);
    let (left, right): (Vec<NodeIndex>, Vec<NodeIndex>) =
        (0..world.nodes.len()).partition(|node_index| is_left(*node_index));
    let directions = left.iter().flat_map(|a| right.iter().flat_map(|b| [(*a, *b), (*b, *a)])).collect();
    world.count_fault(CHANGE_CUT);
    world.record(&[13, leader as u64, u64::from(group.0)], || {
        format!("fault: the change of {group} that n{leader} begins is cut: {left:?}, {right:?}")
    });
    let partition = world.network.cut(directions);
    let delay_us = world.random.between(500_000, 4_000_000);
    world.schedule.after(delay_us, Event::Repair(Repair::Partition(partition)));
}

/// Keeps a replica's task busy for the work of its step.
pub(crate) fn charge(world: &mut World, step: &ReplicaStep) {
    let ReplicaStep { node_index, group, .. } = *step;
    let busy_us = step.records() * world.swarm.hazards.record_us + step.entries() * world.swarm.hazards.entry_us;
    if busy_us >= CHARGED_US_MIN && world.strikes(hazards::LONG_TURN, 1_000) {
        let node = &mut world.nodes[node_index];
        node.starved.entry(group).or_default();
        world.schedule.after(busy_us, Event::Repair(Repair::EndStarvation { node_index, boot: node.boots, group }));
    }
}
