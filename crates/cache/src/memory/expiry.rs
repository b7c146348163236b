//! When the values of main memory end.

use trine_primitives::ids::{At, Index};
use trine_protocol::cache::Version;

use super::{Applied, Cell, Memory, Own, Remove};
use crate::clocks::{Clocks, ELAPSED_BASE_MS};
use crate::message::Versioned;

impl Memory {
    /// Says whether a time to live in the current entry counts in elapsed time.
    pub fn set_counts_outages(&mut self, counts: bool) {
        self.counts_outages = counts;
    }

    /// The expiry for a time to live that begins with this entry; 0 for none.
    pub(super) fn expiry(&self, at: At, ttl_ms: u64) -> u64 {
        self.expiry_from(Clocks { log_ms: at.log_ms, elapsed_ms: at.elapsed_ms, uncounted_ms: 0 }, ttl_ms)
    }

    /// The expiry for a time to live that begins at this instant; 0 for none.
    pub(crate) fn expiry_from(&self, now: Clocks, ttl_ms: u64) -> u64 {
        let counts_outages = self.counts_outages && now.uncounted_ms == 0;
        let now_ms = if counts_outages { ELAPSED_BASE_MS.saturating_add(now.elapsed_ms) } else { now.log_ms };
        if ttl_ms == 0 { 0 } else { now_ms.saturating_add(ttl_ms) }
    }

    /// Gives a value a new time to live. Void if the value has left for Redis since the home saw it.
    pub(super) fn set_ttl(&mut self, at: At, own: &Own, ttl_ms: u64) -> Applied {
        let Some(mut cell) = self.cell(&own.key).filter(|cell| cell.stored.value.is_some()) else {
            return Applied::Void;
        };
        cell.stored.version = own.version_at(at.index);
        cell.stored.expires_ms = self.expiry(at, ttl_ms);
        self.put(&own.key, Cell { writer: own.node, flushed: false, ..cell });
        Applied::Wrote { index: at.index, sum: None }
    }

    pub(super) fn remove_expired(&mut self, index: Index, remove: &Remove) -> Applied {
        let is_meant = |cell: &Cell| cell.owner.is_none() && cell.stored.version == remove.version;
        let Some(cell) = self.cell(&remove.key).filter(is_meant) else { return Applied::Void };
        let stored = Versioned::new(Version { epoch: index, count: 0 }, None);
        self.put(&remove.key, Cell { identity: cell.identity, ..Cell::new(stored, cell.writer) });
        Applied::Removed
    }

    /// The keys that have expired, without those that Redis has. Ephemeral values come first, because nodes serve their
    /// copies until the removal reaches them.
    pub fn expired(&self, now: Clocks) -> impl Iterator<Item = &String> {
        // A group that was restored without its Redis has such keys, too, and nothing else removes them.
        let formerly_in_redis = if self.is_backed_by_redis() { None } else { Some(self.expired_in_redis(now)) };
        let in_memory = self.outliving_grants(&self.expiring).chain(now.overdue(&self.expiring));
        in_memory.chain(formerly_in_redis.into_iter().flatten())
    }

    /// The keys whose value has expired and is in Redis.
    pub fn expired_in_redis(&self, now: Clocks) -> impl Iterator<Item = &String> {
        self.outliving_grants(&self.redis.expiring).chain(now.overdue(&self.redis.expiring))
    }

    /// Whether a key still has a value that has expired.
    pub fn has_expired(&self, key: &str, now: Clocks) -> bool {
        // Most of the time no key has expired, and that is quicker to see than this key's cell.
        let any_may_have_expired =
            !self.ended_grants.is_empty() || self.expired(now).chain(self.expired_in_redis(now)).next().is_some();
        any_may_have_expired && self.summary(key).is_some_and(|cell| self.is_over(cell.expires_ms, now))
    }

    /// Whether a value with this expiry has ended, by time or with its grant.
    pub(crate) fn is_over(&self, expires_ms: u64, now: Clocks) -> bool {
        now.is_past(expires_ms) || self.ended_grants.contains(&expires_ms)
    }
}
