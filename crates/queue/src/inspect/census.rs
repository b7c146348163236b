//! Sorts the messages of one queue: the dead ones by reason and note, and those in flight by consumer.
//!
//! Nothing is indexed for that. A read scans [`MESSAGES_EXAMINED_MAX`] messages, and says if there are more.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use trine_protocol::Error;
use trine_protocol::cause::cause_of;
use trine_protocol::limits::{CONSUMERS_LISTED_MAX, DEAD_GROUPS_MAX, MESSAGES_EXAMINED_MAX};
use trine_protocol::queue::{
    ConsumerLine, Consumers, DeadCounted, DeadFound, DeadGroup, DeadLetter, FindDead, MessageState,
};
use trine_protocol::small_code::SharedSort;

use crate::store::Store;
use crate::store::delivery::Delivery;
use crate::store::queues::Queue;

/// Ids that a group of dead messages names.
const EXAMPLES_MAX: usize = 10;

pub(crate) fn count_dead(store: &Store, queue: &str) -> Result<DeadCounted, Error> {
    let Some(slot) = store.find_unpartitioned(queue)? else { return Ok(DeadCounted::default()) };
    let dead = &store.queues[slot].dead;
    let mut by_cause = BTreeMap::new();
    for id in dead.iter().rev().take(MESSAGES_EXAMINED_MAX) {
        let DeadLetter { reason, note, since_ms } = store.dead_letter(*id);
        let cause = if store.rules.groups_dead_by_cause { cause_of(note) } else { note.clone() };
        let new_group = || DeadGroup { reason: *reason, note: note.clone(), count: 0, newest_ms: 0, ids: Vec::new() };
        let group = by_cause.entry((*reason, cause.clone())).or_insert_with(new_group);
        // A group shows the exact note for as long as all its messages have the same one.
        if group.note != *note {
            group.note = cause;
        }
        group.count += 1;
        group.newest_ms = group.newest_ms.max(*since_ms);
        if group.ids.len() < EXAMPLES_MAX {
            group.ids.push(*id);
        }
    }
    let mut groups: Vec<DeadGroup> = by_cause.into_values().collect();
    groups.shared_sort_by_key(|group| Reverse((group.count, group.newest_ms)));
    let more = dead.len() > MESSAGES_EXAMINED_MAX || groups.len() > DEAD_GROUPS_MAX;
    groups.truncate(DEAD_GROUPS_MAX);
    Ok(DeadCounted { groups, more })
}

pub(crate) fn find_dead(store: &Store, find: &FindDead) -> Result<DeadFound, Error> {
    let mut found = DeadFound::default();
    let Some(slot) = store.find_unpartitioned(&find.queue)? else { return Ok(found) };
    let mut last_scanned = find.after;
    for (scanned, id) in store.queues[slot].in_state(MessageState::Dead, find.after).enumerate() {
        let matches = find.reason.is_none_or(|reason| reason == store.dead_letter(id).reason)
            && find.note.as_ref().is_none_or(|note| store.has_note(id, note));
        let is_one_too_many = matches && found.ids.len() >= find.count_max.max(1) as usize;
        if scanned == MESSAGES_EXAMINED_MAX || is_one_too_many {
            found.next = Some(last_scanned);
            break;
        }
        if matches {
            found.ids.push(id);
        }
        last_scanned = id;
    }
    Ok(found)
}

pub(crate) fn consumers(store: &Store, queue: &str, waiting: &[&str]) -> Result<Consumers, Error> {
    let mut by_name = BTreeMap::<&str, ConsumerLine>::new();
    let mut uncounted = 0;
    if let Some(slot) = store.find_unpartitioned(queue)? {
        let queue = &store.queues[slot];
        uncounted = queue.in_flight;
        for delivery in in_flight(store, queue).take(queue.in_flight as usize) {
            by_name.entry(delivery.consumer()).or_default().in_flight += 1;
            uncounted -= 1;
        }
    }
    for consumer in waiting {
        by_name.entry(consumer).or_default().waiting += 1;
    }
    let more = uncounted > 0 || by_name.len() > CONSUMERS_LISTED_MAX;
    let listed = by_name.into_iter().take(CONSUMERS_LISTED_MAX);
    let consumers = listed.map(|(consumer, line)| ConsumerLine { consumer: consumer.to_owned(), ..line }).collect();
    Ok(Consumers { consumers, more })
}

/// The deliveries in flight, found in the shorter of two tables: a queue's deliveries include those of its dead
/// messages, and the timeouts those of other queues.
fn in_flight<'a>(store: &'a Store, queue: &'a Queue) -> impl Iterator<Item = &'a Delivery> {
    let timeouts = &store.timers.timeouts;
    let candidates: Box<dyn Iterator<Item = Option<&Delivery>>> = if queue.deliveries.len() <= timeouts.len() {
        Box::new(queue.deliveries.values().rev().map(Some))
    } else {
        Box::new(timeouts.ids().map(|id| queue.deliveries.get(id)))
    };
    candidates.take(MESSAGES_EXAMINED_MAX).flatten().filter(|delivery| delivery.is_in_flight())
}
