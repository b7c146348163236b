//! A node's wall clock, as far as the node believes it.
//!
//! A wall clock may leap: by hand, by a time server that is wrong for a moment, or because a machine without a battery
//! learns the time only after its start. So a node believes what the clock said last plus the time that its monotonic
//! clock has measured since, and follows a leap only once the clock has stood by it for [`STANDS_US`].
//!
//! | the wall clock | is followed |
//! | --- | --- |
//! | is corrected by less than [`NEAR_MS`] | at once |
//! | leaps, before it has run for [`SETTLES_US`] without a leap since the start | at once: what it said before is no better |
//! | leaps later | after [`STANDS_US`] |
//!
//! # Caveats
//! - A clock that is wrong for longer than that is believed. No node can tell which of its two times is right.

use trine_primitives::ids::Now;

/// Corrections below this are no leaps.
const NEAR_MS: u64 = 1_000;
/// How long a clock must run without a leap after the start, before anything counts on it.
pub(super) const SETTLES_US: u64 = 3_000_000;
/// How long a clock must stand by a leap that comes later.
const STANDS_US: u64 = 10_000_000;
/// After so long without a reading, the clock's course in between is unknown.
const BLIND_US: u64 = 3_000_000;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(super) struct WallClock {
    believed: Reading,
    settled: bool,
    polled_us: u64,
    /// Another time, which the clock has not stood by for long enough.
    doubtful: Option<Reading>,
    /// How far a test has moved wall-clock time ahead of the machine's.
    skipped_ms: u64,
}

/// A wall clock reading, as the milliseconds that it is ahead of the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Reading {
    ahead_ms: i64,
    since_us: u64,
}

impl WallClock {
    pub(super) fn new(now: Now) -> Self {
        let believed = Reading { ahead_ms: ahead_ms(now), since_us: now.mono_us };
        Self { believed, settled: false, polled_us: now.mono_us, doubtful: None, skipped_ms: 0 }
    }

    /// Polls the clock. Call it often.
    pub(super) fn poll(&mut self, now: Now) {
        let ahead_ms = ahead_ms(now);
        let since_us = now.mono_us;
        if since_us.saturating_sub(self.polled_us) > BLIND_US {
            self.believed.since_us = since_us;
            self.doubtful = None;
        }
        self.polled_us = since_us;
        if is_near(self.believed, ahead_ms) {
            self.believed.ahead_ms = ahead_ms;
            self.doubtful = None;
            self.settled |= since_us.saturating_sub(self.believed.since_us) >= SETTLES_US;
            return;
        }
        let leap = self.doubtful.filter(|leap| is_near(*leap, ahead_ms)).unwrap_or(Reading { ahead_ms, since_us });
        if !self.settled || since_us.saturating_sub(leap.since_us) >= STANDS_US {
            self.believed = leap;
            self.doubtful = None;
        } else {
            self.doubtful = Some(leap);
        }
    }

    /// Whether the clock has run long enough without a leap.
    pub(super) fn is_settled(&self) -> bool {
        self.settled
    }

    /// The time that this node believes, in milliseconds since 1970.
    pub(super) fn now_ms(&self, now: Now) -> u64 {
        (now.mono_us / 1_000).saturating_add_signed(self.believed.ahead_ms).saturating_add(self.skipped_ms)
    }

    /// The time that the clock shows, believed or not.
    pub(super) fn shown_ms(&self, now: Now) -> u64 {
        now.wall_ms.saturating_add(self.skipped_ms)
    }

    /// Relies on the clock from now on.
    pub(super) fn trust(&mut self) {
        self.settled = true;
    }

    /// Moves wall-clock time forward. That is no leap.
    pub(super) fn skip(&mut self, ms: u64) {
        self.skipped_ms = self.skipped_ms.saturating_add(ms);
    }
}

fn ahead_ms(now: Now) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(now.wall_ms).saturating_sub(signed(now.mono_us / 1_000))
}

fn is_near(reading: Reading, ahead_ms: i64) -> bool {
    reading.ahead_ms.abs_diff(ahead_ms) < NEAR_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wall clock that is ahead by so much, after so many seconds.
    fn at(seconds: u64, ahead_ms: u64) -> Now {
        Now { mono_us: seconds * 1_000_000, wall_ms: 1_000_000 + seconds * 1_000 + ahead_ms }
    }

    /// The clock's excess, after a reading in each second from `from` to `to`.
    fn believes(clock: &mut WallClock, (from, to): (u64, u64), ahead_ms: u64) -> u64 {
        (from..=to).for_each(|second| clock.poll(at(second, ahead_ms)));
        clock.now_ms(at(to, ahead_ms)) - at(to, 0).wall_ms
    }

    #[test]
    fn a_leap_counts_once_the_clock_has_stood_by_it() {
        let mut clock = WallClock::new(at(0, 0));
        assert_eq!(believes(&mut clock, (0, 20), 0), 0);
        assert_eq!(believes(&mut clock, (21, 29), 3_600_000), 0, "an hour ahead for 8 s");
        assert_eq!(believes(&mut clock, (30, 31), 0), 0);
        assert_eq!(believes(&mut clock, (32, 41), 3_600_000), 0, "the time of the first leap does not count");
        assert_eq!(believes(&mut clock, (42, 42), 3_600_000), 3_600_000);
        assert_eq!(believes(&mut clock, (43, 52), 0), 3_600_000, "the way back takes as long");
        assert_eq!(believes(&mut clock, (53, 53), 0), 0);
    }

    #[test]
    fn small_corrections_are_followed_at_once() {
        let mut clock = WallClock::new(at(0, 0));
        assert_eq!(believes(&mut clock, (1, 20), 0), 0);
        assert_eq!(believes(&mut clock, (21, 21), 900), 900);
        assert_eq!(believes(&mut clock, (22, 22), 1_800), 1_800);
    }

    #[test]
    fn a_clock_that_learns_the_time_after_the_start_is_believed_when_it_stands_still() {
        let mut clock = WallClock::new(at(0, 0));
        assert_eq!(believes(&mut clock, (1, 2), 0), 0);
        assert_eq!(believes(&mut clock, (3, 5), 3_600_000), 3_600_000);
        assert!(!clock.is_settled());
        assert_eq!(believes(&mut clock, (6, 6), 3_600_000), 3_600_000);
        assert!(clock.is_settled());
    }

    #[test]
    fn absurd_times_do_not_overflow() {
        for (mono_us, wall_ms) in [(0, u64::MAX), (u64::MAX, 0), (u64::MAX, u64::MAX)] {
            let mut clock = WallClock::new(at(0, 0));
            clock.poll(Now { mono_us, wall_ms });
            clock.now_ms(Now { mono_us, wall_ms });
        }
    }
}
