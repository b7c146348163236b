//! Requests of this node's clients, from their arrival to their single answer.
//!
//! The table of commands says where a request is answered (`AnsweredBy`). This node's cache answers at once, or asks
//! the home. Any other request is sent to the leader under (session, sequence), either in the client's session or in
//! this node's own. It is sent again if the leader changes or an answer seems lost. That is safe, because the log
//! executes each (session, sequence) once.
//!
//! ```text
//!   request ──▶ cache of this node ──────────────────────────────────▶ reply
//!          └──▶ table ── Forward ──▶ leader (leader::requests) ─ Answer ──▶ answers ──▶ reply
//!                 ▲                                                          │
//!                 └────────── send: again, to a new leader ◀─────────────────┘
//! ```
//!
//! | module | job |
//! | --- | --- |
//! | `table` | holds the unanswered requests |
//! | `send` | brings them to the leader, in order |
//! | `answers` | decides between a reply and a resend |
//! | `own_sessions`, `wait_sessions` | this node's sessions, for clients without one |
//! | `waits`, `polls` | the rules for requests that wait at the leader |
//! | `gone`, `abandoned_acquires` | give back the messages and locks that a disconnected client wins |
//! | `tasks` | takes ticks and handoffs |
//! | `replies` | gives each client its answer, or ends its request early |
//!
//! # Invariants
//! - A request is in the table until its single answer, and no tick leaves one there beyond its deadline.
//! - The table's indexes and counts agree with its requests.

mod abandoned_acquires;
mod answers;
mod gone;
mod own_sessions;
mod polls;
mod replies;
mod send;
mod table;
mod tasks;
mod wait_sessions;
mod waits;

use std::sync::Arc;

use trine_protocol::{Error, ErrorCode, Request};

use crate::answer::CacheReply;
use crate::asker::{Asker, Ticket};
use crate::effect::SessionRef;
use crate::group::Group;
use crate::handoff::RequestTask;
use crate::step::Step;
use crate::stream::Outgoing;
use abandoned_acquires::AbandonedAcquires;
use own_sessions::{OwnSessions, SessionSlot};
use polls::EndedPolls;
use table::{Entry, Kind, LeaderRequest, Table};
use trine_cache::POLL_US_MAX;
use trine_primitives::ids::{NodeId, Term};
use trine_primitives::ledger::Usage;
use trine_primitives::marks::{Rare, mark};
use waits::check_without_session;

pub(crate) use waits::cap_wait;

/// The unanswered requests of one node in one group, and their way to the leader.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    table: Table,
    /// The tickets that go back to `admission`.
    finished: Vec<Ticket>,
    sessions: OwnSessions,
    /// Acquires in clients' own sessions whose connection has closed.
    abandoned_acquires: AbandonedAcquires,
    polls: EndedPolls,
    /// The last tick at which no leader was known.
    leaderless_us: Option<u64>,
    /// The leader and term to which requests were last sent. Another leader does not know the waiting dequeues.
    pub(super) leader: Option<(NodeId, Term)>,
    /// All requests are sent again once a leader is known, even if it is the same one.
    interrupted: bool,
    /// Numbers the commands for that leader in the order of their arrival.
    stream: Outgoing,
    /// The node to which an operator has asked this one to transfer the lead, and in which term.
    chosen_leader: Option<(NodeId, Term)>,
}

impl Requests {
    /// Whether no request needs a tick until this instant.
    pub(crate) fn rests(&self, until_us: u64) -> bool {
        self.table.rests(until_us) && !self.stream.is_due(until_us) && self.abandoned_acquires.rests()
    }

    /// `first` is random, so that a late answer to an earlier run of the node matches no request. A clock would not do:
    /// the monotonic one restarts when the machine reboots.
    pub(crate) fn new(first: u64) -> Self {
        Self { table: Table::new(first), stream: Outgoing::new(first), ..Self::default() }
    }

    /// Whether the node may stop: no client waits for an answer, and no undelivered message or grant remains to be
    /// taken back.
    pub(crate) fn are_settled(&self) -> bool {
        self.table.is_settled()
    }

    /// How many requests have no answer, and whose they are.
    pub(crate) fn usage(&self, pending_max: usize) -> impl Iterator<Item = Usage> {
        self.table.usage(pending_max)
    }

    /// Notes that the leader is gone, or may not have put all requests into the log.
    pub(crate) fn lost_leader(&mut self) {
        self.interrupted = true;
    }

    /// The id of the next request.
    pub(crate) fn next_id(&self) -> u64 {
        self.table.next_id()
    }

    /// Whether the request with this id still waits for the leader.
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.table.for_leader(id).is_some()
    }

    /// Adds the node's own read of a watched key.
    pub(crate) fn insert_watch_read(&mut self, key: Arc<str>, now_us: u64) -> u64 {
        self.table.insert_own(now_us + POLL_US_MAX, Kind::Cache(CacheReply::WatchRead(key)))
    }

    /// Takes the tickets of the requests that have had their first answer since the last call.
    #[inline]
    pub(crate) fn take_finished(&mut self) -> impl Iterator<Item = Ticket> {
        self.finished.drain(..)
    }

    /// All tickets that have not been taken back.
    pub(crate) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.table.tickets().chain(self.finished.iter().copied())
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        self.sessions.request_removed(id);
        let entry = self.table.remove(id)?;
        self.finished.extend(entry.ticket);
        if let Kind::Leader(LeaderRequest {
            request: Request::Acquire(_), slot: Some(slot), own_session: false, ..
        }) = &entry.kind
        {
            self.abandoned_acquires.ended((slot.session, slot.sequence));
        }
        Some(entry)
    }

    /// Notes that the slot of a request in one of this node's own sessions is free.
    fn release_slot(&mut self, entry: &Entry) {
        if let Kind::Leader(LeaderRequest { slot: Some(slot), own_session: true, .. }) = &entry.kind {
            self.sessions.command_done(*slot);
        }
    }

    /// Rejects a request if this node is draining or has too many of them.
    pub(crate) fn check_room(&self, group: &Group, asker: &Asker, request: &Request) -> Result<(), Error> {
        if group.draining_since_us.is_some() {
            return Err(Error::new(ErrorCode::ShuttingDown, format!("{} is about to stop", group.setup.node)));
        }
        let room = self.table.check_room(asker, request, group.setup.timing.pending_max);
        if room.is_err() {
            mark(Rare::NodeOverloaded);
        }
        room
    }

    /// Sends a request to the leader, which answers it from its state or through the log.
    pub(crate) fn ask_leader(
        &mut self,
        group: &Group,
        step: &mut Step,
        asker: Asker,
        mut request: Request,
    ) -> Result<(), Error> {
        let Asker { session, deadline_us, .. } = asker;
        group.leave_out_unread_hints(&mut request);
        match session {
            Some(session) => group.check_level_in(session, &mut request)?,
            None => group.check_level_of(&mut request)?,
        }
        if matches!(request, Request::Backup(_)) && !group.takes_part() {
            return Err(group.not_leader());
        }
        let now_us = step.now.mono_us;
        let keep_ms = waits::unwrap_acquire(&mut request);
        if session.is_none() {
            check_without_session(&mut request, deadline_us.saturating_sub(now_us))?;
        }
        let is_sessionless = waits::is_sessionless(&request);
        let own_session = session.is_none() && !is_sessionless;
        let slot = match session {
            // The slot carries the id of the session to open.
            Some(SessionRef { session, .. }) if matches!(request, Request::OpenSession(_)) => {
                Some(SessionSlot { session, ..SessionSlot::default() })
            }
            _ if is_sessionless => Some(SessionSlot::default()),
            Some(SessionRef { session, sequence, acked_below, opens }) => {
                Some(SessionSlot { session, sequence, acked_below, opens })
            }
            None => self.sessions.take(waits::waits_for_lock(&request), now_us),
        };
        let is_acquire = matches!(request, Request::Acquire(_));
        let mut sent = LeaderRequest::new(request, slot, own_session, now_us);
        sent.keep_ms = keep_ms;
        let id = self.table.insert(asker, Kind::Leader(sent));
        if is_acquire && let Some(SessionRef { session, sequence, .. }) = session {
            self.abandoned_acquires.asked((session, sequence));
        }
        self.dispatch(group, step, id);
        if self.sessions.wants_wait_session() {
            step.hand_off(RequestTask::OpenWaitSession);
        }
        Ok(())
    }

    /// Adds a request that the cache has taken under [`Self::next_id`].
    pub(crate) fn wait_for_cache(&mut self, asker: Asker, reply: CacheReply) {
        self.table.insert(asker, Kind::Cache(reply));
    }

    /// The last tick at which no leader was known; 0 if there was none.
    pub(crate) fn leaderless_us(&self) -> u64 {
        self.leaderless_us.unwrap_or(0)
    }

    /// `ticked_us` is the time of the last tick, unless a request has arrived since.
    pub(crate) fn check_invariants(&self, ticked_us: Option<u64>) {
        self.table.check_invariants();
        let overdue = ticked_us.and_then(|ticked_us| self.table.overdue(ticked_us));
        assert_eq!(overdue, None, "a tick has left a request beyond its deadline");
    }

    /// The ids of the watches that wait for the cache.
    pub(crate) fn watches(&self) -> Vec<u64> {
        self.table.watches()
    }
}
