//! What a cluster must reach once everything has healed, and how soon.

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, Index};
use trine_primitives::level;
use trine_replica::Timing;

use super::Check;
use super::raft::RaftChecker;
use crate::faults::churn;
use crate::world::World;
use crate::world::network::NodeIndex;
use crate::world::node::{leader, listed};

/// The longest time until every group has a leader after healing: a restarted voter's refusal, then five elections.
const LEADER_US_MAX: u64 = 8_000_000;
/// A leader may be handing over at that very moment. Its group then has none until the votes have made a round trip.
const HANDOVER_US_MAX: u64 = 500_000;

/// Founders first wait for one that is absent.
pub(crate) fn leader_us_max(world: &World) -> u64 {
    LEADER_US_MAX + if world.swarm.mistakes.is_some() { Timing::default().gather_us } else { 0 }
}

/// The audit asks one question after the other, so it takes longer between distant nodes.
pub(crate) fn healing_us_max(world: &World) -> u64 {
    let distance = if world.swarm.hazards.distant { 4 } else { 1 };
    // The planner moves one replica after the other.
    let moves = if world.swarm.hazards.zones.is_some() { 2 } else { 1 };
    world.options.healing_us_max * distance * moves + drain_pause_us(world)
}

/// A drain tries a node that was short of space again only after a pause. Seeds with zones shorten that pause.
fn drain_pause_us(world: &World) -> u64 {
    let hazards = &world.swarm.hazards;
    let may_drain = churn::TASKS.iter().any(|task| world.counts.faults.contains_key(task));
    if may_drain && hazards.shortages && hazards.zones.is_none() { Timing::default().calm_us } else { 0 }
}

/// Checks that every group gets a leader after healing.
#[derive(Default)]
pub(crate) struct Leaders {
    /// When each group was last seen with a leader.
    seen_us: BTreeMap<GroupId, u64>,
}

impl Leaders {
    pub(crate) fn observe(&mut self, world: &World) {
        for group in world.groups() {
            if world.nodes.iter().any(|node| node.replicas.get(&group).and_then(leader).is_some()) {
                self.seen_us.insert(group, world.now_us());
            }
        }
    }

    pub(crate) fn check(&mut self, world: &World) -> Check {
        self.observe(world);
        for group in world.groups() {
            if self.seen_us.get(&group).is_none_or(|seen_us| seen_us + HANDOVER_US_MAX < world.now_us()) {
                return Err(format!("{group} has no leader {} us after everything healed", leader_us_max(world)));
            }
        }
        Ok(())
    }
}

/// Whether the list of nodes has the level and the addresses that it should have in the end.
pub(crate) fn is_roster_right(world: &World) -> bool {
    let roster = world.newest_roster();
    let is_listed_right = |node_index: NodeIndex| {
        let node = &world.nodes[node_index];
        let listed_at = roster.nodes.get(&node.id).map(|listed| listed.addresses());
        let is_heard = node.is_up() && !world.is_stranded(node_index);
        !is_heard || listed_at.is_none_or(|at| at == listed(node_index, node.starts.moves).addresses())
    };
    roster.level() >= level::HIGHEST && (0..world.nodes.len()).all(is_listed_right)
}

/// Whether every replica that can be reached has applied everything that is committed, or was at the audit's end.
pub(crate) fn are_replicas_caught_up(world: &World, consensus: &RaftChecker, ends: &BTreeMap<GroupId, Index>) -> bool {
    for group in world.groups() {
        let end = ends.get(&group).copied();
        let committed = consensus.committed(group);
        let heard = (0..world.nodes.len()).filter(|node_index| !world.is_stranded(*node_index));
        let mut machines = heard.filter_map(|node_index| world.nodes[node_index].replicas.get(&group)?.machine());
        let caught_up = end.unwrap_or(committed)..=committed;
        if machines.any(|machine| !caught_up.contains(&machine.applied().index)) {
            return false;
        }
    }
    true
}
