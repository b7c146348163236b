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

use crate::node::effect::{Piecework, PieceworkDone};
use crate::node::{Replica, Step};

impl Replica {
    /// Hands out raft's requests to the state store.
    pub(crate) fn begin_piecework(
        &mut self,
        step: &mut Step,
        wanted: Option<PieceWanted>,
        discard: bool,
        stage: Option<Stage>,
    ) {
        let group = self.setup.group;
        match wanted {
            // After a checkpoint that completes the state store.
            Some(wanted) if wanted.first => self.member.first_piece = Some(wanted),
            wanted => step.effects.piecework.extend(wanted.map(|wanted| (group, Piecework::Read(wanted)))),
        }
        step.effects.piecework.extend(discard.then_some((group, Piecework::Discard)));
        step.effects.piecework.extend(stage.map(|stage| (group, Piecework::Stage(stage))));
    }

    /// Whether this replica is stalled because the last snapshot did not fit on its disk.
    pub fn lacks_space(&self) -> bool {
        self.member.restoring.is_none() && self.member.no_space_at == Some(self.member.machine.applied().index)
    }

    pub(crate) fn piecework_done(&mut self, step: &mut Step, done: PieceworkDone) {
        let raft = &mut self.member.raft;
        match done {
            PieceworkDone::Read { number, piece } => raft.provide_piece(step.now, number, piece),
            PieceworkDone::Staged { ticket, readable } => raft.staged(step.now, ticket, readable),
            PieceworkDone::NoSpace { ticket } => {
                raft.staged(step.now, ticket, false);
                self.member.no_space_at = Some(self.member.machine.applied().index);
            }
            PieceworkDone::Loaded { records } => {
                if let Some(restoring) = &mut self.member.restoring {
                    restoring.loaded(records);
                }
            }
        }
    }
}
