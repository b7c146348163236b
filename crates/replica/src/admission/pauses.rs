//! Holds sends and cache writes back for a fifth of the time while a restarted node catches up.
//!
//! A follower applies entries hardly faster than a saturated leader makes them, so it would gain very slowly. Only the
//! follower knows how far it has applied. So it asks the other replicas for pauses, for a limited time after its start.
//! A node whose disk is too slow to keep up therefore slows its groups only for that time.

/// The length of a pause.
const PAUSE_US: u64 = 100_000;
/// The shortest time from the start of one pause to that of the next.
const PERIOD_US: u64 = 5 * PAUSE_US;

/// The pauses of one replica, in monotonic time.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    until_us: u64,
    next_us: u64,
}

impl Pauses {
    /// Begins a pause, unless it is too soon after the last one.
    pub(super) fn ask(&mut self, now_us: u64) {
        if now_us >= self.next_us {
            *self = Self { until_us: now_us + PAUSE_US, next_us: now_us + PERIOD_US };
        }
    }

    #[inline]
    pub(super) fn is_pausing(&self, now_us: u64) -> bool {
        now_us < self.until_us
    }
}
