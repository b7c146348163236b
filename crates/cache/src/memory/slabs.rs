//! The cells on disk: how the changes of main memory become records, and how the space of outdated ones comes back.
//!
//! Below feature level 3 each key is a record of its own, a *loose* one. From then on a checkpoint appends the changed
//! cells to *slabs*, which go to the body files. So a key costs a copy of its bytes, in whatever order keys come.
//!
//! ```text
//!   slab 17 | slab 18 | ... | slab 40 |  ◀── each checkpoint appends the changed cells, and tombstones
//!     └──▶ read back when half of all slabs is outdated: its current cells count as changed, and the slab is removed
//! ```
//! A start reads the slabs, oldest first, and then the loose records. A key's last record counts. Cells with an
//! owner or without a value stay loose, because a backup is cleansed of them record by record.
//!
//! # Invariants
//! - Slabs are removed oldest first, so a tombstone outlasts all earlier cells of the key.
//! - A slab is removed by the checkpoint that writes its current cells again.
//! - A key without a value has a tombstone in the slabs, so nothing comes back when its loose record is dropped.
//!
//! # Caveats
//! - Replicas have the same cells in different slabs. [`Memory::records`] has a form that is the same on all.
//! - Loose records from below level 3 move into slabs a few thousand at each checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::marks::{Rare, mark};
use trine_primitives::record::{self, BadRecord, Change, prefix};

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
    /// Cells that have a loose record, but belong in a slab. Below feature level 3 this has all keys already, so that
    /// the step to that level takes no time.
    unmoved: BTreeSet<Packed>,
    rewrite: Option<Rewrite>,
}

/// Replaces slabs without reading them, because one is damaged. Memory has all current cells, but does not know which
/// of them that slab had.
#[derive(Clone, Debug)]
struct Rewrite {
    /// The slabs below this number are removed at the end.
    below: u64,
    /// The cells before this key are in newer slabs.
    from_key: String,
}

/// Cuts a sequence of cells into slabs.
#[derive(Debug, Default)]
struct SlabWriter(Vec<Vec<u8>>);

impl SlabWriter {
    fn push(&mut self, cell: &Packed) {
        if let Some(slab) = self.0.last_mut()
            && slab.len() < SLAB_BYTES
        {
            return packed::put_bytes(slab, cell.bytes());
        }
        // A checkpoint that fills one slab is likely to fill the next.
        let capacity = self.0.last().map_or(0, |full| full.len().min(2 * SLAB_BYTES) + 1024);
        let mut slab = Vec::with_capacity(capacity);
        packed::put_bytes(&mut slab, cell.bytes());
        self.0.push(slab);
    }
}

/// Drops most of the changes that a later one repeats or replaces, without a lookup in the table.
#[derive(Debug, Default)]
struct ChangeFilter {
    /// The cells that were accepted, and may be in the list of changes again.
    accepted: BTreeSet<Packed>,
}

impl ChangeFilter {
    /// Whether the next change has to be written. This counts references, so the caller must have dropped the changes
    /// before it.
    fn accept(&mut self, cell: &Packed) -> bool {
        if self.accepted.get(cell).is_some_and(|earlier| earlier.is_same(cell)) {
            return false;
        }
        match cell.holders() {
            // Only the list has it, so the cell was replaced. A tombstone is never in the table, and is written.
            1 => cell.is_tombstone(),
            // The list and the table have a current cell.
            2 => true,
            // A reader has it too, or it is in the list more than once.
            _ => {
                self.accepted.replace(cell.clone());
                true
            }
        }
    }
}

impl Slabs {
    /// Notes a changed cell for the next checkpoint. `is_packed`: the group already stores its cells in slabs.
    pub(super) fn note(&mut self, changed: Packed, is_packed: bool) {
        if !is_packed {
            self.unmoved.replace(changed.clone());
        }
        self.changed.push(changed);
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
        self.rewrite_some();
        let mut writer = SlabWriter::default();
        let mut maybe_loose = BTreeSet::new();
        let mut filter = ChangeFilter::default();
        for cell in std::mem::take(&mut self.slabs.changed) {
            if !filter.accept(&cell) {
                continue;
            }
            let key = cell.key();
            if self.slabs.unmoved.remove(key.as_bytes()) {
                self.slabs.loose.insert(key.to_owned());
            }
            let is_loose = !cell.is_tombstone() && self.is_loose(&cell);
            if !is_loose {
                writer.push(&cell);
            } else if !cell.has_value() {
                writer.push(&Packed::tombstone(key));
            }
            if is_loose || self.slabs.loose.contains(key) {
                maybe_loose.insert(key.to_owned());
            }
        }
        let mut changes = Vec::new();
        for key in maybe_loose {
            if let Some(change) = self.settle_loose(key) {
                changes.push(change);
            }
        }
        for number in self.slabs.cleaned.drain(..) {
            changes.push(Change { key: record::slab_key(number), value: None });
        }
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
            let had_record = self.slabs.loose.remove(&key);
            return if had_record { Some(change) } else { None };
        }
        self.slabs.loose.insert(key);
        Some(change)
    }

    /// Marks some cells with a loose record as changed, so that this checkpoint moves them into a slab.
    fn move_some(&mut self) {
        let mut bytes = 0;
        for _ in 0..MOVED_MAX {
            let Some(unmoved) = self.slabs.unmoved.pop_first() else { return };
            self.slabs.loose.insert(unmoved.key().to_owned());
            if let Some(current) = self.cells.get(unmoved.key()) {
                self.slabs.changed.push(current.clone());
            }
            bytes += unmoved.bytes().len();
            if bytes >= MOVED_BYTES_MAX {
                return;
            }
        }
    }

    /// Lets the next checkpoints write all cells again, and then remove the present slabs.
    pub fn rewrite_slabs(&mut self) {
        self.slabs.rewrite.get_or_insert(Rewrite { below: self.slabs.next, from_key: String::new() });
    }

    /// The same, also for the slabs that a rewrite under way has written.
    pub fn rewrite_all_slabs(&mut self) {
        if !self.slabs.lengths.is_empty() {
            self.slabs.rewrite = None;
            self.rewrite_slabs();
        }
    }

    /// Whether further checkpoints have to follow before the old slabs are gone.
    pub fn is_rewriting_slabs(&self) -> bool {
        self.slabs.rewrite.is_some()
    }

    /// Whether the state needs the slab with this number.
    pub fn has_slab(&self, number: u64) -> bool {
        self.slabs.lengths.contains_key(&number)
    }

    /// The number that the next slab gets.
    pub fn next_slab(&self) -> u64 {
        self.slabs.next
    }

    /// Marks the next cells of a rewrite as changed. After the last ones, this checkpoint removes the old slabs.
    fn rewrite_some(&mut self) {
        let Some(Rewrite { below, from_key }) = self.slabs.rewrite.take() else { return };
        let mut bytes = 0;
        for cell in self.cells.from(&from_key) {
            if bytes >= MOVED_BYTES_MAX {
                self.slabs.rewrite = Some(Rewrite { below, from_key: cell.key().to_owned() });
                return;
            }
            bytes += cell.bytes().len();
            self.slabs.changed.push(cell.clone());
        }
        mark(Rare::SlabsRewritten);
        let newer = self.slabs.lengths.split_off(&below);
        for (number, length) in std::mem::replace(&mut self.slabs.lengths, newer) {
            self.slabs.bytes -= length;
            self.slabs.cleaned.push(number);
        }
    }

    /// The records of all cells, in key order.
    pub(super) fn cell_records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut writer = SlabWriter::default();
        let mut loose = Vec::new();
        for cell in self.cells.from("") {
            if self.is_loose(cell) {
                let value = record::encode(&self.cells.unpack(cell));
                loose.push((loose_key(cell.key()), value));
            } else {
                writer.push(cell);
            }
        }
        let slabs = (0..).map(record::slab_key).zip(writer.0);
        slabs.chain(loose).collect()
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
            let (key, cell) = bytes.and_then(Packed::checked).ok_or_else(|| bad_slab(number))?;
            self.set(key, (cell, None));
        }
        self.slabs.add(number, slab.len());
        Ok(())
    }

    /// By how much the slabs exceed their allowance, which is twice the size of the current cells plus `slack_bytes`.
    fn excess_bytes(&self, slack_bytes: usize) -> usize {
        let stored = self.slabs.bytes + self.slabs.carried_bytes;
        let allowed = 2 * self.cells.packed_bytes() + slack_bytes;
        stored.saturating_sub(allowed)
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
        let mut keys = Vec::new();
        let durable = self.slabs.lengths.range(..self.slabs.durable_below);
        for (number, length) in durable.take(CLEANED_MAX) {
            if left == 0 {
                break;
            }
            keys.push(record::slab_key(*number));
            left = left.saturating_sub(*length);
        }
        keys
    }

    /// Takes the oldest slab, as the state store has it. The next checkpoint replaces it with its current cells.
    pub fn clean(&mut self, slab: &[u8]) -> Result<(), BadRecord> {
        let Some((number, length)) = self.slabs.lengths.pop_first() else { return Ok(()) };
        if slab.len() != length {
            return Err(bad_slab(number));
        }
        mark(Rare::SlabCleaned);
        for bytes in cells_of(slab) {
            let bytes = bytes.ok_or_else(|| bad_slab(number))?;
            let key = packed::key_of(bytes).ok_or_else(|| bad_slab(number))?;
            if let Some(current) = self.cells.get(key)
                && current.bytes() == bytes
            {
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
    std::iter::from_fn(move || if slab.is_empty() { None } else { Some(packed::take_bytes(&mut slab)) })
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
