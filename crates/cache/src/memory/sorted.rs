//! A set of cells in key order: short sorted arrays, and a tree that finds the array for a key.
//!
//! Each comparison reads a key in another allocation, so their number decides the speed. The standard tree scans each of
//! its nodes from the left, and takes about twice as many as a binary search. And keys that are written together are
//! often neighbours, as are those of a snapshot, so a write first tries the place behind the last one.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::packed::{Packed, compare_keys};

/// A full leaf is split in two before it takes another cell.
const LEAF_CELLS_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// The cells from one key up to, but without, another. The bounds are tombstones, so they keep no value in memory.
#[derive(Clone, Debug, Default)]
struct Leaf {
    cells: Vec<Packed>,
    /// None in the first leaf.
    start: Option<Packed>,
    /// None in the last leaf.
    end: Option<Packed>,
}

impl Leaf {
    fn covers(&self, key: &[u8]) -> bool {
        let is_before = |bound: &Packed| compare_keys(key, bound.borrow()).is_lt();
        !self.start.as_ref().is_some_and(is_before) && self.end.as_ref().is_none_or(is_before)
    }

    /// Whether a new cell belongs right before this index, and after another cell of the leaf.
    fn has_gap_for(&self, cell: &Packed, at: usize) -> bool {
        let previous = at.checked_sub(1).and_then(|previous| self.cells.get(previous));
        let next = self.cells.get(at).or(self.end.as_ref());
        previous.is_some_and(|previous| previous < cell) && next.is_none_or(|next| cell < next)
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.cells.binary_search_by(|cell| compare_keys(cell.borrow(), key))
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct SortedCells {
    /// The first one has the lowest keys, and is the only one that may be empty. The others are in no order.
    leaves: Vec<Leaf>,
    /// The position in `leaves` of each leaf but the first, by its start.
    positions: BTreeMap<Packed, usize>,
    /// The position of the leaf that was written last.
    recent: usize,
    /// The index in that leaf behind the cell that was added last. Only a guess.
    next_index: usize,
    len: usize,
}

impl Default for SortedCells {
    fn default() -> Self {
        Self { leaves: vec![Leaf::default()], positions: BTreeMap::new(), recent: 0, next_index: 0, len: 0 }
    }
}

impl SortedCells {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Packed> {
        let leaf = &self.leaves[self.position_for(key)];
        leaf.search(key).ok().map(|at| &leaf.cells[at])
    }

    /// The cells from this key on.
    pub(super) fn from<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a Packed> + use<'a> {
        let leaf = &self.leaves[self.position_for(key)];
        let (Ok(first) | Err(first)) = leaf.search(key);
        let later_leaves = self.positions.range::<[u8], _>((Excluded(key), Unbounded));
        leaf.cells[first..].iter().chain(later_leaves.flat_map(|(_, position)| &self.leaves[*position].cells))
    }

    /// Adds a cell, and returns the one that had its key.
    pub(super) fn replace(&mut self, cell: Packed) -> Option<Packed> {
        let found = if self.leaves[self.recent].has_gap_for(&cell, self.next_index) {
            Err(self.next_index)
        } else {
            self.recent = self.position_for(cell.borrow());
            self.leaves[self.recent].search(cell.borrow())
        };
        let leaf = &mut self.leaves[self.recent];
        match found {
            Ok(at) => Some(std::mem::replace(&mut leaf.cells[at], cell)),
            Err(_) if leaf.cells.len() == LEAF_CELLS_MAX => {
                self.split(self.recent);
                self.replace(cell)
            }
            Err(at) => {
                leaf.cells.insert(at, cell);
                self.len += 1;
                self.next_index = at + 1;
                None
            }
        }
    }

    /// Removes the cell of a key, and returns it.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Packed> {
        self.recent = self.position_for(key);
        let leaf = &mut self.leaves[self.recent];
        let cell = leaf.cells.remove(leaf.search(key).ok()?);
        self.len -= 1;
        if leaf.cells.is_empty() && self.recent != 0 {
            self.remove_empty(self.recent);
        } else if leaf.cells.len() < leaf.cells.capacity() / 4 {
            leaf.cells.shrink_to(leaf.cells.capacity() / 2);
        }
        Some(cell)
    }

    /// The position of the leaf that covers a key.
    fn position_for(&self, key: &[u8]) -> usize {
        if self.leaves[self.recent].covers(key) {
            return self.recent;
        }
        self.positions.range::<[u8], _>((Unbounded, Included(key))).next_back().map_or(0, |(_, position)| *position)
    }

    fn split(&mut self, position: usize) {
        let new_position = self.leaves.len();
        let lower = &mut self.leaves[position];
        let mut cells = Vec::with_capacity(LEAF_CELLS_MAX);
        cells.extend(lower.cells.drain(LEAF_CELLS_MAX / 2..));
        let middle = Packed::tombstone(cells[0].key());
        let upper = Leaf { cells, start: Some(middle.clone()), end: lower.end.replace(middle.clone()) };
        self.leaves.push(upper);
        self.positions.insert(middle, new_position);
    }

    /// Lets the leaf before an empty one cover its keys.
    fn remove_empty(&mut self, position: usize) {
        let Leaf { start, end, .. } = self.leaves.swap_remove(position);
        let start = start.expect("the first leaf stays");
        self.positions.remove(&start);
        if let Some(moved_start) = self.leaves.get(position).and_then(|moved| moved.start.clone()) {
            self.positions.insert(moved_start, position);
        }
        self.recent = self.positions.range::<Packed, _>(..&start).next_back().map_or(0, |(_, position)| *position);
        self.leaves[self.recent].end = end;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn it_behaves_like_the_standard_set_while_it_grows_and_empties() {
        let (mut sorted, mut expected) = (SortedCells::default(), BTreeSet::<Packed>::new());
        for step in 0_u64..20_000 {
            let random = xxh3_64(&step.to_le_bytes());
            let cell = Packed::tombstone(&format!("key:{}", random % 150));
            let key: &[u8] = cell.borrow();
            let additions_of_eight = if step / 1_000 % 2 == 0 { 7 } else { 0 };
            let (old, expected_old) = match (random >> 32) % 8 < additions_of_eight {
                true => (sorted.replace(cell.clone()), expected.replace(cell.clone())),
                false => (sorted.take(key), expected.take(key)),
            };
            let identity = |cell: &Packed| cell.bytes().as_ptr();
            assert_eq!(old.as_ref().map(identity), expected_old.as_ref().map(identity), "step {step}");
            assert_eq!(sorted.len(), expected.len());

            let other = format!("key:{}", (random >> 40) % 160).into_bytes();
            assert_eq!(sorted.get(&other).map(identity), expected.get(&other[..]).map(identity), "step {step}");
            assert!(
                sorted.from(&other).eq(expected.range::<[u8], _>((Included(&other[..]), Unbounded))),
                "step {step}"
            );
            assert!(sorted.leaves.len() <= expected.len() + 1, "an empty leaf is left at step {step}");
        }
    }
}
