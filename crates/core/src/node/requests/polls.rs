//! Brings the deliveries of a dequeue that waited to its client or back to their queue, also if an answer is lost.
//!
//! The entry names the request. So its node answers the client from its own log, and every other replica remembers the
//! deliveries, to answer a repeat as the leader. That serves a node which has no log of the group, or is far behind. A
//! request may still get several entries. Its client gets the deliveries of one, and the others are *spare* and go back.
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
use crate::node::apply::{Bodiless, Taken};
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
    /// Those of this node that were sent more than once, by request.
    ended: BTreeMap<u64, Ended>,
    /// Those of other nodes that have deliveries in flight.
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
    taken: Taken,
}

impl Served {
    /// Deliveries that no client has got time out together, so the first stands for all.
    fn is_in_flight(&self, queues: &queue::State) -> bool {
        let first = self.taken.messages.first().map(|first| Receipt { id: first.id, token: first.token });
        first.is_some_and(|receipt| queues.find_in_flight(&self.queue, receipt).is_ok())
    }
}

/// The deliveries of an answer, and their token.
fn won(claim: &Claim, result: &Result<Response, Error>) -> Option<(u64, Won)> {
    let won = claim.clone().won(result.as_ref().ok()?)?;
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
    pub(crate) fn serve(&mut self, (node, id): ReplyTo, queue: &str, taken: &Taken, since_us: u64) {
        if let Some(node) = node.filter(|_| !taken.messages.is_empty() && self.served_messages < POLLS_KEPT_MAX) {
            self.served_messages += taken.messages.len();
            self.served.insert((node, id), Served { queue: queue.to_owned(), since_us, taken: taken.clone() });
        }
    }

    /// The deliveries that the dequeue of another node has in flight.
    pub(crate) fn served(&self, (node, id): ReplyTo, queues: &queue::State) -> Option<Taken> {
        self.served.get(&(node?, id)).filter(|served| served.is_in_flight(queues)).map(|served| served.taken.clone())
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
        let (polls, leaderless_us) = (&mut self.requests.polls, self.requests.leaderless_us.unwrap_or(0));
        if now_us >= polls.swept_us + SWEEP_EVERY_US {
            let is_recent = |since_us: u64| since_us.max(leaderless_us) + UNDO_US > now_us;
            polls.ended.retain(|_, ended| is_recent(ended.since_us));
            polls.served.retain(|_, it| is_recent(it.since_us) && it.is_in_flight(self.member.machine.queue()));
            polls.served_messages = polls.served.values().map(|served| served.taken.messages.len()).sum();
            polls.swept_us = now_us;
        }
    }

    /// Handles an entry that this node did not propose in this term, if it has deliveries for a dequeue that waited.
    pub(crate) fn answer_from_log(&mut self, step: &mut Step, command: Option<Command>, outcome: Outcome) {
        let (Some(Command::PollFor(node, id, poll)), Outcome::Polled(Ok(mut answer))) = (command, outcome) else {
            return;
        };
        let Some(taken) = Taken::of(&mut answer).filter(|taken| !taken.messages.is_empty()) else { return };
        let queue = match &*poll {
            queue::Command::Dequeue(dequeue) => &dequeue.queue,
            queue::Command::Receive(receive) => &receive.dequeue.queue,
            _ => return,
        };
        let reply_to = (Some(node).filter(|node| *node != self.setup.node), id);
        self.requests.polls.serve(reply_to, queue, &taken, step.now.mono_us);
        let is_spare = |ended: &Ended| ended.token != Some(taken.messages[0].token);
        let answers = match reply_to.0 {
            Some(_) => self.leads(),
            None => {
                self.requests.table.for_leader(id).is_some() || self.requests.polls.ended.get(&id).is_some_and(is_spare)
            }
        };
        if answers {
            self.answer_served(step, reply_to, taken);
        }
    }

    /// Answers a dequeue with the deliveries of an earlier entry, so that it takes no others.
    pub(crate) fn answer_served(&mut self, step: &mut Step, reply_to: ReplyTo, taken: Taken) {
        if let Some(leadership) = &mut self.member.leadership {
            leadership.dequeues.forget_served(reply_to, step.now.mono_us);
        }
        self.add_bodies(step, reply_to, Bodiless::Taken(taken), &BTreeMap::new());
    }

    /// Gives back the deliveries of an answer to a request that has ended with another one.
    pub(super) fn take_back_spare(&mut self, step: &mut Step, id: u64, result: &Result<Response, Error>) {
        let Some(ended) = self.requests.polls.ended.get(&id) else { return };
        if let Some((_, won)) = won(&ended.claim, result).filter(|(token, _)| ended.token != Some(*token)) {
            self.take_back(step, won);
        }
    }
}
