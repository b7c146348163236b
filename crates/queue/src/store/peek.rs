//! Describes messages as clients see them. The caller fills in bodies and headers, which are on disk.

use bytes::Bytes;
use trine_primitives::ids::Index;
use trine_protocol::cause::has_cause;
use trine_protocol::queue::{AttemptEnd, DeadReason, DeliveryTerms, MessageState, PeekedMessage};

use super::Store;
use super::attributes::Attributes;
use super::delivery::Delivery;
use super::queues::Queue;
use crate::answer::DeliveredMessage;
use crate::time::Instants;

/// The reasons that stand in for one that a consumer has given.
pub(crate) const TIMED_OUT: &str = "timed out";
pub(crate) const NO_REASON: &str = "no reason was given";

/// Why a message has died, or why its last delivery has failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure<'a> {
    pub(crate) reason: &'a str,
    /// When that was; 0 if it is unknown.
    pub(crate) elapsed_ms: u64,
}

impl Store {
    /// A message as its consumer gets it.
    pub(crate) fn delivered_message(&self, queue: &Queue, id: Index, token: u64, deliveries: u32) -> DeliveredMessage {
        let attributes = self.attributes.get(&id).and_then(Attributes::to_wire).map(Box::new);
        DeliveredMessage { id, token, deliveries, attributes, terms: self.reported_terms(queue, id) }
    }

    /// The limits of a delivery for an answer. Most messages have none.
    pub(crate) fn reported_terms(&self, queue: &Queue, id: Index) -> Option<Box<DeliveryTerms>> {
        let terms = self.delivery_terms(queue, id);
        // Without terms, a Python worker would take the default limit in the body for the message's own.
        let is_needed = terms != DeliveryTerms::default() || self.task_defaults.contains(&id);
        let is_reported = self.rules.reports_delivery_limits && is_needed;
        is_reported.then(|| Box::new(terms))
    }

    /// A message as `peek` shows it.
    pub(crate) fn peeked_message(&self, now: Instants, queue: &Queue, id: Index, state: MessageState) -> PeekedMessage {
        self.describe_message(now, id, state, queue.deliveries.get(id))
    }

    pub(super) fn describe_message(
        &self,
        now: Instants,
        id: Index,
        state: MessageState,
        delivery: Option<&Delivery>,
    ) -> PeekedMessage {
        let attributes = self.attributes.get(&id);
        let due_in_ms = match delivery.and_then(|delivery| delivery.deadline_ms) {
            Some(deadline_ms) => deadline_ms.saturating_sub(now.log_ms),
            None => self.scheduled_in_ms(now, id).unwrap_or(0),
        };
        PeekedMessage {
            id,
            body: Bytes::new(),
            state,
            age_ms: now.log_ms.saturating_sub(self.messages[id].enqueued_ms),
            deliveries: delivery.map_or(0, |delivery| delivery.count),
            token: delivery.map_or(0, |delivery| delivery.token),
            consumer: delivery.map_or(String::new(), |delivery| delivery.consumer().to_owned()),
            due_in_ms,
            attributes: attributes.and_then(Attributes::to_wire).unwrap_or_default(),
            dead: attributes.and_then(|attributes| attributes.details().dead.clone()),
            history: attributes.map_or_else(Vec::new, |attributes| attributes.details().history.clone()),
            first_delivery_ms: delivery.and_then(|delivery| Some(delivery.reception()?.first_ms)),
        }
    }

    /// The first of these messages that fit one answer, and whether there are more.
    pub(crate) fn page(
        &self,
        now: Instants,
        queue: &Queue,
        state: MessageState,
        ids: impl Iterator<Item = Index>,
        count_max: u32,
    ) -> (Vec<PeekedMessage>, bool) {
        let mut messages = Vec::new();
        let mut bytes = 0;
        for id in ids {
            bytes += self.answer_bytes(id);
            let has_enough = messages.len() >= count_max.max(1) as usize;
            // The first message is taken whatever its size, or a large one could never be shown.
            let is_too_large = bytes > self.capacity.batch_bytes_max && !messages.is_empty();
            if has_enough || is_too_large {
                return (messages, true);
            }
            messages.push(self.peeked_message(now, queue, id, state));
        }
        (messages, false)
    }

    /// In how many milliseconds a scheduled message becomes ready. None if it does not wait for a time.
    pub(crate) fn scheduled_in_ms(&self, now: Instants, id: Index) -> Option<u64> {
        let due = self.attributes.get(&id)?.due()?;
        if due.is_never() {
            return None;
        }
        Some(due.ms.saturating_sub(self.time.read(due.clock, now)))
    }

    /// What is left of a message's time to live, and at least 1. It is 0 for a message without one.
    pub(crate) fn ttl_left_ms(&self, now: Instants, id: Index) -> u64 {
        let expiry = self.attributes.get(&id).and_then(Attributes::expiry);
        expiry.map_or(0, |expiry| expiry.ms.saturating_sub(self.time.read(expiry.clock, now)).max(1))
    }

    /// Whether a dead message is in the group of dead messages that has this note.
    pub(crate) fn has_note(&self, id: Index, note: &str) -> bool {
        let own = &self.dead_letter(id).note;
        if self.rules.groups_dead_by_cause { has_cause(own, note) } else { own == note }
    }

    /// None if the message is not dead and no failure of it is known.
    pub(crate) fn last_failure(&self, queue: &Queue, id: Index) -> Option<Failure<'_>> {
        let attributes = self.attributes.get(&id);
        let last_attempt = attributes.and_then(|attributes| attributes.details().history.last()).map(|attempt| {
            let reason = match &attempt.end {
                AttemptEnd::TimedOut => TIMED_OUT,
                AttemptEnd::GivenBack(reason) if reason.is_empty() => NO_REASON,
                AttemptEnd::GivenBack(reason) => reason,
            };
            Failure { reason, elapsed_ms: attempt.ended_ms }
        });
        let Some(dead) = attributes.and_then(|attributes| attributes.details().dead.as_ref()) else {
            if last_attempt.is_none() && queue.retrying.contains(&id) {
                // A nack without a reason leaves no history.
                return Some(Failure { reason: NO_REASON, elapsed_ms: 0 });
            }
            return last_attempt;
        };
        let reason = match dead.reason {
            _ if !dead.note.is_empty() => &dead.note,
            DeadReason::MaxDeliveries | DeadReason::Rejected => last_attempt.map_or(NO_REASON, |last| last.reason),
            DeadReason::Expired => "its time to live has ended",
            DeadReason::TooOld => "it has reached the queue's limit of age",
        };
        Some(Failure { reason, elapsed_ms: dead.since_ms })
    }
}
