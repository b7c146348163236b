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

use trine_lock as lock;
use trine_primitives::ledger::{Fill, Ledger, Payer, Table, Usage};
use trine_protocol::lock::Cancel;
use trine_protocol::{Error, ErrorCode, Response};

use crate::answer::ReplyTo;
use crate::claim;
use crate::group::Group;
use crate::handoff::ToLeader;
use crate::leader::Leadership;
use crate::leader::lock_turns::Turns;
use crate::leader::requesters::RecentRequesters;
use crate::leader::results::response_to;
use crate::leader::role::Role;
use crate::machine::command::{Answer, Once, Stored};
use crate::recent_acquires::AcquireId;
use crate::setup::OBSERVE_AGAIN_US;
use crate::step::Step;

/// Acquires that one leader remembers, and observers. A further acquire learns its result only when it is resent; a
/// further observer gets `Overloaded`.
const PARKED_MAX: usize = 200_000;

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
pub(super) struct LockWaits {
    /// Waiting acquires, by (session, sequence), each with its cancellation.
    acquires: BTreeMap<(u64, u64), (ReplyTo, Cancel)>,
    /// The requesters of the newest acquires, waiting or not.
    pub(super) requesters: RecentRequesters,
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
    pub(super) fn waiter(&self, command: (u64, u64)) -> Option<ReplyTo> {
        self.acquires.get(&command).map(|(reply_to, _)| *reply_to)
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.observers.values().map(BTreeMap::len).sum::<usize>(), self.observing, "observers");
    }

    fn fill(&self) -> Fill {
        Table::Observers.at(self.observing, PARKED_MAX)
    }

    pub(super) fn usage(&self) -> impl Iterator<Item = Usage> {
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

impl Leadership {
    /// Remembers a waiting acquire, and tells its node that it waits.
    pub(super) fn wait_for_lock(&mut self, group: &Group, step: &mut Step, reply_to: ReplyTo, once: &Once) {
        let Once { session, sequence, .. } = *once;
        if let Some(acquire) = once.operation.acquire() {
            self.lock_waits.turns.end((session, sequence));
            let acquires = &mut self.lock_waits.acquires;
            if acquires.len() < PARKED_MAX || acquires.contains_key(&(session, sequence)) {
                acquires.insert((session, sequence), (reply_to, claim::cancellation(acquire, sequence)));
            }
        }
        let standing = group.machine.lock().describe_wait(session, sequence);
        step.answer(reply_to, Err(Error::new(ErrorCode::StillWaiting, standing)));
    }

    /// Answers an observer if the lock's holder is not the one that it has seen; otherwise parks it until the holder
    /// changes.
    pub(super) fn observe(
        &mut self,
        group: &Group,
        step: &mut Step,
        reply_to: ReplyTo,
        lock: &str,
        observer: Observer,
    ) {
        let observed = group.machine.lock().observe(lock);
        if observed.token != observer.seen {
            return step.answer(reply_to, Ok(Response::Observe(observed)));
        }
        if let Err(error) = self.lock_waits.park(lock, reply_to, observer) {
            step.answer(reply_to, Err(error));
        }
    }

    pub(super) fn tick_lock_waits(&mut self, group: &Group, step: &mut Step) {
        if step.now.mono_us >= self.lock_waits.swept_us + OBSERVE_AGAIN_US {
            self.lock_waits.sweep(step.now.mono_us);
        }
        for command in group.machine.lock().turns() {
            step.hand_off(ToLeader::FollowTurn(command));
        }
    }

    /// Answers an acquire whose wait has ended.
    pub(crate) fn end_lock_wait(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        acquire_id @ (session, _): AcquireId,
        result: Stored,
    ) {
        self.lock_waits.turns.end(acquire_id);
        let Some((reply_to, cancel)) = self.lock_waits.acquires.remove(&acquire_id) else { return };
        if let Ok(Answer::Lock(lock::Answer::Granted(granted))) = &result {
            self.lock_waits.requesters.note_grant_sent(acquire_id, reply_to, true);
            // A reentry is not taken back, because its client held the lock before.
            if granted.depth <= 1 && self.take_back_from_silent_node(group, step, reply_to.0, session, cancel) {
                return;
            }
        }
        step.answer(reply_to, response_to(group, result));
    }
}

impl Role {
    /// Answers the requests whose wait ended with the last entry. A follower only empties the machine's lists.
    pub(crate) fn report_lock_changes(&mut self, group: &mut Group, step: &mut Step) {
        let finished = group.machine.take_finished_waits();
        let changed = group.machine.lock.take_changed();
        let turns = group.machine.lock.take_new_turns();
        let Self::Leader(leadership) = self else { return };
        for (session, sequence, result) in finished {
            step.hand_off(ToLeader::EndLockWait((session, sequence), result));
        }
        for command in turns {
            step.hand_off(ToLeader::FollowTurn(command));
        }
        for lock in changed {
            if leadership.lock_waits.observing == 0 {
                return;
            }
            for (reply_to, observer) in leadership.lock_waits.take_observers(&lock) {
                leadership.observe(group, step, reply_to, &lock, observer);
            }
        }
    }
}
