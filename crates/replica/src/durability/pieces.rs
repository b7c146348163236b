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

use trine_primitives::ids::Now;
use trine_raft::{PieceWanted, Stage};

use crate::durability::Durability;
use crate::effect::SnapshotIo;
use crate::group::Group;
use crate::recovered::Records;
use crate::step::Step;

impl Durability {
    /// Hands out raft's requests to the state store.
    pub(crate) fn begin_snapshot_io(
        &mut self,
        group: &Group,
        step: &mut Step,
        wanted: Option<PieceWanted>,
        discard: bool,
        stage: Option<Stage>,
    ) {
        let group_id = group.setup.group;
        match wanted {
            // The first piece is read only after a checkpoint that completes the state store.
            Some(wanted) if wanted.first => self.first_piece = Some(wanted),
            Some(wanted) => step.effects.snapshot_io.push((group_id, SnapshotIo::Read(wanted))),
            None => {}
        }
        if discard {
            step.effects.snapshot_io.push((group_id, SnapshotIo::Discard));
        }
        if let Some(stage) = stage {
            step.effects.snapshot_io.push((group_id, SnapshotIo::Stage(stage)));
        }
    }

    /// Whether this replica is stalled because the last snapshot did not fit on its disk.
    pub(crate) fn lacks_space(&self, group: &Group) -> bool {
        self.restoring.is_none() && self.no_space_at == Some(group.machine.applied().index)
    }

    /// Notes that a piece did not fit on the disk.
    pub(crate) fn piece_refused(&mut self, group: &mut Group, now: Now, ticket: u64) {
        group.raft.staged(now, ticket, false);
        self.no_space_at = Some(group.machine.applied().index);
    }

    pub(crate) fn snapshot_given_up(&mut self) {
        self.no_space_at = None;
    }

    /// Accepts the records of a staged snapshot.
    pub(crate) fn loaded(&mut self, records: Records) {
        if let Some(restoring) = &mut self.restoring {
            restoring.loaded(records);
        }
    }
}
