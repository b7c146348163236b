//! The state of one call of [`Replica::handle`](crate::node::Replica::handle).

use std::collections::VecDeque;
use std::sync::Arc;

use crate::cache::{Batch, JournalRecord, Proposal, ToHome, ToNode, WriteId};
use crate::ids::{NodeId, Now};

use crate::node::effect::Effects;
use crate::node::message::GroupMessage;

/// The effects so far, and messages that are still to be delivered within this node.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) now: Now,
    pub(crate) effects: Effects,
    pub(crate) journal: Vec<JournalRecord>,
    /// Boxed, and passed on to the next step, because most steps would only create and drop these queues.
    pub(crate) bus: Box<BusQueues>,
}

/// Bus messages that are not delivered yet, and what the home has yet to propose.
#[derive(Debug, Default)]
pub(crate) struct BusQueues {
    pub(crate) to_home: VecDeque<ToHome>,
    pub(crate) to_node: VecDeque<(NodeId, ToNode)>,
    pub(crate) propose: VecDeque<Proposal>,
    pub(crate) batches: VecDeque<(WriteId, Batch)>,
}

impl Step {
    pub(crate) fn new(now: Now, bus: Box<BusQueues>) -> Self {
        Self { now, effects: Effects::default(), journal: Vec::new(), bus }
    }

    /// Whether no bus message and no proposal is left.
    pub(crate) fn is_quiet(&self) -> bool {
        let BusQueues { to_home, to_node, propose, batches } = &*self.bus;
        to_home.is_empty() && to_node.is_empty() && propose.is_empty() && batches.is_empty()
    }

    pub(crate) fn send(&mut self, to: NodeId, message: GroupMessage) {
        self.effects.send.push((to, Arc::new(message)));
    }
}
