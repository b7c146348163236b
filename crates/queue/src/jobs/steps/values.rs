//! The values of jobs that are on disk: large results and signals, progress, tracebacks and batches of events.
//!
//! The state has only a value's number and length. Its bytes stay in memory until the checkpoint that writes them to the
//! body files is durable. From there, snapshots, backups and repairs treat them like the body of a message.
//!
//! A message's body is read from the entry that has sent it, which saves this copy. That would not do here, because one
//! entry may bring many values, or pass on one that an earlier entry has brought.
//!
//! # Invariants
//! - The log alone decides the numbers, so all replicas agree. No number is used twice.
//! - Each value has one owner, which releases it. No command needs a value's bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ledger::{Fill, Identity, Ledger, Payer, Table};
use trine_primitives::record::{self, Change};
use trine_protocol::queue::LargeValue;

use crate::store::bitmap::Bitmap;
use crate::store::side_table::{Row, SideTable};

/// Bytes of the values of all jobs in a group, from which no further job gets its first one. Jobs that have begun may
/// exceed it, because they free their room only by finishing.
pub const JOB_DATA_BYTES_MAX: usize = 64 << 30;
/// What a value counts beside its bytes, for its place in memory and in the index of the body files.
const OVERHEAD_BYTES: usize = 256;

/// What a value counts in the quota, and in the limit of a stream.
pub(super) fn weight(value: LargeValue) -> usize {
    OVERHEAD_BYTES + value.bytes as usize
}

/// The number of the last value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastNumber(u64);

impl Row for LastNumber {
    const LETTER: u8 = b'V';
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Values {
    /// Has one row, once there has been a value.
    pub(super) last_number: SideTable<u8, LastNumber>,
    live: Bitmap,
    /// Values for the next checkpoint.
    unwritten: BTreeMap<u64, Bytes>,
    /// Values of the checkpoint that is not durable yet.
    writing: BTreeMap<u64, Bytes>,
    /// Values that the next checkpoint removes.
    released: Vec<u64>,
    /// Who pays for how much. The owners of the values charge it, since the payer of a job's steps can change.
    pub(super) ledger: Ledger,
    charged_bytes: usize,
}

impl Values {
    pub(super) fn is_empty(&self) -> bool {
        self.live.len() == 0
    }

    pub(super) fn put(&mut self, bytes: Bytes) -> LargeValue {
        let value = LargeValue { number: self.last() + 1, bytes: bytes.len() as u32 };
        self.last_number.insert(0, LastNumber(value.number));
        self.live.insert(value.number);
        self.unwritten.insert(value.number, bytes);
        value
    }

    pub(super) fn release(&mut self, LargeValue { number, .. }: LargeValue) {
        assert!(self.live.remove(number), "value {number} is released twice");
        if self.unwritten.remove(&number).is_none() {
            self.released.push(number);
        }
    }

    /// Notes a value that a restored record refers to.
    pub(super) fn restore(&mut self, value: LargeValue) {
        self.live.insert(value.number);
    }

    pub(super) fn charge(&mut self, identity: &Identity, bytes: usize) {
        if bytes > 0 {
            self.ledger.add(Table::JobDataBytes, identity, bytes);
            self.charged_bytes += bytes;
        }
    }

    pub(super) fn refund(&mut self, identity: &Identity, bytes: usize) {
        if bytes > 0 {
            self.ledger.remove(Table::JobDataBytes, identity, bytes);
            self.charged_bytes -= bytes;
        }
    }

    pub(super) fn fill(&self) -> Fill {
        Table::JobDataBytes.at(self.charged_bytes, JOB_DATA_BYTES_MAX)
    }

    /// Whether neither the group nor this payer has used up its room.
    pub(super) fn has_room_for(&self, payer: &Payer) -> bool {
        self.ledger.check_for(payer, self.fill(), 1).is_ok()
    }

    /// Checks that exactly these values are live, and that so much is charged.
    pub(super) fn check_invariants(&self, mut owned: Vec<u64>, charged_bytes: usize) {
        owned.sort_unstable();
        assert!(self.live.iter().eq(owned.iter().copied()), "the values are {owned:?}");
        assert!(self.unwritten.keys().all(|number| self.live.contains(*number)), "an unwritten value has no owner");
        assert_eq!(self.charged_bytes, charged_bytes, "bytes of values");
    }
}

/// For the replica.
impl Values {
    pub(crate) fn last(&self) -> u64 {
        self.last_number.get(&0).map_or(0, |LastNumber(number)| *number)
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.live.contains(number)
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.live.iter()
    }

    /// The bytes of a value, unless only the state store has them.
    pub(crate) fn in_memory(&self, number: u64) -> Option<&Bytes> {
        self.unwritten.get(&number).or_else(|| self.writing.get(&number))
    }

    pub(crate) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// The bodies that the next checkpoint has to write and to remove.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        self.writing = std::mem::take(&mut self.unwritten);
        let key = |number| record::body_key(record::job_value_id(number));
        let written =
            self.writing.iter().map(|(number, bytes)| Change { key: key(*number), value: Some(bytes.to_vec()) });
        let removed = self.released.drain(..).map(|number| Change { key: key(number), value: None });
        written.chain(removed).collect()
    }

    /// Notes that the last checkpoint is durable.
    pub(crate) fn checkpointed(&mut self) {
        self.writing.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_in_memory_until_its_checkpoint_is_durable_and_is_not_written_if_it_ends_before() {
        let mut values = Values::default();
        let [short_lived, kept] = ["a", "b"].map(|text| values.put(Bytes::from(text)));
        values.release(short_lived);
        let key = record::body_key(record::job_value_id(kept.number));
        assert_eq!(values.take_changes(), [Change { key: key.clone(), value: Some(b"b".to_vec()) }]);
        assert!(values.in_memory(kept.number).is_some());

        values.checkpointed();
        assert_eq!((values.in_memory(kept.number), values.contains(kept.number)), (None, true));
        values.release(kept);
        assert_eq!(values.take_changes(), [Change { key, value: None }]);
    }
}
