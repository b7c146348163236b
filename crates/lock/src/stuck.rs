//! Which clients can never continue, if semaphores are involved: see [`super::deadlock`].
//!
//! Every other client releases what it holds as soon as it waits for nothing. So clients that wait for nothing are
//! removed with all that they hold, then those that wait only for them, and so on. Those that remain are stuck.
//!
//! A waiter gets a lock when two things are true, in this order:
//! 1. No client is ahead of it in the wait queue. It is enough to look at the client right before it: that one is
//!    removed only after all who are ahead of both.
//! 2. The remaining holders leave room for it. Each lock keeps the sum of what they hold, and its waiters by the sum
//!    that they need.
//!
//! Each waiter is visited once for each of these, so the search takes time in proportion to the waiters and grants of
//! the clients, times a logarithm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trine_protocol::lock::Mode;

use super::client::Client;
use super::state::State;
use crate::grant::permits;

/// A waiter that needs one of its locks.
#[derive(Clone, Debug)]
struct Claim {
    client: Client,
    lock: Arc<str>,
    mode: Mode,
    /// Permits that earlier waits of the client ask for at the same semaphore. They count as held, since there may be
    /// permits for all.
    own_before: u64,
}

/// What the remaining clients hold of one lock, and who waits for them to release it.
#[derive(Debug, Default)]
struct Holders {
    /// For each holder: its permits, and the grants that are not shared.
    grants: BTreeMap<Client, Held>,
    total: Held,
    /// Clients by the highest number of permits that may be taken for them to continue.
    waiting: BTreeMap<u64, Vec<Client>>,
    /// Clients that want to share the lock, and wait until only shared grants are left.
    sharing: Vec<Client>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Held {
    permits: u64,
    not_shared: u64,
}

/// A search in progress.
#[derive(Debug, Default)]
struct Search {
    /// The remaining clients, each with the number of claims that are not met.
    remaining: BTreeMap<Client, usize>,
    /// By client: the claims that are right behind it in a wait queue.
    behind: BTreeMap<Client, Vec<Claim>>,
    locks: BTreeMap<Arc<str>, Holders>,
    /// Clients that wait for nothing.
    free: Vec<Client>,
}

impl State {
    /// The clients among these that can never continue.
    pub(super) fn find_stuck(&self, clients: BTreeSet<Client>) -> BTreeSet<Client> {
        let mut search = Search::default();
        let mut queues: BTreeMap<Arc<str>, BTreeSet<u64>> = BTreeMap::new();
        for client in &clients {
            let mut claims = 0;
            for ticket in self.tickets_of(client) {
                for name in self.waiters.get(ticket).acquire.locks() {
                    let Some((name, _)) = self.locks.get_key_value(name) else { continue };
                    claims += usize::from(queues.entry(Arc::clone(name)).or_default().insert(ticket));
                }
            }
            search.remaining.insert(client.clone(), claims);
            if claims == 0 {
                search.free.push(client.clone());
            }
        }
        for name in queues.keys() {
            search.locks.insert(Arc::clone(name), self.holders(name, &clients));
        }
        for (name, tickets) in queues {
            self.line_up(&mut search, &name, tickets);
        }
        search.run(self);
        search.remaining.into_keys().collect()
    }

    fn holders(&self, name: &str, clients: &BTreeSet<Client>) -> Holders {
        let mut holders = Holders::default();
        for grant in self.locks[name].grants.iter().filter(|grant| clients.contains(&grant.holder())) {
            let held = holders.grants.entry(grant.holder()).or_default();
            for held in [held, &mut holders.total] {
                held.permits += permits(grant.mode);
                held.not_shared += u64::from(grant.mode != Mode::Shared);
            }
        }
        holders
    }

    /// Finds who is right before each waiter of a lock. The client's own waits do not count if both are for permits.
    fn line_up(&self, search: &mut Search, name: &Arc<str>, tickets: BTreeSet<u64>) {
        // The last waiter and the last one of another kind: a kind is a client, and whether it waits for permits.
        let mut last: Option<(Client, bool)> = None;
        let mut other: Option<(Client, bool)> = None;
        let mut asked: BTreeMap<Client, u64> = BTreeMap::new();
        for ticket in tickets {
            let acquire = &self.waiters.get(ticket).acquire;
            let client = self.waiters.get(ticket).client();
            let kind = (client.clone(), matches!(acquire.mode, Mode::Permits { .. }));
            let is_own = kind.1 && last.as_ref() == Some(&kind);
            let before = if is_own { other.clone() } else { last.clone() };
            let own_before = if kind.1 { asked.get(&client).copied().unwrap_or(0) } else { 0 };
            if kind.1 {
                *asked.entry(client.clone()).or_default() += permits(acquire.mode);
            }
            let claim = Claim { client, lock: Arc::clone(name), mode: acquire.mode, own_before };
            match before {
                Some((before, _)) => search.behind.entry(before).or_default().push(claim),
                None => search.wait_for_holders(claim),
            }
            if last.as_ref() != Some(&kind) {
                other = last.replace(kind);
            }
        }
    }
}

impl Search {
    /// Removes clients that wait for nothing, until there are none.
    fn run(&mut self, state: &State) {
        while let Some(client) = self.free.pop() {
            self.remaining.remove(&client);
            for claim in self.behind.remove(&client).unwrap_or_default() {
                self.wait_for_holders(claim);
            }
            let held = state.by_client.range((Arc::clone(&client.name), Arc::from(""))..);
            for (_, lock) in held.take_while(|(of, _)| *of == client.name) {
                self.release(&client, lock);
            }
        }
    }

    /// Handles a claim that is first in line.
    fn wait_for_holders(&mut self, claim: Claim) {
        let holders = self.locks.get_mut(&claim.lock).expect("every lock with a claim is known");
        let taken_max = match claim.mode {
            Mode::Exclusive => Some(0),
            // A client cannot share a lock with itself.
            Mode::Shared if holders.grants.contains_key(&claim.client) => None,
            Mode::Shared if holders.total.not_shared > 0 => return holders.sharing.push(claim.client),
            Mode::Shared => return self.meet(&claim.client),
            Mode::Permits { count, of } => u64::from(of).checked_sub(u64::from(count) + claim.own_before),
        };
        match taken_max {
            Some(taken_max) if holders.total.permits <= taken_max => self.meet(&claim.client),
            Some(taken_max) => holders.waiting.entry(taken_max).or_default().push(claim.client),
            None => {}
        }
    }

    /// Takes a client out of the holders of a lock, and wakes who has waited for that.
    fn release(&mut self, client: &Client, lock: &Arc<str>) {
        let Some(holders) = self.locks.get_mut(lock) else { return };
        let Some(held) = holders.grants.remove(client) else { return };
        holders.total.permits -= held.permits;
        holders.total.not_shared -= held.not_shared;
        let mut woken: Vec<Client> =
            holders.waiting.split_off(&holders.total.permits).into_values().flatten().collect();
        if holders.total.not_shared == 0 {
            woken.append(&mut holders.sharing);
        }
        woken.iter().for_each(|client| self.meet(client));
    }

    /// Notes that one claim of a client is met.
    fn meet(&mut self, client: &Client) {
        let Some(claims) = self.remaining.get_mut(client) else { return };
        *claims -= 1;
        if *claims == 0 {
            self.free.push(client.clone());
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use trine_primitives::ids::At;
    use trine_protocol::lock::Acquire;

    use super::*;
    use crate::grant::admits;
    use crate::{Answer, Caller, Command, WAITERS_PER_LOCK_MAX};

    /// The same by the definition: scans all clients again after each client that is removed.
    fn by_definition(state: &State, mut stuck: BTreeSet<Client>) -> BTreeSet<Client> {
        while let Some(free) = stuck.iter().find(|client| is_free(state, client, &stuck)).cloned() {
            stuck.remove(&free);
        }
        stuck
    }

    /// Whether a client would get all that it waits for if only the `stuck` clients held or waited for anything.
    fn is_free(state: &State, client: &Client, stuck: &BTreeSet<Client>) -> bool {
        state.tickets_of(client).all(|ticket| {
            let acquire = &state.waiters.get(ticket).acquire;
            acquire.locks().all(|name| {
                let Some(lock) = state.locks.get(name) else { return true };
                let is_own = |(mode, of): &(Mode, Client)| {
                    of == client && matches!((mode, acquire.mode), (Mode::Permits { .. }, Mode::Permits { .. }))
                };
                let ahead = || {
                    let waiters = lock.wait_queue.range(..ticket).map(|before| state.waiters.get(*before));
                    waiters.map(|waiter| (waiter.acquire.mode, waiter.client()))
                };
                let grants = lock.grants.iter().map(|grant| (grant.mode, grant.holder()));
                let left: Vec<_> = grants.filter(|(_, of)| stuck.contains(of)).chain(ahead().filter(is_own)).collect();
                let in_the_way = ahead().any(|other| stuck.contains(&other.1) && !is_own(&other));
                admits(&left, acquire.mode, client) && !in_the_way
            })
        })
    }

    /// Compares `find_stuck` with `by_definition` for all clients of a state, and for all but each one of them.
    pub(crate) fn check_search(state: &State) {
        let waiting = state.waiters.table.values().map(|waiter| waiter.client());
        let holding = state.grants().map(|(_, grant)| grant.holder());
        let all: BTreeSet<Client> = waiting.chain(holding).collect();
        let without = all.iter().map(|one| all.iter().filter(|client| *client != one).cloned().collect());
        for clients in std::iter::once(all.clone()).chain(without) {
            let clients: BTreeSet<Client> = clients;
            assert_eq!(state.find_stuck(clients.clone()), by_definition(state, clients.clone()), "of {clients:?}");
        }
    }

    /// The definition scans all clients again after each client that is removed, which takes hours here.
    #[test]
    fn the_longest_wait_queue_is_searched_at_once() {
        let mut state = State::default();
        let mut index = 0;
        let mut acquire = |client: &str| {
            index += 1;
            let at = At { index, log_ms: 1, elapsed_ms: 0, generation: 0, token_floor: 0 };
            let mode = Mode::Permits { count: 1, of: 2 };
            let acquire = Acquire { mode, wait_ms: 60_000, ..Acquire::new("s", client, 60_000) };
            state.apply(at, Caller { session: 1, sequence: index }, &Command::Acquire(acquire))
        };
        assert!(matches!(acquire("first"), Ok(Answer::Granted(_))));
        assert!(matches!(acquire("second"), Ok(Answer::Granted(_))));
        // In the order in which they continue, their names fall.
        for number in (0..WAITERS_PER_LOCK_MAX - 1).rev() {
            assert_eq!(acquire(&format!("c{number:06}")), Ok(Answer::Waiting));
        }
        let processor_seconds = || trine_primitives::testing::processor_time().as_secs();
        let before = processor_seconds();
        assert_eq!(acquire("first"), Ok(Answer::Waiting), "the second one may release its permit");
        assert!(processor_seconds() - before <= 1, "the search grows faster than the line");
    }
}
