//! Bits that flip in the bodies of running nodes, and nodes that rebuild themselves after a start has found damage.
//!
//! Many nodes may have damage at once, but each body is damaged on one node only, and only when all voters have it. So
//! an intact copy always exists, and no promise has an exception. A node with the last copy of a body neither dies nor
//! gets damage that could cost its whole directory, because that would be a lost majority. `last_copy` covers a loss.
//!
//! # What is checked
//! - No node ends over a body. Before the audit, each one has its old bytes again or is gone, even if no client read it.
//! - A node that is rebuilt owned no key of the cache, and votes again without an operator.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Incarnation, Index};
use trine_primitives::random::Random;
use trine_primitives::record::SLAB_FIRST;
use trine_replica::Replica;
use trine_replica::repair::ScrubTiming;
use trine_replica::repair::rebuild::{self, Readmit, Reports};

use crate::checker::Check;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::swarm::Swarm;
use crate::world::network::NodeIndex;
use crate::world::node::{Node, Rebuild};
use crate::world::{Phase, World};

/// The random stream is its own, so that the seeds without damage stay as they are.
const STREAM: u64 = 7_300_211 << 20;
/// The time between two chances for damage, and between two questions of a damaged node.
const INTERVAL_US: u64 = 250_000;

const BODY_DAMAGED: &str = "body damaged";
const NODE_REBUILT: &str = "damaged node rebuilt";
/// The names of these faults, as in [`Report::faults`](crate::Report).
pub(crate) const NAMES: [&str; 2] = [BODY_DAMAGED, NODE_REBUILT];

impl Swarm {
    /// Makes a world in which bodies soon reach their files, and bits flip.
    pub fn use_damage(&mut self) {
        (self.nodes, self.replicas) = (self.nodes.max(3), self.replicas.max(3));
        (self.hazards.steady, self.hazards.sole_voters) = (false, false);
        self.bounds.checkpoint_entries = self.bounds.checkpoint_entries.min(20);
        self.disk.segment_bytes.get_or_insert(8_192);
        self.disk.rot = self.process.churn.is_none().then_some(4_000_000);
    }
}

/// The damage of a run.
pub(crate) struct Damage {
    random: Random,
    /// The bodies that are not known to be repaired.
    bodies: BTreeMap<(GroupId, Index), DamagedBody>,
}

struct DamagedBody {
    node_index: NodeIndex,
    /// Tells whether the node still has that disk.
    incarnation: Incarnation,
    intact: Bytes,
}

impl Damage {
    /// Decides whether the seed has damaged bodies. If so, it lets the nodes search for them.
    pub(crate) fn new(world: &mut World) -> Self {
        let mut random = Random::new(world.seed ^ STREAM);
        let swarm = &world.swarm;
        let has_copies = swarm.nodes.min(swarm.replicas) >= 3 && !swarm.hazards.sole_voters;
        // With a long pause, mostly readers find the damage.
        let pause_us = *random.pick(&[1_000_000, 4_000_000]);
        let is_wanted = swarm.hazards.damaged_bodies || world.allows_more_faults();
        if is_wanted && has_copies && swarm.disk.segment_bytes.is_some() {
            world.scrub = Some(ScrubTiming { first_us: pause_us, step_us: 50_000, pause_us });
        }
        Self { random, bodies: BTreeMap::new() }
    }

    pub(crate) fn strike_and_rebuild(&mut self, cluster: &mut Cluster) -> Check {
        let world = &mut cluster.world;
        match world.phase {
            Phase::Faulty => (0..world.nodes.len()).for_each(|node_index| self.damage_body(world, node_index)),
            Phase::Healing => {}
            Phase::Auditing | Phase::Done => return Ok(()),
        }
        schedule(world);
        let rebuilds = Vec::from_iter(cluster.world.nodes.iter().map(|node| node.rebuild));
        for (node_index, rebuild) in rebuilds.into_iter().enumerate() {
            match rebuild {
                Some(Rebuild::Asking) => consider_rebuild(cluster, node_index)?,
                Some(Rebuild::Joining(readmit)) => continue_rebuild(cluster, node_index, readmit)?,
                None => {}
            }
        }
        Ok(())
    }

    fn damage_body(&mut self, world: &mut World, node_index: NodeIndex) {
        let group = GroupId(self.random.below(world.swarm.groups.into()) as u32);
        let candidates = damageable_bodies(world, node_index, group);
        if candidates.is_empty() {
            return;
        }
        let id = *self.random.pick(&candidates);
        // A damaged slab may cost the whole node, like any other flipped bit.
        if id >= SLAB_FIRST && self.has_last_copy(world, &[node_index]) {
            return;
        }
        let node = &mut world.nodes[node_index];
        let Ok(Some(intact)) = node.disk.read_body(group, id) else { return };
        if self.bodies.contains_key(&(group, id)) || !node.disk.rot_body(group, id, &mut self.random) {
            return;
        }
        node.disk.is_rotten |= id >= SLAB_FIRST;
        self.bodies.insert((group, id), DamagedBody { node_index, incarnation: node.incarnation, intact });
        world.count_fault(BODY_DAMAGED);
        world.record(&[31, node_index as u64, id], || format!("n{node_index} {group}: body {id} is damaged"));
    }

    /// Cuts the power and flips a bit in the durable data, if the groups can manage without the node.
    pub(crate) fn rot(&self, cluster: &mut Cluster, node_index: NodeIndex) {
        if !cluster.world.may_lose(node_index) || self.has_last_copy(&mut cluster.world, &[node_index]) {
            return;
        }
        cluster.crash(node_index, true);
        if cluster.world.nodes[node_index].disk.rot(&mut cluster.world.random) {
            cluster.world.note(|| format!("n{node_index}: a bit flips"));
        }
    }

    /// Whether some damaged body has no stored copy except on these nodes. A copy in the log is not enough: after a restart,
    /// its node may need a snapshot before it knows that entry to be committed.
    pub(super) fn has_last_copy(&self, world: &mut World, nodes: &[NodeIndex]) -> bool {
        let is_only_there = |&(group, id): &(GroupId, Index)| {
            let reads = Vec::from_iter(world.nodes.iter_mut().map(|node| node.disk.read_body(group, id)));
            let others = || reads.iter().enumerate().filter(|(other, _)| !nodes.contains(other)).map(|(_, read)| read);
            others().any(Result::is_err) && !others().any(|read| matches!(read, Ok(Some(_))))
        };
        !nodes.is_empty() && self.bodies.keys().any(is_only_there)
    }

    /// Whether all bodies are repaired, and all rebuilds that have begun are done.
    pub(crate) fn is_repaired(&mut self, world: &mut World) -> Result<bool, String> {
        for ((group, id), body) in std::mem::take(&mut self.bodies) {
            let node_index = body.node_index;
            let node = &world.nodes[node_index];
            let replica = node.replicas.get(&group).filter(|replica| replica.raft().is_some());
            let Some(status) = replica.map(Replica::repair_status) else { continue };
            if node.incarnation != body.incarnation || world.is_stranded(node_index) {
                continue;
            }
            match world.nodes[node_index].disk.read_body(group, id) {
                // A snapshot brings other slabs under the same ids.
                Ok(Some(read)) if read != body.intact && id < SLAB_FIRST => {
                    return Err(format!("n{node_index} has repaired body {id} of {group} with other bytes"));
                }
                Ok(_) if status.damaged == 0 => {}
                _ => drop(self.bodies.insert((group, id), body)),
            }
        }
        Ok(self.open_repairs(world).is_empty())
    }

    /// The repairs that are not known to be done.
    pub(crate) fn open_repairs(&self, world: &World) -> Vec<String> {
        let bodies =
            self.bodies.iter().map(|((group, id), body)| format!("n{}: body {id} of {group}", body.node_index));
        let rebuilds = world.nodes.iter().filter_map(Node::readmit).map(|readmit| format!("{readmit:?}"));
        bodies.chain(rebuilds).collect()
    }
}

pub(crate) fn schedule(world: &mut World) {
    if world.scrub.is_some() && !world.swarm.hazards.loses_last_copy {
        world.schedule.after(INTERVAL_US, Event::Damage);
    }
}

/// The bodies of a replica that all voters have applied, and perhaps its newest slab.
fn damageable_bodies(world: &World, node_index: NodeIndex, group: GroupId) -> Vec<Index> {
    let node = &world.nodes[node_index];
    let Some(replica) = node.replicas.get(&group) else { return Vec::new() };
    let (Some(raft), Some(machine)) = (replica.raft(), replica.machine()) else { return Vec::new() };
    let machine_of = |id| world.nodes.iter().find(|other| other.id == id)?.replicas.get(&group)?.machine();
    let voters: Option<Vec<_>> = raft.membership().all_voters().iter().map(|voter| machine_of(voter.node)).collect();
    let Some(voters) = voters else { return Vec::new() };
    let last_id = voters.iter().map(|voter| voter.last_id()).min().unwrap_or(0);
    let next_blob = voters.iter().map(|voter| voter.memory().next_blob()).min().unwrap_or(0);
    // Consumers are about to read the oldest messages.
    let mut ids = machine.queue().live_bodies(0, last_id);
    ids.truncate(16);
    let last_value = voters.iter().map(|voter| voter.queue().last_value()).min().unwrap_or(0);
    ids.extend(machine.queue().live_values().take_while(|id| *id <= last_value).take(16));
    let memory = machine.memory();
    ids.extend(memory.blobs().map(|(id, _)| id).filter(|id| *id < trine_primitives::record::blob_id(next_blob)));
    // A node that restarts before it has repaired a slab cannot start.
    if world.swarm.disk.rot.is_some() && world.may_lose(node_index) {
        ids.extend(memory.next_slab().checked_sub(1).map(|number| SLAB_FIRST + number));
    }
    ids
}

/// The nodes that answer a question of this one.
fn answering(world: &World, node_index: NodeIndex) -> impl Iterator<Item = &Node> {
    let is_linked = move |other: &NodeIndex| {
        *other != node_index && world.network.is_open(node_index, *other) && world.network.is_open(*other, node_index)
    };
    let linked = (0..world.nodes.len()).filter(is_linked).map(|other| &world.nodes[other]);
    linked.filter(|node| node.is_up() && node.paused.is_none())
}

/// A node that has refused to start asks its peers, and starts empty if they can do without its data.
fn consider_rebuild(cluster: &mut Cluster, node_index: NodeIndex) -> Check {
    let world = &mut cluster.world;
    let (node, former) = (world.nodes[node_index].id, world.nodes[node_index].incarnation);
    let mut reports = Reports::new();
    for other in answering(world, node_index) {
        let now = other.clock.at(world.now_us());
        reports.insert(other.id, other.replicas.values().map(|replica| replica.rebuild_report(now)).collect());
    }
    let newest = answering(world, node_index).map(|other| &other.roster).max_by_key(|roster| roster.version);
    if newest.is_none_or(|roster| rebuild::decide((node, former), roster, world.swarm.groups, &reports).is_err()) {
        return Ok(());
    }
    for group in world.groups() {
        let machines = world.machines(group);
        let newest = machines.max_by_key(|machine| machine.applied().index);
        if newest.is_none_or(|machine| machine.memory().owners().any(|(_, owner)| owner.node == node)) {
            return Err(format!("n{node_index} sets its data aside, although it owns a key of {group}"));
        }
    }
    world.count_fault(NODE_REBUILT);
    world.record(&[32, node_index as u64], || format!("n{node_index} sets its damaged data aside"));
    cluster.start_empty_with(node_index, cluster.world.right_flags(node_index, true))?;
    if cluster.world.phase != Phase::Faulty {
        cluster.world.nodes[node_index].disk.heal();
    }
    let rebuilt = &mut cluster.world.nodes[node_index];
    rebuilt.rebuild = Some(Rebuild::Joining(Readmit { node, former, new: rebuilt.incarnation }));
    Ok(())
}

/// A node that has started empty asks to be taken in, until it has a roster and all groups have settled.
fn continue_rebuild(cluster: &mut Cluster, node_index: NodeIndex, readmit: Readmit) -> Check {
    let world = &mut cluster.world;
    if world.nodes[node_index].roster.version > 0 {
        if world.is_settled(&world.newest_roster()) {
            world.nodes[node_index].rebuild = None;
        }
        return Ok(());
    }
    let change = answering(world, node_index).find_map(|other| rebuild::readmission(&other.roster, readmit));
    change.map_or(Ok(()), |reshape| cluster.ask_any_node(GroupId(0), reshape.into()))
}
