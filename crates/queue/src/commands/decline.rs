//! Decline: a worker returns a delivery for which no handler has begun, so that another worker can run it.
//!
//! During a rolling deploy, an old worker gets jobs that only a new one knows. That must not use up their attempts. But
//! a job with a misspelt task must not go round for ever either, so declines are free only for [`DECLINES_FREE_MS`].

use trine_base::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::queue::{ATTEMPTS_DEFAULT, DECLINES_FREE_MS, DeadReason, Decline, Declined, MessageState};

use super::Handle;
use super::nack::{end_with_reason, record_failure};
use crate::jobs::event::{JobEvent, JobRef};
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::Store;

/// The bounds of the wait after a decline. Replicas must agree on them: other numbers need a new feature level.
const DELAY_MS_MIN: u64 = 1_000;
const DELAY_MS_MAX: u64 = 60_000;

/// The wait grows with the time for which the message has been declined, so a deploy delays it by at most a quarter.
fn delay_ms(declined_for_ms: u64) -> u64 {
    (declined_for_ms / 4).clamp(DELAY_MS_MIN, DELAY_MS_MAX)
}

/// No worker can apply the limit of a task that none knows, so the default stands in for it.
fn has_no_attempt_left(store: &Store, id: Index) -> bool {
    let queue = store.queue_of(id);
    match store.max_deliveries(queue, id) {
        0 => store.counted_deliveries(queue, id) >= ATTEMPTS_DEFAULT,
        _ => store.deliveries_exhausted(id),
    }
}

impl Handle for Decline {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Declined, Error> {
        self.check()?;
        let id = self.receipt.id;
        let slot = engine.find_in_flight(&self.queue, self.receipt)?;
        // Only the delays count. A pause of the queue, or a weekend without workers, says nothing about the task.
        let declined_for_ms = engine.store.queues[slot].deliveries[id].marks().declined_ms;
        let delay_ms = delay_ms(declined_for_ms);
        let is_failure = !self.waits_for_suspect;
        let counted = is_failure && declined_for_ms >= DECLINES_FREE_MS;

        engine.emit(JobRef { id, slot }, JobEvent::DeliveryUnused { token: self.receipt.token });
        // A run of declines has one entry in the history, or it would push out the real failures.
        if declined_for_ms > 0
            && let Some(attributes) = engine.store.attributes.get_mut(&id)
        {
            attributes.history.pop();
        }
        let reason = if self.reason.is_empty() { "no handler has begun" } else { &self.reason };
        if is_failure {
            record_failure(engine, at, slot, id, reason);
        } else {
            end_with_reason(engine, at, slot, id, reason);
        }
        let delivery = engine.store.queues[slot].deliveries.get_mut(id).expect("it was delivered");
        delivery.marks_mut().declined_ms = declined_for_ms.saturating_add(delay_ms);
        delivery.details.get_or_insert_default().snoozed = !is_failure;
        if !counted {
            delivery.count -= 1;
        }

        if counted && has_no_attempt_left(&engine.store, id) {
            engine.bury(id, DeadReason::MaxDeliveries, reason.to_owned(), at.elapsed_ms);
            return Ok(Declined::new(MessageState::Dead, 0, counted));
        }
        if engine.store.is_expired(id, at.into()) {
            // This expires it.
            engine.requeue(id, at.into());
            return Ok(Declined::new(MessageState::Dead, 0, counted));
        }
        engine.back_off(slot, id, at.log_ms.saturating_add(delay_ms));
        Ok(Declined::new(MessageState::Delayed, delay_ms as u32, counted))
    }
}
