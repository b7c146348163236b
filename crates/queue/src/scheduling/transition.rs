//! A change of `fair` or `key_in_flight_max` that goes through a deep queue a part in each entry, while the queue is in
//! use.
//!
//! ```text
//!   ids    1 ........ fair_below ........        below it, messages stand with their tenants; it moves up for `fair`, otherwise down
//!   keys   a ........ keys_through ......        up to it, keys have the new limit
//! ```
//!
//! Both marks are in a record, so a replica that is restored in the middle builds the same order. If the policy changes
//! again, the first mark turns round, and the second one finishes its way and starts over.
//!
//! # Invariants
//! - Priorities, and the order within a key and within a tenant, hold all the time.
//! - A lowered `key_in_flight_max` holds at once.

use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_base::ids::Index;
use trine_protocol::queue::{LimitBy, Policy};

use super::order::Pass;
use crate::state::State;
use crate::store::queues::Features;
use crate::store::table::Slot;

/// How far the order of a queue has followed its policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transition {
    /// Messages with lower ids count for their tenants.
    fair_below: Index,
    /// Keys up to this one have `new_key_max`, the others `old_key_max`.
    keys_through: String,
    old_key_max: u32,
    new_key_max: u32,
}

impl Transition {
    /// An order that follows this policy throughout.
    fn complete(policy: &Policy) -> Self {
        let fair_below = if policy.fair { Index::MAX } else { 0 };
        let key_max = policy.key_in_flight_max;
        Self { fair_below, keys_through: String::new(), old_key_max: key_max, new_key_max: key_max }
    }
}

impl Features {
    /// Whether a message counts for its tenant's fair share.
    pub(crate) fn is_fair_to(&self, id: Index) -> bool {
        self.transition.as_ref().map_or(self.policy.fair, |transition| id < transition.fair_below)
    }

    /// With this many holders, a key has no message in the lanes.
    pub(crate) fn holders_max(&self, key: &str) -> usize {
        let key_max = match &self.transition {
            None => self.policy.key_in_flight_max,
            Some(transition) if key <= transition.keys_through.as_str() => transition.new_key_max,
            Some(transition) => transition.old_key_max,
        };
        key_max.max(1) as usize
    }
}

impl State {
    /// Lets the order of a queue follow its new policy. A short queue is done in this entry.
    pub(crate) fn begin_transition(&mut self, slot: Slot, previous: &Policy) {
        self.features(slot).transition.get_or_insert_with(|| Transition::complete(previous));
        self.advance_transition(slot);
    }

    /// Goes on where an earlier entry had to stop, in one queue.
    pub(crate) fn continue_transitions(&mut self) {
        let Some((name, _)) = self.transitions.iter().next() else { return };
        let slot = self.queues.find(name).expect("a queue in transition is kept");
        self.advance_transition(slot);
        self.close_queue_if_unused(slot);
    }

    /// Whether a message is in the lanes only because the transition has not reached its key yet.
    pub(crate) fn exceeds_new_key_max(&self, slot: Slot, features: &Features, id: Index) -> bool {
        let of_key =
            features.transition.as_ref().and_then(|_| features.keys.get_key_value(&self.attributes.get(&id)?.key));
        let max = features.policy.key_in_flight_max.max(1) as usize;
        of_key.is_some_and(|(key, of_key)| of_key.load(max) + self.places(slot, LimitBy::Key, key) as usize >= max)
    }

    fn advance_transition(&mut self, slot: Slot) {
        let goal = Transition::complete(self.queues[slot].policy());
        for _ in 0..self.budget().changes_max {
            if self.transition(slot).fair_below == goal.fair_below {
                break;
            }
            self.move_fair_mark(slot, goal.fair_below);
        }
        self.move_key_mark(slot, goal.new_key_max);
        let name = Arc::clone(&self.queues[slot].name);
        if self.has_jobs() {
            // Under limits, a message may become deliverable when it joins its tenant or leaves it.
            self.note_refilled(slot);
        }
        let reached = self.transition(slot).clone();
        if reached == goal {
            self.features(slot).transition = None;
            self.transitions.remove(&name);
        } else {
            self.transitions.insert(name, reached);
        }
    }

    /// Moves `fair_below` over one message, or to its goal if there is none.
    fn move_fair_mark(&mut self, slot: Slot, goal: Index) {
        let mark = self.transition(slot).fair_below;
        let queue = &self.queues[slot];
        let next = if goal > mark { queue.after(mark.saturating_sub(1)) } else { queue.before(mark) };
        let Some(id) = next else {
            self.transition(slot).fair_below = goal;
            return;
        };
        let priority = self.attributes.get(&id).map_or(0, |attributes| attributes.priority);
        let place = self.place_of(id);
        let in_lane = self.features(slot).lanes.contains(priority, place);
        if in_lane {
            self.remove_from_lane(slot, id);
        }
        self.uncount_tenant(slot, id);
        self.transition(slot).fair_below = if goal > mark { id + 1 } else { id };
        self.count_tenant(slot, id);
        if in_lane {
            self.add_to_lane(slot, id, Pass::CatchesUp);
        }
    }

    /// Moves `keys_through` as far as the budget allows.
    fn move_key_mark(&mut self, slot: Slot, goal: u32) {
        let (budget, has_places) = (self.budget(), self.has_places());
        let Features { keys, transition: Some(transition), .. } = self.features(slot) else { return };
        if transition.old_key_max == transition.new_key_max {
            transition.new_key_max = goal;
        }
        if transition.old_key_max == transition.new_key_max {
            return;
        }
        let mut rest = keys.range::<str, _>((Bound::Excluded(transition.keys_through.as_str()), Bound::Unbounded));
        let mut affected = Vec::new();
        let mut last = "";
        for (key, of_key) in rest.by_ref().take(budget.looks_max) {
            last = key;
            // Any other key offers the same message under every limit.
            let is_by_age = of_key.ready.first().map(|place| place.id) == of_key.ready.oldest();
            if !of_key.holders.is_empty() || has_places || !is_by_age {
                affected.push(key.clone());
            }
            if affected.len() == budget.changes_max {
                break;
            }
        }
        if rest.next().is_none() {
            transition.old_key_max = transition.new_key_max;
            last = "";
        }
        last.clone_into(&mut transition.keys_through);
        affected.iter().for_each(|key| self.update_candidate(slot, key, Pass::CatchesUp));
    }

    fn transition(&mut self, slot: Slot) -> &mut Transition {
        self.features(slot).transition.as_mut().expect("the queue is in transition")
    }
}
