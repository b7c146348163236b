//! What a node reports of its repairs, and how it helps a damaged node back in.

use std::sync::atomic::Ordering::Relaxed;

use trine_gateway::CallOptions;
use trine_gateway::inquiry::RebuildEvidence;
use trine_gateway::vitals::{Damage, RebuildProgress, Repairs, SnapshotProgress};
use trine_primitives::ids::NodeId;
use trine_protocol::cluster::NodeStatus;
use trine_replica::Roster;
use trine_replica::message::GroupMessage;
use trine_replica::repair::RepairStatus;
use trine_replica::repair::rebuild::{Readmit, readmission};
use trine_runtime::clock;

use super::NodeGateway;
use crate::node::disk::hangs;

const LOG_TARGET: &str = "trine::server::node_gateway::repairs";

impl NodeGateway {
    pub(super) fn repairs(&self) -> Repairs {
        let mut repairs = Repairs::default();
        for (group, handle) in (0..).zip(&self.router.groups) {
            let RepairStatus { damaged, without_copy, repaired, snapshot, .. } = handle.health.borrow().repair.status;
            if damaged > 0 {
                repairs.damage.push(Damage { group, damaged, without_copy, repaired });
            }
            if let Some((to, sent_bytes, total_bytes)) = snapshot {
                repairs.snapshots.push(SnapshotProgress { group, to: to.to_string(), sent_bytes, total_bytes });
            }
        }
        let standing = &self.router.node.standing;
        if standing.is_rebuilding.load(Relaxed) {
            let (groups_done, groups) = standing.voting().unwrap_or_default();
            repairs.rebuild = Some(RebuildProgress { groups_done, groups });
        }
        repairs
    }

    /// None if no other node should rely on this one.
    pub(super) fn rebuild_evidence(&self) -> Option<RebuildEvidence> {
        let roster = self.router.node.standing.located();
        if roster.version == 0 || self.router.shutting_down.load(Relaxed) || hangs::complaint().is_some() {
            return None;
        }
        let samples: Vec<_> = self.router.groups.iter().map(|group| group.health.borrow().repair.clone()).collect();
        let age_us = clock::mono_us().saturating_sub(samples.iter().map(|sample| sample.at_us).min()?);
        Some(RebuildEvidence { roster, groups: samples.iter().map(|sample| sample.report.clone()).collect(), age_us })
    }

    /// Takes a list from a node that this one refuses as a peer, because it has never heard of it.
    pub(super) fn hear_roster(&self, status: &NodeStatus, from: NodeId, roster: Box<Roster>) {
        let own = self.router.node.standing.located();

        let Ok(node) = status.node.parse() else { return };
        if status.groups[0].leader.is_some() {
            // That leader sends the list in the usual way.
            return;
        }
        // A cluster that was founded again under the same id, without this node, has another floor.
        let is_same_cluster = own.version > 0
            && own.token_floor == roster.token_floor
            && own.history.ancestors == roster.history.ancestors;
        if is_same_cluster && own.replica(node) == roster.replica(node) && own.replica(from) != roster.replica(from) {
            self.router.groups[0].inbox.peer(from, GroupMessage::Roster(roster), 0);
        }
    }

    /// The rebuilding node asks until it is listed, so a failure needs no answer.
    pub(super) async fn readmit(&self, readmit: Readmit) {
        let Some(reshape) = readmission(&self.router.node.standing.located(), readmit) else { return };
        if self.router.execute(reshape.into(), CallOptions::default()).await.is_ok() {
            tracing::info!(target: LOG_TARGET, node = %readmit.node, "a node that has set damaged data aside is readmitted");
        }
    }
}
