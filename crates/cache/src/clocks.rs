//! The clocks by which values expire.
//!
//! A value's expiry is one number. From [`ELAPSED_BASE_MS`] on it is an instant of elapsed time, which counts the
//! outages of all replicas. A lower one is an instant of log time: the value was written below feature level 4, or
//! while elapsed time might still jump, as by the last outage. From [`EPHEMERAL_BASE`] on the number is no instant, but
//! stands for the grant of a lock with which the value ends.

use std::collections::BTreeSet;

/// Log time and the longest time to live stay far below this: 8,900 years.
pub(super) const ELAPSED_BASE_MS: u64 = 1 << 48;
/// Elapsed time stays far below this.
pub(super) const EPHEMERAL_BASE: u64 = 1 << 63;

/// An instant at the leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clocks {
    /// Log time.
    pub log_ms: u64,
    /// Elapsed time.
    pub elapsed_ms: u64,
    /// The outage that elapsed time is about to count, by a wall clock that may still leap.
    pub uncounted_ms: u64,
}

impl Clocks {
    /// The instant so much later.
    pub(super) fn after(self, ms: u64) -> Self {
        Self { log_ms: self.log_ms + ms, elapsed_ms: self.elapsed_ms.saturating_add(ms), ..self }
    }

    /// The same instant, plus an outage that the wall clock suggests and elapsed time does not include yet.
    pub(super) fn including_uncounted_outage(self) -> Self {
        Self { elapsed_ms: self.elapsed_ms.saturating_add(self.uncounted_ms), uncounted_ms: 0, ..self }
    }

    /// The time until an expiry; None for a value without a time to live.
    pub(super) fn left_ms(self, expires_ms: u64) -> Option<u64> {
        match expires_ms {
            0 | EPHEMERAL_BASE.. => None,
            1..ELAPSED_BASE_MS => Some(expires_ms.saturating_sub(self.log_ms)),
            _ => Some((expires_ms - ELAPSED_BASE_MS).saturating_sub(self.elapsed_ms)),
        }
    }

    /// Whether a value with this expiry has expired.
    pub fn is_past(self, expires_ms: u64) -> bool {
        self.left_ms(expires_ms) == Some(0)
    }

    /// The keys among these that have expired.
    pub(super) fn overdue(self, expiring: &BTreeSet<(u64, String)>) -> impl Iterator<Item = &String> {
        let base = (ELAPSED_BASE_MS, String::new());
        let by_clock = [expiring.range(..&base), expiring.range(&base..)].into_iter();
        by_clock
            .flat_map(move |keys| keys.take_while(move |(expires_ms, _)| self.is_past(*expires_ms)))
            .map(|(_, key)| key)
    }
}
