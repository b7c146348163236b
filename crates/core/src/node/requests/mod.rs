//! Requests of this node's clients, from their arrival to their single answer.
//!
//! The table of commands says where a request is answered ([`AnsweredBy`]). This node's cache answers at once, or asks
//! the home. Any other request is sent to the leader under (session, sequence), either in the client's session or in
//! this node's own. It is sent again if the leader changes or an answer is overdue. That is safe, because the log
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
//! | `send`, `stream`, `leader_search` | bring them to the leader, in order |
//! | `answers` | decides between a reply and a resend |
//! | `own_sessions`, `wait_sessions` | this node's sessions, for clients without one |
//! | `waits`, `polls` | the rules for requests that wait at the leader |
//! | `gone`, [`claim`] | give back the messages and locks that a disconnected client wins |
//! | [`free_space`] | refuses growth while a node is short of disk or memory |

mod answers;
pub mod claim;
pub mod free_space;
mod gone;
pub(super) mod leader_search;
mod own_sessions;
mod polls;
mod send;
pub(super) mod stream;
mod table;
mod wait_sessions;
mod waits;

use std::sync::Arc;

use own_sessions::{OwnSessions, SessionSlot};
use table::{CacheReply, Entry, Kind, LeaderRequest, Table, key_written};
use trine_base::refusal::invalid;
use trine_protocol::cluster::{Backup, BackupReplica};
use trine_protocol::command::AnsweredBy;
use trine_protocol::{Error, ErrorCode, Request, Response};

use crate::cache::{CacheOperation, POLL_US_MAX};
use crate::ids::{NodeId, Term};
use crate::ledger::{Payer, Usage};
use crate::level;
use crate::marks::{Rare, mark};
use crate::node::bus::operation_of;
use crate::node::effect::{RequestId, SessionRef};
use crate::node::leader::abandoned_acquires::AbandonedAcquires;
use crate::node::leader::lock_waits::check_without_session;
use crate::node::leader::reads::no_quorum;
use crate::node::requests::claim::cancellation;
use crate::node::requests::stream::Outgoing;
use crate::node::{Replica, Step};

/// The unanswered requests of one node in one group, and their way to the leader.
#[derive(Debug, Default)]
pub(crate) struct ClientRequests {
    table: Table,
    pub(crate) sessions: OwnSessions,
    /// Acquires in clients' own sessions whose connection has closed.
    pub(crate) abandoned_acquires: AbandonedAcquires,
    pub(crate) polls: polls::Polls,
    /// The last tick at which no leader was known.
    leaderless_us: Option<u64>,
    /// The leader and term to which requests were last sent. Another leader does not know the waiting dequeues.
    pub(super) leader: Option<(NodeId, Term)>,
    /// All requests are sent again once a leader is known, even if it is the same one.
    interrupted: bool,
    /// Numbers the commands for that leader in the order of their arrival.
    stream: Outgoing,
}

impl ClientRequests {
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
        self.table.insert(None, Payer::default(), now_us + POLL_US_MAX, Kind::Cache(CacheReply::WatchRead(key)))
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        self.sessions.request_removed(id);
        let entry = self.table.remove(id)?;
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
}

impl Replica {
    /// Handles a request of a client.
    pub(crate) fn request(
        &mut self,
        step: &mut Step,
        client: RequestId,
        session: Option<SessionRef>,
        deadline_us: u64,
        payer: Payer,
        mut request: Request,
    ) {
        if let Err(error) = self.check_room(&payer, &request).and_then(|()| self.check_growth(&request)) {
            return step.effects.reply.push((client, Err(error)));
        }
        match request {
            Request::BackupReplica(BackupReplica { stale: true, .. }) => {
                return step.effects.reply.push((client, self.complete_state_store()));
            }
            // The leader names the index that the backup has to reach.
            Request::BackupReplica(BackupReplica { group, .. }) => request = Backup { group }.into(),
            Request::Backup(_) if !self.leads() => return step.effects.reply.push((client, Err(self.not_leader()))),
            _ => {}
        }
        if let Err(error) = self.check_health(&request) {
            let explains = matches!(request, Request::ExplainQueue(_));
            let result = if explains { Ok(no_quorum(self.setup.group)) } else { Err(error) };
            return step.effects.reply.push((client, result));
        }
        waits::cap_wait(&mut request, deadline_us.saturating_sub(step.now.mono_us));
        let asked = match request.answered_by() {
            AnsweredBy::Cache => self.ask_cache(step, client, deadline_us, payer, request),
            AnsweredBy::Leader | AnsweredBy::Log => self.ask_leader(step, client, session, deadline_us, payer, request),
            AnsweredBy::Connection | AnsweredBy::Node => Err(not_for_a_group()),
        };
        if let Err(error) = asked {
            step.effects.reply.push((client, Err(error)));
        }
    }

    /// Rejects a request if this node is draining or has too many of them.
    fn check_room(&self, payer: &Payer, request: &Request) -> Result<(), Error> {
        if self.draining_since_us.is_some() {
            return Err(Error::new(ErrorCode::ShuttingDown, format!("{} is about to stop", self.setup.node)));
        }
        let room = self.requests.table.check_room(payer, request, self.setup.timing.pending_max);
        if room.is_err() {
            mark(Rare::NodeOverloaded);
        }
        room
    }

    /// Refuses a command that would open an offered session, while this node does not know that all nodes can read it.
    pub(crate) fn check_level_of_offer(&self, opens: u64) -> Result<(), Error> {
        if opens != 0 && self.roster.level() < level::OFFERED_SESSIONS {
            let what = format!(
                "offered sessions need feature level {}: try again, or use OpenSession",
                level::OFFERED_SESSIONS
            );
            return Err(Error::new(ErrorCode::NotReady, what).retry_after(50));
        }
        Ok(())
    }

    /// The payer to send to other nodes. Below feature level 3 that is nobody, because some nodes cannot read a payer.
    fn payer_to_send(&self, payer: &Payer) -> Payer {
        if self.roster.level() >= level::QUOTAS { payer.clone() } else { Payer::default() }
    }

    /// Lets this node's cache answer a request, at once or after it has asked the home.
    fn ask_cache(
        &mut self,
        step: &mut Step,
        client: RequestId,
        deadline_us: u64,
        payer: Payer,
        mut request: Request,
    ) -> Result<(), Error> {
        self.check_level_of(&mut request)?;
        let answer = match &request {
            Request::KeepCopies(keep) => self.keep_copies(step, keep),
            Request::ReportCopies(report) => self.report_copies(step, report),
            Request::DropCopies(drop) => self.drop_copies(step, drop),
            Request::Explain(explain) => Response::Explain(self.explain(step, &explain.key)),
            Request::WatchKey(watch) => {
                if self.agent.valid_tag(step.now.mono_us).is_none() {
                    return Err(self.agent.no_lease());
                }
                let caller =
                    self.requests.table.insert(Some(client), payer, deadline_us, Kind::Cache(CacheReply::Watch));
                let until_us = step.now.mono_us + u64::from(watch.wait_ms) * 1_000;
                self.watches.add(caller, &watch.key, watch.seen, until_us);
                return Ok(());
            }
            Request::WriteBackAll(_) => {
                let caller =
                    self.requests.table.insert(Some(client), payer, deadline_us, Kind::Cache(CacheReply::Plain));
                self.with_agent(step, |agent, turn| agent.write_back_all(turn, caller));
                return Ok(());
            }
            _ => {
                let (key, mut operation) =
                    operation_of(&request, self.payer_to_send(&payer)).ok_or_else(not_for_a_group)?;
                if let CacheOperation::Write(mutation) = &mut operation {
                    mutation.through |= !self.may_write_back(&request, &key);
                }
                let reply = CacheReply::to(request);
                let caller = self.requests.table.insert(Some(client), payer, deadline_us, Kind::Cache(reply));
                self.begin_operation(step, caller, &key, operation);
                return Ok(());
            }
        };
        step.effects.reply.push((client, Ok(answer)));
        Ok(())
    }

    /// Sends a request to the leader, which answers it from its state or through the log.
    fn ask_leader(
        &mut self,
        step: &mut Step,
        client: RequestId,
        session: Option<SessionRef>,
        deadline_us: u64,
        payer: Payer,
        mut request: Request,
    ) -> Result<(), Error> {
        match session {
            Some(session) => {
                self.check_level_of_offer(session.opens)?;
                self.check_level_in(session, &mut request)?;
            }
            None => self.check_level_of(&mut request)?,
        }
        if matches!(request, Request::Backup(_)) && !self.takes_part() {
            return Err(self.not_leader());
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
            Some(SessionRef { session, .. }) if self.chooses_session(&request) => {
                Some(SessionSlot { session, ..SessionSlot::default() })
            }
            _ if is_sessionless => Some(SessionSlot::default()),
            Some(SessionRef { session, sequence, acked_below, opens }) => {
                Some(SessionSlot { session, sequence, acked_below, opens })
            }
            None => self.requests.sessions.take(waits::waits_for_lock(&request), now_us),
        };
        let is_acquire = matches!(request, Request::Acquire(_));
        let mut sent = LeaderRequest::new(request, slot, own_session, now_us);
        sent.keep_ms = keep_ms;
        let id = self.requests.table.insert(Some(client), payer, deadline_us, Kind::Leader(sent));
        if is_acquire && let Some(SessionRef { session, sequence, .. }) = session {
            self.requests.abandoned_acquires.asked((session, sequence));
        }
        self.dispatch(step, id);
        self.open_wait_session(step);
        Ok(())
    }

    /// Answers a client, and removes its request.
    pub(crate) fn reply(&mut self, step: &mut Step, id: u64, result: Result<Response, Error>) {
        let Some(entry) = self.requests.remove(id) else { return };
        self.requests.release_slot(&entry);
        self.requests.polls.ended(id, &entry, &result, step.now.mono_us);
        match &entry.kind {
            Kind::Cache(CacheReply::Watch) => self.watches.remove(id),
            Kind::Cache(CacheReply::WatchRead(key)) => return self.watch_read_done(step, id, key, result),
            _ => {}
        }
        let Some(client) = entry.client else {
            if result.is_ok() {
                self.health.own_command_committed(id);
            }
            return self.settle_own(step, entry, result);
        };
        self.note_grant(client, &entry, &result);
        // The cache and the log give several kinds of request the same response. Convert it to the one that the client
        // expects.
        let result = match (result, &entry.kind) {
            (Ok(Response::Put(written)), Kind::Cache(CacheReply::Written(answer))) => Ok(answer(written)),
            (Ok(Response::Add(added)), Kind::Cache(CacheReply::AddExpiring)) => Ok(Response::AddExpiring(added)),
            (Ok(response), Kind::Cache(CacheReply::KeyWritten)) => key_written(response),
            (Ok(Response::Get(got)), Kind::Cache(CacheReply::Copy { client, key })) => {
                Ok(self.got_copy(step, *client, key, got))
            }
            (Ok(Response::Acquire(granted)), Kind::Leader(LeaderRequest { request: Request::Renew(_), .. })) => {
                Ok(Response::Renew(granted))
            }
            (Ok(Response::Acquire(granted)), Kind::Leader(LeaderRequest { keep_ms: Some(_), .. })) => {
                Ok(Response::AcquireInLine(granted))
            }
            (result, _) => result,
        };
        step.effects.reply.push((client, result));
    }

    /// Answers a request whose deadline has passed.
    fn time_out(&mut self, step: &mut Step, id: u64) {
        if !self.requests.outlasts_outage(id, step.now.mono_us) {
            let what = "no answer within the request's time; it may still be executed";
            self.give_up(step, id, Error::new(ErrorCode::DeadlineExceeded, what));
        }
    }

    /// Ends the requests of all clients, so that they can go to another node.
    pub(crate) fn interrupt_requests(&mut self, step: &mut Step, why: &str) {
        for id in self.requests.table.of_clients() {
            self.interrupt(step, id, why);
        }
    }

    /// Ends the cache requests that wait for a new bus lease, such as a write that was sent under the last one.
    pub(crate) fn interrupt_cache_requests(&mut self, step: &mut Step) {
        for id in self.requests.table.of_cache_clients() {
            let why = format!("{} gets no bus lease of {}", self.setup.node, self.setup.group);
            self.interrupt(step, id, &why);
        }
    }

    fn interrupt(&mut self, step: &mut Step, id: u64, why: &str) {
        if let Some(sent) = self.requests.table.for_leader_mut(id)
            && sent.waits_at_leader
            && sent.own_session
            && sent.keep_ms.is_some()
        {
            sent.is_interrupted = true;
        }
        match self.requests.table.for_leader(id) {
            // This node gives back what the dequeue still wins, so the client need not deal with an unknown outcome.
            Some(sent) if waits::dequeue_wait_ms(&sent.request) > 0 => {
                self.abandon(step, id, Ok(claim::no_messages(&sent.request)))
            }
            _ => {
                let what = format!("{why}; the request may still be executed");
                self.give_up(step, id, Error::new(ErrorCode::OutcomeUnknown, what));
            }
        }
    }

    /// Stops waiting for the answer to a request. `unknown` is the error for one that may have been executed.
    fn give_up(&mut self, step: &mut Step, id: u64, unknown: Error) {
        if self.requests.outlives_client(id) {
            return self.abandon(step, id, Err(unknown));
        }
        let Some(entry) = self.requests.remove(id) else { return };
        let result = match &entry.kind {
            Kind::Cache(CacheReply::Watch) => {
                self.watches.remove(id);
                Err(unknown)
            }
            Kind::Cache(reply) => {
                // An operation that still waits for clients to drop their copies has not reached the agent.
                let was_held_back = self.copies.abandon(id);
                if !was_held_back {
                    self.with_agent(step, |agent, turn| agent.abandon(turn, id));
                }
                if let CacheReply::WatchRead(key) = reply {
                    self.watch_read_done(step, id, key, Err(unknown.clone()));
                }
                Err(unknown)
            }
            Kind::Leader(sent) => self.give_up_at_leader(step, sent, entry.client.is_some(), unknown),
        };
        self.requests.release_slot(&entry);
        self.requests.polls.ended(id, &entry, &result, step.now.mono_us);
        if let Some(client) = entry.client {
            step.effects.reply.push((client, result));
        }
    }

    /// The answer to a request that the leader has not answered in time.
    fn give_up_at_leader(
        &mut self,
        step: &mut Step,
        sent: &LeaderRequest,
        of_client: bool,
        unknown: Error,
    ) -> Result<Response, Error> {
        let request = &sent.request;
        if of_client && matches!(request, Request::ExplainQueue(_)) {
            return Ok(no_quorum(self.setup.group));
        }
        if waits::continues_elsewhere(sent) {
            let what = "it waits; send the same (session, sequence) again";
            return Err(Error::new(ErrorCode::StillWaiting, what));
        }
        if sent.sends == 0 {
            let what = format!("group {} has had no leader for the whole time of the request", self.setup.group.0);
            return Err(Error::new(ErrorCode::NoLeader, what).retry_after(500));
        }
        if sent.own_session
            && let Some(slot) = sent.slot
            && let Request::Acquire(acquire) = request
        {
            self.cancel_wait(step, slot.session, cancellation(acquire, slot.sequence).into());
        }
        Err(unknown)
    }
}

pub(super) fn not_for_a_group() -> Error {
    invalid("this command does not go through the log")
}
