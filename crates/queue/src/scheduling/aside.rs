//! Sets a message aside that one consumer must not get and another one may. `suspects` and `declines` say which.
//!
//! ```text
//!            a dequeue reaches it, but its consumer may not get it
//!   lanes ----------------------------------------------------------> set aside
//!         <----------------------------------------------------------
//!            a dequeue begins whose consumer may get it
//! ```
//!
//! A message that is set aside is still ready. It is only out of the lanes, so that the messages behind it go on. It is
//! always delivered from the lanes, so priorities, turns and limits apply as usual.
//!
//! If its key keeps an order, it remains the next message of that key. Otherwise it leaves the key's messages too, or
//! one job of an unknown task would stop all jobs of its customer.
//!
//! # Invariants
//! - The delivery of a message stores whether it is set aside.
//! - Its [`Restriction`] does not change meanwhile.
//! - A queue with a restricted message has features.
//!
//! # Caveats
//! - If a key gets an order while one of its messages is set aside, later messages may still overtake that one.

use trine_primitives::ids::Index;
use trine_protocol::queue::Flow;

use super::{Order, Origin};
use crate::jobs::Jobs;
use crate::store::Store;
use crate::store::consumers::Decliners;
use crate::store::delivery::Marks;
use crate::store::isolation::{AsideRank, Isolation, Restriction, Sharing};
use crate::store::table::Slot;

/// Bounds the work of a dequeue if each decline has a reason of its own. Replicas must agree on it: another number needs a
/// new feature level.
const RESTRICTIONS_MAX: usize = 128;

/// The messages of a queue that are set aside, if there are any and the queue may deliver now.
pub(crate) fn waiting_aside<'a>(store: &'a Store, jobs: &Jobs, name: &str) -> Option<&'a Isolation> {
    let queue = store.queues.get(name)?;
    let isolation = &queue.features.as_deref()?.isolation;
    let is_waiting = isolation.has_aside() && queue.flow() != Flow::Paused && jobs.allowance(queue) > 0;
    is_waiting.then_some(isolation)
}

impl Order<'_> {
    /// Sets a message in a lane aside unless this consumer may get it. Returns whether it did.
    #[inline]
    pub(crate) fn set_aside_unless_allowed(&mut self, slot: Slot, id: Index, name: &str) -> bool {
        let queue = &self.store.queues[slot];
        let may_be_restricted = queue.features.is_some() && queue.deliveries.contains(id);
        if !may_be_restricted {
            return false;
        }
        self.note_attempts_left(slot, id);
        let is_allowed = self.allows(slot, id, name);
        if !is_allowed {
            self.set_aside(slot, id);
        }
        !is_allowed
    }

    fn allows(&self, slot: Slot, id: Index, name: &str) -> bool {
        let queue = &self.store.queues[slot];
        let restriction = Restriction::of(self.store, id);
        let Some(features) = queue.features.as_deref().filter(|_| restriction != Restriction::default()) else {
            return true;
        };
        features.isolation.allows(
            name,
            self.store.consumer(&queue.name, name),
            &restriction,
            AsideRank::of(self.store, id),
        )
    }

    /// Sets a message in a lane aside.
    pub(super) fn set_aside(&mut self, slot: Slot, id: Index) {
        let has_unordered_key =
            self.store.key_of(id).is_some() && self.store.queues[slot].policy().key_in_flight_max > 1;
        let frees_key = has_unordered_key && self.store.rules.aside_frees_key;
        if frees_key {
            self.remove_ready(slot, id);
        } else {
            self.remove_from_lane(slot, id);
        }
        let restriction = Restriction::of(self.store, id);
        if self.features(slot).isolation.would_exceed(&restriction, RESTRICTIONS_MAX) {
            self.store.hidden.update(&id, |hidden| hidden.from = Decliners::All);
        }
        if let Some(tenant) = self.fair_tenant(slot, id) {
            let last_turn = self.features(slot).isolation.last_turn(&restriction, &tenant);
            let turn = last_turn.saturating_add(self.store.queues[slot].tenant_step(&tenant));
            self.store.hidden.update(&id, |hidden| hidden.turn = turn);
        }
        self.list_aside(slot, id);
        let marks = self.marks_mut(slot, id);
        (marks.set_aside, marks.frees_key) = (true, frees_key);
        // Another consumer may be waiting that can take it.
        self.tables.wake(slot);
    }

    /// Adds a message to the index of those that are set aside.
    pub(super) fn list_aside(&mut self, slot: Slot, id: Index) {
        let (restriction, rank) = (Restriction::of(self.store, id), AsideRank::of(self.store, id));
        self.features(slot).isolation.set_aside(restriction, rank);
    }

    /// Puts up to so many messages back that this consumer may get. Returns how many.
    #[inline]
    pub(crate) fn bring_back(&mut self, slot: Slot, name: &str, count_max: usize) -> usize {
        if self.store.queues[slot].has_aside() { self.bring_back_allowed(slot, name, count_max) } else { 0 }
    }

    fn bring_back_allowed(&mut self, slot: Slot, name: &str, count_max: usize) -> usize {
        let consumer = self.store.consumer(&self.store.queues[slot].name, name).clone();
        let mut in_window = self.features(slot).isolation.held_by(name).in_window;
        for count in 0..count_max {
            let Some(first) = self.features(slot).isolation.first_for(name, &consumer) else { return count };
            self.put_back(slot, first.id());
            let listed_as = self.store.queues[slot].marks_of(first.id()).sharing();
            self.note_attempts_left(slot, first.id());
            let sharing = self.store.queues[slot].marks_of(first.id()).sharing();
            if sharing != listed_as {
                // The feature level or the limit has changed, so those behind it are listed wrongly too.
                continue;
            }
            in_window += u32::from(sharing == Some(Sharing::InWindow));
            let fills_window = sharing == Some(Sharing::InWindow) && in_window >= consumer.window;
            if fills_window || sharing == Some(Sharing::Alone) {
                // The suspects behind it would only be set aside again.
                return count + 1;
            }
        }
        count_max
    }

    /// Puts a message back where it was, if it is set aside.
    pub(super) fn put_back(&mut self, slot: Slot, id: Index) {
        let frees_key = self.store.queues[slot].marks_of(id).frees_key;
        if !self.end_aside(slot, id) {
            return;
        }
        if frees_key {
            self.add_ready(slot, id, Origin::Entry);
        } else {
            self.add_to_lane(slot, id, Origin::Entry);
        }
    }

    /// Returns whether the message was set aside. It is then in no lane either.
    #[inline]
    pub(super) fn end_aside(&mut self, slot: Slot, id: Index) -> bool {
        let queue = &self.store.queues[slot];
        let was_aside = queue.has_aside() && queue.is_set_aside(id);
        if was_aside {
            self.unlist_aside(slot, id);
        }
        was_aside
    }

    fn unlist_aside(&mut self, slot: Slot, id: Index) {
        let (restriction, rank) = (Restriction::of(self.store, id), AsideRank::of(self.store, id));
        self.features(slot).isolation.remove(&restriction, rank);
        let marks = self.marks_mut(slot, id);
        (marks.set_aside, marks.frees_key) = (false, false);
        // The timed-out messages behind a last attempt have waited for it.
        self.tables.wake(slot);
    }

    pub(super) fn marks_mut(&mut self, slot: Slot, id: Index) -> &mut Marks {
        self.store.mark_dirty(id);
        self.store.queues[slot].deliveries.get_mut(id).expect("it was delivered").marks_mut()
    }
}
