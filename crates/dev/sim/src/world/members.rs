//! Who belongs to the cluster, as somebody sees it who can look into all nodes at once.

use std::collections::BTreeSet;

use trine_primitives::ids::ReplicaId;
use trine_replica::Roster;
use trine_replica::start::Flags;

use super::World;
use super::network::NodeIndex;
use super::node::{bootstrap_roster, leader, listed};

impl World {
    /// The newest roster that any node has.
    pub(crate) fn newest_roster(&self) -> Roster {
        let rosters = self.nodes.iter().map(|node| &node.roster);
        rosters.max_by_key(|roster| roster.version).expect("there is a node").clone()
    }

    /// Whether the members of every group match the roster, as the group's leader sees it.
    pub(crate) fn is_settled(&self, roster: &Roster) -> bool {
        if roster.table.as_ref().is_some_and(|table| table.is_outdated) {
            return false;
        }
        self.groups().all(|group| {
            let voters: BTreeSet<ReplicaId> = roster.placement(group, false).into_iter().collect();
            let members: BTreeSet<ReplicaId> = roster.placement(group, true).into_iter().collect();
            let replicas = self.nodes.iter().filter_map(|node| node.replicas.get(&group));
            let newest = replicas.filter_map(leader).max_by_key(|raft| raft.term());
            newest.is_some_and(|raft| {
                let learners: BTreeSet<ReplicaId> = members.difference(&voters).copied().collect();
                let membership = raft.membership();
                !raft.change_in_progress() && membership.voters == voters && membership.learners == learners
            })
        })
    }

    /// Whether a node accepts messages from another, according to its roster. It accepts a node that joined later only
    /// in the incarnation that the roster names. A new node without a roster accepts everyone in any incarnation,
    /// because the nodes that it was told of may all be gone.
    pub(crate) fn accepts_peer(&self, to: NodeIndex, from: NodeIndex) -> bool {
        let from = &self.nodes[from];
        let to = &self.nodes[to];
        let is_new = to.joins && to.roster.version == 0;
        let listed = to.roster.nodes.get(&from.id).map(|listed| listed.incarnation);
        listed.map_or(is_new, |life| life.map_or(is_new || !from.joins, |life| life == from.incarnation))
    }

    /// Whether all nodes that a node knows were replaced while it was away. It then hears nobody and has to be replaced
    /// itself.
    pub(crate) fn is_stranded(&self, node_index: NodeIndex) -> bool {
        let mut others =
            (0..self.nodes.len()).filter(|other| *other != node_index && self.nodes[*other].is_up()).peekable();
        others.peek().is_some() && others.all(|other| !self.accepts_peer(node_index, other))
    }

    /// Whether another node accepts only this one. Without it, that node [is stranded](Self::is_stranded), so the loss
    /// of one disk would take two voters.
    pub(crate) fn is_last_known(&self, node_index: NodeIndex) -> bool {
        let others = || (0..self.nodes.len()).filter(move |other| *other != node_index && !self.nodes[*other].absent);
        others().any(|to| others().all(|from| from == to || !self.accepts_peer(to, from)))
    }

    /// Whether every group keeps a majority of undamaged voters without that node.
    pub(crate) fn may_lose(&self, node_index: NodeIndex) -> bool {
        let count = self.nodes.len();
        let voters = count.min(self.swarm.replicas);
        let unsound = |at: NodeIndex| {
            at == node_index
                || self.nodes[at].lost
                || self.nodes[at].disk.is_rotten
                || self.nodes[at].readmit().is_some()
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

    /// Flags that name the founders, this node and whoever has joined, each where it is now.
    pub(crate) fn right_flags(&self, node_index: NodeIndex, join: bool) -> Flags {
        let mut roster = bootstrap_roster(self.swarm.nodes, self.swarm.replicas);
        // Without handshakes, the flags need no addresses.
        let others = if self.swarm.mistakes.is_some() { &self.nodes[..] } else { &[] };
        for (other, node) in others.iter().enumerate() {
            if other < self.swarm.nodes || other == node_index || !node.absent {
                roster.nodes.insert(node.id, listed(other, node.starts.moves));
            }
        }
        Flags { node: self.nodes[node_index].id, roster, groups: self.swarm.groups, join }
    }
}
