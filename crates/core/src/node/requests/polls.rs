//! This node's part in a dequeue that waits at the leader: it answers probes, and finds the deliveries of an entry
//! whose leader did not answer.
//!
//! The entry names the request, so the node answers its client from its own log. A request that was sent to several
//! leaders may have an entry of each. Its client gets the deliveries of one, and the others go back.
//!
//! # Invariants
//! - The deliveries that answered a request are never spare, however often that answer comes.
//!
//! # Caveats
//! - A node without a replica of the group has no such log. If its leader dies while it answers, the messages return
//!   after their visibility timeout.

use std::collections::BTreeMap;

use trine_protocol::{Error, Response};

use crate::node::apply::{Bodiless, Taken};
use crate::node::machine::command::{Command, Outcome};
use crate::node::{Replica, Step};

use super::claim::{Claim, Won};
use super::gone::UNDO_US;
use super::waits::dequeue_wait_ms;

/// The dequeues that waited when the leader changed, by request. They are kept until a change after [`UNDO_US`].
#[derive(Debug, Default)]
pub(super) struct Resent(BTreeMap<u64, ResentDequeue>);

#[derive(Debug)]
struct ResentDequeue {
    claim: Claim,
    since_us: u64,
    /// The token of the deliveries in its answer, which all come from one entry.
    token: Option<u64>,
}

impl ResentDequeue {
    /// The deliveries of an answer, and their token.
    fn won(&self, result: &Result<Response, Error>) -> Option<(u64, Won)> {
        let won = self.claim.clone().won(result.as_ref().ok()?)?;
        let Won::Messages { receipts, .. } = &won else { return None };
        Some((receipts.first()?.token, won))
    }
}

impl Resent {
    /// Notes the answer with which a request ends.
    pub(super) fn ended(&mut self, id: u64, result: &Result<Response, Error>) {
        if let Some(dequeue) = self.0.get_mut(&id) {
            dequeue.token = dequeue.won(result).map(|(token, _)| token);
        }
    }
}

impl Replica {
    /// Shows the leader that a dequeue still waits.
    pub(crate) fn probed(&mut self, step: &mut Step, id: u64) {
        if self.requests.table.for_leader(id).is_some_and(|sent| dequeue_wait_ms(&sent.request) > 0) {
            self.dispatch(step, id);
        }
    }

    /// Remembers the dequeues for which the last leader may have written an entry.
    pub(super) fn note_resent_dequeues(&mut self, step: &Step) {
        let (table, resent, since_us) = (&self.requests.table, &mut self.requests.resent.0, step.now.mono_us);
        resent.retain(|_, dequeue| dequeue.since_us + UNDO_US > since_us);
        for id in table.chosen(|sent| sent.sends > 0 && dequeue_wait_ms(&sent.request) > 0) {
            let claim = table.for_leader(id).and_then(|sent| Claim::of(&sent.request, None));
            resent.extend(claim.map(|claim| (id, ResentDequeue { claim, since_us, token: None })));
        }
    }

    /// Handles an entry that this node did not propose in this term, if it has deliveries for one of its requests.
    pub(crate) fn answer_from_log(&mut self, step: &mut Step, command: Option<Command>, outcome: Outcome) {
        if let (Some(Command::PollFor(node, id, _)), Outcome::Polled(Ok(mut answer))) = (command, outcome)
            && node == self.setup.node
            && (self.requests.table.for_leader(id).is_some() || self.requests.resent.0.contains_key(&id))
            && let Some(taken) = Taken::of(&mut answer).filter(|taken| !taken.messages.is_empty())
        {
            self.member.leadership.iter_mut().for_each(|leadership| leadership.dequeues.forget_own(id));
            self.add_bodies(step, (None, id), Bodiless::Taken(taken), &BTreeMap::new());
        }
    }

    /// Gives back the deliveries of an answer to a request that has ended with another one.
    pub(super) fn take_back_spare(&mut self, step: &mut Step, id: u64, result: &Result<Response, Error>) {
        let Some(dequeue) = self.requests.resent.0.get(&id) else { return };
        if let Some((_, won)) = dequeue.won(result).filter(|(token, _)| dequeue.token != Some(*token)) {
            self.take_back(step, won);
        }
    }
}
