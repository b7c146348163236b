//! Each identity's quota of fill leases.
//!
//! A home keeps a million of them for all identities, and does not know who has which. So the node that hands a lease
//! to a client counts it, until the client uses it here, the node takes it back, or it expires.

use std::collections::{BTreeMap, BTreeSet};

use trine_protocol::placement::hash;
use trine_protocol::{Error, ErrorCode};
use trine_runtime::mutex::Mutex;

/// Leases of one identity on one node. Twenty identities on three nodes stay below the limit of a home.
const FILL_LEASES_MAX: usize = 16_384;

/// The leases of one identity, by the hash of their keys.
#[derive(Debug, Default)]
struct Leases {
    until_us: BTreeMap<u64, u64>,
    by_end: BTreeSet<(u64, u64)>,
}

impl Leases {
    fn remove(&mut self, key: u64) {
        if let Some(until_us) = self.until_us.remove(&key) {
            self.by_end.remove(&(until_us, key));
        }
    }
}

/// The leases of all identities.
#[derive(Debug, Default)]
pub(super) struct FillLeases(Mutex<BTreeMap<String, Leases>>);

impl FillLeases {
    /// Counts a lease that was just granted.
    pub(super) fn add(&self, identity: &str, key: &str, now_us: u64, lease_ms: u32) -> Result<(), Error> {
        let (mut all, key) = (self.0.lock(), hash(key.as_bytes()));
        let leases = all.entry(identity.to_owned()).or_default();
        leases.remove(key);
        while let Some(&(_, expired)) = leases.by_end.first().filter(|(until_us, _)| *until_us <= now_us) {
            leases.remove(expired);
        }
        if leases.until_us.len() >= FILL_LEASES_MAX {
            let why =
                format!("'{identity}' has {FILL_LEASES_MAX} fill leases on this node, as many as it may: use them");
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(1_000));
        }
        let until_us = now_us + u64::from(lease_ms) * 1_000;
        leases.until_us.insert(key, until_us);
        leases.by_end.insert((until_us, key));
        Ok(())
    }

    /// Stops counting a lease that is used or taken back.
    pub(super) fn remove(&self, identity: &str, key: &str) {
        if let Some(leases) = self.0.lock().get_mut(identity) {
            leases.remove(hash(key.as_bytes()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_has_a_quota_of_fill_leases_until_it_uses_them_or_they_expire() {
        let leases = FillLeases::default();
        (0..FILL_LEASES_MAX).for_each(|key| leases.add("a", &key.to_string(), 0, 5).unwrap());
        assert!(leases.add("a", "more", 0, 5).unwrap_err().message.starts_with("'a' has 16384 fill leases"));
        assert_eq!([leases.add("b", "more", 0, 5), leases.add("a", "7", 0, 5)], [Ok(()), Ok(())]);
        leases.remove("a", "7");
        assert_eq!(leases.add("a", "more", 0, 5), Ok(()));
        assert!(leases.add("a", "late", 4_999, 5).is_err() && leases.add("a", "late", 5_000, 5).is_ok());
    }
}
