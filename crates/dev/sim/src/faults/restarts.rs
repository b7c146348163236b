//! Restarts at the moments that `cluster::step_faults` and `cluster::versions` have chosen.

use crate::cluster::Cluster;
use crate::event::{Event, Repair};
use crate::world::Phase;
use crate::world::network::NodeIndex;

pub(super) const NEW_LEADER_DIES: &str = "new leader dies";

/// A node that has just become leader dies.
pub(crate) fn kill_new_leader(cluster: &mut Cluster, node_index: NodeIndex) {
    if cluster.world.phase == Phase::Faulty && cluster.world.nodes[node_index].paused.is_none() {
        cluster.world.count_fault(NEW_LEADER_DIES);
        cluster.world.record(&[10, node_index as u64], || format!("fault: the new leader n{node_index} dies"));
        let power = cluster.world.random.chance(500);
        cluster.crash(node_index, power);
    }
}

/// The process dies, and is back before any lease has expired.
pub(crate) fn at_once(cluster: &mut Cluster, node_index: NodeIndex) {
    if cluster.world.phase == Phase::Faulty {
        cluster.stop(node_index, false);
        cluster.world.schedule.after(1_000, Event::Repair(Repair::Start { node_index }));
    }
}

/// Restarts a node, which may install another version.
pub(crate) fn for_another_version(cluster: &mut Cluster) {
    if cluster.world.phase == Phase::Faulty {
        let node_index = cluster.versions.next_to_restart(&cluster.world);
        cluster.crash(node_index, false);
        cluster.versions.schedule(&mut cluster.world);
    }
}
