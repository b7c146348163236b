//! The slots of one agent, with the indexes and counters over them.
//!
//! Invariants, which [`Lines::check_invariants`] holds against a recount:
//!
//! - a slot is in the order of eviction, with its bytes, exactly while it has a value;
//! - `due` has the time of each slot that has one, and nothing else;
//! - `owning` and `dirty` are sums over the states of the slots.
//!
//! So whoever borrows a slot mutably leaves its kind of state, its value and its time to the methods here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::cache::Version;

use super::slot::{Slot, State};
use super::stats::Dirty;
use crate::Config;
use crate::eviction::S3Fifo;

/// A key without a slot is in state I.
#[derive(Clone, Debug)]
pub(super) struct Lines {
    /// The slots are boxed, because a B-tree reserves space for about twice as many values as it has.
    slots: BTreeMap<Arc<str>, Box<Slot>>,
    /// The time of the next check of each slot.
    due: BTreeSet<(u64, String)>,
    /// The lines in the order in which they are to be evicted, with their bytes.
    order: S3Fifo,
    /// The slots in which this node is the owner or may become it. Counted, because every tick asks.
    owning: usize,
    dirty: Dirty,
}

/// A local write that has become the value of its line.
pub(super) struct FlushedWrite {
    pub(super) caller: u64,
    pub(super) version: Version,
    pub(super) sum: Option<i64>,
    /// The node has waited only for this write to give the line up.
    pub(super) leaves: bool,
    /// The transaction that asked it to.
    pub(super) leaving_for: Option<u64>,
}

/// The key of the line whose turn it is to make room.
pub(super) enum Victim {
    /// It is clean, and has left the order of eviction. Its state must be set to I in the same step.
    Evicted(String),
    /// It has to be written back first.
    Spared(String),
}

impl Lines {
    pub(super) fn new(bytes_max: usize) -> Self {
        let order = S3Fifo::new(bytes_max);
        Self { slots: BTreeMap::new(), due: BTreeSet::new(), order, owning: 0, dirty: Dirty::default() }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Slot> {
        self.slots.get(key).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, key: &str) -> Option<&mut Slot> {
        self.slots.get_mut(key).map(Box::as_mut)
    }

    pub(super) fn get_key_value(&self, key: &str) -> Option<(&Arc<str>, &Slot)> {
        self.slots.get_key_value(key).map(|(key, slot)| (key, &**slot))
    }

    pub(super) fn get_or_insert(&mut self, key: &str) -> &mut Slot {
        self.slots.entry(self.shared_key(key)).or_default()
    }

    pub(super) fn state(&self, key: &str) -> Option<&State> {
        self.get(key).map(|slot| &slot.state)
    }

    pub(super) fn state_mut(&mut self, key: &str) -> Option<&mut State> {
        self.get_mut(key).map(|slot| &mut slot.state)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Slot)> {
        self.slots.iter().map(|(key, slot)| (key, &**slot))
    }

    /// The slots whose keys sort after this one.
    pub(super) fn after(&self, key: &str) -> impl Iterator<Item = (&Arc<str>, &Slot)> {
        self.slots.range::<str, _>((Bound::Excluded(key), Bound::Unbounded)).map(|(key, slot)| (key, &**slot))
    }

    pub(super) fn order(&self) -> &S3Fifo {
        &self.order
    }

    pub(super) fn dirty(&self) -> &Dirty {
        &self.dirty
    }

    /// Whether the node owns a key, or has asked to.
    pub(super) fn may_own_any(&self) -> bool {
        self.owning > 0
    }

    pub(super) fn keys(&self, wanted: impl Fn(&State) -> bool) -> Vec<Arc<str>> {
        self.slots.iter().filter(|(_, slot)| wanted(&slot.state)).map(|(key, _)| Arc::clone(key)).collect()
    }

    /// The one allocation of a key that its slot, its entry in the order and its line share.
    fn shared_key(&self, key: &str) -> Arc<str> {
        self.slots.get_key_value(key).map_or_else(|| key.into(), |(key, _)| Arc::clone(key))
    }

    /// Changes a key's state, and keeps the statistics and the order of eviction up to date. Returns the former state.
    pub(super) fn set(&mut self, key: &str, state: State, config: &Config) -> State {
        let shared = self.shared_key(key);
        let slot = self.slots.entry(Arc::clone(&shared)).or_default();
        self.owning = self.owning + usize::from(state.may_own()) - usize::from(slot.state.may_own());
        self.dirty.change(slot.state.dirty_value(), state.dirty_value());
        match (slot.line_index, state.line_bytes(key, config)) {
            (None, Some(bytes)) => slot.line_index = Some(self.order.insert(shared, bytes)),
            (Some(index), Some(bytes)) => self.order.resize(index, bytes),
            (Some(index), None) => {
                slot.line_index = None;
                self.order.remove(index);
            }
            (None, None) => {}
        }
        std::mem::replace(&mut slot.state, state)
    }

    /// Takes a key's state, and leaves I. The slot keeps its position in the order of eviction, so [`Lines::set`] must
    /// follow in the same step.
    pub(super) fn take(&mut self, key: &str) -> Option<State> {
        let slot = self.slots.get_mut(key)?;
        self.owning -= usize::from(slot.state.may_own());
        self.dirty.change(slot.state.dirty_value(), None);
        Some(std::mem::take(&mut slot.state))
    }

    /// Removes the key's slot if it is empty. Otherwise frees its empty queues, which would take more memory than a
    /// small line.
    pub(super) fn tidy(&mut self, key: &str) {
        let Some(slot) = self.slots.get_mut(key).filter(|slot| slot.waiting.is_empty()) else { return };
        slot.waiting = VecDeque::new();
        match &mut slot.state {
            State::Invalid => {
                self.schedule(key, None);
                self.slots.remove(key);
            }
            State::Owned(owned) if owned.unflushed.is_empty() => owned.unflushed = VecDeque::new(),
            _ => {}
        }
    }

    /// Sets when to check the key again, instead of the time that was set before.
    pub(super) fn schedule(&mut self, key: &str, due_us: Option<u64>) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        if let Some(old) = slot.due_us.take() {
            self.due.remove(&(old, key.to_owned()));
        }
        if let Some(due_us) = due_us {
            slot.due_us = Some(due_us);
            self.due.insert((due_us, key.to_owned()));
        }
    }

    pub(super) fn is_any_due(&self, until_us: u64) -> bool {
        self.due.first().is_some_and(|(due_us, _)| *due_us <= until_us)
    }

    /// The next key whose time has come. It has no time afterwards.
    pub(super) fn pop_due(&mut self, now_us: u64) -> Option<String> {
        let (_, key) = self.due.first().filter(|(due_us, _)| *due_us <= now_us)?.clone();
        self.schedule(&key, None);
        Some(key)
    }

    /// Makes the write of this journal record the value of its line. None if the line does not wait for that record.
    pub(super) fn note_flushed(
        &mut self,
        key: &str,
        ticket: u64,
        now_us: u64,
        config: &Config,
    ) -> Option<FlushedWrite> {
        let slot = self.slots.get_mut(key)?;
        let dirty_before = slot.state.dirty_value();
        let State::Owned(owned) = &mut slot.state else { return None };
        if owned.unflushed.front()?.ticket != ticket {
            return None;
        }
        let write = owned.unflushed.pop_front()?;
        if !owned.is_dirty() {
            owned.dirty_since_us = now_us;
        }
        owned.value = write.value;
        let flushed = FlushedWrite {
            caller: write.caller,
            version: owned.value.version,
            sum: write.sum,
            leaves: owned.leaving && owned.unflushed.is_empty(),
            leaving_for: owned.leaving_for,
        };
        self.dirty.change(dirty_before, slot.state.dirty_value());
        if let (Some(index), Some(bytes)) = (slot.line_index, slot.state.line_bytes(key, config)) {
            self.order.resize(index, bytes);
        }
        Some(flushed)
    }

    /// Notes that main memory has a line up to `version`, and returns whether that is news. None unless the node owns
    /// the line in this epoch.
    pub(super) fn note_stored(&mut self, key: &str, epoch: Index, version: Version) -> Option<bool> {
        let slot = self.slots.get_mut(key)?;
        let dirty_before = slot.state.dirty_value();
        let State::Owned(owned) = &mut slot.state else { return None };
        if owned.epoch != epoch || version.epoch != epoch {
            return None;
        }
        let is_news = version.count > owned.stored_count;
        owned.stored_count = owned.stored_count.max(version.count);
        if let Some(sent_us) = owned.write_back_us.take() {
            owned.dirty_since_us = sent_us;
        }
        self.dirty.change(dirty_before, slot.state.dirty_value());
        Some(is_news)
    }

    /// Changes how many bytes the lines may take.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        self.order.limit(bytes_max);
    }

    /// Scans at most `budget` lines for one that makes room, and subtracts those that it has scanned.
    pub(super) fn next_victim(&mut self, budget: &mut usize) -> Option<Victim> {
        let (index, key) = self.order.victim(budget)?;
        let key = key.to_owned();
        let slot = self.slots.get_mut(key.as_str()).expect("every line in the order has a slot");
        let may_go = matches!(slot.state, State::Clean(_)) || bugs::has(Bug::DirtyLineEvicted);
        if !may_go {
            self.order.spare(index);
            return Some(Victim::Spared(key));
        }
        slot.line_index = None;
        self.order.evict(index);
        Some(Victim::Evicted(key))
    }

    /// Counts a hit that the agent served itself; readers count theirs in the table of lines.
    pub(super) fn count_visit(&self, slot: &Slot) {
        if let Some(index) = slot.line_index {
            self.order.visits(index).bump();
        }
    }

    /// Panics unless the indexes and the counters equal a recount.
    pub(super) fn check_invariants(&self, config: &Config) {
        let mut dirty = Dirty::default();
        let mut lines = 0;
        let mut bytes = 0;
        for (key, slot) in &self.slots {
            dirty.change(None, slot.state.dirty_value());
            let line = slot.state.line_bytes(key, config).map(|bytes| (&**key, bytes));
            assert_eq!(slot.line_index.map(|index| self.order.line(index)), line, "its line in the order of eviction");
            if let Some((_, line_bytes)) = line {
                lines += 1;
                bytes += line_bytes;
            }
        }
        self.order.check();
        assert_eq!(self.owning, self.slots.values().filter(|slot| slot.state.may_own()).count(), "owned slots");
        assert_eq!((self.order.lines(), self.order.bytes()), (lines, bytes), "lines and their bytes");
        assert_eq!(self.dirty, dirty, "dirty lines, bytes and instants");
        for (due_us, key) in &self.due {
            assert_eq!(self.get(key).and_then(|slot| slot.due_us), Some(*due_us), "when '{key}' is due");
        }
        assert_eq!(
            self.due.len(),
            self.slots.values().filter(|slot| slot.due_us.is_some()).count(),
            "slots with a time"
        );
    }
}
