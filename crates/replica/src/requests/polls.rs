//! Makes sure that the deliveries of a waiting dequeue reach its client or return to their queue, even if an answer is
//! lost.
//!
//! The log entry identifies the request, so the request's node can answer the client from its own log. Every other
//! replica remembers the deliveries, so that it can answer a resent request if it leads (`leader::served`).
//!
//! A request may still get several entries. Its client gets the deliveries of one. Those of the others are *spare*, and
//! are given back.
//!
//! # Invariants
//! - The deliveries that answered a request are never spare, however often that answer comes.
//!
//! # Caveats
//! - Replicas remember all this in memory, until the group has had a leader for [`UNDO_US`]. After that, a lost
//!   delivery returns after its visibility timeout.

use std::collections::BTreeMap;

use trine_protocol::{Error, Response};

use crate::claim::{Claim, Won};
use crate::group::Group;
use crate::requests::Requests;
use crate::requests::table::{Entry, Kind};
use crate::requests::waits::{dequeue_wait_ms, waits_for_lock};
use crate::setup::UNDO_US;
use crate::step::Step;

/// The most ended dequeues that a replica remembers. It leaves further ones out.
const POLLS_KEPT_MAX: usize = 65_536;
const SWEEP_EVERY_US: u64 = 1_000_000;

/// What a replica remembers of the dequeues that have waited.
#[derive(Debug, Default)]
pub(super) struct EndedPolls {
    /// This node's dequeues that have ended and were sent more than once, by request.
    ended: BTreeMap<u64, Ended>,
    swept_us: u64,
}

#[derive(Debug)]
struct Ended {
    claim: Claim,
    since_us: u64,
    /// The token of the deliveries in its answer, which all come from one entry.
    token: Option<u64>,
}

/// The deliveries of an answer, and their token.
fn won(claim: &Claim, result: &Result<Response, Error>) -> Option<(u64, Won)> {
    let response = result.as_ref().ok()?;
    let won = claim.clone().won(response)?;
    let (Won::Messages { receipts, .. } | Won::Named { receipts, .. }) = &won else { return None };
    Some((receipts.first()?.token, won))
}

impl EndedPolls {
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

    /// Forgets the dequeues for which no further answer can come.
    pub(super) fn sweep(&mut self, now_us: u64, leaderless_us: u64) {
        if now_us >= self.swept_us + SWEEP_EVERY_US {
            self.ended.retain(|_, ended| ended.since_us.max(leaderless_us) + UNDO_US > now_us);
            self.swept_us = now_us;
        }
    }
}

impl Requests {
    /// Shows the leader that a dequeue or an acquire still waits.
    pub(crate) fn probed(&mut self, group: &Group, step: &mut Step, id: u64) {
        let Some(sent) = self.table.for_leader(id) else { return };
        if dequeue_wait_ms(&sent.request) > 0 || (waits_for_lock(&sent.request) && self.table.has_client(id)) {
            self.dispatch(group, step, id);
        }
    }

    /// Gives back the deliveries of an answer to a request that has ended with another one.
    pub(super) fn take_back_spare(
        &mut self,
        group: &Group,
        step: &mut Step,
        id: u64,
        result: &Result<Response, Error>,
    ) {
        let Some(ended) = self.polls.ended.get(&id) else { return };
        let Some((token, won)) = won(&ended.claim, result) else { return };
        if ended.token != Some(token) {
            self.take_back(group, step, won);
        }
    }

    /// Whether the deliveries with this token have to be passed to a dequeue of this node, or be given back as spare.
    pub(crate) fn expects_deliveries(&self, id: u64, token: u64) -> bool {
        let are_spare = self.polls.ended.get(&id).is_some_and(|ended| ended.token != Some(token));
        self.contains(id) || are_spare
    }
}
