//! The operator stops all nodes, makes a backup of their disks, and restores it on empty ones. The audit then runs on
//! the new cluster.
//!
//! The steps are those of `trine backup --data-dir`, `trine recover` and `trine restore`, without the file: the newest
//! replica of each group with all cache journals ([`Salvaged`]), the records that a restore keeps ([`Survey`]), and a
//! restored [`Bootstrap`].
//!
//! # Caveats
//! - Seeds with Redis or two versions restore nothing, and neither do those in which a lost disk owns a key.
//! - The restored cluster has no history: its log goes on at the backup's index, and its tokens in the next generation.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::{GroupId, ReplicaId};
use trine_primitives::record::{self, Change};
use trine_raft::{Snapshot, SnapshotMeta};
use trine_replica::machine::GENERATION_KEY;
use trine_replica::start::Bootstrap;
use trine_replica::{Recovered, Salvaged, body_key};
use trine_storage::backup::cleanse::{self, Survey};

use super::mistakes::{self, CarelessOperator};
use crate::checker::Check;
use crate::cluster::Cluster;
use crate::world::disk::NodeDisk;
use crate::world::network::NodeIndex;
use crate::world::{GENERATION, World};

/// The disk contents of each stopped node.
type Disks = BTreeMap<NodeIndex, BTreeMap<GroupId, Recovered>>;

impl CarelessOperator {
    /// Restores a backup if the seed says so, once.
    pub(crate) fn restore_if_due(&mut self, cluster: &mut Cluster) -> Check {
        let world = &mut cluster.world;
        let is_due = world.swarm.mistakes.as_mut().is_some_and(|mistakes| std::mem::take(&mut mistakes.restore));
        if !is_due || world.swarm.redis.is_some() || cluster.versions.two {
            return Ok(());
        }
        let node_indexes: Vec<NodeIndex> =
            (0..world.nodes.len()).filter(|node_index| world.nodes[*node_index].is_up()).collect();
        // A real restore raises all indexes. Here, a state at index 0 would look blank, and no new replica would be sent it.
        let has_blank_group =
            (0..world.swarm.groups).any(|group| cluster.checkers.consensus.committed(GroupId(group)) == 0);
        if has_blank_group || is_an_owner_lost(world, &node_indexes) {
            return Ok(());
        }
        mistakes::count(world, mistakes::RESTORED, 0);
        if let Some(runners) = &mut cluster.clients.workload.runners {
            runners.clear();
        }
        let mut disks = Disks::new();
        for node_index in node_indexes {
            cluster.stop(node_index, true);
            disks.extend(cluster.recover(node_index)?.map(|found| (node_index, found)));
        }
        let groups = cluster.world.groups();
        let backup = groups.map(|group| back_up(cluster, &disks, group)).collect::<Result<Vec<_>, _>>()?;
        for (group, snapshot) in (0..).map(GroupId).zip(&backup) {
            cluster.checkers.consensus.restored(group, snapshot.meta.index, snapshot.meta.term)?;
            cluster.checkers.services.jobs.restored(group, snapshot)?;
        }
        for (node_index, node) in cluster.world.nodes.iter_mut().enumerate() {
            (node.absent, node.lost) = (node_index >= cluster.world.swarm.nodes, false);
        }
        (0..cluster.world.swarm.nodes)
            .try_for_each(|node_index| restore_node(&mut cluster.world, node_index, &backup))?;
        self.has_restored = true;
        (0..cluster.world.swarm.nodes).try_for_each(|node_index| cluster.start(node_index))
    }
}

/// Whether a key's owner is on none of these nodes' disks.
fn is_an_owner_lost(world: &World, node_indexes: &[NodeIndex]) -> bool {
    let machines = world.nodes.iter().flat_map(|node| node.replicas.values()).filter_map(|replica| replica.machine());
    let mut owners = machines.flat_map(|machine| machine.memory().cells().filter_map(|(_, cell)| cell.owner));
    owners.any(|owner| node_indexes.iter().all(|node_index| world.nodes[*node_index].incarnation != owner.incarnation))
}

/// The state with which a group begins in the restored cluster.
fn back_up(cluster: &mut Cluster, disks: &Disks, group: GroupId) -> Result<Snapshot, String> {
    let world = &mut cluster.world;
    let newness = |node_index: &NodeIndex| {
        let node = &world.nodes[*node_index];
        disks[node_index][&group].newness(ReplicaId::of(node.id, node.incarnation, node.joins))
    };
    let newest = disks.keys().copied().max_by_key(newness).ok_or("no node has a disk")?;
    let found = &disks[&newest][&group];
    cluster.checkers.services.jobs.backed_up(world.now_us(), group, &found.entries)?;
    let generation = (GENERATION_KEY.to_vec(), Bytes::from(record::encode(&GENERATION)));
    let mut records = [generation].into_iter().chain(found.state.iter().cloned());
    let mut salvaged = Salvaged::new(found, &mut records).map_err(|bad| bad.to_string())?;
    for (node_index, groups) in disks {
        salvaged.write_back(world.nodes[*node_index].id, world.nodes[*node_index].incarnation, &groups[&group].journal);
    }
    let mut records = salvaged.machine().records();
    for (id, in_log) in salvaged.bodies() {
        let body = in_log.or_else(|| world.nodes[newest].disk.read(group, &body_key(id)));
        records.push((body_key(id), body.ok_or(format!("message {id} of {group} has no body on n{newest}"))?));
    }
    let mut survey = Survey::default();
    records.iter().try_for_each(|(key, value)| survey.note(key, Some(value))).map_err(|bad| bad.to_string())?;
    let cleansed = records.into_iter().map(|(key, value)| survey.cleanse(Change { key, value: Some(value) }));
    let cleansed = cleansed.collect::<Result<Vec<_>, _>>().map_err(|bad| bad.to_string())?;
    let cleansed = cleansed.into_iter().flatten().chain([cleanse::generation(survey.generation + 1)]);
    let cleansed: BTreeMap<_, _> = cleansed.filter_map(|change| Some((change.key, change.value?))).collect();
    let data = record::encode_records(cleansed.iter().map(|(key, value)| (key.as_slice(), value.as_slice())));
    let meta = SnapshotMeta { membership: None, ..salvaged.machine().applied().clone() };
    Ok(Snapshot { meta, data, staged: false })
}

fn restore_node(world: &mut World, node_index: NodeIndex, backup: &[Snapshot]) -> Check {
    let flags = world.right_flags(node_index, false);
    let node = &mut world.nodes[node_index];
    node.reincarnate(flags, &mut world.random);
    let now_ms = node.clock.at(world.schedule.now_us()).wall_ms;
    node.starts.bootstrap = Some(Bootstrap::restored(node.roster.clone(), now_ms));
    let votes = |group: &GroupId| node.roster.placement(*group, false).iter().any(|replica| replica.node == node.id);
    let own = (0..).map(GroupId).zip(backup).filter(|(group, _)| votes(group));
    let disk = NodeDisk::restored(world.swarm.disk.clone(), world.swarm.groups, own);
    node.disk = disk.map_err(|error| format!("the restore of n{node_index}: {error}"))?;
    Ok(())
}
