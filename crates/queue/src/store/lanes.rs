//! The messages of a queue that may be delivered now, ordered by priority, then by the turns of their tenants, then by
//! their positions.
//!
//! ```text
//!   priority 7   tenant a: 12 15     tenant b: 13
//!   priority 0   tenant a: 3 4 9
//! ```
//!
//! A *lane* holds the messages of one priority, by tenant. `scheduling::turns` says how the tenants of a lane take
//! turns. A queue that is not fair ignores the tenants. While it changes between the two, the messages that are listed
//! under their tenants are the older ones, and go first.
//!
//! With **ageing**, the priority of a lane rises by one each time its oldest message has waited for another ageing
//! interval. Between lanes of equal priority, the one with the older message is served. So messages of a low priority
//! are delayed, but not for ever. A message whose tenant is blocked by a limit does not raise its lane, because the
//! lane would then outrank the others for as long as the limit lasts.
//!
//! # Invariants
//! - Every lane has a message, and every tenant in a lane has a message there.
//! - The tenants of a lane that are not blocked are in its `order` and its `firsts`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::bitmap::Bitmap;
use super::positions::{Position, PositionSet};

/// By how much one delivery puts a tenant of weight 1 back. Divisible by every weight up to ten, and large compared
/// with the highest weight, 1,000.
pub(crate) const STRIDE: u64 = 2_520_000;

/// When a tenant is served in a lane: the lowest one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    /// From below feature level 4: see `legacy::passes`. Equal ones go by name.
    Pass(u64),
    /// See `scheduling::turns`. Equal ones go by their first messages.
    Turn(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Tenant {
    messages: PositionSet,
    standing: Standing,
    /// It has reached a rate or a maximum in flight, or is on hold.
    is_blocked: bool,
}

impl Tenant {
    fn blocked_messages(&self) -> u64 {
        if self.is_blocked { self.messages.len() } else { 0 }
    }

    /// Its standing and its first message, if it can be served.
    fn listing(&self) -> Option<(Standing, Position)> {
        if self.is_blocked { None } else { Some((self.standing, self.messages.first()?)) }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Lane {
    /// All its messages, with or without a tenant.
    messages: PositionSet,
    tenants: BTreeMap<String, Tenant>,
    /// The tenants that take turns.
    order: BTreeSet<(Standing, Option<Position>, String)>,
    /// The first message of each of them.
    firsts: BTreeSet<Position>,
    /// The number of messages of the blocked tenants.
    blocked_messages: u64,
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
    /// Limits apply to each tenant, so a message is delivered only once it is listed under its tenant.
    pub(crate) by_turns_only: bool,
    /// The ageing interval; 0 for none.
    pub(crate) ageing_ms: u32,
    /// The messages of blocked tenants do not raise their lanes.
    pub(crate) ageing_ignores_blocked_tenants: bool,
    /// A message that names no tenant waits for no later message, as if it were a tenant of its own.
    pub(crate) untenanted_by_age: bool,
}

/// What goes before a message if none arrive or leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ahead {
    /// Messages of the lanes that outrank its own.
    pub(crate) of_other_lanes: u64,
    /// Messages of other tenants of its lane. An estimate, which ignores weights.
    pub(crate) of_other_tenants: u64,
    /// Messages at lower positions: of its tenant, if it has one.
    pub(crate) in_line: u64,
}

impl Lanes {
    /// The lanes of a plain queue with these ready messages.
    pub(crate) fn plain(messages: &Bitmap) -> Self {
        let mut lanes = Self::default();
        if messages.len() > 0 {
            lanes.lanes.insert(0, Lane { messages: PositionSet::of(messages), ..Lane::default() });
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
        let standing_in = |(priority, lane): (&u8, &Lane)| Some((*priority, lane.tenants.get(tenant)?.standing));
        self.lanes.iter().filter_map(standing_in).collect()
    }

    /// The lowest standing of the tenants that take turns, in any lane.
    pub(crate) fn lowest_standing(&self) -> Option<Standing> {
        self.lanes.values().filter_map(|lane| lane.order.first()).map(|(standing, ..)| *standing).min()
    }

    /// Number of messages.
    pub(crate) fn len(&self) -> u64 {
        self.lanes.values().map(|lane| lane.messages.len()).sum()
    }

    /// The highest position in any lane.
    pub(crate) fn last(&self) -> Option<Position> {
        self.lanes.values().filter_map(|lane| lane.messages.last()).max()
    }

    pub(crate) fn contains(&self, priority: u8, position: Position) -> bool {
        self.lanes.get(&priority).is_some_and(|lane| lane.messages.contains(position))
    }

    /// Whether a message is listed under this tenant.
    pub(crate) fn contains_for_tenant(&self, priority: u8, tenant: &str, position: Position) -> bool {
        let tenant = self.lanes.get(&priority).and_then(|lane| lane.tenants.get(tenant));
        tenant.is_some_and(|tenant| tenant.messages.contains(position))
    }

    /// Adds a message. `share` is its tenant, and the standing that this gets if it is new in the lane.
    pub(crate) fn insert(&mut self, priority: u8, share: Option<(&str, Standing)>, position: Position) {
        let lane = self.lanes.entry(priority).or_default();
        assert!(lane.messages.insert(position), "message {} is in its lane twice", position.id);
        let Some((tenant, standing)) = share else { return };
        if !lane.tenants.contains_key(tenant) {
            lane.tenants
                .insert(tenant.to_owned(), Tenant { messages: PositionSet::default(), standing, is_blocked: false });
        }
        lane.change(tenant, |tenant| tenant.messages.insert(position));
    }

    pub(crate) fn remove(&mut self, priority: u8, tenant: Option<&str>, position: Position) {
        let lane = self.lanes.get_mut(&priority).expect("a message that may be handed out has a lane");
        assert!(lane.messages.remove(position), "message {} is not in its lane", position.id);
        if let Some(tenant) = tenant {
            let was_there = lane.change(tenant, |tenant| tenant.messages.remove(position));
            assert_eq!(was_there, Some(true), "message {} is not with its tenant", position.id);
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

    pub(crate) fn is_blocked(&self, tenant: &str) -> bool {
        self.lanes.values().any(|lane| lane.tenants.get(tenant).is_some_and(|tenant| tenant.is_blocked))
    }

    /// Takes a tenant out of the turns of all lanes, or lets it back in.
    pub(crate) fn set_blocked(&mut self, tenant: &str, is_blocked: bool) {
        for lane in self.lanes.values_mut() {
            lane.change(tenant, |tenant| tenant.is_blocked = is_blocked);
        }
    }

    /// How many messages can be delivered. Where tenants have limits, each tenant counts for one message.
    pub(crate) fn deliverable(&self, by_turns_only: bool) -> u64 {
        let of_lane = |lane: &Lane| {
            if by_turns_only {
                lane.order.len() as u64
            } else if lane.next(Choice::default()).is_none() {
                0
            } else {
                lane.messages.len() - lane.blocked_messages
            }
        };
        self.lanes.values().map(of_lane).sum()
    }

    /// The message that is delivered next. `waited_ms` tells how long a message has waited.
    pub(crate) fn next(&self, choice: Choice, waited_ms: impl Fn(Position) -> u64) -> Option<Position> {
        if choice.ageing_ms == 0 {
            return self.lanes.values().rev().find_map(|lane| lane.next(choice));
        }
        let offers = self.lanes.iter().filter_map(|(priority, lane)| {
            let rank = lane.rank(*priority, choice, &waited_ms);
            Some((rank, lane.next(choice)?))
        });
        offers.max().map(|(_, next)| next)
    }

    /// What goes before a message that is in the lanes. Takes time in proportion to the tenants.
    pub(crate) fn ahead(
        &self,
        (priority, tenant, position): (u8, &str, Position),
        choice: Choice,
        waited_ms: impl Fn(Position) -> u64,
    ) -> Ahead {
        let own_lane = &self.lanes[&priority];
        let rank = own_lane.rank(priority, choice, &waited_ms);
        let higher = self.lanes.iter().filter(|(priority, lane)| lane.rank(**priority, choice, &waited_ms) > rank);
        let of_other_lanes = higher.map(|(_, lane)| lane.messages.len() - lane.blocked_messages).sum();
        let Some(own_tenant) = own_lane.tenants.get(tenant).filter(|tenant| tenant.messages.contains(position)) else {
            return Ahead { of_other_lanes, of_other_tenants: 0, in_line: own_lane.messages.below(position) };
        };
        let in_line = own_tenant.messages.below(position);
        // Each other tenant gets a turn for each message ahead in the line, and one more if it is served first.
        let mut turns = in_line + 1;
        let mut of_other_tenants = 0;
        for (.., name) in &own_lane.order {
            if name == tenant {
                turns = in_line;
            } else {
                of_other_tenants += own_lane.tenants[name].messages.len().min(turns);
            }
        }
        Ahead { of_other_lanes, of_other_tenants, in_line }
    }
}

impl Lane {
    fn next(&self, choice: Choice) -> Option<Position> {
        let Some((.., tenant)) = self.order.first() else {
            // No tenant can be served. The first message may go if it cannot be that of a blocked tenant.
            let may_deliver = !choice.by_turns_only && self.blocked_messages == 0;
            return if may_deliver { self.messages.first() } else { None };
        };
        let in_turn = self.tenants[tenant].messages.first()?;
        if choice.untenanted_by_age
            && let Some((_, untenanted)) = self.tenants.get("").and_then(Tenant::listing)
        {
            return Some(in_turn.min(untenanted));
        }
        Some(in_turn)
    }

    /// The lane with the highest rank is served.
    fn rank(&self, priority: u8, choice: Choice, waited_ms: impl Fn(Position) -> u64) -> (u64, Reverse<Position>) {
        let oldest = match self.firsts.first() {
            Some(servable) if choice.ageing_ignores_blocked_tenants => *servable,
            _ => self.messages.first().expect("a lane that is there has messages"),
        };
        let risen = waited_ms(oldest).checked_div(choice.ageing_ms.into()).unwrap_or(0);
        (u64::from(priority).saturating_add(risen), Reverse(oldest))
    }

    /// Changes a tenant, if it is here, and updates the indexes.
    fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Tenant) -> T) -> Option<T> {
        let tenant = self.tenants.get_mut(name)?;
        let before = tenant.listing();
        self.blocked_messages -= tenant.blocked_messages();
        let result = change(tenant);
        self.blocked_messages += tenant.blocked_messages();
        let after = tenant.listing();
        if tenant.messages.len() == 0 {
            self.tenants.remove(name);
        }
        if before == after {
            return Some(result);
        }
        if let Some((standing, first)) = before {
            self.order.remove(&order_key(name, standing, first));
            self.firsts.remove(&first);
        }
        if let Some((standing, first)) = after {
            self.order.insert(order_key(name, standing, first));
            self.firsts.insert(first);
        }
        Some(result)
    }
}

/// A tenant's entry in [`Lane::order`]. Equal turns go by their first messages, and equal passes by name.
fn order_key(name: &str, standing: Standing, first: Position) -> (Standing, Option<Position>, String) {
    let tie_break = match standing {
        Standing::Turn(_) => Some(first),
        Standing::Pass(_) => None,
    };
    (standing, tie_break, name.to_owned())
}

#[cfg(test)]
mod tests {
    use trine_primitives::ids::Index;

    use super::*;

    fn next(lanes: &Lanes) -> Option<Index> {
        lanes.next(Choice::default(), |_| 0).map(|position| position.id)
    }

    #[test]
    fn a_higher_priority_goes_first_and_equals_go_by_age() {
        let mut lanes = Lanes::default();
        for (priority, id) in [(0, 1), (5, 9), (5, 4), (31, 20)] {
            lanes.insert(priority, None, Position::of(id));
        }
        let ahead = lanes.ahead((5, "", Position::of(9)), Choice::default(), |_| 0);
        assert_eq!(ahead, Ahead { of_other_lanes: 1, of_other_tenants: 0, in_line: 1 });
        let mut order = Vec::new();
        while let Some(id) = next(&lanes) {
            let priority = [0, 5, 31].into_iter().find(|priority| lanes.contains(*priority, Position::of(id))).unwrap();
            lanes.remove(priority, None, Position::of(id));
            order.push(id);
        }
        assert_eq!(order, [20, 4, 9, 1]);
        assert_eq!(lanes, Lanes::default());
    }

    #[test]
    fn waiting_raises_a_lane() {
        let mut lanes = Lanes::default();
        lanes.insert(0, None, Position::of(1));
        lanes.insert(3, None, Position::of(50));
        let next = |ageing_ms, old_ms: u64| {
            let waited_ms = |position: Position| if position.id == 1 { old_ms } else { 0 };
            lanes.next(Choice { ageing_ms, ..Choice::default() }, waited_ms).map(|position| position.id)
        };
        assert_eq!(next(100, 299), Some(50));
        assert_eq!(next(100, 300), Some(1), "of equal lanes the older message");
        assert_eq!(next(0, u64::MAX), Some(50), "without ageing it waits for ever");
    }

    #[test]
    fn equal_turns_go_by_age_and_equal_passes_by_name() {
        let mut lanes = Lanes::default();
        lanes.insert(0, Some(("b", Standing::Turn(5))), Position::of(1));
        lanes.insert(0, Some(("a", Standing::Turn(5))), Position::of(2));
        assert_eq!(next(&lanes), Some(1));
        lanes.set_standing(0, "a", Standing::Pass(9));
        assert_eq!(next(&lanes), Some(2), "a pass goes before every turn");
        lanes.set_standing(0, "b", Standing::Pass(9));
        assert_eq!((next(&lanes), lanes.lowest_standing()), (Some(2), Some(Standing::Pass(9))));
        lanes.remove(0, Some("b"), Position::of(1));
        assert!(!lanes.has_tenant("b") && lanes.has_tenant("a"));
        assert_eq!(lanes.len(), 1);
    }
}
