//! The cells of main memory, in key order: one allocation a key, and a side table of the owners.
//!
//! A key takes its bytes and those of its value, about 30 more in the allocation and 30 in the tree.

use std::collections::BTreeMap;

use super::cell::{Cell, Owner};
use super::packed::Packed;
use super::sorted::SortedCells;

/// The cells.
#[derive(Clone, Debug, Default)]
pub(super) struct Cells {
    packed: SortedCells,
    owners: BTreeMap<String, Owner>,
    /// Bytes that the cells take in slabs.
    packed_bytes: usize,
}

/// A cell as the table has it.
pub(super) type Entry = (Packed, Option<Owner>);

impl Cells {
    pub(super) fn get(&self, key: &str) -> Option<&Packed> {
        self.packed.get(key.as_bytes())
    }

    pub(super) fn cell(&self, key: &str) -> Option<Cell> {
        self.get(key).map(|packed| self.unpack(packed))
    }

    pub(super) fn unpack(&self, packed: &Packed) -> Cell {
        packed.cell(self.owner(packed.key()).copied())
    }

    pub(super) fn owner(&self, key: &str) -> Option<&Owner> {
        self.owners.get(key)
    }

    pub(super) fn owners(&self) -> &BTreeMap<String, Owner> {
        &self.owners
    }

    pub(super) fn len(&self) -> usize {
        self.packed.len()
    }

    pub(super) fn packed_bytes(&self) -> usize {
        self.packed_bytes
    }

    /// The cells from this key on.
    pub(super) fn from<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a Packed> + use<'a> {
        self.packed.from(key.as_bytes())
    }

    /// Sets a key's cell, or removes it if the new one is a tombstone. Returns the old one.
    pub(super) fn set(&mut self, key: &str, (packed, owner): Entry) -> Option<Entry> {
        let old = if packed.is_tombstone() {
            self.packed.take(key.as_bytes())
        } else {
            self.packed_bytes += packed.bytes().len();
            self.packed.replace(packed)
        };
        self.packed_bytes -= old.as_ref().map_or(0, |old| old.bytes().len());
        let old_owner = match owner {
            Some(owner) => self.owners.insert(key.to_owned(), owner),
            None => self.owners.remove(key),
        };
        Some((old?, old_owner))
    }
}

/// Bytes of memory that a cell takes, with its rows in the side tables. The nodes of a tree are a little more than half
/// full.
pub(super) fn footprint(key: &str, cell: &Packed, expires: bool, is_owned: bool) -> usize {
    let row = |bytes: usize| bytes * 7 / 4;
    let side = |bytes: usize, is_there: bool| if is_there { row(bytes) + allocated(key.len()) } else { 0 };
    // An `Arc` has two reference counts before its bytes.
    let counters = 2 * size_of::<usize>();
    allocated(counters + cell.bytes().len())
        + row(size_of::<Packed>())
        + side(size_of::<(u64, String)>(), expires)
        + side(size_of::<(String, Owner)>(), is_owned)
}

/// The size of the allocation for `bytes`. The allocator has four size classes between two powers of two, at least 16
/// bytes apart.
fn allocated(bytes: usize) -> usize {
    let step = (bytes.next_power_of_two() / 8).max(16);
    bytes.next_multiple_of(step)
}

impl PartialEq for Cells {
    fn eq(&self, other: &Self) -> bool {
        self.owners == other.owners && self.from("").map(Packed::bytes).eq(other.from("").map(Packed::bytes))
    }
}
