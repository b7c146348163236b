//! Eviction by S3-FIFO, in bytes: it chooses the line that makes room for others.
//!
//! ```text
//!   new key ──▶ small queue ──────── 2 visits or more ───────▶ main queue ──▶ no visit: evicted
//!               10 % of the bytes                                ▲      │
//!                    │ fewer                                     │      └─▶ visited: round again, one visit less
//!                    ▼                                           │
//!                 evicted ──▶ ghost queue ── it comes back ──────┘
//!                             fingerprints
//! ```
//!
//! Most keys of most traces are read once. An LRU lets each of them travel through the whole cache before it is
//! evicted; here it is evicted after a tenth of that, and a scan displaces no more than a tenth. A hit counts a visit,
//! up to 3, and moves nothing, so readers need no lock on the queues; LRU and ARC would need one. The algorithm is that
//! of *FIFO queues are all you need for cache eviction* (Yang, Zhang, Qiu, Yue and Rashmi, SOSP 2023).
//!
//! # Miss ratios
//!
//! Zipf's law of 0.9 over 100,000 keys, mixed half and half with sweeps over keys that never come again. Misses per
//! request for a key that comes again, after a warm-up; printed by the tests `fewer_misses_than_lru_by_zipf`,
//! `a_scan_costs_less_than_with_lru` and `a_scan_costs_less_than_with_lru_whatever_the_sizes`:
//!
//! | trace | room | LRU | S3-FIFO | ratio |
//! | --- | --- | --- | --- | --- |
//! | Zipf | 1 % | 0.657 | 0.549 | 0.835 |
//! | Zipf | 10 % | 0.394 | 0.348 | 0.885 |
//! | Zipf, sweeps of 1,000 keys | 1 % | 0.759 | 0.591 | 0.778 |
//! | Zipf, sweeps of 10,000 keys | 10 % | 0.566 | 0.426 | 0.753 |
//! | the same, 50 to 6,400 bytes each | 10 % | 0.565 | 0.428 | 0.757 |
//!
//! Every cache misses a key that a sweep reads once: over all requests of the last three traces LRU misses 0.879, 0.798
//! and 0.797, S3-FIFO 0.795, 0.732 and 0.733.
//!
//! # Invariants
//!
//! - Each line is in one of two queues, whose bytes are the sum of their lines' bytes ([`S3Fifo::check`]).
//! - An operation on one line takes a bounded number of steps, apart from the ghosts' two ordered maps. The search for
//!   a victim scans [`SCAN_MAX`] lines at most; the last line that it scans in the main queue goes, visited or not.
//! - A line that was removed leaves an index for another line to reuse, and at most a fingerprint. There are at most
//!   nine fingerprints for ten lines, which is the main queue's share when it is full, and at most [`GHOSTS_MAX`].
//! - The result depends only on the calls and the visits: there is no clock and no randomness.
//!
//! # Departures from the paper
//!
//! - A line that another node's write invalidates, or that is upgraded, leaves without being evicted. One from the main
//!   queue becomes a ghost, so that it comes back there.
//! - A line larger than all the room is the next to go: it could stay only if everything else went.
//! - The search in the main queue is bounded, see above. On these traces that changes the third digit.
//!
//! # Caveats
//!
//! - A line that cannot go yet, because main memory lacks its value, goes round its queue once more. While the search
//!   finds only such lines, the bytes exceed the bound. While such a line is larger than the bound, others are evicted
//!   in vain.
//! - Two readers at once may count as one visit.
//! - When all lines go together, with their lease, the ghosts go too: the queues start empty with the next home.
//! - The table of lines does not shrink until there are no lines.
//! - Two keys with the same fingerprint of 64 bits are mistaken for each other: one of them goes to the wrong queue.

mod ghosts;
mod queues;
mod visits;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use ghosts::Ghosts;
pub(crate) use queues::LineIndex;
use queues::{End, Queues, Which};
pub use visits::Visits;

/// The small queue's share of the bytes is one in so many.
const SMALL_PART: usize = 10;
/// Visits that take a line from the small queue to the main queue.
const VISITS_TO_STAY: u8 = 2;
/// Ghosts that are remembered at most, however many lines there are: about 25 MB.
const GHOSTS_MAX: usize = 500_000;
/// Lines that one step scans to make room, so that it takes a bounded time.
pub(crate) const SCAN_MAX: usize = 16;

/// As many ghosts as the main queue has lines when it is full. Its present lines do not count: a young cache would
/// forget the keys that could fill it.
fn ghosts_max(lines: usize) -> usize {
    (lines - lines.div_ceil(SMALL_PART)).min(GHOSTS_MAX)
}

/// The lines in the order of eviction. It only decides: the caller drops the line.
#[derive(Clone, Debug)]
pub(crate) struct S3Fifo {
    bytes_max: usize,
    queues: Queues,
    ghosts: Ghosts,
}

impl S3Fifo {
    /// Lines that may take up to `bytes_max`.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, queues: Queues::default(), ghosts: Ghosts::default() }
    }

    /// Changes how many bytes the lines may take. The caller evicts what is too much.
    pub(crate) fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Adds a line.
    pub(crate) fn insert(&mut self, key: Arc<str>, bytes: usize) -> LineIndex {
        let which = if self.ghosts.take(&key) { Which::Main } else { Which::Small };
        let index = self.queues.push(which, key, bytes);
        self.goes_first_if_oversize(index);
        index
    }

    /// Changes a line's size.
    pub(crate) fn resize(&mut self, index: LineIndex, bytes: usize) {
        self.queues.resize(index, bytes);
        self.goes_first_if_oversize(index);
    }

    /// Makes a line the next victim if it is larger than the whole cache, so that no other line is evicted for it.
    fn goes_first_if_oversize(&mut self, index: LineIndex) {
        if self.is_oversize(index) {
            self.queues.shift(index, Which::Small, End::Oldest);
        }
    }

    fn is_oversize(&self, index: LineIndex) -> bool {
        self.queues.entry(index).bytes > self.bytes_max
    }

    /// Removes a line for another reason than lack of room. If it was in the main queue, it returns there when it is
    /// added again.
    pub(crate) fn remove(&mut self, index: LineIndex) {
        let entry = self.queues.remove(index);
        if entry.which == Which::Main {
            self.note(&entry.key);
        }
    }

    /// Evicts the line that [`S3Fifo::victim`] chose.
    pub(crate) fn evict(&mut self, index: LineIndex) {
        let entry = self.queues.remove(index);
        if entry.which == Which::Small {
            self.note(&entry.key);
        }
    }

    fn note(&mut self, key: &str) {
        self.ghosts.note(key, ghosts_max(self.lines()));
    }

    /// Keeps the line that [`S3Fifo::victim`] chose, because it cannot go yet. Its turn comes again after all others of
    /// its queue.
    pub(crate) fn spare(&mut self, index: LineIndex) {
        let which = self.queues.entry(index).which;
        self.queues.shift(index, which, End::Youngest);
    }

    /// Chooses the next line to evict. Each line that it scans takes one from `budget`; None if that runs out.
    pub(crate) fn victim(&mut self, budget: &mut usize) -> Option<(LineIndex, &str)> {
        while *budget > 0 {
            *budget -= 1;
            let small = self.queues.queue(Which::Small);
            let main = self.queues.queue(Which::Main);
            let from_main = small.bytes <= self.bytes_max / SMALL_PART && main.lines > 0;
            let queue = if from_main { main } else { small };
            let index = queue.oldest?;
            let visits = &self.queues.entry(index).visits;
            if from_main && visits.get() > 0 && *budget > 0 {
                // A visited line gets another round, unless it is the last one that this step may scan.
                visits.lower();
                self.queues.shift(index, Which::Main, End::Youngest);
            } else if !from_main && visits.get() >= VISITS_TO_STAY && !self.is_oversize(index) {
                // The line has been read often enough to be promoted.
                visits.clear();
                self.queues.shift(index, Which::Main, End::Youngest);
            } else {
                return Some((index, &*self.queues.entry(index).key));
            }
        }
        None
    }

    /// Scans the next `lines` lines from `hand` on, and calls `on_hit` with the key of each one that was hit since its
    /// last scan.
    pub(crate) fn take_hits(&self, hand: &mut usize, lines: usize, mut on_hit: impl FnMut(&str)) {
        for entry in self.queues.walk(hand, lines) {
            if entry.visits.take_hit() {
                on_hit(&entry.key);
            }
        }
    }

    /// The count of a line's visits.
    pub(crate) fn visits(&self, index: LineIndex) -> &Visits {
        &self.queues.entry(index).visits
    }

    /// A line's key and bytes.
    pub(crate) fn line(&self, index: LineIndex) -> (&str, usize) {
        let entry = self.queues.entry(index);
        (&*entry.key, entry.bytes)
    }

    /// How many lines there are.
    pub(crate) fn lines(&self) -> usize {
        self.queues.queue(Which::Small).lines + self.queues.queue(Which::Main).lines
    }

    /// Bytes of all lines.
    pub(crate) fn bytes(&self) -> usize {
        self.queues.queue(Which::Small).bytes + self.queues.queue(Which::Main).bytes
    }

    /// Checks the queues' sums against their lines. Takes time in proportion to the lines.
    ///
    /// # Panics
    /// If they differ, which is a bug of this module.
    pub(crate) fn check(&self) {
        for which in [Which::Small, Which::Main] {
            let queue = self.queues.queue(which);
            let mut lines = 0;
            let mut bytes = 0;
            for entry in self.queues.iter(which) {
                assert_eq!(entry.which, which, "{} is in the queue that it names", entry.key);
                lines += 1;
                bytes += entry.bytes;
            }
            assert_eq!((queue.lines, queue.bytes), (lines, bytes), "lines and bytes of {which:?}");
        }
        assert!(self.ghosts.len() <= GHOSTS_MAX, "{} ghosts", self.ghosts.len());
    }
}
