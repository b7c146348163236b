//! Snapshots in pieces: passes them between raft and the state store.
//!
//! ```text
//!   leader:    checkpoint with every body ──▶ read a piece ──▶ raft sends it ──▶ read the next ── ... ──▶ the last one
//!                                              ▲ checkpoints go on: what they change is read again
//!   follower:  raft receives a piece ──▶ stage it ──▶ answer ── ... ──▶ load what is staged into a new machine (`restoring`)
//! ```
//!
//! # Invariants
//! - While pieces are read, each checkpoint completes the state store: it writes the bodies of all messages. So
//!   whichever checkpoint was the last before the last piece, the state as of that checkpoint is complete.

use crate::raft::{PieceWanted, Stage};

use crate::node::effect::{SnapshotIo, SnapshotIoDone};
use crate::node::{Replica, Step};

impl Replica {
    /// Hands out raft's requests to the state store.
    pub(crate) fn begin_snapshot_io(
        &mut self,
        step: &mut Step,
        wanted: Option<PieceWanted>,
        discard: bool,
        stage: Option<Stage>,
    ) {
        let group = self.setup.group;
        match wanted {
            // The first piece is read only after a checkpoint that completes the state store.
            Some(wanted) if wanted.first => self.member.first_piece = Some(wanted),
            Some(wanted) => step.effects.snapshot_io.push((group, SnapshotIo::Read(wanted))),
            None => {}
        }
        if discard {
            step.effects.snapshot_io.push((group, SnapshotIo::Discard));
        }
        if let Some(stage) = stage {
            step.effects.snapshot_io.push((group, SnapshotIo::Stage(stage)));
        }
    }

    /// Whether this replica is stalled because the last snapshot did not fit on its disk.
    pub fn lacks_space(&self) -> bool {
        self.member.restoring.is_none() && self.member.no_space_at == Some(self.member.machine.applied().index)
    }

    pub(crate) fn snapshot_io_done(&mut self, step: &mut Step, done: SnapshotIoDone) {
        let raft = &mut self.member.raft;
        match done {
            SnapshotIoDone::Read { number, piece } => raft.provide_piece(step.now, number, piece),
            SnapshotIoDone::ReadUpToDamage { number, piece, id } => self.hold_piece(step, number, piece, id),
            SnapshotIoDone::Scrubbed { last, bytes } => self.scrubbed(step, last, bytes),
            SnapshotIoDone::ScrubbedUpToDamage { id } => self.scrubbed_up_to_damage(step, id),
            SnapshotIoDone::Staged { ticket, readable } => raft.staged(step.now, ticket, readable),
            SnapshotIoDone::NoSpace { ticket } => {
                raft.staged(step.now, ticket, false);
                self.member.no_space_at = Some(self.member.machine.applied().index);
            }
            SnapshotIoDone::Loaded { records } => {
                if let Some(restoring) = &mut self.member.restoring {
                    restoring.loaded(records);
                }
            }
        }
    }
}
