//! The three bounds of main memory: the group's setting, an identity's quota, and the room on the replicas' machines.
//!
//! The first two refuse a write if eviction cannot help. The room bounds only the evictable values, and refuses nothing.

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ledger::{Fill, Identity, Payer, Table};

use super::Home;
use super::batch::Reserved;
use crate::memory::{Evictable, Memory, Summary, Tier};
use crate::uses;

/// The space for evictable values is divided into this many *parts*. Eviction begins when less than one part is free,
/// and ends when two are.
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
    /// The bytes of keys and values that fit, if they have the same overhead per byte as `values`.
    pub fn bytes_for(self, values: &Evictable) -> u64 {
        // `values.bytes` of keys and values take `taken` bytes with their overhead. Scale that to the room.
        let fit = |room: u64, taken: u64| {
            if taken == 0 {
                return room;
            }
            let bytes = u128::from(room) * u128::from(values.bytes) / u128::from(taken);
            u64::try_from(bytes).unwrap_or(u64::MAX)
        };
        let taken_in_memory = values.footprint + values.count * uses::BYTES_PER_KEY;
        let taken_on_disk = values.bytes + values.count * STORED_OVERHEAD_BYTES;
        fit(self.memory_bytes, taken_in_memory).min(fit(self.disk_bytes, taken_on_disk))
    }
}

/// Whose values may go, and for which bound.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Scope {
    /// Everybody's, for the bound of the whole main memory.
    All,
    /// An identity's own, for its quota.
    Own(Identity),
    /// Everybody's, for an identity whose quota is limited by what the others use.
    AllFor(Identity),
    /// Everybody's, for the [`Room`].
    Room,
}

impl Scope {
    /// Whether the key belongs to this scope.
    pub(super) fn covers(&self, memory: &Memory, key: &str) -> bool {
        match self {
            Self::Own(identity) => memory.identity(key) == *identity,
            Self::All | Self::AllFor(_) | Self::Room => true,
        }
    }

    pub(super) fn may_evict(&self, memory: &Memory, key: &str, cell: &Summary) -> bool {
        let is_evictable =
            memory.evictable().has(key, cell) || (cell.has_value && bugs::has(Bug::UnevictableValueEvicted));
        is_evictable && self.covers(memory, key)
    }

    pub(super) fn evictable_bytes(&self, memory: &Memory) -> u64 {
        match self {
            _ if bugs::has(Bug::UnevictableValueEvicted) => memory.bytes() as u64,
            Self::Own(own) => memory.evictable_bytes(own),
            Self::All | Self::AllFor(_) | Self::Room => memory.evictable_bytes(&Identity::default()),
        }
    }

    /// The part of [`Scope::evictable_bytes`] that is in this tier.
    pub(super) fn bytes_in(&self, tier: Tier, memory: &Memory) -> u64 {
        let all = self.evictable_bytes(memory);
        let last = match self {
            Self::Own(own) => memory.evictable().last_bytes_of(own),
            Self::All | Self::AllFor(_) | Self::Room => memory.evictable().last_bytes_of(&Identity::default()),
        };
        // With Redis as main memory, nothing counts as evictable.
        let last = last.min(all);
        match tier {
            Tier::First => all - last,
            Tier::Last => last,
        }
    }
}

/// How much counts against one bound, and how much may.
pub(super) struct Space {
    pub(super) scope: Scope,
    /// The stored bytes that count against the limit.
    used: u64,
    /// The part of `used` that is not evictable.
    fixed: u64,
    /// The part of `used` that is evicted last.
    last: u64,
    limit: u64,
    /// The limit in an empty main memory.
    pub(super) limit_max: u64,
    /// The bytes of the admitted batches that count against the limit.
    pub(super) reserved: Reserved,
    /// The bytes of others that have to go before the limit rises above 0.
    pub(super) crowding: u64,
}

impl Space {
    /// The bytes to evict so that `free_parts` parts are free after the admitted batches and a write of `more` bytes.
    /// The parts are those of the space that the values of the last tier leave, because these stay while others can go.
    pub(super) fn excess(&self, more: u64, free_parts: u64) -> u64 {
        self.excess_beside(self.fixed + self.last, more, free_parts)
    }

    /// The same when only values of the last tier are left to evict.
    pub(super) fn excess_of_last_tier(&self, more: u64, free_parts: u64) -> u64 {
        self.excess_beside(self.fixed, more, free_parts)
    }

    fn excess_beside(&self, staying: u64, more: u64, free_parts: u64) -> u64 {
        let evictable_space = self.limit.saturating_sub(staying);
        let free = evictable_space / FREE_PART * free_parts;
        let needed = self.used + self.reserved.bytes + more;
        needed.saturating_sub(self.limit - free)
    }

    /// The bytes to evict for a write of `more` bytes, even if the admitted batches add nothing. It is at least 1, so
    /// that a scope without evictable values never has enough.
    pub(super) fn least_to_evict(&self, more: u64) -> u64 {
        // Where no write can be refused, every byte helps.
        if self.scope == Scope::Room || (self.scope == Scope::All && more == 0) {
            return 1;
        }
        self.shortfall(more).max(1)
    }

    /// The bytes by which the stored values and a write of `more` bytes exceed the limit.
    pub(super) fn shortfall(&self, more: u64) -> u64 {
        let needed = self.crowding + self.used + more;
        needed.saturating_sub(self.limit)
    }

    /// Whether a write may use the space of evicted values. Evicting the values of others must not take an identity
    /// beyond its full quota.
    pub(super) fn may_replace(&self, more: u64) -> bool {
        match self.scope {
            Scope::AllFor(_) => self.used + self.reserved.bytes + more <= self.limit_max,
            Scope::All | Scope::Own(_) | Scope::Room => true,
        }
    }
}

impl Home {
    /// Sets the bytes of keys and values that main memory may hold, and those of them that fit on every replica if they
    /// are evictable.
    pub fn set_bounds(&mut self, bytes_max: usize, room_bytes: Option<u64>) {
        self.config.memory_bytes_max = bytes_max;
        self.eviction.room_bytes = room_bytes;
    }

    /// The bound that the replicas' machines put on the evictable values.
    pub(super) fn room(&self, memory: &Memory) -> Space {
        let limit = self.eviction.room_bytes.unwrap_or(u64::MAX);
        let used = memory.evictable().bytes;
        let reserved_bytes = self.batches.reserved().evictable_bytes;
        let reserved = Reserved { bytes: reserved_bytes, evictable_bytes: reserved_bytes };
        let last = memory.evictable().last_bytes_of(&Identity::default());
        Space { scope: Scope::Room, used, fixed: 0, last, limit, limit_max: limit, reserved, crowding: 0 }
    }

    /// The bound on a payer's writes. If other identities limit its quota, `spare_parts` parts count as used by them.
    /// Otherwise their next write would take the space that eviction has freed.
    pub(super) fn space(&self, memory: &Memory, payer: &Payer, spare_parts: u64) -> Space {
        let fill = Table::CacheBytes.at(memory.bytes(), self.config.memory_bytes_max);
        let all_reserved = self.batches.reserved();
        let all_fixed = fill.used - memory.evictable().bytes;
        let all_last = memory.evictable().last_bytes_of(&Identity::default());

        // A payer without a quota is bounded only by the size of main memory.
        if !payer.is_limited_in(Table::CacheBytes) {
            return Space {
                scope: Scope::All,
                used: fill.used,
                fixed: all_fixed,
                last: all_last,
                limit: fill.max,
                limit_max: fill.max,
                reserved: all_reserved,
                crowding: 0,
            };
        }

        let identity = payer.identity().clone();
        let used = memory.ledger.of(Table::CacheBytes, &identity);
        let reserved = self.batches.reserved_by(&identity);
        let fixed = used.saturating_sub(memory.evictable().bytes_of(&identity));
        let last = memory.evictable().last_bytes_of(&identity);
        // The batches of other identities count as if they were written already.
        let reserved_by_others = all_reserved.bytes - reserved.bytes;
        let fill = Fill { used: fill.used + reserved_by_others, ..fill };
        let limit_max = payer.quota(0, Fill { used: 0, ..fill });

        // If the others leave the identity its full quota, only its own values are evicted for it.
        let has_full_quota = payer.quota(used, fill) == limit_max;
        if has_full_quota {
            let scope = Scope::Own(identity);
            return Space { scope, used, fixed, last, limit: limit_max, limit_max, reserved, crowding: 0 };
        }

        let spare = fill.max.saturating_sub(all_fixed + all_last) / FREE_PART * spare_parts;
        let limit = payer.quota(used, Fill { used: fill.used + spare, ..fill });
        let crowding = (memory.bytes() as u64 + spare).saturating_sub(used + payer.reach(fill.max));
        Space { scope: Scope::AllFor(identity), used, fixed, last, limit, limit_max, reserved, crowding }
    }
}
