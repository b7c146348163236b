//! The history of jobs on a node's disk.
//!
//! A *segment* is a file with all events of a run of one queue's jobs. An event goes to the segment in which its job
//! was sent, however late it comes. So one file has all of a job, and can be searched, rewritten or deleted by itself.
//!
//! ```text
//!   <data>/history/GROUP/FIRST_ID.jobs   a segment
//!                        FIRST_ID.keys   the hashes of its jobs' keys, once it takes no more jobs
//!                        coverage        which entries the segments cover
//! ```
//!
//! | module | job |
//! | --- | --- |
//! | `format` | the bytes of the files |
//! | `segment` | one segment, and its files |
//! | `erased` | which jobs are erased |
//! | `group` | the segments of one group: appends, erasures, expiry |
//! | `coverage` | what a group's history lacks |
//! | `eviction` | which segments go when room is short |
//! | `search` | answers a query |
//! | `copy` | fills the gaps from another replica |
//!
//! # Invariants
//! - No error of a file stops the node. It becomes a gap, which answers tell of.
//! - Memory grows with the segments, and not with the jobs.
//!
//! # Caveats
//! - Appends are not synced. `coverage` relies on the system writing them within a minute.

mod copy;
mod coverage;
mod erased;
mod eviction;
mod format;
mod group;
mod search;
mod segment;
#[cfg(test)]
mod tests;

use std::path::Path;

pub use copy::{Appended, Page};
pub use group::{GroupHistory, Unfinished};
pub use search::Search;

/// Its name in the data directory.
pub const FOLDER: &str = "history";

/// Records or events that a node has dropped before their time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub cause: Cause,
    pub bytes: u64,
    /// What was dropped first, and why.
    pub what: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The history has reached its limit.
    Limit,
    /// The disk is nearly full.
    Disk,
    /// Events came faster than the disk took them.
    Overload,
    /// A file cannot be read or written.
    Damage,
}

/// The histories of all groups of a node. Every method blocks.
#[derive(Debug, Default)]
pub struct HistoryFiles {
    pub groups: Vec<GroupHistory>,
}

impl HistoryFiles {
    /// Lists the files. Those that were written with another `seed` belong to an earlier node, and are deleted.
    pub fn open(data_dir: &Path, groups: u32, seed: u64) -> Self {
        let open = |group: u32| GroupHistory::open(data_dir.join(FOLDER).join(group.to_string()), seed);
        Self { groups: (0..groups).map(open).collect() }
    }

    /// The bytes of all segments.
    pub fn bytes(&self) -> u64 {
        self.groups.iter().map(GroupHistory::bytes).sum()
    }
}
