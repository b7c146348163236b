//! The cells of main memory, in key order: one allocation a key, and a side table of the owners.
//!
//! A key takes its bytes and those of its value, about 30 more in the allocation and 30 in the tree.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::cell::{Cell, Owner};
use super::packed::Packed;

/// The cells.
#[derive(Clone, Debug, Default)]
pub(super) struct Cells {
    packed: BTreeSet<Packed>,
    owners: BTreeMap<String, Owner>,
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

    /// The cells from this key on.
    pub(super) fn from<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a Packed> + use<'a> {
        self.packed.range::<[u8], _>((Bound::Included(key.as_bytes()), Bound::Unbounded))
    }

    /// Sets a key's cell, or removes it if the new one is gone. Returns the old one.
    pub(super) fn set(&mut self, key: &str, (packed, owner): Entry) -> Option<Entry> {
        let old = if packed.is_gone() { self.packed.take(key.as_bytes()) } else { self.packed.replace(packed) };
        let old_owner = match owner {
            Some(owner) => self.owners.insert(key.to_owned(), owner),
            None => self.owners.remove(key),
        };
        Some((old?, old_owner))
    }
}

impl PartialEq for Cells {
    fn eq(&self, other: &Self) -> bool {
        self.owners == other.owners && self.from("").map(Packed::bytes).eq(other.from("").map(Packed::bytes))
    }
}
