//! This node's own sessions in the group, and how they are opened and kept alive.
//!
//! The log executes each (session, sequence) once, so any command in a session can be resent. Clients without a session
//! of their own use those of their node.
//!
//! | session | used by |
//! | --- | --- |
//! | `commands` | commands of clients without a session, cache writes, commands of the node itself |
//! | `waits` | acquires that wait for their lock: see [`WaitSessions`] |

use trine_protocol::Request;
use trine_protocol::cluster::{KeepAlive, OpenSession};

use super::wait_sessions::WaitSessions;
use crate::bugs::{self, Bug};
use crate::level;
use crate::node::machine::session_id::{self, Owner};
use crate::node::{Replica, Step};
use crate::random::split_mix;
use crate::sequence::Sequences;

#[derive(Debug, Default)]
pub(crate) struct OwnSessions {
    pub(crate) commands: Sequences,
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
    /// [`SessionRef::opens`](crate::node::effect::SessionRef::opens).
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
    pub(crate) fn session_expired(&mut self, session: u64) {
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

impl Replica {
    /// Opens the session for commands, or sends its keepalive. Also opens a session for waits if one is needed, and
    /// forgets those that are unused.
    pub(super) fn keep_sessions(&mut self, step: &mut Step) {
        self.open_wait_session(step);
        let now_us = step.now.mono_us;
        let keep_alive_us = self.setup.timing.keep_alive_us;
        let sessions = &mut self.requests.sessions;
        sessions.waits.forget_unused(now_us, keep_alive_us);
        if sessions.opening.is_some() {
            return;
        }
        if sessions.commands.session().is_none() {
            let id = self.open_session(step);
            self.requests.sessions.opening = Some(id);
            self.dispatch(step, id);
        } else if now_us >= sessions.kept_us + keep_alive_us {
            sessions.kept_us = now_us;
            self.send_own_request(step, Request::KeepAlive(KeepAlive { group: self.setup.group.0 }));
        }
    }

    /// Opens a session for acquires that wait, if one has found no room.
    pub(super) fn open_wait_session(&mut self, step: &mut Step) {
        if self.requests.sessions.waits.wants_another() {
            let id = self.open_session(step);
            self.requests.sessions.waits.opening = Some(id);
            self.dispatch(step, id);
        }
    }

    fn open_session(&mut self, step: &Step) -> u64 {
        let request = Request::OpenSession(OpenSession { group: self.setup.group.0, timeout_ms: 0 });
        let mut slot = SessionSlot::default();
        if self.chooses_session(&request) {
            let mut seed = self.setup.seed ^ self.requests.table.next_id();
            let random = split_mix(&mut seed);
            slot.session = session_id::new(random, Owner::Node);
        }
        self.insert_own(step, request, Some(slot))
    }

    /// Whether this request opens a session whose id comes with the request, and not from the log.
    pub(super) fn chooses_session(&self, request: &Request) -> bool {
        matches!(request, Request::OpenSession(_)) && self.roster.level() >= level::OWNED_SESSIONS
    }
}
