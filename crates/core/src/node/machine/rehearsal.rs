//! A rehearsal of the next upgrade: a command, a field and a record that no released build can read.
//!
//! When the next feature level is released, it is too late to find out that clusters cannot be upgraded to it. So this
//! build has one more level, [`level::REHEARSAL`], without any function. Only a node that is set to rehearse writes it.
//! Tests and the simulator run such nodes beside others, and raise the level.
//!
//! | new | where |
//! | --- | --- |
//! | a command | [`Command::Rehearse`], from each leader every half second |
//! | a field | [`Once::rehearsed`](crate::node::Once), in each command of a session |
//! | a record | [`KEY`], with the number of both |

use crate::bugs::{self, Bug};
use crate::level;
use crate::node::machine::command::Command;
use crate::node::{Replica, Step};
use crate::record::{self, prefix};

/// Key of the rehearsal's record.
pub const KEY: &[u8] = &[prefix::META, b'a', b'h', b'e', b'a', b'd'];

/// Interval of the commands.
const EVERY_US: u64 = 500_000;

impl Replica {
    /// Whether this node writes data that only the next version can read.
    pub(crate) fn rehearses(&self) -> bool {
        let reads = self.setup.build.level_max >= level::REHEARSAL;
        reads && (self.roster.level() >= level::REHEARSAL || bugs::has(Bug::NewLevelWrittenEarly))
    }

    /// Proposes a command that only the next version can read, if this node leads.
    pub(crate) fn tick_rehearsal(&mut self, step: &mut Step) {
        if !self.rehearses() || !self.leads() || step.now.mono_us < self.upkeep.rehearsal_us {
            return;
        }
        self.upkeep.rehearsal_us = step.now.mono_us + EVERY_US;
        // If the log is full, the next tick tries again.
        let _ = self.member.raft.propose(step.now, record::encode(&Command::Rehearse).into());
    }
}
