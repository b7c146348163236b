//! A map that has one record for each entry, and remembers which entries changed since their records were written.

use std::collections::BTreeMap;
use std::ops::Deref;

use trine_primitives::record::{self, Change};

/// A `BTreeMap` whose changes can be written as records.
#[derive(Clone, Debug)]
pub(crate) struct Tracked<K, V> {
    map: BTreeMap<K, V>,
    /// The entries that changed, and whether each has a record.
    dirty: BTreeMap<K, bool>,
}

impl<K, V> Default for Tracked<K, V> {
    fn default() -> Self {
        Self { map: BTreeMap::new(), dirty: BTreeMap::new() }
    }
}

/// Reading needs no tracking.
impl<K, V> Deref for Tracked<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<K: Ord + Clone, V> Tracked<K, V> {
    /// An existing entry, marked as changed.
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let value = self.map.get_mut(key)?;
        mark_dirty(&mut self.dirty, key, true);
        Some(value)
    }

    /// The entry, created if it is missing, marked as changed.
    pub(crate) fn or_default(&mut self, key: &K) -> &mut V
    where
        V: Default,
    {
        mark_dirty(&mut self.dirty, key, self.map.contains_key(key));
        self.map.entry(key.clone()).or_default()
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        mark_dirty(&mut self.dirty, &key, self.map.contains_key(&key));
        self.map.insert(key, value);
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.map.remove(key)?;
        mark_dirty(&mut self.dirty, key, true);
        Some(value)
    }

    /// Adds an entry that was read from its record. Returns false if it exists already.
    pub(crate) fn restore(&mut self, key: K, value: V) -> bool {
        self.map.insert(key, value).is_none()
    }

    /// The records that changed since the last call, in key order. That may differ from the order of the entries,
    /// because a key may have the length of a text before the text.
    pub(crate) fn take_changes(&mut self, key: impl Fn(&K) -> Vec<u8>, value: impl Fn(&V) -> Vec<u8>) -> Vec<Change> {
        let encode = |entry: &K| self.map.get(entry).map(&value);
        changes_of(std::mem::take(&mut self.dirty), &key, &encode)
    }

    /// All records, in key order.
    pub(crate) fn records(
        &self,
        key: impl Fn(&K) -> Vec<u8>,
        value: impl Fn(&V) -> Vec<u8>,
    ) -> Vec<(Vec<u8>, Vec<u8>)> {
        sorted_records(&mut self.map.iter().map(|(entry, row)| (key(entry), value(row))))
    }
}

// There are many tables but few types of keys. These functions do not know the type of the values, so that they are not
// compiled for each table.

#[inline(never)]
fn mark_dirty<K: Ord + Clone>(dirty: &mut BTreeMap<K, bool>, key: &K, has_record: bool) {
    if !dirty.contains_key(key) {
        dirty.insert(key.clone(), has_record);
    }
}

#[inline(never)]
fn changes_of<K>(
    dirty: BTreeMap<K, bool>,
    key: &dyn Fn(&K) -> Vec<u8>,
    value: &dyn Fn(&K) -> Option<Vec<u8>>,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for (entry, has_record) in dirty {
        let value = value(&entry);
        if has_record || value.is_some() {
            changes.push(Change { key: key(&entry), value });
        }
    }
    record::sort_changes(&mut changes);
    changes
}

#[inline(never)]
fn sorted_records(records: &mut dyn Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut records = Vec::from_iter(records);
    record::sort_records(&mut records);
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(map: &mut Tracked<u8, u8>) -> Vec<(u8, Option<u8>)> {
        let changes = map.take_changes(|key| vec![*key], |value| vec![*value]);
        changes.into_iter().map(|change| (change.key[0], change.value.map(|value| value[0]))).collect()
    }

    #[test]
    fn what_came_and_went_between_two_checkpoints_is_not_written() {
        let mut map = Tracked::default();
        map.insert(1, 10);
        map.insert(2, 20);
        map.remove(&2);
        assert_eq!(changes(&mut map), [(1, Some(10))]);
        assert_eq!(changes(&mut map), []);
        *map.get_mut(&1).unwrap() = 11;
        map.remove(&9);
        assert!(map.get_mut(&9).is_none());
        assert_eq!(changes(&mut map), [(1, Some(11))]);
        map.remove(&1);
        assert_eq!(changes(&mut map), [(1, None)]);
    }

    #[test]
    fn what_was_read_needs_no_writing() {
        let mut map = Tracked::default();
        assert!(map.restore(1, 10) && !map.restore(1, 11));
        assert_eq!(changes(&mut map), []);
        *map.or_default(&2) += 1;
        assert_eq!(changes(&mut map), [(2, Some(1))]);
    }
}
