//! The steps on queues and locks that travel with a cache write. The cache only carries them: the group's machine
//! executes them in the write's entry.

use std::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::record;
use trine_protocol::lock::Fenced;
use trine_protocol::queue::{Enqueued, Transact, Transacted};

/// A client's transaction without its cache write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Steps(pub Box<Transact>);

impl Hash for Steps {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        record::encode(self).hash(hasher);
    }
}

/// The result of such steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StepsDone {
    /// The message that was acknowledged.
    pub acked: Option<Index>,
    /// The message that was enqueued, and whether it was a duplicate.
    pub enqueued: Option<(Index, bool)>,
    /// The highest token that the fenced resource had seen before.
    pub fenced: Option<u64>,
}

impl From<StepsDone> for Transacted {
    fn from(StepsDone { acked, enqueued, fenced }: StepsDone) -> Self {
        let enqueued = enqueued.map(|(id, duplicate)| Enqueued { id, duplicate, reached: None });
        Self { acked, enqueued, fenced: fenced.map(|before| Fenced { before }), version: None, sum: None }
    }
}
