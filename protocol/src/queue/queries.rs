//! Queries about queues. They change nothing, and each answer is as current as if it had gone through the log.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Attributes;
use super::admin::{DeadReason, Flow};
use super::delivery::MessageState;
use super::figures::QueueTraffic;
use super::history::QueueHealth;
use super::policy::Policy;
use super::profile::Profile;
use super::settings::QueueLimits;
use crate::spec::specs;
use crate::words::{counted, reason_name, span};

/// Reads messages in one state without taking them, ordered by id.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peek {
    /// Name of the queue.
    pub queue: String,
    /// The state.
    pub state: MessageState,
    /// Only messages with a higher id: for the next page, the last id of the previous one.
    #[serde(default)]
    pub after: u64,
    /// Maximum number of messages, 1 to [`crate::limits::BATCH_MAX`]; 0 means 1.
    #[serde(default)]
    pub count_max: u32,
}

/// Answer to [`Peek`]. The bodies have at most [`crate::limits::DEQUEUE_BYTES_MAX`] bytes in total.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peeked {
    /// Ordered by id.
    pub messages: Vec<PeekedMessage>,
    /// Whether more messages follow.
    pub more: bool,
}

/// A message as [`Peek`] shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekedMessage {
    /// Its id.
    pub id: u64,
    /// The body as it was enqueued.
    pub body: Bytes,
    /// Its state.
    pub state: MessageState,
    /// Time in the queue, in milliseconds of log time.
    pub age_ms: u64,
    /// Number of deliveries.
    pub deliveries: u32,
    /// Token of its latest delivery; 0 if there was none.
    pub token: u64,
    /// The consumer that has it or had it last; empty if unknown.
    pub consumer: String,
    /// Milliseconds until a message in flight times out, or until a delayed one is ready; otherwise 0.
    pub due_in_ms: u64,
    /// Its attributes.
    pub attributes: Attributes,
    /// Why it is dead, if it is.
    pub dead: Option<DeadLetter>,
    /// How its latest deliveries ended, oldest first, at most [`crate::limits::HISTORY_MAX`]. Kept only if the message
    /// can die of them, or if a delivery was returned with a reason.
    pub history: Vec<Attempt>,
    /// As in [`super::MessageDates::first_delivery_ms`]; nil if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_delivery_ms: Option<u64>,
}

/// Why a message is dead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The reason.
    pub reason: DeadReason,
    /// The reason that the last consumer gave for returning it.
    pub note: String,
    /// Time of death, in milliseconds since 1970.
    pub since_ms: u64,
}

/// A delivery that ended without an acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Token of the delivery.
    pub token: u64,
    /// The consumer; empty if unknown.
    pub consumer: String,
    /// How it ended.
    pub end: AttemptEnd,
    /// When it ended, in milliseconds since 1970.
    pub ended_ms: u64,
}

/// How a delivery ended without an acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptEnd {
    /// Its visibility timeout expired.
    TimedOut,
    /// The consumer returned it, for this reason.
    GivenBack(String),
}

/// Lists the queues of a group, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListQueues {
    /// The group.
    pub group: u32,
    /// Only queues after this name: for the next page, the last name of the previous one.
    #[serde(default)]
    pub after: String,
}

/// Answer to [`ListQueues`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queues {
    /// At most [`crate::limits::QUEUES_LISTED_MAX`].
    pub queues: Vec<QueueLine>,
    /// Whether more queues follow.
    pub more: bool,
}

/// Summary of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLine {
    /// Its name.
    pub queue: String,
    /// Whether it was declared.
    pub declared: bool,
    /// Whether it accepts and delivers messages.
    pub flow: Flow,
    /// Ready messages, including `held_by_key`.
    pub ready: u64,
    /// Ready messages that wait for an earlier one with the same key.
    pub held_by_key: u64,
    /// Delayed messages.
    pub delayed: u64,
    /// Messages in flight.
    pub in_flight: u64,
    /// Dead messages.
    pub dead: u64,
    /// Total size of all bodies.
    pub bytes: u64,
    /// Age of the oldest ready message, in milliseconds of log time; 0 if there is none.
    pub oldest_ready_ms: u64,
    /// Dequeues that wait at the leader.
    pub waiting: u32,
    /// What has happened in the queue, also if it became empty a short while ago.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<QueueTraffic>,
    /// What goes wrong in the queue; nil if there is nothing to tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Box<QueueHealth>>,
}

/// Returns the state and the policy of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowQueue {
    /// Name of the queue.
    pub queue: String,
}

/// Answer to [`ShowQueue`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueShown {
    /// The summary; an empty name and zeros if the queue does not exist.
    pub line: QueueLine,
    /// Its policy; nil if it was not declared.
    pub policy: Option<Box<Policy>>,
    /// The queue's group.
    pub group: u32,
    /// Its limits; nil if it has neither limits nor a profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<QueueLimits>,
    /// Its profile; nil if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<Box<Profile>>,
}

/// Explains why a queue, a message or a consumer does not move. Works without a quorum, which is then the cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainQueue {
    /// Name of the queue.
    pub queue: String,
    /// The subject of the question.
    #[serde(default)]
    pub about: About,
}

/// The subject of an [`ExplainQueue`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum About {
    /// The queue as a whole.
    #[default]
    Queue,
    /// The message with this id.
    Message(u64),
    /// The consumer with this name.
    Consumer(String),
}

/// Answer to [`ExplainQueue`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainedQueue {
    /// The first cause, as a sentence for people to read.
    pub summary: String,
    /// The causes, most important first; at most [`crate::limits::CAUSES_MAX`].
    pub causes: Vec<Cause>,
    /// The causes that [`Cause`] has no case for. Show them before `causes`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further: Vec<FurtherCause>,
}

/// A cause in words. Later versions add kinds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FurtherCause {
    /// `Rate`, `Held`, `InFlightMax`, `Snoozed`, `Join`, `Deleting`, `Moving`, `Schedule`, `DeadMessages`, `Priority`,
    /// `Turn`, `GaveWay`, `Failing`, `Looping`, `Retrying`, `Suspect`, `Declined`, `Steps`, `Topic`, `Feed` or `Loss`.
    pub kind: String,
    /// The sentence for people to read.
    pub sentence: String,
    /// Milliseconds until the cause ends; 0 if no time ends it.
    pub ends_in_ms: u64,
}

/// Why a message, a queue or a consumer is held up, or that it is not. Durations are in milliseconds from the answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The group has no leader with a quorum, so nothing moves.
    NoQuorum { group: u32 },
    /// The queue does not exist.
    NoQueue,
    /// The message does not exist: it was acknowledged or dropped, or never existed.
    NoMessage,
    /// The queue delivers nothing.
    Paused,
    /// The queue accepts nothing.
    Draining,
    /// Nothing is ready, and nothing will be before `in_ms`; 0 if no message is delayed or in flight.
    NothingReady { in_ms: u64 },
    /// The queue is full. `limit` names a field of its policy, is `group`, or names a node that is short of space.
    LimitReached { limit: String, is: u64, max: u64 },
    /// Messages are ready, but no consumer asks for them.
    NobodyAsks { ready: u64 },
    /// The message waits for an earlier one with the same key, which is in flight to `consumer`.
    HeldByKey { key: String, id: u64, token: u64, consumer: String, since_ms: u64, free_in_ms: u64 },
    /// Messages wait for earlier ones with the same keys.
    HeldByKeys { messages: u64, keys: u64 },
    /// The message is scheduled for later.
    Delayed { due_in_ms: u64 },
    /// The message waits after a failed delivery.
    BackingOff { due_in_ms: u64, deliveries: u32 },
    /// The message is in flight to `consumer`.
    InFlight { token: u64, consumer: String, since_ms: u64, free_in_ms: u64, deliveries: u32 },
    /// The message is dead.
    Dead { reason: DeadReason, note: String },
    /// The message is ready, behind this many others.
    Behind { messages: u64 },
    /// The next dequeue delivers the message.
    Next,
    /// The consumer is waiting for messages.
    Asks { since_ms: u64 },
    /// The consumer holds this many deliveries and asks for no more: it is busy or has no credit.
    NoCredit { holds: u64 },
    /// The consumer is unknown: it holds no message and does not wait for one.
    NoConsumer,
}

impl fmt::Display for Cause {
    /// The sentence that people read.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let who = |consumer: &str| if consumer.is_empty() { "a consumer".to_owned() } else { format!("'{consumer}'") };
        let deliveries = |count: u64| counted(count, "delivery", "deliveries");
        let sentence = match self {
            Cause::NoQuorum { group } => format!("no quorum in group {group}"),
            Cause::NoQueue => "there is no such queue".to_owned(),
            Cause::NoMessage => "there is no such message: it was acknowledged or dropped, or never existed".to_owned(),
            Cause::Paused => "the queue is paused".to_owned(),
            Cause::Draining => "the queue is being drained and takes nothing in".to_owned(),
            Cause::NothingReady { in_ms: 0 } => "nothing is ready, and nothing is on its way".to_owned(),
            Cause::NothingReady { in_ms } => {
                format!("nothing is ready; the next message comes within {}", span(*in_ms))
            }
            Cause::LimitReached { limit, is, max } => format!("limit reached: {limit} is {max}, with {is} in use"),
            Cause::NobodyAsks { ready: 1 } => "1 message is ready, and nobody asks for it".to_owned(),
            Cause::NobodyAsks { ready } => format!("{ready} messages are ready, and nobody asks for them"),
            Cause::HeldByKey { key, id, token, consumer, since_ms, free_in_ms } => {
                let delivered = format!("delivered to {} {} ago with token {token}", who(consumer), span(*since_ms));
                format!("key '{key}' is held by message {id}, {delivered}, for {} at most", span(*free_in_ms))
            }
            Cause::HeldByKeys { messages: 1, .. } => "1 message is behind an earlier one with the same key".to_owned(),
            Cause::HeldByKeys { messages, keys: 1 } => {
                format!("{messages} messages are behind earlier ones with the same key")
            }
            Cause::HeldByKeys { messages, keys } => {
                format!("{messages} messages are behind earlier ones of their {keys} keys")
            }
            Cause::Delayed { due_in_ms } => format!("it is due in {}", span(*due_in_ms)),
            Cause::BackingOff { due_in_ms, deliveries: count } => {
                format!("it was returned after {}, and is ready in {}", deliveries((*count).into()), span(*due_in_ms))
            }
            Cause::InFlight { token, consumer, free_in_ms, deliveries, .. } => {
                let (who, left) = (who(consumer), span(*free_in_ms));
                format!("it is delivered to {who} in attempt {deliveries}, with token {token}, for {left} at most")
            }
            Cause::Dead { reason, note } if note.is_empty() => format!("it is dead: {}", reason_name(*reason)),
            Cause::Dead { reason, note } => format!("it is dead: {}, '{note}'", reason_name(*reason)),
            Cause::Behind { messages } => {
                format!("it is ready, behind {}", counted(*messages, "other message", "other messages"))
            }
            Cause::Next => "it is ready, and the next consumer gets it".to_owned(),
            Cause::Asks { since_ms } => format!("it has been waiting for messages for {}", span(*since_ms)),
            Cause::NoCredit { holds } => format!("it asks for nothing while it has {}: no credit", deliveries(*holds)),
            Cause::NoConsumer => "no consumer of this name holds a message or waits for one".to_owned(),
        };
        formatter.write_str(&sentence)
    }
}

specs! {
    // A peek shows bodies.
    Peek { queue, state, after, count_max } {
        check: [name("queue", queue), in_range("count_max", *count_max, 0, BATCH_MAX)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    ListQueues { group, after } {
        check: [at_most("after", after.len(), NAME_BYTES_MAX)],
        needs: [OnAll(QueueLook, "")],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ShowQueue { queue } {
        check: [name("queue", queue)],
        needs: [On(QueueLook, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    ExplainQueue { queue, about } {
        check: [name("queue", queue), validate::about(about)],
        needs: [On(QueueLook, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
}
