//! Keys whose owner is away: a node wrote them back, and may have the only copy of their newest value.

use serde::{Deserialize, Serialize};

use crate::spec::specs;

/// Lists the owners of one group's keys that cannot be asked for their values. Reads of those keys get `OwnerAway`. Any
/// node forwards the request to the leader of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListOwnersAway {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// Whether the answer names some of the keys. That needs the permission to look at all keys.
    #[serde(default)]
    pub with_keys: bool,
}

/// Answer to [`ListOwnersAway`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OwnersAway {
    /// One item for each node, ordered by name.
    pub owners: Vec<OwnerAway>,
}

/// A node that owns keys and is away, or has lost the disk with which it owned them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OwnerAway {
    /// The node's name.
    pub node: String,
    /// The number of its keys.
    pub keys: u64,
    /// The first three of them, if the request asked for that.
    pub first_keys: Vec<String>,
}

/// Ends the ownerships of a node that has been removed or replaced, like [`super::Evacuate`]. It never touches the keys
/// of a member, so a node that was readmitted under its name keeps what it has written since.
///
/// Errors: `NotReady` while the former member still has a bus lease and can write its keys back, or while a new home
/// waits for the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReleaseKeys {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// Name of the node, 1 to [`crate::limits::NAME_BYTES_MAX`] bytes.
    pub node: String,
    /// The version of the list of nodes in which it is no longer a member. A leader with an older list answers
    /// `NotReady`.
    pub nodes_version: u64,
}

impl ListOwnersAway {
    /// Asks for the owners in this group, and with `with_keys` for some of their keys.
    pub fn new(group: u32, with_keys: bool) -> Self {
        Self { group, with_keys }
    }
}

impl OwnersAway {
    /// The answer with these owners.
    pub fn new(owners: Vec<OwnerAway>) -> Self {
        Self { owners }
    }
}

impl OwnerAway {
    /// The most keys that an answer names of one owner.
    pub const NAMED_MAX: usize = 3;

    /// A node with so many keys.
    pub fn new(node: impl Into<String>, keys: u64, first_keys: Vec<String>) -> Self {
        Self { node: node.into(), keys, first_keys }
    }
}

impl ReleaseKeys {
    /// Releases the keys of this former member in this group.
    pub fn new(group: u32, node: impl Into<String>, nodes_version: u64) -> Self {
        Self { group, node: node.into(), nodes_version }
    }
}

specs! {
    ListOwnersAway { group, with_keys } {
        check: [],
        needs: [Somewhere(NodeMetrics), with_keys.then_some(OnAll(CacheLook, ""))],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ReleaseKeys { group, node, nodes_version } {
        check: [name("node", node)],
        needs: [Somewhere(ClusterChange)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
