//! The times for which the group had no leader. Log time leaves them out, and an age that people read must not.

use serde::{Deserialize, Serialize};

use super::Store;
use super::side_table::Row;

/// A shorter outage is not remembered.
const OUTAGE_MS_MIN: u64 = 1_000;
/// One more evicts the oldest.
const OUTAGES_MAX: usize = 256;

/// The length of an outage, and the term that has followed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage {
    ms: u64,
    term: u64,
}

impl Row for Outage {
    const LETTER: u8 = b'0';
}

impl Store {
    /// Notes that elapsed time has gained so much on log time after this log time, in a term of the group.
    ///
    /// A leader learns the length of an outage of all nodes only once it trusts its wall clock. So the first command of
    /// each term leaves an empty row, to which the gains of that term belong.
    #[inline]
    pub(crate) fn note_outage(&mut self, log_ms: u64, gained_ms: u64, term: u64, is_command: bool) {
        let gained_ms = if gained_ms >= OUTAGE_MS_MIN { gained_ms } else { 0 };
        if (is_command || gained_ms > 0) && self.rules.remembers_outages {
            let newest = self.outages.range(..).next_back().map(|(log_ms, outage)| (*log_ms, *outage));
            if gained_ms > 0 || newest.is_none_or(|(_, outage)| outage.term != term) {
                self.add_outage(newest, log_ms, Outage { ms: gained_ms, term });
            }
        }
    }

    #[cold]
    fn add_outage(&mut self, newest: Option<(u64, Outage)>, mut log_ms: u64, outage: Outage) {
        match newest {
            Some((marked_ms, newest)) if newest.term == outage.term => log_ms = marked_ms,
            Some((marked_ms, Outage { ms: 0, .. })) => {
                self.outages.remove(&marked_ms);
            }
            Some((marked_ms, _)) => log_ms = log_ms.max(marked_ms),
            None => {}
        }
        let earlier_ms = self.outages.get(&log_ms).map_or(0, |earlier| earlier.ms);
        self.outages.insert(log_ms, Outage { ms: earlier_ms.saturating_add(outage.ms), ..outage });
        let oldest = self.outages.iter().next().map(|(log_ms, _)| *log_ms);
        if let Some(oldest) = oldest.filter(|_| self.outages.len() > OUTAGES_MAX) {
            self.outages.remove(&oldest);
        }
    }

    /// An age in log time, plus the outages within it.
    pub(crate) fn with_outages(&self, now_ms: u64, age_ms: u64) -> u64 {
        let within = self.outages.range(now_ms.saturating_sub(age_ms)..);
        within.fold(age_ms, |age_ms, (_, outage)| age_ms.saturating_add(outage.ms))
    }
}
