//! Sorts the messages of one queue: the dead ones by reason and note, and those in flight by consumer.
//!
//! Nothing is indexed for that. A read looks at [`MESSAGES_EXAMINED_MAX`] messages, and says if there are more.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use trine_base::ids::Index;
use trine_protocol::Error;
use trine_protocol::cause::{cause_of, has_cause};
use trine_protocol::limits::{CONSUMERS_LISTED_MAX, DEAD_GROUPS_MAX, MESSAGES_EXAMINED_MAX};
use trine_protocol::queue::{
    ConsumerLine, Consumers, DeadCounted, DeadFound, DeadGroup, DeadLetter, FindDead, MessageState,
};

use crate::state::State;
use crate::store::delivery::Delivery;
use crate::store::queues::Queue;

/// Ids that a group of dead messages names.
const EXAMPLES_MAX: usize = 10;

impl State {
    /// The newest dead messages by reason and note. Their times are elapsed times.
    ///
    /// # Errors
    /// `QueuePartitioned`.
    pub fn count_dead(&self, queue: &str) -> Result<DeadCounted, Error> {
        let Some(slot) = self.find_unpartitioned(queue)? else { return Ok(DeadCounted::default()) };
        let dead = &self.queues[slot].dead;
        let mut by_cause = BTreeMap::new();
        for id in dead.iter().rev().take(MESSAGES_EXAMINED_MAX) {
            let DeadLetter { reason, note, since_ms } = self.dead_letter(*id);
            let empty = || DeadGroup { reason: *reason, note: note.clone(), count: 0, newest_ms: 0, ids: Vec::new() };
            let cause = if self.old_rules { note.clone() } else { cause_of(note) };
            let group = by_cause.entry((*reason, cause.clone())).or_insert_with(empty);
            if group.note != *note {
                group.note = cause;
            }
            group.count += 1;
            group.newest_ms = group.newest_ms.max(*since_ms);
            group.ids.extend((group.ids.len() < EXAMPLES_MAX).then_some(*id));
        }
        let mut groups = Vec::from_iter(by_cause.into_values());
        groups.sort_by_key(|group| Reverse((group.count, group.newest_ms)));
        let more = dead.len() > MESSAGES_EXAMINED_MAX || groups.len() > DEAD_GROUPS_MAX;
        groups.truncate(DEAD_GROUPS_MAX);
        Ok(DeadCounted { groups, more })
    }

    /// Answers a [`FindDead`].
    ///
    /// # Errors
    /// `QueuePartitioned`.
    pub fn find_dead(&self, find: &FindDead) -> Result<DeadFound, Error> {
        let mut found = DeadFound::default();
        let Some(slot) = self.find_unpartitioned(&find.queue)? else { return Ok(found) };
        let mut through = find.after;
        for (looks, id) in self.queues[slot].in_state(MessageState::Dead, find.after).enumerate() {
            let dead = self.dead_letter(id);
            let matches = find.reason.is_none_or(|reason| reason == dead.reason)
                && find.note.as_ref().is_none_or(|note| self.has_note(id, note));
            if looks == MESSAGES_EXAMINED_MAX || (matches && found.ids.len() >= find.count_max.max(1) as usize) {
                found.next = Some(through);
                break;
            }
            found.ids.extend(matches.then_some(id));
            through = id;
        }
        Ok(found)
    }

    /// Whether a dead message is in the group that [`State::count_dead`] gives this note.
    pub(crate) fn has_note(&self, id: Index, note: &str) -> bool {
        let own = &self.dead_letter(id).note;
        if self.old_rules { own == note } else { has_cause(own, note) }
    }

    pub(crate) fn dead_letter(&self, id: Index) -> &DeadLetter {
        self.attributes.get(&id).and_then(|it| it.dead.as_ref()).expect("a dead message has its reason")
    }

    /// The consumers of a queue. `waiting` has the consumer of each dequeue that waits at it.
    ///
    /// # Errors
    /// `QueuePartitioned`.
    pub fn consumers(&self, queue: &str, waiting: &[&str]) -> Result<Consumers, Error> {
        let mut by_name = BTreeMap::<&str, ConsumerLine>::new();
        let mut uncounted = 0;
        if let Some(slot) = self.find_unpartitioned(queue)? {
            uncounted = self.queues[slot].in_flight;
            for delivery in self.flights(&self.queues[slot]).take(uncounted as usize) {
                by_name.entry(delivery.consumer()).or_default().in_flight += 1;
                uncounted -= 1;
            }
        }
        waiting.iter().for_each(|consumer| by_name.entry(consumer).or_default().waiting += 1);
        let more = uncounted > 0 || by_name.len() > CONSUMERS_LISTED_MAX;
        let lines = by_name.into_iter().take(CONSUMERS_LISTED_MAX);
        let lines = lines.map(|(consumer, line)| ConsumerLine { consumer: consumer.to_owned(), ..line });
        Ok(Consumers { consumers: lines.collect(), more })
    }

    /// The deliveries in flight, found in the shorter of two tables: a queue's deliveries include those of its dead
    /// messages, and the deadlines those of other queues.
    fn flights<'a>(&'a self, queue: &'a Queue) -> impl Iterator<Item = &'a Delivery> {
        let deadlines = &self.timers.deadlines;
        let candidates: Box<dyn Iterator<Item = Option<&Delivery>>> = match queue.deliveries.len() <= deadlines.len() {
            true => Box::new(queue.deliveries.values().rev().map(Some)),
            false => Box::new(deadlines.ids().map(|id| queue.deliveries.get(id))),
        };
        candidates.take(MESSAGES_EXAMINED_MAX).flatten().filter(|delivery| delivery.is_in_flight())
    }
}
