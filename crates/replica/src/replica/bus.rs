//! Routes the messages of the cache's snoop bus between this node's agent, the home (if this node leads) and other nodes.

use std::sync::Arc;

use trine_cache::{Agent, AgentTurn, BusMessage, CacheOperation, ToHome, ToNode, WatchStep};
use trine_primitives::ids::NodeId;

use crate::handoff::ToRequests;
use crate::message::GroupMessage;
use crate::replica::Replica;
use crate::step::Step;

impl Replica {
    /// Runs the agent, and passes on what follows.
    pub(super) fn with_agent(&mut self, step: &mut Step, act: impl FnOnce(&mut Agent, &mut AgentTurn<'_>)) {
        self.cache.with_agent(step, self.requests.sequences(), act);
        self.pass_on(step);
    }

    /// Runs the bus until nothing more follows, but leaves raft's output for later.
    pub(super) fn settle_bus(&mut self, step: &mut Step) {
        loop {
            self.follow_leader(step);
            self.deliver_bus(step);
            if let Some(leadership) = self.role.leadership_mut() {
                leadership.propose_for_home(&mut self.group, step);
                self.pass_on(step);
            } else if !step.is_quiet() {
                // These have ended with the term of their home.
                step.bus.propose.clear();
                step.bus.batches.clear();
            }
            self.serve_watches(step);
            if step.is_quiet() {
                break;
            }
        }
    }

    /// Handles a bus message from another node.
    pub(super) fn bus(&mut self, step: &mut Step, from: NodeId, message: BusMessage) {
        match message {
            BusMessage::ToHome(message) => self.hand_to_home(step, from, message),
            BusMessage::ToNode(message) => {
                // The number of a round is the instant at which it was sent.
                if let ToNode::Registered { round, .. } | ToNode::Renewed { round, .. } = message {
                    self.health.leader_answered(step.now.mono_us.saturating_sub(round));
                }
                self.hand_to_node(step, from, message);
            }
        }
    }

    fn hand_to_home(&mut self, step: &mut Step, from: NodeId, message: ToHome) {
        self.role.hand_to_home(&self.group, step, from, message);
        self.pass_on(step);
    }

    fn hand_to_node(&mut self, step: &mut Step, from: NodeId, mut message: ToNode) {
        self.group.learn_leader(step.now, from, &message);
        self.requests.note_expiry_in(&mut message);
        self.with_agent(step, |agent, turn| agent.handle(turn, message));
    }

    /// Does all that is due for the watched keys.
    fn serve_watches(&mut self, step: &mut Step) {
        while let Some(next) = self.cache.next_for_watches(step.now, self.requests.next_id()) {
            match next {
                WatchStep::Answer(answers) => {
                    for (id, result) in answers {
                        step.hand_off(ToRequests::Finish { id, result });
                    }
                    self.pass_on(step);
                }
                WatchStep::Poll(key) => {
                    let read_id = self.requests.insert_watch_read(Arc::clone(&key), step.now.mono_us);
                    self.with_agent(step, |agent, turn| agent.operation(turn, read_id, &key, CacheOperation::Get));
                }
            }
        }
    }

    /// Delivers the messages between agent and home, on this node or to others.
    fn deliver_bus(&mut self, step: &mut Step) {
        loop {
            if let Some(message) = step.bus.to_home.pop_front() {
                let message = self.cache.pass_copies(step, message);
                self.pass_on(step);
                let Some(message) = message else { continue };
                let is_held_back = matches!(message, ToHome::Register { .. })
                    && !self.health.may_register(self.group.setup.timing.cache.lease_us);
                match self.group.home_node() {
                    Some(home) if home == self.group.setup.node => self.hand_to_home(step, home, message),
                    Some(_) if is_held_back => {}
                    Some(home) => step.send(home, GroupMessage::Bus(BusMessage::ToHome(message))),
                    None => {}
                }
            } else if let Some((node, message)) = step.bus.to_node.pop_front() {
                if node == self.group.setup.node {
                    self.hand_to_node(step, node, message);
                } else {
                    step.send(node, GroupMessage::Bus(BusMessage::ToNode(message)));
                }
            } else {
                return;
            }
        }
    }
}
