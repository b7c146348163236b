//! Keeps the addresses in the list of nodes up to date.
//!
//! A node's own flags give its addresses. If the list differs, the node keeps reporting them to the leader of group 0
//! until the list agrees. No node reports for another, so an outdated flag of a peer moves nothing back.

use trine_primitives::ids::NodeId;
use trine_primitives::record;

use crate::cluster::roster::Addresses;
use crate::group::Group;
use crate::machine::command::Command;
use crate::membership::Membership;
use crate::message::GroupMessage;
use crate::step::Step;

impl Membership {
    /// Reports this node's addresses to the leader of group 0, if the list of nodes has others.
    pub(super) fn tick_moves(&mut self, group: &mut Group, step: &mut Step) {
        let own = group.raft.replica();
        if group.setup.group.0 != 0 || step.now.mono_us < self.moved_us {
            return;
        }
        let Some(addresses) = &group.setup.addresses else { return };
        if group.roster.replica(own.node) != Some(own) || !is_move(group, own.node, addresses) {
            return;
        }
        let Some((leader, _)) = group.leader() else { return };
        let addresses = addresses.clone();
        self.moved_us = step.now.mono_us + group.setup.timing.resend_us;
        if leader == own.node {
            hear_of_move(group, step, own.node, addresses);
        } else {
            step.send(leader, GroupMessage::Moved(Box::new(addresses)));
        }
    }
}

/// Proposes a node's new addresses.
pub(crate) fn hear_of_move(group: &mut Group, step: &Step, node: NodeId, addresses: Addresses) {
    if group.setup.group.0 == 0 && is_move(group, node, &addresses) {
        // If this node does not lead, or its log is full, the moved node reports again.
        let _ = group.raft.propose(step.now, record::encode(&Command::Move(node, addresses)).into());
    }
}

fn is_move(group: &Group, node: NodeId, to: &Addresses) -> bool {
    let is_elsewhere = group.roster.nodes.get(&node).is_some_and(|listed| !listed.is_at(to));
    group.roster.version > 0 && is_elsewhere && to.check().is_ok()
}
