//! The times for which the group had no leader. Log time leaves them out, and an age that people read must not.

use serde::{Deserialize, Serialize};

use super::Store;
use super::side_table::Row;

/// A shorter outage is forgotten when the next term begins.
const OUTAGE_MS_MIN: u64 = 1_000;
/// One more evicts the oldest.
const OUTAGES_MAX: usize = 256;

/// The length of an outage in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage(u64);

impl Row for Outage {
    const LETTER: u8 = b'0';
}

impl Store {
    /// Notes that elapsed time has gained so much on log time since the entry with this log time.
    #[inline]
    pub(crate) fn note_outage(&mut self, log_ms: u64, gained_ms: u64, begins_term: bool) {
        if (begins_term || gained_ms >= OUTAGE_MS_MIN) && self.rules.remembers_outages {
            self.add_outage(log_ms, gained_ms, begins_term);
        }
    }

    /// After an outage of all nodes, a leader learns its length only once it trusts its wall clock. So each term begins
    /// with a row, to which its later gains belong.
    #[cold]
    fn add_outage(&mut self, log_ms: u64, gained_ms: u64, begins_term: bool) {
        let newest = self.outages.range(..).next_back().map(|(log_ms, outage)| (*log_ms, *outage));
        let log_ms = match newest {
            Some((term_ms, _)) if !begins_term => term_ms,
            Some((term_ms, Outage(ms))) if ms < OUTAGE_MS_MIN => {
                self.outages.remove(&term_ms);
                log_ms
            }
            _ => log_ms,
        };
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
