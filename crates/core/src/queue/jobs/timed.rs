//! A side table: a map with a record for each row, and with the rows that wait for a time in the order of that time.

use std::collections::BTreeSet;
use std::ops::RangeBounds;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::queue::stored::Kind;
use crate::queue::tracked::Tracked;
use crate::record::{self, BadRecord, Change, prefix};

/// A row of a side table.
pub(super) trait Due {
    /// When the row needs to be handled, if ever.
    fn due_ms(&self) -> Option<u64> {
        None
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Timed<K, V> {
    rows: Tracked<K, V>,
    due: BTreeSet<(u64, K)>,
}

impl<K, V> Default for Timed<K, V> {
    fn default() -> Self {
        Self { rows: Tracked::default(), due: BTreeSet::new() }
    }
}

impl<K: Ord + Clone, V: Due> Timed<K, V> {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key)
    }

    /// [`Timed::get`] for a key that allocates, which an empty table saves.
    pub(super) fn find(&self, key: impl FnOnce() -> K) -> Option<&V> {
        if self.len() == 0 { None } else { self.get(&key()) }
    }

    pub(super) fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        self.rows.range(range)
    }

    pub(super) fn insert(&mut self, key: K, row: V) {
        self.reindex(&key, self.get(&key).and_then(V::due_ms), row.due_ms());
        self.rows.insert(key, row);
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let row = self.rows.remove(key)?;
        self.reindex(key, row.due_ms(), None);
        Some(row)
    }

    /// Changes a row, if it exists.
    pub(super) fn update<T>(&mut self, key: &K, change: impl FnOnce(&mut V) -> T) -> Option<T> {
        let row = self.rows.get_mut(key)?;
        let before = row.due_ms();
        let result = change(row);
        let after = row.due_ms();
        self.reindex(key, before, after);
        Some(result)
    }

    fn reindex(&mut self, key: &K, before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        if let Some(due_ms) = before {
            self.due.remove(&(due_ms, key.clone()));
        }
        self.due.extend(after.map(|due_ms| (due_ms, key.clone())));
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.due.first().map(|(due_ms, _)| *due_ms)
    }

    /// The rows that are due, earliest first.
    pub(super) fn all_due(&self, now_ms: u64) -> impl Iterator<Item = &K> {
        self.due.iter().take_while(move |(due_ms, _)| *due_ms <= now_ms).map(|(_, key)| key)
    }

    pub(super) fn first_due(&self, now_ms: u64) -> Option<K> {
        self.all_due(now_ms).next().cloned()
    }
}

/// The records of a side table with a letter, in the order of their keys.
pub(super) trait Records {
    fn is_empty(&self) -> bool;
    fn take_changes(&mut self, letter: u8) -> Vec<Change>;
    fn records(&self, letter: u8) -> Vec<(Vec<u8>, Vec<u8>)>;
    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord>;
}

pub(super) fn record_key(letter: u8, key: &impl Serialize) -> Vec<u8> {
    [&[prefix::QUEUE, Kind::Job.letter(), letter], record::encode(key).as_slice()].concat()
}

impl<K, V> Records for Timed<K, V>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Due + Serialize + DeserializeOwned,
{
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn take_changes(&mut self, letter: u8) -> Vec<Change> {
        let mut changes = self.rows.take_changes(|key| record_key(letter, key), record::encode);
        // MessagePack puts the length before a text, so the keys sort differently from the rows.
        changes.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        changes
    }

    fn records(&self, letter: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = Vec::from_iter(self.rows.records(|key| record_key(letter, key), record::encode));
        records.sort_unstable();
        records
    }

    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let (name, row): (K, V) = (record::decode(key, &key[3..])?, record::decode(key, value)?);
        self.reindex(&name, None, row.due_ms());
        let twice = || BadRecord { key: key.to_vec(), why: "the record is there twice".into() };
        self.rows.restore(name, row).then_some(()).ok_or_else(twice)
    }
}
