//! A replica's repairs as of its last measurement, and the lines that they leave in the log.

use trine_primitives::ids::{GroupId, Now};
use trine_replica::Replica;
use trine_replica::repair::RepairStatus;
use trine_replica::repair::rebuild::ReplicaReport;

const LOG_TARGET: &str = "trine::server::repair_sample";

#[derive(Debug, Default, PartialEq)]
pub(crate) struct RepairSample {
    pub(crate) at_us: u64,
    pub(crate) status: RepairStatus,
    pub(crate) report: ReplicaReport,
}

impl RepairSample {
    pub(crate) fn of(replica: &Replica, now: Now) -> Self {
        Self { at_us: now.mono_us, status: replica.repair_status(), report: replica.rebuild_report(now) }
    }

    /// Logs what has changed since the sample before.
    pub(crate) fn log_changes(&self, group: GroupId, before: &Self) {
        let RepairStatus { damaged, repaired, ref messages_without_copy, .. } = self.status;
        if damaged + repaired > before.status.damaged + before.status.repaired {
            tracing::warn!(target: LOG_TARGET, %group, damaged, repaired, "this node has found damaged bodies: check its disk");
        }
        if damaged == 0 && repaired > before.status.repaired {
            tracing::info!(target: LOG_TARGET, %group, repaired, "no damaged body is left");
        }
        for (id, queue) in messages_without_copy.iter().filter(|it| !before.status.messages_without_copy.contains(it)) {
            tracing::error!(target: LOG_TARGET, %group, ?queue, id, "no replica that answers has an intact copy of this message");
        }
    }
}
