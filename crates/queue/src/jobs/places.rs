//! The place of a job that was cancelled, purged, or deleted by an old handle while it ran.
//!
//! The message is gone at once, but its worker goes on until it notices. So the job keeps its [`Place`] until the
//! worker returns the receipt, in whichever way, or the visibility timeout ends. That command is refused as for any
//! message that is gone, which is how a worker learns of the cancel.
//!
//! - A place counts in the maximums in flight of its queue, key and tenant, and so keeps the order of its key.
//! - The unique key is free, because a sender who cancels and sends again must not be told "duplicate". The new job is
//!   delayed until the place is free, unless the order of a key decides when it runs.
//! - Deleting a queue frees its places, like its gates.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_base::ids::Index;
use trine_base::ledger::{Identity, Table};
use trine_protocol::queue::{Ack, AckWhich, JobState, LimitBy, Receipt};

use super::gates::GateKey;
use super::{ENDINGS_MAX, FOR_MEMBERS_MS};
use crate::state::State;
use crate::store::table::Slot;
use crate::{Command, ONLY_UNREPEATED};

/// The queue and the id of the job.
pub(super) type PlaceKey = (String, Index);

/// A group has up to [`ENDINGS_MAX`], and evicts them like endings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    token: u64,
    /// Log time at which the delivery would have timed out.
    until_ms: u64,
    /// The queue, the key and the tenant that it counts for.
    subjects: Vec<(LimitBy, String)>,
    /// Empty for none.
    unique: String,
    /// The job with the same unique key that is delayed for it; 0 for none.
    pub(super) next: Index,
    /// The sender of the job.
    identity: Identity,
}

super::lasting!(Place);

/// The indexes of the places.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Taken {
    counts: BTreeMap<GateKey, u32>,
    /// Queue, unique key and id.
    uniques: BTreeSet<(String, String, Index)>,
}

impl Taken {
    pub(super) fn of<'a>(places: impl Iterator<Item = (&'a PlaceKey, &'a Place)>) -> Self {
        let mut taken = Self::default();
        places.for_each(|(key, place)| taken.add(key, place));
        taken
    }

    fn add(&mut self, (queue, id): &PlaceKey, place: &Place) {
        for (by, subject) in &place.subjects {
            *self.counts.entry((queue.clone(), *by, subject.clone())).or_default() += 1;
        }
        if !place.unique.is_empty() {
            self.uniques.insert((queue.clone(), place.unique.clone(), *id));
        }
    }

    /// The keys or tenants of a queue that have places.
    pub(super) fn subjects<'a>(&'a self, queue: &'a str, by: LimitBy) -> impl Iterator<Item = &'a String> {
        let keys = self.counts.range((queue.to_owned(), by, String::new())..).map(|(key, _)| key);
        keys.take_while(move |key| key.0 == queue && key.1 == by).map(|key| &key.2)
    }
}

impl State {
    /// Removes a message that its worker has not finished. If it is in flight under a limit, it keeps its place.
    pub(crate) fn take_away(&mut self, id: Index, end: JobState) {
        if let Some(place) = self.place_to_keep(id).filter(|_| !self.old_rules) {
            if self.jobs.places.len() >= ENDINGS_MAX {
                let largest = self.jobs.places.ledger.largest(Table::Endings, self.jobs.places.len());
                let first = self.jobs.places.first_of(largest, PlaceKey::default());
                first.inspect(|key| self.free_place(key));
            }
            let key = (self.queues[self.messages[id].slot].name.to_string(), id);
            self.jobs.taken.add(&key, &place);
            self.jobs.places.insert(key, place);
        }
        self.remove_message(id, end);
    }

    fn place_to_keep(&self, id: Index) -> Option<Place> {
        let slot = self.messages[id].slot;
        let queue = &self.queues[slot];
        let delivery = queue.deliveries.get(id).filter(|delivery| delivery.is_in_flight())?;
        let unique = self.jobs.jobs.get(&id).map(|job| job.unique.clone()).unwrap_or_default();
        if queue.limits().in_flight_max == 0 && self.key_of(id).is_none() && unique.is_empty() {
            return None;
        }
        let gates = [LimitBy::Queue, LimitBy::Key, LimitBy::Tenant].map(|by| self.gate_key(slot, id, by));
        let subjects = gates.into_iter().flatten().map(|(_, by, subject)| (by, subject)).collect();
        let (token, until_ms) = (delivery.token, delivery.deadline_ms?);
        Some(Place { token, until_ms, subjects, unique, next: 0, identity: self.sender_of(id) })
    }

    pub(super) fn free_place(&mut self, key: &PlaceKey) {
        let Some(Place { subjects, unique, next, .. }) = self.jobs.places.remove(key) else { return };
        self.jobs.taken.uniques.remove(&(key.0.clone(), unique, key.1));
        for (by, subject) in subjects {
            let gate = (key.0.clone(), by, subject);
            let count = self.jobs.taken.counts.get_mut(&gate).expect("it was counted");
            *count -= 1;
            if *count == 0 {
                self.jobs.taken.counts.remove(&gate);
            }
            self.follow_gate(&gate);
        }
        if self.has_no_end(next) {
            self.end_delay(next);
        }
    }

    /// Frees the places of the deliveries that a command returns.
    pub(crate) fn note_reports(&mut self, command: &Command) {
        let one = std::slice::from_ref;
        let (queue, receipts) = match command {
            _ if self.jobs.places.len() == 0 => return,
            Command::Ack(Ack { queue, which: AckWhich::Receipt { id, token }, .. }) => {
                return self.note_report(queue, Receipt { id: *id, token: *token });
            }
            Command::Retime(retime) => {
                let released = retime.timeouts.iter().filter(|timeout| timeout.visibility_ms == 0);
                return released.for_each(|timeout| self.note_report(&retime.queue, timeout.receipt));
            }
            Command::AckMany(it) => (&it.queue, &it.receipts[..]),
            Command::AckBatch(it) => (&it.queue, &it.receipts[..]),
            Command::AckAndDequeue(it) => (&it.ack.queue, &it.ack.receipts[..]),
            // A worker may have got the same delivery in another answer.
            Command::GiveBack(it) if it.receipts.first() == Some(&ONLY_UNREPEATED) => return,
            Command::GiveBack(it) => (&it.queue, &it.receipts[..]),
            Command::Nack(it) => (&it.queue, one(&it.receipt)),
            Command::Snooze(it) => (&it.queue, one(&it.receipt)),
            _ => return,
        };
        receipts.iter().for_each(|receipt| self.note_report(queue, *receipt));
    }

    /// Frees the place of this delivery, if it has one: its worker has stopped.
    pub fn note_report(&mut self, queue: &str, receipt: Receipt) {
        let key = || (queue.to_owned(), receipt.id);
        if self.jobs.places.find(key).is_some_and(|place| place.token == receipt.token) {
            self.free_place(&key());
        }
    }

    /// Whether any job of the group keeps its place.
    pub(crate) fn has_places(&self) -> bool {
        self.jobs.places.len() > 0
    }

    /// The places that count for a queue, a key or a tenant.
    pub(crate) fn places(&self, slot: Slot, by: LimitBy, subject: &str) -> u32 {
        let key = || (self.queues[slot].name.to_string(), by, subject.to_owned());
        self.has_places().then(key).and_then(|key| self.jobs.taken.counts.get(&key)).copied().unwrap_or(0)
    }

    /// The tenants of a queue that have places.
    pub(crate) fn tenants_with_places(&self, queue: &str) -> Vec<String> {
        self.jobs.taken.subjects(queue, LimitBy::Tenant).cloned().collect()
    }

    /// Whether a key is at its maximum, and has places.
    pub(super) fn is_key_taken(&self, slot: Slot, key: &str) -> bool {
        let places = self.places(slot, LimitBy::Key, key) as usize;
        self.queues[slot].features.as_deref().filter(|_| places > 0).is_some_and(|features| {
            let max = features.holders_max(key);
            places + features.keys.get(key).map_or(0, |of_key| of_key.load(max)) >= max
        })
    }

    /// The place of an earlier job with the unique key of this one.
    pub(super) fn place_before(&self, slot: Slot, id: Index) -> Option<PlaceKey> {
        let unique = &self.jobs.jobs.get(&id).filter(|_| self.has_places())?.unique;
        let with = |id| (self.queues[slot].name.to_string(), unique.clone(), id);
        self.jobs.taken.uniques.range(with(0)..=with(Index::MAX)).next().map(|(queue, _, id)| (queue.clone(), *id))
    }

    /// Delays a ready job while an earlier one with its unique key keeps its place, or holds the key. Behind a place, a
    /// job in the order of a key stays ready, because later ones would pass a delayed one.
    pub(crate) fn wait_for_place(&mut self, slot: Slot, id: Index) {
        let queue = &self.queues[slot];
        if !queue.ready.contains(id) {
            return;
        }
        if self.followed_by(id).is_none() {
            let is_in_order = || self.key_of(id).is_some() && queue.policy().key_in_flight_max <= 1;
            let Some(key) = self.place_before(slot, id).filter(|_| !is_in_order()) else { return };
            self.jobs.places.update(&key, |place| place.next = id);
        }
        self.leave_ready(slot, id);
        self.attributes.or_default(&id).due_ms = Some(FOR_MEMBERS_MS);
        self.make_ready_at(slot, id, Some(FOR_MEMBERS_MS));
    }
}
