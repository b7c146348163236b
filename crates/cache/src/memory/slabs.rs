//! The cells on disk: how the changes of main memory become records, and how the space of outdated ones comes back.
//!
//! Below feature level 3 each key is a record of its own, a *loose* one. From then on a checkpoint appends the changed
//! cells to *slabs*, which go to the body files. So a key costs a copy of its bytes, in whatever order keys come.
//!
//! ```text
//!   slab 17 | slab 18 | ... | slab 40 |  ◀── each checkpoint appends the changed cells, and the keys that are gone
//!     └──▶ read back when half of all slabs is outdated: its current cells count as changed, and the slab is removed
//! ```
//! A start reads the slabs, oldest first, and then the loose records. The last word on a key counts. Cells with an
//! owner or without a value stay loose, because a backup is cleansed of them record by record.
//!
//! # Invariants
//! - Slabs are removed oldest first, so the news that a key is gone outlasts all earlier cells of the key.
//! - A slab is removed by the checkpoint that writes its current cells again.
//! - A key without a value is gone in the slabs, so nothing comes back when its loose record is dropped.
//!
//! # Caveats
//! - Replicas have the same cells in different slabs. [`Memory::records`] has a form that is the same on all.
//! - Loose records from below level 3 move into slabs a few thousand at each checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use trine_base::marks::{Rare, mark};
use trine_base::record::{self, BadRecord, Change, prefix};

use super::packed::{self, Packed};
use super::{Cell, Memory};

/// A slab ends with the cell that makes it this long.
const SLAB_BYTES: usize = 256 * 1024;
/// Loose records that one checkpoint moves into slabs, and their bytes.
const MOVED_MAX: usize = 8 * 1024;
const MOVED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Slabs that are read back at a time, and their bytes.
const CLEANED_MAX: usize = 256;
const CLEANED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The cells that the state store has, and those that it lacks.
#[derive(Clone, Debug, Default)]
pub(super) struct Slabs {
    /// The changes since the last checkpoint, oldest first. Each shares its allocation with the table.
    changed: Vec<Packed>,
    /// The length of each slab that was not read back, by number.
    lengths: BTreeMap<u64, usize>,
    /// The sum of `lengths`.
    bytes: usize,
    next: u64,
    /// Slabs below this number can be read back.
    durable_below: u64,
    /// The slabs that the next checkpoint removes.
    cleaned: Vec<u64>,
    /// Bytes of the cells that it writes again.
    carried_bytes: usize,
    /// Keys that have a loose record, from feature level 3 on.
    loose: BTreeSet<String>,
    /// More such keys, whose cells belong into a slab. Below feature level 3 it has all keys already, so that the step
    /// to that level takes no time.
    unmoved: BTreeSet<Packed>,
}

/// Cuts a sequence of cells into slabs.
#[derive(Debug, Default)]
struct SlabWriter(Vec<Vec<u8>>);

impl SlabWriter {
    fn push(&mut self, cell: &Packed) {
        match self.0.last_mut() {
            Some(slab) if slab.len() < SLAB_BYTES => packed::put_bytes(slab, cell.bytes()),
            // A checkpoint that fills one slab is likely to fill the next.
            full => {
                let mut slab = Vec::with_capacity(full.map_or(0, |full| full.len().min(2 * SLAB_BYTES) + 1024));
                packed::put_bytes(&mut slab, cell.bytes());
                self.0.push(slab);
            }
        }
    }
}

impl Slabs {
    pub(super) fn note(&mut self, changed: Packed, is_packed: bool) {
        if !is_packed {
            self.unmoved.replace(changed.clone());
        }
        self.changed.push(changed);
    }

    /// The changes, oldest first, without most of those that a later one repeats or replaces.
    fn take_changed(&mut self) -> impl Iterator<Item = Packed> + use<> {
        let mut seen = BTreeSet::<Packed>::new();
        std::mem::take(&mut self.changed).into_iter().filter(move |cell| {
            if seen.get(cell).is_some_and(|earlier| earlier.is_same(cell)) {
                return false;
            }
            // The list and the table hold a current cell. One that only the list holds was replaced.
            match cell.holders() {
                1 => return cell.is_gone(),
                2 => {}
                _ => drop(seen.replace(cell.clone())),
            }
            true
        })
    }

    pub(super) fn are_durable(&mut self) {
        self.durable_below = self.next;
    }

    fn add(&mut self, number: u64, length: usize) {
        self.lengths.insert(number, length);
        self.bytes += length;
        self.next = number + 1;
    }
}

impl Memory {
    /// The records of the cells that changed since the last call.
    pub(super) fn take_cell_changes(&mut self) -> Vec<Change> {
        if !self.is_packed() {
            let keys = BTreeSet::from_iter(std::mem::take(&mut self.slabs.changed));
            for gone in keys.iter().filter(|cell| self.cells.get(cell.key()).is_none()) {
                self.slabs.unmoved.remove(gone);
            }
            return keys.iter().map(|cell| loose_change(cell.key(), self.cell(cell.key()).as_ref())).collect();
        }
        self.move_some();
        let mut writer = SlabWriter::default();
        let mut maybe_loose = BTreeSet::new();
        for cell in self.slabs.take_changed() {
            let (key, is_gone) = (cell.key(), cell.is_gone());
            if self.slabs.unmoved.remove(key.as_bytes()) {
                self.slabs.loose.insert(key.to_owned());
            }
            let is_loose = !is_gone && self.is_loose(&cell);
            if !is_loose {
                writer.push(&cell);
            } else if !cell.has_value() {
                writer.push(&Packed::gone(key));
            }
            if is_loose || self.slabs.loose.contains(key) {
                maybe_loose.insert(key.to_owned());
            }
        }
        let mut changes: Vec<Change> = maybe_loose.into_iter().filter_map(|key| self.settle_loose(key)).collect();
        changes
            .extend(self.slabs.cleaned.drain(..).map(|number| Change { key: record::slab_key(number), value: None }));
        self.slabs.carried_bytes = 0;
        for slab in writer.0 {
            let number = self.slabs.next;
            self.slabs.add(number, slab.len());
            changes.push(Change { key: record::slab_key(number), value: Some(slab) });
        }
        changes
    }

    /// Whether a cell belongs into a record of its own.
    fn is_loose(&self, cell: &Packed) -> bool {
        !self.is_packed() || !cell.has_value() || (!self.cells.owners().is_empty() && self.owner(cell.key()).is_some())
    }

    /// Writes or removes the loose record of a key, as its cell needs.
    fn settle_loose(&mut self, key: String) -> Option<Change> {
        let cell = self.cells.get(&key).filter(|cell| self.is_loose(cell)).map(|cell| self.cells.unpack(cell));
        let change = loose_change(&key, cell.as_ref());
        if cell.is_none() {
            return self.slabs.loose.remove(&key).then_some(change);
        }
        self.slabs.loose.insert(key);
        Some(change)
    }

    /// Counts some cells as changed whose loose records belong into a slab.
    fn move_some(&mut self) {
        let mut bytes = 0;
        for _ in 0..MOVED_MAX {
            let Some(unmoved) = self.slabs.unmoved.pop_first() else { return };
            self.slabs.loose.insert(unmoved.key().to_owned());
            self.slabs.changed.extend(self.cells.get(unmoved.key()).cloned());
            bytes += unmoved.bytes().len();
            if bytes >= MOVED_BYTES_MAX {
                return;
            }
        }
    }

    /// The records of all cells, in key order.
    pub(super) fn cell_records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut writer = SlabWriter::default();
        let mut loose = Vec::new();
        for cell in self.cells.from("") {
            match self.is_loose(cell) {
                true => loose.push((loose_key(cell.key()), record::encode(&self.cells.unpack(cell)))),
                false => writer.push(cell),
            }
        }
        (0..).map(record::slab_key).zip(writer.0).chain(loose).collect()
    }

    pub(super) fn restore_loose(&mut self, key: &str, cell: &Cell) {
        let packed = Packed::new(key, cell);
        self.set(key, (packed.clone(), cell.owner));
        if self.is_packed() && self.is_loose(&packed) {
            self.slabs.loose.insert(key.to_owned());
        } else {
            self.slabs.unmoved.insert(packed);
        }
    }

    pub(super) fn restore_slab(&mut self, number: u64, slab: &[u8]) -> Result<(), BadRecord> {
        for bytes in cells_of(slab) {
            let cell = bytes.and_then(Packed::checked).ok_or_else(|| bad_slab(number))?;
            self.set(cell.key(), (cell.clone(), None));
        }
        self.slabs.add(number, slab.len());
        Ok(())
    }

    /// By how many bytes the slabs exceed twice the cells and this slack.
    fn excess_bytes(&self, slack_bytes: usize) -> usize {
        (self.slabs.bytes + self.slabs.carried_bytes).saturating_sub(2 * self.cells.packed_bytes() + slack_bytes)
    }

    /// Whether a checkpoint is worth writing even if nothing changes, because space comes back with it.
    pub fn has_waste(&self, slack_bytes: usize) -> bool {
        let moves = !self.slabs.cleaned.is_empty() || (self.is_packed() && !self.slabs.unmoved.is_empty());
        moves || self.files.dead_bytes() > 0 || self.excess_bytes(slack_bytes) > 0
    }

    /// Bytes that the next checkpoint frees on disk or takes in memory, which the size of the entries does not tell.
    pub fn turnover_bytes(&self) -> usize {
        self.files.dead_bytes().max(self.files.pending_bytes() + self.slabs.carried_bytes)
    }

    /// Bytes of the cells that the next checkpoint writes again.
    pub fn carried_bytes(&self) -> usize {
        self.slabs.carried_bytes
    }

    /// The keys of the slabs to read back now, for [`Memory::clean`].
    pub fn slabs_to_clean(&self, slack_bytes: usize) -> Vec<Vec<u8>> {
        let mut left = self.excess_bytes(slack_bytes).min(CLEANED_BYTES_MAX);
        let is_needed = |(_, length): &(&u64, &usize)| {
            let before = left;
            left = left.saturating_sub(**length);
            before > 0
        };
        let oldest = self.slabs.lengths.range(..self.slabs.durable_below).take(CLEANED_MAX).take_while(is_needed);
        oldest.map(|(number, _)| record::slab_key(*number)).collect()
    }

    /// Takes the oldest slab, as the state store has it. The next checkpoint replaces it with its current cells.
    pub fn clean(&mut self, slab: &[u8]) -> Result<(), BadRecord> {
        let Some((number, length)) = self.slabs.lengths.pop_first() else { return Ok(()) };
        if slab.len() != length {
            return Err(bad_slab(number));
        }
        mark(Rare::SlabCleaned);
        for bytes in cells_of(slab) {
            let (bytes, key) = bytes.zip(bytes.and_then(packed::key_of)).ok_or_else(|| bad_slab(number))?;
            if let Some(current) = self.cells.get(key).filter(|current| current.bytes() == bytes) {
                self.slabs.changed.push(current.clone());
                self.slabs.carried_bytes += bytes.len();
            }
        }
        self.slabs.bytes -= length;
        self.slabs.cleaned.push(number);
        Ok(())
    }
}

/// The bytes of each cell in a slab; None where the slab is damaged.
fn cells_of(mut slab: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::from_fn(move || (!slab.is_empty()).then(|| packed::take_bytes(&mut slab)))
}

fn bad_slab(number: u64) -> BadRecord {
    BadRecord { key: record::slab_key(number), why: "it is not the slab of cells that was written".to_owned() }
}

fn loose_key(key: &str) -> Vec<u8> {
    [&[prefix::CACHE], key.as_bytes()].concat()
}

fn loose_change(key: &str, cell: Option<&Cell>) -> Change {
    Change { key: loose_key(key), value: cell.map(record::encode) }
}
