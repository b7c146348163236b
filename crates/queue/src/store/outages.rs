//! The times for which the group had no leader. Log time leaves them out, and an age that people read must not.

use serde::{Deserialize, Serialize};

use super::Store;
use super::side_table::Row;

/// A shorter outage is not remembered.
const OUTAGE_MS_MIN: u64 = 1_000;
/// An older empty row belongs to no later gain.
const MARK_MS_MAX: u64 = 30_000;
/// One more evicts the oldest.
const OUTAGES_MAX: usize = 256;

/// The length of an outage in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage(u64);

impl Row for Outage {
    const LETTER: u8 = b'0';
}

impl Store {
    /// Notes that elapsed time has gained so much on log time since the entry with this log time. `awaits_gap` says that
    /// the leader has yet to learn how long all nodes were down.
    #[inline]
    pub(crate) fn note_outage(&mut self, log_ms: u64, gained_ms: u64, awaits_gap: bool) {
        let gained_ms = if gained_ms >= OUTAGE_MS_MIN { gained_ms } else { 0 };
        if (awaits_gap || gained_ms > 0) && self.rules.remembers_outages {
            self.add_outage(log_ms, gained_ms);
        }
    }

    /// A leader learns the length of an outage of all nodes only once it trusts its wall clock. The first command before
    /// that leaves an empty row, which marks where the outage was.
    #[cold]
    fn add_outage(&mut self, mut log_ms: u64, gained_ms: u64) {
        let newest = self.outages.range(..).next_back().map(|(log_ms, outage)| (*log_ms, *outage));
        if let Some((marked_ms, Outage(0))) = newest {
            if log_ms > marked_ms + MARK_MS_MAX {
                self.outages.remove(&marked_ms);
            } else if gained_ms == 0 {
                return;
            } else {
                log_ms = marked_ms;
            }
        }
        let earlier_ms = self.outages.get(&log_ms).map_or(0, |Outage(ms)| *ms);
        self.outages.insert(log_ms, Outage(earlier_ms.saturating_add(gained_ms)));
        let oldest = self.outages.iter().next().map(|(log_ms, _)| *log_ms);
        if let Some(oldest) = oldest.filter(|_| self.outages.len() > OUTAGES_MAX) {
            self.outages.remove(&oldest);
        }
    }

    /// An age in log time, plus the outages within it.
    pub(crate) fn with_outages(&self, now_ms: u64, age_ms: u64) -> u64 {
        let within = self.outages.range(now_ms.saturating_sub(age_ms)..);
        within.fold(age_ms, |age_ms, (_, Outage(ms))| age_ms.saturating_add(*ms))
    }
}
