//! Decides when the log delays a round, so that the clients which it has just answered can join it.
//!
//! Clients that wait for each answer fall into two halves that take turns at the disk. Each command then waits for two
//! syncs: that of the other half, and its own. If the next round waits for the answered half, both share one sync.
//!
//! ```text
//!   at once   | sync A | sync B | sync A | sync B |
//!   delayed   | sync A |..| sync A+B |..| sync A+B |
//! ```
//!
//! That pays only if the clients return in less time than a sync takes. So the log counts the records that arrive in a
//! short *window* after each round, whether it waits or not. If the last few windows had nearly as many records as their
//! rounds, the next round waits until all have returned, or until the window ends.
//!
//! # Invariants
//! - A round is delayed by at most [`WINDOW_MAX_US`], and not at all after a fast or a large round.
//!
//! # Caveats
//! - Each node decides alone, so a leader may wait while its followers do not.

use super::loan::{FAST_ROUND_US, Round};

/// Bounds the delay, however long a sync has taken.
const WINDOW_MAX_US: u64 = 2_000;
/// A larger round is limited by the disk's bandwidth, which a delay would leave unused.
const SMALL_ROUND_BYTES_MAX: usize = 64 * 1024;
/// The log waits after so many windows in a row in which the clients have returned. Independent requests fill some
/// windows by chance.
const STREAK_MIN: u32 = 4;

/// The window after the last round, and what the earlier ones have shown.
#[derive(Debug, Default)]
pub(super) struct RoundDelay {
    window_end_us: u64,
    /// The records of the last round.
    expected: usize,
    /// The records that have arrived in its window.
    arrived: usize,
    streak: u32,
}

impl RoundDelay {
    /// Opens the window of a round that is about to be reported. Returns the deadline of the next round's delay, or None
    /// if that round starts at once.
    pub(super) fn after(&mut self, round: &Round) -> Option<u64> {
        let sync_us = round.ended_us.saturating_sub(round.began_us);
        let is_suitable = sync_us > FAST_ROUND_US && round.bytes <= SMALL_ROUND_BYTES_MAX;
        let have_most_returned = self.expected > 0 && self.arrived * 4 >= self.expected * 3;
        let streak = if is_suitable && have_most_returned { self.streak.saturating_add(1) } else { 0 };
        // Independent requests fill a window of 2/3 of a sync with 2/3 of a round, which is below the 3/4 above.
        let window_end_us = round.ended_us + (sync_us * 2 / 3).min(WINDOW_MAX_US);
        *self = Self { window_end_us, expected: round.records, arrived: 0, streak };
        (streak >= STREAK_MIN).then_some(window_end_us)
    }

    pub(super) fn note_arrival(&mut self, now_us: u64, records: usize) {
        if now_us <= self.window_end_us {
            self.arrived += records;
        }
    }

    pub(super) fn have_all_returned(&self) -> bool {
        self.arrived >= self.expected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs ten rounds of 16 records. After each, `returning` records arrive, `return_us` later. Returns the longest delay.
    fn delay_us(sync_us: u64, bytes: usize, returning: impl Fn(u64) -> usize, return_us: u64) -> Option<u64> {
        let mut delay = RoundDelay::default();
        let play_round = |number: u64| {
            let began_us = number * 2 * (sync_us + return_us);
            let ended_us = began_us + sync_us;
            let round = Round { highest: Default::default(), records: 16, bytes, began_us, ended_us, has_more: true };
            let until_us = delay.after(&round);
            delay.note_arrival(ended_us + return_us, returning(number));
            until_us.map(|until_us| until_us - ended_us)
        };
        (0..10).filter_map(play_round).max()
    }

    #[test]
    fn a_slow_disk_waits_for_clients_that_return_soon() {
        assert_eq!(delay_us(2_400, 4_096, |_| 16, 500), Some(1_600));
        assert_eq!(delay_us(2_400, 4_096, |_| 12, 500), Some(1_600), "some clients pause");
        assert_eq!(delay_us(900_000, 4_096, |_| 16, 500), Some(WINDOW_MAX_US), "the disk stalls");
    }

    #[test]
    fn one_fast_large_or_empty_round_ends_the_waiting() {
        let usual =
            Round { highest: Default::default(), records: 1, bytes: 100, began_us: 0, ended_us: 2_400, has_more: true };
        let changes: [fn(&mut Round); 3] = [|it| it.ended_us = 900, |it| it.bytes = 1 << 20, |it| it.records = 0];
        for change in changes {
            let mut delay = RoundDelay::default();
            let mut waits_after = |round: &Round| {
                let until_us = delay.after(round);
                delay.note_arrival(round.ended_us, round.records);
                until_us.is_some()
            };
            assert_eq!([(); 5].map(|()| waits_after(&usual)), [false, false, false, false, true]);
            let mut other = Round { highest: Default::default(), ..usual };
            change(&mut other);
            waits_after(&other);
            assert!(!waits_after(&usual));
        }
    }

    #[test]
    fn no_round_waits_if_that_would_not_pay() {
        assert_eq!(delay_us(900, 4_096, |_| 16, 100), None, "a fast disk");
        assert_eq!(delay_us(2_400, 1 << 20, |_| 16, 500), None, "large values");
        assert_eq!(delay_us(2_400, 4_096, |_| 16, 1_700), None, "distant clients");
        assert_eq!(delay_us(2_400, 4_096, |_| 11, 500), None, "requests that do not depend on the answers");
        let now_and_then = |number| if number % 3 == 0 { 0 } else { 16 };
        assert_eq!(delay_us(2_400, 4_096, now_and_then, 500), None, "a window fills by chance");
    }
}
