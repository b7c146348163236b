//! Writes the wall clock's offset to the log, for messages that are scheduled for a wall-clock time.
//!
//! Entries carry elapsed time, which setting a clock cannot change (`raft::log_clock`). So the leader of each group
//! proposes the offset of its wall clock from elapsed time: once, and again when the offset has changed.
//!
//! # Invariants
//! - If a wall clock jumps, the log learns of it only after the clock has kept the new time for a while
//!   (`raft::wall_clock`).
//! - Nothing of this is written before the cluster has feature level [`level::WALL_CLOCK`]. Until the log knows the
//!   offset, the leader converts a message's wall-clock time to a delay. Setting the clock later has no effect on that
//!   delay.
//!
//! # Caveats
//! - If the clocks of two leaders differ, so do their offsets.

use crate::level;
use crate::raft::Entry;
use crate::record::{self, prefix};

use crate::node::machine::command::Command;
use crate::node::{Replica, Step};

pub(crate) const KEY: &[u8] = &[prefix::META, b'd', b'a', b't', b'e'];

/// A difference that is not worth an entry.
const NEAR_MS: u64 = 20;

/// Largest size of a `Date` entry.
const ENTRY_BYTES_MAX: usize = 32;

/// The offset in the newest of these entries that has one.
pub(crate) fn newest_in(entries: &[Entry]) -> Option<i64> {
    // Longer entries need not be decoded.
    let mut short = entries.iter().rev().filter(|entry| entry.data.len() <= ENTRY_BYTES_MAX);
    short.find_map(|entry| match record::decode(&[], &entry.data) {
        Ok(Command::Date(ahead_ms)) => Some(ahead_ms),
        _ => None,
    })
}

impl Replica {
    /// Proposes the wall clock's offset from elapsed time, if this node leads and the log lacks it.
    pub(crate) fn tick_wall_clock(&mut self, step: &mut Step) {
        let now_us = step.now.mono_us;
        if self.roster.level() < level::WALL_CLOCK
            || now_us < self.upkeep.wall_clock_us
            || !self.leader_view(step.now).settled
        {
            return;
        }
        if !self.leads() {
            return;
        }
        let Some(ahead_ms) = self.member.raft.wall_offset_ms(step.now) else { return };
        let known_ms = self.member.machine.wall_offset_ms();
        if known_ms.is_none_or(|known_ms| known_ms.abs_diff(ahead_ms) > NEAR_MS) {
            self.upkeep.wall_clock_us = now_us + self.setup.timing.resend_us;
            // If the log is full, a later tick tries again.
            let _ = self.member.raft.propose(step.now, record::encode(&Command::Date(ahead_ms)).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_offset_in_a_log_counts() {
        let commands = [Command::Date(i64::MIN), Command::Date(7), Command::Tick];
        let entry = |(index, command): (u64, &Command)| {
            let data = record::encode(command).into();
            Entry { index, term: 1, log_ms: 0, elapsed_ms: 0, data, membership: None }
        };
        let entries: Vec<Entry> = (1..).zip(&commands).map(entry).collect();
        assert_eq!(newest_in(&entries), Some(7));
        assert_eq!((newest_in(&entries[..1]), newest_in(&entries[2..])), (Some(i64::MIN), None));
    }
}
