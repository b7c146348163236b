//! How many bytes of sends and cache writes a connection has in flight.
//!
//! The more connections flood a node, the less it reads ahead on each. So the window begins small, as that of TCP does.
//! It doubles with each round trip while answers come quickly, and halves while they are slow.

use std::time::Duration;

use tokio::time::Instant;

/// A node reads this far ahead on any number of connections, with room to spare for the requests that pass.
const BYTES_MIN: usize = 32 * 1024;
/// It reads this far ahead on each of a thousand.
const BYTES_INITIAL: usize = 256 * 1024;
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// An answer that takes longer has waited for its turn behind several rounds of other work.
const SLOW: Duration = Duration::from_millis(500);
/// After a pause this long, the window's size says nothing about the node's load.
const STALE_AFTER: Duration = Duration::from_secs(2);

pub(super) struct SendWindow {
    size: usize,
    /// Its size at the start and after a pause.
    initial_size: usize,
    in_flight: usize,
    /// The largest request in flight, until that is answered. A node does not count it either.
    largest: usize,
    last_answered: Option<Instant>,
}

impl Default for SendWindow {
    fn default() -> Self {
        Self { size: BYTES_INITIAL, initial_size: BYTES_INITIAL, in_flight: 0, largest: 0, last_answered: None }
    }
}

impl SendWindow {
    /// Notes that the connection may carry renewals from now on. It then begins each burst with what a node always reads,
    /// because it cannot know how many other connections begin one at the same time.
    pub(super) fn expect_renewals(&mut self) {
        if self.initial_size != BYTES_MIN {
            (self.size, self.initial_size) = (BYTES_MIN, BYTES_MIN);
        }
    }

    /// Whether one more request may begin, of any size.
    #[inline]
    pub(super) fn has_room(&self) -> bool {
        self.in_flight < self.size
    }

    /// The same for a request that another one waits for.
    pub(super) fn has_spare_room(&self, cost: usize) -> bool {
        self.in_flight + cost - self.largest.max(cost) < self.size + self.size / 2
    }

    #[inline]
    pub(super) fn take(&mut self, cost: usize, now: Instant) {
        if self.in_flight == 0 && self.last_answered.is_some_and(|last| now > last + STALE_AFTER) {
            self.size = self.initial_size;
        }
        self.in_flight += cost;
        self.largest = self.largest.max(cost);
    }

    /// Frees the room of a request that is answered now. `is_wanted` says that others wait for room.
    #[inline]
    pub(super) fn free(&mut self, cost: usize, written_at: Instant, now: Instant, is_wanted: bool) {
        self.in_flight -= cost;
        if cost == self.largest {
            self.largest = 0;
        }
        self.last_answered = Some(now);
        if now.saturating_duration_since(written_at) >= SLOW {
            self.size = self.size.saturating_sub(cost / 2).max(BYTES_MIN);
        } else if is_wanted || self.size < self.initial_size {
            self.size = (self.size + cost).min(BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: usize = 4 * 1024;

    /// Fills the window and frees it again. Returns how many requests it held.
    fn round(window: &mut SendWindow, now: Instant, took: Duration) -> usize {
        let mut count = 0;
        while window.has_room() {
            window.take(COST, now);
            count += 1;
        }
        (0..count).for_each(|_| window.free(COST, now, now + took, true));
        count
    }

    #[test]
    fn it_doubles_with_quick_answers_and_shrinks_with_slow_ones_or_a_pause() {
        let (mut window, now) = (SendWindow::default(), crate::client::clock::now());
        assert_eq!([(); 6].map(|()| round(&mut window, now, Duration::ZERO)), [64, 128, 256, 512, 1_024, 1_024]);
        assert_eq!([(); 9].map(|()| round(&mut window, now, SLOW)), [1_024, 512, 256, 128, 64, 32, 16, 8, 8]);
        assert_eq!(round(&mut window, now + 2 * STALE_AFTER, Duration::ZERO), 64);
    }

    #[test]
    fn with_renewals_each_burst_begins_with_what_a_node_always_reads() {
        let (mut window, now) = (SendWindow::default(), crate::client::clock::now());
        let mut round_beside_renewal = |now| {
            window.expect_renewals();
            round(&mut window, now, Duration::ZERO)
        };
        assert_eq!([now, now, now, now + 2 * STALE_AFTER].map(&mut round_beside_renewal), [8, 16, 32, 8]);
    }

    #[test]
    fn one_large_request_leaves_the_spare_room() {
        let (mut window, now) = (SendWindow::default(), crate::client::clock::now());
        window.take(2 * BYTES_INITIAL, now);
        assert!(!window.has_room() && window.has_spare_room(COST));
        assert!(!window.has_spare_room(2 * BYTES_INITIAL), "a node would stop reading behind a second one");
    }

    #[test]
    fn quick_answers_restore_its_initial_size_even_if_nothing_waits() {
        let (mut window, now) = (SendWindow { size: BYTES_MIN, ..SendWindow::default() }, crate::client::clock::now());
        for _ in 0..100 {
            window.take(COST, now);
            window.free(COST, now, now, false);
        }
        assert_eq!(window.size, BYTES_INITIAL);
    }
}
