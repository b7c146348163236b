//! This node's standing in its cluster: its knowledge of its peers, their addresses, and why it takes no part.
//!
//! The rules are those of [`trine_replica::start`]. This module gives them the newest roster and the progress of the
//! replicas, and never waits for the disk.
//!
//! The *roster* is the cluster's list of nodes. A node's *progress* says whether it is blank, has data, or serves.

use std::sync::atomic::AtomicBool;

use tokio::sync::watch;
use trine_gateway::inquiry::PodState;
use trine_primitives::ids::{GroupId, NodeId};
use trine_replica::Roster;
use trine_replica::start::{Peers, Progress, Start};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;

use crate::node::health::placement::ShownPlacement;
use crate::node::replicas::GroupHandle;

/// How long a peer's objection stays in this node's status. A running peer repeats it twice a second.
const LINE_US: u64 = 5_000_000;

#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) roster: watch::Receiver<Roster>,
    groups: Vec<GroupHandle>,
    pub(crate) peers: Mutex<Peers>,
    /// Why this node and a peer do not work together, and when that was last reported.
    line: Mutex<(String, u64)>,
    pub(crate) pod: Mutex<PodFacts>,
    /// `--zone`; empty without it.
    pub(crate) zone: String,
    pub(crate) shown_placement: ShownPlacement,
    /// The node has set damaged data aside, and does not vote in all its groups again yet.
    pub(crate) is_rebuilding: AtomicBool,
}

/// What a node adds to its standing as a pod of a StatefulSet.
#[derive(Debug, Default)]
pub(crate) struct PodFacts {
    /// Why the pod must not count as ready.
    pub(crate) unready: Option<String>,
    pub(crate) is_stopping: bool,
    pub(crate) has_left: bool,
}

impl Standing {
    pub(crate) fn new(start: Start, roster: watch::Receiver<Roster>, groups: Vec<GroupHandle>, zone: String) -> Self {
        Self {
            roster,
            groups,
            peers: Mutex::new(Peers::new(start)),
            line: Mutex::default(),
            pod: Mutex::default(),
            zone,
            shown_placement: ShownPlacement::default(),
            is_rebuilding: AtomicBool::new(false),
        }
    }

    /// Asks the rules with the newest roster and this node's progress. `question` runs under two locks: it must be
    /// quick, and must not call back into `self`.
    pub(crate) fn ask<T>(&self, question: impl FnOnce(&Peers, &Roster, Progress) -> T) -> T {
        let has_entries = self.groups.iter().any(|group| group.health.borrow().status.last_index > 0);
        let has_leader = self.groups.first().is_some_and(|group| group.health.borrow().status.leader.is_some());
        // The peers first, so that the roster's writer never waits behind a reader that waits for them.
        let peers = self.peers.lock();
        let roster = self.roster.borrow();
        question(&peers, &roster, peers.progress(&roster, has_entries, has_leader))
    }

    pub(crate) fn pod_state(&self) -> PodState {
        if self.ask(|peers, roster, _| peers.waits(roster)) {
            return PodState::Waiting;
        }
        match *self.pod.lock() {
            PodFacts { has_left: true, .. } => PodState::Left,
            PodFacts { is_stopping: true, .. } => PodState::Stopping,
            _ => PodState::Running,
        }
    }

    /// Waits for a roster of the bootstrapped cluster.
    pub(crate) async fn bootstrapped(&self) -> Roster {
        let mut roster = self.roster.clone();
        let bootstrapped = roster.wait_for(|roster| roster.version > 0).await.map(|roster| roster.clone()).ok();
        match bootstrapped {
            Some(roster) => roster,
            // The node stops.
            None => std::future::pending().await,
        }
    }

    /// The copies that each group is meant to have.
    pub(crate) fn copies_meant(&self) -> u32 {
        self.ask(|peers, roster, _| {
            // If a cluster has lost nodes below feature level 4, only the bootstrap shows that.
            let Start { joins, bootstrap, .. } = peers.start();
            let wants_replicas = roster.wants_replicas() || (!joins && bootstrap.roster.wants_replicas());
            if wants_replicas { roster.replicas } else { 1 }
        })
    }

    /// In how many groups this node votes, and in how many it should. None until it is admitted.
    pub(crate) fn voting(&self) -> Option<(u32, u32)> {
        let (node, roster) =
            self.ask(|peers, roster, _| (!peers.waits(roster)).then(|| (peers.start().flags.node, roster.clone())))?;
        let own = roster.replica(node)?;
        // `false` leaves out the learners.
        let placed =
            (0..).zip(&self.groups).filter(|(group, _)| roster.placement(GroupId(*group), false).contains(&own));
        let voting = placed.clone().filter(|(_, group)| group.health.borrow().status.voters.contains(&own.to_string()));
        Some((voting.count() as u32, placed.count() as u32))
    }

    pub(crate) fn level(&self) -> u32 {
        self.roster.borrow().served_level()
    }

    /// The roster with the newest addresses.
    pub(crate) fn located(&self) -> Roster {
        self.ask(|peers, roster, _| peers.locate(roster))
    }

    /// Shows a line in this node's status for a while, unless the node serves.
    pub(crate) fn show(&self, line: String) {
        *self.line.lock() = (line, clock::mono_us());
    }

    /// Why this node takes no part in its cluster; empty if it does.
    pub(crate) fn outside(&self) -> String {
        let (line, shown_us) = self.line.lock().clone();
        self.ask(|peers, roster, progress| {
            let Start { flags, joins, incarnation, .. } = peers.start();
            let listed = roster.nodes.get(&flags.node).is_some_and(|listed| listed.incarnation == Some(*incarnation));
            match *joins && !listed {
                true => not_listed(flags.node, roster),
                false if progress < Progress::Serves && clock::mono_us() < shown_us + LINE_US => line,
                false => String::new(),
            }
        })
    }
}

fn not_listed(node: NodeId, roster: &Roster) -> String {
    match roster.version {
        0 => format!(
            "{node} waits to be admitted: run `trine cluster add ADDRESS` with its client address, or `trine cluster replace {node}` if it lost its data directory"
        ),
        _ => format!("{node} is no longer listed, or is listed with another data directory"),
    }
}

#[cfg(test)]
impl Standing {
    /// The standing of node1 at its first start, with this roster.
    pub(crate) fn of_node1(roster: Roster) -> Self {
        use trine_replica::start::{Disk, Flags, plan};
        let flags = Flags { node: NodeId::numbered(1), roster: roster.clone(), groups: 3, join: false };
        let (incarnation, known, logs) = Default::default();
        let disk = Disk { incarnation, joins: false, bootstrap: None, roster: None, known, logs: &logs };
        Self::new(plan(flags, disk, None, 0).unwrap(), watch::channel(roster).1, Vec::new(), String::new())
    }
}
