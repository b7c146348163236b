//! The locks of one group, and how a log entry changes them.
//!
//! Each entry first ends what is due at its time ([`State::expire_part`]) and then executes
//! its command ([`State::apply`]). Both finish in the same way: the first waiter of each changed
//! lock gets it, if nothing prevents that any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trine_primitives::ids::At;
use trine_primitives::ledger::{Fill, Identity, Ledger, Table, Usage};
use trine_protocol::lock::{Acquire, Ending, Granted, Mode};
use trine_protocol::{Error, ErrorCode};

use super::fence::KeptFence;
use super::grant::{Grant, Lock, NEVER_MS};
use super::previous::{PreviousGrant, PreviousGrants};
use super::stored::Record;
use super::wait::{Waiter, Waiters};
use super::{Bounds, Counts, EndedGrant, EndedWait, MEASUREMENTS_MAX, Stats};

/// Something that happens at a deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    /// The lease of the grants with this token may have expired.
    Lease(Arc<str>, u64),
    /// The waiter with this ticket reaches its time limit or has been silent for too long.
    Wait(u64),
    /// The delay of this lock ends.
    Delay(Arc<str>),
}

/// All locks of one group. Every replica applies the same commands and produces the same answers.
#[derive(Clone, Debug, Default)]
pub struct State {
    pub(super) bounds: Bounds,
    pub(super) locks: BTreeMap<Arc<str>, Lock>,
    /// All grants, by token.
    pub(super) by_token: BTreeSet<(u64, Arc<str>)>,
    /// The locks that each client holds. A client that holds a semaphore several times is listed
    /// once.
    pub(super) by_client: BTreeSet<(Arc<str>, Arc<str>)>,
    /// The grants that end with a session: session, lock and token.
    pub(super) by_session: BTreeSet<(u64, Arc<str>, u64)>,
    pub(super) deadlines: BTreeSet<(u64, Due)>,
    /// The locks whose wait queues need another scan by the next entry, and since which log time.
    pub(super) retries: BTreeSet<(u64, Arc<str>)>,
    /// Log time of the current entry.
    pub(super) now_ms: u64,
    /// The ended session that still has grants or waits, because the current entry could not end them all.
    pub(super) expiring_session: Option<u64>,
    pub(super) waiters: Waiters,
    pub(super) previous_grants: PreviousGrants,
    pub(super) fences: BTreeMap<Arc<str>, KeptFence>,
    /// The log time at which each fence with a time to live ends.
    pub(super) fence_deadlines: BTreeSet<(u64, Arc<str>)>,
    /// Who pays for each delayed lock, if an identity does.
    pub(super) delayed_by: BTreeMap<Arc<str>, Identity>,
    /// The locks whose delay is a minimum hold time.
    pub(super) least_times: BTreeMap<Arc<str>, super::delay::LeastTime>,
    /// See [`State::set_counts_outages`].
    pub(super) counts_outages: bool,
    pub(super) has_fixed_sizes: bool,
    /// An identity pays for a lock once for each of its grants, waits and delays.
    pub ledger: Ledger,
    /// The token of the current entry, and the locks with a grant under that token that has already
    /// ended. The next grant of such a lock needs a different token.
    used_token: (u64, BTreeSet<Arc<str>>),
    /// Records changed since the last [`State::take_changes`], and whether each is on disk.
    pub(super) dirty: BTreeMap<Record, bool>,
    pub(super) counts: Counts,
    ended_grants: Vec<EndedGrant>,
    ended_tokens: Vec<(Arc<str>, u64)>,
    pub(super) waited_ms: Vec<u64>,
    pub(super) ended_waits: Vec<EndedWait>,
    /// Locks whose holders changed since the last [`State::take_changed`].
    pub(super) changed: BTreeSet<Arc<str>>,
}

impl State {
    /// The holder of a lock as of the last entry. If there are several, the one with the oldest
    /// grant.
    pub fn holder(&self, lock: &str) -> Option<&Grant> {
        self.locks.get(lock).and_then(|lock| lock.grants.first())
    }

    /// All grants in order of their tokens. Grants of one lock with the same token are adjacent.
    pub fn grants(&self) -> impl Iterator<Item = (&str, &Grant)> {
        self.by_token.iter().flat_map(|(token, lock)| {
            let of_token = self.locks[lock].grants.iter().filter(move |grant| grant.token == *token);
            of_token.map(move |grant| (&**lock, grant))
        })
    }

    /// Summarises all locks.
    pub fn stats(&self) -> Stats {
        let oldest = self.by_token.first().and_then(|(token, lock)| {
            self.locks.get(lock).and_then(|lock| lock.grants.iter().find(|grant| grant.token == *token))
        });
        Stats {
            held: self.by_token.len() as u64,
            waiting: self.waiters.table.len() as u64,
            fences: self.fences.len() as u64,
            oldest_granted_ms: oldest.map(|grant| grant.granted_ms),
            oldest_waiting_ms: self.waiters.table.first_key_value().map(|(_, waiter)| waiter.since_ms),
        }
    }

    /// How full the tables are, and how much of them each identity uses.
    pub fn usage(&self) -> impl Iterator<Item = Usage> {
        [self.locks_fill(), self.waiters_fill(), self.fences_fill()]
            .into_iter()
            .flat_map(|fill| self.ledger.usage(fill))
    }

    pub(super) fn locks_fill(&self) -> Fill {
        Table::Locks.at(self.locks.len(), self.bounds.locks_max)
    }

    pub(super) fn waiters_fill(&self) -> Fill {
        Table::LockWaiters.at(self.waiters.table.len(), self.bounds.waiters_max)
    }

    /// Says whether all who hold a semaphore or wait for it must agree on its size, as below feature level 4.
    pub fn set_fixed_sizes(&mut self, are_fixed: bool) {
        self.has_fixed_sizes = are_fixed;
    }

    /// Each lock and token under which the last grant has ended since the last call. Call this after every entry.
    pub fn take_ended_tokens(&mut self) -> impl Iterator<Item = (Arc<str>, u64)> {
        self.ended_tokens.drain(..)
    }

    /// The counters so far.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Measurements of the grants that have ended since the last call.
    pub fn take_ended_grants(&mut self) -> Vec<EndedGrant> {
        std::mem::take(&mut self.ended_grants)
    }

    /// The waiting times, in milliseconds, of the waiters that were granted their locks since the
    /// last call.
    pub fn take_waited(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.waited_ms)
    }

    /// The waits that have ended since the last call, with their results. Call this after every
    /// entry. The order within one entry is unspecified: it may differ on a replica that has
    /// restarted.
    pub fn take_ended_waits(&mut self) -> Vec<EndedWait> {
        std::mem::take(&mut self.ended_waits)
    }

    /// The locks whose holders changed since the last call. Call this after every entry.
    pub fn take_changed(&mut self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.changed)
    }

    /// Adds a grant of one lock. The caller has checked that it is allowed.
    pub(super) fn add_grant(&mut self, lock: &Arc<str>, grant: Grant) {
        let last_token = self.by_token.last().map_or(0, |(token, _)| *token);
        assert!(grant.token >= last_token, "token {} after {last_token}", grant.token);
        self.touch(Record::Lock(Arc::clone(lock)));
        self.index_grant(lock, &grant);
        self.ledger.add(Table::Locks, grant.identity(), 1);
        self.changed.insert(Arc::clone(lock));
        let lock = self.locks.entry(Arc::clone(lock)).or_default();
        if lock.grants.is_empty() {
            lock.grants.reserve_exact(1);
        }
        lock.grants.push(grant);
    }

    /// Adds a grant to every index.
    pub(super) fn index_grant(&mut self, lock: &Arc<str>, grant: &Grant) {
        self.by_token.insert((grant.token, Arc::clone(lock)));
        self.by_client.insert((Arc::clone(&grant.client), Arc::clone(lock)));
        if grant.session() != 0 {
            self.by_session.insert((grant.session(), Arc::clone(lock), grant.token));
        }
        if grant.deadline_ms != NEVER_MS {
            self.deadlines.insert((grant.deadline_ms, Due::Lease(Arc::clone(lock), grant.token)));
        }
    }

    /// Ends the grants of a lock that `chosen` selects, and returns them. The caller then serves
    /// the wait queue.
    pub(super) fn end_grants(
        &mut self,
        at: At,
        name: &Arc<str>,
        ending: Ending,
        chosen: impl Fn(&Grant) -> bool,
    ) -> Vec<Grant> {
        if !self.locks.get(name).is_some_and(|lock| lock.grants.iter().any(&chosen)) {
            return Vec::new();
        }
        self.touch(Record::Lock(Arc::clone(name)));
        self.changed.insert(Arc::clone(name));
        let lock = self.locks.get_mut(name).expect("looked up above");
        let (gone, kept): (Vec<Grant>, _) = std::mem::take(&mut lock.grants).into_iter().partition(chosen);
        lock.grants = kept;
        for grant in &gone {
            let same = |other: &Grant| other.token == grant.token;
            let lock = &self.locks[name];
            if !lock.grants.iter().any(same) {
                self.by_token.remove(&(grant.token, Arc::clone(name)));
                self.ended_tokens.push((Arc::clone(name), grant.token));
            }
            if !lock.grants.iter().any(|other| other.client == grant.client) {
                self.by_client.remove(&(Arc::clone(&grant.client), Arc::clone(name)));
            }
            if !lock.grants.iter().any(|other| same(other) && other.session() == grant.session()) {
                self.by_session.remove(&(grant.session(), Arc::clone(name), grant.token));
            }
            if !lock.grants.iter().any(|other| same(other) && other.deadline_ms == grant.deadline_ms) {
                self.deadlines.remove(&(grant.deadline_ms, Due::Lease(Arc::clone(name), grant.token)));
            }
            if grant.token == at.token() {
                self.mark_token_used(at, name);
            }
            self.ledger.remove(Table::Locks, grant.identity(), 1);
            self.record_end(at, name, ending, grant);
        }
        self.remove_if_unused(name);
        gone
    }

    fn mark_token_used(&mut self, at: At, name: &Arc<str>) {
        if self.used_token.0 != at.token() {
            self.used_token = (at.token(), BTreeSet::new());
        }
        self.used_token.1.insert(Arc::clone(name));
    }

    /// Whether a grant of this lock by this entry would share its token with a grant that it must
    /// be distinguishable from: one that has ended in the same entry, or another one of the same
    /// client, which may hold several permits.
    pub(super) fn is_token_used(&self, at: At, name: &str, client: &str) -> bool {
        let same = |grant: &Grant| grant.token == at.token() && *grant.client == *client;
        self.has_ended_under(at, name)
            || self
                .locks
                .get(name)
                .is_some_and(|lock| lock.grants.iter().rev().take_while(|grant| grant.token == at.token()).any(same))
    }

    /// Whether a grant of this lock with the token of this entry has ended.
    fn has_ended_under(&self, at: At, name: &str) -> bool {
        self.used_token.0 == at.token() && self.used_token.1.contains(name)
    }

    fn record_end(&mut self, at: At, name: &Arc<str>, ending: Ending, grant: &Grant) {
        // An expired grant ended at its deadline, even if that is noticed later.
        let ended_ms = match ending {
            Ending::Expired => grant.deadline_ms.min(at.log_ms),
            Ending::Released | Ending::Forced => at.log_ms,
        };
        if self.ended_grants.len() < MEASUREMENTS_MAX {
            // If the measurements are not collected, as in the simulator, only the first ones are kept.
            let held_ms = ended_ms.saturating_sub(grant.granted_ms);
            self.ended_grants.push(EndedGrant { held_ms, expired: ending == Ending::Expired });
        }
        if ending == Ending::Released {
            return;
        }
        self.remember(name, PreviousGrant::of(grant, ending, Vec::new(), ended_ms));
        if grant.delay_ms() > 0 {
            self.delay_after_loss(name, ended_ms.saturating_add(grant.delay_ms()), grant.identity());
        }
    }

    /// Removes a lock that is neither held, waited for nor delayed.
    pub(super) fn remove_if_unused(&mut self, name: &Arc<str>) {
        if self.locks.get(name).is_some_and(Lock::is_unused) {
            self.locks.remove(name);
        }
    }

    /// Grants each changed lock to its first waiters, and continues with the locks that change as a
    /// result.
    pub(super) fn serve_waiters(&mut self, at: At, mut changed: BTreeSet<Arc<str>>) {
        // A waiter for many locks is the first at each of them, and one check is enough until the next grant.
        let mut checked = None;
        while let Some(name) = changed.pop_first() {
            while let Some(ticket) = self.locks.get(&name).and_then(|lock| lock.wait_queue.first().copied()) {
                if checked.replace(ticket) == Some(ticket) || !self.can_be_granted(at, ticket) {
                    break;
                }
                if self.waiters.get(ticket).confirms {
                    self.waiters.turns.begin(ticket);
                    break;
                }
                self.grant_waiter(at, ticket, &mut changed);
            }
            self.remove_if_unused(&name);
        }
    }

    /// Whether a waiter could be granted a lock now, if it had no other waiters.
    pub(super) fn is_available(&self, at: At, name: &str, waiter: &Waiter) -> bool {
        let Acquire { mode, client, .. } = &waiter.acquire;
        // One entry may grant thousands of sharers, which must not each be compared with all the others.
        if *mode == Mode::Shared
            && let Some((name, lock)) = self.locks.get_key_value(name)
            && lock.grants.first().is_some_and(|grant| grant.mode == Mode::Shared)
            && !self.by_client.contains(&(Arc::from(client.as_str()), Arc::clone(name)))
        {
            return lock.delayed_until_ms == 0 && !self.has_ended_under(at, name);
        }
        let free = |lock: &Lock| lock.delayed_until_ms == 0 && lock.admits(*mode, client, &waiter.identity);
        !self.is_token_used(at, name, client) && self.locks.get(name).is_none_or(free)
    }

    /// Checks that the client holds the lock by exactly this grant.
    ///
    /// # Errors
    /// `LockNotHeld`, `LockHeldByOther`, `StaleToken`, or `InvalidArgument` if the token was never
    /// issued.
    pub fn check_held(&self, lock: &str, client: &str, token: u64) -> Result<(), Error> {
        self.find_grant(lock, client, token).map(drop)
    }

    /// Checks that the lock is held under this token, by any client.
    ///
    /// # Errors
    /// `StaleToken` if there is a later grant, or `LockNotHeld` if the lock is not held under this token.
    pub fn check_token(&self, lock: &str, token: u64) -> Result<(), Error> {
        let grants = self.locks.get(lock).map(|lock| lock.grants.as_slice()).unwrap_or_default();
        if grants.iter().any(|grant| grant.token == token) {
            return Ok(());
        }
        match grants.iter().map(|grant| grant.token).max() {
            Some(newest) if newest > token => {
                let message = format!("lock '{lock}' was granted again with token {newest}, so token {token} is stale");
                Err(Error::new(ErrorCode::StaleToken, message).with_hint(newest.to_string()))
            }
            _ => {
                let message = format!("nobody holds lock '{lock}' with token {token}: that grant has ended");
                Err(Error::new(ErrorCode::LockNotHeld, message))
            }
        }
    }
}

/// The answer that reports a grant.
pub(super) fn granted(grant: &Grant, lease_ms: u32) -> Granted {
    Granted { token: grant.token, lease_ms, depth: grant.depth(), previous: Vec::new() }
}
