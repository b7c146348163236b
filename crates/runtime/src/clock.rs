//! The only place that reads a clock.
//!
//! There are two clocks, each for one purpose. The **monotonic** clock is [`LEASE_CLOCK`]: it keeps counting while the
//! machine is suspended, so a lease that expired while a laptop slept has expired when it wakes. The **wall** clock
//! is for timestamps and for people who read logs; no lease, timeout or order depends on it.
//!
//! In a paused virtual machine all clocks stop. When the machine resumes, its host or a time server sets the wall
//! clock, and the only visible sign is that the wall clock has jumped ahead of the monotonic one. [`read`] counts such
//! a jump as a **pause**, after which no earlier lease may be relied on.
//!
//! # Invariants
//! - `mono_us` never goes back until the machine is rebooted, whatever happens to the wall clock.
//! - Nothing outside this file reads a clock (`clippy.toml` forbids the standard ones). Waiting for a duration with
//!   tokio's timers is allowed.
//!
//! # Caveats
//! - Until its wall clock is set, a machine does not know that it was paused.
//! - Setting the wall clock forward looks like a pause. The node then loses its leases, and regains them at once.
//! - tokio's timers stand still while the machine is suspended. They only wake tasks, which then read this clock.
//! - Times from different machines, or from before and after a reboot, cannot be compared.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use rustix::time::{ClockId, Timespec, clock_gettime};
use trine_platform::LEASE_CLOCK;
use trine_primitives::ids::Now;

/// Microseconds on the monotonic clock. Only differences have a meaning.
pub fn mono_us() -> u64 {
    let time = clock_gettime(LEASE_CLOCK);
    seconds(time) * 1_000_000 + nanoseconds(time) / 1_000
}

/// The first multiple of a period after an instant. Tasks that wait for such multiples share their wakeups.
pub fn next_multiple_us(after_us: u64, period_us: u64) -> u64 {
    (after_us / period_us + 1) * period_us
}

/// Waits until the monotonic clock shows this instant.
pub fn sleep_until(at_us: u64) -> tokio::time::Sleep {
    tokio::time::sleep(std::time::Duration::from_micros(at_us.saturating_sub(mono_us())))
}

/// Waits until the monotonic clock shows the next multiple of a period.
pub fn sleep_to_multiple(period: std::time::Duration) -> tokio::time::Sleep {
    sleep_until(next_multiple_us(mono_us(), u64::try_from(period.as_micros()).unwrap_or(u64::MAX)))
}

/// Milliseconds since 1970 on the wall clock; 0 if it is set to an earlier time.
pub fn wall_ms() -> u64 {
    let time = clock_gettime(ClockId::Realtime);
    seconds(time) * 1_000 + nanoseconds(time) / 1_000_000
}

static SKIPPED_MS: AtomicU64 = AtomicU64::new(0);

/// Notes that a test moves the clock of an ephemeral node forward.
pub fn skip(ms: u64) {
    SKIPPED_MS.fetch_add(ms, Ordering::Relaxed);
}

/// How far tests have moved the clock.
pub fn skipped_ms() -> u64 {
    SKIPPED_MS.load(Ordering::Relaxed)
}

/// The wall-clock time for messages. Unlike [`wall_ms`], by which signatures and certificates are judged, a test can
/// move it.
pub fn adjusted_wall_ms() -> u64 {
    wall_ms() + skipped_ms()
}

/// Seconds since 1970 on the wall clock, as certificates count.
pub fn wall_seconds() -> u64 {
    wall_ms() / 1_000
}

/// Both times, in the form that the core modules take.
pub fn now() -> Now {
    Now { mono_us: mono_us(), wall_ms: wall_ms() }
}

/// Both times, and the count of pauses. Code that relies on a lease needs this.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// Both times.
    pub now: Now,
    /// How often the machine has been paused since the process began.
    pub pauses: u64,
}

/// Both times, and the pauses up to now.
pub fn read() -> Reading {
    static PAUSES: Pauses = Pauses::new();
    // A thread that is preempted between the two clocks must not look like a paused machine, so the wall clock comes
    // first.
    let wall_us = wall_us();
    let mono_us = mono_us();
    let pauses = PAUSES.count(difference(wall_us, mono_us), measure);
    Reading { now: Now { mono_us, wall_ms: wall_us / 1_000 }, pauses }
}

/// How far the wall clock must jump to count as a pause.
const PAUSE_US_MIN: i64 = 20_000;

/// Counts how often the wall clock has jumped ahead of the monotonic one.
struct Pauses {
    /// The wall clock's lead over the monotonic one at its last change; 0 before the first reading.
    ahead_us: AtomicI64,
    count: AtomicU64,
    changing: Mutex<()>,
}

impl Pauses {
    const fn new() -> Self {
        Self { ahead_us: AtomicI64::new(0), count: AtomicU64::new(0), changing: Mutex::new(()) }
    }

    /// The number of pauses, including one that this call detects. `measure` reads the difference again, more
    /// precisely.
    fn count(&self, ahead_us: i64, measure: impl Fn() -> i64) -> u64 {
        // A writer stores the count and then the difference, so they are read in the opposite order. Otherwise a thread
        // could see the old count with the new difference, and miss the pause.
        let known_us = self.ahead_us.load(Ordering::Acquire);
        let count = self.count.load(Ordering::Acquire);
        if ahead_us.abs_diff(known_us) <= PAUSE_US_MIN.unsigned_abs() {
            return count;
        }
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let ahead_us = measure();
        let known_us = self.ahead_us.load(Ordering::Acquire);
        let further_us = ahead_us.saturating_sub(known_us);
        if further_us > PAUSE_US_MIN && known_us != 0 {
            self.count.fetch_add(1, Ordering::Release);
        }
        if further_us.abs() > PAUSE_US_MIN {
            self.ahead_us.store(ahead_us, Ordering::Release);
        }
        self.count.load(Ordering::Acquire)
    }
}

/// How far the wall clock is ahead of the monotonic one. Repeats the reading until it is not interrupted.
fn measure() -> i64 {
    let attempts = (0..100).map(|_| {
        let before_us = mono_us();
        let wall_us = wall_us();
        let took_us = mono_us().saturating_sub(before_us);
        (took_us, difference(wall_us, before_us))
    });
    let mut best = (u64::MAX, 0);
    for attempt in attempts {
        best = best.min(attempt);
        if best.0 < 1_000 {
            break;
        }
    }
    best.1
}

fn difference(wall_us: u64, mono_us: u64) -> i64 {
    let signed = |us: u64| i64::try_from(us).unwrap_or(i64::MAX);
    signed(wall_us) - signed(mono_us)
}

fn wall_us() -> u64 {
    let time = clock_gettime(ClockId::Realtime);
    seconds(time) * 1_000_000 + nanoseconds(time) / 1_000
}

fn seconds(time: Timespec) -> u64 {
    u64::try_from(time.tv_sec).unwrap_or(0)
}

fn nanoseconds(time: Timespec) -> u64 {
    u64::try_from(time.tv_nsec).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_monotonic_clock_counts_microseconds() {
        let before = mono_us();
        std::thread::sleep(std::time::Duration::from_millis(20));
        let passed = mono_us() - before;
        assert!((20_000..2_000_000).contains(&passed), "{passed} us for a sleep of 20 ms");
    }

    #[test]
    fn a_wall_clock_that_went_further_is_a_pause() {
        let pauses = Pauses::new();
        let count = |ahead_us| pauses.count(ahead_us, || ahead_us);
        assert_eq!(count(5_000_000), 0, "the first poll");
        assert_eq!(count(5_019_000), 0, "a small correction");
        assert_eq!(count(8_000_000), 1);
        assert_eq!(count(8_000_000), 1);
        assert_eq!(count(3_000_000), 1, "set back");
        assert_eq!(count(5_000_000), 2);
        // The thread stood still between the two clocks, or the other way round.
        assert_eq!(pauses.count(4_000_000, || 5_000_000), 2);
        assert_eq!(pauses.count(6_000_000, || 5_000_000), 2);
    }

    #[test]
    fn a_machine_that_runs_has_no_pauses() {
        let first = read();
        std::thread::sleep(std::time::Duration::from_millis(30));
        let last = read();
        assert_eq!(first.pauses, last.pauses);
        assert!(last.now.mono_us >= first.now.mono_us + 30_000);
    }

    #[test]
    fn the_wall_clock_counts_milliseconds_since_1970() {
        // Between 2020 and 2100, so neither seconds nor microseconds.
        assert!((1_577_836_800_000..4_102_444_800_000).contains(&wall_ms()), "{}", wall_ms());
    }
}
