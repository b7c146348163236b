//! Repairs damaged bodies while the replica goes on serving.
//!
//! ```text
//!   a read or the scrub fails ──▶ wanted ──(a peer's copy)──▶ unwritten ──(checkpoint)──▶ writing ──▶ repaired
//! ```
//! A message's body and a large value of the cache have the same id and the same bytes on all replicas, and never
//! change. So any replica that has applied them can send a copy, whatever its role or term. Slabs differ between the
//! replicas, and are written again from memory instead.
//!
//! | module | job |
//! | --- | --- |
//! | `copies` | asks the other replicas for copies, and answers them |
//! | `readers` | lets answers and snapshots wait for a copy |
//! | `scrub` | reads all bodies slowly, to find damage while the other copies are intact |
//! | [`rebuild`] | decides whether a node with a damaged log or state store may start empty |
//!
//! # Invariants
//! - A repair never changes the replicated state. A message without an intact copy stays in its queue.
//! - No reader takes a damaged body for that of a removed message.
//!
//! # Caveats
//! - Damage is not recorded on disk. After a restart, the scrub finds it again.

mod copies;
mod readers;
pub mod rebuild;
mod scrub;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::ids::{Index, NodeId};
use crate::node::{LogState, Replica, Step};
use crate::record::{BLOB_FIRST, Change, SLAB_FIRST, body_key};

pub use scrub::ScrubTiming;

/// How many messages without a copy a status names.
const NAMED_MAX: usize = 3;

/// The repairs of one replica.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// The damaged bodies of which this replica has no copy yet.
    wanted: BTreeMap<Index, copies::Wanted>,
    asking: copies::Asking,
    /// The copies for the next checkpoint. None for a damaged body that the state no longer needs.
    unwritten: BTreeMap<Index, Option<Bytes>>,
    /// The same for the checkpoint that is not durable yet.
    writing: BTreeMap<Index, Option<Bytes>>,
    /// The ids of the damaged slabs.
    slabs: BTreeSet<Index>,
    /// The reads that wait for copies, oldest first.
    stalled: VecDeque<readers::Stalled>,
    held_piece: Option<readers::HeldPiece>,
    scrub: scrub::Scrub,
    repaired: u64,
}

/// How far the repairs of a replica are. The counts begin at the start of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairStatus {
    /// Bodies that are damaged now.
    pub damaged: u64,
    /// Those of them for which the other replicas were asked in vain.
    pub without_copy: u64,
    /// The first messages among those, each with its queue.
    pub messages_without_copy: Vec<(Index, String)>,
    /// Damaged bodies that were replaced, or that left with their message or value.
    pub repaired: u64,
    /// Bytes that the scrub has found intact.
    pub scrubbed_bytes: u64,
    /// The node that is getting a snapshot from this replica, the bytes that it has, and about how many there are.
    pub snapshot: Option<(NodeId, u64, u64)>,
}

impl Repairs {
    fn damaged(&self) -> usize {
        self.wanted.len() + self.unwritten.len() + self.writing.len() + self.slabs.len()
    }

    /// Whether the other replicas were asked in vain for a body.
    pub(crate) fn lacks_copy(&self) -> bool {
        self.wanted.values().any(|wanted| wanted.is_overdue)
    }

    pub(crate) fn has_damaged_slab(&self) -> bool {
        !self.slabs.is_empty()
    }

    pub(crate) fn needs_checkpoint(&self) -> bool {
        !self.unwritten.is_empty() || self.has_damaged_slab()
    }

    pub(crate) fn checkpointed(&mut self) {
        self.repaired += std::mem::take(&mut self.writing).len() as u64;
    }

    /// A snapshot replaces all bodies.
    pub(crate) fn state_replaced(&mut self) {
        let repaired = self.repaired + self.damaged() as u64;
        *self = Self { repaired, scrub: std::mem::take(&mut self.scrub), ..Self::default() };
    }

    /// Ends the search for a copy.
    fn resolve(&mut self, id: Index, copy: Option<Bytes>) {
        self.wanted.remove(&id);
        self.asking.end(id);
        self.unwritten.insert(id, copy);
    }
}

impl LogState {
    /// Whether the applied state refers to a body.
    fn needs_body(&self, id: Index) -> bool {
        match id {
            SLAB_FIRST.. => self.machine.memory().has_slab(id - SLAB_FIRST),
            BLOB_FIRST..SLAB_FIRST => self.machine.memory().has_blob(id - BLOB_FIRST),
            _ => self.machine.queue().body_bytes(id).is_some(),
        }
    }

    /// A body as the state store keeps it, if that can be had without the state store.
    fn body_in_memory(&self, id: Index) -> Option<Bytes> {
        if let Some(copy) = self.repairs.unwritten.get(&id).or_else(|| self.repairs.writing.get(&id)) {
            return copy.clone();
        }
        match id.checked_sub(BLOB_FIRST) {
            Some(number) => self.machine.memory().blob_in_memory(number).cloned(),
            None => self.content(id).map(|content| content.into_stored().into()),
        }
    }

    /// The machine's changes for the next checkpoint, and those that replace damaged bodies.
    pub(crate) fn take_changes_with_repairs(&mut self) -> Vec<Change> {
        if self.repairs.slabs.iter().any(|id| self.needs_body(*id)) {
            self.machine.memory.rewrite_slabs();
        }
        let mut changes = self.machine.take_changes();
        self.repairs.writing = std::mem::take(&mut self.repairs.unwritten);
        for (id, copy) in &self.repairs.writing {
            if !self.needs_body(*id) {
                changes.push(Change { key: body_key(*id), value: None });
            } else if let Some(copy) = copy {
                changes.push(Change { key: body_key(*id), value: Some(copy.to_vec()) });
            }
        }
        let (left, replaced) = self.repairs.slabs.iter().partition(|id| self.needs_body(**id));
        self.repairs.slabs = left;
        self.repairs.writing.extend(replaced.into_iter().map(|id| (id, None)));
        changes
    }
}

impl Replica {
    /// Begins to repair a body that the state store cannot read.
    pub(crate) fn note_damage(&mut self, step: &Step, id: Index) {
        let repairs = &mut self.member.repairs;
        let is_known = repairs.wanted.contains_key(&id)
            || repairs.unwritten.contains_key(&id)
            || repairs.writing.contains_key(&id)
            || repairs.slabs.contains(&id);
        if is_known || self.member.restoring.is_some() {
            return;
        }
        // A bad sector takes the neighbours of a body too.
        repairs.scrub.begin_soon(step.now.mono_us);
        if id >= SLAB_FIRST {
            repairs.slabs.insert(id);
        } else {
            repairs.wanted.insert(id, copies::Wanted::default());
        }
    }

    /// Asks for the next copies, and continues the readers that need not wait any longer.
    pub(crate) fn continue_repairs(&mut self, step: &mut Step) {
        if !self.member.repairs.wanted.is_empty() && self.takes_part() {
            self.ask_for_copies(step);
        }
        self.continue_readers(step);
    }

    /// The progress of this replica's repairs, and of the snapshot that it sends.
    pub fn repair_status(&self) -> RepairStatus {
        let LogState { repairs, machine, raft, .. } = &self.member;
        let counts =
            RepairStatus { repaired: repairs.repaired, scrubbed_bytes: repairs.scrub.bytes, ..RepairStatus::default() };
        if !self.takes_part() {
            return counts;
        }
        let without_copy = repairs.wanted.iter().filter(|(_, wanted)| wanted.is_overdue);
        let named = without_copy.clone().filter_map(|(id, _)| Some((*id, machine.queue().queue_with(*id)?.to_owned())));
        let state_bytes = machine.queue().bytes() + machine.memory().bytes() as u64;
        RepairStatus {
            damaged: repairs.damaged() as u64,
            without_copy: without_copy.count() as u64,
            messages_without_copy: named.take(NAMED_MAX).collect(),
            snapshot: raft.snapshot_progress().map(|(node, bytes)| (node, bytes, state_bytes.max(bytes))),
            ..counts
        }
    }
}
