//! An agent on its own, for unit tests.

use trine_primitives::ids::{GroupId, Incarnation, NodeId};
use trine_primitives::sequence::Sequences;
use trine_protocol::cache::LineState;

use super::slot::State;
use super::{Agent, AgentOut, AgentTurn};
use crate::{CacheOperation, Config, LeaseTag, ToHome, ToNode, Versioned};

/// The lease that a scene begins with.
pub(super) const TAG: LeaseTag = LeaseTag { term: 1, number: 1 };

/// An agent with a session and a lease, and the time.
pub(super) struct Scene {
    agent: Agent,
    sequences: Sequences,
    pub(super) now_us: u64,
}

impl Scene {
    pub(super) fn new(config: Config) -> Self {
        let agent = Agent::new(GroupId(0), NodeId::numbered(1), Incarnation(1), config, &[]);
        let mut scene = Self { agent, sequences: Sequences::default(), now_us: 1_000_000 };
        scene.sequences.opened(1);
        scene.act(|agent, turn| agent.home_changed(turn, 1));
        let round = scene.now_us;
        scene.act(|agent, turn| agent.handle(turn, ToNode::Registered { tag: TAG, round }));
        scene
    }

    pub(super) fn act(&mut self, act: impl FnOnce(&mut Agent, &mut AgentTurn<'_>)) -> AgentOut {
        let mut out = AgentOut::default();
        let mut turn = AgentTurn { now_us: self.now_us, sequences: &mut self.sequences, out: &mut out };
        act(&mut self.agent, &mut turn);
        out
    }

    /// Reads a key that misses. Returns the home's answer with this value, which the agent has yet to handle.
    pub(super) fn miss(&mut self, key: &str, value: Versioned) -> ToNode {
        let asked = self.act(|agent, turn| agent.operation(turn, 1, key, CacheOperation::Get));
        let [ToHome::BusRd { request, .. }] = asked.to_home[..] else { panic!("{asked:?}") };
        ToNode::Filled {
            request,
            key: key.to_owned(),
            tag: TAG,
            state: LineState::S,
            value,
            writer: None,
            left_ms: None,
        }
    }
}

impl Agent {
    /// The state of a key with its flags, as tests print it.
    pub(crate) fn show(&self, key: &str) -> String {
        let mut words = vec![self.state_name(key)];
        match self.lines.state(key) {
            Some(State::Owned(owned)) => {
                words.extend(owned.is_dirty().then_some("dirty"));
                words.extend((!owned.unflushed.is_empty()).then_some("pending"));
                words.extend(owned.leaving.then_some("leaving"));
            }
            Some(State::Leaving(leaving)) => {
                words.extend(leaving.dirty.then_some("dirty"));
                words.extend(leaving.poisoned.then_some("poisoned"));
            }
            _ => {}
        }
        words.join(" ")
    }
}
