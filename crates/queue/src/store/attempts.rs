//! Which of the last 64 attempts of a queue have failed. `monitor::health` judges the queue by them.

use trine_primitives::ids::Index;

/// After so long without a failure, the earlier ones count only while messages retry.
const QUIET_MS: u64 = 300_000;

/// The last attempts of a queue. No record has them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentAttempts {
    /// A bit for each attempt, set for a failure. The newest is the lowest bit.
    failure_bits: u64,
    count: u32,
    /// None until the first failure. Boxed, because most queues have none.
    pub(crate) streak: Option<Box<FailureStreak>>,
}

/// The current or last run of failures. The times are log times.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailureStreak {
    pub(crate) began_ms: u64,
    pub(crate) last_failure_ms: u64,
    pub(crate) last_reason: String,
    /// The message without a maximum of deliveries that has failed most often, with the reason of its last failure.
    pub(crate) worst: Option<(Index, String)>,
}

impl RecentAttempts {
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failure_bits.count_ones()
    }

    /// Whether any of the last eight attempts has failed.
    pub(crate) fn has_failed_lately(&self) -> bool {
        self.failure_bits & 0xff != 0
    }

    /// Whether no attempt has failed for a long time.
    pub(crate) fn is_quiet(&self, log_ms: u64) -> bool {
        self.streak.as_ref().is_none_or(|streak| log_ms.saturating_sub(streak.last_failure_ms) >= QUIET_MS)
    }

    /// Counts a failure. Returns the streak, for the caller to update.
    pub(crate) fn fail(&mut self) -> &mut FailureStreak {
        self.push(true);
        self.streak.get_or_insert_default()
    }

    pub(crate) fn succeed(&mut self, log_ms: u64, has_retrying: bool) {
        if self.is_quiet(log_ms) && !has_retrying {
            self.failure_bits = 0;
        }
        self.push(false);
    }

    fn push(&mut self, has_failed: bool) {
        self.failure_bits = self.failure_bits << 1 | u64::from(has_failed);
        self.count = u64::BITS.min(self.count + 1);
    }
}
