//! Nodes that come back on an old copy of their disk, as a machine does that is restored from an image.
//!
//! ```text
//!   a node restarts, and its disk is copied ──▶ ... ──▶ it dies, and starts on the copy
//!     ──▶ the others refuse it, because they have met a later life of it ──▶ the operator replaces it
//! ```
//!
//! # Caveats
//! - A copy comes back only when every other node has met a later life than the copy has. Who was away since the copy
//!   was made cannot know better, and a majority of such nodes loses what the others have acknowledged.
//! - No copy comes back in which the node is the only voter of a group: it is a majority by itself, and leads before
//!   anybody can refuse it.
//! - Lives have no age here: a copy is always from before a restart.
//! - Only disks that are lists of writes are copied.

use std::collections::BTreeMap;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Incarnation;
use trine_protocol::build::Life;

use super::churn::Operator;
use super::mistakes::CarelessOperator;
use crate::checker::Check;
use crate::cluster::Cluster;
use crate::world::World;
use crate::world::disk::NodeDisk;
use crate::world::network::NodeIndex;

/// A copy of a node's disk.
#[derive(Debug)]
struct Image {
    disk: NodeDisk,
    incarnation: Incarnation,
    lives: Vec<Life>,
    /// Whether it needs no other node to lead some group.
    leads_alone: bool,
}

impl Image {
    /// Whether every other node has met a later life of this node than the copy has.
    fn is_outdated_for_all(&self, world: &World, node_index: NodeIndex) -> bool {
        let number = self.lives.last().map_or(0, |life| life.number);
        let mut others = world.nodes.iter().enumerate().filter(|(other, node)| *other != node_index && !node.absent);
        others.all(|(_, node)| node.lives.met.get(&node_index).is_some_and(|known| known.number > number))
    }
}

/// The copies of the nodes' disks.
#[derive(Debug, Default)]
pub(crate) struct OldCopies {
    images: BTreeMap<NodeIndex, Image>,
}

impl OldCopies {
    /// Copies a node's disk or, if there is a copy that the others would notice, puts it in place of the disk.
    pub(crate) fn strike(&mut self, cluster: &mut Cluster, operator: &mut Operator, node_index: NodeIndex) -> Check {
        let world = &cluster.world;
        let incarnation = world.nodes[node_index].incarnation;
        let Some(image) = self.images.get(&node_index).filter(|image| image.incarnation == incarnation) else {
            self.copy_disk(cluster, node_index);
            return Ok(());
        };
        if image.leads_alone
            || !image.is_outdated_for_all(world, node_index)
            || !operator.may_replace(world, node_index)
        {
            return Ok(());
        }
        let image = self.images.remove(&node_index).expect("it was just seen");
        cluster
            .world
            .record(&[14, node_index as u64], || format!("n{node_index} comes back on an old copy of its disk"));
        cluster.stop(node_index, true);
        cluster.checkers.consensus.forget(node_index);
        let node = &mut cluster.world.nodes[node_index];
        node.disk = image.disk;
        node.lives.own = image.lives;
        // If the copy is taken for the disk, nobody replaces the node.
        if !bugs::has(Bug::OldCopyTaken) {
            node.lives.is_old_copy = true;
            operator.begin_replacement(&mut cluster.world, node_index);
        }
        cluster.start(node_index)
    }

    fn copy_disk(&mut self, cluster: &mut Cluster, node_index: NodeIndex) {
        let node = &cluster.world.nodes[node_index];
        let mut rafts = node.replicas.values().filter_map(|replica| replica.raft());
        let leads_alone = node.roster.nodes.len() == 1 || rafts.any(|raft| raft.membership().all_voters().len() == 1);
        cluster.stop(node_index, true);
        let node = &cluster.world.nodes[node_index];
        if let Some(disk) = node.disk.copy() {
            let image = Image { disk, incarnation: node.incarnation, lives: node.lives.own.clone(), leads_alone };
            self.images.insert(node_index, image);
        }
        cluster.world.start_later(node_index);
    }
}

/// Lets two nodes meet before a message passes. Returns false if one of them was refused, and has given up its
/// disk.
pub(crate) fn meet(
    cluster: &mut Cluster,
    careless: &mut CarelessOperator,
    from: NodeIndex,
    to: NodeIndex,
) -> Result<bool, String> {
    let world = &mut cluster.world;
    if world.swarm.process.old_copy.is_none() {
        return Ok(true);
    }
    let Some(refused) = world.exchange_lives(from, to) else { return Ok(true) };
    if !world.nodes[refused].lives.is_old_copy {
        return Err(format!("n{refused} is taken for an old copy of itself"));
    }
    world.note(|| format!("n{refused} is refused: its disk is an old copy"));
    cluster.stop(refused, true);
    careless.start_with_empty_disk(cluster, refused)?;
    Ok(false)
}
