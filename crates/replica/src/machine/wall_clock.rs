//! The wall clock's offset from elapsed time, as the log and the state store have it. `leader::wall_clock` writes it.

use trine_primitives::record::{self, prefix};
use trine_raft::Entry;

use crate::machine::command::Command;

pub(crate) const KEY: &[u8] = &[prefix::META, b'd', b'a', b't', b'e'];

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
