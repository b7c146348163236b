//! Keeps a message that crashes its consumer from killing the messages beside it.
//!
//! When a process crashes, all its deliveries time out together. If the next consumer got them together again, they
//! would all use up their attempts. So a timeout raises the [`Suspicion`] of a message, and a consumer never holds two
//! messages whose suspicions [conflict](Suspicion::conflicts_with). Then only the culprit keeps timing out.
//!
//! ```text
//!            a dequeue reaches it, but its consumer may not get it
//!   lanes ----------------------------------------------------------> set aside
//!         <----------------------------------------------------------
//!            a dequeue begins whose consumer may get it
//! ```
//!
//! A message that is set aside is still ready, and still the next one of its key. It is only out of the lanes, so that
//! the messages behind it go on. It is always delivered from the lanes, so priorities, turns and limits apply as usual.
//!
//! A suspect that merely runs long, or hangs, must not hold the others up for ever. A crash tends to come at the same
//! point of a job each time. So a delivery stops counting once it has run twice as long as the ones that timed out.
//!
//! # Invariants
//! - A message is set aside only while it would otherwise be in a lane. Its delivery stores that.
//! - The suspicion of a message changes only while it is neither ready nor in flight.
//! - A queue with a message under suspicion has features.
//!
//! # Caveats
//! - A consumer is known by its name. One without a name, and every `Receive`, gets any message and raises no suspicion.
//! - Each queue and each partition is judged alone. A worker that serves several asks with `ShowJobs`, and applies the
//!   same rule among them.

use trine_base::ids::Index;
use trine_protocol::queue::{ATTEMPTS_DEFAULT, Flow, Suspicion};

use super::{Order, Origin};
use crate::jobs::Jobs;
use crate::store::Store;
use crate::store::isolation::{Isolation, Place};
use crate::store::table::Slot;

/// A delivery under suspicion counts for at least so long. Replicas must agree on it: another number needs a new feature
/// level.
const APART_MS_MIN: u64 = 60_000;

/// The messages of a queue that are set aside, if there are any and the queue may deliver now.
pub(crate) fn waiting_aside<'a>(store: &'a Store, jobs: &Jobs, name: &str) -> Option<&'a Isolation> {
    let queue = store.queues.get(name)?;
    let isolation = &queue.features.as_deref()?.isolation;
    let is_waiting = isolation.count_aside() > 0 && queue.flow() != Flow::Paused && jobs.allowance(queue) > 0;
    is_waiting.then_some(isolation)
}

impl Order<'_> {
    /// Raises the suspicion of a message whose delivery has just ended without a word from its consumer.
    pub(crate) fn raise_suspicion(&mut self, slot: Slot, id: Index, log_ms: u64) {
        let queue = &self.store.queues[slot];
        let delivery = &queue.deliveries[id];
        if !self.store.rules.isolates_suspects || delivery.consumer().is_empty() || delivery.reception().is_some() {
            return;
        }
        // Without a limit here, a worker applies that of its task, which is usually the default.
        let attempts_max = match self.store.max_deliveries(queue, id) {
            0 => ATTEMPTS_DEFAULT,
            max => max,
        };
        let is_next_the_last = self.store.counted_deliveries(queue, id).saturating_add(1) >= attempts_max;
        let is_suspect = is_next_the_last || delivery.suspicion() != Suspicion::None;
        let suspicion = if is_suspect { Suspicion::Suspect } else { Suspicion::TimedOut };
        let crash_after_ms = delivery.held_for_ms(log_ms).max(delivery.marks().crash_after_ms);

        let queue = &mut self.store.queues[slot];
        queue.enable_features();
        let marks = queue.deliveries.get_mut(id).expect("it was delivered").marks_mut();
        (marks.suspicion, marks.crash_after_ms) = (suspicion, crash_after_ms);
    }

    /// Sets a message in a lane aside unless this consumer may get it. Returns whether it did.
    #[inline]
    pub(crate) fn set_aside_unless_allowed(&mut self, slot: Slot, id: Index, consumer: &str) -> bool {
        let queue = &self.store.queues[slot];
        let Some(features) = queue.features.as_deref().filter(|features| features.isolation.has_holders()) else {
            return false;
        };
        let suspicion = queue.suspicion_of(id);
        let place = Place::of(self.store, id);
        if features.isolation.allows(consumer, suspicion, place) {
            return false;
        }
        self.remove_from_lane(slot, id);
        self.features(slot).isolation.set_aside(suspicion, place);
        self.store_whether_aside(slot, id, true);
        // Another consumer may be waiting that can take it.
        self.tables.wake(slot);
        true
    }

    /// Puts up to so many messages back into the lanes that this consumer may get. Returns how many.
    #[inline]
    pub(crate) fn bring_back(&mut self, slot: Slot, consumer: &str, count_max: usize) -> usize {
        for count in 0..count_max {
            let features = self.store.queues[slot].features.as_deref();
            let Some(first) = features.and_then(|features| features.isolation.first_for(consumer)) else {
                return count;
            };
            self.end_aside(slot, first.id());
            self.add_to_lane(slot, first.id(), Origin::Entry);
            if self.store.queues[slot].suspicion_of(first.id()) == Suspicion::Suspect {
                // Whatever followed a suspect would only be set aside again.
                return count + 1;
            }
        }
        count_max
    }

    /// Returns whether the message was set aside. It is then in no lane either.
    #[inline]
    pub(super) fn end_aside(&mut self, slot: Slot, id: Index) -> bool {
        if self.features(slot).isolation.count_aside() == 0 {
            return false;
        }
        let place = Place::of(self.store, id);
        let was_aside = self.features(slot).isolation.remove(place);
        if was_aside {
            self.store_whether_aside(slot, id, false);
            // The timed-out messages behind a suspect have waited for it.
            self.tables.wake(slot);
        }
        was_aside
    }

    /// Sets a restored message aside if it was so before. Returns whether it did.
    pub(super) fn restore_aside(&mut self, slot: Slot, id: Index) -> bool {
        let Some(marks) = self.store.queues[slot].deliveries.get(id).map(|delivery| delivery.marks()) else {
            return false;
        };
        if marks.set_aside {
            let place = Place::of(self.store, id);
            self.features(slot).isolation.set_aside(marks.suspicion, place);
        }
        marks.set_aside
    }

    fn store_whether_aside(&mut self, slot: Slot, id: Index, is_aside: bool) {
        self.store.mark_dirty(id);
        self.store.queues[slot].deliveries.get_mut(id).expect("it has timed out").marks_mut().set_aside = is_aside;
    }

    /// A consumer has extended a delivery. If that has outlasted its earlier crashes, it keeps no message away any more.
    #[inline]
    pub(crate) fn note_still_running(&mut self, slot: Slot, id: Index, log_ms: u64) {
        let delivery = &self.store.queues[slot].deliveries[id];
        if delivery.held_suspicion() == Suspicion::None {
            return;
        }
        let apart_ms = delivery.marks().crash_after_ms.saturating_mul(2).max(APART_MS_MIN);
        if delivery.held_for_ms(log_ms) >= apart_ms {
            self.uncount_holder(slot, id);
            self.store.mark_dirty(id);
            self.store.queues[slot].deliveries.get_mut(id).expect("it is in flight").marks_mut().has_outlasted = true;
        }
    }

    /// Counts a delivery in flight for its consumer, if the message is under suspicion.
    #[inline]
    pub(super) fn count_holder(&mut self, slot: Slot, id: Index) {
        let queue = &mut self.store.queues[slot];
        let delivery = &queue.deliveries[id];
        if delivery.held_suspicion() != Suspicion::None
            && let Some(features) = queue.features.as_deref_mut()
        {
            features.isolation.add_holder(delivery.consumer(), delivery.held_suspicion());
        }
    }

    /// Undoes [`Order::count_holder`].
    #[inline]
    pub(super) fn uncount_holder(&mut self, slot: Slot, id: Index) {
        let queue = &mut self.store.queues[slot];
        let Some(features) = queue.features.as_deref_mut().filter(|features| features.isolation.has_holders()) else {
            return;
        };
        let delivery = &queue.deliveries[id];
        if delivery.held_suspicion() != Suspicion::None {
            features.isolation.remove_holder(delivery.consumer(), delivery.held_suspicion());
            self.tables.wake(slot);
        }
    }
}
