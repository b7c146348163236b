//! Holds sends and cache writes back for a fifth of the time while a restarted node catches up.
//!
//! A follower applies entries hardly faster than a saturated leader makes them, so it would gain very slowly. Only the
//! follower knows how far it has applied. So it asks the other replicas for pauses, for a limited time after its start.
//! A node whose disk is too slow to keep up therefore slows its groups only for that time.

/// The length of a pause.
const PAUSE_US: u64 = 100_000;
/// The shortest time from the start of one pause to that of the next.
const PERIOD_US: u64 = 5 * PAUSE_US;
/// A follower easily outruns less work than this in a period, which is about 250 small sends.
const BUSY_BYTES_MIN: u64 = 256 * 1024;

/// The pauses of one replica, in monotonic time.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    until_us: u64,
    period_began_us: u64,
    /// The cost of the work that was admitted since then.
    period_bytes: u64,
}

impl Pauses {
    #[inline]
    pub(super) fn note_admitted(&mut self, bytes: u64) {
        self.period_bytes += bytes;
    }

    /// Begins a pause if the last period is over, and was a busy one.
    pub(super) fn ask(&mut self, now_us: u64) {
        let periods = now_us.saturating_sub(self.period_began_us) / PERIOD_US;
        let Some(bytes_per_period) = self.period_bytes.checked_div(periods) else { return };
        let pause_us = if bytes_per_period >= BUSY_BYTES_MIN { PAUSE_US } else { 0 };
        *self = Self { until_us: now_us + pause_us, period_began_us: now_us, period_bytes: 0 };
    }

    /// Ends the pause early if it could cost a request its time, which ends at `latest_us`.
    pub(super) fn spare(&mut self, latest_us: u64) {
        if latest_us < self.until_us + PAUSE_US {
            self.until_us = 0;
        }
    }

    #[inline]
    pub(super) fn is_pausing(&self, now_us: u64) -> bool {
        now_us < self.until_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ticks with a pause, of 100 ticks of 20 ms in each of which a peer asks.
    fn paused_ticks(bytes_per_tick: u64) -> usize {
        let mut pauses = Pauses::default();
        let is_paused = |tick: &u64| {
            pauses.note_admitted(bytes_per_tick);
            pauses.ask(tick * 20_000);
            pauses.is_pausing(tick * 20_000)
        };
        (25..125).filter(is_paused).count()
    }

    #[test]
    fn a_busy_replica_pauses_for_a_fifth_of_the_time_and_a_quiet_one_not_at_all() {
        assert_eq!(paused_ticks(BUSY_BYTES_MIN), 20);
        assert_eq!(paused_ticks(5_000), 0);
    }
}
