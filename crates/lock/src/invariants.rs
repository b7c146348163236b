//! The invariants of the lock state, as assertions for tests and the simulator.

use std::sync::Arc;

use trine_primitives::ledger::{Ledger, Table};
use trine_protocol::lock::Mode;

use super::grant::{Grant, Lock, NEVER_MS};
use super::state::{Due, State};

impl State {
    /// Asserts all invariants. Takes time in proportion to the number of locks, and more with
    /// waiters, so only tests and the simulator call it.
    ///
    /// # Panics
    /// If an invariant is violated, which is a bug in this module.
    pub fn check_invariants(&self) {
        trine_primitives::bugs::check_invariants(|| self.check_all());
    }

    fn check_all(&self) {
        let bounds = &self.bounds;
        assert!(self.locks.len() <= bounds.locks_max, "{} locks", self.locks.len());
        assert!(self.waiters.table.len() <= bounds.waiters_max && self.fences.len() <= bounds.fences_max);
        assert!(
            self.previous_grants.table.len() <= bounds.previous_max,
            "{} hand-off records",
            self.previous_grants.table.len()
        );
        let mut grants = 0;
        for (name, lock) in &self.locks {
            assert!(!lock.is_unused(), "lock {name} is unused");
            let mut others = Lock::default();
            for grant in &lock.grants {
                assert!(grant.token > 0 && !grant.client.is_empty(), "lock {name}: {grant:?}");
                assert!(
                    others.admits(grant.mode, &grant.client, grant.identity()),
                    "lock {name}: {grant:?} beside {:?}",
                    others.grants
                );
                assert!(others.grants.last().is_none_or(|last| last.token <= grant.token), "lock {name}: out of order");
                assert!(
                    self.by_token.contains(&(grant.token, Arc::clone(name))),
                    "lock {name} is not indexed by its token"
                );
                assert!(
                    self.by_client.contains(&(Arc::clone(&grant.client), Arc::clone(name))),
                    "lock {name} is not indexed by its client"
                );
                let due = (grant.deadline_ms, Due::Lease(Arc::clone(name), grant.token));
                assert_eq!(
                    grant.deadline_ms == NEVER_MS,
                    grant.session() != 0,
                    "lock {name} needs either a lease or a session"
                );
                assert!(grant.session() != 0 || self.deadlines.contains(&due), "lock {name} never expires");
                grants += usize::from(others.grants.last().is_none_or(|last| last.token != grant.token));
                others.grants.push(grant.clone());
            }
            if lock.delayed_until_ms != 0 {
                assert!(
                    self.deadlines.contains(&(lock.delayed_until_ms, Due::Delay(Arc::clone(name)))),
                    "the delay of lock {name} never ends"
                );
            }
        }
        assert_eq!(grants, self.by_token.len(), "grants in the index of tokens");
        let of_lock =
            |client: &Arc<str>, name: &Arc<str>| self.locks[name].grants.iter().any(|grant| grant.client == *client);
        assert!(
            self.by_client.iter().all(|(client, name)| of_lock(client, name)),
            "a client is indexed for a lock that it does not hold"
        );
        self.check_waiters();
        self.check_ledger();
    }

    fn check_ledger(&self) {
        let mut recount = Ledger::default();
        let holders = self.locks.values().flat_map(|lock| &lock.grants).map(Grant::identity);
        holders.chain(self.delayed_by.values()).for_each(|identity| recount.add(Table::Locks, identity, 1));
        for waiter in self.waiters.table.values() {
            recount.add(Table::Locks, &waiter.identity, waiter.acquire.locks().count());
            recount.add(Table::LockWaiters, &waiter.identity, 1);
        }
        for fill in [self.locks_fill(), self.waiters_fill()] {
            assert!(self.ledger.usage(fill).eq(recount.usage(fill)), "the payers of {}", fill.table);
        }
    }

    fn check_waiters(&self) {
        for (ticket, waiter) in &self.waiters.table {
            let due = (waiter.due_ms(), Due::Wait(*ticket));
            assert!(self.deadlines.contains(&due), "waiter {ticket} has no deadline");
            assert!(
                waiter.silence_limit_ms < NEVER_MS,
                "waiter {ticket} would stay without its acquire being sent again"
            );
            for name in waiter.acquire.locks() {
                assert!(
                    self.locks[name].wait_queue.contains(ticket),
                    "waiter {ticket} is not in the wait queue of {name}"
                );
            }
        }
        for (ticket, waiter) in &self.waiters.table {
            let is_scheduled = |name: &str| self.retries.iter().any(|(_, lock)| **lock == *name);
            let free = |name: &str| {
                let lock = &self.locks[name];
                let first = lock.wait_queue.first() == Some(ticket);
                first
                    && lock.delayed_until_ms == 0
                    && lock.admits(waiter.acquire.mode, &waiter.acquire.client, &waiter.identity)
            };
            let needless = waiter.acquire.locks().all(free) && !waiter.acquire.locks().any(is_scheduled);
            let is_excused = self.has_lapsed(waiter) || self.waiters.turns.contains(*ticket);
            assert!(!needless || is_excused, "waiter {ticket} could already have its locks: {waiter:?}");
        }
        let in_queues: usize = self.locks.values().map(|lock| lock.wait_queue.len()).sum();
        let waiting: usize = self.waiters.table.values().map(|waiter| 1 + waiter.acquire.also.len()).sum();
        assert_eq!(in_queues, waiting, "tickets in wait queues");
        let waits_for =
            |wanted: fn(Mode) -> bool| self.waiters.table.iter().any(|(_, waiter)| wanted(waiter.acquire.mode));
        if waits_for(|mode| mode == Mode::Shared) && waits_for(|mode| matches!(mode, Mode::Permits { .. })) {
            // The search may find more later than it did when each of them came: see `deadlock`.
            return;
        }
        let cycle = self.waiters.table.iter().find_map(|(ticket, _)| self.find_deadlock(*ticket));
        assert!(cycle.is_none(), "deadlock: {cycle:?}");
    }
}
