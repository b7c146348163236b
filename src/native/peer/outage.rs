//! Decides how a lost connection to a peer is logged. A restart or an admission takes seconds and needs no operator, so
//! only an outage that lasts is a warning.

use tracing::Level;

/// An outage that lasts this long is a warning.
const WARN_AFTER_US: u64 = 10_000_000;
/// Time between two warnings with the same reason.
const WARN_EVERY_US: u64 = 60_000_000;

/// The time from one failed attempt to the next working connection.
#[derive(Debug)]
pub(super) struct Outage {
    pub(super) since_us: u64,
    next_warning_us: u64,
    reason: String,
}

impl Outage {
    pub(super) fn new(now_us: u64) -> Self {
        Self { since_us: now_us, next_warning_us: now_us + WARN_AFTER_US, reason: String::new() }
    }

    /// Whether a connection that was made at `connected_us` has lasted long enough to end an outage. A link that flaps
    /// stays in one outage, and so becomes a warning.
    pub(super) fn is_ended_by(connected_us: u64, now_us: u64) -> bool {
        now_us >= connected_us + WARN_AFTER_US
    }

    /// The level of the line for a failed attempt; None if the line would say nothing new.
    pub(super) fn level(&self, reason: &str, now_us: u64) -> Option<Level> {
        let level = if now_us >= self.since_us + WARN_AFTER_US { Level::WARN } else { Level::INFO };
        (self.reason != reason || now_us >= self.next_warning_us).then_some(level)
    }

    /// Notes that the line was written.
    pub(super) fn logged(&mut self, reason: String, now_us: u64) {
        self.reason = reason;
        if now_us >= self.next_warning_us {
            self.next_warning_us = now_us + WARN_EVERY_US;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_logged_once_and_an_outage_that_lasts_once_a_minute() {
        let mut outage = Outage::new(0);
        let lines = (0..140).filter_map(|second| {
            let reason = if (1..100).contains(&second) { "refused" } else { "closed" };
            let level = outage.level(reason, second * 1_000_000)?;
            outage.logged(reason.to_owned(), second * 1_000_000);
            Some((second, level == Level::WARN))
        });
        assert_eq!(Vec::from_iter(lines), [(0, false), (1, false), (10, true), (70, true), (100, true), (130, true)]);
    }
}
