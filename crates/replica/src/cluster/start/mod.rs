//! A node's start, as a pure function of its flags, its disk and a peer's introduction. The server and the simulator
//! both run it.
//!
//! ```text
//!   flags, disk ──▶ plan ──▶ Start: the bootstrap, the voters of each group, whether the node joins
//!         ▲                    │
//!         │                    ▼
//!         └─ StartAgain ──── Peers: whom the node accepts, and how it reacts to their introductions
//! ```
//!
//! A node is **blank** while its disk has no entry and no list of nodes. A blank node cannot tell a first start from
//! the loss of its disk, so it listens to its peers: one that knew it with another data directory makes it start again,
//! as a node that joins. The leader of group 0 then bootstraps the cluster with the first entries of its log
//! (`membership::bootstrap`).
//!
//! # Invariants
//! - The [`Bootstrap`] is stored at the first start. Flags replace it only while the node is blank and has met no peer.
//! - Flags give the addresses of nodes, and never decide who votes.
//!
//! # Caveats
//! - A directory of 0.1.0 or 0.1.1 has no bootstrap, so [`plan`] derives one. The result lacks a founder that this node
//!   never met, that has left since, and that its logs have forgotten. That matters only in a cluster with more nodes
//!   than replicas.

mod introduction;
mod peers;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{GroupId, Incarnation, NodeId, ReplicaId};
use trine_primitives::level;
use trine_protocol::cluster::NodeStanding;
use trine_protocol::small_code::CollectByInsert;

use crate::cluster::roster::{Addresses, Listed, Raised};
use crate::{Command, Recovered, Roster};

pub use introduction::{Introduction, Progress};
pub use peers::{Peers, Reaction};

/// The data directory with which each founder takes part, as far as a node knows.
pub type Known = BTreeMap<NodeId, Incarnation>;

/// How the cluster began, as one node has stored it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The first list of nodes, which decides who votes in a group until the group's log says otherwise.
    pub roster: Roster,
    /// The origin of the data directory.
    pub made_by: MadeBy,
    /// When the directory was made, in milliseconds since 1970; 0 if unknown.
    pub made_ms: u64,
}

/// The origin of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MadeBy {
    /// A version that stored no bootstrap.
    OlderVersion,
    /// The node's first start.
    Start,
    /// A restore from a backup.
    Restore,
}

impl Bootstrap {
    /// The bootstrap of a restored cluster of these nodes. Its records may need any feature level, so it begins at the
    /// highest.
    pub fn restored(roster: Roster, now_ms: u64) -> Self {
        let roster = Roster { raised: Raised::to(level::HIGHEST), ..roster };
        Self { roster, made_by: MadeBy::Restore, made_ms: now_ms }
    }
}

/// The operator's flags at a start.
#[derive(Clone, Debug)]
pub struct Flags {
    /// `--node`.
    pub node: NodeId,
    /// `--member` and `--replicas`. The node is one of the members.
    pub roster: Roster,
    /// `--groups`, which the data directory has checked.
    pub groups: u32,
    /// `--join`.
    pub join: bool,
}

/// The contents of a node's disk at its start.
#[derive(Clone, Debug)]
pub struct Disk<'a> {
    /// Identifies the data directory.
    pub incarnation: Incarnation,
    /// Whether the directory is marked as joining.
    pub joins: bool,
    /// None at the first start, and in a directory of an older version.
    pub bootstrap: Option<Bootstrap>,
    /// The newest list of nodes.
    pub roster: Option<Roster>,
    /// The founders that the node has met or heard of.
    pub known: Known,
    /// The log of each group.
    pub logs: &'a BTreeMap<GroupId, Recovered>,
}

/// How a node starts. The caller stores `joins`, `bootstrap` and `known` before the node talks to a peer.
#[derive(Clone, Debug)]
pub struct Start {
    /// The flags of this start.
    pub flags: Flags,
    /// Identifies the data directory.
    pub incarnation: Incarnation,
    /// Whether the node takes no part before the cluster lets it in.
    pub joins: bool,
    /// How the cluster began.
    pub bootstrap: Bootstrap,
    /// The founders that the node has met or heard of.
    pub known: Known,
    /// The newest list of nodes.
    pub roster: Roster,
    /// Whether the disk has no entry and no list of nodes.
    pub is_blank: bool,
    /// A line for each flag that is ignored.
    pub ignored: Vec<String>,
    ran_before: bool,
    /// Whether a peer has made this node start again.
    has_heard: bool,
}

/// Decides how a node starts. `heard` is the introduction that made the node [start again](Reaction::StartAgain), and
/// `now_ms` is its wall clock.
///
/// # Errors
/// One line, if the flags contradict a directory of an older version that cannot do without them.
pub fn plan(flags: Flags, disk: Disk<'_>, heard: Option<&Introduction>, now_ms: u64) -> Result<Start, String> {
    let is_restored = disk.bootstrap.as_ref().is_some_and(|bootstrap| bootstrap.made_by == MadeBy::Restore);
    let has_entries = disk.logs.values().any(|log| log.base.index > 0 || !log.entries.is_empty());
    let is_blank = !has_entries && disk.roster.is_none() && !is_restored;
    // Only a blank node that has not decided to join yet learns from a peer how to start.
    let heard = if is_blank && !disk.joins { heard } else { None };
    let was_known = heard.is_some_and(|heard| heard.makes_join(disk.incarnation));
    let joins = disk.joins || was_known || (is_blank && flags.join);
    let waits = joins && disk.roster.is_none();
    let of_flags = Bootstrap { roster: flags.roster.clone(), made_by: MadeBy::Start, made_ms: now_ms };
    let bootstrap = match disk.bootstrap.clone() {
        Some(stored) if waits || bugs::has(Bug::FoundersFromFlags) => Bootstrap { roster: of_flags.roster, ..stored },
        // The flags may still change, because no peer has seen the stored bootstrap.
        Some(stored) if is_blank && disk.known.is_empty() => Bootstrap { roster: of_flags.roster, ..stored },
        Some(stored) => stored,
        None if is_blank => of_flags,
        None => Bootstrap { roster: derive(&flags, &disk)?, made_by: MadeBy::OlderVersion, made_ms: 0 },
    };
    let mut known = match heard {
        _ if joins && !disk.joins => Known::new(),
        Some(heard) => heard.known.clone(),
        None => disk.known,
    };
    known.retain(|node, _| *node != flags.node && (joins || bootstrap.roster.nodes.contains_key(node)));
    let roster = disk.roster.unwrap_or_else(|| bootstrap.roster.at_addresses_of(&flags.roster));
    let ignored = if joins { Vec::new() } else { ignored(&flags, &bootstrap, &roster, is_blank) };
    let ran_before = joins || disk.logs.values().any(|log| log.hard_state.term > 0);
    let incarnation = disk.incarnation;
    let has_heard = heard.is_some();
    Ok(Start { flags, incarnation, joins, bootstrap, known, roster, is_blank, ignored, ran_before, has_heard })
}

/// The first list of nodes, from a directory of an older version.
fn derive(flags: &Flags, disk: &Disk<'_>) -> Result<Roster, String> {
    let first_entries = disk.logs.get(&GroupId(0)).filter(|log| log.base.index == 0).map(|log| &log.entries);
    let found = first_entries.into_iter().flatten().find_map(|entry| match Command::read(entry, level::HIGHEST) {
        Ok(Some(Command::Found(roster))) => Some(roster),
        _ => None,
    });
    if let Some(roster) = found {
        return Ok(roster);
    }
    let Some(newest) = &disk.roster else {
        // The node stopped in the first second of its cluster, or an older version has restored it.
        return match disk.known.keys().find(|node| !flags.roster.nodes.contains_key(node)) {
            Some(met) if !disk.joins => {
                Err(format!("--member lacks {met}, which this node has met: give the members of the first start"))
            }
            _ => Ok(flags.roster.clone()),
        };
    };
    // The `Found` entry is compacted, so collect every founder that the disk still mentions.
    let memberships = disk.logs.values().flat_map(|log| {
        let in_entries = log.entries.iter().filter_map(|entry| entry.membership.as_ref());
        log.base.membership.iter().chain(in_entries)
    });
    let mut founders: BTreeSet<NodeId> = disk.known.keys().copied().collect_by_insert();
    founders.insert(flags.node);
    for replica in memberships.flat_map(|membership| membership.replicas()).chain(newest.replicas()) {
        if replica == ReplicaId::founder(replica.node) {
            founders.insert(replica.node);
        }
    }
    let founder = |node: NodeId| {
        let addresses = newest.nodes.get(&node).map(Listed::addresses).unwrap_or_default();
        (node, Listed::at(addresses, None, NodeStanding::Voter))
    };
    Ok(Roster { replicas: newest.replicas, nodes: founders.into_iter().map(founder).collect(), ..Roster::default() })
}

/// A line for each flag that contradicts the disk.
fn ignored(flags: &Flags, bootstrap: &Bootstrap, roster: &Roster, is_blank: bool) -> Vec<String> {
    let mut lines = Vec::new();
    let other_way = if is_blank { "; to bootstrap another cluster, empty the data directory" } else { "" };
    let given = flags.roster.names();
    if given != roster.names() && given != bootstrap.roster.names() {
        lines.push(format!(
            "--member names {}, but the cluster has {}. The flag only says where nodes are: `trine cluster add` and `trine cluster remove` change the nodes{other_way}",
            list(&given),
            list(&roster.names())
        ));
    }
    if flags.roster.replicas != roster.replicas {
        lines.push(format!(
            "--replicas {} is ignored: the cluster has {}. `trine backup` and `trine restore --replicas` make one with another number{other_way}",
            flags.roster.replicas, roster.replicas
        ));
    }
    lines
}

pub(crate) fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

impl Start {
    /// The nodes that a group was created with, its first leader first. Empty if this node joins.
    pub fn founders(&self, group: GroupId) -> Vec<NodeId> {
        let placed = if self.joins { Vec::new() } else { self.bootstrap.roster.placement(group, false) };
        placed.into_iter().map(|replica| replica.node).collect()
    }

    /// Whether an earlier process of this node may have given copies of the group's keys to clients. A group without a
    /// replica on this node leaves no trace on its disk.
    pub fn lived_before(&self, group: GroupId) -> bool {
        self.ran_before || !self.founders(group).contains(&self.flags.node)
    }

    /// Whether this node may have to bootstrap its cluster.
    pub fn bootstraps(&self) -> bool {
        !self.joins && self.bootstrap.made_by == MadeBy::Start
    }

    /// The addresses in the flags at which others reach this node. None for a wildcard address, which no peer can dial.
    pub fn addresses(&self) -> Option<Addresses> {
        let own = self.flags.roster.nodes.get(&self.flags.node)?.addresses();
        let is_wildcard = |address: &&String| address.starts_with("0.0.0.0:") || address.starts_with("[::]:");
        if [&own.client, &own.peer, &own.http].iter().any(is_wildcard) {
            return None;
        }
        Some(own)
    }
}

#[cfg(test)]
mod tests;
