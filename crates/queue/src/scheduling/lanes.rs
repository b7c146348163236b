//! Decides which message a queue delivers next: by priority, then by the turns of tenants, then by place.
//!
//! ```text
//!   priority 7   tenant a: 12 15     tenant b: 13
//!   priority 0   tenant a: 3 4 9
//! ```
//!
//! A *lane* holds the messages of one priority, by tenant. `turns` says how the tenants of a lane take turns, and
//! `places` how their messages line up. Without a fair-share policy, messages have no tenant. While a queue changes
//! between the two (`transition`), those with a tenant are the older ones, and go first.
//!
//! With **ageing**, the priority of a lane rises by one each time its oldest message has waited for another ageing
//! interval. Between lanes of equal priority, the one with the older message is served. So messages of a low priority
//! are delayed, but not for ever. A message whose tenant sits out raises no lane, because it would do so without end.
//!
//! # Invariants
//! - Every lane has a message, and every tenant in a lane has a message there.
//! - The tenants of a lane that do not sit out are in its `order` and its `firsts`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::places::{Line, Place};
use crate::store::bitmap::Bitmap;

/// By how much one delivery puts a tenant of weight 1 back. Divisible by every weight up to ten, and large compared
/// with the highest weight, 1,000.
pub(crate) const STRIDE: u64 = 2_520_000;

/// When a tenant is served in a lane: the lowest one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    /// From the old rules; see `passes`. Equal ones go by name.
    Pass(u64),
    /// See `turns`. Equal ones go by their first messages.
    Turn(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Tenant {
    messages: Line,
    standing: Standing,
    /// It has reached a limit.
    sits_out: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Lane {
    /// With or without a tenant.
    messages: Line,
    tenants: BTreeMap<String, Tenant>,
    /// The tenants that take turns.
    order: BTreeSet<(Standing, Option<Place>, String)>,
    /// The first message of each of them.
    firsts: BTreeSet<Place>,
    /// Number of the messages of the others.
    sitting_messages: u64,
}

/// The messages of one queue that may be delivered now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lanes {
    /// By priority.
    lanes: BTreeMap<u8, Lane>,
}

/// How the next message is chosen.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Choice {
    /// No message goes that stands without its tenant.
    pub(crate) by_turns_only: bool,
    /// The ageing interval; 0 for none.
    pub(crate) ageing_ms: u32,
    /// The messages of tenants that sit out raise their lanes too.
    pub(crate) old_rules: bool,
    /// A message that names no tenant waits for no later message, as if it were a tenant of its own.
    pub(crate) nameless_by_age: bool,
}

/// What goes before a message if none arrive or leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ahead {
    /// Messages of the lanes that outrank its own.
    pub(crate) of_other_lanes: u64,
    /// Messages of other tenants of its lane. An estimate, which ignores weights.
    pub(crate) of_other_tenants: u64,
    /// Messages at lower places: of its tenant, if it has one.
    pub(crate) in_line: u64,
}

impl Lanes {
    /// The lanes of a plain queue with these ready messages.
    pub(crate) fn plain(messages: &Bitmap) -> Self {
        let mut lanes = Self::default();
        if messages.len() > 0 {
            lanes.lanes.insert(0, Lane { messages: Line::of(messages), ..Lane::default() });
        }
        lanes
    }

    pub(crate) fn has_tenant(&self, tenant: &str) -> bool {
        self.lanes.values().any(|lane| lane.tenants.contains_key(tenant))
    }

    pub(crate) fn has_tenants(&self, priority: u8) -> bool {
        self.lanes.get(&priority).is_some_and(|lane| !lane.tenants.is_empty())
    }

    /// None if the tenant has no message in this lane.
    pub(crate) fn standing(&self, priority: u8, tenant: &str) -> Option<Standing> {
        Some(self.lanes.get(&priority)?.tenants.get(tenant)?.standing)
    }

    /// None unless it is this tenant's turn in the lane.
    pub(crate) fn standing_if_first(&self, priority: u8, tenant: &str) -> Option<Standing> {
        let (standing, _, first) = self.lanes.get(&priority)?.order.first()?;
        (first == tenant).then_some(*standing)
    }

    /// The priorities at which a tenant has messages, with its standing there.
    pub(crate) fn standings(&self, tenant: &str) -> Vec<(u8, Standing)> {
        self.lanes.iter().filter_map(|(priority, lane)| Some((*priority, lane.tenants.get(tenant)?.standing))).collect()
    }

    /// The lowest standing of the tenants that take turns, in any lane.
    pub(crate) fn least_standing(&self) -> Option<Standing> {
        self.lanes.values().filter_map(|lane| lane.order.first()).map(|(standing, ..)| *standing).min()
    }

    /// Number of messages.
    pub(crate) fn len(&self) -> u64 {
        self.lanes.values().map(|lane| lane.messages.len()).sum()
    }

    /// The highest place in any lane.
    pub(crate) fn last(&self) -> Option<Place> {
        self.lanes.values().filter_map(|lane| lane.messages.last()).max()
    }

    pub(crate) fn contains(&self, priority: u8, place: Place) -> bool {
        self.lanes.get(&priority).is_some_and(|lane| lane.messages.contains(place))
    }

    /// Whether a message stands with this tenant.
    pub(crate) fn is_of_tenant(&self, priority: u8, tenant: &str, place: Place) -> bool {
        let tenant = self.lanes.get(&priority).and_then(|lane| lane.tenants.get(tenant));
        tenant.is_some_and(|tenant| tenant.messages.contains(place))
    }

    /// Adds a message. `share` is its tenant, and the standing that this gets if it is new in the lane.
    pub(crate) fn insert(&mut self, priority: u8, share: Option<(&str, Standing)>, place: Place) {
        let lane = self.lanes.entry(priority).or_default();
        assert!(lane.messages.insert(place), "message {} is in its lane twice", place.id);
        let Some((tenant, standing)) = share else { return };
        if !lane.tenants.contains_key(tenant) {
            lane.tenants.insert(tenant.to_owned(), Tenant { messages: Line::default(), standing, sits_out: false });
        }
        lane.change(tenant, |tenant| tenant.messages.insert(place));
    }

    pub(crate) fn remove(&mut self, priority: u8, tenant: Option<&str>, place: Place) {
        let lane = self.lanes.get_mut(&priority).expect("a message that may be handed out has a lane");
        assert!(lane.messages.remove(place), "message {} is not in its lane", place.id);
        if let Some(tenant) = tenant {
            let was_there = lane.change(tenant, |tenant| tenant.messages.remove(place));
            assert_eq!(was_there, Some(true), "message {} is not with its tenant", place.id);
        }
        if lane.messages.len() == 0 {
            self.lanes.remove(&priority);
        }
    }

    /// Does nothing if the tenant has no message in this lane.
    pub(crate) fn set_standing(&mut self, priority: u8, tenant: &str, standing: Standing) {
        if let Some(lane) = self.lanes.get_mut(&priority) {
            lane.change(tenant, |tenant| tenant.standing = standing);
        }
    }

    pub(crate) fn sits_out(&self, tenant: &str) -> bool {
        self.lanes.values().any(|lane| lane.tenants.get(tenant).is_some_and(|tenant| tenant.sits_out))
    }

    /// Lets a tenant take turns, or sit out.
    pub(crate) fn set_turn(&mut self, tenant: &str, has_turn: bool) {
        for lane in self.lanes.values_mut() {
            lane.change(tenant, |tenant| tenant.sits_out = !has_turn);
        }
    }

    /// How many messages can be delivered. Where tenants have limits, each counts for one.
    pub(crate) fn in_turn(&self, by_turns_only: bool) -> u64 {
        let of_lane = |lane: &Lane| match by_turns_only {
            true => lane.order.len() as u64,
            false if lane.next(Choice::default()).is_none() => 0,
            false => lane.messages.len() - lane.sitting_messages,
        };
        self.lanes.values().map(of_lane).sum()
    }

    /// The message that is delivered next. `waited_ms` tells how long a message has waited.
    pub(crate) fn next(&self, choice: Choice, waited_ms: impl Fn(Place) -> u64) -> Option<Place> {
        if choice.ageing_ms == 0 {
            return self.lanes.values().rev().find_map(|lane| lane.next(choice));
        }
        let rank =
            |(priority, lane): (&u8, &Lane)| Some((lane.rank(*priority, choice, &waited_ms), lane.next(choice)?));
        self.lanes.iter().filter_map(rank).max().map(|(_, next)| next)
    }

    /// What goes before a message that is in the lanes. Takes time in proportion to the tenants.
    pub(crate) fn ahead(
        &self,
        (priority, tenant, place): (u8, &str, Place),
        choice: Choice,
        waited_ms: impl Fn(Place) -> u64,
    ) -> Ahead {
        let own = &self.lanes[&priority];
        let rank = own.rank(priority, choice, &waited_ms);
        let higher = self.lanes.iter().filter(|(priority, lane)| lane.rank(**priority, choice, &waited_ms) > rank);
        let of_other_lanes = higher.map(|(_, lane)| lane.messages.len() - lane.sitting_messages).sum();
        let Some(of_tenant) = own.tenants.get(tenant).filter(|tenant| tenant.messages.contains(place)) else {
            return Ahead { of_other_lanes, of_other_tenants: 0, in_line: own.messages.below(place) };
        };
        let in_line = of_tenant.messages.below(place);
        let (mut of_other_tenants, mut turns) = (0, in_line + 1);
        for (.., name) in &own.order {
            if name == tenant {
                turns = in_line;
            } else {
                of_other_tenants += own.tenants[name].messages.len().min(turns);
            }
        }
        Ahead { of_other_lanes, of_other_tenants, in_line }
    }
}

impl Lane {
    fn next(&self, choice: Choice) -> Option<Place> {
        let Some((.., tenant)) = self.order.first() else {
            return self.messages.first().filter(|_| !choice.by_turns_only && self.sitting_messages == 0);
        };
        let nameless = self.tenants.get("").filter(|nameless| choice.nameless_by_age && !nameless.sits_out);
        nameless.into_iter().chain([&self.tenants[tenant]]).filter_map(|tenant| tenant.messages.first()).min()
    }

    /// The lane with the highest rank is served.
    fn rank(&self, priority: u8, choice: Choice, waited_ms: impl Fn(Place) -> u64) -> (u64, Reverse<Place>) {
        let in_turn = self.firsts.first().copied().filter(|_| !choice.old_rules);
        let oldest = in_turn.or_else(|| self.messages.first()).expect("a lane that is there has messages");
        let risen = waited_ms(oldest).checked_div(choice.ageing_ms.into()).unwrap_or(0);
        (u64::from(priority).saturating_add(risen), Reverse(oldest))
    }

    /// Changes a tenant, if it is here, and lets the indexes follow.
    fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Tenant) -> T) -> Option<T> {
        let tenant = self.tenants.get_mut(name)?;
        let sitting = |tenant: &Tenant| if tenant.sits_out { tenant.messages.len() } else { 0 };
        let listed = |tenant: &Tenant| Some((tenant.standing, tenant.messages.first().filter(|_| !tenant.sits_out)?));
        let before = listed(tenant);
        self.sitting_messages -= sitting(tenant);
        let result = change(tenant);
        self.sitting_messages += sitting(tenant);
        let after = listed(tenant);
        if tenant.messages.len() == 0 {
            self.tenants.remove(name);
        }
        let key = |standing, first| (standing, matches!(standing, Standing::Turn(_)).then_some(first), name.to_owned());
        if let Some((standing, first)) = before.filter(|_| before != after) {
            self.order.remove(&key(standing, first));
            self.firsts.remove(&first);
        }
        if let Some((standing, first)) = after.filter(|_| before != after) {
            self.order.insert(key(standing, first));
            self.firsts.insert(first);
        }
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use trine_base::ids::Index;

    use super::*;

    fn next(lanes: &Lanes) -> Option<Index> {
        lanes.next(Choice::default(), |_| 0).map(|place| place.id)
    }

    #[test]
    fn a_higher_priority_goes_first_and_equals_go_by_age() {
        let mut lanes = Lanes::default();
        for (priority, id) in [(0, 1), (5, 9), (5, 4), (31, 20)] {
            lanes.insert(priority, None, Place::of(id));
        }
        let ahead = lanes.ahead((5, "", Place::of(9)), Choice::default(), |_| 0);
        assert_eq!(ahead, Ahead { of_other_lanes: 1, of_other_tenants: 0, in_line: 1 });
        let mut order = Vec::new();
        while let Some(id) = next(&lanes) {
            let priority = [0, 5, 31].into_iter().find(|priority| lanes.contains(*priority, Place::of(id))).unwrap();
            lanes.remove(priority, None, Place::of(id));
            order.push(id);
        }
        assert_eq!(order, [20, 4, 9, 1]);
        assert_eq!(lanes, Lanes::default());
    }

    #[test]
    fn waiting_raises_a_lane() {
        let mut lanes = Lanes::default();
        lanes.insert(0, None, Place::of(1));
        lanes.insert(3, None, Place::of(50));
        let next = |ageing_ms, old_ms: u64| {
            let waited_ms = |place: Place| if place.id == 1 { old_ms } else { 0 };
            lanes.next(Choice { ageing_ms, ..Choice::default() }, waited_ms).map(|place| place.id)
        };
        assert_eq!(next(100, 299), Some(50));
        assert_eq!(next(100, 300), Some(1), "of equal lanes the older message");
        assert_eq!(next(0, u64::MAX), Some(50), "without ageing it waits for ever");
    }

    #[test]
    fn equal_turns_go_by_age_and_equal_passes_by_name() {
        let mut lanes = Lanes::default();
        lanes.insert(0, Some(("b", Standing::Turn(5))), Place::of(1));
        lanes.insert(0, Some(("a", Standing::Turn(5))), Place::of(2));
        assert_eq!(next(&lanes), Some(1));
        lanes.set_standing(0, "a", Standing::Pass(9));
        assert_eq!(next(&lanes), Some(2), "a pass goes before every turn");
        lanes.set_standing(0, "b", Standing::Pass(9));
        assert_eq!((next(&lanes), lanes.least_standing()), (Some(2), Some(Standing::Pass(9))));
        lanes.remove(0, Some("b"), Place::of(1));
        assert!(!lanes.has_tenant("b") && lanes.has_tenant("a"));
        assert_eq!(lanes.len(), 1);
    }
}
