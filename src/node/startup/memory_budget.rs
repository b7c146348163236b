//! Divides a node's memory limit.
//!
//! `--memory-mb` sizes every cache and every buffer for pending writes. The flag does not limit the *state*: a node
//! that refused to remember a lock would be wrong, not slow.
//!
//! | part of the limit | for | at most |
//! | --- | --- | --- |
//! | 1/16 | the cache of sled, which uses several times as much | 16 MiB |
//! | 1/4, split over the groups | the cache's lines on this node, with their bookkeeping | |
//! | 1/4, split over the groups | dirty lines, which main memory does not have yet | 64 MiB a group |
//! | 1/4, split over the groups | a leader's uncommitted proposals | 32 MiB a group |
//! | 1/8, split over the groups | entries applied since the last checkpoint | 8 MiB a group |
//! | 1/16, split over the groups | older entries kept in the log for followers that lag a little | 4 MiB a group |
//!
//! The parts are never all full at once: a node with so many writes has no memory left for lines that are only read.
//!
//! # Caveats
//! - Not limited: the index of messages (35 bytes for a waiting one), locks, sessions, the cache's main memory
//!   ([`Memory::footprint`](trine_cache::Memory::footprint)), and at feature level 1 a snapshot on its way to a
//!   follower, which holds a group's whole state with the bodies of its queues.
//! - The allocator keeps some of the freed memory.

use trine_cache::LINE_OVERHEAD_BYTES;
use trine_replica::Timing;
use trine_settings::ServeConfig;
use trine_storage::bodies::BODY_FILE_BYTES;
use trine_storage::log::SEGMENT_BYTES;
use trine_storage::{StateOptions, StorageOptions};

const MIB: u64 = 1024 * 1024;
/// Smallest limit for a group's uncommitted proposals: a few messages of the largest size.
const UNCOMMITTED_BYTES_MIN: u64 = 8 * MIB;

/// A node's memory limit and the number of groups that share it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    bytes: u64,
    groups: u64,
}

impl Budget {
    pub(crate) fn of(config: &ServeConfig) -> Self {
        Self::new(config.memory_mb, config.flags.groups)
    }

    fn new(memory_mb: u32, groups: u32) -> Self {
        Self { bytes: u64::from(memory_mb) * MIB, groups: u64::from(groups.max(1)) }
    }

    /// Each group's share of a part of the limit.
    fn of_group(self, divisor: u64, most: u64) -> u64 {
        (self.bytes / divisor / self.groups).min(most)
    }

    /// The options that the storage is opened with.
    pub(crate) fn storage(self) -> StorageOptions {
        let cache_bytes = (self.bytes / 16).min(StateOptions::default().cache_bytes);
        StorageOptions { state: StateOptions { cache_bytes, ..StateOptions::default() }, ..StorageOptions::default() }
    }

    /// Bytes of the disk that must stay free, or requests that grow the state are refused: the next log segment, the
    /// next file of bodies, and the checkpoints of all groups. A start needs no more.
    pub(crate) fn disk_reserve(self) -> u64 {
        let mut timing = Timing::default();
        self.divide(&mut timing);
        // A checkpoint copies the bodies that leave the log.
        let checkpoint = (timing.checkpoint_bytes + timing.retain_bytes) as u64;
        SEGMENT_BYTES + BODY_FILE_BYTES + self.groups * checkpoint
    }

    /// Bytes of each group's lines in this node's cache.
    pub(crate) fn lines_bytes_max(self) -> u64 {
        self.of_group(4, u64::MAX)
    }

    /// Sets the limits of a replica.
    pub(crate) fn divide(self, timing: &mut Timing) {
        let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        timing.checkpoint_bytes = bytes(self.of_group(8, 8 * MIB));
        timing.retain_bytes = bytes(self.of_group(16, 4 * MIB));
        timing.uncommitted_bytes_max = bytes(self.of_group(4, 32 * MIB).max(UNCOMMITTED_BYTES_MIN));
        // The windows of three nodes then leave a quarter of that to other commands.
        timing.window_bytes_max = timing.uncommitted_bytes_max / 4;
        timing.cache.lines_bytes_max = bytes(self.lines_bytes_max());
        timing.cache.line_overhead_bytes = LINE_OVERHEAD_BYTES;
        timing.cache.dirty_bytes_max = self.of_group(4, 64 * MIB);
    }
}

#[cfg(test)]
mod tests {
    use trine_settings::{GROUPS_DEFAULT, MEMORY_MB_DEFAULT};

    use super::*;

    #[test]
    fn the_default_bound_gives_every_part_its_most() {
        let mut timing = Timing::default();
        let mut standard = Timing::default();
        standard.cache.lines_bytes_max = 256 * 1024 * 1024 / 3;
        standard.cache.line_overhead_bytes = LINE_OVERHEAD_BYTES;
        let budget = Budget::new(MEMORY_MB_DEFAULT, GROUPS_DEFAULT);
        budget.divide(&mut timing);
        assert_eq!(format!("{timing:?}"), format!("{standard:?}"));
        assert_eq!(budget.storage().state.cache_bytes, StateOptions::default().cache_bytes);
        assert_eq!(budget.disk_reserve(), 68 * MIB);
    }

    #[test]
    fn a_small_bound_is_divided_over_the_groups() {
        let mut timing = Timing::default();
        Budget::new(128, 8).divide(&mut timing);
        assert_eq!((timing.checkpoint_bytes, timing.retain_bytes), (2 * 1024 * 1024, 1024 * 1024));
        assert_eq!((timing.cache.lines_bytes_max, timing.uncommitted_bytes_max), (4 * 1024 * 1024, 8 * 1024 * 1024));
    }
}
