//! One queue, and the table of all queues of a group.
//!
//! A queue that was never declared exists only while it has messages. In memory it is named by its [`Slot`], a small
//! number that is reused; records and answers carry its name.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Index, IndexMut};
use std::sync::{Arc, LazyLock};

use trine_primitives::ids;
use trine_protocol::limits::VISIBILITY_MS_DEFAULT;
use trine_protocol::queue::{Flow, LimitBy, MessageState, Overflow, Policy, QueueLimits, QueueTraffic, SearchState};

use super::attempts::RecentAttempts;
use super::bitmap::Bitmap;
use super::delivery::{Delivery, Marks};
use super::idle::IdleQueues;
use super::isolation::Isolation;
use super::keys::KeyMessages;
use super::lanes::{Lanes, STRIDE};
use super::positions::Position;
use super::table::{Slot, Table};
use super::transition::Transition;

/// All message states.
pub(crate) const STATES: [MessageState; 4] =
    [MessageState::Ready, MessageState::Delayed, MessageState::InFlight, MessageState::Dead];

/// The policy of an undeclared queue.
static UNDECLARED: LazyLock<Policy> = LazyLock::new(Policy::default);

/// One queue. A message is in `ready`, `delayed` or `dead`, or its delivery is in flight, or it is `in_transit`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queue {
    pub(crate) name: Arc<str>,
    /// Messages that are ready, lowest id first.
    pub(crate) ready: Bitmap,
    /// The newest delivery of every message that was ever delivered, whatever state the message is in now.
    pub(crate) deliveries: Table<Delivery>,
    /// Messages that are scheduled, or that back off after a nack.
    pub(crate) delayed: BTreeSet<ids::Index>,
    /// Those of them that back off after a nack.
    pub(crate) retrying: BTreeSet<ids::Index>,
    /// Ready messages whose last delivery was declined, whether or not they are still hidden from their decliners.
    pub(crate) declined: BTreeSet<ids::Index>,
    /// Dead messages: no longer delivered, kept until they are redriven or purged.
    pub(crate) dead: BTreeSet<ids::Index>,
    /// The same by the elapsed time of their death.
    pub(crate) deaths: BTreeSet<(u64, ids::Index)>,
    /// Jobs on their way to another queue. They are in no state, so only [`Queue::len`] sees them.
    pub(crate) in_transit: BTreeSet<ids::Index>,
    /// Number of deliveries in flight.
    pub(crate) in_flight: u64,
    /// Body bytes of the messages in flight.
    pub(crate) in_flight_bytes: u64,
    /// Body bytes of all messages.
    pub(crate) bytes: u64,
    pub(crate) traffic: QueueTraffic,
    pub(crate) attempts: RecentAttempts,
    /// None for a plain first-in-first-out queue.
    pub(crate) features: Option<Box<Features>>,
}

/// State that a plain FIFO queue does not need. A queue gets it when it is declared, or when its first message with a
/// priority, a key or a tenant arrives. Boxed, because a group may have 100,000 plain queues.
#[derive(Clone, Debug, Default)]
pub(crate) struct Features {
    pub(crate) declared: bool,
    pub(crate) is_topic: bool,
    pub(crate) policy: Policy,
    pub(crate) limits: QueueLimits,
    pub(crate) flow: Flow,
    /// The ready messages that may be delivered now.
    pub(crate) lanes: Lanes,
    /// The keys of messages that are ready, in flight or backing off.
    pub(crate) keys: BTreeMap<String, KeyMessages>,
    /// Number of messages of each tenant, in all states. Only those count that have a fair share.
    pub(crate) tenants: BTreeMap<String, u64>,
    /// Number of messages in flight of each tenant that has a name.
    pub(crate) in_flight_by_tenant: BTreeMap<String, u32>,
    pub(crate) isolation: Isolation,
    /// None if lanes, keys and tenants follow the policy throughout.
    pub(crate) transition: Option<Transition>,
    /// This queue's entry in [`Timers::ages`](super::Timers::ages).
    pub(crate) age_due: Option<(u64, ids::Index)>,
}

impl Features {
    /// Whether a message is listed under its tenant, and so counts for that tenant's fair share.
    pub(crate) fn is_fair_to(&self, id: ids::Index) -> bool {
        match &self.transition {
            Some(transition) => id < transition.fair_below,
            None => self.policy.fair,
        }
    }

    /// With this many holders, a key has no message in the lanes.
    pub(crate) fn holders_max(&self, key: &str) -> usize {
        let key_max = match &self.transition {
            Some(transition) => transition.key_max(key),
            None => self.policy.key_in_flight_max,
        };
        key_max.max(1) as usize
    }

    /// Whether a key has as many holders as it may.
    pub(crate) fn is_key_at_max(&self, key: &str) -> bool {
        self.keys.get(key).is_some_and(|of_key| of_key.is_at(self.holders_max(key)))
    }

    /// Whether a message may be delivered only in a turn of its tenant, because the tenant has limits.
    pub(crate) fn by_turns_only(&self) -> bool {
        self.limits.by == LimitBy::Tenant && self.limits.limit_deliveries()
    }
}

impl Queue {
    /// The oldest message, in any state.
    pub(crate) fn oldest(&self) -> Option<ids::Index> {
        self.after(0)
    }

    /// The message with the lowest id above this one, in any state.
    pub(crate) fn after(&self, id: ids::Index) -> Option<ids::Index> {
        let above = |ids: &BTreeSet<_>| ids.range((Bound::Excluded(id), Bound::Unbounded)).next().copied();
        [self.ready.after(id), self.deliveries.after(id), above(&self.delayed), above(&self.dead)]
            .into_iter()
            .flatten()
            .min()
    }

    /// The message with the highest id below this one, in any state.
    pub(crate) fn before(&self, id: ids::Index) -> Option<ids::Index> {
        let below = |ids: &BTreeSet<_>| ids.range(..id).next_back().copied();
        [self.ready.before(id), self.deliveries.before(id), below(&self.delayed), below(&self.dead)]
            .into_iter()
            .flatten()
            .max()
    }

    /// Whether the queue has no messages, no declaration and no transition.
    pub(crate) fn is_unused(&self) -> bool {
        self.len() == 0
            && self.features.as_ref().is_none_or(|features| !features.declared && features.transition.is_none())
    }

    /// Number of messages, in all states and in transit.
    pub(crate) fn len(&self) -> u64 {
        self.ready.len() + self.in_flight + (self.delayed.len() + self.dead.len() + self.in_transit.len()) as u64
    }

    /// Whether a message is in this state.
    pub(crate) fn has(&self, state: MessageState, id: ids::Index) -> bool {
        match state {
            MessageState::Ready => self.ready.contains(id),
            MessageState::Delayed => self.delayed.contains(&id),
            MessageState::Dead => self.dead.contains(&id),
            MessageState::InFlight => self.deliveries.get(id).is_some_and(Delivery::is_in_flight),
        }
    }

    /// None if the message is not in this queue.
    pub(crate) fn state_of(&self, id: ids::Index) -> Option<MessageState> {
        STATES.into_iter().find(|state| self.has(*state, id))
    }

    /// Whether a message that is in `state` is in the state that a search wants.
    pub(crate) fn is_in(&self, wanted: Option<SearchState>, state: MessageState, id: ids::Index) -> bool {
        wanted.is_none_or(|wanted| match wanted {
            SearchState::Ready => state == MessageState::Ready,
            SearchState::Delayed => state == MessageState::Delayed,
            SearchState::Scheduled => state == MessageState::Delayed && !self.retrying.contains(&id),
            SearchState::Retrying => self.is_retrying(id),
            SearchState::InFlight => state == MessageState::InFlight,
            SearchState::Dead => state == MessageState::Dead,
        })
    }

    /// Number of messages in one state, or in all.
    pub(crate) fn count(&self, state: Option<SearchState>) -> u64 {
        state.map_or(self.len() - self.in_transit.len() as u64, |state| match state {
            SearchState::Ready => self.ready.len(),
            SearchState::Delayed => self.delayed.len() as u64,
            SearchState::Scheduled => (self.delayed.len() - self.retrying.len()) as u64,
            SearchState::Retrying => (self.retrying.len() + self.declined.len()) as u64,
            SearchState::InFlight => self.in_flight,
            SearchState::Dead => self.dead.len() as u64,
        })
    }

    /// The messages in one state with ids above `after`, in order.
    pub(crate) fn in_state(&self, state: MessageState, after: ids::Index) -> Box<dyn Iterator<Item = ids::Index> + '_> {
        let from = after.saturating_add(1);
        match state {
            MessageState::Ready => {
                Box::new(std::iter::successors(self.ready.after(after), |before| self.ready.after(*before)))
            }
            MessageState::Delayed => Box::new(self.delayed.range(from..).copied()),
            MessageState::Dead => Box::new(self.dead.range(from..).copied()),
            MessageState::InFlight => {
                let in_flight = self.deliveries.iter_from(from).filter(|(_, delivery)| delivery.is_in_flight());
                Box::new(in_flight.map(|(id, _)| id))
            }
        }
    }

    /// Number of ready messages that may be delivered now; the others wait for their key.
    pub(crate) fn deliverable(&self) -> u64 {
        self.features.as_ref().map_or(self.ready.len(), |features| features.lanes.len())
    }

    /// Whether any ready message waits for a consumer that may get it.
    pub(crate) fn has_aside(&self) -> bool {
        self.features.as_ref().is_some_and(|features| features.isolation.has_aside())
    }

    pub(crate) fn count_aside(&self) -> u64 {
        self.features.as_ref().map_or(0, |features| features.isolation.count_aside())
    }

    pub(crate) fn is_set_aside(&self, id: ids::Index) -> bool {
        self.marks_of(id).set_aside
    }

    pub(crate) fn marks_of(&self, id: ids::Index) -> Marks {
        self.deliveries.get(id).map(Delivery::marks).unwrap_or_default()
    }

    /// Whether a search finds a message as retrying.
    pub(crate) fn is_retrying(&self, id: ids::Index) -> bool {
        self.retrying.contains(&id) || self.declined.contains(&id)
    }

    /// Whether a ready message belongs to [`Queue::declined`].
    #[inline]
    pub(crate) fn is_declined(&self, id: ids::Index) -> bool {
        self.deliveries.get(id).is_some_and(Delivery::is_declined)
    }

    /// The first ready message of a key, unless it has to wait for the key's holders.
    pub(crate) fn first_of_key(&self, key: &str) -> Option<ids::Index> {
        let features = self.features.as_ref()?;
        let of_key = features.keys.get(key)?;
        let max = features.holders_max(key);
        // With one message in flight at a time, a key keeps the order of the ids, even if one has moved to the back.
        let first = if max > 1 { of_key.ready.first()? } else { Position::of(of_key.ready.oldest()?) };
        if !of_key.is_at(max) {
            return Some(first.id);
        }
        // A receive can take several messages of a key. If the first times out, it does not wait for the later ones.
        let precedes_holders = !first.is_moved_back() && Some(&first.id) < of_key.holders.first();
        let has_timed_out = |delivery: &Delivery| delivery.reception().is_some() && !delivery.is_void();
        (precedes_holders && self.deliveries.get(first.id).is_some_and(has_timed_out)).then_some(first.id)
    }

    /// Whether `DropOldest` would have to drop a message if the queue had so many messages and bytes.
    pub(crate) fn overflows(&self, messages: u64, bytes: u64) -> bool {
        let policy = self.policy();
        let exceeds = |amount: u64, max: u64| max > 0 && amount > max;
        policy.overflow == Overflow::DropOldest
            && policy.partitions <= 1
            && (exceeds(messages, policy.messages_max) || exceeds(bytes, policy.bytes_max))
    }

    /// How often a message has been delivered.
    pub(crate) fn delivery_count(&self, id: ids::Index) -> u32 {
        self.deliveries.get(id).map_or(0, |delivery| delivery.count)
    }

    /// The visibility timeout for a request: its own, else that of the queue's policy, else the default.
    pub(crate) fn visibility_ms(&self, requested_ms: u32) -> u32 {
        [requested_ms, self.policy().visibility_ms].into_iter().find(|ms| *ms > 0).unwrap_or(VISIBILITY_MS_DEFAULT)
    }

    /// By how much one delivery puts a tenant back in a fair queue.
    pub(crate) fn tenant_step(&self, tenant: &str) -> u64 {
        let weight = self.policy().weights.iter().find(|weight| weight.tenant == tenant);
        STRIDE / u64::from(weight.map_or(1, |weight| weight.weight.max(1)))
    }

    /// Turns a plain queue into one with features, unless it has them.
    pub(crate) fn enable_features(&mut self) -> &mut Features {
        let ready = &self.ready;
        self.features.get_or_insert_with(|| Box::new(Features { lanes: Lanes::plain(ready), ..Features::default() }))
    }

    /// The features of a queue that has them.
    pub(crate) fn features_mut(&mut self) -> &mut Features {
        self.features.as_deref_mut().expect("the queue has features")
    }

    pub(crate) fn policy(&self) -> &Policy {
        self.features.as_ref().map_or(&UNDECLARED, |features| &features.policy)
    }

    pub(crate) fn limits(&self) -> QueueLimits {
        self.features.as_ref().map(|features| features.limits).unwrap_or_default()
    }

    pub(crate) fn flow(&self) -> Flow {
        self.features.as_ref().map_or(Flow::Open, |features| features.flow)
    }

    pub(crate) fn is_topic(&self) -> bool {
        self.features.as_ref().is_some_and(|features| features.is_topic)
    }

    /// Whether its messages only wait to go on to other queues: it is a topic, or has partitions.
    pub(crate) fn passes_messages_on(&self) -> bool {
        self.features.as_ref().is_some_and(|features| features.is_topic || features.policy.partitions > 1)
    }

    /// The age at which its ready messages expire; 0 for none. A message on its way to a partition ages only there.
    pub(crate) fn age_ms_max(&self) -> u64 {
        let policy = self.policy();
        if policy.partitions > 1 { 0 } else { policy.age_ms_max }
    }

    pub(crate) fn is_declared(&self) -> bool {
        self.features.as_ref().is_some_and(|features| features.declared)
    }
}

/// The queues of a group, by name and by slot. Indexing with a slot that is not in use panics.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queues {
    /// By slot; None if the slot is free.
    slots: Vec<Option<Queue>>,
    free: Vec<Slot>,
    by_name: BTreeMap<Arc<str>, Slot>,
    pub(crate) idle: IdleQueues,
}

impl Index<Slot> for Queues {
    type Output = Queue;

    fn index(&self, slot: Slot) -> &Queue {
        self.slots[slot as usize].as_ref().expect("a slot in use has a queue")
    }
}

impl IndexMut<Slot> for Queues {
    fn index_mut(&mut self, slot: Slot) -> &mut Queue {
        self.slots[slot as usize].as_mut().expect("a slot in use has a queue")
    }
}

impl Queues {
    /// Number of queues.
    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(crate) fn find(&self, name: &str) -> Option<Slot> {
        self.by_name.get(name).copied()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Queue> {
        self.find(name).map(|slot| &self[slot])
    }

    pub(crate) fn find_or_create(&mut self, name: &str) -> Slot {
        if let Some(slot) = self.find(name) {
            return slot;
        }
        let (name, traffic) = self.idle.take(name).unwrap_or_else(|| (name.into(), QueueTraffic::default()));
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            Slot::try_from(self.slots.len() - 1).expect("the number of queues is bounded")
        });
        self.slots[slot as usize] = Some(Queue { name: Arc::clone(&name), traffic, ..Queue::default() });
        self.by_name.insert(name, slot);
        slot
    }

    /// Frees the slot of a queue that is unused, and returns its name for the ledger.
    #[must_use]
    pub(crate) fn remove_if_unused(&mut self, slot: Slot) -> Option<Arc<str>> {
        let queue = self.slots[slot as usize].take_if(|queue| queue.is_unused())?;
        self.by_name.remove(&queue.name);
        self.free.push(slot);
        Some(queue.name)
    }

    /// The name of a queue; None if the slot is free.
    pub(crate) fn name(&self, slot: Slot) -> Option<&Arc<str>> {
        self.slots[slot as usize].as_ref().map(|queue| &queue.name)
    }

    /// All queues, by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &Queue)> {
        self.by_name.values().map(|slot| (*slot, &self[*slot]))
    }

    /// All queues in the order of their memory, which is faster than that of their names.
    pub(crate) fn each(&self) -> impl Iterator<Item = &Queue> {
        self.slots.iter().flatten()
    }

    /// Sets the traffic counters of all queues to 0.
    pub(crate) fn reset_traffic(&mut self) {
        for queue in self.slots.iter_mut().flatten() {
            queue.traffic = QueueTraffic::default();
        }
        self.idle.reset_traffic();
    }

    /// The queues from this name on, by name.
    pub(crate) fn from(&self, name: &str) -> impl Iterator<Item = &Queue> + use<'_> {
        self.by_name.range::<str, _>((Bound::Included(name), Bound::Unbounded)).map(|(_, slot)| &self[*slot])
    }

    /// The queues whose names come after this one, by name.
    pub(crate) fn after(&self, name: &str) -> impl Iterator<Item = Slot> {
        self.by_name.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(_, slot)| *slot)
    }

    pub(crate) fn check_invariants(&self) {
        let in_use = self.slots.iter().flatten().count();
        assert_eq!(in_use, self.by_name.len(), "queues with a name");
        assert_eq!(in_use + self.free.len(), self.slots.len(), "slots");
        for (name, slot) in &self.by_name {
            assert_eq!(*name, self[*slot].name, "name of slot {slot}");
        }
    }
}
