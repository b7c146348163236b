//! An operator who adds, promotes, removes and replaces nodes while faults strike.
//!
//! The operator has one task at a time, as a person would, and repeats every lost or refused request until the task is
//! done. The audit begins only after the last task is complete.
//!
//! ```text
//!   add:     a node with an empty disk starts ──▶ Add ──▶ (every group settled) ──▶ Promote ──▶ (settled)
//!   remove:  Remove ──▶ (no replica on it, nothing dirty or owned) it stops for good ──▶ Forget
//!              └──▶ (the operator thinks again, or the drain is blocked) Promote ──▶ (settled)
//!   replace: a node loses its disk and starts with a new incarnation ──▶ Replace ──▶ (settled)
//! ```

use trine_cache::Owner;
use trine_primitives::ids::{GroupId, NodeId, ReplicaId};
use trine_protocol::cache::{Evacuate, ListOwnersAway, ReleaseKeys};
use trine_protocol::cluster::{NewNode, NodeStanding, Reshape, Reshaping};
use trine_replica::Roster;
use trine_replica::effect::Input;
use trine_replica::roster::Addresses;

use super::mistakes::CarelessOperator;
use crate::checker::Check;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::faults::damage::Damage;
use crate::world::network::NodeIndex;
use crate::world::node::{Node, addresses};
use crate::world::{Phase, World};

/// The names of the operator's tasks, as in [`Report::faults`](crate::Report).
pub(crate) const TASKS: [&str; 4] = ["node added", "node removed", "node replaced", "removal taken back"];

/// The shortest and longest time between two steps of a task.
const POLL_INTERVAL_US: (u64, u64) = (100_000, 400_000);

/// A task of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Procedure {
    Add(NodeIndex),
    Remove(NodeIndex),
    Replace(NodeIndex),
    /// Takes a removal back.
    Keep(NodeIndex),
}

/// The operator.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    task: Option<Procedure>,
}

impl Operator {
    /// Whether the operator has no task.
    pub(crate) fn is_idle(&self) -> bool {
        self.task.is_none()
    }

    /// Takes the next step of the operator's task, or begins a new task.
    pub(crate) fn operate(&mut self, cluster: &mut Cluster, careless: &mut CarelessOperator, damage: &Damage) -> Check {
        if cluster.world.phase == Phase::Auditing || cluster.world.phase == Phase::Done {
            return Ok(());
        }
        for node_index in 0..cluster.world.nodes.len() {
            stop_if_removed(cluster, node_index)?;
        }
        let roster = cluster.world.newest_roster();
        if self.task.is_none() && cluster.world.phase == Phase::Faulty {
            self.choose_task(cluster, careless, damage, &roster)?;
        }
        match self.task {
            Some(task) => {
                self.continue_task(cluster, task, &roster)?;
                let delay_us = cluster.world.random.between(POLL_INTERVAL_US.0, POLL_INTERVAL_US.1);
                cluster.world.schedule.after(delay_us, Event::Operator);
            }
            None if cluster.world.phase == Phase::Faulty => schedule(&mut cluster.world),
            None => {}
        }
        Ok(())
    }

    fn choose_task(
        &mut self,
        cluster: &mut Cluster,
        careless: &mut CarelessOperator,
        damage: &Damage,
        roster: &Roster,
    ) -> Check {
        let world = &mut cluster.world;
        if roster.version == 0 {
            return Ok(());
        }
        let listed = |node_index: &NodeIndex| roster.nodes.contains_key(&NodeId::numbered(*node_index));
        let all = 0..world.nodes.len();
        let absent: Vec<NodeIndex> =
            all.clone().filter(|node_index| world.nodes[*node_index].absent && !listed(node_index)).collect();
        let members: Vec<NodeIndex> =
            all.filter(listed).filter(|node_index| !world.nodes[*node_index].absent).collect();
        let sole_voters = world.swarm.hazards.sole_voters;
        let can_spare_one = members.len() > if sole_voters { 1 } else { roster.replicas as usize };
        let task = match world.random.below(3) {
            0 if !absent.is_empty() => Procedure::Add(*world.random.pick(&absent)),
            2 if can_spare_one && sole_voters => Procedure::Remove(*world.random.pick(&members)),
            1 if can_spare_one => Procedure::Remove(*world.random.pick(&members)),
            2 if members.len() >= 3 && roster.replicas >= 3 => Procedure::Replace(*world.random.pick(&members)),
            _ => return Ok(()),
        };
        if let Procedure::Replace(node_index) = task
            && (!world.is_settled(roster)
                || world.is_last_known(node_index)
                || damage.has_last_copy(world, &[node_index]))
        {
            return Ok(());
        }
        self.begin_task(world, task);
        match task {
            Procedure::Add(node_index) => careless.start_with_empty_disk(cluster, node_index),
            Procedure::Replace(node_index) => {
                cluster.stop(node_index, true);
                careless.start_with_empty_disk(cluster, node_index)
            }
            Procedure::Remove(_) | Procedure::Keep(_) => Ok(()),
        }
    }

    fn begin_task(&mut self, world: &mut World, task: Procedure) {
        self.task = Some(task);
        let (name, node_index) = match task {
            Procedure::Add(node_index) => (TASKS[0], node_index),
            Procedure::Remove(node_index) => (TASKS[1], node_index),
            Procedure::Replace(node_index) => (TASKS[2], node_index),
            Procedure::Keep(node_index) => (TASKS[3], node_index),
        };
        world.count_fault(name);
        world.record(&[12, node_index as u64], || format!("operator: {task:?}"));
    }

    /// Whether the operator could replace this node now, and no group would lose its majority.
    pub(crate) fn may_replace(&self, world: &World, node_index: NodeIndex) -> bool {
        let roster = world.newest_roster();
        let listed = |node_index: NodeIndex| {
            roster.nodes.contains_key(&NodeId::numbered(node_index)) && !world.nodes[node_index].absent
        };
        let members = (0..world.nodes.len()).filter(|node_index| listed(*node_index)).count();
        let can_spare_one = roster.version > 0 && listed(node_index) && members >= 3 && roster.replicas >= 3;
        can_spare_one && self.is_idle() && world.is_settled(&roster) && !world.is_last_known(node_index)
    }

    /// Makes the operator replace a node as soon as it has an empty disk.
    pub(crate) fn begin_replacement(&mut self, world: &mut World, node_index: NodeIndex) {
        self.begin_task(world, Procedure::Replace(node_index));
    }

    /// Sends the change that the roster still lacks, or ends the task.
    fn continue_task(&mut self, cluster: &mut Cluster, task: Procedure, roster: &Roster) -> Check {
        let (Procedure::Add(node_index)
        | Procedure::Remove(node_index)
        | Procedure::Replace(node_index)
        | Procedure::Keep(node_index)) = task;
        if cluster.world.nodes[node_index].lives.is_old_copy {
            return Ok(());
        }
        let node = cluster.world.nodes[node_index].id;
        let listed = roster.nodes.get(&node).map(|listed| (listed.standing, listed.incarnation));
        let same_life = listed.is_some_and(|(_, life)| life == Some(cluster.world.nodes[node_index].incarnation));
        let standing = listed.map(|(standing, _)| standing);
        let is_reversible = standing == Some(NodeStanding::Leaving) && !roster.has_departed(node);
        if is_reversible
            && task == Procedure::Remove(node_index)
            && thinks_again(&mut cluster.world, roster, node_index)
        {
            self.begin_task(&mut cluster.world, Procedure::Keep(node_index));
            return Ok(());
        }
        let change = match (task, standing) {
            (Procedure::Keep(_), _) if is_reversible => Some(Reshaping::Promote(node.to_string())),
            (Procedure::Keep(_), Some(NodeStanding::Leaving)) => {
                self.task = Some(Procedure::Remove(node_index));
                None
            }
            (Procedure::Add(_), None) => Some(Reshaping::Add(new_node(&cluster.world, node_index))),
            (Procedure::Add(_), Some(NodeStanding::Learner)) if cluster.world.is_settled(roster) => {
                Some(Reshaping::Promote(node.to_string()))
            }
            (Procedure::Remove(_), Some(NodeStanding::Leaving)) if cluster.world.nodes[node_index].absent => {
                Some(Reshaping::Forget(node.to_string()))
            }
            // It never hears of its removal, so the operator stops it.
            (Procedure::Remove(_), Some(NodeStanding::Leaving))
                if cluster.world.phase != Phase::Faulty
                    && cluster.world.is_stranded(node_index)
                    && roster.has_departed(node)
                    && cluster.world.is_settled(roster) =>
            {
                cluster.stop(node_index, false);
                cluster.world.nodes[node_index].absent = true;
                None
            }
            (Procedure::Remove(_), Some(NodeStanding::Voter | NodeStanding::Learner)) => {
                Some(Reshaping::Remove { node: node.to_string(), force: cluster.world.swarm.hazards.sole_voters })
            }
            (Procedure::Replace(_), _) if !same_life => {
                Some(Reshaping::Replace { node: node.to_string(), by: new_node(&cluster.world, node_index) })
            }
            (Procedure::Remove(_) | Procedure::Keep(_), None) => {
                // The planner has forgotten a node that was away, and the operator turns its machine off.
                if !cluster.world.nodes[node_index].absent {
                    cluster.stop(node_index, false);
                    cluster.world.nodes[node_index].absent = true;
                }
                return self.finish(cluster, node_index, roster);
            }
            (Procedure::Add(_) | Procedure::Keep(_), Some(NodeStanding::Voter)) | (Procedure::Replace(_), _)
                if cluster.world.is_settled(roster) =>
            {
                return self.finish(cluster, node_index, roster);
            }
            _ => None,
        };
        change.map_or(Ok(()), |change| {
            cluster.ask_any_node(GroupId(0), Reshape { change, at_version: Some(roster.version) }.into())
        })
    }

    fn finish(&mut self, cluster: &mut Cluster, node_index: NodeIndex, roster: &Roster) -> Check {
        cluster.world.note(|| "operator: done".to_owned());
        self.task = None;
        // The seeds of the bank were found without this.
        if cluster.world.is_as_drawn() { release_keys(cluster, node_index, roster) } else { Ok(()) }
    }
}

/// Whether the operator takes a removal back: now and then, and whenever unequal machines block it.
fn thinks_again(world: &mut World, roster: &Roster, node_index: NodeIndex) -> bool {
    if world.nodes[node_index].absent {
        return false;
    }
    if world.phase == Phase::Faulty {
        // The seeds of the bank were found without this.
        return world.is_as_drawn() && world.hazard_random.chance(100);
    }
    let shown = roster.show_placement(world.swarm.groups, roster.replicas);
    world.swarm.hazards.unequal_machines && shown.nodes.iter().any(|node| !node.blocked_by.is_empty())
}

/// Schedules the operator's next task, if this seed has an operator.
pub(crate) fn schedule(world: &mut World) {
    if let Some(every_us) = world.swarm.process.churn {
        let delay_us = world.random.between(every_us / 4, every_us * 7 / 4);
        world.schedule.after(delay_us, Event::Operator);
    }
}

/// Releases the cache keys of a node's former lives, as `trine cluster replace` and `remove` do. The checkers allow
/// no lost write, so the operator leaves out a group in which a former life owns a key. They then show that the
/// command takes nothing from a member.
fn release_keys(cluster: &mut Cluster, node_index: NodeIndex, roster: &Roster) -> Check {
    let Node { id: node, incarnation, .. } = cluster.world.nodes[node_index];
    let is_member = roster.nodes.contains_key(&node);
    let is_former = |owner: &Owner| owner.node == node && !(is_member && owner.incarnation == incarnation);
    for group in cluster.world.groups() {
        let owns_a_key =
            cluster.world.machines(group).any(|machine| machine.memory().owners().any(|(_, owner)| is_former(owner)));
        if !owns_a_key {
            cluster.ask_any_node(group, ReleaseKeys::new(group.0, node.as_str(), roster.version).into())?;
            // Unlike the command above, this one would take the keys of a member that is away.
            if !is_member {
                cluster.ask_any_node(group, Evacuate { group: group.0, node: node.to_string() }.into())?;
            }
        }
        cluster.ask_any_node(group, ListOwnersAway::new(group.0, true).into())?;
    }
    Ok(())
}

fn new_node(world: &World, node_index: NodeIndex) -> NewNode {
    let node = &world.nodes[node_index];
    let Addresses { client, peer, http } = addresses(node_index, node.starts.moves);
    NewNode { node: node.id.to_string(), incarnation: node.incarnation.0, client, peer, http }
}

/// A node that the roster removes drains once no group has a replica on it, and stops for good when it holds no
/// dirty cache line.
fn stop_if_removed(cluster: &mut Cluster, node_index: NodeIndex) -> Check {
    let node = &cluster.world.nodes[node_index];
    let leaving = node.roster.lets_go(ReplicaId::of(node.id, node.incarnation, node.joins));
    if !leaving || !node.is_up() || node.paused.is_some() {
        return Ok(());
    }
    if node.replicas.values().any(|replica| replica.raft().is_some()) {
        return Ok(());
    }
    if node.replicas.values().all(|replica| replica.agent().is_released()) && node.draining {
        cluster.stop(node_index, false);
        cluster.world.nodes[node_index].absent = true;
        return Ok(());
    }
    cluster.world.nodes[node_index].draining = true;
    cluster.world.groups().try_for_each(|group| cluster.handle(node_index, group, Input::Drain))
}
