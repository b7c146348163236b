//! The slots of jobs that were cancelled, purged, or deleted by an old receipt handle while they ran. A *slot* here is
//! a job's place among those that the limits allow in flight.
//!
//! The message is gone at once, but its worker goes on until it notices. So the job holds its slot until the worker
//! returns the receipt, in whichever way, or until the visibility timeout ends. The worker's command is refused as for
//! any message that is gone, which is how the worker learns of the cancel.
//!
//! - A held slot counts in the maximums in flight of its queue, key and tenant, and so keeps the order of its key.
//! - The unique key is free, because a sender who cancels and sends again must not be told "duplicate". The new job is
//!   blocked until the slot is free, unless the order of a key decides when it runs.
//! - Deleting a queue frees its slots.
//!
//! # Invariants
//! - The indexes equal a recount of the rows.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Table};
use trine_protocol::queue::{LimitBy, Receipt};

use super::event::{Effect, Effects, JobEvent, JobRef, Part};
use super::keys::{HeldSlotKey, LimitKey};
use crate::store::Store;
use crate::store::side_table::{Records, Row, SideTable};

/// Held slots of one group. One more frees the one that expires first, of the identity that has the most.
const HELD_SLOTS_MAX: usize = 1_000_000;

/// What a job that is gone still counts for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeldSlot {
    /// The token of its delivery.
    token: u64,
    /// The log time at which the delivery would have timed out.
    until_ms: u64,
    /// Its queue, its key and its tenant, as far as it has them.
    subjects: Vec<(LimitBy, String)>,
    /// Its unique key; empty for none.
    unique: String,
    /// The job with the same unique key that is blocked by it; 0 for none.
    successor: Index,
    /// The sender of the job.
    identity: Identity,
}

impl HeldSlot {
    /// The slot that a job would hold if it were removed now. None unless it is in flight and some limit counts it.
    pub(crate) fn of(store: &Store, id: Index) -> Option<Self> {
        let queue = store.queue_of(id);
        let delivery = queue.deliveries.get(id).filter(|delivery| delivery.is_in_flight())?;
        let unique = store.unique_key_of(id);
        let is_limited = queue.limits().in_flight_max > 0 || store.key_of(id).is_some() || unique.is_some();
        if !is_limited || !store.rules.cancelled_jobs_hold_slots {
            return None;
        }
        let keys = [LimitBy::Queue, LimitBy::Key, LimitBy::Tenant].map(|by| LimitKey::of_message(store, queue, id, by));
        Some(Self {
            token: delivery.token,
            until_ms: delivery.deadline_ms?,
            subjects: keys.into_iter().flatten().map(|key| (key.by, key.subject)).collect(),
            unique: unique.unwrap_or_default().to_owned(),
            successor: 0,
            identity: store.sender_of(id),
        })
    }

    fn limit_keys(&self, queue: &str) -> impl Iterator<Item = LimitKey> {
        self.subjects.iter().map(move |(by, subject)| LimitKey::new(queue, *by, subject))
    }
}

impl Row for HeldSlot {
    const LETTER: u8 = b'r';
    const TABLES: &[Table] = &[Table::Tombstones];
    const IS_BY_IDENTITY: bool = true;

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }
}

/// What was waiting for a slot that is free now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Released {
    /// The limits that it has counted in.
    pub(crate) limits: Vec<LimitKey>,
    /// The job that it has blocked; 0 for none. That job may be gone.
    pub(crate) successor: Index,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Indexes {
    counts: BTreeMap<LimitKey, u32>,
    /// Queue, unique key and id.
    by_unique_key: BTreeSet<(String, String, Index)>,
}

impl Indexes {
    fn add(&mut self, key: &HeldSlotKey, held: &HeldSlot) {
        for limit in held.limit_keys(&key.queue) {
            *self.counts.entry(limit).or_default() += 1;
        }
        if !held.unique.is_empty() {
            self.by_unique_key.insert((key.queue.clone(), held.unique.clone(), key.id));
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct HeldSlots {
    rows: SideTable<HeldSlotKey, HeldSlot>,
    indexes: Indexes,
}

impl HeldSlots {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The number of held slots that count for a queue, a key or a tenant.
    pub(crate) fn count(&self, queue: &str, by: LimitBy, subject: &str) -> u32 {
        if self.is_empty() {
            return 0;
        }
        self.indexes.counts.get(&LimitKey::new(queue, by, subject)).copied().unwrap_or(0)
    }

    /// The keys or the tenants of a queue that have held slots.
    pub(crate) fn subjects<'a>(&'a self, queue: &'a str, by: LimitBy) -> impl Iterator<Item = &'a String> {
        let following = self.indexes.counts.range(LimitKey::new(queue, by, "")..).map(|(key, _)| key);
        following.take_while(move |key| key.is_of(queue, by)).map(|key| &key.subject)
    }

    /// Up to `count_max` held slots of a queue.
    pub(crate) fn of_queue(&self, queue: &str, count_max: usize) -> Vec<HeldSlotKey> {
        let key = |id| HeldSlotKey { queue: queue.to_owned(), id };
        self.rows.range(key(0)..=key(Index::MAX)).map(|(key, _)| key.clone()).take(count_max).collect()
    }

    /// The slot that this delivery holds.
    pub(crate) fn of_receipt(&self, queue: &str, receipt: Receipt) -> Option<HeldSlotKey> {
        let key = || HeldSlotKey { queue: queue.to_owned(), id: receipt.id };
        let held = self.rows.find(key)?;
        (held.token == receipt.token).then(key)
    }

    /// The slot of an earlier job that had the unique key of this one.
    pub(crate) fn of_predecessor(&self, store: &Store, id: Index) -> Option<HeldSlotKey> {
        if self.is_empty() {
            return None;
        }
        let unique = store.unique_key_of(id)?;
        let queue = &store.queue_of(id).name;
        let entry = |id| (queue.to_string(), unique.to_owned(), id);
        let (_, _, predecessor) = self.indexes.by_unique_key.range(entry(0)..=entry(Index::MAX)).next()?;
        Some(HeldSlotKey { queue: queue.to_string(), id: *predecessor })
    }

    /// Notes that a job is blocked until a slot is free.
    pub(crate) fn set_successor(&mut self, key: &HeldSlotKey, successor: Index) {
        self.rows.update(key, |held| held.successor = successor);
    }

    /// The slot that has to be released before another one is inserted, if the table is full.
    pub(crate) fn next_to_evict(&self) -> Option<HeldSlotKey> {
        if self.rows.len() < HELD_SLOTS_MAX {
            return None;
        }
        self.rows.next_to_evict(Table::Tombstones)
    }

    pub(crate) fn insert(&mut self, key: HeldSlotKey, held: HeldSlot) {
        self.indexes.add(&key, &held);
        self.rows.insert(key, held);
    }

    /// Frees a slot, if it is held.
    pub(crate) fn release(&mut self, key: &HeldSlotKey) -> Option<Released> {
        let held = self.rows.remove(key)?;
        let limits: Vec<LimitKey> = held.limit_keys(&key.queue).collect();
        for limit in &limits {
            let count = self.indexes.counts.get_mut(limit).expect("it was counted");
            *count -= 1;
            if *count == 0 {
                self.indexes.counts.remove(limit);
            }
        }
        self.indexes.by_unique_key.remove(&(key.queue.clone(), held.unique, key.id));
        Some(Released { limits, successor: held.successor })
    }

    fn recount(&self) -> Indexes {
        let mut indexes = Indexes::default();
        for (key, held) in self.rows.iter() {
            indexes.add(key, held);
        }
        indexes
    }
}

impl Part for HeldSlots {
    #[inline(always)]
    fn on_event(&mut self, _: &Store, _: JobRef, event: JobEvent) -> Effects {
        match event {
            // Whether a job leaves a slot behind depends on the command that removes it, which then calls `insert`. A
            // successor that has left is noticed when the slot is released.
            JobEvent::Left { .. }
            | JobEvent::Delivered
            | JobEvent::DeliveryUnused { .. }
            | JobEvent::Requeued
            | JobEvent::RunNow { .. }
            | JobEvent::Died { .. }
            | JobEvent::Revived => Effects::new(),
        }
    }

    fn next_due_ms(&self) -> Option<u64> {
        self.rows.next_due_ms()
    }

    fn expire_next(&mut self, store: &Store) -> Effects {
        let timed_out = self.rows.first_due(store.time.now.log_ms);
        timed_out.map(Effect::ReleaseSlot).into_iter().collect()
    }

    fn has_rows(&self) -> bool {
        !self.is_empty()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.rows]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![&mut self.rows]
    }

    fn rebuild(&mut self, _: &Store) {
        self.indexes = self.recount();
    }

    fn check_invariants(&self, _: &Store) {
        assert_eq!(self.indexes, self.recount(), "held slots");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::job_options::JobOptions;
    use crate::store::tests::{QUEUE, deliver, with_jobs};

    #[test]
    fn a_running_unique_job_holds_its_slot_until_its_receipt_returns_or_times_out() {
        let unique = JobOptions { unique: "k".into(), ..JobOptions::default() };
        let mut store = with_jobs([unique.clone(), unique, JobOptions::default()]);
        assert_eq!(HeldSlot::of(&store, 1), None, "it does not run");
        deliver(&mut store, 1, 7);
        deliver(&mut store, 3, 7);
        assert_eq!(HeldSlot::of(&store, 3), None, "no limit counts it");

        let key = HeldSlotKey { queue: QUEUE.into(), id: 1 };
        let mut slots = HeldSlots::default();
        slots.insert(key.clone(), HeldSlot::of(&store, 1).unwrap());
        assert_eq!(slots.count(QUEUE, LimitBy::Queue, ""), 1);
        assert_eq!(slots.of_predecessor(&store, 2), Some(key.clone()));
        assert_eq!(slots.of_receipt(QUEUE, Receipt { id: 1, token: 6 }), None);
        assert_eq!(slots.of_receipt(QUEUE, Receipt { id: 1, token: 7 }), Some(key.clone()));
        store.time.now.log_ms = 1_000;
        assert_eq!(slots.expire_next(&store), [Effect::ReleaseSlot(key.clone())]);

        slots.set_successor(&key, 2);
        let released = Released { limits: vec![LimitKey::new(QUEUE, LimitBy::Queue, "")], successor: 2 };
        assert_eq!(slots.release(&key), Some(released));
        assert_eq!(slots.indexes, Indexes::default());
    }
}
