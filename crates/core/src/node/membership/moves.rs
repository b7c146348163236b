//! Keeps the addresses in the list of nodes up to date.
//!
//! A node's own flags give its addresses. If the list differs, the node keeps reporting them to the leader of group 0
//! until the list agrees. No node reports for another, so an outdated flag of a peer moves nothing back.
//!
//! # Caveats
//! - Below feature level [`level::ADDRESS_CHANGES`] the list stays as it is. Nodes then know each other's addresses
//!   from their handshakes alone.

use crate::ids::NodeId;
use crate::{level, record};

use crate::node::machine::command::Command;
use crate::node::membership::roster::Addresses;
use crate::node::message::GroupMessage;
use crate::node::{Replica, Step};

impl Replica {
    /// Reports this node's addresses to the leader of group 0, if the list of nodes has others.
    pub(crate) fn tick_moves(&mut self, step: &mut Step) {
        let own = self.member.raft.replica();
        if self.setup.group.0 != 0 || step.now.mono_us < self.upkeep.moved_us {
            return;
        }
        let Some(addresses) = &self.setup.addresses else { return };
        if self.roster.replica(own.node) != Some(own) || !self.is_move(own.node, addresses) {
            return;
        }
        let Some((leader, _)) = self.leader() else { return };
        let addresses = addresses.clone();
        self.upkeep.moved_us = step.now.mono_us + self.setup.timing.resend_us;
        if leader == own.node {
            self.hear_of_move(step, own.node, addresses);
        } else {
            step.send(leader, GroupMessage::Moved(Box::new(addresses)));
        }
    }

    /// Proposes a node's new addresses.
    pub(crate) fn hear_of_move(&mut self, step: &Step, node: NodeId, addresses: Addresses) {
        if self.setup.group.0 == 0 && self.is_move(node, &addresses) {
            // If this node does not lead, or its log is full, the moved node reports again.
            let _ = self.member.raft.propose(step.now, record::encode(&Command::Move(node, addresses)).into());
        }
    }

    fn is_move(&self, node: NodeId, to: &Addresses) -> bool {
        let is_elsewhere = self.roster.nodes.get(&node).is_some_and(|listed| !listed.is_at(to));
        self.roster.version > 0 && self.roster.level() >= level::ADDRESS_CHANGES && is_elsewhere && to.check().is_ok()
    }
}
