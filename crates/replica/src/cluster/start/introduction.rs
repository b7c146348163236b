//! A node's description of its cluster, which a peer gets in the handshake and with a refusal.
//!
//! The id of a cluster does not distinguish it from one that was bootstrapped again with the same flags. The data
//! directories of its founders do. Any two majorities of the founders share a name, so two nodes of different
//! bootstraps know one founder with different directories.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{Incarnation, NodeId};

use super::{Known, list};
use crate::cluster::roster::Addresses;

/// How far a node's cluster has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Progress {
    /// The node has no entry and no list of nodes.
    #[default]
    Blank,
    /// The node has data, and knows no leader.
    HasData,
    /// The node knows a leader of group 0.
    Serves,
}

/// The settings that all founders must share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shape {
    pub(super) founders: BTreeSet<NodeId>,
    pub(super) replicas: u32,
    pub(super) groups: u32,
}

impl Shape {
    pub(super) fn describe(&self) -> String {
        format!("the members {}, --replicas {} and --groups {}", list(&self.founders), self.replicas, self.groups)
    }
}

/// A node's description of its cluster, for one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Introduction {
    /// The sender's data directory.
    pub(super) incarnation: Option<Incarnation>,
    /// The intended receiver. After addresses have changed, another node may answer.
    pub(super) to: Option<NodeId>,
    /// Whether the sender has a list of nodes that lacks that node.
    pub(super) lacks: bool,
    /// The data directory with which the sender knows that node.
    pub(super) knows_as: Option<Incarnation>,
    /// Whether the list of nodes has that node as one that joined.
    pub(super) as_joined: bool,
    /// Whether the sender joins, or has joined, a cluster that it has not bootstrapped.
    pub(super) joins: bool,
    /// None if the sender joins.
    pub(super) shape: Option<Shape>,
    /// Whether the sender has derived its bootstrap from a directory of an older version.
    pub(super) is_derived: bool,
    /// The founders that the sender knows, itself included.
    pub(super) known: Known,
    /// Where the tokens of the sender's cluster begin, if it is bootstrapped. A restored cluster has 0, and blank nodes
    /// that did without it have more.
    pub(super) token_floor: Option<u64>,
    pub(super) progress: Progress,
    /// When the sender's data directory was made.
    pub(super) made_ms: u64,
    /// The sender's addresses.
    pub(super) addresses: Option<Addresses>,
}

impl Introduction {
    /// Whether the sender has data, and counts this node among its own.
    pub fn claims(&self, node: NodeId) -> bool {
        self.to == Some(node) && self.progress > Progress::Blank
    }

    /// Whether a blank node with this data directory is no founder, according to the sender.
    pub(super) fn makes_join(&self, incarnation: Incarnation) -> bool {
        self.as_joined || self.knew_other_than(incarnation)
    }

    /// Whether the sender knows the receiver with another data directory than this one.
    pub(super) fn knew_other_than(&self, incarnation: Incarnation) -> bool {
        self.knows_as.is_some_and(|known| known != incarnation)
    }
}
