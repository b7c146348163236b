//! Copies that clients keep in their own processes: who has one, and what must wait until they are gone.
//!
//! A client may keep what it read from this node, and read it again without asking. To the home, such a copy *is* the
//! copy of this node. So before the node tells the home that its line is gone, the clients' copies must be gone too:
//!
//! ```text
//!   home -- SnoopInv --> agent -- SnoopAck --> [ copies ] ........ held ........ --> home
//!                                                 | CopiesGone        ^
//!                                                 v                   | DropCopies, or the lease of the copies expired
//!                                               client ---------------'
//! ```
//!
//! To the bus, a message that is held here is merely slow, and the bus works with slow messages. So neither the agent
//! nor the home knows of this module.
//!
//! # Invariants
//! - A copy depends on its client's lease, which ends within this node's bus lease by this node's clock. If the home
//!   counts the node out, its clients' copies have expired too.
//! - While a client may have a copy of a key, no message leaves for the home that says that this node's line is gone or
//!   changed, and no client of this node writes the key.
//! - While any client may have any copy, this node asks for no new bus lease and does not leave the bus. A node that
//!   starts does not know the copies that its earlier process granted. It waits for as long as their lease can last,
//!   and until then does not tell the home that any line is gone.
//! - A copy is granted only of a stable line, with nothing in progress that would change it, so every later change
//!   passes through here.
//! - A client that evicts a copy does not tell the node. So a client with [`COPIES_MAX`] copies is asked to drop some
//!   of them before it may keep more.
//! - While a client has an unanswered notice, its lease is not prolonged: a client that does not answer delays a write
//!   by one lease at most.
//! - No lease outlasts the value of one of its copies. The client is told to drop such a copy one lease earlier.
//!
//! # Caveats
//! - A client that vanishes delays the next write of a key that it had a copy of by up to [`COPY_LEASE_MS`].
//! - When a line that was evicted is read again, its clients' copies go first.
//! - After a restart the cache waits for one lease of copies before it serves, whether there were any copies or not.

mod by_key;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use by_key::HoldersByKey;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::GroupId;
use trine_protocol::cache::{CopiesGone, CopyLease};
use trine_protocol::limits::{CONNECTIONS_MAX, COPIES_MAX, COPY_LEASE_MS};

use super::agent::CacheOperation;
use super::message::ToHome;

/// Messages that may be held. One more is dropped, as the bus allows, and its sender repeats it.
const HELD_MAX: usize = 4_096;
/// The shortest lease worth a copy.
const LEASE_US_MIN: u64 = 20_000;
/// A value has no copies for so long before it expires: one lease.
const EXPIRY_LEAD_US: u64 = COPY_LEASE_MS as u64 * 1_000;

/// Copies that a client with too many of them is asked to drop at once.
const RECALLED: usize = 256;

/// The effects of an input.
#[derive(Debug, Default)]
pub struct ClientCopiesOut {
    /// Notices to push to clients.
    pub notify: Vec<(u64, CopiesGone)>,
    /// Messages that may leave for the home now.
    pub to_home: Vec<ToHome>,
    /// Writes of this node's clients that may start now: caller, key and operation.
    pub operations: Vec<(u64, String, CacheOperation)>,
}

/// A client with copies.
#[derive(Clone, Debug, Default)]
struct Holder {
    /// The number of its lease.
    lease: u64,
    /// The lease's expiry by this node's clock.
    until_us: u64,
    keys: BTreeSet<String>,
    /// The last copy that it was asked to drop to make room.
    last_recalled: String,
    /// Notices that it has not answered: the keys that it must drop, or none for all.
    notices: BTreeMap<u64, Vec<String>>,
}

impl Holder {
    /// Tells the holder to drop these keys, or all if there are none.
    fn notify(&mut self, group: GroupId, last_notice: &mut u64, keys: Vec<String>) -> CopiesGone {
        *last_notice += 1;
        self.notices.insert(*last_notice, keys.clone());
        CopiesGone { group: group.0, notice: *last_notice, keys }
    }

    /// Whether it was told to drop everything.
    fn must_drop_all(&self) -> bool {
        self.notices.values().any(Vec::is_empty)
    }

    /// Whether it was told to drop that key.
    fn must_drop(&self, key: &str) -> bool {
        self.notices.values().any(|keys| keys.is_empty() || keys.iter().any(|other| other == key))
    }
}

/// The copies that this node's clients have of one group.
#[derive(Clone, Debug, Default)]
pub struct ClientCopies {
    group: GroupId,
    drift_ppm: u64,
    holders: BTreeMap<u64, Holder>,
    holders_by_key: HoldersByKey,
    /// Messages to the home that wait for copies to go.
    held: VecDeque<ToHome>,
    /// Writes that wait for a key's copies to go.
    waiting: BTreeMap<String, VecDeque<(u64, CacheOperation)>>,
    /// The key that each waiting client writes.
    callers: BTreeMap<u64, String>,
    last_lease: u64,
    last_notice: u64,
    /// Until then, clients may have copies that an earlier process of this node granted.
    unknown_until_us: u64,
    /// No lease expires before this.
    next_expiry_us: u64,
}

/// The copies that must go before a message may leave for the home.
enum Barrier<'a> {
    None,
    OfKey(&'a str),
    All,
}

fn barrier(message: &ToHome) -> Barrier<'_> {
    match message {
        ToHome::Register { .. } | ToHome::Release { .. } | ToHome::Leave { .. } => Barrier::All,
        ToHome::BusRd { key, .. } | ToHome::BusRdX { key, .. } | ToHome::SnoopAck { key, .. } => Barrier::OfKey(key),
        ToHome::WriteBack { key, end: true, .. } => Barrier::OfKey(key),
        ToHome::WriteBack { .. } | ToHome::Renew { .. } | ToHome::Audit { .. } => Barrier::None,
        ToHome::FillLease { .. } | ToHome::FillReturn { .. } | ToHome::Report { .. } => Barrier::None,
    }
}

impl ClientCopies {
    /// No copies yet, as far as the node knows. `restarted`: an earlier process may have granted some. The numbers of
    /// leases start with the clock, so that they grow over restarts.
    pub fn new(group: GroupId, drift_ppm: u64, now_us: u64, restarted: bool) -> Self {
        let waits = restarted && !bugs::has(Bug::CopiesOfAnEarlierLife);
        let lease_us = u64::from(COPY_LEASE_MS) * 1_000;
        let unknown_until_us = if waits { now_us + lease_us + lease_us * drift_ppm / 1_000_000 } else { 0 };
        Self { group, drift_ppm, last_lease: now_us, unknown_until_us, next_expiry_us: u64::MAX, ..Self::default() }
    }

    /// Copies that clients may have.
    pub fn count(&self) -> usize {
        self.holders.values().map(|holder| holder.keys.len()).sum()
    }

    /// Clients that may have copies.
    pub fn clients(&self) -> usize {
        self.holders.len()
    }

    /// Whether a client may have a copy of a key.
    pub fn has(&self, client: u64, key: &str) -> bool {
        self.holders.get(&client).is_some_and(|holder| holder.keys.contains(key))
    }

    /// Notices sent so far.
    pub fn notices(&self) -> u64 {
        self.last_notice
    }

    /// Grants a copy of a stable line to a client that has read it. `bus_lease_us` is how long the node's bus lease
    /// still lasts, and `until_us` when the value may expire.
    pub fn grant(
        &mut self,
        now_us: u64,
        client: u64,
        key: &str,
        until_us: u64,
        bus_lease_us: u64,
        out: &mut ClientCopiesOut,
    ) -> Option<CopyLease> {
        self.expire(now_us);
        let closing = self.held.iter().any(|message| matches!(barrier(message), Barrier::All));
        if closing || self.waiting.contains_key(key) || until_us <= now_us + EXPIRY_LEAD_US {
            return None;
        }
        if !self.holders.contains_key(&client) {
            if self.holders.len() >= CONNECTIONS_MAX || self.lease_us(bus_lease_us).is_none() {
                return None;
            }
            self.last_lease += 1;
            let lease = self.last_lease;
            let holder = Holder { lease, until_us: now_us, ..Holder::default() };
            self.holders.insert(client, holder);
            self.next_expiry_us = self.next_expiry_us.min(now_us);
        }
        let lease = self.prolong(now_us, client, bus_lease_us)?;
        let holder = self.holders.get_mut(&client)?;
        if holder.must_drop(key) {
            return None;
        }
        if holder.keys.len() >= COPIES_MAX && !holder.keys.contains(key) {
            self.recall(client, out);
            return None;
        }
        holder.keys.insert(key.to_owned());
        self.holders_by_key.insert(key, client, until_us);
        Some(lease)
    }

    /// Renews a client's lease. Returns None if it has expired; its copies are then invalid.
    pub fn renew(&mut self, now_us: u64, client: u64, lease: u64, bus_lease_us: u64) -> Option<CopyLease> {
        self.expire(now_us);
        let holder = self.holders.get(&client)?;
        if holder.lease != lease || holder.must_drop_all() {
            return None;
        }
        self.prolong(now_us, client, bus_lease_us)
    }

    /// The length of a lease that starts now. None if the bus lease is too short for one.
    fn lease_us(&self, bus_lease_us: u64) -> Option<u64> {
        let longest_us = u64::from(COPY_LEASE_MS) * 1_000;
        let lease_us = if bugs::has(Bug::CopyOutlivesBusLease) { longest_us } else { longest_us.min(bus_lease_us) };
        (lease_us >= LEASE_US_MIN).then_some(lease_us)
    }

    /// Prolongs a client's lease if it may. Returns how long it still lasts by the client's clock, which may be slower.
    fn prolong(&mut self, now_us: u64, client: u64, bus_lease_us: u64) -> Option<CopyLease> {
        let lease_us = self.lease_us(bus_lease_us);
        let holder = self.holders.get_mut(&client)?;
        if let (true, Some(lease_us)) = (holder.notices.is_empty(), lease_us) {
            holder.until_us = holder.until_us.max(self.holders_by_key.next_expiry_us().min(now_us + lease_us));
        }
        let left_us = holder.until_us.saturating_sub(now_us);
        let lease_ms = left_us.saturating_sub(left_us * self.drift_ppm / 1_000_000) / 1_000;
        Some(CopyLease { group: self.group.0, number: holder.lease, lease_ms: lease_ms as u32 })
    }

    /// A client has dropped the copies that a notice named.
    pub fn dropped(&mut self, now_us: u64, client: u64, notice: u64, out: &mut ClientCopiesOut) {
        let Some(holder) = self.holders.get_mut(&client) else { return };
        let Some(keys) = holder.notices.remove(&notice) else { return };
        if keys.is_empty() {
            self.remove(client);
        } else {
            for key in keys {
                holder.keys.remove(&key);
                self.holders_by_key.remove(&key, client);
            }
        }
        self.tend(now_us, out);
    }

    /// Takes a client's operation, and returns it if it may start at once. A write waits for other clients' copies of
    /// the key to go.
    pub fn admit(
        &mut self,
        now_us: u64,
        caller: u64,
        key: &str,
        operation: CacheOperation,
        out: &mut ClientCopiesOut,
    ) -> Option<CacheOperation> {
        self.expire(now_us);
        let has_no_copies = !self.holders_by_key.contains_key(key) && !self.waiting.contains_key(key);
        if has_no_copies || !matches!(operation, CacheOperation::Write(_)) || bugs::has(Bug::ClientCopiesNotWaitedFor) {
            return Some(operation);
        }
        self.notify(key, out);
        self.waiting.entry(key.to_owned()).or_default().push_back((caller, operation));
        self.callers.insert(caller, key.to_owned());
        None
    }

    /// Forgets a client that no longer waits for its write. Returns whether the write had not started; it never will.
    pub fn abandon(&mut self, caller: u64) -> bool {
        let Some(key) = self.callers.remove(&caller) else { return false };
        if let Some(waiting) = self.waiting.get_mut(&key) {
            waiting.retain(|(other, _)| *other != caller);
            if waiting.is_empty() {
                self.waiting.remove(&key);
            }
        }
        true
    }

    /// Takes a message of the agent to the home, and returns it if it may leave at once.
    pub fn pass(&mut self, now_us: u64, mut message: ToHome, out: &mut ClientCopiesOut) -> Option<ToHome> {
        if let ToHome::Report { evicted, .. } = &mut message {
            // A client's copy outlives the line, and the home has to go on invalidating it.
            evicted.retain(|key| !self.holders_by_key.contains_key(key) && now_us >= self.unknown_until_us);
        }
        if self.is_open(now_us, &message) || bugs::has(Bug::ClientCopiesNotWaitedFor) {
            return Some(message);
        }
        match barrier(&message) {
            Barrier::None => return Some(message),
            Barrier::OfKey(key) => self.notify(key, out),
            Barrier::All => self.notify_all(out),
        }
        if matches!(message, ToHome::Register { .. }) {
            // Only the newest registration counts: the lease starts when that was sent.
            self.held.retain(|held| !matches!(held, ToHome::Register { .. }));
        }
        if self.held.len() < HELD_MAX {
            self.held.push_back(message);
        }
        None
    }

    fn is_open(&self, now_us: u64, message: &ToHome) -> bool {
        match barrier(message) {
            Barrier::None => true,
            Barrier::OfKey(key) => !self.holders_by_key.contains_key(key) && now_us >= self.unknown_until_us,
            Barrier::All => self.holders.is_empty() && now_us >= self.unknown_until_us,
        }
    }

    /// Whether nothing waits for [`Self::tend`], and no lease ends until this instant.
    pub fn rests(&self, until_us: u64) -> bool {
        self.held.is_empty()
            && self.waiting.is_empty()
            && (self.holders.is_empty() || self.next_expiry_us > until_us)
            && self.holders_by_key.next_expiry_us() > until_us + EXPIRY_LEAD_US
    }

    /// Sends the messages and starts the writes that waited for copies which are gone now.
    pub fn tend(&mut self, now_us: u64, out: &mut ClientCopiesOut) {
        self.expire(now_us);
        self.recall_expiring(now_us, out);
        for message in std::mem::take(&mut self.held) {
            if self.is_open(now_us, &message) {
                out.to_home.push(message);
            } else {
                self.held.push_back(message);
            }
        }
        let has_no_copies = |key: &&String| !self.holders_by_key.contains_key(key);
        let ready: Vec<String> = self.waiting.keys().filter(has_no_copies).cloned().collect();
        for key in ready {
            for (caller, operation) in self.waiting.remove(&key).unwrap_or_default() {
                self.callers.remove(&caller);
                out.operations.push((caller, key.clone(), operation));
            }
        }
    }

    /// Removes the clients whose lease has expired.
    fn expire(&mut self, now_us: u64) {
        if now_us < self.next_expiry_us {
            return;
        }
        let expired = self.holders.iter().filter(|(_, holder)| holder.until_us <= now_us);
        let expired: Vec<u64> = expired.map(|(client, _)| *client).collect();
        for client in expired {
            self.remove(client);
        }
        self.next_expiry_us = self.holders.values().map(|holder| holder.until_us).min().unwrap_or(u64::MAX);
    }

    fn remove(&mut self, client: u64) {
        let Some(holder) = self.holders.remove(&client) else { return };
        for key in holder.keys {
            self.holders_by_key.remove(&key, client);
        }
    }

    /// Tells the clients that have a copy of a key to drop it.
    fn notify(&mut self, key: &str, out: &mut ClientCopiesOut) {
        for client in self.holders_by_key.clients(key) {
            let Some(holder) = self.holders.get_mut(client) else { continue };
            if !holder.must_drop(key) {
                out.notify.push((*client, holder.notify(self.group, &mut self.last_notice, vec![key.to_owned()])));
            }
        }
    }

    /// Tells a client to drop some of its copies, going round the keys in their order, unless it has an unanswered
    /// notice.
    fn recall(&mut self, client: u64, out: &mut ClientCopiesOut) {
        let Some(holder) = self.holders.get_mut(&client).filter(|holder| holder.notices.is_empty()) else { return };
        let last = Bound::Excluded(std::mem::take(&mut holder.last_recalled));
        let round = holder.keys.range((last, Bound::Unbounded)).chain(&holder.keys);
        let keys: Vec<String> = round.take(RECALLED).cloned().collect();
        holder.last_recalled = keys.last().cloned().unwrap_or_default();
        out.notify.push((client, holder.notify(self.group, &mut self.last_notice, keys)));
    }

    /// Tells the clients to drop the copies whose values expire within a lease.
    fn recall_expiring(&mut self, now_us: u64, out: &mut ClientCopiesOut) {
        for (client, keys) in self.holders_by_key.take_expiring(now_us + EXPIRY_LEAD_US) {
            let Some(holder) = self.holders.get_mut(&client) else { continue };
            for keys in keys.chunks(RECALLED) {
                out.notify.push((client, holder.notify(self.group, &mut self.last_notice, keys.to_vec())));
            }
        }
    }

    /// Tells all clients to drop all copies.
    fn notify_all(&mut self, out: &mut ClientCopiesOut) {
        for (client, holder) in &mut self.holders {
            if !holder.must_drop_all() {
                out.notify.push((*client, holder.notify(self.group, &mut self.last_notice, Vec::new())));
            }
        }
    }
}

#[cfg(test)]
mod tests;
