//! Messages of the queue. Ids and tokens belong to the queue's group.
//!
//! This file has the three commands that every user needs. The others are grouped by subject: a queue's [`Policy`], one
//! delivery ([`Extend`], [`Nack`], [`Decline`]), many deliveries ([`AckMany`], [`GiveBack`]), a whole queue ([`SetFlow`], [`Purge`],
//! [`Redrive`]), inspection ([`Peek`], [`ShowQueue`], [`ExplainQueue`]), subscriptions ([`Subscribe`]), jobs
//! ([`SendJob`], [`Submit`], [`ShowJob`], [`CancelJob`]), limits ([`Amend`], [`Snooze`]), schedules ([`PutSchedule`]),
//! batches ([`EnqueueBatch`], [`AckBatch`], [`AckAndDequeue`]), and several steps in one log entry ([`HandOff`],
//! [`Transact`]).

mod admin;
mod batch;
mod children;
#[doc(hidden)]
pub mod dedup_stream;
mod delivery;
mod feeds;
mod figures;
mod hand_off;
mod history;
mod job;
mod job_changes;
mod job_data;
mod job_history;
mod job_record;
mod job_stream;
mod losses;
mod maps;
mod moving;
mod policy;
mod profile;
mod push;
mod queries;
mod receive;
mod repartition;
mod schedule;
mod search;
mod send;
mod settings;
mod step_calls;
mod step_history;
mod steps;
mod suspects;
mod temporary;
mod throttle;
mod topic;
mod transact;
mod transfer;
mod workers;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::lock::IfToken;
use crate::spec::{Settles, specs};

pub use admin::*;
pub use batch::*;
pub use children::*;
pub use delivery::*;
pub use feeds::*;
pub use figures::*;
pub use hand_off::*;
pub use history::*;
pub use job::*;
pub use job_changes::*;
pub use job_data::*;
pub use job_history::*;
pub use job_record::*;
pub use job_stream::*;
pub use losses::*;
pub use maps::*;
pub use moving::*;
pub use policy::*;
pub use profile::*;
pub use push::*;
pub use queries::*;
pub use receive::*;
pub use repartition::{Repartition, RepartitionStep, Repartitioned};
pub use schedule::*;
pub use search::*;
pub use send::*;
pub use settings::*;
pub use step_calls::*;
pub use step_history::*;
pub use steps::*;
pub use suspects::*;
pub use temporary::is_temporary;
pub use throttle::*;
pub use topic::*;
pub use transact::*;
pub use transfer::*;
pub use workers::*;

/// Appends a message to a queue, and creates the queue if necessary. The answer comes once a majority of the group has
/// the message on disk.
///
/// Errors: `QueueFull` if the queue or the group is full; `QueueDraining`; `QueuePartitioned`; `TooLarge` if the group
/// has no room for one more queue; `Overloaded` if it has none for the deduplication id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enqueue {
    /// Name of the queue, 1 to [`crate::limits::NAME_BYTES_MAX`] bytes.
    pub queue: String,
    /// At most [`crate::limits::VALUE_BYTES_MAX`] bytes.
    pub body: Bytes,
    /// The lock grant that must be active, if any.
    #[serde(default)]
    pub if_token: Option<IfToken>,
    /// Options, which most messages do not need.
    #[serde(default)]
    pub options: Option<Box<EnqueueOptions>>,
}

/// Options of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnqueueOptions {
    /// 0 to [`crate::limits::PRIORITY_MAX`]; higher priorities are delivered first.
    #[serde(default)]
    pub priority: u8,
    /// Messages with the same key are delivered in order, one at a time. At most [`crate::limits::ORDER_KEY_BYTES_MAX`]
    /// bytes; empty for none.
    #[serde(default)]
    pub key: String,
    /// The tenant that the message counts for if the queue's policy is `fair`; at most
    /// [`crate::limits::TENANT_BYTES_MAX`] bytes, empty for none.
    #[serde(default)]
    pub tenant: String,
    /// Delays the delivery by this many milliseconds of wall time.
    #[serde(default)]
    pub delay_ms: u64,
    /// The earliest delivery, in milliseconds since 1970; 0 for none. If `delay_ms` is given too, the later time
    /// counts.
    #[serde(default)]
    pub at_ms: u64,
    /// The message expires if it is not delivered within this many milliseconds of wall time: the policy says whether
    /// it is then dropped or dead. 0 for no expiry.
    #[serde(default)]
    pub ttl_ms: u64,
    /// Deduplicates messages: another one with this id within the queue's window is not stored, and its answer has the
    /// id of the first. At most [`crate::limits::DEDUP_ID_BYTES_MAX`] bytes; empty for none.
    #[serde(default)]
    pub dedup_id: String,
    /// The message is dead after this many deliveries; 0 for the policy's maximum.
    #[serde(default)]
    pub max_deliveries: u32,
    /// Overrides the policy's back-off.
    #[serde(default)]
    pub back_off: Option<BackOff>,
    /// The task that the body calls; needs feature level 7. Without it, the node reads the task from the body. It must
    /// agree with the body, because workers, searches and moves go by that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<JobTask>,
}

/// The task that a job calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTask {
    /// 1 to [`crate::limits::TASK_BYTES_MAX`] bytes.
    pub name: String,
    /// The body has `args` or `kwargs`, and so is no plain data with a member `task`. Only such tasks are kept from
    /// sharing a unique key.
    #[serde(default)]
    pub has_arguments: bool,
    /// Its workers acknowledge it however it ends, and report the outcome separately, as those of Celery do.
    #[serde(default)]
    pub reports_outcome: bool,
}

/// Answer to [`Enqueue`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enqueued {
    /// The message's id. Ids grow in the order of the queue and are never reused. If `duplicate`, the id of the first
    /// message.
    pub id: u64,
    /// A message with the same `dedup_id` exists, so this one was not stored.
    #[serde(default)]
    pub duplicate: bool,
    /// How durable the message was at the time of the answer. Nil if the node no longer knows, after a repeated request
    /// or a transaction with a cache write.
    #[serde(default)]
    pub reached: Option<Durability>,
}

/// How durable a message is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Durability {
    /// Term of the leader that accepted it.
    pub term: u64,
    /// The index of its entry in the log of its group.
    pub index: u64,
    /// Replicas known to have flushed it to disk, including the leader. At least a majority.
    pub replicas: u32,
    /// Number of voters in the group at that time.
    pub voters: u32,
    /// Whether each of `replicas` has it on disk and not only in memory.
    pub flushed: bool,
}

/// Takes messages from the front of a queue and hides them from others. A message that is returned, or whose visibility
/// timeout expires, becomes ready again: at its old position, or behind the others if that happens often. If none is ready
/// or the queue is paused, the answer is empty: at once, or after `wait_ms`.
///
/// Errors: `QueuePartitioned`; `Overloaded` if the maximum number of requests is waiting at the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dequeue {
    /// Name of the queue.
    pub queue: String,
    /// How long the messages stay hidden from others: 1 to [`crate::limits::VISIBILITY_MS_MAX`] milliseconds of log
    /// time; 0 for the queue's own timeout, or else [`crate::limits::VISIBILITY_MS_DEFAULT`].
    #[serde(default)]
    pub visibility_ms: u32,
    /// Maximum number of messages, 1 to [`crate::limits::BATCH_MAX`]; 0 means 1.
    #[serde(default)]
    pub count_max: u32,
    /// If nothing is ready, waits this many milliseconds, 0 to [`crate::limits::WAIT_MS_MAX`], but not beyond the
    /// request's deadline. A waiting request has no session: messages in a lost answer become visible again after their
    /// visibility timeout.
    #[serde(default)]
    pub wait_ms: u32,
    /// Name of the consumer, for `explain`, `peek` and [`Suspicion`]; at most [`crate::limits::CONSUMER_BYTES_MAX`] bytes, may be
    /// empty.
    #[serde(default)]
    pub consumer: String,
    /// Not 0 while the consumer runs a suspect. It then promises to start no message of this dequeue in its last attempt,
    /// so such a delivery uses no attempt if it times out. The number is the lowest limit of attempts that the consumer
    /// applies to messages without one. Has no effect below feature level 7.
    #[serde(default, skip_serializing_if = "settings::is_zero")]
    pub holds_back_from: u32,
}

/// Answer to [`Dequeue`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dequeued {
    /// In the order of the queue; empty if nothing is ready. The bodies have at most
    /// [`crate::limits::DEQUEUE_BYTES_MAX`] bytes in total.
    pub deliveries: Vec<Delivery>,
}

/// A message, delivered to one consumer until its visibility timeout ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The message's id.
    pub id: u64,
    /// The fencing token, greater than that of the message's earlier deliveries. With the id it forms the receipt.
    pub token: u64,
    /// Number of deliveries of the message, including this one.
    pub deliveries: u32,
    /// The body as it was enqueued.
    pub body: Bytes,
    /// Attributes, which most messages do not have.
    #[serde(default)]
    pub attributes: Option<Box<Attributes>>,
    /// Nil if all of them have their defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Box<DeliveryTerms>>,
}

/// The limits that the message and its queue set for a delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryTerms {
    /// The queue's visibility timeout, which counts unless the dequeue names one; 0 for the default.
    pub visibility_ms: u32,
    /// The attempts that the message has; 0 for no limit.
    pub max_deliveries: u32,
    /// The wait after a failure of this delivery; nil if there is no back-off.
    pub back_off_ms: Option<u32>,
    /// The deliveries before the last redrive, which do not count as attempts.
    pub forgiven: u32,
    /// The attempts since then that belong to the job's steps. `max_deliveries` is raised by them, and a worker has to
    /// add them to a limit of its own.
    #[serde(default, skip_serializing_if = "settings::is_zero")]
    pub excused: u32,
}

/// Attributes that a consumer gets with a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// As in [`EnqueueOptions::priority`].
    #[serde(default)]
    pub priority: u8,
    /// As in [`EnqueueOptions::key`].
    #[serde(default)]
    pub key: String,
    /// As in [`EnqueueOptions::tenant`].
    #[serde(default)]
    pub tenant: String,
    /// As in [`Transact::headers`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<Header>,
}

/// Removes a message that is in flight.
///
/// Errors: `NotInFlight` if there is no such delivery; `StaleReceipt` if the message has been delivered again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub which: AckWhich,
    /// The lock grant that must be active, if any.
    #[serde(default)]
    pub if_token: Option<IfToken>,
}

/// How an [`Ack`] names the delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AckWhich {
    /// Exactly this delivery, even after its timeout, as long as the message has not been delivered again.
    Receipt {
        /// [`Delivery::id`].
        id: u64,
        /// [`Delivery::token`].
        token: u64,
    },
    /// The oldest delivery in flight with this body, of at most [`crate::limits::VALUE_BYTES_MAX`] bytes.
    Body(Bytes),
}

impl Delivery {
    /// The receipt, which acknowledges exactly this delivery.
    pub fn receipt(&self) -> Receipt {
        Receipt { id: self.id, token: self.token }
    }

    /// The headers, as they were enqueued.
    pub fn headers(&self) -> &[Header] {
        self.attributes.as_ref().map_or(&[], |attributes| &attributes.headers)
    }

    /// The value of a header, such as `traceparent`.
    pub fn header(&self, name: &str) -> Option<&str> {
        Header::find(self.headers(), name)
    }
}

impl From<&Delivery> for AckWhich {
    /// Names exactly this delivery.
    fn from(delivery: &Delivery) -> Self {
        Self::Receipt { id: delivery.id, token: delivery.token }
    }
}

/// Answer to [`Ack`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acked {
    /// Id of the removed message.
    pub id: u64,
}

impl EnqueueOptions {
    fn has_spans(&self) -> bool {
        self.delay_ms > 0 || self.ttl_ms > 0 || self.at_ms > 0 || !self.dedup_id.is_empty()
    }

    fn level(&self) -> u32 {
        if self.task.is_some() { 7 } else { self.back_off.map_or(1, BackOff::level) }
    }
}

impl AckWhich {
    fn body_bytes(&self) -> usize {
        match self {
            Self::Receipt { .. } => 0,
            Self::Body(body) => body.len(),
        }
    }

    fn settles(&self) -> Settles<'_> {
        match *self {
            Self::Receipt { id, token } => Settles::One(Receipt { id, token }),
            Self::Body(_) => Settles::Nothing,
        }
    }
}

specs! {
    Enqueue { queue, body, if_token, options } {
        check: [
            name("queue", queue),
            validate::if_token(if_token.as_ref()),
            at_most("body", body.len(), VALUE_BYTES_MAX),
            options.as_deref().map_or(Ok(()), validate::options),
        ],
        needs: [On(QueueSend, queue), if_token],
        routing: Names,
        class: { sends: Sends::Only(queue), begins_work: true, frees_room: false, applies_to_topic: true },
        effect: Effect {
            if_token: if_token.as_ref(),
            payload_bytes: body.len(),
            grows: Some(Growth::Message),
            has_spans: options.as_deref().is_some_and(EnqueueOptions::has_spans),
            ..Effect::NONE
        },
        level: options.as_deref().map_or(1, EnqueueOptions::level),
    }
    Dequeue { queue, visibility_ms, count_max, wait_ms, consumer, holds_back_from } {
        check: [
            name("queue", queue),
            in_range("visibility_ms", *visibility_ms, 0, VISIBILITY_MS_MAX),
            in_range("count_max", *count_max, 0, BATCH_MAX),
            in_range("wait_ms", *wait_ms, 0, WAIT_MS_MAX),
            at_most("consumer", consumer.len(), CONSUMER_BYTES_MAX),
        ],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: {
            sends: Sends::Nothing,
            // A subscription is a loop of waiting dequeues on one node, and its client would not see a refusal.
            begins_work: *wait_ms == 0,
            frees_room: false,
            applies_to_topic: false,
        },
        effect: Effect { waits: *wait_ms > 0, ..Effect::NONE },
        level: if *holds_back_from > 0 { 7 } else { 1 },
    }
    Ack { queue, which, if_token } {
        check: [
            name("queue", queue),
            validate::if_token(if_token.as_ref()),
            at_most("body", which.body_bytes(), VALUE_BYTES_MAX),
        ],
        needs: [On(QueueTake, queue), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect {
            if_token: if_token.as_ref(),
            payload_bytes: which.body_bytes(),
            settles: which.settles(),
            ..Effect::NONE
        },
    }
}
