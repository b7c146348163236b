//! Steps on a queue, a lock and the cache in one log entry, under the token of a delivery if the client names one.

use serde::{Deserialize, Serialize};

use super::{Enqueue, Enqueued, HandOff, LockStep, QueueReceipt, Submit, Submitted};
use crate::cache::{Add, Delete, Put, Version};
use crate::lock::{Fence, Fenced, IfToken};
use crate::needs::Need;
use crate::spec::{Needs, Spec, specs};

/// A [`HandOff`] that may also write one cache key, present a token, give its message headers, and depend on a
/// delivery. All steps take effect in one log entry, or none does. It needs at least one step. All names must belong to
/// one group.
///
/// **With `write` it travels like a [`Put`]:** the asked node's cache answers, it has no session, and it repeats
/// `Never`. If it also has `ack`, a second copy is refused, so a client may send it again; the key then tells whether
/// the first one was executed.
///
/// Errors: those of its steps, with the cache write's condition checked first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transact {
    /// The condition: this delivery could still be acknowledged; otherwise the error is `StaleReceipt`. That ends when
    /// the message is delivered again, returned or removed; a visibility timeout alone does not end it.
    #[serde(default)]
    pub if_delivery: Option<QueueReceipt>,
    /// The delivery to acknowledge.
    #[serde(default)]
    pub ack: Option<QueueReceipt>,
    /// The message to enqueue. It must fit its queue before the acknowledged message has made room.
    #[serde(default)]
    pub enqueue: Option<Box<Enqueue>>,
    /// The headers of that message: at most [`crate::limits::HEADERS_MAX`], with [`crate::limits::HEADERS_BYTES_MAX`]
    /// bytes of names and values.
    #[serde(default)]
    pub headers: Vec<Header>,
    /// The lock to release or renew.
    #[serde(default)]
    pub lock: Option<Box<LockStep>>,
    /// The token to present for a resource.
    #[serde(default)]
    pub fence: Option<Fence>,
    /// The write to the cache. It is always written through.
    #[serde(default)]
    pub write: Option<Box<CacheWrite>>,
}

/// A header of a message. Consumers get it as it was enqueued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Not empty, and different from the message's other names. Case matters.
    pub name: String,
    /// Any text.
    pub value: String,
}

/// The step of a [`Transact`] on a cache key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheWrite {
    /// Writes it.
    Put(Put),
    /// Deletes it.
    Delete(Delete),
    /// Adds to its number.
    Add(Add),
}

/// Answer to [`Transact`]. A field is nil if the request lacks its step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transacted {
    /// Id of the acknowledged message.
    pub acked: Option<u64>,
    /// The enqueued message.
    pub enqueued: Option<Enqueued>,
    /// The answer of the fence.
    pub fenced: Option<Fenced>,
    /// The version of the cache write.
    pub version: Option<Version>,
    /// The new number, if the cache write is an addition.
    pub sum: Option<i64>,
}

impl Transact {
    /// Enqueues a message with headers.
    pub fn enqueue(enqueue: Enqueue, headers: Vec<Header>) -> Self {
        Self { enqueue: Some(Box::new(enqueue)), headers, ..Self::default() }
    }

    /// Writes to the cache.
    pub fn write(write: CacheWrite) -> Self {
        Self { write: Some(Box::new(write)), ..Self::default() }
    }

    /// Bytes of the body, the headers and the value that it carries.
    pub fn payload_bytes(&self) -> usize {
        self.effect().payload_bytes
    }
}

impl From<HandOff> for Transact {
    fn from(HandOff { ack, enqueue, lock }: HandOff) -> Self {
        Self { ack, enqueue: enqueue.map(Box::new), lock: lock.map(Box::new), ..Self::default() }
    }
}

impl Header {
    /// A header with this name and value.
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self { name: name.into(), value: value.into() }
    }

    /// Bytes of all names and values.
    pub fn bytes(headers: &[Self]) -> usize {
        headers.iter().map(|header| header.name.len() + header.value.len()).sum()
    }
}

impl CacheWrite {
    /// The key that it writes.
    pub fn key(&self) -> &str {
        let (Self::Put(Put { key, .. }) | Self::Delete(Delete { key, .. }) | Self::Add(Add { key, .. })) = self;
        key
    }

    /// The lock grant that must be active, if it names one.
    pub fn if_token(&self) -> Option<&IfToken> {
        self.spec().effect().if_token
    }

    pub(crate) fn spec(&self) -> &dyn Spec {
        match self {
            Self::Put(put) => put,
            Self::Delete(delete) => delete,
            Self::Add(add) => add,
        }
    }
}

impl<'a> Needs<'a> for &'a CacheWrite {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        self.spec().each_need(visit);
    }
}

/// A [`Submit`] and a [`Fence`] of its group in one log entry: both take effect, or neither does. So the fence tells
/// for as long as it stays that the job was sent, also as a duplicate.
///
/// Errors: those of both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SubmitFenced {
    /// The job.
    pub job: Box<Submit>,
    /// The token to present.
    pub fence: Fence,
}

/// Answer to [`SubmitFenced`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedSubmitted {
    /// The answer for the job.
    pub job: Submitted,
}

impl SubmitFenced {
    /// This job with this fence.
    pub fn new(job: Submit, fence: Fence) -> Self {
        Self { job: Box::new(job), fence }
    }
}

specs! {
    SubmitFenced { job, fence } {
        check: [job.check(), fence.check()],
        needs: [&**job, fence],
        routing: Names,
        class: {
            sends: job.sends(),
            begins_work: job.begins_work(),
            frees_room: false,
            applies_to_topic: job.applies_to_topic(),
        },
        effect: job.effect(),
        level: job.level(),
    }
    Transact { if_delivery, ack, enqueue, headers, lock, fence, write } {
        check: [
            validate::holds(enqueue.is_some() || headers.is_empty(), "headers belong to a message: add an enqueue"),
            validate::holds(
                ack.is_some() || enqueue.is_some() || lock.is_some() || fence.is_some() || write.is_some(),
                "the transaction has no step: add an ack, an enqueue, a lock, a fence or a write",
            ),
            if_delivery.as_ref().map_or(Ok(()), |of| name("if_delivery.queue", &of.queue)),
            ack.as_ref().map_or(Ok(()), |ack| name("ack.queue", &ack.queue)),
            enqueue.as_deref().map_or(Ok(()), Enqueue::check),
            validate::headers(headers),
            lock.as_deref().map_or(Ok(()), LockStep::check),
            fence.as_ref().map_or(Ok(()), Fence::check),
            write.as_deref().map_or(Ok(()), |write| write.spec().check()),
        ],
        needs: [
            if_delivery.as_ref(),
            ack.as_ref(),
            enqueue.as_deref(),
            lock.as_deref(),
            fence.as_ref(),
            write.as_deref(),
            (if_delivery.as_ref().or(ack.as_ref()).is_none() && enqueue.is_none()
                && lock.is_none() && fence.is_none() && write.is_none()).then_some(Session),
        ],
        routing: Names,
        class: {
            sends: Sends::of_step(enqueue.as_deref(), ack.is_some() || lock.is_some() || write.is_some()),
            // A write without a message is how a job stores its result.
            begins_work: enqueue.is_some() && if_delivery.is_none() && ack.is_none() && lock.is_none(),
            frees_room: ack.is_some() || (enqueue.is_none() && write.as_deref().is_some_and(|write| write.spec().frees_room())),
            applies_to_topic: enqueue.is_some(),
        },
        effect: {
            let sent = enqueue.as_deref().map_or(Effect::NONE, Spec::effect);
            let written = write.as_deref().map_or(Effect::NONE, |write| write.spec().effect());
            Effect {
                // Each step has a condition of its own.
                if_token: None,
                payload_bytes: sent.payload_bytes + written.payload_bytes + Header::bytes(headers),
                grows: sent.grows.or(written.grows),
                settles: super::hand_off::settles(ack.as_ref()),
                ..sent
            }
        },
        level: enqueue.as_deref().map_or(1, Spec::level),
    }
}
