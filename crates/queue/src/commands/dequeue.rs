//! Dequeue: delivers ready messages to a consumer. Every command that takes messages ends here.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::At;
use trine_primitives::refusal::{check_name, invalid, too_large};
use trine_protocol::Error;
use trine_protocol::limits::{BATCH_MAX, CONSUMER_BYTES_MAX, VISIBILITY_MS_MAX};
use trine_protocol::queue::{AckAndDequeue, AckedBatch, DeadReason, Dequeue, Flow};

use super::Handle;
use crate::answer::{DeliveredMessage, Received};
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::scheduling::choice;

/// How a command differs from a plain dequeue.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mode {
    /// It is a `Receive`, which orders the messages without a tenant as SQS does.
    pub(super) is_receive: bool,
    /// After a message with a key, it takes the other ready messages of that key.
    pub(super) takes_whole_keys: bool,
}

pub(crate) fn dequeue(engine: &mut Engine, at: At, dequeue: &Dequeue) -> Result<Vec<DeliveredMessage>, Error> {
    Ok(take_ready(engine, at, dequeue, Mode::default())?.messages)
}

pub(crate) fn ack_and_dequeue(
    engine: &mut Engine,
    at: At,
    step: &AckAndDequeue,
) -> Result<(AckedBatch, Vec<DeliveredMessage>), Error> {
    // First everything that could refuse the dequeue, because the acknowledgements cannot be undone.
    step.check()?;
    engine.store.marks.check_not_retired(&step.dequeue.queue)?;
    engine.store.find_consumable(&step.dequeue.queue)?;
    let acked = step.ack.handle(engine, at, Progress::new(engine.store.first_id(at)))?;
    Ok((acked, dequeue(engine, at, &step.dequeue)?))
}

/// Delivers messages. The answer has no `dates`.
pub(super) fn take_ready(engine: &mut Engine, at: At, dequeue: &Dequeue, mode: Mode) -> Result<Received, Error> {
    check_fields(dequeue)?;
    engine.store.marks.check_not_retired(&dequeue.queue)?;
    let Some(slot) = engine.store.find_consumable(&dequeue.queue)? else { return Ok(Received::default()) };
    let queue = &engine.store.queues[slot];
    if queue.flow() == Flow::Paused && !bugs::has(Bug::PausedDelivers) {
        return Ok(Received::default());
    }
    let deadline_ms = at.log_ms.saturating_add(queue.visibility_ms(dequeue.visibility_ms).into());
    let count_max = dequeue.count_max.max(1) as usize;
    // A whole key would exceed a rate or a maximum in flight.
    let takes_whole_keys = mode.takes_whole_keys && !queue.limits().limit_deliveries();
    let has_dead_letter_queue = engine.store.has_dead_letter_queue(slot);
    // Deliveries cannot block a queue without limits, so this saves asking for each message.
    let is_unlimited = engine.jobs.allowance(queue) == u64::MAX;

    let may_have_orphans = engine.jobs.joins.has_work_now();

    let mut delivered: Vec<DeliveredMessage> = Vec::with_capacity(count_max.min(queue.deliverable() as usize));
    // The rules for suspects and declines know a consumer by its name. SQS gives all its clients the same one.
    let consumer = if mode.is_receive { "" } else { dequeue.consumer.as_str() };
    engine.order().bring_back(slot, consumer, count_max);
    let mut bytes = 0;
    let mut died = 0;
    let mut parked = 0;
    while delivered.len() < count_max && died + parked < engine.store.capacity.budget.changes_max {
        let queue = &engine.store.queues[slot];
        if !is_unlimited && engine.jobs.allowance(queue) == 0 {
            break;
        }
        let of_same_key = match delivered.last() {
            Some(last) if takes_whole_keys => choice::next_of_same_key(&engine.store, queue, last.id),
            _ => None,
        };
        let next = of_same_key.or_else(|| choice::next(&engine.store, &engine.jobs, queue, at.log_ms, mode.is_receive));
        let Some(id) = next else {
            // A limit may have blocked the messages that came back first.
            if engine.order().bring_back(slot, consumer, 1) == 0 {
                break;
            }
            parked += 1;
            continue;
        };

        // The members of a cancelled join take many entries to remove, and none may start meanwhile.
        if may_have_orphans && engine.jobs.joins.is_orphan(&engine.store, id) {
            engine.cancel_child(id);
            parked += 1;
            // An undeclared queue vanishes with its last message.
            if engine.store.queues.name(slot).is_none() {
                break;
            }
            continue;
        }
        // With a dead-letter queue, a message dies here instead of at its last timeout: see `Engine::time_out`.
        if has_dead_letter_queue && engine.store.deliveries_exhausted(id) {
            engine.leave_ready(slot, id);
            engine.bury(id, DeadReason::MaxDeliveries, String::new(), at.elapsed_ms);
            died += 1;
            continue;
        }
        if let Some(key) = engine.jobs.rate_limiter.park_if_over_quota(&engine.store, queue, id) {
            engine.order().limit_changed(&key);
            // The leader has counted on this message when it chose the dequeues to wake.
            engine.order_tables.wake(slot);
            parked += 1;
            continue;
        }
        if engine.order().set_aside_unless_allowed(slot, id, consumer) {
            parked += 1;
            continue;
        }
        bytes += engine.store.answer_bytes(id);
        if bytes > engine.store.capacity.batch_bytes_max && !delivered.is_empty() {
            break;
        }
        delivered.push(engine.deliver(at, slot, id, deadline_ms, &dequeue.consumer, !consumer.is_empty()));
        if dequeue.holds_back_from > 0 && !consumer.is_empty() {
            engine.order().note_held_back(slot, id, dequeue.holds_back_from);
        }
    }
    Ok(Received { messages: delivered, dates: Vec::new(), died: died as u32 })
}

fn check_fields(dequeue: &Dequeue) -> Result<(), Error> {
    let out_of_range =
        |field: &str, value: u32, max: u32| invalid(format!("{field} is {value}, at most {max} is allowed"));
    check_name("queue", &dequeue.queue)?;
    if dequeue.visibility_ms > VISIBILITY_MS_MAX {
        return Err(out_of_range("visibility_ms", dequeue.visibility_ms, VISIBILITY_MS_MAX));
    }
    if dequeue.count_max > BATCH_MAX {
        return Err(out_of_range("count_max", dequeue.count_max, BATCH_MAX));
    }
    if dequeue.consumer.len() > CONSUMER_BYTES_MAX {
        return Err(too_large("consumer's name", dequeue.consumer.len(), CONSUMER_BYTES_MAX));
    }
    Ok(())
}
