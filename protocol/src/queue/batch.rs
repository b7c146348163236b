//! Many messages or receipts in one command: one frame, one log entry and one stored answer.
//!
//! An answer lists only the items that did not simply succeed, so its size does not grow with a batch that goes well.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::dedup_stream::StreamId;
use super::{
    Delivery, Dequeue, Durability, Enqueue, EnqueueOptions, Header, IfQueue, Join, Member, QueueReceipt, Receipt,
    Submit, Submitted, Unique,
};
use crate::error::Error;
use crate::limits::{ENQUEUE_BATCH_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX};
use crate::lock::IfToken;
use crate::needs::{Action, Need};
use crate::spec::{Needs, specs};
use crate::validate;

/// The feature level that [`EnqueueBatch::dedup_id`] needs.
pub const BATCH_DEDUP_ID_LEVEL: u32 = 7;

/// Appends messages to one queue in their order. Each is stored or refused by itself, as an [`Enqueue`] or a [`Submit`]
/// would be, unless the batch is `atomic`.
///
/// Errors: those of the conditions; with `atomic`, that of a message that cannot be stored, or `TooLarge`
/// if the batch exceeds the limits of an empty queue. No message is stored then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct EnqueueBatch {
    /// Name of the queue.
    pub queue: String,
    /// 1 to [`crate::limits::BATCH_MAX`], with at most [`crate::limits::ENQUEUE_BATCH_BYTES_MAX`] bytes of bodies and
    /// headers.
    pub messages: Vec<BatchMessage>,
    /// Stores all messages or none. A duplicate counts as stored. No message may have `unique`, `join` or `member`.
    #[serde(default)]
    pub atomic: bool,
    /// The lock grant that must be active, if any.
    #[serde(default)]
    pub if_token: Option<IfToken>,
    /// As in [`super::Transact::if_delivery`].
    #[serde(default)]
    pub if_delivery: Option<QueueReceipt>,
    /// The condition on the queue, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_queue: Option<IfQueue>,
    /// An id of the form `trine:seq:...`, which makes the batch safe to repeat. Each message without a deduplication id
    /// counts as having this one, with its position added to the number. Not with `atomic`. Needs feature level 7.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub dedup_id: String,
}

/// Leaves out the last fields while they have their defaults.
impl Serialize for EnqueueBatch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { queue, messages, atomic, if_token, if_delivery, if_queue, dedup_id } = self;
        if !dedup_id.is_empty() {
            (queue, messages, atomic, if_token, if_delivery, if_queue, dedup_id).serialize(serializer)
        } else if if_queue.is_some() {
            (queue, messages, atomic, if_token, if_delivery, if_queue).serialize(serializer)
        } else {
            (queue, messages, atomic, if_token, if_delivery).serialize(serializer)
        }
    }
}

/// A message of an [`EnqueueBatch`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchMessage {
    /// At most [`crate::limits::VALUE_BYTES_MAX`] bytes.
    #[serde(deserialize_with = "crate::codec::sliced")]
    pub body: Bytes,
    /// As in [`super::Transact::headers`], but only the batch limits their bytes.
    #[serde(default)]
    pub headers: Vec<Header>,
    /// As in [`Enqueue::options`].
    #[serde(default)]
    pub options: Option<Box<EnqueueOptions>>,
    /// The options that only a [`Submit`] has.
    #[serde(default)]
    pub job: Option<Box<BatchJob>>,
}

/// The options that make a message of a batch a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchJob {
    /// As in [`Submit::unique`].
    #[serde(default)]
    pub unique: Option<Unique>,
    /// As in [`Submit::keep_ms`].
    #[serde(default)]
    pub keep_ms: u64,
    /// As in [`Submit::join`].
    #[serde(default)]
    pub join: Option<Join>,
    /// As in [`Submit::member`].
    #[serde(default)]
    pub member: Option<Member>,
}

/// Answer to [`EnqueueBatch`]. A message that neither list has is stored, and its id is `first_id` plus its position in
/// the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnqueuedBatch {
    /// The id for position 0.
    pub first_id: u64,
    /// The messages that are duplicates or have replaced a job, in the order of the request.
    pub matched: Vec<MatchedMessage>,
    /// The messages that were not stored, in the order of the request. The session keeps these errors too, so another
    /// attempt needs a new sequence.
    pub refused: Vec<RefusedMessages>,
    /// As in [`super::Enqueued::reached`].
    #[serde(default)]
    pub reached: Option<Durability>,
}

/// A message of a batch that has met an earlier one with its deduplication id, its unique key or its index in a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MatchedMessage {
    /// Its position in the request, from 0.
    pub place: u32,
    /// Its answer.
    pub submitted: Submitted,
}

/// Consecutive messages or receipts of a batch that have the same error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedMessages {
    /// The position of the first one in the request, from 0.
    pub place: u32,
    /// How many they are.
    pub count: u32,
    /// The error that each would get as a command of its own.
    pub error: Error,
}

/// Acknowledges deliveries of one queue. Unlike [`super::AckMany`], it gives each refused receipt its whole error, and
/// can be `atomic`.
///
/// Errors: those of `if_token`; with `atomic`, that of the first receipt that is refused. No message is removed then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckBatch {
    /// Name of the queue.
    pub queue: String,
    /// 1 to [`crate::limits::BATCH_MAX`].
    pub receipts: Vec<Receipt>,
    /// Removes all messages or none.
    #[serde(default)]
    pub atomic: bool,
    /// The lock grant that must be active, if any.
    #[serde(default)]
    pub if_token: Option<IfToken>,
    /// Refuses a delivery that has timed out with `StaleReceipt`, even if its message was not delivered again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_time: bool,
}

/// Answer to [`AckBatch`]. Every message that is not listed has been removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckedBatch {
    /// The refused receipts, in the order of the request.
    pub refused: Vec<RefusedMessages>,
}

/// Acknowledges deliveries and then takes the next messages, in one log entry. So the messages that waited for the keys
/// or the limits of the acknowledged ones are among them.
///
/// Errors: those of [`AckBatch`] and [`Dequeue`]; `NotColocated`. Neither step takes effect then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckAndDequeue {
    /// The first step.
    pub ack: AckBatch,
    /// The second step, at any queue of the same group. Its `wait_ms` is 0: if it finds nothing, wait with a
    /// [`Dequeue`].
    pub dequeue: Dequeue,
}

/// Answer to [`AckAndDequeue`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckedAndDequeued {
    /// The answer of the first step.
    pub acked: AckedBatch,
    /// As in [`super::Dequeued::deliveries`].
    pub deliveries: Vec<Delivery>,
}

impl BatchMessage {
    /// A message without headers and options.
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..Self::default() }
    }

    /// Bytes of its body and its headers.
    pub fn payload_bytes(&self) -> usize {
        self.body.len() + Header::bytes(&self.headers)
    }

    /// Checks that every field is in range and fits the others.
    ///
    /// # Errors
    /// `InvalidArgument`, `TooLarge`.
    pub fn check(&self) -> Result<(), Error> {
        let Self { body, headers, options, job } = self;
        validate::at_most("body", body.len(), VALUE_BYTES_MAX)?;
        validate::headers_within(headers, ENQUEUE_BATCH_BYTES_MAX - body.len())?;
        options.as_deref().map_or(Ok(()), validate::options)?;
        let Some(BatchJob { unique, keep_ms, join, member }) = job.as_deref() else { return Ok(()) };
        validate::in_range("keep_ms", *keep_ms, 0, TTL_MS_MAX)?;
        super::job::check_parts(options.as_deref(), headers, unique.as_ref(), join.as_ref(), member.as_ref())
    }

    fn level(&self) -> u32 {
        let unique = self.job.as_ref().and_then(|job| job.unique.as_ref());
        let of_job = super::job::level_of_job(unique, &self.headers).max(if self.has_moved() { 4 } else { 1 });
        self.options.as_deref().map_or(1, EnqueueOptions::level).max(of_job)
    }
}

impl From<Submit> for BatchMessage {
    /// Leaves out the queue and the conditions, which belong to the batch.
    fn from(submit: Submit) -> Self {
        let is_plain = submit.is_plain();
        let Submit { enqueue, headers, if_delivery: _, unique, keep_ms, join, member } = submit;
        let job = (!is_plain).then(|| Box::new(BatchJob { unique, keep_ms, join, member }));
        Self { body: enqueue.body, headers, options: enqueue.options, job }
    }
}

impl From<&Enqueue> for BatchMessage {
    /// Leaves out the queue and the condition, which belong to the batch.
    fn from(enqueue: &Enqueue) -> Self {
        Self { body: enqueue.body.clone(), options: enqueue.options.clone(), ..Self::default() }
    }
}

impl EnqueueBatch {
    /// A batch of messages that are stored or refused each by itself.
    pub fn new(queue: impl Into<String>, messages: impl IntoIterator<Item = BatchMessage>) -> Self {
        Self { queue: queue.into(), messages: messages.into_iter().collect(), ..Self::default() }
    }

    /// Writes the batch's deduplication id into the messages that it stands for. The batch means the same afterwards, and
    /// can be divided.
    ///
    /// # Errors
    /// `InvalidArgument` if the id does not have the required form.
    pub fn spread_dedup_id(&mut self) -> Result<(), Error> {
        let dedup_id = std::mem::take(&mut self.dedup_id);
        let Some(first) = read_dedup_id(&dedup_id, self.messages.len())? else { return Ok(()) };
        for (position, message) in self.messages.iter_mut().enumerate() {
            let options = message.options.get_or_insert_default();
            if options.dedup_id.is_empty() {
                options.dedup_id = first.of_message(position);
            }
        }
        Ok(())
    }

    /// A message as a command of its own, with the queue and the conditions of this batch.
    pub fn single(&self, message: BatchMessage) -> Submit {
        let BatchMessage { body, headers, options, job } = message;
        let BatchJob { unique, keep_ms, join, member } = job.map(|job| *job).unwrap_or_default();
        let enqueue = Enqueue { queue: self.queue.clone(), body, if_token: self.if_token.clone(), options };
        Submit { enqueue, headers, if_delivery: self.if_delivery.clone(), unique, keep_ms, join, member }
    }
}

/// None for a batch without a deduplication id.
fn read_dedup_id(dedup_id: &str, messages: usize) -> Result<Option<StreamId<'_>>, Error> {
    let first = StreamId::parse(dedup_id).filter(|first| first.has_room_for(messages));
    let why = "the dedup_id of a batch must be trine:seq:STREAM:NUMBER:FLOOR:RANDOM, with 16, 12, 12 and 8 lower-case hex \
               digits, and a floor up to the number: give any other id to each message";
    validate::holds(first.is_some() || dedup_id.is_empty(), why).map(|()| first)
}

fn payload_bytes(messages: &[BatchMessage]) -> usize {
    messages.iter().map(BatchMessage::payload_bytes).sum()
}

impl EnqueuedBatch {
    /// The answer of each message of a batch with so many.
    pub fn results(&self, count: usize) -> Vec<Result<Submitted, Error>> {
        let stored = |index| Ok(Submitted { id: self.first_id.saturating_add(index), ..Submitted::default() });
        let mut results: Vec<_> = (0..count as u64).map(stored).collect();
        for MatchedMessage { place, submitted } in &self.matched {
            results.iter_mut().skip(*place as usize).take(1).for_each(|result| *result = Ok(*submitted));
        }
        RefusedMessages::fill_in(&self.refused, results)
    }
}

impl AckedBatch {
    /// The answer of each receipt of a batch with so many.
    pub fn results(&self, count: usize) -> Vec<Result<(), Error>> {
        RefusedMessages::fill_in(&self.refused, vec![Ok(()); count])
    }
}

impl RefusedMessages {
    /// Adds the error of the next refused item to a list.
    pub fn push(list: &mut Vec<Self>, place: u32, error: Error) {
        match list.last_mut() {
            Some(last) if last.place + last.count == place && last.error == error => last.count += 1,
            _ => list.push(Self { place, count: 1, error }),
        }
    }

    pub(super) fn fill_in<T>(list: &[Self], mut results: Vec<Result<T, Error>>) -> Vec<Result<T, Error>> {
        for Self { place, count, error } in list {
            let refused = results.iter_mut().skip(*place as usize).take(*count as usize);
            refused.for_each(|result| *result = Err(error.clone()));
        }
        results
    }
}

fn check_messages(messages: &[BatchMessage], atomic: bool) -> Result<(), Error> {
    for (index, message) in messages.iter().enumerate() {
        let meets_jobs = |job: &BatchJob| job.unique.is_some() || job.join.is_some() || job.member.is_some();
        let fits = !(atomic && message.job.as_deref().is_some_and(meets_jobs));
        let why = "an atomic batch has no unique job, no join and no member of one: leave atomic out";
        let checked = message.check().and_then(|()| validate::holds(fits, why));
        checked.map_err(|error| Error { message: format!("message {index}: {}", error.message), ..error })?;
    }
    Ok(())
}

/// A member changes its join.
impl<'a> Needs<'a> for &'a Vec<BatchMessage> {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        let members = self.iter().filter_map(|message| message.job.as_ref()?.member.as_ref());
        members.for_each(|member| visit(Need::On(Action::QueueSend, &member.queue)));
    }
}

specs! {
    EnqueueBatch { queue, messages, atomic, if_token, if_delivery, if_queue, dedup_id } {
        check: [
            name("queue", queue),
            validate::if_token(if_token.as_ref()),
            if_delivery.as_ref().map_or(Ok(()), |of| name("if_delivery.queue", &of.queue)),
            count("messages", messages, 1, BATCH_MAX as usize),
            check_messages(messages, *atomic),
            read_dedup_id(dedup_id, messages.len()).map(drop),
            validate::holds(!atomic || dedup_id.is_empty(), "an atomic batch has no dedup_id: give one to each message"),
            at_most("the batch", payload_bytes(messages), ENQUEUE_BATCH_BYTES_MAX),
        ],
        needs: [On(QueueSend, queue), if_token, if_delivery.as_ref(), messages],
        routing: Names,
        class: {
            sends: Sends::Only(queue),
            // Only the node that leads a queue's group moves its messages, so a move cannot go to another node.
            begins_work: if_delivery.is_none() && !messages.iter().all(BatchMessage::has_moved),
            frees_room: false,
            applies_to_topic: messages
                .iter()
                .filter_map(|message| message.job.as_deref())
                .all(|job| job.unique.is_none() && job.join.is_none() && job.member.is_none()),
        },
        effect: Effect {
            if_token: if_token.as_ref(),
            payload_bytes: payload_bytes(messages),
            grows: Some(Growth::Message),
            has_spans: messages.iter().filter_map(|message| message.options.as_deref()).any(EnqueueOptions::has_spans),
            ..Effect::NONE
        },
        level: messages.iter().map(BatchMessage::level).fold(if dedup_id.is_empty() { 1 } else { BATCH_DEDUP_ID_LEVEL }, u32::max),
    }
    AckBatch { queue, receipts, atomic, if_token, in_time } {
        check: [
            name("queue", queue),
            validate::if_token(if_token.as_ref()),
            count("receipts", receipts, 1, BATCH_MAX as usize),
        ],
        needs: [On(QueueTake, queue), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect { if_token: if_token.as_ref(), settles: Settles::Many(receipts), ..Effect::NONE },
    }
    AckAndDequeue { ack, dequeue } {
        check: [
            ack.check(),
            dequeue.check(),
            validate::holds(dequeue.wait_ms == 0, "this step does not wait: set wait_ms to 0, and wait with a Dequeue"),
        ],
        needs: [ack, dequeue],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: crate::spec::Spec::effect(ack),
        level: crate::spec::Spec::level(dequeue),
    }
}
