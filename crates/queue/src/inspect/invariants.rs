//! Checks the invariants of the store and of the order by recounting everything. The parts in `jobs` check their own.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::queue::{MessageState, Suspicion};

use crate::jobs::event::Part;
use crate::lifecycle::Engine;
use crate::store::Store;
use crate::store::attributes::Attributes;
use crate::store::blocked::BlockedJobs;
use crate::store::delivery::Delivery;
use crate::store::isolation::{AsideRank, Isolation, Restriction};
use crate::store::keys::KeyMessages;
use crate::store::queues::{Features, Queue};
use crate::store::table::Slot;

/// A recount of the sums that a queue keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct QueueSums {
    bytes: u64,
    in_flight: u64,
    in_flight_bytes: u64,
}

pub(crate) fn check(engine: &Engine) {
    let store = &engine.store;
    // A transfer to a queue that has run empty may exceed the capacity.
    let has_had_transfers = engine.jobs.streams.has_rows();
    assert!(
        store.messages.len() <= store.capacity.messages_max || has_had_transfers,
        "{} messages",
        store.messages.len()
    );
    assert_eq!(store.messages.iter().count(), store.messages.len(), "messages");
    let mut sums: BTreeMap<Slot, QueueSums> = BTreeMap::new();
    for (id, message) in store.messages.iter() {
        let queue = &store.queues[message.slot];
        check_message_state(store, queue, id);
        let of_queue = sums.entry(message.slot).or_default();
        of_queue.bytes += u64::from(message.bytes);
        if queue.has(MessageState::InFlight, id) {
            of_queue.in_flight += 1;
            of_queue.in_flight_bytes += u64::from(message.bytes);
        }
    }
    check_side_tables(store);
    check_timers(store);
    check_delivery_indexes(store);
    check_gauges(store);
    store.dedup.check_invariants();
    store.queues.check_invariants();
    store.profiles.check_invariants();
    engine.jobs.check_invariants(store);
    engine.order_tables.check_invariants(store);
    for (slot, queue) in store.queues.iter() {
        check_queue(store, slot, queue, sums.get(&slot).copied().unwrap_or_default());
        match queue.features.as_deref() {
            Some(features) => check_order(engine, queue, features),
            None => check_plain_order(store, queue),
        }
    }
}

/// A message is in exactly one state, and all tables agree on which.
fn check_message_state(store: &Store, queue: &Queue, id: Index) {
    let delivery = queue.deliveries.get(id);
    let attributes = store.attributes.get(&id);
    let ready = queue.ready.contains(id);
    let delayed = queue.delayed.contains(&id);
    let dead = queue.dead.contains(&id);
    let in_flight = delivery.is_some_and(Delivery::is_in_flight);
    let in_transit = queue.in_transit.contains(&id);
    assert_eq!(in_transit, store.is_in_transit(id), "whether message {id} is in transit");
    let states = [ready, delayed, dead, in_flight, in_transit].into_iter().filter(|is| *is).count();
    assert_eq!(states, 1, "message {id}: ready {ready}, delayed {delayed}, dead {dead}, in flight {in_flight}");
    assert_eq!(ready, store.gauges.ready.contains(id), "message {id} is ready in its queue and in the group");
    assert_eq!(dead, attributes.is_some_and(|attributes| attributes.details().dead.is_some()), "message {id} is dead");
    assert!(!dead || queue.deaths.contains(&(store.dead_letter(id).since_ms, id)), "the death of message {id}");

    let scheduled = attributes.and_then(Attributes::due).is_some();
    let backs_off = delivery.is_some_and(|delivery| delivery.deadline_ms.is_some() && delivery.is_void());
    assert_eq!(delayed, scheduled || backs_off, "message {id} waits for its time");
    assert!(!(scheduled && backs_off), "message {id} waits for two times");
    let is_retrying = delivery.is_some_and(Delivery::is_retrying);
    assert_eq!(queue.retrying.contains(&id), is_retrying, "whether message {id} is retrying");
    assert_eq!(queue.declined.contains(&id), ready && queue.is_declined(id), "whether message {id} is declined");
    if let Some(delivery) = delivery {
        // Only a delivery that was given back or snoozed does not count.
        let is_counted = delivery.count > 0 || delivery.is_void();
        assert!(is_counted && delivery.token > 0, "message {id}: {delivery:?}");
    }
}

/// Each row beside the messages and the queues belongs to one.
fn check_side_tables(store: &Store) {
    for id in store.positions.keys() {
        assert!(store.is_live(*id) && store.queue_of(*id).features.is_some(), "position of message {id}");
    }
    for id in store.attributes.keys() {
        assert!(store.is_live(*id), "attributes of message {id}, which is gone");
    }
    for (id, _) in store.job_options.iter() {
        assert!(store.is_live(*id), "options of job {id}, which is gone");
    }
    for (id, _) in store.task_defaults.iter() {
        assert!(store.is_live(*id), "defaults of task {id}, which is gone");
    }
    for (id, _) in store.hidden.iter() {
        assert!(store.is_live(*id) && store.queue_of(*id).features.is_some(), "decline of message {id}");
    }
    for queue in store.profiles.queues() {
        assert!(store.declarations.contains_key(queue), "a profile without a declaration");
    }
}

/// Each message that waits for a time has one timer.
fn check_timers(store: &Store) {
    let timers = &store.timers;
    let mut timeouts = 0;
    for (id, delivery) in store.queues.each().flat_map(|queue| queue.deliveries.iter()) {
        if let Some(deadline_ms) = delivery.deadline_ms {
            timeouts += 1;
            assert!(timers.timeouts.contains(deadline_ms, id), "message {id} never times out");
        }
    }
    assert_eq!(timeouts, timers.timeouts.len(), "timeouts");

    let mut scheduled = 0;
    let mut blocked = BlockedJobs::default();
    for (id, attributes) in store.attributes.iter() {
        let Some(due) = attributes.due() else { continue };
        scheduled += 1;
        assert!(timers.scheduled.contains(due, *id), "message {id} is never ready");
        if due.is_never() {
            blocked.add(store.slot_of(*id), store.messages[*id].bytes);
        }
    }
    assert_eq!(scheduled, timers.scheduled.len(), "scheduled messages");
    assert_eq!(store.blocked, blocked, "jobs that wait for others");

    for (expiry, id) in timers.expiries.iter() {
        assert_eq!(store.attributes.get(&id).and_then(Attributes::expiry), Some(expiry), "message {id} expires");
    }
    for name in &timers.overfull {
        let is_stored = store.declarations.get(name).is_some_and(|declaration| declaration.overfull);
        assert!(is_stored, "queue '{name}' is overfull");
    }
}

fn check_delivery_indexes(store: &Store) {
    let is_right = store.by_body.as_ref().is_none_or(|index| *index == store.body_index());
    assert!(is_right, "deliveries that are found by body");
    let mut marks = BTreeSet::new();
    for (slot, queue) in store.queues.iter() {
        for (id, delivery) in queue.deliveries.iter().filter(|(_, delivery)| delivery.is_in_flight()) {
            if let Some(mark) = delivery.attempt() {
                marks.insert((slot, mark.attempt, id));
            }
        }
    }
    assert_eq!(store.by_attempt, marks, "deliveries of named receives");
}

/// The sums over all queues equal a recount.
fn check_gauges(store: &Store) {
    let gauges = &store.gauges;
    let sum = |of: fn(&Queue) -> u64| store.queues.each().map(of).sum::<u64>();
    assert_eq!(gauges.ready.len(), sum(|queue| queue.ready.len()), "ready messages of all queues");
    assert_eq!(gauges.in_flight, sum(|queue| queue.in_flight), "messages in flight of all queues");
    assert_eq!(gauges.delayed, sum(|queue| queue.delayed.len() as u64), "delayed messages of all queues");
    assert_eq!(gauges.dead, sum(|queue| queue.dead.len() as u64), "dead messages of all queues");
    assert_eq!(gauges.bytes, sum(|queue| queue.bytes), "bytes of all queues");
    assert_eq!(store.declarations.len() as u64, sum(|queue| queue.is_declared().into()), "declared queues");
}

fn check_queue(store: &Store, slot: Slot, queue: &Queue, recount: QueueSums) {
    let name = &queue.name;
    assert!(!queue.is_unused(), "queue {name} is empty and still here");
    let sums = QueueSums { bytes: queue.bytes, in_flight: queue.in_flight, in_flight_bytes: queue.in_flight_bytes };
    assert_eq!(sums, recount, "sums of queue {name}");
    assert_eq!(queue.ready.iter().count() as u64, queue.ready.len(), "ready messages of queue {name}");
    assert_eq!(queue.deaths.len(), queue.dead.len(), "deaths of queue {name}");
    assert!(queue.retrying.is_subset(&queue.delayed), "retrying messages of queue {name}");
    assert!(queue.declined.iter().all(|id| queue.ready.contains(*id)), "declined messages of queue {name}");
    assert_eq!(queue.limits(), store.limits_of(name).unwrap_or_default(), "limits of {name}");
    let waiting = queue.delayed.iter().chain(&queue.dead).copied().chain(queue.ready.iter());
    for id in waiting.chain(queue.deliveries.ids(0, Index::MAX)) {
        assert_eq!(store.messages.get(id).map(|message| message.slot), Some(slot), "message {id} of queue {name}");
    }
}

/// A plain queue skips no message: those that were never delivered come after all that were.
fn check_plain_order(store: &Store, queue: &Queue) {
    let has_suspects = queue.deliveries.values().any(|delivery| delivery.suspicion() != Suspicion::None);
    assert!(!has_suspects, "plain queue {} has a message under suspicion", queue.name);
    let first_new = queue.ready.iter().find(|id| !queue.deliveries.contains(*id));
    let last_delivered = queue.deliveries.before(Index::MAX);
    let is_in_order = first_new.zip(last_delivered).is_none_or(|(new, delivered)| delivered < new);
    // A message that was delayed may have been overtaken.
    let may_have_delays = !queue.delayed.is_empty() || !store.attributes.is_empty();
    assert!(is_in_order || may_have_delays, "order of queue {}", queue.name);
}

/// The lanes and keys of a queue are those that `scheduling` promises.
fn check_order(engine: &Engine, queue: &Queue, features: &Features) {
    if bugs::has(Bug::KeyOrderIgnored) {
        return;
    }
    let store = &engine.store;
    let name = &queue.name;
    let mut keys: BTreeMap<String, KeyMessages> = BTreeMap::new();
    let mut deliverable = Vec::new();
    for id in queue.ready.iter() {
        match store.key_of(id).filter(|_| !queue.marks_of(id).frees_key) {
            Some(key) => keys.entry(key.to_owned()).or_default().ready.insert(store.position_of(id)),
            None => deliverable.push(id),
        }
    }
    for (id, delivery) in queue.deliveries.iter().filter(|(_, delivery)| delivery.deadline_ms.is_some()) {
        if let Some(key) = store.key_of(id) {
            keys.entry(key.to_owned()).or_default().add_holder(id, delivery.yields());
        }
    }
    for (key, of_key) in &mut keys {
        if let Some(id) = queue.first_of_key(key)
            && !engine.jobs.is_key_blocked(queue, key)
        {
            of_key.candidate = Some(id);
            deliverable.push(id);
        }
    }
    assert_eq!(features.keys, keys, "keys of queue {name}");
    let (set_aside, deliverable): (Vec<_>, Vec<_>) = deliverable.into_iter().partition(|id| queue.is_set_aside(*id));
    check_isolation(store, queue, features, &set_aside);
    assert_eq!(features.lanes.len(), deliverable.len() as u64, "lanes of queue {name}");
    for id in deliverable {
        assert!(is_in_lane(store, features, id), "message {id} of queue {name} is in no lane");
    }
    check_tenants(engine, queue, features);

    let age_ms_max = queue.age_ms_max();
    let oldest = if age_ms_max > 0 { queue.ready.first() } else { None };
    let age_due = oldest.map(|id| (store.messages[id].enqueued_ms.saturating_add(age_ms_max), id));
    assert_eq!(features.age_due, age_due, "age timer of queue {name}");
    assert!(age_due.is_none_or(|due| store.timers.ages.contains(&due)), "age timers have queue {name}");
}

/// `set_aside` has the messages that are marked so, and would otherwise be in a lane.
fn check_isolation(store: &Store, queue: &Queue, features: &Features, set_aside: &[Index]) {
    let name = &queue.name;
    let marked = queue.deliveries.values().filter(|delivery| delivery.marks().set_aside).count();
    assert_eq!(marked, set_aside.len(), "messages of queue {name} that are marked as set aside");
    let mut isolation = Isolation::default();
    for id in set_aside {
        isolation.set_aside(Restriction::of(store, *id), AsideRank::of(store, *id));
    }
    for delivery in queue.deliveries.values().filter(|delivery| delivery.is_in_flight()) {
        if let Some(sharing) = delivery.held_sharing() {
            isolation.add_holder(delivery.consumer(), sharing);
        }
    }
    assert_eq!(features.isolation, isolation, "suspects of queue {name}");
}

fn check_tenants(engine: &Engine, queue: &Queue, features: &Features) {
    let store = &engine.store;
    let name = &queue.name;
    let mut tenants: BTreeMap<String, u64> = BTreeMap::new();
    let all = std::iter::successors(queue.oldest(), |id| queue.after(*id));
    for id in all.take_while(|id| features.is_fair_to(*id)) {
        *tenants.entry(store.tenant_of(id).to_owned()).or_default() += 1;
    }
    assert_eq!(features.tenants, tenants, "tenants of queue {name}");
    for tenant in tenants.keys().filter(|tenant| features.lanes.has_tenant(tenant)) {
        let is_blocked = engine.jobs.is_tenant_blocked(queue, tenant);
        assert_eq!(features.lanes.is_blocked(tenant), is_blocked, "whether '{tenant}' is blocked in {name}");
    }
    let mut in_flight_by_tenant: BTreeMap<String, u32> = BTreeMap::new();
    for id in queue.in_state(MessageState::InFlight, 0).filter(|id| !store.tenant_of(*id).is_empty()) {
        *in_flight_by_tenant.entry(store.tenant_of(id).to_owned()).or_default() += 1;
    }
    assert_eq!(features.in_flight_by_tenant, in_flight_by_tenant, "in_flight_by_tenant of queue {name}");
}

/// Whether a message is in its lane, and listed under its tenant exactly if the queue is fair to it.
fn is_in_lane(store: &Store, features: &Features, id: Index) -> bool {
    let priority = store.priority_of(id);
    let position = store.position_of(id);
    let is_under_tenant = features.lanes.contains_for_tenant(priority, store.tenant_of(id), position);
    features.lanes.contains(priority, position) && is_under_tenant == features.is_fair_to(id)
}
