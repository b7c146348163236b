//! A line's visits, counted by the readers that hit it and read by the agent that evicts.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// As far as two bits count: S3-FIFO needs no more.
pub(super) const VISITS_MAX: u8 = 3;
/// The bit above the count: the line was hit since the home was told.
const HIT: u8 = 4;

/// A counter of visits that stops at 3. Clones share the count.
///
/// All counters are equal, so that lines compare by what they hold. The default has no counter and ignores visits.
#[derive(Clone, Debug, Default)]
pub struct Visits(Option<Arc<AtomicU8>>);

impl Visits {
    /// A counter at 0.
    pub fn counted() -> Self {
        Self(Some(Arc::default()))
    }

    /// Counts a visit, with one load and at most one store. Two readers at once may count as one: that is cheaper than
    /// an exact count, and the decisions are as good.
    #[inline]
    pub fn bump(&self) {
        if let Some(counter) = &self.0 {
            let visits = counter.load(Ordering::Relaxed);
            // A hot line is saturated, so its readers do not write to the shared counter.
            let saturated = HIT | VISITS_MAX;
            if visits < saturated {
                let count = ((visits & VISITS_MAX) + 1).min(VISITS_MAX);
                counter.store(HIT | count, Ordering::Relaxed);
            }
        }
    }

    /// The number of visits, up to 3.
    pub fn get(&self) -> u8 {
        self.0.as_ref().map_or(0, |counter| counter.load(Ordering::Relaxed) & VISITS_MAX)
    }

    /// Whether there was a visit since the last call.
    pub(super) fn take_hit(&self) -> bool {
        let Some(counter) = &self.0 else { return false };
        let was_hit = counter.load(Ordering::Relaxed) & HIT != 0;
        if was_hit {
            counter.fetch_and(!HIT, Ordering::Relaxed);
        }
        was_hit
    }

    /// Takes one visit away, the price of another round in the queue.
    pub(super) fn lower(&self) {
        if let Some(counter) = &self.0 {
            let hit = counter.load(Ordering::Relaxed) & HIT;
            let count = self.get().saturating_sub(1);
            counter.store(hit | count, Ordering::Relaxed);
        }
    }

    pub(super) fn clear(&self) {
        if let Some(counter) = &self.0 {
            counter.fetch_and(HIT, Ordering::Relaxed);
        }
    }
}

impl PartialEq for Visits {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Visits {}

impl Hash for Visits {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_one_count_that_stops_at_three() {
        let visits = Visits::counted();
        let reader = visits.clone();
        let mut counted = Vec::new();
        for _ in 0..5 {
            reader.bump();
            counted.push(visits.get());
        }
        assert_eq!(counted, [1, 2, 3, 3, 3]);
        visits.lower();
        assert_eq!(reader.get(), 2);
        visits.clear();
        visits.lower();
        assert_eq!(reader.get(), 0);
    }

    #[test]
    fn no_counter_counts_nothing_and_all_are_equal() {
        let (none, counter) = (Visits::default(), Visits::counted());
        none.bump();
        counter.bump();
        assert_eq!((none.get(), counter.get()), (0, 1));
        assert_eq!(none, counter);
    }
}
