//! Frees space in main memory by removing evictable values.
//!
//! A *scope* is a set of values that share a bound, and `space` says how much of it has to go. Its *hand* (see `hand`)
//! is a cursor that goes through the keys in rounds and picks the victims.
//!
//! A value is *evictable* if its writer said so, or if its key has one of the prefixes in the home's settings. Each
//! victim goes like an expired value: by an entry that names its version, and with all its copies. Eviction begins
//! before a bound is reached, so writes rarely wait for it.
//!
//! Evictable values are in two [`Tier`]s, each with a hand of its own. The last tier has what cannot be computed again.
//!
//! # Invariants
//! - A value of the last tier is evicted only if a bound is exceeded, or a write does not fit, even without any value
//!   of the first tier.
//! - Only evictable values are evicted, and none that was written since the hand saw it.
//! - An identity with a quota evicts its own values, and those of others only while they use space within its quota.
//! - A write waits only while evictable or expired values could free space for it. Otherwise it is refused, and they
//!   stay.
//! - Far above a bound, a write waits only until twice its own size is evicted.
//! - A victim that has an owner is taken back from it first: an owner may never give it back by itself.
//! - One step scans a bounded number of keys.
//!
//! # Caveats
//! - With Redis as main memory nothing is evicted here: the values leave for Redis.

use std::collections::BTreeMap;
#[cfg(test)]
use std::hash::{Hash, Hasher};

use trine_primitives::ledger::Payer;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::KeyWrite;

use super::directory::{BusRequest, RequestKind};
use super::hand::{Candidate, Hand};
use super::space::{Scope, Space};
use super::{Home, HomeTurn};
use crate::memory::{Memory, Summary, Tier};
use crate::message::fingerprint;
use crate::mutation::MutationKind;
use crate::uses::Use;

/// The most keys that the hands scan in one step.
const SCAN_MAX: usize = 8_192;
/// The same at a tick.
const SCAN_AT_TICK_MAX: usize = 32_768;
/// If finding a victim would mean scanning more keys than this, a round evicts a larger part of the values.
const SCAN_PER_VICTIM: u64 = 128;
/// The most values that one sweep chooses for removal.
const VICTIMS_MAX: usize = 512;

/// The state of eviction at a home.
#[derive(Clone, Debug, Default)]
pub(super) struct Eviction {
    /// The evictable bytes that fit on every replica, if that is known.
    pub(super) room_bytes: Option<u64>,
    /// The scopes that need space.
    wants: BTreeMap<Scope, Want>,
    hands: BTreeMap<(Scope, Tier), Hand>,
    /// The victims whose removal has begun, each with its cell as the hand saw it.
    under_way: Vec<(Scope, String, Summary)>,
    /// Values that this home has evicted.
    evicted: u64,
}

#[cfg(test)]
impl Hash for Eviction {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { room_bytes, wants, hands, under_way, evicted: _ } = self;
        (room_bytes, wants, hands, under_way).hash(hasher);
    }
}

/// Whether main memory has space for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fits {
    /// It fits, also when all admitted batches are applied, or it replaces evicted values.
    Now,
    /// Eviction is about to free the space.
    AfterEviction,
    /// Eviction cannot help.
    Never,
}

/// A scope's need for space. Its hand moves while this exists.
#[derive(Clone, Debug, Default, Hash)]
struct Want {
    payer: Payer,
    /// Bytes of the largest write that waits.
    waiting: u64,
    /// Bytes that may be written while the scope is above its bound: half of the evicted bytes, less what was written
    /// since.
    credit: u64,
}

impl Eviction {
    pub(super) fn rests(&self) -> bool {
        self.under_way.is_empty() && self.wants.is_empty()
    }
}

impl HomeTurn<'_> {
    /// Notes a single write as a use of its key, if the key is evictable.
    pub(super) fn note_write(&mut self, key: &str, kind: &MutationKind) {
        let evictable = self.memory.evictable();
        if evictable.count == 0 || matches!(kind, MutationKind::Delete) {
            return;
        }
        let is_marked = || self.memory.summary(key).is_some_and(|cell| cell.evictable);
        if evictable.has_prefix_of(key) || is_marked() {
            let is_update =
                matches!(kind, MutationKind::Add(_) | MutationKind::AddExpiring { .. } | MutationKind::SetTtl(_));
            self.note_use(fingerprint(key), if is_update { Use::Update } else { Use::Put });
        }
    }

    /// Notes a batch's write of an evictable key as a use.
    pub(super) fn note_batch_write(&mut self, write: &KeyWrite) {
        if let Some(put) = write.put() {
            self.note_use(fingerprint(&put.key), Use::Put);
        }
    }
}

impl Home {
    /// The number of values that this home has evicted.
    pub fn evicted(&self) -> u64 {
        self.eviction.evicted
    }

    /// Whether no eviction is under way, and `more` bytes would not start one.
    pub(super) fn has_plenty_of_space(&self, memory: &Memory, payer: &Payer, more: usize) -> bool {
        // The 1 asks for one free *part* of the space to be left, below which eviction begins: see `space`.
        let is_ample = |space: Space| space.excess(more as u64, 1) == 0;
        self.eviction.rests() && is_ample(self.space(memory, payer, 0)) && is_ample(self.room(memory))
    }

    /// Whether there is space for a write that adds `more` bytes. Requests eviction if little would be left.
    pub(super) fn ask_for_space(
        &mut self,
        turn: &HomeTurn<'_>,
        payer: &Payer,
        more: usize,
        is_evictable: bool,
    ) -> Fits {
        let more = more as u64;
        if more == 0 {
            return Fits::Now;
        }
        let space = self.space(turn.memory, payer, 0);
        let fits = self.ask(turn, &space, payer, more);
        if fits == Fits::Now && is_evictable {
            // The room on the replicas can delay a write, but never refuses one.
            let room = self.room(turn.memory);
            if self.ask(turn, &room, payer, more) == Fits::AfterEviction {
                return Fits::AfterEviction;
            }
        }
        if fits != Fits::AfterEviction {
            for want in self.eviction.wants.values_mut() {
                want.credit = want.credit.saturating_sub(more);
            }
        }
        fits
    }

    /// Like [`Home::ask_for_space`], for one bound.
    fn ask(&mut self, turn: &HomeTurn<'_>, space: &Space, payer: &Payer, more: u64) -> Fits {
        let memory = turn.memory;
        let scope = &space.scope;
        let may_fit = more <= space.limit_max && !memory.is_backed_by_redis();
        // The evictable values of admitted batches can be evicted as soon as they are written.
        let needed = space.least_to_evict(more).saturating_sub(space.reserved.evictable_bytes);
        let is_tight = space.excess(more, 1) > 0;
        let evicts = may_fit && is_tight && self.can_evict(turn, scope, None, needed);
        if evicts {
            let want = self.eviction.wants.entry(scope.clone()).or_default();
            want.payer = payer.clone();
        }

        let mut has_space = space.excess(more, 0) == 0;
        if let Some(want) = self.eviction.wants.get_mut(scope) {
            // Far above the bound, the write need not wait until the whole excess is evicted.
            if evicts && want.credit >= more && space.may_replace(more) {
                has_space = true;
            }
            if has_space && want.waiting == more {
                // The write counts among the reserved or the stored bytes from here on.
                want.waiting = 0;
            } else if !has_space && evicts {
                want.waiting = want.waiting.max(more);
            }
        }

        if has_space {
            return Fits::Now;
        }
        if evicts {
            return Fits::AfterEviction;
        }
        // The removal of expired values frees space too.
        if may_fit && memory.expired(turn.leader.clocks).take(VICTIMS_MAX).any(|key| scope.covers(memory, key)) {
            return Fits::AfterEviction;
        }
        Fits::Never
    }

    /// Whether the scope has `bytes` to evict, in one tier or in both. A value whose owner is away does not count,
    /// because it cannot be recalled.
    fn can_evict(&self, turn: &HomeTurn<'_>, scope: &Scope, tier: Option<Tier>, bytes: u64) -> bool {
        let memory = turn.memory;
        let evictable_bytes = match tier {
            Some(tier) => scope.bytes_in(tier, memory),
            None => scope.evictable_bytes(memory),
        };
        let Some(spare) = evictable_bytes.checked_sub(bytes) else { return false };
        // If there is enough without any owned value, the owners need not be scanned.
        if memory.evictable().owned_bytes <= spare {
            return true;
        }
        let mut away_bytes = 0;
        for (key, owner) in memory.owners() {
            if !self.leases.is_present(owner, turn.now_us())
                && let Some(cell) = memory.summary(key)
                && scope.may_evict(memory, key, &cell)
                && tier.is_none_or(|tier| tier == cell.tier)
            {
                away_bytes += cell.size as u64;
            }
        }
        away_bytes <= spare
    }

    /// Lets eviction begin without a write, if a bound has fallen or owners have let their values grow.
    pub(super) fn keep_bounds(&mut self, turn: &HomeTurn<'_>) {
        for space in [self.space(turn.memory, Payer::NOBODY, 0), self.room(turn.memory)] {
            // The excess includes what is reserved for batches, and those have asked for their space already.
            if space.excess(0, 0) > space.reserved.bytes {
                self.ask(turn, &space, Payer::NOBODY, 0);
            }
        }
    }

    /// Counts the victims that are gone. Returns whether none is under way.
    pub(super) fn count_evicted(&mut self, memory: &Memory) -> bool {
        let Eviction { wants, under_way, evicted, .. } = &mut self.eviction;
        while let Some((scope, key, cell)) = under_way.last() {
            let has_changed = memory.version(key) != cell.version;
            if has_changed {
                *evicted += 1;
                // A victim that was written again has freed nothing.
                if let Some(want) = wants.get_mut(scope)
                    && memory.summary(key).is_none()
                {
                    want.credit += cell.size as u64 / 2;
                }
            } else if self.busy.contains(key) {
                // Its removal is still under way.
                return false;
            }
            under_way.pop();
        }
        true
    }

    /// Moves the hand of each scope that needs space, and begins to remove its victims.
    pub(super) fn tend_eviction(&mut self, turn: &mut HomeTurn<'_>, at_tick: bool) {
        let victims_are_gone = self.count_evicted(turn.memory);
        if !victims_are_gone || self.eviction.wants.is_empty() || !self.is_serving(turn) {
            return;
        }
        let scan_max = if at_tick { SCAN_AT_TICK_MAX } else { SCAN_MAX };
        let budget = scan_max.div_ceil(self.eviction.wants.len());
        for (scope, want) in self.eviction.wants.clone() {
            let goals = self.bytes_to_evict(turn, &scope, &want);
            if goals.is_empty() {
                self.eviction.wants.remove(&scope);
            }
            for (tier, excess) in goals {
                let mut hand = self.eviction.hands.remove(&(scope.clone(), tier)).unwrap_or_default();
                if want.waiting > 0 {
                    hand.hurry(turn.uses);
                }
                let victims = self.sweep(turn, (&scope, tier), &mut hand, excess, budget);
                for (key, cell) in victims {
                    self.begin_eviction(turn, &scope, &key, cell);
                }
                self.eviction.hands.insert((scope.clone(), tier), hand);
            }
        }
    }

    /// The bytes that the scope should still evict from each tier. Empty if it has enough space, or if eviction cannot
    /// help it.
    fn bytes_to_evict(&self, turn: &HomeTurn<'_>, scope: &Scope, want: &Want) -> Vec<(Tier, u64)> {
        let space_with = |spare_parts| match scope {
            Scope::Room => self.room(turn.memory),
            _ => self.space(turn.memory, &want.payer, spare_parts),
        };
        let space = space_with(0);
        let goal = space_with(1);
        // Eviction begins at one free part and goes on until there are two, so that it does not begin again at once.
        let excess = goal.crowding + goal.excess(want.waiting, 2);
        // A payer's scope changes when other identities begin or cease to limit its quota.
        if space.scope != *scope || excess == 0 {
            return Vec::new();
        }
        if !self.can_evict(turn, scope, None, space.least_to_evict(want.waiting)) {
            return Vec::new();
        }

        let shortfall = space.shortfall(want.waiting);
        if !self.can_evict(turn, scope, Some(Tier::First), 1) {
            // The last tier is not evicted ahead of time. Once it has to be, it frees two parts as well.
            if shortfall == 0 {
                return Vec::new();
            }
            return vec![(Tier::Last, goal.crowding + goal.excess_of_last_tier(want.waiting, 2))];
        }

        // A write may need more than the whole first tier has. Smaller writes could keep that tier from ever getting
        // empty, so the rest is evicted at once. The room is left out: it is an estimate that changes with each victim.
        let has_waiting_write = want.waiting > 0 && *scope != Scope::Room;
        if has_waiting_write && !self.can_evict(turn, scope, Some(Tier::First), shortfall) {
            let rest = shortfall.saturating_sub(scope.bytes_in(Tier::First, turn.memory)).max(1);
            return vec![(Tier::First, excess), (Tier::Last, rest)];
        }
        vec![(Tier::First, excess)]
    }

    /// Queues the removal of a victim. One that has an owner is only recalled, and a later round can evict it.
    fn begin_eviction(&mut self, turn: &mut HomeTurn<'_>, scope: &Scope, key: &str, cell: Summary) {
        let kind = if turn.memory.owner(key).is_some() {
            RequestKind::Recall
        } else {
            mark(Rare::ValueEvicted);
            self.eviction.under_way.push((scope.clone(), key.to_owned(), cell));
            RequestKind::Expire { version: cell.version, left_redis: false }
        };
        let request = BusRequest::of_home(self.node, kind);
        self.directory.entry(key).waiting.push_back(request);
        self.advance(turn, key);
    }

    /// Moves a hand until its victims have `excess` bytes, or it has scanned `budget` keys. Stops at the end of a round
    /// that has found victims, so that none is chosen twice.
    fn sweep(
        &self,
        turn: &HomeTurn<'_>,
        (scope, tier): (&Scope, Tier),
        hand: &mut Hand,
        mut excess: u64,
        mut budget: usize,
    ) -> Vec<(String, Summary)> {
        let memory = turn.memory;
        let mut victims = Vec::new();
        // The rest of a round, one that only samples, and one that evicts.
        for _ in 0..3 {
            let start = std::mem::take(&mut hand.key);
            for (key, cell) in memory.walk(&start) {
                if budget == 0 || excess == 0 || victims.len() == VICTIMS_MAX {
                    key.clone_into(&mut hand.key);
                    return victims;
                }
                budget -= 1;
                if cell.tier != tier || !scope.may_evict(memory, key, &cell) {
                    continue;
                }
                hand.passed_bytes += cell.size as u64;
                let owner_is_away =
                    memory.owner(key).is_some_and(|owner| !self.leases.is_present(owner, turn.now_us()));
                if owner_is_away {
                    continue;
                }
                let (class, reads) = turn.uses.class_and_count(fingerprint(key));
                let candidate = Candidate { class, reads, written: cell.version.epoch };
                if hand.takes(candidate) && !self.busy.contains(key) && !self.directory.is_held(key) {
                    excess = excess.saturating_sub(cell.size as u64);
                    victims.push((key.to_owned(), cell));
                } else {
                    hand.spare(candidate);
                }
            }
            // The next round evicts one value in `part`. It takes more of them if few keys are evictable, so that the
            // scan stays short, or if the excess is a large share of the evictable bytes.
            let bytes = scope.bytes_in(tier, memory);
            let part_for_scan = SCAN_PER_VICTIM * memory.evictable().count_in(tier) / memory.count().max(1) as u64;
            let part_for_excess = 2 * bytes / excess.max(1);
            let part = part_for_scan.min(part_for_excess);
            hand.end_round(bytes, part, turn.uses);
            if !victims.is_empty() {
                break;
            }
        }
        victims
    }
}
