//! Refuses settings and options that contradict each other, because the queue could only lose the message or never
//! take it. [`QueueLimits::check`](trine_protocol::queue::QueueLimits::check) has those that every feature level
//! refuses.

use trine_primitives::refusal::{invalid, too_large};
use trine_protocol::Error;
use trine_protocol::queue::{Expired, Policy, QueueLimits};
use trine_protocol::table::Home;
use trine_protocol::words::span;

use super::Store;
use crate::request::{Delay, NewMessage, Via};

/// Checks the new settings of a queue.
pub(crate) fn check_settings(store: &Store, queue: &str, policy: &Policy, limits: &QueueLimits) -> Result<(), Error> {
    if policy.partitions > 1 && store.find_topic(queue).is_ok() {
        return Err(invalid(format!("'{queue}' is a topic, which has no partitions: give them to its queues")));
    }
    if let Some(topic) = store.queues.get(queue).filter(|queue| queue.is_topic()) {
        for row in Home::Policy.rows().chain(Home::Limits.rows()).filter(|row| !row.applies_to_topic()) {
            let is_changed = row.value(policy, limits) != row.value(topic.policy(), &topic.limits());
            if is_changed && row.is_set(policy, limits) {
                store.check_is_no_topic(queue, row.name)?;
            }
        }
    }
    // A queue that has such settings from an older version may keep them, because programs declare at each start.
    let is_grandfathered = store.declarations.get(queue).is_some_and(|old| check_back_off(&old.policy).is_err());
    if !store.rules.refuses_contradictions || is_grandfathered {
        return Ok(());
    }
    check_back_off(policy)
}

/// Checks a new message against the policy of its queue.
pub(crate) fn check_message(store: &Store, message: &NewMessage<'_>, policy: &Policy) -> Result<(), Error> {
    // No publisher would learn of the refusal, and the message would hold up all later ones.
    if !store.rules.refuses_contradictions || message.via == Via::Topic {
        return Ok(());
    }
    // A client gives up at its deadline, but a move would wait for free space for ever.
    let never_fits = policy.bytes_max > 0 && message.body.len() as u64 > policy.bytes_max;
    let is_transfer = message.via == Via::Move || message.options.is_some_and(|it| it.is_copy);
    if never_fits && is_transfer {
        return Err(too_large("body", message.body.len(), policy.bytes_max as usize));
    }
    let Some(options) = &message.options else { return Ok(()) };
    // A job does not age while it waits for others.
    let Delay::Ms(delay_ms) = options.delay else { return Ok(()) };
    let wall_ms = store.time.known_wall_ms(store.time.now);
    let until_date_ms = wall_ms.map_or(0, |wall_ms| options.at_ms.saturating_sub(wall_ms));
    check_wait(policy, "delay", delay_ms.max(until_date_ms))
}

/// Refuses a policy under which a message is too old before its first retry.
fn check_back_off(policy: &Policy) -> Result<(), Error> {
    // There is no message yet. Its id and token would only seed the jitter.
    let (id, token, attempt) = (0, 0, 1);
    let first_ms = if policy.max_deliveries == 1 { 0 } else { policy.back_off.wait_ms(id, token, attempt) };
    check_wait(policy, "back-off", first_ms.into())
}

/// Refuses a wait after which the age limit drops a message at once.
fn check_wait(policy: &Policy, what: &str, wait_ms: u64) -> Result<(), Error> {
    let outlasts_age_limit = policy.age_ms_max > 0 && wait_ms >= policy.age_ms_max;
    if policy.expired == Expired::Bury || !outlasts_age_limit {
        return Ok(());
    }
    Err(invalid(format!(
        "the queue drops messages at an age of {}, so none runs after a {what} of {}: shorten the {what}, or raise age_ms_max",
        span(policy.age_ms_max),
        span(wait_ms)
    )))
}
