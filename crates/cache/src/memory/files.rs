//! Blobs: large values, which live in the body files from feature level 3 on.
//!
//! A blob's cell has only its number and length. The value stays in memory until the checkpoint that writes it is
//! durable. After that, the replica reads it from the state store when a node asks for it.
//!
//! # Invariants
//! - The log alone decides which values become blobs and under which numbers, so all replicas agree. No number is used
//!   twice.
//! - No command needs a blob's bytes: conditions compare versions, and a value that is a number never becomes a blob.
//!
//! # Caveats
//! - Large values from below level 3 are converted as the log goes on, a few at a time.
//! - A value on its way to Redis becomes no blob, because it leaves main memory soon.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_primitives::ids::Index;
use trine_primitives::record::{self, BadRecord, Change, prefix};

use super::packed::Parts;
use super::{BlobRef, Cell, Memory};
use crate::mutation::number_in;

/// Values of this length and more become blobs. Replicas must agree on it, so a change needs a new feature level.
pub const BLOB_BYTES_MIN: usize = 8 * 1024;

/// Large values from below feature level 3 become blobs at every entry whose index is a multiple of this, until
/// [`CONVERSION_BYTES`] are converted. Replicas must agree on both numbers.
pub(super) const CONVERSION_ENTRIES: Index = 256;
const CONVERSION_BYTES: usize = 1024 * 1024;

/// The record that says that the cells are in slabs, with the number of the next blob. It sorts after the
/// members of the bus.
pub(super) const PACKED_KEY: &[u8] = &[prefix::META, b'm', b'e', b'm', b'o', b'r', b'y'];

/// The blobs that the state store has yet to write or to remove.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    /// The number of the next value; None below feature level 3.
    next: Option<u64>,
    /// `next` has changed since the last checkpoint.
    changed: bool,
    /// The current entry has feature level 3.
    may_pack: bool,
    /// The keys whose values are large, but not blobs yet.
    unconverted: BTreeSet<String>,
    /// The numbers of the values that a cell refers to.
    live: BTreeSet<u64>,
    /// Values for the next checkpoint, by number.
    unwritten: BTreeMap<u64, Bytes>,
    unwritten_bytes: usize,
    /// Values of the checkpoint that is not durable yet.
    writing: BTreeMap<u64, Bytes>,
    /// Values that the next checkpoint removes.
    dead: Vec<u64>,
    dead_bytes: usize,
}

fn belongs_in_blob(value: &[u8]) -> bool {
    value.len() >= BLOB_BYTES_MIN && number_in(value).is_none()
}

impl Files {
    /// A cell is in main memory now.
    pub(super) fn inserted(&mut self, key: &str, cell: &Parts<'_>) {
        if let Some(blob) = cell.blob {
            self.live.insert(blob.number);
        }
        if belongs_in_blob(cell.value) {
            self.unconverted.insert(key.to_owned());
        }
    }

    /// A cell is not in main memory any more.
    pub(super) fn removed(&mut self, key: &str, cell: &Parts<'_>) {
        if let Some(blob) = cell.blob {
            self.live.remove(&blob.number);
        }
        self.unconverted.remove(key);
    }

    /// No cell refers to this value any more.
    pub(super) fn release(&mut self, blob: BlobRef) {
        if let Some(value) = self.unwritten.remove(&blob.number) {
            self.unwritten_bytes -= value.len();
        } else {
            self.dead.push(blob.number);
            self.dead_bytes += blob.bytes as usize;
        }
    }

    pub(super) fn next(&self) -> Option<u64> {
        self.next
    }

    /// Bytes of memory that the values for the next checkpoint will take. Each is there twice: here, and in its record.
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
        self.unwritten_bytes = 0;
        self.dead_bytes = 0;

        let blob_key = |number| record::body_key(record::blob_id(number));
        let mut changes = Vec::with_capacity(self.writing.len() + self.dead.len());
        for (number, value) in &self.writing {
            changes.push(Change { key: blob_key(*number), value: Some(value.to_vec()) });
        }
        for number in self.dead.drain(..) {
            changes.push(Change { key: blob_key(number), value: None });
        }
        if self.changed
            && let Some((key, value)) = self.record()
        {
            self.changed = false;
            changes.push(Change { key, value: Some(value) });
        }
        changes
    }
}

impl Memory {
    /// Whether the state has the forms of feature level 3: slabs and blobs.
    pub fn is_packed(&self) -> bool {
        self.files.next.is_some()
    }

    /// Notes that the log is applied up to an entry, and whether that has feature level 3. Only the first group knows the
    /// cluster's level, so the forms of level 3 begin with the first write whose entry has that level.
    pub fn begin_entry(&mut self, index: Index, may_pack: bool) {
        self.advance(index);
        self.files.may_pack = may_pack;
        if index % CONVERSION_ENTRIES != 0 || !self.is_packed() || self.is_backed_by_redis() {
            return;
        }
        let mut bytes = 0;
        while bytes < CONVERSION_BYTES
            && let Some(key) = self.files.unconverted.pop_first()
            && let Some(cell) = self.cell(&key)
        {
            bytes += cell.bytes();
            // `put` turns the value into a blob.
            self.put(&key, cell);
        }
    }

    pub(super) fn pack(&mut self) {
        if !self.is_packed() {
            self.files.next = Some(0);
            self.files.changed = true;
        }
    }

    /// Turns a cell's value into a blob if it is large, and leaves an empty value in the cell.
    pub(super) fn extract_blob(&mut self, key: &str, cell: &mut Cell) {
        if self.files.may_pack {
            self.pack();
        }
        let leaves_soon = self.redis_stage().stores() && !self.decides_prefix(key);
        let Some(next) = &mut self.files.next else { return };
        let Some(value) = &mut cell.stored.value else { return };
        if leaves_soon || !belongs_in_blob(value) {
            return;
        }
        cell.blob = Some(BlobRef { number: *next, bytes: value.len() as u64 });
        self.files.unwritten_bytes += value.len();
        self.files.unwritten.insert(*next, std::mem::take(value));
        *next += 1;
        self.files.changed = true;
    }

    /// The key's blob, if its value is one. [`Memory::stored`] and [`Memory::cell`] then have an empty value.
    pub fn blob(&self, key: &str) -> Option<BlobRef> {
        self.cells.get(key)?.parts().blob
    }

    /// Whether a key's value is the blob with this number.
    pub fn has_blob(&self, number: u64) -> bool {
        self.files.live.contains(&number)
    }

    /// The number that the next blob gets.
    pub fn next_blob(&self) -> u64 {
        self.files.next.unwrap_or(0)
    }

    /// The bytes of a blob that is still in memory, because the state store may lack it. Any other blob is read from
    /// there.
    pub fn blob_in_memory(&self, number: u64) -> Option<&Bytes> {
        self.files.unwritten.get(&number).or_else(|| self.files.writing.get(&number))
    }

    /// The id of each blob among the bodies, and the value if it is [still in memory](Memory::blob_in_memory).
    pub fn blobs(&self) -> impl Iterator<Item = (Index, Option<&Bytes>)> {
        let blobs = self.cells.from("").filter_map(|cell| cell.parts().blob);
        blobs.map(|blob| (record::blob_id(blob.number), self.blob_in_memory(blob.number)))
    }

    /// The changes that were taken last are durable.
    pub fn checkpointed(&mut self) {
        self.files.writing.clear();
        self.slabs.are_durable();
    }
}
