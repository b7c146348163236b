//! The leader decides the effect of a node's cancellation for a client that has disconnected.
//!
//! A client that has left one node need not be gone. It may have left because that node was silent, and the node may
//! report this a minute later. The silence of the other nodes proves nothing either: a client that has its lock stops
//! asking. So a timeout may end a wait, but never releases a grant.
//!
//! | the leader knows | the cancellation |
//! | --- | --- |
//! | another node has asked lately, or the same node has asked again | is dropped |
//! | one request alone has heard of the grant or still can, and the node gives that one up | ends the wait, or releases the grant |
//! | anything else | ends the wait, and leaves a grant to its lease |
//!
//! # Caveats
//! - A new leader does not know who received an earlier grant, so that grant stays until it expires.
//! - If a client goes from one node to another and is killed within [`ELSEWHERE_US`], its wait ends only by its
//!   silence.

use std::collections::{BTreeMap, BTreeSet};

use trine_lock as lock;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record;
use trine_protocol::lock::Cancel;
use trine_protocol::small_code::CollectByInsert;
use trine_protocol::{Error, ErrorCode, Request};

use crate::answer::ReplyTo;
use crate::group::Group;
use crate::leader::Leadership;
use crate::machine::command::{Answer, Command, Once, Operation};
use crate::machine::session::BY_NODE;
use crate::recent_acquires::{AcquireId, Recent};
use crate::step::Step;

/// A node resends a waiting acquire at least once in this time.
const ELSEWHERE_US: u64 = 8_000_000;
/// A node numbers its requests from a random value at each start. Two ids further apart than this belong to different
/// runs.
const SAME_RUN_MAX: u64 = 1 << 32;

/// The nodes that asked for the newest acquires. Noted when the leader proposes the acquire, so that a later
/// cancellation finds it, applied or not.
#[derive(Debug, Default)]
pub(super) struct RecentRequesters(Recent<Requesters>);

impl RecentRequesters {
    /// Notes that a grant is sent to a request. `is_new` means that the entry being applied made the grant.
    pub(super) fn note_grant_sent(&mut self, acquire_id: AcquireId, reply_to: ReplyTo, is_new: bool) {
        if let Some(requesters) = self.0.get_mut(acquire_id) {
            let is_sole_recipient = is_new || requesters.sole_recipient == Some(reply_to);
            requesters.sole_recipient = if is_sole_recipient { Some(reply_to) } else { None };
        }
    }
}

/// The nodes that asked for one acquire, each with the time of its last request. Nearly always there is one, which
/// needs no allocation.
#[derive(Debug, Default)]
struct Requesters {
    first: Option<(Option<NodeId>, u64)>,
    others: BTreeMap<Option<NodeId>, u64>,
    /// The request to which the grant was sent, if it is certain that no leader has sent it to another one.
    sole_recipient: Option<ReplyTo>,
}

impl Requesters {
    fn note(&mut self, node: Option<NodeId>, now_us: u64) {
        if self.first.is_none_or(|(first, _)| first == node) {
            self.first = Some((node, now_us));
        } else {
            self.others.insert(node, now_us);
        }
    }

    /// Whether another node than this one has asked lately.
    fn has_other(&self, node: Option<NodeId>, now_us: u64) -> bool {
        let is_recent_other = |other: Option<NodeId>, heard_us: u64| other != node && now_us < heard_us + ELSEWHERE_US;
        self.first.is_some_and(|(first, heard_us)| is_recent_other(first, heard_us))
            || self.others.iter().any(|(other, heard_us)| is_recent_other(*other, *heard_us))
    }
}

/// Whether the first request came before the second, on the same node and in the same run.
fn precedes((node, id): ReplyTo, (later_node, later_id): ReplyTo) -> bool {
    node == later_node && later_id.checked_sub(id).is_some_and(|apart| apart < SAME_RUN_MAX)
}

impl Leadership {
    /// The sequence under which a command enters the log.
    ///
    /// A client's command keeps its own sequence. A node sends sequence 0 to cancel on behalf of a disconnected client.
    /// For such a cancellation, this returns None if there is nothing to cancel, and otherwise also decides whether it
    /// releases a grant.
    ///
    /// # Errors
    /// `NotReady` while it is unknown whether the client has moved to another node.
    pub(super) fn number_in_log(
        &mut self,
        group: &Group,
        step: &Step,
        from: ReplyTo,
        (session, sequence): AcquireId,
        request: &mut Request,
    ) -> Result<Option<u64>, Error> {
        let now_us = step.now.mono_us;
        match request {
            Request::Cancel(cancel) if sequence == 0 && session != 0 => {
                let ends_something = self.judge_cancellation(group, now_us, from, session, cancel)?;
                Ok(if ends_something { Some(cancel.sequence | BY_NODE) } else { None })
            }
            Request::Acquire(_) | Request::AcquireInLine(_) => {
                self.lock_waits.turns.heard(session);
                let recent = &mut self.lock_waits.requesters.0;
                recent.update((session, sequence), |requesters| requesters.note(from.0, now_us));
                Ok(Some(sequence))
            }
            _ => Ok(Some(sequence)),
        }
    }

    /// Applies the table at the top: sets `give_back`, and returns whether there is something to cancel.
    fn judge_cancellation(
        &self,
        group: &Group,
        now_us: u64,
        from: ReplyTo,
        session: u64,
        cancel: &mut Cancel,
    ) -> Result<bool, Error> {
        let machine = &group.machine;
        let acquire_id = (session, cancel.sequence);
        let requesters = self.lock_waits.requesters.0.get(acquire_id);
        let is_elsewhere = match requesters {
            Some(requesters) => requesters.has_other(from.0, now_us),
            None if now_us < self.home.elected_us() + ELSEWHERE_US => {
                let what = "the leader is new, and does not know yet who waits";
                return Err(Error::new(ErrorCode::NotReady, what).retry_after(500));
            }
            None => !machine.lock().is_waiting(session, cancel.sequence),
        };
        let sole_recipient = requesters.and_then(|requesters| requesters.sole_recipient);
        // A later request is answered after the cancellation, and never sees a grant that the cancellation released.
        let under_way = self.requests_under_way(acquire_id);
        let waiter = self.lock_waits.waiter(acquire_id);
        let recipients: BTreeSet<ReplyTo> = under_way.chain(waiter).chain(sole_recipient).collect_by_insert();
        if is_elsewhere || recipients.iter().any(|recipient| precedes(from, *recipient)) {
            return Ok(false);
        }
        let result = machine.sessions().result(session, cancel.sequence);
        let is_granted = matches!(result, Some(Ok(Answer::Lock(lock::Answer::Granted(_)))));
        // An earlier leader may have answered entries that this one has yet to apply.
        let knows_all = if is_granted { sole_recipient.is_some() } else { machine.applied().term == group.raft.term() };
        let is_unheard =
            knows_all && recipients.len() <= 1 && recipients.iter().all(|recipient| precedes(*recipient, from));
        let may_release = is_unheard && !cancel.give_back;
        cancel.give_back = may_release || bugs::has(Bug::SilentHolderLosesItsLock);
        if is_granted && !cancel.give_back {
            mark(Rare::GrantLeftToItsLease);
            return Ok(false);
        }
        Ok(true)
    }

    /// Proposes to release a waiter's new grant if the waiter's node is silent. Returns whether it did; no request may
    /// then see the grant.
    pub(super) fn take_back_from_silent_node(
        &mut self,
        group: &mut Group,
        step: &Step,
        node: Option<NodeId>,
        session: u64,
        cancel: Cancel,
    ) -> bool {
        let Some(node) = node else { return false };
        let heard_us = self.heard_us.get(&node).copied().unwrap_or_default();
        if step.now.mono_us.saturating_sub(heard_us) < group.setup.timing.silent_us {
            return false;
        }
        // If a repeated acquire is in the log before the cancellation, it is answered with the stored grant.
        if self.requests_under_way((session, cancel.sequence)).next().is_some() {
            return false;
        }
        cancel_for_silent_node(group, step, session, cancel)
    }
}

/// Proposes a cancellation in the waiter's session. Returns whether the log took it.
pub(super) fn cancel_for_silent_node(group: &mut Group, step: &Step, session: u64, cancel: Cancel) -> bool {
    mark(Rare::SilentWaiterPassedOver);
    let sequence = cancel.sequence | BY_NODE;
    let operation = Operation::Lock(lock::Command::Cancel(cancel));
    let command = Command::Once(Once::new(session, sequence, 0, operation));
    group.raft.propose(step.now, record::encode(&command).into()).is_ok()
}

/// The error for a client that asks again for a grant that was taken back.
pub(super) fn taken_back(group: &Group, once: &Once) -> Option<Error> {
    let acquire = once.operation.acquire()?;
    match group.machine.sessions().result(once.session, once.sequence | BY_NODE)? {
        // With a token, the cancellation has left the grant.
        Ok(Answer::Lock(lock::Answer::Cancelled(cancelled))) if cancelled.token == 0 => {
            let what = format!("lock '{}' was granted, and released because nobody took the answer", acquire.lock);
            Some(Error::new(ErrorCode::WaitCancelled, what))
        }
        _ => None,
    }
}
