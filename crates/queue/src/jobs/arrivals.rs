//! The copy of a job that moves, at its target.
//!
//! | the copy of | its unique key | if that key is held, or a newer edit has come |
//! | --- | --- | --- |
//! | a task | is taken | refused, so the job stays at the source |
//! | a dead letter | is only a header | |
//! | a dead letter that has gone round to its first queue | is taken | stored as a dead job |
//!
//! Queues that are each other's `dead_to` are a known way to retry later, and no group sees the whole circle when it is
//! declared. So circles are allowed, and [`DEATHS_MAX`] ends them.

use trine_base::ids::{At, Index};
use trine_protocol::limits::{ENQUEUE_BATCH_BYTES_MAX, HEADERS_BYTES_MAX, HEADERS_MAX};
use trine_protocol::queue::{BatchMessage, DeadReason, EnqueueBatch, Header, JobPlace, Submit, Submitted};
use trine_protocol::{Error, ErrorCode};

use super::{Job, Stays};
use crate::commands::batch::dedup_id_of;
use crate::commands::enqueue::{New, RETRY_AFTER_MS};
use crate::mover::TASK_PREFIX;
use crate::state::State;

/// A dead letter that has moved so often in a row stays where it dies next.
const DEATHS_MAX: u32 = 100;

fn is_of_task(message: &BatchMessage) -> bool {
    dedup_id_of(message).starts_with(TASK_PREFIX)
}

/// Nothing would count the moves of such a message.
fn lacks_room_for_past(message: &BatchMessage) -> bool {
    message.headers.len() >= HEADERS_MAX || message.payload_bytes() + HEADERS_BYTES_MAX > ENQUEUE_BATCH_BYTES_MAX
}

impl State {
    /// Whether a message of a batch takes the way of [`State::arrive`].
    pub(crate) fn is_arrival(&self, message: &BatchMessage) -> bool {
        !self.old_rules && message.has_moved()
    }

    /// A task waits for a full target also under `DropOldest`, where it would drop its own messages. Dead letters do
    /// drop older ones, which is how a dead-letter queue is bounded.
    pub(crate) fn check_task_drops_nothing(&self, batch: &EnqueueBatch) -> Result<(), Error> {
        let first = batch.messages.first().filter(|it| self.is_arrival(it) && is_of_task(it));
        let slot = first.and_then(|_| self.queues.find(&batch.queue));
        let Some(queue) = slot.map(|slot| &self.queues[slot]) else { return Ok(()) };
        let new = batch.messages.iter().filter(|it| self.first_with_id(&batch.queue, dedup_id_of(it)).is_none());
        let (count, bytes) = new.fold((0, 0), |(count, bytes), it| (count + 1, bytes + it.body.len() as u64));
        // A body that never fits gets its own error.
        let can_wait = count > 1 || (count == 1 && !queue.overflows(1, bytes));
        if can_wait && queue.overflows(queue.len() + count, queue.bytes + bytes) {
            let why = format!("queue '{}' is full, and a move drops nothing", batch.queue);
            return Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS));
        }
        Ok(())
    }

    /// Stores the copy of a message that moves. It is a duplicate only of itself, because its original is then removed.
    pub(crate) fn arrive(
        &mut self,
        at: At,
        id: Index,
        batch: &EnqueueBatch,
        message: &BatchMessage,
    ) -> Result<Submitted, Error> {
        let (queue, job) = (&batch.queue, batch.single(message.clone()));
        let Submit { enqueue, unique: of_task, keep_ms, .. } = &job;
        let header = |name| Header::find(&message.headers, name);
        let is_home = header(Header::FIRST_ID).and_then(|id| id.split_once('@')).is_some_and(|(_, home)| home == queue);
        let unique = of_task.as_ref().map(|it| it.key.as_str()).or(header(Header::UNIQUE).filter(|_| is_home));
        let earlier = Vec::from_iter(JobPlace::earlier(&message.headers));
        let outdated = unique.is_some_and(|key| self.was_outdated(queue, key, &earlier));
        let obstacle = |state: &Self| match state.unique_holder(queue, unique?) {
            Some(holder) => Some(format!("job {holder} holds its unique key")),
            None => outdated.then(|| "a newer job with its unique key has replaced it".to_owned()),
        };
        if of_task.is_some() && self.check_enqueue(enqueue)?.is_none() {
            self.check_partition_of(queue, job.partition_key().unwrap_or_default())?;
            if let Some(why) = obstacle(self) {
                return Err(Error::new(ErrorCode::UniqueHeld, why));
            }
        }
        let stored = self.enqueue(at, id, New::Message(enqueue))?;
        if stored.duplicate {
            return Ok(stored);
        }
        // Only now, because `DropOldest` may have dropped the holder.
        let obstacle = obstacle(self);
        let (slot, deaths) = (self.messages[id].slot, header(Header::DEATHS).and_then(|count| count.parse().ok()));
        let is_spent = deaths
            .map_or_else(|| !is_of_task(message) && lacks_room_for_past(message), |deaths: u32| deaths >= DEATHS_MAX);
        let stays = Stays { outdated, cannot_move: obstacle.is_some() || is_spent };
        if unique.is_some() || *keep_ms > 0 || stays.cannot_move {
            self.jobs.jobs.insert(id, Job { first_ms: at.log_ms, keep_ms: *keep_ms, stays, ..Job::default() });
        }
        if let Some(key) = unique {
            self.take_unique_key(at, id, key, obstacle);
            self.wait_for_place(slot, id);
        }
        self.note_earlier(queue, id, earlier);
        self.adopt_steps(id, &message.headers);
        Ok(stored)
    }

    /// Whether a newer edit was sent to a queue since a job with these earlier ids died there, or left it.
    fn was_outdated(&self, queue: &str, key: &str, earlier: &[JobPlace]) -> bool {
        let newest_edit = self.jobs.moved_keys.get(&(queue.to_owned(), key.to_owned())).map_or(0, |it| it.newest_edit);
        earlier
            .iter()
            .find(|place| place.queue == queue)
            .is_some_and(|old| old.id < newest_edit || self.is_outdated(old.id))
    }

    fn take_unique_key(&mut self, at: At, id: Index, key: &str, obstacle: Option<String>) {
        let (slot, is_dead) = (self.messages[id].slot, obstacle.is_some());
        if let Some(why) = obstacle {
            // Before it has the key, which its death would free.
            self.leave_state(slot, id);
            self.bury(id, DeadReason::Rejected, why, at.elapsed_ms);
        } else {
            self.jobs.uniques.insert((slot, key.to_owned()), id);
        }
        self.jobs.jobs.update(&id, |job| key.clone_into(&mut job.unique));
        self.index_dead_job(id, is_dead);
    }
}
