//! Applies a change of `fair` or `key_in_flight_max` to a deep queue, a part in each entry, while the queue is in use.
//!
//! ```text
//!   ids    1 ........ fair_below ........    below it, messages are listed under their tenants
//!   keys   a ........ keys_through ......    up to it, keys have the new maximum
//! ```
//!
//! The first cursor moves up if the queue becomes fair, and down otherwise. If the policy changes again, the first
//! cursor turns round, and the second one finishes its way and starts over.
//!
//! # Invariants
//! - Priorities, and the order within a key and within a tenant, hold all the time.
//! - A lowered `key_in_flight_max` holds at once: see `choice`.

use std::ops::Bound;
use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_protocol::queue::Policy;

use super::{Order, Origin};
use crate::store::queues::Features;
use crate::store::table::Slot;
use crate::store::transition::Transition;

impl Order<'_> {
    /// Lets the order of a queue follow its new policy. A short queue is done in this entry.
    pub(crate) fn policy_changed(&mut self, slot: Slot, previous: &Policy) {
        let policy = self.store.queues[slot].policy();
        let changes_order = policy.fair != previous.fair || policy.key_in_flight_max != previous.key_in_flight_max;
        if changes_order && self.store.rules.budgeted {
            self.features(slot).transition.get_or_insert_with(|| Transition::complete(previous));
            self.advance_transition(slot);
        } else if changes_order {
            self.rebuild_at_once(slot);
        }
        self.update_age_timer(slot);
        self.tables.wake(slot);
    }

    /// Continues the transition of one queue, if any has one.
    pub(crate) fn continue_transition(&mut self) {
        let Some(name) = self.tables.transitions.keys().next() else { return };
        let slot = self.store.queues.find(name).expect("a queue in transition is kept");
        self.advance_transition(slot);
        self.store.close_queue_if_unused(slot);
    }

    fn advance_transition(&mut self, slot: Slot) {
        let goal = Transition::complete(self.store.queues[slot].policy());
        for _ in 0..self.store.budget().changes_max {
            if self.transition(slot).fair_below == goal.fair_below {
                break;
            }
            self.move_message_cursor(slot, goal.fair_below);
        }
        self.move_key_cursor(slot, goal.new_key_max);
        if self.jobs.are_used(self.store) {
            // Under limits, a message may become deliverable when it joins its tenant or leaves it.
            self.tables.wake(slot);
        }
        let name = Arc::clone(&self.store.queues[slot].name);
        let reached = self.transition(slot).clone();
        if reached == goal {
            self.features(slot).transition = None;
            self.tables.transitions.remove(&name);
        } else {
            self.tables.transitions.insert(name, reached);
        }
    }

    /// Moves `fair_below` over one message, or to its goal if there is none.
    fn move_message_cursor(&mut self, slot: Slot, goal: Index) {
        let cursor = self.transition(slot).fair_below;
        let moves_up = goal > cursor;
        let queue = &self.store.queues[slot];
        let next = if moves_up { queue.after(cursor.saturating_sub(1)) } else { queue.before(cursor) };
        let Some(id) = next else {
            self.transition(slot).fair_below = goal;
            return;
        };
        // Take the message out under the old rule, and put it back under the new one.
        let priority = self.store.priority_of(id);
        let position = self.store.position_of(id);
        let is_in_lane = self.features(slot).lanes.contains(priority, position);
        if is_in_lane {
            self.remove_from_lane(slot, id);
        }
        self.uncount_message(slot, id);
        self.transition(slot).fair_below = if moves_up { id + 1 } else { id };
        self.count_message(slot, id);
        if is_in_lane {
            self.add_to_lane(slot, id, Origin::Entry);
        }
    }

    /// Moves `keys_through` as far as the budget allows.
    fn move_key_cursor(&mut self, slot: Slot, goal: u32) {
        let budget = self.store.budget();
        let has_held_slots = !self.jobs.held_slots.is_empty();
        let Features { keys, transition: Some(transition), .. } = self.features(slot) else { return };
        let is_between_passes = transition.old_key_max == transition.new_key_max;
        if is_between_passes {
            if transition.new_key_max == goal {
                return;
            }
            transition.new_key_max = goal;
        }

        let mut rest = keys.range::<str, _>((Bound::Excluded(transition.keys_through.as_str()), Bound::Unbounded));
        let mut affected = Vec::new();
        let mut last_key = "";
        for (key, of_key) in rest.by_ref().take(budget.scans_max) {
            last_key = key;
            // A key that nothing holds offers the same message under every maximum, unless one has moved to the back.
            let may_be_held = !of_key.holders.is_empty() || has_held_slots;
            let first_is_oldest = of_key.ready.first().map(|position| position.id) == of_key.ready.oldest();
            if may_be_held || !first_is_oldest {
                affected.push(key.clone());
            }
            if affected.len() == budget.changes_max {
                break;
            }
        }
        if rest.next().is_none() {
            transition.old_key_max = transition.new_key_max;
            last_key = "";
        }
        last_key.clone_into(&mut transition.keys_through);
        for key in &affected {
            self.update_candidate(slot, key, Origin::Entry);
        }
    }

    fn transition(&mut self, slot: Slot) -> &mut Transition {
        self.features(slot).transition.as_mut().expect("the queue is in transition")
    }
}
