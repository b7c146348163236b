//! The client's clocks, and the only place in this crate that reads one. The client needs them for deadlines, retries and leases; the
//! protocol itself has no clock.
//!
//! | clock | for | while the machine sleeps |
//! | --- | --- | --- |
//! | [`now`] | deadlines and retries: Tokio's, whose timers wait for it | stands still |
//! | [`LeaseTime`] | leases: the cluster does not wait until a laptop is opened again | goes on |
//!
//! # Caveats
//! - Only Linux and macOS have the second clock here. Elsewhere a lease seems to last longer by the time that the machine slept, as far as
//!   [`std::time::Instant`] stands still in it.

#![expect(clippy::disallowed_methods, reason = "the one place of the client that reads the clock")]

use std::ops::Add;
use std::time::Duration;

use tokio::time::Instant;

/// The monotonic clock of Tokio, which tests can pause.
pub(super) fn now() -> Instant {
    Instant::now()
}

/// An instant from which a lease counts, or at which it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseTime(Duration);

impl LeaseTime {
    pub(crate) fn now() -> Self {
        Self(since_boot())
    }

    /// How long this is after `earlier`.
    pub(super) fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The same instant on the clock of [`now`], if the machine does not sleep until then.
    pub(super) fn awake(self) -> Instant {
        let awake = now();
        let asked = Self::now();
        if self > asked { awake + self.since(asked) } else { awake.checked_sub(asked.since(self)).unwrap_or(awake) }
    }
}

impl Add<Duration> for LeaseTime {
    type Output = Self;

    fn add(self, by: Duration) -> Self {
        Self(self.0.saturating_add(by))
    }
}

#[cfg(any(target_os = "linux", target_os = "macos"))]
fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    // There this clock counts sleep, unlike the one of `Instant`.
    #[cfg(target_os = "macos")]
    let clock = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(clock);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
fn since_boot() -> Duration {
    static BEGUN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    BEGUN.get_or_init(std::time::Instant::now).elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a minute of sleep: the clock of leases is a minute further, and Tokio's is not.
    #[test]
    fn the_time_asleep_counts_towards_a_lease() {
        let sent = LeaseTime::now();
        let end = sent + Duration::from_secs(10);
        let woken = LeaseTime(sent.0 + Duration::from_secs(60));
        assert!(woken > end);
        assert_eq!(woken.since(sent), Duration::from_secs(60));
        assert_eq!(sent.since(woken), Duration::ZERO);
    }

    /// Runs itself again in a time namespace, in which the machine seems to have slept for a day.
    #[cfg(target_os = "linux")]
    #[test]
    #[ignore = "privileged: makes a time namespace"]
    fn the_clock_of_leases_is_the_one_that_counts_sleep() {
        const INSIDE: &str = "TRINE_TEST_HAS_SLEPT";
        if std::env::var_os(INSIDE).is_some() {
            let awake = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
            let awake = Duration::from_secs(awake.tv_sec.unsigned_abs());
            return assert!(LeaseTime::now().0 >= awake + Duration::from_secs(86_400));
        }
        let mut command = std::process::Command::new("unshare");
        command.args(["--map-root-user", "--time", "--boottime", "86400"]).arg(std::env::current_exe().unwrap());
        let output = command.args(["--ignored", "the_one_that_counts_sleep"]).env(INSIDE, "1").output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && said.contains("1 passed"), "{output:?}");
    }

    #[test]
    fn an_instant_is_never_later_for_a_timer() {
        let later = (now() + Duration::from_secs(10), LeaseTime::now() + Duration::from_secs(10));
        let earlier = LeaseTime::now();
        std::thread::sleep(Duration::from_millis(20));
        // The two clocks are read one after the other.
        assert!(later.1.awake() + Duration::from_secs(1) >= later.0);
        assert!(later.1.awake() <= now() + Duration::from_secs(10));
        assert!(earlier.awake() + Duration::from_millis(20) <= now());
    }
}
