//! The invariants of [`State`], checked by recounting everything.

use std::collections::BTreeMap;

use trine_base::bugs::{self, Bug};
use trine_base::ids::Index;
use trine_protocol::queue::{LimitBy, MessageState};

use crate::scheduling::order::{KeyMessages, tenant_of};
use crate::state::{State, Timers};
use crate::store::attributes::Clock;
use crate::store::delivery::Delivery;
use crate::store::queues::{Features, Queue};
use crate::store::table::Slot;

/// A recount of the sums that a queue keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct QueueSums {
    bytes: u64,
    in_flight: u64,
    in_flight_bytes: u64,
}

impl State {
    /// Checks every invariant. Takes time in proportion to the messages: for tests and the simulator.
    ///
    /// # Panics
    /// If one does not hold: that is a bug of this module.
    pub fn check_invariants(&self) {
        assert!(self.messages.len() <= self.limits.messages_max, "{} messages", self.messages.len());
        let mut count = 0;
        let mut deadlines = 0;
        let mut scheduled = 0;
        let mut sums: BTreeMap<Slot, QueueSums> = BTreeMap::new();
        for id in self.messages.ids(0, u64::MAX) {
            let message = &self.messages[id];
            let queue = &self.queues[message.slot];
            let of_queue = sums.entry(message.slot).or_default();
            count += 1;
            of_queue.bytes += u64::from(message.bytes);
            self.check_message_state(queue, id);
            let is_retrying = queue.deliveries.get(id).is_some_and(Delivery::is_retrying);
            assert_eq!(queue.retrying.contains(&id), is_retrying, "whether message {id} is retrying");
            if queue.dead.contains(&id) {
                assert!(queue.deaths.contains(&(self.dead_letter(id).since_ms, id)), "the death of message {id}");
            }
            if let Some(delivery) = queue.deliveries.get(id) {
                let counted = delivery.count > 0 || delivery.is_void();
                assert!(counted && delivery.token > 0, "message {id}: {delivery:?}");
                if let Some(deadline_ms) = delivery.deadline_ms {
                    deadlines += 1;
                    assert!(self.timers.deadlines.contains(deadline_ms, id), "message {id} never times out");
                }
                if delivery.is_in_flight() {
                    of_queue.in_flight += 1;
                    of_queue.in_flight_bytes += u64::from(message.bytes);
                }
            }
            let attributes = self.attributes.get(&id);
            if let Some((due_ms, clock)) = attributes.and_then(|it| Some((it.due_ms?, it.due_clock()))) {
                scheduled += 1;
                let timers = match clock {
                    Clock::Span => &self.timers.scheduled,
                    Clock::Log => &self.timers.scheduled_by_log,
                    Clock::Date => &self.timers.dated,
                };
                assert!(timers.contains(&(due_ms, id)), "message {id} is never ready");
            }
        }
        assert_eq!(count, self.messages.len(), "messages");
        assert!(self.queues.each().all(|it| it.deaths.len() == it.dead.len() && it.retrying.is_subset(&it.delayed)));
        assert!(
            self.by_body.as_ref().is_none_or(|keys| *keys == self.body_keys()),
            "deliveries that are found by body"
        );
        assert_eq!(deadlines, self.timers.deadlines.len(), "deadlines");
        let Timers { scheduled: by_span, scheduled_by_log: by_log, dated, .. } = &self.timers;
        assert_eq!(scheduled, by_span.len() + by_log.len() + dated.len(), "schedules");
        for name in &self.timers.overfull {
            assert!(
                self.declarations.get(name).is_some_and(|declared| declared.overfull),
                "queue '{name}' is overfull"
            );
        }
        self.check_attempts();
        self.check_attributes();
        self.check_jobs();
        self.dedup.check_invariants();
        self.queues.check_invariants();
        for (slot, queue) in self.queues.iter() {
            self.check_queue(slot, queue, sums.get(&slot).copied().unwrap_or_default());
        }
        self.check_gauges();
    }

    /// A message is in exactly one state.
    fn check_message_state(&self, queue: &Queue, id: Index) {
        let delivery = queue.deliveries.get(id);
        let attributes = self.attributes.get(&id);
        let ready = queue.ready.contains(id);
        let delayed = queue.delayed.contains(&id);
        let dead = queue.dead.contains(&id);
        let in_flight = delivery.is_some_and(Delivery::is_in_flight);
        let states = [ready, delayed, dead, in_flight].into_iter().filter(|is| *is).count();
        assert_eq!(states, 1, "message {id}: ready {ready}, delayed {delayed}, dead {dead}, in flight {in_flight}");
        assert_eq!(ready, self.gauges.ready.contains(id), "message {id} is ready in its queue and in the group");
        assert_eq!(dead, attributes.is_some_and(|attributes| attributes.dead.is_some()), "message {id} is dead");
        let scheduled = attributes.is_some_and(|attributes| attributes.due_ms.is_some());
        let backs_off = delivery.is_some_and(|delivery| delivery.deadline_ms.is_some() && delivery.is_void());
        assert_eq!(delayed, scheduled || backs_off, "message {id} waits for its time");
        assert!(!(scheduled && backs_off), "message {id} waits for two times");
    }

    fn check_attempts(&self) {
        let all = self.queues.iter().flat_map(|(slot, queue)| queue.deliveries.iter().map(move |it| (slot, it)));
        let in_flight = all.filter(|(_, (_, delivery))| delivery.is_in_flight());
        let marks = in_flight.filter_map(|(slot, (id, delivery))| Some((slot, delivery.attempt()?.attempt, id)));
        assert_eq!(self.by_attempt, marks.collect(), "deliveries of named receives");
    }

    fn check_attributes(&self) {
        for id in self.places.keys() {
            let queue = self.messages.get(*id).map(|message| &self.queues[message.slot]);
            assert!(queue.is_some_and(|queue| queue.features.is_some()), "place of message {id}");
        }
        for id in self.attributes.keys() {
            assert!(self.messages.get(*id).is_some(), "attributes of message {id}, which is gone");
        }
        for (timers, by_log) in [(&self.timers.expiries, false), (&self.timers.expiries_by_log, true)] {
            for (expires_ms, id) in timers {
                let stored =
                    self.attributes.get(id).and_then(|attributes| Some((attributes.expires_ms?, attributes.by_log)));
                assert_eq!(stored, Some((*expires_ms, by_log)), "message {id} expires");
            }
        }
    }

    fn check_queue(&self, slot: Slot, queue: &Queue, sums: QueueSums) {
        let name = &queue.name;
        assert!(!queue.is_unused(), "queue {name} is empty and still here");
        let kept = QueueSums { bytes: queue.bytes, in_flight: queue.in_flight, in_flight_bytes: queue.in_flight_bytes };
        assert_eq!(kept, sums, "sums of queue {name}");
        assert_eq!(queue.ready.iter().count() as u64, queue.ready.len(), "ready messages of queue {name}");
        let ids = queue.ready.iter().chain(queue.deliveries.ids(0, Index::MAX));
        for id in ids.chain(queue.delayed.iter().copied()).chain(queue.dead.iter().copied()) {
            assert_eq!(self.messages.get(id).map(|message| message.slot), Some(slot), "message {id} of queue {name}");
        }
        self.check_turns(slot);
        match queue.features.as_deref() {
            Some(features) => self.check_order(slot, queue, features),
            None => self.check_plain_order(queue),
        }
    }

    /// The sums over all queues equal a recount.
    fn check_gauges(&self) {
        let sum = |of: fn(&Queue) -> u64| self.queues.iter().map(|(_, queue)| of(queue)).sum::<u64>();
        assert_eq!(self.gauges.ready.len(), sum(|queue| queue.ready.len()), "ready messages of all queues");
        assert_eq!(self.gauges.in_flight, sum(|queue| queue.in_flight), "messages in flight of all queues");
        assert_eq!(self.gauges.delayed, sum(|queue| queue.delayed.len() as u64), "delayed messages of all queues");
        assert_eq!(self.gauges.dead, sum(|queue| queue.dead.len() as u64), "dead messages of all queues");
        assert_eq!(self.gauges.bytes, sum(|queue| queue.bytes), "bytes of all queues");
        let declared = sum(|queue| queue.is_declared().into());
        assert_eq!(declared, self.declarations.len() as u64, "declared queues");
    }

    /// A plain queue skips no message: those that were never delivered come after all that were.
    fn check_plain_order(&self, queue: &Queue) {
        let first_new = queue.ready.iter().find(|id| !queue.deliveries.contains(*id));
        let last_delivered = queue.deliveries.before(Index::MAX);
        let in_order = first_new.zip(last_delivered).is_none_or(|(new, delivered)| delivered < new);
        assert!(in_order || !queue.delayed.is_empty() || !self.attributes.is_empty(), "order of queue {}", queue.name);
    }

    /// The lanes and keys of a queue are those that `order` promises.
    fn check_order(&self, slot: Slot, queue: &Queue, features: &Features) {
        if bugs::has(Bug::KeyOrderIgnored) {
            return;
        }
        let name = &queue.name;
        let key_of = |id: &Index| self.attributes.get(id).map_or("", |attributes| &attributes.key).to_owned();
        let mut keys: BTreeMap<String, KeyMessages> = BTreeMap::new();
        let mut in_lanes = 0;
        for id in queue.ready.iter() {
            let key = key_of(&id);
            if key.is_empty() {
                assert!(self.is_in_lane(features, id), "message {id} of queue {name} is in no lane");
                in_lanes += 1;
            } else {
                keys.entry(key).or_default().ready.insert(self.place_of(id));
            }
        }
        let holders = queue.deliveries.iter().filter(|(_, delivery)| delivery.deadline_ms.is_some());
        for (id, delivery) in holders.filter(|(id, _)| !key_of(id).is_empty()) {
            let of_key = keys.entry(key_of(&id)).or_default();
            of_key.holders.insert(id);
            of_key.yielding.extend(delivery.yields().then_some(id));
        }
        for (text, key) in &mut keys {
            key.candidate = queue.first_of_key(text).filter(|_| !self.is_closed(slot, LimitBy::Key, text));
            if let Some(id) = key.candidate {
                assert!(self.is_in_lane(features, id), "message {id} of queue {name} is in no lane");
                in_lanes += 1;
            }
        }
        let mut tenants: BTreeMap<String, u64> = BTreeMap::new();
        for id in std::iter::successors(queue.oldest(), |id| queue.after(*id)).take_while(|id| features.is_fair_to(*id))
        {
            *tenants.entry(tenant_of(self.attributes.get(&id)).to_owned()).or_default() += 1;
        }
        for tenant in tenants.keys().filter(|tenant| features.lanes.has_tenant(tenant)) {
            assert_ne!(features.lanes.sits_out(tenant), self.has_turn(slot, tenant), "turn of '{tenant}' in {name}");
        }
        let mut flights: BTreeMap<String, u32> = BTreeMap::new();
        let flying = queue.in_state(MessageState::InFlight, 0).map(|id| tenant_of(self.attributes.get(&id)));
        flying
            .filter(|tenant| !tenant.is_empty())
            .for_each(|tenant| *flights.entry(tenant.to_owned()).or_default() += 1);
        assert_eq!(features.flights, flights, "flights of queue {name}");
        assert_eq!(features.tenants, tenants, "tenants of queue {name}");
        assert_eq!(features.transition.as_ref(), self.transitions.get(name), "transition of queue {name}");
        assert_eq!(features.keys, keys, "keys of queue {name}");
        assert_eq!(features.lanes.len(), in_lanes, "lanes of queue {name}");
        let oldest = queue.ready.first().filter(|_| features.policy.age_ms_max > 0);
        let age_due = oldest.map(|id| (self.messages[id].enqueued_ms.saturating_add(features.policy.age_ms_max), id));
        assert_eq!(features.age_due, age_due, "age timer of queue {name}");
        assert!(age_due.is_none_or(|due| self.timers.ages.contains(&due)), "age timers have queue {name}");
    }

    fn is_in_lane(&self, features: &Features, id: Index) -> bool {
        let attributes = self.attributes.get(&id).cloned().unwrap_or_default();
        let place = self.place_of(id);
        let with_tenant = features.lanes.is_of_tenant(attributes.priority, &attributes.tenant, place);
        features.lanes.contains(attributes.priority, place) && with_tenant == features.is_fair_to(id)
    }
}
