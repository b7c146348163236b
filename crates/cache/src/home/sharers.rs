//! The directory as a table: whole entries for the keys with a request or a right to fill, and 16 bytes for each key
//! that only has copies.
//!
//! An *idle* key has a bit for each node with a copy. The lease of the copy, and a bound on the number of its request,
//! are kept once for the node. The bound may be too high, which costs an invalidation that was not needed.
//!
//! A *held* key has no copy and no request, except the hold of a batch. It gets a whole entry when a request meets it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::Arc;

use trine_base::ids::NodeId;

use super::directory::{DirectoryEntry, Sharer, Transaction};
use super::redis::CopiedValue;

/// The keys that a home knows more about than the log does.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Directory {
    active: BTreeMap<String, DirectoryEntry>,
    idle: BTreeMap<Box<str>, Idle>,
    /// The keys of a batch share their transaction.
    held: BTreeMap<Arc<str>, Arc<Transaction>>,
    /// The values of idle keys that main memory does not tell: absences, and those in Redis.
    copied: BTreeMap<Box<str>, CopiedValue>,
    /// The meaning of each bit.
    bits: Vec<Bit>,
    /// Counts the leases that the bits have stood for.
    generation: u32,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Idle {
    sharers: u64,
    /// When the bits were set.
    generation: u32,
    /// The bit of the node that was told that it has the only copy.
    exclusive: Option<u8>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Bit {
    node: NodeId,
    /// The node's newest lease with a copy, and the highest request under it.
    copy: Sharer,
    /// A bit that was set before this generation is of an earlier lease.
    since: u32,
}

impl Directory {
    pub(super) fn len(&self) -> usize {
        self.active.len() + self.idle.len() + self.held.len()
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.active.contains_key(key) || self.idle.contains_key(key) || self.is_held(key)
    }

    pub(super) fn is_held(&self, key: &str) -> bool {
        self.held.contains_key(key)
    }

    /// Holds a key. Returns false, and changes nothing, if the directory has the key.
    pub(super) fn hold(&mut self, key: &Arc<str>, hold: &Arc<Transaction>) -> bool {
        if self.active.contains_key(&**key) || self.idle.contains_key(&**key) {
            return false;
        }
        let Entry::Vacant(place) = self.held.entry(Arc::clone(key)) else { return false };
        place.insert(Arc::clone(hold));
        true
    }

    /// Forgets a held key. Returns false if it has a whole entry.
    pub(super) fn release(&mut self, key: &str) -> bool {
        self.held.remove(key).is_some()
    }

    /// The keys that may have copies or requests.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.active.keys().map(String::as_str).chain(self.idle.keys().map(|key| &**key))
    }

    /// The first idle key after this one, or else the first of all.
    pub(super) fn next_idle(&self, after: &str) -> Option<&str> {
        let later = self.idle.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        later.chain(&self.idle).next().map(|(key, _)| &**key)
    }

    /// The entry of a key that is neither idle nor held.
    pub(super) fn get(&self, key: &str) -> Option<&DirectoryEntry> {
        self.active.get(key)
    }

    pub(super) fn get_mut(&mut self, key: &str) -> Option<&mut DirectoryEntry> {
        self.active.get_mut(key)
    }

    /// The entry of any key.
    pub(super) fn view(&self, key: &str) -> Option<Cow<'_, DirectoryEntry>> {
        let idle = || self.idle.get(key).map(|idle| Cow::Owned(self.unfold(*idle, self.copied.get(key).copied())));
        let held = || self.held.get(key).map(|hold| Cow::Owned(entry_of(hold)));
        self.active.get(key).map(Cow::Borrowed).or_else(idle).or_else(held)
    }

    /// The entry of any key, or a new one. It stays whole until [`Directory::settle`].
    pub(super) fn entry(&mut self, key: &str) -> &mut DirectoryEntry {
        let woken = self.idle.remove(key).map(|idle| (idle, self.copied.remove(key)));
        let woken = woken.map(|(idle, copied)| self.unfold(idle, copied));
        let woken = woken.or_else(|| self.held.remove(key).as_deref().map(entry_of));
        self.active.entry(key.to_owned()).or_insert_with(|| woken.unwrap_or_default())
    }

    /// A key has no request any more. `in_redis`: main memory may not have the value that its copies have.
    pub(super) fn settle(&mut self, key: &str, in_redis: bool) {
        let Some((key, mut entry)) = self.active.remove_entry(key) else { return };
        if entry.fill_right.is_none()
            && let Some(idle) = self.fold(&entry)
        {
            if idle.sharers == 0 {
                return;
            }
            if let Some(copied) = entry.copied.filter(|copied| in_redis || copied.is_absence()) {
                self.copied.insert(key.as_str().into(), copied);
            }
            self.idle.insert(key.into_boxed_str(), idle);
        } else {
            // The room for requests would take more memory than the rest of the entry.
            entry.waiting.shrink_to_fit();
            self.active.insert(key, entry);
        }
    }

    /// None if there are more nodes than bits.
    fn fold(&mut self, entry: &DirectoryEntry) -> Option<Idle> {
        let (mut sharers, mut exclusive) = (0, None);
        for (node, copy) in &entry.sharers {
            let place = self.bits.iter().position(|bit| bit.node == *node).unwrap_or(self.bits.len());
            let mask = 1_u64.checked_shl(place as u32)?;
            match self.bits.get_mut(place) {
                None => self.bits.push(Bit { node: *node, copy: *copy, since: 0 }),
                Some(bit) if copy.lease < bit.copy.lease => continue,
                Some(bit) if copy.lease == bit.copy.lease => bit.copy.request = bit.copy.request.max(copy.request),
                Some(bit) => {
                    self.generation += 1;
                    (bit.copy, bit.since) = (*copy, self.generation);
                }
            }
            sharers |= mask;
            exclusive = exclusive.or((entry.exclusive == Some(*node)).then_some(place as u8));
        }
        Some(Idle { sharers, generation: self.generation, exclusive })
    }

    fn unfold(&self, idle: Idle, copied: Option<CopiedValue>) -> DirectoryEntry {
        let is_set = |(place, bit): &(usize, &Bit)| idle.sharers >> place & 1 == 1 && idle.generation >= bit.since;
        let sharers: BTreeMap<NodeId, Sharer> =
            self.bits.iter().enumerate().filter(is_set).map(|(_, bit)| (bit.node, bit.copy)).collect();
        let exclusive = idle.exclusive.map(|place| self.bits[usize::from(place)].node);
        let exclusive = exclusive.filter(|node| sharers.contains_key(node));
        DirectoryEntry { sharers, exclusive, copied, ..DirectoryEntry::default() }
    }
}

fn entry_of(hold: &Transaction) -> DirectoryEntry {
    DirectoryEntry { transaction: Some(Box::new(hold.clone())), ..DirectoryEntry::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(directory: &mut Directory, key: &str, node: &str, lease: u64, request: u64) {
        directory.entry(key).sharers.insert(node.parse().unwrap(), Sharer { lease, request });
        directory.settle(key, false);
    }

    fn sharers(directory: &Directory, key: &str) -> Vec<(String, u64, u64)> {
        let entry = directory.view(key).unwrap();
        entry.sharers.iter().map(|(node, copy)| (node.to_string(), copy.lease, copy.request)).collect()
    }

    #[test]
    fn a_bit_counts_only_under_its_lease_and_never_understates_a_request() {
        let mut directory = Directory::default();
        share(&mut directory, "a", "n1", 1, 5);
        share(&mut directory, "a", "n2", 2, 3);
        share(&mut directory, "b", "n1", 1, 9);
        assert_eq!(sharers(&directory, "a"), [("n1".into(), 1, 9), ("n2".into(), 2, 3)]);
        share(&mut directory, "c", "n1", 3, 1);
        assert_eq!(sharers(&directory, "a"), [("n2".into(), 2, 3)]);
        assert_eq!(sharers(&directory, "c"), [("n1".into(), 3, 1)]);
        assert_eq!((directory.active.len(), size_of::<Idle>()), (0, 16));
    }

    #[test]
    fn a_node_beyond_the_bits_keeps_its_whole_entry() {
        let mut directory = Directory::default();
        (0..=64).for_each(|node| share(&mut directory, "a", &format!("n{node}"), node, 1));
        assert_eq!((sharers(&directory, "a").len(), directory.active.len()), (65, 1));
    }
}
