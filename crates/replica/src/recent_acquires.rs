//! A bounded map of the most recently requested acquires. Waiting acquires are resent regularly, so they are not
//! evicted.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// Identifies a client's acquire: its session and its sequence.
pub(crate) type AcquireId = (u64, u64);

/// Acquires for which a node and a leader remember the requesters.
pub(crate) const RECENT_MAX: usize = 16_384;

/// The newest [`RECENT_MAX`] acquires. Every acquire passes through here, so each costs one insertion and one removal.
#[derive(Debug, Default)]
pub(crate) struct Recent<T> {
    /// Each with the number of its last update.
    by_id: BTreeMap<AcquireId, (u64, T)>,
    /// The updates, oldest first. An update is outdated if its acquire has had a later one.
    updates: VecDeque<(u64, AcquireId)>,
    /// The number of the last update.
    update_number: u64,
}

impl<T: Default> Recent<T> {
    pub(crate) fn get(&self, acquire_id: AcquireId) -> Option<&T> {
        self.by_id.get(&acquire_id).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, acquire_id: AcquireId) -> Option<&mut T> {
        self.by_id.get_mut(&acquire_id).map(|(_, value)| value)
    }

    /// Makes an acquire the newest, and updates its value.
    pub(crate) fn update(&mut self, acquire_id: AcquireId, change: impl FnOnce(&mut T)) {
        self.update_number += 1;
        let (update_number, value) = self.by_id.entry(acquire_id).or_default();
        *update_number = self.update_number;
        change(value);
        self.updates.push_back((self.update_number, acquire_id));
        while self.by_id.len() > RECENT_MAX {
            let Some((update_number, oldest)) = self.updates.pop_front() else { break };
            if let Entry::Occupied(known) = self.by_id.entry(oldest)
                && known.get().0 == update_number
            {
                known.remove();
            }
        }
        // Repeated acquires add updates without evicting any, so the outdated ones are dropped here.
        if self.updates.len() >= 2 * RECENT_MAX {
            self.updates.retain(|(update_number, acquire_id)| {
                self.by_id.get(acquire_id).is_some_and(|(last, _)| last == update_number)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITER: AcquireId = (1, 1);

    #[test]
    fn an_acquire_that_is_asked_for_again_outlives_newer_ones() {
        let mut recent = Recent::<u64>::default();
        let count = RECENT_MAX as u64;
        recent.update(WAITER, |asked| *asked += 1);
        (1..count).for_each(|sequence| recent.update((2, sequence), |_| ()));
        recent.update(WAITER, |asked| *asked += 1);
        recent.update((2, count), |_| ());
        assert_eq!((recent.get(WAITER), recent.get((2, 1)), recent.get((2, 2))), (Some(&2), None, Some(&0)));
        (1..count).for_each(|sequence| recent.update((3, sequence), |_| ()));
        assert_eq!(recent.get(WAITER), None);
        assert_eq!(recent.by_id.len(), RECENT_MAX);
    }

    #[test]
    fn repetitions_take_no_more_memory() {
        let mut recent = Recent::<u64>::default();
        recent.update((2, 1), |_| ());
        (0..10 * RECENT_MAX).for_each(|_| recent.update(WAITER, |_| ()));
        assert!(recent.updates.len() < 2 * RECENT_MAX);
        assert_eq!(recent.updates.front(), Some(&(1, (2, 1))), "the other one keeps its position");
    }
}
