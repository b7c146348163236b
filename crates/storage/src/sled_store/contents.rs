//! The size and the checksums of what sled holds.
//!
//! sled's recovery skips the rest of a segment after a damaged record, and goes on with the next segment. So a flipped
//! bit can leave old pages beside the newest pointer, without an error. A checksum of each group's records, stored in
//! every batch that changes them, shows that at the next start.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::keys;

/// A key costs sled about as much time as so many bytes of a value.
const KEY_WEIGHT: u64 = 1024;

/// What it costs to write a key with its value, in bytes.
pub(super) fn weight(key: &[u8], value: &[u8]) -> u64 {
    KEY_WEIGHT + (key.len() + value.len()) as u64
}

/// Follows every key and value that sled gains or loses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// The bytes of all keys and values.
    pub(super) bytes: u64,
    /// The [`weight`] of all keys and values.
    pub(super) weight: u64,
    /// By group and generation: the sum of a hash of each key with its value. A sum of 0 is left out.
    checksums: BTreeMap<(GroupId, u32), u64>,
}

impl Contents {
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.bytes += (key.len() + value.len()) as u64;
        self.weight += weight(key, value);
        self.add_hash(key, hash(key, value));
    }

    pub(super) fn subtract(&mut self, key: &[u8], value: &[u8]) {
        self.bytes = self.bytes.saturating_sub((key.len() + value.len()) as u64);
        self.weight = self.weight.saturating_sub(weight(key, value));
        self.add_hash(key, hash(key, value).wrapping_neg());
    }

    fn add_hash(&mut self, key: &[u8], hash: u64) {
        let Some(owner) = keys::owner(key) else { return };
        let checksum = self.checksums.entry(owner).or_default();
        *checksum = checksum.wrapping_add(hash);
        if *checksum == 0 {
            self.checksums.remove(&owner);
        }
    }

    /// The checksum of one generation of a group, as it is stored.
    pub(super) fn checksum(&self, group: GroupId, generation: u32) -> [u8; 8] {
        self.checksums.get(&(group, generation)).copied().unwrap_or(0).to_be_bytes()
    }
}

fn hash(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}
