//! The order in which a queue delivers its ready messages, and which of them wait for an earlier message with the same
//! key.
//!
//! ```text
//!   ready messages --- without a key -------------------------------> lanes --> delivered
//!                  \-- with key K --> waiting for K --- the first, if K is free --^
//! ```
//!
//! A key is **held** by its messages in flight and by those that back off after a nack, so later messages of the key do
//! not overtake them. By default one message of a key is in flight at a time, which keeps the order of the key over
//! timeouts and back-offs. Under a higher maximum there is no order to keep, and a back-off does not count. Two kinds
//! of messages do not hold their key: a scheduled message that was never delivered, which takes its place when its time
//! comes, and a dead message, so that the following ones can go on.
//!
//! If the first messages of a pack time out while later ones are in flight, they are delivered again at once, as in
//! SQS.
//!
//! A plain queue needs none of this (it has no [`Features`]): it delivers the lowest ready id.
//!
//! # Invariants
//! - Every ready message without a key is in the lanes.
//! - Of the ready messages with the same key, only the first may be in the lanes, and it is there if and only if the
//!   key is free.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_base::bugs::{self, Bug};
use trine_base::ids::Index;
use trine_protocol::queue::{Flow, LimitBy, MessageState};

use super::lanes::{Choice, Lanes};
use super::places::{KeyLine, Place};
use crate::state::State;
use crate::store::attributes::Attributes;
use crate::store::queues::Features;
use crate::store::table::Slot;

/// The messages with one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyMessages {
    /// Ready messages.
    pub(crate) ready: KeyLine,
    /// Messages in flight or backing off.
    pub(crate) holders: BTreeSet<Index>,
    /// The waiting message that is in the lanes.
    pub(crate) candidate: Option<Index>,
    /// The holders whose back-off counts only under a maximum of 1.
    pub(crate) yielding: BTreeSet<Index>,
}

impl KeyMessages {
    /// The holders that count under this maximum. Above 1 there is no order that a back-off would have to keep.
    pub(crate) fn load(&self, max: usize) -> usize {
        self.holders.len() - if max > 1 { self.yielding.len() } else { 0 }
    }

    pub(crate) fn is_at(&self, max: usize) -> bool {
        self.load(max) >= max
    }
}

/// Messages that name no tenant share the one without a name.
pub(crate) fn tenant_of(attributes: Option<&Attributes>) -> &str {
    attributes.map_or("", |attributes| &attributes.tenant)
}

/// The fate of the standing of a tenant whose first message enters the lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    /// It catches up with the other tenants, so that a pause saves nothing up.
    CatchesUp,
    /// It stays as it was read from the records.
    Restored,
}

/// A queue whose lanes, keys and tenants are being built again.
#[derive(Debug)]
pub(crate) struct Rebuild {
    pub(crate) slot: Slot,
    pass: Pass,
    left: std::vec::IntoIter<Step>,
}

impl Rebuild {
    pub(crate) fn is_done(&self) -> bool {
        self.left.as_slice().is_empty()
    }
}

/// A message's addition to the order of its queue.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// It counts for its tenant.
    Count(Index),
    /// It holds its key.
    Hold(Index),
    /// It is ready.
    Offer(Index),
}

impl State {
    /// Makes a message that is in no state ready.
    pub(crate) fn make_ready(&mut self, slot: Slot, id: Index) {
        if self.attributes.get(&id).is_some_and(Attributes::affects_order) {
            // Before the message is in `ready`, because the lanes start with all that is in there.
            self.enable_features(slot);
        }
        let queue = &mut self.queues[slot];
        queue.ready.insert(id);
        self.gauges.ready.insert(id);
        self.changes.note(id);
        if queue.features.is_some() {
            self.offer(slot, id, Pass::CatchesUp);
        }
        self.update_age_timer(slot);
        self.note_refilled(slot);
        if self.has_places() || self.has_followers() {
            self.wait_for_place(slot, id);
        }
    }

    /// Makes a message ready at its time, or now if there is none. Its attributes say by which clock.
    pub(crate) fn make_ready_at(&mut self, slot: Slot, id: Index, due_ms: Option<u64>) {
        match due_ms {
            Some(due_ms) => {
                let clock = self.attributes.get(&id).expect("a scheduled message has attributes").due_clock();
                self.timers.schedules(clock).insert((due_ms, id));
                self.queues[slot].delayed.insert(id);
                self.changes.note(id);
                self.gauges.delayed += 1;
                self.jobs.endless.add(slot, due_ms, self.messages[id].bytes);
            }
            None => self.make_ready(slot, id),
        }
    }

    /// Takes a message out of the ready ones. The caller puts it into its next state.
    pub(crate) fn leave_ready(&mut self, slot: Slot, id: Index) {
        self.withdraw(slot, id);
        let was_ready = self.queues[slot].ready.remove(id) && self.gauges.ready.remove(id);
        assert!(was_ready, "message {id} is not ready");
        self.update_age_timer(slot);
    }

    /// The message that a dequeue takes next, or a `Receive`.
    pub(crate) fn next_ready(&self, slot: Slot, log_ms: u64, is_receive: bool) -> Option<Index> {
        let queue = &self.queues[slot];
        let Some(features) = queue.features.as_deref() else { return queue.ready.first() };
        if bugs::has(Bug::PriorityIgnored) && features.keys.is_empty() && !features.policy.fair {
            return queue.ready.first();
        }
        let choice = Choice { nameless_by_age: is_receive && !self.old_rules, ..self.choice(features) };
        let next = features.lanes.next(choice, |place| self.waited_ms(place, log_ms))?;
        Some(next.id).filter(|id| !self.exceeds_new_key_max(slot, features, *id))
    }

    /// How a dequeue chooses.
    pub(crate) fn choice(&self, features: &Features) -> Choice {
        let (by_turns_only, ageing_ms) = (features.by_turns_only(), features.policy.ageing_ms);
        Choice { by_turns_only, ageing_ms, old_rules: self.old_rules, nameless_by_age: false }
    }

    /// Turns a plain queue into one with features.
    pub(crate) fn enable_features(&mut self, slot: Slot) -> &mut Features {
        let queue = &mut self.queues[slot];
        let ready = &queue.ready;
        queue.features.get_or_insert_with(|| Box::new(Features { lanes: Lanes::plain(ready), ..Features::default() }))
    }

    /// Builds the lanes, keys and tenants of a queue again after a change of its policy, all at once, as feature level
    /// 1 does.
    pub(crate) fn reorder(&mut self, slot: Slot) {
        self.forget_turns(slot);
        let mut rebuild = self.begin_rebuild(slot, Pass::CatchesUp);
        self.continue_rebuild(&mut rebuild, usize::MAX);
    }

    pub(crate) fn begin_rebuild(&mut self, slot: Slot, pass: Pass) -> Rebuild {
        let queue = &mut self.queues[slot];
        let features = queue.features.as_deref_mut().expect("only a queue with features has an order to rebuild");
        features.lanes = Lanes::default();
        features.keys.clear();
        features.tenants.clear();
        features.flights.clear();
        let fair = features.policy.fair || features.transition.is_some();
        let mut ready: Vec<Index> = queue.ready.iter().collect();
        // The candidate of a key comes first. One that left the lanes again would take the turn of its tenant along.
        let has_no_order = |id: &Index| self.attributes.get(id).is_some_and(|it| features.holders_max(&it.key) > 1);
        ready.sort_by_key(|id| self.places.get(id).copied().filter(|_| has_no_order(id)).unwrap_or(Place::of(*id)));
        let mut steps: Vec<Step> = Vec::new();
        if fair {
            let delivered = queue.deliveries.ids(0, Index::MAX);
            let all: BTreeSet<Index> =
                ready.iter().chain(&queue.delayed).chain(&queue.dead).copied().chain(delivered).collect();
            steps.extend(all.into_iter().map(Step::Count));
        }
        let holders = queue.deliveries.iter().filter(|(_, delivery)| delivery.deadline_ms.is_some());
        steps.extend(holders.map(|(id, _)| Step::Hold(id)));
        steps.extend(ready.into_iter().map(Step::Offer));
        if !fair && pass == Pass::CatchesUp {
            self.passes.remove_queue(&self.queues[slot].name);
        }
        Rebuild { slot, pass, left: steps.into_iter() }
    }

    /// Goes on with at most so many steps. Returns how many they were.
    pub(crate) fn continue_rebuild(&mut self, rebuild: &mut Rebuild, steps_max: usize) -> usize {
        let before = rebuild.left.len();
        for step in rebuild.left.by_ref().take(steps_max) {
            match step {
                Step::Count(id) => self.count_tenant(rebuild.slot, id),
                Step::Hold(id) => {
                    self.hold_key(rebuild.slot, id);
                    if self.queues[rebuild.slot].has(MessageState::InFlight, id) {
                        self.count_flight(rebuild.slot, id);
                    }
                }
                Step::Offer(id) => self.offer(rebuild.slot, id, rebuild.pass),
            }
        }
        before - rebuild.left.len()
    }

    /// Puts a ready message into its lane, or lets it wait for its key.
    fn offer(&mut self, slot: Slot, id: Index, pass: Pass) {
        match self.key_of(id) {
            Some(key) if !bugs::has(Bug::KeyOrderIgnored) => {
                let place = self.place_of(id);
                self.features(slot).keys.entry(key.clone()).or_default().ready.insert(place);
                self.update_candidate(slot, &key, pass);
            }
            _ => self.add_to_lane(slot, id, pass),
        }
    }

    /// Undoes [`State::offer`].
    fn withdraw(&mut self, slot: Slot, id: Index) {
        if self.queues[slot].features.is_none() {
            return;
        }
        match self.key_of(id) {
            Some(key) if !bugs::has(Bug::KeyOrderIgnored) => {
                let of_key = self.features(slot).keys.get_mut(&key).expect("a ready message is known to its key");
                of_key.ready.remove(id);
                self.update_candidate(slot, &key, Pass::CatchesUp);
            }
            _ => self.remove_from_lane(slot, id),
        }
    }

    /// Notes that a message in flight or backing off holds its key.
    pub(crate) fn hold_key(&mut self, slot: Slot, id: Index) {
        if self.queues[slot].features.is_none() {
            return;
        }
        let Some(key) = self.key_of(id) else { return };
        let yields = self.queues[slot].deliveries[id].yields();
        let of_key = self.features(slot).keys.entry(key.clone()).or_default();
        of_key.holders.insert(id);
        of_key.yielding.extend(yields.then_some(id));
        self.update_candidate(slot, &key, Pass::CatchesUp);
    }

    pub(crate) fn release_key(&mut self, slot: Slot, id: Index) {
        if self.queues[slot].features.is_none() {
            return;
        }
        let Some(key) = self.key_of(id) else { return };
        if let Some(of_key) = self.features(slot).keys.get_mut(&key) {
            of_key.holders.remove(&id);
            of_key.yielding.remove(&id);
        }
        self.update_candidate(slot, &key, Pass::CatchesUp);
    }

    /// Puts the first waiting message of a key into the lanes if the key is free, and takes any other one out.
    pub(crate) fn update_candidate(&mut self, slot: Slot, key: &str, pass: Pass) {
        if bugs::has(Bug::KeyOrderIgnored) {
            return;
        }
        let is_closed = self.is_closed(slot, LimitBy::Key, key);
        let next = self.queues[slot].first_of_key(key).filter(|_| !is_closed);
        let features = self.features(slot);
        let Some(of_key) = features.keys.get_mut(key) else { return };
        let previous = std::mem::replace(&mut of_key.candidate, next);
        if of_key.ready.is_empty() && of_key.holders.is_empty() {
            features.keys.remove(key);
        }
        if previous == next {
            return;
        }
        // A tenant that left its lane in between would lose its turn, again and again if its messages expire.
        let (leaves_before, leaves_after) = if self.old_rules { (previous, None) } else { (None, previous) };
        if let Some(previous) = leaves_before {
            self.remove_from_lane(slot, previous);
        }
        if let Some(next) = next {
            self.add_to_lane(slot, next, pass);
            self.note_refilled(slot);
        }
        if let Some(previous) = leaves_after {
            self.remove_from_lane(slot, previous);
        }
    }

    /// The priority of a message, and its tenant if it has a fair share.
    fn lane_of(&self, slot: Slot, id: Index) -> (u8, Option<String>) {
        let attributes = self.attributes.get(&id);
        let is_fair = self.queues[slot].features.as_ref().is_some_and(|features| features.is_fair_to(id));
        (attributes.map_or(0, |it| it.priority), is_fair.then(|| tenant_of(attributes).to_owned()))
    }

    pub(crate) fn add_to_lane(&mut self, slot: Slot, id: Index, pass: Pass) {
        let ((priority, tenant), place) = (self.lane_of(slot, id), self.place_of(id));
        let Some(tenant) = tenant else { return self.features(slot).lanes.insert(priority, None, place) };
        let standing = self.features(slot).lanes.standing(priority, &tenant);
        let standing = standing.unwrap_or_else(|| self.enter_lane(slot, priority, &tenant, pass));
        self.features(slot).lanes.insert(priority, Some((&tenant, standing)), place);
        if !self.has_turn(slot, &tenant) {
            self.features(slot).lanes.set_turn(&tenant, false);
        }
    }

    pub(crate) fn remove_from_lane(&mut self, slot: Slot, id: Index) {
        let ((priority, tenant), place) = (self.lane_of(slot, id), self.place_of(id));
        let lanes = &mut self.features(slot).lanes;
        lanes.remove(priority, tenant.as_deref(), place);
        if let Some(tenant) = tenant.filter(|tenant| lanes.standing(priority, tenant).is_none()) {
            self.leave_lane(slot, priority, &tenant);
        }
    }

    /// Counts a new message of a tenant.
    pub(crate) fn count_tenant(&mut self, slot: Slot, id: Index) {
        let features = self.queues[slot].features.as_deref_mut();
        let Some(features) = features.filter(|features| features.is_fair_to(id)) else { return };
        let tenant = tenant_of(self.attributes.get(&id));
        *features.tenants.entry(tenant.to_owned()).or_default() += 1;
    }

    /// Counts a message of a tenant as removed. The tenant's pass goes with its last message.
    pub(crate) fn uncount_tenant(&mut self, slot: Slot, id: Index) {
        let queue = &mut self.queues[slot];
        let Some(features) = queue.features.as_deref_mut().filter(|features| features.is_fair_to(id)) else { return };
        let tenant = tenant_of(self.attributes.get(&id));
        let left = features.tenants.get_mut(tenant).expect("a message's tenant is counted");
        *left -= 1;
        if *left == 0 {
            features.tenants.remove(tenant);
            self.passes.remove(&(Arc::clone(&queue.name), tenant.to_owned()));
        }
    }

    /// Sets the timer for the oldest ready message of a queue whose policy limits their age.
    pub(crate) fn update_age_timer(&mut self, slot: Slot) {
        let queue = &mut self.queues[slot];
        let Some(features) = queue.features.as_deref_mut() else { return };
        let oldest = queue.ready.first().filter(|_| features.policy.age_ms_max > 0);
        let age_due = oldest.map(|id| (self.messages[id].enqueued_ms.saturating_add(features.policy.age_ms_max), id));
        let previous = std::mem::replace(&mut features.age_due, age_due);
        if previous == age_due {
            return;
        }
        if let Some(previous) = previous {
            self.timers.ages.remove(&previous);
        }
        self.timers.ages.extend(age_due);
    }

    /// Notes that a queue may have got a deliverable message.
    pub(crate) fn note_refilled(&mut self, slot: Slot) {
        if self.refilled.last() != Some(&slot) {
            self.refilled.push(slot);
        }
    }

    /// The queues that got deliverable messages or were retired since the last call, for the dequeues that wait at
    /// them. Empty if `waits` is false: no dequeue waits.
    pub fn take_refilled(&mut self, waits: bool) -> Vec<Arc<str>> {
        let retired = std::mem::take(&mut self.retired);
        if !waits {
            self.refilled.clear();
            return Vec::new();
        }
        let slots: BTreeSet<Slot> = std::mem::take(&mut self.refilled).into_iter().collect();
        slots.into_iter().filter_map(|slot| self.queues.name(slot).cloned()).chain(retired).collect()
    }

    /// How many messages dequeues could take now, or under limits at least. 1 for a partitioned queue or a retired partition, so that a waiting
    /// dequeue runs and gets its error.
    pub fn deliverable(&self, queue: &str) -> u64 {
        if self.check_not_retired(queue).is_err() {
            return 1;
        }
        let Some(slot) = self.queues.find(queue) else { return 0 };
        let queue = &self.queues[slot];
        match queue.flow() {
            _ if queue.policy().partitions > 1 => 1,
            Flow::Paused => 0,
            _ => {
                let features = queue.features.as_deref();
                let in_turn = features.map(|features| features.lanes.in_turn(features.by_turns_only()));
                in_turn.unwrap_or(queue.ready.len()).min(self.allowance(slot))
            }
        }
    }

    pub(crate) fn key_of(&self, id: Index) -> Option<String> {
        self.attributes.get(&id).map(|attributes| attributes.key.clone()).filter(|key| !key.is_empty())
    }

    /// The features of a queue that has them.
    pub(crate) fn features(&mut self, slot: Slot) -> &mut Features {
        self.queues[slot].features.as_deref_mut().expect("the queue has features")
    }
}
