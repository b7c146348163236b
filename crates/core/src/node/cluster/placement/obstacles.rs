//! What stands in the way of single moves: a lack of room, and earlier failures.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GroupId, NodeId};

use super::Space;

/// The default has no obstacle.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    /// What each node has left, if it is known.
    pub(super) spare: BTreeMap<NodeId, Space>,
    pub(super) sizes: BTreeMap<GroupId, Space>,
    /// The copies that need no further room, because they exist or were reserved.
    pub(super) housed: BTreeSet<(GroupId, NodeId)>,
    /// The copies that have turned out not to fit, whatever the sizes say.
    pub(super) too_large: BTreeSet<(GroupId, NodeId)>,
    /// How many moves of a group have failed in a row. Other groups go first, so that it cannot starve them.
    pub(super) failures: BTreeMap<GroupId, u32>,
}

impl Obstacles {
    pub(super) fn has_room(&self, group: GroupId, node: NodeId) -> bool {
        let fits =
            self.sizes.get(&group).zip(self.spare.get(&node)).is_none_or(|(size, spare)| {
                size.memory_bytes <= spare.memory_bytes && size.disk_bytes <= spare.disk_bytes
            });
        !self.too_large.contains(&(group, node)) && (fits || self.housed.contains(&(group, node)))
    }

    /// Sets room aside for a copy that is about to be made.
    pub(super) fn reserve(&mut self, group: GroupId, node: NodeId) {
        if self.housed.insert((group, node))
            && let Some((size, spare)) = self.sizes.get(&group).zip(self.spare.get_mut(&node))
        {
            spare.memory_bytes = spare.memory_bytes.saturating_sub(size.memory_bytes);
            spare.disk_bytes = spare.disk_bytes.saturating_sub(size.disk_bytes);
        }
    }
}
