//! Acquiring a lock: immediately, after waiting, or by reentering a grant.
//!
//! New requests queue behind existing waiters even if the lock could admit them. A stream of
//! readers therefore cannot starve a writer, and a client that needs many permits is not overtaken
//! by clients that need one.

use std::sync::Arc;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::At;
use trine_primitives::ledger::Identity;
use trine_primitives::refusal::invalid;
use trine_protocol::lock::{Acquire, AcquireInLine, Granted, Mode, Previous};
use trine_protocol::{Error, ErrorCode};

use super::grant::{Extras, Grant, NEVER_MS};
use super::state::{Due, State, granted};
use super::stored::Record;
use super::wait::WaitOptions;
use super::{Answer, Caller};

impl State {
    pub(super) fn acquire_in_line(&mut self, at: At, by: Caller, in_line: &AcquireInLine) -> Result<Answer, Error> {
        in_line.check()?;
        self.acquire(at, by, &in_line.acquire, WaitOptions { keep_ms: in_line.keep_ms, confirms: true })
    }

    pub(super) fn acquire(
        &mut self,
        at: At,
        by: Caller,
        acquire: &Acquire,
        options: WaitOptions,
    ) -> Result<Answer, Error> {
        acquire.check()?;
        if acquire.reenter != 0 {
            return self.reenter(at, acquire).map(Answer::Granted);
        }
        for name in acquire.locks().filter(|_| self.has_fixed_sizes) {
            self.check_size(name, acquire.mode)?;
        }
        for name in acquire.locks() {
            self.end_passed_least_time(at, name);
        }
        let refusal = acquire.locks().find_map(|name| self.refusal(at, name, acquire));
        let Some(refusal) = refusal else {
            self.check_room(acquire)?;
            return Ok(Answer::Granted(self.grant(at, by, self.ledger.identity(), acquire)));
        };
        if let Some(ticket) = self.ticket_to_resume(at, by, acquire, options) {
            return self.resume(at, by, ticket, acquire, options).ok_or(refusal);
        }
        self.counts.contended += 1;
        if acquire.wait_ms == 0 {
            return Err(refusal);
        }
        self.check_room(acquire)?;
        self.wait(at, by, acquire, options)
    }

    /// Why this client cannot have this lock immediately, or None if it can.
    fn refusal(&self, at: At, name: &str, acquire: &Acquire) -> Option<Error> {
        let lock = self.locks.get(name)?;
        if self.is_token_used(at, name, &acquire.client) {
            let message = format!("'{}' was granted '{name}' by the same log entry", acquire.client);
            return Some(Error::new(ErrorCode::LockHeld, message).with_hint(acquire.client.as_str()));
        }
        let refuse = |message: String, hint: &str| Some(Error::new(ErrorCode::LockHeld, message).with_hint(hint));
        let sender = self.ledger.payer();
        if !lock.admits(acquire.mode, &acquire.client, sender.identity()) {
            let first = lock.grants.first()?.holder();
            let message = match acquire.mode {
                Mode::Permits { count, of } => format!("fewer than {count} of the {of} permits of '{name}' are free"),
                Mode::Exclusive | Mode::Shared => format!("lock '{name}' is held by {}", first.shown_to(sender)),
            };
            return refuse(message, first.hint_for(sender));
        }
        if self.least_times.contains_key(name) {
            let left_ms = lock.delayed_until_ms.saturating_sub(at.log_ms);
            return refuse(format!("the least holding time of lock '{name}' lasts {left_ms} ms more"), "");
        }
        if lock.delayed_until_ms != 0 {
            return refuse(format!("lock '{name}' is delayed because its last holder did not release it"), "");
        }
        if !bugs::has(Bug::QueueJumped) && !lock.wait_queue.is_empty() {
            let first = lock.wait_queue.first().map(|ticket| self.waiters.get(*ticket).client());
            let message = format!("lock '{name}' has a wait queue of length {}", lock.wait_queue.len());
            return refuse(message, first.as_ref().map_or("", |first| first.hint_for(sender)));
        }
        None
    }

    /// Checks that the size of a semaphore does not change while anyone holds it or waits for it.
    fn check_size(&self, name: &str, mode: Mode) -> Result<(), Error> {
        let (Mode::Permits { of, .. }, Some(lock)) = (mode, self.locks.get(name)) else { return Ok(()) };
        let of_waiter = |ticket: &u64| self.waiters.get(*ticket).acquire.mode;
        let mut modes = lock.grants.iter().map(|grant| grant.mode).chain(lock.wait_queue.iter().map(of_waiter));
        // They all agree, so the first one speaks for the others.
        let other = modes.find_map(|other| match other {
            Mode::Permits { of: other, .. } => Some(other),
            _ => None,
        });
        match other.filter(|other| *other != of) {
            None => Ok(()),
            Some(other) => {
                let message = format!("'{name}' has {other} permits, not {of}, while any is held or waited for");
                Err(invalid(message).with_hint(other.to_string()))
            }
        }
    }

    /// Checks that there is room for the locks of this acquire. An identity pays for each, also if the lock exists.
    fn check_room(&self, acquire: &Acquire) -> Result<(), Error> {
        let is_paid = !self.ledger.payer().is_nobody();
        let new = acquire.locks().filter(|name| is_paid || !self.locks.contains_key(*name)).count();
        self.ledger.check_or(self.locks_fill(), new, || {
            let (existing, locks_max) = (self.locks.len(), self.bounds.locks_max);
            let message = format!("the group has {existing} of at most {locks_max} locks and cannot take {new} more");
            Error::new(ErrorCode::Overloaded, message)
        })
    }

    /// Grants all locks of an acquire. The caller has checked, in the same entry, that nothing
    /// prevents it.
    pub(super) fn grant(&mut self, at: At, by: Caller, identity: Identity, acquire: &Acquire) -> Granted {
        let client: Arc<str> = acquire.client.as_str().into();
        let extras = Extras::of(acquire, by.session, identity);
        let deadline_ms =
            if acquire.through_session { NEVER_MS } else { at.log_ms.saturating_add(u64::from(acquire.lease_ms)) };
        let grant = Grant { client, token: at.token(), granted_ms: at.log_ms, deadline_ms, mode: acquire.mode, extras };
        let mut answer = granted(&grant, acquire.lease_ms);
        for name in acquire.locks() {
            let name = self.locks.get_key_value(name).map_or_else(|| Arc::from(name), |(name, _)| Arc::clone(name));
            answer.previous.extend(self.previous(&name));
            self.add_grant(&name, grant.clone());
            self.counts.granted += 1;
        }
        answer
    }

    /// How the last grant of a lock ended, if that is known.
    pub(super) fn previous(&self, name: &str) -> Option<Previous> {
        let previous = self.previous_grants.table.get(name)?;
        Some(Previous {
            lock: name.to_owned(),
            ending: previous.ending,
            client: previous.client.clone(),
            token: previous.token,
            left: previous.left.clone().into(),
        })
    }

    /// Reenters a grant for its holder. The lease restarts, but is never shortened.
    fn reenter(&mut self, at: At, acquire: &Acquire) -> Result<Granted, Error> {
        let Acquire { lock: name, client, reenter: token, lease_ms, mode, .. } = acquire;
        let grant = self.find_grant(name, client, *token)?;
        if grant.mode != *mode {
            let message = format!(
                "lock '{name}' is held as {:?} and cannot be reentered as {mode:?}: release it first",
                grant.mode
            );
            return Err(invalid(message));
        }
        if grant.depth() == u32::MAX {
            let code = if self.ledger.is_old_entry() { ErrorCode::Overloaded } else { ErrorCode::TooLarge };
            return Err(Error::new(code, format!("lock '{name}' was reentered too often")));
        }
        let deadline_ms = match grant.deadline_ms {
            NEVER_MS => NEVER_MS,
            deadline_ms => deadline_ms.max(at.log_ms.saturating_add(u64::from(*lease_ms))),
        };
        let grant = self.update_grant(name, client, *token, |grant| {
            grant.extras.get_or_insert_default().reentered += 1;
            grant.deadline_ms = deadline_ms;
        });
        let answer = granted(grant, *lease_ms);
        self.counts.reentered += 1;
        Ok(answer)
    }

    /// Updates an existing grant and the indexes.
    pub(super) fn update_grant(
        &mut self,
        name: &str,
        client: &str,
        token: u64,
        change: impl FnOnce(&mut Grant),
    ) -> &Grant {
        let (name, _) = self.locks.get_key_value(name).expect("looked up before");
        let name = Arc::clone(name);
        self.touch(Record::Lock(Arc::clone(&name)));
        let lock = self.locks.get_mut(&name).expect("looked up before");
        let this = |grant: &Grant| grant.token == token && *grant.client == *client;
        let position = lock.grants.iter().position(this).expect("looked up before");
        let old_ms = lock.grants[position].deadline_ms;
        change(&mut lock.grants[position]);
        let shared = |grant: &Grant| grant.token == token && grant.deadline_ms == old_ms;
        if !lock.grants.iter().any(shared) {
            self.deadlines.remove(&(old_ms, Due::Lease(Arc::clone(&name), token)));
        }
        let grant = lock.grants[position].clone();
        self.index_grant(&name, &grant);
        &self.locks[&name].grants[position]
    }

    /// Finds the grant that a client names by its token.
    ///
    /// # Errors
    /// `LockNotHeld`, `LockHeldByOther`, `StaleToken`, or `InvalidArgument` if the token was never
    /// issued.
    pub(super) fn find_grant(&self, name: &str, client: &str, token: u64) -> Result<&Grant, Error> {
        let grants = self.locks.get(name).map(|lock| lock.grants.as_slice()).unwrap_or_default();
        let Some(first) = grants.first() else {
            return Err(Error::new(ErrorCode::LockNotHeld, format!("nobody holds lock '{name}'")));
        };
        let sender = self.ledger.payer();
        let is_meant = |grant: &Grant| grant.token == token || sender.knows(grant.identity());
        let mut own = grants.iter().filter(|grant| *grant.client == *client && is_meant(grant));
        let Some(newest) = own.clone().map(|grant| grant.token).max() else {
            return Err(self.held_by_other(name, first));
        };
        own.find(|grant| grant.token == token).ok_or_else(|| {
            if token < newest {
                let message = format!("token {token} is older than the grant's token, {newest}");
                Error::new(ErrorCode::StaleToken, message)
            } else {
                let message = format!("token {token} was never issued; the grant's token is {newest}");
                invalid(message)
            }
        })
    }

    pub(super) fn held_by_other(&self, name: &str, grant: &Grant) -> Error {
        let message = format!("lock '{name}' is held by {}", grant.holder().shown_to(self.ledger.payer()));
        Error::new(ErrorCode::LockHeldByOther, message)
    }

    /// Whether this waiter is first in all its wait queues and can have all its locks.
    pub(super) fn can_be_granted(&mut self, at: At, ticket: u64) -> bool {
        let waiter = self.waiters.get(ticket);
        if self.has_lapsed(waiter) {
            return false;
        }
        let acquire = waiter.acquire.clone();
        let first = |name: &str| self.locks.get(name).is_some_and(|lock| lock.wait_queue.first() == Some(&ticket));
        let available = acquire.locks().all(|name| first(name) && self.is_available(at, name, waiter));
        self.retry_with_next_entry(at, &acquire);
        available
    }

    /// If this entry's token cannot serve another grant of one of the locks (see `is_token_used`), schedules another
    /// scan of that lock's wait queue for the next entry, which has a new token.
    pub(super) fn retry_with_next_entry(&mut self, at: At, acquire: &Acquire) {
        let used = |name: &&str| self.is_token_used(at, name, &acquire.client);
        let names: Vec<Arc<str>> = acquire.locks().filter(used).map(Arc::from).collect();
        self.retries.extend(names.into_iter().map(|name| (at.log_ms, name)));
    }
}
