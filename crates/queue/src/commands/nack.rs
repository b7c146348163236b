//! Extend, nack and snooze: a consumer keeps a delivery for longer, reports its failure, or postpones the message.
//!
//! - A nack voids the receipt: the consumer said that the work is not done, so a later acknowledgement gets
//!   `NotInFlight`. So does a snooze, which does not count as a delivery.
//! - A delivery that timed out can still be acknowledged while the message was not delivered again, even if it is dead.
//! - Back-offs follow nacks only. After a timeout the message has waited long enough.
//! - If the time to live is over when the delivery ends, the message is dropped or buried, as the policy says. The
//!   answer to the nack is `Dead` in both cases.
//!
//! *Marks* pass from one delivery of a message to the next. One of them is the *suspicion* that the message crashes its
//! consumers: see `scheduling::suspects`.

use trine_primitives::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::limits::VISIBILITY_MS_MAX;
use trine_protocol::queue::{
    Attempt, AttemptEnd, CONNECTION_ENDED, DeadReason, Extend, Extended, LimitBy, MessageState, Nack, Nacked, Receipt,
    Snooze, Snoozed,
};

use super::Handle;
use crate::history::What;
use crate::jobs::event::{JobEvent, JobRef};
use crate::jobs::keys::LimitKey;
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::Store;
use crate::store::delivery::Marks;
use crate::store::peek::NO_REASON;
use crate::store::table::Slot;

/// An entry of a job's history that ends a run of failures, so that workers no longer take the job for one that kills
/// them.
const WENT_ON: &str = "it has gone on to a wait";

impl Handle for Extend {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Extended, Error> {
        self.check()?;
        let id = self.receipt.id;
        let slot = engine.find_in_flight(&self.queue, self.receipt)?;
        let store = &mut engine.store;
        let visibility_ms = store.queues[slot].visibility_ms(self.visibility_ms).min(VISIBILITY_MS_MAX);
        store.forget_receive_name(slot, id);
        store.move_timeout(slot, id, at.log_ms.saturating_add(visibility_ms.into()));
        store.counts.extended += 1;
        engine.order().note_still_running(slot, id, at.log_ms);
        Ok(Extended { id })
    }
}

impl Handle for Nack {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Nacked, Error> {
        self.check()?;
        let id = self.receipt.id;
        let slot = engine.find_in_flight(&self.queue, self.receipt)?;
        let back_off_ms = || engine.store.delivery_terms(&engine.store.queues[slot], id).back_off_ms;
        let delay_ms = self.delay_ms.or_else(back_off_ms).unwrap_or_else(|| engine.store.default_back_off_ms(id));
        let may_have_crashed = self.reason == CONNECTION_ENDED;
        if !may_have_crashed {
            engine.order().note_survived(slot, id);
        }
        record_failure(engine, at, slot, id, &self.reason);
        let marks = engine.store.queues[slot].deliveries.get_mut(id).expect("it was delivered").marks_mut();
        if may_have_crashed {
            marks.declined_ms = 0;
            engine.order().raise_suspicion(slot, id, at.log_ms);
        } else {
            // A handler has run and has reported, so the message did not crash it.
            *marks = Marks::default();
        }

        if engine.jobs.steps.retries_step(self.receipt) {
            // This attempt counts for the step, so the job's own limit rises by one.
            engine.store.excuse(id, 1);
        }
        let state = if self.reject || engine.store.deliveries_exhausted(id) {
            // A worker rejects a job whose step has used up its attempts, because a replay would only fail again.
            let max = engine.store.max_deliveries_or_default(id);
            let is_exhausted_step = max > 0 && engine.jobs.steps.has_used_attempts(id, max);
            // It also rejects one at the limit of its task, which is usually the default.
            let is_at_default = engine.store.default_attempts_exhausted(id);
            let is_rejected = self.reject && !is_exhausted_step && !is_at_default;
            let reason = if is_rejected { DeadReason::Rejected } else { DeadReason::MaxDeliveries };
            engine.bury(id, reason, self.reason.clone(), at.elapsed_ms);
            MessageState::Dead
        } else if engine.store.is_expired(id, at.into()) {
            // This expires it.
            engine.requeue(id, at.into());
            MessageState::Dead
        } else if delay_ms == 0 {
            engine.requeue_retry(id, at.into());
            MessageState::Ready
        } else {
            engine.back_off(slot, id, at.log_ms.saturating_add(delay_ms.into()));
            MessageState::Delayed
        };
        if state != MessageState::Dead
            && let Some(edit) = newer_edit_of(engine, id)
        {
            // The edit would otherwise wait through all retries of a job that it was sent to replace.
            engine.replace(id, edit);
        }
        Ok(Nacked { state })
    }
}

/// The rerun that could not replace a job only because that was running.
fn newer_edit_of(Engine { store, jobs, .. }: &Engine, id: Index) -> Option<Index> {
    let rerun = jobs.unique_keys.rerun_of_same_key(store, id)?;
    let is_replaceable = !jobs.steps.has(id) && !jobs.joins.is_join(id);
    (store.rules.replacements_rerun && store.is_outdated(id) && is_replaceable).then_some(rerun)
}

/// Ends a delivery as failed. The caller puts the message into its next state.
pub(super) fn record_failure(engine: &mut Engine, at: At, slot: Slot, id: Index, reason: &str) {
    end_with_reason(engine, at, slot, id, reason);
    engine.store.counts.given_back += 1;
    engine.record(id, |engine| What::Failed {
        token: engine.store.queues[slot].deliveries[id].token,
        reason: reason.to_owned(),
    });
    engine.monitor.failed(&mut engine.store, slot, id, if reason.is_empty() { NO_REASON } else { reason });
}

/// Ends a delivery, and adds the reason to the history of its message.
pub(super) fn end_with_reason(engine: &mut Engine, at: At, slot: Slot, id: Index, reason: &str) {
    let delivery = engine.void_delivery(slot, id);
    let attempt = Attempt {
        token: delivery.token,
        consumer: delivery.consumer().to_owned(),
        end: AttemptEnd::GivenBack(reason.to_owned()),
        ended_ms: at.elapsed_ms,
    };
    engine.store.record_attempt(id, attempt);
}

impl Handle for Snooze {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Snoozed, Error> {
        self.check()?;
        let id = self.receipt.id;
        let slot = engine.find_in_flight(&self.queue, self.receipt)?;
        let mut held = None;
        if self.hold && self.delay_ms > 0 {
            let key = key_to_hold(&engine.store, id);
            held = Some(key.by);
            let (_, effects) = engine.jobs.rate_limiter.hold(&engine.store, key, self.delay_ms)?;
            engine.perform(effects);
        }
        let mut due_ms = at.log_ms.saturating_add(self.delay_ms);
        if let Some(step_due_ms) = suspend_steps(engine, slot, self.receipt) {
            due_ms = due_ms.min(step_due_ms);
        }
        if self.delay_ms > 0 {
            engine.order().note_survived(slot, id);
        }
        let details = engine.undo_delivery(slot, id);
        details.snoozed = true;
        // A worker that stops snoozes without a delay, which says nothing about the message.
        details.marks = if self.delay_ms == 0 { Marks { declined_ms: 0, ..details.marks } } else { Marks::default() };
        engine.store.counts.snoozed += 1;
        if due_ms <= at.log_ms || engine.store.is_expired(id, at.into()) {
            engine.requeue_retry(id, at.into());
        } else {
            engine.back_off(slot, id, due_ms);
        }
        Ok(Snoozed { held })
    }
}

/// What [`Snooze::hold`] holds together with a message. That is what the queue is limited by, if the message has that.
/// Otherwise it is the first that the message has of its key, its tenant in a fair queue, and the whole queue.
fn key_to_hold(store: &Store, id: Index) -> LimitKey {
    let queue = store.queue_of(id);
    let limits = queue.limits();
    let has_limits = limits.limit_deliveries() || limits.by != LimitBy::Queue;
    let preferences =
        [has_limits.then_some(limits.by), Some(LimitBy::Key), queue.policy().fair.then_some(LimitBy::Tenant)];
    let preferred = preferences.into_iter().flatten().find_map(|by| LimitKey::of_message(store, queue, id, by));
    preferred.unwrap_or_else(|| LimitKey::new(&queue.name, LimitBy::Queue, ""))
}

/// Tells the steps of a job that its delivery is snoozed. If it waits for any, returns when the first is due.
fn suspend_steps(engine: &mut Engine, slot: Slot, receipt: Receipt) -> Option<u64> {
    let Receipt { id, token } = receipt;
    let suspension = engine.jobs.steps.suspend(&engine.store, receipt)?;
    if !suspension.has_advanced {
        // The delivery has neither added nor finished a step, so it gives back what it has used of a rate.
        engine.emit(JobRef { id, slot }, JobEvent::DeliveryUnused { token });
        return Some(suspension.due_ms);
    }
    let store = &mut engine.store;
    let went_on = AttemptEnd::GivenBack(WENT_ON.to_owned());
    let last_attempt = store.attributes.get(&id).and_then(|attributes| attributes.details().history.last());
    if last_attempt.is_some_and(|last| last.end != went_on) {
        let consumer = store.queues[slot].deliveries[id].consumer().to_owned();
        store.record_attempt(id, Attempt { token, consumer, end: went_on, ended_ms: store.time.now.elapsed_ms });
    }
    Some(suspension.due_ms)
}
