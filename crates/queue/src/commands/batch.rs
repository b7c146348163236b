//! Batches: many messages or receipts in one entry, and the ids that such an entry uses.
//!
//! An entry has one id, and a batch has one for each of its messages. The *skew* says by how much that has put ids
//! ahead of log indexes:
//!
//! ```text
//!   log index   7   8 (a batch of 3)   9
//!   ids         7   8  9  10           11        skew 0, then 2
//! ```
//!
//! # Invariants
//! - A batch uses its ids whatever becomes of it, also if it is refused or repeated. So the skew follows from the log
//!   alone, and a replica finds the entry of an id without a stored table (`node::snapshot::batches`).
//! - An atomic batch is checked completely before anything changes.
//!
//! # Caveats
//! - Under `DropOldest`, a batch that is larger than its queue drops its own first messages, atomic or not.

use std::collections::BTreeSet;

use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_base::refusal::invalid;
use trine_protocol::queue::{
    AckAndDequeue, AckBatch, AckedBatch, BatchMessage, Enqueue, EnqueueBatch, EnqueuedBatch, Header, MatchedMessage,
    Overflow, RefusedMessages, Submit, Submitted,
};
use trine_protocol::{Error, ErrorCode, Request};

use super::enqueue::{New, RETRY_AFTER_MS};
use crate::jobs::large_header_bytes;
use crate::state::State;
use crate::{Answer, Handle, Progress};

/// The highest id of a message: the highest integer that every JSON reader takes exactly.
pub const ID_MAX: Index = (1 << 53) - 1;
/// A leader refuses batches from this skew on. The rest up to [`ID_MAX`] is for the log's own 48 bits, and for the batches
/// that are in the log and not applied yet. A group gets here after 140 years at a million messages a second.
const SKEW_MAX: u64 = 1 << 52;

impl Handle<EnqueueBatch> for State {
    fn handle(&mut self, at: At, batch: &EnqueueBatch, _: Progress) -> Result<EnqueuedBatch, Error> {
        batch.check()?;
        self.check_queue_is(&batch.queue, batch.if_queue)?;
        batch.if_delivery.as_ref().map_or(Ok(()), |delivery| self.check_delivery(delivery))?;
        self.check_task_drops_nothing(batch)?;
        let mut enqueue = Enqueue { queue: batch.queue.clone(), ..Enqueue::default() };
        if batch.atomic {
            if let Err(error) = self.check_whole_batch(batch, &mut enqueue) {
                self.counts.refused += if error.code == ErrorCode::QueueFull { batch.messages.len() as u64 } else { 0 };
                return Err(error);
            }
            self.ledger.waive_quotas();
        }
        let payer = self.ledger.payer().clone();
        let mut answer = EnqueuedBatch { first_id: self.first_id(at), ..EnqueuedBatch::default() };
        for (place, message) in (0..).zip(&batch.messages) {
            let id = answer.first_id + u64::from(place);
            let header_bytes = large_header_bytes(message);
            let result = if header_bytes > 0
                && self.dedup.find(&batch.queue, dedup_id_of(message)).is_none()
                && let Err(error) = self.check_room_for_messages(0, message.payload_bytes())
            {
                Err(error)
            } else if self.is_arrival(message) {
                self.arrive(at, id, batch, message)
            } else if message.job.is_some() {
                // The condition holds for the whole batch, even if an earlier message has dropped that delivery.
                let mut job = Submit { if_delivery: None, ..batch.single(message.clone()) };
                // A batch may have larger headers than a single job, and only this one is read.
                job.headers.retain(|header| header.name == Header::AGAIN);
                job.headers.iter_mut().for_each(|header| header.value.clear());
                let result = self.enqueue(at, id, New::Job(&job));
                // A job that replaces another one waives the quotas, for itself only.
                self.ledger.set_payer(Some(payer.clone()));
                result
            } else {
                self.enqueue(at, id, New::Message(with_message(&mut enqueue, message)))
            };
            if header_bytes > 0 && self.is_live(id) {
                self.charge_headers(id, header_bytes);
            }
            match result {
                Ok(Submitted { duplicate: false, replaced: 0, .. }) => {}
                Ok(submitted) => answer.matched.push(MatchedMessage { place, submitted }),
                Err(error) => RefusedMessages::push(&mut answer.refused, place, error),
            }
        }
        Ok(answer)
    }
}

pub(crate) fn dedup_id_of(message: &BatchMessage) -> &str {
    message.options.as_ref().map_or("", |options| &options.dedup_id)
}

/// Reuses one command for the messages of a batch, so that the queue's name is not copied for each.
fn with_message<'a>(enqueue: &'a mut Enqueue, message: &BatchMessage) -> &'a Enqueue {
    enqueue.body = message.body.clone();
    enqueue.options.clone_from(&message.options);
    enqueue
}

impl Handle<AckBatch> for State {
    fn handle(&mut self, _: At, batch: &AckBatch, _: Progress) -> Result<AckedBatch, Error> {
        batch.check()?;
        let slot = self.find_unpartitioned(&batch.queue);
        if batch.atomic && !bugs::has(Bug::BatchHalfDone) {
            let mut ids = BTreeSet::new();
            for receipt in &batch.receipts {
                if !ids.insert(self.find_acked(&batch.queue, slot.clone()?, *receipt, batch.in_time)?) {
                    let why = format!("message {} is twice in the batch: name each delivery once", receipt.id);
                    return Err(Error::new(ErrorCode::NotInFlight, why));
                }
            }
        }
        let mut refused = Vec::new();
        for (place, error) in self.ack_each(&batch.queue, slot, &batch.receipts, batch.in_time) {
            if batch.atomic {
                return Err(error);
            }
            RefusedMessages::push(&mut refused, place, error);
        }
        Ok(AckedBatch { refused })
    }
}

impl State {
    /// By how much ids are ahead of log indexes.
    pub fn id_offset(&self) -> u64 {
        self.skew.get(&()).copied().unwrap_or(0)
    }

    /// The id of the message that an entry enqueues, or of the first one of its batch.
    pub(crate) fn first_id(&self, at: At) -> Index {
        at.index + self.id_offset()
    }

    /// Moves on behind the ids of a batch. Call this at the end of every entry that has one, executed or not.
    pub fn use_ids(&mut self, batch: &EnqueueBatch) {
        if batch.messages.len() > 1 {
            *self.skew.or_default(&()) += batch.messages.len() as u64 - 1;
        }
    }

    /// Refuses a batch before it gets into the log if its ids could exceed [`ID_MAX`].
    pub fn check_ids_left(&self, request: &Request) -> Result<(), Error> {
        if matches!(request, Request::EnqueueBatch(_)) && self.id_offset() >= SKEW_MAX {
            return Err(invalid("the group has no ids left for batches: send single messages"));
        }
        Ok(())
    }

    /// Checks that every message of a batch would be stored, or is a duplicate.
    fn check_whole_batch(&self, batch: &EnqueueBatch, enqueue: &mut Enqueue) -> Result<(), Error> {
        let (mut count, mut bytes, mut header_bytes, mut dedup_ids) = (0, 0, 0, BTreeSet::new());
        for message in &batch.messages {
            let dedup_id = dedup_id_of(message);
            if dedup_ids.contains(dedup_id) || self.check_enqueue(with_message(enqueue, message))?.is_some() {
                continue;
            }
            if message.job.is_some() && !self.is_arrival(message) {
                let job = batch.single(message.clone());
                self.check_partition_of(&batch.queue, job.partition_key().unwrap_or_default())?;
            }
            dedup_ids.extend(Some(dedup_id).filter(|id| !id.is_empty()));
            (count, bytes) = (count + 1, bytes + message.body.len());
            header_bytes += large_header_bytes(message);
        }
        self.dedup.check_room(&self.ledger, dedup_ids.len())?;
        self.check_room_for_messages(count, bytes + header_bytes)?;
        let Some(queue) = self.queues.find(&batch.queue).map(|slot| &self.queues[slot]) else { return Ok(()) };
        let (name, policy) = (&queue.name, queue.policy());
        let limits =
            [("messages", queue.len(), count, policy.messages_max), ("bytes", queue.bytes, bytes, policy.bytes_max)];
        for (what, is, more, max) in limits.into_iter().filter(|_| count > 0 && policy.overflow == Overflow::Reject) {
            if max > 0 && more as u64 > max {
                let why = format!("the batch has {more} {what}, and queue '{name}' holds {max}: send smaller batches");
                return Err(Error::new(ErrorCode::TooLarge, why));
            }
            if max > 0 && is + more as u64 > max {
                let why = format!("queue '{name}' has {is} {what}, the batch has {more}, and its policy allows {max}");
                return Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS));
            }
        }
        Ok(())
    }

    pub(crate) fn ack_and_dequeue(&mut self, at: At, step: &AckAndDequeue) -> Result<Answer, Error> {
        // Everything that could refuse the dequeue. No acknowledgement changes it.
        step.check()?;
        self.check_not_retired(&step.dequeue.queue)?;
        self.find_unpartitioned(&step.dequeue.queue)?;
        let acked = self.handle(at, &step.ack, Progress::new(self.first_id(at)))?;
        Ok(Answer::AckedAndDelivered(acked, self.receive(at, &step.dequeue, None)?.messages))
    }
}
