//! Checks the planner, in the seeds with zones.
//!
//! - After the faults the planner comes to rest, and the table then stays as it is until the end of the run.
//! - At rest, each group has all its copies on living nodes and in as many zones as possible. The nodes of one zone,
//!   also those that have returned, differ by at most one replica. No node keeps a group that has moved away.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_core::ids::GroupId;
use trine_core::node::placement::Table;
use trine_core::node::{Replica, Roster};

use crate::faults::zones::DEAD_AFTER_US;
use crate::world::World;
use crate::world::network::NodeIndex;

/// A table is at rest if it outlasts all timers of the planner.
const REST_US: u64 = DEAD_AFTER_US + 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct PlacementChecker {
    /// The table that seems to be at rest, and since when.
    resting: Option<(Arc<Table>, u64)>,
}

impl PlacementChecker {
    /// The planner still has work, so its rest has not begun.
    pub(crate) fn forget_table(&mut self) {
        self.resting = None;
    }

    /// Whether the table has been the same for long enough.
    pub(crate) fn has_rested(&mut self, now_us: u64, table: &Arc<Table>, may_change: bool) -> Result<bool, String> {
        match &self.resting {
            Some((resting, since_us)) if resting == table => Ok(now_us >= since_us + REST_US),
            _ if may_change => {
                self.resting = Some((Arc::clone(table), now_us));
                Ok(false)
            }
            _ => Err(format!("the planner has changed a table that was at rest: {table:?}")),
        }
    }
}

/// What the planner could still improve.
pub(crate) fn flaw(world: &World, roster: &Roster, table: &Table) -> Option<String> {
    let id = |node_index: &NodeIndex| world.nodes[*node_index].id;
    let listed = (0..world.nodes.len()).filter(|node_index| roster.nodes.contains_key(&id(node_index)));
    let (dead, living): (Vec<NodeIndex>, Vec<NodeIndex>) =
        listed.partition(|node_index| world.nodes[*node_index].is_gone() || world.is_stranded(*node_index));
    if table.dead != dead.iter().map(id).collect() {
        return Some(format!("the dead nodes are {dead:?}"));
    }
    let zones = |nodes: &[NodeIndex]| BTreeSet::from_iter(nodes.iter().map(|node| world.swarm.zone_of(*node))).len();
    let copies = world.swarm.replicas.min(living.len());
    for (group, voters) in (0..).map(GroupId).zip(&table.voters) {
        let holders = Vec::from_iter(living.iter().copied().filter(|node| voters.contains(&id(node))));
        if holders.len() < copies || zones(&holders) < zones(&living).min(copies) {
            return Some(format!("{voters:?} lack a copy or a zone"));
        }
        let has_leftover = |node: &&NodeIndex| {
            !holders.contains(node) && world.nodes[**node].replicas.get(&group).is_some_and(Replica::has_state)
        };
        if let Some(node_index) = living.iter().find(has_leftover) {
            return Some(format!("n{node_index} has not discarded {group}"));
        }
    }
    let load = |node: &NodeIndex| table.voters.iter().filter(|voters| voters.contains(&id(node))).count();
    let is_overloaded =
        |node: &&NodeIndex| living.iter().any(|other| zones(&[**node, *other]) == 1 && load(node) > load(other) + 1);
    living.iter().find(is_overloaded).map(|node_index| format!("n{node_index} has too many replicas"))
}
