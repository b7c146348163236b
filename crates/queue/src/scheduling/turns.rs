//! The turns of the tenants of a fair queue (self-clocked fair queueing: Golestani, 1994).
//!
//! Each lane has a *clock*, and each of its tenants a *turn*, which is a time on that clock. The tenant with the
//! earliest turn is served, and of equal ones that with the older message. The clock then shows this turn. A tenant
//! that was served, or that enters the lane, gets the turn one *step* after the clock: [`STRIDE`] divided by its
//! weight.
//!
//! So whoever comes later with the same weight is served later, and no stream of new tenants holds the clock up. While
//! a tenant of weight w waits for its turn, one of weight W is served at most ⌈W/w⌉ + 1 times. Lanes share nothing:
//! what a tenant gets at one priority does not put it back at another.
//!
//! Under the old rules tenants have passes (`passes`). Those that are in a lane when the rules change go first, once.
//!
//! # Invariants
//! - Only a tenant with a message in a lane has a turn there, and only a lane with a tenant has a clock.

use std::sync::Arc;

use trine_base::bugs::{self, Bug};
use trine_base::ids::Index;

use super::lanes::{STRIDE, Standing};
use super::order::{Pass, tenant_of};
use crate::state::State;
use crate::store::table::Slot;

/// A queue, a priority, and a tenant; None for the clock of the lane.
pub(crate) type TurnKey = (Arc<str>, u8, Option<String>);

impl State {
    /// The standing of a tenant that has no message in this lane yet, and is about to get one.
    pub(super) fn enter_lane(&mut self, slot: Slot, priority: u8, tenant: &str, pass: Pass) -> Standing {
        let stored = self.turns.get(&self.turn_key(slot, priority, Some(tenant))).copied();
        match (stored, pass) {
            (Some(turn), _) => Standing::Turn(turn),
            (None, Pass::CatchesUp) if !self.old_rules => self.give_turn(slot, priority, tenant),
            (None, _) => Standing::Pass(self.entering_pass(slot, tenant, pass)),
        }
    }

    /// Forgets the turn of a tenant whose last message has left this lane.
    pub(super) fn leave_lane(&mut self, slot: Slot, priority: u8, tenant: &str) {
        self.turns.remove(&self.turn_key(slot, priority, Some(tenant)));
        if !self.features(slot).lanes.has_tenants(priority) {
            self.turns.remove(&self.turn_key(slot, priority, None));
        }
    }

    /// Removes all turns of a queue. Call this before its lanes are rebuilt.
    pub(super) fn forget_turns(&mut self, slot: Slot) {
        let keys: Vec<TurnKey> = self.turns_of(slot).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.turns.remove(&key);
        }
    }

    /// Charges a message that is about to be delivered to its tenant's fair share.
    pub(crate) fn charge_tenant(&mut self, slot: Slot, id: Index) {
        let features = self.queues[slot].features.as_deref();
        let Some(features) = features.filter(|features| features.is_fair_to(id)) else { return };
        if bugs::has(Bug::TurnsNotTaken) {
            return;
        }
        let attributes = self.attributes.get(&id);
        let (priority, tenant) = (attributes.map_or(0, |it| it.priority), tenant_of(attributes).to_owned());
        if self.old_rules {
            return self.raise_pass(slot, tenant);
        }
        // The rest of a pack goes out of turn. That must not move the clock past those who wait.
        let Some(standing) = features.lanes.standing_if_first(priority, &tenant) else { return };
        if let Standing::Turn(turn) = standing {
            self.turns.insert(self.turn_key(slot, priority, None), turn);
        }
        self.give_turn(slot, priority, &tenant);
    }

    /// Prepares the return of a tenant that has sat out. Like a tenant without messages, it has saved nothing up.
    pub(crate) fn catch_up(&mut self, slot: Slot, tenant: &str) {
        if self.old_rules {
            return self.catch_up_pass(slot, tenant);
        }
        for (priority, standing) in self.features(slot).lanes.standings(tenant) {
            if standing < Standing::Turn(self.clock(slot, priority)) {
                self.give_turn(slot, priority, tenant);
            }
        }
    }

    /// By how much one delivery puts a tenant back.
    pub(super) fn step(&self, slot: Slot, tenant: &str) -> u64 {
        let weight = self.queues[slot].policy().weights.iter().find(|weight| weight.tenant == tenant);
        STRIDE / u64::from(weight.map_or(1, |weight| weight.weight.max(1)))
    }

    /// The stored turns of a queue are those in its lanes.
    pub(crate) fn check_turns(&self, slot: Slot) {
        let queue = &self.queues[slot];
        for ((_, priority, tenant), turn) in self.turns_of(slot) {
            let is_in_lane = queue.features.as_ref().is_some_and(|features| match tenant {
                Some(tenant) => features.lanes.standing(*priority, tenant) == Some(Standing::Turn(*turn)),
                None => features.lanes.has_tenants(*priority),
            });
            assert!(is_in_lane, "turn of {tenant:?} at priority {priority} of queue {}", queue.name);
        }
    }

    fn give_turn(&mut self, slot: Slot, priority: u8, tenant: &str) -> Standing {
        let jumps = bugs::has(Bug::NewTenantsGoFirst) && self.features(slot).lanes.standing(priority, tenant).is_none();
        let turn = self.clock(slot, priority).saturating_add(if jumps { 0 } else { self.step(slot, tenant) });
        self.turns.insert(self.turn_key(slot, priority, Some(tenant)), turn);
        self.features(slot).lanes.set_standing(priority, tenant, Standing::Turn(turn));
        Standing::Turn(turn)
    }

    fn clock(&self, slot: Slot, priority: u8) -> u64 {
        self.turns.get(&self.turn_key(slot, priority, None)).copied().unwrap_or(0)
    }

    fn turn_key(&self, slot: Slot, priority: u8, tenant: Option<&str>) -> TurnKey {
        (Arc::clone(&self.queues[slot].name), priority, tenant.map(str::to_owned))
    }

    fn turns_of(&self, slot: Slot) -> impl Iterator<Item = (&TurnKey, &u64)> {
        let name = &self.queues[slot].name;
        self.turns.range(self.turn_key(slot, 0, None)..).take_while(move |((of, ..), _)| of == name)
    }
}
