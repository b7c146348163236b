//! Receiving a snapshot as a whole, when a follower needs entries that the leader's log no longer has.
//!
//! The leader sends one chunk at a time. The follower answers with the offset it has reached, and
//! the leader continues from there. A lost chunk is therefore sent again, and a follower that
//! restarted begins at 0. Once complete, the snapshot replaces state and log in one atomic write,
//! and is acknowledged when that write is durable.
//!
//! Caveat: the follower assembles the snapshot in memory, up to
//! [`Config::snapshot_bytes_max`](super::Config). A larger one never arrives. Only clusters with nodes
//! of the first release need this; the others send it in pieces (`sending`, `receiving`).

use bytes::Bytes;
use trine_base::ids::{Index, ReplicaId};
use trine_base::marks::{Rare, mark};

use super::common::RaftCore;
use super::message::{Body, SnapshotMeta};
use super::ready::Snapshot;

/// The chunks received so far, starting at byte 0 without a gap.
#[derive(Clone, Debug, Hash)]
pub(super) struct Assembly {
    meta: SnapshotMeta,
    data: Collected,
    /// The snapshot exceeds the limit: its bytes were dropped, and further chunks are not answered.
    too_large: bool,
}

/// Bytes that arrive in chunks. A buffer that is more than three quarters full moves to one of twice
/// the size, a little with each chunk. Otherwise one of the chunks would have to wait until gigabytes
/// are copied, and the follower would answer no heartbeat for so long. Moving any earlier would ask
/// for four times the bytes that are there, which the system may refuse.
#[derive(Clone, Debug, Default, Hash)]
struct Collected {
    bytes: Vec<u8>,
    /// The beginning of `bytes`, as far as it has moved.
    moved: Vec<u8>,
}

impl Collected {
    fn len(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn push(&mut self, chunk: &[u8]) {
        self.bytes.extend_from_slice(chunk);
        if self.bytes.len() <= self.bytes.capacity() / 4 * 3 {
            return;
        }
        if self.moved.is_empty() {
            self.moved = Vec::with_capacity(2 * self.bytes.capacity());
        }
        // Eight times as fast as the bytes arrive, so that the move ends before the buffer is full.
        let start = self.moved.len();
        let end = self.bytes.len().min(start + 8 * chunk.len());
        self.moved.extend_from_slice(&self.bytes[start..end]);
        if end == self.bytes.len() {
            self.bytes = std::mem::take(&mut self.moved);
        }
    }

    fn into_bytes(self) -> Bytes {
        self.bytes.into()
    }
}

impl RaftCore {
    pub(super) fn on_snapshot(&mut self, from: ReplicaId, meta: SnapshotMeta, offset: u64, data: Bytes, last: bool) {
        if self.contradicts_commit(from, std::iter::once((meta.index, meta.term))) {
            return;
        }
        if let Some(index) = self.installing {
            // All bytes have arrived; the final answer is sent when they are durable. Any other
            // snapshot has to wait.
            if index == meta.index {
                self.reply_to_chunk(from, index, offset + data.len() as u64);
            }
        } else if self.is_covered(&meta) {
            self.skip_snapshot(from, &meta);
        } else if let Some(snapshot) = self.assemble(from, meta, offset, data, last) {
            self.install(snapshot);
        }
    }

    /// Whether a snapshot brings nothing that this replica could not apply by itself.
    pub(super) fn is_covered(&self, meta: &SnapshotMeta) -> bool {
        meta.index <= self.commit || (!self.lacks_state && self.log.term_at(meta.index) == Some(meta.term))
    }

    /// Ignores a snapshot whose entries are all in the log, but notes that they are committed.
    pub(super) fn skip_snapshot(&mut self, from: ReplicaId, meta: &SnapshotMeta) {
        mark(Rare::SnapshotSkipped);
        self.assembly = None;
        self.commit = self.commit.max(meta.index);
        self.matched_by_snapshot(meta.index);
        if self.log.durable() >= meta.index {
            self.mark_reported(meta.index);
            self.send_when_durable(from, Body::SnapshotReply { index: meta.index, next_offset: 0, installed: true });
        }
    }

    /// Adds a chunk, and returns the snapshot if it is complete.
    fn assemble(
        &mut self,
        from: ReplicaId,
        meta: SnapshotMeta,
        offset: u64,
        data: Bytes,
        last: bool,
    ) -> Option<Snapshot> {
        let index = meta.index;
        let mut assembly = match self.assembly.take() {
            Some(assembly) if assembly.meta == meta => assembly,
            before => {
                if before.is_some() {
                    mark(Rare::AssemblyReplaced);
                }
                Assembly { meta, data: Collected::default(), too_large: false }
            }
        };
        let have = assembly.data.len();
        if assembly.too_large || (offset == have && have + data.len() as u64 > self.config.snapshot_bytes_max) {
            // Do not answer: the leader then repeats one chunk per heartbeat, whereas an answer
            // would make it start over.
            self.assembly = Some(Assembly { data: Collected::default(), too_large: true, ..assembly });
            return None;
        }
        if offset == have {
            assembly.data.push(&data);
        } else {
            mark(Rare::ChunkOutOfOrder);
        }
        let expected = assembly.data.len();
        let complete = last && offset == have;
        self.reply_to_chunk(from, index, expected);
        if complete {
            return Some(Snapshot { meta: assembly.meta, data: assembly.data.into_bytes(), staged: false });
        }
        self.assembly = Some(assembly);
        None
    }

    fn reply_to_chunk(&mut self, to: ReplicaId, index: Index, next_offset: u64) {
        self.send(to, Body::SnapshotReply { index, next_offset, installed: false });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_chunk_waits_for_a_copy_of_all_before_it() {
        for chunk_bytes in [1, 7, 1000] {
            let mut collected = Collected::default();
            let mut expected = Vec::new();
            for number in 0..3000 {
                let chunk = vec![(number % 251) as u8; chunk_bytes];
                let buffer = (collected.bytes.as_ptr(), collected.bytes.capacity());
                let room = collected.bytes.capacity() - collected.bytes.len();
                assert!(room >= chunk_bytes || number < 8, "chunk {number} does not fit into {buffer:?}");
                collected.push(&chunk);
                expected.extend_from_slice(&chunk);
                assert_eq!(collected.len(), expected.len() as u64);
                let room = collected.bytes.capacity().max(collected.moved.capacity());
                assert!(room <= 3 * expected.len().max(8), "room for {room} bytes after chunk {number}");
            }
            assert!(collected.into_bytes() == expected, "chunks of {chunk_bytes} bytes");
        }
    }
}
