//! The sums of the evictable values. They depend on this node's settings, so no entry's result depends on them.

use trine_primitives::ledger::{Identity, Ledger, Table, Usage};
use trine_protocol::cache::EVICT_LAST_CONTENT_TYPE;

use super::packed::Parts;
use super::{Memory, Summary, table};
use crate::clocks::EPHEMERAL_BASE;

/// The order in which evictable values go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tier {
    /// Values that can be computed again.
    First,
    /// Values whose writer has said that they cannot, by their content type.
    Last,
}

impl Tier {
    pub(super) fn of(content_type: &[u8]) -> Self {
        if content_type == EVICT_LAST_CONTENT_TYPE.as_bytes() { Self::Last } else { Self::First }
    }
}

/// How much of main memory may be evicted.
#[derive(Clone, Debug, Default)]
pub struct Evictable {
    prefixes: Vec<String>,
    /// The number of values.
    pub count: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// The part of these bytes that has an owner.
    pub owned_bytes: u64,
    /// Their part of [`Memory::footprint`].
    pub footprint: u64,
    ledger: Ledger,
    /// The part of `count`, `bytes` and `ledger` that is in [`Tier::Last`].
    last_count: u64,
    last_bytes: u64,
    last_ledger: Ledger,
}

impl Evictable {
    /// Whether an operator has made the key's values evictable.
    pub fn has_prefix_of(&self, key: &str) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_str()))
    }

    /// Whether a cell has an evictable value. An ephemeral value never is: its absence would say that its writer is
    /// gone.
    pub fn has(&self, key: &str, cell: &Summary) -> bool {
        cell.has_value && cell.expires_ms < EPHEMERAL_BASE && (cell.evictable || self.has_prefix_of(key))
    }

    /// The evictable bytes that `identity` pays for. For [`Identity::NOBODY`], the total of all identities.
    pub fn bytes_of(&self, identity: &Identity) -> u64 {
        if identity.is_nobody() { self.bytes } else { self.ledger.of(Table::CacheBytes, identity) }
    }

    /// The part of [`Evictable::bytes_of`] that is in [`Tier::Last`].
    pub(crate) fn last_bytes_of(&self, identity: &Identity) -> u64 {
        if identity.is_nobody() { self.last_bytes } else { self.last_ledger.of(Table::CacheBytes, identity) }
    }

    /// The number of values in a tier.
    pub(crate) fn count_in(&self, tier: Tier) -> u64 {
        match tier {
            Tier::First => self.count - self.last_count,
            Tier::Last => self.last_count,
        }
    }

    pub(super) fn inserted(&mut self, key: &str, cell: &Parts<'_>, footprint: usize, is_owned: bool) {
        let summary = cell.summary();
        if self.has(key, &summary) {
            self.count += 1;
            self.bytes += cell.size() as u64;
            if is_owned {
                self.owned_bytes += cell.size() as u64;
            }
            self.footprint += footprint as u64;
            self.ledger.add(Table::CacheBytes, &cell.identity(), cell.size());
            if summary.tier == Tier::Last {
                self.last_count += 1;
                self.last_bytes += cell.size() as u64;
                self.last_ledger.add(Table::CacheBytes, &cell.identity(), cell.size());
            }
        }
    }

    pub(super) fn removed(&mut self, key: &str, cell: &Parts<'_>, footprint: usize, is_owned: bool) {
        let summary = cell.summary();
        if self.has(key, &summary) {
            self.count -= 1;
            self.bytes -= cell.size() as u64;
            if is_owned {
                self.owned_bytes -= cell.size() as u64;
            }
            self.footprint -= footprint as u64;
            self.ledger.remove(Table::CacheBytes, &cell.identity(), cell.size());
            if summary.tier == Tier::Last {
                self.last_count -= 1;
                self.last_bytes -= cell.size() as u64;
                self.last_ledger.remove(Table::CacheBytes, &cell.identity(), cell.size());
            }
        }
    }
}

impl Memory {
    /// The sums of the evictable values.
    pub fn evictable(&self) -> &Evictable {
        &self.evictable
    }

    /// Sets the prefixes of the keys whose values are evictable. A change scans all cells.
    pub fn set_evictable(&mut self, prefixes: &[String]) {
        if self.evictable.prefixes == prefixes {
            return;
        }
        self.evictable = Evictable { prefixes: prefixes.to_vec(), ..Evictable::default() };
        for packed in self.cells.from("") {
            let key = packed.key();
            let cell = packed.parts();
            let is_owned = self.cells.owner(key).is_some();
            let footprint = table::footprint(key, packed, cell.expires_ms > 0, is_owned);
            self.evictable.inserted(key, &cell, footprint, is_owned);
        }
    }

    /// Bytes that eviction can free for `identity`. For [`Identity::NOBODY`], the total of all identities. With Redis
    /// as main memory nothing is evicted, so this is 0.
    pub fn evictable_bytes(&self, identity: &Identity) -> u64 {
        if self.is_backed_by_redis() { 0 } else { self.evictable.bytes_of(identity) }
    }

    /// How close main memory and each identity are to their limits. Evictable values do not count, because they cause
    /// no write to be refused.
    pub fn usage(&self, bytes_max: usize) -> impl Iterator<Item = Usage> {
        self.ledger.usage(Table::CacheBytes.at(self.bytes, bytes_max)).map(|mut usage| {
            usage.own -= self.evictable_bytes(&usage.identity);
            usage.fill.used -= self.evictable_bytes(&Identity::default());
            usage
        })
    }
}
