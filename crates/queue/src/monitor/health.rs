//! Judges whether a queue fails: by its last 64 attempts, and by the message that has failed most often.
//!
//! The window counts attempts and not time, because a queue whose jobs all back off for an hour makes no attempt in that
//! hour.

use trine_primitives::ids::Index;
use trine_protocol::queue::{Failing, Flow, Looping, QueueHealth};

use crate::store::Store;
use crate::store::queues::Queue;
use crate::store::table::Slot;
use crate::time::Instants;

/// Fewer failures are no trend, of a queue or of a message.
const FAILURES_MIN: u32 = 5;

fn mostly_fail(failed: u32, attempts: u32) -> bool {
    failed >= FAILURES_MIN && failed * 2 > attempts
}

/// The deliveries of a message since its last redrive, if it is alive and can never run out of them. Otherwise 0.
fn unbounded_attempts(store: &Store, queue: &Queue, id: Index) -> u32 {
    let is_unbounded =
        store.max_deliveries(queue, id) == 0 && !store.has_default_limit(id) && !queue.dead.contains(&id);
    if is_unbounded { store.counted_deliveries(queue, id) } else { 0 }
}

/// Counts the failure of a message's newest delivery.
pub(super) fn count_failure(store: &mut Store, slot: Slot, id: Index, reason: &str) {
    let now_ms = store.time.now.log_ms;
    let queue = &store.queues[slot];
    let recent = &queue.attempts;

    let attempts = unbounded_attempts(store, queue, id);
    let worst = recent.streak.as_ref().and_then(|streak| streak.worst.as_ref());
    let worst_attempts = worst.map_or(0, |(worst_id, _)| unbounded_attempts(store, queue, *worst_id));
    let is_worst = attempts >= FAILURES_MIN && attempts >= worst_attempts;

    let was_failing = mostly_fail(recent.failures(), recent.count()) || recent.has_failed_lately();
    // After a long silence, a retry still belongs to the old streak, because it may only have been backing off.
    let is_new_after_silence = recent.is_quiet(now_ms) && queue.delivery_count(id) <= 1;

    let streak = store.queues[slot].attempts.fail();
    if !was_failing || is_new_after_silence {
        streak.began_ms = now_ms;
    }
    streak.last_failure_ms = now_ms;
    reason.clone_into(&mut streak.last_reason);
    if is_worst {
        streak.worst = Some((id, reason.to_owned()));
    }
}

/// None unless most of a queue's last attempts have failed.
pub(crate) fn failing(store: &Store, now: Instants, queue: &Queue) -> Option<Failing> {
    let recent = &queue.attempts;
    let retrying = u32::try_from(queue.retrying.len() + queue.declined.len()).unwrap_or(u32::MAX);
    // A replica that has restarted has not seen the failures of the messages that retry. They fill up its window.
    let unseen = retrying.saturating_sub(recent.failures()).min(u64::BITS - recent.count());
    let failed = recent.failures() + unseen;
    let attempts = recent.count() + unseen;
    let is_over = retrying == 0 && recent.is_quiet(now.log_ms);
    if !mostly_fail(failed, attempts) || is_over {
        return None;
    }
    let (for_ms, reason) = match recent.streak.as_deref() {
        Some(streak) if unseen == 0 => (now.log_ms.saturating_sub(streak.began_ms), streak.last_reason.as_str()),
        _ => {
            let most = if queue.declined.len() > queue.retrying.len() { &queue.declined } else { &queue.retrying };
            let oldest_retrying = store.attributes.get(most.first()?);
            let first_failure = oldest_retrying.and_then(|attributes| attributes.details().history.first());
            let for_ms = first_failure.map_or(0, |attempt| now.elapsed_ms.saturating_sub(attempt.ended_ms));
            (for_ms, store.last_failure(queue, *most.last()?)?.reason)
        }
    };
    Some(Failing { failed: failed.into(), attempts: attempts.into(), for_ms, reason: reason.to_owned() })
}

/// None unless one message of a queue fails again and again, and will never die of that.
pub(crate) fn looping(store: &Store, now: Instants, queue: &Queue) -> Option<Looping> {
    let (id, reason) = queue.attempts.streak.as_ref()?.worst.as_ref()?;
    // An attempt that is running has not failed yet.
    let running = u32::from(queue.deliveries.get(*id)?.is_in_flight());
    let attempts = unbounded_attempts(store, queue, *id).saturating_sub(running);
    let for_ms = now.log_ms.saturating_sub(store.messages[*id].enqueued_ms);
    (attempts >= FAILURES_MIN).then(|| Looping { id: *id, attempts, for_ms, reason: reason.clone() })
}

/// The health of a queue; None if there is nothing to tell.
pub(crate) fn of(store: &Store, now: Instants, queue: &Queue) -> Option<Box<QueueHealth>> {
    let ago_ms = |since_ms: u64| now.elapsed_ms.saturating_sub(since_ms);
    let paused = if queue.flow() == Flow::Paused { store.declarations.get(&queue.name) } else { None };
    let health = QueueHealth {
        retrying: queue.retrying.len() as u64,
        failing: failing(store, now, queue),
        looping: looping(store, now, queue),
        paused_ms: paused.and_then(|declaration| declaration.paused_ms).map(ago_ms),
        died_ms: queue.deaths.last().map(|(since_ms, _)| ago_ms(*since_ms)),
        dead_to: store.profiles.get(&queue.name).map(|profile| profile.dead_to.clone()).unwrap_or_default(),
    };
    (health != QueueHealth::default()).then(|| Box::new(health))
}
