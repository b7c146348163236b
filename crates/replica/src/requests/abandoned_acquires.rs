//! Acquires in a client's own session whose connection has closed. For all other requests see `node::requests::gone`.
//!
//! The client may be alive, and ask again under the same (session, sequence) through another connection. So its node
//! waits a moment, and then asks the leader to cancel. The leader decides the effect: see `leader::requesters`.
//!
//! ```text
//!   connection closes ─▶ node waits 500 ms ──▶ Cancel, sequence 0 ──▶ leader ──▶ nothing, or the log: Cancel in the client's session
//!                            '── another request for the acquire is open here, or has got the grant ──▶ nothing
//! ```
//!
//! The log gets an ordinary `Cancel`, under a sequence that the client never uses: that of the acquire with the highest
//! bit set.
//!
//! A node that dies cancels nothing. So the leader itself takes a grant back, in place of answering, if the waiter's
//! node is silent.
//!
//! # Invariants
//! - A client that has received a grant keeps it. Only an answer that did not reach its connection counts as
//!   undelivered.
//! - A client that asks again after its grant was taken back gets `WaitCancelled`, and not the stored grant.
//! - A node never asks for a release, only for the end of the wait: the client may have received the grant through
//!   another node.
//!
//! # Caveats
//! - A grant is sent to a node that died less than [`Timing::silent_us`](crate::Timing::silent_us) before. The
//!   client may have received the grant, so it stays until it expires.

use std::collections::{BTreeMap, VecDeque};

use trine_protocol::lock::Cancel;

use crate::effect::RequestId;
use crate::handoff::RequestTask;
use crate::recent_acquires::{AcquireId, Recent};
use crate::requests::Requests;
use crate::step::Step;

/// How long a client may take to ask again through another connection.
const RETURN_US: u64 = 500_000;
/// How many grants a node remembers, in case their answers turn out to be undelivered.
const GRANTED_MAX: usize = 1_024;

/// An acquire in a client's own session.
#[derive(Clone, Debug)]
pub(super) struct Acquired {
    pub(super) session: u64,
    pub(super) cancel: Cancel,
}

impl Acquired {
    fn acquire_id(&self) -> AcquireId {
        (self.session, self.cancel.sequence)
    }
}

/// The acquires of a node whose connections have closed.
#[derive(Debug, Default)]
pub(super) struct AbandonedAcquires {
    /// Each with the time at which it is cancelled.
    abandoned: BTreeMap<AcquireId, (u64, Acquired)>,
    /// How many of this node's requests for each acquire are open, or have brought its grant to a connection. Their
    /// order means nothing: a node that was paused reads its connections in any order.
    claims: Recent<u32>,
    /// The newest grants, by their clients' numbers.
    granted: VecDeque<(RequestId, Acquired)>,
}

impl AbandonedAcquires {
    /// A client asks, or asks again.
    pub(super) fn asked(&mut self, acquire_id: AcquireId) {
        self.abandoned.remove(&acquire_id);
        self.claims.update(acquire_id, |claims| *claims += 1);
    }

    /// A request for the acquire was answered, with any result.
    pub(super) fn ended(&mut self, acquire_id: AcquireId) {
        if let Some(claims) = self.claims.get_mut(acquire_id) {
            *claims = claims.saturating_sub(1);
        }
    }

    /// The connection closed before the answer.
    pub(super) fn abandon(&mut self, acquired: Acquired, now_us: u64) {
        self.abandoned.insert(acquired.acquire_id(), (now_us + RETURN_US, acquired));
    }

    /// The lock was granted, and the answer is on its way to the connection.
    pub(super) fn granted(&mut self, client: RequestId, acquired: Acquired) {
        self.claims.update(acquired.acquire_id(), |claims| *claims += 1);
        if self.granted.len() >= GRANTED_MAX {
            self.granted.pop_front();
        }
        self.granted.push_back((client, acquired));
    }

    /// The answer with the grant was not delivered.
    pub(super) fn undelivered(&mut self, client: RequestId, now_us: u64) {
        let Some(position) = self.granted.iter().rposition(|(other, _)| *other == client) else { return };
        if let Some((_, acquired)) = self.granted.remove(position) {
            self.ended(acquired.acquire_id());
            self.abandon(acquired, now_us);
        }
    }

    pub(super) fn rests(&self) -> bool {
        self.abandoned.is_empty()
    }

    /// Removes the acquires whose clients have had their time to return. Returns those that no request here claims.
    fn take_due(&mut self, now_us: u64) -> Vec<Acquired> {
        let due = self.abandoned.iter().filter(|(_, (due_us, _))| *due_us <= now_us);
        let due: Vec<AcquireId> = due.map(|(acquire_id, _)| *acquire_id).collect();
        let mut unclaimed = Vec::new();
        for acquire_id in due {
            let Some((_, acquired)) = self.abandoned.remove(&acquire_id) else { continue };
            if self.claims.get(acquire_id) == Some(&0) {
                unclaimed.push(acquired);
            }
        }
        unclaimed
    }
}

impl Requests {
    /// Asks the leader to cancel the acquires whose clients have not returned.
    pub(super) fn cancel_abandoned(&mut self, step: &mut Step) {
        for Acquired { session, cancel } in self.abandoned_acquires.take_due(step.now.mono_us) {
            step.hand_off(RequestTask::CancelForClient { session, cancel: Cancel { give_back: false, ..cancel } });
        }
    }
}
