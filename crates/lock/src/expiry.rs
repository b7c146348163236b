//! Ends the leases, waits and delays that are due, and what belongs to sessions that are over.
//!
//! One entry does a bounded amount of this, oldest first, and the next entries go on. Until its turn comes, a grant is
//! still in force.
//!
//! # Invariants
//! - The records alone decide what an entry expires, so a restored replica expires the same.
//! - No grant goes to a waiter that has timed out, or whose session has begun to end.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::At;
use trine_primitives::ledger::Identity;
use trine_protocol::lock::Ending;
use trine_protocol::{Error, ErrorCode};

use super::grant::Grant;
use super::state::{Due, State};
use super::wait::Waiter;

/// To end a grant reads all holders of its lock. So many of them cost about as much as the grant itself.
const HOLDERS_PER_STEP: usize = 128;

/// One entry's progress so far.
struct Sweep {
    steps_left: usize,
    changed: BTreeSet<Arc<str>>,
}

impl Sweep {
    fn spend(&mut self, steps: usize) {
        self.steps_left = self.steps_left.saturating_sub(steps);
    }
}

impl State {
    /// [`State::expire_part`] without a budget. Returns the number of expired grants.
    pub fn expire(&mut self, at: At, sessions: &[u64]) -> usize {
        let before = self.counts.expired;
        self.expire_part(at, sessions, usize::MAX);
        (self.counts.expired - before) as usize
    }

    /// Ends what belongs to the `sessions`, and the leases, waits and delays that are due: about `steps_max` things of
    /// either sort. Then grants the freed locks to their first waiters.
    ///
    /// Returns how many of the sessions have nothing left. The next entry has to name the others again, in the same
    /// order.
    pub fn expire_part(&mut self, at: At, sessions: &[u64], steps_max: usize) -> usize {
        self.now_ms = at.log_ms;
        self.expire_fences(at);
        if sessions.is_empty() && self.retries.is_empty() && !self.is_behind() {
            self.expiring_session = None;
            return 0;
        }
        // These cost no steps, because a restored replica has more of them than the others.
        let changed = std::mem::take(&mut self.retries).into_iter().map(|(_, lock)| lock).collect();
        let mut sweep = Sweep { steps_left: steps_max, changed };
        let ended = sessions.iter().take_while(|session| self.end_session(at, **session, &mut sweep)).count();
        self.expiring_session = sessions.get(ended).copied();
        sweep.steps_left = steps_max;
        while sweep.steps_left > 0 && self.is_behind() {
            let (_, due) = self.deadlines.pop_first().expect("something is due");
            self.end_due(at, due, &mut sweep);
            if bugs::has(Bug::LapsedWaiterGranted) {
                self.serve_waiters(at, std::mem::take(&mut sweep.changed));
            }
        }
        self.serve_waiters(at, sweep.changed);
        ended
    }

    /// The log time in milliseconds at which [`State::expire_part`] next has something to do.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let retry_ms = self.retries.first().map(|(since_ms, _)| *since_ms);
        let fence_ms = self.fence_deadlines.first().map(|(expires_ms, _)| *expires_ms);
        self.deadlines.first().map(|(deadline_ms, _)| *deadline_ms).into_iter().chain(retry_ms).chain(fence_ms).min()
    }

    /// Whether the last entry left a fence whose time to live was over.
    pub fn has_overdue_fences(&self) -> bool {
        self.fence_deadlines.first().is_some_and(|(expires_ms, _)| *expires_ms <= self.now_ms)
    }

    /// Whether the last entry left a lease, a wait or a delay that was due.
    pub fn is_behind(&self) -> bool {
        self.deadlines.first().is_some_and(|(due_ms, _)| *due_ms <= self.now_ms)
    }

    /// Whether a waiter gets no lock: it is a reservation, or its wait is over and only its removal is left.
    pub(super) fn has_lapsed(&self, waiter: &Waiter) -> bool {
        let lapsed = waiter.due_ms() <= self.now_ms || self.expiring_session == Some(waiter.session);
        lapsed && !bugs::has(Bug::LapsedWaiterGranted) || waiter.is_reservation()
    }

    fn end_due(&mut self, at: At, due: Due, sweep: &mut Sweep) {
        match due {
            Due::Lease(lock, token) => {
                self.expire_grants(at, lock, sweep, |grant| grant.token == token && grant.deadline_ms <= at.log_ms);
            }
            Due::Wait(ticket) => {
                sweep.spend(self.waiters.get(ticket).acquire.locks().count());
                self.expire_wait(at, ticket, &mut sweep.changed);
            }
            Due::Delay(lock) => {
                sweep.spend(1);
                self.set_delay(&lock, 0, Identity::NOBODY);
                sweep.changed.insert(lock);
            }
        }
    }

    /// Ends the grants and waits of a session while steps are left. Returns whether that was all.
    fn end_session(&mut self, at: At, session: u64, sweep: &mut Sweep) -> bool {
        let from = (session, Arc::from(""), 0);
        while sweep.steps_left > 0 {
            if let Some((_, lock, token)) = self.by_session.range(&from..).next().filter(|it| it.0 == session).cloned()
            {
                self.expire_grants(at, lock, sweep, |grant| grant.token == token && grant.session() == session);
            } else if let Some(ticket) = self.waiters.first_of_session(session) {
                let waiter = self.remove_waiter(ticket, &mut sweep.changed);
                sweep.spend(waiter.acquire.locks().count());
                self.end_wait(&waiter, Err(Error::new(ErrorCode::SessionExpired, "the session ended while it waited")));
                self.counts.abandoned += 1;
            } else {
                return true;
            }
        }
        false
    }

    fn expire_grants(&mut self, at: At, lock: Arc<str>, sweep: &mut Sweep, chosen: impl Fn(&Grant) -> bool) {
        let holders = self.locks.get(&lock).map_or(0, |lock| lock.grants.len());
        let expired = self.end_grants(at, &lock, Ending::Expired, chosen).len();
        self.counts.expired += expired as u64;
        sweep.spend(expired + holders / HOLDERS_PER_STEP);
        sweep.changed.insert(lock);
    }
}
