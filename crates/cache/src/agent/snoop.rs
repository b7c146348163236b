//! The home's snoops: they ask a node to drop a copy, or to hand over an owned line.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::LineState;

use super::slot::State;
use super::{Agent, AgentTurn};
use crate::memory::WriteDone;
use crate::message::{OwnerMark, Snooped, ToHome};

impl Agent {
    /// Another node reads.
    pub(super) fn snoop_read(
        &mut self,
        turn: &mut AgentTurn<'_>,
        transaction: u64,
        key: &str,
        owner: Option<OwnerMark>,
    ) {
        if let Some(owner) = owner {
            return self.snoop_owner(turn, transaction, key, owner);
        }
        match self.lines.state_mut(key) {
            Some(State::Clean(clean)) if clean.state != LineState::S => {
                let before = if clean.state == LineState::M { "M" } else { "E" };
                clean.state = LineState::S;
                self.history.note(key, before, "S");
                self.publish(turn, key);
            }
            Some(State::Writing(writing)) if writing.may_keep == LineState::M => writing.may_keep = LineState::S,
            _ => {}
        }
        // The reader waits only for a line that was granted in M.
        if transaction != 0 {
            self.acknowledge(turn, transaction, key, Snooped::Clean);
        }
    }

    /// Another node writes.
    pub(super) fn snoop_invalidate(
        &mut self,
        turn: &mut AgentTurn<'_>,
        transaction: u64,
        key: &str,
        owner: Option<OwnerMark>,
    ) {
        if let Some(owner) = owner {
            return self.snoop_owner(turn, transaction, key, owner);
        }
        if let Some(slot) = self.lines.get_mut(key) {
            match &mut slot.state {
                State::Clean(_) if bugs::has(Bug::InvalidationOnlyAcknowledged) => {}
                State::Clean(_) => {
                    turn.out.retract(key);
                    self.set(key, State::Invalid);
                }
                State::Reading(reading) => {
                    // The fill on its way may be older than the write: operations that come from now on may not use it.
                    if reading.poisoned_through == 0 {
                        reading.usable = reading.usable.max(slot.waiting.len());
                    }
                    reading.poisoned_through = reading.request;
                }
                State::Leaving(leaving) => {
                    mark(Rare::CopyPoisoned);
                    leaving.poisoned = true;
                }
                // The grant of the line may be on its way, and be older than the other node's write.
                State::Writing(writing) => writing.may_keep = LineState::I,
                State::Invalid | State::Owned(_) => {}
            }
        }
        self.acknowledge(turn, transaction, key, Snooped::Gone);
        self.serve_waiting(turn, key);
    }

    /// The home asks for the line that this node owns by the log.
    fn snoop_owner(&mut self, turn: &mut AgentTurn<'_>, transaction: u64, key: &str, owner: OwnerMark) {
        match self.lines.state(key) {
            Some(State::Owned(owned)) if owned.epoch == owner.epoch => self.leave(turn, key, Some(transaction)),
            Some(State::Leaving(leaving)) if leaving.epoch == owner.epoch => {
                mark(Rare::WriteBackCrossesSnoop);
                self.answer_snoop(turn, key, transaction);
            }
            Some(State::Writing(writing)) if writing.write == owner.write => {
                // The grant was lost or is late: the write is done, and another node wants the line already.
                mark(Rare::GrantCrossesSnoop);
                self.answer_write(turn, key, Ok(WriteDone { epoch: owner.epoch, sum: owner.sum, steps: None }));
                self.acknowledge(turn, transaction, key, Snooped::Clean);
                self.serve_waiting(turn, key);
            }
            // This node has nothing newer than the entry that began the ownership, which main memory has.
            _ => self.acknowledge(turn, transaction, key, Snooped::Clean),
        }
    }

    pub(super) fn acknowledge(&mut self, turn: &mut AgentTurn<'_>, transaction: u64, key: &str, snooped: Snooped) {
        let request = self.next_request();
        turn.out.to_home.push(ToHome::SnoopAck {
            request,
            transaction,
            key: key.to_owned(),
            tag: self.valid_tag(turn.now_us).unwrap_or_default(),
            snooped,
            incarnation: self.incarnation,
        });
    }
}
