//! The model of one rate, for a queue, a key or a tenant: it is not exceeded, and nine tenths of it can be used.

use trine_protocol::queue::Rate;

use crate::checker::Check;

/// A consumer that is this late, as after two polls of the leader's timers, loses nothing of the rate.
const LATE_US: u64 = 40_000;

/// Times are log time.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    /// The deliveries under the current rate, each with its token.
    delivered_ms: Vec<(u64, u64)>,
    last_token: Option<u64>,
    owed_us: u64,
}

impl Pace {
    /// When the next delivery is due at nine tenths of the rate.
    pub(super) fn owed_ms(&self) -> u64 {
        self.owed_us.div_ceil(1_000)
    }

    /// Earlier deliveries do not count for a new rate.
    pub(super) fn change_rate(&mut self) {
        *self = Self { owed_us: self.owed_us, ..Self::default() };
    }

    /// Checks a delivery, and counts it.
    pub(super) fn deliver(&mut self, Rate { count, per_ms }: Rate, token: u64, now_ms: u64) -> Check {
        let (now_us, per_ms) = (now_ms * 1_000, u64::from(per_ms));
        let interval_us = per_ms * 10_000 / (9 * u64::from(count));
        self.last_token = Some(token);
        self.owed_us = self.owed_us.clamp(now_us.saturating_sub(LATE_US), now_us) + interval_us;
        self.delivered_ms.retain(|(at_ms, _)| at_ms + per_ms > now_ms);
        self.delivered_ms.push((now_ms, token));
        if self.delivered_ms.len() > count as usize {
            return Err(format!("beyond the rate of {count} in {per_ms} ms: at {:?}", self.delivered_ms));
        }
        Ok(())
    }

    /// The delivery does not count. If none came after it, the next one is owed at once.
    pub(super) fn give_back(&mut self, token: u64, now_ms: u64) {
        if let Some(index) = self.delivered_ms.iter().position(|(_, of)| *of == token) {
            self.delivered_ms.remove(index);
        }
        if self.last_token == Some(token) {
            self.owed_us = self.owed_us.min(now_ms * 1_000);
        }
    }
}
