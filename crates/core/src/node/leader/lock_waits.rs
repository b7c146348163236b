//! Requests that wait at the leader for a lock: acquires of a lock that is held, and observers of its next holder.
//!
//! ```text
//!   client ──▶ node ── Forward ──▶ leader ── entry ──▶ the acquire must wait
//!                 ◀── StillWaiting ──  remembers (session, sequence) → (node, id)
//!                 ── Forward, repeatedly ──▶  keeps the wait alive; a new leader remembers it again
//!                                      an entry hands the lock to the waiter
//!          ◀── Granted ── ◀── Answer ──
//! ```
//!
//! The log decides who waits for a lock. The leader only remembers whom to answer. A new leader learns that again,
//! because the node with the client's request sends it to the current leader, under the same (session, sequence), and
//! gets the result if there is one by then.
//!
//! # Invariants
//! - A node repeats a waiting request three times within the time after which a waiter is dropped, so two messages may
//!   be lost.
//! - A waiting request is answered at its deadline, with `StillWaiting`. The client can continue the wait under the
//!   same (session, sequence). If the session is the node's own, no client could: the wait is then cancelled, and a
//!   grant made meanwhile returned.
//!
//! # Caveats
//! - Observers are only in the leader's memory. They ask a new leader again, which answers if the holder has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use trine_base::refusal::invalid;
use trine_protocol::lock::{Acquire, Cancel};
use trine_protocol::{Error, ErrorCode, Request, Response};

use crate::ids::NodeId;
use crate::ledger::{Fill, Ledger, Payer, Table, Usage};
use crate::lock::{self, ALIVE_MS_MAX, ALIVE_MS_MIN};
use crate::node::leader::abandoned_acquires::RecentRequesters;
use crate::node::leader::lock_turns::Turns;
use crate::node::machine::command::{Answer, Once};
use crate::node::{Replica, Step, claim};

/// Acquires that one leader remembers, and observers. A further acquire learns its result only when it is resent; a
/// further observer gets `Overloaded`.
const PARKED_MAX: usize = 200_000;
/// How often a node repeats the request of an observer.
const OBSERVE_AGAIN_US: u64 = 5_000_000;
/// How much earlier than its deadline a wait without a client's session ends, in milliseconds, so that the answer
/// arrives in time.
const WAY_MS: u32 = 500;

/// Whom to answer: the node that forwarded the request (None for this one), and the node's number for it.
pub(crate) type ReplyTo = (Option<NodeId>, u64);

/// A request that waits for a lock's next holder.
#[derive(Debug)]
pub(super) struct Observer {
    pub(super) payer: Payer,
    /// The token that it has seen.
    pub(super) seen: u64,
    /// When it asked.
    pub(super) since_us: u64,
}

/// The waiting requests that a leader remembers.
#[derive(Debug, Default)]
pub(crate) struct LockWaits {
    /// Waiting acquires, by (session, sequence), each with its cancellation.
    acquires: BTreeMap<(u64, u64), (ReplyTo, Cancel)>,
    /// The requesters of the newest acquires, waiting or not.
    pub(crate) requesters: RecentRequesters,
    /// The waiters that were asked to confirm.
    pub(super) turns: Turns,
    /// Observers, by lock.
    observers: BTreeMap<Arc<str>, BTreeMap<ReplyTo, Observer>>,
    ledger: Ledger,
    observing: usize,
    swept_us: u64,
}

impl LockWaits {
    /// The request that is answered when the wait of this (session, sequence) ends.
    pub(crate) fn waiter(&self, command: (u64, u64)) -> Option<ReplyTo> {
        self.acquires.get(&command).map(|(reply_to, _)| *reply_to)
    }

    fn fill(&self) -> Fill {
        Table::Observers.at(self.observing, PARKED_MAX)
    }

    pub(crate) fn usage(&self) -> impl Iterator<Item = Usage> {
        self.ledger.usage(self.fill())
    }

    /// Remembers an observer, or notes that it has asked again.
    fn park(&mut self, lock: &str, reply_to: ReplyTo, observer: Observer) -> Result<(), Error> {
        if let Some(parked) = self.observers.get_mut(lock).and_then(|observers| observers.get_mut(&reply_to)) {
            parked.seen = observer.seen;
            parked.since_us = observer.since_us;
            return Ok(());
        }
        self.ledger.check_for(&observer.payer, self.fill(), 1)?;
        self.ledger.add(Table::Observers, observer.payer.identity(), 1);
        self.observing += 1;
        self.observers.entry(lock.into()).or_default().insert(reply_to, observer);
        Ok(())
    }

    fn take_observers(&mut self, lock: &str) -> BTreeMap<ReplyTo, Observer> {
        let observers = self.observers.remove(lock).unwrap_or_default();
        self.observing -= observers.len();
        for observer in observers.values() {
            self.ledger.remove(Table::Observers, observer.payer.identity(), 1);
        }
        observers
    }

    /// Drops the observers that no longer ask.
    fn sweep(&mut self, now_us: u64) {
        self.swept_us = now_us;
        self.turns.sweep(now_us);
        for observers in self.observers.values_mut() {
            let is_silent = |observer: &Observer| observer.since_us + 3 * OBSERVE_AGAIN_US <= now_us;
            for observer in observers.values() {
                if is_silent(observer) {
                    self.ledger.remove(Table::Observers, observer.payer.identity(), 1);
                }
            }
            observers.retain(|_, observer| !is_silent(observer));
        }
        self.observers.retain(|_, observers| !observers.is_empty());
        self.observing = self.observers.values().map(BTreeMap::len).sum();
    }
}

/// How long a node waits before it repeats a request that is known to wait.
pub(crate) fn again_us(request: &Request) -> u64 {
    match request {
        Request::Acquire(acquire) => {
            // Three times before the waiter would be dropped, so that two messages may be lost.
            let alive_ms = acquire.lease_ms.clamp(ALIVE_MS_MIN, ALIVE_MS_MAX);
            u64::from(alive_ms) * 1_000 / 3
        }
        _ => OBSERVE_AGAIN_US,
    }
}

/// Rejects requests that need a client session, and caps the wait: it cannot be resumed without a session.
pub(crate) fn check_without_session(request: &mut Request, remaining_us: u64) -> Result<(), Error> {
    let wrong = |what: &str| Err(invalid(what));
    match request {
        Request::Cancel(_) => wrong("a cancellation must use the session of its acquire: this request has none"),
        Request::Acquire(Acquire { through_session: true, .. }) => {
            wrong("a grant that ends with its session needs one: this request has none")
        }
        Request::Acquire(acquire) => {
            let remaining_ms = u32::try_from(remaining_us / 1_000).unwrap_or(u32::MAX);
            let way_ms = WAY_MS.min(remaining_ms / 2);
            acquire.wait_ms = acquire.wait_ms.min(remaining_ms - way_ms);
            Ok(())
        }
        _ => Ok(()),
    }
}

impl Replica {
    /// Remembers a waiting acquire, and tells its node that it waits.
    pub(crate) fn wait_for_lock(&mut self, step: &mut Step, reply_to: ReplyTo, once: &Once) {
        let Once { session, sequence, .. } = *once;
        if let Some(leadership) = &mut self.member.leadership
            && let Some(acquire) = once.operation.acquire()
        {
            leadership.lock_waits.turns.end((session, sequence));
            let acquires = &mut leadership.lock_waits.acquires;
            if acquires.len() < PARKED_MAX || acquires.contains_key(&(session, sequence)) {
                acquires.insert((session, sequence), (reply_to, claim::cancellation(acquire, sequence)));
            }
        }
        let standing = self.member.machine.lock().describe_wait(session, sequence);
        self.answer(step, reply_to, Err(Error::new(ErrorCode::StillWaiting, standing)));
    }

    /// Answers the requests whose wait ended with the last entry.
    pub(crate) fn report_lock_changes(&mut self, step: &mut Step) {
        let settled = self.member.machine.take_finished_waits();
        let changed = self.member.machine.lock.take_changed();
        let turns = self.member.machine.lock.take_new_turns();
        for (session, sequence, result) in settled {
            let Some(leadership) = &mut self.member.leadership else { return };
            leadership.lock_waits.turns.end((session, sequence));
            let Some((reply_to, cancel)) = leadership.lock_waits.acquires.remove(&(session, sequence)) else {
                continue;
            };
            if let Ok(Answer::Lock(lock::Answer::Granted(granted))) = &result {
                leadership.lock_waits.requesters.note_grant_sent((session, sequence), reply_to, true);
                // A reentry is not taken back, because its client held the lock before.
                if granted.depth <= 1 && self.take_back_from_silent_node(step, reply_to.0, session, cancel) {
                    continue;
                }
            }
            let result = self.response(result);
            self.answer(step, reply_to, result);
        }
        for command in turns {
            self.follow_turn(step, command);
        }
        for lock in changed {
            let Some(leadership) = &mut self.member.leadership else { return };
            if leadership.lock_waits.observing == 0 {
                return;
            }
            for (reply_to, observer) in leadership.lock_waits.take_observers(&lock) {
                self.observe(step, reply_to, &lock, observer);
            }
        }
    }

    /// Answers an observer if the lock's holder is not the one that it has seen; otherwise parks it until the holder
    /// changes.
    pub(super) fn observe(&mut self, step: &mut Step, reply_to: ReplyTo, lock: &str, observer: Observer) {
        let observed = self.member.machine.lock().observe(lock);
        if observed.token != observer.seen {
            return self.answer(step, reply_to, Ok(Response::Observe(observed)));
        }
        let Some(leadership) = &mut self.member.leadership else { return };
        if let Err(error) = leadership.lock_waits.park(lock, reply_to, observer) {
            self.answer(step, reply_to, Err(error));
        }
    }

    pub(crate) fn tick_lock_waits(&mut self, step: &mut Step) {
        let Some(leadership) = &mut self.member.leadership else { return };
        if step.now.mono_us >= leadership.lock_waits.swept_us + OBSERVE_AGAIN_US {
            leadership.lock_waits.sweep(step.now.mono_us);
        }
        for command in self.member.machine.lock().turns() {
            self.follow_turn(step, command);
        }
    }
}
