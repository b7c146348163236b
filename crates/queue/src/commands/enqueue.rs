//! Enqueue: the checks, room made by a `DropOldest` policy, and the state in which a message starts.

use std::sync::Arc;

use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_base::refusal::{check_name, too_large};
use trine_protocol::limits::{BATCH_MAX, DEDUP_WINDOW_MS_DEFAULT, VALUE_BYTES_MAX};
use trine_protocol::queue::{Enqueue, EnqueueOptions, Flow, JobState, Overflow, Submit, Submitted};
use trine_protocol::{Error, ErrorCode};

use crate::jobs::Admission;
use crate::mover::ids_of_copy;
use crate::scheduling::timers::DUE_MAX;
use crate::state::State;
use crate::store::attributes::Attributes;
use crate::store::dedup::Remembered;
use crate::store::table::{Digest, Message, Slot};

/// When a client should retry at a queue that is full or draining.
pub(crate) const RETRY_AFTER_MS: u32 = 500;

/// What a command adds to a queue.
#[derive(Clone, Copy)]
pub(crate) enum New<'a> {
    Message(&'a Enqueue),
    /// A message with a unique key, a remembered end, or a part in a join.
    Job(&'a Submit),
}

impl State {
    /// Stores the only message of an entry. Returns its id, and whether it is a duplicate.
    pub fn enqueue_one(&mut self, at: At, enqueue: &Enqueue) -> Result<(Index, bool), Error> {
        let stored = self.enqueue(at, self.first_id(at), New::Message(enqueue))?;
        Ok((stored.id, stored.duplicate))
    }

    /// Adds a message under this id, unless it is a duplicate. Every command that sends a message ends here: single
    /// ones, batches, transactions and schedules.
    pub(crate) fn enqueue(&mut self, at: At, id: Index, new: New<'_>) -> Result<Submitted, Error> {
        let submit = match new {
            New::Message(enqueue) => return self.store_message(at, id, enqueue, None),
            New::Job(submit) => submit,
        };
        let job = match self.admit_job(at, id, submit)? {
            Admission::Duplicate(first) => return Ok(self.duplicate_of(first)),
            Admission::New(job) => job,
        };
        let stored = self.store_message(at, id, &job.enqueue, job.replaces.filter(|_| !self.old_rules))?;
        Ok(if stored.duplicate { stored } else { self.register_job(id, submit, &job) })
    }

    /// Stores a message. It may use the space of the `old` job, which it replaces.
    fn store_message(&mut self, at: At, id: Index, enqueue: &Enqueue, old: Option<Index>) -> Result<Submitted, Error> {
        let checked = self.check_in_place_of(enqueue, old);
        if checked.as_ref().is_err_and(|error| error.code == ErrorCode::QueueFull) {
            self.counts.refused += 1;
        }
        if let Some(first) = checked? {
            self.counts.duplicates += 1;
            return Ok(Submitted { id: first, duplicate: true, ..Submitted::default() });
        }
        let slot = self.open_queue(&enqueue.queue);
        // Otherwise it would make room by dropping a third one. In other queues the old job goes last, so that an
        // undeclared queue does not vanish in between.
        if let Some(old) = old.filter(|_| self.queues[slot].policy().overflow == Overflow::DropOldest) {
            self.replace(old, id);
        }
        let bytes = enqueue.body.len() as u32;
        // The further messages of a batch share one budget, because they are one entry.
        let drops_max = if id == self.first_id(at) { DUE_MAX } else { DUE_MAX / BATCH_MAX as usize };
        self.make_room(slot, u64::from(bytes), drops_max);
        self.mark_dirty(id);
        self.messages.insert(id, Message { digest: Digest::of(&enqueue.body), enqueued_ms: at.log_ms, bytes, slot });
        self.charge_message(id, self.ledger.identity());
        self.queues[slot].bytes += u64::from(bytes);
        self.gauges.bytes += u64::from(bytes);
        self.counts.enqueued += 1;
        self.note_sent(slot, id, &enqueue.body);
        match enqueue.options.as_deref() {
            None => {
                self.count_tenant(slot, id);
                self.make_ready(slot, id);
            }
            Some(options) => self.start_with_options(at, slot, id, options),
        }
        Ok(Submitted { id, ..Submitted::default() })
    }

    /// Checks whether an enqueue would succeed. If it would be a duplicate, returns the id of the first message.
    ///
    /// # Errors
    /// Those of the enqueue.
    pub fn check_enqueue(&self, enqueue: &Enqueue) -> Result<Option<Index>, Error> {
        self.check_in_place_of(enqueue, None)
    }

    fn check_in_place_of(&self, enqueue: &Enqueue, old: Option<Index>) -> Result<Option<Index>, Error> {
        check_name("queue", &enqueue.queue)?;
        check_body(&enqueue.body)?;
        self.check_not_deleting(&enqueue.queue)?;
        if let Some(options) = enqueue.options.as_deref() {
            enqueue.check()?;
            if let Some(first) = self.first_with_id(&enqueue.queue, &options.dedup_id) {
                return Ok(Some(first));
            }
            self.dedup.check_room(&self.ledger, usize::from(!options.dedup_id.is_empty()))?;
        }
        self.check_partition_of(&enqueue.queue, enqueue.options.as_ref().map_or("", |options| &options.key))?;
        // The job of another identity frees nothing in the sender's quota.
        match old.filter(|old| self.sender_of(*old) == self.ledger.identity()) {
            Some(old) => self.check_room_for_messages(0, self.growth(enqueue, old) as usize)?,
            None => self.check_room_for_messages(1, enqueue.body.len())?,
        }
        match self.queues.find(&enqueue.queue) {
            Some(slot) => self.check_queue_accepts(slot, enqueue, old)?,
            None => self.check_room_for_queue()?,
        }
        Ok(None)
    }

    /// The message with this deduplication id.
    pub(crate) fn first_with_id(&self, queue: &str, id: &str) -> Option<Index> {
        let of_copy = || ids_of_copy(id).filter(|_| !self.old_rules).find_map(|id| self.dedup.find(queue, &id));
        self.dedup.find(queue, id).or_else(of_copy)
    }

    /// The bytes that a body has more than that of the job which it replaces.
    fn growth(&self, enqueue: &Enqueue, old: Index) -> u64 {
        (enqueue.body.len() as u64).saturating_sub(self.messages[old].bytes.into())
    }

    /// Checks the queue's flow and the limits of its policy.
    fn check_queue_accepts(&self, slot: Slot, enqueue: &Enqueue, old: Option<Index>) -> Result<(), Error> {
        let queue = &self.queues[slot];
        if queue.features.is_none() {
            return Ok(());
        }
        self.find_unpartitioned(&queue.name)?;
        if old.is_none() {
            self.check_room_for_rate(slot)?;
        }
        let name = &queue.name;
        let policy = queue.policy();
        self.check_message_makes_sense(enqueue, policy)?;
        if queue.flow() == Flow::Draining {
            let message = format!("queue '{name}' is being drained, and takes nothing in");
            return Err(Error::new(ErrorCode::QueueDraining, message).retry_after(RETRY_AFTER_MS));
        }
        let full = |what: &str, is: u64, max: u64| {
            let message = format!("queue '{name}' has {is} {what}, and its policy allows {max}");
            Err(Error::new(ErrorCode::QueueFull, message).retry_after(RETRY_AFTER_MS))
        };
        // `DropOldest` makes room, but cannot drop messages in flight, nor jobs that wait for others.
        let (messages, bytes) = match policy.overflow {
            Overflow::Reject => (queue.len(), queue.bytes),
            Overflow::DropOldest => {
                let (messages, bytes) = self.spared(slot);
                (queue.in_flight + messages, queue.in_flight_bytes + bytes)
            }
        };
        let is_full = policy.messages_max > 0 && messages >= policy.messages_max;
        if is_full && old.is_none() && !bugs::has(Bug::LimitNotKept) {
            return full("messages", messages, policy.messages_max);
        }
        // The bytes that `DropOldest` cannot drop do not include those of an old job that it could drop.
        let counted = old.filter(|old| policy.overflow == Overflow::Reject || self.has_no_end(*old));
        let more = counted.map_or(enqueue.body.len() as u64, |old| self.growth(enqueue, old));
        let grows = old.is_none_or(|old| self.growth(enqueue, old) > 0);
        if policy.bytes_max > 0 && grows && bytes + more > policy.bytes_max {
            return full("bytes", bytes, policy.bytes_max);
        }
        Ok(())
    }

    /// Under a `DropOldest` policy, drops the oldest messages that are not in flight until a body of this size fits. If
    /// that takes more than `drops_max`, the next entries drop the rest.
    fn make_room(&mut self, slot: Slot, bytes: u64, drops_max: usize) {
        if self.next_to_drop(slot, 1, bytes).is_none() {
            return;
        }
        let name = Arc::clone(&self.queues[slot].name);
        let gradual = self.declarations.get(&name).is_some_and(|declared| declared.gradual);
        self.drop_oldest(slot, 1, bytes, if gradual { drops_max } else { usize::MAX });
        if gradual && self.next_to_drop(slot, 1, bytes).is_some() {
            self.set_overfull(&name, true);
        }
    }

    /// Goes on where an earlier entry had to stop.
    pub(crate) fn drop_overfull(&mut self) {
        let mut left = DUE_MAX;
        while let Some(name) = self.timers.overfull.first().cloned().filter(|_| left > 0) {
            let slot = self.queues.find(&name).expect("a declared queue is there");
            left -= self.drop_oldest(slot, 0, 0, left);
            if self.next_to_drop(slot, 0, 0).is_none() {
                self.set_overfull(&name, false);
            }
        }
    }

    fn set_overfull(&mut self, name: &Arc<str>, overfull: bool) {
        match overfull {
            true => self.timers.overfull.insert(Arc::clone(name)),
            false => self.timers.overfull.remove(name),
        };
        if let Some(declared) = self.declarations.get_mut(name) {
            declared.overfull = overfull;
        }
    }

    /// Drops messages until so many more messages and bytes fit, but no more than `most`. Returns how many were
    /// dropped.
    fn drop_oldest(&mut self, slot: Slot, messages: u64, bytes: u64, most: usize) -> usize {
        let mut dropped = 0;
        while dropped < most
            && let Some(oldest) = self.next_to_drop(slot, messages, bytes)
        {
            self.remove_message(oldest, JobState::Removed);
            dropped += 1;
        }
        self.counts.dropped += dropped as u64;
        dropped
    }

    /// The message that has to go for so many more messages and bytes to fit; None if they do, or if no message may be
    /// dropped.
    pub(crate) fn next_to_drop(&self, slot: Slot, messages: u64, bytes: u64) -> Option<Index> {
        let queue = &self.queues[slot];
        if !queue.overflows(queue.len() + messages, queue.bytes + bytes) {
            return None;
        }
        let oldest = [queue.ready.first(), self.delayed_to_drop(slot), queue.dead.first().copied()];
        oldest.into_iter().flatten().min()
    }

    /// Stores the options of a new message, and makes it ready or schedules it.
    fn start_with_options(&mut self, at: At, slot: Slot, id: Index, options: &EnqueueOptions) {
        if !options.dedup_id.is_empty() {
            let queue = &self.queues[slot];
            let window_ms = match queue.policy().dedup_window_ms {
                0 => DEDUP_WINDOW_MS_DEFAULT,
                window_ms => window_ms,
            };
            let remembered = Remembered {
                queue: queue.name.to_string(),
                id: options.dedup_id.clone(),
                until_ms: self.span_now_ms(at).saturating_add(window_ms.into()),
                by_log: self.before_gap,
                identity: self.ledger.identity(),
            };
            self.dedup.remember(&mut self.ledger, id, remembered);
        }
        let (now_ms, date_ms) = (self.span_now_ms(at), self.date_ms(at.elapsed_ms));
        let Some(mut attributes) = Attributes::from_options(options, now_ms, self.before_gap, date_ms) else {
            self.count_tenant(slot, id);
            return self.make_ready(slot, id);
        };
        if bugs::has(Bug::DeliveredEarly) {
            attributes.take_due();
        }
        let Attributes { due_ms, expires_ms, by_log, .. } = attributes;
        self.attributes.insert(id, attributes);
        self.count_tenant(slot, id);
        if let Some(expires_ms) = expires_ms {
            self.timers.expiries(by_log).insert((expires_ms, id));
        }
        self.make_ready_at(slot, id, due_ms);
    }
}

pub(crate) fn check_body(body: &[u8]) -> Result<(), Error> {
    if body.len() > VALUE_BYTES_MAX { Err(too_large("body", body.len(), VALUE_BYTES_MAX)) } else { Ok(()) }
}
