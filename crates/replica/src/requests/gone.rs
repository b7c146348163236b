//! Requests whose client is gone: their waits end, and messages or locks that they still win are returned at once.
//!
//! | word | means |
//! | --- | --- |
//! | the client is *gone* | its connection has closed, or its deadline has passed |
//! | its request is *abandoned* | it stays in the table without its client until the leader has answered |
//! | an answer is *undelivered* | it left the replica, and the client was gone before it arrived |
//! | what the answer brought is *taken back* | it goes to the next client: `GiveBack`, `Release` |
//!
//! ```text
//!   client gone ──▶ request abandoned ──▶ the leader is asked to end the wait ──▶ nothing was won
//!                                                                             └──▶ something was ──▶ taken back
//!   answer undelivered ───────────────────────────────────────────────────────────────────────────▶ taken back
//! ```
//!
//! Only the leader's answer shows what was won. The request's sequence in this node's session stays in use until then,
//! so that the cluster keeps the result.
//!
//! # Caveats
//! - A command in the client's own session is not abandoned: the client may ask for its result through another
//!   connection. For acquires see `requests::abandoned_acquires`.

use trine_primitives::bugs::{self, Bug};
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::queue::{GiveBack, Receive};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_queue::ONLY_UNREPEATED;

use crate::claim::{self, Claim, Won};
use crate::effect::RequestId;
use crate::group::Group;
use crate::handoff::{ToCache, ToRequests};
use crate::requests::abandoned_acquires::Acquired;
use crate::requests::own_sessions::SessionSlot;
use crate::requests::table::{Entry, Kind, LeaderRequest};
use crate::requests::{Requests, waits};
use crate::setup::UNDO_US;
use crate::step::Step;

/// A duplicate of a waiting dequeue with this wait ends it.
const LAST_WAIT_MS: u32 = 1;

/// Whether a request can win something that its client could not ask for a second time.
fn wins_once(sent: &LeaderRequest) -> bool {
    claim::wins(&sent.request) && (sent.own_session || waits::dequeue_wait_ms(&sent.request) > 0)
}

impl Requests {
    /// Whether a request has a client, and has to stay if the client is gone.
    pub(super) fn outlives_client(&self, id: u64) -> bool {
        self.table.has_client(id) && self.table.for_leader(id).is_some_and(|sent| sent.sends > 0 && wins_once(sent))
    }

    /// Extends the deadline of a request that has no client and may leave messages invisible, until the group has had a
    /// leader for [`UNDO_US`]. Returns whether the deadline was extended.
    pub(super) fn outlasts_outage(&mut self, id: u64, now_us: u64) -> bool {
        let Some(leaderless_us) = self.leaderless_us else { return false };
        let until_us = leaderless_us + UNDO_US;
        if until_us <= now_us || self.table.has_client(id) {
            return false;
        }
        let Some(LeaderRequest { request, .. }) = self.table.for_leader(id) else { return false };
        let hides_messages =
            request.dequeue().is_some() || matches!(request, Request::AckAndDequeue(_) | Request::GiveBack(_));
        if hides_messages {
            self.table.set_deadline(id, until_us);
        }
        hides_messages
    }

    fn is_abandoned(&self, id: u64) -> bool {
        !self.table.has_client(id) && self.table.for_leader(id).is_some_and(wins_once)
    }

    /// Whether this node takes something back with the request, and so resends it until it succeeds.
    pub(super) fn must_succeed(&self, id: u64) -> bool {
        !self.table.has_client(id) && self.table.for_leader(id).is_some_and(|sent| claim::undoes(&sent.request))
    }

    /// Handles the loss of a request's client. If the answer has left already, the caller calls [`Self::take_back`].
    pub(crate) fn client_gone(&mut self, group: &Group, step: &mut Step, client: RequestId) {
        let Some(id) = self.table.of_client(client) else {
            return self.abandoned_acquires.undelivered(client, step.now.mono_us);
        };
        let gone = Err(Error::new(ErrorCode::WaitCancelled, "the client is gone"));
        match self.table.for_leader(id) {
            Some(sent) if wins_once(sent) => self.abandon(group, step, id, gone),
            Some(LeaderRequest { request: Request::Acquire(acquire), slot: Some(slot), .. }) => {
                let SessionSlot { session, sequence, .. } = *slot;
                let acquire = Acquired { session, cancel: claim::cancellation(acquire, sequence) };
                self.abandoned_acquires.abandon(acquire, step.now.mono_us);
                self.reply(group, step, id, gone);
            }
            Some(_) => {}
            None => self.time_out(group, step, id),
        }
    }

    /// Notes a grant in a client's own session, in case the answer is undelivered.
    pub(super) fn note_grant(&mut self, client: RequestId, entry: &Entry, result: &Result<Response, Error>) {
        if let Kind::Leader(sent) = &entry.kind
            && !sent.own_session
            && matches!(result, Ok(Response::Acquire(_)))
            && let Request::Acquire(acquire) = &sent.request
            && let Some(slot) = sent.slot
        {
            let cancel = claim::cancellation(acquire, slot.sequence);
            self.abandoned_acquires.granted(client, Acquired { session: slot.session, cancel });
        }
    }

    /// Answers a client that waits no longer, and keeps its request until the leader has answered.
    pub(super) fn abandon(&mut self, group: &Group, step: &mut Step, id: u64, result: Result<Response, Error>) {
        let Some(client) = self.table.abandon(id, step.now.mono_us + UNDO_US) else { return };
        step.reply(client, result);
        self.end_wait(group, step, id);
    }

    /// Asks the leader to end the wait of an abandoned request. A reentry never waits, and is not cancelled. Its answer
    /// is followed by a release, and the two together would end the grant that its client still holds.
    fn end_wait(&mut self, group: &Group, step: &mut Step, id: u64) {
        let Some(sent) = self.table.for_leader_mut(id) else { return };
        if sent.sends == 0 {
            let what = "the request was never sent";
            return self.reply(group, step, id, Err(Error::new(ErrorCode::WaitCancelled, what)));
        }
        if let Request::Dequeue(dequeue) | Request::Receive(Receive { dequeue, .. }) = &mut sent.request
            && dequeue.wait_ms > 0
        {
            dequeue.wait_ms = LAST_WAIT_MS;
            self.dispatch(group, step, id);
        } else if sent.is_interrupted && sent.keep_ms.is_some() {
            // Unlike a cancellation, its next send keeps the client's position in line.
            self.table.send_at(id, step.now.mono_us);
        } else if let Some(slot) = sent.slot
            && let Request::Acquire(acquire) = &sent.request
            && (acquire.reenter == 0 || bugs::has(Bug::ReentryUndoneTwice))
        {
            let cancel = claim::cancellation(acquire, slot.sequence);
            self.cancel_wait(group, step, slot.session, cancel.into());
        }
    }

    /// Handles an error for an abandoned request. Returns false if it is not abandoned, or the usual rules apply.
    pub(super) fn abandoned_failed(&mut self, group: &Group, step: &mut Step, id: u64, error: &Error) -> bool {
        if !self.is_abandoned(id) {
            return false;
        }
        let Some(sent) = self.table.for_leader(id) else { return false };
        if error.code == ErrorCode::StillWaiting {
            // The cancellation has not arrived yet, or was refused.
            self.table.send_at(id, step.now.mono_us + group.setup.timing.resend_us);
            self.end_wait(group, step, id);
            return true;
        }
        let next_leader_knows = error.code == ErrorCode::NotLeader;
        let is_forgotten_dequeue = waits::dequeue_wait_ms(&sent.request) > 0 && !next_leader_knows;
        // The request is settled if no duplicate of it could still win something.
        let settled = sent.sends <= 1 || error.is_stored() || is_forgotten_dequeue;
        if settled {
            self.reply(group, step, id, Err(error.clone()));
        }
        settled
    }

    /// Gives back the resource that an answer brought to a client that is gone.
    pub(crate) fn take_back(&mut self, group: &Group, step: &mut Step, won: Won) {
        match won {
            _ if bugs::has(Bug::GrantLeftToWhoIsGone) => {}
            Won::Messages { queue, receipts } => {
                self.send_own_request(group, step, GiveBack { queue, receipts }.into());
            }
            Won::Named { queue, receipts } => {
                for receipts in receipts.chunks(BATCH_MAX as usize - 1) {
                    let receipts = [&[ONLY_UNREPEATED], receipts].concat();
                    step.hand_off(ToRequests::SendOwn(GiveBack { queue: queue.clone(), receipts }.into()));
                }
            }
            Won::Locks(release) => self.send_own_request(group, step, release.into()),
            Won::Fill { key, token } => step.hand_off(ToCache::ReturnFill { key, token }),
        }
    }

    /// Handles the answer to a request without a client: an abandoned one, or this node's own.
    pub(super) fn settle_own(&mut self, group: &Group, step: &mut Step, entry: Entry, result: Result<Response, Error>) {
        let Kind::Leader(sent) = entry.kind else { return };
        match result {
            Ok(response) => {
                if let Some(won) = Claim::of(&sent.request, None).and_then(|claim| claim.won(&response)) {
                    self.take_back(group, step, won);
                }
            }
            // This node's session expired meanwhile. A wait ends with the session, but a won resource stays. A release
            // is not repeated: after a reentry, the second one would end the grant that the client holds.
            Err(error)
                if error.code == ErrorCode::OutcomeUnknown
                    && matches!(sent.request, Request::GiveBack(_) | Request::Nack(_)) =>
            {
                self.send_own_request(group, step, sent.request);
            }
            Err(_) => {}
        }
    }
}
