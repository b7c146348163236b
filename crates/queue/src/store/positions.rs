//! Where a ready message stands among the others of its queue.
//!
//! A message normally stands at its id, so the queue is first in, first out. A message that was moved to the back
//! stands right behind the last message that was ready then. `scheduling` says when that happens.
//!
//! # Invariants
//! - The position of a message changes only while it is not ready.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;

use super::bitmap::Bitmap;

/// Lower positions go first. Only that of a message that was moved to the back is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The id at which it stands, and how far behind the message with that id.
    at: Index,
    behind: u64,
    /// The message.
    pub(crate) id: Index,
    /// The log time at which it was moved; 0 if it was not. Its ageing counts from then, or it would outrank all other
    /// priorities for ever.
    pub(crate) since_ms: u64,
}

impl Position {
    /// The position of a message that stands at its own id.
    pub(crate) fn of(id: Index) -> Self {
        Self { at: id, behind: 0, id, since_ms: 0 }
    }

    /// The position of a message that moves behind `last` at this log time.
    pub(crate) fn behind(last: Self, id: Index, log_ms: u64) -> Self {
        Self { at: last.at, behind: last.behind + 1, id, since_ms: log_ms }
    }

    pub(crate) fn is_moved_back(self) -> bool {
        self.behind > 0
    }
}

/// The lower of two positions, either of which may be missing.
fn lower(one: Option<Position>, other: Option<Position>) -> Option<Position> {
    one.into_iter().chain(other).min()
}

/// A set of positions, in which a message that stands at its own id costs one bit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PositionSet {
    unmoved: Bitmap,
    moved_back: BTreeSet<Position>,
}

impl PositionSet {
    pub(crate) fn of(ids: &Bitmap) -> Self {
        Self { unmoved: ids.clone(), moved_back: BTreeSet::new() }
    }

    pub(crate) fn len(&self) -> u64 {
        self.unmoved.len() + self.moved_back.len() as u64
    }

    pub(crate) fn first(&self) -> Option<Position> {
        lower(self.unmoved.first().map(Position::of), self.moved_back.first().copied())
    }

    pub(crate) fn last(&self) -> Option<Position> {
        let last_unmoved = self.unmoved.before(Index::MAX).map(Position::of);
        last_unmoved.max(self.moved_back.last().copied())
    }

    pub(crate) fn contains(&self, position: Position) -> bool {
        if position.is_moved_back() { self.moved_back.contains(&position) } else { self.unmoved.contains(position.id) }
    }

    /// Returns whether the position is new.
    pub(crate) fn insert(&mut self, position: Position) -> bool {
        if position.is_moved_back() { self.moved_back.insert(position) } else { self.unmoved.insert(position.id) }
    }

    /// Returns whether the position was there.
    pub(crate) fn remove(&mut self, position: Position) -> bool {
        if position.is_moved_back() { self.moved_back.remove(&position) } else { self.unmoved.remove(position.id) }
    }

    /// The number of lower positions. Takes time in proportion to them.
    pub(crate) fn below(&self, position: Position) -> u64 {
        // A message that was moved back is also behind the message at whose id it stands.
        let first_later_id = if position.is_moved_back() { position.at.saturating_add(1) } else { position.at };
        self.unmoved.below(first_later_id) + self.moved_back.range(..position).count() as u64
    }
}

/// The ready messages of one key, by id and by position. A [`PositionSet`] would be too large for the many keys that
/// have one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyPositions {
    unmoved: BTreeSet<Index>,
    /// None while no message of the key was moved back.
    moved_back: Option<Box<MovedBack>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MovedBack {
    by_id: BTreeMap<Index, Position>,
    positions: BTreeSet<Position>,
}

impl KeyPositions {
    pub(crate) fn is_empty(&self) -> bool {
        self.unmoved.is_empty() && self.moved_back.is_none()
    }

    /// The message with the lowest id, wherever it stands.
    pub(crate) fn oldest(&self) -> Option<Index> {
        let oldest_moved = self.moved_back.as_ref().and_then(|moved| moved.by_id.keys().next());
        oldest_moved.into_iter().chain(self.unmoved.first()).min().copied()
    }

    pub(crate) fn first(&self) -> Option<Position> {
        let first_moved = self.moved_back.as_ref().and_then(|moved| moved.positions.first().copied());
        lower(first_moved, self.unmoved.first().copied().map(Position::of))
    }

    pub(crate) fn last(&self) -> Option<Position> {
        let last_moved = self.moved_back.as_ref().and_then(|moved| moved.positions.last().copied());
        last_moved.max(self.unmoved.last().copied().map(Position::of))
    }

    pub(crate) fn insert(&mut self, position: Position) {
        if position.is_moved_back() {
            let moved = self.moved_back.get_or_insert_default();
            moved.by_id.insert(position.id, position);
            moved.positions.insert(position);
        } else {
            self.unmoved.insert(position.id);
        }
    }

    pub(crate) fn remove(&mut self, id: Index) {
        self.unmoved.remove(&id);
        let Some(moved) = &mut self.moved_back else { return };
        if let Some(position) = moved.by_id.remove(&id) {
            moved.positions.remove(&position);
        }
        if moved.positions.is_empty() {
            self.moved_back = None;
        }
    }
}
