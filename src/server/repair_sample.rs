//! A replica's repairs as of its last measurement, and the lines that they leave in the log.

use trine_core::ids::{GroupId, Now};
use trine_core::node::Replica;
use trine_core::node::repair::RepairStatus;
use trine_core::node::repair::rebuild::ReplicaReport;

#[derive(Debug, Default, PartialEq)]
pub(super) struct RepairSample {
    pub(super) at_us: u64,
    pub(super) status: RepairStatus,
    pub(super) report: ReplicaReport,
}

impl RepairSample {
    pub(super) fn of(replica: &Replica, now: Now) -> Self {
        Self { at_us: now.mono_us, status: replica.repair_status(), report: replica.rebuild_report(now) }
    }

    /// Logs what has changed since the sample before.
    pub(super) fn log_changes(&self, group: GroupId, before: &Self) {
        let RepairStatus { damaged, repaired, ref messages_without_copy, .. } = self.status;
        if damaged + repaired > before.status.damaged + before.status.repaired {
            tracing::warn!(%group, damaged, repaired, "this node has found damaged bodies: check its disk");
        }
        if damaged == 0 && repaired > before.status.repaired {
            tracing::info!(%group, repaired, "no damaged body is left");
        }
        for (id, queue) in messages_without_copy.iter().filter(|it| !before.status.messages_without_copy.contains(it)) {
            tracing::error!(%group, ?queue, id, "no replica that answers has an intact copy of this message");
        }
    }
}
