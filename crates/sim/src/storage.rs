//! Nodes whose disks fail.
//!
//! An error that the seed asked for stops the process at once. It restarts later from what is durable. If a starting
//! node finds damaged data, it never runs on that disk again: it could have forgotten a vote. Unless it is rebuilt
//! (`damage`), the other nodes have to manage without it. So bits flip on so few nodes
//! that every group can.

use std::collections::BTreeMap;

use trine_protocol::Request;

use super::checker::{Check, Operation};
use super::cluster::{Cluster, Event, Repair};
use super::network::NodeIndex;
use trine_core::ids::GroupId;
use trine_core::node::Replica;
use trine_storage::simulated::Failing;
use trine_storage::{Recovered, StorageError};

impl Cluster {
    /// Recovers a node's state when its process starts. Returns None if the node cannot start.
    pub(crate) fn recover(&mut self, node_index: NodeIndex) -> Result<Option<BTreeMap<GroupId, Recovered>>, String> {
        let started = self.nodes[node_index].disk.start(self.swarm.groups);
        match started {
            Ok(recovered) => {
                self.nodes[node_index].disk.is_rotten = false;
                Ok(Some(recovered))
            }
            Err(error) => self.disk_failed(node_index, &error).map(|()| None),
        }
    }

    /// Stops the process after a disk error. An error that the seed did not ask for is a violation.
    pub(crate) fn disk_failed(&mut self, node_index: NodeIndex, error: &StorageError) -> Check {
        // Only a start cannot get around a damaged body, if that is a slab.
        let is_corrupt = match error {
            StorageError::DamagedBody { .. } => !self.nodes[node_index].is_up(),
            _ => matches!(error, StorageError::Corrupt { .. }),
        };
        let disk = &mut self.nodes[node_index].disk;
        let damaged = is_corrupt && disk.is_rotten;
        let refused = (matches!(error, StorageError::Io { .. }) || error.is_retryable()) && disk.is_failing();
        if !damaged && !refused {
            return Err(format!("the disk of node {node_index}: {error}"));
        }
        self.record(&[11, node_index as u64, u64::from(damaged)], || format!("n{node_index} ends: {error}"));
        if self.nodes[node_index].is_up() {
            let power = self.random.chance(300);
            self.stop(node_index, power);
        }
        self.nodes[node_index].disk.fix();
        if damaged {
            self.nodes[node_index].lost = true;
            self.damage.note_refused_start(node_index);
            return Ok(());
        }
        self.start_later(node_index);
        Ok(())
    }

    /// Lets an operation of the node's disk fail.
    pub(crate) fn fail_disk(&mut self, node_index: NodeIndex) {
        let failing = *self.random.pick(&[Failing::Write, Failing::Sync, Failing::Sync, Failing::State]);
        self.note(|| format!("n{node_index}: {failing:?} will fail"));
        self.nodes[node_index].disk.fail(failing);
    }

    /// The node's disk is full for a while.
    pub(crate) fn fill_disk(&mut self, node_index: NodeIndex) {
        self.nodes[node_index].disk.fill();
        let delay_us = self.random.between(200_000, 3_000_000);
        self.schedule.after(delay_us, Event::Repair(Repair::FreeSpace { node_index }));
    }

    /// Cuts the power and flips a bit in the durable data, if the groups can manage without the node.
    pub(crate) fn rot(&mut self, node_index: NodeIndex) {
        if !self.may_lose(node_index) || self.has_last_copy(node_index) {
            return;
        }
        self.crash(node_index, true);
        if self.nodes[node_index].disk.rot(&mut self.random) {
            self.note(|| format!("n{node_index}: a bit flips"));
        }
    }

    /// Whether every group keeps a majority of undamaged voters without that node.
    pub(crate) fn may_lose(&self, node_index: NodeIndex) -> bool {
        let count = self.nodes.len();
        let voters = count.min(self.swarm.replicas);
        let unsound = |at: NodeIndex| {
            at == node_index || self.nodes[at].lost || self.nodes[at].disk.is_rotten || self.damage.is_rebuilding(at)
        };
        if self.planning(node_index).is_some() {
            // The planner may bring any nodes together in a group.
            return 2 * (0..count).filter(|at| unsound(*at)).count() < voters;
        }
        (0..self.swarm.groups as usize).all(|group| {
            let lost = (0..voters).filter(|offset| unsound((group + offset) % count)).count();
            2 * lost < voters
        })
    }

    /// Whether the newest value of the key that the operation reads is on a lost disk.
    pub(crate) fn owner_is_lost(&self, operation: &Operation) -> bool {
        let Request::Get(get) = &operation.request else { return false };
        let machines =
            self.nodes.iter().filter_map(|node| node.replicas.get(&operation.group).and_then(Replica::machine));
        let mut owners = machines.filter_map(|machine| machine.memory().owner(&get.key));
        let is_lost = |life| move |node: &crate::node::Node| node.lost || node.incarnation != life;
        owners.any(|owner| self.nodes.iter().filter(|node| node.id == owner.node).any(is_lost(owner.incarnation)))
    }
}
