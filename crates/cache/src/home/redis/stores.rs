//! Values go from the log to Redis, and then leave the log.
//!
//! The home walks through the keys that Redis lacks, oldest first, and starts over when it reaches the end. The walk
//! moves past a key that Redis refuses, so that key holds up no other. Deletions have a walk of their own, because a
//! full Redis still accepts them.

use std::collections::BTreeMap;

use trine_primitives::bugs::{self, Bug};
use trine_protocol::cache::Version;

use super::super::directory::{BusRequest, Phase, RequestKind, Transaction};
use super::super::{Home, HomeTurn};
use super::{Lifetime, RedisCall, RedisStatus, StoreRefusal};
use crate::memory::{Command, Lacking, Memory, Remove};
use crate::message::Versioned;

/// Values on their way to Redis at once.
const STORES_MAX: usize = 64;

/// A value lives this much longer in Redis, so that the home normally removes it first, together with its copies.
const EXPIRY_MARGIN_MS: u64 = 2_000;

/// Traffic in flight to and from Redis.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::home) struct RedisTraffic {
    /// Values being stored, by key: one at a time per key, until Redis has answered, so that no older value lands after
    /// a newer one.
    storing: BTreeMap<String, Version>,
    /// Values that Redis has, while the log is being told so.
    flushing: BTreeMap<String, Version>,
    values: Walk,
    deletions: Walk,
    pub(super) fetches: usize,
}

/// A walk through the keys that Redis lacks.
#[derive(Clone, Debug, Default, Hash)]
struct Walk {
    /// The last key that was sent; None at the beginning.
    after: Option<(Version, String)>,
    /// Redis has refused a key since the beginning.
    refused: bool,
    /// The walk pauses until this instant.
    resumes_us: u64,
}

impl RedisTraffic {
    /// The connection is lost, and nothing on it is answered any more.
    pub(super) fn calls_lost(&mut self) {
        self.storing.clear();
        self.fetches = 0;
    }

    fn has_room(&self) -> bool {
        self.storing.len() + self.flushing.len() < STORES_MAX
    }

    fn is_under_way(&self, key: &str) -> bool {
        self.storing.contains_key(key) || self.flushing.contains_key(key)
    }

    fn walk(&mut self, lacking: Lacking) -> &mut Walk {
        match lacking {
            Lacking::Value => &mut self.values,
            Lacking::Deletion => &mut self.deletions,
        }
    }
}

impl Home {
    /// Stores what Redis lacks, as much at once as is allowed.
    pub(in crate::home) fn store_unflushed(&mut self, turn: &mut HomeTurn<'_>) {
        let stores = turn.memory.redis_stage().stores() || bugs::has(Bug::StoredWhileLeavingRedis);
        if !stores || turn.leader.redis != RedisStatus::Ready || !turn.leader.may_act() {
            return;
        }
        for lacking in [Lacking::Deletion, Lacking::Value] {
            if turn.now_us() < self.redis.walk(lacking).resumes_us {
                continue;
            }
            self.walk_on(turn, lacking);
            // If there is room left, the walk has reached its end. It starts over, to find the writes behind its
            // position and those whose `Flushed` the log did not take.
            if !self.redis.has_room() {
                continue;
            }
            let walk = self.redis.walk(lacking);
            if walk.after.is_none() {
                continue;
            }
            walk.after = None;
            if walk.refused {
                // Redis would probably refuse the same key again.
                walk.refused = false;
                self.pause_walk(turn, lacking);
            } else {
                self.walk_on(turn, lacking);
            }
        }
    }

    /// Sends the keys after the walk's position to Redis, until the walk ends or [`STORES_MAX`] are in flight.
    fn walk_on(&mut self, turn: &mut HomeTurn<'_>, lacking: Lacking) {
        if bugs::has(Bug::DeletionsWaitBehindValues)
            && lacking == Lacking::Deletion
            && turn.memory.unflushed(Lacking::Value, None).count() >= STORES_MAX
        {
            return;
        }
        let after = self.redis.walk(lacking).after.clone();
        for (key, cell) in turn.memory.unflushed(lacking, after.as_ref()) {
            if !self.redis.has_room() {
                return;
            }
            let version = cell.stored.version;
            self.redis.walk(lacking).after = Some((version, key.clone()));
            if self.redis.is_under_way(key) {
                continue;
            }
            if cell.spares_redis {
                self.is_in_redis(turn, key.clone(), version);
            } else {
                self.redis.storing.insert(key.clone(), version);
                let lifetime = lifetime_in_redis(turn, &cell.stored);
                turn.out.redis.push(RedisCall::Store { key: key.clone(), value: cell.stored, lifetime });
            }
        }
    }

    fn pause_walk(&mut self, turn: &HomeTurn<'_>, lacking: Lacking) {
        self.redis.walk(lacking).resumes_us = turn.now_us() + 5 * self.config.retry_us;
    }

    /// Redis has answered to a `Store`.
    pub(super) fn stored(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: String,
        version: Version,
        result: Result<(), StoreRefusal>,
    ) {
        if self.redis.storing.get(&key) != Some(&version) {
            return;
        }
        self.redis.storing.remove(&key);
        match result {
            Ok(()) => self.is_in_redis(turn, key, version),
            Err(refusal) => {
                let lacking = lacking_of(turn.memory, &key);
                self.redis.walk(lacking).refused = true;
                if refusal == StoreRefusal::Full {
                    self.pause_walk(turn, lacking);
                }
            }
        }
        self.store_unflushed(turn);
    }

    /// Tells the log that Redis has that value or absence of a key.
    fn is_in_redis(&mut self, turn: &mut HomeTurn<'_>, key: String, version: Version) {
        self.redis.flushing.insert(key.clone(), version);
        turn.propose_standalone(Command::Flushed(Remove { key, version }));
    }

    /// A key's `Flushed` was applied or rejected. Another client may have written the key in Redis meanwhile, and
    /// notices of that were ignored, so its copies are compared with Redis.
    pub(in crate::home) fn flushed(&mut self, key: &str) {
        self.redis.flushing.remove(key);
        if !bugs::has(Bug::NoRefreshAfterFlush) {
            self.queue_refresh(key);
        }
    }

    /// Begins to remove a value that has expired and is in Redis.
    pub(in crate::home) fn expire_in_redis(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        request: BusRequest,
        version: Version,
    ) {
        // The next tick tries again.
        if turn.leader.redis == RedisStatus::Ready {
            let ticket = self.begin(turn, key, request, Phase::Redis { poisoned: false });
            turn.out.redis.push(RedisCall::Expire { ticket, key: key.to_owned(), version });
        }
    }

    /// Redis does not have the expired value any more. It may have one that another client has set since, which stays.
    pub(super) fn expired_in_redis(&mut self, turn: &mut HomeTurn<'_>, key: &str, ticket: u64, done: bool) {
        let Some(entry) = self.directory.get_mut(key) else { return };
        let Some(Transaction { mut request, .. }) = entry.take_redis_transaction(Some(ticket)) else { return };
        // After a failure, the next tick tries again.
        if let RequestKind::Expire { left_redis, .. } = &mut request.kind
            && done
        {
            *left_redis = true;
            self.start(turn, key, request);
            self.advance(turn, key);
        }
    }

    /// The log has removed an expired value. If it was deleted in Redis first, the deletion need not be sent there
    /// again.
    pub(in crate::home) fn removed(&mut self, turn: &mut HomeTurn<'_>, key: &str, left_redis: bool) {
        if left_redis && let Some(cell) = turn.memory.cell(key) {
            self.is_in_redis(turn, key.to_owned(), cell.stored.version);
        }
    }
}

fn lifetime_in_redis(turn: &HomeTurn<'_>, value: &Versioned) -> Lifetime {
    if value.is_ephemeral() {
        return Lifetime::Ephemeral;
    }
    match turn.leader.clocks.left_ms(value.expires_ms) {
        Some(left_ms) => Lifetime::Left(left_ms + EXPIRY_MARGIN_MS),
        None => Lifetime::Unlimited,
    }
}

fn lacking_of(memory: &Memory, key: &str) -> Lacking {
    match memory.cell(key) {
        Some(cell) if cell.stored.value.is_some() => Lacking::Value,
        _ => Lacking::Deletion,
    }
}
