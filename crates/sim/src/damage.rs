//! Bits that flip in the bodies of running nodes, and nodes that rebuild themselves after a start has found damage.
//!
//! Many nodes may have damage at once, but each body is damaged on one node only, and only when all voters have it. So
//! an intact copy always exists, and no promise has an exception. A node with the last copy of a group gets no damage
//! that could cost its whole directory, because that would be a lost majority.
//!
//! # What is checked
//! - No node ends over a body. Before the audit, each one has its old bytes again or is gone, even if no client read it.
//! - A node that is rebuilt owned no key of the cache, and votes again without an operator.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_core::ids::{GroupId, Incarnation, Index};
use trine_core::level;
use trine_core::node::Replica;
use trine_core::node::repair::ScrubTiming;
use trine_core::node::repair::rebuild::{self, Readmit, Reports};
use trine_core::random::Random;
use trine_core::record::SLAB_FIRST;

use super::checker::Check;
use super::cluster::{Cluster, Event, Phase};
use super::network::NodeIndex;
use super::swarm::Swarm;

/// The random stream is its own, so that the seeds without damage stay as they are.
const STREAM: u64 = 7_300_211 << 20;
/// The time between two chances for damage, and between two questions of a damaged node.
const INTERVAL_US: u64 = 250_000;

const BODY_DAMAGED: &str = "body damaged";
const NODE_REBUILT: &str = "damaged node rebuilt";
/// The names of these faults, as in [`Report::faults`](super::Report).
pub(crate) const NAMES: [&str; 2] = [BODY_DAMAGED, NODE_REBUILT];

/// The damage of a run.
pub(crate) struct Damage {
    random: Random,
    /// None in a seed without damaged bodies and rebuilds.
    pub(crate) scrub: Option<ScrubTiming>,
    /// The node on which each body was damaged, with its disk and the intact bytes.
    bodies: BTreeMap<(GroupId, Index), (NodeIndex, Incarnation, Bytes)>,
    /// The nodes that have refused to start. One that has set its data aside has its request.
    nodes: BTreeMap<NodeIndex, Option<Readmit>>,
}

impl Damage {
    pub(crate) fn new(seed: u64, swarm: &Swarm, is_allowed: bool) -> Self {
        let mut random = Random::new(seed ^ STREAM);
        let has_copies = swarm.nodes.min(swarm.replicas) >= 3 && !swarm.hazards.sole_voters;
        // With a long pause, mostly readers find the damage.
        let pause_us = *random.pick(&[1_000_000, 4_000_000]);
        let scrub = ScrubTiming { first_us: pause_us, step_us: 50_000, pause_us };
        let is_chosen = is_allowed && has_copies && swarm.disk.segment_bytes.is_some();
        Self { random, scrub: is_chosen.then_some(scrub), bodies: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    pub(crate) fn note_refused_start(&mut self, node_index: NodeIndex) {
        self.nodes.insert(node_index, None);
    }

    pub(crate) fn is_rebuilding(&self, node_index: NodeIndex) -> bool {
        self.nodes.get(&node_index).is_some_and(Option::is_some)
    }

    /// The repairs that are not known to be done.
    pub(crate) fn open(&self) -> impl Iterator<Item = String> {
        let bodies = self.bodies.iter().map(|((group, id), (node, ..))| format!("n{node}: body {id} of {group}"));
        bodies.chain(self.nodes.values().flatten().map(|readmit| format!("{readmit:?}")))
    }
}

impl Swarm {
    /// Makes a world in which bodies soon reach their files, and bits flip.
    pub(crate) fn use_damage(&mut self) {
        (self.nodes, self.replicas) = (self.nodes.max(3), self.replicas.max(3));
        (self.hazards.steady, self.hazards.sole_voters) = (false, false);
        self.bounds.checkpoint_entries = self.bounds.checkpoint_entries.min(20);
        self.disk.segment_bytes.get_or_insert(8_192);
        self.disk.rot = self.process.churn.is_none().then_some(4_000_000);
    }
}

impl Cluster {
    pub(crate) fn schedule_damage(&mut self) {
        if self.damage.scrub.is_some() {
            self.schedule.after(INTERVAL_US, Event::Damage);
        }
    }

    pub(crate) fn damage_and_rebuild(&mut self) -> Check {
        match self.phase {
            Phase::Faulty => (0..self.nodes.len()).for_each(|node_index| self.damage_body(node_index)),
            Phase::Healing => {}
            Phase::Auditing | Phase::Done => return Ok(()),
        }
        self.schedule_damage();
        for (node_index, request) in self.damage.nodes.clone() {
            match request {
                None => self.consider_rebuild(node_index)?,
                Some(readmit) => self.continue_rebuild(node_index, readmit)?,
            }
        }
        Ok(())
    }

    fn damage_body(&mut self, node_index: NodeIndex) {
        let group = GroupId(self.damage.random.below(self.swarm.groups.into()) as u32);
        let candidates = self.damageable_bodies(node_index, group);
        if candidates.is_empty() {
            return;
        }
        let id = *self.damage.random.pick(&candidates);
        // A damaged slab may cost the whole node, like any other flipped bit.
        if id >= SLAB_FIRST && self.has_last_copy(node_index) {
            return;
        }
        let node = &mut self.nodes[node_index];
        let Ok(Some(intact)) = node.disk.read_body(group, id) else { return };
        if self.damage.bodies.contains_key(&(group, id)) || !node.disk.rot_body(group, id, &mut self.damage.random) {
            return;
        }
        node.disk.is_rotten |= id >= SLAB_FIRST;
        self.damage.bodies.insert((group, id), (node_index, node.incarnation, intact));
        *self.counts.faults.entry(BODY_DAMAGED).or_default() += 1;
        self.record(&[31, node_index as u64, id], || format!("n{node_index} {group}: body {id} is damaged"));
    }

    fn damageable_bodies(&self, node_index: NodeIndex, group: GroupId) -> Vec<Index> {
        let node = &self.nodes[node_index];
        let Some(replica) = node.replicas.get(&group) else { return Vec::new() };
        let (Some(raft), Some(machine)) = (replica.raft(), replica.machine()) else { return Vec::new() };
        let machine_of = |id| self.nodes.iter().find(|other| other.id == id)?.replicas.get(&group)?.machine();
        let voters: Option<Vec<_>> =
            raft.membership().all_voters().iter().map(|voter| machine_of(voter.node)).collect();
        let has_level = node.roster.level().min(replica.roster().level()) >= level::REPAIRS;
        let Some(voters) = voters.filter(|_| has_level) else { return Vec::new() };
        let last_id = voters.iter().map(|voter| voter.last_id()).min().unwrap_or(0);
        let next_blob = voters.iter().map(|voter| voter.memory().next_blob()).min().unwrap_or(0);
        // Consumers are about to read the oldest messages.
        let mut ids = machine.queue().live_bodies(0, last_id);
        ids.truncate(16);
        let memory = machine.memory();
        ids.extend(memory.blobs().map(|(id, _)| id).filter(|id| *id < trine_core::record::blob_id(next_blob)));
        // A node that restarts before it has repaired a slab cannot start.
        if self.swarm.disk.rot.is_some() && self.may_lose(node_index) {
            ids.extend(memory.next_slab().checked_sub(1).map(|number| SLAB_FIRST + number));
        }
        ids
    }

    /// Whether some damaged body has no stored copy except on this node. A copy in the log is not enough: after a restart,
    /// its node may need a snapshot before it knows that entry to be committed.
    pub(crate) fn has_last_copy(&mut self, node_index: NodeIndex) -> bool {
        self.damage.bodies.keys().any(|&(group, id)| {
            let reads = Vec::from_iter(self.nodes.iter_mut().map(|node| node.disk.read_body(group, id)));
            let others = || reads.iter().enumerate().filter(|(other, _)| *other != node_index).map(|(_, read)| read);
            others().any(Result::is_err) && !others().any(|read| matches!(read, Ok(Some(_))))
        })
    }

    /// The nodes that answer a question of this one.
    fn answering(&self, node_index: NodeIndex) -> impl Iterator<Item = &super::node::Node> {
        let is_linked = move |other: &NodeIndex| {
            *other != node_index && self.network.is_open(node_index, *other) && self.network.is_open(*other, node_index)
        };
        let linked = (0..self.nodes.len()).filter(is_linked).map(|other| &self.nodes[other]);
        linked.filter(|node| node.is_up() && node.paused.is_none())
    }

    fn consider_rebuild(&mut self, node_index: NodeIndex) -> Check {
        let (node, former) = (self.nodes[node_index].id, self.nodes[node_index].incarnation);
        let mut reports = Reports::new();
        for other in self.answering(node_index) {
            let now = other.clock.at(self.now_us());
            reports.insert(other.id, other.replicas.values().map(|replica| replica.rebuild_report(now)).collect());
        }
        let newest = self.answering(node_index).map(|other| &other.roster).max_by_key(|roster| roster.version);
        if newest.is_none_or(|roster| rebuild::decide((node, former), roster, self.swarm.groups, &reports).is_err()) {
            return Ok(());
        }
        for group in (0..self.swarm.groups).map(GroupId) {
            let machines = self.nodes.iter().filter_map(|other| other.replicas.get(&group)?.machine());
            let newest = machines.max_by_key(|machine| machine.applied().index);
            if newest.is_none_or(|machine| machine.memory().owners().any(|(_, owner)| owner.node == node)) {
                return Err(format!("n{node_index} sets its data aside, although it owns a key of {group}"));
            }
        }
        *self.counts.faults.entry(NODE_REBUILT).or_default() += 1;
        self.record(&[32, node_index as u64], || format!("n{node_index} sets its damaged data aside"));
        self.start_empty_with(node_index, self.right_flags(node_index, true))?;
        if self.phase != Phase::Faulty {
            self.nodes[node_index].disk.heal();
        }
        self.damage.nodes.insert(node_index, Some(Readmit { node, former, new: self.nodes[node_index].incarnation }));
        Ok(())
    }

    fn continue_rebuild(&mut self, node_index: NodeIndex, readmit: Readmit) -> Check {
        if self.nodes[node_index].roster.version > 0 {
            if self.is_settled(&self.newest_roster()) {
                self.damage.nodes.remove(&node_index);
            }
            return Ok(());
        }
        let change = self.answering(node_index).find_map(|other| rebuild::readmission(&other.roster, readmit));
        change.map_or(Ok(()), |reshape| self.ask_any_node(GroupId(0), reshape.into()))
    }

    /// Whether all bodies are repaired, and all rebuilds that have begun are done.
    pub(crate) fn is_damage_repaired(&mut self) -> Result<bool, String> {
        for ((group, id), (node_index, incarnation, intact)) in std::mem::take(&mut self.damage.bodies) {
            let node = &self.nodes[node_index];
            let replica = node.replicas.get(&group).filter(|replica| replica.raft().is_some());
            let Some(status) = replica.map(Replica::repair_status) else { continue };
            if node.incarnation != incarnation || self.is_stranded(node_index) {
                continue;
            }
            match self.nodes[node_index].disk.read_body(group, id) {
                // A snapshot brings other slabs under the same ids.
                Ok(Some(read)) if read != intact && id < SLAB_FIRST => {
                    return Err(format!("n{node_index} has repaired body {id} of {group} with other bytes"));
                }
                Ok(_) if status.damaged == 0 => {}
                _ => drop(self.damage.bodies.insert((group, id), (node_index, incarnation, intact))),
            }
        }
        Ok(self.damage.open().next().is_none())
    }
}
