//! What stands in the way of single moves: a lack of room, and earlier failures.
//!
//! Both watermarks count the room above a node's reserve, on the disk and in memory. A node gets groups only below the
//! lower one, and sheds them above the upper one. The gap between the two keeps a group from moving back and forth.
//!
//! A group's size is that of its messages and values, plus 64 bytes for each message. An automatic move must leave the
//! group half as much room to grow as the tightest of its other copies has. A drain uses a smaller node only if no
//! other can take the group.
//!
//! After a failed move, the other groups go first. A node that ran out of room is tried again after `--dead-after`, or
//! in a drain after 30 s, times the number of failures.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{GroupId, NodeId};

use super::{Reason, Space};

const GIB: u64 = 1 << 30;
/// So much room for growth is enough, however much the other copies have.
const GROWTH_MAX: Space = Space { memory_bytes: 2 * GIB, disk_bytes: 32 * GIB };

/// A node's room above its reserves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// What is free of it.
    pub spare: Space,
    /// All of it; 0 if that is unknown.
    pub size: Space,
}

impl Capacity {
    /// What is free at the lower watermark. The cap is for a large disk that mostly holds other data.
    fn lower_mark(self) -> Space {
        self.size.map(|bytes| (bytes / 100 * 15).min(6 * GIB))
    }

    /// What is free at the upper watermark.
    fn upper_mark(self) -> Space {
        self.size.map(|bytes| (bytes / 100 * 10).min(4 * GIB))
    }

    pub(super) fn is_nearly_full(self) -> bool {
        !self.spare.covers(self.upper_mark())
    }
}

impl Space {
    fn map(self, change: impl Fn(u64) -> u64) -> Self {
        self.zip(self, |bytes, _| change(bytes))
    }

    fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            memory_bytes: combine(self.memory_bytes, other.memory_bytes),
            disk_bytes: combine(self.disk_bytes, other.disk_bytes),
        }
    }

    fn covers(self, needed: Self) -> bool {
        self.memory_bytes >= needed.memory_bytes && self.disk_bytes >= needed.disk_bytes
    }
}

/// The default has no obstacle.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    /// The room of each node, if it is known.
    pub(super) capacities: BTreeMap<NodeId, Capacity>,
    /// The nodes that have less than their reserve.
    pub(super) short: BTreeSet<NodeId>,
    pub(super) sizes: BTreeMap<GroupId, Space>,
    /// The copies that need no further room, because they exist or were reserved.
    pub(super) housed: BTreeSet<(GroupId, NodeId)>,
    /// The copies that have turned out not to fit, whatever the sizes say.
    pub(super) too_large: BTreeSet<(GroupId, NodeId)>,
    /// The nodes that have just shed a group, and have not measured the effect yet.
    pub(super) relieved: BTreeSet<NodeId>,
    /// How many moves of a group have failed in a row. Other groups go first, so that it cannot starve them.
    pub(super) failures: BTreeMap<GroupId, u32>,
}

impl Obstacles {
    /// Whether a copy is not known to fail.
    pub(super) fn may_attempt(&self, group: GroupId, node: NodeId) -> bool {
        !self.too_large.contains(&(group, node)) && !self.short.contains(&node)
    }

    /// What a copy would still take on a node.
    fn size_on(&self, group: GroupId, node: NodeId) -> Space {
        if self.housed.contains(&(group, node)) {
            Space::default()
        } else {
            self.sizes.get(&group).copied().unwrap_or_default()
        }
    }

    /// Whether a copy fits above the node's reserve.
    pub(super) fn fits(&self, group: GroupId, node: NodeId) -> bool {
        let size = self.size_on(group, node);
        self.may_attempt(group, node) && self.capacities.get(&node).is_none_or(|capacity| capacity.spare.covers(size))
    }

    /// Whether the watermarks allow a move. One that is not urgent must leave the node below the lower one.
    pub(super) fn has_room(&self, group: GroupId, node: NodeId, reason: Reason) -> bool {
        let size = self.size_on(group, node);
        let allows = |capacity: &Capacity| {
            let (size, mark) = match reason {
                Reason::Repair | Reason::Drain => (size, capacity.upper_mark()),
                Reason::Room | Reason::Spread => (size, capacity.lower_mark()),
                // Files take more than their contents, and this may be the node that has shed the group.
                Reason::Balance => (size.map(|bytes| bytes.saturating_add(bytes / 2)), capacity.lower_mark()),
            };
            capacity.spare.covers(capacity.lower_mark()) && capacity.spare.covers(size.zip(mark, u64::saturating_add))
        };
        bugs::has(Bug::MoveIgnoresRoom)
            || (self.may_attempt(group, node) && self.capacities.get(&node).is_none_or(allows))
    }

    /// Whether the group could grow on the node at least half as much as on the tightest of `others`. Otherwise its
    /// backlog would fill that node first, and stop the node's other groups too.
    pub(super) fn lets_grow(&self, group: GroupId, node: NodeId, others: impl Iterator<Item = NodeId>) -> bool {
        let others = Vec::from_iter(others.filter_map(|other| self.capacities.get(&other)));
        // A copy on a nearly full node is about to move, so it counts only if there is no other.
        let are_all_full = others.iter().all(|other| other.is_nearly_full());
        let others = others.iter().filter(|other| are_all_full || !other.is_nearly_full());
        let tightest = others.map(|other| other.spare).reduce(|one, other| one.zip(other, u64::min));
        let Some((tightest, capacity)) = tightest.zip(self.capacities.get(&node)) else { return true };
        let growth = tightest.zip(GROWTH_MAX, |spare, max| (spare / 2).min(max));
        capacity.spare.covers(growth.zip(self.size_on(group, node), u64::saturating_add))
            || bugs::has(Bug::MoveIgnoresGrowth)
            || bugs::has(Bug::MoveIgnoresRoom)
    }

    /// Sets room aside for a copy that is about to be made.
    pub(super) fn reserve(&mut self, group: GroupId, node: NodeId) {
        let size = self.size_on(group, node);
        self.housed.insert((group, node));
        if let Some(capacity) = self.capacities.get_mut(&node) {
            capacity.spare = capacity.spare.zip(size, u64::saturating_sub);
        }
    }
}
