//! Frees space in main memory by removing evictable values. `space` says how much has to go, and `hand` what.
//!
//! A value is *evictable* if its writer said so, or if its key has one of the prefixes in the home's settings. Each
//! victim goes like an expired value: by an entry that names its version, and with all its copies. Eviction begins
//! before a bound is reached, so writes rarely wait for it.
//!
//! # Invariants
//! - Only evictable values are evicted, and none that was written since the hand saw it.
//! - An identity with a quota evicts its own values, and those of others only while they use space within its quota.
//! - A write waits only while evictable or expired values could free space for it. Otherwise it is refused, and they
//!   stay.
//! - Far above a bound, a write waits only until twice its own size is evicted.
//! - A victim that has an owner is taken back from it first: an owner may never give it back by itself.
//! - One step looks at a bounded number of keys.
//!
//! # Caveats
//! - With Redis as main memory nothing is evicted here: the values leave for Redis.

use std::collections::BTreeMap;
#[cfg(test)]
use std::hash::{Hash, Hasher};

use trine_base::ledger::Payer;
use trine_base::marks::{Rare, mark};

use super::directory::{BusRequest, RequestKind};
use super::hand::{Hand, Rank};
use super::space::{Scope, Space};
use super::{Home, HomeTurn};
use crate::memory::{Memory, Summary};
use crate::message::fingerprint;

/// Keys that the hand passes in one step, and at a tick.
const LOOKS_MAX: usize = 8_192;
const LOOKS_AT_TICK_MAX: usize = 32_768;
/// If a victim would take more looks than this, a round evicts a larger part.
const LOOKS_PER_VICTIM: u64 = 128;
/// Values whose removal is under way.
const VICTIMS_MAX: usize = 512;

/// The state of eviction at a home.
#[derive(Clone, Debug, Default)]
pub(super) struct Eviction {
    /// The evictable bytes that fit on every replica, if that is known.
    pub(super) room_bytes: Option<u64>,
    wants: BTreeMap<Scope, Want>,
    hands: BTreeMap<Scope, Hand>,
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
    /// It fits, also when all placed batches are applied, or it takes the place of evicted values.
    Now,
    /// Eviction is about to free the space.
    AfterEviction,
    /// Eviction cannot help.
    Never,
}

/// The reason for which a hand moves.
#[derive(Clone, Debug, Default, Hash)]
struct Want {
    payer: Payer,
    /// Bytes of the largest write that waits.
    waiting: u64,
    /// Half of the evicted bytes, less what was written since.
    credit: u64,
}

impl Eviction {
    pub(super) fn rests(&self) -> bool {
        self.under_way.is_empty() && self.wants.is_empty()
    }
}

impl Home {
    /// The number of values that this home has evicted.
    pub fn evicted(&self) -> u64 {
        self.eviction.evicted
    }

    /// Whether so many more bytes neither begin an eviction nor meet one.
    pub(super) fn has_plenty_of_space(&self, memory: &Memory, payer: &Payer, more: usize) -> bool {
        let is_ample = |space: Space| space.excess(more as u64, 1) == 0;
        self.eviction.rests() && is_ample(self.space(memory, payer, 0)) && is_ample(self.room(memory))
    }

    /// Whether a write that adds so many bytes has space. Lets eviction begin if little would be left.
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
        let fits = self.ask(turn, &self.space(turn.memory, payer, 0), payer, more);
        if fits == Fits::Now
            && is_evictable
            && self.ask(turn, &self.room(turn.memory), payer, more) == Fits::AfterEviction
        {
            return Fits::AfterEviction;
        }
        if fits != Fits::AfterEviction {
            self.eviction.wants.values_mut().for_each(|want| want.credit = want.credit.saturating_sub(more));
        }
        fits
    }

    /// The same for one bound.
    fn ask(&mut self, turn: &HomeTurn<'_>, space: &Space, payer: &Payer, more: u64) -> Fits {
        let (memory, scope) = (turn.memory, &space.scope);
        let may_fit = more <= space.limit_max && !memory.is_backed_by_redis();
        let least = space.least_to_evict(more).saturating_sub(space.reserved.evictable_bytes);
        let evicts = may_fit && space.excess(more, 1) > 0 && self.can_evict(turn, scope, least);
        if evicts {
            self.eviction.wants.entry(scope.clone()).or_default().payer = payer.clone();
        }
        let mut has_space = space.excess(more, 0) == 0;
        if let Some(want) = self.eviction.wants.get_mut(scope) {
            has_space |= evicts && want.credit >= more && space.may_replace(more);
            match has_space {
                // The write counts among the reserved or the stored bytes from now on.
                true if want.waiting == more => want.waiting = 0,
                false if evicts => want.waiting = want.waiting.max(more),
                _ => {}
            }
        }
        let expires = || memory.expired(turn.leader.clocks).take(VICTIMS_MAX).any(|key| scope.covers(memory, key));
        match has_space {
            true => Fits::Now,
            false if evicts || (may_fit && expires()) => Fits::AfterEviction,
            false => Fits::Never,
        }
    }

    /// Whether so many bytes are evictable, and not with an owner that is away.
    fn can_evict(&self, turn: &HomeTurn<'_>, scope: &Scope, bytes: u64) -> bool {
        let memory = turn.memory;
        let Some(spare) = scope.evictable_bytes(memory).checked_sub(bytes) else { return false };
        let away = memory.owners().filter(|(_, owner)| !self.leases.is_present(owner, turn.now_us()));
        let away = away.filter_map(|(key, _)| memory.summary(key).filter(|cell| scope.may_evict(memory, key, cell)));
        memory.evictable().owned_bytes <= spare || away.map(|cell| cell.size as u64).sum::<u64>() <= spare
    }

    /// Lets eviction begin without a write, if a bound has fallen or owners have let their values grow.
    pub(super) fn keep_bounds(&mut self, turn: &HomeTurn<'_>) {
        for space in [self.space(turn.memory, Payer::NOBODY, 0), self.room(turn.memory)] {
            if space.excess(0, 0) > space.reserved.bytes {
                self.ask(turn, &space, Payer::NOBODY, 0);
            }
        }
    }

    /// Counts the victims that are gone. Returns whether none is under way.
    pub(super) fn count_evicted(&mut self, memory: &Memory) -> bool {
        let Eviction { wants, under_way, evicted, .. } = &mut self.eviction;
        while let Some((scope, key, cell)) = under_way.last() {
            if memory.version(key) != cell.version {
                *evicted += 1;
                if let Some(want) = wants.get_mut(scope).filter(|_| memory.summary(key).is_none()) {
                    want.credit += cell.size as u64 / 2;
                }
            } else if self.busy.contains(key) {
                return false;
            }
            under_way.pop();
        }
        true
    }

    /// Moves the hands of those that need space, and begins to remove their victims.
    pub(super) fn tend_eviction(&mut self, turn: &mut HomeTurn<'_>, at_tick: bool) {
        if !self.count_evicted(turn.memory) || self.eviction.wants.is_empty() || !self.is_serving(turn) {
            return;
        }
        let looks = if at_tick { LOOKS_AT_TICK_MAX } else { LOOKS_MAX }.div_ceil(self.eviction.wants.len());
        for (scope, want) in self.eviction.wants.clone() {
            let space = |spare_parts| match scope {
                Scope::Room => self.room(turn.memory),
                _ => self.space(turn.memory, &want.payer, spare_parts),
            };
            let (space, goal) = (space(0), space(1));
            let excess = goal.crowding + goal.excess(want.waiting, 2);
            if space.scope != scope || excess == 0 || !self.can_evict(turn, &scope, space.least_to_evict(want.waiting))
            {
                self.eviction.wants.remove(&scope);
                continue;
            }
            let mut hand = self.eviction.hands.remove(&scope).unwrap_or_default();
            if want.waiting > 0 {
                hand.hurry();
            }
            for (key, cell) in self.sweep(turn, &scope, &mut hand, excess, looks) {
                let kind = if turn.memory.owner(&key).is_some() {
                    RequestKind::Recall
                } else {
                    mark(Rare::ValueEvicted);
                    self.eviction.under_way.push((scope.clone(), key.clone(), cell));
                    RequestKind::Expire { version: cell.version, left_redis: false }
                };
                self.directory.entry(&key).waiting.push_back(BusRequest::of_home(self.node, kind));
                self.advance(turn, &key);
            }
            self.eviction.hands.insert(scope, hand);
        }
    }

    /// Moves a hand until it has enough victims. Stops at the end of a round that has some, so that none is chosen twice.
    fn sweep(
        &self,
        turn: &HomeTurn<'_>,
        scope: &Scope,
        hand: &mut Hand,
        mut excess: u64,
        mut looks: usize,
    ) -> Vec<(String, Summary)> {
        let (memory, mut victims) = (turn.memory, Vec::new());
        // The rest of a round, one that only samples, and one that evicts.
        for _ in 0..3 {
            for (key, cell) in memory.walk(&std::mem::take(&mut hand.key)) {
                if looks == 0 || excess == 0 || victims.len() == VICTIMS_MAX {
                    key.clone_into(&mut hand.key);
                    return victims;
                }
                looks -= 1;
                if !scope.may_evict(memory, key, &cell) {
                    continue;
                }
                hand.met_bytes += cell.size as u64;
                if memory.owner(key).is_some_and(|owner| !self.leases.is_present(owner, turn.now_us())) {
                    continue;
                }
                let rank = Rank { reads: turn.uses.count(fingerprint(key)), written: cell.version.epoch };
                if hand.takes(rank) && !self.busy.contains(key) && !self.directory.is_held(key) {
                    excess = excess.saturating_sub(cell.size as u64);
                    victims.push((key.to_owned(), cell));
                } else {
                    hand.spare(rank);
                }
            }
            let bytes = scope.evictable_bytes(memory);
            let part_for_looks = LOOKS_PER_VICTIM * memory.evictable().count / memory.count().max(1) as u64;
            hand.end_round(bytes, part_for_looks.min(2 * bytes / excess.max(1)));
            if !victims.is_empty() {
                break;
            }
        }
        victims
    }
}
