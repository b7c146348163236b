//! Keeps the traffic counters of queues that have vanished with their last message.
//!
//! A queue has its counters in itself, so counting is one addition. But a busy queue that was never declared vanishes
//! whenever its consumers catch up. It is then *idle*: its counters wait here until its next message.
//!
//! # Invariants
//! - No record has the counters, and no command's answer depends on them.
//! - They start at 0 with the first entry of each term. So no two leaders ever report the same event.
//! - A name belongs to a queue or to an idle queue, never to both.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use trine_primitives::ledger::Identity;
use trine_protocol::queue::QueueTraffic;

use crate::time::Instants;

/// Idle queues of a group. At this number the older half is forgotten, which is cheaper than keeping them in order.
const IDLE_QUEUES_MAX: usize = 10_000;
/// For how long an idle queue is shown.
const SHOWN_MS: u64 = 900_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct IdleQueues {
    by_name: BTreeMap<Arc<str>, IdleQueue>,
    /// How many were ever inserted.
    inserted: u64,
}

#[derive(Clone, Debug)]
struct IdleQueue {
    /// Who paid for the queue.
    payer: Identity,
    traffic: QueueTraffic,
    /// The log time at which its last message left.
    since_ms: u64,
    /// Higher for a queue that became idle later.
    number: u64,
}

impl IdleQueue {
    fn shown(&self, now: Instants) -> Option<QueueTraffic> {
        (now.log_ms.saturating_sub(self.since_ms) < SHOWN_MS).then_some(self.traffic)
    }
}

impl IdleQueues {
    pub(crate) fn insert(&mut self, name: Arc<str>, payer: Identity, traffic: QueueTraffic, since_ms: u64) {
        if self.by_name.len() >= IDLE_QUEUES_MAX {
            let mut numbers: Vec<u64> = self.by_name.values().map(|idle| idle.number).collect();
            let (_, &mut median, _) = numbers.select_nth_unstable(IDLE_QUEUES_MAX / 2);
            self.by_name.retain(|_, idle| idle.number >= median);
        }
        self.inserted += 1;
        self.by_name.insert(name, IdleQueue { payer, traffic, since_ms, number: self.inserted });
    }

    /// Removes an idle queue, and returns its name and its counters.
    pub(crate) fn take(&mut self, name: &str) -> Option<(Arc<str>, QueueTraffic)> {
        self.by_name.remove_entry(name).map(|(name, idle)| (name, idle.traffic))
    }

    pub(crate) fn payer(&self, name: &str) -> Option<&Identity> {
        self.by_name.get(name).map(|idle| &idle.payer)
    }

    /// The counters of an idle queue, if it is still shown.
    pub(crate) fn traffic(&self, now: Instants, name: &str) -> Option<QueueTraffic> {
        self.by_name.get(name)?.shown(now)
    }

    /// The idle queues that are still shown, from this name on.
    pub(crate) fn from(&self, now: Instants, name: &str) -> impl Iterator<Item = (&str, QueueTraffic)> + use<'_> {
        let following = self.by_name.range::<str, _>((Bound::Included(name), Bound::Unbounded));
        following.filter_map(move |(name, idle)| Some((&**name, idle.shown(now)?)))
    }

    pub(crate) fn reset_traffic(&mut self) {
        for idle in self.by_name.values_mut() {
            idle.traffic = QueueTraffic::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queues_that_became_idle_last_are_kept_and_shown_for_a_while() {
        let mut idle = IdleQueues::default();
        for sent in 0..3 * IDLE_QUEUES_MAX as u64 {
            idle.insert(
                format!("q{sent}").into(),
                Identity::default(),
                QueueTraffic { sent, ..QueueTraffic::default() },
                7,
            );
            assert!(idle.by_name.len() <= IDLE_QUEUES_MAX);
        }
        let shown = |log_ms| idle.from(Instants { log_ms, elapsed_ms: 0 }, "").map(|(_, traffic)| traffic.sent);
        assert_eq!(shown(SHOWN_MS + 6).min(), Some(2 * IDLE_QUEUES_MAX as u64));
        assert_eq!(shown(SHOWN_MS + 7).count(), 0);
    }
}
