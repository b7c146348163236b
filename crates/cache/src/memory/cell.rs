//! What main memory knows of a key, as a value of its own. The table has it in a denser form.

use serde::ser::SerializeSeq;
use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::ids::{Incarnation, Index, NodeId};
use trine_primitives::ledger::Identity;
use trine_protocol::cache::Version;

use super::Tier;
use crate::message::{OwnerMark, Versioned, WriteId};

/// The node that may write a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The node.
    pub node: NodeId,
    /// The data directory that its journal is in.
    pub incarnation: Incarnation,
    /// Index of the entry that made it the owner.
    pub epoch: Index,
    /// The write that the entry carried.
    pub write: WriteId,
    /// The write's sum, if it was an addition.
    #[serde(default)]
    pub sum: Option<i64>,
}

impl Owner {
    /// Identifies this ownership in a snoop.
    pub fn mark(&self) -> OwnerMark {
        OwnerMark { epoch: self.epoch, write: self.write, sum: self.sum }
    }
}

/// A key in main memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
pub struct Cell {
    /// The last value written back; older than the owner's, if there is an owner. A blob is empty here.
    pub stored: Versioned,
    /// The node that wrote it.
    pub writer: NodeId,
    /// The node that may write the key.
    pub owner: Option<Owner>,
    /// Redis has the value, if the group uses one. Unless coordination rests on the key, the cell is only a reminder.
    #[serde(default)]
    pub flushed: bool,
    /// Who pays for the key and its value.
    #[serde(default)]
    pub identity: Identity,
    /// The value may be evicted when main memory is full.
    #[serde(default)]
    pub evictable: bool,
    /// The blob that holds a large value. Main memory sets this; a cell with a new value has None.
    #[serde(default)]
    pub blob: Option<BlobRef>,
    /// It is a lock that was taken while Redis was away, or the end of such a lock. Redis may have a user's value with
    /// the same name, so it is told of neither. From feature level 6.
    #[serde(default)]
    pub spares_redis: bool,
}

/// Refers to a blob: a large value that is in the state store's body files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BlobRef {
    /// Its number among the group's blobs.
    pub number: u64,
    /// Its length.
    pub bytes: u64,
}

/// The facts about a cell that need no copy of its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Summary {
    /// The version of the value, or of its deletion.
    pub version: Version,
    /// Bytes of key, value and content type, as main memory counts them.
    pub size: usize,
    /// The value may be evicted.
    pub evictable: bool,
    /// When its turn comes, if it is evictable.
    pub tier: Tier,
    /// False for a deleted key that has an owner, or whose deletion Redis lacks.
    pub has_value: bool,
    /// See [`Versioned::expires_ms`].
    pub expires_ms: u64,
}

impl Cell {
    /// A cell without an owner or marks, which no identity pays for.
    pub fn new(stored: Versioned, writer: NodeId) -> Self {
        let identity = Identity::default();
        Self {
            stored,
            writer,
            owner: None,
            flushed: false,
            identity,
            evictable: false,
            blob: None,
            spares_redis: false,
        }
    }

    /// The length of the value, wherever it is.
    pub fn value_bytes(&self) -> usize {
        match self.blob {
            Some(blob) => blob.bytes as usize,
            None => self.stored.value.as_ref().map_or(0, |value| value.len()),
        }
    }

    /// Bytes of value and content type.
    pub fn bytes(&self) -> usize {
        self.value_bytes() + self.stored.content_type.len()
    }
}

/// Fields are known by their position, and released versions know four. So the record ends with the last later field
/// that does not have its default.
impl Serialize for Cell {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let later = if self.spares_redis {
            4
        } else if self.blob.is_some() {
            3
        } else if self.evictable {
            2
        } else if !self.identity.is_nobody() {
            1
        } else {
            0
        };
        let mut fields = serializer.serialize_seq(Some(4 + later))?;
        fields.serialize_element(&self.stored)?;
        fields.serialize_element(&self.writer)?;
        fields.serialize_element(&self.owner)?;
        fields.serialize_element(&self.flushed)?;
        if later > 0 {
            fields.serialize_element(&self.identity)?;
        }
        if later > 1 {
            fields.serialize_element(&self.evictable)?;
        }
        if later > 2 {
            fields.serialize_element(&self.blob)?;
        }
        if later > 3 {
            fields.serialize_element(&self.spares_redis)?;
        }
        fields.end()
    }
}
