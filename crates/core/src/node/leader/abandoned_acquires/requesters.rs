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

use trine_protocol::lock::Cancel;
use trine_protocol::small_code::CollectByInsert;
use trine_protocol::{Error, ErrorCode, Request};

use crate::bugs::{self, Bug};
use crate::ids::NodeId;
use crate::marks::{Rare, mark};
use crate::node::leader::lock_waits::ReplyTo;
use crate::node::machine::command::Answer;
use crate::node::{Replica, Step};
use crate::{level, lock};

use super::recent::Recent;
use super::{AcquireId, BY_NODE};

/// A node resends a waiting acquire at least once in this time.
const ELSEWHERE_US: u64 = 8_000_000;
/// A node numbers its requests from a random value at each start. Two ids further apart than this belong to different
/// runs.
const SAME_RUN_MAX: u64 = 1 << 32;

/// The nodes that asked for the newest acquires. Noted when the leader proposes the acquire, so that a later
/// cancellation finds it, applied or not.
#[derive(Debug, Default)]
pub(crate) struct RecentRequesters(Recent<Requesters>);

impl RecentRequesters {
    /// Notes that a grant is sent to a request. `is_new` means that the entry being applied made the grant.
    pub(crate) fn note_grant_sent(&mut self, acquire_id: AcquireId, reply_to: ReplyTo, is_new: bool) {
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

impl Replica {
    /// The sequence under which a command enters the log.
    ///
    /// A client's command keeps its own sequence. A node sends sequence 0 to cancel on behalf of a disconnected client.
    /// For such a cancellation, this returns None if there is nothing to cancel, and otherwise also decides whether it
    /// releases a grant.
    ///
    /// # Errors
    /// `NotReady` while it is unknown whether the client has moved to another node.
    pub(crate) fn number_in_log(
        &mut self,
        step: &Step,
        from: ReplyTo,
        (session, sequence): AcquireId,
        request: &mut Request,
    ) -> Result<Option<u64>, Error> {
        let now_us = step.now.mono_us;
        match (request, &mut self.member.leadership) {
            (Request::Cancel(cancel), _) if sequence == 0 && session != 0 => {
                let ends_something = self.judge_cancellation(now_us, from, session, cancel)?;
                Ok(if ends_something { Some(cancel.sequence | BY_NODE) } else { None })
            }
            (Request::Acquire(_) | Request::AcquireInLine(_), Some(leadership)) => {
                leadership.lock_waits.turns.heard(session);
                let recent = &mut leadership.lock_waits.requesters.0;
                recent.update((session, sequence), |requesters| requesters.note(from.0, now_us));
                Ok(Some(sequence))
            }
            _ => Ok(Some(sequence)),
        }
    }

    /// Applies the table at the top: sets `give_back`, and returns whether there is something to cancel.
    fn judge_cancellation(&self, now_us: u64, from: ReplyTo, session: u64, cancel: &mut Cancel) -> Result<bool, Error> {
        let Some(leadership) = &self.member.leadership else { return Ok(false) };
        let machine = &self.member.machine;
        let acquire_id = (session, cancel.sequence);
        let requesters = leadership.lock_waits.requesters.0.get(acquire_id);
        let is_elsewhere = match requesters {
            Some(requesters) => requesters.has_other(from.0, now_us),
            None if now_us < leadership.home.elected_us() + ELSEWHERE_US => {
                let what = "the leader is new, and does not know yet who waits";
                return Err(Error::new(ErrorCode::NotReady, what).retry_after(500));
            }
            None => !machine.lock().is_waiting(session, cancel.sequence),
        };
        let sole_recipient = requesters.and_then(|requesters| requesters.sole_recipient);
        // A later request is answered after the cancellation, and never sees a grant that the cancellation released.
        let under_way = leadership.requests_under_way(acquire_id);
        let waiter = leadership.lock_waits.waiter(acquire_id);
        let recipients: BTreeSet<ReplyTo> = under_way.chain(waiter).chain(sole_recipient).collect_by_insert();
        if is_elsewhere || recipients.iter().any(|recipient| precedes(from, *recipient)) {
            return Ok(false);
        }
        let result = machine.sessions().result(session, cancel.sequence);
        let is_granted = matches!(result, Some(Ok(Answer::Lock(lock::Answer::Granted(_)))));
        // An earlier leader may have answered entries that this one has yet to apply.
        let knows_all =
            if is_granted { sole_recipient.is_some() } else { machine.applied().term == self.member.raft.term() };
        let is_unheard =
            knows_all && recipients.len() <= 1 && recipients.iter().all(|recipient| precedes(*recipient, from));
        // A node that sets `give_back` runs 0.1.1, and may have passed the grant to another of its connections. A
        // leader of the first release would answer a repeated acquire with the stored grant.
        let may_release = is_unheard && !cancel.give_back && self.roster.level() >= level::ABANDONED_ACQUIRES;
        cancel.give_back = may_release || bugs::has(Bug::SilentHolderLosesItsLock);
        if is_granted && !cancel.give_back {
            mark(Rare::GrantLeftToItsLease);
            return Ok(false);
        }
        Ok(true)
    }
}
