//! Identifiers (nodes, groups, replicas) and the times at which things happen. Every module may use this one; it uses
//! no other.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Term of a Raft group.
pub type Term = u64;
/// Position in the log of a Raft group, from 1.
pub type Index = u64;

/// Longest node name, in bytes. With a fixed length, [`NodeId`] is `Copy` and needs no allocation.
pub const NODE_NAME_BYTES_MAX: usize = 16;

/// A node's short name, such as `node1`: 1 to 16 of `a-z`, `0-9` and `-`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeId([u8; NODE_NAME_BYTES_MAX]);

/// The order of the names, in one comparison of numbers.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl NodeId {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).expect("made from ASCII only")
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0[..NODE_NAME_BYTES_MAX - u128::from_be_bytes(self.0).trailing_zeros() as usize / 8]
    }

    /// `node1`, `node2` and so on: the names that `trine up` and the simulator give.
    pub fn numbered(number: usize) -> Self {
        format!("node{number}").parse().expect("a short ASCII name")
    }
}

impl NodeId {
    /// Whether a node may have this name.
    #[inline]
    pub fn is_name(name: &[u8]) -> bool {
        let allowed = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-';
        (1..=NODE_NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(allowed)
    }
}

impl FromStr for NodeId {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        if !Self::is_name(name.as_bytes()) {
            return Err(format!(
                "'{name}' is not a node name: expected 1 to {NODE_NAME_BYTES_MAX} of a-z, 0-9 and '-'"
            ));
        }
        let mut bytes = [0; NODE_NAME_BYTES_MAX];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        Ok(Self(bytes))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        name.parse().map_err(serde::de::Error::custom)
    }
}

/// Number of a Raft group, 0 to groups - 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupId(pub u32);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}", self.0)
    }
}

/// A random number for each new data directory. It tells a node that lost its disk from its earlier life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// A replica of a group: a node with one data directory. Written as `node1` for a node that the cluster was created
/// with, and `node1.00000000000000af`, with the incarnation, for one that joined later.
///
/// A node that lost its disk comes back as a different replica. The promises of the first one do not bind it, and its
/// answers do not count as those of the first one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    /// The node.
    pub node: NodeId,
    /// Its data directory; 0 for a node that the cluster was created with.
    pub incarnation: Incarnation,
}

impl ReplicaId {
    /// The replica of a node that the cluster was created with.
    pub fn founder(node: NodeId) -> Self {
        Self { node, incarnation: Incarnation(0) }
    }

    /// The replica of a node with this data directory. `joins` is false if the cluster was created with both.
    pub fn of(node: NodeId, incarnation: Incarnation, joins: bool) -> Self {
        if joins { Self { node, incarnation } } else { Self::founder(node) }
    }
}

impl FromStr for ReplicaId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((node, life)) = text.split_once('.') else { return Ok(Self::founder(text.parse()?)) };
        let incarnation = u64::from_str_radix(life, 16).ok().filter(|life| *life > 0);
        let incarnation = incarnation.ok_or_else(|| format!("'{text}' is not a replica: expected NAME or NAME.HEX"))?;
        Ok(Self { node: node.parse()?, incarnation: Incarnation(incarnation) })
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.incarnation {
            Incarnation(0) => f.pad(self.node.as_str()),
            Incarnation(life) => write!(f, "{}.{life:016x}", self.node),
        }
    }
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for ReplicaId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ReplicaId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// The current time, as an input of the pure modules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Now {
    /// Microseconds on the node's monotonic clock, which also counts while the machine sleeps. Only differences have a
    /// meaning.
    pub mono_us: u64,
    /// Milliseconds since 1970 on the node's wall clock, which may be wrong. Used for schedules, never for leases.
    pub wall_ms: u64,
}

/// Position and time of a command in its group's log: all that a state machine knows about time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    /// Index of the entry.
    pub index: Index,
    /// Log time of the entry. Leases and visibility timeouts use it.
    pub log_ms: u64,
    /// Elapsed time of the entry: log time plus the outages of all replicas. Delays and times to live use it, leases
    /// never.
    pub elapsed_ms: u64,
    /// The top bits of every token, which a restore sets.
    pub generation: u16,
    /// What tokens add to the index if the cluster was restored, or bootstrapped without one of its founders; otherwise
    /// 0.
    pub token_floor: u64,
}

impl At {
    /// The fencing token for a grant by this entry: the generation in the top 16 bits, the floor plus the index below.
    pub fn token(&self) -> u64 {
        assert!(self.index < 1 << 48, "index {} does not fit a token", self.index);
        (u64::from(self.generation) << 48).saturating_add(self.token_floor + self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_short_lower_case_ascii() {
        for name in ["node1", "a", "sixteen-letters1"] {
            assert_eq!(name.parse::<NodeId>().unwrap().as_str(), name);
        }
        for name in ["", "seventeen-letters", "Node1", "nöde", "a b"] {
            assert!(name.parse::<NodeId>().is_err(), "{name}");
        }
    }

    #[test]
    fn a_replica_is_a_name_and_perhaps_a_life() {
        for text in ["node1", "node1.00000000000000af", "a.ffffffffffffffff"] {
            let id: ReplicaId = text.parse().unwrap();
            assert_eq!(id.to_string(), text);
        }
        assert_eq!("node1".parse(), Ok(ReplicaId::founder(NodeId::numbered(1))));
        for text in ["", ".1", "node1.", "node1.0", "node1.xyz", "node1.1.2"] {
            assert!(text.parse::<ReplicaId>().is_err(), "{text}");
        }
    }
}
