//! Sends requests to the leader until it answers.

use trine_protocol::Request;

use super::ClientRequests;
use super::gone::UNDO_US;
use super::own_sessions::SessionSlot;
use super::table::{Kind, LeaderRequest};
use super::waits::{for_leader, resend_us, waits_for_lock};
use crate::bugs::{self, Bug};
use crate::ids::{NodeId, Term};
use crate::ledger::Payer;
use crate::node::message::{Forward, GroupMessage};
use crate::node::{Replica, Step, claim};

impl ClientRequests {
    /// The message that brings a request to the leader, in its session and at its position of the stream. None if one
    /// of them is missing: the request is sent as soon as it is there.
    fn forward(&mut self, id: u64, payer: Payer, now_us: u64, shortest_us: u64, level: u32) -> Option<Forward> {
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
        let request = for_leader(sent, has_client, level);
        let forward = Forward { id, session, sequence, acked_below, request, at, payer, opens };
        self.table.send_at(id, again_us);
        Some(forward)
    }
}

impl Replica {
    /// Sends a request to the leader, if one is known and the session that it needs is open.
    pub(super) fn dispatch(&mut self, step: &mut Step, id: u64) {
        let Some((leader, _)) = self.leader() else { return };
        let shortest_us = self.setup.timing.resend_us;
        let payer = self.payer_to_send(self.requests.table.payer(id));
        let Some(forward) = self.requests.forward(id, payer, step.now.mono_us, shortest_us, self.roster.level()) else {
            return;
        };
        if leader == self.setup.node {
            self.handle_forward(step, forward, None);
        } else {
            step.send(leader, GroupMessage::Forward(Box::new(forward)));
        }
    }

    /// Sends all requests to a new leader, or to one that is known again.
    pub(crate) fn dispatch_to(&mut self, step: &mut Step, leader: NodeId, term: Term) {
        let previous = self.requests.leader.replace((leader, term));
        let is_new = previous != Some((leader, term));
        let interrupted = std::mem::take(&mut self.requests.interrupted);
        if is_new {
            let was_deposed = previous.is_some_and(|(node, _)| node == self.setup.node && node != leader);
            self.health.leader_changed(was_deposed);
            self.forget_abandoned_dequeues(step);
        }
        if is_new || interrupted {
            self.send_all(step);
        }
    }

    /// Schedules a new stream, because the leader misses a command of this one. The pause lets an overloaded leader
    /// catch up.
    pub(crate) fn out_of_order(&mut self, step: &Step, stream: u64) {
        let pause_us = self.setup.timing.resend_us / 50;
        self.requests.stream.lost(stream, step.now.mono_us, pause_us);
    }

    /// Sends every request without an answer again, in the order of arrival.
    fn send_all(&mut self, step: &mut Step) {
        // Without a leader this would send nothing, and the next request would come first in the new stream.
        if self.leader().is_none() {
            return;
        }
        self.requests.stream.begin(step.now.mono_us);
        self.dispatch_each(step, |_| true);
    }

    /// Dispatches the matching requests, in the order of arrival.
    pub(super) fn dispatch_each(&mut self, step: &mut Step, which: fn(&LeaderRequest) -> bool) {
        for id in self.requests.table.matching(which) {
            self.dispatch(step, id);
        }
    }

    /// Times out the requests whose deadline has passed, and sends those that are due.
    pub(crate) fn tick_requests(&mut self, step: &mut Step) {
        let now_us = step.now.mono_us;
        if self.leader().is_none() {
            self.requests.leaderless_us = Some(now_us);
        }
        self.sweep_polls(now_us);
        self.abandon_interrupted(step);
        while let Some(id) = self.requests.table.overdue(now_us) {
            self.time_out(step, id);
        }
        if self.requests.stream.is_due(now_us) {
            self.send_all(step);
        }
        for id in self.requests.table.due(now_us) {
            self.dispatch(step, id);
        }
        self.keep_sessions(step);
    }

    /// Sends a command on behalf of this node itself. A cancellation belongs to the session of its acquire: see
    /// [`Self::cancel_wait`].
    pub(crate) fn send_own_request(&mut self, step: &mut Step, request: Request) {
        if bugs::EXTRA_CHECKS {
            assert!(!matches!(request, Request::Cancel(_)), "in this session, it would cancel another command");
        }
        let slot = self.requests.sessions.take_for_command();
        let id = self.insert_own(step, request, slot);
        self.dispatch(step, id);
    }

    /// Sends a command that belongs in the session of a client that is gone. The leader chooses its sequence.
    pub(crate) fn send_in_client_session(&mut self, step: &mut Step, session: u64, request: Request) {
        let slot = SessionSlot { session, sequence: 0, acked_below: 0, opens: 0 };
        let sent = LeaderRequest::new(request, Some(slot), false, step.now.mono_us);
        let id = self.requests.table.insert(None, Payer::default(), step.now.mono_us + UNDO_US, Kind::Leader(sent));
        self.dispatch(step, id);
    }

    /// Cancels an acquire of this node's session with that id. An expired session has no waits left, and in another
    /// session the cancellation would mean another command.
    pub(super) fn cancel_wait(&mut self, step: &mut Step, session: u64, cancel: Request) {
        let slot = self.requests.sessions.take_in(session, step.now.mono_us);
        if slot.is_some() {
            let id = self.insert_own(step, cancel, slot);
            self.dispatch(step, id);
        }
    }

    /// Puts a command of the node itself into the table.
    pub(super) fn insert_own(&mut self, step: &Step, request: Request, slot: Option<SessionSlot>) -> u64 {
        let now_us = step.now.mono_us;
        let patience_us = if claim::undoes(&request) { UNDO_US } else { 4 * self.setup.timing.resend_us };
        let sent = LeaderRequest::new(request, slot, true, now_us);
        self.requests.table.insert(None, Payer::default(), now_us + patience_us, Kind::Leader(sent))
    }
}
