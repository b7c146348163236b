//! A table for data that few messages or queues have, so that the others take no memory for it.
//!
//! Each row is one record. Its key is `'q' 'x'`, the [letter](Row::LETTER) of the table, and the row's key as
//! MessagePack. The table also keeps its rows in the order of the times at which they are due, and counts what each
//! identity pays for.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeBounds;

use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_primitives::ledger::{Identity, Ledger, Table};
use trine_primitives::record::{self, BadRecord, Change, prefix};

use super::stored::{self, Kind};
use super::tracked::Tracked;

/// A row of a side table.
pub(crate) trait Row {
    /// The letter of its table in the keys of the records. No two tables may have the same one.
    const LETTER: u8;
    /// The quotas that it counts in.
    const TABLES: &[Table] = &[];
    /// Whether the rows of each identity have an order of their own: see [`SideTable::evict`] and [`SideTable::due_in_turns`].
    const IS_BY_IDENTITY: bool = false;

    /// When the row needs to be handled, if ever.
    fn due_ms(&self) -> Option<u64> {
        None
    }

    /// Who pays for it. [`SideTable::update`] must change neither this nor its amounts.
    fn identity(&self) -> &Identity {
        Identity::NOBODY
    }

    /// How much it counts in one of its tables.
    fn amount(&self, _: Table) -> usize {
        1
    }
}

/// A map from keys to [`Row`]s.
#[derive(Clone, Debug)]
pub(crate) struct SideTable<K, V> {
    rows: Tracked<K, V>,
    due: BTreeSet<(u64, K)>,
    /// The same for each identity, if [`Row::IS_BY_IDENTITY`].
    due_by_identity: BTreeSet<(Identity, u64, K)>,
    pub(crate) ledger: Ledger,
}

impl<K, V> Default for SideTable<K, V> {
    fn default() -> Self {
        Self {
            rows: Tracked::default(),
            due: BTreeSet::new(),
            due_by_identity: BTreeSet::new(),
            ledger: Ledger::default(),
        }
    }
}

impl<K: Ord + Clone, V: Row> SideTable<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.rows.contains_key(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.rows.iter()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key)
    }

    /// [`SideTable::get`] for a key that has to be allocated. The key is not built if the table is empty.
    pub(crate) fn find(&self, key: impl FnOnce() -> K) -> Option<&V> {
        if self.is_empty() { None } else { self.get(&key()) }
    }

    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.rows.range(range)
    }

    pub(crate) fn insert(&mut self, key: K, row: V) {
        self.remove(&key);
        self.index(&key, &row);
        self.rows.insert(key, row);
    }

    fn index(&mut self, key: &K, row: &V) {
        self.reindex(key, Self::owner(row), None, row.due_ms());
        for table in V::TABLES {
            self.ledger.add(*table, row.identity(), row.amount(*table));
        }
    }

    fn owner(row: &V) -> Option<Identity> {
        V::IS_BY_IDENTITY.then(|| row.identity().clone())
    }

    #[inline]
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        if self.is_empty() { None } else { self.remove_row(key) }
    }

    fn remove_row(&mut self, key: &K) -> Option<V> {
        let row = self.rows.remove(key)?;
        self.reindex(key, Self::owner(&row), row.due_ms(), None);
        for table in V::TABLES {
            self.ledger.remove(*table, row.identity(), row.amount(*table));
        }
        Some(row)
    }

    /// Removes the row that is due first, among those of the identity that has the most.
    pub(crate) fn evict(&mut self, table: Table)
    where
        K: Default,
    {
        if let Some(key) = self.next_to_evict(table) {
            self.remove(&key);
        }
    }

    /// The row that [`SideTable::evict`] would remove.
    pub(crate) fn next_to_evict(&self, table: Table) -> Option<K>
    where
        K: Default,
    {
        self.first_of(&self.ledger.largest(table, self.len()))
    }

    /// The row of an identity that is due first, if [`Row::IS_BY_IDENTITY`]. The default key must be the lowest one.
    pub(crate) fn first_of(&self, identity: &Identity) -> Option<K>
    where
        K: Default,
    {
        let (owner, _, key) = self.due_by_identity.range((identity.clone(), 0, K::default())..).next()?;
        (owner == identity).then(|| key.clone())
    }

    /// Changes a row, if it exists.
    pub(crate) fn update<T>(&mut self, key: &K, change: impl FnOnce(&mut V) -> T) -> Option<T> {
        let row = self.rows.get_mut(key)?;
        let before = row.due_ms();
        let result = change(row);
        let after = row.due_ms();
        let owner = Self::owner(row);
        self.reindex(key, owner, before, after);
        Some(result)
    }

    fn reindex(&mut self, key: &K, owner: Option<Identity>, before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        move_entry(&mut self.due, before, after, &|due_ms| (due_ms, key.clone()));
        // The constant keeps this kind of set from being compiled for the other tables.
        if V::IS_BY_IDENTITY
            && let Some(owner) = owner
        {
            move_entry(&mut self.due_by_identity, before, after, &|due_ms| (owner.clone(), due_ms, key.clone()));
        }
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.due.first().map(|(due_ms, _)| *due_ms)
    }

    /// The rows that are due, earliest first.
    pub(crate) fn all_due(&self, now_ms: u64) -> impl Iterator<Item = &K> {
        self.due.iter().take_while(move |(due_ms, _)| *due_ms <= now_ms).map(|(_, key)| key)
    }

    /// The rows that are due: the earliest of each identity, beginning with the identity after this one, then the next
    /// of each.
    pub(crate) fn due_in_turns<'a>(
        &'a self,
        now_ms: u64,
        after: &Identity,
    ) -> impl Iterator<Item = (&'a Identity, &'a K)> + use<'a, K, V>
    where
        K: Default,
    {
        let rows_from =
            |identity: &Identity, due_ms| self.due_by_identity.range((identity.clone(), due_ms, K::default())..);
        // For each identity, a cursor that starts at its earliest row.
        let mut turns = VecDeque::new();
        let has_due_rows = self.all_due(now_ms).next().is_some();
        let mut next_row = if has_due_rows { self.due_by_identity.first() } else { None };
        while let Some((identity, ..)) = next_row {
            turns.push_back((identity, rows_from(identity, 0)));
            next_row = rows_from(identity, u64::MAX).find(|(owner, ..)| owner != identity);
        }
        let served_last = turns.partition_point(|(identity, _)| *identity <= after);
        turns.rotate_left(served_last);
        std::iter::from_fn(move || {
            // An identity keeps its turn for as long as it has rows that are due.
            while let Some((identity, mut rows)) = turns.pop_front() {
                if let Some((owner, due_ms, key)) = rows.next()
                    && owner == identity
                    && *due_ms <= now_ms
                {
                    turns.push_back((identity, rows));
                    return Some((identity, key));
                }
            }
            None
        })
    }

    pub(crate) fn first_due(&self, now_ms: u64) -> Option<K> {
        self.all_due(now_ms).next().cloned()
    }
}

/// Moves the entry of a row from one due time to another. It is compiled for each type of key, not for each table.
#[inline(never)]
fn move_entry<E: Ord>(set: &mut BTreeSet<E>, before: Option<u64>, after: Option<u64>, entry: &dyn Fn(u64) -> E) {
    if let Some(due_ms) = before {
        set.remove(&entry(due_ms));
    }
    if let Some(due_ms) = after {
        set.insert(entry(due_ms));
    }
}

/// A side table of any type, for writing and restoring its records.
pub(crate) trait Records {
    /// See [`Row::LETTER`].
    fn letter(&self) -> u8;
    /// The records that changed since the last call, in key order.
    fn take_changes(&mut self) -> Vec<Change>;
    /// All records, in key order.
    fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)>;
    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord>;
}

/// How the keys of a table's records begin.
pub(crate) const fn key_prefix(letter: u8) -> [u8; 3] {
    [prefix::QUEUE, Kind::Job.letter(), letter]
}

#[inline(never)]
pub(crate) fn record_key(letter: u8, key: &impl Serialize) -> Vec<u8> {
    [&key_prefix(letter), record::encode(key).as_slice()].concat()
}

impl<K, V> Records for SideTable<K, V>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Row + Serialize + DeserializeOwned,
{
    fn letter(&self) -> u8 {
        V::LETTER
    }

    fn take_changes(&mut self) -> Vec<Change> {
        self.rows.take_changes(|key| record_key(V::LETTER, key), record::encode)
    }

    fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.rows.records(|key| record_key(V::LETTER, key), record::encode)
    }

    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let row_key: K = record::decode(key, &key[key_prefix(V::LETTER).len()..])?;
        let row: V = record::decode(key, value)?;
        self.index(&row_key, &row);
        let is_new = self.rows.restore(row_key, row);
        stored::check_is_new(key, is_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestRow(Identity, u64);

    impl Row for TestRow {
        const LETTER: u8 = b'z';
        const TABLES: &[Table] = &[Table::Tombstones];
        const IS_BY_IDENTITY: bool = true;

        fn due_ms(&self) -> Option<u64> {
            Some(self.1)
        }

        fn identity(&self) -> &Identity {
            &self.0
        }
    }

    #[test]
    fn the_identity_with_the_most_rows_loses_the_one_that_is_due_first() {
        let mut table = SideTable::<u64, TestRow>::default();
        for (key, identity, due_ms) in [(1, "", 1), (2, "a", 2), (3, "b", 9), (4, "b", 7), (5, "b", 8)] {
            table.insert(key, TestRow(Identity::named(identity), due_ms));
        }
        table.evict(Table::Tombstones);
        assert_eq!(Vec::from_iter(table.all_due(9).copied()), [1, 2, 5, 3]);
    }
}
