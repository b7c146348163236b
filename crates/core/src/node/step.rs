//! The state of one call of [`Replica::handle`](crate::node::Replica::handle).

use std::collections::VecDeque;
use std::sync::Arc;

use crate::cache::{Batch, JournalRecord, Proposal, ToHome, ToNode, WriteId};
use crate::ids::{NodeId, Now};

use crate::node::effect::Effects;
use crate::node::message::GroupMessage;

/// The effects so far, and messages that are still to be delivered within this node.
#[derive(Debug, Default)]
pub(crate) struct Step {
    pub(crate) now: Now,
    pub(crate) effects: Effects,
    pub(crate) journal: Vec<JournalRecord>,
    /// Bus messages that are not delivered yet.
    pub(crate) to_home: VecDeque<ToHome>,
    pub(crate) to_node: VecDeque<(NodeId, ToNode)>,
    pub(crate) propose: VecDeque<Proposal>,
    pub(crate) batches: VecDeque<(WriteId, Batch)>,
}

impl Step {
    pub(crate) fn new(now: Now) -> Self {
        Self { now, ..Self::default() }
    }

    /// Whether no bus message and no proposal is left.
    pub(crate) fn is_quiet(&self) -> bool {
        self.to_home.is_empty() && self.to_node.is_empty() && self.propose.is_empty() && self.batches.is_empty()
    }

    pub(crate) fn send(&mut self, to: NodeId, message: GroupMessage) {
        self.effects.send.push((to, Arc::new(message)));
    }
}
