//! Runs the storage threads of the nodes, and ends a process whose disk fails.
//!
//! An error that the seed asked for stops the process at once. It restarts later from what is durable. If a starting
//! node finds damaged data, it never runs on that disk again: it could have forgotten a vote. Unless it is rebuilt
//! (`faults::damage`), the other nodes have to manage without it.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_storage::{Recovered, StorageError};

use super::Cluster;
use crate::checker::Check;
use crate::event::Event;
use crate::world::disk::{Finished, Thread};
use crate::world::network::NodeIndex;
use crate::world::node::Rebuild;

impl Cluster {
    /// Recovers a node's state when its process starts. Returns None if the node cannot start.
    pub(crate) fn recover(&mut self, node_index: NodeIndex) -> Result<Option<BTreeMap<GroupId, Recovered>>, String> {
        let started = self.world.nodes[node_index].disk.start(self.world.swarm.groups);
        match started {
            Ok(recovered) => {
                let node = &mut self.world.nodes[node_index];
                node.disk.is_rotten = false;
                let in_log_alone = recovered.iter().filter(|(_, it)| it.applied.index == 0 && !it.entries.is_empty());
                node.unapplied = in_log_alone.map(|(group, _)| *group).collect();
                Ok(Some(recovered))
            }
            Err(error) => self.disk_failed(node_index, &error).map(|()| None),
        }
    }

    pub(crate) fn begin_storage(&mut self, node_index: NodeIndex) -> Check {
        let world = &mut self.world;
        let now_us = world.now_us();
        let node = &mut world.nodes[node_index];
        if !node.is_up() {
            return Ok(());
        }
        let boot = node.boots;
        let log = node.disk.begin_log(&mut world.random, now_us);
        let begun = log.and_then(|log| Ok([log, node.disk.begin_state(&mut world.random, now_us)?]));
        let begun = match begun {
            Ok(begun) => begun,
            Err(error) => return self.disk_failed(node_index, &error),
        };
        for (thread, at_us) in begun.into_iter().flatten() {
            self.world.schedule.at(at_us, Event::Disk { node_index, boot, thread });
        }
        Ok(())
    }

    pub(crate) fn finish_storage(&mut self, node_index: NodeIndex, thread: Thread) -> Check {
        self.world
            .record(&[4, node_index as u64, thread as u64], || format!("n{node_index} {thread:?} thread finished"));
        let disk = &mut self.world.nodes[node_index].disk;
        let Finished { inputs, hard_states } = match disk.finish(thread) {
            Ok(finished) => finished,
            Err(error) => return self.disk_failed(node_index, &error),
        };
        for (group, hard_state) in hard_states {
            self.checkers.consensus.made_durable(group, node_index, hard_state);
        }
        for (group, input) in inputs {
            self.handle(node_index, group, input)?;
        }
        self.begin_storage(node_index)
    }

    /// Stops the process after a disk error. An error that the seed did not ask for is a violation.
    fn disk_failed(&mut self, node_index: NodeIndex, error: &StorageError) -> Check {
        // Only a start cannot get around a damaged body, if that is a slab.
        let is_corrupt = match error {
            StorageError::DamagedBody { .. } => !self.world.nodes[node_index].is_up(),
            _ => matches!(error, StorageError::Corrupt { .. }),
        };
        let disk = &mut self.world.nodes[node_index].disk;
        let damaged = is_corrupt && disk.is_rotten;
        let refused = (matches!(error, StorageError::Io { .. }) || error.is_retryable()) && disk.is_failing();
        if !damaged && !refused {
            return Err(format!("the disk of node {node_index}: {error}"));
        }
        self.world.record(&[11, node_index as u64, u64::from(damaged)], || format!("n{node_index} ends: {error}"));
        if self.world.nodes[node_index].is_up() {
            let power = self.world.random.chance(300);
            self.stop(node_index, power);
        }
        self.world.nodes[node_index].disk.fix();
        if damaged {
            self.world.nodes[node_index].lost = true;
            self.world.nodes[node_index].rebuild = Some(Rebuild::Asking);
            return Ok(());
        }
        self.world.start_later(node_index);
        Ok(())
    }
}
