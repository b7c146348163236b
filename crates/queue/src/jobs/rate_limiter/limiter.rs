//! The arithmetic of one rate: the generic cell rate algorithm (ITU-T I.371).
//!
//! Each delivery moves the time at which the limiter opens by one *interval*. A delivery that comes late, because
//! timers and entries take time, may catch up by a *slack*. The interval is (period + slack) / count, so that no period
//! has more than its count even after catching up. The slack is at most a twentieth of the period, which is all that a
//! busy queue loses.
//!
//! A burst opens the limiter earlier by a *lead*, so that the burst passes at once after an idle time. The limiter is
//! kept until that lead is saved up again, because a subject without a limiter has the whole burst.

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ledger::{Identity, Table};
use trine_protocol::queue::Rate;

use crate::store::side_table::Row;

const SLACK_US_MAX: u64 = 250_000;

/// The interval and the slack of a rate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spacing {
    pub(super) interval_us: u64,
    pub(super) slack_us: u64,
}

impl Spacing {
    pub(crate) fn of(rate: Rate) -> Self {
        let period_us = u64::from(rate.per_ms) * 1_000;
        let slack_us = (period_us / 20).min(SLACK_US_MAX);
        let interval_us = (period_us + slack_us).div_ceil(rate.count.max(1).into());
        Self { interval_us, slack_us }
    }

    /// How many deliveries pass an open limiter at once, if it has saved up its whole slack.
    pub(crate) fn deliveries_at_once(self) -> u64 {
        1 + self.slack_us / self.interval_us
    }

    /// The lead that lets a burst pass at once. The slack lets a part of it pass anyway.
    pub(super) fn lead_us(self, burst: u32) -> u64 {
        let extra_deliveries = u64::from(burst.saturating_sub(1));
        (extra_deliveries * self.interval_us).saturating_sub(self.slack_us)
    }
}

/// The state of the rate and of the hold of one queue, key or tenant. Its times are log times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limiter {
    /// When the rate allows the next delivery.
    rate_us: u64,
    /// When its hold ends.
    pub(super) held_ms: u64,
    /// Whether it blocks deliveries. This is stored, because an entry opens only so many limiters that are due.
    pub(super) closed: bool,
    /// Who pays for it: whoever has asked for its first hold, or sent its first message.
    identity: Identity,
    /// The token of the last deliveries that have used its rate, from feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<u64>,
    /// Under a burst, when the rate would allow the next delivery without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    without_burst_us: Option<u64>,
}

impl Limiter {
    pub(super) fn new(identity: Identity) -> Self {
        Self { identity, ..Self::default() }
    }

    /// When both its rate and its hold allow the next delivery.
    pub(crate) fn opens_ms(&self) -> u64 {
        self.rate_us.div_ceil(1_000).max(self.held_ms)
    }

    /// Whether it opens when its hold ends, and not later because of its rate.
    pub(crate) fn is_on_hold(&self) -> bool {
        self.held_ms >= self.opens_ms()
    }

    /// The time up to which its deliveries have used the rate.
    pub(super) fn used_us(&self) -> u64 {
        self.without_burst_us.unwrap_or(self.rate_us)
    }

    /// Sets the time up to which the rate is used. The limiter opens `lead_us` before that.
    pub(super) fn set_used(&mut self, used_us: u64, lead_us: u64) {
        self.rate_us = used_us.saturating_sub(lead_us);
        self.without_burst_us = None;
        if used_us > 0 && lead_us > 0 {
            self.without_burst_us = Some(used_us);
            // A record can leave out only its last fields. No delivery has the token 0.
            self.token.get_or_insert(0);
        }
    }

    /// From this time on it is as good as no limiter.
    pub(super) fn idle_ms(&self) -> u64 {
        self.used_us().div_ceil(1_000).max(self.held_ms)
    }
}

impl Row for Limiter {
    const LETTER: u8 = b'g';
    const TABLES: &[Table] = &[Table::RateLimiters];

    fn identity(&self) -> &Identity {
        &self.identity
    }

    /// A closed limiter is due when it opens. An open one is removed once its slack is over, at a full second, so that
    /// one entry removes many.
    fn due_ms(&self) -> Option<u64> {
        if self.closed && !bugs::has(Bug::RateOpensLate) {
            return Some(self.opens_ms());
        }
        Some((self.idle_ms() + SLACK_US_MAX / 1_000).next_multiple_of(1_000))
    }
}
