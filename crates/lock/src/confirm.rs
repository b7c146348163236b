//! Waiters that confirm their turn.
//!
//! The request of a client without a session ends with its node, and the log does not show when a node dies. So a
//! release grants nothing to the waiter of an `AcquireInLine`. It only begins the waiter's *turn*: the lock stays free,
//! and the entry that repeats the acquire gets it. The leader asks for that entry, and cancels the wait if none comes.
//!
//! Granting at once, and taking back a grant that nobody confirms, would save an entry. But until then, a client that
//! asks again would meet its own grant, and one that looks at the lock would believe that it holds it.
//!
//! # Invariants
//! - No result of an entry depends on [`Turns`]. A restored replica finds them again with its next entry.

use std::collections::BTreeSet;

use trine_primitives::ids::At;
use trine_protocol::lock::{Acquire, AcquireInLine, Mode};

use super::Caller;
use super::state::State;

/// Waiters that can share a lock confirm at the same time, and their entries come in any order. So an early one counts
/// for this long. With one commit after the other, a line of readers could grow faster than it is served.
pub const CONFIRMATION_MS: u64 = 100;
/// Waiters behind the first that are asked to confirm together with it. The others are asked as the line moves.
const SHARERS_MAX: usize = 64;

/// The tickets of the waiters whose turn has come.
#[derive(Clone, Debug, Default)]
pub(super) struct Turns {
    all: BTreeSet<u64>,
    /// Those that [`State::take_new_turns`] has not returned yet.
    new: BTreeSet<u64>,
}

impl Turns {
    pub(super) fn begin(&mut self, ticket: u64) {
        if self.all.insert(ticket) {
            self.new.insert(ticket);
        }
    }

    pub(super) fn end(&mut self, ticket: u64) {
        self.all.remove(&ticket);
        self.new.remove(&ticket);
    }

    pub(super) fn contains(&self, ticket: u64) -> bool {
        self.all.contains(&ticket)
    }
}

/// A waiter that gets its locks as soon as its acquire is sent again.
#[derive(Debug)]
pub struct Turn<'a> {
    /// Its request.
    pub acquire: &'a Acquire,
    /// How long its client may take to come back with another request.
    pub keep_ms: u32,
    /// The waiters right behind it that can probably share the lock with it, as (session, sequence).
    pub sharers: Vec<(u64, u64)>,
}

impl State {
    /// Handles the repetition of a waiting acquire, after [`State::keep_alive`]. It confirms the wait, or ends it if it
    /// has no `wait_ms`.
    pub fn repeat_in_line(&mut self, at: At, by: Caller, repeated: &AcquireInLine) {
        let Some(ticket) = self.waiters.find_by_command(by.session, by.sequence) else { return };
        if repeated.acquire.wait_ms == 0 {
            return self.interrupt_wait(at, ticket);
        }
        self.waiters.turns.end(ticket);
        let name = self.waiters.get(ticket).acquire.lock.clone();
        let mut changed = BTreeSet::new();
        let mut next = Some(ticket);
        while let Some(ticket) = next.filter(|ticket| self.can_be_granted(at, *ticket)) {
            self.grant_waiter(at, ticket, &mut changed);
            let first = self.locks[name.as_str()].wait_queue.first().copied();
            next = first.filter(|first| at.log_ms.saturating_sub(self.waiters.get(*first).sent_ms()) < CONFIRMATION_MS);
        }
        self.serve_waiters(at, changed);
    }

    /// The commands whose turn has come, as (session, sequence).
    pub fn turns(&self) -> Vec<(u64, u64)> {
        self.commands_of(&self.waiters.turns.all)
    }

    /// Those of them whose turn has come since the last call.
    pub fn take_new_turns(&mut self) -> Vec<(u64, u64)> {
        if self.waiters.turns.new.is_empty() {
            return Vec::new();
        }
        let new = std::mem::take(&mut self.waiters.turns.new);
        self.commands_of(&new)
    }

    /// The turn of one of these commands.
    pub fn turn(&self, session: u64, sequence: u64) -> Option<Turn<'_>> {
        let ticket = self.waiters.find_by_command(session, sequence)?;
        let waiter = self.waiters.get(ticket);
        let lock = self.locks.get(waiter.acquire.lock.as_str())?;
        let room = match waiter.acquire.mode {
            Mode::Exclusive => 0,
            Mode::Shared => SHARERS_MAX,
            Mode::Permits { count, of } => ((of / count) as usize).saturating_sub(lock.grants.len() + 1),
        };
        let behind = lock.wait_queue.range(ticket + 1..).take(room.min(SHARERS_MAX));
        let sharers = behind.take_while(|other| self.waiters.get(**other).acquire.mode != Mode::Exclusive);
        let sharers = self.commands_of(sharers.filter(|other| self.waiters.get(**other).confirms));
        Some(Turn { acquire: &waiter.acquire, keep_ms: waiter.keep_ms, sharers })
    }

    fn commands_of<'a>(&self, tickets: impl IntoIterator<Item = &'a u64>) -> Vec<(u64, u64)> {
        let waiters = tickets.into_iter().map(|ticket| self.waiters.get(*ticket));
        waiters.map(|waiter| (waiter.session, waiter.sequence)).collect()
    }
}
