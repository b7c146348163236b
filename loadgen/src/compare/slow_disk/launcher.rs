//! What the launcher `slow_disk.c` reports about the processes below it.
//!
//! The launcher keeps a file in memory, which others read through `/proc`. It consists of 64-bit numbers: the delay in
//! microseconds, and then the count of delayed syncs for each thread id.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use super::super::processes::{open_file, threads_with_children};

/// The name of the report among the launcher's open files.
const REPORT: &str = "/memfd:slow-disk (deleted)";

/// A process that runs under the launcher.
pub(super) struct Slowed {
    pid: u32,
    report: File,
}

impl Slowed {
    /// None unless one of the process's ancestors is a launcher.
    pub(super) fn find(pid: u32) -> Option<Self> {
        let mut ancestors = std::iter::successors(parent(pid), |pid| parent(*pid));
        let report = ancestors.find_map(|ancestor| open_file(ancestor, REPORT))?;
        Some(Self { pid, report: File::open(report).ok()? })
    }

    /// The time that is added to each sync.
    pub(super) fn delay(&self) -> Duration {
        Duration::from_micros(self.number(0))
    }

    /// The delayed syncs so far of each thread, including those of the process's children.
    pub(super) fn syncs(&self) -> BTreeMap<u32, u64> {
        threads_with_children(self.pid).into_iter().map(|thread| (thread, self.number(1 + thread))).collect()
    }

    /// The syncs that were delayed since an earlier call of [`Self::syncs`].
    pub(super) fn syncs_since(&self, then: &BTreeMap<u32, u64>) -> u64 {
        self.syncs().iter().map(|(thread, now)| now.saturating_sub(then.get(thread).copied().unwrap_or(0))).sum()
    }

    fn number(&self, index: u32) -> u64 {
        let mut bytes = [0; 8];
        self.report.read_exact_at(&mut bytes, 8 * u64::from(index)).map_or(0, |()| u64::from_ne_bytes(bytes))
    }
}

fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}
