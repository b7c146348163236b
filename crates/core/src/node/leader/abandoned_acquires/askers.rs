//! The leader decides the effect of a node's cancellation for a client that has disconnected.
//!
//! A client that has left one node need not be gone. It may have left because that node was silent, and the node may
//! report this a minute later. The silence of the other nodes proves nothing either: a client that has its lock stops
//! asking. So time decides only about the wait.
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
use trine_protocol::{Error, ErrorCode, Request};

use crate::bugs::{self, Bug};
use crate::ids::NodeId;
use crate::marks::{Rare, mark};
use crate::node::leader::lock_waits::ReplyTo;
use crate::node::machine::command::Answer;
use crate::node::{Replica, Step};
use crate::{level, lock};

use super::recent::Recent;
use super::{BY_NODE, Place};

/// A node resends a waiting acquire at least once in this time.
const ELSEWHERE_US: u64 = 8_000_000;
/// A node numbers its requests from a random value at each start. Two ids further apart than this belong to different
/// runs.
const SAME_LIFE_MAX: u64 = 1 << 32;

/// The nodes that asked for the newest acquires. Noted when the leader proposes the acquire, so that a later
/// cancellation finds it, applied or not.
#[derive(Debug, Default)]
pub(crate) struct Asked(Recent<Askers>);

impl Asked {
    /// Notes that a grant is sent to a request. `is_new` means that the entry being applied made the grant.
    pub(crate) fn told(&mut self, place: Place, reply_to: ReplyTo, is_new: bool) {
        if let Some(askers) = self.0.get_mut(place) {
            askers.only_told = (is_new || askers.only_told == Some(reply_to)).then_some(reply_to);
        }
    }
}

/// The nodes that asked for one acquire, each with the time of its last request. Nearly always there is one, which
/// needs no allocation.
#[derive(Debug, Default)]
struct Askers {
    first: Option<(Option<NodeId>, u64)>,
    others: BTreeMap<Option<NodeId>, u64>,
    /// The request to which the grant was sent, if it is certain that no leader has sent it to another one.
    only_told: Option<ReplyTo>,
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

/// Whether the first request came before the second, on the same node and in the same run.
fn precedes((node, id): ReplyTo, (later_node, later_id): ReplyTo) -> bool {
    node == later_node && later_id.checked_sub(id).is_some_and(|apart| apart < SAME_LIFE_MAX)
}

impl Replica {
    /// The sequence under which a command enters the log. A client's command keeps its own. A node that cancels for a
    /// client that is gone sends 0; then there may be nothing to cancel, and no sequence. Otherwise this also decides
    /// whether the cancellation releases a grant.
    ///
    /// # Errors
    /// `NotReady` while it is unknown whether the client has moved to another node.
    pub(crate) fn number_in_log(
        &mut self,
        step: &Step,
        from: ReplyTo,
        (session, sequence): Place,
        request: &mut Request,
    ) -> Result<Option<u64>, Error> {
        let now_us = step.now.mono_us;
        match (request, &mut self.member.leadership) {
            (Request::Cancel(cancel), _) if sequence == 0 && session != 0 => {
                let ends_something = self.judge_cancellation(now_us, from, session, cancel)?;
                Ok(ends_something.then_some(cancel.sequence | BY_NODE))
            }
            (Request::Acquire(_) | Request::AcquireInLine(_), Some(leadership)) => {
                leadership.lock_waits.turns.heard(session);
                leadership.lock_waits.asked.0.update((session, sequence), |askers| askers.note(from.0, now_us));
                Ok(Some(sequence))
            }
            _ => Ok(Some(sequence)),
        }
    }

    /// Applies the table at the top: sets `give_back`, and returns whether there is something to cancel.
    fn judge_cancellation(&self, now_us: u64, from: ReplyTo, session: u64, cancel: &mut Cancel) -> Result<bool, Error> {
        let Some(leadership) = &self.member.leadership else { return Ok(false) };
        let machine = &self.member.machine;
        let place = (session, cancel.sequence);
        let askers = leadership.lock_waits.asked.0.get(place);
        let is_elsewhere = match askers {
            Some(askers) => askers.has_other(from.0, now_us),
            None if now_us < leadership.home.elected_us() + ELSEWHERE_US => {
                let what = "the leader is new, and does not know yet who waits";
                return Err(Error::new(ErrorCode::NotReady, what).retry_after(500));
            }
            None => !machine.lock().is_waiting(session, cancel.sequence),
        };
        let only_told = askers.and_then(|askers| askers.only_told);
        // A later request is answered after the cancellation, and never sees a grant that the cancellation released.
        let hearers: BTreeSet<ReplyTo> =
            leadership.requests_under_way(place).chain(leadership.lock_waits.waiter(place)).chain(only_told).collect();
        if is_elsewhere || hearers.iter().any(|hearer| precedes(from, *hearer)) {
            return Ok(false);
        }
        let result = machine.sessions().result(session, cancel.sequence);
        let is_granted = matches!(result, Some(Ok(Answer::Lock(lock::Answer::Granted(_)))));
        // An earlier leader may have answered entries that this one has yet to apply.
        let knows_all =
            if is_granted { only_told.is_some() } else { machine.applied().term == self.member.raft.term() };
        let is_unheard = knows_all && hearers.len() <= 1 && hearers.iter().all(|hearer| precedes(*hearer, from));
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
