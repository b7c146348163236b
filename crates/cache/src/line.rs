//! The table of lines that readers see: the path of a read hit.
//!
//! A hit takes no message and no await. It reads the value first and the clock second ([`Found::is_valid_at`]): the
//! other way round, a reader paused in between would serve a value after its lease had expired. Only the agent changes
//! the table, by [`LineChange`]s, and it always retracts a line before it says so.

use std::collections::BTreeMap;
use std::sync::Arc;

use trine_protocol::cache::LineState;

use super::eviction::Visits;
use super::message::{LeaseTag, Versioned};

/// A line, which may be served while its lease is valid.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Line {
    /// M, E or S.
    pub state: LineState,
    /// The answer to a hit.
    pub value: Versioned,
    /// The lease that the line depends on: it is not served under another one.
    pub tag: LeaseTag,
    /// The value may have expired from this instant of the node's monotonic clock on.
    pub until_us: u64,
    /// The count of its hits, for eviction.
    pub visits: Visits,
}

impl Line {
    /// A copy without the shared counter, which would cost every hit two atomic operations.
    #[inline]
    fn seen(&self) -> Self {
        Self { value: self.value.clone(), visits: Visits::default(), ..*self }
    }
}

/// A change of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineChange {
    /// Inserts or replaces a line. The table shares the key with the agent.
    Put(Arc<str>, Line),
    /// Removes a line.
    Drop(Arc<str>),
    /// Removes every line and the lease.
    DropAll,
    /// Sets the lease, and the instant of the node's monotonic clock at which it ends.
    Lease(LeaseTag, u64),
}

/// The lines of one group on one node, or one shard of them.
#[derive(Clone, Debug, Default)]
pub struct Lines {
    lease: Option<(LeaseTag, u64)>,
    /// Boxed, because about half of the slots in a tree's nodes are empty.
    lines: BTreeMap<Arc<str>, Box<Line>>,
    counts: ByState,
}

/// How many lines there are in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ByState {
    /// In M.
    pub modified: usize,
    /// In E.
    pub exclusive: usize,
    /// In S.
    pub shared: usize,
}

impl ByState {
    fn of(&mut self, state: LineState) -> Option<&mut usize> {
        match state {
            LineState::M => Some(&mut self.modified),
            LineState::E => Some(&mut self.exclusive),
            LineState::S => Some(&mut self.shared),
            LineState::I => None,
        }
    }
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The line as it was then.
    pub line: Line,
    /// The expiry of the lease or the value, in microseconds of the node's monotonic clock.
    pub until_us: u64,
}

impl Found {
    /// Whether the line may be served. Read the clock for `mono_us` *after* the lookup.
    pub fn is_valid_at(&self, mono_us: u64) -> bool {
        mono_us < self.until_us
    }
}

impl Lines {
    /// Applies a change.
    pub fn apply(&mut self, change: LineChange) {
        match change {
            LineChange::Put(key, line) => {
                if let Some(count) = self.counts.of(line.state) {
                    *count += 1;
                }
                let before = self.lines.insert(key, Box::new(line));
                self.discount(before);
            }
            LineChange::Drop(key) => {
                let before = self.lines.remove(&key);
                self.discount(before);
            }
            LineChange::DropAll => *self = Self::default(),
            LineChange::Lease(tag, until_us) => self.lease = Some((tag, until_us)),
        }
    }

    fn discount(&mut self, line: Option<Box<Line>>) {
        if let Some(count) = line.and_then(|line| self.counts.of(line.state)) {
            *count -= 1;
        }
    }

    /// How many lines there are in each state.
    pub fn by_state(&self) -> ByState {
        self.counts
    }

    /// Looks up a key's line and counts a visit. None if the line depends on an earlier lease.
    #[inline]
    pub fn find(&self, key: &str) -> Option<Found> {
        let (line, until_us) = self.current(key)?;
        line.visits.bump();
        Some(Found { line: line.seen(), until_us })
    }

    /// Looks up a key's line without counting a visit.
    pub fn peek(&self, key: &str) -> Option<Found> {
        let (line, until_us) = self.current(key)?;
        Some(Found { line: line.seen(), until_us })
    }

    #[inline]
    fn current(&self, key: &str) -> Option<(&Line, u64)> {
        let line: &Line = self.lines.get(key)?;
        let (tag, until_us) = self.lease?;
        (line.tag == tag).then_some((line, until_us.min(line.until_us)))
    }

    /// How many lines there are.
    pub fn len(&self) -> usize {
        self.lines.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Every line in the order of the keys, whether its lease is valid or not.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Line)> {
        self.lines.iter().map(|(key, line)| (key, &**line))
    }
}
