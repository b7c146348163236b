//! Writes the wall clock's offset to the log, for messages that are scheduled for a wall-clock time.
//!
//! Entries carry elapsed time, which setting a clock cannot change (`raft::log_clock`). So the leader of each group
//! proposes the offset of its wall clock from elapsed time: once, and again when the offset has changed.
//!
//! # Invariants
//! - If a wall clock jumps, the log learns of it only after the clock has kept the new time for a while
//!   (`raft::wall_clock`).
//! - Until the log knows the offset, the leader converts a message's wall-clock time to a delay. Setting the clock
//!   later has no effect on that delay.
//!
//! # Caveats
//! - If the clocks of two leaders differ, so do their offsets.

use trine_primitives::record;

use crate::group::Group;
use crate::leader::Leadership;
use crate::machine::command::Command;
use crate::step::Step;

/// A difference that is not worth an entry.
const NEAR_MS: u64 = 20;

impl Leadership {
    /// Proposes the wall clock's offset from elapsed time, if this node leads and the log lacks it.
    pub(super) fn tick_wall_clock(&mut self, group: &mut Group, step: &mut Step) {
        let now_us = step.now.mono_us;
        if now_us < self.standby.wall_clock_us || !group.is_settled() {
            return;
        }
        if !group.leads() {
            return;
        }
        let known_ms = group.machine.wall_offset_ms();
        // Raft starts with the newest offset on its disk, whose entry may have been deleted since.
        group.raft.set_wall_offset(known_ms.unwrap_or(0));
        let Some(ahead_ms) = group.raft.wall_offset_ms(step.now) else { return };
        if known_ms.is_none_or(|known_ms| known_ms.abs_diff(ahead_ms) > NEAR_MS) {
            self.standby.wall_clock_us = now_us + group.setup.timing.resend_us;
            // If the log is full, a later tick tries again.
            let _ = group.raft.propose(step.now, record::encode(&Command::Date(ahead_ms)).into());
        }
    }
}
