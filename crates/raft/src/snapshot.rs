//! Installs a snapshot that has arrived, or skips it if the log has all of its entries.
//!
//! A snapshot replaces state and log in one atomic write, and is acknowledged when that write is durable. `sending` and
//! `receiving` carry its bytes.

use trine_primitives::ids::ReplicaId;
use trine_primitives::marks::{Rare, mark};

use super::common::RaftCore;
use super::message::{Body, SnapshotMeta};
use super::ready::Snapshot;

impl RaftCore {
    /// Whether a snapshot brings nothing that this replica could not apply by itself.
    pub(super) fn is_covered(&self, meta: &SnapshotMeta) -> bool {
        meta.index <= self.commit || (!self.lacks_state && self.log.term_at(meta.index) == Some(meta.term))
    }

    /// Ignores a snapshot whose entries are all in the log, but notes that they are committed.
    pub(super) fn skip_snapshot(&mut self, from: ReplicaId, meta: &SnapshotMeta) {
        mark(Rare::SnapshotSkipped);
        self.commit = self.commit.max(meta.index);
        self.matched_by_snapshot(meta.index);
        if self.log.durable() >= meta.index {
            self.mark_reported(meta.index);
            self.send_when_durable(from, Body::SnapshotReply { index: meta.index, next_offset: 0, installed: true });
        }
    }

    pub(super) fn install(&mut self, snapshot: Snapshot) {
        let meta = snapshot.meta.clone();
        self.log.restore(meta.clone(), self.commit);
        self.writes.truncate(1);
        self.clock.observe(self.now, self.hard_state.term, meta.log_ms);
        self.commit = meta.index;
        self.applied = meta.index;
        self.installing = Some(meta.index);
        self.lacks_state = false;
        self.restore = Some(snapshot);
    }

    /// Acknowledges the installed snapshot, which is now durable.
    pub(super) fn snapshot_installed(&mut self) {
        let index = self.commit;
        self.matched_by_snapshot(index);
        if let Some(leader) = self.leader.filter(|leader| *leader != self.id) {
            self.mark_reported(index);
            self.send_when_durable(leader, Body::SnapshotReply { index, next_offset: 0, installed: true });
        }
    }
}
