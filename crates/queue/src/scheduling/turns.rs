//! The turns of the tenants of a fair queue (self-clocked fair queueing: Golestani, 1994).
//!
//! Each lane has a *clock*, and each of its tenants a *turn*, which is a time on that clock. The tenant with the
//! earliest turn is served, and of equal ones that with the older message. The clock then shows this turn. A tenant
//! that was served, or that enters the lane, gets the turn one *step* after the clock. The higher its weight, the
//! shorter its step.
//!
//! So whoever comes later with the same weight is served later, and no stream of new tenants holds the clock up. While
//! a tenant of weight w waits for its turn, one of weight W is served at most ⌈W/w⌉ + 1 times. Lanes share nothing:
//! what a tenant gets at one priority does not put it back at another.
//!
//! Below feature level 4, tenants have passes instead (`legacy::passes`). Those that are in a lane when the group
//! reaches that level go first, once.
//!
//! # Invariants
//! - Only a tenant with a message in a lane has a turn there, and only a lane with a tenant has a clock.

use std::sync::Arc;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;

use super::{Order, Origin};
use crate::store::lanes::Standing;
use crate::store::queues::Queue;
use crate::store::stored::TurnKey;
use crate::store::table::Slot;
use crate::store::tracked::Tracked;

impl Order<'_> {
    /// The standing of a tenant that has no message in this lane yet, and is about to get one.
    pub(super) fn enter_lane(&mut self, slot: Slot, priority: u8, tenant: &str, origin: Origin) -> Standing {
        if let Some(stored) = self.tables.turns.get(&self.turn_key(slot, priority, tenant)) {
            return Standing::Turn(*stored);
        }
        if origin == Origin::Entry && self.store.rules.tenant_turns {
            return self.give_turn(slot, priority, tenant);
        }
        let queue = &mut self.store.queues[slot];
        if origin == Origin::Entry {
            self.tables.passes.tenant_arrived(queue, tenant);
        }
        Standing::Pass(self.tables.passes.of(queue, tenant))
    }

    /// Forgets the turn of a tenant whose last message has left this lane.
    pub(super) fn leave_lane(&mut self, slot: Slot, priority: u8, tenant: &str) {
        self.tables.turns.remove(&self.turn_key(slot, priority, tenant));
        if !self.features(slot).lanes.has_tenants(priority) {
            self.tables.turns.remove(&self.clock_key(slot, priority));
        }
    }

    /// Removes all turns of a queue.
    pub(super) fn forget_turns(&mut self, slot: Slot) {
        let keys: Vec<TurnKey> =
            turns_of(&self.tables.turns, &self.store.queues[slot]).map(|(key, _)| key.clone()).collect();
        for key in &keys {
            self.tables.turns.remove(key);
        }
    }

    /// Charges a message that is about to be delivered to its tenant's fair share.
    pub(crate) fn charge_tenant(&mut self, slot: Slot, id: Index) {
        let Some(tenant) = self.fair_tenant(slot, id) else { return };
        if bugs::has(Bug::TurnsNotTaken) {
            return;
        }
        if !self.store.rules.tenant_turns {
            return self.tables.passes.charge(&mut self.store.queues[slot], &tenant);
        }
        let priority = self.store.priority_of(id);
        // A receive can take several messages of one key, and all but the first go out of turn. That must not move the
        // clock past the tenants that wait.
        let Some(standing) = self.features(slot).lanes.standing_if_first(priority, &tenant) else { return };
        if let Standing::Turn(turn) = standing {
            self.tables.turns.insert(self.clock_key(slot, priority), turn);
        }
        self.give_turn(slot, priority, &tenant);
    }

    /// Takes a tenant out of the turns if a limit blocks it, and lets it back in if none does.
    pub(crate) fn update_tenant(&mut self, slot: Slot, tenant: &str) {
        let is_blocked = self.jobs.is_tenant_blocked(&self.store.queues[slot], tenant);
        if is_blocked == self.features(slot).lanes.is_blocked(tenant) {
            return;
        }
        if !is_blocked {
            self.catch_up(slot, tenant);
        }
        self.features(slot).lanes.set_blocked(tenant, is_blocked);
        self.tables.wake(slot);
    }

    /// Prepares the return of a tenant that was blocked. Like a tenant without messages, it has saved nothing up.
    fn catch_up(&mut self, slot: Slot, tenant: &str) {
        if !self.store.rules.tenant_turns {
            return self.tables.passes.tenant_unblocked(&mut self.store.queues[slot], tenant);
        }
        for (priority, standing) in self.features(slot).lanes.standings(tenant) {
            if standing < Standing::Turn(self.clock(slot, priority)) {
                self.give_turn(slot, priority, tenant);
            }
        }
    }

    /// Gives a tenant the turn one step after the clock.
    fn give_turn(&mut self, slot: Slot, priority: u8, tenant: &str) -> Standing {
        let mut step = self.store.queues[slot].tenant_step(tenant);
        if bugs::has(Bug::NewTenantsGoFirst) && self.features(slot).lanes.standing(priority, tenant).is_none() {
            step = 0;
        }
        let turn = self.clock(slot, priority).saturating_add(step);
        self.tables.turns.insert(self.turn_key(slot, priority, tenant), turn);
        self.features(slot).lanes.set_standing(priority, tenant, Standing::Turn(turn));
        Standing::Turn(turn)
    }

    fn clock(&self, slot: Slot, priority: u8) -> u64 {
        self.tables.turns.get(&self.clock_key(slot, priority)).copied().unwrap_or(0)
    }

    fn clock_key(&self, slot: Slot, priority: u8) -> TurnKey {
        (Arc::clone(&self.store.queues[slot].name), priority, None)
    }

    fn turn_key(&self, slot: Slot, priority: u8, tenant: &str) -> TurnKey {
        (Arc::clone(&self.store.queues[slot].name), priority, Some(tenant.to_owned()))
    }
}

/// The turns and clocks of one queue.
fn turns_of<'a>(turns: &'a Tracked<TurnKey, u64>, queue: &'a Queue) -> impl Iterator<Item = (&'a TurnKey, &'a u64)> {
    let first = (Arc::clone(&queue.name), 0, None);
    turns.range(first..).take_while(|((name, ..), _)| *name == queue.name)
}

/// Checks that the stored turns of a queue are those in its lanes.
pub(super) fn check_turns(turns: &Tracked<TurnKey, u64>, queue: &Queue) {
    for ((_, priority, tenant), turn) in turns_of(turns, queue) {
        let is_in_lane = queue.features.as_ref().is_some_and(|features| match tenant {
            Some(tenant) => features.lanes.standing(*priority, tenant) == Some(Standing::Turn(*turn)),
            None => features.lanes.has_tenants(*priority),
        });
        assert!(is_in_lane, "turn of {tenant:?} at priority {priority} of queue {}", queue.name);
    }
}
