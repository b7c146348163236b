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
//! | `supervisor` | decides from the reports who is dead, and when a move begins, ends or is given up |
//! | `planner` | chooses the next move |
//! | `obstacles` | tells whether a group fits on a node |
//! | `view` | describes the table and the plan for operators |
//!
//! # Invariants
//! - An entry carries the whole new table, and is void unless the list still has the version that it was made for. No
//!   replica runs the planner when it applies an entry, so versions with different planners can share a cluster.
//! - No table can lose data: it only makes a leader change its group's membership through Raft.
//! - The planner has one move under way. Only an operator's change of the nodes changes many groups at once.
//!
//! # Caveats
//! - A new leader of group 0 does not know for how long a node has been silent, so that time starts again.

mod obstacles;
mod planner;
pub(in crate::node) mod reports;
pub(in crate::node) mod supervisor;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_protocol::cluster::HoldPlacement;
use trine_protocol::{Error, ErrorCode};

use crate::ids::{GroupId, Index, NodeId};
use crate::node::cluster::roster::{Roster, known};

pub use reports::{GroupReport, Members, NodeReport, Planning, Space};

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
    /// The nodes that have been silent for too long.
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
    /// Restores a copy that was on a dead node.
    Repair,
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
        }
    }

    /// Applies an operator's hold in the entry at `index`, and returns the list's version.
    pub(crate) fn hold(&mut self, index: Index, request: &HoldPlacement) -> Result<Index, Error> {
        let Some(table) = &mut self.table else {
            let message = "the cluster has no placement table yet: try again";
            return Err(Error::new(ErrorCode::NotReady, message).retry_after(200));
        };
        let table = Arc::make_mut(table);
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
        table.dead.retain(|node| self.replica(*node) == before.replica(*node));
        table.reshaped_at = self.version;
        self.table = Some(shared);
    }
}
