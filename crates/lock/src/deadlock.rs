//! Deadlock detection: would a client wait for itself?
//!
//! Clients are identified by identity and name, so a client that waits for two things at once is assumed to need
//! both. The wait-for graph covers the whole group and is part of the replicated state. An acquire
//! that would close a cycle is refused by its own log entry, on every replica alike, and the error
//! names the cycle. Cycles therefore never exist, and only the paths from the new waiter need to be
//! searched.
//!
//! ```text
//!   a holds 1, waits for 2 ──▶ b holds 2, waits for 3 ──▶ c holds 3, asks for 1:  Deadlock, c→1→a→2→b→3→c
//! ```
//!
//! # The graph
//! - A waiter is blocked by every holder that it cannot share the lock with, and by everyone ahead of it in the wait
//!   queue, because no waiter is overtaken. Queues are walked backwards from each waiter, at most once for sharers and
//!   once for others, so a long queue costs time in proportion to its length and not to its square.
//! - A **semaphore** needs only one of its holders to release permits, so a path back to the client
//!   is not yet a deadlock. In that case, only the clients that can never continue count: see
//!   [`super::stuck`].
//!
//! # Caveats
//! - A client that neither holds an awaited lock nor waits for another cannot close a cycle, and is not
//!   searched for. For others the search takes time in proportion to the paths it follows.
//! - A cycle across two groups is not detected. It ends when a lease expires.
//! - A client that waits twice for the same semaphore, with another client between the two, is
//!   considered deadlocked even if there are permits for all three.
//! - If clients wait for shared locks and for semaphores at once, a sharer is considered blocked by all that the
//!   sharers ahead of it wait for. An acquire may then be refused although everybody could go on.
//! - The search assumes that every waiter waits forever, also one with a time limit or a reserved position.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use trine_primitives::ledger::Payer;
use trine_protocol::lock::Mode;
use trine_protocol::{Error, ErrorCode};

use super::client::{Client, STRANGER};
use super::grant::{Grant, Lock, excludes};
use super::state::State;

/// For a client with more locks, looking at each could take longer than the search.
const HELD_CHECKED_MAX: usize = 64;

/// A cycle of clients, each of which waits for the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cycle {
    /// Each client with the lock that it waits for.
    steps: Vec<(Client, Arc<str>)>,
}

impl Cycle {
    /// The error for the first client. Of the clients of other identities it shows neither names nor locks.
    pub(super) fn error(&self, reader: &Payer) -> Error {
        let is_known = |client: &Client| client.identity == *reader.identity() || reader.administers();
        let shown = |client: &Client| if is_known(client) { client.shown_to(reader) } else { STRANGER.to_owned() };
        let (mut sentences, mut path) = (Vec::new(), String::new());
        for ((client, lock), (next, _)) in self.steps.iter().zip(self.steps.iter().cycle().skip(1)) {
            if is_known(client) {
                sentences.push(format!(
                    "{} waits for '{lock}', which {} holds or will get first",
                    shown(client),
                    shown(next)
                ));
                path.extend([&*client.name, "→", lock, "→"]);
            } else if is_known(next) {
                sentences.push(format!("{STRANGER} waits for {}", shown(next)));
                path += "?→";
            }
        }
        path += self.steps.first().map_or("", |(client, _)| &client.name);
        Error::new(ErrorCode::Deadlock, sentences.join("; ")).with_hint(path)
    }
}

/// How each client was reached: from which client, and over which lock.
type Reached = BTreeMap<Client, (Client, Arc<str>)>;

/// A search in progress.
struct Walk {
    reached: Reached,
    /// The parts of wait queues that were already walked: the lock, the ticket, and whether the
    /// walk was for a sharer. Ticket 0 stands for the holders.
    walked: BTreeSet<(Arc<str>, u64, bool)>,
    /// The waiters still to be visited.
    tickets: VecDeque<u64>,
}

impl State {
    /// The cycle that this waiter would close.
    pub(super) fn find_deadlock(&self, ticket: u64) -> Option<Cycle> {
        let client = self.waiters.get(ticket).client();
        let following = self.by_client.range((Arc::clone(&client.name), Arc::from(""))..);
        let mut held = following.take_while(|(of, _)| *of == client.name).map(|(_, name)| &self.locks[name]);
        let is_awaited = held.by_ref().take(HELD_CHECKED_MAX).any(|lock| !lock.wait_queue.is_empty());
        let may_block_others = is_awaited || held.next().is_some();
        if !may_block_others && self.tickets_of(&client).nth(1).is_none() {
            return None;
        }
        let everybody = |_: &Client| true;
        let (reached, permits) = self.walk(&client, &everybody);
        if !reached.contains_key(&client) {
            return None;
        }
        if !permits {
            return Some(Cycle::of(&client, &reached));
        }
        let stuck = self.find_stuck(reached.keys().cloned().chain([client.clone()]).collect());
        if !stuck.contains(&client) {
            return None;
        }
        let (reached, _) = self.walk(&client, &|other| stuck.contains(other));
        reached.contains_key(&client).then(|| Cycle::of(&client, &reached))
    }

    /// The clients that `from` waits for, directly or through others, if they are `interesting`.
    /// Also returns whether a semaphore is involved.
    fn walk(&self, from: &Client, interesting: &dyn Fn(&Client) -> bool) -> (Reached, bool) {
        let mut walk = Walk { reached: Reached::new(), walked: BTreeSet::new(), tickets: VecDeque::new() };
        let mut expanded = BTreeSet::from([from.clone()]);
        let mut seen = BTreeSet::new();
        let mut permits = false;
        walk.tickets.extend(self.tickets_of(from));
        while let Some(ticket) = walk.tickets.pop_front() {
            if !seen.insert(ticket) {
                continue;
            }
            let waiter = self.waiters.get(ticket);
            let acquire = &waiter.acquire;
            permits |= matches!(acquire.mode, Mode::Permits { .. });
            for name in acquire.locks() {
                let Some((name, lock)) = self.locks.get_key_value(name) else { continue };
                let mut found: Vec<Client> = Vec::new();
                self.walk_wait_queue(name, lock, ticket, from, &mut walk, &mut found);
                for other in found.into_iter().filter(|other| interesting(other)) {
                    let by = (waiter.client(), Arc::clone(name));
                    walk.reached.entry(other.clone()).or_insert(by);
                    if expanded.insert(other.clone()) {
                        walk.tickets.extend(self.tickets_of(&other));
                    }
                }
            }
        }
        (walk.reached, permits)
    }

    /// Finds the clients that block a waiter at one lock, except in parts of the wait queue that
    /// were already walked. A waiter ahead that could share the lock is admitted together with this
    /// one. Only that wait of its client matters then, not the client's other waits.
    fn walk_wait_queue(
        &self,
        name: &Arc<str>,
        lock: &Lock,
        ticket: u64,
        from: &Client,
        walk: &mut Walk,
        found: &mut Vec<Client>,
    ) {
        let waiter = self.waiters.get(ticket);
        let (client, mode) = (waiter.client(), waiter.acquire.mode);
        let shares = mode == Mode::Shared;
        // A client cannot share a lock with itself, so its own grants and earlier waits block it
        // too.
        let own = |other: &Client| shares && *other == client;
        for before in lock.wait_queue.range(..ticket).rev() {
            let ahead = self.waiters.get(*before);
            let other = ahead.client();
            if excludes(mode, ahead.acquire.mode) || own(&other) {
                found.push(other);
            } else {
                walk.tickets.push_back(*before);
                if other != *from {
                    let by = (waiter.client(), Arc::clone(name));
                    walk.reached.entry(other).or_insert(by);
                }
            }
            if !walk.walked.insert((Arc::clone(name), *before, shares)) {
                return;
            }
        }
        if walk.walked.insert((Arc::clone(name), 0, shares)) {
            let in_the_way = lock.grants.iter().filter(|grant| excludes(mode, grant.mode) || own(&grant.holder()));
            found.extend(in_the_way.map(Grant::holder));
        }
    }
}

impl Cycle {
    fn of(client: &Client, reached: &Reached) -> Self {
        let mut steps = Vec::new();
        let mut at = client.clone();
        loop {
            let (before, lock) = &reached[&at];
            steps.push((before.clone(), Arc::clone(lock)));
            at = before.clone();
            if at == *client {
                break;
            }
        }
        steps.reverse();
        Self { steps }
    }
}
