//! Puts the ready messages of a queue into its lanes, or lets them wait for an earlier message with the same key.
//! A *lane* has the deliverable messages of one priority: see `store::lanes`.
//!
//! ```text
//!   ready messages --- without a key -------------------------------> lanes --> delivered
//!                  \-- with key K --> waiting for K --- the first, if K is free --^
//! ```
//!
//! A key is **held** by its messages in flight and by those that back off after a nack, so later messages of the key do
//! not overtake them. By default one message of a key is in flight at a time, which keeps the order of the key over
//! timeouts and back-offs. Under a higher maximum there is no order to keep, and a back-off does not count. Two kinds
//! of messages do not hold their key: a scheduled message that was never delivered, which joins the order when its time
//! comes, and a dead message, so that the following ones can go on.
//!
//! A key's *candidate* is its one message in the lanes. A message is *set aside* if it is out of the lanes because some
//! consumer must not get it. `Origin` says whether a change comes from a log entry, or from loading stored records.
//!
//! # Moving to the back
//! A message that returns from a consumer keeps its position, so that a retry does not wait for the whole backlog. If
//! it did so without end, one job that always fails would be all that a worker ever gets. So it moves behind the
//! messages that are ready if
//! - it has had [`DELIVERIES_IN_PLACE_MAX`] deliveries, and neither the message nor its queue sets `max_deliveries`,
//! - it was snoozed or declined, which no maximum counts, or
//! - it has no key and a `Receive` has released it, or let a second delivery time out. Clients of SQS release a job in
//!   order to get at the next one.
//!
//! A key with an order still offers its messages by their ids, so its later ones wait for the one that has moved back.
//!
//! # Invariants
//! - Every ready message without a key is in the lanes. Here and below, that includes one that `aside` has taken out.
//! - Of the ready messages with the same key, only the first may be in the lanes, and it is there if and only if the
//!   key is free.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::queue::LimitBy;

use super::{Order, Origin};
use crate::jobs::keys::LimitKey;
use crate::store::Store;
use crate::store::positions::Position;
use crate::store::table::Slot;

/// Enough for a passing fault. Replicas must agree on it: another number needs a new feature level.
pub(crate) const DELIVERIES_IN_PLACE_MAX: u32 = 3;

/// Whether a message that returns from a consumer moves to the back: see the module.
fn moves_to_back(store: &Store, id: Index) -> bool {
    let queue = store.queue_of(id);
    let delivery = &queue.deliveries[id];
    let keeps_failing = store.max_deliveries_or_default(id) == 0 && delivery.count >= DELIVERIES_IN_PLACE_MAX;
    // A nack voids the receipt, so a valid one means that the delivery has timed out, or was given a timeout of 0.
    let receive_timed_out = delivery.reception().is_some() && !delivery.is_void();
    // One without a delivery left dies when a consumer reaches it, which should be soon.
    let is_released = receive_timed_out && !store.deliveries_exhausted(id);
    let is_uncounted = delivery.is_snoozed() || delivery.marks().declined_ms > 0;
    keeps_failing || is_uncounted || (is_released && store.key_of(id).is_none())
}

/// The key behind which a ready message waits, if it has one.
fn ordering_key(store: &Store, id: Index) -> Option<String> {
    if bugs::has(Bug::KeyOrderIgnored) { None } else { store.key_of(id).map(str::to_owned) }
}

impl Order<'_> {
    /// Whether a queue has not used a declaration, a priority, a key, a tenant or a move to the back. It then has no
    /// lanes, and delivers by id.
    fn is_simple_fifo(&self, slot: Slot) -> bool {
        self.store.queues[slot].features.is_none()
    }

    /// Puts a message that has become ready into its lane, or lets it wait for its key.
    pub(crate) fn add_ready(&mut self, slot: Slot, id: Index, origin: Origin) {
        if self.is_simple_fifo(slot) {
            return;
        }
        let Some(key) = ordering_key(self.store, id) else { return self.add_to_lane(slot, id, origin) };
        if origin == Origin::Restore && self.store.queues[slot].marks_of(id).frees_key {
            return self.list_aside(slot, id);
        }
        let position = self.store.position_of(id);
        self.features(slot).keys.entry(key.clone()).or_default().ready.insert(position);
        self.update_candidate(slot, &key, origin);
    }

    /// Undoes [`Order::add_ready`].
    pub(crate) fn remove_ready(&mut self, slot: Slot, id: Index) {
        if self.is_simple_fifo(slot) {
            return;
        }
        let Some(key) = ordering_key(self.store, id) else { return self.remove_from_lane(slot, id) };
        let queue = &self.store.queues[slot];
        if queue.has_aside() && queue.marks_of(id).frees_key {
            self.end_aside(slot, id);
            return;
        }
        let of_key = self.features(slot).keys.get_mut(&key).expect("a ready message is known to its key");
        of_key.ready.remove(id);
        self.update_candidate(slot, &key, Origin::Entry);
    }

    /// Gives a message that a consumer has had a position behind all ready ones, if it must not keep its own. Call this
    /// before it becomes ready.
    pub(crate) fn reposition_retry(&mut self, slot: Slot, id: Index, log_ms: u64) {
        let has_others = self.store.queues[slot].ready.len() > 0;
        if !self.store.rules.retries_go_to_back || !has_others || !moves_to_back(self.store, id) {
            return;
        }
        let own = self.store.position_of(id);
        let key = self.store.key_of(id).map(str::to_owned);
        let queue = &mut self.store.queues[slot];
        // The lanes lack the messages that wait for their keys, so those have to be asked too.
        let newest_ready = queue.ready.before(Index::MAX).map(Position::of);
        let features = queue.enable_features();
        let last_of_key = key.and_then(|key| features.keys.get(&key)?.ready.last());
        let last = [newest_ready, last_of_key, features.lanes.last()].into_iter().flatten().fold(own, Position::max);
        self.store.positions.insert(id, Position::behind(last, id, log_ms));
    }

    /// Notes that a message in flight or backing off holds its key.
    pub(crate) fn hold_key(&mut self, slot: Slot, id: Index) {
        if self.is_simple_fifo(slot) {
            return;
        }
        let Some(key) = self.store.key_of(id).map(str::to_owned) else { return };
        let yields = self.store.queues[slot].deliveries[id].yields();
        self.features(slot).keys.entry(key.clone()).or_default().add_holder(id, yields);
        self.update_candidate(slot, &key, Origin::Entry);
    }

    /// Undoes [`Order::hold_key`].
    pub(crate) fn release_key(&mut self, slot: Slot, id: Index) {
        if self.is_simple_fifo(slot) {
            return;
        }
        let Some(key) = self.store.key_of(id).map(str::to_owned) else { return };
        if let Some(of_key) = self.features(slot).keys.get_mut(&key) {
            of_key.remove_holder(id);
        }
        self.update_candidate(slot, &key, Origin::Entry);
    }

    /// Notes that a message is in flight: it holds its key, and counts for its tenant.
    pub(crate) fn flight_began(&mut self, slot: Slot, id: Index) {
        if self.is_simple_fifo(slot) {
            return;
        }
        self.hold_key(slot, id);
        self.count_holder(slot, id);
        if let Some(tenant) = self.count_flight(slot, id) {
            self.update_tenant(slot, &tenant);
        }
        // The leader has woken only as many dequeues as the limits were sure to allow, so let it check for more.
        if self.features(slot).limits.limit_deliveries() {
            self.tables.wake(slot);
        }
    }

    /// Undoes [`Order::flight_began`].
    pub(crate) fn flight_ended(&mut self, slot: Slot, id: Index) {
        if self.is_simple_fifo(slot) {
            return;
        }
        self.release_key(slot, id);
        self.uncount_holder(slot, id);
        let tenant = self.store.tenant_of(id).to_owned();
        let in_flight_by_tenant = &mut self.features(slot).in_flight_by_tenant;
        if let Some(count) = in_flight_by_tenant.get_mut(&tenant) {
            *count -= 1;
            if *count == 0 {
                in_flight_by_tenant.remove(&tenant);
            }
            self.update_tenant(slot, &tenant);
        }
        if self.features(slot).limits.in_flight_max > 0 {
            self.tables.wake(slot);
        }
    }

    /// Counts a message in flight for its tenant, and returns the tenant if it has one.
    pub(super) fn count_flight(&mut self, slot: Slot, id: Index) -> Option<String> {
        let tenant = self.store.tenant_of(id).to_owned();
        if tenant.is_empty() {
            return None;
        }
        *self.features(slot).in_flight_by_tenant.entry(tenant.clone()).or_default() += 1;
        Some(tenant)
    }

    /// Updates the order after a queue, a key or a tenant has become blocked or free.
    pub(crate) fn limit_changed(&mut self, key: &LimitKey) {
        let Some(slot) = self.store.queues.find(&key.queue) else { return };
        match key.by {
            LimitBy::Queue => self.tables.wake(slot),
            LimitBy::Key | LimitBy::Tenant if self.is_simple_fifo(slot) => {}
            LimitBy::Key => self.update_candidate(slot, &key.subject, Origin::Entry),
            LimitBy::Tenant => self.update_tenant(slot, &key.subject),
        }
    }

    /// Puts the first ready message of a key into the lanes if the key is free, and takes any other one out.
    pub(super) fn update_candidate(&mut self, slot: Slot, key: &str, origin: Origin) {
        if bugs::has(Bug::KeyOrderIgnored) {
            return;
        }
        let queue = &self.store.queues[slot];
        let next = if self.jobs.is_key_blocked(queue, key) { None } else { queue.first_of_key(key) };
        let keys = &mut self.features(slot).keys;
        let Some(of_key) = keys.get_mut(key) else { return };
        let previous = std::mem::replace(&mut of_key.candidate, next);
        if of_key.ready.is_empty() && of_key.holders.is_empty() {
            keys.remove(key);
        }
        if previous == next {
            return;
        }
        // The old candidate leaves last. Otherwise its tenant would be out of the lane in between and lose its turn,
        // again and again if its messages expire.
        let leaves_last = self.store.rules.tenant_turns;
        if !leaves_last && let Some(previous) = previous {
            self.remove_from_lane(slot, previous);
        }
        if let Some(next) = next {
            self.add_to_lane(slot, next, origin);
            self.tables.wake(slot);
        }
        if leaves_last && let Some(previous) = previous {
            self.remove_from_lane(slot, previous);
        }
    }

    /// The tenant under which a message is listed; None if its queue is not fair to it.
    #[inline]
    pub(super) fn fair_tenant(&self, slot: Slot, id: Index) -> Option<String> {
        let features = self.store.queues[slot].features.as_deref()?;
        features.is_fair_to(id).then(|| self.store.tenant_of(id).to_owned())
    }

    pub(super) fn add_to_lane(&mut self, slot: Slot, id: Index, origin: Origin) {
        if origin == Origin::Restore && self.store.queues[slot].is_set_aside(id) {
            return self.list_aside(slot, id);
        }
        let priority = self.store.priority_of(id);
        let position = self.store.position_of(id);
        let Some(tenant) = self.fair_tenant(slot, id) else {
            return self.features(slot).lanes.insert(priority, None, position);
        };
        // A tenant's standing says when its next turn in the lane comes.
        let standing = match self.features(slot).lanes.standing(priority, &tenant) {
            Some(standing) => standing,
            None => self.enter_lane(slot, priority, &tenant, origin),
        };
        self.features(slot).lanes.insert(priority, Some((&tenant, standing)), position);
        if self.jobs.is_tenant_blocked(&self.store.queues[slot], &tenant) {
            self.features(slot).lanes.set_blocked(&tenant, true);
        }
    }

    pub(super) fn remove_from_lane(&mut self, slot: Slot, id: Index) {
        if self.end_aside(slot, id) {
            return;
        }
        let priority = self.store.priority_of(id);
        let position = self.store.position_of(id);
        let tenant = self.fair_tenant(slot, id);
        let lanes = &mut self.features(slot).lanes;
        lanes.remove(priority, tenant.as_deref(), position);
        if let Some(tenant) = tenant
            && lanes.standing(priority, &tenant).is_none()
        {
            self.leave_lane(slot, priority, &tenant);
        }
    }

    /// Counts a new message for its tenant.
    pub(crate) fn count_message(&mut self, slot: Slot, id: Index) {
        if let Some(tenant) = self.fair_tenant(slot, id) {
            *self.features(slot).tenants.entry(tenant).or_default() += 1;
        }
    }

    /// Undoes [`Order::count_message`].
    pub(crate) fn uncount_message(&mut self, slot: Slot, id: Index) {
        let store = &mut *self.store;
        let Some(features) = store.queues[slot].features.as_deref_mut() else { return };
        if !features.is_fair_to(id) {
            return;
        }
        // Borrowed from the field, because `fair_tenant` would copy the name for every acknowledgement.
        let tenant = store.attributes.get(&id).map_or("", |attributes| &attributes.tenant);
        let count = features.tenants.get_mut(tenant).expect("a message's tenant is counted");
        *count -= 1;
        if *count == 0 {
            features.tenants.remove(tenant);
            self.tables.passes.remove_tenant(&store.queues[slot], tenant);
        }
    }

    /// Sets the timer for the oldest ready message of a queue whose policy limits their age.
    pub(crate) fn update_age_timer(&mut self, slot: Slot) {
        let store = &mut *self.store;
        let queue = &mut store.queues[slot];
        let age_ms_max = queue.age_ms_max();
        let Some(features) = queue.features.as_deref_mut() else { return };
        let oldest = if age_ms_max > 0 { queue.ready.first() } else { None };
        let timer = oldest.map(|id| (store.messages[id].enqueued_ms.saturating_add(age_ms_max), id));
        let previous = std::mem::replace(&mut features.age_due, timer);
        if previous == timer {
            return;
        }
        if let Some(previous) = previous {
            store.timers.ages.remove(&previous);
        }
        if let Some(timer) = timer {
            store.timers.ages.insert(timer);
        }
    }
}
