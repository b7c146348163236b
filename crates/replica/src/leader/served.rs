//! The deliveries that waiting dequeues of other nodes have in flight.
//!
//! Every replica remembers them, for this race: a leader delivers messages to a dequeue, and dies before it has answered.
//! The dequeue's node has no log of the group, or is far behind, and sends the dequeue to the next leader. That one must
//! answer with the same deliveries, or they would be hidden until their timeout. See also `requests::polls`.

use std::collections::BTreeMap;

use trine_primitives::ids::NodeId;
use trine_protocol::queue::Receipt;
use trine_queue as queue;

use crate::answer::{Delivered, ReplyTo, WithoutBodies};
use crate::group::Group;
use crate::leader::Leadership;
use crate::leader::role::Role;
use crate::machine::command::{Command, Outcome};
use crate::setup::UNDO_US;
use crate::step::Step;

/// The most served messages that a replica remembers. It leaves further ones out.
const SERVED_MESSAGES_MAX: usize = 65_536;
const SWEEP_EVERY_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct ServedPolls {
    /// By the node, and its number for the request.
    served: BTreeMap<(NodeId, u64), Served>,
    served_messages: usize,
    swept_us: u64,
}

#[derive(Debug)]
struct Served {
    queue: String,
    since_us: u64,
    delivered: Delivered,
}

impl Served {
    /// Checks only the first delivery, because deliveries that reached no client all time out together.
    fn is_in_flight(&self, queues: &queue::State) -> bool {
        let first = self.delivered.messages.first().map(|first| Receipt { id: first.id, token: first.token });
        first.is_some_and(|receipt| queues.is_in_flight(&self.queue, receipt))
    }
}

impl ServedPolls {
    /// Notes the deliveries of an entry, if they are for another node.
    pub(super) fn serve(&mut self, (node, id): ReplyTo, queue: &str, delivered: &Delivered, since_us: u64) {
        let Some(node) = node else { return };
        if !delivered.messages.is_empty() && self.served_messages < SERVED_MESSAGES_MAX {
            self.served_messages += delivered.messages.len();
            self.served.insert((node, id), Served { queue: queue.to_owned(), since_us, delivered: delivered.clone() });
        }
    }

    /// The deliveries that the dequeue of another node has in flight.
    pub(super) fn served(&self, (node, id): ReplyTo, queues: &queue::State) -> Option<Delivered> {
        let served = self.served.get(&(node?, id))?;
        if served.is_in_flight(queues) { Some(served.delivered.clone()) } else { None }
    }
}

impl Role {
    /// Forgets the deliveries that have ended, or for which no node will ask any more.
    pub(crate) fn sweep_served(&mut self, group: &Group, now_us: u64, leaderless_us: u64) {
        let polls = &mut self.standby_mut().served;
        if now_us >= polls.swept_us + SWEEP_EVERY_US {
            let is_recent = |served: &Served| served.since_us.max(leaderless_us) + UNDO_US > now_us;
            polls.served.retain(|_, served| is_recent(served) && served.is_in_flight(group.machine.queue()));
            polls.served_messages = polls.served.values().map(|served| served.delivered.messages.len()).sum();
            polls.swept_us = now_us;
        }
    }

    /// Handles the entry of a waiting dequeue that this node did not propose in this term. `is_expected` tells whether
    /// this node's request with an id needs the deliveries with a token.
    pub(super) fn answer_from_log(
        &mut self,
        group: &Group,
        step: &mut Step,
        command: Option<Command>,
        outcome: Outcome,
        is_expected: impl FnOnce(u64, u64) -> bool,
    ) {
        let Some(Command::PollFor(node, id, poll)) = command else { return };
        let Outcome::Polled(Ok(mut answer)) = outcome else { return };
        let Some(delivered) = Delivered::of(&mut answer).filter(|delivered| !delivered.messages.is_empty()) else {
            return;
        };
        let queue = match &*poll {
            queue::Command::Dequeue(dequeue) => &dequeue.queue,
            queue::Command::Receive(receive) => &receive.dequeue.queue,
            _ => return,
        };
        let is_own = node == group.setup.node;
        let reply_to = if is_own { (None, id) } else { (Some(node), id) };
        self.standby_mut().served.serve(reply_to, queue, &delivered, step.now.mono_us);
        let must_answer = if is_own { is_expected(id, delivered.messages[0].token) } else { group.leads() };
        if !must_answer {
            return;
        }
        match self {
            Self::Leader(leadership) => leadership.answer_served(step, reply_to, delivered),
            Self::Follower(_) => step.answer_with_bodies(reply_to, WithoutBodies::Delivered(delivered)),
        }
    }
}

impl Leadership {
    /// Answers a dequeue with the deliveries of an earlier entry, so that it takes no others.
    pub(super) fn answer_served(&mut self, step: &mut Step, reply_to: ReplyTo, delivered: Delivered) {
        self.dequeues.forget_served(reply_to, step.now.mono_us);
        step.answer_with_bodies(reply_to, WithoutBodies::Delivered(delivered));
    }
}
