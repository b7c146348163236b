//! A side table: a map with a record for each row, and with the rows that wait for a time in the order of that time.
//! The table also counts the rows that each identity pays for.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeBounds;

use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_base::ledger::{Identity, Ledger, Table};
use trine_base::record::{self, BadRecord, Change, prefix};

use crate::store::stored::Kind;
use crate::store::tracked::Tracked;

/// A row of a side table.
pub(crate) trait Row {
    /// The shared tables that it counts in.
    const TABLES: &[Table] = &[];
    /// Whether the rows of each identity have an order of their own: see [`Timed::evict`] and [`Timed::due_in_turns`].
    const IS_BY_IDENTITY: bool = false;

    /// When the row needs to be handled, if ever.
    fn due_ms(&self) -> Option<u64> {
        None
    }

    /// Who pays for it. [`Timed::update`] must change neither this nor its amounts.
    fn identity(&self) -> &Identity {
        Identity::NOBODY
    }

    /// How much it counts in one of its tables.
    fn amount(&self, _: Table) -> usize {
        1
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Timed<K, V> {
    rows: Tracked<K, V>,
    due: BTreeSet<(u64, K)>,
    /// The same for each identity, if [`Row::IS_BY_IDENTITY`].
    due_by_identity: BTreeSet<(Identity, u64, K)>,
    pub(crate) ledger: Ledger,
}

impl<K, V> Default for Timed<K, V> {
    fn default() -> Self {
        Self {
            rows: Tracked::default(),
            due: BTreeSet::new(),
            due_by_identity: BTreeSet::new(),
            ledger: Ledger::default(),
        }
    }
}

impl<K: Ord + Clone, V: Row> Timed<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key)
    }

    /// [`Timed::get`] for a key that allocates, which an empty table saves.
    pub(crate) fn find(&self, key: impl FnOnce() -> K) -> Option<&V> {
        if self.len() == 0 { None } else { self.get(&key()) }
    }

    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        self.rows.range(range)
    }

    pub(crate) fn insert(&mut self, key: K, row: V) {
        self.remove(&key);
        self.index(&key, &row);
        self.rows.insert(key, row);
    }

    fn index(&mut self, key: &K, row: &V) {
        self.reindex(key, Self::owner(row), None, row.due_ms());
        V::TABLES.iter().for_each(|table| self.ledger.add(*table, row.identity(), row.amount(*table)));
    }

    fn owner(row: &V) -> Option<Identity> {
        V::IS_BY_IDENTITY.then(|| row.identity().clone())
    }

    #[inline]
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        if self.len() == 0 { None } else { self.remove_row(key) }
    }

    fn remove_row(&mut self, key: &K) -> Option<V> {
        let row = self.rows.remove(key)?;
        self.reindex(key, Self::owner(&row), row.due_ms(), None);
        V::TABLES.iter().for_each(|table| self.ledger.remove(*table, row.identity(), row.amount(*table)));
        Some(row)
    }

    /// Removes the row that is due first, among those of the identity that has the most.
    pub(crate) fn evict(&mut self, table: Table)
    where
        K: Default,
    {
        if let Some(key) = self.first_of(self.ledger.largest(table, self.len()), K::default()) {
            self.remove(&key);
        }
    }

    /// The row of an identity that is due first, if [`Row::IS_BY_IDENTITY`]. No key is below `lowest`.
    pub(crate) fn first_of(&self, identity: Identity, lowest: K) -> Option<K> {
        let first = self.due_by_identity.range((identity.clone(), 0, lowest)..).next();
        first.filter(|(of, ..)| *of == identity).map(|(_, _, key)| key.clone())
    }

    /// Changes a row, if it exists.
    pub(crate) fn update<T>(&mut self, key: &K, change: impl FnOnce(&mut V) -> T) -> Option<T> {
        let row = self.rows.get_mut(key)?;
        let before = row.due_ms();
        let result = change(row);
        let (owner, after) = (Self::owner(row), row.due_ms());
        self.reindex(key, owner, before, after);
        Some(result)
    }

    fn reindex(&mut self, key: &K, owner: Option<Identity>, before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        if let Some(due_ms) = before {
            self.due.remove(&(due_ms, key.clone()));
        }
        self.due.extend(after.map(|due_ms| (due_ms, key.clone())));
        let Some(owner) = owner else { return };
        if let Some(due_ms) = before {
            self.due_by_identity.remove(&(owner.clone(), due_ms, key.clone()));
        }
        self.due_by_identity.extend(after.map(|due_ms| (owner, due_ms, key.clone())));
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
        let from = |identity: &Identity, due_ms| self.due_by_identity.range((identity.clone(), due_ms, K::default())..);
        let first = self.all_due(now_ms).next().and(self.due_by_identity.first());
        let firsts = std::iter::successors(first, |(last, ..)| from(last, u64::MAX).find(|row| row.0 != *last));
        let mut turns: VecDeque<_> = firsts.map(|(identity, ..)| (identity, from(identity, 0))).collect();
        turns.rotate_left(turns.partition_point(|(identity, _)| *identity <= after));
        std::iter::from_fn(move || {
            loop {
                let (identity, mut rows) = turns.pop_front()?;
                if let Some((.., key)) = rows.next().filter(|row| row.0 == *identity && row.1 <= now_ms) {
                    turns.push_back((identity, rows));
                    return Some((identity, key));
                }
            }
        })
    }

    pub(crate) fn first_due(&self, now_ms: u64) -> Option<K> {
        self.all_due(now_ms).next().cloned()
    }
}

/// The records of a side table with a letter, in the order of their keys.
pub(crate) trait Records {
    fn is_empty(&self) -> bool;
    fn take_changes(&mut self, letter: u8) -> Vec<Change>;
    fn records(&self, letter: u8) -> Vec<(Vec<u8>, Vec<u8>)>;
    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord>;
}

pub(crate) fn record_key(letter: u8, key: &impl Serialize) -> Vec<u8> {
    [&[prefix::QUEUE, Kind::Job.letter(), letter], record::encode(key).as_slice()].concat()
}

impl<K, V> Records for Timed<K, V>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Row + Serialize + DeserializeOwned,
{
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn take_changes(&mut self, letter: u8) -> Vec<Change> {
        self.rows.take_changes(|key| record_key(letter, key), record::encode)
    }

    fn records(&self, letter: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.rows.records(|key| record_key(letter, key), record::encode)
    }

    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let (name, row): (K, V) = (record::decode(key, &key[3..])?, record::decode(key, value)?);
        self.index(&name, &row);
        let twice = || BadRecord::new(key, "the record is there twice");
        self.rows.restore(name, row).then_some(()).ok_or_else(twice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Kept(Identity, u64);

    impl Row for Kept {
        const TABLES: &[Table] = &[Table::Endings];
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
        let mut table = Timed::<u64, Kept>::default();
        for (key, identity, due_ms) in [(1, "", 1), (2, "a", 2), (3, "b", 9), (4, "b", 7), (5, "b", 8)] {
            table.insert(key, Kept(Identity::named(identity), due_ms));
        }
        table.evict(Table::Endings);
        assert_eq!(Vec::from_iter(table.all_due(9).copied()), [1, 2, 5, 3]);
    }
}
