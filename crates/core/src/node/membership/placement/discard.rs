//! Frees the disk and the memory of a group that has moved to other nodes.
//!
//! Raft allows that once the removal is committed. This node also waits until the group has had all its copies elsewhere
//! for a while, so that a move which is undone at once needs no new snapshot.

use crate::node::machine::DISCARDED_KEY;
use crate::node::{Replica, Step};
use crate::record;

impl Replica {
    /// Whether this node has a state of the group, even an outdated one.
    pub fn has_state(&self) -> bool {
        self.member.machine.applied().index > 0 && !self.member.machine.is_discarded
    }

    /// Once there is a table, every node can read what follows from a discarded state.
    pub(crate) fn allow_discarding(&mut self) {
        if self.roster.table.is_some() {
            self.member.raft.set_empty_state(record::encode_records([(DISCARDED_KEY, &[1_u8][..])].into_iter()));
        }
    }

    pub(crate) fn discard_if_moved_away(&mut self, step: &Step) {
        // A node that is short of space makes its other groups refuse writes, so it does not wait.
        let is_urgent = self.shortages.contains_key(&self.setup.node);
        if !self.member.raft.can_discard_state() || !self.is_placed_elsewhere(is_urgent) {
            self.upkeep.moved_away_us = None;
            return;
        }
        let since_us = *self.upkeep.moved_away_us.get_or_insert(step.now.mono_us);
        let is_due = is_urgent || step.now.mono_us >= since_us + self.setup.timing.calm_us;
        let is_writing = !self.writes.are_durable() || self.member.checkpoints.is_in_flight();
        if is_due && !is_writing {
            self.member.raft.discard_state();
        }
    }

    fn is_placed_elsewhere(&self, may_lack_copy: bool) -> bool {
        let Some(table) = &self.roster.table else { return false };
        let group = self.setup.group;
        let is_changing = table.is_outdated || table.moving.is_some_and(|moving| moving.group == group);
        let nodes = table.nodes_of(group, true);
        let lacks_copy = table.copies.contains_key(&group) || nodes.iter().any(|node| table.dead.contains(node));
        !is_changing && !nodes.contains(&self.setup.node) && (may_lack_copy || !lacks_copy)
    }
}
