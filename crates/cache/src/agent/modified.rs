//! The line that a write-through leaves in M, if it asks for that. `home::modified` has the home's side.
//!
//! Main memory has the value, so the line is a clean one: it is evicted and invalidated like any other, and its next
//! write goes to the home. A client sees the same states as after a write-back. Another node's read turns M into S,
//! and a request to write it back, or a pause of the writes, turns it into E.

use trine_primitives::ids::Index;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::LineState;

use super::slot::{Clean, State};
use super::{Agent, AgentTurn};
use crate::memory::WriteDone;
use crate::message::{LeaseTag, WriteId};

/// The fields of a [`ToNode::Modified`](crate::ToNode::Modified), without the key.
#[derive(Clone, Copy)]
pub(super) struct LineGrant {
    pub(super) write: WriteId,
    pub(super) tag: LeaseTag,
    pub(super) epoch: Index,
}

impl Agent {
    /// The write is done, and the node may keep its line.
    pub(super) fn line_granted(&mut self, turn: &mut AgentTurn<'_>, key: &str, grant: LineGrant) {
        let Some(State::Writing(writing)) = self.lines.state(key) else { return };
        if writing.write != grant.write {
            return;
        }
        let state = if self.lease.tag() == Some(grant.tag) { writing.may_keep } else { LineState::I };
        let value = writing.mutation.line_after(grant.epoch);
        self.answer_write(turn, key, Ok(WriteDone { epoch: grant.epoch, sum: None, steps: None }));
        if let Some(value) = value
            && state != LineState::I
        {
            mark(Rare::WriteKeepsLine);
            let clean = Clean { state, value, writer: Some(self.node), until_us: u64::MAX, expires_us: u64::MAX };
            self.keep_copy(turn, key, clean);
            if matches!(self.lines.state(key), Some(State::Clean(clean)) if clean.state == LineState::M) {
                self.lines.schedule(key, Some(turn.now_us + self.config.dirty_us_max / 2));
            }
        }
        self.serve_waiting(turn, key);
    }

    /// Turns a clean line in M into E.
    pub(super) fn settle_line(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        if let Some(State::Clean(clean)) = self.lines.state_mut(key)
            && clean.state == LineState::M
        {
            clean.state = LineState::E;
            self.history.note(key, "M", "E");
            self.publish(turn, key);
        }
    }
}
