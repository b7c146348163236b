//! Batches: many messages in one entry, and the ids that such an entry uses.
//!
//! An entry has one id, and a batch has one for each of its messages. The *id offset* says by how much that has put ids
//! ahead of log indexes:
//!
//! ```text
//!   log index   7   8 (a batch of 3)   9
//!   ids         7   8  9  10           11        offset 0, then 2
//! ```
//!
//! # Invariants
//! - A batch uses its ids whatever becomes of it, also if it is refused or repeated. So the offset follows from the log
//!   alone, and a replica finds the entry of an id without a stored table (`node::group::message_ids`).
//! - An atomic batch is checked completely before anything changes.
//!
//! # Caveats
//! - Under `DropOldest`, a batch that is larger than its queue drops its own first messages, atomic or not.

use std::collections::BTreeSet;

use trine_primitives::ids::{At, Index};
use trine_primitives::refusal::invalid;
use trine_protocol::queue::{
    BatchMessage, Enqueue, EnqueueBatch, EnqueuedBatch, MatchedMessage, Overflow, RefusedMessages, Submitted,
    dedup_stream,
};
use trine_protocol::{Error, ErrorCode, Request};

use super::batch_ids::BatchIds;
use super::enqueue::{check_message, queue_full, store_message};
use super::{Handle, arrival, submit};
use crate::lifecycle::Engine;
use crate::request::{CopyKind, NewJob, NewMessage, Progress, Routes, dedup_id_of, job_of_batch, routing_key_in};
use crate::store::Store;
use crate::store::payers::large_header_bytes;
use crate::store::queues::Queue;

/// A leader refuses batches from this offset on. The rest up to the highest id is for the log's own 48 bits, and for the
/// batches that are in the log and not applied yet. A group gets here after 140 years at a million messages a second.
const ID_OFFSET_MAX: u64 = 1 << 52;

/// Refuses a batch before it gets into the log if its ids could become too high.
pub(crate) fn check_ids_left(store: &Store, request: &Request) -> Result<(), Error> {
    if request.batch().is_some() && store.id_offset() >= ID_OFFSET_MAX {
        return Err(invalid("the group has no ids left for batches: send single messages"));
    }
    Ok(())
}

impl Handle for EnqueueBatch {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<EnqueuedBatch, Error> {
        self.check()?;
        send(engine, at, self, &routes_of(engine, self))
    }
}

/// The subscriptions that want the messages of a batch. Empty unless it is for a topic.
pub(super) fn routes_of<'a>(engine: &Engine, batch: &'a EnqueueBatch) -> Routes<'a> {
    if !engine.store.is_topic(&batch.queue) {
        return Routes::default();
    }
    engine.jobs.topics.routes(&batch.queue, &mut batch.messages.iter().map(|message| routing_key_in(&message.headers)))
}

/// Stores the messages of a valid batch.
pub(super) fn send(
    engine: &mut Engine,
    at: At,
    batch: &EnqueueBatch,
    routes: &Routes<'_>,
) -> Result<EnqueuedBatch, Error> {
    engine.store.check_condition(&batch.queue, batch.if_queue)?;
    if let Some(delivery) = &batch.if_delivery {
        engine.check_delivery(delivery)?;
    }
    arrival::check_level(&engine.store, batch)?;
    arrival::check_task_drops_nothing(&engine.store, batch)?;
    if engine.store.rules.entries_name_tasks {
        // Clients repeat a batch that is refused as a whole, but not one of its messages.
        let unique = batch.messages.iter().filter_map(|message| message.job.as_ref()?.unique.as_ref());
        submit::check_tasks_are_known(engine, &batch.queue, &mut unique.map(|unique| unique.key.as_str()))?;
    }
    let mut single = Single::new(&batch.queue);
    if batch.atomic {
        if let Err(error) = check_whole_batch(engine, batch, &mut single, routes) {
            if error.code == ErrorCode::QueueFull {
                engine.store.counts.refused += batch.messages.len() as u64;
            }
            engine.store.record_refusal(&batch.queue, batch.messages.len() as u64, &error);
            return Err(error);
        }
        engine.store.ledger.waive_quotas();
    }

    let mut answer = EnqueuedBatch { first_id: engine.store.first_id(at), ..EnqueuedBatch::default() };
    let mut ids = BatchIds::of(&engine.store, at, batch);
    for (index, message) in (0..).zip(&batch.messages) {
        let id = answer.first_id + u64::from(index);
        let mut send = |engine: &mut Engine| send_one(engine, at, id, batch, message, &mut single, routes);
        let sent = match &mut ids {
            Some(ids) => ids.send_once(engine, index as usize, &mut send),
            None => send(engine),
        };
        // The answer lists only the messages that were not simply stored under their ids.
        match sent {
            Ok(Submitted { duplicate: false, replaced: 0, .. }) => {}
            Ok(submitted) => answer.matched.push(MatchedMessage { place: index, submitted }),
            Err(error) => RefusedMessages::push(&mut answer.refused, index, error),
        }
    }
    if let Some(ids) = &mut ids {
        ids.end_run(&mut engine.store);
    }
    Ok(answer)
}

/// One request that is reused for the plain messages of a batch, so that the queue's name is not copied for each.
pub(super) struct Single(Enqueue);

impl Single {
    pub(super) fn new(queue: &str) -> Self {
        Self(Enqueue { queue: queue.to_owned(), ..Enqueue::default() })
    }

    pub(super) fn decode<'a>(&'a mut self, message: &'a BatchMessage) -> NewMessage<'a> {
        self.0.body = message.body.clone();
        self.0.options.clone_from(&message.options);
        NewMessage::decode(&self.0).with_headers(&message.headers)
    }
}

/// Stores one message of a batch under this id.
fn send_one(
    engine: &mut Engine,
    at: At,
    id: Index,
    batch: &EnqueueBatch,
    message: &BatchMessage,
    single: &mut Single,
    routes: &Routes<'_>,
) -> Result<Submitted, Error> {
    let route = routes.of(routing_key_in(&message.headers));
    let header_bytes = large_header_bytes(&message.headers);
    if header_bytes > 0 && engine.store.dedup.find(&batch.queue, dedup_id_of(message)).is_none() {
        engine.store.check_room_for_messages(0, message.payload_bytes())?;
    }
    let result = if let Some(kind) = CopyKind::of(message, &engine.store.rules) {
        arrival::arrive(engine, at, id, batch, message, kind)
    } else if message.job.is_some() {
        send_job(engine, at, id, batch, message, route)
    } else {
        store_message(engine, at, id, &single.decode(message).checked(batch.atomic).with_route(route), None)
    };
    if header_bytes > 0 && engine.store.is_live(id) {
        engine.store.charge_headers(id, header_bytes);
    }
    result
}

fn send_job(
    engine: &mut Engine,
    at: At,
    id: Index,
    batch: &EnqueueBatch,
    message: &BatchMessage,
    route: Option<&[u64]>,
) -> Result<Submitted, Error> {
    let request = job_of_batch(batch, message);
    let payer = engine.store.ledger.payer().clone();
    let result = NewJob::decode(&request, &engine.store.rules).and_then(|job| {
        let message = job.message.with_headers(&message.headers).checked(batch.atomic).with_route(route);
        submit::submit(engine, at, id, &NewJob { message, ..job })
    });
    // A job that replaces another one may waive the quotas, but only for itself.
    engine.store.ledger.set_payer(Some(payer));
    result
}

/// Checks that every message of a batch would be stored, or is a duplicate.
fn check_whole_batch(
    engine: &Engine,
    batch: &EnqueueBatch,
    single: &mut Single,
    routes: &Routes<'_>,
) -> Result<(), Error> {
    let store = &engine.store;
    if store.rules.forgets_ended_sends && dedup_stream::contradict(batch.messages.iter().map(dedup_id_of)) {
        return Err(invalid("an id of this atomic batch has a floor above the number of another: lower that floor"));
    }
    // What the messages add up to that are not duplicates.
    let mut count = 0;
    let mut body_bytes = 0;
    let mut header_bytes = 0;
    let mut dedup_ids = BTreeSet::new();
    for message in &batch.messages {
        let dedup_id = dedup_id_of(message);
        let new = single.decode(message).with_route(routes.of(routing_key_in(&message.headers)));
        if dedup_ids.contains(dedup_id) || check_message(engine, &new, None)?.is_some() {
            continue;
        }
        if message.job.is_some() && CopyKind::of(message, &store.rules).is_none() {
            let job = batch.single(message.clone());
            store.marks.check_accepts(&batch.queue, job.partition_key().unwrap_or_default())?;
        }
        if !dedup_id.is_empty() {
            dedup_ids.insert(dedup_id);
        }
        count += 1;
        body_bytes += message.body.len();
        header_bytes += large_header_bytes(&message.headers);
    }
    store.dedup.check_room(&store.ledger, dedup_ids.len())?;
    store.check_room_for_messages(count, body_bytes + header_bytes)?;

    let Some(queue) = store.queues.get(&batch.queue) else { return Ok(()) };
    let policy = queue.policy();
    if count > 0 && policy.overflow == Overflow::Reject {
        let (messages, bytes) = engine.jobs.topics.bounded_size(queue);
        check_fits(queue, "messages", messages, count as u64, policy.messages_max)?;
        check_fits(queue, "bytes", bytes, body_bytes as u64, policy.bytes_max)?;
    }
    Ok(())
}

/// Checks one limit of a queue that has so many messages or bytes, and would get `more`. A `max` of 0 is no limit.
fn check_fits(queue: &Queue, what: &str, has: u64, more: u64, max: u64) -> Result<(), Error> {
    let name = &queue.name;
    if max > 0 && more > max {
        let why = format!("the batch has {more} {what}, and queue '{name}' holds {max}: send smaller batches");
        return Err(Error::new(ErrorCode::TooLarge, why));
    }
    if max > 0 && has + more > max {
        return Err(queue_full(format!(
            "queue '{name}' has {has} {what}, the batch has {more}, and its policy allows {max}"
        )));
    }
    Ok(())
}
