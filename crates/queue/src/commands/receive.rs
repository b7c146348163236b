//! Receive and retime: deliveries with dates, named attempts, and exact visibility timeouts.
//!
//! The queue keeps no table of attempts. A delivery carries the mark of its attempt while in flight and unchanged.
//! A client can repeat an attempt if all its deliveries still have the mark.

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_protocol::limits::DEDUP_WINDOW_MS_DEFAULT;
use trine_protocol::queue::{Dequeue, MessageDates, NewTimeout, Receive, RefusedMessages, Retime, Retimed};
use trine_protocol::{Error, ErrorCode};
use xxhash_rust::xxh3::xxh3_64;

use crate::jobs::holds;
use crate::state::State;
use crate::store::delivery::{AttemptMark, Reception};
use crate::store::table::Slot;
use crate::{DeliveredMessage, Handle, Progress};

/// The answer to a receive, without the bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// In the order of their delivery.
    pub messages: Vec<DeliveredMessage>,
    /// Their dates.
    pub dates: Vec<MessageDates>,
    /// The messages that had no delivery left.
    pub died: u32,
}

fn attempt_of(receive: &Receive) -> Option<u64> {
    (!receive.attempt.is_empty()).then(|| xxh3_64(receive.attempt.as_bytes()))
}

impl Handle<Retime> for State {
    fn handle(&mut self, at: At, retime: &Retime, _: Progress) -> Result<Retimed, Error> {
        retime.check()?;
        let mut refused = Vec::new();
        for (place, timeout) in (0..).zip(&retime.timeouts) {
            if let Err(error) = self.retime(at, &retime.queue, *timeout) {
                RefusedMessages::push(&mut refused, place, error);
            }
        }
        Ok(Retimed { refused })
    }
}

impl State {
    /// Delivers messages. Every command that takes messages ends here; only a `Receive` has `options`, and gets dates.
    pub(crate) fn receive(&mut self, at: At, dequeue: &Dequeue, options: Option<&Receive>) -> Result<Received, Error> {
        let Some(receive) = options else { return self.take_ready(at, dequeue, None) };
        receive.check()?;
        self.check_queue_is(&dequeue.queue, receive.if_queue)?;
        let repeated = self.repeat_attempt(at, receive);
        let unrepeated = repeated.is_none() && !self.old_rules;
        let Received { messages, died, .. } = match repeated {
            Some(messages) => Received { messages, ..Received::default() },
            None => self.take_ready(at, dequeue, options)?,
        };
        let (attempt, count) = (attempt_of(receive), messages.len() as u32);
        let mut dates = Vec::with_capacity(messages.len());
        for (place, message) in (0..).zip(&messages) {
            let mark = attempt.map(|attempt| AttemptMark { attempt, place, count, since_ms: at.log_ms, unrepeated });
            dates.push(self.note_reception(at, message.id, mark));
            if receive.visible {
                self.time_out(at, message.id);
            }
        }
        Ok(Received { messages, dates, died })
    }

    /// Tells which of the receives that wait at a queue may get their answer although no message is ready.
    pub fn answers_at_once(&self, queue: &str) -> impl Fn(&Receive) -> bool {
        let version = self.version_of(queue);
        move |receive| {
            receive.if_queue.is_some_and(|it| !holds(it, version)) || !self.ids_of_attempt(receive).is_empty()
        }
    }

    /// The messages that an earlier request with this one's name has in flight.
    fn ids_of_attempt(&self, receive: &Receive) -> Vec<Index> {
        let Some(attempt) = attempt_of(receive) else { return Vec::new() };
        let Some(slot) = self.queues.find(&receive.dequeue.queue) else { return Vec::new() };
        self.by_attempt.range((slot, attempt, 0)..=(slot, attempt, Index::MAX)).map(|(_, _, id)| *id).collect()
    }

    /// Restarts the deliveries of an earlier request with this name. Forgets that request if it cannot be repeated.
    fn repeat_attempt(&mut self, at: At, receive: &Receive) -> Option<Vec<DeliveredMessage>> {
        let mut ids = self.ids_of_attempt(receive);
        let slot = self.messages[*ids.first()?].slot;
        let mark = |id: &Index| self.queues[slot].deliveries[*id].attempt().expect("the index has only marks");
        let AttemptMark { count, since_ms, .. } = mark(&ids[0]);
        ids.sort_by_key(|id| mark(id).place);
        let is_whole = ids.len() == count as usize || bugs::has(Bug::ChangedAttemptRepeated);
        let is_late = at.log_ms >= since_ms.saturating_add(DEDUP_WINDOW_MS_DEFAULT.into());
        if !is_whole || is_late || self.is_deleting(&receive.dequeue.queue) {
            ids.iter().for_each(|id| self.forget_attempt(slot, *id));
            return None;
        }
        let deadline_ms = at.log_ms.saturating_add(self.visibility_ms(slot, receive.dequeue.visibility_ms).into());
        let restart = |id| {
            self.move_deadline(slot, id, deadline_ms);
            let delivery = &self.queues[slot].deliveries[id];
            let (attributes, terms) = (self.wire_attributes(id), self.wire_terms(slot, id));
            DeliveredMessage { id, token: delivery.token, deliveries: delivery.count, attributes, terms }
        };
        Some(ids.into_iter().map(restart).collect())
    }

    /// Gives a delivery the dates and the mark that it lacks.
    fn note_reception(&mut self, at: At, id: Index, mark: Option<AttemptMark>) -> MessageDates {
        let message = self.messages[id];
        let first_ms = self.date_now_ms(at);
        let sent_ms = first_ms.saturating_sub(at.log_ms.saturating_sub(message.enqueued_ms));
        let delivery = self.queues[message.slot].deliveries.get_mut(id).expect("it was delivered");
        let details = delivery.details.get_or_insert_default();
        let reception = details.reception.get_or_insert_with(|| Box::new(Reception { sent_ms, first_ms, mark }));
        let unrepeated = mark.is_some_and(|mark| mark.unrepeated);
        reception.mark = reception.mark.or(mark).map(|first| AttemptMark { unrepeated, ..first });
        self.by_attempt.extend(mark.map(|mark| (message.slot, mark.attempt, id)));
        MessageDates { id, sent_ms: reception.sent_ms, first_delivery_ms: reception.first_ms }
    }

    /// Takes the mark off a delivery, so that its attempt is not repeated.
    pub(crate) fn forget_attempt(&mut self, slot: Slot, id: Index) {
        if self.by_attempt.is_empty() {
            return;
        }
        self.mark_dirty(id);
        let details = self.queues[slot].deliveries.get_mut(id).and_then(|delivery| delivery.details.as_mut());
        if let Some(mark) = details.and_then(|details| details.reception.as_mut()?.mark.take()) {
            self.by_attempt.remove(&(slot, mark.attempt, id));
        }
    }

    fn retime(&mut self, at: At, name: &str, NewTimeout { receipt, visibility_ms }: NewTimeout) -> Result<(), Error> {
        let id = self.find_receipt(name, self.find_unpartitioned(name)?, receipt)?;
        let slot = self.messages[id].slot;
        let queue = &self.queues[slot];
        let delivery = &queue.deliveries[id];
        let deadline_ms = at.log_ms.saturating_add(visibility_ms.into());
        if delivery.is_in_flight() && visibility_ms == 0 {
            self.time_out(at, id);
        } else if delivery.is_in_flight() {
            self.forget_attempt(slot, id);
            self.move_deadline(slot, id, deadline_ms);
            self.counts.extended += 1;
        } else if visibility_ms > 0 {
            // Another consumer may hold the key by now, or have the room under a limit.
            let has_key = self.key_of(id).is_some() && !bugs::has(Bug::KeyTakenBackLate);
            if has_key || !queue.ready.contains(id) || queue.limits().limit_deliveries() || self.is_held_by_move(slot) {
                return Err(too_late(id));
            }
            let delivery = delivery.clone();
            self.mark_dirty(id);
            self.forget_body(slot, id);
            self.leave_ready(slot, id);
            self.enter_flight(slot, id, delivery, deadline_ms);
            self.changes.note(id);
            self.counts.extended += 1;
        }
        Ok(())
    }

    fn time_out(&mut self, at: At, id: Index) {
        self.deadline_reached(id, at.into());
        self.counts.timed_out += 1;
    }
}

pub(crate) fn too_late(id: Index) -> Error {
    Error::new(ErrorCode::StaleReceipt, format!("the delivery of message {id} has timed out: receive it again"))
}
