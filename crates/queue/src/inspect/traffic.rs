//! Counts what happens in each queue, for people who watch it.
//!
//! The counts stand in the queue itself, so counting is one addition. A busy queue that was never declared vanishes
//! whenever its consumers catch up. It then *rests* here, and gets its counts back with its next message.
//!
//! # Invariants
//! - No record has the counts, and no command's answer depends on them.
//! - They start at 0 with the first entry of each term. So no two leaders ever report the same event.
//! - A name belongs to a queue or rests, never both.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use trine_base::ledger::Identity;
use trine_protocol::queue::QueueTraffic;

use super::queries::Instants;
use crate::state::State;
use crate::store::table::Slot;

/// Resting queues of a group. Past it the older half is forgotten, which spares each message the upkeep of an order.
const RESTING_MAX: usize = 10_000;
/// For how long a resting queue is shown.
const RESTING_MS: u64 = 900_000;

/// The queues that vanished with their last message.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resting {
    by_name: BTreeMap<Arc<str>, Rest>,
    /// How often a queue has come to rest.
    rests: u64,
}

#[derive(Clone, Debug)]
struct Rest {
    /// Who paid for the queue.
    payer: Identity,
    traffic: QueueTraffic,
    /// Log time of its last message's end.
    since_ms: u64,
    /// Its place in the order of all rests.
    number: u64,
}

impl Rest {
    fn shown(&self, now: Instants) -> Option<QueueTraffic> {
        (now.log_ms.saturating_sub(self.since_ms) < RESTING_MS).then_some(self.traffic)
    }
}

impl Resting {
    pub(crate) fn insert(&mut self, name: Arc<str>, payer: Identity, traffic: QueueTraffic, since_ms: u64) {
        if self.by_name.len() >= RESTING_MAX {
            let mut numbers = Vec::from_iter(self.by_name.values().map(|rest| rest.number));
            let median = *numbers.select_nth_unstable(RESTING_MAX / 2).1;
            self.by_name.retain(|_, rest| rest.number >= median);
        }
        self.rests += 1;
        self.by_name.insert(name, Rest { payer, traffic, since_ms, number: self.rests });
    }

    /// Removes a resting queue, and returns its name and its counts.
    pub(crate) fn take(&mut self, name: &str) -> Option<(Arc<str>, QueueTraffic)> {
        self.by_name.remove_entry(name).map(|(name, rest)| (name, rest.traffic))
    }

    pub(crate) fn payer(&self, name: &str) -> Option<&Identity> {
        self.by_name.get(name).map(|rest| &rest.payer)
    }

    /// The resting queues that are still shown, from this name on.
    pub(crate) fn from(&self, now: Instants, name: &str) -> impl Iterator<Item = (&str, QueueTraffic)> + use<'_> {
        let rests = self.by_name.range::<str, _>((Bound::Included(name), Bound::Unbounded));
        rests.filter_map(move |(name, rest)| Some((&**name, rest.shown(now)?)))
    }
}

impl State {
    /// Keeps the counts of a queue that is about to vanish with its last message.
    pub(crate) fn rest_if_unused(&mut self, slot: Slot) {
        let queue = &self.queues[slot];
        if queue.is_unused() {
            let payer = self.payers.of_queues.get(&queue.name).cloned().unwrap_or_default();
            let (name, traffic) = (Arc::clone(&queue.name), queue.traffic);
            self.queues.resting.insert(name, payer, traffic, self.jobs.now.log_ms);
        }
    }

    /// The counts of a queue, also of one that rests.
    pub fn traffic(&self, now: Instants, queue: &str) -> Option<QueueTraffic> {
        let resting = || self.queues.resting.by_name.get(queue)?.shown(now);
        self.queues.find(queue).map(|slot| self.queues[slot].traffic).or_else(resting)
    }

    /// Sets the counts of all queues to 0.
    pub fn restart_traffic(&mut self) {
        self.queues.each_mut().for_each(|queue| queue.traffic = QueueTraffic::default());
        self.queues.resting.by_name.values_mut().for_each(|rest| rest.traffic = QueueTraffic::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queues_that_came_to_rest_last_are_kept_and_shown_for_a_while() {
        let mut resting = Resting::default();
        for sent in 0..3 * RESTING_MAX as u64 {
            resting.insert(
                format!("q{sent}").into(),
                Identity::default(),
                QueueTraffic { sent, ..QueueTraffic::default() },
                7,
            );
            assert!(resting.by_name.len() <= RESTING_MAX);
        }
        let shown = |log_ms| resting.from(Instants { log_ms, elapsed_ms: 0 }, "").map(|(_, traffic)| traffic.sent);
        assert_eq!(shown(RESTING_MS + 6).min(), Some(2 * RESTING_MAX as u64));
        assert_eq!(shown(RESTING_MS + 7).count(), 0);
    }
}
