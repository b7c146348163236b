//! The id of one restore, from which the new cluster gets its own id and the beginning of its log.
//!
//! The same file may be restored twice, and clients may still hold what the first of the two clusters gave them. So the
//! second one has another id, and its log begins at a later index. Tokens, sessions and receipts are numbered by the
//! index; therefore none of them repeats, and later tokens are greater.
//!
//! ```text
//!   id of the restore:   seconds since 2020 | random          32 bits each
//!   first index:         seconds since 2020 | 15 random bits  if the backup's own index is not above that
//! ```
//!
//! # Caveats
//! - Tokens grow from one restore to the next only if the machines' clocks do. They never repeat either way, up to
//!   32,768 entries a second.
//! - A batch uses an id for each of its messages. So ids may repeat if the first cluster took more than 32,768 messages
//!   a second on average. A receipt does not, because it has a token too.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use trine_core::ids::Index;

use super::FileDigest;

/// 2020-01-01 in seconds since 1970.
const EPOCH_S: u64 = 1_577_836_800;
/// Bits of the index below the seconds.
const ENTRY_BITS: u32 = 15;

/// The id of one restore. All nodes of the new cluster are restored under the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreId(u64);

impl RestoreId {
    /// The id of a restore that begins at this time, in milliseconds since 1970.
    pub fn new(now_ms: u64, random: u32) -> Self {
        let seconds = (now_ms / 1_000).saturating_sub(EPOCH_S).min(u64::from(u32::MAX));
        Self(seconds << 32 | u64::from(random))
    }

    /// The id of the cluster that this restore makes from a file.
    pub fn cluster_id(self, digest: &FileDigest) -> u64 {
        derive(Sha256::new().chain_update(b"trine restore\0").chain_update(digest).chain_update(self.0.to_be_bytes()))
    }

    /// The index at which the new cluster's log begins, for a group whose backup ends at `index`.
    pub fn first_index(self, index: Index) -> Index {
        let random = self.0 & ((1 << ENTRY_BITS) - 1);
        index.max(self.0 >> 32 << ENTRY_BITS) + random
    }
}

impl FromStr for RestoreId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
        id.map(Self)
            .ok_or_else(|| format!("'{text}' is not the id of a restore: expected 16 hexadecimal digits or 'new'"))
    }
}

impl fmt::Display for RestoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The id of the cluster if a file is restored without an id: the same each time.
pub fn cluster_id(digest: &FileDigest) -> u64 {
    derive(Sha256::new().chain_update(b"trine restore\0").chain_update(digest))
}

fn derive(hash: Sha256) -> u64 {
    let derived = hash.finalize();
    let (first, _) = derived.split_at(8);
    u64::from_be_bytes(first.try_into().expect("8 of 32 bytes")).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn two_restores_of_a_file_share_neither_cluster_nor_numbers() {
        let now_ms = 1_790_000_000_000;
        let first = RestoreId::new(now_ms, 7);
        let (same_second, later) = (RestoreId::new(now_ms, 9), RestoreId::new(now_ms + DAY_MS, 3));
        for other in [same_second, later] {
            assert_ne!(other.cluster_id(&[1; 32]), first.cluster_id(&[1; 32]));
            assert_ne!(other.first_index(500), first.first_index(500));
        }
        assert_ne!(first.cluster_id(&[1; 32]), first.cluster_id(&[2; 32]));
        // The first cluster made 20,000 entries a second for a day.
        assert!(later.first_index(500) > first.first_index(500) + 20_000 * 86_400);
        assert!(later.first_index(1 << 46) >= 1 << 46, "the index never falls");
        assert!(RestoreId::new(u64::MAX, u32::MAX).first_index(0) < 1 << 48);
        assert!(RestoreId::new(0, 1).first_index(500) > 500, "a clock that is not set");
    }

    #[test]
    fn an_id_is_read_as_it_is_printed() {
        let id = RestoreId::new(1_790_000_000_000, 7);
        assert_eq!(id.to_string().parse(), Ok(id));
        for text in ["", "7", "new", "00000000000000zz"] {
            assert!(text.parse::<RestoreId>().is_err(), "{text}");
        }
    }
}
