//! Explains why a queue, a message or a consumer does not move.
//!
//! Everything that can hold a message up is in the state machine: the flow, the limits, the key and its holder, the
//! timers. Only the leader knows which dequeues wait for messages; it passes that in as [`Demand`].

use trine_base::ids::Index;
use trine_protocol::limits::CAUSES_MAX;
use trine_protocol::queue::{About, Cause, ExplainedQueue, Flow, FurtherCause, MessageState, Overflow};
use trine_protocol::words::{counted, span};

use super::queries::Instants;
use crate::scheduling::lanes::Ahead;
use crate::scheduling::order::tenant_of;
use crate::state::State;
use crate::store::delivery::Delivery;
use crate::store::queues::Queue;
use crate::store::table::Slot;

/// The dequeues that wait for messages of the explained queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// Number of waiting dequeues.
    pub waiting: u64,
    /// For how many milliseconds the explained consumer has been waiting; None if it does not wait.
    pub consumer_since_ms: Option<u64>,
}

impl State {
    /// Explains a queue, a message or a consumer.
    pub fn explain(&self, now: Instants, queue: &str, about: &About, demand: Demand) -> ExplainedQueue {
        let mut causes = match (self.queues.find(queue), about) {
            (Some(slot), About::Queue) => self.queue_causes(now, slot, demand),
            (Some(slot), About::Message(id)) => self.message_causes(now, slot, *id),
            (Some(slot), About::Consumer(consumer)) => self.consumer_causes(now, slot, consumer, demand),
            (None, About::Consumer(_)) => {
                let asks = demand.consumer_since_ms.map(|since_ms| Cause::Asks { since_ms });
                asks.into_iter().chain([Cause::NoQueue]).collect()
            }
            (None, _) => vec![Cause::NoQueue],
        };
        causes.truncate(CAUSES_MAX);
        let slot = self.queues.find(queue);
        let mut further = slot.map_or_else(Vec::new, |slot| self.further_causes(now, slot, about, &mut causes));
        further.extend(self.moved_cause(queue, about));
        if let Some(slot) = slot.filter(|_| *about == About::Queue) {
            further.extend(self.failure_causes(now, slot));
        }
        // A pause outlasts any limit.
        let is_idle = matches!(causes.first(), None | Some(Cause::NothingReady { .. }));
        let first =
            further.first().filter(|first| !causes.contains(&Cause::Paused) && (is_idle || first.kind != "Retrying"));
        let first = first.map(|cause| cause.sentence.clone());
        let summary = first.or_else(|| causes.first().map(Cause::to_string));
        further.extend(slot.into_iter().flat_map(|slot| self.order_causes(now, slot, about)));
        further.extend(slot.into_iter().flat_map(|slot| self.remarks(slot, about)));
        further.extend((*about == About::Queue).then(|| self.refused_schedule(queue)).flatten());
        ExplainedQueue { summary: summary.unwrap_or_else(|| "nothing holds it up".to_owned()), causes, further }
    }

    /// The causes that jobs add. Removes those of `causes` that they make wrong.
    fn further_causes(&self, now: Instants, slot: Slot, about: &About, causes: &mut Vec<Cause>) -> Vec<FurtherCause> {
        let queue = &self.queues[slot];
        let further = match (about, causes.last()) {
            (About::Message(id), Some(Cause::Delayed { due_in_ms } | Cause::BackingOff { due_in_ms, .. })) => {
                Vec::from_iter(self.delay_cause(slot, *id, *due_in_ms))
            }
            (About::Message(id), _) if queue.ready.contains(*id) => self.limit_causes_of(now, slot, *id),
            (About::Message(_), _) | (_, Some(Cause::NoConsumer)) => Vec::new(),
            (About::Queue | About::Consumer(_), _) if queue.ready.len() == 0 => Vec::new(),
            (About::Queue | About::Consumer(_), _) => self.limit_causes(now, slot),
        };
        causes.retain(|cause| match cause {
            _ if further.is_empty() => true,
            Cause::Next | Cause::Delayed { .. } | Cause::BackingOff { .. } => false,
            Cause::HeldByKey { key, .. } => queue.features.as_ref().is_some_and(|it| it.is_key_at_max(key)),
            Cause::NobodyAsks { .. } => self.deliverable(&queue.name) > 0,
            Cause::HeldByKeys { .. } => queue.features.as_ref().is_some_and(|it| {
                it.keys.iter().any(|(key, of_key)| !of_key.ready.is_empty() && it.is_key_at_max(key))
            }),
            _ => true,
        });
        further
    }

    fn queue_causes(&self, now: Instants, slot: Slot, demand: Demand) -> Vec<Cause> {
        let queue = &self.queues[slot];
        let mut causes: Vec<Cause> = flow_cause(queue).into_iter().collect();
        causes.extend(self.limits_reached(queue));
        let ready = queue.ready.len();
        let deliverable = queue.deliverable();
        if deliverable < ready {
            let keys = queue.features.iter().flat_map(|features| features.keys.values());
            let keys = keys.filter(|key| key.candidate.is_none() && !key.ready.is_empty()).count() as u64;
            causes.push(Cause::HeldByKeys { messages: ready - deliverable, keys });
        }
        if deliverable > 0 && demand.waiting == 0 && queue.flow() != Flow::Paused {
            causes.push(Cause::NobodyAsks { ready: deliverable });
        }
        if ready == 0 {
            causes.push(Cause::NothingReady { in_ms: self.next_ready_in_ms(now, queue) });
        }
        causes
    }

    /// When the next message becomes ready by itself; 0 if none does.
    fn next_ready_in_ms(&self, now: Instants, queue: &Queue) -> u64 {
        let deadlines = queue.deliveries.values().filter_map(|delivery| delivery.deadline_ms);
        let deadlines = deadlines.map(|deadline_ms| deadline_ms.saturating_sub(now.log_ms));
        let schedules = queue.delayed.iter().filter_map(|id| self.scheduled_in_ms(now, self.attributes.get(id)?));
        deadlines.chain(schedules).min().map_or(0, |in_ms| in_ms.max(1))
    }

    fn limits_reached(&self, queue: &Queue) -> Vec<Cause> {
        let policy = queue.policy();
        let mut causes = Vec::new();
        let mut check = |limit: &str, is: u64, max: u64| {
            if max > 0 && is >= max {
                causes.push(Cause::LimitReached { limit: limit.to_owned(), is, max });
            }
        };
        if policy.overflow == Overflow::Reject {
            check("messages_max", queue.len(), policy.messages_max);
            check("bytes_max", queue.bytes, policy.bytes_max);
        }
        check("group", self.messages.len() as u64, self.limits.messages_max as u64);
        causes
    }

    fn message_causes(&self, now: Instants, slot: Slot, id: Index) -> Vec<Cause> {
        let queue = &self.queues[slot];
        if self.messages.get(id).is_none_or(|message| message.slot != slot) {
            return vec![Cause::NoMessage];
        }
        let state = queue.state_of(id).expect("a message is in a state");
        let message = self.peeked_message(now, slot, id, state);
        let due_in_ms = message.due_in_ms;
        match state {
            MessageState::InFlight => vec![in_flight(now, &queue.deliveries[id])],
            MessageState::Dead => {
                let dead = message.dead.expect("a dead message has its reason");
                vec![Cause::Dead { reason: dead.reason, note: dead.note }]
            }
            MessageState::Delayed => {
                let backs_off = queue.deliveries.get(id).is_some_and(|delivery| delivery.deadline_ms.is_some());
                match backs_off {
                    true => vec![Cause::BackingOff { due_in_ms, deliveries: message.deliveries }],
                    false => vec![Cause::Delayed { due_in_ms }],
                }
            }
            MessageState::Ready => {
                // A draining queue still delivers.
                let paused = flow_cause(queue).filter(|cause| *cause != Cause::Draining);
                paused.into_iter().chain([self.ready_cause(now, slot, id)]).collect()
            }
        }
    }

    /// What goes before a message. None if it is in no lane.
    fn ahead(&self, now: Instants, slot: Slot, id: Index) -> Option<Ahead> {
        let features = self.queues[slot].features.as_deref()?;
        let (attributes, place) = (self.attributes.get(&id), self.place_of(id));
        let message = (attributes.map_or(0, |it| it.priority), tenant_of(attributes), place);
        let waited_ms = |place| self.waited_ms(place, now.log_ms);
        let is_in_lane = features.lanes.contains(message.0, place);
        is_in_lane.then(|| features.lanes.ahead(message, self.choice(features), waited_ms))
    }

    /// Why later messages go before a ready one, or before the oldest ready one of a queue.
    fn order_causes(&self, now: Instants, slot: Slot, about: &About) -> Vec<FurtherCause> {
        let queue = &self.queues[slot];
        let (id, it) = match (about, queue.ready.first()) {
            (About::Message(id), _) if queue.ready.contains(*id) => (*id, "it".to_owned()),
            (About::Queue, Some(id)) => (id, format!("the oldest ready message, {id},")),
            _ => return Vec::new(),
        };
        let Some(Ahead { of_other_lanes, of_other_tenants, in_line }) = self.ahead(now, slot, id) else {
            return Vec::new();
        };
        let messages = |count| counted(count, "message", "messages");
        let priority = match queue.policy().ageing_ms {
            0 => "of a higher priority, and any that come: the queue has no ageing".to_owned(),
            ms => format!("of a higher priority, and rises by one each {}", span(ms.into())),
        };
        let turn = match tenant_of(self.attributes.get(&id)) {
            "" => "the messages without a tenant".to_owned(),
            tenant => format!("tenant '{tenant}'"),
        };
        let gave_way = if self.place_of(id).gave_way() { in_line } else { 0 };
        let causes = [
            ("Priority", of_other_lanes, format!("is behind {} {priority}", messages(of_other_lanes))),
            (
                "Turn",
                of_other_tenants,
                format!("needs a turn of {turn}, after about {} of other tenants", messages(of_other_tenants)),
            ),
            ("GaveWay", gave_way, format!("has returned from a consumer, and is behind {}", messages(gave_way))),
        ];
        let cause = |(kind, _, why): (&str, u64, String)| FurtherCause {
            kind: kind.to_owned(),
            sentence: format!("{it} {why}"),
            ends_in_ms: 0,
        };
        causes.into_iter().filter(|(_, messages, _)| *messages > 0).map(cause).collect()
    }

    /// The reason why a ready message waits.
    fn ready_cause(&self, now: Instants, slot: Slot, id: Index) -> Cause {
        let queue = &self.queues[slot];
        let Some(features) = queue.features.as_deref() else { return behind(queue.ready.below(id)) };
        if let Some(ahead) = self.ahead(now, slot, id) {
            return behind(ahead.of_other_lanes + ahead.of_other_tenants + ahead.in_line);
        }
        let attributes = self.attributes.get(&id).cloned().unwrap_or_default();
        let key = &features.keys[&attributes.key];
        let has_order = features.holders_max(&attributes.key) == 1;
        let holder = key.holders.iter().find(|id| has_order || !key.yielding.contains(id));
        let Some(holder) = holder.copied().or(key.candidate).or(key.ready.oldest()) else { return behind(0) };
        let delivery = queue.deliveries.get(holder);
        Cause::HeldByKey {
            key: attributes.key,
            id: holder,
            token: delivery.map_or(0, |delivery| delivery.token),
            consumer: delivery.map_or(String::new(), |delivery| delivery.consumer().to_owned()),
            since_ms: delivery.map_or(0, |delivery| since_ms(now, delivery)),
            free_in_ms: delivery.map_or(0, |delivery| free_in_ms(now, delivery)),
        }
    }

    fn consumer_causes(&self, now: Instants, slot: Slot, consumer: &str, demand: Demand) -> Vec<Cause> {
        let queue = &self.queues[slot];
        let held: Vec<&Delivery> = queue
            .deliveries
            .values()
            .filter(|delivery| delivery.is_in_flight() && delivery.consumer() == consumer)
            .collect();
        let mut causes = match demand.consumer_since_ms {
            Some(since_ms) => {
                let mut causes = vec![Cause::Asks { since_ms }];
                causes.extend(self.queue_causes(now, slot, demand));
                causes
            }
            None if held.is_empty() => vec![Cause::NoConsumer],
            None => vec![Cause::NoCredit { holds: held.len() as u64 }],
        };
        causes.extend(held.into_iter().map(|delivery| in_flight(now, delivery)));
        causes
    }
}

fn flow_cause(queue: &Queue) -> Option<Cause> {
    match queue.flow() {
        Flow::Open => None,
        Flow::Paused => Some(Cause::Paused),
        Flow::Draining => Some(Cause::Draining),
    }
}

fn behind(messages: u64) -> Cause {
    if messages == 0 { Cause::Next } else { Cause::Behind { messages } }
}

fn in_flight(now: Instants, delivery: &Delivery) -> Cause {
    Cause::InFlight {
        token: delivery.token,
        consumer: delivery.consumer().to_owned(),
        since_ms: since_ms(now, delivery),
        free_in_ms: free_in_ms(now, delivery),
        deliveries: delivery.count,
    }
}

/// How long ago a delivery was made; 0 if that is unknown, because the consumer gave no name.
fn since_ms(now: Instants, delivery: &Delivery) -> u64 {
    let details = delivery.details.as_ref().filter(|details| details.since_ms > 0);
    details.map_or(0, |details| now.log_ms.saturating_sub(details.since_ms))
}

fn free_in_ms(now: Instants, delivery: &Delivery) -> u64 {
    delivery.deadline_ms.map_or(0, |deadline_ms| deadline_ms.saturating_sub(now.log_ms))
}
