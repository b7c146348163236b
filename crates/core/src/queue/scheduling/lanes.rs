//! Decides which message a queue delivers next: by priority, then by fair share among tenants, then by age.
//!
//! ```text
//!   priority 7   tenant a: 12 15     tenant b: 13
//!   priority 0   tenant a: 3 4 9
//! ```
//!
//! A *lane* holds the messages of one priority, by tenant. Each tenant has a *pass*, which measures how much of its
//! share it has used. The tenant with the lowest pass is served, and its pass grows by [`STRIDE`] divided by its weight
//! (stride scheduling: Waldspurger and Weihl, 1995). A tenant that returns after a pause starts at the lowest pass of
//! the others, so a pause saves nothing up. Without a fair-share policy, messages have no tenant. While a queue changes
//! between the two (`transition`), those with a tenant are the older ones, and go first.
//!
//! With **ageing**, the priority of a lane rises by one each time its oldest message has waited for another ageing
//! interval. Between lanes of equal priority, the one with the older message is served. So messages of a low priority
//! are delayed, but not for ever.
//!
//! # Invariants
//! - Every lane has a message, and every tenant in a lane has a message there.
//! - The tenants of a lane are ordered by their passes.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::Index;
use crate::queue::store::table::Bitmap;

/// How much one delivery adds to the pass of a tenant of weight 1. Divisible by every weight up to ten, and large
/// compared with the highest weight, 1,000.
pub(crate) const STRIDE: u64 = 2_520_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Lane {
    /// With or without a tenant.
    messages: Bitmap,
    tenants: BTreeMap<String, Bitmap>,
    /// The tenants that take turns.
    order: BTreeSet<(u64, String)>,
    /// The others, which have reached a limit.
    sitting_out: BTreeSet<String>,
    /// Number of their messages.
    sitting_messages: u64,
}

/// The messages of one queue that may be delivered now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lanes {
    /// By priority.
    lanes: BTreeMap<u8, Lane>,
}

impl Lanes {
    /// The lanes of a plain queue with these ready messages.
    pub(crate) fn plain(messages: &Bitmap) -> Self {
        let mut lanes = Self::default();
        if messages.len() > 0 {
            lanes.lanes.insert(0, Lane { messages: messages.clone(), ..Lane::default() });
        }
        lanes
    }

    pub(crate) fn has_tenant(&self, tenant: &str) -> bool {
        self.lanes.values().any(|lane| lane.tenants.contains_key(tenant))
    }

    /// The lowest pass of the tenants that have messages here.
    pub(crate) fn least_pass(&self) -> Option<u64> {
        self.lanes.values().filter_map(|lane| lane.order.first()).map(|(pass, _)| *pass).min()
    }

    /// Number of messages.
    pub(crate) fn len(&self) -> u64 {
        self.lanes.values().map(|lane| lane.messages.len()).sum()
    }

    pub(crate) fn contains(&self, priority: u8, id: Index) -> bool {
        self.lanes.get(&priority).is_some_and(|lane| lane.messages.contains(id))
    }

    /// Whether a message stands with this tenant.
    pub(crate) fn is_of_tenant(&self, priority: u8, tenant: &str, id: Index) -> bool {
        let bits = self.lanes.get(&priority).and_then(|lane| lane.tenants.get(tenant));
        bits.is_some_and(|bits| bits.contains(id))
    }

    /// Adds a message. `share` is its tenant and that tenant's pass.
    pub(crate) fn insert(&mut self, priority: u8, share: Option<(&str, u64)>, id: Index) {
        let lane = self.lanes.entry(priority).or_default();
        assert!(lane.messages.insert(id), "message {id} is in its lane twice");
        let Some((tenant, pass)) = share else { return };
        if !lane.tenants.contains_key(tenant) {
            lane.order.insert((pass, tenant.to_owned()));
            lane.tenants.insert(tenant.to_owned(), Bitmap::default());
        }
        lane.tenants.get_mut(tenant).expect("put in above").insert(id);
        lane.sitting_messages += u64::from(lane.sitting_out.contains(tenant));
    }

    pub(crate) fn remove(&mut self, priority: u8, share: Option<(&str, u64)>, id: Index) {
        let lane = self.lanes.get_mut(&priority).expect("a message that may be handed out has a lane");
        assert!(lane.messages.remove(id), "message {id} is not in its lane");
        if let Some((tenant, pass)) = share {
            let bits = lane.tenants.get_mut(tenant).expect("a message with a fair share has a tenant");
            assert!(bits.remove(id), "message {id} is not with its tenant");
            lane.sitting_messages -= u64::from(lane.sitting_out.contains(tenant));
            if bits.len() == 0 {
                lane.tenants.remove(tenant);
                assert!(
                    lane.order.remove(&(pass, tenant.to_owned())) || lane.sitting_out.remove(tenant),
                    "tenant '{tenant}' has another pass than {pass}"
                );
            }
        }
        if lane.messages.len() == 0 {
            self.lanes.remove(&priority);
        }
    }

    /// Changes the pass of a tenant.
    pub(crate) fn move_tenant(&mut self, tenant: &str, from: u64, to: u64) {
        for lane in self.lanes.values_mut() {
            if lane.order.remove(&(from, tenant.to_owned())) {
                lane.order.insert((to, tenant.to_owned()));
            }
        }
    }

    pub(crate) fn sits_out(&self, tenant: &str) -> bool {
        self.lanes.values().any(|lane| lane.sitting_out.contains(tenant))
    }

    /// Lets a tenant with this pass take turns, or sit out.
    pub(crate) fn set_turn(&mut self, tenant: &str, pass: u64, has_turn: bool) {
        for lane in self.lanes.values_mut() {
            if has_turn && lane.sitting_out.remove(tenant) {
                lane.order.insert((pass, tenant.to_owned()));
                lane.sitting_messages -= lane.tenants[tenant].len();
            } else if !has_turn && lane.order.remove(&(pass, tenant.to_owned())) {
                lane.sitting_out.insert(tenant.to_owned());
                lane.sitting_messages += lane.tenants[tenant].len();
            }
        }
    }

    /// How many messages can be delivered. Where tenants have limits, each counts for one.
    pub(crate) fn in_turn(&self, by_turns_only: bool) -> u64 {
        let of_lane = |lane: &Lane| match by_turns_only {
            true => lane.order.len() as u64,
            false if lane.next(false).is_none() => 0,
            false => lane.messages.len() - lane.sitting_messages,
        };
        self.lanes.values().map(of_lane).sum()
    }

    /// The message that is delivered next; with `by_turns_only`, none that stands without its tenant. `ageing_ms` is the ageing interval, 0 for none; `waited_ms` tells how long a
    /// message has waited.
    pub(crate) fn next(&self, by_turns_only: bool, ageing_ms: u32, waited_ms: impl Fn(Index) -> u64) -> Option<Index> {
        if ageing_ms == 0 {
            return self.lanes.values().rev().find_map(|lane| lane.next(by_turns_only));
        }
        let rank = |(priority, lane): (&u8, &Lane)| {
            let oldest = lane.messages.first().expect("a lane that is there has messages");
            let risen = waited_ms(oldest) / u64::from(ageing_ms);
            Some((u64::from(*priority).saturating_add(risen), std::cmp::Reverse(oldest), lane.next(by_turns_only)?))
        };
        self.lanes.iter().filter_map(rank).max().map(|(_, _, next)| next)
    }

    /// How many messages are delivered before this one if none arrive or leave: those of higher priorities, and those
    /// of its own with lower ids. Only an estimate if tenants share the queue.
    pub(crate) fn before(&self, priority: u8, id: Index) -> u64 {
        let higher: u64 = self.lanes.range(priority.saturating_add(1)..).map(|(_, lane)| lane.messages.len()).sum();
        higher + self.lanes.get(&priority).map_or(0, |lane| lane.messages.below(id))
    }
}

impl Lane {
    fn next(&self, by_turns_only: bool) -> Option<Index> {
        match self.order.first() {
            Some((_, tenant)) => self.tenants[tenant].first(),
            None => self.messages.first().filter(|_| !by_turns_only && self.sitting_out.is_empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_priority_goes_first_and_equals_go_by_age() {
        let mut lanes = Lanes::default();
        for (priority, id) in [(0, 1), (5, 9), (5, 4), (31, 20)] {
            lanes.insert(priority, None, id);
        }
        assert_eq!(lanes.before(0, 1), 3);
        assert_eq!(lanes.before(5, 9), 2);
        let mut order = Vec::new();
        while let Some(id) = lanes.next(false, 0, |_| 0) {
            let priority = [0, 5, 31].into_iter().find(|priority| lanes.contains(*priority, id)).unwrap();
            lanes.remove(priority, None, id);
            order.push(id);
        }
        assert_eq!(order, [20, 4, 9, 1]);
        assert_eq!(lanes, Lanes::default());
    }

    #[test]
    fn waiting_raises_a_lane() {
        let mut lanes = Lanes::default();
        lanes.insert(0, None, 1);
        lanes.insert(3, None, 50);
        let waited = |old_ms: u64| move |id: Index| if id == 1 { old_ms } else { 0 };
        assert_eq!(lanes.next(false, 100, waited(299)), Some(50));
        assert_eq!(lanes.next(false, 100, waited(300)), Some(1), "of equal lanes the older message");
        assert_eq!(lanes.next(false, 0, waited(u64::MAX)), Some(50), "without ageing it waits for ever");
    }

    #[test]
    fn the_tenant_with_the_lowest_pass_is_served() {
        let mut lanes = Lanes::default();
        lanes.insert(0, Some(("a", 0)), 1);
        lanes.insert(0, Some(("b", 10)), 2);
        assert_eq!((lanes.next(false, 0, |_| 0), lanes.least_pass()), (Some(1), Some(0)));
        lanes.move_tenant("a", 0, 20);
        assert_eq!((lanes.next(false, 0, |_| 0), lanes.least_pass()), (Some(2), Some(10)));
        lanes.remove(0, Some(("b", 10)), 2);
        assert!(!lanes.has_tenant("b") && lanes.has_tenant("a"));
        assert_eq!(lanes.len(), 1);
    }
}
