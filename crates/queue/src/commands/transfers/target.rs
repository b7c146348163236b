//! The steps of a transfer at the queue that gets its jobs.
//!
//! A move brings its jobs in numbered batches. The *verdict* on a batch says which jobs are stored. It is kept, so that
//! a repeated batch gets the same answer and stores nothing. A dead letter's *dormant* options, its unique key and its
//! limit of deliveries, are remembered without being enforced in this queue.

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::{Payer, Terms};
use trine_primitives::refusal::invalid;
use trine_protocol::limits::{BATCH_MAX, LISTENER_BEHIND_BYTES_MAX, LISTENER_BEHIND_MAX, VALUE_BYTES_MAX};
use trine_protocol::queue::{BatchMessage, Enqueue, EnqueueBatch, Header, IfQueue, MOVED_DEDUP_PREFIX, Overflow};
use trine_protocol::{Error, ErrorCode};

use crate::commands::arrival::{check_drops_nothing, store_copy};
use crate::commands::batch::Single;
use crate::commands::enqueue::{check_message, find_duplicate, queue_full, store_message};
use crate::jobs::moves::origins::Dormant;
use crate::legacy::copy_ids;
use crate::lifecycle::Engine;
use crate::request::transfer::{
    BatchId, Copied, JobRecord, Move, MoveKind, Piece, PublishNumber, Standing, Supply, Target, Verdict,
};
use crate::request::{CopyKind, MovedCopy, NewMessage, Via};
use crate::store::Store;
use crate::store::payers::large_header_bytes;
use crate::time::Instants;

/// The messages of one step.
#[derive(Clone, Copy)]
pub(super) struct Page<'a> {
    pub(super) batch: &'a EnqueueBatch,
    /// As in `NewMessage::is_admitted`.
    pub(super) is_admitted: bool,
}

/// Keeps pieces of the jobs that a batch will bring.
pub(super) fn stage(engine: &mut Engine, from: u32, id: BatchId, pieces: Vec<(Piece, Bytes)>) {
    // Nothing would take the late pieces of a former leader.
    if engine.jobs.streams.earlier_verdict(from, id).is_none() {
        for (piece, bytes) in pieces {
            engine.jobs.steps.stage(&engine.store, (from, id.number), piece, bytes);
        }
    }
}

/// Stores the jobs of a batch from a group in their order, up to the first one that has to wait.
pub(super) fn arrive(
    engine: &mut Engine,
    at: At,
    (from, id): (u32, BatchId),
    of: &Move,
    jobs: Vec<JobRecord>,
    standings: &[(Index, Standing)],
    page: Page<'_>,
) -> Verdict {
    let batch = page.batch;
    if let Some(verdict) =
        engine.jobs.streams.earlier_verdict(from, id).filter(|_| !bugs::has(Bug::RepeatedBatchStored))
    {
        return verdict;
    }
    engine.has_transferred = true;
    let payer_of_entry = engine.store.ledger.payer().clone();
    let mut verdict = Verdict::default();
    for ((new_id, message), job) in (engine.store.first_id(at)..).zip(&batch.messages).zip(jobs) {
        let old_id = job.id;
        if let Some(copy) = copy_from_level_4(&engine.store, &batch.queue, of, &job, message) {
            verdict.stored.push((old_id, copy));
            continue;
        }
        let standing = standings.iter().find(|(id, _)| *id == old_id).map_or(Standing::Current, |(_, it)| *it);
        let origin = (from, id.number, old_id);
        let has_pieces = job.pieces.is_some();
        if job.pieces.is_some_and(|count| !engine.jobs.steps.has_staged(origin, count)) {
            verdict.error =
                Some(Error::new(ErrorCode::Overloaded, format!("the data of job {old_id} has not all arrived")));
            break;
        }
        let Err(error) = store_job(engine, at, new_id, of.kind, (job, standing), page, message) else {
            if has_pieces && engine.store.is_live(new_id) {
                engine.jobs.steps.adopt_staged(&engine.store, new_id, origin, of.kind == MoveKind::DeadLetters);
            }
            verdict.stored.push((old_id, new_id));
            continue;
        };
        match (of.kind, error.code) {
            // It is the job of a schedule that skips a run while its last job is unfinished.
            (MoveKind::ToPartitions, ErrorCode::UniqueHeld) => {
                engine.store.counts.schedule_skipped += 1;
                // It counts as stored, with 0 for no new id, so that the source removes it.
                verdict.stored.push((old_id, 0));
            }
            (MoveKind::DeadLetters | MoveKind::Task(_), ErrorCode::UniqueHeld | ErrorCode::TooLarge) => {
                verdict.rejected.push(old_id)
            }
            _ => {
                verdict.error = Some(error);
                break;
            }
        }
    }
    engine.store.ledger.set_payer(Some(payer_of_entry));
    engine.jobs.steps.drop_staged((from, id.number));
    engine.jobs.streams.record_verdict(from, id, verdict.clone());
    verdict
}

/// The copy that an [old round](crate::commands::old_rounds) has stored of a job, if its log ends before the original's
/// removal.
fn copy_from_level_4(store: &Store, queue: &str, of: &Move, job: &JobRecord, message: &BatchMessage) -> Option<Index> {
    if store.dedup.len() == 0 {
        return None;
    }
    let hash = copy_ids::hash(&of.queue, job.id, job.token, &message.body);
    find_duplicate(store, queue, &format!("{MOVED_DEDUP_PREFIX}{hash:x}"))
}

fn store_job(
    engine: &mut Engine,
    at: At,
    id: Index,
    kind: MoveKind,
    (job, standing): (JobRecord, Standing),
    Page { batch, is_admitted }: Page<'_>,
    message: &BatchMessage,
) -> Result<(), Error> {
    check_takes_moves(&engine.store, &batch.queue, kind, message.body.len())?;
    // The sender goes on paying, and no quota refuses what the cluster has accepted before.
    let terms = (!job.payer.is_nobody()).then(|| Terms { identity: job.payer, administers: true, ..Terms::default() });
    engine.store.ledger.set_payer(Some(terms.map(Payer::from).unwrap_or_default()));

    let is_copy = job.is_copy;
    let copy_kind = if kind == MoveKind::DeadLetters { CopyKind::DeadLetter } else { CopyKind::Task };
    let copy = MovedCopy {
        steps: job.steps,
        step_details: job.step_details,
        is_given_up: job.is_given_up,
        // Any other move lets the job run again.
        is_result_unstored: job.is_result_unstored && kind == MoveKind::DeadLetters,
        standing,
        ..MovedCopy::decode(&batch.queue, message, copy_kind)
    };
    let BatchMessage { body, headers, options, job } = message;
    let mut single =
        batch.single(BatchMessage { options: options.clone(), job: job.clone(), ..BatchMessage::new(body.clone()) });
    let mut dormant = Dormant::default();
    let is_dead_letter = kind == MoveKind::DeadLetters;
    if is_dead_letter && copy.unique_key.is_none() {
        Header::find(headers, Header::UNIQUE).unwrap_or_default().clone_into(&mut dormant.unique);
    }
    // At the end of its way, a dead letter must not die again because somebody has looked at it.
    let is_at_end =
        is_dead_letter && engine.store.profiles.get(&batch.queue).is_none_or(|profile| profile.dead_to.is_empty());
    if let Some(options) = single.enqueue.options.as_mut().filter(|_| is_at_end) {
        dormant.max_deliveries = std::mem::take(&mut options.max_deliveries);
    }
    let new = NewMessage::decode(&single.enqueue).with_headers(headers).via(via(Some(kind))).admitted(is_admitted);
    store_copy(engine, at, id, &single, new, copy)?;
    if is_copy && engine.store.is_live(id) {
        engine.store.update_link(id, |link| link.is_copy = true);
    }
    if is_at_end {
        engine.store.lift_default_limit(id);
    }
    engine.jobs.moves.origins.add_dormant(&engine.store, id, dormant);
    charge_headers(&mut engine.store, id, headers);
    Ok(())
}

/// A message on its way to a partition has nowhere to stay, like that of a topic.
fn via(kind: Option<MoveKind>) -> Via {
    match kind {
        Some(MoveKind::DeadLetters | MoveKind::Task(_)) => Via::Move,
        Some(MoveKind::ToPartitions) | None => Via::Topic,
    }
}

fn charge_headers(store: &mut Store, id: Index, headers: &[Header]) {
    let bytes = large_header_bytes(headers);
    if bytes > 0 {
        store.charge_headers(id, bytes);
    }
}

/// The checks that a job of a move has to pass beyond those of any message.
fn check_takes_moves(store: &Store, name: &str, kind: MoveKind, body_bytes: usize) -> Result<(), Error> {
    match (kind, store.queues.get(name).filter(|queue| queue.is_declared())) {
        (MoveKind::ToPartitions, _) | (MoveKind::DeadLetters, Some(_)) => Ok(()),
        (MoveKind::Task(_), Some(queue)) => check_drops_nothing(queue, 1, body_bytes as u64),
        (_, None) => store.check_condition(name, Some(IfQueue::Declared)),
    }
}

/// What a stream of numbered messages brings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copies {
    OfTopic { to_listener: bool },
    Endings,
}

/// Stores the new ones among the messages of a subscription or an outbox, up to the first one that has to wait.
pub(super) fn copy(
    engine: &mut Engine,
    at: At,
    (from, subscription): (u32, u64),
    numbers: &[PublishNumber],
    Page { batch, is_admitted }: Page<'_>,
    copies: Copies,
) -> Copied {
    let to_listener = copies == Copies::OfTopic { to_listener: true };
    let via = if copies == Copies::Endings { Via::Ending } else { Via::Topic };
    // The late copy of a former leader would stay in a temporary queue for ever, or follow those of the next subscription.
    if engine.jobs.streams.is_closed(at, from, subscription) {
        return Copied { count: 0, error: Some(invalid("the subscription has ended")) };
    }
    let before = engine.jobs.streams.last_copy(from, subscription);
    let mut highest = before;
    let mut copied = Copied::default();
    let mut single = Single::new(&batch.queue);
    for ((id, message), number) in (engine.store.first_id(at)..).zip(&batch.messages).zip(numbers) {
        if *number > highest || bugs::has(Bug::RepeatedPublishStored) {
            let new = single.decode(message).via(via).admitted(is_admitted && !bugs::has(Bug::SecondAdmission));
            let keeps_up =
                if to_listener && !is_admitted { check_keeps_up(&engine.store, &batch.queue) } else { Ok(()) };
            if let Err(error) = keeps_up.and_then(|()| store_message(engine, at, id, &new, None)) {
                copied.error = Some(error);
                break;
            }
            charge_headers(&mut engine.store, id, &message.headers);
            highest = *number;
        }
        copied.count += 1;
    }
    if highest != before {
        engine.jobs.streams.record_copy(from, subscription, highest);
    }
    copied
}

/// Refuses a copy for a listener that is far behind, or that holds more than is left of its quota. So the longest
/// queue stops first, and any number of them leave room for the other work of their identity.
fn check_keeps_up(store: &Store, listener: &str) -> Result<(), Error> {
    let Some(queue) = store.queues.get(listener).filter(|queue| queue.ready.len() > 0) else { return Ok(()) };
    let (messages_left, bytes_left) = store.quotas_left();
    let behind = queue.ready.len();
    if behind >= messages_left.min(LISTENER_BEHIND_MAX) || queue.bytes >= bytes_left.min(LISTENER_BEHIND_BYTES_MAX) {
        return Err(queue_full(format!("the listener is {behind} messages behind")));
    }
    Ok(())
}

fn supply_of(store: &Store, now: Instants, name: &str) -> Supply {
    let group_messages_max = store.capacity.messages_max as u64;
    let Some(queue) = store.queues.get(name) else {
        return Supply { has_run_empty: true, group_messages_max, ..Supply::default() };
    };
    // A blocked transfer tries a single message first, and the rest of its page has to be able to follow.
    let has_next_to_nothing = queue.ready.len() <= 1;
    let waits_for_delayed_keys = queue.deliverable() == 0 && queue.in_flight == 0;
    let age_ms = |id| now.log_ms.saturating_sub(store.messages[id].enqueued_ms);
    Supply {
        has_run_empty: (has_next_to_nothing || waits_for_delayed_keys) && queue.in_transit.is_empty(),
        oldest_ready_ms: queue.ready.first().map_or(0, age_ms),
        messages: queue.len(),
        bytes: queue.bytes,
        group_messages_max,
    }
}

/// Tells whether a queue would take a body from a move, or for None from a topic.
pub(super) fn describe(
    engine: &Engine,
    now: Instants,
    name: &str,
    kind: Option<MoveKind>,
    body_bytes: usize,
) -> Target {
    let store = &engine.store;
    let body = vec![0; body_bytes.min(VALUE_BYTES_MAX)].into();
    let enqueue = Enqueue { queue: name.to_owned(), body, ..Enqueue::default() };
    let supply = store.rules.tells_transfers_of_consumers.then(|| supply_of(store, now, name));
    let message = NewMessage::decode(&enqueue).via(via(kind)).admitted(supply.is_some_and(|it| it.has_run_empty));
    let checked = kind.map_or(Ok(()), |kind| check_takes_moves(store, name, kind, body_bytes));
    let error = checked.and_then(|()| check_message(engine, &message, None)).err();

    let queue = store.queues.get(name);
    let room = queue.filter(|queue| !queue.passes_messages_on()).and_then(|queue| {
        let policy = queue.policy();
        let waits_for_room = policy.overflow == Overflow::Reject || matches!(kind, Some(MoveKind::Task(_)));
        (waits_for_room && policy.messages_max > 0).then(|| policy.messages_max.saturating_sub(queue.len()))
    });
    Target {
        is_declared: queue.is_some_and(|queue| queue.is_declared()),
        partitions: store.partitions_of(name),
        dead_to: store.profiles.get(name).map(|profile| profile.dead_to.clone()).unwrap_or_default(),
        error,
        room: room.unwrap_or(u64::MAX).clamp(1, BATCH_MAX.into()) as usize,
        supply,
    }
}
