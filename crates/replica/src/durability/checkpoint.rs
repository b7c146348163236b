//! Checkpoints, compaction and snapshots.
//!
//! Once enough entries were applied, a checkpoint writes the records that changed to the state store, with the index
//! that they correspond to. When it is durable, the log drops the entries that it covers, except for the newest ones.
//! The body of a waiting message is copied to the state store only when its entry is about to be dropped.
//!
//! The first checkpoint after a message was removed deletes its body there, which frees the space. So acknowledgements
//! make a checkpoint due as enqueues do: by their bytes, or after a time ([`Timing::remove_us`](crate::Timing))
//! if there are few. The same holds for the values of jobs, and for outdated values and slabs of the cache.
//!
//! **A snapshot for a follower** is read from the state store, by the thread that writes it. To read and encode a
//! million messages takes longer than an election timeout, so a leader that did so within its turn would have to step
//! down. It is read and sent in pieces, between which checkpoints continue and the log is compacted (`pieces`).

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_primitives::record::Change;
use trine_protocol::cluster::BackupBegun;
use trine_protocol::{Error, Response};
use trine_raft::{Entry, Raft};

use crate::durability::Durability;
use crate::durability::writes::empty_write;
use crate::effect::{Checkpoint, SnapshotIo, Write};
use crate::group::Group;
use crate::machine::body::{Content, body_key};
use crate::step::Step;

/// The work of a checkpoint grows with the messages, and a batch has many in one entry. So the limits on how many
/// entries a checkpoint covers, and how many the log retains, also apply to ids, multiplied by this factor.
const IDS_PER_ENTRY: u64 = 8;

/// The changes since the last checkpoint.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// Index of the last checkpoint.
    index: Index,
    /// A durable checkpoint has the changes and the bodies of all entries up to this one.
    durable_through: Index,
    bytes: usize,
    /// Index of the checkpoint that is not durable yet, and the index up to which the log can be compacted then.
    in_flight: Option<(Index, Index)>,
    /// The state store has the bodies of all waiting messages up to this entry.
    bodies_through: Index,
    /// A checkpoint before the last start may have copied bodies up to this entry.
    maybe_stored_through: Index,
    /// Bodies in the state store whose messages were removed.
    dead_bodies: Vec<Index>,
    /// When the first of them was added.
    dead_since_us: Option<u64>,
    /// Bytes of all bodies at the last checkpoint.
    body_bytes: u64,
    /// The next checkpoint is due at once and includes every body, because the state store is about to be copied.
    whole_wanted: bool,
}

impl Checkpoints {
    pub(super) fn new(index: Index, bodies_through: Index) -> Self {
        Self { index, durable_through: bodies_through, bodies_through, maybe_stored_through: index, ..Self::default() }
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// `compacted` is the last entry that the log has dropped.
    pub(super) fn check_invariants(&self, compacted: Index) {
        assert!(compacted <= self.durable_through, "entry {compacted} is compacted before its checkpoint is durable");
    }
}

impl Durability {
    /// Makes a checkpoint due that completes the state store, for a backup. Answers with an index that the checkpoint
    /// covers.
    pub(crate) fn complete_state_store(&mut self, group: &Group) -> Result<Response, Error> {
        if !group.takes_part() {
            return Err(group.not_leader());
        }
        self.checkpoints.whole_wanted = true;
        Ok(Response::BackupReplica(BackupBegun { backup: 0, index: group.machine.applied().index }))
    }

    /// Whether to start a checkpoint now. `has_repairs` means that copies of damaged bodies wait for one.
    pub(crate) fn is_checkpoint_due(&mut self, group: &Group, step: &Step, has_repairs: bool) -> bool {
        if self.restoring.is_some() {
            // The log begins after the snapshot already, but the machine is still the old one.
            return false;
        }
        // Only a leader has followers.
        if !group.leads() {
            self.first_piece = None;
        }
        let timing = &group.setup.timing;
        let has_waste = group.machine.memory().has_waste(timing.slabs_slack_bytes);
        let checkpoints = &mut self.checkpoints;
        if has_waste || !checkpoints.dead_bodies.is_empty() || group.machine.queue().has_released_values() {
            checkpoints.dead_since_us.get_or_insert(step.now.mono_us);
        }
        if checkpoints.in_flight.is_some() {
            return false;
        }

        let entries = group.machine.applied().index - checkpoints.index;
        let ids = group.machine.last_id() - group.message_ids.last_id(checkpoints.index);
        let ids_max = timing.checkpoint_entries.saturating_mul(IDS_PER_ENTRY);
        let is_due_by_count = entries >= timing.checkpoint_entries || ids >= ids_max;

        let removed_bytes = checkpoints.body_bytes.saturating_sub(group.machine.queue().bytes());
        let removed_bytes = usize::try_from(removed_bytes).unwrap_or(usize::MAX);
        let bytes = checkpoints.bytes.max(removed_bytes).max(group.machine.memory().turnover_bytes());
        let has_waited =
            checkpoints.dead_since_us.is_some_and(|since_us| step.now.mono_us >= since_us + timing.remove_us);
        // Without a new entry, the last write may be that of a snapshot, which the state store needs first.
        let has_work = entries > 0 || (has_waste && self.writes.are_durable());
        let is_due_by_space = has_work && (has_waited || bytes >= timing.checkpoint_bytes);
        let is_asked_for = has_repairs || self.wipes.needs_checkpoint(group);
        let is_due_on_demand = is_asked_for && (entries > 0 || self.writes.are_durable());

        self.is_whole_wanted() || is_due_by_count || is_due_by_space || is_due_on_demand
    }

    /// Hands the changed records to the state store, with the bodies that it has to gain or to drop.
    pub(crate) fn start_checkpoint(&mut self, group: &Group, step: &mut Step, mut changes: Vec<Change>) {
        // The pieces of a snapshot are read from a complete state store.
        let whole = self.is_whole_wanted() || group.raft.sends_pieces();
        let timing = &group.setup.timing;
        let ids_max = timing.checkpoint_entries.saturating_mul(IDS_PER_ENTRY);
        let body_bytes = group.machine.queue().bytes();
        let applied = group.machine.applied().clone();
        let by_entries = compact_to(&group.raft, applied.index, timing.retain_bytes, timing.checkpoint_entries);
        let by_ids = group.message_ids.entry_of(group.machine.last_id().saturating_sub(ids_max));
        let compact_to = by_entries.max(by_ids).max(self.wipes.checkpoint_started(group));

        // Copy the bodies that the log is about to drop, and delete those of removed messages.
        let bodies_to = if whole { applied.index } else { compact_to };
        let after_id = group.message_ids.last_id(self.checkpoints.bodies_through);
        let through_id = group.message_ids.last_id(bodies_to);
        let live = group.machine.queue().live_bodies(after_id, through_id);
        let body = |id: Index| group.content(id).map(Content::into_stored);
        changes.extend(live.into_iter().map(|id| Change { key: body_key(id), value: body(id) }));
        let dead = std::mem::take(&mut self.checkpoints.dead_bodies);
        changes.extend(dead.into_iter().map(|id| Change { key: body_key(id), value: None }));

        let bodies_through = self.checkpoints.bodies_through.max(bodies_to);
        self.checkpoints = Checkpoints {
            in_flight: Some((applied.index, compact_to)),
            maybe_stored_through: self.checkpoints.maybe_stored_through,
            durable_through: self.checkpoints.durable_through,
            body_bytes,
            ..Checkpoints::new(applied.index, bodies_through)
        };
        if bugs::has(Bug::SnapshotMadeInOneTurn) && self.first_piece.is_some() {
            drop(group.machine.records());
        }
        let group_id = group.setup.group;
        step.effects.checkpoint.push(Checkpoint { group: group_id, meta: applied, changes, whole });
        if let Some(wanted) = self.first_piece.take() {
            step.effects.snapshot_io.push((group_id, SnapshotIo::Read(wanted)));
        }
    }

    /// Compacts the log once a checkpoint is durable. Returns false if a snapshot has made that checkpoint obsolete.
    pub(crate) fn checkpointed(&mut self, group: &mut Group, step: &mut Step, index: Index) -> bool {
        let Some((in_flight, compact_to)) = self.checkpoints.in_flight else { return false };
        if in_flight != index {
            return false;
        }
        self.checkpoints.in_flight = None;
        group.machine.memory.checkpointed();
        group.machine.queue.checkpointed();
        self.checkpoints.durable_through = self.checkpoints.bodies_through;
        self.wipes.checkpointed(group);
        self.compact(group, step, compact_to);
        true
    }

    /// Lets the log drop the entries up to this one, as far as no follower needs them.
    pub(super) fn compact(&mut self, group: &mut Group, step: &mut Step, index: Index) {
        let base = group.raft.base().index;
        if index <= base {
            return;
        }
        let meta = group.raft.compact(index);
        if meta.index > base {
            group.message_ids.compact(meta.index);
            let write = Write { compact: Some(meta), ..empty_write(group) };
            self.write(step, write, None);
        }
    }

    /// Notes what an applied entry adds to the next checkpoint: its bytes, and the messages that it has removed.
    pub(crate) fn entry_applied(&mut self, group: &mut Group, entry: &Entry) {
        let checkpoints = &mut self.checkpoints;
        checkpoints.bytes += entry.data.len();
        let removed = group.machine.queue.take_removed();
        if !removed.is_empty() {
            let stored_through =
                group.message_ids.last_id(checkpoints.bodies_through.max(checkpoints.maybe_stored_through));
            checkpoints.dead_bodies.extend(removed.into_iter().filter(|id| *id <= stored_through));
        }
    }

    /// Whether a backup or a follower waits for a checkpoint with the bodies of all messages.
    fn is_whole_wanted(&self) -> bool {
        self.checkpoints.whole_wanted || self.first_piece.is_some()
    }
}

/// The index up to which the log can be compacted: everything applied, except for the newest entries.
fn compact_to(raft: &Raft, applied: Index, retain_bytes: usize, retain_entries: u64) -> Index {
    let mut bytes = 0;
    let mut index = applied;
    while index > raft.base().index && applied - index < retain_entries {
        bytes += raft.entry(index).map_or(0, |entry| entry.data.len());
        if bytes > retain_bytes {
            break;
        }
        index -= 1;
    }
    index
}
