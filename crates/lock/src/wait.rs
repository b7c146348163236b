//! Waiting for a lock. Waiters are part of the replicated state, with their order and time limits.
//!
//! ```text
//!   Acquire ──▶ waits ──▶ granted          first in all its wait queues, and nothing prevents it
//!                 ├─────▶ LockTimeout      its time limit is reached
//!                 ├─────▶ WaitCancelled    cancelled, or the acquire was not sent again in time
//!                 └─────▶ (removed)        its session ended or abandoned the command
//! ```
//!
//! A waiter is identified by the session and sequence number of its acquire. Sending the same
//! command again keeps it alive, so a waiter whose client and node are gone never gets the lock.
//! With `keep_ms`, a waiter that times out leaves a *reservation*: a waiter without a session, which gets no lock
//! until its client's next acquire takes it over. The waiter of an `AcquireInLine` has one more step: see `confirm`.
//! A waiter's ticket is the index of its log entry, which keeps the wait queues in log order.
//!
//! A waiter whose node has just died may still be alive here when its turn comes. Such a grant lasts until its lease
//! ends, because the cluster takes one back only if it is certain that the client never learned of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::At;
use trine_primitives::ledger::{Identity, Table};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::limits::WAIT_MS_FOREVER;
use trine_protocol::lock::{Acquire, Cancel, Cancelled, Ending, KeepPlace, Mode, PlaceKept};
use trine_protocol::{Error, ErrorCode};

use super::confirm::Turns;
use super::grant::{Grant, NEVER_MS};
use super::state::{Due, State};
use super::stored::Record;
use super::{ALIVE_MS_MAX, ALIVE_MS_MIN, Answer, Caller, EndedWait, Handle, MEASUREMENTS_MAX};

/// An acquire that waits.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Waiter {
    /// The command that waits.
    pub(super) session: u64,
    pub(super) sequence: u64,
    /// The waiter's request.
    pub(super) acquire: Acquire,
    /// Log time at which the wait began.
    pub(super) since_ms: u64,
    /// Log time at which the wait reaches its time limit.
    pub(super) time_limit_ms: u64,
    /// Log time at which the waiter is dropped unless its acquire is sent again.
    pub(super) silence_limit_ms: u64,
    /// The identity of its client, which pays for the wait.
    #[serde(default)]
    pub(super) identity: Identity,
    /// How long its position in line stays reserved after its time limit.
    #[serde(default)]
    pub(super) keep_ms: u32,
    /// Whether it gets its locks only when its acquire is sent again.
    #[serde(default)]
    pub(super) confirms: bool,
}

/// The fields of a [`Waiter`] that an `AcquireInLine` sets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WaitOptions {
    pub(super) keep_ms: u32,
    pub(super) confirms: bool,
}

/// Leaves out the last fields while they have their defaults, so that older versions can read the record.
impl Serialize for Waiter {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self {
            session,
            sequence,
            acquire,
            since_ms,
            time_limit_ms: time,
            silence_limit_ms: silence,
            identity,
            keep_ms,
            confirms,
        } = self;
        match (identity.is_nobody(), keep_ms) {
            _ if *confirms => {
                (session, sequence, acquire, since_ms, time, silence, identity, keep_ms, confirms).serialize(to)
            }
            (true, 0) => (session, sequence, acquire, since_ms, time, silence).serialize(to),
            (false, 0) => (session, sequence, acquire, since_ms, time, silence, identity).serialize(to),
            _ => (session, sequence, acquire, since_ms, time, silence, identity, keep_ms).serialize(to),
        }
    }
}

impl Waiter {
    pub(super) fn is_reservation(&self) -> bool {
        self.session == 0
    }

    /// Log time at which its acquire was last sent.
    pub(super) fn sent_ms(&self) -> u64 {
        self.silence_limit_ms.saturating_sub(silence_allowed_ms(self.acquire.lease_ms))
    }

    pub(super) fn due_ms(&self) -> u64 {
        self.time_limit_ms.min(self.silence_limit_ms)
    }
}

/// All waiters of a group.
#[derive(Clone, Debug, Default)]
pub(super) struct Waiters {
    pub(super) table: BTreeMap<u64, Waiter>,
    by_command: BTreeMap<(u64, u64), u64>,
    by_client: BTreeSet<(Arc<str>, u64)>,
    pub(super) turns: Turns,
}

impl Waiters {
    /// The waiter with this ticket.
    ///
    /// # Panics
    /// If there is none. Tickets in wait queues always belong to a waiter.
    pub(super) fn get(&self, ticket: u64) -> &Waiter {
        &self.table[&ticket]
    }

    pub(super) fn find_by_command(&self, session: u64, sequence: u64) -> Option<u64> {
        self.by_command.get(&(session, sequence)).copied()
    }

    /// The tickets of a client.
    pub(super) fn tickets_of_client(&self, client: &str) -> impl Iterator<Item = u64> + use<'_> {
        let client: Arc<str> = client.into();
        let from = (Arc::clone(&client), 0);
        self.by_client.range(from..).take_while(move |(of, _)| *of == client).map(|(_, ticket)| *ticket)
    }

    /// The ticket of a session's first command that waits.
    pub(super) fn first_of_session(&self, session: u64) -> Option<u64> {
        self.by_command.range((session, 0)..=(session, u64::MAX)).next().map(|(_, ticket)| *ticket)
    }

    pub(super) fn insert(&mut self, ticket: u64, waiter: Waiter) {
        self.by_command.insert((waiter.session, waiter.sequence), ticket);
        self.by_client.insert((waiter.acquire.client.as_str().into(), ticket));
        self.table.insert(ticket, waiter);
    }

    fn remove(&mut self, ticket: u64) -> Waiter {
        let waiter = self.table.remove(&ticket).expect("tickets in wait queues belong to waiters");
        self.turns.end(ticket);
        self.by_command.remove(&(waiter.session, waiter.sequence));
        self.by_client.remove(&(waiter.acquire.client.as_str().into(), ticket));
        waiter
    }
}

/// How long a waiter is kept without its acquire being sent again, given the lease that it asks
/// for.
fn silence_allowed_ms(lease_ms: u32) -> u64 {
    u64::from(lease_ms.clamp(ALIVE_MS_MIN, ALIVE_MS_MAX))
}

impl Handle<Cancel> for State {
    /// Cancels a wait. If the lock was already granted, only the session table knows, so that is
    /// handled there.
    fn handle(&mut self, at: At, by: Caller, cancel: &Cancel) -> Result<Cancelled, Error> {
        let Some(ticket) = self.waiters.find_by_command(by.session, cancel.sequence) else {
            return Ok(Cancelled { was_waiting: false, token: 0 });
        };
        self.counts.cancelled += 1;
        let what = format!("the wait for lock '{}' was cancelled", self.waiters.get(ticket).acquire.lock);
        self.cancel_wait(at, ticket, what);
        Ok(Cancelled { was_waiting: true, token: 0 })
    }
}

impl Handle<KeepPlace> for State {
    fn handle(&mut self, _: At, _: Caller, keep: &KeepPlace) -> Result<PlaceKept, Error> {
        keep.check()?;
        let is_meant = |waiter: &Waiter| waiter.acquire.lock == keep.lock && !self.has_lapsed(waiter);
        let Some(ticket) = self.find_own_waiter(&keep.client, is_meant) else {
            return Ok(PlaceKept { is_waiting: false });
        };
        self.touch(Record::Waiter(ticket));
        self.waiters.table.entry(ticket).and_modify(|waiter| waiter.keep_ms = keep.keep_ms);
        Ok(PlaceKept { is_waiting: true })
    }
}

impl State {
    /// Adds an acquire to the wait queues of its locks, unless it would wait for itself.
    pub(super) fn wait(
        &mut self,
        at: At,
        by: Caller,
        acquire: &Acquire,
        options: WaitOptions,
    ) -> Result<Answer, Error> {
        let longest = acquire.locks().filter_map(|name| self.locks.get(name)).map(|lock| lock.wait_queue.len()).max();
        let waiters_max = self.bounds.waiters_max;
        let waiters_per_lock_max = self.bounds.waiters_per_lock_max;
        if self.waiters.table.len() >= waiters_max || longest.unwrap_or(0) >= waiters_per_lock_max {
            let message = format!(
                "too many clients are waiting: at most {waiters_max} may wait in a group and {waiters_per_lock_max} for one lock"
            );
            return Err(Error::new(ErrorCode::Overloaded, message).retry_after(1_000));
        }
        self.ledger.check(self.waiters_fill(), 1)?;
        let ticket = at.index;
        self.add_waiter(ticket, self.new_waiter(at, by, acquire, options));
        let cycle = if bugs::has(Bug::DeadlocksNotSearched) { None } else { self.find_deadlock(ticket) };
        if let Some(cycle) = cycle {
            self.remove_waiter(ticket, &mut BTreeSet::new());
            self.counts.deadlocks += 1;
            return Err(cycle.error(self.ledger.payer()));
        }
        self.retry_with_next_entry(at, acquire);
        self.counts.waited += 1;
        Ok(Answer::Waiting)
    }

    fn new_waiter(&self, at: At, by: Caller, acquire: &Acquire, options: WaitOptions) -> Waiter {
        let time_limit_ms = match acquire.wait_ms {
            WAIT_MS_FOREVER => NEVER_MS,
            // Without a wait, the acquire may still find that its reserved position has its turn.
            wait_ms => at.log_ms.saturating_add(u64::from(wait_ms.max(1))),
        };
        let silent_ms = if bugs::has(Bug::SilentWaiterStays) { NEVER_MS } else { silence_allowed_ms(acquire.lease_ms) };
        Waiter {
            session: by.session,
            sequence: by.sequence,
            acquire: acquire.clone(),
            since_ms: at.log_ms,
            time_limit_ms,
            silence_limit_ms: at.log_ms.saturating_add(silent_ms),
            identity: self.ledger.identity(),
            keep_ms: options.keep_ms,
            confirms: options.confirms,
        }
    }

    /// The ticket of the first waiter that has this client name and the sender's identity, and that `is_meant` accepts.
    fn find_own_waiter(&self, client: &str, is_meant: impl Fn(&Waiter) -> bool) -> Option<u64> {
        self.waiters.tickets_of_client(client).find(|ticket| {
            let waiter = self.waiters.get(*ticket);
            waiter.identity == *self.ledger.payer().identity() && is_meant(waiter)
        })
    }

    /// The ticket of the position that is reserved for this acquire, or else the earlier wait that it repeats.
    pub(super) fn ticket_to_resume(&self, at: At, by: Caller, acquire: &Acquire, options: WaitOptions) -> Option<u64> {
        let fits = |it: &Waiter| {
            it.due_ms() > at.log_ms && it.acquire.mode == acquire.mode && it.acquire.locks().eq(acquire.locks())
        };
        let reserved = self.find_own_waiter(&acquire.client, |it| it.is_reservation() && fits(it));
        if reserved.is_some() || options.keep_ms == 0 {
            return reserved;
        }
        // A client may wait for permits twice at once. If an earlier wait of the same session were over, its node would
        // have cancelled it. So that wait is still wanted, and is not taken over.
        let is_parallel = |it: &Waiter| matches!(acquire.mode, Mode::Permits { .. }) && it.session == by.session;
        self.find_own_waiter(&acquire.client, |it| it.keep_ms > 0 && !is_parallel(it) && fits(it))
    }

    /// Lets an acquire take over the position of `ticket`. That needs no room and causes no deadlock, because the
    /// earlier waiter took the same room and waited for the same clients. None if the acquire does not wait and has to
    /// be refused.
    pub(super) fn resume(
        &mut self,
        at: At,
        by: Caller,
        ticket: u64,
        acquire: &Acquire,
        options: WaitOptions,
    ) -> Option<Answer> {
        let mut changed = BTreeSet::new();
        mark(Rare::WaitTakenOver);
        let earlier = self.remove_waiter(ticket, &mut changed);
        if !earlier.is_reservation() {
            let what = format!("a later request of this client has taken over the wait for lock '{}'", acquire.lock);
            self.end_wait(&earlier, Err(Error::new(ErrorCode::WaitCancelled, what)));
        }
        self.add_waiter(ticket, Waiter { since_ms: earlier.since_ms, ..self.new_waiter(at, by, acquire, options) });
        let has_turn = self.can_be_granted(at, ticket);
        if !has_turn && acquire.wait_ms > 0 {
            return Some(Answer::Waiting);
        }
        let identity = self.remove_waiter(ticket, &mut changed).identity;
        let granted = has_turn.then(|| Answer::Granted(self.grant(at, by, identity, acquire)));
        self.serve_waiters(at, changed);
        granted
    }

    /// Adds a waiter to the wait queues and indexes. The caller has checked that it may wait.
    pub(super) fn add_waiter(&mut self, ticket: u64, waiter: Waiter) {
        self.touch(Record::Waiter(ticket));
        self.deadlines.insert((waiter.due_ms(), Due::Wait(ticket)));
        for name in waiter.acquire.locks() {
            let name = self.locks.get_key_value(name).map_or_else(|| Arc::from(name), |(name, _)| Arc::clone(name));
            self.locks.entry(name).or_default().wait_queue.insert(ticket);
        }
        self.ledger.add(Table::LockWaiters, &waiter.identity, 1);
        self.ledger.add(Table::Locks, &waiter.identity, waiter.acquire.locks().count());
        self.waiters.insert(ticket, waiter);
    }

    /// Removes a waiter, and adds its locks to `changed`.
    pub(super) fn remove_waiter(&mut self, ticket: u64, changed: &mut BTreeSet<Arc<str>>) -> Waiter {
        self.touch(Record::Waiter(ticket));
        let waiter = self.waiters.remove(ticket);
        self.ledger.remove(Table::LockWaiters, &waiter.identity, 1);
        self.ledger.remove(Table::Locks, &waiter.identity, waiter.acquire.locks().count());
        self.deadlines.remove(&(waiter.due_ms(), Due::Wait(ticket)));
        for name in waiter.acquire.locks() {
            let Some((name, _)) = self.locks.get_key_value(name) else { continue };
            let name = Arc::clone(name);
            if let Some(lock) = self.locks.get_mut(&name) {
                lock.wait_queue.remove(&ticket);
            }
            self.remove_if_unused(&name);
            changed.insert(name);
        }
        waiter
    }

    /// Grants a waiter its locks.
    pub(super) fn grant_waiter(&mut self, at: At, ticket: u64, changed: &mut BTreeSet<Arc<str>>) {
        let waiter = self.remove_waiter(ticket, changed);
        let due_ms = waiter.due_ms();
        assert!(due_ms > at.log_ms, "a grant at {} ms to a waiter that was due at {due_ms} ms", at.log_ms);
        let Waiter { session, sequence, acquire, since_ms, identity, .. } = waiter;
        let granted = self.grant(at, Caller { session, sequence }, identity, &acquire);
        if self.waited_ms.len() < MEASUREMENTS_MAX {
            self.waited_ms.push(at.log_ms.saturating_sub(since_ms));
        }
        self.ended_waits.push(EndedWait { session, sequence, result: Ok(Answer::Granted(granted)) });
    }

    /// Ends a wait that has reached its time limit or has been silent for too long.
    pub(super) fn expire_wait(&mut self, at: At, ticket: u64, changed: &mut BTreeSet<Arc<str>>) {
        let waiter = self.remove_waiter(ticket, changed);
        if waiter.is_reservation() {
            return;
        }
        let error = if waiter.time_limit_ms <= at.log_ms {
            self.counts.timeouts += 1;
            self.reserve(at, ticket, &waiter);
            let what =
                format!("lock '{}' did not become available within {} ms", waiter.acquire.lock, waiter.acquire.wait_ms);
            Error::new(ErrorCode::LockTimeout, what)
        } else {
            self.counts.abandoned += 1;
            let silence_allowed_ms = silence_allowed_ms(waiter.acquire.lease_ms);
            let what =
                format!("the acquire of lock '{}' was not sent again for {silence_allowed_ms} ms", waiter.acquire.lock);
            Error::new(ErrorCode::WaitCancelled, what)
        };
        self.end_wait(&waiter, Err(error));
    }

    /// Reserves the position of a waiter that was just removed, if it has asked for that.
    fn reserve(&mut self, at: At, ticket: u64, waiter: &Waiter) {
        if waiter.keep_ms > 0 {
            let until_ms = at.log_ms + u64::from(waiter.keep_ms);
            // Session 0 marks a reservation. The ticket serves as its sequence, to keep the pair unique.
            let (session, sequence, time_limit_ms, silence_limit_ms) = (0, ticket, until_ms, until_ms);
            self.add_waiter(ticket, Waiter { session, sequence, time_limit_ms, silence_limit_ms, ..waiter.clone() });
        }
    }

    /// Ends a wait before its time limit. Unlike a cancellation, this leaves a reservation.
    pub(super) fn interrupt_wait(&mut self, at: At, ticket: u64) {
        let mut changed = BTreeSet::new();
        let waiter = self.remove_waiter(ticket, &mut changed);
        self.counts.cancelled += 1;
        self.reserve(at, ticket, &waiter);
        let what = format!("the wait for lock '{}' was interrupted", waiter.acquire.lock);
        self.end_wait(&waiter, Err(Error::new(ErrorCode::WaitCancelled, what)));
        self.serve_waiters(at, changed);
    }

    pub(super) fn end_wait(&mut self, waiter: &Waiter, result: Result<Answer, Error>) {
        self.ended_waits.push(EndedWait { session: waiter.session, sequence: waiter.sequence, result });
    }

    /// Keeps a waiter alive because its acquire was sent again.
    pub fn keep_alive(&mut self, at: At, by: Caller) {
        let Some(ticket) = self.waiters.find_by_command(by.session, by.sequence) else { return };
        if self.has_lapsed(self.waiters.get(ticket)) {
            return;
        }
        self.touch(Record::Waiter(ticket));
        let Some(waiter) = self.waiters.table.get_mut(&ticket) else { return };
        self.deadlines.remove(&(waiter.due_ms(), Due::Wait(ticket)));
        waiter.silence_limit_ms = at.log_ms.saturating_add(silence_allowed_ms(waiter.acquire.lease_ms));
        self.deadlines.insert((waiter.due_ms(), Due::Wait(ticket)));
    }

    /// Gives every wait so much more time.
    pub fn postpone_waits(&mut self, ms: u64) {
        for ticket in Vec::from_iter(self.waiters.table.keys().copied()) {
            self.touch(Record::Waiter(ticket));
            let Some(waiter) = self.waiters.table.get_mut(&ticket) else { continue };
            self.deadlines.remove(&(waiter.due_ms(), Due::Wait(ticket)));
            for limit_ms in [&mut waiter.time_limit_ms, &mut waiter.silence_limit_ms] {
                *limit_ms = limit_ms.saturating_add(ms);
            }
            self.deadlines.insert((waiter.due_ms(), Due::Wait(ticket)));
        }
    }

    /// Abandons a wait whose sender no longer needs the answer.
    pub fn abandon_wait(&mut self, at: At, by: Caller) {
        if let Some(ticket) = self.waiters.find_by_command(by.session, by.sequence) {
            self.counts.abandoned += 1;
            self.cancel_wait(at, ticket, "its sender gave the wait up".to_owned());
        }
    }

    fn cancel_wait(&mut self, at: At, ticket: u64, what: String) {
        let mut changed = BTreeSet::new();
        let waiter = self.remove_waiter(ticket, &mut changed);
        self.end_wait(&waiter, Err(Error::new(ErrorCode::WaitCancelled, what)));
        self.serve_waiters(at, changed);
    }

    /// The number of commands that wait. A reservation has none.
    pub fn waiting_commands(&self) -> usize {
        self.waiters.table.values().filter(|waiter| !waiter.is_reservation()).count()
    }

    /// Whether the command is waiting.
    pub fn is_waiting(&self, session: u64, sequence: u64) -> bool {
        self.waiters.find_by_command(session, sequence).is_some()
    }

    /// Undoes a reentry that its sender no longer wants. The grant itself remains.
    pub fn undo_reentry(&mut self, cancel: &Cancel, token: u64) {
        let entered = self.find_grant(&cancel.lock, &cancel.client, token).is_ok_and(|grant| grant.depth() > 1);
        if entered {
            self.update_grant(&cancel.lock, &cancel.client, token, Grant::undo_reentry);
        }
    }

    /// Releases locks that were granted to an acquire that its sender no longer wants.
    pub fn release_unwanted(&mut self, at: At, cancel: &Cancel, token: u64) {
        let mut changed = BTreeSet::new();
        for name in std::iter::once(&cancel.lock).chain(&cancel.also) {
            let name: Arc<str> = name.as_str().into();
            let of = |grant: &Grant| grant.token == token && *grant.client == *cancel.client;
            self.end_grants(at, &name, Ending::Released, of);
            changed.insert(name);
        }
        self.serve_waiters(at, changed);
    }
}
