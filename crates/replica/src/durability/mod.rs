//! What a replica writes to its disk: the log, checkpoints of the state, and the snapshots that it receives.
//!
//! | module | job |
//! | --- | --- |
//! | `writes` | numbers the writes to the log, and follows them until they are durable |
//! | `checkpoint` | writes the changed records to the state store, and compacts the log behind them |
//! | `pieces`, `restoring` | send a snapshot to a follower, and load it there |
//! | `wipe` | takes erased data out of the state store and the log |
//!
//! # Invariants
//! - No entry is compacted before a durable checkpoint has its changes, and the bodies of its messages.
//! - No checkpoint is written while a snapshot is being restored.

mod checkpoint;
mod pieces;
mod restoring;
mod wipe;
mod writes;

use crate::group::Group;
use checkpoint::Checkpoints;
use restoring::Restoring;
use trine_primitives::ids::Index;
use trine_raft::PieceWanted;
pub use wipe::WipeStatus;
use wipe::Wipes;
use writes::Writes;

#[derive(Debug)]
pub(crate) struct Durability {
    /// Writes to the log that are not durable yet.
    writes: Writes,
    /// The changes that the state store lacks.
    checkpoints: Checkpoints,
    /// The snapshot from the leader that will replace the machine.
    restoring: Option<Restoring>,
    /// A follower needs a snapshot, and the checkpoint that it begins with has not left yet.
    first_piece: Option<PieceWanted>,
    /// The last applied entry when a snapshot did not fit on the disk.
    no_space_at: Option<Index>,
    wipes: Wipes,
}

impl Durability {
    /// `group` is as the node has found it on disk.
    pub(crate) fn new(group: &Group) -> Self {
        Self {
            writes: Writes::default(),
            checkpoints: Checkpoints::new(group.machine.applied().index, group.raft.base().index),
            restoring: None,
            first_piece: None,
            no_space_at: None,
            wipes: Wipes::default(),
        }
    }

    /// Whether no write is under way, and no snapshot is being restored.
    pub(crate) fn rests(&self) -> bool {
        self.writes.are_durable() && self.restoring.is_none()
    }

    /// Whether a write or a checkpoint is not durable yet.
    pub(crate) fn is_writing(&self) -> bool {
        !self.writes.are_durable() || self.checkpoints.is_in_flight()
    }

    pub(crate) fn check_invariants(&self, group: &Group) {
        self.checkpoints.check_invariants(group.raft.base().index);
        assert_eq!(self.restoring.is_some(), group.is_restoring, "the group knows of the restore");
        assert!(!(group.is_restoring && self.checkpoints.is_in_flight()), "a checkpoint during a restore");
    }
}
