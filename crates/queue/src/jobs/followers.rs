//! A unique job that was sent with `again` after the holder of its key had begun, or could not be replaced: the *follower*.
//!
//! The holder may have read its data already, so the follower is stored. It is delayed without an end until the holder
//! is done, dead or gone, and then takes the key. Meanwhile it stands for the key to senders: later jobs are its
//! duplicates, or replace it.
//!
//! A holder has begun once it was delivered, has moved or has steps, also if it does not run now. Its next attempt may go on from
//! its progress, and a delivery that has timed out can still be acknowledged.
//!
//! # Invariants
//! - A key has at most one follower, and only while it has a holder.
//! - The follower has the higher id. So no record names it: of two living jobs with one key, the later one follows.

use trine_base::ids::Index;

use crate::state::State;
use crate::store::table::Slot;

impl State {
    /// Whether any job of the group follows another.
    pub(crate) fn has_followers(&self) -> bool {
        !self.jobs.followers.is_empty()
    }

    /// The follower of this job's unique key, which may be the job itself.
    pub(crate) fn follower_of(&self, id: Index) -> Option<Index> {
        let key = self.has_followers().then(|| (self.messages[id].slot, self.unique_key(id).to_owned()))?;
        self.jobs.followers.get(&key).copied()
    }

    /// The holder that a job follows.
    pub(super) fn followed_by(&self, id: Index) -> Option<Index> {
        self.follower_of(id).filter(|follower| *follower == id).and_then(|_| self.needed_key(id)?.1)
    }

    pub(super) fn has_begun(&self, id: Index) -> bool {
        self.queues[self.messages[id].slot].deliveries.contains(id)
            || self.jobs.earlier.get(&id).is_some()
            || self.has_steps(id)
    }

    /// Notes that a living job ends. If it is a holder with a follower, that one takes the key.
    pub(super) fn pass_key_on(&mut self, slot: Slot, id: Index, unique: String) {
        let key = (slot, unique);
        let Some(follower) = self.jobs.followers.remove(&key) else {
            self.jobs.uniques.remove(&key);
            return;
        };
        if follower == id {
            return;
        }
        self.jobs.uniques.insert(key, follower);
        if !self.has_no_end(follower) {
            // Its own delay is not over.
            return;
        }
        self.start_clocks(follower, None);
        if let Some(place) = self.place_before(slot, follower) {
            self.jobs.places.update(&place, |place| place.next = follower);
        } else {
            // Not `end_delay`, which may expire the follower while the caller has its id in a list.
            self.mark_dirty(follower);
            self.leave_state(slot, follower);
            self.make_ready(slot, follower);
        }
    }

    /// See [`State::check_invariants`].
    pub(super) fn check_followers(&self) {
        for (key, id) in &self.jobs.followers {
            assert!(self.jobs.uniques.get(key).is_some_and(|holder| holder < id), "the holder before {id}");
            assert!(self.queues[key.0].delayed.contains(id) && self.unique_key(*id) == key.1, "follower {id}");
        }
    }
}
