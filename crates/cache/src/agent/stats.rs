//! Statistics of one node's lines of a group, updated as the lines change. The shell turns them into metrics; no
//! decision depends on them.

use std::collections::BTreeMap;

use super::Agent;
use super::slot::State;
use crate::mutation::Mutation;

/// An agent's gauges, and its counters since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Bytes of keys and values of the lines.
    pub bytes: u64,
    /// Values of this node that main memory lacks.
    pub dirty_lines: u64,
    /// Bytes of those values.
    pub dirty_bytes: u64,
    /// Since when the oldest of them is dirty, in microseconds of the node's monotonic clock. Values that a restarted
    /// node found in its journal do not count.
    pub dirty_since_us: Option<u64>,
    /// The counters.
    pub counts: Counts,
}

/// An agent's counters since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Dirty values that main memory has taken.
    pub write_backs: u64,
    /// Lines evicted to make room for others.
    pub evictions: u64,
    /// Bus leases that expired without being renewed.
    pub lapses: u64,
    /// Copies that were compared with the home's value.
    pub audits: u64,
    /// Copies among them that differed from it while they were served.
    pub violations: u64,
    /// Local writes that were lost because the ownership was taken away before they were written back.
    pub lost: u64,
}

/// The sums of the dirty values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Dirty {
    lines: u64,
    bytes: u64,
    /// How many are dirty since each instant.
    since_us: BTreeMap<u64, u64>,
}

/// One dirty value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DirtyValue {
    pub(super) bytes: usize,
    pub(super) since_us: Option<u64>,
}

impl Dirty {
    /// Whether the dirty values would exceed a bound with this write.
    pub(super) fn exceeds(&self, bytes_max: u64, mutation: &Mutation) -> bool {
        self.bytes + mutation.bytes() as u64 > bytes_max
    }

    /// A line had the dirty value `before`, and has `after` now.
    pub(super) fn change(&mut self, before: Option<DirtyValue>, after: Option<DirtyValue>) {
        if before == after {
            return;
        }
        if let Some(DirtyValue { bytes, since_us }) = before {
            self.lines -= 1;
            self.bytes -= bytes as u64;
            if let Some(since_us) = since_us {
                let count = self.since_us.get_mut(&since_us).expect("it was counted when it became dirty");
                *count -= 1;
                if *count == 0 {
                    self.since_us.remove(&since_us);
                }
            }
        }
        if let Some(DirtyValue { bytes, since_us }) = after {
            self.lines += 1;
            self.bytes += bytes as u64;
            if let Some(since_us) = since_us {
                *self.since_us.entry(since_us).or_default() += 1;
            }
        }
    }
}

impl Agent {
    /// The statistics. Takes constant time, however many lines there are.
    pub fn stats(&self) -> Stats {
        let (order, dirty) = (self.lines.order(), self.lines.dirty());
        Stats {
            bytes: (order.bytes() - order.lines() * self.config.line_overhead_bytes) as u64,
            dirty_lines: dirty.lines,
            dirty_bytes: dirty.bytes,
            dirty_since_us: dirty.since_us.keys().next().copied(),
            counts: self.counts,
        }
    }

    /// Checks the sums against a recount, for tests and the simulator. Takes time in proportion to the lines.
    ///
    /// # Panics
    /// If they differ, which is a bug of this module.
    pub fn check_stats(&self) {
        self.lines.check_invariants(&self.config);
    }
}

impl State {
    /// The dirty value in this state, as far as this node knows what main memory has.
    pub(super) fn dirty_value(&self) -> Option<DirtyValue> {
        match self {
            Self::Owned(owned) if owned.is_dirty() => {
                Some(DirtyValue { bytes: self.bytes(), since_us: Some(owned.dirty_since_us) })
            }
            Self::Leaving(leaving) if leaving.dirty => {
                Some(DirtyValue { bytes: self.bytes(), since_us: leaving.dirty_since_us })
            }
            _ => None,
        }
    }
}
