//! Keeps a message that crashes its consumer from killing the messages beside it.
//!
//! When a process crashes, all its deliveries time out together. If the next consumer got them together again, they
//! would all use up their attempts. So a timeout raises the [`Suspicion`] of a message, and two rules apply:
//!
//! - A consumer holds only as many suspects as its *window* allows. The window begins at 1, and doubles with each suspect
//!   that does not crash the consumer, much like TCP's slow start. Usually no message was at fault, and then 50 suspects
//!   take four rounds. A timeout sets the window back to 1. While it is full, the consumer gets no timed-out message.
//! - A timed-out message in its last attempt is never held beside another timed-out one, because one more crash would
//!   leave it dead.
//!
//! A suspect that merely runs long must not hold the others up. A crash tends to come at the same point of a job each
//! time. So a delivery leaves the window, as a success, once it has run twice as long as the ones that timed out.
//!
//! A worker that runs a suspect declines every other last attempt, and says so in its dequeues. If the suspect crashes it
//! before such a decline, that delivery uses no attempt.
//!
//! A message is a *suspect* after two timeouts in a row, or after one if it has only one attempt left. It is *set
//! aside* while it waits for a consumer that may get it, so that the messages behind it go on.
//!
//! # Invariants
//! - The suspicion of a message changes only while it is neither set aside nor in flight.
//!
//! # Caveats
//! - A consumer is known by its name. One without a name, and every `Receive`, gets any message and raises no suspicion.
//! - Each queue and each partition is judged alone. A worker that serves several asks with `ShowJobs`.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::queue::{ATTEMPTS_DEFAULT, Suspicion};

use super::Order;
use crate::store::Store;
use crate::store::table::Slot;

/// A delivery under suspicion counts for at least so long. Replicas must agree on it: another number needs a new feature
/// level.
const APART_MS_MIN: u64 = 60_000;

/// Whether a message that is not in flight has only one attempt left.
fn is_next_attempt_last(store: &Store, id: Index) -> bool {
    let queue = store.queue_of(id);
    // Without a limit here, a worker applies that of its task, which is usually the default.
    let attempts_max = match store.max_deliveries(queue, id) {
        0 => ATTEMPTS_DEFAULT,
        max => max,
    };
    store.counted_deliveries(queue, id).saturating_add(1) >= attempts_max
}

impl Order<'_> {
    /// Raises the suspicion of a message whose delivery has just ended without a word from its consumer.
    pub(crate) fn raise_suspicion(&mut self, slot: Slot, id: Index, log_ms: u64) {
        let delivery = &self.store.queues[slot].deliveries[id];
        if !self.store.rules.isolates_suspects || delivery.consumer().is_empty() || delivery.reception().is_some() {
            return;
        }
        let is_suspect = is_next_attempt_last(self.store, id) || delivery.suspicion() != Suspicion::None;
        let suspicion = if is_suspect { Suspicion::Suspect } else { Suspicion::TimedOut };
        let crash_after_ms = delivery.held_for_ms(log_ms).max(delivery.marks().crash_after_ms);

        self.store.queues[slot].enable_features();
        let marks = self.marks_mut(slot, id);
        (marks.suspicion, marks.crash_after_ms) = (suspicion, crash_after_ms);
        self.reset_window(slot, id);
    }

    /// Notes whether a timed-out message that is not set aside is at its last attempt. Its queue may have got another limit since the
    /// timeout.
    pub(super) fn note_attempts_left(&mut self, slot: Slot, id: Index) {
        if !self.store.rules.suspects_share_window || self.store.queues[slot].marks_of(id).suspicion == Suspicion::None
        {
            return;
        }
        let is_last = is_next_attempt_last(self.store, id);
        // Without any limit, the message may as well have endless attempts, so it must not keep others away for ever.
        let is_guess = is_last && self.store.max_deliveries_or_default(id) == 0;
        let marks = self.marks_mut(slot, id);
        marks.is_last_attempt = (!is_guess).then_some(is_last);
        if is_last {
            marks.suspicion = Suspicion::Suspect;
        }
    }

    /// Marks a new delivery if its consumer, which runs a suspect, may hold it back as a last attempt. `consumer_limit`
    /// stands in for the limit of a message that has none.
    pub(crate) fn note_held_back(&mut self, slot: Slot, id: Index, consumer_limit: u32) {
        let queue = &self.store.queues[slot];
        let attempts_max = match self.store.max_deliveries(queue, id) {
            0 => consumer_limit,
            max => max,
        };
        let is_last = self.store.counted_deliveries(queue, id) >= attempts_max;
        if is_last && queue.marks_of(id).suspicion == Suspicion::None {
            self.marks_mut(slot, id).is_held_back = true;
        }
    }

    /// Notes that a delivery has not crashed its consumer. Call this before its flight ends.
    #[inline]
    pub(crate) fn note_survived(&mut self, slot: Slot, id: Index) {
        if self.store.queues[slot].features.as_ref().is_some_and(|features| features.isolation.has_holders()) {
            self.widen_window(slot, id);
        }
    }

    fn widen_window(&mut self, slot: Slot, id: Index) {
        let delivery = &self.store.queues[slot].deliveries[id];
        let is_held_suspect = delivery.is_in_flight() && delivery.held_suspicion() == Suspicion::Suspect;
        if !is_held_suspect || !self.store.rules.suspects_share_window || bugs::has(Bug::WindowNeverGrows) {
            return;
        }
        let name = delivery.consumer().to_owned();
        // While long jobs run, the queue forgets their consumer. What it holds then tells how far its window had come.
        let held = self.features(slot).isolation.held_by(&name).in_window;
        self.store
            .update_consumer(slot, &name, |consumer| consumer.window = consumer.window.max(held).saturating_mul(2));
    }

    /// Sets the window of a delivery's consumer back to 1.
    pub(crate) fn reset_window(&mut self, slot: Slot, id: Index) {
        let queue = &self.store.queues[slot];
        let name = queue.deliveries[id].consumer().to_owned();
        if self.store.consumer(&queue.name, &name).window > 1 {
            self.store.update_consumer(slot, &name, |consumer| consumer.window = 1);
        }
    }

    /// Sets all windows of a queue back to 1 if a timed-out message returns whose limit only its worker knows.
    ///
    /// It may be in its last attempt. A worker declines such a message while it runs a suspect, but not if that suspect has
    /// stalled it. Its waiting dequeue would then take the message into the crash. A worker's next success shows that it
    /// is alive, and widens its window again.
    pub(crate) fn note_returned(&mut self, slot: Slot, id: Index) {
        let queue = &self.store.queues[slot];
        if queue.marks_of(id).suspicion == Suspicion::None || self.store.max_deliveries(queue, id) > 0 {
            return;
        }
        let from_first = self.store.consumers.range((queue.name.to_string(), String::new())..);
        let of_queue =
            from_first.take_while(|((name, _), _)| **name == *queue.name).take(self.store.budget().scans_max);
        let widened = Vec::from_iter(of_queue.filter(|(_, consumer)| consumer.window > 1).map(|(key, _)| key.clone()));
        for key in &widened {
            self.store.consumers.update(key, |consumer| consumer.window = 1);
        }
    }

    /// A consumer has extended a delivery, which may now have outlasted its earlier crashes.
    #[inline]
    pub(crate) fn note_still_running(&mut self, slot: Slot, id: Index, log_ms: u64) {
        let delivery = &self.store.queues[slot].deliveries[id];
        if delivery.held_suspicion() == Suspicion::None {
            return;
        }
        let apart_ms = delivery.marks().crash_after_ms.saturating_mul(2).max(APART_MS_MIN);
        if delivery.held_for_ms(log_ms) >= apart_ms {
            self.note_survived(slot, id);
            self.uncount_holder(slot, id);
            self.marks_mut(slot, id).has_outlasted = true;
            // Only a last attempt still counts.
            self.count_holder(slot, id);
        }
    }

    /// Counts a delivery in flight for its consumer, if the message is under suspicion.
    #[inline]
    pub(super) fn count_holder(&mut self, slot: Slot, id: Index) {
        let queue = &mut self.store.queues[slot];
        let delivery = &queue.deliveries[id];
        if let Some(sharing) = delivery.held_sharing()
            && let Some(features) = queue.features.as_deref_mut()
        {
            features.isolation.add_holder(delivery.consumer(), sharing);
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
        if let Some(sharing) = delivery.held_sharing() {
            features.isolation.remove_holder(delivery.consumer(), sharing);
            self.tables.wake(slot);
        }
    }
}
