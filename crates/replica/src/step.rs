//! The state of one call of [`Replica::handle`](crate::Replica::handle).

use std::collections::VecDeque;
use std::sync::Arc;

use trine_cache::{Batch, JournalRecord, Proposal, ToHome, ToNode, WriteId};
use trine_primitives::ids::{NodeId, Now};
use trine_protocol::{Error, Response};
use trine_queue::Unread;

use crate::answer::{ReplyTo, WithoutBodies};
use crate::effect::{Effects, RequestId};
use crate::handoff::{Handoff, Handoffs, ToBodies, ToRequests};
use crate::message::{Answer, GroupMessage};

/// The effects so far, and messages that are still to be delivered within this node.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) now: Now,
    pub(crate) effects: Effects,
    pub(crate) journal: Vec<JournalRecord>,
    /// How many more bytes of entries a follower may apply.
    pub(crate) apply_bytes_left: usize,
    /// Boxed, and passed on to the next step, because most steps would only create and drop these queues.
    pub(crate) bus: Box<BusQueues>,
    /// Passed on to the next step too.
    pub(crate) handoffs: Handoffs,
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
    pub(crate) fn new(now: Now, bus: Box<BusQueues>, handoffs: Handoffs) -> Self {
        Self { now, effects: Effects::default(), journal: Vec::new(), apply_bytes_left: 0, bus, handoffs }
    }

    /// Whether no bus message and no proposal is left.
    pub(crate) fn is_quiet(&self) -> bool {
        let BusQueues { to_home, to_node, propose, batches } = &*self.bus;
        to_home.is_empty() && to_node.is_empty() && propose.is_empty() && batches.is_empty()
    }

    /// Leaves work for another part, which begins once the caller has returned to the replica.
    pub(crate) fn hand_off(&mut self, handoff: impl Into<Handoff>) {
        self.handoffs.push(handoff.into());
    }

    /// Sends a message to the group's replica on another node.
    pub(crate) fn send(&mut self, to: NodeId, message: GroupMessage) {
        let message = Arc::new(message);
        if self.handoffs.has_new() {
            self.hand_off(Handoff::Send(to, message));
        } else {
            self.effects.send.push((to, message));
        }
    }

    /// Answers a client of this node.
    pub(crate) fn reply(&mut self, client: RequestId, result: Result<Response, Error>) {
        if self.handoffs.has_new() {
            self.hand_off(Handoff::Reply(client, result));
        } else {
            self.effects.reply.push((client, result));
        }
    }

    /// Sends the leader's answer to the node that has the request, which may be this one.
    pub(crate) fn answer(&mut self, (to, id): ReplyTo, result: Result<Response, Error>) {
        match to {
            None => self.hand_off(ToRequests::LeaderAnswered { id, result }),
            Some(node) => self.send(node, GroupMessage::Answer(Box::new(Answer { id, result }))),
        }
    }

    /// Like [`Self::answer`], once the bodies of the answer's messages are read.
    pub(crate) fn answer_with_bodies(&mut self, reply_to: ReplyTo, answer: WithoutBodies) {
        self.hand_off(ToBodies::Answer(reply_to, answer));
    }

    /// Like [`Self::answer`], once the large values of the answer's steps are read.
    pub(crate) fn answer_with_values(&mut self, reply_to: ReplyTo, mut result: Result<Response, Error>) {
        let has_values = result.as_mut().is_ok_and(Unread::is_needed_for);
        match result {
            Ok(response) if has_values => {
                self.answer_with_bodies(reply_to, WithoutBodies::Values(Unread::of(response)))
            }
            result => self.answer(reply_to, result),
        }
    }
}
