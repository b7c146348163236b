//! Checks the planner, in the seeds with zones.
//!
//! - No move puts a copy on a disk that hangs, or that it fills. No automatic one lowers the good copies of its group,
//!   or goes to a disk with far less room to grow than the other copies have.
//! - No node is told to leave while the table has a replica on it.
//! - After the faults the planner comes to rest, and the table then stays as it is until the end of the run.
//! - At rest, each group has all its copies on living nodes and in as many zones as possible. The nodes of one zone,
//!   also those that have returned, differ by at most one replica. No node keeps a group that has moved away. With
//!   unequal machines, a copy stays on a dead, hanging or overfull node only if no large one could take it.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::ids::{GroupId, NodeId};
use trine_replica::placement::{Move, Table, Trouble};
use trine_replica::{Replica, Roster};

use crate::checker::Check;
use crate::faults::zones::DEAD_AFTER_US;
use crate::world::World;
use crate::world::machines::GROUP_BYTES;
use crate::world::network::NodeIndex;

/// A table is at rest if it outlasts all timers of the planner.
const REST_US: u64 = DEAD_AFTER_US + 1_000_000;
/// A full node sheds only after a time of its own, and the pause after a move without room grows with each failure.
const REST_OF_UNEQUAL_US: u64 = 3 * REST_US;

#[derive(Debug, Default)]
pub(crate) struct PlacementChecker {
    /// The table that seems to be at rest, and since when.
    resting: Option<(Arc<Table>, u64)>,
    /// The newest version of the list that was checked, and its move.
    checked: (u64, Option<Move>),
}

impl PlacementChecker {
    /// Checks a list that a node has got.
    pub(crate) fn check_table(&mut self, world: &World, roster: &Roster) -> Check {
        let Some(table) = roster.table.as_ref().filter(|_| roster.version > self.checked.0) else { return Ok(()) };
        let (_, earlier) = std::mem::replace(&mut self.checked, (roster.version, table.moving));
        let is_needed =
            |node: &&NodeId| load(table, **node) > 0 || table.moving.is_some_and(|moving| moving.from == **node);
        if let Some(node) = table.marks.departed.iter().find(is_needed) {
            return Err(format!("{node} is told to leave, and still has a replica"));
        }
        let Some(moving) = table.moving.filter(|moving| Some(*moving) != earlier) else { return Ok(()) };
        let index = |id: NodeId| world.nodes.iter().position(|node| node.id == id).expect("a node of this world");
        let target = index(moving.to);
        let mut others = table.voters[moving.group.0 as usize].iter().filter(|voter| **voter != moving.to);
        let have_room = others.all(|other| {
            world.has_large_disk(index(*other)) && !roster.is_draining(*other) && !table.dead.contains(other)
        });
        // The planner cannot know of a death before its timer has run out, so the table says which nodes are dead.
        let is_good = |node: NodeId| {
            let has_failed = table.dead.contains(&node) || table.marks.failed.contains(&(moving.group, node));
            let is_full = table.marks.nearly_full.contains(&node) || is_overfull(world, table, index(node));
            !has_failed && !is_full && !world.reports_hanging_disk(index(node))
        };
        let is_automatic = !roster.is_draining(moving.from);
        if is_automatic && is_good(moving.from) && !is_good(moving.to) {
            Err(format!("{moving:?} lowers the group's good copies"))
        } else if world.reports_hanging_disk(target) {
            Err(format!("{moving:?} goes to a disk that hangs"))
        } else if is_overfull(world, table, target) {
            Err(format!("{moving:?} fills its target, whose groups would refuse writes"))
        } else if is_automatic && have_room && !world.has_large_disk(target) {
            Err(format!("{moving:?} takes away the group's room to grow"))
        } else {
            Ok(())
        }
    }

    /// The planner still has work, so its rest has not begun.
    pub(crate) fn forget_table(&mut self) {
        self.resting = None;
    }

    /// Whether the table has been the same for long enough.
    pub(crate) fn has_rested(&mut self, world: &World, table: &Arc<Table>, may_change: bool) -> Result<bool, String> {
        let now_us = world.now_us();
        let rest_us = if world.swarm.hazards.unequal_machines { REST_OF_UNEQUAL_US } else { REST_US };
        match &self.resting {
            Some((resting, since_us)) if resting == table => Ok(now_us >= since_us + rest_us),
            _ if may_change => {
                self.resting = Some((Arc::clone(table), now_us));
                Ok(false)
            }
            _ => Err(format!("the planner has changed a table that was at rest: {table:?}")),
        }
    }
}

fn load(table: &Table, node: NodeId) -> u64 {
    table.voters.iter().filter(|voters| voters.contains(&node)).count() as u64
}

fn is_overfull(world: &World, table: &Table, node_index: NodeIndex) -> bool {
    world.disk_bytes(node_index).is_some_and(|bytes| load(table, world.nodes[node_index].id) * GROUP_BYTES > bytes)
}

/// A copy on a useless node, although a large one could take it.
fn flaw_among_unequal(world: &World, table: &Table, living: &[NodeIndex]) -> Option<String> {
    table.voters.iter().find_map(|voters| {
        let (holders, outside): (Vec<NodeIndex>, Vec<NodeIndex>) =
            living.iter().partition(|node| voters.contains(&world.nodes[**node].id));
        let good = holders.iter().filter(|node| !is_overfull(world, table, **node)).count();
        let spare = outside.iter().find(|node| world.has_large_disk(**node))?;
        (good < voters.len()).then(|| format!("{voters:?} lack a good copy, which n{spare} could have"))
    })
}

/// What the planner could still improve.
pub(crate) fn flaw(world: &World, roster: &Roster, table: &Table) -> Option<String> {
    let id = |node_index: &NodeIndex| world.nodes[*node_index].id;
    let listed = (0..world.nodes.len()).filter(|node_index| roster.nodes.contains_key(&id(node_index)));
    let (dead, living): (Vec<NodeIndex>, Vec<NodeIndex>) = listed.partition(|node_index| {
        world.nodes[*node_index].is_gone() || world.is_stranded(*node_index) || world.reports_hanging_disk(*node_index)
    });
    if table.dead != dead.iter().map(id).collect() {
        return Some(format!("the dead nodes are {dead:?}"));
    }
    // Its end changes the table, and a new leader of group 0 begins to wait for that end anew.
    let was_down = |node: &&NodeIndex| table.marks.troubles.iter().any(|(it, _)| *it == Trouble::Down(id(node)));
    if let Some(node_index) = living.iter().find(was_down) {
        return Some(format!("the trouble of n{node_index} has not ended"));
    }
    if world.swarm.hazards.unequal_machines {
        return flaw_among_unequal(world, table, &living);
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
    let load = |node: &NodeIndex| load(table, id(node));
    let is_overloaded =
        |node: &&NodeIndex| living.iter().any(|other| zones(&[**node, *other]) == 1 && load(node) > load(other) + 1);
    living.iter().find(is_overloaded).map(|node_index| format!("n{node_index} has too many replicas"))
}
