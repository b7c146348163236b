//! What the nodes report to the planner, about themselves and their groups. `membership::reports` sends it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{GroupId, NodeId, ReplicaId, Term};

use super::Capacity;

/// What a node needs to take part in placement.
#[derive(Clone, Debug)]
pub struct Planning {
    /// The number of groups.
    pub groups: u32,
    /// The node's zone; empty if it has none.
    pub zone: String,
}

/// A node's report to the leader of group 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    pub(crate) zone: String,
    pub(crate) groups: BTreeMap<GroupId, GroupReport>,
    /// None if the node does not measure it.
    pub(crate) spare: Option<Space>,
    /// None until the node has measured its disk and memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hardware: Option<Hardware>,
}

/// The state of a node's machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hardware {
    /// See [`Capacity::size`].
    pub(crate) size: Space,
    pub(crate) disk_hangs: bool,
}

impl NodeReport {
    pub(super) fn capacity(&self) -> Option<Capacity> {
        Some(Capacity { spare: self.spare?, size: self.hardware.unwrap_or_default().size })
    }
}

/// What a group takes on a node, or what a node has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Bytes of the disk.
    pub disk_bytes: u64,
}

/// What the planner has to know of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReport {
    /// The replica leads its group.
    Leads(Box<Members>),
    /// The group does not fit on the replica's disk.
    LacksSpace,
}

/// The members of a group, as its leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub(crate) term: Term,
    pub(crate) voters: BTreeSet<ReplicaId>,
    /// Whether a change of the voters is not committed yet.
    pub(crate) is_changing: bool,
    /// The voters and learners that answer the leader, and the leader itself.
    pub(crate) answering: BTreeSet<ReplicaId>,
    /// Those of them that have the group's data.
    pub(crate) caught_up: BTreeSet<ReplicaId>,
    /// An estimate of what a replica takes.
    pub(crate) size: Space,
    /// A body has no intact copy, so no snapshot can be completed.
    pub(crate) is_damaged: bool,
    /// The leaving nodes that still own cache keys.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) leaving_owners: BTreeSet<NodeId>,
}

impl GroupReport {
    pub(super) fn members(&self) -> Option<&Members> {
        match self {
            Self::Leads(members) => Some(members),
            Self::LacksSpace => None,
        }
    }
}

impl Members {
    pub(super) fn has_voters(&self, wanted: &[ReplicaId]) -> bool {
        !self.is_changing && self.voters.len() == wanted.len() && wanted.iter().all(|id| self.voters.contains(id))
    }

    /// Whether a move to `target` is over. A group exchanges its voters only when all new ones have caught up, so if
    /// another of them is silent, that one needs the next move.
    pub(super) fn has_received(&self, target: ReplicaId, wanted: &[ReplicaId]) -> bool {
        let waits_for_another = wanted.iter().any(|id| !self.voters.contains(id) && !self.answering.contains(id));
        self.has_voters(wanted) || (self.caught_up.contains(&target) && waits_for_another)
    }
}
