//! The clients with a copy of each key, and when the values of these copies expire.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default)]
pub(super) struct HoldersByKey {
    keys: BTreeMap<String, Copied>,
    /// The keys that expire, until their holders are told.
    expiring: BTreeSet<(u64, String)>,
}

#[derive(Clone, Debug, Default)]
struct Copied {
    clients: BTreeSet<u64>,
    until_us: u64,
}

impl HoldersByKey {
    pub(super) fn contains_key(&self, key: &str) -> bool {
        self.keys.contains_key(key)
    }

    pub(super) fn clients(&self, key: &str) -> impl Iterator<Item = &u64> {
        self.keys.get(key).into_iter().flat_map(|copied| &copied.clients)
    }

    /// Notes a copy of a value that may expire at that instant. All copies of a key have the same value.
    pub(super) fn insert(&mut self, key: &str, client: u64, until_us: u64) {
        let copied = self.keys.entry(key.to_owned()).or_default();
        copied.clients.insert(client);
        if until_us < u64::MAX {
            self.expiring.remove(&(std::mem::replace(&mut copied.until_us, until_us), key.to_owned()));
            self.expiring.insert((until_us, key.to_owned()));
        }
    }

    pub(super) fn remove(&mut self, key: &str, client: u64) {
        let is_last = |copied: &mut Copied| copied.clients.remove(&client) && copied.clients.is_empty();
        if self.keys.get_mut(key).is_some_and(is_last)
            && let Some((key, copied)) = self.keys.remove_entry(key)
        {
            self.expiring.remove(&(copied.until_us, key));
        }
    }

    /// The first expiry of which the holders are not told.
    pub(super) fn next_expiry_us(&self) -> u64 {
        self.expiring.first().map_or(u64::MAX, |(until_us, _)| *until_us)
    }

    /// The keys of each client that expire by that instant. The caller tells the clients.
    pub(super) fn take_expiring(&mut self, by_us: u64) -> BTreeMap<u64, Vec<String>> {
        let mut by_client = BTreeMap::<u64, Vec<String>>::new();
        while self.next_expiry_us() <= by_us
            && let Some((_, key)) = self.expiring.pop_first()
        {
            self.clients(&key).for_each(|client| by_client.entry(*client).or_default().push(key.clone()));
        }
        by_client
    }
}
