//! Unequal machines, in half of the seeds with zones: disks of different sizes, and one that is reported to hang.
//!
//! # Caveats
//! - Only the planner sees these limits. The simulated disks accept every write, so that the other checks still apply.

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_replica::Replica;
use trine_replica::placement::{Capacity, Space};

use super::World;
use super::network::NodeIndex;
use super::node::Node;

const STREAM: u64 = 4_410_949 << 20;
/// What a replica takes. The groups' leaders report no smaller size.
pub(crate) const GROUP_BYTES: u64 = 1 << 20;
const LARGE_BYTES: u64 = 100 * GROUP_BYTES;

impl World {
    /// The size of a node's disk above its reserve; None in a seed with equal machines.
    pub(crate) fn disk_bytes(&self, node_index: NodeIndex) -> Option<u64> {
        let sizes =
            [GROUP_BYTES * 3 / 2, GROUP_BYTES * 21 / 10, 8 * GROUP_BYTES, LARGE_BYTES, LARGE_BYTES, LARGE_BYTES];
        self.swarm
            .hazards
            .unequal_machines
            .then(|| *Random::new(self.seed ^ STREAM ^ ((node_index as u64) << 50)).pick(&sizes))
    }

    /// Whether the node has room for any group.
    pub(crate) fn has_large_disk(&self, node_index: NodeIndex) -> bool {
        self.disk_bytes(node_index).is_none_or(|bytes| bytes == LARGE_BYTES)
    }

    /// Whether the node reports that its disk hangs, as it does from its first start on.
    pub(crate) fn reports_hanging_disk(&self, node_index: NodeIndex) -> bool {
        // With another node dead, a group would have no healthy majority. No node dies in a seed with an operator.
        let is_possible = self.swarm.hazards.unequal_machines && self.swarm.process.churn.is_some();
        is_possible && Random::new(self.seed ^ STREAM ^ 1).below(8) == node_index as u64
    }

    /// What the node would measure now.
    pub(crate) fn capacity(&mut self, node_index: NodeIndex) -> Option<Capacity> {
        let disk_bytes = self.disk_bytes(node_index)?;
        let Node { replicas, unapplied, .. } = &mut self.nodes[node_index];
        unapplied.retain(|group| replicas.get(group).is_some_and(|replica| !replica.has_state()));
        let takes_room = |(group, replica): &(&GroupId, &Replica)| {
            replica.has_state() || replica.raft().is_some() || unapplied.contains(*group)
        };
        let used_bytes = replicas.iter().filter(takes_room).count() as u64 * GROUP_BYTES;
        let space = |disk_bytes| Space { memory_bytes: LARGE_BYTES, disk_bytes };
        Some(Capacity { spare: space(disk_bytes.saturating_sub(used_bytes)), size: space(disk_bytes) })
    }
}
