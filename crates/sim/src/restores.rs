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
use trine_core::ids::{GroupId, ReplicaId};
use trine_core::node::machine::GENERATION_KEY;
use trine_core::node::start::Bootstrap;
use trine_core::node::{Recovered, Salvaged, body_key};
use trine_core::raft::{Snapshot, SnapshotMeta};
use trine_core::record::{self, Change};
use trine_storage::backup::cleanse::{self, Survey};

use super::checker::Check;
use super::cluster::{Cluster, GENERATION};
use super::disk::NodeDisk;
use super::network::NodeIndex;

/// The disk contents of each stopped node.
type Disks = BTreeMap<NodeIndex, BTreeMap<GroupId, Recovered>>;

impl Cluster {
    /// Restores a backup if the seed says so, once.
    pub(crate) fn restore_if_due(&mut self) -> Check {
        let is_due = self.swarm.mistakes.as_mut().is_some_and(|mistakes| std::mem::take(&mut mistakes.restore));
        if !is_due || self.swarm.redis.is_some() || self.versions.two || !self.versions.may_rise() {
            return Ok(());
        }
        let places: Vec<NodeIndex> = (0..self.nodes.len()).filter(|place| self.nodes[*place].is_up()).collect();
        if self.is_an_owner_lost(&places) {
            return Ok(());
        }
        self.count_mistake(super::mistakes::RESTORED, 0);
        let mut disks = Disks::new();
        for place in places {
            self.stop(place, true);
            disks.extend(self.recover(place)?.map(|found| (place, found)));
        }
        let groups = (0..self.swarm.groups).map(GroupId);
        let backup = groups.map(|group| self.back_up(&disks, group)).collect::<Result<Vec<_>, _>>()?;
        for (group, snapshot) in (0..).map(GroupId).zip(&backup) {
            self.consensus.restored(group, snapshot.meta.index, snapshot.meta.term)?;
            self.services.jobs.restored(group, snapshot)?;
        }
        for (place, node) in self.nodes.iter_mut().enumerate() {
            (node.absent, node.lost) = (place >= self.swarm.nodes, false);
        }
        (0..self.swarm.nodes).try_for_each(|place| self.restore_node(place, &backup))?;
        self.blunders.is_restored = true;
        (0..self.swarm.nodes).try_for_each(|place| self.start(place))
    }

    /// Whether a key's owner is on none of these nodes' disks.
    fn is_an_owner_lost(&self, places: &[NodeIndex]) -> bool {
        let machines =
            self.nodes.iter().flat_map(|node| node.replicas.values()).filter_map(|replica| replica.machine());
        let mut owners = machines.flat_map(|machine| machine.memory().cells().filter_map(|(_, cell)| cell.owner));
        owners.any(|owner| places.iter().all(|place| self.nodes[*place].incarnation != owner.incarnation))
    }

    /// The state with which a group begins in the restored cluster.
    fn back_up(&mut self, disks: &Disks, group: GroupId) -> Result<Snapshot, String> {
        let newness = |place: &NodeIndex| {
            let node = &self.nodes[*place];
            disks[place][&group].newness(ReplicaId::of(node.id, node.incarnation, node.joins))
        };
        let newest = disks.keys().copied().max_by_key(newness).ok_or("no node has a disk")?;
        let found = &disks[&newest][&group];
        self.services.jobs.backed_up(self.schedule.now_us(), group, &found.entries)?;
        let generation = (GENERATION_KEY.to_vec(), Bytes::from(record::encode(&GENERATION)));
        let mut records = [generation].into_iter().chain(found.state.iter().cloned());
        let mut salvaged = Salvaged::new(found, &mut records).map_err(|bad| bad.to_string())?;
        for (place, groups) in disks {
            salvaged.write_back(self.nodes[*place].id, self.nodes[*place].incarnation, &groups[&group].journal);
        }
        let mut records = salvaged.machine().records();
        for (id, in_log) in salvaged.bodies() {
            let body = in_log.or_else(|| self.nodes[newest].disk.read(group, &body_key(id)));
            records.push((body_key(id), body.ok_or(format!("message {id} of {group} has no body on n{newest}"))?));
        }
        let mut survey = Survey::default();
        records.iter().try_for_each(|(key, value)| survey.note(key, Some(value))).map_err(|bad| bad.to_string())?;
        let kept = records.into_iter().map(|(key, value)| survey.cleanse(Change { key, value: Some(value) }));
        let kept = kept.collect::<Result<Vec<_>, _>>().map_err(|bad| bad.to_string())?;
        let kept = kept.into_iter().flatten().chain([cleanse::generation(survey.generation + 1)]);
        let kept: BTreeMap<_, _> = kept.filter_map(|change| Some((change.key, change.value?))).collect();
        let data = record::encode_records(kept.iter().map(|(key, value)| (key.as_slice(), value.as_slice())));
        let meta = SnapshotMeta { membership: None, ..salvaged.machine().applied().clone() };
        Ok(Snapshot { meta, data, staged: false })
    }

    fn restore_node(&mut self, place: NodeIndex, backup: &[Snapshot]) -> Check {
        let flags = self.right_flags(place, false);
        let node = &mut self.nodes[place];
        node.reincarnate(flags, &mut self.random);
        let now_ms = node.clock.at(self.schedule.now_us()).wall_ms;
        node.starts.bootstrap = Some(Bootstrap::restored(node.roster.clone(), now_ms));
        let votes =
            |group: &GroupId| node.roster.placement(*group, false).iter().any(|replica| replica.node == node.id);
        let own = (0..).map(GroupId).zip(backup).filter(|(group, _)| votes(group));
        let disk = NodeDisk::restored(self.swarm.disk.clone(), self.swarm.groups, own);
        node.disk = disk.map_err(|error| format!("the restore of n{place}: {error}"))?;
        Ok(())
    }
}
