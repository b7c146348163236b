//! This node's own sessions in the group, and how they are opened and kept alive.
//!
//! The log executes each (session, sequence) once, so any command in a session can be resent. Clients without a session
//! of their own use those of their node.
//!
//! | session | used by |
//! | --- | --- |
//! | `commands` | commands of clients without a session, cache writes, commands of the node itself |
//! | `waits` | acquires that wait for their lock: see [`WaitSessions`] |

use trine_cache::ToNode;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::random::split_mix;
use trine_primitives::sequence::Sequences;
use trine_protocol::cluster::{KeepAlive, OpenSession};
use trine_protocol::{Error, ErrorCode, Request};

use crate::group::Group;
use crate::machine::session_id::{self, Owner};
use crate::requests::Requests;
use crate::requests::wait_sessions::WaitSessions;
use crate::step::Step;

#[derive(Debug, Default)]
pub(super) struct OwnSessions {
    pub(super) commands: Sequences,
    /// The request that opens the session for commands, while it is in flight.
    opening: Option<u64>,
    /// When that session was opened or got its last keepalive. Other requests do not count, because the leader answers
    /// reads without the log.
    kept_us: u64,
    waits: WaitSessions,
}

/// A command's slot in a session.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SessionSlot {
    pub(super) session: u64,
    pub(super) sequence: u64,
    /// As the client sent it. For this node's own sessions, the value is looked up with each send.
    pub(super) acked_below: u64,
    /// [`SessionRef::opens`](crate::effect::SessionRef::opens).
    pub(super) opens: u64,
}

impl OwnSessions {
    /// The next slot for a command, or for an acquire that waits. None if a session has to be opened for it.
    pub(super) fn take(&mut self, waits_for_lock: bool, now_us: u64) -> Option<SessionSlot> {
        if waits_for_lock && !bugs::has(Bug::WaitHoldsTheWindow) {
            return self.waits.take(now_us);
        }
        self.take_for_command()
    }

    /// The next slot in the session for commands. None if that is not open.
    pub(super) fn take_for_command(&mut self) -> Option<SessionSlot> {
        let (session, sequence) = self.commands.take()?;
        Some(SessionSlot { session, sequence, acked_below: 0, opens: 0 })
    }

    /// The next slot in the session with this id. None if that session has expired.
    pub(super) fn take_in(&mut self, session: u64, now_us: u64) -> Option<SessionSlot> {
        if self.commands.session() == Some(session) {
            self.take_for_command()
        } else {
            self.waits.take_in(session, now_us)
        }
    }

    /// Whether an acquire waits for a session that is not being opened yet.
    pub(super) fn wants_wait_session(&self) -> bool {
        self.waits.wants_another()
    }

    /// Notes that a command was answered or abandoned.
    pub(super) fn command_done(&mut self, slot: SessionSlot) {
        self.commands.done(slot.session, slot.sequence);
        self.waits.done(slot);
    }

    /// The sequence below which all commands of this session are done.
    pub(super) fn acked_below(&self, session: u64) -> u64 {
        self.waits.acked_below(session).unwrap_or_else(|| self.commands.acked_below())
    }

    /// Notes that the request with this id has opened a session.
    pub(super) fn opened(&mut self, id: u64, session: u64, now_us: u64) {
        if self.waits.opening == Some(id) {
            return self.waits.opened(session, now_us);
        }
        self.commands.opened(session);
        self.kept_us = now_us;
    }

    /// Notes that a session has expired.
    pub(super) fn session_expired(&mut self, session: u64) {
        if self.commands.session() == Some(session) {
            self.commands.closed();
        }
        self.waits.ended(session);
    }

    /// Notes that a request is no longer in flight. It may have been one that opens a session.
    pub(super) fn request_removed(&mut self, id: u64) {
        for opening in [&mut self.opening, &mut self.waits.opening] {
            if *opening == Some(id) {
                *opening = None;
            }
        }
    }
}

impl Requests {
    /// Opens the session for commands, or sends its keepalive. Also forgets the unused sessions for waits.
    pub(super) fn keep_sessions(&mut self, group: &Group, step: &mut Step) {
        let now_us = step.now.mono_us;
        let keep_alive_us = group.setup.timing.keep_alive_us;
        let sessions = &mut self.sessions;
        sessions.waits.forget_unused(now_us, keep_alive_us);
        if sessions.opening.is_some() {
            return;
        }
        if sessions.commands.session().is_none() {
            let id = self.open_session(group, step);
            self.sessions.opening = Some(id);
            self.dispatch(group, step, id);
        } else if now_us >= sessions.kept_us + keep_alive_us {
            sessions.kept_us = now_us;
            self.send_own_request(group, step, Request::KeepAlive(KeepAlive { group: group.setup.group.0 }));
        }
    }

    /// Opens a session for acquires that wait, if one has found no room.
    pub(super) fn open_wait_session(&mut self, group: &Group, step: &mut Step) {
        if self.sessions.wants_wait_session() {
            let id = self.open_session(group, step);
            self.sessions.waits.opening = Some(id);
            self.dispatch(group, step, id);
        }
    }

    fn open_session(&mut self, group: &Group, step: &Step) -> u64 {
        let request = Request::OpenSession(OpenSession { group: group.setup.group.0, timeout_ms: 0 });
        let mut seed = group.setup.seed ^ self.table.next_id();
        let slot =
            SessionSlot { session: session_id::new(split_mix(&mut seed), Owner::Node), ..SessionSlot::default() };
        self.insert_own(group, step, request, Some(slot))
    }

    /// Whether the session for commands is open.
    pub(crate) fn has_session(&self) -> bool {
        self.sessions.commands.session().is_some()
    }

    /// The sequences of that session, from which the cache numbers its writes too.
    pub(crate) fn sequences(&mut self) -> &mut Sequences {
        &mut self.sessions.commands
    }

    /// Notes if the home has found that session expired. An earlier duplicate of the write may have been executed, so
    /// the message is changed to say that the outcome is unknown.
    pub(crate) fn note_expiry_in(&mut self, message: &mut ToNode) {
        if let ToNode::WriteFailed { write, error, .. } = message
            && error.code == ErrorCode::SessionExpired
        {
            self.sessions.session_expired(write.session);
            let what = "this node's session ended while the write was on its way";
            *error = Error::new(ErrorCode::OutcomeUnknown, what);
        }
    }
}
