//! Which nodes a node accepts, where it finds them, and what their introductions mean for the node itself.
//!
//! | a peer that | this node is blank | this node has data |
//! | --- | --- | --- |
//! | knew this node with another data directory | starts again, and joins | stays apart; yields if it was bootstrapped beside the peer's running cluster |
//! | knows a founder with another data directory | starts again with what the peer knows | stays apart |
//! | was bootstrapped with other settings | bootstraps nothing if the peer has data, or counts this node in | stays apart |
//! | has data, and agrees | stands for no election before it has entries too | |
//!
//! # Invariants
//! - A node's messages are accepted from one data directory only, and only if both nodes come from one bootstrap.
//! - No message of a peer makes a node exit, and none changes its data. A node that yields keeps its data aside.
//!
//! # Caveats
//! - Without credentials, the first peer that connects with a founder's name and the cluster's id is taken for that
//!   founder.

use std::collections::BTreeMap;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::phrases::NOT_A_MEMBER;
use trine_protocol::{Error, ErrorCode};

use super::introduction::{Introduction, Progress, Shape};
use super::{Known, MadeBy, Start};
use crate::Roster;
use crate::cluster::roster::{Addresses, Listed, NODES_MAX};

/// For the log of a node that was down while it was removed, and so did not exit.
const AFTER_REMOVAL: &str = ", because it was removed. Stop it. To use it again, add it with an empty data directory";

/// This node's reaction to a peer's introduction. Each line tells the operator what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// This node is blank and knows less than the peer. It starts again, with the introduction as an input of
    /// [`plan`](super::plan).
    StartAgain,
    /// This node is blank, and must found no cluster while the peer runs.
    Waits(String),
    /// This node is blank, and a peer of its cluster has data. This node stands for no election before it has some too.
    Defers,
    /// The two nodes are of different clusters. Both continue without each other.
    Apart(String),
    /// This node has bootstrapped a cluster beside the running one that it belongs to. It sets its data aside, and
    /// joins.
    Yields(String),
}

/// A running node's view of its peers.
#[derive(Clone, Debug)]
pub struct Peers {
    start: Start,
    /// By node: its addresses in the cluster's list when it connected, if this node had a list, and the addresses that
    /// it announced.
    moved: BTreeMap<NodeId, (Option<Addresses>, Addresses)>,
}

impl Peers {
    /// The peers of a node that has just started.
    pub fn new(start: Start) -> Self {
        Self { start, moved: BTreeMap::new() }
    }

    /// How the node started. [`Start::known`] grows with [`Peers::admit`], and the caller stores it before it accepts a
    /// message.
    pub fn start(&self) -> &Start {
        &self.start
    }

    /// How far this node has come, by whether any of its logs has an entry, and whether it knows a leader of group 0.
    pub fn progress(&self, roster: &Roster, has_entries: bool, has_leader: bool) -> Progress {
        if self.start.is_blank && roster.version == 0 && !has_entries {
            Progress::Blank
        } else if has_leader {
            Progress::Serves
        } else {
            Progress::HasData
        }
    }

    /// This node's introduction to a peer. `roster` is its newest list of nodes.
    pub fn introduce(&self, to: NodeId, roster: &Roster, progress: Progress) -> Introduction {
        let waits = self.waits(roster);
        Introduction {
            incarnation: Some(self.start.incarnation),
            to: Some(to),
            lacks: roster.version > 0 && !roster.nodes.contains_key(&to),
            knows_as: if waits { None } else { self.incarnation_of(to, roster) },
            as_joined: roster.nodes.get(&to).is_some_and(|listed| !listed.is_founder()),
            joins: self.start.joins,
            shape: self.shape(),
            is_derived: self.is_derived(),
            known: if waits { Known::new() } else { self.founders(roster) },
            token_floor: self.token_floor(roster),
            progress,
            made_ms: self.start.bootstrap.made_ms,
            addresses: self.start.addresses(),
        }
    }

    /// Decides whether a node's messages are accepted, and learns from a node that is accepted. Versions before 0.2.0
    /// give no introduction, and are refused for their build afterwards.
    ///
    /// # Errors
    /// `LostData` for another data directory of a member, and `WrongCluster` for any other stranger.
    pub fn admit(
        &mut self,
        (node, incarnation): (NodeId, Incarnation),
        heard: Option<&Introduction>,
        roster: &Roster,
    ) -> Result<(), Error> {
        let own = self.start.flags.node;
        let stranger = |message: String| Error::new(ErrorCode::WrongCluster, message);
        if let Some(meant) = heard.and_then(|heard| heard.to).filter(|meant| *meant != own) {
            return Err(stranger(format!("{own} answers at this address, not {meant}")));
        }
        let listed = roster.nodes.get(&node);
        if node != own && self.waits(roster) {
            // The nodes that the flags name may all be gone, so any node may send the list. The newest report about the
            // founders counts.
            if let Some(heard) = heard.filter(|heard| heard.progress > Progress::Blank) {
                self.start.known.extend(heard.known.iter().filter(|(node, _)| **node != own));
                while self.start.known.len() > NODES_MAX {
                    self.start.known.pop_last();
                }
                self.note_addresses(node, None, heard);
            }
            return Ok(());
        }
        let listed = match listed {
            Some(listed) if node != own => listed,
            _ => {
                let advice = if roster.has_forgotten(node.as_str()) { AFTER_REMOVAL } else { "" };
                return Err(stranger(format!("{node} {NOT_A_MEMBER} members of this cluster{advice}")));
            }
        };
        let is_founder = listed.incarnation.is_none();
        if is_founder && heard.is_some_and(|heard| heard.joins) {
            // The peer was blank when it was met as a founder, and has learnt since that it had lost a disk.
            if self.start.known.get(&node) == Some(&incarnation) {
                self.start.known.remove(&node);
            }
            return Err(lost_data(node));
        }
        // The operator let the peer in before the peer knew that it is no founder. It must not vote as one.
        let poses_as_founder =
            !is_founder && heard.is_some_and(|heard| !heard.joins && heard.progress == Progress::Blank);
        if poses_as_founder || self.incarnation_of(node, roster).is_some_and(|known| known != incarnation) {
            return Err(lost_data(node));
        }
        if is_founder {
            if let Some(why) = heard.and_then(|heard| self.difference(node, heard, roster)) {
                return Err(stranger(format!("{node} is not of the cluster of {own}: {why}")));
            }
            self.start.known.insert(node, incarnation);
        }
        if let Some(heard) = heard {
            self.learn(node, listed, heard, roster);
        }
        Ok(())
    }

    fn learn(&mut self, node: NodeId, listed: &Listed, heard: &Introduction, roster: &Roster) {
        let own = self.start.flags.node;
        let is_founder = |node: &NodeId| *node != own && roster.nodes.get(node).is_some_and(Listed::is_founder);
        for (founder, incarnation) in heard.known.iter().filter(|(founder, _)| is_founder(founder)) {
            self.start.known.entry(*founder).or_insert(*incarnation);
        }
        let listed_at = if roster.version > 0 { Some(listed.addresses()) } else { None };
        self.note_addresses(node, listed_at, heard);
    }

    fn note_addresses(&mut self, node: NodeId, listed_at: Option<Addresses>, heard: &Introduction) {
        if let Some(addresses) = heard.addresses.clone().filter(|addresses| addresses.check().is_ok()) {
            if self.moved.len() > 2 * NODES_MAX {
                // Most of these have left, or were strangers.
                self.moved.pop_first();
            }
            self.moved.insert(node, (listed_at, addresses));
        }
    }

    /// The reaction to a peer's introduction, whichever of the two refuses the other. None if no reaction is needed.
    pub fn react(&self, node: NodeId, heard: &Introduction, roster: &Roster, progress: Progress) -> Option<Reaction> {
        let own = self.start.flags.node;
        if self.waits(roster) || node == own || heard.to.is_some_and(|meant| meant != own) {
            return None;
        }
        // A peer with an older list of nodes has not heard yet that this node was let in.
        let was_known = !self.start.joins && heard.knew_other_than(self.start.incarnation);
        let has_data = heard.progress > Progress::Blank;
        if progress == Progress::Blank {
            if heard.makes_join(self.start.incarnation) {
                return Some(Reaction::StartAgain);
            }
            return self.react_as_blank(node, heard, roster);
        }
        let knows_other =
            self.incarnation_of(node, roster).zip(heard.incarnation).is_some_and(|(known, present)| known != present);
        let is_younger = self.start.bootstrap.made_ms > heard.made_ms;
        if was_known && heard.progress == Progress::Serves && is_younger && !knows_other {
            return Some(Reaction::Yields(format!(
                "{node} runs a cluster that knew {own} with another data directory, and {own} has bootstrapped a second one beside it"
            )));
        }
        let why = if was_known {
            format!("{node} knows {own} with another data directory")
        } else {
            self.difference(node, heard, roster)?
        };
        if progress == Progress::Serves && heard.progress == Progress::HasData {
            return Some(Reaction::Apart(format!(
                "{node} has the data of another cluster: {why}. Its log says what to do"
            )));
        }
        if !has_data {
            return None;
        }
        Some(Reaction::Apart(format!(
            "{own} and {node} have the same cluster id, but not the same data: {why}. {own} keeps its data. To go on with that data, stop all nodes and run `trine recover --accept-loss` on {own}. To go on with the data of {node}, move the data directory of {own} away, start {own}, and run `trine cluster replace {own}`"
        )))
    }

    fn react_as_blank(&self, node: NodeId, heard: &Introduction, roster: &Roster) -> Option<Reaction> {
        let own = self.start.flags.node;
        let has_data = heard.progress > Progress::Blank;
        let is_stranger = !roster.nodes.contains_key(&node);
        if let Some(shape) = self.other_shape(heard) {
            let settings = shape.describe();
            return Some(match (has_data || is_stranger, shape.founders.contains(&own)) {
                (true, true) => Reaction::Waits(format!(
                    "{own} bootstraps no cluster, as {node} has one with {settings}: start {own} with these"
                )),
                (true, false) => Reaction::Waits(beside(own, node)),
                (false, _) => Reaction::Apart(format!("{node} has {settings}: start all nodes with the same")),
            });
        }
        if heard.lacks || (is_stranger && (has_data || !heard.joins)) {
            return Some(Reaction::Waits(beside(own, node)));
        }
        // Of two blank nodes one has to give in. A node gives in once, so that two clusters cannot pass it back and
        // forth.
        let gives_in = (has_data || node < own) && !self.start.has_heard;
        if gives_in && self.disputed(heard, roster).is_some() {
            Some(Reaction::StartAgain)
        } else if has_data {
            Some(Reaction::Defers)
        } else {
            None
        }
    }

    /// The reaction to a peer that has data and does not count this node in, if the peer reports nothing more.
    pub fn react_to_cluster_at(&self, node: NodeId, roster: &Roster, progress: Progress) -> Option<Reaction> {
        if progress != Progress::Blank || self.waits(roster) {
            return None;
        }
        Some(Reaction::Waits(beside(self.start.flags.node, node)))
    }

    /// Why a peer comes from another bootstrap, if it does.
    fn difference(&self, node: NodeId, heard: &Introduction, roster: &Roster) -> Option<String> {
        if bugs::has(Bug::BootstrapsNotCompared) || bugs::has(Bug::FoundersFromFlags) {
            return None;
        }
        if let Some(shape) = self.other_shape(heard) {
            return Some(format!("{node} was bootstrapped with {}", shape.describe()));
        }
        if self.token_floor(roster).zip(heard.token_floor).is_some_and(|(own, theirs)| own != theirs) {
            return Some("empty nodes have bootstrapped one of the two clusters anew".to_owned());
        }
        self.disputed(heard, roster).map(|founder| format!("they know {founder} with different data directories"))
    }

    /// A founder that a peer knows with another data directory than this node does.
    fn disputed(&self, heard: &Introduction, roster: &Roster) -> Option<NodeId> {
        let differs =
            |(node, known): &(NodeId, Incarnation)| heard.known.get(node).is_some_and(|theirs| theirs != known);
        self.founders(roster).into_iter().find(differs).map(|(node, _)| node)
    }

    /// The founders that this node vouches for: those that the list still has as founders. A dispute about one ends
    /// when it is replaced.
    fn founders(&self, roster: &Roster) -> Known {
        let Start { flags, incarnation, joins, known, .. } = &self.start;
        let mut founders = known.clone();
        if !joins {
            founders.insert(flags.node, *incarnation);
        }
        founders.retain(|node, _| roster.nodes.get(node).is_some_and(Listed::is_founder));
        founders
    }

    /// The settings that a peer was bootstrapped with, if they are not this node's. Two derived bootstraps may differ
    /// in one cluster.
    fn other_shape<'a>(&self, heard: &'a Introduction) -> Option<&'a Shape> {
        if heard.is_derived && self.is_derived() {
            return None;
        }
        let own = self.shape()?;
        heard.shape.as_ref().filter(|shape| **shape != own)
    }

    fn token_floor(&self, roster: &Roster) -> Option<u64> {
        let is_bootstrapped = roster.version > 0 || self.start.bootstrap.made_by == MadeBy::Restore;
        if !is_bootstrapped {
            return None;
        }
        // The nodes of a restored cluster learn its floor one after the other.
        Some(if roster.is_restored() { 0 } else { roster.token_floor })
    }

    fn is_derived(&self) -> bool {
        self.start.bootstrap.made_by == MadeBy::OlderVersion
    }

    fn shape(&self) -> Option<Shape> {
        let Start { flags, joins, bootstrap, .. } = &self.start;
        if *joins {
            return None;
        }
        Some(Shape {
            founders: bootstrap.roster.nodes.keys().copied().collect(),
            replicas: bootstrap.roster.replicas,
            groups: flags.groups,
        })
    }

    fn incarnation_of(&self, node: NodeId, roster: &Roster) -> Option<Incarnation> {
        roster.nodes.get(&node)?.incarnation.or_else(|| self.start.known.get(&node).copied())
    }

    /// Whether this node waits to be let in.
    pub fn waits(&self, roster: &Roster) -> bool {
        self.start.joins && roster.version == 0
    }

    /// The list of nodes with the newest addresses: the cluster's list follows a move only when it has a leader.
    pub fn locate(&self, roster: &Roster) -> Roster {
        let mut located = roster.clone();
        for (node, listed) in &mut located.nodes {
            let newer = match self.moved.get(node) {
                _ if *node == self.start.flags.node => self.start.addresses(),
                Some((before, said)) if before.as_ref().is_none_or(|before| listed.is_at(before)) => Some(said.clone()),
                _ => None,
            };
            if let Some(addresses) = newer {
                listed.move_to(addresses);
            }
        }
        located
    }

    /// The addresses at which a peer may be, the most likely one first.
    ///
    /// A node that has moved itself prefers its flags to the list. It may be a copy, and the original cluster may still
    /// run there.
    pub fn ways_to(&self, node: NodeId, roster: &Roster) -> Vec<String> {
        let flags = &self.start.flags.roster;
        let own = self.start.addresses().zip(roster.nodes.get(&self.start.flags.node));
        let has_moved = own.is_some_and(|(addresses, listed)| addresses.peer != listed.peer);
        let trusts_list = !has_moved || !flags.nodes.contains_key(&node);
        let located = self.locate(roster);
        let mut ways: Vec<String> = Vec::new();
        let mut add = |address: &String| {
            if !ways.contains(address) {
                ways.push(address.clone());
            }
        };
        if (trusts_list || self.moved.contains_key(&node))
            && let Some(listed) = located.nodes.get(&node)
        {
            add(&listed.peer);
        }
        if let Some(listed) = flags.nodes.get(&node) {
            add(&listed.peer);
        }
        if trusts_list && let Some(listed) = roster.nodes.get(&node) {
            add(&listed.peer);
        }
        // A list that arrives after the peer's own announcement may still be older, and show an earlier move.
        if let Some((_, announced)) = self.moved.get(&node) {
            add(&announced.peer);
        }
        ways
    }
}

fn beside(own: NodeId, node: NodeId) -> String {
    format!(
        "{own} bootstraps no cluster beside that of {node}. To become a part of that cluster, start {own} on an empty data directory with --join and that cluster's id, and run `trine cluster add ADDRESS` with its client address. If that cluster is a mistake, stop it and empty its data directories"
    )
}

fn lost_data(node: NodeId) -> Error {
    let message = format!(
        "{node} comes with another incarnation: it has lost its data directory and must not vote until `trine cluster replace {node}` readmits it"
    );
    Error::new(ErrorCode::LostData, message)
}
