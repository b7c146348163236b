//! Each identity's quota of the rights to fill cache keys.
//!
//! A home keeps a million of them for all identities, and does not know who has which. So the node that hands a right
//! to a client counts it, until the client uses it here, the node takes it back, or its lease ends.

use std::collections::{BTreeMap, BTreeSet};

use trine_protocol::placement::hash;
use trine_protocol::{Error, ErrorCode};

use crate::mutex::Mutex;

/// Rights of one identity on one node. Twenty identities on three nodes leave a home room.
const FILL_RIGHTS_MAX: usize = 16_384;

/// The rights of one identity, by the hash of their keys.
#[derive(Debug, Default)]
struct Rights {
    until_us: BTreeMap<u64, u64>,
    by_end: BTreeSet<(u64, u64)>,
}

impl Rights {
    fn remove(&mut self, key: u64) {
        if let Some(until_us) = self.until_us.remove(&key) {
            self.by_end.remove(&(until_us, key));
        }
    }
}

/// The rights of all identities.
#[derive(Debug, Default)]
pub(super) struct FillRights(Mutex<BTreeMap<String, Rights>>);

impl FillRights {
    /// Counts a right that was just granted.
    pub(super) fn add(&self, identity: &str, key: &str, now_us: u64, lease_ms: u32) -> Result<(), Error> {
        let (mut all, key) = (self.0.lock(), hash(key.as_bytes()));
        let rights = all.entry(identity.to_owned()).or_default();
        rights.remove(key);
        while let Some(&(_, expired)) = rights.by_end.first().filter(|(until_us, _)| *until_us <= now_us) {
            rights.remove(expired);
        }
        if rights.until_us.len() >= FILL_RIGHTS_MAX {
            let why =
                format!("'{identity}' has {FILL_RIGHTS_MAX} rights to fill on this node, as many as it may: use them");
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(1_000));
        }
        let until_us = now_us + u64::from(lease_ms) * 1_000;
        rights.until_us.insert(key, until_us);
        rights.by_end.insert((until_us, key));
        Ok(())
    }

    /// Stops counting a right that is used or taken back.
    pub(super) fn remove(&self, identity: &str, key: &str) {
        if let Some(rights) = self.0.lock().get_mut(identity) {
            rights.remove(hash(key.as_bytes()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_has_a_quota_of_the_rights_to_fill_until_it_uses_them_or_they_expire() {
        let rights = FillRights::default();
        (0..FILL_RIGHTS_MAX).for_each(|key| rights.add("a", &key.to_string(), 0, 5).unwrap());
        assert!(rights.add("a", "more", 0, 5).unwrap_err().message.starts_with("'a' has 16384 rights"));
        assert_eq!([rights.add("b", "more", 0, 5), rights.add("a", "7", 0, 5)], [Ok(()), Ok(())]);
        rights.remove("a", "7");
        assert_eq!(rights.add("a", "more", 0, 5), Ok(()));
        assert!(rights.add("a", "late", 4_999, 5).is_err() && rights.add("a", "late", 5_000, 5).is_ok());
    }
}
