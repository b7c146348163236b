//! Runs a node as a pod of a StatefulSet: the cluster follows the number of pods, and no pod stops at a bad moment.
//!
//! ```text
//!   empty volume ──▶ Waiting ──(Add and Promote, or Replace)──▶ Running ──(Remove)──▶ Left ──(Forget)──▶ empty volume
//!                                                                ▲   │ SIGTERM
//!                                              a group needs it  └─ Stopping ──▶ drain and exit
//! ```
//! The leader of group 0 makes the changes in brackets, as an operator would with `trine cluster`. It remembers nothing
//! but who is silent, so the next leader goes on. [`rules`] has the decisions.
//!
//! # Invariants
//! - A pod reports `Stopping` before it looks at the others. So of two pods that want to stop, at least one sees the
//!   other. Both may step back, and then try again after a random time.
//! - A pod deletes its data only if it knows of its own removal, and the cluster has forgotten it. It sets other data
//!   aside.
//!
//! # Caveats
//! - The kubelet kills a pod that still waits at the end of its grace period.

mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use trine_gateway::inquiry::{PodState, Question};
use trine_gateway::{CallOptions, Gateway};
use trine_http::kubernetes as api;
use trine_primitives::ids::NodeId;
use trine_protocol::cluster::{NodeStanding, Reshape, Role};
use trine_protocol::small_code::CollectByInsert;
use trine_runtime::clock;
use trine_settings::StatefulSet;

use crate::native::{NodeIdentity, Outbox};

use crate::node::peers::NodePeers;
use crate::node::peers::roster_task::RosterTask;
use crate::node::peers::standing::Standing;
use crate::node::requests::NodeGateway;

use rules::Observation;

const LOG_TARGET: &str = "trine::server::kubernetes";

/// Time between two polls of the cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The same while something changes.
const SHORT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that takes longer to answer counts as away.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// A removed node that is silent for this long is not expected to write back the cache values that only it has.
const DEAD_AFTER_US: u64 = 15_000_000;
/// A pod that is to stop believes only after this long that its majority is lost, or that its set is uninstalled.
const PATIENCE_US: u64 = 20_000_000;

/// A node that is a pod.
pub(crate) struct Pod {
    set: StatefulSet,
    gateway: NodeGateway,
    standing: Arc<Standing>,
    identity: Arc<NodeIdentity>,
    outbox: Outbox,
    peers: NodePeers,
    /// Cancelled when this node has handed everything over.
    left: CancellationToken,
}

/// Keeps a repeated line out of the log.
#[derive(Default)]
struct LastLine(String);

impl LastLine {
    fn is_new(&mut self, line: &str) -> bool {
        std::mem::replace(&mut self.0, line.to_owned()) != line
    }
}

impl Pod {
    /// The node is unready from now on, until it votes.
    pub(crate) fn new(set: StatefulSet, gateway: NodeGateway, standing: Arc<Standing>, task: &RosterTask) -> Self {
        standing.pod.lock().unready = Some("the node is starting".to_owned());
        let (identity, outbox, peers) = (Arc::clone(&task.identity), task.outbox.clone(), task.peers.clone());
        Self { set, gateway, standing, identity, outbox, peers, left: task.left.clone() }
    }

    /// Returns when the node may stop, some time after `shutdown`.
    pub(crate) async fn run(&self, shutdown: &CancellationToken) {
        let living = async {
            shutdown.run_until_cancelled(self.watch_own_part()).await;
            self.wait_for_turn().await;
        };
        let leaving = async {
            self.left.cancelled().await;
            self.standing.pod.lock().has_left = true;
        };
        tokio::select! {
            () = living => {}
            _ = async { tokio::join!(self.lead(), leaving) } => {}
        }
    }

    /// Asks the listed nodes, and the first so many pods.
    async fn observe(&self, pods: usize) -> Observation<'_> {
        let roster = self.standing.located();
        let listed = roster.nodes.iter().map(|(node, listed)| (*node, listed.peer.clone()));
        let pods = self.set.pods.iter().take(pods).map(|pod| (pod.name, pod.peer.to_string()));
        let mut others: BTreeMap<_, _> = listed.chain(pods).collect_by_insert();
        others.retain(|node, _| *node != self.identity.node);
        let ask = async |(node, address)| {
            let asked = self.outbox.inquire_at(node, address, &self.identity, &Question::Status);
            Some((node, tokio::time::timeout(ANSWER_MAX, asked).await.ok()??))
        };
        let mut reports: BTreeMap<_, _> =
            join_all(others.into_iter().map(ask)).await.into_iter().flatten().collect_by_insert();
        reports.insert(self.identity.node, self.gateway.clone().report(Question::Status).await);
        Observation { set: &self.set, roster, reports }
    }

    /// The same for a node whose own list may lack pods.
    async fn observe_from_outside(&self) -> Observation<'_> {
        let first = self.observe(0).await;
        let listed = first.reports.values().map(|report| report.status.nodes.len()).max().unwrap_or(0);
        // This pod may be a gap in that list.
        self.observe(listed + 1).await
    }

    /// Makes the list of nodes follow the set, whenever this node leads group 0.
    async fn lead(&self) {
        let (mut of_api, mut of_change) = (LastLine::default(), LastLine::default());
        let mut silent_since_us = BTreeMap::<NodeId, u64>::new();
        let mut pause = POLL_INTERVAL;
        loop {
            sleep(std::mem::replace(&mut pause, POLL_INTERVAL)).await;
            if self.gateway.status().groups[0].role != Role::Leader {
                silent_since_us.clear();
                continue;
            }
            let pods = api::replicas(&self.set).await;
            let why = pods.as_ref().err().map(ToString::to_string).unwrap_or_default();
            if of_api.is_new(&why) && pods.is_err() {
                tracing::warn!(target: LOG_TARGET, "the cluster cannot follow the replicas of StatefulSet {}: {why}", self.set.name);
            }
            // 0 stands for an unknown number, with which no node is added or removed.
            let pods = pods.unwrap_or(0);
            let observed = self.observe(pods).await;
            let now_us = clock::mono_us();
            let silent = observed.roster.names().into_iter().filter(|node| !observed.reports.contains_key(node));
            silent_since_us = silent.map(|node| (node, *silent_since_us.get(&node).unwrap_or(&now_us))).collect();
            let is_dead = |node| silent_since_us.get(&node).is_some_and(|since_us| now_us >= since_us + DEAD_AFTER_US);
            let Some(change) = observed.next_change(pods, is_dead) else { continue };
            let reshape = Reshape { change: change.clone(), at_version: Some(observed.roster.version) };
            match self.gateway.call(reshape.into(), CallOptions::default()).await {
                Ok(_) => {
                    tracing::info!(target: LOG_TARGET, ?change, "the list of nodes follows the StatefulSet");
                    pause = SHORT_POLL_INTERVAL;
                }
                Err(error) => {
                    if of_change.is_new(&error.message) {
                        tracing::info!(target: LOG_TARGET, ?change, %error, "a change of the list of nodes has to be repeated");
                    }
                }
            }
        }
    }

    /// Keeps this node unready until it votes, and gives up a data directory that the cluster has forgotten.
    ///
    /// A node that has voted stays ready when it gets further groups. Otherwise a change of size could take all pods
    /// out of their service.
    async fn watch_own_part(&self) {
        let mut last = LastLine::default();
        let mut has_voted = false;
        loop {
            // In this order, a node that is let in meanwhile is never taken for a founder.
            let (state, status) = (self.standing.pod_state(), self.gateway.status());
            let mut unready = None;
            if state == PodState::Waiting {
                unready = Some(self.observe_from_outside().await.why_not_admitted());
            } else if !has_voted && status.nodes_version > 0 {
                unready = rules::why_not_voting(&self.standing.located(), self.identity.node, &status.groups);
                has_voted = unready.is_none();
            }
            self.standing.pod.lock().unready.clone_from(&unready);
            // A founder that waits for the others has its reason in the status of group 0.
            let why = unready.or_else(|| (status.nodes_version == 0).then(|| status.groups[0].why_not_ready.clone()));
            if let Some(why) = why.filter(|why| !why.is_empty() && last.is_new(why)) {
                tracing::info!(target: LOG_TARGET, "{why}");
            }
            let is_apart = self.left.is_cancelled() || status.groups.iter().all(|view| !view.ready);
            if status.nodes_version > 0 && is_apart && self.observe_from_outside().await.is_forgotten() {
                let peers = self.peers.clone();
                let own = status.nodes.iter().find(|listed| listed.node == status.node);
                let has_handed_over = own.is_some_and(|listed| listed.standing == NodeStanding::Leaving);
                // This fails only if the runtime shuts down.
                let _ = tokio::task::spawn_blocking(move || peers.start_empty(has_handed_over)).await;
            }
            sleep(if has_voted { POLL_INTERVAL } else { POLL_INTERVAL / 2 }).await;
        }
    }

    /// Waits until the cluster can do without this node.
    async fn wait_for_turn(&self) {
        let mut last = LastLine::default();
        let mut previous_status = self.gateway.status();
        let mut pods = 0;
        // When the API of Kubernetes last did not refuse this pod, and when the cluster last needed it for sure.
        let (mut allowed_us, mut needed_us) = (clock::mono_us(), clock::mono_us());
        loop {
            match api::replicas(&self.set).await {
                Ok(0) => return,
                Err(refused @ api::Unknown::Refused(_)) => {
                    if clock::mono_us() >= allowed_us + PATIENCE_US {
                        return tracing::info!(target: LOG_TARGET, "this pod stops now: {refused}");
                    }
                    if last.is_new(&refused.to_string()) {
                        tracing::info!(target: LOG_TARGET, "this pod stops later, because {refused}");
                    }
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                Ok(replicas) => pods = replicas,
                Err(api::Unknown::Unreachable(_)) => {}
            }
            allowed_us = clock::mono_us();
            self.standing.pod.lock().is_stopping = true;
            let observed = self.observe(0).await;
            // `false` judges by this poll alone. Nodes may merely miss a poll, so for a while after the pod was needed,
            // the second check assumes that the majority is still there.
            if observed.shutdown_blocker(pods, &previous_status, false).is_some() {
                needed_us = clock::mono_us();
            }
            let assume_quorum = clock::mono_us() < needed_us + PATIENCE_US;
            let Some(why) = observed.shutdown_blocker(pods, &previous_status, assume_quorum) else { return };
            self.standing.pod.lock().is_stopping = false;
            if api::is_namespace_being_deleted(&self.set).await {
                return;
            }
            if last.is_new(&why) {
                tracing::info!(target: LOG_TARGET, "this pod stops later, because {why}");
            }
            previous_status = observed.own().clone();
            sleep(SHORT_POLL_INTERVAL + Duration::from_millis(getrandom::u64().unwrap_or(0) % 1_000)).await;
        }
    }
}
