//! The three bounds of main memory: the group's setting, an identity's quota, and the room on the replicas' machines.
//!
//! The first two refuse a write if eviction cannot help. The room bounds only the evictable values, and refuses nothing.

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ledger::{Fill, Identity, Payer, Table};

use super::Home;
use super::batch::Reserved;
use crate::memory::{Evictable, Memory, Summary};
use crate::uses;

/// Eviction begins when less than this part of the evictable values' space is free, and ends when twice as much is.
const FREE_PART: u64 = 32;
/// What a cell takes on disk beside its key and value.
const STORED_OVERHEAD_BYTES: u64 = 32;

/// What the evictable values of one group may take on a node, with their bookkeeping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Room {
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Bytes of the disk.
    pub disk_bytes: u64,
}

impl Room {
    /// The bytes of keys and values that fit, if they are like these.
    pub fn bytes_for(self, values: &Evictable) -> u64 {
        let fit = |room: u64, taken: u64| match (u128::from(room) * u128::from(values.bytes)).checked_div(taken.into())
        {
            Some(bytes) => u64::try_from(bytes).unwrap_or(u64::MAX),
            None => room,
        };
        let in_memory = fit(self.memory_bytes, values.footprint + values.count * uses::BYTES_PER_KEY);
        in_memory.min(fit(self.disk_bytes, values.bytes + values.count * STORED_OVERHEAD_BYTES))
    }
}

/// Whose values may go, and for which bound.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Scope {
    All,
    Own(Identity),
    /// Everybody's, for an identity whose quota is limited by what the others use.
    AllFor(Identity),
    /// Everybody's, for the [`Room`].
    Room,
}

impl Scope {
    pub(super) fn covers(&self, memory: &Memory, key: &str) -> bool {
        !matches!(self, Self::Own(own) if memory.identity(key) != *own)
    }

    pub(super) fn may_evict(&self, memory: &Memory, key: &str, cell: &Summary) -> bool {
        (memory.evictable().has(key, cell) || (cell.has_value && bugs::has(Bug::UnevictableValueEvicted)))
            && self.covers(memory, key)
    }

    pub(super) fn evictable_bytes(&self, memory: &Memory) -> u64 {
        match self {
            _ if bugs::has(Bug::UnevictableValueEvicted) => memory.bytes() as u64,
            Self::Own(own) => memory.yielding_bytes(own),
            Self::All | Self::AllFor(_) | Self::Room => memory.yielding_bytes(&Identity::default()),
        }
    }
}

/// How much counts against one bound, and how much may.
pub(super) struct Space {
    pub(super) scope: Scope,
    own: u64,
    /// The part of that which is not evictable.
    fixed: u64,
    limit: u64,
    /// The limit in an empty main memory.
    pub(super) limit_max: u64,
    /// The bytes of the placed batches that count against the limit.
    pub(super) reserved: Reserved,
    /// The bytes of others that have to go before the limit rises above 0.
    pub(super) crowding: u64,
}

impl Space {
    /// The bytes that have to go, so that so many parts are free after the placed batches and a write.
    pub(super) fn excess(&self, more: u64, free_parts: u64) -> u64 {
        let free = self.limit.saturating_sub(self.fixed) / FREE_PART * free_parts;
        (self.own + self.reserved.bytes + more).saturating_sub(self.limit - free)
    }

    /// The bytes that have to go even if the placed batches add nothing. At least one, or nothing can be evicted.
    pub(super) fn least_to_evict(&self, more: u64) -> u64 {
        // Where no write can be refused, every byte helps.
        if self.scope == Scope::Room || (self.scope == Scope::All && more == 0) {
            return 1;
        }
        (self.crowding + self.own + more).saturating_sub(self.limit).max(1)
    }

    /// Whether a write may take the place of evicted values. Those of others let no identity exceed its whole quota.
    pub(super) fn may_replace(&self, more: u64) -> bool {
        !matches!(self.scope, Scope::AllFor(_)) || self.own + self.reserved.bytes + more <= self.limit_max
    }
}

impl Home {
    /// Sets the bytes of keys and values that main memory may hold, and those of them that fit on every replica if they
    /// are evictable.
    pub fn set_bounds(&mut self, bytes_max: usize, room_bytes: Option<u64>) {
        (self.config.memory_bytes_max, self.eviction.room_bytes) = (bytes_max, room_bytes);
    }

    pub(super) fn room(&self, memory: &Memory) -> Space {
        let (limit, bytes) = (self.eviction.room_bytes.unwrap_or(u64::MAX), self.batches.reserved().evictable_bytes);
        let (own, reserved) = (memory.evictable().bytes, Reserved { bytes, evictable_bytes: bytes });
        Space { scope: Scope::Room, own, fixed: 0, limit, limit_max: limit, reserved, crowding: 0 }
    }

    /// A payer's bound. If other identities limit its quota, so many spare parts count as theirs. Otherwise their next
    /// write would take the space that eviction has freed.
    pub(super) fn space(&self, memory: &Memory, payer: &Payer, spare_parts: u64) -> Space {
        let fill = Table::CacheBytes.at(memory.bytes(), self.config.memory_bytes_max);
        let (all, all_fixed) = (self.batches.reserved(), fill.used - memory.evictable().bytes);
        if !payer.is_limited_in(Table::CacheBytes) {
            let Fill { used: own, max: limit, .. } = fill;
            return Space {
                scope: Scope::All,
                own,
                fixed: all_fixed,
                limit,
                limit_max: limit,
                reserved: all,
                crowding: 0,
            };
        }
        let identity = payer.identity().clone();
        let (own, reserved) = (memory.ledger.of(Table::CacheBytes, &identity), self.batches.reserved_by(&identity));
        let fixed = own.saturating_sub(memory.evictable().bytes_of(&identity));
        let fill = Fill { used: fill.used + all.bytes - reserved.bytes, ..fill };
        let limit_max = payer.quota(0, Fill { used: 0, ..fill });
        if payer.quota(own, fill) == limit_max {
            return Space {
                scope: Scope::Own(identity),
                own,
                fixed,
                limit: limit_max,
                limit_max,
                reserved,
                crowding: 0,
            };
        }
        let spare = fill.max.saturating_sub(all_fixed) / FREE_PART * spare_parts;
        let limit = payer.quota(own, Fill { used: fill.used + spare, ..fill });
        let crowding = (memory.bytes() as u64 + spare).saturating_sub(own + payer.reach(fill.max));
        Space { scope: Scope::AllFor(identity), own, fixed, limit, limit_max, reserved, crowding }
    }
}
