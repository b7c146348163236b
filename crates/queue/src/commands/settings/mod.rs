//! The commands that declare, change and delete queues, and the steps that they share.
//!
//! | module | commands |
//! | --- | --- |
//! | `declare` | declares a queue, pauses and drains it, deletes it |
//! | `amend` | changes single settings |
//! | `repartition` | changes the number of partitions |

mod amend;
pub(crate) mod declare;
mod repartition;

use std::sync::Arc;

use trine_primitives::ids::At;
use trine_primitives::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::queue::{Flow, LimitBy, Policy, QueueLimits};

use crate::jobs::tasks::TaskKind;
use crate::lifecycle::Engine;
use crate::store::Store;
use crate::store::declarations::Declaration;
use crate::store::profiles::StoredProfile;
use crate::store::queues::Queue;
use crate::store::table::Slot;
use crate::time::Clock;

/// A queue. None if there is no such queue and the group has room for it.
pub(super) fn find_or_check_room<'a>(store: &'a Store, name: &str) -> Result<Option<&'a Queue>, Error> {
    let queue = store.queues.get(name);
    if queue.is_none() {
        store.check_room_for_queue()?;
    }
    Ok(queue)
}

/// Refuses a change that would end a hold of one of these kinds. `change` says what the client wants to do.
fn check_ends_no_hold(engine: &Engine, name: &str, kinds: &[LimitBy], change: &str) -> Result<(), Error> {
    let Engine { store, jobs, .. } = engine;
    // A deletion removes the holds, a few in each entry.
    if !store.rules.settings_keep_holds || jobs.tasks.is_deleting(name) {
        return Ok(());
    }
    match kinds.iter().find_map(|by| jobs.rate_limiter.first_hold(store, name, *by)) {
        Some(hold) => Err(invalid(format!(
            "queue '{name}' cannot {change} while {} is on hold: wait for the end of the hold, or lift it",
            hold.describe()
        ))),
        None => Ok(()),
    }
}

/// Refuses to end the fairness of a queue while a tenant is on hold, because only a fair queue tells tenants apart.
fn check_may_end_fairness(engine: &Engine, name: &str) -> Result<(), Error> {
    let is_fair = engine.store.queues.get(name).is_some_and(|queue| queue.policy().fair);
    if is_fair { check_ends_no_hold(engine, name, &[LimitBy::Tenant], "stop being fair") } else { Ok(()) }
}

/// Stores a declaration, and lets the queue follow it. Returns whether it is the queue's first one.
///
/// If the queue is over its new limits, `gradual` spreads the dropping of messages over several entries.
pub(super) fn set_declaration(engine: &mut Engine, name: &str, mut policy: Policy, flow: Flow, gradual: bool) -> bool {
    let store = &mut engine.store;
    let slot = store.open_queue(name);
    // Limits by key or by tenant imply settings of the policy, such as `fair`. This sets those.
    store.queues[slot].limits().suit(&mut policy);
    let name = Arc::clone(&store.queues[slot].name);
    if !gradual {
        // No later entry goes on dropping: the next enqueue drops all messages that are over the limits.
        store.timers.overfull.remove(&name);
    }
    let overfull = store.timers.overfull.contains(&name);
    let mut paused_ms = None;
    if flow == Flow::Paused && store.rules.records_pause_time {
        paused_ms = match store.declarations.get(&name) {
            Some(old) if old.flow == Flow::Paused => old.paused_ms,
            _ => Some(store.time.now.elapsed_ms),
        };
    }
    store.declarations.insert(name, Declaration { policy: policy.clone(), flow, gradual, overfull, paused_ms });

    let features = store.queues[slot].enable_features();
    let was_declared = std::mem::replace(&mut features.declared, true);
    let old_policy = std::mem::replace(&mut features.policy, policy);
    features.flow = flow;
    engine.order().policy_changed(slot, &old_policy);
    !was_declared
}

/// Gives a queue the default settings. Its messages stay. Returns whether it was declared.
fn remove_declaration(engine: &mut Engine, name: &str) -> bool {
    let Some(slot) = engine.store.queues.find(name) else { return false };
    let queue = &engine.store.queues[slot];
    if !queue.is_declared() {
        return false;
    }
    let name = Arc::clone(&queue.name);
    engine.store.declarations.remove(&name);
    engine.store.timers.overfull.remove(&name);
    set_profile(engine, &name, None);
    engine.jobs.streams.forget_task(&name);
    if engine.store.topics.remove(&name.to_string()).is_some() {
        engine.jobs.topics.end_adoption(&name);
        for key in Vec::from_iter(engine.jobs.topics.of_topic(&name).map(|(key, _)| key.clone())) {
            engine.unsubscribe(&key);
        }
    }
    // A waiting receive may require the declaration, and the queue may vanish below.
    engine.order_tables.wake_by_name(name);
    set_limits(engine, slot, QueueLimits::default());

    let features = engine.store.queues[slot].features_mut();
    features.declared = false;
    features.is_topic = false;
    features.flow = Flow::Open;
    let old_policy = std::mem::take(&mut features.policy);
    engine.order().policy_changed(slot, &old_policy);
    engine.store.close_queue_if_unused(slot);
    true
}

/// Stores the limits of a queue, and applies them to what is already in it.
fn set_limits(engine: &mut Engine, slot: Slot, new: QueueLimits) {
    let queue = &mut engine.store.queues[slot];
    let old = std::mem::replace(&mut queue.enable_features().limits, new);
    if old == new {
        return;
    }
    let name = queue.name.to_string();
    if new == QueueLimits::default() {
        engine.store.queue_limits.remove(&name);
    } else {
        engine.store.queue_limits.insert(name.clone(), new);
    }
    if old.in_flight_max != new.in_flight_max || old.by != new.by {
        let in_flight = engine.store.queues[slot].features_mut().in_flight_by_tenant.keys();
        let with_held_slots = engine.jobs.held_slots.subjects(&name, LimitBy::Tenant);
        let tenants: Vec<String> = in_flight.chain(with_held_slots).cloned().collect();
        for tenant in &tenants {
            engine.order().update_tenant(slot, tenant);
        }
    }
    let changes_rate = old.rate != new.rate || old.by != new.by || old.burst != new.burst;
    if old.rate.is_some() && changes_rate {
        // Keys and tenants that wait under the old rate may not have to wait as long under the new one.
        engine.jobs.tasks.start(&engine.store, &name, TaskKind::NewRate);
    }
    if old.dead_ms_max != new.dead_ms_max {
        // Dead messages that are older than the new limit have to be dropped.
        engine.jobs.tasks.start(&engine.store, &name, TaskKind::OldDead);
    }
}

/// A copy of a queue's profile to change, or a new one that this entry creates.
pub(super) fn draft_profile(store: &Store, at: At, queue: &str) -> StoredProfile {
    store.profiles.draft(queue, store.first_id(at), store.time.read(Clock::Wall, at.into()))
}

/// Replaces the profile of a queue, or removes it.
pub(super) fn set_profile(engine: &mut Engine, queue: &str, profile: Option<StoredProfile>) {
    engine.store.profiles.set(queue, profile);
    engine.jobs.moves.update_due(&engine.store, queue);
}
