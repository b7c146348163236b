//! Acquires in a client's own session whose connection has closed. For all other requests see `node::requests::gone`.
//!
//! The client may be alive, and ask again under the same (session, sequence) through another connection. So its node
//! waits a moment, and then asks the leader to cancel. The leader decides the effect: see `requesters`.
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
//! - A node never asks for a release, only for the end of the wait. A leader of 0.1.1 would release a grant that the
//!   client has received through another node.
//!
//! # Caveats
//! - A grant is sent to a node that died less than [`Timing::silent_us`](crate::node::Timing::silent_us) before. The
//!   client may have received the grant, so it stays until it expires.

mod recent;
mod requesters;

use std::collections::{BTreeMap, VecDeque};

use trine_protocol::lock::Cancel;
use trine_protocol::{Error, ErrorCode};

use crate::ids::NodeId;
use crate::marks::{Rare, mark};
use crate::{level, lock, record};

use crate::node::effect::RequestId;
use crate::node::machine::command::{Answer, Command, Once, Operation};
use crate::node::{Replica, Step};

use recent::Recent;
pub(crate) use requesters::RecentRequesters;

/// How long a client may take to ask again through another connection.
const RETURN_US: u64 = 500_000;
/// Set in the sequence of a command that a node adds to a client's session.
pub(crate) const BY_NODE: u64 = 1 << 63;
/// How many grants a node remembers, in case their answers turn out to be undelivered.
const GRANTED_MAX: usize = 1_024;

/// Identifies a client's acquire: its session and its sequence.
type AcquireId = (u64, u64);

/// An acquire in a client's own session.
#[derive(Clone, Debug)]
pub(crate) struct Acquired {
    pub(crate) session: u64,
    pub(crate) cancel: Cancel,
}

impl Acquired {
    fn acquire_id(&self) -> AcquireId {
        (self.session, self.cancel.sequence)
    }
}

/// The acquires of a node whose connections have closed.
#[derive(Debug, Default)]
pub(crate) struct AbandonedAcquires {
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
    pub(crate) fn asked(&mut self, acquire_id: AcquireId) {
        self.abandoned.remove(&acquire_id);
        self.claims.update(acquire_id, |claims| *claims += 1);
    }

    /// A request for the acquire was answered, with any result.
    pub(crate) fn ended(&mut self, acquire_id: AcquireId) {
        if let Some(claims) = self.claims.get_mut(acquire_id) {
            *claims = claims.saturating_sub(1);
        }
    }

    /// The connection closed before the answer.
    pub(crate) fn abandon(&mut self, acquired: Acquired, now_us: u64) {
        self.abandoned.insert(acquired.acquire_id(), (now_us + RETURN_US, acquired));
    }

    /// The lock was granted, and the answer is on its way to the connection.
    pub(crate) fn granted(&mut self, client: RequestId, acquired: Acquired) {
        self.claims.update(acquired.acquire_id(), |claims| *claims += 1);
        if self.granted.len() >= GRANTED_MAX {
            self.granted.pop_front();
        }
        self.granted.push_back((client, acquired));
    }

    /// The answer with the grant was not delivered.
    pub(crate) fn undelivered(&mut self, client: RequestId, now_us: u64) {
        let Some(position) = self.granted.iter().rposition(|(other, _)| *other == client) else { return };
        if let Some((_, acquired)) = self.granted.remove(position) {
            self.ended(acquired.acquire_id());
            self.abandon(acquired, now_us);
        }
    }

    pub(crate) fn rests(&self) -> bool {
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

impl Replica {
    /// Asks the leader to cancel the acquires whose clients have not returned.
    pub(crate) fn tick_abandoned_acquires(&mut self, step: &mut Step) {
        for Acquired { session, cancel } in self.requests.abandoned_acquires.take_due(step.now.mono_us) {
            self.send_in_client_session(step, session, Cancel { give_back: false, ..cancel }.into());
        }
    }

    /// Proposes to release a waiter's new grant if the waiter's node is silent. Returns whether it did; no request may
    /// then see the grant.
    pub(crate) fn take_back_from_silent_node(
        &mut self,
        step: &Step,
        node: Option<NodeId>,
        session: u64,
        cancel: Cancel,
    ) -> bool {
        let Some(node) = node else { return false };
        let Some(leadership) = &self.member.leadership else { return false };
        let heard_us = leadership.heard_us.get(&node).copied().unwrap_or_default();
        if step.now.mono_us.saturating_sub(heard_us) < self.setup.timing.silent_us {
            return false;
        }
        // A leader of the first release would answer a repeated acquire with the stored grant.
        if self.roster.level() < level::ABANDONED_ACQUIRES {
            return false;
        }
        // This leader would too, if the repeated acquire is in the log before the cancellation.
        if leadership.requests_under_way((session, cancel.sequence)).next().is_some() {
            return false;
        }
        self.cancel_for_silent_node(step, session, cancel)
    }

    /// Proposes a cancellation in the waiter's session. Returns whether the log took it.
    pub(super) fn cancel_for_silent_node(&mut self, step: &Step, session: u64, cancel: Cancel) -> bool {
        mark(Rare::SilentWaiterPassedOver);
        let sequence = cancel.sequence | BY_NODE;
        let operation = Operation::Lock(lock::Command::Cancel(cancel));
        let command = Command::Once(Once::new(session, sequence, 0, operation));
        self.member.raft.propose(step.now, record::encode(&command).into()).is_ok()
    }

    /// The error for a client that asks again for a grant that was taken back.
    pub(crate) fn taken_back(&self, once: &Once) -> Option<Error> {
        let acquire = once.operation.acquire()?;
        match self.member.machine.sessions().result(once.session, once.sequence | BY_NODE)? {
            // With a token, the cancellation has left the grant.
            Ok(Answer::Lock(lock::Answer::Cancelled(cancelled))) if cancelled.token == 0 => {
                let what = format!("lock '{}' was granted, and released because nobody took the answer", acquire.lock);
                Some(Error::new(ErrorCode::WaitCancelled, what))
            }
            _ => None,
        }
    }
}
