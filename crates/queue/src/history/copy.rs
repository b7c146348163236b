//! What a replica asks of another to fill its gaps, and the answer. Both travel between nodes, so new fields go last.
//! Times are elapsed times.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;

use super::Gap;

/// Asks for one page of the jobs that may have had an event in some gaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    pub group: u32,
    /// The entry that the other replica must have applied.
    pub index: Index,
    pub gaps: Vec<Gap>,
    /// Only the jobs that may have had an event since this time.
    pub changed_since_ms: u64,
    /// The queue and the id at which the page begins.
    pub from: (String, Index),
}

/// One page, in the order of queues and ids.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Copied {
    pub jobs: Vec<CopiedJobs>,
    /// The `from` of the next page.
    pub next: Option<(String, Index)>,
    pub lacks: Lacks,
}

/// Neighbouring jobs of one queue, each with all its events.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CopiedJobs {
    pub queue: String,
    /// The identity whose share of the history they take.
    pub owner: String,
    /// As a file has them.
    pub events: Bytes,
}

/// What the answering replica lacks itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Lacks {
    pub gaps: Vec<Gap>,
    /// No queue is complete before this time.
    pub since_ms: u64,
    /// When the last evicted job of each queue was sent.
    pub evicted_ms: BTreeMap<String, u64>,
    /// The gaps of single queues.
    pub dropped: BTreeMap<String, Gap>,
}
