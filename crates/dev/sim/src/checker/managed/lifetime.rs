//! How long a message lives, measured by inaccurate clocks.
//!
//! A time to live counts in the log's elapsed time, which runs with the leader's monotonic clock. A new leader may
//! continue late, and after all replicas were down elapsed time goes on by what the wall clocks say: early by their error
//! at most.

use crate::checker::deliveries::Message;
use crate::checker::lasts_us;
use crate::swarm::RATE_PPM_MAX;

/// Both readings are truncated to milliseconds.
const ROUNDING_US: u64 = 2_000;

/// How inaccurate the wall clocks are.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WallClocks {
    /// The largest error in either direction, without the drift since the run began.
    pub(super) error_us: u64,
    /// When the group's newest leader was elected.
    pub(super) led_since_us: u64,
}

impl WallClocks {
    /// The largest error of the time between two instants, as one monotonic clock reads them.
    fn drift_us(from_us: u64, to_us: u64) -> u64 {
        to_us.saturating_sub(from_us) * RATE_PPM_MAX / 1_000_000 + ROUNDING_US
    }

    /// The same if two wall clocks read them.
    fn doubt_us(self, from_us: u64, to_us: u64) -> u64 {
        2 * self.error_us + (from_us + to_us) * RATE_PPM_MAX / 1_000_000 + ROUNDING_US
    }
}

impl Message {
    /// Whether its time to live has certainly ended for an entry that is made at that time or later: only while the
    /// group keeps its leader. The age limit is never certain, because log time may stand still.
    pub(super) fn is_over(&self, walls: WallClocks, at_us: u64) -> bool {
        let Some(known_us) = self.known_us.filter(|_| self.options.ttl_ms > 0) else { return false };
        let one_leader = self.sent_us >= walls.led_since_us;
        one_leader && at_us >= known_us + WallClocks::drift_us(known_us, at_us) + self.options.ttl_ms * 1_000
    }

    /// Whether its lifetime may have ended by that time, in a queue with this age limit (0 for none).
    pub(super) fn may_be_over(&self, walls: WallClocks, age_ms_max: u64, at_us: u64) -> bool {
        let by_ttl = self.options.ttl_ms > 0
            && at_us + walls.doubt_us(self.sent_us, at_us) >= self.sent_us + self.options.ttl_ms * 1_000;
        let by_age = age_ms_max > 0 && at_us >= self.sent_us + lasts_us(age_ms_max as u32);
        by_ttl || by_age
    }
}
