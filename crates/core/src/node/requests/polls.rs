//! Makes sure that the deliveries of a waiting dequeue reach its client or return to their queue, even if an answer is
//! lost.
//!
//! The log entry identifies the request, so the request's node can answer the client from its own log. Every other
//! replica remembers the deliveries, so that it can answer a resent request if it leads. That helps a node which has no
//! log of the group, or is far behind.
//!
//! A request may still get several entries. Its client gets the deliveries of one. Those of the others are *spare*, and
//! are given back.
//!
//! # Invariants
//! - The deliveries that answered a request are never spare, however often that answer comes.
//!
//! # Caveats
//! - Both tables are in memory, and keep a row until the group has had a leader for [`UNDO_US`]. Without its row, a
//!   lost delivery returns after its visibility timeout.

use std::collections::BTreeMap;

use trine_protocol::queue::Receipt;
use trine_protocol::{Error, Response};

use super::claim::{Claim, Won};
use super::gone::UNDO_US;
use super::table::{Entry, Kind};
use super::waits::{dequeue_wait_ms, waits_for_lock};
use crate::ids::NodeId;
use crate::node::apply::{Delivered, WithoutBodies};
use crate::node::leader::lock_waits::ReplyTo;
use crate::node::machine::command::{Command, Outcome};
use crate::node::{Replica, Step};
use crate::queue;

/// The most ended dequeues, and the most served messages, that a replica remembers. It leaves further ones out.
const POLLS_KEPT_MAX: usize = 65_536;
const SWEEP_EVERY_US: u64 = 1_000_000;

/// What a replica remembers of the dequeues that have waited.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    /// This node's dequeues that have ended and were sent more than once, by request.
    ended: BTreeMap<u64, Ended>,
    /// The dequeues of other nodes that have deliveries in flight.
    served: BTreeMap<(NodeId, u64), Served>,
    served_messages: usize,
    swept_us: u64,
}

#[derive(Debug)]
struct Ended {
    claim: Claim,
    since_us: u64,
    /// The token of the deliveries in its answer, which all come from one entry.
    token: Option<u64>,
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

/// The deliveries of an answer, and their token.
fn won(claim: &Claim, result: &Result<Response, Error>) -> Option<(u64, Won)> {
    let response = result.as_ref().ok()?;
    let won = claim.clone().won(response)?;
    let (Won::Messages { receipts, .. } | Won::Named { receipts, .. }) = &won else { return None };
    Some((receipts.first()?.token, won))
}

impl Polls {
    /// Notes the answer with which a request ends, if another one may follow.
    pub(super) fn ended(&mut self, id: u64, entry: &Entry, result: &Result<Response, Error>, since_us: u64) {
        if let Kind::Leader(sent) = &entry.kind
            && (sent.sends > 1 || (sent.sends == 1 && result.is_err()))
            && dequeue_wait_ms(&sent.request) > 0
            && self.ended.len() < POLLS_KEPT_MAX
            && let Some(claim) = Claim::of(&sent.request, None)
        {
            let token = won(&claim, result).map(|(token, _)| token);
            self.ended.insert(id, Ended { claim, since_us, token });
        }
    }

    /// Notes the deliveries of an entry, if they are for another node.
    pub(crate) fn serve(&mut self, (node, id): ReplyTo, queue: &str, delivered: &Delivered, since_us: u64) {
        let Some(node) = node else { return };
        if !delivered.messages.is_empty() && self.served_messages < POLLS_KEPT_MAX {
            self.served_messages += delivered.messages.len();
            self.served.insert((node, id), Served { queue: queue.to_owned(), since_us, delivered: delivered.clone() });
        }
    }

    /// The deliveries that the dequeue of another node has in flight.
    pub(crate) fn served(&self, (node, id): ReplyTo, queues: &queue::State) -> Option<Delivered> {
        let served = self.served.get(&(node?, id))?;
        if served.is_in_flight(queues) { Some(served.delivered.clone()) } else { None }
    }
}

impl Replica {
    /// Shows the leader that a dequeue or an acquire still waits.
    pub(crate) fn probed(&mut self, step: &mut Step, id: u64) {
        let Some(sent) = self.requests.table.for_leader(id) else { return };
        if dequeue_wait_ms(&sent.request) > 0 || (waits_for_lock(&sent.request) && self.requests.table.has_client(id)) {
            self.dispatch(step, id);
        }
    }

    pub(super) fn sweep_polls(&mut self, now_us: u64) {
        let polls = &mut self.requests.polls;
        let leaderless_us = self.requests.leaderless_us.unwrap_or(0);
        if now_us >= polls.swept_us + SWEEP_EVERY_US {
            let is_recent = |since_us: u64| since_us.max(leaderless_us) + UNDO_US > now_us;
            polls.ended.retain(|_, ended| is_recent(ended.since_us));
            let queues = self.member.machine.queue();
            polls.served.retain(|_, served| is_recent(served.since_us) && served.is_in_flight(queues));
            polls.served_messages = polls.served.values().map(|served| served.delivered.messages.len()).sum();
            polls.swept_us = now_us;
        }
    }

    /// Handles an entry that this node did not propose in this term, if it has deliveries for a dequeue that waited.
    pub(crate) fn answer_from_log(&mut self, step: &mut Step, command: Option<Command>, outcome: Outcome) {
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
        let reply_to = if node == self.setup.node { (None, id) } else { (Some(node), id) };
        self.requests.polls.serve(reply_to, queue, &delivered, step.now.mono_us);
        let is_spare = |ended: &Ended| ended.token != Some(delivered.messages[0].token);
        let answers = match reply_to.0 {
            Some(_) => self.leads(),
            None => {
                self.requests.table.for_leader(id).is_some() || self.requests.polls.ended.get(&id).is_some_and(is_spare)
            }
        };
        if answers {
            self.answer_served(step, reply_to, delivered);
        }
    }

    /// Answers a dequeue with the deliveries of an earlier entry, so that it takes no others.
    pub(crate) fn answer_served(&mut self, step: &mut Step, reply_to: ReplyTo, delivered: Delivered) {
        if let Some(leadership) = &mut self.member.leadership {
            leadership.dequeues.forget_served(reply_to, step.now.mono_us);
        }
        self.add_bodies(step, reply_to, WithoutBodies::Delivered(delivered), &BTreeMap::new());
    }

    /// Gives back the deliveries of an answer to a request that has ended with another one.
    pub(super) fn take_back_spare(&mut self, step: &mut Step, id: u64, result: &Result<Response, Error>) {
        let Some(ended) = self.requests.polls.ended.get(&id) else { return };
        let Some((token, won)) = won(&ended.claim, result) else { return };
        if ended.token != Some(token) {
            self.take_back(step, won);
        }
    }
}
