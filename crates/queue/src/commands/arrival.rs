//! Stores the copy of a job that moves here from another queue.
//!
//! | the copy of | its unique key | if that key is held, or a newer edit has come |
//! | --- | --- | --- |
//! | a move task | is taken | refused, so the job stays at the source |
//! | a dead letter | is only a header | |
//! | a dead letter that has circled back to its first queue | is taken | stored as a dead job |
//!
//! Queues that are each other's `dead_to` are a known way to retry later, and no group sees the whole circle when it is
//! declared. So circles are allowed, and a limit on the number of moves ends them.
//!
//! A *move task* is a move that a client has started. An *edit* is a job that is sent to replace the one with its
//! unique key, which is then *outdated*. A called job is *given up* once its caller has gone on without it.

use trine_primitives::ids::{At, Index};
use trine_protocol::queue::{BatchMessage, EnqueueBatch, Submit, Submitted};
use trine_protocol::{Error, ErrorCode};

use super::enqueue::{check_message, find_duplicate, queue_full, store_message};
use crate::jobs::event::JobRef;
use crate::lifecycle::Engine;
use crate::request::transfer::Standing;
use crate::request::{CopyKind, MovedCopy, NewMessage, dedup_id_of};
use crate::store::Store;
use crate::store::job_options::{DeadFlags, GIVEN_UP, JobOptions};
use crate::store::queues::Queue;

/// Refuses the copies of a former leader that does not know of feature level 5 yet. A stream may have brought their jobs.
pub(super) fn check_level(store: &Store, batch: &EnqueueBatch) -> Result<(), Error> {
    if store.rules.uses_streams && batch.messages.iter().any(BatchMessage::has_moved) {
        let why = "deduplication ids that begin with 'trine:moved:' belong to moves below feature level 5";
        return Err(Error::new(ErrorCode::Overloaded, why));
    }
    Ok(())
}

/// Makes a move task wait for a full target even under `DropOldest`, where it would drop its own messages. Dead letters
/// do drop older ones, which is how a dead-letter queue is bounded.
pub(super) fn check_task_drops_nothing(store: &Store, batch: &EnqueueBatch) -> Result<(), Error> {
    let kind = batch.messages.first().and_then(|first| CopyKind::of(first, &store.rules));
    if kind != Some(CopyKind::Task) {
        return Ok(());
    }
    let Some(queue) = store.queues.get(&batch.queue) else { return Ok(()) };
    let mut count = 0;
    let mut bytes = 0;
    for message in &batch.messages {
        if find_duplicate(store, &batch.queue, dedup_id_of(message)).is_none() {
            count += 1;
            bytes += message.body.len() as u64;
        }
    }
    check_drops_nothing(queue, count, bytes)
}

/// Refuses so many more messages and bytes of a move task if the queue would drop others for them.
pub(super) fn check_drops_nothing(queue: &Queue, count: u64, bytes: u64) -> Result<(), Error> {
    // A single body that never fits gets its own error.
    let can_wait = count > 1 || (count == 1 && !queue.overflows(1, bytes));
    if can_wait && queue.overflows(queue.len() + count, queue.bytes + bytes) {
        return Err(queue_full(format!("queue '{}' is full, and a move drops nothing", queue.name)));
    }
    Ok(())
}

/// Stores a copy of feature level 4 under this id. It can be a duplicate only of itself.
pub(super) fn arrive(
    engine: &mut Engine,
    at: At,
    id: Index,
    batch: &EnqueueBatch,
    wire: &BatchMessage,
    kind: CopyKind,
) -> Result<Submitted, Error> {
    let single = batch.single(wire.clone());
    store_copy(
        engine,
        at,
        id,
        &single,
        NewMessage::decode(&single.enqueue),
        MovedCopy::decode(&batch.queue, wire, kind),
    )
}

/// Stores a job that has moved under this id, with all that it brings along.
pub(super) fn store_copy(
    engine: &mut Engine,
    at: At,
    id: Index,
    single: &Submit,
    message: NewMessage<'_>,
    copy: MovedCopy<'_>,
) -> Result<Submitted, Error> {
    let queue = message.queue;
    let is_outdated = copy.unique_key.is_some_and(|key| is_outdated(engine, queue, key, &copy));

    if copy.requires_key && check_message(engine, &message, None)?.is_none() {
        engine.store.marks.check_accepts(queue, single.partition_key().unwrap_or_default())?;
        if let Some(why) = key_conflict(engine, queue, &copy, is_outdated) {
            return Err(Error::new(ErrorCode::UniqueHeld, why));
        }
    }
    let stored = store_message(engine, at, id, &message, None)?;
    if stored.duplicate {
        return Ok(stored);
    }

    // Asked again, because `DropOldest` may have dropped the holder.
    let conflict = key_conflict(engine, queue, &copy, is_outdated);
    let flags = DeadFlags {
        outdated: is_outdated,
        cannot_move: conflict.is_some() || copy.is_last_move,
        ..DeadFlags::default()
    };
    if copy.unique_key.is_some() || copy.keep_ms > 0 || flags.cannot_move {
        let task = copy.unique_key.and_then(|_| message.task_of_key(&engine.store.rules));
        let options = JobOptions { first_ms: at.log_ms, keep_ms: copy.keep_ms, flags, task, ..JobOptions::default() };
        engine.store.job_options.insert(id, options);
    }
    if super::submit::is_detached(&engine.store, &message) {
        engine.store.update_link(id, |link| link.is_detached = true);
    }
    if let Some(key) = copy.unique_key {
        take_unique_key(engine, at, id, key, conflict);
    }
    engine.jobs.moves.record_arrival(&engine.store, queue, id, copy.previous_ids);
    engine.record_job(id);
    if let Some(steps) = copy.steps {
        engine.jobs.steps.adopt(&engine.store, id, steps, copy.step_details);
    }
    if copy.is_result_unstored {
        engine.store.mark_result_unstored(id);
    }
    if copy.is_given_up {
        engine.give_up(id);
    }
    Ok(stored)
}

/// Whether a newer edit with the key of a copy may have been sent since the job has left this queue, or one of its
/// partitions.
fn is_outdated(engine: &Engine, queue: &str, key: &str, copy: &MovedCopy<'_>) -> bool {
    let by_former_partition = match copy.standing {
        Standing::Current => false,
        Standing::Outdated => true,
        Standing::BeforeChange { token } => engine.store.marks.edits_of(queue).may_have_since(token, key),
    };
    by_former_partition || engine.jobs.moves.was_outdated(&engine.store, queue, key, &copy.previous_ids)
}

/// Why a copy cannot take its unique key; None if it can, or has none.
fn key_conflict(engine: &Engine, queue: &str, copy: &MovedCopy<'_>, is_outdated: bool) -> Option<String> {
    match engine.jobs.unique_keys.holder(&engine.store, queue, copy.unique_key?) {
        Some(holder) => Some(format!("job {holder} holds its unique key")),
        None if copy.is_given_up => Some(GIVEN_UP.to_owned()),
        None if is_outdated => Some("a newer job with its unique key has replaced it".to_owned()),
        None => None,
    }
}

/// Gives a stored copy its unique key. With a `conflict`, it becomes a dead job, which has the key without holding it.
fn take_unique_key(engine: &mut Engine, at: At, id: Index, key: &str, conflict: Option<String>) {
    let job = JobRef { id, slot: engine.store.slot_of(id) };
    let set_key = |options: &mut JobOptions| key.clone_into(&mut options.unique);
    if let Some(why) = conflict {
        // It dies before it has the key, because its death would free that key from its holder.
        engine.reject(id, why, at.elapsed_ms);
        engine.store.job_options.update(&id, set_key);
        engine.jobs.unique_keys.add_dead(&engine.store, id);
    } else {
        engine.store.job_options.update(&id, set_key);
        engine.jobs.unique_keys.add_holder(job, key);
        engine.block_behind_predecessor(job.slot, id);
    }
}
