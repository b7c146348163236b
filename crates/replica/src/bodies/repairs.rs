//! Repairs damaged bodies while the replica goes on serving.
//!
//! ```text
//!   a read or the scrub fails ──▶ wanted ──(a peer's copy)──▶ unwritten ──(checkpoint)──▶ writing ──▶ repaired
//! ```
//! A message's body, a job's value and a large value of the cache have the same id and the same bytes on all replicas,
//! and never change. So any replica that has applied them can send a copy, whatever its role or term. Slabs differ between the
//! replicas, and are written again from memory instead.
//!
//! # Invariants
//! - A repair never changes the replicated state. A message without an intact copy stays in its queue.
//! - No reader takes a damaged body for that of a removed message.
//!
//! # Caveats
//! - Damage is not recorded on disk. After a restart, the scrub finds it again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use trine_primitives::ids::Index;
use trine_primitives::record::{BLOB_FIRST, Change, JOB_VALUE_FIRST, SLAB_FIRST, body_key};
use trine_protocol::small_code::CollectByInsert;

use super::{copies, readers, scrub};
use crate::bodies::Bodies;
use crate::group::Group;
use crate::repair::RepairStatus;
use crate::step::Step;

/// How many messages without a copy a status names.
const NAMED_MAX: usize = 3;

/// The repairs of one replica.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// The damaged bodies of which this replica has no copy yet.
    pub(super) wanted: BTreeMap<Index, copies::Wanted>,
    pub(super) asking: copies::Asking,
    /// The copies for the next checkpoint. None for a damaged body that the state no longer needs.
    pub(super) unwritten: BTreeMap<Index, Option<Bytes>>,
    /// The same for the checkpoint that is not durable yet.
    writing: BTreeMap<Index, Option<Bytes>>,
    /// The ids of the damaged slabs.
    slabs: BTreeSet<Index>,
    /// The reads that wait for copies, oldest first.
    pub(super) stalled: VecDeque<readers::Stalled>,
    pub(super) held_piece: Option<readers::HeldPiece>,
    pub(super) scrub: scrub::Scrub,
    repaired: u64,
}

impl Repairs {
    pub(super) fn check_invariants(&self) {
        let in_stages = self.wanted.keys().chain(self.unwritten.keys()).chain(self.writing.keys()).chain(&self.slabs);
        let distinct: BTreeSet<Index> = in_stages.copied().collect_by_insert();
        assert_eq!(distinct.len(), self.damaged(), "a body is in two stages of its repair");
    }

    pub(crate) fn damaged(&self) -> usize {
        self.wanted.len() + self.unwritten.len() + self.writing.len() + self.slabs.len()
    }

    /// Whether the other replicas were asked in vain for a body.
    pub(crate) fn lacks_copy(&self) -> bool {
        self.wanted.values().any(|wanted| wanted.is_overdue)
    }

    pub(super) fn has_damaged_slab(&self) -> bool {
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
    pub(super) fn resolve(&mut self, id: Index, copy: Option<Bytes>) {
        self.wanted.remove(&id);
        self.asking.end(id);
        self.unwritten.insert(id, copy);
    }
}

impl Bodies {
    /// A body as the state store keeps it, if that can be had without the state store.
    pub(super) fn body_in_memory(&self, group: &Group, id: Index) -> Option<Bytes> {
        if let Some(copy) = self.repairs.unwritten.get(&id).or_else(|| self.repairs.writing.get(&id)) {
            return copy.clone();
        }
        match id.checked_sub(BLOB_FIRST) {
            Some(number) => group.machine.memory().blob_in_memory(number).cloned(),
            None => group.content(id).map(|content| content.into_stored().into()),
        }
    }

    /// The machine's changes for the next checkpoint, and those that replace damaged bodies.
    pub(crate) fn take_changes_with_repairs(&mut self, group: &mut Group) -> Vec<Change> {
        if self.repairs.slabs.iter().any(|id| needs_body(group, *id)) {
            group.machine.memory.rewrite_slabs();
        }
        let mut changes = group.machine.take_changes();
        self.repairs.writing = std::mem::take(&mut self.repairs.unwritten);
        for (id, copy) in &self.repairs.writing {
            if !needs_body(group, *id) {
                changes.push(Change { key: body_key(*id), value: None });
            } else if let Some(copy) = copy {
                changes.push(Change { key: body_key(*id), value: Some(copy.to_vec()) });
            }
        }
        let (left, replaced) = self.repairs.slabs.iter().partition(|id| needs_body(group, **id));
        self.repairs.slabs = left;
        self.repairs.writing.extend(replaced.into_iter().map(|id| (id, None)));
        changes
    }

    /// Begins to repair a body that the state store cannot read.
    pub(crate) fn note_damage(&mut self, group: &Group, step: &Step, id: Index) {
        let repairs = &mut self.repairs;
        let is_known = repairs.wanted.contains_key(&id)
            || repairs.unwritten.contains_key(&id)
            || repairs.writing.contains_key(&id)
            || repairs.slabs.contains(&id);
        if is_known || group.is_restoring {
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
    pub(super) fn continue_repairs(&mut self, group: &mut Group, step: &mut Step) {
        if !self.repairs.wanted.is_empty() && group.takes_part() {
            self.ask_for_copies(group, step);
        }
        self.continue_readers(group, step);
    }

    /// The progress of this replica's repairs, and of the snapshot that it sends.
    pub(crate) fn repair_status(&self, group: &Group) -> RepairStatus {
        let (repairs, machine, raft) = (&self.repairs, &group.machine, &group.raft);
        let counts =
            RepairStatus { repaired: repairs.repaired, scrubbed_bytes: repairs.scrub.bytes, ..RepairStatus::default() };
        if !group.takes_part() {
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

/// Whether the applied state refers to a body.
pub(super) fn needs_body(group: &Group, id: Index) -> bool {
    match id {
        SLAB_FIRST.. => group.machine.memory().has_slab(id - SLAB_FIRST),
        BLOB_FIRST..SLAB_FIRST => group.machine.memory().has_blob(id - BLOB_FIRST),
        JOB_VALUE_FIRST..BLOB_FIRST => group.machine.queue().has_value(id),
        _ => group.machine.queue().body_bytes(id).is_some(),
    }
}
