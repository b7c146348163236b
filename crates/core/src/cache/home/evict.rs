//! Frees space in main memory by removing evictable values, least used first.
//!
//! A value is *evictable* if its writer said so, or if its key has one of the prefixes in the home's settings. The home
//! chooses the victims, and each goes like an expired value: by an entry that names its version, and with all its copies.
//!
//! Eviction begins when a write would leave less than 1/32 of the space free, and goes on until 1/16 is. So writes
//! rarely wait for it. A hand goes round the keys in their order. Each round samples when the evictable values were
//! used last, and the next round evicts those that are among the least used eighth.
//!
//! # Invariants
//! - Only evictable values are evicted, and none that was written since the hand saw it.
//! - An identity with a quota evicts its own values, and those of others only while they use space within its quota.
//! - A write waits only while the evictable values could free enough space for it. Otherwise it is refused, and they
//!   stay.
//! - A victim that has an owner is taken back from it first: an owner may never give it back by itself.
//! - One step looks at a bounded number of keys.
//!
//! # Caveats
//! - A new home knows of no use but the last write, until the nodes have read again.
//! - A write that waits does not wait for a whole round of samples, so its victims may not be the least used of all.
//! - With Redis as main memory nothing is evicted here: the values leave for Redis.

use std::collections::BTreeMap;
#[cfg(test)]
use std::hash::{Hash, Hasher};

use trine_protocol::cache::Version;

use crate::bugs::{self, Bug};
use crate::cache::Config;
use crate::cache::memory::{Memory, Summary};
use crate::ids::Index;
use crate::ledger::{Fill, Identity, Payer, Table};
use crate::marks::{Rare, mark};

use super::batch::Reserved;
use super::directory::{BusRequest, RequestKind};
use super::uses::Uses;
use super::{Home, HomeTurn};

/// Keys that the hand passes in one step, and at a tick.
const LOOKS_MAX: usize = 4_096;
const LOOKS_AT_TICK_MAX: usize = 32_768;
/// Values whose removal is under way.
const VICTIMS_MAX: usize = 512;
/// Samples of one round: beyond it, every second one is dropped.
const SAMPLES_MAX: usize = 2_048;
/// Eviction begins when less than this part of the space is free, and ends when twice as much is.
const FREE_PART: u64 = 32;
/// A round evicts from this part of the evictable values.
const LEAST_USED_PART: usize = 8;

/// The state of eviction at a home.
#[derive(Clone, Debug, Default)]
pub(super) struct Eviction {
    sweeps: BTreeMap<Scope, Sweep>,
    under_way: Vec<(String, Version)>,
    pub(super) uses: Uses,
    /// Values that this home has evicted.
    evicted: u64,
}

/// Leaves out the uses, which decide only which evictable value goes first.
#[cfg(test)]
impl Hash for Eviction {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { sweeps, under_way, uses: _, evicted: _ } = self;
        (sweeps, under_way).hash(hasher);
    }
}

/// Whether main memory has space for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fits {
    /// It fits, also when all placed batches are applied.
    Now,
    /// Eviction is about to free the space.
    AfterEviction,
    /// Eviction cannot help.
    Never,
}

/// Whose values may go.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Scope {
    All,
    Own(Identity),
    /// Everybody's, for an identity whose quota is limited by what the others use.
    AllFor(Identity),
}

/// The hand of one scope.
#[derive(Clone, Debug, Default, Hash)]
struct Sweep {
    /// Who needs space, and the bytes of the largest write that waits for it.
    wanted: Option<(Payer, u64)>,
    /// The next key.
    hand: String,
    /// A value goes if its last use is not after this. None in a round that only samples.
    cutoff: Option<Index>,
    samples: Vec<Index>,
    /// One value in 2 to this power is a sample.
    thinned: u32,
    /// The evictable values that this round has left.
    spared: u64,
    /// Bytes of the evictable values that this round has met, or that were written behind its hand.
    met_bytes: u64,
    /// The most bytes that can be evicted. None until they are counted.
    evictable_bytes_max: Option<u64>,
}

/// How much a payer has, and may have.
struct Space {
    scope: Scope,
    own: u64,
    limit: u64,
    /// The limit in an empty main memory.
    limit_max: u64,
    /// The bytes of the placed batches that count against the limit.
    reserved: Reserved,
    /// The bytes of others that have to go before the limit rises above 0.
    crowding: u64,
}

impl Space {
    /// The bytes that have to go, so that so many parts are free after the placed batches and a write.
    fn excess(&self, more: u64, free_parts: u64) -> u64 {
        (self.own + self.reserved.bytes + more).saturating_sub(self.limit - self.limit / FREE_PART * free_parts)
    }

    /// The bytes that have to go even if the placed batches add nothing. At least one, or nothing can be evicted.
    fn least_to_evict(&self, more: u64) -> u64 {
        (self.crowding + self.own + more).saturating_sub(self.limit).max(1)
    }
}

impl Scope {
    fn has(&self, memory: &Memory, config: &Config, key: &str, cell: &Summary) -> bool {
        let is_evictable = cell.evictable || config.is_evictable(key) || bugs::has(Bug::UnevictableValueEvicted);
        if !is_evictable || !cell.has_value {
            return false;
        }
        match self {
            Self::All | Self::AllFor(_) => true,
            Self::Own(own) => memory.identity(key) == *own,
        }
    }
}

impl Sweep {
    fn spare(&mut self, last_use: Index) {
        if self.spared.trailing_zeros() >= self.thinned {
            self.samples.push(last_use);
        }
        self.spared += 1;
        if self.samples.len() > SAMPLES_MAX {
            self.samples = self.samples.iter().copied().step_by(2).collect();
            self.thinned += 1;
        }
    }

    /// The last use of the least used part of the samples.
    fn least_used(&mut self) -> Option<Index> {
        self.samples.sort_unstable();
        self.samples.get(self.samples.len() / LEAST_USED_PART).copied()
    }

    /// Begins the next round, if the evictable values have as many bytes as must go.
    fn end_round(&mut self, least_to_evict: u64) {
        let cutoff = self.least_used();
        let wanted = self.wanted.take().filter(|_| self.met_bytes >= least_to_evict);
        *self = Self { wanted, cutoff, evictable_bytes_max: Some(self.met_bytes), ..Self::default() };
    }
}

impl Eviction {
    pub(super) fn rests(&self) -> bool {
        self.under_way.is_empty() && self.sweeps.values().all(|sweep| sweep.wanted.is_none())
    }
}

impl Home {
    /// The number of values that this home has evicted.
    pub fn evicted(&self) -> u64 {
        self.eviction.evicted
    }

    /// A value was written that may be evictable.
    pub(super) fn note_written(&mut self, memory: &Memory, key: &str) {
        for (scope, sweep) in &mut self.eviction.sweeps {
            if let Some(cell) = memory.summary(key).filter(|cell| scope.has(memory, &self.config, key, cell)) {
                sweep.evictable_bytes_max = sweep.evictable_bytes_max.map(|bytes| bytes + cell.size as u64);
                sweep.met_bytes += if key < sweep.hand.as_str() { cell.size as u64 } else { 0 };
            }
        }
    }

    /// An owner is back, or its ownerships have ended: evictable values that were out of reach count again.
    pub(super) fn count_evictable_again(&mut self) {
        // Only a prefix can make a value with an owner evictable.
        if !self.config.evictable.is_empty() {
            for sweep in self.eviction.sweeps.values_mut() {
                *sweep = Sweep { wanted: sweep.wanted.take(), ..Sweep::default() };
            }
        }
    }

    /// If other identities limit this quota, adds `spare_parts`/32 of the capacity to their usage. Otherwise their next
    /// write would take the space that eviction has freed.
    fn space(&self, memory: &Memory, payer: &Payer, spare_parts: u64) -> Space {
        let fill = Table::CacheBytes.at(memory.bytes(), self.config.memory_bytes_max);
        let all = self.batches.reserved();
        if !payer.is_limited_in(Table::CacheBytes) {
            let Fill { used: own, max: limit, .. } = fill;
            return Space { scope: Scope::All, own, limit, limit_max: limit, reserved: all, crowding: 0 };
        }
        let identity = payer.identity().clone();
        let (own, reserved) = (memory.ledger.of(Table::CacheBytes, &identity), self.batches.reserved_by(&identity));
        let fill = Fill { used: fill.used + all.bytes - reserved.bytes, ..fill };
        let limit_max = payer.quota(0, Fill { used: 0, ..fill });
        if payer.quota(own, fill) == limit_max {
            return Space { scope: Scope::Own(identity), own, limit: limit_max, limit_max, reserved, crowding: 0 };
        }
        let spare = fill.max / FREE_PART * spare_parts;
        let limit = payer.quota(own, Fill { used: fill.used + spare, ..fill });
        let crowding = (memory.bytes() as u64 + spare).saturating_sub(own + payer.reach(fill.max));
        Space { scope: Scope::AllFor(identity), own, limit, limit_max, reserved, crowding }
    }

    /// Whether a value is evictable, in the scope, and not with an owner that is away.
    fn may_evict(&self, turn: &HomeTurn<'_>, scope: &Scope, key: &str, cell: &Summary) -> bool {
        scope.has(turn.memory, &self.config, key, cell)
            && turn.memory.owner(key).is_none_or(|owner| self.leases.is_present(owner, turn.now_us()))
    }

    /// Whether so many more bytes neither begin an eviction nor meet one.
    pub(super) fn has_plenty_of_space(&self, memory: &Memory, payer: &Payer, more: usize) -> bool {
        self.eviction.rests() && self.space(memory, payer, 0).excess(more as u64, 1) == 0
    }

    /// Whether a write that adds so many bytes has space. Lets eviction begin if little would be left.
    pub(super) fn ask_for_space(&mut self, turn: &HomeTurn<'_>, payer: &Payer, more: usize) -> Fits {
        let (memory, more) = (turn.memory, more as u64);
        let space = self.space(memory, payer, 0);
        let has_space = space.excess(more, 0) == 0;
        // A write that has its space counts among the reserved or the stored bytes from now on.
        if has_space
            && let Some((_, waiting)) =
                self.eviction.sweeps.get_mut(&space.scope).and_then(|sweep| sweep.wanted.as_mut())
            && *waiting == more
        {
            *waiting = 0;
        }
        if more == 0 || space.excess(more, 1) == 0 {
            return Fits::Now;
        }
        let mut is_coming = false;
        if more <= space.limit_max && !memory.is_backed_by_redis() {
            let mut sweep = self.eviction.sweeps.remove(&space.scope).unwrap_or_default();
            // A small memory without evictable values refuses at once.
            if sweep.evictable_bytes_max.is_none() && memory.count() <= LOOKS_MAX {
                let evictable = memory.walk("").filter(|(key, cell)| self.may_evict(turn, &space.scope, key, cell));
                sweep.evictable_bytes_max = Some(evictable.map(|(_, cell)| cell.size as u64).sum());
            }
            let least = space.least_to_evict(more);
            is_coming = sweep.evictable_bytes_max.is_none_or(|bytes| bytes + space.reserved.evictable_bytes >= least);
            if is_coming {
                let before = sweep.wanted.as_ref().map_or(0, |(_, bytes)| *bytes);
                sweep.wanted = Some((payer.clone(), if has_space { before } else { before.max(more) }));
            }
            self.eviction.sweeps.insert(space.scope.clone(), sweep);
        }
        match has_space {
            true => Fits::Now,
            false if is_coming => Fits::AfterEviction,
            false => Fits::Never,
        }
    }

    /// Moves the hands of those that need space, and begins to remove their victims.
    pub(super) fn tend_eviction(&mut self, turn: &mut HomeTurn<'_>, at_tick: bool) {
        let Eviction { sweeps, under_way, evicted, .. } = &mut self.eviction;
        while let Some((key, version)) = under_way.last() {
            let is_gone = turn.memory.version(key) != *version;
            if !is_gone && self.busy.contains(key) {
                return;
            }
            *evicted += u64::from(is_gone);
            under_way.pop();
        }
        let wanting = sweeps.iter().filter(|(_, sweep)| sweep.wanted.is_some());
        let scopes: Vec<Scope> = wanting.map(|(scope, _)| scope.clone()).collect();
        if scopes.is_empty() || !self.is_serving(turn) {
            return;
        }
        let looks = if at_tick { LOOKS_AT_TICK_MAX } else { LOOKS_MAX }.div_ceil(scopes.len());
        for scope in scopes {
            let mut sweep = self.eviction.sweeps.remove(&scope).unwrap_or_default();
            let victims = self.sweep(turn, &scope, &mut sweep, looks);
            self.eviction.sweeps.insert(scope, sweep);
            for (key, version) in victims {
                let kind = if turn.memory.owner(&key).is_some() {
                    RequestKind::Recall
                } else {
                    mark(Rare::ValueEvicted);
                    self.eviction.under_way.push((key.clone(), version));
                    RequestKind::Expire { version, left_redis: false }
                };
                self.directory.entry(&key).waiting.push_back(BusRequest::of_home(self.node, kind));
                self.advance(turn, &key);
            }
        }
    }

    /// Moves a hand until it has enough victims. Stops at the end of a round that has some, so that none is chosen twice.
    fn sweep(&self, turn: &HomeTurn<'_>, scope: &Scope, sweep: &mut Sweep, mut looks: usize) -> Vec<(String, Version)> {
        let memory = turn.memory;
        let Some((payer, more)) = sweep.wanted.clone() else { return Vec::new() };
        let (space, goal) = (self.space(memory, &payer, 0), self.space(memory, &payer, 1));
        let mut excess = goal.crowding + goal.excess(more, 2);
        if space.scope != *scope || excess == 0 {
            sweep.wanted = None;
            return Vec::new();
        }
        if sweep.cutoff.is_none() && sweep.spared >= SAMPLES_MAX as u64 && space.excess(more, 0) > 0 {
            sweep.cutoff = sweep.least_used();
        }
        let mut victims = Vec::new();
        // The first round may only sample.
        for _ in 0..2 {
            if sweep.wanted.is_none() || !victims.is_empty() {
                break;
            }
            for (key, cell) in memory.walk(&std::mem::take(&mut sweep.hand)) {
                if looks == 0 || excess == 0 || victims.len() == VICTIMS_MAX {
                    key.clone_into(&mut sweep.hand);
                    return victims;
                }
                looks -= 1;
                if !self.may_evict(turn, scope, key, &cell) {
                    continue;
                }
                sweep.met_bytes += cell.size as u64;
                let last_use = cell.version.epoch.max(self.eviction.uses.last(key));
                if sweep.cutoff.is_some_and(|cutoff| last_use <= cutoff)
                    && !self.busy.contains(key)
                    && !self.directory.is_held(key)
                {
                    excess = excess.saturating_sub(cell.size as u64);
                    victims.push((key.to_owned(), cell.version));
                } else {
                    sweep.spare(last_use);
                }
            }
            sweep.end_round(space.least_to_evict(more));
        }
        victims
    }
}
