//! Receive and retime, which SQS needs: deliveries with wall-clock times, requests that can be repeated by name, and
//! visibility timeouts that can be set after they have ended.
//!
//! A named receive is called an *attempt*, as in SQS. The queue keeps no table of attempts. Instead, a delivery carries
//! the mark of its attempt while it is in flight and unchanged. A client can repeat an attempt if all its deliveries
//! still have the mark.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::limits::DEDUP_WINDOW_MS_DEFAULT;
use trine_protocol::queue::{MessageDates, NewTimeout, Receive, RefusedMessages, Retime, Retimed};
use trine_protocol::small_code::SharedSort;
use xxhash_rust::xxh3::xxh3_64;

use super::Handle;
use super::dequeue::{Mode, take_ready};
use crate::answer::{DeliveredMessage, Received};
use crate::lifecycle::Engine;
use crate::lifecycle::lookup::too_late;
use crate::request::Progress;
use crate::store::delivery::{AttemptMark, Delivery, Reception};
use crate::store::{Store, declarations};
use crate::time::Clock;

pub(crate) fn receive(engine: &mut Engine, at: At, receive: &Receive) -> Result<Received, Error> {
    receive.check()?;
    engine.store.check_condition(&receive.dequeue.queue, receive.if_queue)?;
    let repeated = repeat_attempt(engine, at, receive);
    let unrepeated = repeated.is_none() && engine.store.rules.tracks_repeated_receives;
    let mut received = match repeated {
        Some(messages) => Received { messages, ..Received::default() },
        None => take_ready(engine, at, &receive.dequeue, Mode { is_receive: true, takes_whole_keys: receive.runs })?,
    };

    let attempt = attempt_of(receive);
    let count = received.messages.len() as u32;
    received.dates.reserve_exact(received.messages.len());
    for (position, message) in (0..).zip(&received.messages) {
        let mark = attempt.map(|attempt| AttemptMark { attempt, position, count, since_ms: at.log_ms, unrepeated });
        received.dates.push(record_reception(&mut engine.store, at, message.id, mark));
        if receive.visible {
            engine.time_out(engine.store.slot_of(message.id), message.id, at.into());
        }
    }
    Ok(received)
}

/// Tells which of the receives that wait at a queue can get their answer although no message is ready.
pub(crate) fn answers_at_once<'a>(store: &'a Store, queue: &str) -> impl Fn(&Receive) -> bool + use<'a> {
    let version = store.version_of(queue);
    move |receive| {
        let is_refused = receive.if_queue.is_some_and(|condition| !declarations::meets(condition, version));
        is_refused || !ids_of_attempt(store, receive).is_empty()
    }
}

/// The hash of a request's name; None if it has no name.
fn attempt_of(receive: &Receive) -> Option<u64> {
    (!receive.attempt.is_empty()).then(|| xxh3_64(receive.attempt.as_bytes()))
}

/// The messages that an earlier request with this one's name has in flight.
fn ids_of_attempt(store: &Store, receive: &Receive) -> Vec<Index> {
    let Some(attempt) = attempt_of(receive) else { return Vec::new() };
    let Some(slot) = store.queues.find(&receive.dequeue.queue) else { return Vec::new() };
    store.by_attempt.range((slot, attempt, 0)..=(slot, attempt, Index::MAX)).map(|(_, _, id)| *id).collect()
}

/// Restarts the deliveries of an earlier request with this name. Forgets that request if it cannot be repeated.
fn repeat_attempt(engine: &mut Engine, at: At, receive: &Receive) -> Option<Vec<DeliveredMessage>> {
    let store = &mut engine.store;
    let mut ids = ids_of_attempt(store, receive);
    let slot = store.slot_of(*ids.first()?);
    let mark_of = |id: Index| store.queues[slot].deliveries[id].attempt().expect("the index has only marks");
    let AttemptMark { count, since_ms, .. } = mark_of(ids[0]);
    ids.shared_sort_by_key(|id| mark_of(*id).position);

    let is_whole = ids.len() == count as usize || bugs::has(Bug::ChangedAttemptRepeated);
    let is_late = at.log_ms >= since_ms.saturating_add(DEDUP_WINDOW_MS_DEFAULT.into());
    if !is_whole || is_late || engine.jobs.tasks.is_deleting(&receive.dequeue.queue) {
        for id in ids {
            store.forget_receive_name(slot, id);
        }
        return None;
    }
    let deadline_ms = at.log_ms.saturating_add(store.queues[slot].visibility_ms(receive.dequeue.visibility_ms).into());
    let mut messages = Vec::with_capacity(ids.len());
    for id in ids {
        store.move_timeout(slot, id, deadline_ms);
        let queue = &store.queues[slot];
        let delivery = &queue.deliveries[id];
        messages.push(store.delivered_message(queue, id, delivery.token, delivery.count));
    }
    Some(messages)
}

/// Gives a delivery the wall-clock times and the mark that it lacks, and returns the times.
fn record_reception(store: &mut Store, at: At, id: Index, mark: Option<AttemptMark>) -> MessageDates {
    let message = store.messages[id];
    let wall_ms = store.time.read(Clock::Wall, at.into());
    let sent_ms = wall_ms.saturating_sub(at.log_ms.saturating_sub(message.enqueued_ms));
    let delivery = store.queues[message.slot].deliveries.get_mut(id).expect("it was delivered");
    let details = delivery.details.get_or_insert_default();
    let reception =
        details.reception.get_or_insert_with(|| Box::new(Reception { sent_ms, first_ms: wall_ms, mark: None }));
    if let Some(mark) = mark {
        // A repeat keeps the first mark, so that its window counts from the first request.
        reception.mark.get_or_insert(mark).unrepeated = mark.unrepeated;
        store.by_attempt.insert((message.slot, mark.attempt, id));
    }
    MessageDates { id, sent_ms: reception.sent_ms, first_delivery_ms: reception.first_ms }
}

impl Handle for Retime {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Retimed, Error> {
        self.check()?;
        let mut refused = Vec::new();
        for (index, timeout) in (0..).zip(&self.timeouts) {
            if let Err(error) = retime(engine, at, &self.queue, *timeout) {
                RefusedMessages::push(&mut refused, index, error);
            }
        }
        Ok(Retimed { refused })
    }
}

/// Sets the visibility timeout of one delivery. 0 ends it.
fn retime(
    engine: &mut Engine,
    at: At,
    name: &str,
    NewTimeout { receipt, visibility_ms }: NewTimeout,
) -> Result<(), Error> {
    let id = receipt.id;
    let slot = engine.check_receipt(name, receipt)?;
    let queue = &engine.store.queues[slot];
    let delivery = &queue.deliveries[id];
    let deadline_ms = at.log_ms.saturating_add(visibility_ms.into());
    if visibility_ms == 0 {
        if delivery.is_in_flight() {
            engine.time_out(slot, id, at.into());
        }
        return Ok(());
    }
    if delivery.is_in_flight() {
        engine.store.forget_receive_name(slot, id);
        engine.store.move_timeout(slot, id, deadline_ms);
        engine.order().note_still_running(slot, id, at.log_ms);
    } else {
        // The delivery has timed out. It can go on only if no other one can have taken its key, or its room under a
        // limit, and if no move is copying the message.
        let has_key = engine.store.key_of(id).is_some() && !bugs::has(Bug::KeyTakenBackLate);
        let is_limited = queue.limits().limit_deliveries() || engine.jobs.rate_limiter.is_held_by_move(name);
        if has_key || is_limited || !queue.ready.contains(id) {
            return Err(too_late(id));
        }
        let resumed = Delivery { deadline_ms: Some(deadline_ms), ..delivery.clone() };
        engine.put_in_flight(slot, id, resumed);
        engine.monitor.changes.note(id);
    }
    engine.store.counts.extended += 1;
    Ok(())
}
