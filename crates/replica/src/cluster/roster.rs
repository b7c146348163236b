//! The list of nodes that belong to the cluster, and which of them hold which group.
//!
//! The list is part of the state of group 0, and commands in that group's log change it. Its version is the index of
//! the last entry that changed it. Every node that knows the newest list sends it to all others until they confirm it,
//! and stores it next to its identity. **The list is the desired state.** The current membership of a group is in the
//! group's own log, and its leader changes the membership step by step until it matches the list (`reconcile`). A
//! change that is interrupted therefore continues.
//!
//! ```text
//!              Add             Promote             Remove              Forget
//!   (unknown) ────▶ Learner ────────────▶ Voter ────────────▶ Leaving ────────▶ (unknown)
//!                                            ▲                   ▲
//!                              Replace:  the new node       the old node
//! ```
//!
//! A leaving node is a full member while the planner moves its replicas. Until it has *departed*, `Promote` takes its
//! removal back.
//!
//! # Placement
//! A [table](super::placement) says which nodes hold which group. In a list from before feature level 5, and at a
//! cluster's first start, the voters of group *g* are consecutive nodes in the order of their names, starting with the
//! *g*th and wrapping around, as many as there are replicas. The first one should lead.
//!
//! # Invariants
//! - Only a list with a higher version replaces another one.
//! - A node that the cluster was created with has no incarnation in the list: its name is enough. One that joined later
//!   is identified by its data directory, and no other incarnation of it is accepted.
//! - There are at least as many voters as replicas, unless an operator forces a removal, and always at least one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::ids::{GroupId, Incarnation, Index, NodeId, ReplicaId};
use trine_primitives::level;
use trine_primitives::marks::{Rare, mark};
use trine_primitives::refusal::invalid;
use trine_protocol::cluster::{NewNode, NodeStanding, Reshape, Reshaping};
use trine_protocol::{Error, ErrorCode};

use crate::cluster::ancestry::Ancestry;
use crate::cluster::placement::Table;

/// Nodes of a cluster. Every node is on the bus of every group, and connected to every other node.
pub const NODES_MAX: usize = 32;
/// Longest address, in bytes.
const ADDRESS_BYTES_MAX: usize = 256;

/// One node of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Its data directory; None for a node that the cluster was created with.
    pub incarnation: Option<Incarnation>,
    /// Address for clients of the binary protocol.
    pub client: String,
    /// Address for the other nodes.
    pub peer: String,
    /// Address of its HTTP service.
    pub http: String,
    /// Its part in the cluster.
    pub standing: NodeStanding,
}

/// The addresses of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// For clients of the binary protocol.
    pub client: String,
    /// For the other nodes.
    pub peer: String,
    /// For clients of its HTTP service.
    pub http: String,
}

impl Addresses {
    pub(crate) fn check(&self) -> Result<(), Error> {
        let is_wrong = |address: &&String| address.len() > ADDRESS_BYTES_MAX || !address.contains(':');
        match [&self.client, &self.peer, &self.http].into_iter().find(is_wrong) {
            Some(address) => Err(invalid(format!("'{address}' is not an address: expected host:port"))),
            None => Ok(()),
        }
    }
}

impl Listed {
    /// A node at these addresses.
    pub fn at(addresses: Addresses, incarnation: Option<Incarnation>, standing: NodeStanding) -> Self {
        let Addresses { client, peer, http } = addresses;
        Self { incarnation, client, peer, http, standing }
    }

    /// The node's addresses.
    pub fn addresses(&self) -> Addresses {
        Addresses { client: self.client.clone(), peer: self.peer.clone(), http: self.http.clone() }
    }

    pub(crate) fn is_at(&self, addresses: &Addresses) -> bool {
        (&self.client, &self.peer, &self.http) == (&addresses.client, &addresses.peer, &addresses.http)
    }

    pub(crate) fn move_to(&mut self, addresses: Addresses) {
        *self = Self::at(addresses, self.incarnation, self.standing);
    }

    pub(crate) fn is_founder(&self) -> bool {
        self.incarnation.is_none()
    }
}

/// The list of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Roster {
    /// Index of the last entry of group 0 that changed the list; 0 if none has since the cluster was created.
    pub version: Index,
    /// Voters of each group, if there are enough nodes.
    pub replicas: u32,
    /// The nodes.
    pub nodes: BTreeMap<NodeId, Listed>,
    /// The cluster's feature level, once it has risen above the first.
    #[serde(default)]
    pub raised: Option<Raised>,
    /// What tokens add to the index if the cluster was restored, or bootstrapped without one of its founders; otherwise
    /// 0.
    #[serde(default)]
    pub token_floor: u64,
    /// The past of the cluster.
    #[serde(default)]
    pub history: Ancestry,
    /// Which nodes hold which group, from feature level 5. All replicas of a node share one copy.
    #[serde(default)]
    pub table: Option<Arc<Table>>,
}

/// Older versions do not know the last fields, so these are left out while they have their defaults. MessagePack finds
/// a field by its position, so a field is written whenever a later one is.
impl Serialize for Roster {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_table = self.table.is_some();
        let has_history = has_table || self.history != Ancestry::default();
        let has_floor = has_history || self.token_floor > 0;
        let has_level = has_floor || self.raised.is_some();
        let count =
            3 + usize::from(has_level) + usize::from(has_floor) + usize::from(has_history) + usize::from(has_table);
        let mut fields = serializer.serialize_struct("Roster", count)?;
        fields.serialize_field("version", &self.version)?;
        fields.serialize_field("replicas", &self.replicas)?;
        fields.serialize_field("nodes", &self.nodes)?;
        if has_level {
            fields.serialize_field("raised", &self.raised)?;
        }
        if has_floor {
            fields.serialize_field("token_floor", &self.token_floor)?;
        }
        if has_history {
            fields.serialize_field("history", &self.history)?;
        }
        if has_table {
            fields.serialize_field("table", &self.table)?;
        }
        fields.end()
    }
}

/// A feature level that the cluster has reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raised {
    /// The level.
    pub level: u32,
    /// The first version that reads it, for nodes that do not know the level.
    pub version: String,
    /// The level at which the cluster was created, if that was 6 or higher. A restore carries it over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founded_at: Option<u32>,
}

impl Raised {
    /// None for the first level.
    pub fn to(level: u32) -> Option<Self> {
        if level <= level::FIRST {
            return None;
        }
        Some(Self { level, version: level::version_of(level).to_owned(), founded_at: None })
    }
}

impl Roster {
    /// The cluster's feature level.
    pub fn level(&self) -> u32 {
        self.raised.as_ref().map_or(level::FIRST, |raised| raised.level)
    }

    /// The level at which a node with this list serves. The list has a lower one until the node learns of the bootstrap
    /// or of the barrier in group 0.
    pub fn served_level(&self) -> u32 {
        self.level().max(level::LOWEST_SERVED)
    }

    /// Whether the cluster has had a history of jobs from its start.
    pub fn began_with_history(&self) -> bool {
        self.raised.as_ref().is_some_and(|raised| raised.founded_at.is_some())
    }

    /// The first version that reads the cluster's feature level.
    pub fn version_needed(&self) -> &str {
        self.raised.as_ref().map_or(level::version_of(level::FIRST), |raised| &raised.version)
    }

    /// Whether a restore or a recovery has made the cluster. Versions before 0.3.0 did not record that.
    pub fn is_restored(&self) -> bool {
        !self.history.ancestors.is_empty()
    }

    /// The seed of the ids that SQS gives to the cluster's own messages; see [`ancestry`](super::ancestry). Two restores
    /// of a file without an id make the same cluster id, and differ in their floors.
    pub fn seed(&self, cluster_id: u64) -> u64 {
        if self.is_restored() { cluster_id ^ self.token_floor } else { cluster_id }
    }

    /// Whether each group is meant to have all its replicas. A cluster of one node has the default number of replicas
    /// too, and does not miss them.
    pub fn wants_replicas(&self) -> bool {
        self.history.wants_replicas || self.voters() > 1
    }

    /// The names of all nodes, in order.
    pub fn names(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// The replicas of all nodes.
    pub fn replicas(&self) -> Vec<ReplicaId> {
        self.nodes.keys().filter_map(|node| self.replica(*node)).collect()
    }

    /// The replica of a node.
    pub fn replica(&self, node: NodeId) -> Option<ReplicaId> {
        let incarnation = self.nodes.get(&node)?.incarnation.unwrap_or_default();
        Some(ReplicaId { node, incarnation })
    }

    /// Whether the list removes this replica's node. False if the list means an earlier incarnation of the node.
    pub fn takes_out(&self, replica: ReplicaId) -> bool {
        let leaves = |listed: &Listed| listed.standing == NodeStanding::Leaving;
        self.replica(replica.node) == Some(replica) && self.nodes.get(&replica.node).is_some_and(leaves)
    }

    /// Whether a removed node may exit, once its own replicas know that they are out.
    pub fn lets_go(&self, replica: ReplicaId) -> bool {
        self.takes_out(replica) && self.has_departed(replica.node)
    }

    /// Whether the removal of a leaving node can no longer be taken back. That needs the table of feature level 6.
    pub fn has_departed(&self, node: NodeId) -> bool {
        self.level() < level::DRAINS || self.table.as_ref().is_none_or(|table| table.marks.departed.contains(&node))
    }

    /// The replicas that should vote in a group, the future leader first. With `learners`, the list includes those that
    /// should copy the group without a vote.
    pub fn placement(&self, group: GroupId, learners: bool) -> Vec<ReplicaId> {
        let nodes = match &self.table {
            Some(table) => table.nodes_of(group, learners),
            None => self.placement_by_names(group, learners),
        };
        nodes.into_iter().filter_map(|node| self.replica(node)).collect()
    }

    /// The voters of a group in a cluster without a table. With `learners`, as if those were promoted already.
    pub(super) fn placement_by_names(&self, group: GroupId, learners: bool) -> Vec<NodeId> {
        let takes_part = |listed: &Listed| match listed.standing {
            NodeStanding::Voter => true,
            NodeStanding::Learner => learners,
            NodeStanding::Leaving => false,
        };
        let eligible = self.nodes.iter().filter(|(_, listed)| takes_part(listed));
        let nodes: Vec<NodeId> = eligible.map(|(node, _)| *node).collect();
        let count = nodes.len();
        let start = group.0 as usize;
        (0..count.min(self.replicas as usize)).map(|offset| nodes[(start + offset) % count]).collect()
    }

    /// This list, with the addresses that another one has for its nodes.
    pub(crate) fn at_addresses_of(&self, other: &Self) -> Self {
        let mut moved = self.clone();
        for (node, listed) in &other.nodes {
            moved.move_node(self.version, *node, &listed.addresses());
        }
        moved
    }

    /// Applies a node's new addresses in the entry at `index`. Another node may still be listed there, if the two have
    /// swapped addresses.
    pub(crate) fn move_node(&mut self, index: Index, node: NodeId, to: &Addresses) {
        if let Some(listed) = self.nodes.get_mut(&node).filter(|listed| !listed.is_at(to)) {
            listed.move_to(to.clone());
            self.version = index;
        }
    }

    /// The number of nodes that vote.
    pub fn voters(&self) -> usize {
        self.nodes.values().filter(|listed| listed.standing == NodeStanding::Voter).count()
    }

    /// Applies the change in the entry at `index`, and returns the list's version. A repeated change gets the same
    /// answer.
    ///
    /// # Errors
    /// `InvalidArgument` if the change is not allowed, `VersionMismatch` if it was made for another version of the
    /// list.
    pub fn apply(&mut self, index: Index, reshape: &Reshape) -> Result<Index, Error> {
        let mut next = self.clone();
        match &reshape.change {
            Reshaping::Add(new) => next.add(new, NodeStanding::Learner)?,
            Reshaping::Promote(node) => next.promote(&known(&self.nodes, node)?)?,
            Reshaping::Remove { node, .. } if self.has_forgotten(node) => {}
            Reshaping::Remove { node, force } => next.remove(&known(&self.nodes, node)?, *force)?,
            Reshaping::Replace { node, by } => next.replace(node, by)?,
            // Not looked up: the node may have been forgotten already.
            Reshaping::Forget(node) => next.forget(node)?,
            Reshaping::Upgrade(level) => next.raise(*level)?,
        }
        if next.nodes == self.nodes && next.raised == self.raised && next.table == self.table {
            return Ok(self.version);
        }
        let same_nodes = self.table.as_ref().map_or(self.version, |table| table.reshaped_at)..=self.version;
        if let Some(counted_on) = reshape.at_version.filter(|version| !same_nodes.contains(version)) {
            let what = format!("the list of nodes is version {} now, not {counted_on}: look at it again", self.version);
            return Err(Error::new(ErrorCode::VersionMismatch, what).with_hint(self.version.to_string()));
        }
        next.version = index;
        next.note_reshaping(self);
        *self = next;
        Ok(self.version)
    }

    fn raise(&mut self, to: u32) -> Result<(), Error> {
        let level = self.level();
        if to < level {
            return Err(invalid(format!("the cluster has feature level {level}, which cannot be lowered")));
        }
        if to > level {
            mark(Rare::LevelRaised);
            let founded_at = self.raised.as_ref().and_then(|raised| raised.founded_at);
            self.raised = Raised::to(to).map(|raised| Raised { founded_at, ..raised });
        }
        Ok(())
    }

    fn add(&mut self, new: &NewNode, standing: NodeStanding) -> Result<(), Error> {
        let (node, listed) = listed(new, standing)?;
        if let Some(there) = self.nodes.get(&node) {
            if there.incarnation == listed.incarnation && there.standing != NodeStanding::Leaving {
                return Ok(());
            }
            return Err(invalid(format!(
                "{node} is listed already, with another data directory; replace it, or add a node of another name"
            )));
        }
        if self.nodes.len() >= NODES_MAX {
            return Err(invalid(format!("a cluster has at most {NODES_MAX} nodes")));
        }
        self.check_addresses(node, &listed)?;
        self.nodes.insert(node, listed);
        Ok(())
    }

    fn check_addresses(&self, node: NodeId, new: &Listed) -> Result<(), Error> {
        let addresses =
            |listed: &Listed| BTreeSet::from([listed.client.clone(), listed.peer.clone(), listed.http.clone()]);
        let others = self.nodes.iter().filter(|(name, _)| **name != node);
        for (name, listed) in others {
            if let Some(address) = addresses(new).intersection(&addresses(listed)).next() {
                // Replay only: sessions store this text, and it was shorter below feature level 6.
                let advice = if self.level() < level::DRAINS {
                    String::new()
                } else {
                    format!(": use other addresses, or call the new node {name} and run `trine cluster replace {name}`")
                };
                return Err(invalid(format!("{address} is an address of {name}{advice}")));
            }
        }
        Ok(())
    }

    fn promote(&mut self, node: &NodeId) -> Result<(), Error> {
        if self.nodes[node].standing == NodeStanding::Leaving && self.has_departed(*node) {
            // Replay only: sessions store this text, and it was shorter below feature level 6.
            let advice = if self.level() < level::DRAINS {
                ""
            } else {
                ", and has left: finish that with `trine cluster remove`, then add it with an empty data directory"
            };
            return Err(invalid(format!("{node} is being removed{advice}")));
        }
        let listed = self.nodes.get_mut(node).expect("looked up before");
        listed.standing = NodeStanding::Voter;
        Ok(())
    }

    fn remove(&mut self, node: &NodeId, force: bool) -> Result<(), Error> {
        let listed = self.nodes.get_mut(node).expect("looked up before");
        let voted = listed.standing == NodeStanding::Voter;
        listed.standing = NodeStanding::Leaving;
        let left = self.voters();
        let replicas = self.replicas as usize;
        if left == 0 {
            return Err(invalid(format!("{node} is the last node")));
        }
        if voted && left < replicas && !force {
            return Err(invalid(format!(
                "without {node} there are {left} nodes for {replicas} replicas, so fewer may fail: add a node first, replace this one, or use --force"
            )));
        }
        if voted && left < replicas && self.level() >= level::HISTORY {
            self.history.wants_replicas = true;
        }
        Ok(())
    }

    fn replace(&mut self, node: &str, by: &NewNode) -> Result<(), Error> {
        if node == by.node {
            let old = known(&self.nodes, node)?;
            let (_, new) = listed(by, NodeStanding::Voter)?;
            self.check_addresses(old, &new)?;
            self.nodes.insert(old, new);
            return Ok(());
        }
        let has_drains = self.level() >= level::DRAINS;
        let old = known(&self.nodes, node);
        match &old {
            Ok(old) => self.nodes.get_mut(old).expect("looked up before").standing = NodeStanding::Leaving,
            // If the request is repeated, the old node may have been forgotten already. The new one votes by then.
            Err(_)
                if known(&self.nodes, &by.node).is_ok_and(|new| self.nodes[&new].standing == NodeStanding::Voter) => {}
            Err(unknown) if has_drains => return Err(unknown.clone()),
            Err(_) => {}
        }
        self.add(by, NodeStanding::Voter)?;
        let (new, _) = listed(by, NodeStanding::Voter)?;
        if has_drains && let (Ok(old), Some(table)) = (old, &mut self.table) {
            Arc::make_mut(table).marks.successors.insert(old, new);
        }
        self.promote(&new)
    }

    fn forget(&mut self, node: &str) -> Result<(), Error> {
        let Ok(node) = known(&self.nodes, node) else { return Ok(()) };
        if self.nodes[&node].standing != NodeStanding::Leaving {
            return Err(invalid(format!("{node} belongs to the cluster: remove it first")));
        }
        self.nodes.remove(&node);
        Ok(())
    }
}

pub(super) fn known(nodes: &BTreeMap<NodeId, Listed>, name: &str) -> Result<NodeId, Error> {
    let node: NodeId = name.parse().map_err(invalid)?;
    if nodes.contains_key(&node) {
        return Ok(node);
    }
    let names: Vec<&str> = nodes.keys().map(NodeId::as_str).collect();
    Err(invalid(format!("there is no node {name}: expected one of {}", names.join(", "))))
}

fn listed(new: &NewNode, standing: NodeStanding) -> Result<(NodeId, Listed), Error> {
    let node: NodeId = new.node.parse().map_err(invalid)?;
    let addresses = Addresses { client: new.client.clone(), peer: new.peer.clone(), http: new.http.clone() };
    addresses.check()?;
    if new.incarnation == 0 {
        return Err(invalid(format!("the id of {node}'s data directory is missing: its status shows it")));
    }
    Ok((node, Listed::at(addresses, Some(Incarnation(new.incarnation)), standing)))
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    /// The list of a new cluster of these nodes, with placeholder addresses.
    pub(crate) fn of(nodes: &[NodeId]) -> Roster {
        let listed = |node: &NodeId| {
            let at = |what| format!("{node}:{what}");
            let client = at(4100);
            let peer = at(4200);
            let http = at(8999);
            (*node, Listed { incarnation: None, client, peer, http, standing: NodeStanding::Voter })
        };
        Roster { version: 0, replicas: 3, nodes: nodes.iter().map(listed).collect(), ..Roster::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roster(nodes: usize) -> Roster {
        let listed = |number: usize| {
            let at = |port: usize| format!("h:{}", port + number);
            let client = at(4100);
            let peer = at(4200);
            let http = at(8999);
            let listed = Listed { incarnation: None, client, peer, http, standing: NodeStanding::Voter };
            (NodeId::numbered(number), listed)
        };
        Roster { version: 0, replicas: 3, nodes: (1..=nodes).map(listed).collect(), ..Roster::default() }
    }

    fn new(number: usize, incarnation: u64) -> NewNode {
        let at = |port: usize| format!("h:{}", port + number);
        NewNode { node: format!("node{number}"), incarnation, client: at(4100), peer: at(4200), http: at(8999) }
    }

    /// A change for any version of the list.
    fn any(change: Reshaping) -> Reshape {
        Reshape { change, at_version: None }
    }

    fn placed(roster: &Roster, learners: bool) -> Vec<String> {
        let names =
            |group| roster.placement(GroupId(group), learners).iter().map(ReplicaId::to_string).collect::<Vec<_>>();
        (0..4).map(|group| names(group).join(" ")).collect()
    }

    #[test]
    fn a_cluster_that_is_forced_down_to_one_node_still_wants_its_replicas() {
        for (nodes, level, wants) in
            [(3, level::HISTORY, true), (2, level::HISTORY, true), (3, level::ADDRESS_CHANGES, false)]
        {
            let mut roster = Roster { raised: Raised::to(level), ..roster(nodes) };
            for number in 2..=nodes {
                roster.apply(5, &any(Reshaping::Remove { node: format!("node{number}"), force: true })).unwrap();
            }
            assert_eq!(roster.wants_replicas(), wants, "{nodes} nodes at level {level}");
            let stored = trine_primitives::record::encode(&roster);
            assert_eq!(stored[0], if wants { 0x96 } else { 0x94 }, "an array with or without the history");
            assert_eq!(trine_primitives::record::decode(b"n", &stored), Ok(roster));
        }
    }

    #[test]
    fn a_node_is_taken_out_in_the_life_that_is_listed() {
        let mut roster = roster(4);
        assert_eq!(roster.apply(5, &any(Reshaping::Remove { node: "node4".into(), force: false })), Ok(5));
        let node = NodeId::numbered(4);
        assert!(roster.takes_out(ReplicaId::founder(node)));
        // The node returns with an empty directory, and receives the old list first.
        assert!(!roster.takes_out(ReplicaId { node, incarnation: Incarnation(77) }));
        assert!(!roster.takes_out(ReplicaId::founder(NodeId::numbered(3))), "it votes");
        assert!(!roster.takes_out(ReplicaId::founder(NodeId::numbered(9))), "it is unknown");
    }

    #[test]
    fn groups_are_spread_and_each_node_leads_its_share() {
        let three = placed(&roster(3), false);
        assert_eq!(three, ["node1 node2 node3", "node2 node3 node1", "node3 node1 node2", "node1 node2 node3"]);
        let five = placed(&roster(5), false);
        assert_eq!(five, ["node1 node2 node3", "node2 node3 node4", "node3 node4 node5", "node4 node5 node1"]);
        assert_eq!(placed(&roster(1), false)[2], "node1");
    }

    #[test]
    fn a_node_learns_before_it_votes_and_leaves_before_it_is_forgotten() {
        let mut roster = roster(3);
        assert_eq!(roster.apply(10, &any(Reshaping::Add(new(4, 7)))), Ok(10));
        assert_eq!(roster.apply(11, &any(Reshaping::Add(new(4, 7)))), Ok(10), "said again, it is so already");
        assert_eq!(placed(&roster, false)[1], "node2 node3 node1");
        assert_eq!(placed(&roster, true)[1], "node2 node3 node4.0000000000000007");
        assert_eq!(roster.apply(12, &any(Reshaping::Promote("node4".into()))), Ok(12));
        assert_eq!(placed(&roster, false)[1], "node2 node3 node4.0000000000000007");
        let remove = |node: &str, force| any(Reshaping::Remove { node: node.into(), force });
        assert!(roster.apply(13, &any(Reshaping::Forget("node2".into()))).is_err(), "it holds replicas");
        assert_eq!(roster.apply(14, &remove("node2", false)), Ok(14));
        assert_eq!(placed(&roster, false)[0], "node1 node3 node4.0000000000000007");
        assert_eq!(roster.apply(15, &any(Reshaping::Forget("node2".into()))), Ok(15));
        assert_eq!(roster.apply(16, &any(Reshaping::Forget("node2".into()))), Ok(15));
    }

    #[test]
    fn what_is_unsafe_is_refused_with_the_reason_and_changes_nothing() {
        let mut roster = roster(3);
        let before = roster.clone();
        let remove = |node: &str, force| any(Reshaping::Remove { node: node.into(), force });
        let cases = [
            (remove("node3", false), "2 nodes for 3 replicas"),
            (remove("node9", false), "there is no node node9: expected one of node1, node2, node3"),
            (any(Reshaping::Add(new(3, 7))), "node3 is listed already"),
            (any(Reshaping::Add(NewNode { peer: "h:4201".into(), ..new(4, 7) })), "h:4201 is an address of node1"),
            (any(Reshaping::Add(NewNode { http: "nowhere".into(), ..new(4, 7) })), "'nowhere' is not an address"),
            (any(Reshaping::Add(new(4, 0))), "data directory is missing"),
            (any(Reshaping::Promote("Node".into())), "is not a node name"),
        ];
        for (change, says) in cases {
            let error = roster.apply(10, &change).unwrap_err();
            assert!(error.message.contains(says), "{change:?}: {error}");
            assert_eq!(roster, before);
        }
        assert_eq!(roster.apply(11, &remove("node3", true)), Ok(11));
        assert_eq!(roster.apply(12, &remove("node2", true)), Ok(12));
        assert!(roster.apply(13, &remove("node1", true)).unwrap_err().message.contains("the last node"));
    }

    #[test]
    fn a_new_name_on_a_listed_address_is_told_the_way_out() {
        let mut roster = Roster { raised: Raised::to(level::DRAINS), ..roster(3) };
        let by = NewNode { node: "node4".into(), ..new(3, 7) };
        let error = roster.apply(10, &any(Reshaping::Replace { node: "node3".into(), by })).unwrap_err();
        assert!(error.message.contains("call the new node node3"), "{error}");
    }

    #[test]
    fn a_replacement_comes_under_another_name_or_as_another_life_of_the_same() {
        let mut other = roster(3);
        let replace = |node: &str, by| any(Reshaping::Replace { node: node.into(), by });
        assert_eq!(other.apply(10, &replace("node3", new(4, 7))), Ok(10));
        assert_eq!(placed(&other, false)[0], "node1 node2 node4.0000000000000007");
        assert_eq!(other.apply(11, &any(Reshaping::Forget("node3".into()))), Ok(11));
        assert_eq!(other.apply(12, &replace("node3", new(4, 7))), Ok(11), "said again after all of it");
        let mut same = roster(3);
        assert_eq!(same.apply(10, &replace("node3", new(3, 8))), Ok(10));
        assert_eq!(placed(&same, false)[0], "node1 node2 node3.0000000000000008");
    }

    #[test]
    fn a_change_that_counts_on_an_older_list_is_refused_unless_it_is_so_already() {
        let mut roster = roster(3);
        let replace = |life, at_version| {
            let change = Reshaping::Replace { node: "node3".into(), by: new(3, life) };
            Reshape { change, at_version: Some(at_version) }
        };
        // Two operators, or one who gave up and asked again: both saw the same list, and the first request arrives
        // last.
        assert_eq!(roster.apply(10, &replace(8, 0)), Ok(10));
        let late = roster.apply(11, &replace(7, 0)).unwrap_err();
        assert_eq!((late.code, late.hint.as_str()), (ErrorCode::VersionMismatch, "10"));
        assert_eq!(placed(&roster, false)[0], "node1 node2 node3.0000000000000008");
        assert_eq!(roster.apply(12, &replace(8, 0)), Ok(10), "said again, it is so already");
        assert_eq!(roster.apply(13, &replace(7, 10)), Ok(13), "whoever has seen the list may");
    }
}
