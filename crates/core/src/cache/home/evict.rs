//! Makes room in main memory by removing marked values, least used first.
//!
//! A value is *marked* if its writer said so, or if its key has one of the prefixes in the home's settings. The home
//! chooses the victims, and each goes like an expired value: by an entry that names its version, and with all its copies.
//!
//! Eviction begins when a write would leave less than 1/32 of the room free, and goes on until 1/16 is. So writes
//! rarely wait for it. A hand goes round the keys in their order. Each round samples when the marked values were used
//! last, and the next round evicts those that are among the least used eighth.
//!
//! # Invariants
//! - No value is evicted that is not marked, has an owner, or was written since the hand saw it.
//! - An identity with a share evicts its own values, and those of nobody if they narrow its share.
//! - One step looks at a bounded number of keys.
//!
//! # Caveats
//! - A new home knows of no use but the last write, until the nodes have read again.
//! - With Redis as main memory nothing is evicted here: the values leave for Redis.

use std::collections::BTreeMap;

use trine_protocol::cache::Version;

use crate::bugs::{self, Bug};
use crate::cache::Config;
use crate::cache::memory::{Memory, Summary};
use crate::ids::Index;
use crate::ledger::{Fill, Identity, Payer, Table};
use crate::marks::{Rare, mark};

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
/// Eviction begins when less than this part of the room is free, and ends when twice as much is.
const FREE_PART: u64 = 32;
/// A round evicts from this part of the marked values.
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

/// Whose values may go.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    All,
    Own(Identity),
    OwnAndNobodys(Identity),
}

/// The hand of one scope.
#[derive(Clone, Debug, Default)]
struct Sweep {
    /// Who needs room, and for how many bytes.
    wanted: Option<(Payer, u64)>,
    /// The next key.
    hand: String,
    /// A value goes if its last use is not after this. None in a round that only samples.
    cutoff: Option<Index>,
    samples: Vec<Index>,
    /// One value in 2 to this power is a sample.
    thinned: u32,
    /// The marked values that this round has left.
    spared: u64,
    /// This round has met a marked value, or one was written since it began.
    has_marks: bool,
    /// A whole round has met none.
    is_barren: bool,
}

/// How much a payer has, and may have.
struct Room {
    scope: Scope,
    own: u64,
    limit: u64,
    /// The limit in an empty main memory.
    limit_max: u64,
}

impl Room {
    fn of(memory: &Memory, payer: &Payer, config: &Config) -> Self {
        let fill = Table::CacheBytes.at(memory.bytes(), config.memory_bytes_max);
        if !payer.is_limited_in(Table::CacheBytes) {
            return Self { scope: Scope::All, own: fill.used, limit: fill.max, limit_max: fill.max };
        }
        let identity = payer.identity().clone();
        let own = memory.ledger.of(Table::CacheBytes, &identity);
        let (limit, limit_max) = (payer.share(own, fill), payer.share(0, Fill { used: 0, ..fill }));
        let scope = if limit < limit_max { Scope::OwnAndNobodys(identity) } else { Scope::Own(identity) };
        Self { scope, own, limit, limit_max }
    }

    /// The bytes that have to go, so that so many parts are free after a write.
    fn excess(&self, more: u64, free_parts: u64) -> u64 {
        (self.own + more).saturating_sub(self.limit - self.limit / FREE_PART * free_parts)
    }
}

impl Scope {
    fn has(&self, memory: &Memory, config: &Config, key: &str, cell: &Summary) -> bool {
        let is_marked = cell.evictable || config.marks(key) || bugs::has(Bug::UnmarkedValueEvicted);
        if !is_marked || !cell.has_value {
            return false;
        }
        match self {
            Self::All => true,
            Self::Own(own) => memory.identity(key) == *own,
            Self::OwnAndNobodys(own) => [own, &Identity::default()].contains(&&memory.identity(key)),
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

    fn end_round(&mut self) {
        self.samples.sort_unstable();
        let cutoff = self.samples.get(self.samples.len() / LEAST_USED_PART).copied();
        let wanted = self.wanted.take().filter(|_| self.has_marks);
        *self = Self { wanted, cutoff, is_barren: !self.has_marks, ..Self::default() };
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

    /// Notes that a write adds `more` bytes, after others that add `pending`. Returns whether it does not fit yet, and
    /// eviction may change that.
    pub(super) fn waits_for_room(&mut self, memory: &Memory, payer: &Payer, more: usize, pending: usize) -> bool {
        if more == 0 || memory.is_backed_by_redis() {
            return false;
        }
        let room = Room::of(memory, payer, &self.config);
        let all = (more + pending) as u64;
        if room.excess(all, 1) == 0 || more as u64 > room.limit_max {
            return false;
        }
        let sweep = self.eviction.sweeps.entry(room.scope.clone()).or_default();
        // A small memory without marks refuses at once.
        let has_none = || !memory.walk("").any(|(key, cell)| room.scope.has(memory, &self.config, key, &cell));
        if sweep.is_barren || (sweep.wanted.is_none() && memory.count() <= LOOKS_MAX && has_none()) {
            sweep.is_barren = true;
            return false;
        }
        let before = sweep.wanted.as_ref().map_or(0, |(_, bytes)| *bytes);
        sweep.wanted = Some((payer.clone(), before.max(more as u64)));
        room.excess(all, 0) > 0
    }

    /// Moves the hands of those that need room, and begins to remove their victims.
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
        let scopes: Vec<Scope> =
            sweeps.iter().filter(|(_, it)| it.wanted.is_some()).map(|(it, _)| it.clone()).collect();
        if scopes.is_empty() || !self.is_serving(turn) {
            return;
        }
        let looks = if at_tick { LOOKS_AT_TICK_MAX } else { LOOKS_MAX }.div_ceil(scopes.len());
        for scope in scopes {
            let mut sweep = self.eviction.sweeps.remove(&scope).unwrap_or_default();
            let victims = self.sweep(turn, &scope, &mut sweep, looks);
            self.eviction.sweeps.insert(scope, sweep);
            for (key, version) in victims {
                mark(Rare::ValueEvicted);
                let request = BusRequest::of_home(self.node, RequestKind::Expire { version, left_redis: false });
                self.directory.entry(&key).waiting.push_back(request);
                self.advance(turn, &key);
                self.eviction.under_way.push((key, version));
            }
        }
    }

    /// Moves a hand until it has enough victims. Stops at the end of a round that has some, so that none is chosen twice.
    fn sweep(&self, turn: &HomeTurn<'_>, scope: &Scope, sweep: &mut Sweep, mut looks: usize) -> Vec<(String, Version)> {
        let memory = turn.memory;
        let room = sweep.wanted.as_ref().map(|(payer, more)| (Room::of(memory, payer, &self.config), *more));
        let mut excess = room.filter(|(room, _)| room.scope == *scope).map_or(0, |(room, more)| room.excess(more, 2));
        if excess == 0 {
            sweep.wanted = None;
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
                if !scope.has(memory, &self.config, key, &cell) {
                    continue;
                }
                if let Some(owner) = memory.owner(key) {
                    // An owner that is there gives its line back within a second.
                    sweep.has_marks |= self.leases.is_present(owner, turn.now_us());
                    continue;
                }
                sweep.has_marks = true;
                let last_use = cell.version.epoch.max(self.eviction.uses.last(key));
                if sweep.cutoff.is_some_and(|cutoff| last_use <= cutoff) && !self.busy.contains(key) {
                    excess = excess.saturating_sub(cell.size as u64);
                    victims.push((key.to_owned(), cell.version));
                } else {
                    sweep.spare(last_use);
                }
            }
            sweep.end_round();
        }
        victims
    }
}
