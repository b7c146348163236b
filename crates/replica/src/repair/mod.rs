//! What a node knows of the repairs of its replicas.
//!
//! | damaged | repair |
//! | --- | --- |
//! | a body | its replica gets a copy from another one (`bodies::repairs`), and reports a [`RepairStatus`] |
//! | the log or the state store | [`rebuild`] decides whether the node may start empty |

pub mod rebuild;

use trine_primitives::ids::{Index, NodeId};

/// How far the repairs of a replica are. The counts begin at the start of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairStatus {
    /// Bodies that are damaged now.
    pub damaged: u64,
    /// Those of them for which the other replicas were asked in vain.
    pub without_copy: u64,
    /// The first messages among those, each with its queue.
    pub messages_without_copy: Vec<(Index, String)>,
    /// Damaged bodies that were replaced, or that left with their message or value.
    pub repaired: u64,
    /// Bytes that the scrub has found intact.
    pub scrubbed_bytes: u64,
    /// The node that is getting a snapshot from this replica, the bytes that it has, and about how many there are.
    pub snapshot: Option<(NodeId, u64, u64)>,
}

/// How fast a replica checks its bodies.
#[derive(Clone, Copy, Debug)]
pub struct ScrubTiming {
    /// From the start of the node to the first pass.
    pub first_us: u64,
    /// Between two steps of a pass.
    pub step_us: u64,
    /// Between two passes.
    pub pause_us: u64,
}

impl ScrubTiming {
    /// With this many groups, a node reads at most 2.5 MiB a second, and pauses for a day after each pass.
    pub fn for_groups(groups: u32) -> Self {
        Self { first_us: 5_000_000, step_us: 100_000 * u64::from(groups), pause_us: 24 * 3_600_000_000 }
    }
}
