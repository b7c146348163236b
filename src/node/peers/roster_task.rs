//! Applies each new roster, the cluster's list of nodes, to this node.
//!
//! ```text
//!   a replica of group 0 receives a newer roster ──▶ disk ──▶ peers to accept, peers to connect to, every replica
//! ```
//!
//! # Invariants
//! - Nothing acts on a roster before it is on disk: after a restart the node must not talk to nodes that it had left.
//! - A node that the roster removes serves until the roster lets it go and it holds no replica. It then writes its
//!   cache back, and exits with code 0.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trine_gateway::inquiry::Question;
use trine_primitives::ids::{GroupId, NodeId, ReplicaId};
use trine_primitives::level;
use trine_protocol::cluster::{NodeAddresses, Role};
use trine_protocol::small_code::boxed;
use trine_replica::Roster;
use trine_replica::effect::Input;
use trine_runtime::clock;

use super::NodePeers;
use crate::native::{NodeIdentity, Outbox};
use crate::node::disk::hangs;
use crate::node::replicas::GroupHandle;
use crate::node::replicas::task::GroupHealth;

const LOG_TARGET: &str = "trine::server::roster_task";

/// Longest time for the homes of all groups to record that the leaving node owns nothing any more.
const RELEASE_MAX: Duration = Duration::from_secs(10);

/// The time between two checks whether a removed node still has a replica.
const LEAVE_POLL_EVERY: Duration = Duration::from_millis(50);

/// The time between two checks whether the disk hangs.
const HANGS_POLL_EVERY: Duration = Duration::from_secs(1);

/// The pause between two lists for a dead node, and the time that each may take.
const CALL_EVERY: Duration = Duration::from_secs(2);

/// The task that applies rosters.
pub(crate) struct RosterTask {
    /// This node with its incarnation.
    pub(crate) replica: ReplicaId,
    pub(crate) groups: Vec<GroupHandle>,
    pub(crate) outbox: Outbox,
    pub(crate) peers: NodePeers,
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) connections: TaskTracker,
    pub(crate) close: CancellationToken,
    /// Cancelled when this node has left the cluster.
    pub(crate) left: CancellationToken,
    pub(crate) fatal: fn(&str),
}

impl RosterTask {
    /// Applies every roster that replicas receive, until `close`.
    pub(crate) async fn run(self, mut received: watch::Receiver<Roster>, stored: watch::Sender<Roster>) {
        let leaving = self.leave(stored.subscribe());
        let noticing = join_all(self.groups.iter().map(|group| self.notice_losses(group)));
        let reporting =
            join_all((0..).zip(&self.groups).map(|(group, handle)| self.pass_reports(GroupId(group), handle)));
        let calling = self.call_dead_nodes(stored.subscribe());
        let applying = async {
            while received.changed().await.is_ok() {
                let roster = received.borrow_and_update().clone();
                self.apply(roster, &stored).await;
            }
        };
        tokio::select! {
            () = self.close.cancelled() => {}
            _ = async { tokio::join!(leaving, applying, noticing, reporting, calling, self.pass_hangs()) } => {}
        }
    }

    async fn apply(&self, roster: Roster, stored: &watch::Sender<Roster>) {
        let is_first = stored.borrow().version == 0;
        if is_first && roster.level() < level::LOWEST_SERVED && self.peers.exit_beside_older_nodes(None).await.is_err()
        {
            return;
        }
        let peers = self.peers.clone();
        let to_store = roster.clone();
        let written = tokio::task::spawn_blocking(move || peers.store_roster(&to_store)).await;
        if let Ok(Err(error)) = written {
            return (self.fatal)(&format!("cannot store the list of nodes: {error}"));
        }
        log_change(&stored.borrow(), &roster);
        stored.send_replace(roster.clone());
        self.connect(&roster);
        for group in &self.groups {
            group.inbox.put(Input::Roster(Box::new(roster.clone())));
        }
    }

    /// Sends the list to the nodes that count as dead, outside the connections of peers. Suppose that a node dies, then
    /// all nodes on its list are replaced, and then it returns. Without the new list, it would refuse the new nodes for
    /// good.
    async fn call_dead_nodes(&self, mut stored: watch::Receiver<Roster>) {
        let has_dead = |roster: &Roster| roster.table.as_ref().is_some_and(|table| !table.dead.is_empty());
        while let Ok(roster) = stored.wait_for(has_dead).await.map(|roster| roster.clone()) {
            let question = Question::Roster(self.replica.node, Box::new(roster.clone()));
            let mut calls = Vec::new();
            for (node, listed) in &roster.nodes {
                if roster.table.as_ref().is_some_and(|table| table.dead.contains(node)) {
                    calls.push(self.outbox.inquire_at(*node, listed.peer.clone(), &self.identity, &question));
                }
            }
            drop(tokio::time::timeout(CALL_EVERY, join_all(calls)).await);
            tokio::time::sleep(CALL_EVERY).await;
        }
    }

    /// Stops accepting the nodes whose disks lack entries, as the leader of a group on this node detects them.
    async fn notice_losses(&self, group: &GroupHandle) {
        let mut health = group.health.clone();
        let mut known: Vec<ReplicaId> = Vec::new();
        loop {
            let is_news = |health: &GroupHealth| health.lost_entries != known;
            let changed = health.wait_for(is_news).await.map(|health| health.lost_entries.clone());
            let Ok(lost) = changed else { return };
            for replica in lost.clone() {
                let peers = self.peers.clone();
                // This fails only if the runtime shuts down.
                let _ = tokio::task::spawn_blocking(move || peers.lost_entries(replica)).await;
            }
            known = lost;
        }
    }

    /// Passes each change of a replica's report to the replica of group 0, whose leader plans where the groups run.
    async fn pass_reports(&self, group: GroupId, handle: &GroupHandle) {
        let mut health = handle.health.clone();
        let mut passed = None;
        loop {
            let changed = health.wait_for(|health| health.report != passed).await.map(|health| health.report.clone());
            let Ok(report) = changed else { return };
            passed.clone_from(&report);
            self.groups[0].inbox.put(Input::GroupReport { group, report });
        }
    }

    /// Tells the planner when the disk begins to hang, and when it recovers.
    async fn pass_hangs(&self) {
        let mut passed = false;
        loop {
            clock::sleep_to_multiple(HANGS_POLL_EVERY).await;
            let hangs = hangs::complaint().is_some();
            if std::mem::replace(&mut passed, hangs) != hangs {
                self.groups[0].inbox.put(Input::DiskHangs(hangs));
            }
        }
    }

    /// Connects to the nodes of the roster, and closes the connections to others.
    pub(crate) fn connect(&self, roster: &Roster) {
        let others = roster.nodes.iter().filter(|(node, _)| **node != self.replica.node);
        for peer in self.outbox.set(others.map(|(node, listed)| (*node, listed.peer.clone())).collect()) {
            self.connections.spawn(boxed(peer.run(Arc::clone(&self.identity), self.peers.clone(), self.close.clone())));
        }
    }

    /// Waits until the roster lets this node go and the node holds no replica, then cancels `left`.
    async fn leave(&self, mut stored: watch::Receiver<Roster>) {
        loop {
            let Ok(version) = stored.wait_for(|roster| roster.lets_go(self.replica)).await.map(|roster| roster.version)
            else {
                return;
            };
            // Before its first tick, a replica's health says `Outside` too, with version 0.
            let is_unneeded = |group: &GroupHandle| {
                let health = group.health.borrow();
                health.roster_version >= version && (health.status.role == Role::Outside || health.lacks_space)
            };
            if self.groups.iter().all(is_unneeded) {
                break;
            }
            tokio::time::sleep(LEAVE_POLL_EVERY).await;
        }
        self.groups.iter().for_each(|group| group.inbox.put(Input::Drain));
        let released = async {
            for group in &self.groups {
                // A replica that has exited releases nothing more.
                let _ = group.health.clone().wait_for(|health| health.released).await;
            }
        };
        if tokio::time::timeout(RELEASE_MAX, released).await.is_err() {
            tracing::warn!(
                target: LOG_TARGET,
                "not every home has confirmed in {RELEASE_MAX:?} that this node owns nothing: writes to some keys may have to wait"
            );
        }
        tracing::info!(target: LOG_TARGET, "no group has a replica on this node any more: it leaves the cluster");
        self.left.cancel();
    }
}

fn log_change(before: &Roster, after: &Roster) {
    if before.version == 0 || (&before.nodes, before.level()) != (&after.nodes, after.level()) {
        tracing::info!(target: LOG_TARGET, version = after.version, nodes = %names(after), "the list of nodes has changed");
    }
    let (Some(before), Some(after)) = (&before.table, &after.table) else { return };
    for node in after.dead.difference(&before.dead) {
        tracing::warn!(target: LOG_TARGET, "{node} counts as dead: its replicas go to spare nodes, if there are any");
    }
    for node in after.marks.nearly_full.difference(&before.marks.nearly_full) {
        tracing::warn!(target: LOG_TARGET, "{node} is nearly full: its replicas go to nodes with room, if there are any");
    }
    for group in after.needs_room.difference(&before.needs_room) {
        tracing::warn!(target: LOG_TARGET, "{group} cannot move, because no suitable node has enough free disk and memory");
    }
    if let Some(moving) = after.moving.filter(|_| after.moving != before.moving) {
        tracing::info!(target: LOG_TARGET, reason = ?moving.reason, "{} moves from {} to {}", moving.group, moving.from, moving.to);
    }
}

fn names(roster: &Roster) -> String {
    roster.names().iter().map(NodeId::as_str).collect::<Vec<_>>().join(" ")
}

/// The roster in the form that clients get.
pub(crate) fn addresses(roster: &Roster) -> Vec<NodeAddresses> {
    let entry = |(node, listed): (&NodeId, &trine_replica::roster::Listed)| NodeAddresses {
        node: node.to_string(),
        client: listed.client.clone(),
        http: listed.http.clone(),
        peer: listed.peer.clone(),
        standing: listed.standing,
        incarnation: listed.incarnation.map_or(0, |incarnation| incarnation.0),
    };
    roster.nodes.iter().map(entry).collect()
}
