//! Counts the jobs that are *blocked*: delayed without an end, because they wait for other jobs. Those are joins,
//! reruns, and a job whose unique key was held by a cancelled job that may still run.
//!
//! No consumer could have taken such a job yet, so `DropOldest` spares it like a message in flight.

use std::collections::BTreeMap;

use super::table::Slot;

/// The blocked jobs of one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockedSums {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

/// The sums for each queue that has any blocked jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockedJobs(BTreeMap<Slot, BlockedSums>);

impl BlockedJobs {
    pub(crate) fn add(&mut self, slot: Slot, body_bytes: u32) {
        let sums = self.0.entry(slot).or_default();
        sums.messages += 1;
        sums.bytes += u64::from(body_bytes);
    }

    pub(crate) fn remove(&mut self, slot: Slot, body_bytes: u32) {
        let Some(sums) = self.0.get_mut(&slot) else { return };
        sums.messages -= 1;
        sums.bytes -= u64::from(body_bytes);
        if sums.messages == 0 {
            self.0.remove(&slot);
        }
    }

    pub(crate) fn of(&self, slot: Slot) -> BlockedSums {
        self.0.get(&slot).copied().unwrap_or_default()
    }
}
