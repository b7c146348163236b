//! The table of which nodes hold which group, and how it follows zones, new nodes and dead ones.
//!
//! The table is a part of the list of nodes, so it is the desired state too. Each group's leader follows it by adding
//! the new replica, waiting until it has caught up, and only then removing the old one (`reconcile`).
//!
//! ```text
//!   every node ──(zone, groups that it leads)──▶ leader of group 0 ──▶ Command::Place ──▶ every group's leader
//! ```
//!
//! | module | job |
//! | --- | --- |
//! | `reports` | carries the reports to the leader of group 0, and proposes its decisions |
//! | `supervisor` | decides from the reports when a move begins, ends or is given up |
//! | `troubles` | times how long a node or a replica has not been steadily useful |
//! | `planner`, `learners` | choose the next move, and what a new node copies ahead of its promotion |
//! | `obstacles` | tells by two watermarks whether a group fits on a node |
//! | `view` | describes the table and the plan for operators |
//!
//! # Invariants
//! - An entry carries the whole new table, and is void unless the list still has the version that it was made for. No
//!   replica runs the planner when it applies an entry, so versions with different planners can share a cluster.
//! - No table can lose data: it only makes a leader change its group's membership through Raft.
//! - The planner has one move under way. Many groups change at once only if the number of copies changes.

mod learners;
mod obstacles;
mod planner;
pub(crate) mod reports;
pub(crate) mod supervisor;
#[cfg(test)]
mod tests;
mod troubles;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{GroupId, Index, NodeId};
use trine_protocol::cluster::{DrainNode, HoldPlacement, NodeStanding};
use trine_protocol::{Error, ErrorCode};

use crate::cluster::roster::{Roster, known};

pub use obstacles::Capacity;
pub use reports::{GroupReport, Members, NodeReport, Planning, Space};
pub use troubles::Trouble;

/// Longest name of a zone, in bytes: that of a label's value in Kubernetes.
const ZONE_BYTES_MAX: usize = 63;

/// Checks the name of a zone. The empty name means that a node has none.
///
/// # Errors
/// A line that says which names are allowed.
pub fn check_zone(zone: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if zone.len() <= ZONE_BYTES_MAX && zone.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("expected up to {ZONE_BYTES_MAX} letters, digits, '-', '_' and '.', such as eu-west-1a"))
}

/// Where the replicas belong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The voters of each group. The first one should lead.
    pub voters: Vec<Vec<NodeId>>,
    /// The groups that a new node copies ahead of its promotion.
    pub learners: BTreeSet<(GroupId, NodeId)>,
    /// The zone of each node that has reported one.
    pub zones: BTreeMap<NodeId, String>,
    /// The nodes that have been silent, or whose disks have hung, for too long.
    pub dead: BTreeSet<NodeId>,
    /// The nodes that keep their replicas however long they are away, and get no others.
    pub maintenance: BTreeSet<NodeId>,
    /// The move that is under way. `voters` has its result already.
    pub moving: Option<Move>,
    /// The living copies of each group that has fewer than `voters` suggests, because a new one is still being made.
    pub copies: BTreeMap<GroupId, u32>,
    /// The groups that would move if a node had room for them.
    pub needs_room: BTreeSet<GroupId>,
    /// An operator has stopped the planner.
    pub is_paused: bool,
    /// The table is as an upgrade has found it. It is not balanced until nodes or zones change, or an operator resumes.
    pub is_inherited: bool,
    /// An operator has changed the nodes, and the table has not followed yet. The groups wait for it.
    pub is_outdated: bool,
    /// The version of the list after an operator's last change. The planner's versions void no request of an operator.
    pub reshaped_at: Index,
    /// Empty in a table from below feature level 6.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    pub marks: Marks,
}

/// Further reasons for which replicas leave their nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    /// The nodes that an operator drains without removing them. A leaving node is drained without this mark.
    pub draining: BTreeSet<NodeId>,
    /// The node that an operator has chosen to replace a leaving one.
    pub successors: BTreeMap<NodeId, NodeId>,
    /// The leaving nodes that no group needs any more. They exit, and cannot be promoted again.
    pub departed: BTreeSet<NodeId>,
    /// The departed nodes that the planner has taken off the list, oldest first. Their removal can still be repeated.
    pub forgotten: Vec<NodeId>,
    /// The nodes that have been above the upper watermark for a while.
    pub nearly_full: BTreeSet<NodeId>,
    /// The replicas that have not kept up for too long, although their nodes are not dead.
    pub failed: BTreeSet<(GroupId, NodeId)>,
    /// The log time at which each lasting trouble began, for the next leader.
    pub troubles: Vec<(Trouble, u64)>,
}

impl Marks {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The move of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// Its group.
    pub group: GroupId,
    /// The node that gives it up.
    pub from: NodeId,
    /// The node that gets it.
    pub to: NodeId,
    /// What the move is for.
    pub reason: Reason,
}

/// The purpose of a move, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    /// Restores a copy that was on a dead node, or has failed.
    Repair,
    /// Relieves a node that is nearly full.
    Room,
    /// Empties a node for an operator.
    Drain,
    /// Spreads a group over more zones.
    Spread,
    /// Evens out the replicas of the nodes.
    Balance,
}

impl Table {
    /// The table that leaves every replica where the order of the names has put it.
    pub(crate) fn by_names(roster: &Roster, groups: u32) -> Self {
        let mut table = Self { reshaped_at: roster.version, ..Self::default() };
        for group in (0..groups).map(GroupId) {
            let voters = roster.placement_by_names(group, false);
            let learners = roster.placement_by_names(group, true).into_iter().filter(|node| !voters.contains(node));
            table.learners.extend(learners.map(|node| (group, node)));
            table.voters.push(voters);
        }
        table
    }

    /// The voters of a group, and with `learners` its learners after them.
    pub(crate) fn nodes_of(&self, group: GroupId, learners: bool) -> Vec<NodeId> {
        let mut nodes = self.voters.get(group.0 as usize).cloned().unwrap_or_default();
        if learners {
            nodes.extend(self.learners.iter().filter(|(of, _)| *of == group).map(|(_, node)| *node));
        }
        nodes
    }

    /// Ends the move that is under way, and gives the replica back to its old node.
    fn undo_move(&mut self) {
        let Some(Move { group, from, to, .. }) = self.moving.take() else { return };
        for voter in self.voters[group.0 as usize].iter_mut().filter(|voter| **voter == to) {
            *voter = from;
        }
    }
}

impl Roster {
    /// Applies the planner's entry at `index`.
    pub(crate) fn place(&mut self, index: Index, made_for: Index, table: &Arc<Table>) {
        if self.version == made_for {
            self.table = Some(Arc::clone(table));
            self.version = index;
            if table.marks.forgotten.iter().any(|node| self.nodes.contains_key(node)) {
                let before = self.clone();
                self.nodes.retain(|node, _| !table.marks.forgotten.contains(node));
                self.note_reshaping(&before);
            }
        }
    }

    /// Whether an operator wants the node's replicas elsewhere.
    pub fn is_draining(&self, node: NodeId) -> bool {
        self.is_leaving(node) || self.table.as_ref().is_some_and(|table| table.marks.draining.contains(&node))
    }

    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|listed| listed.standing == NodeStanding::Leaving)
    }

    /// Whether a node is being removed and will hardly return, so that an upgrade need not wait for it.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        self.is_leaving(node) && self.table.as_ref().is_some_and(|table| table.dead.contains(&node))
    }

    pub(super) fn has_forgotten(&self, name: &str) -> bool {
        self.table.as_ref().is_some_and(|table| table.marks.forgotten.iter().any(|node| node.as_str() == name))
    }

    /// The nodes that vote or still may.
    fn non_learners(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, listed)| listed.standing != NodeStanding::Learner).map(|(node, _)| *node)
    }

    /// Applies the beginning or the end of a drain in the entry at `index`, and returns the list's version.
    pub(crate) fn drain(&mut self, index: Index, request: &DrainNode) -> Result<Index, Error> {
        let node = known(&self.nodes, &request.node)?;
        if !request.drain && self.is_leaving(node) {
            let message = format!("{node} is being removed: `trine cluster promote {node}` takes that back");
            return Err(Error::new(ErrorCode::InvalidArgument, message));
        }
        let table = changeable(&mut self.table)?;
        table.is_outdated |=
            if request.drain { table.marks.draining.insert(node) } else { table.marks.draining.remove(&node) };
        self.version = index;
        Ok(index)
    }

    /// Applies an operator's hold in the entry at `index`, and returns the list's version.
    pub(crate) fn hold(&mut self, index: Index, request: &HoldPlacement) -> Result<Index, Error> {
        let table = changeable(&mut self.table)?;
        match &request.node {
            None => {
                table.is_paused = request.hold;
                table.is_inherited &= request.hold;
            }
            Some(name) if request.hold => {
                let node = known(&self.nodes, name)?;
                table.maintenance.insert(node);
                table.dead.remove(&node);
            }
            Some(name) => {
                table.maintenance.remove(&known(&self.nodes, name)?);
            }
        }
        self.version = index;
        Ok(index)
    }

    /// Notes in the table that an operator has made this list out of `before`.
    pub(super) fn note_reshaping(&mut self, before: &Self) {
        let Some(mut shared) = self.table.take() else { return };
        let table = Arc::make_mut(&mut shared);
        let standing_before = |node: &NodeId| before.nodes.get(node).map(|listed| listed.standing);
        if self.nodes.iter().any(|(node, listed)| standing_before(node) != Some(listed.standing)) {
            table.is_outdated = true;
            table.is_inherited = false;
        }
        table.zones.retain(|node, _| self.nodes.contains_key(node));
        table.maintenance.retain(|node| self.nodes.contains_key(node));
        let is_same = |node: &NodeId| self.replica(*node) == before.replica(*node);
        table.dead.retain(is_same);
        let marks = &mut table.marks;
        // A removal takes the place of the mark, so taking the removal back ends the drain too.
        marks.draining.retain(|node| self.nodes.contains_key(node) && !self.is_leaving(*node));
        marks.successors.retain(|node, _| self.is_leaving(*node));
        marks.departed.retain(|node| self.is_leaving(*node));
        marks.forgotten.retain(|node| !self.nodes.contains_key(node));
        marks.nearly_full.retain(is_same);
        marks.failed.retain(|(_, node)| is_same(node));
        marks.troubles.retain(|(trouble, _)| is_same(&trouble.node()));
        table.reshaped_at = self.version;
        self.table = Some(shared);
    }
}

fn changeable(table: &mut Option<Arc<Table>>) -> Result<&mut Table, Error> {
    let missing =
        || Error::new(ErrorCode::NotReady, "the cluster has no placement table yet: try again").retry_after(200);
    table.as_mut().map(Arc::make_mut).ok_or_else(missing)
}
