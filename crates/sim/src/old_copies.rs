//! Nodes that come back on an old copy of their disk, as a machine does that is restored from an image.
//!
//! ```text
//!   a node restarts, and its disk is copied ──▶ ... ──▶ it dies, and starts on the copy
//!     ──▶ the others refuse it, because they have met a later life of it ──▶ the operator replaces it
//! ```
//!
//! Nodes tell each other their lives and judge them as in the server, with [`lives::follows`].
//!
//! # Caveats
//! - A copy comes back only when every other node has met a later life than the copy has. Who was away since the copy
//!   was made cannot know better, and a majority of such nodes loses what the others have acknowledged.
//! - No copy comes back in which the node is the only voter of a group: it is a majority by itself, and leads before
//!   anybody can refuse it.
//! - Lives have no age here: a copy is always from before a restart.
//! - Only disks that are lists of writes are copied.

use std::collections::BTreeMap;

use trine_core::bugs::{self, Bug};
use trine_core::ids::Incarnation;
use trine_protocol::build::Life;
use trine_storage::lives;

use super::checker::Check;
use super::cluster::Cluster;
use super::disk::NodeDisk;
use super::network::NodeIndex;

/// A copy of a node's disk.
#[derive(Debug)]
struct Image {
    disk: NodeDisk,
    incarnation: Incarnation,
    lives: Vec<Life>,
    /// Whether it needs no other node to lead some group.
    leads_alone: bool,
}

/// The lives of all nodes, and the copies of their disks.
#[derive(Debug, Default)]
pub(crate) struct OldCopies {
    /// Each node's lives, the present one last.
    lives: BTreeMap<NodeIndex, Vec<Life>>,
    /// By a node and one that it has met: the last life in which it met that one.
    met: BTreeMap<(NodeIndex, NodeIndex), Life>,
    images: BTreeMap<NodeIndex, Image>,
    /// The node that runs on an old copy.
    back: Option<NodeIndex>,
}

impl OldCopies {
    /// A node starts.
    pub(crate) fn begin_life(&mut self, node_index: NodeIndex, boot: u64) {
        let lives = self.lives.entry(node_index).or_default();
        let number = lives.last().map_or(1, |last| last.number + 1);
        lives.push(Life { number, id: boot as u32, age: 0 });
    }

    /// A node gets an empty disk, and is another from then on.
    pub(crate) fn forget(&mut self, node_index: NodeIndex) {
        self.lives.remove(&node_index);
        self.images.remove(&node_index);
        self.met.retain(|(one, other), _| *one != node_index && *other != node_index);
        self.back = self.back.filter(|back| *back != node_index);
    }

    /// Whether the node runs on an old copy that nobody has noticed yet.
    pub(crate) fn is_back(&self, node_index: NodeIndex) -> bool {
        self.back == Some(node_index)
    }

    /// Two nodes are connected. Returns the one that the other refuses, if any.
    fn meet(&mut self, one: NodeIndex, other: NodeIndex) -> Option<NodeIndex> {
        for (judge, judged) in [(one, other), (other, one)] {
            let told = self.lives.get(&judged).map_or(&[][..], Vec::as_slice);
            let known = self.met.get(&(judge, judged));
            if known.is_some_and(|known| !lives::follows(told, *known)) {
                return Some(judged);
            }
            if let Some(present) = told.last() {
                self.met.insert((judge, judged), *present);
            }
        }
        None
    }
}

impl Cluster {
    /// Lets two nodes meet before a message passes. Returns false if one of them was refused, and has given up its
    /// disk.
    pub(crate) fn meet(&mut self, from: NodeIndex, to: NodeIndex) -> Result<bool, String> {
        if self.swarm.process.old_copy.is_none() {
            return Ok(true);
        }
        let Some(refused) = self.old_copies.meet(from, to) else { return Ok(true) };
        if !self.old_copies.is_back(refused) {
            return Err(format!("n{refused} is taken for an old copy of itself"));
        }
        self.note(|| format!("n{refused} is refused: its disk is an old copy"));
        self.stop(refused, true);
        self.start_with_empty_disk(refused)?;
        Ok(false)
    }

    /// Copies a node's disk, or puts the copy in place of the disk.
    pub(crate) fn put_old_copy(&mut self, node_index: NodeIndex) -> Check {
        let is_older = |image: &Image| {
            let others = (0..self.nodes.len()).filter(|other| *other != node_index && !self.nodes[*other].absent);
            let knows = |other| self.old_copies.met.get(&(other, node_index));
            let number = image.lives.last().map_or(0, |life| life.number);
            others.map(knows).all(|known| known.is_some_and(|known| known.number > number))
        };
        let incarnation = self.nodes[node_index].incarnation;
        match self.old_copies.images.get(&node_index) {
            Some(image) if image.leads_alone => return Ok(()),
            Some(image) if image.incarnation == incarnation && is_older(image) && self.may_replace(node_index) => {}
            Some(_) => return Ok(()),
            None => {
                let node = &self.nodes[node_index];
                let mut groups = node.replicas.values().filter_map(|replica| replica.raft());
                let leads_alone =
                    node.roster.nodes.len() == 1 || groups.any(|raft| raft.membership().all_voters().len() == 1);
                self.stop(node_index, true);
                if let Some(disk) = self.nodes[node_index].disk.copy() {
                    let lives = self.old_copies.lives.get(&node_index).cloned().unwrap_or_default();
                    self.old_copies.images.insert(node_index, Image { disk, incarnation, lives, leads_alone });
                }
                self.start_later(node_index);
                return Ok(());
            }
        }
        let Some(image) = self.old_copies.images.remove(&node_index) else { return Ok(()) };
        self.record(&[14, node_index as u64], || format!("n{node_index} comes back on an old copy of its disk"));
        self.stop(node_index, true);
        self.nodes[node_index].disk = image.disk;
        self.old_copies.lives.insert(node_index, image.lives);
        self.consensus.forget(node_index);
        // If the copy is taken for the disk, nobody replaces the node.
        if !bugs::has(Bug::OldCopyTaken) {
            self.old_copies.back = Some(node_index);
            self.begin_replacement(node_index);
        }
        self.start(node_index)
    }
}
