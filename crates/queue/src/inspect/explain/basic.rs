//! The causes that any queue can have: its flow, its size, the keys, the timers and the consumers.

use trine_primitives::ids::Index;
use trine_protocol::queue::{About, Cause, Flow, MessageState, Overflow};

use super::{Explainer, Waiters};
use crate::scheduling::choice;
use crate::store::delivery::Delivery;

fn behind(messages: u64) -> Cause {
    if messages == 0 { Cause::Next } else { Cause::Behind { messages } }
}

impl Explainer<'_> {
    pub(super) fn basic_causes(self, about: &About, waiters: Waiters) -> Vec<Cause> {
        match about {
            About::Queue => self.queue_causes(waiters),
            About::Message(id) => self.message_causes(*id),
            About::Consumer(consumer) => self.consumer_causes(consumer, waiters),
        }
    }

    fn queue_causes(self, waiters: Waiters) -> Vec<Cause> {
        let queue = self.queue;
        let mut causes = match queue.flow() {
            Flow::Open => Vec::new(),
            Flow::Paused => vec![Cause::Paused],
            Flow::Draining => vec![Cause::Draining],
        };
        causes.extend(self.limits_reached());
        let ready = queue.ready.len();
        let deliverable = queue.deliverable();
        let held_by_keys = ready - deliverable - queue.count_aside();
        if held_by_keys > 0 {
            let keys = queue.features.iter().flat_map(|features| features.keys.values());
            let held_keys = keys.filter(|key| key.candidate.is_none() && !key.ready.is_empty());
            causes.push(Cause::HeldByKeys { messages: held_by_keys, keys: held_keys.count() as u64 });
        }
        if deliverable > 0 && waiters.waiting == 0 && queue.flow() != Flow::Paused {
            causes.push(Cause::NobodyAsks { ready: deliverable });
        }
        if ready == 0 {
            causes.push(Cause::NothingReady { in_ms: self.next_ready_in_ms() });
        }
        causes
    }

    /// When the next message becomes ready by itself; 0 if none does.
    fn next_ready_in_ms(self) -> u64 {
        let deadlines = self.queue.deliveries.values().filter_map(|delivery| delivery.deadline_ms);
        let timeouts = deadlines.map(|deadline_ms| deadline_ms.saturating_sub(self.now.log_ms));
        let delays = self.queue.delayed.iter().filter_map(|id| self.store.scheduled_in_ms(self.now, *id));
        // At least 1, because 0 would say that none does.
        timeouts.chain(delays).min().map_or(0, |in_ms| in_ms.max(1))
    }

    /// The limits that keep the queue from accepting messages.
    fn limits_reached(self) -> Vec<Cause> {
        let policy = self.queue.policy();
        let mut limits = Vec::new();
        if policy.overflow == Overflow::Reject {
            let (messages, bytes) = self.jobs.topics.bounded_size(self.queue);
            limits.push(("messages_max", messages, policy.messages_max));
            limits.push(("bytes_max", bytes, policy.bytes_max));
        }
        limits.push(("group", self.store.messages.len() as u64, self.store.capacity.messages_max as u64));
        let reached = limits.into_iter().filter(|(_, used, max)| *max > 0 && used >= max);
        reached.map(|(limit, used, max)| Cause::LimitReached { limit: limit.to_owned(), is: used, max }).collect()
    }

    fn message_causes(self, id: Index) -> Vec<Cause> {
        let queue = self.queue;
        let Some(state) = queue.state_of(id) else { return vec![Cause::NoMessage] };
        let cause = match state {
            MessageState::InFlight => self.in_flight(&queue.deliveries[id]),
            MessageState::Dead => {
                let dead = self.store.dead_letter(id);
                Cause::Dead { reason: dead.reason, note: dead.note.clone() }
            }
            MessageState::Delayed => match queue.deliveries.get(id).filter(|delivery| delivery.deadline_ms.is_some()) {
                Some(delivery) => {
                    Cause::BackingOff { due_in_ms: self.free_in_ms(delivery), deliveries: delivery.count }
                }
                None => Cause::Delayed { due_in_ms: self.store.scheduled_in_ms(self.now, id).unwrap_or(0) },
            },
            // A draining queue still delivers, so only a pause is a cause.
            MessageState::Ready if queue.flow() == Flow::Paused => return vec![Cause::Paused, self.ready_cause(id)],
            MessageState::Ready => self.ready_cause(id),
        };
        vec![cause]
    }

    /// The reason why a ready message waits.
    fn ready_cause(self, id: Index) -> Cause {
        let queue = self.queue;
        let Some(features) = queue.features.as_deref() else { return behind(queue.ready.below(id)) };
        if let Some(ahead) = choice::ahead(self.store, queue, id, self.now.log_ms) {
            return behind(ahead.of_other_lanes + ahead.of_other_tenants + ahead.in_line);
        }
        if queue.is_set_aside(id) {
            // `restriction_cause` takes the place of this one.
            return Cause::Next;
        }
        // It is in no lane, so it waits for another message with its key.
        let key = self.store.key_of(id).unwrap_or_default();
        let of_key = &features.keys[key];
        // A message in its back-off holds its key only if the key has an order to keep.
        let back_offs_hold_key = features.holders_max(key) == 1;
        let holder = of_key.holders.iter().find(|id| back_offs_hold_key || !of_key.backing_off.contains(id));
        // If no message holds the key, this one waits for the key's message that is in a lane, or else for its oldest.
        let Some(before) = holder.copied().or(of_key.candidate).or(of_key.ready.oldest()) else { return behind(0) };
        let delivery = queue.deliveries.get(before);
        Cause::HeldByKey {
            key: key.to_owned(),
            id: before,
            token: delivery.map_or(0, |delivery| delivery.token),
            consumer: delivery.map_or(String::new(), |delivery| delivery.consumer().to_owned()),
            since_ms: delivery.map_or(0, |delivery| self.since_ms(delivery)),
            free_in_ms: delivery.map_or(0, |delivery| self.free_in_ms(delivery)),
        }
    }

    fn consumer_causes(self, consumer: &str, waiters: Waiters) -> Vec<Cause> {
        let is_its_own = |delivery: &&Delivery| delivery.is_in_flight() && delivery.consumer() == consumer;
        let deliveries: Vec<&Delivery> = self.queue.deliveries.values().filter(is_its_own).collect();
        let mut causes = match waiters.consumer_since_ms {
            Some(since_ms) => [vec![Cause::Asks { since_ms }], self.queue_causes(waiters)].concat(),
            None if deliveries.is_empty() => vec![Cause::NoConsumer],
            // It has messages and asks for no more, as a subscriber does that has used up its prefetch (its credit).
            None => vec![Cause::NoCredit { holds: deliveries.len() as u64 }],
        };
        causes.extend(deliveries.into_iter().map(|delivery| self.in_flight(delivery)));
        causes
    }

    fn in_flight(self, delivery: &Delivery) -> Cause {
        Cause::InFlight {
            token: delivery.token,
            consumer: delivery.consumer().to_owned(),
            since_ms: self.since_ms(delivery),
            free_in_ms: self.free_in_ms(delivery),
            deliveries: delivery.count,
        }
    }

    /// How long ago a delivery was made; 0 if that is unknown, because the consumer gave no name.
    fn since_ms(self, delivery: &Delivery) -> u64 {
        let details = delivery.details.as_ref().filter(|details| details.since_ms > 0);
        details.map_or(0, |details| self.now.log_ms.saturating_sub(details.since_ms))
    }

    /// The time until a delivery times out, or until its back-off ends.
    fn free_in_ms(self, delivery: &Delivery) -> u64 {
        delivery.deadline_ms.map_or(0, |deadline_ms| deadline_ms.saturating_sub(self.now.log_ms))
    }
}
