//! The monotonic clock and the wall clock of a machine.

use trine_primitives::ids::Now;
use trine_primitives::random::Random;

use crate::swarm::RATE_PPM_MAX;

/// The wall time at which every run begins, in milliseconds since 1970, apart from each node's error.
const WALL_BEGIN_MS: u64 = 1_700_000_000_000;
/// A leap of a wall clock that does not last.
const LEAP_MS: u64 = 3_600_000;
/// The least time between the beginnings of two such leaps.
const LEAPS_APART_US: u64 = 6_000_000;
/// The largest error of a wall clock by default, also after a jump, in milliseconds.
pub(crate) const WALL_ERROR_MS_MAX: u64 = 60_000;

/// A node's clock, with its own speed and offset. It keeps running while the node is down, and stands still while the
/// machine is paused; the wall clock is set right afterwards.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    rate_ppm: i64,
    offset_us: u64,
    /// The time that the monotonic clock has not counted: pauses of the machine, and all before its last boot.
    paused_us: u64,
    wall_offset_ms: u64,
    wall_error_ms: u64,
    /// The wall clock is an hour ahead for a moment.
    leaps: bool,
    /// When that began last.
    leapt_us: u64,
    /// The time that has passed before the run began, with the machine on or off.
    pub(crate) before_us: u64,
}

impl Clock {
    /// Creates a clock whose wall time is wrong by up to `wall_error_ms`, in either direction.
    pub(crate) fn new(random: &mut Random, rate_ppm: i64, wall_error_ms: u64) -> Self {
        assert!(rate_ppm.unsigned_abs() <= RATE_PPM_MAX, "{rate_ppm} ppm is outside the drift bound");
        let offset_us = random.between(1, 1_000_000_000_000);
        let mut clock = Self { rate_ppm, offset_us, wall_error_ms, ..Self::default() };
        clock.jump_wall(random);
        clock
    }

    /// The node's clocks at that true time.
    pub(crate) fn at(&self, true_us: u64) -> Now {
        let passed_us = self.passed_us(true_us);
        let mono_us = self.offset_us + passed_us - self.paused_us;
        let leap_ms = if self.leaps { LEAP_MS } else { 0 };
        let wall_ms = self.wall_offset_ms + leap_ms + (self.before_us + passed_us) / 1_000;
        Now { mono_us: mono_us + self.before_us, wall_ms }
    }

    fn passed_us(&self, true_us: u64) -> u64 {
        let drift_us = i128::from(true_us) * i128::from(self.rate_ppm) / 1_000_000;
        u64::try_from(i128::from(true_us) + drift_us).expect("no clock runs backwards")
    }

    /// The machine has booted, and its monotonic clock shows `uptime_us` at that true time.
    pub(crate) fn reboot(&mut self, true_us: u64, uptime_us: u64) {
        self.offset_us = uptime_us;
        self.paused_us = self.passed_us(true_us);
    }

    /// The machine was paused between these times.
    pub(crate) fn pause(&mut self, from_us: u64, to_us: u64) {
        self.paused_us += self.passed_us(to_us) - self.passed_us(from_us);
    }

    /// Lets the wall clock be an hour ahead. False if that was so a moment ago: two leaps that follow each other
    /// closely look like one that lasts.
    pub(crate) fn leap_wall(&mut self, true_us: u64) -> bool {
        let leaps = self.leapt_us == 0 || true_us > self.leapt_us + LEAPS_APART_US;
        if leaps {
            self.leaps = true;
            self.leapt_us = true_us;
        }
        leaps
    }

    /// The wall clock is no longer an hour ahead.
    pub(crate) fn end_leap(&mut self) {
        self.leaps = false;
    }

    /// Lets the wall clock jump to another error.
    pub(crate) fn jump_wall(&mut self, random: &mut Random) {
        self.wall_offset_ms = WALL_BEGIN_MS - self.wall_error_ms + random.below(2 * self.wall_error_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_runs_at_its_speed_and_its_wall_jumps_alone() {
        let mut random = Random::new(1);
        let mut clock = Clock::new(&mut random, 4_000, WALL_ERROR_MS_MAX);
        let first = clock.at(5_000_000);
        let second = clock.at(6_000_000);
        assert_eq!(second.mono_us - first.mono_us, 1_004_000);
        clock.jump_wall(&mut random);
        assert_eq!(clock.at(6_000_000).mono_us, second.mono_us);
        assert_ne!(clock.at(6_000_000).wall_ms, second.wall_ms);
        let wall_ms = clock.at(9_000_000).wall_ms;
        clock.pause(6_000_000, 8_000_000);
        assert_eq!(clock.at(8_000_000).mono_us, second.mono_us);
        assert_eq!(clock.at(9_000_000).wall_ms, wall_ms);
        assert!(clock.leap_wall(9_000_000));
        assert_eq!(clock.at(9_000_000).wall_ms, wall_ms + LEAP_MS);
        clock.end_leap();
        assert_eq!(clock.at(9_000_000).wall_ms, wall_ms);
        assert!(!clock.leap_wall(10_000_000), "too soon");
    }
}
