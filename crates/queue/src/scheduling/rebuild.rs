//! Builds the lanes, keys and tenants of a queue from its messages. They are not stored, so a restore needs this.

use std::collections::BTreeSet;

use trine_primitives::ids::Index;
use trine_protocol::queue::MessageState;

use super::{Order, Origin};
use crate::store::isolation::Isolation;
use crate::store::lanes::Lanes;
use crate::store::positions::Position;
use crate::store::table::Slot;

/// A queue whose order is being built. The work can be spread over several calls.
#[derive(Debug)]
pub(crate) struct Rebuild {
    pub(crate) slot: Slot,
    origin: Origin,
    steps_left: std::vec::IntoIter<Step>,
}

impl Rebuild {
    pub(crate) fn is_done(&self) -> bool {
        self.steps_left.as_slice().is_empty()
    }
}

/// One addition of a message to the order of its queue.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// It counts for its tenant.
    Count(Index),
    /// It is in flight or backs off, and so holds its key.
    Hold(Index),
    /// It is ready.
    AddReady(Index),
}

impl Order<'_> {
    /// Rebuilds the order of a queue within one entry, as feature level 1 does after a change of the policy.
    pub(super) fn rebuild_at_once(&mut self, slot: Slot) {
        self.forget_turns(slot);
        let queue = &self.store.queues[slot];
        let is_fair =
            queue.features.as_ref().is_some_and(|features| features.policy.fair || features.transition.is_some());
        if !is_fair {
            self.tables.passes.remove_queue(&queue.name);
        }
        let mut rebuild = self.begin_rebuild(slot, Origin::Entry);
        self.continue_rebuild(&mut rebuild, usize::MAX);
    }

    /// Clears the order of a queue that has features, and plans how to build it again.
    pub(crate) fn begin_rebuild(&mut self, slot: Slot, origin: Origin) -> Rebuild {
        let features = self.features(slot);
        features.lanes = Lanes::default();
        features.keys.clear();
        features.tenants.clear();
        features.in_flight_by_tenant.clear();
        features.isolation = Isolation::default();
        let counts_tenants = features.policy.fair || features.transition.is_some();

        let queue = &self.store.queues[slot];
        let ready = self.ready_in_order(slot);
        let mut steps = Vec::new();
        if counts_tenants {
            let waiting = ready.iter().chain(&queue.delayed).chain(&queue.dead).copied();
            let all: BTreeSet<Index> = waiting.chain(queue.deliveries.ids(0, Index::MAX)).collect();
            steps.extend(all.into_iter().map(Step::Count));
        }
        let holders = queue.deliveries.iter().filter(|(_, delivery)| delivery.deadline_ms.is_some());
        steps.extend(holders.map(|(id, _)| Step::Hold(id)));
        steps.extend(ready.into_iter().map(Step::AddReady));
        Rebuild { slot, origin, steps_left: steps.into_iter() }
    }

    /// The ready messages, ordered so that the candidate of each key comes before the key's other messages. A message
    /// that entered the lanes only to leave them again would take the stored turn of its tenant along.
    fn ready_in_order(&self, slot: Slot) -> Vec<Index> {
        let queue = &self.store.queues[slot];
        let features = queue.features.as_deref().expect("only a queue with features has an order to rebuild");
        let mut ready: Vec<Index> = queue.ready.iter().collect();
        ready.sort_by_key(|id| {
            let attributes = self.store.attributes.get(id);
            let goes_by_position =
                attributes.is_some_and(|attributes| features.holders_max(&attributes.details().key) > 1);
            if goes_by_position { self.store.position_of(*id) } else { Position::of(*id) }
        });
        ready
    }

    /// Does at most so many steps. Returns how many they were.
    pub(crate) fn continue_rebuild(&mut self, rebuild: &mut Rebuild, steps_max: usize) -> usize {
        let slot = rebuild.slot;
        let steps_before = rebuild.steps_left.len();
        for step in rebuild.steps_left.by_ref().take(steps_max) {
            match step {
                Step::Count(id) => self.count_message(slot, id),
                Step::Hold(id) => {
                    self.hold_key(slot, id);
                    if self.store.queues[slot].has(MessageState::InFlight, id) {
                        self.count_flight(slot, id);
                        self.count_holder(slot, id);
                    }
                }
                Step::AddReady(id) => self.add_ready(slot, id, rebuild.origin),
            }
        }
        steps_before - rebuild.steps_left.len()
    }
}
