//! What must hold inside a replica, and between the replicas of a group, after each step.

use trine_primitives::ids::{GroupId, Index, Term};
use trine_primitives::marks::records_handled;
use trine_raft::{Raft, Role};
use trine_replica::Replica;
use trine_replica::effect::Effects;

use super::cache::windows;
use super::raft::{COMPARED_EVERY, Fingerprint, LogView, NewLeader, hash_of};
use super::{Check, Checkers};
use crate::world::network::NodeIndex;
use crate::world::node::leader;
use crate::world::{Phase, World};

/// One step of a replica.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaStep {
    pub(crate) node_index: NodeIndex,
    pub(crate) group: GroupId,
    pub(crate) before: Summary,
    pub(crate) after: Summary,
}

impl ReplicaStep {
    /// The entries that it has applied.
    pub(crate) fn entries(&self) -> u64 {
        self.after.applied.saturating_sub(self.before.applied)
    }

    /// The records that it has encoded or restored.
    pub(crate) fn records(&self) -> u64 {
        self.after.records_handled - self.before.records_handled
    }
}

/// The facts about a replica whose changes checkers and faults look for.
#[derive(Clone, Copy)]
pub(crate) struct Summary {
    leads: bool,
    pub(crate) changes_voters: bool,
    pub(crate) is_sole_voter: bool,
    applied: Index,
    /// By all replicas of this thread.
    records_handled: u64,
}

impl Summary {
    pub(crate) fn of(replica: &Replica) -> Self {
        let votes_alone =
            |raft: &Raft| !raft.membership().is_joint() && raft.membership().voters.iter().eq([&raft.replica()]);
        Self {
            leads: leader(replica).is_some(),
            changes_voters: replica.raft().is_some_and(Raft::change_in_progress),
            is_sole_voter: replica.raft().is_some_and(votes_alone),
            applied: replica.machine().map_or(0, |machine| machine.applied().index),
            records_handled: records_handled(),
        }
    }
}

impl Checkers {
    /// Checks a replica after a step, and tells whether it has just become leader.
    pub(crate) fn stepped(
        &mut self,
        world: &World,
        step: &ReplicaStep,
        effects: &Effects,
    ) -> Result<Option<NewLeader>, String> {
        let ReplicaStep { node_index, group, before, after } = *step;
        let replica = &world.nodes[node_index].replicas[&group];
        let now = world.now_at(node_index);
        self.load.stepped(group, replica, effects)?;
        self.barrier.stepped(group, replica, effects)?;
        replica.check_invariants();
        if world.swarm.hazards.windows && group == windows::GROUP {
            self.services.cache.windows.observe(replica, now);
        }
        if let Some(machine) = replica.machine().filter(|_| after.applied != before.applied) {
            machine.check_invariants();
            if after.leads {
                self.services.lock.check_kept(world.now_us(), group, machine)?;
            }
        }
        let Some(raft) = replica.raft() else {
            if before.leads {
                self.services.jobs.leader_left(group);
            }
            return Ok(None);
        };
        raft.check_invariants();
        let new_leader = self.consensus.observe(group, node_index, raft)?;
        let term = raft.term();
        let is_deposed = after.leads && self.consensus.newest_term(group) > term;
        if is_deposed && raft.lease_until_us().is_some_and(|until_us| now.mono_us < until_us) {
            return Err(format!("{group}: node {node_index} holds the lease of term {term} after a later election"));
        }
        if let Some(leader) = new_leader {
            check_no_other_lease(world, group, leader)?;
            self.services.managed.leader_changed(group, world.now_us());
        }
        Ok(new_leader)
    }

    /// Judges the entries that were committed since the last call.
    pub(crate) fn follow_log(&mut self, world: &World, group: GroupId) -> Check {
        self.services.jobs.follow(world.now_us(), group, &mut self.consensus)
    }

    /// Replicas that have applied the same index have the same state. Each is checked once at an index after each
    /// start.
    pub(crate) fn compare_states(&mut self, world: &World, node_index: NodeIndex, group: GroupId) -> Check {
        let node = &world.nodes[node_index];
        let Some(machine) = node.replicas.get(&group).and_then(Replica::machine) else { return Ok(()) };
        let index = machine.applied().index;
        if index == 0 || (world.phase == Phase::Faulty && index % COMPARED_EVERY != 0) {
            return Ok(());
        }
        if self.compared.insert((node_index, group), (node.boots, index)) == Some((node.boots, index)) {
            return Ok(());
        }
        self.barrier.check_state(group, machine, &self.consensus)?;
        self.consensus.state(group, node_index, index, hash_of(index, &machine.records()))
    }
}

/// While a leader's lease lasts, nobody is elected in a later term, even if that leader is cut off. (Late votes may
/// still elect a leader of an earlier term, which commits nothing and gets no lease.)
fn check_no_other_lease(world: &World, group: GroupId, leader: NewLeader) -> Check {
    for (node_index, node) in world.nodes.iter().enumerate().filter(|(node_index, _)| *node_index != leader.node_index)
    {
        let raft = node.replicas.get(&group).and_then(Replica::raft).filter(|raft| raft.term() < leader.term);
        let until_us = raft.and_then(Raft::lease_until_us);
        let now_us = node.clock.at(world.now_us()).mono_us;
        // After a pause of its machine, a replica gives up the lease before it can use it.
        let can_use_lease = node.is_up() && !world.turns.begins_with_pause(node_index, group);
        if can_use_lease && until_us.is_some_and(|until_us| now_us < until_us) {
            let NewLeader { node_index: elected, term, .. } = leader;
            return Err(format!(
                "{group}: node {elected} leads term {term} while node {node_index} holds the leader lease"
            ));
        }
    }
    Ok(())
}

/// Work that grows with the state must leave time for heartbeats.
pub(crate) fn check_length(world: &World, step: &ReplicaStep) -> Check {
    let ReplicaStep { node_index, group, .. } = *step;
    let records = step.records();
    let records_us = records * world.swarm.hazards.record_us;
    if records_us > world.swarm.bounds.election_us_min {
        return Err(format!(
            "{group}: node {node_index} is silent for {records_us} us while it handles {records} records"
        ));
    }
    Ok(())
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
