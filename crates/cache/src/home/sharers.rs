//! The directory as a table: whole entries for the keys with a request or a fill lease, and 16 bytes for each key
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

use trine_primitives::ids::NodeId;

use super::directory::{DirectoryEntry, Phase, Sharer, Transaction};
use super::redis::CopiedValue;

/// The keys that a home knows more about than the log does.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Directory {
    active: BTreeMap<String, DirectoryEntry>,
    idle: BTreeMap<Box<str>, Idle>,
    /// The keys of a batch share their transaction.
    held: BTreeMap<Arc<str>, Arc<Transaction>>,
    /// What the copies of idle keys have, where main memory cannot tell: for absences, and for values in Redis.
    copied: BTreeMap<Box<str>, CopiedValue>,
    /// The meaning of each bit.
    bits: Vec<Bit>,
    /// Grows each time that a bit begins to stand for a newer lease of its node.
    generation: u32,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Idle {
    /// Bit `n` stands for a copy at the node of `Directory::bits[n]`.
    sharers: u64,
    /// The directory's generation when the bits were set.
    generation: u32,
    /// The bit of the node that was told that it has the only copy.
    exclusive: Option<u8>,
    /// The bit of the node whose copy may be in M.
    modified: Option<u8>,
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
    pub(super) fn try_hold(&mut self, key: &Arc<str>, hold: &Arc<Transaction>) -> bool {
        if self.active.contains_key(&**key) || self.idle.contains_key(&**key) {
            return false;
        }
        let Entry::Vacant(vacant) = self.held.entry(Arc::clone(key)) else { return false };
        vacant.insert(Arc::clone(hold));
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

    /// The phase of the key's transaction, if the key has a whole entry and a transaction.
    pub(super) fn phase_mut(&mut self, key: &str) -> Option<&mut Phase> {
        let transaction = self.get_mut(key)?.transaction.as_deref_mut()?;
        Some(&mut transaction.phase)
    }

    /// The entry of any key.
    pub(super) fn view(&self, key: &str) -> Option<Cow<'_, DirectoryEntry>> {
        if let Some(entry) = self.active.get(key) {
            return Some(Cow::Borrowed(entry));
        }
        if let Some(idle) = self.idle.get(key) {
            let copied = self.copied.get(key).copied();
            return Some(Cow::Owned(self.unfold(*idle, copied)));
        }
        let hold = self.held.get(key)?;
        Some(Cow::Owned(entry_of(hold)))
    }

    /// The entry of any key, or a new one. It stays whole until [`Directory::settle`].
    pub(super) fn entry(&mut self, key: &str) -> &mut DirectoryEntry {
        let unfolded = if let Some(idle) = self.idle.remove(key) {
            let copied = self.copied.remove(key);
            Some(self.unfold(idle, copied))
        } else {
            let hold = self.held.remove(key);
            hold.as_deref().map(entry_of)
        };
        self.active.entry(key.to_owned()).or_insert_with(|| unfolded.unwrap_or_default())
    }

    /// Shrinks or removes the entry of a key that has no more requests. `in_redis` means that main memory may lack the
    /// value that the key's copies have.
    pub(super) fn settle(&mut self, key: &str, in_redis: bool) {
        let Some((key, mut entry)) = self.active.remove_entry(key) else { return };
        let idle = if entry.fill_lease.is_none() { self.fold(&entry) } else { None };
        let Some(idle) = idle else {
            // The entry stays whole. Its empty queue would take more memory than the rest of it.
            entry.waiting.shrink_to_fit();
            self.active.insert(key, entry);
            return;
        };
        if idle.sharers == 0 {
            return;
        }
        if let Some(copied) = entry.copied
            && (in_redis || copied.is_absence())
        {
            self.copied.insert(key.as_str().into(), copied);
        }
        self.idle.insert(key.into_boxed_str(), idle);
    }

    /// Converts an entry's sharers to bits. None if there are more nodes than bits.
    fn fold(&mut self, entry: &DirectoryEntry) -> Option<Idle> {
        let mut sharers = 0;
        let mut exclusive = None;
        let mut modified = None;
        for (node, copy) in &entry.sharers {
            // A node without a bit gets the next one.
            let index = self.bits.iter().position(|bit| bit.node == *node).unwrap_or(self.bits.len());
            let mask = 1_u64.checked_shl(index as u32)?;
            match self.bits.get_mut(index) {
                None => self.bits.push(Bit { node: *node, copy: *copy, since: 0 }),
                // The node has a newer lease, so it has dropped this copy.
                Some(bit) if copy.lease < bit.copy.lease => continue,
                Some(bit) if copy.lease == bit.copy.lease => bit.copy.request = bit.copy.request.max(copy.request),
                Some(bit) => {
                    // A new lease. The new generation voids this bit in all idle keys, without visiting them.
                    self.generation += 1;
                    bit.copy = *copy;
                    bit.since = self.generation;
                }
            }
            sharers |= mask;
            if entry.exclusive == Some(*node) {
                exclusive = Some(index as u8);
            }
            if entry.modified == Some(*node) {
                modified = Some(index as u8);
            }
        }
        Some(Idle { sharers, generation: self.generation, exclusive, modified })
    }

    /// Builds the whole entry of an idle key, without the copies of earlier leases.
    fn unfold(&self, idle: Idle, copied: Option<CopiedValue>) -> DirectoryEntry {
        let mut sharers = BTreeMap::new();
        let mut exclusive = None;
        let mut modified = None;
        for (index, bit) in self.bits.iter().enumerate() {
            let is_set = idle.sharers & (1 << index) != 0;
            let is_current_lease = idle.generation >= bit.since;
            if is_set && is_current_lease {
                sharers.insert(bit.node, bit.copy);
                if idle.exclusive == Some(index as u8) {
                    exclusive = Some(bit.node);
                }
                if idle.modified == Some(index as u8) {
                    modified = Some(bit.node);
                }
            }
        }
        DirectoryEntry { sharers, exclusive, modified, copied, ..DirectoryEntry::default() }
    }
}

/// Builds the whole entry of a held key.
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
        for node in 0..=64 {
            share(&mut directory, "a", &format!("n{node}"), node, 1);
        }
        assert_eq!((sharers(&directory, "a").len(), directory.active.len()), (65, 1));
    }
}
