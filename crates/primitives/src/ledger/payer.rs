//! The identity that pays for a request, and its quotas.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Fill, Table};

/// One part in so many of each table is for administrators and the cluster itself.
const RESERVE_PARTS: u64 = 10;
/// An identity's default quota is one part in so many.
const QUOTA_PARTS: u64 = 4;

/// The name of an identity of the access file, or nobody. It takes one word, and is stored as its text.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identity(Option<Arc<String>>);

impl Identity {
    /// The identity of things that no identity pays for.
    pub const NOBODY: &'static Self = &Self(None);

    /// The identity with this name; nobody for an empty one.
    pub fn named(name: impl Into<String>) -> Self {
        Self(Some(name.into()).filter(|name| !name.is_empty()).map(Arc::new))
    }

    /// Whether this is no identity.
    pub fn is_nobody(&self) -> bool {
        self.0.is_none()
    }

    /// The name; empty for nobody.
    pub fn as_str(&self) -> &str {
        self.0.as_ref().map_or("", |name| name.as_str())
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for Identity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Identity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::named)
    }
}

/// An identity's part of the access file, as far as the groups need it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Terms {
    /// The identity.
    pub identity: Identity,
    /// It administers the cluster: it may use the reserve, and sees the clients of all identities.
    pub administers: bool,
    /// The quotas that the file sets under `shares`, by the number of their table.
    pub shares: Vec<(u8, u64)>,
    /// The time to live of its new fences that name none; 0 for ever.
    pub fence_ttl_ms: u64,
}

/// Who pays for a request. By default nobody: the cluster itself, or any client of a node without an access file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Payer(Option<Arc<Terms>>);

impl From<Terms> for Payer {
    fn from(terms: Terms) -> Self {
        Self(Some(Arc::new(terms)))
    }
}

impl Payer {
    /// The default.
    pub const NOBODY: &'static Self = &Self(None);

    /// An identity with the default quotas.
    pub fn named(identity: &str) -> Self {
        Terms { identity: Identity::named(identity), ..Terms::default() }.into()
    }

    /// Whether no identity pays.
    pub fn is_nobody(&self) -> bool {
        self.0.is_none()
    }

    /// The identity.
    pub fn identity(&self) -> &Identity {
        self.0.as_ref().map_or(Identity::NOBODY, |terms| &terms.identity)
    }

    /// Whether it may use the reserve.
    pub fn administers(&self) -> bool {
        self.0.as_ref().is_none_or(|terms| terms.administers)
    }

    /// Whether the names of this identity's clients mean something to the payer. Those of other identities do not.
    pub fn knows(&self, identity: &Identity) -> bool {
        identity.is_nobody() || identity == self.identity() || self.administers()
    }

    pub fn fence_ttl_ms(&self) -> u64 {
        self.0.as_ref().map_or(0, |terms| terms.fence_ttl_ms)
    }

    fn configured_quota(&self, table: Table) -> Option<u64> {
        self.0.as_ref()?.shares.iter().find(|(code, _)| *code == table as u8).map(|(_, quota)| *quota)
    }

    /// Whether it has a quota of the table, and not all of it.
    pub fn is_limited_in(&self, table: Table) -> bool {
        !self.administers() || self.configured_quota(table).is_some()
    }

    /// Whether neither the access file nor its role changes its quota of the table.
    pub fn has_default_quota(&self, table: Table) -> bool {
        !self.administers() && self.configured_quota(table).is_none()
    }

    /// How much of a table of this size is not reserved for others.
    pub fn reach(&self, max: u64) -> u64 {
        if self.administers() { max } else { max - max / RESERVE_PARTS }
    }

    /// How much of a table it may have now, if `own` of it is its own.
    ///
    /// By default an identity takes at most half of what the others leave, so any number of them leave room for one more.
    pub fn quota(&self, own: u64, Fill { table, used, max }: Fill) -> u64 {
        let left = self.reach(max).saturating_sub(used.saturating_sub(own));
        match self.configured_quota(table) {
            Some(quota) => quota.min(left),
            None if self.administers() => left,
            None => (max / QUOTA_PARTS).min(left / 2),
        }
    }
}

impl Serialize for Payer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_deref().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Payer {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Option::<Terms>::deserialize(deserializer)?.map(Arc::new)))
    }
}
