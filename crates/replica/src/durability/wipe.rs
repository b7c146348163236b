//! A replica's part in a *wipe*, by which a node removes the bytes of erased jobs from its files.
//!
//! ```text
//!   a checkpoint with all changes ──▶ checkpoints that write the cache's cells again ──▶ the log is compacted
//! ```
//! Neither the state store nor the log then has a live record with erased data, and the node replaces their files. The
//! cells are written again because a deleted result stays in its slab until that is cleaned.

use trine_primitives::ids::Index;

use crate::durability::Durability;
use crate::group::Group;
use crate::step::Step;

/// For so long, a follower may still catch up from the leader's archive, which has the compacted entries.
const ARCHIVE_US_MAX: u64 = 10_000_000;

/// How far a replica has come with its erasures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WipeStatus {
    /// Changes whenever the node's files may have got erased data. 0 if they never have.
    pub erased: Index,
    /// Equals `erased` once no record of the state store has such data.
    pub stored: Index,
    /// Equals `erased` once no entry of the log has any either.
    pub compacted: Index,
}

#[derive(Debug, Default)]
pub(super) struct Wipes {
    /// The wipe whose checkpoints are not over.
    under_way: Option<(Wipe, Stage)>,
    /// The last one whose checkpoints are.
    stored: Wipe,
    compacted: Index,
    /// Since when that one waits only for the archive.
    archived_us: Option<u64>,
    /// The last entry of the newest snapshot. It may come from a leader that has not wiped its state yet.
    installed: Index,
}

#[derive(Clone, Copy, Debug, Default)]
struct Wipe {
    erased: Index,
    /// The last entry that was applied when it began.
    through: Index,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Begun,
    /// The checkpoint with the changes so far is not durable yet.
    Flushing,
    Rewriting,
    /// The same for the checkpoint that removes the old slabs.
    Finishing,
}

impl Wipes {
    /// Whether the wipe needs a checkpoint now. At first it waits for the entries that remove erased events.
    pub(super) fn needs_checkpoint(&self, group: &Group) -> bool {
        self.under_way.is_some_and(|(_, stage)| stage != Stage::Begun || !group.machine.queue().has_erased_events())
    }

    /// Notes that a checkpoint has taken the changes. Returns the entry up to which it has to let the log go.
    pub(super) fn checkpoint_started(&mut self, group: &Group) -> Index {
        let is_wanted = self.needs_checkpoint(group);
        let Some((wipe, stage)) = self.under_way.as_mut().filter(|_| is_wanted) else { return 0 };
        if *stage == Stage::Begun {
            *stage = Stage::Flushing;
        } else if !group.machine.memory().is_rewriting_slabs() {
            *stage = Stage::Finishing;
        }
        wipe.through
    }

    pub(super) fn checkpointed(&mut self, group: &mut Group) {
        let Some((wipe, stage)) = &mut self.under_way else { return };
        if *stage == Stage::Flushing {
            group.machine.memory.rewrite_all_slabs();
            *stage = if group.machine.memory().is_rewriting_slabs() { Stage::Rewriting } else { Stage::Finishing };
        }
        if *stage == Stage::Finishing {
            self.stored = *wipe;
            self.under_way = None;
        }
    }

    /// A snapshot replaces the state, so a wipe has to begin again.
    pub(super) fn state_replaced(&mut self, index: Index) {
        *self = Self { installed: index, ..Self::default() };
    }
}

impl Durability {
    pub(crate) fn wipe_status(&self, group: &Group) -> WipeStatus {
        let erased = match group.machine.queue().last_erasure() {
            // A node that has given the group up hears of no further erasure, so it wipes all that it had.
            _ if group.machine.is_discarded => Index::MAX,
            0 => 0,
            last => last.max(self.wipes.installed),
        };
        WipeStatus { erased, stored: self.wipes.stored.erased, compacted: self.wipes.compacted }
    }

    /// Begins a wipe, unless one is under way or nothing was erased since the last.
    pub(crate) fn begin_wipe(&mut self, group: &Group) {
        let WipeStatus { erased, stored, .. } = self.wipe_status(group);
        if erased == stored || self.wipes.under_way.is_some() || self.restoring.is_some() {
            return;
        }
        if !group.machine.is_discarded {
            self.wipes.under_way = Some((Wipe { erased, through: group.machine.applied().index }, Stage::Begun));
        } else if self.writes.are_durable() {
            self.wipes.stored = Wipe { erased, through: 0 };
        }
    }

    /// Compacts the log for the last wipe. Raft keeps entries while a follower receives a snapshot, so that may take
    /// several tries.
    pub(crate) fn continue_wipe(&mut self, group: &mut Group, step: &mut Step) {
        let Wipe { erased, through } = self.wipes.stored;
        if self.wipes.compacted == erased {
            return;
        }
        self.compact(group, step, through);
        if group.raft.base().index < through {
            return;
        }
        if group.raft.has_archived(through) {
            if step.now.mono_us < *self.wipes.archived_us.get_or_insert(step.now.mono_us) + ARCHIVE_US_MAX {
                return;
            }
            group.raft.give_up_archive();
        }
        (self.wipes.compacted, self.wipes.archived_us) = (erased, None);
    }
}
