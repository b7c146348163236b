//! Sends requests to the leader until it answers.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{NodeId, Term};
use trine_primitives::ledger::Payer;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::Request;
use trine_protocol::cluster::Transfer;
use trine_protocol::new_work::NewWork;

use crate::claim;
use crate::group::Group;
use crate::handoff::{RequestTask, ToHealth, ToLeader};
use crate::message::{Forward, GroupMessage};
use crate::requests::Requests;
use crate::requests::own_sessions::SessionSlot;
use crate::requests::table::{Kind, LeaderRequest};
use crate::requests::waits::{for_leader, resend_us, waits_for_lock};
use crate::setup::UNDO_US;
use crate::step::Step;

impl Requests {
    /// The message that brings a request to the leader, in its session and at its position of the stream. None if one
    /// of them is missing: the request is sent as soon as it is there.
    fn forward(&mut self, id: u64, payer: Payer, now_us: u64, shortest_us: u64) -> Option<Forward> {
        let has_client = self.table.has_client(id);
        let sent = self.table.for_leader_mut(id)?;
        let renumbered = bugs::has(Bug::RepeatedUnderANewNumber) && sent.sends > 0 && sent.own_session;
        if sent.slot.is_none() || renumbered {
            sent.slot = self.sessions.take(waits_for_lock(&sent.request), now_us).or(sent.slot);
        }
        let slot = sent.slot?;
        // A resend keeps its position, unless a new stream has begun.
        if !sent.position.is_some_and(|position| self.stream.is_current(position)) {
            sent.position = self.stream.next();
        }
        let at = sent.position?;
        let again_us = now_us + resend_us(sent, shortest_us);
        sent.sends += 1;
        let acked_below = if sent.own_session { self.sessions.acked_below(slot.session) } else { slot.acked_below };
        let SessionSlot { session, sequence, opens, .. } = slot;
        let request = for_leader(sent, has_client);
        let forward = Forward { id, session, sequence, acked_below, request, at, payer, opens };
        self.table.send_at(id, again_us);
        Some(forward)
    }

    /// Sends a request to the leader, if one is known and the session that it needs is open.
    pub(super) fn dispatch(&mut self, group: &Group, step: &mut Step, id: u64) {
        let Some((leader, _)) = group.leader() else { return };
        let shortest_us = group.setup.timing.resend_us;
        let payer = self.table.payer(id).clone();
        let Some(forward) = self.forward(id, payer, step.now.mono_us, shortest_us) else {
            return;
        };
        if leader == group.setup.node {
            step.hand_off(ToLeader::Forward(forward));
        } else {
            step.send(leader, GroupMessage::Forward(Box::new(forward)));
        }
    }

    /// Sends the requests whose time has come, but repeats no send that is only queued behind others.
    ///
    /// The leader answers a stream in its order. While it has answered nothing after a send, that send is most likely
    /// on its way, and a copy would only add to the load that delays it. So only the newest of those is repeated, as in
    /// TCP's tail loss probe. If sends were lost, the leader finds the probe out of order, and a new stream brings them
    /// all. If answers were lost, the probe's answer shows that, and the others are repeated soon after.
    pub(super) fn dispatch_due(&mut self, group: &Group, step: &mut Step) {
        let now_us = step.now.mono_us;
        let due = self.table.due(now_us);
        let is_queued = |requests: &Self, id: u64| {
            requests.table.for_leader(id).is_some_and(|sent| {
                let is_send = NewWork::of(&sent.request) == Some(NewWork::Send);
                is_send && sent.position.is_some_and(|position| requests.stream.is_beyond_answers(position))
            })
        };
        let probe = due.iter().copied().rfind(|id| is_queued(self, *id));
        for id in due {
            if Some(id) != probe && is_queued(self, id) {
                mark(Rare::ResendSaved);
                self.table.send_at(id, now_us + group.setup.timing.resend_us / 5);
            } else {
                step.hand_off(RequestTask::Dispatch { id });
            }
        }
    }

    /// Sends all requests to a new leader, or to one that is known again.
    pub(crate) fn dispatch_to(&mut self, group: &Group, step: &mut Step, leader: NodeId, term: Term) {
        let previous = self.leader.replace((leader, term));
        let is_new = previous != Some((leader, term));
        let interrupted = std::mem::take(&mut self.interrupted);
        if is_new {
            let was_deposed = previous.is_some_and(|(node, _)| node == group.setup.node && node != leader);
            step.hand_off(ToHealth::LeaderChanged { was_deposed });
        }
        if is_new || interrupted {
            self.send_all(group, step);
        }
    }

    /// Schedules a new stream, because the leader misses a command of this one. The pause lets an overloaded leader
    /// catch up.
    pub(crate) fn out_of_order(&mut self, group: &Group, step: &Step, stream: u64) {
        let pause_us = group.setup.timing.resend_us / 50;
        self.stream.lost(stream, step.now.mono_us, pause_us);
    }

    /// Sends every request without an answer again, in the order of arrival.
    pub(super) fn send_all(&mut self, group: &Group, step: &mut Step) {
        // Without a leader this would send nothing, and the next request would come first in the new stream.
        if group.leader().is_none() {
            return;
        }
        self.stream.begin(step.now.mono_us);
        self.dispatch_each(step, |_| true);
    }

    /// Dispatches the matching requests, in the order of arrival.
    pub(super) fn dispatch_each(&mut self, step: &mut Step, which: fn(&LeaderRequest) -> bool) {
        for id in self.table.matching(which) {
            step.hand_off(RequestTask::Dispatch { id });
        }
    }

    /// Sends a command on behalf of this node itself. A cancellation belongs to the session of its acquire: see
    /// [`Self::cancel_wait`].
    pub(super) fn send_own_request(&mut self, group: &Group, step: &mut Step, request: Request) {
        if bugs::EXTRA_CHECKS {
            assert!(!matches!(request, Request::Cancel(_)), "in this session, it would cancel another command");
        }
        let slot = self.sessions.take_for_command();
        let id = self.insert_own(group, step, request, slot);
        self.dispatch(group, step, id);
    }

    /// Sends a command that belongs in the session of a client that is gone. The leader chooses its sequence.
    pub(super) fn send_in_client_session(&mut self, group: &Group, step: &mut Step, session: u64, request: Request) {
        let slot = SessionSlot { session, sequence: 0, acked_below: 0, opens: 0 };
        let sent = LeaderRequest::new(request, Some(slot), false, step.now.mono_us);
        let id = self.table.insert_own(step.now.mono_us + UNDO_US, Kind::Leader(sent));
        self.dispatch(group, step, id);
    }

    /// Cancels an acquire of this node's session with that id. An expired session has no waits left, and in another
    /// session the cancellation would mean another command.
    pub(super) fn cancel_wait(&mut self, group: &Group, step: &mut Step, session: u64, cancel: Request) {
        let slot = self.sessions.take_in(session, step.now.mono_us);
        if slot.is_some() {
            let id = self.insert_own(group, step, cancel, slot);
            self.dispatch(group, step, id);
        }
    }

    /// Puts a command of the node itself into the table.
    pub(super) fn insert_own(
        &mut self,
        group: &Group,
        step: &Step,
        request: Request,
        slot: Option<SessionSlot>,
    ) -> u64 {
        let now_us = step.now.mono_us;
        let patience_us = if claim::undoes(&request) { UNDO_US } else { 4 * group.setup.timing.resend_us };
        let sent = LeaderRequest::new(request, slot, true, now_us);
        self.table.insert_own(now_us + patience_us, Kind::Leader(sent))
    }

    /// Once the node that an operator has chosen leads, repeats the operator's request to it. A leader that is asked to
    /// transfer to itself knows that it is chosen.
    pub(crate) fn follow_operators_choice(&mut self, group: &Group, step: &mut Step) {
        let Some((chosen, term)) = self.chosen_leader else { return };
        let Some((leader, _)) = group.leader().filter(|(_, newest)| *newest > term) else { return };
        self.chosen_leader = None;
        if leader == chosen {
            self.send_own_request(
                group,
                step,
                Transfer { group: group.setup.group.0, node: chosen.to_string() }.into(),
            );
        }
    }
}
