//! The commands by which nodes transfer jobs between groups. Clients cannot send them, and their contents may change
//! with the feature level.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{EnqueueBatch, Header};
use crate::spec::{Spec, specs};

/// Applies one step of a transfer between queues. Only nodes send this.
///
/// Errors: `Forbidden` for every client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ApplyTransfer {
    /// The group.
    pub group: u32,
    /// The step, in the nodes' own format.
    pub step: Bytes,
    /// The messages that the step stores, if any.
    pub batch: Option<Box<EnqueueBatch>>,
    /// Their queue has run empty, so no quota and no reserve of space refuses them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_admitted: bool,
}

/// Answer to [`ApplyTransfer`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferApplied {
    /// The result, in the nodes' own format.
    pub result: Bytes,
}

/// Reads the state of a transfer between queues. Only nodes send this.
///
/// Errors: `Forbidden` for every client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadTransfer {
    /// The group.
    pub group: u32,
    /// The query, in the nodes' own format.
    pub query: Bytes,
}

/// Answer to [`ReadTransfer`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferRead {
    /// The result, in the nodes' own format.
    pub result: Bytes,
    /// The bodies and headers of the messages in the result.
    pub contents: Vec<MessageContent>,
}

/// The parts of a message that a group keeps on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageContent {
    /// The message's id.
    pub id: u64,
    /// Its body.
    pub body: Bytes,
    /// Its headers.
    pub headers: Vec<Header>,
}

/// A larger step without messages brings the data of jobs: their results, or what they take along in a move.
const SMALL_STEP_BYTES_MAX: usize = 64 * 1024;

impl ApplyTransfer {
    /// A step for a group.
    pub fn new(group: u32, step: impl Into<Bytes>, batch: Option<EnqueueBatch>) -> Self {
        Self { group, step: step.into(), batch: batch.map(Box::new), is_admitted: false }
    }
}

impl ReadTransfer {
    /// A query for a group.
    pub fn new(group: u32, query: impl Into<Bytes>) -> Self {
        Self { group, query: query.into() }
    }
}

specs! {
    // The messages were checked when they were sent. The headers that a transfer adds may exceed the limits for clients.
    ApplyTransfer { group, step, batch, is_admitted } {
        check: [batch.as_ref().map_or(Ok(()), |batch| count("messages", &batch.messages, 1, BATCH_MAX as usize))],
        needs: [Somewhere(ClusterChange)],
        routing: Group(*group),
        class: {
            sends: if batch.is_some() { Sends::WithOtherSteps } else { Sends::Nothing },
            begins_work: false,
            frees_room: *is_admitted,
            applies_to_topic: false,
        },
        effect: match batch {
            Some(batch) => batch.effect(),
            None => Effect { grows: (step.len() > SMALL_STEP_BYTES_MAX).then_some(Growth::JobData), ..Effect::NONE },
        },
        level: batch.as_deref().map_or(1, Spec::level).max(if *is_admitted { 6 } else { 1 }),
    }
    ReadTransfer { group, query } {
        check: [],
        needs: [Somewhere(ClusterChange)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
