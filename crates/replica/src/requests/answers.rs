//! Handles the leader's answers: whether the client gets the answer, or the request is sent again.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::error::Outcome;
use trine_protocol::{Error, ErrorCode, Request, Response};

use crate::group::Group;
use crate::requests::{Requests, waits};
use crate::step::Step;

/// The next step after an answer of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// Pass the answer on to the client.
    Reply,
    /// Wait. The leader answers again when the wait is over.
    Wait,
    /// Find the leader: the node that was asked does not lead.
    FindLeader,
    /// Open a new session for this node: the old one has expired.
    RenewSession,
    /// Tell the client that the outcome is unknown. Its session has expired, but an earlier duplicate of the command
    /// may have been executed, so the client must not repeat the command in another session.
    OutcomeUnknown,
    /// Send the request again under the same sequence. This duplicate was not executed, but an earlier one may have
    /// been.
    SendAgain,
}

/// `sent_once`: there is no earlier duplicate that could have been executed.
fn next(error: Option<&Error>, own_session: bool, sent_once: bool) -> Next {
    // A stored error is the answer to every duplicate.
    match error.filter(|error| !error.is_stored()).map(|error| error.code) {
        None => Next::Reply,
        Some(ErrorCode::StillWaiting) => Next::Wait,
        Some(ErrorCode::NotLeader | ErrorCode::NoLeader) => Next::FindLeader,
        Some(ErrorCode::SessionExpired) if own_session => Next::RenewSession,
        Some(ErrorCode::SessionExpired) if !sent_once => Next::OutcomeUnknown,
        Some(code) if code.outcome() == Outcome::NotDone && !sent_once => Next::SendAgain,
        Some(_) => Next::Reply,
    }
}

impl Requests {
    /// Handles an answer of the leader, which may be this node.
    pub(crate) fn answered(&mut self, group: &Group, step: &mut Step, id: u64, result: Result<Response, Error>) {
        let now_us = step.now.mono_us;
        let resend_us = group.setup.timing.resend_us;
        if let Err(error) = &result
            && self.abandoned_failed(group, step, id, error)
        {
            return;
        }
        let must_succeed = self.must_succeed(id) && !bugs::has(Bug::UndoSentOnce);
        let Some(sent) = self.table.for_leader_mut(id) else { return self.take_back_spare(group, step, id, &result) };
        sent.position.into_iter().for_each(|position| self.stream.note_answer(position));
        let own_session = sent.own_session && sent.slot.is_some();
        let sent_once = sent.sends <= 1 && !must_succeed;
        match next(result.as_ref().err(), sent.own_session, sent_once) {
            // This node has cancelled the wait itself, so the client is told to ask another node.
            Next::Reply
                if sent.is_interrupted && matches!(&result, Err(error) if error.code == ErrorCode::WaitCancelled) =>
            {
                return self.reply(group, step, id, Err(waits::interrupted()));
            }
            Next::Reply => {}
            Next::Wait => {
                sent.waits_at_leader = true;
                let again_us = now_us + waits::again_us(&sent.request);
                self.table.send_at(id, again_us);
                self.finished.extend(self.table.take_ticket_of_wait(id));
                if group.draining_since_us.is_some() {
                    self.interrupt_wait(group, step, id);
                }
                return;
            }
            Next::FindLeader => return self.table.send_at(id, now_us + resend_us / 10),
            Next::RenewSession => return self.own_session_ended(group, step, id),
            Next::OutcomeUnknown => {
                let what = "the session ended while the command was on its way";
                return self.reply(group, step, id, Err(Error::new(ErrorCode::OutcomeUnknown, what)));
            }
            Next::SendAgain => return self.table.send_at(id, now_us + resend_us / 2),
        }
        if !own_session {
            return self.reply(group, step, id, result);
        }
        if let Ok(Response::OpenSession(opened)) = &result {
            self.sessions.opened(id, opened.session, now_us);
            self.reply(group, step, id, result);
            // Send the requests that were waiting for a session.
            return self.dispatch_each(step, |sent| sent.slot.is_none());
        }
        self.reply(group, step, id, result.map_err(Error::without_stored));
    }

    /// Handles a request in this node's own session that arrived after the session expired.
    fn own_session_ended(&mut self, group: &Group, step: &mut Step, id: u64) {
        mark(Rare::SessionLostUnderCommand);
        let current = self.sessions.commands.session();
        let Some(sent) = self.table.for_leader_mut(id) else { return };
        let session = sent.slot.map(|slot| slot.session);
        // This node may have opened another session by now, and sent later commands in it. This command must not follow
        // them. Acquires that wait have no such order.
        let overtaken = current.is_some() && current != session && !waits::waits_for_lock(&sent.request);
        let is_cancel = matches!(sent.request, Request::Cancel(_));
        let error = if sent.sends > 1 || is_cancel {
            let what = "this node's session ended while the command was on its way";
            Some(Error::new(ErrorCode::OutcomeUnknown, what))
        } else if overtaken {
            let what = "this node's session ended before the command was executed";
            Some(Error::new(ErrorCode::NotReady, what).retry_after(50))
        } else {
            // The command was not executed, and there is no duplicate of it: it gets a new sequence.
            sent.slot = None;
            sent.position = None;
            None
        };
        if let Some(session) = session {
            self.sessions.session_expired(session);
        }
        match error {
            Some(error) => self.reply(group, step, id, Err(error)),
            None => self.table.send_at(id, step.now.mono_us),
        }
    }
}
