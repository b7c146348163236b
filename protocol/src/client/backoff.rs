//! Waits between retries. They double up to a maximum, and are random so that clients do not retry in step.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// The first wait in milliseconds: about one round trip and one commit.
pub(super) const BACKOFF_MS_MIN: u64 = 10;
/// The longest wait in milliseconds.
pub(super) const BACKOFF_MS_MAX: u64 = 1_000;
/// The time that is left at least for an attempt after a wait. Less would turn a sure error into an unknown outcome.
pub(super) const ATTEMPT_MIN: Duration = Duration::from_millis(100);
/// A failover takes a second or two, and a long wait would add to it. So the first waits of an outage, about 5 s in all, stay below 80 ms.
const FAILOVER_WAITS: u32 = 80;
const FAILOVER_DOUBLINGS_MAX: u32 = 3;

/// The waits of one caller.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    tries: u32,
    outage_waits: u32,
}

impl Backoff {
    /// Returns the next wait for a node or a leader to come back.
    pub(super) fn next_in_outage(&mut self) -> Duration {
        if self.outage_waits < FAILOVER_WAITS {
            self.outage_waits += 1;
            self.tries = self.tries.min(FAILOVER_DOUBLINGS_MAX);
        }
        self.next()
    }

    /// Returns the next wait: between half a step and a whole one. Each step is twice as long as the last.
    pub(super) fn next(&mut self) -> Duration {
        let step_ms = step_ms(self.tries);
        self.tries = self.tries.saturating_add(1);
        // The standard library gives every hasher random keys. That is random enough, and saves a dependency.
        let random = RandomState::new().hash_one(self.tries);
        Duration::from_millis(step_ms / 2 + random % (step_ms - step_ms / 2 + 1))
    }
}

fn step_ms(tries: u32) -> u64 {
    BACKOFF_MS_MIN.saturating_mul(1_u64.checked_shl(tries).unwrap_or(u64::MAX)).min(BACKOFF_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_double_up_to_the_limit() {
        let steps: Vec<_> = (0..8).map(step_ms).collect();
        assert_eq!(steps, [10, 20, 40, 80, 160, 320, 640, 1000]);
        assert_eq!(step_ms(u32::MAX), BACKOFF_MS_MAX);
    }

    #[test]
    fn waits_stay_short_for_a_failover_and_grow_in_a_long_outage() {
        let mut backoff = Backoff::default();
        let mut waits = std::iter::repeat_with(|| backoff.next_in_outage().as_millis());
        assert!(waits.by_ref().take_while(|ms| *ms <= 100).sum::<u128>() >= 3_000);
        assert!(waits.nth(5) >= Some(500));
    }

    #[test]
    fn waits_lie_in_the_upper_half_of_their_step_and_differ() {
        let mut first_waits: Vec<_> =
            (0..200).map(|_| Backoff { tries: 7, outage_waits: 0 }.next().as_millis() as u64).collect();
        assert!(first_waits.iter().all(|ms| (500..=1000).contains(ms)), "{first_waits:?}");
        first_waits.sort_unstable();
        first_waits.dedup();
        assert!(first_waits.len() > 50, "{} different waits of 200", first_waits.len());
    }
}
