//! Decline: a worker returns a delivery for which no handler has begun, so that another worker can run it.
//!
//! During a rolling deploy, an old worker gets jobs that only a new one knows. That must not use up their attempts. But
//! a job with a misspelt task must not go round for ever either, so declines are free only for [`DECLINES_FREE_MS`].

use trine_primitives::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::queue::{
    ATTEMPTS_DEFAULT, DECLINES_FREE_MS, DeadReason, Decline, Declined, MessageState, Suspicion,
};

use super::Handle;
use super::nack::{end_with_reason, record_failure};
use crate::jobs::event::{JobEvent, JobRef};
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::Store;
use crate::store::consumers::REMEMBERED_MS;

/// The bounds of the wait after a decline. Replicas must agree on them: other numbers need a new feature level.
const DELAY_MS_MIN: u64 = 1_000;
const DELAY_MS_MAX: u64 = 60_000;
const _: () = assert!(DELAY_MS_MAX <= REMEMBERED_MS, "a consumer that is forgotten gets its declined messages again");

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
        // A further consumer that declines the message within its delay joins that delay. Otherwise ten old workers
        // would use up the free declines ten times as fast.
        let delay_ends_ms = engine.store.hidden.get(&id).map(|hidden| hidden.until_ms);
        let delay_ends_ms = delay_ends_ms.filter(|until_ms| declined_for_ms > 0 && *until_ms > at.log_ms);
        let begins_delay = delay_ends_ms.is_none();
        let until_ms = delay_ends_ms.unwrap_or_else(|| at.log_ms.saturating_add(delay_ms(declined_for_ms)));
        let delay_ms = until_ms - at.log_ms;
        let is_failure = !self.waits_for_suspect;
        let counted = is_failure && begins_delay && declined_for_ms >= DECLINES_FREE_MS;
        if self.waits_for_suspect && engine.store.queues[slot].marks_of(id).suspicion == Suspicion::Suspect {
            // The worker has no room for another suspect, and would decline all that its window allows.
            engine.order().reset_window(slot, id);
        }

        engine.emit(JobRef { id, slot }, JobEvent::DeliveryUnused { token: self.receipt.token });
        // A run of declines has one entry in the history, or it would push out the real failures.
        if declined_for_ms > 0
            && let Some(attributes) = engine.store.attributes.get_mut(&id)
        {
            attributes.details_mut().history.pop();
        }
        let reason = if self.reason.is_empty() { "no handler has begun" } else { &self.reason };
        if is_failure {
            record_failure(engine, at, slot, id, reason);
        } else {
            end_with_reason(engine, at, slot, id, reason);
        }
        let delivery = engine.store.queues[slot].deliveries.get_mut(id).expect("it was delivered");
        if begins_delay {
            delivery.marks_mut().declined_ms = declined_for_ms.saturating_add(delay_ms);
        }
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
        if engine.store.rules.declined_stay_ready && engine.order().hide(slot, id, reason, until_ms) {
            engine.requeue_retry(id, at.into());
            engine.order().set_declined_aside(slot, id);
            return Ok(Declined::new(MessageState::Ready, delay_ms as u32, counted));
        }
        engine.back_off(slot, id, until_ms);
        Ok(Declined::new(MessageState::Delayed, delay_ms as u32, counted))
    }
}
