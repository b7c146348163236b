//! The rows that a job leaves behind in a queue that it moves out of, and that it gets in the next one, at feature level
//! 4. Later levels store `traces` and `origins`, and show a trace as a [`Forwarding`].

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Table};
use trine_protocol::queue::{Cause, JobMoves, JobPlace, JobShown, JobState, PeekedMessage};
use trine_protocol::{Error, ErrorCode};

use crate::store::side_table::Row;

/// Where a job has gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forwarding {
    /// The queue that it has left.
    pub(super) queue: String,
    pub(crate) to: JobPlace,
    /// The message as it left, without attributes and history, if it was dead.
    pub(super) dead: Option<Box<PeekedMessage>>,
    /// The log time at which the record is removed.
    pub(super) until_ms: u64,
    /// The sender of the job.
    pub(super) identity: Identity,
}

impl Forwarding {
    /// What has happened to the job, in words.
    pub(crate) fn sentence(&self) -> String {
        let moved = format!("it has moved to queue '{}' as job {}", self.to.queue, self.to.id);
        match self.dead.as_ref().and_then(|message| message.dead.clone()) {
            Some(dead) => format!("{}; {moved}", Cause::Dead { reason: dead.reason, note: dead.note }),
            None if self.to.queue == self.queue => format!("it has come back as job {}", self.to.id),
            None => moved,
        }
    }

    fn state(&self) -> JobState {
        if self.dead.is_some() { JobState::Dead } else { JobState::Removed }
    }

    /// The answer to a command for the job under its old id.
    pub(crate) fn refusal(&self, id: Index) -> Error {
        let why = format!("job {id} has left queue '{}': {}", self.queue, self.sentence());
        Error::new(ErrorCode::NoSuchJob, why).with_hint(self.state().name())
    }

    /// The job under its old id.
    pub(crate) fn show(&self, id: Index) -> JobShown {
        JobShown {
            id,
            state: self.state(),
            summary: self.sentence(),
            message: self.dead.clone(),
            // An answer can leave out only its last fields, and `moves` follows this one.
            max_deliveries: Some(0),
            moves: Some(Box::new(JobMoves { to: Some(self.to.clone()), earlier: Vec::new() })),
            ..JobShown::default()
        }
    }
}

impl Row for Forwarding {
    const LETTER: u8 = b't';
    const TABLES: &[Table] = &[Table::Tombstones];
    const IS_BY_IDENTITY: bool = true;

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }
}

/// The ids that a job had before, newest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PreviousIds(pub(super) Vec<JobPlace>);

impl Row for PreviousIds {
    const LETTER: u8 = b'o';
}

/// A unique key of a queue whose jobs have moved away. It lasts as long as their forwarding records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MovedKey {
    /// The key's jobs with lower ids are outdated.
    pub(super) outdated_below: Index,
    pub(super) until_ms: u64,
    pub(super) identity: Identity,
}

impl Row for MovedKey {
    const LETTER: u8 = b'u';
    const TABLES: &[Table] = &[Table::Tombstones];
    const IS_BY_IDENTITY: bool = true;

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }
}
