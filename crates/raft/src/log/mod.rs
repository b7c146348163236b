//! The log in memory: the entries after `base`, and how far they have been written to storage.
//!
//! ```text
//!   base           durable      submitted          last
//!    |  on disk       |  in flight   |  not submitted yet  |
//! ---+----------------+--------------+---------------------+
//! compacted  entries...
//! ```
//!
//! Invariants: `base <= durable <= submitted <= last`; indexes are consecutive; terms never
//! decrease. The log can therefore be searched by term with a binary search, and no message
//! requires a scan.
//!
//! The log also keeps the memberships that its entries contain, with their indexes. Truncating the
//! log restores the membership that was valid before the deleted entries.

use std::collections::VecDeque;
use std::sync::Arc;

use trine_primitives::ids::{Index, ReplicaId, Term};

use super::log_clock::EntryTimes;
use super::membership::Membership;
use super::message::{Entry, SnapshotMeta};

/// Added to the size of an entry's data, so that entries without data count too.
pub const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Size of an entry, as counted by every limit in this module.
pub(super) fn entry_bytes(entry: &Entry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD_BYTES
}

/// How many of the first entries fit into `bytes_max`, but at least one if there is any.
pub(super) fn batch_length<'a>(entries: impl Iterator<Item = &'a Entry>, bytes_max: usize) -> usize {
    let (mut length, mut bytes) = (0, 0);
    for entry in entries {
        bytes += entry_bytes(entry);
        if length > 0 && bytes > bytes_max {
            break;
        }
        length += 1;
    }
    length
}

/// Changes that have not been submitted to storage yet.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Unsubmitted {
    pub(super) truncate_from: Option<Index>,
    pub(super) entries: Vec<Entry>,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Log {
    base: SnapshotMeta,
    entries: VecDeque<Entry>,
    bytes: usize,
    durable: Index,
    submitted: Index,
    /// The lowest index of entries that were submitted and then truncated, until storage is told.
    truncate_from: Option<Index>,
    /// The memberships with the index they take effect at, in order: first that of `base`, then
    /// those of later entries.
    memberships: VecDeque<(Index, Arc<Membership>)>,
    /// The group's initial membership, for a base that has none of its own.
    initial_membership: Arc<Membership>,
}

impl Log {
    /// Creates the log from what storage recovered.
    ///
    /// # Panics
    /// If the entries do not follow `base` without a gap. Storage checks this on opening and
    /// refuses to start.
    pub(super) fn new(base: SnapshotMeta, entries: Vec<Entry>, initial_membership: Arc<Membership>) -> Self {
        let mut previous = (base.index, base.term);
        for entry in &entries {
            assert!(
                entry.index == previous.0 + 1 && entry.term >= previous.1,
                "entry {}@{} follows {}@{}",
                entry.index,
                entry.term,
                previous.0,
                previous.1
            );
            previous = (entry.index, entry.term);
        }
        let bytes = entries.iter().map(entry_bytes).sum();
        let mut log = Self {
            base,
            entries: entries.into(),
            bytes,
            durable: previous.0,
            submitted: previous.0,
            truncate_from: None,
            memberships: VecDeque::new(),
            initial_membership,
        };
        log.collect_memberships();
        log
    }

    fn collect_memberships(&mut self) {
        let first = self.base.membership.clone().unwrap_or_else(|| Arc::clone(&self.initial_membership));
        let later = self.entries.iter().filter_map(|entry| Some((entry.index, entry.membership.clone()?)));
        self.memberships = std::iter::once((self.base.index, first)).chain(later).collect();
    }

    /// The newest membership in the log, committed or not.
    pub(super) fn membership(&self) -> &Arc<Membership> {
        &self.newest_membership().1
    }

    /// The index of the entry that contains the newest membership, or of `base` if none does.
    pub(super) fn membership_index(&self) -> Index {
        self.newest_membership().0
    }

    /// Whether the membership is another one than the group began with.
    pub(super) fn membership_has_changed(&self) -> bool {
        self.base.membership.is_some() || self.memberships.len() > 1
    }

    fn newest_membership(&self) -> &(Index, Arc<Membership>) {
        self.memberships.back().expect("the membership of `base` is always there")
    }

    pub(super) fn base(&self) -> &SnapshotMeta {
        &self.base
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The last entry that is durable.
    pub(super) fn durable(&self) -> Index {
        self.durable
    }

    pub(super) fn last_index(&self) -> Index {
        self.base.index + self.entries.len() as u64
    }

    pub(super) fn last_term(&self) -> Term {
        self.entries.back().map_or(self.base.term, |entry| entry.term)
    }

    /// The log time and the elapsed time of the last entry.
    pub(super) fn last_times(&self) -> EntryTimes {
        let Self { entries, base, .. } = self;
        match entries.back() {
            Some(last) => EntryTimes { log_ms: last.log_ms, elapsed_ms: last.elapsed_ms },
            None => EntryTimes { log_ms: base.log_ms, elapsed_ms: base.elapsed_ms },
        }
    }

    /// The elapsed time of the entry at `index`, which may be `base`.
    pub(super) fn elapsed_ms_at(&self, index: Index) -> u64 {
        self.get(index).map_or(self.base.elapsed_ms, |entry| entry.elapsed_ms)
    }

    pub(super) fn get(&self, index: Index) -> Option<&Entry> {
        let offset = index.checked_sub(self.base.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// The term of the entry at `index`, which may be `base`. None if the entry is compacted or not
    /// there yet.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index { Some(self.base.term) } else { self.get(index).map(|entry| entry.term) }
    }

    /// The last entry at or before `index` whose term is at most `term`: another log that has
    /// (`index`, `term`) can match this one up to there, but no further. Returns `base` if there is
    /// none; it is committed, so it always matches.
    pub(super) fn last_at_or_below(&self, index: Index, term: Term) -> (Index, Term) {
        let count = self.entries.partition_point(|entry| entry.index <= index && entry.term <= term);
        match count.checked_sub(1) {
            Some(position) => (self.entries[position].index, self.entries[position].term),
            None => (self.base.index, self.base.term),
        }
    }

    /// The entries from `from` on that fit into `bytes_max`, but at least one if there is any.
    pub(super) fn batch(&self, from: Index, bytes_max: usize) -> Vec<Entry> {
        let start = self.offset(from);
        let end = start + batch_length(self.entries.range(start..), bytes_max);
        self.entries.range(start..end).cloned().collect()
    }

    /// The entries `first..=last`.
    pub(super) fn range(&self, first: Index, last: Index) -> impl Iterator<Item = &Entry> {
        let end = self.offset(last + 1);
        self.entries.range(self.offset(first).min(end)..end)
    }

    /// Copies of those entries. Most calls want none.
    #[inline]
    pub(super) fn copy(&self, first: Index, last: Index) -> Vec<Entry> {
        if first > last { Vec::new() } else { self.range(first, last).cloned().collect() }
    }

    fn offset(&self, index: Index) -> usize {
        assert!(
            index > self.base.index && index <= self.last_index() + 1,
            "index {index} is outside {}..={}",
            self.base.index,
            self.last_index()
        );
        (index - self.base.index - 1) as usize
    }

    /// Whether the replica is a voter in the newest membership, or in an earlier one that may still
    /// have to commit it.
    pub(super) fn is_voter(&self, id: ReplicaId, commit: Index) -> bool {
        for (index, membership) in self.memberships.iter().rev() {
            if membership.is_voter(id) {
                return true;
            }
            if *index <= commit {
                break;
            }
        }
        false
    }

    /// Whether an entry that is not committed removes this voter, and those that stay are no
    /// majority of the old voters. If they lose the entry, they elect no leader without it.
    pub(super) fn needs_outgoing(&self, id: ReplicaId, commit: Index) -> bool {
        let mut newest = self.memberships.iter().rev();
        newest.next().filter(|(index, _)| *index > commit).and(newest.next()).is_some_and(|(_, joint)| {
            joint.outgoing.contains(&id)
                && joint.outgoing.intersection(&joint.voters).count() * 2 <= joint.outgoing.len()
        })
    }

    /// Appends an entry.
    pub(super) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last_index() + 1, "an entry leaves a gap");
        assert!(entry.term >= self.last_term(), "term {} after {}", entry.term, self.last_term());
        self.bytes += entry_bytes(&entry);
        if let Some(membership) = &entry.membership {
            self.memberships.push_back((entry.index, Arc::clone(membership)));
        }
        self.entries.push_back(entry);
    }

    /// Appends entries from a leader, which follow an entry that this log has. Truncates the log
    /// only at the first entry that *conflicts*: an old or short message must not delete later
    /// entries. Returns the index at which the log was truncated.
    ///
    /// # Panics
    /// If a committed entry would be deleted. Two leaders have then committed different entries,
    /// which must not go unnoticed.
    pub(super) fn merge(&mut self, entries: Vec<Entry>, commit: Index) -> Option<Index> {
        let mut cut = None;
        for entry in entries {
            match self.term_at(entry.index) {
                Some(term) if term == entry.term => continue,
                Some(_) => {
                    assert!(entry.index > commit, "entry {} conflicts, but {commit} is committed", entry.index);
                    self.truncate(entry.index);
                    cut = Some(entry.index);
                }
                None => {}
            }
            self.push(entry);
        }
        cut
    }

    /// Keeps the memberships of deleted entries. Used only by a planted bug.
    pub(super) fn keep_memberships_of(&mut self, cut: Self) {
        self.memberships = cut.memberships;
    }

    /// Truncates the log after `last`. Used only by a planted bug.
    pub(super) fn truncate_after(&mut self, last: Index) -> Option<Index> {
        (last < self.last_index()).then(|| {
            self.truncate(last + 1);
            last + 1
        })
    }

    fn truncate(&mut self, from: Index) {
        let offset = self.offset(from);
        self.bytes -= self.entries.range(offset..).map(entry_bytes).sum::<usize>();
        self.entries.truncate(offset);
        while self.memberships.len() > 1 && self.membership_index() >= from {
            self.memberships.pop_back();
        }
        if from <= self.submitted {
            self.truncate_from = Some(self.truncate_from.map_or(from, |earlier| earlier.min(from)));
            self.submitted = from - 1;
            self.durable = self.durable.min(from - 1);
        }
    }

    /// Replaces the log with a snapshot from the leader. Uncommitted entries are also deleted from
    /// storage; the snapshot itself replaces the committed ones.
    pub(super) fn restore(&mut self, meta: SnapshotMeta, commit: Index) {
        assert!(meta.index > commit, "a snapshot at {} would undo the commit of {commit}", meta.index);
        if self.submitted > commit {
            self.truncate_from = Some(self.truncate_from.map_or(commit + 1, |earlier| earlier.min(commit + 1)));
        }
        self.entries.clear();
        self.bytes = 0;
        self.durable = meta.index;
        self.submitted = meta.index;
        self.base = meta;
        self.collect_memberships();
    }

    /// Returns the changes for storage, which then count as submitted.
    pub(super) fn take_unsubmitted(&mut self) -> Unsubmitted {
        let entries = self.copy(self.submitted + 1, self.last_index());
        self.submitted = self.last_index();
        Unsubmitted { truncate_from: self.truncate_from.take(), entries }
    }

    pub(super) fn has_unsubmitted(&self) -> bool {
        self.submitted != self.last_index() || self.truncate_from.is_some()
    }

    /// Records that a write ending at `index` is durable. The caller has lowered `index` if the log
    /// was truncated since the write was submitted.
    pub(super) fn mark_durable(&mut self, index: Index) {
        assert!(index <= self.submitted, "entry {index} is durable, but only {} was submitted", self.submitted);
        self.durable = self.durable.max(index);
    }

    /// Discards the entries up to `index`.
    pub(super) fn compact(&mut self, index: Index) {
        assert!(index <= self.durable, "cannot discard entry {index}: only {} is durable", self.durable);
        while self.base.index < index {
            let Some(entry) = self.entries.pop_front() else { break };
            self.bytes -= entry_bytes(&entry);
            let Entry { index, term, log_ms, elapsed_ms, membership, .. } = entry;
            let membership = membership.or_else(|| self.base.membership.take());
            self.base = SnapshotMeta { index, term, log_ms, elapsed_ms, membership };
        }
        while self.memberships.get(1).is_some_and(|(from, _)| *from <= self.base.index) {
            self.memberships.pop_front();
        }
    }

    /// Asserts the module's invariants. Only the last entries are checked, because earlier ones
    /// were checked when they were appended.
    pub(super) fn check(&self) {
        let base = self.base.index;
        let durable = self.durable;
        let submitted = self.submitted;
        let last = self.last_index();
        assert!(
            base <= durable && durable <= submitted && submitted <= last,
            "{base} <= {durable} <= {submitted} <= {last}"
        );
        let tail = self.entries.len().saturating_sub(8);
        for (first, second) in self.entries.range(tail..).zip(self.entries.range((tail + 1).min(self.entries.len())..))
        {
            let ordered = second.index == first.index + 1 && second.term >= first.term && second.log_ms >= first.log_ms;
            assert!(ordered, "{second:?} follows {first:?}");
        }
    }
}

#[cfg(test)]
mod tests;
