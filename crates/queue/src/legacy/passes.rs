//! The order of the tenants of a fair queue below feature level 4: stride scheduling.
//!
//! Each tenant has a *pass*, which says how much of its share it has used. The tenant with the lowest pass is served,
//! and its pass then grows by its step. A tenant that returns after a pause starts at the lowest pass of the others.
//!
//! A stream of new tenants can keep that lowest pass down for ever, so later levels use `scheduling::turns` instead.
//! They leave a pass as it is, until it is removed with the last message of its tenant.
//!
//! # Invariants
//! - Every pass is also in the ordered set of its queue, so the highest one is found without a scan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trine_primitives::record::{self, Change};

use crate::store::lanes::{Lanes, Standing};
use crate::store::queues::Queue;
use crate::store::stored::pass_key;
use crate::store::tracked::Tracked;

/// A queue and one of its tenants.
type Share = (Arc<str>, String);

/// The passes of all queues.
#[derive(Clone, Debug, Default)]
pub(crate) struct Passes {
    entries: Tracked<Share, u64>,
    /// By queue, in the order of the passes.
    ordered: BTreeMap<Arc<str>, BTreeSet<(u64, String)>>,
}

fn share_of(queue: &Queue, tenant: &str) -> Share {
    (Arc::clone(&queue.name), tenant.to_owned())
}

/// The lowest pass of the tenants that can be served now.
fn lowest_pass(lanes: &Lanes) -> Option<u64> {
    match lanes.lowest_standing()? {
        Standing::Pass(pass) => Some(pass),
        Standing::Turn(_) => None,
    }
}

impl Passes {
    /// The pass of a tenant; 0 if it has used nothing yet.
    pub(crate) fn of(&self, queue: &Queue, tenant: &str) -> u64 {
        self.get(&share_of(queue, tenant))
    }

    /// Lets a tenant that gets its first ready message catch up with the others, so that a pause saves nothing up.
    pub(crate) fn tenant_arrived(&mut self, queue: &mut Queue, tenant: &str) {
        let lanes = &queue.features_mut().lanes;
        if lanes.has_tenant(tenant) {
            return;
        }
        // If no tenant has a ready message, compare with those that have messages in other states. Otherwise the new
        // tenant would be ahead of them when they come back.
        let floor = lowest_pass(lanes).unwrap_or_else(|| self.highest(&queue.name));
        self.raise(queue, tenant, floor);
    }

    /// Lets a tenant catch up with the others after a limit has blocked it.
    pub(crate) fn tenant_unblocked(&mut self, queue: &mut Queue, tenant: &str) {
        let floor = lowest_pass(&queue.features_mut().lanes).unwrap_or(0);
        self.raise(queue, tenant, floor);
    }

    /// Charges one delivery to a tenant.
    pub(crate) fn charge(&mut self, queue: &mut Queue, tenant: &str) {
        let next_pass = self.of(queue, tenant).saturating_add(queue.tenant_step(tenant));
        self.raise(queue, tenant, next_pass);
    }

    /// Forgets a tenant whose last message has left the queue.
    pub(crate) fn remove_tenant(&mut self, queue: &Queue, tenant: &str) {
        self.remove(&share_of(queue, tenant));
    }

    /// Forgets all tenants of a queue.
    pub(crate) fn remove_queue(&mut self, queue: &Arc<str>) {
        let first = (Arc::clone(queue), String::new());
        let following = self.entries.range(first..).map(|(share, _)| share.clone());
        let shares: Vec<Share> = following.take_while(|(name, _)| name == queue).collect();
        for share in &shares {
            self.remove(share);
        }
    }

    /// Raises a tenant's pass in all lanes, unless it is already as high.
    fn raise(&mut self, queue: &mut Queue, tenant: &str, pass: u64) {
        let share = share_of(queue, tenant);
        if pass <= self.get(&share) {
            return;
        }
        let lanes = &mut queue.features_mut().lanes;
        for (priority, _) in lanes.standings(tenant) {
            lanes.set_standing(priority, tenant, Standing::Pass(pass));
        }
        self.insert(share, pass);
    }

    fn get(&self, share: &Share) -> u64 {
        self.entries.get(share).copied().unwrap_or(0)
    }

    /// The highest pass of a queue's tenants; 0 if it has none.
    fn highest(&self, queue: &Arc<str>) -> u64 {
        self.ordered.get(queue).and_then(BTreeSet::last).map_or(0, |(pass, _)| *pass)
    }

    fn insert(&mut self, share: Share, pass: u64) {
        self.remove_from_order(&share);
        self.add_to_order(&share, pass);
        self.entries.insert(share, pass);
    }

    fn remove(&mut self, share: &Share) {
        self.remove_from_order(share);
        self.entries.remove(share);
    }

    fn add_to_order(&mut self, (queue, tenant): &Share, pass: u64) {
        self.ordered.entry(Arc::clone(queue)).or_default().insert((pass, tenant.clone()));
    }

    fn remove_from_order(&mut self, share: &Share) {
        let (queue, tenant) = share;
        let Some(pass) = self.entries.get(share) else { return };
        let Some(of_queue) = self.ordered.get_mut(queue) else { return };
        of_queue.remove(&(*pass, tenant.clone()));
        if of_queue.is_empty() {
            self.ordered.remove(queue);
        }
    }

    /// Adds an entry that was read from its record. Returns false if it exists already.
    pub(crate) fn restore(&mut self, share: Share, pass: u64) -> bool {
        self.add_to_order(&share, pass);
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
