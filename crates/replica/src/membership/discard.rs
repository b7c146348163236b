//! Frees the disk and the memory of a group that has moved to other nodes.
//!
//! Raft allows that once the removal is committed. This node also waits until the group has had all its copies elsewhere
//! for a while, so that a move which is undone at once needs no new snapshot.

use trine_primitives::record;

use crate::group::Group;
use crate::machine::DISCARDED_KEY;
use crate::membership::Membership;
use crate::step::Step;

impl Membership {
    pub(crate) fn discard_if_moved_away(&mut self, group: &mut Group, step: &Step, is_writing: bool) {
        // A node that is short of space makes its other groups refuse writes, so it does not wait. Neither does one
        // that is nearly full, which would otherwise shed more groups than it has to.
        let node = group.setup.node;
        let is_nearly_full = group.roster.table.as_ref().is_some_and(|table| table.marks.nearly_full.contains(&node));
        let is_urgent = is_nearly_full || group.shortages.contains_key(&node);
        if !group.raft.can_discard_state() || !is_placed_elsewhere(group, is_urgent) {
            self.moved_away_us = None;
            return;
        }
        let since_us = *self.moved_away_us.get_or_insert(step.now.mono_us);
        let is_due = is_urgent || step.now.mono_us >= since_us + group.setup.timing.calm_us;
        if is_due && !is_writing {
            group.raft.discard_state();
        }
    }
}

/// Once there is a table, every node can read what follows from a discarded state.
pub(super) fn allow_discarding(group: &mut Group) {
    if group.roster.table.is_some() {
        group.raft.set_empty_state(record::encode_records([(DISCARDED_KEY, &[1_u8][..])].into_iter()));
    }
}

fn is_placed_elsewhere(group: &Group, may_lack_copy: bool) -> bool {
    let Some(table) = &group.roster.table else { return false };
    let group_id = group.setup.group;
    let is_changing = table.is_outdated || table.moving.is_some_and(|moving| moving.group == group_id);
    let nodes = table.nodes_of(group_id, true);
    let lacks_copy = table.copies.contains_key(&group_id) || nodes.iter().any(|node| table.dead.contains(node));
    !is_changing && !nodes.contains(&group.setup.node) && (may_lack_copy || !lacks_copy)
}
