//! Rates and holds, which limit the deliveries to all consumers together.
//!
//! A queue, a key or a tenant has a [`Limiter`] while it has used its rate or is on hold. A closed limiter keeps its
//! messages out of the choice of a dequeue, so that they hold up no others: a key has no message in the lanes, and a
//! tenant has no turn there. The entry that opens a limiter wakes the dequeues that wait. `limiter` has the arithmetic,
//! and `parking` handles a limiter that does not fit into its sender's quota.
//!
//! A delivery that is given back returns its interval, if no later entry has passed the limiter. Otherwise its interval
//! is over and counts as idle time: one more delivery would be too many for the period that begins with the later one.
//!
//! A limiter's *subject* is its key or tenant, and a *hold* closes it for a time. Each delivery uses one *interval* of
//! the rate. The *slack* is how far late deliveries may catch up, and the *lead* is how much earlier a burst opens the
//! limiter. A *parked* subject gets no delivery until its sender has room for a limiter. The *lanes* have a queue's
//! deliverable messages.
//!
//! # Invariants
//! - Whenever a limiter opens or closes, the caller gets an [`Effect::LimitChanged`].
//! - A limiter that has neither used a rate nor a hold is not stored.

mod limiter;
mod parking;

use std::ops::Bound;

pub(crate) use limiter::{Limiter, Spacing};
use parking::Parking;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Table, Usage};
use trine_protocol::Error;
use trine_protocol::queue::{LimitBy, QueueLimits};

use super::event::{self, Effect, Effects, JobEvent, JobRef, Part};
use super::keys::LimitKey;
use crate::store::Store;
use crate::store::queues::Queue;
use crate::store::side_table::{Records, SideTable};

/// Limiters of one group. At this number a hold gets `Overloaded`, and so does a message for a queue with a rate by key
/// or tenant. The messages that are already there are parked. Only the limiter of a whole queue's rate always fits.
pub const LIMITERS_MAX: usize = 1_000_000;
/// The subject of the limiter by which a move holds its queue. No client can name it.
const MOVE: &str = "move";
/// That hold outlasts a failover, after which the next leader repeats the round of the move.
const MOVE_HOLD_MS: u64 = 10_000;
/// The time until a sender is checked again if it has room for more limiters than one entry unparks.
const RECHECK_MS: u64 = 100;

#[derive(Clone, Debug, Default)]
pub(crate) struct RateLimiter {
    limiters: SideTable<LimitKey, Limiter>,
    parking: Parking,
}

/// Whether each key or each tenant of a queue needs a limiter of its own.
fn has_rate_per_subject(limits: &QueueLimits) -> bool {
    limits.rate.is_some() && limits.by != LimitBy::Queue
}

/// Open limiters are removed at full seconds, so that is when a sender may get room.
fn next_full_second_ms(store: &Store) -> u64 {
    (store.time.now.log_ms + 1).next_multiple_of(1_000)
}

/// Rates and holds.
impl RateLimiter {
    pub(crate) fn len(&self) -> usize {
        self.limiters.len()
    }

    /// Whether a queue, a key or a tenant has a closed limiter, or is parked.
    #[inline]
    pub(crate) fn blocks(&self, queue: &str, by: LimitBy, subject: &str) -> bool {
        if self.limiters.is_empty() && !self.parking.has_parked() {
            return false;
        }
        let key = LimitKey::new(queue, by, subject);
        self.closed(&key).is_some() || self.parking.get(&key).is_some()
    }

    /// The limiter with this key, if it is closed.
    pub(crate) fn closed(&self, key: &LimitKey) -> Option<&Limiter> {
        self.limiters.get(key).filter(|limiter| limiter.closed)
    }

    /// The closed limiters among the first `scans_max` limiters of a queue's keys and tenants.
    pub(crate) fn closed_in<'a>(
        &'a self,
        queue: &'a str,
        scans_max: usize,
    ) -> impl Iterator<Item = (&'a LimitKey, &'a Limiter)> {
        let following = self.limiters.range(LimitKey::new(queue, LimitBy::Key, "")..);
        let of_queue = following.take_while(move |(key, _)| key.queue == queue);
        of_queue.take(scans_max).filter(|(_, limiter)| limiter.closed)
    }

    /// The first hold of this kind that a queue has. This may scan all its limiters of that kind, so only rare changes of
    /// settings ask.
    pub(crate) fn first_hold<'a>(&'a self, store: &Store, queue: &str, by: LimitBy) -> Option<&'a LimitKey> {
        let following = self.limiters.range(LimitKey::new(queue, by, "")..);
        let mut of_kind = following.take_while(|(key, _)| key.is_of(queue, by));
        of_kind.find(|(_, limiter)| limiter.held_ms > store.time.now.log_ms).map(|(key, _)| key)
    }

    /// The keys of up to `count_max` limiters of a queue that come after this one.
    pub(crate) fn keys_after(&self, queue: &str, after: Option<LimitKey>, count_max: usize) -> Vec<LimitKey> {
        let start = match after {
            Some(after) => Bound::Excluded(after),
            None => Bound::Included(LimitKey::new(queue, LimitBy::Queue, "")),
        };
        let following = self.limiters.range((start, Bound::Unbounded)).map(|(key, _)| key);
        following.take_while(|key| key.queue == queue).take(count_max).cloned().collect()
    }

    /// Holds the deliveries of a queue, a key or a tenant for at least `for_ms`. With 0, ends its hold. Returns the log
    /// time at which the hold ends.
    pub(crate) fn hold(&mut self, store: &Store, key: LimitKey, for_ms: u64) -> Result<(u64, Effects), Error> {
        if for_ms > 0 && !self.limiters.contains(&key) {
            self.check_room(store)?;
        }
        let mut limiter = self.get_or_new(&key, store.ledger.identity());
        let until_ms = if for_ms == 0 { 0 } else { limiter.held_ms.max(store.time.now.log_ms.saturating_add(for_ms)) };
        limiter.held_ms = until_ms;
        Ok((until_ms, self.put(store, key, limiter)))
    }

    /// Stops the deliveries of a queue while a move copies its messages, or lets them go on. A message that a consumer
    /// took meanwhile would run twice.
    pub(crate) fn set_held_by_move(&mut self, store: &Store, queue: &str, is_held: bool) -> Effects {
        let key = LimitKey::new(queue, LimitBy::Queue, MOVE);
        let mut limiter = self.get_or_new(&key, Identity::default());
        limiter.held_ms = if is_held { store.time.now.log_ms + MOVE_HOLD_MS } else { 0 };
        self.put(store, key, limiter)
    }

    pub(crate) fn is_held_by_move(&self, queue: &str) -> bool {
        self.blocks(queue, LimitBy::Queue, MOVE)
    }

    /// Removes a limiter, with its hold.
    pub(crate) fn remove(&mut self, key: LimitKey) -> Effects {
        match self.limiters.remove(&key) {
            Some(limiter) if limiter.closed => vec![Effect::LimitChanged(key)],
            Some(_) | None => Effects::new(),
        }
    }

    /// Shortens the wait of a limiter to what the new limits of its queue ask for.
    pub(crate) fn apply_new_rate(&mut self, store: &Store, key: LimitKey, limits: &QueueLimits) -> Effects {
        let Some(mut limiter) = self.limiters.get(&key).cloned() else { return Effects::new() };
        match limits.rate {
            Some(rate) if limits.by == key.by => {
                let spacing = Spacing::of(rate);
                let lead_us = spacing.lead_us(limits.burst);
                let latest_us = store.time.now.log_ms * 1_000 + spacing.interval_us + lead_us;
                limiter.set_used(limiter.used_us().min(latest_us), lead_us);
            }
            Some(_) | None => limiter.set_used(0, 0),
        }
        self.put(store, key, limiter)
    }

    /// Refuses a message whose delivery could need one more limiter than the group or its sender may have.
    pub(crate) fn check_room_for_message(&self, store: &Store, queue: &Queue) -> Result<(), Error> {
        if has_rate_per_subject(&queue.limits()) { self.check_room(store) } else { Ok(()) }
    }

    fn check_room(&self, store: &Store) -> Result<(), Error> {
        self.limiters.ledger.check_for(store.ledger.payer(), self.fill(), 1)
    }

    fn fill(&self) -> Fill {
        Table::RateLimiters.at(self.limiters.len(), LIMITERS_MAX)
    }

    /// A copy of a limiter to change, or a new one for which this identity pays.
    fn get_or_new(&self, key: &LimitKey, identity: Identity) -> Limiter {
        self.limiters.get(key).cloned().unwrap_or_else(|| Limiter::new(identity))
    }

    /// Stores a limiter, closed or open according to its times.
    fn put(&mut self, store: &Store, key: LimitKey, mut limiter: Limiter) -> Effects {
        let was_closed = limiter.closed;
        let is_closed = limiter.opens_ms() > store.time.now.log_ms;
        limiter.closed = is_closed;
        // It has neither used a rate nor a hold.
        if limiter.idle_ms() == 0 {
            self.limiters.remove(&key);
        } else {
            self.limiters.insert(key.clone(), limiter);
        }
        if is_closed == was_closed { Effects::new() } else { vec![Effect::LimitChanged(key)] }
    }

    /// Charges a new delivery to the rate of its queue, key or tenant.
    fn charge(&mut self, store: &Store, queue: &Queue, id: Index) -> Effects {
        let limits = queue.limits();
        let Some(rate) = limits.rate else { return Effects::new() };
        let Some(key) = LimitKey::of_message(store, queue, id, limits.by) else { return Effects::new() };

        // The limiter of a whole queue cannot wait for one sender's quota, so nobody pays for it.
        let is_free = limits.by == LimitBy::Queue && store.rules.limiters_keep_to_quota;
        let payer = if is_free { Identity::default() } else { store.sender_of(id) };
        let mut limiter = self.get_or_new(&key, payer);
        limiter.token = if store.rules.refunds_rate { Some(queue.deliveries[id].token) } else { None };

        let spacing = Spacing::of(rate);
        let slack_us = if bugs::has(Bug::RateSavedUp) { u64::from(rate.per_ms) * 1_000 } else { spacing.slack_us };
        // Idle time beyond the slack is not saved up.
        let earliest_us = store.time.now.log_ms.saturating_mul(1_000).saturating_sub(slack_us);
        let used_us = limiter.used_us().max(earliest_us).saturating_add(spacing.interval_us);
        limiter.set_used(used_us, spacing.lead_us(limits.burst));
        self.put(store, key, limiter)
    }

    /// Returns to the rate what a delivery has taken, if its entry was the last to take any.
    fn refund(&mut self, store: &Store, queue: &Queue, id: Index, token: u64) -> Effects {
        let limits = queue.limits();
        let Some(rate) = limits.rate else { return Effects::new() };
        let Some(key) = LimitKey::of_message(store, queue, id, limits.by) else { return Effects::new() };
        let Some(mut limiter) = self.limiters.get(&key).filter(|limiter| limiter.token == Some(token)).cloned() else {
            return Effects::new();
        };
        let spacing = Spacing::of(rate);
        let used_us = limiter.used_us().saturating_sub(spacing.interval_us);
        limiter.set_used(used_us, spacing.lead_us(limits.burst));
        self.put(store, key, limiter)
    }
}

/// Parking.
impl RateLimiter {
    /// Keeps the quota of limiters that the current command has brought, for later deliveries of its sender's messages.
    pub(crate) fn remember_quota(&mut self, store: &Store) {
        let payer = store.ledger.payer();
        if !store.rules.limiters_keep_to_quota || payer.is_nobody() {
            return;
        }
        let known = self.parking.known_payer(payer.identity());
        let empty_table = Fill { used: 0, ..self.fill() };
        let is_restricted = payer.quota(0, empty_table) < empty_table.max;
        // A group without limits need not know its administrators. But a quota has to hold from the first rate on.
        let is_needed = known.is_some() || !store.queue_limits.is_empty() || is_restricted;
        let wanted = if is_needed && !payer.has_default_quota(Table::RateLimiters) { Some(payer) } else { None };
        if wanted != known {
            self.parking.set_payer(payer.identity(), wanted.cloned(), store.time.now.log_ms);
        }
    }

    /// Checks that the sender of some message has room for one more limiter.
    fn check_room_of(&self, sender: &Identity) -> Result<(), Error> {
        self.limiters.ledger.check_for(&self.parking.payer(sender), self.fill(), 1)
    }

    /// Parks the key or the tenant of a ready message if its limiter would not fit. Returns what it has parked.
    pub(crate) fn park_if_over_quota(&mut self, store: &Store, queue: &Queue, id: Index) -> Option<LimitKey> {
        let limits = queue.limits();
        if !store.rules.limiters_keep_to_quota || !has_rate_per_subject(&limits) {
            return None;
        }
        let key = LimitKey::of_message(store, queue, id, limits.by)?;
        let sender = store.sender_of(id);
        if self.limiters.contains(&key) || self.check_room_of(&sender).is_ok() {
            return None;
        }
        self.parking.park(key.clone(), id, sender, next_full_second_ms(store));
        Some(key)
    }

    pub(crate) fn unpark(&mut self, key: LimitKey) -> Effects {
        self.parking.unpark(&key);
        vec![Effect::LimitChanged(key)]
    }

    /// The parked keys or tenants of a queue.
    pub(crate) fn parked_in<'a>(&'a self, queue: &'a str, by: LimitBy) -> impl Iterator<Item = &'a LimitKey> {
        self.parking.in_queue(queue, by)
    }

    /// Why a key or a tenant is still parked; None if it is not.
    pub(crate) fn why_parked(&self, key: &LimitKey) -> Option<String> {
        let (_, sender) = self.parking.get(key)?;
        Some(match self.check_room_of(sender) {
            Ok(()) => "older ones go first".to_owned(),
            Err(refusal) => refusal.message,
        })
    }

    /// The sender that is due to be checked, and for how many more limiters it has room.
    pub(crate) fn sender_to_check(&self, store: &Store) -> Option<(Identity, u64)> {
        let sender = self.parking.sender_to_check(store.time.now.log_ms)?;
        let own = self.limiters.ledger.of(Table::RateLimiters, &sender);
        let room = self.parking.payer(&sender).quota(own, self.fill()).saturating_sub(own);
        Some((sender, room))
    }

    pub(crate) fn oldest_parked_of(&self, sender: &Identity) -> Option<LimitKey> {
        self.parking.oldest_of(sender)
    }

    /// Plans the next check of a sender, or forgets it if it has no messages left.
    pub(crate) fn finish_check(&mut self, store: &Store, sender: &Identity, has_room_left: bool) {
        let log_ms = store.time.now.log_ms;
        let check_ms = match self.parking.oldest_of(sender) {
            None => None,
            Some(_) if has_room_left => Some(log_ms + RECHECK_MS),
            Some(_) => Some(next_full_second_ms(store)),
        };
        let has_messages = store.ledger.of(Table::Messages, sender) > 0;
        let payer = if has_messages { self.parking.known_payer(sender).cloned() } else { None };
        self.parking.set_sender(sender, payer, check_ms, log_ms);
    }

    /// Unparks the key or the tenant that is parked for a message which leaves its queue.
    fn unpark_message(&self, store: &Store, queue: &Queue, id: Index) -> Effects {
        let keys = [LimitBy::Key, LimitBy::Tenant].map(|by| LimitKey::of_message(store, queue, id, by));
        let is_parked_for_it = |key: &LimitKey| self.parking.get(key).is_some_and(|(parked_id, _)| parked_id == id);
        keys.into_iter().flatten().filter(is_parked_for_it).map(Effect::Unpark).collect()
    }
}

impl Part for RateLimiter {
    #[inline(always)]
    fn on_event(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects {
        let queue = &store.queues[job.slot];
        // A plain queue has no rate, and nothing of it is parked.
        if queue.features.is_none() {
            return Effects::new();
        }
        match event {
            JobEvent::Delivered => self.charge(store, queue, job.id),
            JobEvent::DeliveryUnused { token } => self.refund(store, queue, job.id, token),
            JobEvent::Left { .. } if self.parking.has_parked() => self.unpark_message(store, queue, job.id),
            // A delivery has used the rate whatever becomes of it.
            JobEvent::Left { .. }
            | JobEvent::Requeued
            | JobEvent::RunNow { .. }
            | JobEvent::Died { .. }
            | JobEvent::Revived => Effects::new(),
        }
    }

    fn next_due_ms(&self) -> Option<u64> {
        event::earlier(self.limiters.next_due_ms(), self.parking.next_check_ms())
    }

    /// Opens a closed limiter, or removes an open one. Senders are checked separately, because one check may use the
    /// whole budget of an entry.
    fn expire_next(&mut self, store: &Store) -> Effects {
        let Some(key) = self.limiters.first_due(store.time.now.log_ms) else { return Effects::new() };
        match self.closed(&key).cloned() {
            Some(limiter) => self.put(store, key, limiter),
            None => self.remove(key),
        }
    }

    fn has_rows(&self) -> bool {
        !self.limiters.is_empty() || self.parking.has_rows()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        let [parked, senders] = self.parking.tables();
        vec![&self.limiters, parked, senders]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        let [parked, senders] = self.parking.tables_mut();
        vec![&mut self.limiters, parked, senders]
    }

    fn usage(&self) -> Vec<Usage> {
        self.limiters.ledger.usage(self.fill()).collect()
    }

    fn check_invariants(&self, store: &Store) {
        assert!(self.limiters.iter().all(|(_, limiter)| limiter.idle_ms() > 0), "a limiter that limits nothing");
        assert!(self.parking.messages().all(|id| store.is_live(id)), "a key or tenant is parked for no message");
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::queue::Rate;

    use super::*;
    use crate::store::job_options::JobOptions;
    use crate::store::tests::{QUEUE, SLOT, deliver, with_jobs};

    fn changed() -> Effects {
        vec![Effect::LimitChanged(LimitKey::new(QUEUE, LimitBy::Queue, ""))]
    }

    /// A queue with three jobs and a rate of one a second, at log time 5,000.
    fn limited_queue(burst: u32) -> Store {
        let mut store = with_jobs(vec![JobOptions::default(); 3]);
        let rate = Some(Rate { count: 1, per_ms: 1_000 });
        store.queues[SLOT].enable_features().limits = QueueLimits { rate, burst, ..QueueLimits::default() };
        store.time.now.log_ms = 5_000;
        store
    }

    fn deliver_and_charge(limiter: &mut RateLimiter, store: &mut Store, id: Index) -> Effects {
        deliver(store, id, id);
        limiter.on_event(store, JobRef { id, slot: SLOT }, JobEvent::Delivered)
    }

    #[test]
    fn a_delivery_closes_the_limiter_for_one_period() {
        let mut store = limited_queue(0);
        let mut limiter = RateLimiter::default();
        assert_eq!(deliver_and_charge(&mut limiter, &mut store, 1), changed());
        assert!(limiter.blocks(QUEUE, LimitBy::Queue, ""));
        assert_eq!(limiter.next_due_ms(), Some(6_000));

        store.time.now.log_ms = 6_000;
        assert_eq!(limiter.expire_next(&store), changed());
        assert!(!limiter.blocks(QUEUE, LimitBy::Queue, ""));
        store.time.now.log_ms = limiter.next_due_ms().unwrap();
        assert_eq!(limiter.expire_next(&store), []);
        assert!(!limiter.has_rows());
    }

    #[test]
    fn a_burst_passes_at_once_and_only_the_last_delivery_is_refunded() {
        let mut store = limited_queue(2);
        let mut limiter = RateLimiter::default();
        assert_eq!(deliver_and_charge(&mut limiter, &mut store, 1), []);
        assert_eq!(deliver_and_charge(&mut limiter, &mut store, 2), changed());
        let mut refund =
            |id| limiter.on_event(&store, JobRef { id, slot: SLOT }, JobEvent::DeliveryUnused { token: id });
        assert_eq!(refund(1), []);
        assert_eq!(refund(2), changed());
    }

    #[test]
    fn a_hold_is_not_shortened_by_a_later_one_and_ends_with_a_hold_of_zero() {
        let store = limited_queue(0);
        let mut limiter = RateLimiter::default();
        let mut hold = |for_ms| limiter.hold(&store, LimitKey::new(QUEUE, LimitBy::Queue, ""), for_ms).unwrap();
        assert_eq!(hold(300), (5_300, changed()));
        assert_eq!(hold(100), (5_300, vec![]));
        assert_eq!(hold(0), (0, changed()));
        assert!(!limiter.has_rows());
    }
}
