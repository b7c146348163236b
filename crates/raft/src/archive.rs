//! Keeps compacted entries on the leader's disk for a follower that is away or behind.
//!
//! The log in memory holds under a second of a busy group. Without the *archive*, a follower that restarts would need
//! the group's whole state, however little it has missed. So while a follower lacks entries, compaction hands them to
//! storage instead of dropping them, and the leader reads them back when the follower can take them.
//!
//! ```text
//!            archive, on disk                log, in memory
//!   ---+---------------------------+-------------------------------+
//!    start      ^ matched         base                            last
//! ```
//!
//! The archive is given up, and the follower gets a snapshot, once a snapshot is smaller than what the follower lacks,
//! or the disk is short of space. It is no part of the durable state: a restart or a new leader begins without one.
//!
//! # Invariants
//! - The archive ends at the base of the log, and has only committed entries. So whatever storage reads back is valid,
//!   even if it answers a request of an earlier term.

use trine_primitives::ids::{Index, Term};
use trine_primitives::marks::{Rare, mark};

use super::common::{RaftCore, RoleState};
use super::log::entry_bytes;
use super::message::Entry;
use super::progress::SendState;

/// A follower may take this many times its allowance to catch up, because entries keep coming meanwhile.
const CATCH_UP_FACTOR: u64 = 2;

/// Work on the archive, for storage.
#[derive(Clone, Debug, PartialEq)]
pub enum ArchiveIo {
    /// Add these entries at the end.
    Append(Vec<Entry>),
    /// Read entries from this one on, and call `Raft::provide_archived`.
    Read { from: Index },
    /// Remove all entries.
    Discard,
}

/// What the leader remembers of the entries in the archive.
#[derive(Clone, Debug)]
pub(super) struct Archive {
    /// The first index of each term, beginning with the entry before the archive.
    terms: Vec<(Index, Term)>,
    /// The last index of each append, and the bytes of its entries.
    appends: Vec<(Index, u64)>,
}

impl Archive {
    /// The entry before the first one.
    pub(super) fn start(&self) -> Index {
        self.terms[0].0
    }

    /// The term of an entry that is in the archive, or just before it.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        self.terms.iter().rfind(|(first, _)| *first <= index).map(|(_, term)| *term)
    }

    /// The last entry at or before `index` whose term is at most `term`, as in `Log::last_at_or_below`.
    pub(super) fn last_at_or_below(&self, index: Index, term: Term) -> Index {
        let first_later = self.terms.iter().find(|(_, of_entry)| *of_entry > term);
        first_later.map_or(index, |(first, _)| index.min(first.saturating_sub(1)))
    }

    fn bytes_after(&self, index: Index) -> u64 {
        self.appends.iter().filter(|(last, _)| *last > index).map(|(_, bytes)| bytes).sum()
    }

    fn push(&mut self, entries: &[Entry]) {
        for entry in entries {
            if self.terms.last().is_some_and(|(_, term)| *term != entry.term) {
                self.terms.push((entry.index, entry.term));
            }
        }
        let bytes = entries.iter().map(|entry| entry_bytes(entry) as u64).sum();
        self.appends.extend(entries.last().map(|last| (last.index, bytes)));
    }
}

impl RaftCore {
    /// How far the log of the member is known to match that is furthest behind and needs no snapshot yet.
    fn least_matched(&self) -> Option<Index> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let membership = self.log.membership();
        let candidates = leader.followers.iter().filter(|(id, progress)| {
            let is_member = membership.is_voter(**id) || membership.learners.contains(*id);
            is_member && !progress.lost && !matches!(progress.state, SendState::Snapshot { .. })
        });
        candidates.map(|(_, progress)| progress.matched).min()
    }

    /// Hands the entries up to `index` to storage before the log drops them, if a follower lacks them.
    pub(super) fn archive_through(&mut self, index: Index) {
        let base = self.log.base();
        if index <= base.index {
            return;
        }
        let matched = self.least_matched().filter(|matched| *matched < index);
        let bytes_min = self.config.archive_bytes_min.filter(|_| !self.is_short_of_space);
        let (Some(matched), Some(bytes_min)) = (matched, bytes_min) else { return self.discard_archive() };

        let entries = self.log.copy(base.index + 1, index);
        let archive =
            self.archive.get_or_insert_with(|| Archive { terms: vec![(base.index, base.term)], appends: Vec::new() });
        archive.push(&entries);
        let allowance = self.state_bytes.max(bytes_min as u64);
        if archive.bytes_after(matched) > allowance || archive.bytes_after(0) > CATCH_UP_FACTOR * allowance {
            return self.give_up_archive();
        }
        self.archive_io.push(ArchiveIo::Append(entries));
    }

    /// Discards the archive if no follower needs it any more, or this replica has lost the lead.
    pub(super) fn discard_unused_archive(&mut self) {
        if self.archive.is_some() && self.least_matched().is_none_or(|matched| matched >= self.log.base().index) {
            self.discard_archive();
        }
    }

    pub(super) fn has_archived(&self, index: Index) -> bool {
        self.archive.as_ref().is_some_and(|archive| archive.start() < index)
    }

    /// Discards the archive although a follower may need it.
    pub(super) fn give_up_archive(&mut self) {
        if self.archive.is_some() {
            mark(Rare::ArchiveGivenUp);
        }
        self.discard_archive();
    }

    fn discard_archive(&mut self) {
        if self.archive.take().is_none() {
            return;
        }
        self.archive_io.push(ArchiveIo::Discard);
        if let RoleState::Leader(leader) = &mut self.role {
            leader.followers.values_mut().for_each(|progress| progress.catch_up.forget_archived());
        }
    }

    pub(super) fn provide_archived(&mut self, from: Index, entries: Vec<Entry>) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        for progress in leader.followers.values_mut() {
            progress.catch_up.on_read(from, &entries);
        }
    }
}
