//! Limits the bytes in flight to what their receiver finishes within a short time.
//!
//! A sender needs some work in flight to keep its receiver busy. Anything beyond that only waits in the receiver's
//! queues, and delays whatever shares them. So the window follows the measured rate, as in FAST TCP:
//!
//! ```text
//!   size = rate × the round trip that it aims for + the smallest size
//! ```
//!
//! It aims for a fixed round trip, or for half as much again as the shortest one if a disk is slow or a link is long.
//! The last term lets senders that share a receiver converge on equal parts.
//!
//! # Caveats
//! - If the shortest round trip grows beyond the fixed one while the window is full, the window cannot tell that from a
//!   queue, and shrinks. It learns the new round trip in the next lull.

/// The shortest time over which a rate is measured.
const PERIOD_US_MIN: u64 = 50_000;
/// The longest round trip that a window aims for. Leases and repeated requests rest on shorter ones.
const TARGET_US_MAX: u64 = 400_000;

/// The settings of a [`Window`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The smallest size.
    pub bytes_min: u64,
    /// The size of a window that has not been full lately.
    pub bytes_initial: u64,
    /// The largest size.
    pub bytes_max: u64,
    /// The round trip to aim for, unless even the shortest one is nearly as long.
    pub target_us: u64,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Window {
    limits: Limits,
    size: u64,
    in_flight: u64,
    /// The shortest round trip since the window last had room to spare.
    round_trip_us: u64,
    period: Period,
    /// When the last work in flight ended. The time until the next work does not count against the rate.
    idle_since_us: u64,
}

/// What has happened since the size was last set.
#[derive(Clone, Copy, Debug)]
struct Period {
    began_us: u64,
    finished_bytes: u64,
    fastest_us: u64,
    peak_bytes: u64,
}

impl Period {
    fn new(began_us: u64, in_flight: u64) -> Self {
        Self { began_us, finished_bytes: 0, fastest_us: u64::MAX, peak_bytes: in_flight }
    }
}

impl Window {
    /// A window with nothing in flight.
    pub fn new(limits: Limits) -> Self {
        let size = limits.bytes_initial;
        Self { limits, size, in_flight: 0, round_trip_us: u64::MAX, period: Period::new(0, 0), idle_since_us: 0 }
    }

    /// The bytes that may be in flight.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The bytes that are in flight.
    pub fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// Whether more work may begin. It may be of any size, so large work is not passed over.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.in_flight < self.size
    }

    /// Counts work that begins.
    #[inline]
    pub fn begin(&mut self, bytes: u64, now_us: u64) {
        if self.in_flight == 0 {
            self.period.began_us += now_us.saturating_sub(self.idle_since_us);
        }
        self.in_flight += bytes;
        self.period.peak_bytes = self.period.peak_bytes.max(self.in_flight);
    }

    /// Counts work that began at `began_us` and is finished.
    #[inline]
    pub fn finish(&mut self, bytes: u64, began_us: u64, now_us: u64) {
        self.period.finished_bytes += bytes;
        self.period.fastest_us = self.period.fastest_us.min(now_us.saturating_sub(began_us));
        self.in_flight -= bytes;
        self.idle_since_us = now_us;
        let round_trip_us = self.round_trip_us.min(self.period.fastest_us);
        let elapsed_us = now_us.saturating_sub(self.period.began_us);
        if elapsed_us >= round_trip_us.max(PERIOD_US_MIN) {
            self.resize(elapsed_us);
            self.period = Period::new(now_us, self.in_flight);
        }
    }

    fn resize(&mut self, elapsed_us: u64) {
        let Limits { bytes_min, bytes_initial, bytes_max, target_us } = self.limits;
        let Period { finished_bytes, fastest_us, peak_bytes, .. } = self.period;
        let was_full = peak_bytes >= self.size;
        // Behind a full window, every round trip includes the sender's own queue.
        self.round_trip_us = if was_full { self.round_trip_us.min(fastest_us) } else { fastest_us };

        let target_us = target_us.max(self.round_trip_us * 3 / 2).min(TARGET_US_MAX);
        let fitting = finished_bytes.saturating_mul(target_us) / elapsed_us + bytes_min;
        // The rate of a window that was not full is that of its sender, and the receiver may be much faster.
        let wanted = if was_full { fitting } else { fitting.max(bytes_initial) };
        // One period may have met a checkpoint or an election, so it changes the size by a factor of two at most.
        self.size = wanted.clamp(self.size / 2, self.size * 2).clamp(bytes_min, bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const KIB: u64 = 1024;
    const LIMITS: Limits =
        Limits { bytes_min: 256 * KIB, bytes_initial: 2048 * KIB, bytes_max: 8192 * KIB, target_us: 100_000 };

    /// A sender that fills the window, and a receiver that serves one KiB after the other at the end of a link.
    struct Flood {
        window: Window,
        now_us: u64,
        busy_until_us: u64,
        /// When each KiB in flight began, and when it will be finished.
        in_flight: VecDeque<(u64, u64)>,
    }

    impl Flood {
        fn new() -> Self {
            Self { window: Window::new(LIMITS), now_us: 1_000_000, busy_until_us: 0, in_flight: VecDeque::new() }
        }

        /// Runs for ten seconds. Returns the KiB that were finished in the last one, and their longest round trip.
        fn run(&mut self, service_us: u64, link_us: u64) -> (u64, u64) {
            let end_us = self.now_us + 10_000_000;
            let (mut finished, mut longest_us) = (0, 0);
            while self.now_us < end_us {
                while self.window.has_room() {
                    self.window.begin(KIB, self.now_us);
                    self.busy_until_us = self.busy_until_us.max(self.now_us) + service_us;
                    self.in_flight.push_back((self.now_us, self.busy_until_us + link_us));
                }
                let (began_us, done_us) = self.in_flight.pop_front().unwrap();
                self.now_us = self.now_us.max(done_us);
                self.window.finish(KIB, began_us, self.now_us);
                if self.now_us + 1_000_000 > end_us {
                    finished += 1;
                    longest_us = longest_us.max(self.now_us - began_us);
                }
            }
            (finished, longest_us)
        }
    }

    #[test]
    fn a_flood_keeps_the_receiver_busy_and_its_queue_short() {
        for (service_us, link_us, longest_us_max) in
            [(20, 1_000, 110_000), (200, 1_000, 160_000), (50, 200_000, 330_000)]
        {
            let (finished, longest_us) = Flood::new().run(service_us, link_us);
            assert!(finished * service_us > 980_000, "{finished} finished at {service_us} µs each");
            assert!(longest_us < longest_us_max, "a round trip took {longest_us} µs at {service_us} µs each");
        }
    }

    #[test]
    fn the_window_follows_a_receiver_that_slows_down_and_recovers() {
        let mut flood = Flood::new();
        flood.run(10, 1_000);
        assert!(flood.run(300, 1_000).1 < 200_000);
        assert!(flood.run(10, 1_000).0 > 98_000);
    }

    #[test]
    fn pauses_between_bursts_do_not_shrink_the_window() {
        let mut window = Window::new(LIMITS);
        for second in 1..100 {
            let (bytes, began_us) = (window.size(), second * 1_000_000);
            window.begin(bytes, began_us);
            window.finish(bytes, began_us, began_us + 10_000);
        }
        assert_eq!(window.size(), LIMITS.bytes_max);
    }
}
