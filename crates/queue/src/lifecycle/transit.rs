//! A job leaves its state for another queue, and comes out of transit again. `store::transit` says what that means.
//!
//! The parts get no event for either, because to them the job is still what it was.

use trine_primitives::ids::Index;
use trine_protocol::queue::{DeadReason, JobState};

use super::Engine;
use crate::store::delivery::BodyKey;
use crate::store::transit::InTransit;

impl Engine {
    /// Puts jobs of one queue in transit. Each must be ready, scheduled, or dead and free to move.
    pub(crate) fn depart(&mut self, queue: &str, ids: &[Index]) {
        for &id in ids {
            let slot = self.store.slot_of(id);
            let attributes = self.store.attributes.get(&id);
            let dead = attributes.and_then(|attributes| attributes.details().dead.clone());
            let due = attributes.and_then(|attributes| attributes.due());
            self.store.unindex_body(slot, id);
            self.leave_state(slot, id);
            self.order().uncount_message(slot, id);
            self.store.enter_transit(slot, id, dead, due);
        }
        self.jobs.moves.update_due(&self.store, queue);
    }

    /// Ends the transit of jobs of one queue. Those that have not arrived go back to their states.
    pub(crate) fn end_transit(&mut self, queue: &str, ids: &[Index], has_arrived: impl Fn(Index) -> bool) {
        // All go back first, so that each then leaves its queue like any other job.
        let purged = Vec::from_iter(ids.iter().map(|id| self.put_back(*id)));
        self.jobs.moves.update_due(&self.store, queue);
        // Before any of them is removed, which could tell a caller among the others.
        for id in ids.iter().filter(|id| has_arrived(**id)) {
            self.jobs.steps.moved_away(&self.store, *id);
        }
        let now = self.store.time.now;
        for (&id, is_purged) in ids.iter().zip(purged) {
            if has_arrived(id) {
                // The job has taken along its wish for a tombstone.
                self.store.job_options.update(&id, |options| options.keep_ms = 0);
                self.remove_unpublished(id, JobState::Removed, "");
            } else if is_purged {
                self.remove_message(id, JobState::Removed);
                self.store.counts.purged += 1;
            } else if self.store.is_dead_or_left_dead(id) {
                self.jobs.tasks.plan_dead_scan(&self.store, self.store.queue_of(id));
            } else if self.store.is_expired(id, now) {
                self.expire_message(id, DeadReason::Expired, now.elapsed_ms);
            } else if !self.store.queue_of(id).is_declared() {
                // Later messages may have overtaken it, which a plain queue allows only for one with attributes.
                self.store.attributes.or_default(&id);
            }
        }
    }

    /// Gives a job in transit its state and its delivery again. Returns whether it was purged meanwhile.
    fn put_back(&mut self, id: Index) -> bool {
        let store = &mut self.store;
        let slot = store.slot_of(id);
        let InTransit { dead, delivery, is_purged, due } = store.leave_transit(slot, id);
        store.mark_dirty(id);
        let queue = &mut store.queues[slot];
        // A restore may have made the queue plain, because it did not see that this job is under suspicion.
        queue.enable_features();
        if let Some(delivery) = delivery {
            if let Some(by_body) = store.by_body.as_mut().filter(|_| !delivery.is_void()) {
                by_body.insert(BodyKey::new(id, &store.messages[id], &delivery));
            }
            queue.deliveries.insert(id, delivery);
        }
        if due.is_some() {
            store.attributes.or_default(&id).set_due(due);
        }
        self.order().count_message(slot, id);
        match dead {
            Some(dead) => self.enter_dead(slot, id, dead),
            None => self.make_ready_at(slot, id, due),
        }
        is_purged
    }
}
