//! Large values, which live in the body files from feature level 3 on.
//!
//! The cell of such a *filed* value has its number and length. The value stays in memory until the checkpoint that
//! writes it is durable. After that, the replica reads it from the state store when a node asks for it.
//!
//! # Invariants
//! - The log alone decides which values are filed and under which numbers, so all replicas agree. No number is used
//!   twice.
//! - No command needs a blob: conditions look at versions, and a number is never filed.
//!
//! # Caveats
//! - Values from below level 3 are filed as the log goes on, a few at a time.
//! - A group that uses Redis files nothing, because its values leave main memory soon.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_base::ids::Index;
use trine_base::record::{self, BadRecord, Change, prefix};

use super::packed::Parts;
use super::{Cell, Filed, Memory};
use crate::mutation::number_in;

/// Values of this length and more are filed. Replicas must agree on it: another one needs a new feature level.
pub const BLOB_BYTES_MIN: usize = 8 * 1024;

/// Values from below feature level 3 are filed at every entry whose index is a multiple of this, until they have so many
/// bytes. Replicas must agree on both.
pub(super) const FILING_ENTRIES: Index = 256;
const FILING_BYTES: usize = 1024 * 1024;

/// The record that says that the cells are in slabs, with the number of the next blob. It sorts after the
/// members of the bus.
pub(super) const PACKED_KEY: &[u8] = &[prefix::META, b'm', b'e', b'm', b'o', b'r', b'y'];

/// The blobs that the state store lacks, or has in vain.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    /// The number of the next value; None below feature level 3.
    next: Option<u64>,
    changed: bool,
    /// The current entry has feature level 3.
    may_pack: bool,
    /// The keys whose values are large and not filed.
    unfiled: BTreeSet<String>,
    /// Values for the next checkpoint, by number.
    unwritten: BTreeMap<u64, Bytes>,
    unwritten_bytes: usize,
    /// Values of the checkpoint that is not durable yet.
    writing: BTreeMap<u64, Bytes>,
    /// Values that the next checkpoint removes.
    dead: Vec<u64>,
    dead_bytes: usize,
}

fn belongs_in_file(value: &[u8]) -> bool {
    value.len() >= BLOB_BYTES_MIN && number_in(value).is_none()
}

impl Files {
    /// A cell is in main memory now.
    pub(super) fn inserted(&mut self, key: &str, cell: &Parts<'_>) {
        if belongs_in_file(cell.value) {
            self.unfiled.insert(key.to_owned());
        }
    }

    /// A cell is not in main memory any more.
    pub(super) fn removed(&mut self, key: &str) {
        self.unfiled.remove(key);
    }

    /// No cell refers to this value any more.
    pub(super) fn release(&mut self, filed: Filed) {
        if let Some(value) = self.unwritten.remove(&filed.number) {
            self.unwritten_bytes -= value.len();
        } else {
            self.dead.push(filed.number);
            self.dead_bytes += filed.bytes as usize;
        }
    }

    pub(super) fn next(&self) -> Option<u64> {
        self.next
    }

    /// Bytes of memory that the values for the next checkpoint will take: at hand, and in their records.
    pub(super) fn pending_bytes(&self) -> usize {
        2 * self.unwritten_bytes
    }

    pub(super) fn dead_bytes(&self) -> usize {
        self.dead_bytes
    }

    pub(super) fn record(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        self.next.map(|next| (PACKED_KEY.to_vec(), record::encode(&next)))
    }

    pub(super) fn restore(&mut self, value: &[u8]) -> Result<(), BadRecord> {
        self.next = Some(record::decode(PACKED_KEY, value)?);
        Ok(())
    }

    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        self.writing = std::mem::take(&mut self.unwritten);
        (self.unwritten_bytes, self.dead_bytes) = (0, 0);
        let counter = self.record().filter(|_| std::mem::take(&mut self.changed));
        let change = |number: u64, value| Change { key: record::body_key(record::blob_id(number)), value };
        let written = self.writing.iter().map(|(number, value)| change(*number, Some(value.to_vec())));
        let dead = self.dead.drain(..).map(|number| change(number, None));
        written.chain(dead).chain(counter.map(|(key, value)| Change { key, value: Some(value) })).collect()
    }
}

impl Memory {
    /// Whether the state has the forms of feature level 3: runs and blobs.
    pub fn is_packed(&self) -> bool {
        self.files.next.is_some()
    }

    /// Notes that the log is applied up to an entry, and whether that has feature level 3. Only the first group knows the
    /// cluster's level, so the forms of level 3 begin with the first write whose entry has that level.
    pub fn begin_entry(&mut self, index: Index, may_pack: bool) {
        self.advance(index);
        self.files.may_pack = may_pack;
        if index % FILING_ENTRIES != 0 || !self.is_packed() || self.is_backed_by_redis() {
            return;
        }
        let mut bytes = 0;
        while bytes < FILING_BYTES
            && let Some(key) = self.files.unfiled.pop_first()
            && let Some(cell) = self.cell(&key)
        {
            bytes += cell.bytes();
            self.put(&key, cell);
        }
    }

    pub(super) fn pack(&mut self) {
        if !self.is_packed() {
            (self.files.next, self.files.changed) = (Some(0), true);
        }
    }

    /// Takes a large value out of a cell.
    pub(super) fn file(&mut self, cell: &mut Cell) {
        if self.files.may_pack {
            self.pack();
        }
        let has_redis = self.is_backed_by_redis();
        let (Some(next), Some(value)) = (&mut self.files.next, &mut cell.stored.value) else { return };
        if has_redis || !belongs_in_file(value) {
            return;
        }
        cell.filed = Some(Filed { number: *next, bytes: value.len() as u64 });
        self.files.unwritten_bytes += value.len();
        self.files.unwritten.insert(*next, std::mem::take(value));
        *next += 1;
        self.files.changed = true;
    }

    /// Where a key's value is, if it is filed. [`Memory::stored`] and [`Memory::cell`] then have an empty value.
    pub fn filed(&self, key: &str) -> Option<Filed> {
        self.cells.get(key)?.parts().filed
    }

    /// A blob that the state store may lack. Any other one can be read there.
    pub fn at_hand(&self, number: u64) -> Option<&Bytes> {
        self.files.unwritten.get(&number).or_else(|| self.files.writing.get(&number))
    }

    /// The id of each blob among the bodies, and the value if it is [at hand](Memory::at_hand).
    pub fn blobs(&self) -> impl Iterator<Item = (Index, Option<&Bytes>)> {
        let filed = self.cells.from("").filter_map(|cell| cell.parts().filed);
        filed.map(|filed| (record::blob_id(filed.number), self.at_hand(filed.number)))
    }

    /// The changes that were taken last are durable.
    pub fn checkpointed(&mut self) {
        self.files.writing.clear();
        self.slabs.are_durable();
    }
}
