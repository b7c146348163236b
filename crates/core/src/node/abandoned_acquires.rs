//! Acquires in a client's own session whose connection has ended. For all other requests see `client_requests::gone`.
//!
//! The client may be alive, and ask again under the same (session, sequence) through another connection. So its node waits a moment, and
//! then asks the leader to cancel. The leader does so unless another node has asked for the acquire lately.
//!
//! ```text
//!   connection ends ──▶ node waits 500 ms ──▶ Cancel, sequence 0 ──▶ leader: has another node asked? ──yes──▶ nothing
//!                            │                                              '──no──▶ the log: Cancel in the client's session
//!                            '── the client asks again ──▶ nothing
//! ```
//!
//! In the log it is a usual `Cancel`, under a number that the client never uses: that of the acquire with the highest bit set.
//!
//! A node that dies cancels nothing. So the leader itself takes a grant back, in place of answering, if the waiter's node is silent.
//!
//! # Invariants
//! - A client that has received a grant keeps it. Only an answer that did not reach its connection counts as undelivered.
//! - A client that asks again after its grant was taken back gets `WaitCancelled`, and not the stored grant.
//!
//! # Caveats
//! - A new leader does not know who asked for what was granted before, and leaves it: it then lasts for its lease.
//! - A grant is sent to a node that died less than [`Timing::silent_us`](super::Timing::silent_us) before. Nobody can tell whether its
//!   client has it, so it lasts for its lease.
//! - If a client goes from one node to another and is killed within [`ELSEWHERE_US`], its wait ends only by its silence.

mod recent;

use std::collections::{BTreeMap, VecDeque};

use trine_protocol::lock::Cancel;
use trine_protocol::{Error, ErrorCode, Request};

use crate::ids::NodeId;
use crate::marks::{Rare, mark};
use crate::{level, lock, record};

use super::command::{Answer, Command, Once, Operation};
use super::effect::RequestId;
use super::{Replica, Step};

use recent::Recent;

/// How long a client may take to ask again through another connection.
const RETURN_US: u64 = 500_000;
/// A node that has a waiting acquire repeats it at least once in this time.
const ELSEWHERE_US: u64 = 8_000_000;
/// Set in the number of a command that a node adds to a client's session.
pub(super) const BY_NODE: u64 = 1 << 63;
/// Grants of which a node remembers the request, until their answers are certainly taken or not.
const GRANTED_MAX: usize = 1_024;

/// A command of a client: session and sequence.
type Place = (u64, u64);

/// An acquire in a client's own session.
#[derive(Clone, Debug)]
pub(super) struct Acquired {
    /// This node's number for the request.
    pub(super) id: u64,
    pub(super) session: u64,
    /// What cancels it.
    pub(super) cancel: Cancel,
}

impl Acquired {
    fn place(&self) -> Place {
        (self.session, self.cancel.sequence)
    }
}

/// The acquires of a node whose connections have ended.
#[derive(Debug, Default)]
pub(super) struct AbandonedAcquires {
    /// Each with the time at which it is cancelled.
    abandoned: BTreeMap<Place, (u64, Acquired)>,
    /// This node's newest request for each acquire.
    newest: Recent<u64>,
    /// The newest grants, by their clients' numbers.
    granted: VecDeque<(RequestId, Acquired)>,
}

impl AbandonedAcquires {
    /// A client asks, or asks again.
    pub(super) fn asked(&mut self, session: u64, sequence: u64, id: u64) {
        self.abandoned.remove(&(session, sequence));
        self.newest.update((session, sequence), |newest| *newest = id);
    }

    /// The connection has ended before the answer.
    pub(super) fn abandon(&mut self, acquired: Acquired, now_us: u64) {
        let place = acquired.place();
        // A newer request came over another connection, before the end of this one was noticed.
        if self.newest.get(place).is_none_or(|newest| *newest == acquired.id) {
            self.abandoned.insert(place, (now_us + RETURN_US, acquired));
        }
    }

    /// The lock was granted, and the answer is on its way to the connection.
    pub(super) fn granted(&mut self, client: RequestId, acquired: Acquired) {
        if self.granted.len() >= GRANTED_MAX {
            self.granted.pop_front();
        }
        self.granted.push_back((client, acquired));
    }

    /// That answer is undelivered.
    pub(super) fn undelivered(&mut self, client: RequestId, now_us: u64) {
        if let Some(place) = self.granted.iter().rposition(|(other, _)| *other == client)
            && let Some((_, acquired)) = self.granted.remove(place)
        {
            self.abandon(acquired, now_us);
        }
    }

    fn take_due(&mut self, now_us: u64) -> Vec<Acquired> {
        let due = self.abandoned.iter().filter(|(_, (due_us, _))| *due_us <= now_us);
        let due: Vec<Place> = due.map(|(place, _)| *place).collect();
        due.into_iter().filter_map(|place| Some(self.abandoned.remove(&place)?.1)).collect()
    }
}

/// The nodes that asked for the newest acquires, each with the time of its last request. Noted when the leader proposes the acquire, so that a
/// cancellation that comes later finds it, applied or not.
#[derive(Debug, Default)]
pub(super) struct Asked(Recent<Askers>);

/// The nodes that asked for one acquire, each with the time of its last request. Nearly always there is one, which needs no allocation.
#[derive(Debug, Default)]
struct Askers {
    first: Option<(Option<NodeId>, u64)>,
    others: BTreeMap<Option<NodeId>, u64>,
}

impl Askers {
    fn note(&mut self, node: Option<NodeId>, now_us: u64) {
        if self.first.is_none_or(|(first, _)| first == node) {
            self.first = Some((node, now_us));
        } else {
            self.others.insert(node, now_us);
        }
    }

    /// Whether another node than this one has asked lately.
    fn has_other(&self, node: Option<NodeId>, now_us: u64) -> bool {
        let mut all = self.first.into_iter().chain(self.others.iter().map(|(other, heard_us)| (*other, *heard_us)));
        all.any(|(other, heard_us)| other != node && now_us < heard_us + ELSEWHERE_US)
    }
}

impl Replica {
    /// Asks the leader to cancel the acquires whose clients have not returned.
    pub(super) fn tick_abandoned_acquires(&mut self, step: &mut Step) {
        for Acquired { session, cancel, .. } in self.requests.abandoned_acquires.take_due(step.now.mono_us) {
            self.ask_in_session_of(step, session, cancel.into());
        }
    }

    /// The number under which a command enters the log. That of a client is its own. A node that cancels for a client that is gone sends 0;
    /// then there may be nothing to cancel, and no number.
    ///
    /// # Errors
    /// `NotReady` if nobody knows yet whether the client has gone on elsewhere.
    pub(super) fn number_in_log(
        &mut self,
        step: &Step,
        from: Option<NodeId>,
        (session, sequence): Place,
        request: &Request,
    ) -> Result<Option<u64>, Error> {
        let Some(leadership) = &mut self.member.leadership else { return Ok(Some(sequence)) };
        let asked = &mut leadership.lock_waits.asked.0;
        let now_us = step.now.mono_us;
        let cancel = match request {
            Request::Cancel(cancel) if sequence == 0 && session != 0 => cancel,
            Request::Acquire(_) => {
                asked.update((session, sequence), |nodes| nodes.note(from, now_us));
                return Ok(Some(sequence));
            }
            _ => return Ok(Some(sequence)),
        };
        let is_gone = match asked.get((session, cancel.sequence)) {
            Some(nodes) => !nodes.has_other(from, now_us),
            None if now_us < leadership.home.elected_us() + ELSEWHERE_US => {
                let what = "the leader is new, and does not know yet who waits";
                return Err(Error::new(ErrorCode::NotReady, what).retry_after(500));
            }
            None => self.member.machine.lock().is_waiting(session, cancel.sequence),
        };
        Ok(is_gone.then_some(cancel.sequence | BY_NODE))
    }

    /// Proposes to release what a waiter was just granted, if its node is silent. Returns whether it did; nobody may hear of the grant then.
    pub(super) fn take_back_from_silent_node(
        &mut self,
        step: &Step,
        node: Option<NodeId>,
        session: u64,
        cancel: Cancel,
    ) -> bool {
        let (Some(node), Some(leadership)) = (node, &self.member.leadership) else { return false };
        let heard_us = leadership.heard_us.get(&node).copied().unwrap_or_default();
        if step.now.mono_us.saturating_sub(heard_us) < self.setup.timing.silent_us
            // A leader of the first release would answer a repeated acquire with the stored grant.
            || self.roster.level() < level::GIVES_BACK
            // So does this one, if the repetition is in the log before the cancellation.
            || leadership.is_asked_again((session, cancel.sequence))
        {
            return false;
        }
        mark(Rare::SilentWaiterPassedOver);
        let sequence = cancel.sequence | BY_NODE;
        let operation = Operation::Lock(lock::Command::Cancel(cancel));
        let command = Command::Once(Once { session, sequence, acked_below: 0, operation, rehearsed: false });
        self.member.raft.propose(step.now, record::encode(&command).into()).is_ok()
    }

    /// The error for a client that asks again for a grant that was taken back.
    pub(super) fn taken_back(&self, command: Option<&Command>) -> Option<Error> {
        let Some(Command::Once(once)) = command else { return None };
        let Operation::Lock(lock::Command::Acquire(acquire)) = &once.operation else { return None };
        match self.member.machine.sessions().result(once.session, once.sequence | BY_NODE)? {
            Ok(Answer::Lock(lock::Answer::Cancelled(_))) => {
                let what = format!("lock '{}' was granted, and released because nobody took the answer", acquire.lock);
                Some(Error::new(ErrorCode::WaitCancelled, what))
            }
            _ => None,
        }
    }
}
