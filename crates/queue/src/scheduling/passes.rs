//! How much of its fair share each tenant of a queue has used under the old rules: its *pass*.
//!
//! The tenant with the lowest pass is served, and its pass grows by its step. One that returns after a pause starts at
//! the lowest pass of the others. New tenants can hold that down for ever, so the new rules have `turns` instead. They
//! leave a pass as it is, until it goes with the last message of its tenant.
//!
//! # Invariants
//! - Every entry is also in the order of the passes of its queue, so the highest one is found without a look at the
//!   others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trine_base::record::{self, Change};

use super::lanes::Standing;
use super::order::Pass;
use crate::state::State;
use crate::store::stored::pass_key;
use crate::store::table::Slot;
use crate::store::tracked::Tracked;

/// A queue and one of its tenants.
pub(crate) type Share = (Arc<str>, String);

/// The passes of all queues.
#[derive(Clone, Debug, Default)]
pub(crate) struct Passes {
    entries: Tracked<Share, u64>,
    /// By queue, in the order of the passes.
    ordered: BTreeMap<Arc<str>, BTreeSet<(u64, String)>>,
}

impl Passes {
    /// A tenant that has used nothing yet has the pass 0.
    pub(crate) fn get(&self, share: &Share) -> u64 {
        self.entries.get(share).copied().unwrap_or(0)
    }

    /// The highest pass of a queue's tenants; 0 if it has none.
    pub(crate) fn highest(&self, queue: &Arc<str>) -> u64 {
        self.ordered.get(queue).and_then(BTreeSet::last).map_or(0, |(pass, _)| *pass)
    }

    pub(crate) fn insert(&mut self, share: Share, pass: u64) {
        self.unorder(&share);
        self.order(&share, pass);
        self.entries.insert(share, pass);
    }

    pub(crate) fn remove(&mut self, share: &Share) {
        self.unorder(share);
        self.entries.remove(share);
    }

    /// Removes all entries of a queue.
    pub(crate) fn remove_queue(&mut self, queue: &Arc<str>) {
        let from = (Arc::clone(queue), String::new());
        let shares = self.entries.range(from..).map(|(share, _)| share.clone());
        let shares: Vec<Share> = shares.take_while(|(of, _)| of == queue).collect();
        shares.iter().for_each(|share| self.remove(share));
    }

    fn order(&mut self, (queue, tenant): &Share, pass: u64) {
        self.ordered.entry(Arc::clone(queue)).or_default().insert((pass, tenant.clone()));
    }

    fn unorder(&mut self, share: &Share) {
        let (queue, tenant) = share;
        if let (Some(pass), Some(of_queue)) = (self.entries.get(share), self.ordered.get_mut(queue)) {
            of_queue.remove(&(*pass, tenant.clone()));
            if of_queue.is_empty() {
                self.ordered.remove(queue);
            }
        }
    }

    /// Adds an entry that was read from its record. Returns false if it exists already.
    pub(crate) fn restore(&mut self, share: Share, pass: u64) -> bool {
        self.order(&share, pass);
        self.entries.restore(share, pass)
    }

    /// See [`Tracked::take_changes`].
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        self.entries.take_changes(|(queue, tenant)| pass_key(queue, tenant), record::encode)
    }

    /// See [`Tracked::records`].
    pub(crate) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.entries.records(|(queue, tenant)| pass_key(queue, tenant), record::encode)
    }
}

impl State {
    /// The pass of a tenant that enters a lane.
    pub(super) fn entering_pass(&mut self, slot: Slot, tenant: &str, pass: Pass) -> u64 {
        let share = (Arc::clone(&self.queues[slot].name), tenant.to_owned());
        if pass == Pass::CatchesUp && !self.features(slot).lanes.has_tenant(tenant) {
            // If no tenant has a ready message, compare with all that have messages in other states: otherwise a new
            // tenant would start ahead of them when they come back.
            let floor = self.least_pass(slot).unwrap_or_else(|| self.passes.highest(&share.0));
            self.lift_pass(slot, share.clone(), floor);
        }
        self.passes.get(&share)
    }

    /// Charges a delivery.
    pub(super) fn raise_pass(&mut self, slot: Slot, tenant: String) {
        let share = (Arc::clone(&self.queues[slot].name), tenant);
        let to = self.passes.get(&share).saturating_add(self.step(slot, &share.1));
        self.lift_pass(slot, share, to);
    }

    /// Prepares the return of a tenant that has sat out.
    pub(super) fn catch_up_pass(&mut self, slot: Slot, tenant: &str) {
        let floor = self.least_pass(slot).unwrap_or(0);
        self.lift_pass(slot, (Arc::clone(&self.queues[slot].name), tenant.to_owned()), floor);
    }

    fn least_pass(&mut self, slot: Slot) -> Option<u64> {
        let Standing::Pass(pass) = self.features(slot).lanes.least_standing()? else { return None };
        Some(pass)
    }

    /// Raises a pass that is lower, in all lanes.
    fn lift_pass(&mut self, slot: Slot, share: Share, to: u64) {
        if to > self.passes.get(&share) {
            let lanes = &mut self.features(slot).lanes;
            for (priority, _) in lanes.standings(&share.1) {
                lanes.set_standing(priority, &share.1, Standing::Pass(to));
            }
            self.passes.insert(share, to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_pass_is_that_of_the_queue_alone() {
        let mut passes = Passes::default();
        let [a, b, c] = ["a", "b", "c"].map(Arc::<str>::from);
        for (queue, tenant, pass) in [(&a, "x", 90), (&b, "x", 3), (&b, "y", 8), (&b, "y", 5), (&c, "x", 70)] {
            passes.insert((Arc::clone(queue), tenant.to_owned()), pass);
        }
        assert_eq!(passes.highest(&b), 5);
        passes.remove(&(Arc::clone(&b), "y".to_owned()));
        assert_eq!(passes.highest(&b), 3);
        passes.remove_queue(&b);
        assert_eq!([passes.highest(&a), passes.highest(&b), passes.highest(&c)], [90, 0, 70]);
        assert!(passes.restore((Arc::clone(&b), "z".to_owned()), 4));
        assert_eq!((passes.highest(&b), passes.get(&(b, "z".to_owned()))), (4, 4));
    }
}
