//! Read-only views of the locks, for people and programs that want to know why a lock is not
//! available.
//!
//! Times are durations up to the log time that the caller passes, which is the leader's at the
//! moment of the answer.

use std::ops::Bound;
use std::sync::Arc;

use trine_primitives::ledger::{Identity, Payer};
use trine_protocol::limits::{HOLDERS_SHOWN_MAX, LOCKS_SHOWN_MAX, WAITERS_SHOWN_MAX};
use trine_protocol::lock::{
    ClientExplained, ClientHold, ClientWait, HolderView, LockExplained, LockPage, LockView, Observed, WaiterView,
};
use trine_protocol::words::counted;

use super::grant::{Grant, Lock, NEVER_MS};
use super::state::State;
use super::wait::Waiter;

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

impl Grant {
    fn view(&self, now_ms: u64) -> HolderView {
        HolderView {
            client: self.client.to_string(),
            token: self.token,
            mode: self.mode,
            held_ms: now_ms.saturating_sub(self.granted_ms),
            lease_left_ms: if self.deadline_ms == NEVER_MS { 0 } else { self.deadline_ms.saturating_sub(now_ms) },
            session: self.session(),
            depth: self.depth(),
            note: self.note(),
            identity: self.identity().to_string(),
        }
    }
}

impl Waiter {
    fn view(&self, now_ms: u64) -> WaiterView {
        WaiterView {
            client: self.acquire.client.clone(),
            mode: self.acquire.mode,
            waited_ms: now_ms.saturating_sub(self.since_ms),
            gives_up_in_ms: match self.time_limit_ms {
                NEVER_MS => 0,
                time_limit_ms => time_limit_ms.saturating_sub(now_ms).max(1),
            },
            locks: self.acquire.locks().map(str::to_owned).collect(),
            identity: self.identity.to_string(),
        }
    }
}

impl Lock {
    fn holders(&self, now_ms: u64) -> Vec<HolderView> {
        self.grants.iter().take(HOLDERS_SHOWN_MAX).map(|grant| grant.view(now_ms)).collect()
    }
}

impl State {
    /// Explains the state of a lock. The reader does not learn which other locks the waiters of other identities want.
    pub fn explain_lock(&self, reader: &Payer, name: &str, now_ms: u64) -> LockExplained {
        let mut explained = LockExplained { previous: self.previous(name), ..LockExplained::default() };
        let Some(lock) = self.locks.get(name) else { return explained };
        explained.holders = lock.holders(now_ms);
        explained.holders_total = count(lock.grants.len());
        let waiters = lock.wait_queue.iter().take(WAITERS_SHOWN_MAX).map(|ticket| {
            let waiter = self.waiters.get(*ticket);
            let mut view = waiter.view(now_ms);
            view.locks.retain(|lock| lock == name || reader.knows(&waiter.identity));
            view
        });
        explained.waiters = waiters.collect();
        explained.waiters_total = count(lock.wait_queue.len());
        explained.delayed_ms = lock.delayed_until_ms.saturating_sub(now_ms);
        explained
    }

    /// Explains what a client holds and waits for. If the reader's identity has a client of this name, that one is meant.
    /// For an administrator, and otherwise, those of all identities are.
    pub fn explain_client(&self, reader: &Payer, client: &str, now_ms: u64) -> ClientExplained {
        let own = self.explain_clients(client, now_ms, &|identity| reader.knows(identity));
        match own == ClientExplained::default() {
            true => self.explain_clients(client, now_ms, &|_| true),
            false => own,
        }
    }

    fn explain_clients(&self, client: &str, now_ms: u64, is_meant: &dyn Fn(&Identity) -> bool) -> ClientExplained {
        let key: Arc<str> = client.into();
        let from = (Arc::clone(&key), Arc::from(""));
        let mut explained = ClientExplained::default();
        for (_, name) in self.by_client.range(from..).take_while(|(of, _)| *of == key) {
            let lock = &self.locks[name];
            for grant in lock.grants.iter().filter(|grant| grant.client == key && is_meant(grant.identity())) {
                if explained.holds.len() < HOLDERS_SHOWN_MAX {
                    let lock_name = name.to_string();
                    let hold = grant.view(now_ms);
                    explained.holds.push(ClientHold { lock: lock_name, hold, waiters: count(lock.wait_queue.len()) });
                }
            }
        }
        for ticket in self.waiters.tickets_of_client(client) {
            let waiter = self.waiters.get(ticket);
            for name in waiter.acquire.locks().filter(|_| is_meant(&waiter.identity)) {
                if explained.waits.len() < WAITERS_SHOWN_MAX {
                    explained.waits.push(self.explain_wait(ticket, waiter, name, now_ms));
                }
            }
        }
        explained
    }

    fn explain_wait(&self, ticket: u64, waiter: &Waiter, name: &str, now_ms: u64) -> ClientWait {
        let wait = waiter.view(now_ms);
        let mut explained = ClientWait { lock: name.to_owned(), wait, ..ClientWait::default() };
        let Some(lock) = self.locks.get(name) else { return explained };
        let before = lock.wait_queue.range(..ticket).take(WAITERS_SHOWN_MAX);
        explained.behind = before.map(|ticket| self.waiters.get(*ticket).acquire.client.clone()).collect();
        explained.holders = lock.holders(now_ms);
        explained.delayed_ms = lock.delayed_until_ms.saturating_sub(now_ms);
        explained
    }

    /// Lists the locks whose names start with `prefix` and follow `after`, in order.
    pub fn list_locks(&self, prefix: &str, after: &str, now_ms: u64) -> LockPage {
        let from = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let range = self.locks.range::<str, _>((from, Bound::Unbounded));
        let mut named = range.take_while(|(name, _)| name.starts_with(prefix));
        let locks = named.by_ref().take(LOCKS_SHOWN_MAX).map(|(name, lock)| self.view(name, lock, now_ms)).collect();
        LockPage { locks, more: named.next().is_some() }
    }

    fn view(&self, name: &str, lock: &Lock, now_ms: u64) -> LockView {
        let since_ms = lock.wait_queue.first().map_or(now_ms, |ticket| self.waiters.get(*ticket).since_ms);
        LockView {
            lock: name.to_owned(),
            holder: lock.grants.first().map(|grant| grant.view(now_ms)),
            holders: count(lock.grants.len()),
            waiters: count(lock.wait_queue.len()),
            waited_ms: now_ms.saturating_sub(since_ms),
        }
    }

    /// The holder of a lock, for clients that observe it.
    pub fn observe(&self, lock: &str) -> Observed {
        match self.holder(lock) {
            Some(grant) => Observed { client: grant.client.to_string(), token: grant.token, note: grant.note() },
            None => Observed::default(),
        }
    }

    /// Describes the state of a waiting command: who holds the first of its locks, and how many
    /// waiters are ahead.
    pub fn describe_wait(&self, session: u64, sequence: u64) -> String {
        let Some(ticket) = self.waiters.find_by_command(session, sequence) else {
            return "it is no longer waiting".to_owned();
        };
        let waiter = self.waiters.get(ticket);
        let name = &waiter.acquire.lock;
        let Some(lock) = self.locks.get(name.as_str()) else { return format!("it waits for '{name}'") };
        let before = lock.wait_queue.range(..ticket).count();
        let reader =
            if waiter.identity.is_nobody() { Payer::default() } else { Payer::named(waiter.identity.as_str()) };
        let holder = lock.grants.iter().map(Grant::holder).min();
        let holder = holder.map_or("nobody".to_owned(), |holder| holder.shown_to(&reader));
        format!("behind {} for lock '{name}', which {holder} holds", counted(before as u64, "other", "others"))
    }
}
