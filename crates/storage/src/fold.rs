//! Computes the state of one group's log from a sequence of [`Write`]s.
//!
//! The log on disk is a list of writes. A group that starts needs the resulting state: term and vote, where the log
//! begins, its remaining entries and its live journal records. The simulated disk, the recovery of the segment log and
//! the log's index of live records all use [`Fold`], so they cannot disagree about what a write means.
//!
//! One write is applied in this order:
//! 1. The hard state.
//! 2. `truncate_from`: entries from that index on are removed.
//! 3. `snapshot`: if the log holds the snapshot's last entry, the entries after it stay; otherwise the whole log is
//!    removed. The base moves to the end of the snapshot.
//! 4. `entries`, each directly after the last one. Entries covered by the snapshot of the same write are skipped.
//! 5. Journal records, in order: the highest version of a key counts, and `Ended` removes versions up to its own.
//! 6. `compact`: the log up to that entry is removed, and the base moves there.
//!
//! Each step checks these invariants and returns an [`Inconsistency`] if one is broken: entries follow the base without
//! gap or overlap; terms never decrease along the log; the term of the hard state never decreases, and a vote never
//! changes within its term (Raft paper, section 5.2 and figure 3); nothing is truncated at or below the base.
//!
//! Caveat: a journal record that arrives after the `Ended` of its version becomes live again, because no tombstones are
//! kept. This does not happen, since the cache's agent writes the records of a key in version order.
//!
//! The *hard state* is Raft's term and vote, and the *base* is the last entry before the log's first one. The *journal*
//! has this node's cache writes, each of which is *live* until a newer version or an `Ended` record follows.

use std::collections::{BTreeMap, VecDeque};

use trine_cache::{JournalRecord, Versioned};
use trine_primitives::ids::{Index, Term};
use trine_raft::{Entry, HardState, SnapshotMeta};
use trine_replica::effect::Write;

/// A write that contradicts the ones before it, by a gap, an overlap, a decreasing term or a second vote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Inconsistency(pub String);

/// Where a record lies in the segment log. The simulated disk uses only the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct RecordLocation {
    /// The number of the segment.
    pub(super) segment: u64,
    /// The record's offset in the segment, in bytes.
    pub(super) offset: u64,
}

/// The known state of one log entry.
#[derive(Clone, Debug, Default)]
pub(super) struct Slot {
    /// The entry's term; None while recovery has not read the entry yet.
    pub(super) term: Option<Term>,
    /// The entry; None if only its location matters, which is so once the log is open.
    pub(super) entry: Option<Box<Entry>>,
    /// The location of its record.
    pub(super) location: RecordLocation,
    /// The approximate bytes it takes there.
    pub(super) bytes: u64,
}

impl Slot {
    fn holding(entry: &Entry, location: RecordLocation, keep: bool) -> Self {
        let bytes = (RECORD_OVERHEAD_BYTES + entry.data.len()) as u64;
        Self { term: Some(entry.term), entry: keep.then(|| Box::new(entry.clone())), location, bytes }
    }
}

/// A live journal record.
#[derive(Clone, Debug)]
pub(super) struct Live {
    /// The position of the record among the group's journal records, from 0. Recovery returns them in this order.
    pub(super) order: u64,
    /// The version and the value.
    pub(super) dirty: Versioned,
    /// The location of its record.
    pub(super) location: RecordLocation,
}

impl Live {
    /// The approximate bytes it takes there.
    pub(super) fn bytes(&self, key: &str) -> u64 {
        (RECORD_OVERHEAD_BYTES + key.len() + self.dirty.value.as_ref().map_or(0, bytes::Bytes::len)) as u64
    }
}

/// The approximate size of an entry or journal record without its data.
const RECORD_OVERHEAD_BYTES: usize = 48;

/// The state of a group's log after the writes applied so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Fold {
    /// Term and vote.
    pub(super) hard_state: HardState,
    /// The entry before the first of `slots`.
    pub(super) base: SnapshotMeta,
    /// The entries after the base.
    pub(super) slots: VecDeque<Slot>,
    /// The live journal record of each key.
    pub(super) journal: BTreeMap<String, Live>,
    next_order: u64,
}

impl Fold {
    /// The state of a group at the start of a segment. Recovery fills in the entries as it reads them.
    pub(super) fn at_segment_start(hard_state: HardState, base: SnapshotMeta, last_index: Index) -> Self {
        let count = usize::try_from(last_index.saturating_sub(base.index)).unwrap_or(0);
        let slots = std::iter::repeat_with(Slot::default).take(count).collect();
        Self { hard_state, base, slots, ..Self::default() }
    }

    /// A copy without the entries, which keeps their locations.
    pub(super) fn without_entries(&self) -> Self {
        let slots = self.slots.iter().map(|slot| Slot { entry: None, ..*slot }).collect();
        Self {
            hard_state: self.hard_state,
            base: self.base.clone(),
            slots,
            journal: self.journal.clone(),
            next_order: self.next_order,
        }
    }

    /// The index of the last entry, or of the base if there are no entries.
    pub(super) fn last_index(&self) -> Index {
        self.base.index + self.slots.len() as u64
    }

    /// The term of the entry at `index`; None if the entry is not in the log or not known yet.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.slot(index)?.term
    }

    /// The entry at `index`, if it is in the log.
    pub(super) fn slot(&self, index: Index) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.base.index + 1)?).ok()?)
    }

    /// Returns whether the entries after this write's snapshot stay; false if it has no snapshot. Call it before
    /// [`Fold::apply`], because a truncation in the same write may remove the very entry that decides this.
    pub(super) fn will_keep_suffix(&self, write: &Write) -> bool {
        let Some(raft) = &write.raft else { return false };
        let truncated = |index| raft.truncate_from.is_some_and(|from| from <= index);
        raft.snapshot
            .as_ref()
            .is_some_and(|snapshot| !truncated(snapshot.meta.index) && self.keeps_suffix(&snapshot.meta))
    }

    /// Whether the entries after a snapshot at `meta` stay, which is so if the log holds the snapshot's last entry.
    fn keeps_suffix(&self, meta: &SnapshotMeta) -> bool {
        self.term_at(meta.index) == Some(meta.term)
    }

    /// Applies one write. `suffix_kept` is the stored decision about the entries after its snapshot, since recovery may
    /// no longer have the entry that decides it. `keep` says whether to keep the entries or only their locations.
    pub(super) fn apply(
        &mut self,
        write: &Write,
        location: RecordLocation,
        keep: bool,
        suffix_kept: Option<bool>,
    ) -> Result<(), Inconsistency> {
        if let Some(raft) = &write.raft {
            if let Some(hard_state) = raft.hard_state {
                self.set_hard_state(hard_state)?;
            }
            if let Some(from) = raft.truncate_from {
                self.truncate(from)?;
            }
            let mut covered = 0;
            if let Some(snapshot) = &raft.snapshot {
                covered = snapshot.meta.index;
                let kept = suffix_kept.unwrap_or_else(|| self.keeps_suffix(&snapshot.meta));
                self.restore(&snapshot.meta, kept)?;
            }
            for entry in raft.entries.iter().filter(|entry| entry.index > covered) {
                self.push(entry, location, keep)?;
            }
        }
        for record in &write.journal {
            self.apply_journal_record(record, location);
        }
        match &write.compact {
            Some(meta) => self.compact(meta),
            None => Ok(()),
        }
    }

    /// Sets the term and the vote.
    fn set_hard_state(&mut self, new: HardState) -> Result<(), Inconsistency> {
        let old = self.hard_state;
        let vote_changes = new.term == old.term && old.vote.is_some() && new.vote != old.vote;
        if new.term < old.term || vote_changes {
            return Err(Inconsistency(format!(
                "hard state {new:?} after {old:?}: the term decreased, or the vote changed within a term"
            )));
        }
        self.hard_state = new;
        Ok(())
    }

    /// Removes the entries from `from` on, if there are any.
    fn truncate(&mut self, from: Index) -> Result<(), Inconsistency> {
        if from <= self.base.index {
            return Err(Inconsistency(format!("truncation from {from}, but the log begins after {}", self.base.index)));
        }
        let left = usize::try_from(from - self.base.index - 1).unwrap_or(usize::MAX);
        self.slots.truncate(left);
        Ok(())
    }

    /// Moves the base to the end of a snapshot.
    fn restore(&mut self, meta: &SnapshotMeta, suffix_kept: bool) -> Result<(), Inconsistency> {
        if meta.index < self.base.index {
            return Err(Inconsistency(format!(
                "snapshot at {}, but the log begins after {}",
                meta.index, self.base.index
            )));
        }
        if suffix_kept {
            self.drop_through(meta.index);
        } else {
            self.slots.clear();
        }
        self.base = meta.clone();
        Ok(())
    }

    /// Appends one entry.
    fn push(&mut self, entry: &Entry, location: RecordLocation, keep: bool) -> Result<(), Inconsistency> {
        let last = self.last_index();
        if entry.index != last + 1 {
            return Err(Inconsistency(format!("entry {} after entry {last}: a gap or an overlap", entry.index)));
        }
        if let Some(term) = self.term_at(last)
            && entry.term < term
        {
            return Err(Inconsistency(format!(
                "entry {} of term {} after one of term {term}",
                entry.index, entry.term
            )));
        }
        self.slots.push_back(Slot::holding(entry, location, keep));
        Ok(())
    }

    /// Applies one journal record.
    fn apply_journal_record(&mut self, record: &JournalRecord, location: RecordLocation) {
        match record {
            JournalRecord::Written { key, dirty } => {
                if self.journal.get(key).is_none_or(|live| live.dirty.version <= dirty.version) {
                    let live = Live { order: self.next_order, dirty: dirty.clone(), location };
                    self.journal.insert(key.clone(), live);
                }
                self.next_order += 1;
            }
            JournalRecord::Ended { key, version } => {
                if self.journal.get(key).is_some_and(|live| live.dirty.version <= *version) {
                    self.journal.remove(key);
                }
            }
        }
    }

    /// Updates entries and journal records whose live copies were written to a new location.
    pub(super) fn carry(
        &mut self,
        entries: &[Entry],
        journal: &[JournalRecord],
        location: RecordLocation,
        keep: bool,
    ) -> Result<(), Inconsistency> {
        for entry in entries {
            let index = entry.index;
            let last = self.last_index();
            if index <= self.base.index || index > last {
                let base = self.base.index;
                return Err(Inconsistency(format!(
                    "entry {index} was carried, but the log holds entries after {base} up to {last}"
                )));
            }
            let position = usize::try_from(index - self.base.index - 1).expect("a position in memory");
            self.slots[position] = Slot::holding(entry, location, keep);
        }
        for record in journal {
            self.apply_journal_record(record, location);
        }
        Ok(())
    }

    /// The location and size in bytes of everything live.
    pub(super) fn locations(&self) -> impl Iterator<Item = (RecordLocation, u64)> {
        let entries = self.slots.iter().map(|slot| (slot.location, slot.bytes));
        entries.chain(self.journal.iter().map(|(key, live)| (live.location, live.bytes(key))))
    }

    /// Removes the log up to `meta`. Does nothing if a snapshot has already removed that part.
    fn compact(&mut self, meta: &SnapshotMeta) -> Result<(), Inconsistency> {
        if meta.index <= self.base.index {
            return Ok(());
        }
        if meta.index > self.last_index() {
            return Err(Inconsistency(format!(
                "compaction to {}, but the log ends at {}",
                meta.index,
                self.last_index()
            )));
        }
        if let Some(term) = self.term_at(meta.index)
            && term != meta.term
        {
            return Err(Inconsistency(format!(
                "compaction to {} of term {}, but its term is {term}",
                meta.index, meta.term
            )));
        }
        self.drop_through(meta.index);
        self.base = meta.clone();
        Ok(())
    }

    /// Removes the entries up to and including `index`; the caller sets the base.
    fn drop_through(&mut self, index: Index) {
        let count = usize::try_from(index - self.base.index).unwrap_or(usize::MAX).min(self.slots.len());
        self.slots.drain(..count);
    }

    /// Returns the recovered log, with entries and journal records in order.
    ///
    /// # Errors
    /// If an entry between the base and the end was never read, or if terms decrease.
    pub(super) fn into_recovered(self) -> Result<LogRecovered, Inconsistency> {
        let mut entries = Vec::with_capacity(self.slots.len());
        let mut term = self.base.term;
        for (index, slot) in (self.base.index + 1..).zip(self.slots) {
            let Some(entry) = slot.entry else {
                return Err(Inconsistency(format!(
                    "entry {index} is missing, but the log begins after {}",
                    self.base.index
                )));
            };
            if entry.index != index || entry.term < term {
                let found = (entry.index, entry.term);
                return Err(Inconsistency(format!(
                    "found entry {found:?} in place of entry {index} of term {term} or higher"
                )));
            }
            term = entry.term;
            entries.push(*entry);
        }
        let mut live: Vec<_> = self.journal.into_iter().collect();
        live.sort_by_key(|(_, live)| live.order);
        let journal = live.into_iter().map(|(key, live)| JournalRecord::Written { key, dirty: live.dirty }).collect();
        Ok(LogRecovered { hard_state: self.hard_state, base: self.base, entries, journal })
    }
}

/// One group's part of a node's log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogRecovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The entry before the first one in the log.
    pub base: SnapshotMeta,
    /// The entries after `base`, without gap or overlap and with terms that never decrease.
    pub entries: Vec<Entry>,
    /// The live journal records, oldest first.
    pub journal: Vec<JournalRecord>,
}
