//! The messages of one queue that not every consumer may get: which are set aside, and who holds timed-out ones.
//! `scheduling::aside` explains how that works. All of this is derived from the deliveries and the declines.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;

use super::Store;
use super::consumers::{Consumer, Decliners};
use super::positions::Position;
use super::table::Digest;

/// The order of the messages that are set aside: higher priorities first, then by turns, and then as in a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AsideRank {
    priority: Reverse<u8>,
    turn: u64,
    position: Position,
    /// The hash of its tenant, if it has a turn.
    tenant: u64,
}

fn hash_of(tenant: &str) -> u64 {
    Digest::of(tenant.as_bytes()).0[0]
}

impl AsideRank {
    pub(crate) fn of(store: &Store, id: Index) -> Self {
        let turn = store.hidden.get(&id).map_or(0, |hidden| hidden.turn);
        let tenant = if turn > 0 { hash_of(store.tenant_of(id)) } else { 0 };
        Self { priority: Reverse(store.priority_of(id)), turn, position: store.position_of(id), tenant }
    }

    pub(crate) fn id(self) -> Index {
        self.position.id
    }
}

/// What a timed-out message may run beside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sharing {
    /// It has timed out once. It needs room in its consumer's window, but takes none.
    Free,
    /// It is a suspect, and counts in its consumer's window.
    InWindow,
    /// It runs beside no other timed-out message.
    Alone,
}

/// What decides whether a consumer may get a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Restriction {
    /// None unless it has timed out.
    pub(crate) sharing: Option<Sharing>,
    /// None unless it was declined.
    pub(crate) hidden_from: Option<Decliners>,
}

impl Restriction {
    /// That of a ready message which has been delivered before.
    pub(crate) fn of(store: &Store, id: Index) -> Self {
        let sharing = store.queue_of(id).deliveries[id].marks().sharing();
        Self { sharing, hidden_from: store.hidden.get(&id).map(|hidden| hidden.from.clone()) }
    }
}

/// The timed-out messages that one consumer has in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    free: u32,
    pub(crate) in_window: u32,
    alone: u32,
}

impl Held {
    fn count_of(&mut self, sharing: Sharing) -> &mut u32 {
        match sharing {
            Sharing::Free => &mut self.free,
            Sharing::InWindow => &mut self.in_window,
            Sharing::Alone => &mut self.alone,
        }
    }
}

/// Empty for nearly all queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Isolation {
    /// By the consumer's name. It has an entry only while it holds a timed-out message.
    holders: BTreeMap<String, Held>,
    /// The messages that are set aside. No set is empty. A dequeue looks only at the first message of each, so its cost
    /// does not grow with the backlog.
    aside: BTreeMap<Restriction, BTreeSet<AsideRank>>,
    /// Those that have a turn, by tenant, turn and id.
    turns: BTreeSet<(u64, u64, Index)>,
}

impl Isolation {
    pub(crate) fn add_holder(&mut self, consumer: &str, sharing: Sharing) {
        *self.holders.entry(consumer.to_owned()).or_default().count_of(sharing) += 1;
    }

    pub(crate) fn remove_holder(&mut self, consumer: &str, sharing: Sharing) {
        let held = self.holders.get_mut(consumer).expect("the holder of a timed-out message is counted");
        *held.count_of(sharing) -= 1;
        if *held == Held::default() {
            self.holders.remove(consumer);
        }
    }

    pub(crate) fn has_holders(&self) -> bool {
        !self.holders.is_empty()
    }

    pub(crate) fn held_by(&self, consumer: &str) -> Held {
        self.holders.get(consumer).copied().unwrap_or_default()
    }

    /// Whether the consumer with this name may get a message now.
    pub(crate) fn allows(&self, name: &str, consumer: &Consumer, restriction: &Restriction, rank: AsideRank) -> bool {
        let is_hidden = |from: &Decliners| from.include(consumer) || bugs::has(Bug::DeclineHidesFromAll);
        if restriction.hidden_from.as_ref().is_some_and(is_hidden) {
            return false;
        }
        let (Some(sharing), Some(held)) = (restriction.sharing, self.holders.get(name)) else { return true };
        let fits = match sharing {
            Sharing::Free | Sharing::InWindow => held.in_window < consumer.window,
            Sharing::Alone => bugs::has(Bug::LastAttemptShares) && consumer.window > 1,
        };
        // Otherwise a steady flow of timed-out messages could keep a last attempt from ever finding a free consumer.
        let waiting_alone = self.aside.get(&Restriction { sharing: Some(Sharing::Alone), hidden_from: None });
        let overtakes = waiting_alone.and_then(BTreeSet::first).is_some_and(|first| *first < rank);
        fits && held.alone == 0 && !overtakes
    }

    /// The first message that is set aside, and that this consumer may get.
    pub(crate) fn first_for(&self, name: &str, consumer: &Consumer) -> Option<AsideRank> {
        let allowed = self.aside.iter().filter_map(|(restriction, ranks)| {
            ranks.first().copied().filter(|rank| self.allows(name, consumer, restriction, *rank))
        });
        allowed.min()
    }

    /// Whether a message with this restriction would add one more set to so many.
    pub(crate) fn would_exceed(&self, restriction: &Restriction, sets_max: usize) -> bool {
        self.aside.len() >= sets_max && !self.aside.contains_key(restriction)
    }

    /// The turn after which a tenant's next message comes: that of its last one, but none that has passed. So a tenant with
    /// one declined job does not wait for the thousands of another.
    pub(crate) fn last_turn(&self, restriction: &Restriction, tenant: &str) -> u64 {
        let current = self.aside.get(restriction).and_then(BTreeSet::first).map_or(0, |first| first.turn);
        let tenant = hash_of(tenant);
        let own_last = self.turns.range((tenant, 0, 0)..=(tenant, u64::MAX, Index::MAX)).next_back();
        own_last.map_or(current, |(_, turn, _)| current.max(*turn))
    }

    pub(crate) fn set_aside(&mut self, restriction: Restriction, rank: AsideRank) {
        if rank.turn > 0 {
            self.turns.insert((rank.tenant, rank.turn, rank.id()));
        }
        self.aside.entry(restriction).or_default().insert(rank);
    }

    pub(crate) fn remove(&mut self, restriction: &Restriction, rank: AsideRank) {
        let ranks = self.aside.get_mut(restriction).expect("a message keeps its restriction while it is set aside");
        ranks.remove(&rank);
        self.turns.remove(&(rank.tenant, rank.turn, rank.id()));
        if ranks.is_empty() {
            self.aside.remove(restriction);
        }
    }

    pub(crate) fn has_aside(&self) -> bool {
        !self.aside.is_empty()
    }

    pub(crate) fn count_aside(&self) -> u64 {
        self.aside.values().map(|ranks| ranks.len() as u64).sum()
    }

    /// The sets of declined messages: one message of each, and how many it has.
    pub(crate) fn hidden_aside(&self) -> impl Iterator<Item = (Index, u64)> {
        let hidden = self.aside.iter().filter(|(restriction, _)| restriction.hidden_from.is_some());
        hidden.filter_map(|(_, ranks)| Some((ranks.first()?.id(), ranks.len() as u64)))
    }
}
