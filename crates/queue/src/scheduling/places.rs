//! Where a ready message stands among the others: at the place of its id, unless it has *given way*.
//!
//! A message that returns from a consumer keeps its place, so that a retry does not wait for the whole backlog. If it
//! did so without end, one job that always fails would be all that a worker ever gets. So it goes behind the messages
//! that are ready if
//! - it has had [`DELIVERIES_IN_PLACE_MAX`] deliveries, and neither the message nor its queue sets `max_deliveries`,
//! - it was snoozed, which no maximum counts, or
//! - it has no key and a `Receive` has released it, or let a second delivery time out: clients of SQS release a job to
//!   get at the next one.
//!
//! A key with an order still offers its messages by their ids, so its later ones wait for the one that gave way.
//!
//! # Invariants
//! - The place of a message changes only while it is not ready.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_base::ids::Index;

use crate::inspect::queries::Instants;
use crate::state::State;
use crate::store::bitmap::Bitmap;

/// Enough for a passing fault. Replicas must agree on it: another number needs a new feature level.
pub(crate) const DELIVERIES_IN_PLACE_MAX: u32 = 3;

/// Lower places go first. Only that of a message that gave way is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Place {
    /// The id at which it stands, and how far behind the message with that id.
    at: Index,
    behind: u64,
    pub(crate) id: Index,
    /// Log time at which it gave way. Its ageing counts from then, or it would outrank all other priorities for ever.
    since_ms: u64,
}

impl Place {
    pub(crate) fn of(id: Index) -> Self {
        Self { at: id, behind: 0, id, since_ms: 0 }
    }

    pub(crate) fn gave_way(self) -> bool {
        self.behind > 0
    }
}

/// A set of places, in which a message at its own place costs a bit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Line {
    in_place: Bitmap,
    gave_way: BTreeSet<Place>,
}

impl Line {
    pub(crate) fn of(ids: &Bitmap) -> Self {
        Self { in_place: ids.clone(), gave_way: BTreeSet::new() }
    }

    pub(crate) fn len(&self) -> u64 {
        self.in_place.len() + self.gave_way.len() as u64
    }

    pub(crate) fn first(&self) -> Option<Place> {
        self.in_place.first().map(Place::of).into_iter().chain(self.gave_way.first().copied()).min()
    }

    pub(crate) fn last(&self) -> Option<Place> {
        self.in_place.before(Index::MAX).map(Place::of).max(self.gave_way.last().copied())
    }

    pub(crate) fn contains(&self, place: Place) -> bool {
        if place.gave_way() { self.gave_way.contains(&place) } else { self.in_place.contains(place.id) }
    }

    /// Returns whether the place is new.
    pub(crate) fn insert(&mut self, place: Place) -> bool {
        if place.gave_way() { self.gave_way.insert(place) } else { self.in_place.insert(place.id) }
    }

    /// Returns whether the place was there.
    pub(crate) fn remove(&mut self, place: Place) -> bool {
        if place.gave_way() { self.gave_way.remove(&place) } else { self.in_place.remove(place.id) }
    }

    /// Number of lower places. Takes time in proportion to them.
    pub(crate) fn below(&self, place: Place) -> u64 {
        let in_place = self.in_place.below(place.at.saturating_add(place.gave_way().into()));
        in_place + self.gave_way.range(..place).count() as u64
    }
}

/// The ready messages of one key, by id and by place. A [`Line`] would be too large for the many keys with one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyLine {
    in_place: BTreeSet<Index>,
    /// None while no message has given way.
    gave_way: Option<Box<GaveWay>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct GaveWay {
    by_id: BTreeMap<Index, Place>,
    places: BTreeSet<Place>,
}

impl KeyLine {
    pub(crate) fn is_empty(&self) -> bool {
        self.in_place.is_empty() && self.gave_way.is_none()
    }

    pub(crate) fn oldest(&self) -> Option<Index> {
        self.gave_way.iter().flat_map(|it| it.by_id.keys().next()).chain(self.in_place.first()).min().copied()
    }

    pub(crate) fn first(&self) -> Option<Place> {
        let gave_way = self.gave_way.iter().flat_map(|it| it.places.first().copied());
        gave_way.chain(self.in_place.first().copied().map(Place::of)).min()
    }

    pub(crate) fn last(&self) -> Option<Place> {
        let gave_way = self.gave_way.as_ref().and_then(|it| it.places.last().copied());
        gave_way.max(self.in_place.last().copied().map(Place::of))
    }

    pub(crate) fn insert(&mut self, place: Place) {
        if place.gave_way() {
            let gave_way = self.gave_way.get_or_insert_default();
            gave_way.by_id.insert(place.id, place);
            gave_way.places.insert(place);
        } else {
            self.in_place.insert(place.id);
        }
    }

    pub(crate) fn remove(&mut self, id: Index) {
        self.in_place.remove(&id);
        if let Some(gave_way) = &mut self.gave_way
            && let Some(place) = gave_way.by_id.remove(&id)
        {
            gave_way.places.remove(&place);
            self.gave_way.take_if(|gave_way| gave_way.places.is_empty());
        }
    }
}

impl State {
    pub(crate) fn place_of(&self, id: Index) -> Place {
        self.places.get(&id).copied().unwrap_or(Place::of(id))
    }

    /// For how long a message has stood at its place.
    pub(crate) fn waited_ms(&self, place: Place, log_ms: u64) -> u64 {
        log_ms.saturating_sub(self.messages[place.id].enqueued_ms.max(place.since_ms))
    }

    /// [`State::requeue`] for a message that a consumer has had.
    pub(crate) fn requeue_tried(&mut self, id: Index, now: Instants) {
        let slot = self.messages[id].slot;
        if !self.old_rules && self.queues[slot].ready.len() > 0 && self.gives_way(id) {
            let (own, key) = (self.place_of(id), self.key_of(id));
            // The lanes lack the messages that wait for their keys.
            let newest = self.queues[slot].ready.before(Index::MAX).map(Place::of);
            let features = self.enable_features(slot);
            let of_key = key.and_then(|key| features.keys.get(&key)?.ready.last());
            let last = [newest, of_key, features.lanes.last()].into_iter().flatten().fold(own, Place::max);
            self.places.insert(id, Place { at: last.at, behind: last.behind + 1, id, since_ms: now.log_ms });
        }
        self.requeue(id, now);
    }

    fn gives_way(&self, id: Index) -> bool {
        let queue = &self.queues[self.messages[id].slot];
        let (delivery, attributes) = (&queue.deliveries[id], self.attributes.get(&id));
        let max = attributes.map_or(queue.policy().max_deliveries, |of| of.max_deliveries(queue.policy()));
        let has_key = attributes.is_some_and(|of| !of.key.is_empty());
        let is_snoozed = delivery.details.as_ref().is_some_and(|details| details.snoozed);
        // One without a delivery left dies when a consumer reaches it, which should be soon.
        let is_released = delivery.reception().is_some() && !delivery.is_void() && !self.deliveries_exhausted(id);
        is_snoozed || (is_released && !has_key) || (max == 0 && delivery.count >= DELIVERIES_IN_PLACE_MAX)
    }
}
