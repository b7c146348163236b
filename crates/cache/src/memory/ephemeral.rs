//! Values that end with the grant of a lock.
//!
//! The expiry of such a value stands for its grant, so cells, records and the indexes by expiry need nothing more. Once
//! the grant has ended, the value counts as expired, and the home removes it like any other.
//!
//! # Invariants
//! - Which grants have ended follows from the locks. So it is not stored, and no entry's result depends on it.
//!
//! # Caveats
//! - Nodes serve their copies until the removal reaches them.
//! - Two grants of the same entry have the same expiry once in 2^31 times.

use std::collections::BTreeSet;

use super::Memory;
use crate::clocks::EPHEMERAL_BASE;

type ByExpiry = BTreeSet<(u64, String)>;

/// The expiry of the values that end with this grant. It has the token's low bits, so that no choice of a name matches
/// an earlier grant.
pub(crate) fn expiry_of_grant(lock: &str, token: u64) -> u64 {
    let hash = xxhash_rust::xxh3::xxh3_64_with_seed(lock.as_bytes(), token);
    // The token goes above 31 bits of the hash.
    EPHEMERAL_BASE | (token << 31) | (hash >> 33)
}

fn keys_with(index: &ByExpiry, expiry: u64) -> impl Iterator<Item = &String> {
    index.range((expiry, String::new())..).take_while(move |(own, _)| *own == expiry).map(|(_, key)| key)
}

impl Memory {
    /// Says whether the current entry follows the rules of feature level 5. A batch then keeps a value ephemeral if it
    /// writes under the value's grant, and Redis is told which values are ephemeral.
    pub fn set_keeps_grants(&mut self, keeps: bool) {
        self.keeps_grants = keeps;
    }

    /// Notes that nobody holds a lock under this token any more.
    pub fn grant_ended(&mut self, lock: &str, token: u64) {
        let expiry = expiry_of_grant(lock, token);
        if self.is_expiry_used(expiry) {
            self.ended_grants.insert(expiry);
        }
    }

    /// The expiries of the ephemeral values whose grant is not among `grants`, the active ones.
    pub fn ended_among<'a>(&self, grants: impl Iterator<Item = (&'a str, u64)>) -> BTreeSet<u64> {
        let values = self.indexes().into_iter().flat_map(|index| index.range((EPHEMERAL_BASE, String::new())..));
        let mut ended: BTreeSet<u64> = values.map(|(expiry, _)| *expiry).collect();
        if !ended.is_empty() {
            for (lock, token) in grants {
                ended.remove(&expiry_of_grant(lock, token));
            }
        }
        ended
    }

    /// The keys in an index whose grant has ended.
    pub(super) fn outliving_grants<'a>(&'a self, index: &'a ByExpiry) -> impl Iterator<Item = &'a String> {
        self.ended_grants.iter().flat_map(|expiry| keys_with(index, *expiry))
    }

    /// Forgets a grant that has ended, once the last of its values is removed.
    pub(super) fn forget_expiry(&mut self, expiry: u64) {
        if self.ended_grants.contains(&expiry) && !self.is_expiry_used(expiry) {
            self.ended_grants.remove(&expiry);
        }
    }

    fn is_expiry_used(&self, expiry: u64) -> bool {
        self.indexes().into_iter().any(|index| keys_with(index, expiry).next().is_some())
    }

    fn indexes(&self) -> [&ByExpiry; 2] {
        [&self.expiring, &self.redis.expiring]
    }
}
