//! Reads the order of a queue: which message is next, how many can be delivered, and what is ahead of one.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::queue::{Flow, LimitBy};

use crate::jobs::Jobs;
use crate::store::Store;
use crate::store::lanes::{Ahead, Choice};
use crate::store::queues::{Features, Queue};

/// How a dequeue chooses among the lanes.
fn choice(store: &Store, features: &Features) -> Choice {
    Choice {
        by_turns_only: features.by_turns_only(),
        ageing_ms: features.policy.ageing_ms,
        ageing_ignores_blocked_tenants: store.rules.ageing_ignores_blocked_tenants,
        untenanted_by_age: false,
    }
}

/// The message that a dequeue takes next at this log time, or a `Receive`.
pub(crate) fn next(store: &Store, jobs: &Jobs, queue: &Queue, log_ms: u64, is_receive: bool) -> Option<Index> {
    let Some(features) = queue.features.as_deref() else { return queue.ready.first() };
    if bugs::has(Bug::PriorityIgnored) && features.keys.is_empty() && !features.policy.fair {
        return queue.ready.first();
    }
    let mut choice = choice(store, features);
    choice.untenanted_by_age = is_receive && store.rules.receive_serves_untenanted_by_age;
    let id = features.lanes.next(choice, |position| store.waited_ms(position, log_ms))?.id;
    if features.transition.is_some() && exceeds_new_key_max(store, jobs, queue, features, id) {
        return None;
    }
    Some(id)
}

/// Whether a message is in the lanes only because a transition has not reached its key yet.
fn exceeds_new_key_max(store: &Store, jobs: &Jobs, queue: &Queue, features: &Features, id: Index) -> bool {
    let Some((key, of_key)) = store.key_of(id).and_then(|key| features.keys.get_key_value(key)) else { return false };
    let max = features.policy.key_in_flight_max.max(1) as usize;
    let held_slots = jobs.held_slots.count(&queue.name, LimitBy::Key, key) as usize;
    of_key.counted_holders(max) + held_slots >= max
}

/// The next ready message with the key of one that was just delivered, unless a holder of the key is between the two.
pub(crate) fn next_of_same_key(store: &Store, queue: &Queue, delivered: Index) -> Option<Index> {
    let of_key = queue.features.as_ref()?.keys.get(store.key_of(delivered)?)?;
    let next = if bugs::has(Bug::PackOutOfOrder) { of_key.ready.last()?.id } else { of_key.ready.oldest()? };
    let next_holder = of_key.holders.range(delivered + 1..).next();
    next_holder.is_none_or(|holder| next < *holder).then_some(next)
}

/// How many messages dequeues could take now; under limits, at least so many. It is 1 for a topic, a partitioned queue
/// or a retired partition, so that a waiting dequeue runs and gets its error.
pub(crate) fn deliverable(store: &Store, jobs: &Jobs, name: &str) -> u64 {
    if store.marks.is_retired(name) {
        return 1;
    }
    let Some(queue) = store.queues.get(name) else { return 0 };
    if queue.passes_messages_on() {
        return 1;
    }
    if queue.flow() == Flow::Paused {
        return 0;
    }
    let in_order = match queue.features.as_deref() {
        Some(features) => features.lanes.deliverable(features.by_turns_only()),
        None => queue.ready.len(),
    };
    in_order.min(jobs.allowance(queue))
}

/// What goes before a ready message at this log time. None if it is in no lane.
pub(crate) fn ahead(store: &Store, queue: &Queue, id: Index, log_ms: u64) -> Option<Ahead> {
    let features = queue.features.as_deref()?;
    let priority = store.priority_of(id);
    let position = store.position_of(id);
    if !features.lanes.contains(priority, position) {
        return None;
    }
    let message = (priority, store.tenant_of(id), position);
    Some(features.lanes.ahead(message, choice(store, features), |position| store.waited_ms(position, log_ms)))
}
