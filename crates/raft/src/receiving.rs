//! Receiving a snapshot in pieces: each goes to the disk before the next one is asked for.
//!
//! ```text
//!   bytes from the leader ──▶ staged in the state store ──▶ answered with the next offset
//!   the last ones ──▶ staged ──▶ the snapshot replaces state and log
//! ```
//! Staged data belongs to one snapshot of one leader. It counts for nothing until the snapshot is installed, and is
//! discarded when the snapshot is given up: after a change of term, if another one begins, if the disk has no space for
//! a piece, or if the leader sends entries after all. A restart discards it too.

use bytes::Bytes;
use trine_primitives::ids::{Now, ReplicaId, Term};
use trine_primitives::marks::{Rare, mark};

use super::common::{RaftCore, RoleState};
use super::message::{Body, SnapshotMeta};
use super::ready::{Snapshot, Stage};

/// A snapshot that is arriving.
#[derive(Clone, Debug, Hash)]
pub(super) struct Receiving {
    term: Term,
    from: ReplicaId,
    /// The leader's number for it.
    number: u64,
    /// The bytes before this offset are staged.
    offset: u64,
    /// The bytes that are being staged: the ticket of that work, and the offset after them.
    staging: Option<(u64, u64)>,
    /// The last entry that the state includes, once the last bytes have arrived.
    end: Option<SnapshotMeta>,
}

impl RaftCore {
    pub(super) fn on_piece(
        &mut self,
        from: ReplicaId,
        number: u64,
        offset: u64,
        data: Bytes,
        end: Option<SnapshotMeta>,
    ) {
        if let Some(end) = &end {
            if self.contradicts_commit(from, std::iter::once((end.index, end.term))) {
                return;
            }
            if self.is_covered(end) && self.installing.is_none() {
                self.receiving = None;
                return self.skip_snapshot(from, end);
            }
        }
        let term = self.term();
        let is_it = |known: &Receiving| (known.term, known.from, known.number) == (term, from, number);
        let known = self.receiving.as_ref().is_some_and(is_it);
        if self.installing.is_some() {
            // The final answer is sent when the snapshot is durable. Any other one has to wait.
            return;
        }
        if !known && offset > 0 {
            return self.send(from, Body::PieceReply { number, next_offset: None });
        }
        if !known {
            self.receiving = Some(Receiving { term, from, number, offset: 0, staging: None, end: None });
        }
        let Some(receiving) = &mut self.receiving else { return };
        if receiving.staging.is_some() {
            // The answer follows when they are on the disk.
            return;
        }
        if offset > receiving.offset {
            // The leader goes on only from confirmed offsets, and cannot go back. So this replica has discarded what it
            // confirmed, and a late duplicate of the first bytes has begun the snapshot again.
            self.receiving = None;
            return self.send(from, Body::PieceReply { number, next_offset: None });
        }
        if offset != receiving.offset || (data.is_empty() && end.is_none()) {
            mark(Rare::PieceOutOfOrder);
            let next_offset = Some(receiving.offset);
            return self.send(from, Body::PieceReply { number, next_offset });
        }
        self.stage_ticket += 1;
        let ticket = self.stage_ticket;
        receiving.staging = Some((ticket, offset + data.len() as u64));
        let last = end.is_some();
        receiving.end = end;
        self.is_staged = true;
        self.stage = Some(Stage { ticket, first: offset == 0, data, last });
    }

    /// Handles that the bytes with this ticket are staged, or that they cannot be.
    pub(super) fn staged(&mut self, now: Now, ticket: u64, written: bool) {
        self.advance(now);
        let Some(receiving) = &mut self.receiving else { return };
        let Some((_, next)) = receiving.staging.take_if(|(awaited, _)| *awaited == ticket) else { return };
        receiving.offset = next;
        let (from, number) = (receiving.from, receiving.number);
        let end = receiving.end.take();
        if !written {
            self.receiving = None;
        }
        if self.leader != Some(from) || !matches!(self.role, RoleState::Follower(_)) {
            // This replica does not hear that leader just now. If it comes back, it sends the bytes again.
            return;
        }
        self.send(from, Body::PieceReply { number, next_offset: written.then_some(next) });
        // Entries may have come meanwhile.
        if let Some(meta) = end.filter(|end| written && end.index > self.commit) {
            self.receiving = None;
            self.is_staged = false;
            self.install(Snapshot { meta, data: Bytes::new(), staged: true });
        }
    }

    /// Whether the state store has obsolete staged pieces. It says so once.
    pub(super) fn take_discard(&mut self) -> bool {
        let unneeded = self.is_staged && self.receiving.is_none() && self.installing.is_none();
        self.is_staged &= !unneeded;
        unneeded
    }
}
