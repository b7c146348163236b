//! A map by message id that has one record for each bucket of 64 ids, and remembers which buckets have changed.
//!
//! A record costs the state store about as much as a kilobyte of data, when it is written and at every start. So small
//! rows that come and go with the messages share records, as the messages themselves do.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;

use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_primitives::ids::Index;
use trine_primitives::record::{self, BadRecord, Change};

use super::bitmap::{BUCKET_INDICES, bit_of, bucket_of};
use super::stored::{self, ID_MAX, Kind};

/// A bucket that has changed since its record was written.
#[derive(Clone, Copy, Debug)]
pub(super) struct DirtyBucket {
    /// The ids in the record, as bits.
    pub(super) stored: u64,
    /// The ids that commands changed since, as bits.
    pub(super) touched: u64,
}

impl DirtyBucket {
    /// Whether the record is outdated, now that the bucket has these ids. Those that came and went do not change it.
    pub(super) fn has_changed(self, live: u64) -> bool {
        self.touched & (self.stored | live) != 0
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Packed<V> {
    rows: BTreeMap<Index, V>,
    dirty: BTreeMap<u64, DirtyBucket>,
}

impl<V> Default for Packed<V> {
    fn default() -> Self {
        Self { rows: BTreeMap::new(), dirty: BTreeMap::new() }
    }
}

impl<V: Serialize + DeserializeOwned> Packed<V> {
    pub(super) fn rows(&self) -> &BTreeMap<Index, V> {
        &self.rows
    }

    pub(super) fn insert(&mut self, id: Index, row: V) {
        self.mark_dirty(id);
        self.rows.insert(id, row);
    }

    pub(super) fn remove(&mut self, id: Index) -> Option<V> {
        self.mark_dirty(id);
        self.rows.remove(&id)
    }

    /// Notes that a row is about to change.
    fn mark_dirty(&mut self, id: Index) {
        let unchanged = || DirtyBucket { stored: live_bits(&self.rows, bucket_of(id)), touched: 0 };
        self.dirty.entry(bucket_of(id)).or_insert_with(unchanged).touched |= bit_of(id);
    }

    /// The records that changed since the last call, in key order.
    pub(super) fn take_changes(&mut self, kind: Kind) -> Vec<Change> {
        let mut changes = Vec::new();
        for (bucket, dirty) in std::mem::take(&mut self.dirty) {
            let live = live_bits(&self.rows, bucket);
            if dirty.has_changed(live) {
                let value = (live != 0).then(|| self.encode(bucket));
                changes.push(Change { key: stored::message_key(kind, bucket), value });
            }
        }
        changes
    }

    /// All records, in key order.
    pub(super) fn records(&self, kind: Kind) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut buckets = Vec::from_iter(self.rows.keys().map(|id| bucket_of(*id)));
        buckets.dedup();
        buckets.into_iter().map(|bucket| (stored::message_key(kind, bucket), self.encode(bucket))).collect()
    }

    fn encode(&self, bucket: u64) -> Vec<u8> {
        record::encode(&Vec::from_iter(rows_of(&self.rows, bucket).map(|(id, row)| (stored::offset_of(*id), row))))
    }

    /// The rows of a record, with their ids.
    pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Vec<(Index, V)>, BadRecord> {
        let bucket = key.get(2..).and_then(|number| number.try_into().ok()).map(u64::from_be_bytes);
        let bucket = bucket.filter(|bucket| *bucket <= bucket_of(ID_MAX));
        let bucket = bucket.ok_or_else(|| BadRecord::new(key, "no bucket's number"))?;
        let rows: Vec<(u8, V)> = record::decode(key, value)?;
        let is_in_bucket = rows.last().is_some_and(|(offset, _)| u64::from(*offset) < BUCKET_INDICES);
        if !is_in_bucket || !rows.is_sorted_by(|(earlier, _), (later, _)| earlier < later) {
            return Err(BadRecord::new(key, "no rows of one bucket in the order of their ids"));
        }
        Ok(rows.into_iter().map(|(offset, row)| (stored::id_of(bucket, offset), row)).collect())
    }

    /// Adds a row that was read from its record.
    pub(super) fn restore(&mut self, id: Index, row: V) {
        self.rows.insert(id, row);
    }
}

fn rows_of<V>(rows: &BTreeMap<Index, V>, bucket: u64) -> Range<'_, Index, V> {
    rows.range(bucket * BUCKET_INDICES..(bucket + 1) * BUCKET_INDICES)
}

fn live_bits<V>(rows: &BTreeMap<Index, V>, bucket: u64) -> u64 {
    rows_of(rows, bucket).fold(0, |bits, (id, _)| bits | bit_of(*id))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows of each changed record. A removed record has none.
    fn changes(map: &mut Packed<u8>) -> Vec<Vec<(Index, u8)>> {
        let rows = |Change { key, value }| value.map_or_default(|value| Packed::decode(&key, &value).unwrap());
        map.take_changes(Kind::DedupBucket).into_iter().map(rows).collect()
    }

    #[test]
    fn neighbours_share_a_record_which_goes_with_the_last_of_them() {
        let mut map = Packed::default();
        [1, 63, 64].into_iter().for_each(|id| map.insert(id, 7));
        assert_eq!(changes(&mut map), [vec![(1, 7), (63, 7)], vec![(64, 7)]]);
        map.remove(1);
        map.remove(64);
        assert_eq!(changes(&mut map), [vec![(63, 7)], vec![]]);
        assert_eq!(map.records(Kind::DedupBucket).len(), 1);
    }

    #[test]
    fn what_came_and_went_between_two_checkpoints_is_not_written() {
        let mut map = Packed::default();
        map.restore(1, 7);
        map.insert(2, 7);
        map.remove(2);
        map.remove(3);
        assert!(changes(&mut map).is_empty());
    }

    #[test]
    fn a_record_needs_rows_of_its_own_bucket_in_order() {
        let key = stored::message_key(Kind::DedupBucket, 1);
        for rows in [vec![], vec![(64_u8, 7_u8)], vec![(2, 7), (1, 7)], vec![(1, 7), (1, 7)]] {
            assert!(Packed::<u8>::decode(&key, &record::encode(&rows)).is_err(), "{rows:?}");
        }
    }
}
