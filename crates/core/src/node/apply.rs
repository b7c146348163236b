//! Applies committed entries to the machine, and passes the results to their waiters.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use trine_protocol::cluster::SessionOpened;
use trine_protocol::queue::{
    AckedAndDequeued, Delivery, Dequeued, Durability, Enqueued, EnqueuedBatch, HandedOff, MessageContent, MovePage,
    MovingMessage, Peeked, PeekedMessage, ReceivedMessages, Transacted, TransferRead,
};
use trine_protocol::{Error, ErrorCode, Request, Response, error};

use crate::cache::{self, Committed, Proposal, WriteId};
use crate::ids::{Index, NodeId};
use crate::ledger::Payer;
use crate::marks::{Rare, mark};
use crate::raft::Entry;
use crate::{lock, queue, record};

use crate::node::effect::Fetch;
use crate::node::leader::lock_waits::ReplyTo;
use crate::node::machine::body::{Content, Contents, body_key};
use crate::node::machine::command::{Answer, Command, Outcome, Stored};
use crate::node::message::{BodyCopy, GroupMessage};
use crate::node::{Replica, Step};

/// The receiver of an entry's result.
#[derive(Clone, Debug)]
pub(crate) enum Waiter {
    /// A client's command.
    Client(ReplyTo),
    /// The cache's home.
    Home(Box<Proposal>),
    /// The cache's home, for several commands that share one entry.
    Batched(Vec<Proposal>),
    /// The home and the client of a batch of cache writes.
    Batch(WriteId),
    /// A dequeue that waited for messages.
    Dequeue { ticket: u64 },
}

/// A read that waits until a majority has confirmed the leader.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) reply_to: ReplyTo,
    pub(crate) payer: Payer,
    pub(crate) request: Request,
}

/// The purpose of a read from the state store.
#[derive(Clone, Debug)]
pub(crate) enum FetchFor {
    /// The bodies for an answer. `found` has those that were still in the log, because compaction may remove them
    /// before the others arrive.
    Bodies { reply_to: ReplyTo, answer: WithoutBodies, found: Contents },
    /// A large value of the cache.
    Value(cache::BlobRef),
    /// The oldest slabs of the cache's cells.
    Slabs,
    /// A body that is damaged on another node.
    Copy { to: NodeId, id: Index },
}

/// An answer whose messages still lack their bodies.
#[derive(Clone, Debug)]
pub(crate) enum WithoutBodies {
    Delivered(Delivered),
    Peeked(Peeked),
    Moving(MovePage),
    /// The result of a query of a transfer, and the messages whose contents it needs.
    Transfer(Vec<u8>, Vec<Index>),
    Searched(Box<queue::Scan>),
}

/// The messages that a command has delivered.
#[derive(Clone, Debug)]
pub(crate) struct Delivered {
    pub(crate) messages: Vec<queue::DeliveredMessage>,
    /// The command's answer, still without its deliveries.
    response: Box<Response>,
}

impl WithoutBodies {
    /// Builds the response. A message without a body is left out: a repeated dequeue returns its stored result, which
    /// may name messages that were acknowledged since.
    fn with_bodies(self, content_of: &dyn Fn(Index) -> Option<Content>) -> Response {
        // The header with a job's steps is internal, so clients do not see it.
        let visible_content = |id| {
            let mut content = content_of(id)?;
            content.headers.retain(|header| header.name != trine_protocol::queue::Header::STEPS);
            Some(content)
        };
        let filled = |mut message: PeekedMessage| {
            let content = visible_content(message.id)?;
            message.body = content.body;
            message.attributes.headers = content.headers;
            Some(message)
        };
        let Delivered { messages, mut response } = match self {
            Self::Delivered(delivered) => delivered,
            Self::Peeked(Peeked { messages, more }) => {
                let messages = messages.into_iter().filter_map(filled).collect();
                return Response::Peek(Peeked { messages, more });
            }
            Self::Transfer(result, ids) => {
                let content =
                    |id| visible_content(id).map(|Content { body, headers }| MessageContent { id, body, headers });
                let contents = ids.into_iter().filter_map(content).collect();
                return Response::ReadTransfer(TransferRead { result: result.into(), contents });
            }
            Self::Searched(scan) => return Response::SearchMessages(scan.finish(&filled)),
            Self::Moving(MovePage { messages, stays_through }) => {
                let fill = |moving: MovingMessage| {
                    let message = filled(moving.message)?;
                    Some(MovingMessage { message, ..moving })
                };
                let messages = messages.into_iter().filter_map(fill).collect();
                return Response::PeekMove(MovePage { messages, stays_through });
            }
        };
        if let Some(deliveries) = deliveries_of(&mut response) {
            deliveries.reserve_exact(messages.len());
            for message in messages {
                let queue::DeliveredMessage { id, token, deliveries: count, mut attributes, terms } = message;
                let Some(Content { body, headers }) = visible_content(id) else { continue };
                if !headers.is_empty() {
                    attributes.get_or_insert_default().headers = headers;
                }
                deliveries.push(Delivery { id, token, deliveries: count, body, attributes, terms });
            }
        }
        *response
    }
}

fn deliveries_of(response: &mut Response) -> Option<&mut Vec<Delivery>> {
    match response {
        Response::Dequeue(Dequeued { deliveries })
        | Response::AckAndDequeue(AckedAndDequeued { deliveries, .. })
        | Response::Receive(ReceivedMessages { deliveries, .. }) => Some(deliveries),
        _ => None,
    }
}

impl Delivered {
    /// Leaves out a message, and the later ones with its key, which must not overtake it. Returns them all.
    pub(crate) fn withhold(&mut self, id: Index) -> Vec<queue::DeliveredMessage> {
        fn key_of(message: &queue::DeliveredMessage) -> &str {
            message.attributes.as_ref().map_or("", |attributes| &attributes.key)
        }
        let Some(position) = self.messages.iter().position(|message| message.id == id) else { return Vec::new() };
        let withheld = self.messages.remove(position);
        let key = key_of(&withheld);
        let behind =
            Vec::from_iter(self.messages.extract_if(position.., |message| !key.is_empty() && key_of(message) == key));
        std::iter::once(withheld).chain(behind).collect()
    }

    /// Moves the messages out of an answer. Returns None if the command is not one that delivers messages.
    pub(crate) fn of(answer: &mut queue::Answer) -> Option<Self> {
        let deliveries = Vec::new();
        let (messages, response) = match answer {
            queue::Answer::Delivered(messages) => (take(messages), Response::Dequeue(Dequeued { deliveries })),
            queue::Answer::AckedAndDelivered(acked, messages) => {
                (take(messages), Response::AckAndDequeue(AckedAndDequeued { acked: take(acked), deliveries }))
            }
            queue::Answer::Received(received) => {
                let queue::Received { messages, dates, died } = take(&mut **received);
                (messages, Response::Receive(ReceivedMessages { deliveries, dates, died }))
            }
            _ => return None,
        };
        Some(Self { messages, response: Box::new(response) })
    }
}

impl Replica {
    /// Applies one committed entry.
    pub(crate) fn apply(&mut self, step: &mut Step, entry: &Entry) {
        if self.fatal.is_some() {
            return;
        }
        let Some(command) = self.read_command(entry) else { return };
        let member = &mut self.member;
        let outcome = member.machine.apply(entry, command.as_ref());
        member.checkpoints.applied(entry);
        if let Some(Command::Date(ahead_ms)) = &command {
            member.raft.set_wall_offset(*ahead_ms);
        }
        if let Some(leadership) = &mut member.leadership {
            leadership.tick_index.take_if(|index| *index <= entry.index);
        }
        if let Some(Command::Once(once) | Command::OnceBeforeGap(once, _)) = &command {
            if let Some(batch) = once.operation.batch() {
                member.batches.push(entry.index, batch.messages.len());
            }
            if member.machine.queue.take_has_transferred() || once.operation.ends_move() {
                member.last_move = entry.index;
            }
        }
        let removed = member.machine.queue.take_removed();
        member.checkpoints.removed(&member.batches, removed);
        self.report_lock_changes(step);
        self.report_ended_jobs(step);
        if let Some(Command::Fire(firing)) = &command {
            self.fired(step, firing);
        }
        self.continue_unfinished_work(step, entry, command.as_ref(), &outcome);
        match self.member.take_waiter(entry.index) {
            Some(Waiter::Client(reply_to)) => self.client_command_applied(step, reply_to, command, outcome),
            Some(Waiter::Home(proposal)) => {
                self.with_home(step, |home, turn| home.committed(turn, &proposal, home_result(outcome)));
            }
            Some(Waiter::Batched(proposals)) => {
                if let Outcome::Buses(results) = outcome {
                    self.batched_applied(step, &proposals, results);
                }
            }
            Some(Waiter::Batch(write)) => self.batch_applied(step, write, outcome),
            Some(Waiter::Dequeue { ticket }) => match outcome {
                Outcome::Polled(result) => {
                    let delivered = result.map(|mut answer| Delivered::of(&mut answer));
                    self.dequeue_applied(step, ticket, delivered);
                }
                _ => self.dequeue_applied(step, ticket, Ok(None)),
            },
            None => self.answer_from_log(step, command, outcome),
        }
        if self.setup.group.0 == 0 && self.member.machine.roster().version > self.roster.version {
            let roster = self.member.machine.roster().clone();
            self.receive_roster(step, roster);
        }
    }

    /// Answers the client of an applied command, or lets its acquire wait.
    fn client_command_applied(
        &mut self,
        step: &mut Step,
        reply_to: ReplyTo,
        command: Option<Command>,
        outcome: Outcome,
    ) {
        let Outcome::Once { result, repeated } = &outcome else {
            return self.answer_with_outcome(step, reply_to, outcome);
        };
        match (&command, result) {
            (Some(Command::Once(once)), Ok(Answer::Lock(lock::Answer::Waiting))) => {
                self.wait_for_lock(step, reply_to, once);
            }
            (Some(Command::Once(once)), Ok(Answer::Lock(lock::Answer::Granted(_)))) => {
                if let Some(leadership) = &mut self.member.leadership {
                    let acquire_id = (once.session, once.sequence);
                    leadership.lock_waits.requesters.note_grant_sent(acquire_id, reply_to, !repeated);
                }
                match self.taken_back(once) {
                    None => self.answer_with_outcome(step, reply_to, outcome),
                    Some(error) => self.answer(step, reply_to, Err(error)),
                }
            }
            (Some(Command::Once(once) | Command::OnceBeforeGap(once, _)), Err(error)) => {
                let command = WriteId { session: once.session, sequence: once.sequence };
                let error = self.marked_if_stored(command, error.clone());
                self.answer(step, reply_to, Err(error));
            }
            _ => self.answer_with_outcome(step, reply_to, outcome),
        }
    }

    /// Marks a retryable error if the session has stored it. Every duplicate of the command gets the same error, so the
    /// client must retry under a new sequence.
    pub(crate) fn marked_if_stored(&self, command: WriteId, error: Error) -> Error {
        let stored = self.member.machine.sessions().result(command.session, command.sequence);
        let is_retryable = error.code.outcome() == error::Outcome::NotDone;
        if is_retryable && matches!(stored, Some(Err(stored)) if *stored == error) {
            return error.with_hint(error::STORED);
        }
        error
    }

    fn answer_with_outcome(&mut self, step: &mut Step, reply_to: ReplyTo, outcome: Outcome) {
        let result = match outcome {
            Outcome::Session(result) => result.map(|session| {
                let timeout_ms = self.member.machine.sessions().timeout_ms(session).unwrap_or_default();
                Response::OpenSession(SessionOpened { session, timeout_ms })
            }),
            Outcome::Once { result: Ok(Answer::Queue(mut answer)), .. } => match Delivered::of(&mut answer) {
                Some(delivered) => {
                    return self.add_bodies(step, reply_to, WithoutBodies::Delivered(delivered), &BTreeMap::new());
                }
                None => self.response(Ok(Answer::Queue(answer))),
            },
            Outcome::Once { result, .. } => self.response(result),
            Outcome::Nothing | Outcome::Bus(_) | Outcome::Buses(_) | Outcome::Polled(_) => {
                Err(Error::new(ErrorCode::Internal, "the entry is no command of a client"))
            }
        };
        self.answer(step, reply_to, result);
    }

    /// Answers a dequeue or a peek. The bodies are in the log, or in the state store if their entries were compacted.
    pub(crate) fn add_bodies(&mut self, step: &mut Step, reply_to: ReplyTo, answer: WithoutBodies, fetched: &Contents) {
        let member = &self.member;
        let body = |id: Index| fetched.get(&id).cloned().or_else(|| member.content(id));
        let ids: Vec<Index> = match &answer {
            WithoutBodies::Delivered(delivered) => delivered.messages.iter().map(|message| message.id).collect(),
            WithoutBodies::Peeked(peeked) => peeked.messages.iter().map(|message| message.id).collect(),
            WithoutBodies::Moving(page) => page.messages.iter().map(|moving| moving.message.id).collect(),
            WithoutBodies::Searched(scan) => scan.unread(),
            WithoutBodies::Transfer(_, ids) => ids.clone(),
        };
        // The state store is read once. A body that is still missing afterwards belongs to a removed message.
        let mut missing = Vec::new();
        if fetched.is_empty() {
            let last_compacted_id = member.last_compacted_id();
            let compacted = ids.iter().copied().filter(|id| *id <= last_compacted_id);
            missing.extend(compacted.map(body_key));
        }
        if !missing.is_empty() {
            mark(Rare::BodyFetched);
            let found = ids.into_iter().filter_map(|id| Some((id, body(id)?))).collect();
            return self.fetch(step, missing, FetchFor::Bodies { reply_to, answer, found });
        }
        let mut response = answer.with_bodies(&body);
        if let Some(deliveries) = deliveries_of(&mut response) {
            for delivery in deliveries {
                self.member.machine.queue.learn_task(delivery.id, &delivery.body);
            }
        }
        self.answer(step, reply_to, Ok(response));
    }

    /// Reads records from the state store; [`Replica::fetched`] continues.
    pub(crate) fn fetch(&mut self, step: &mut Step, keys: Vec<Vec<u8>>, purpose: FetchFor) {
        let member = &mut self.member;
        member.next_ticket += 1;
        let ticket = member.next_ticket;
        member.fetches.insert(ticket, purpose);
        step.effects.fetch.push(Fetch { group: self.setup.group, ticket, keys });
    }

    /// Continues with the records that a [`Fetch`] asked for.
    pub(crate) fn fetched(&mut self, step: &mut Step, ticket: u64, records: &[(Vec<u8>, Option<Bytes>)]) {
        let member = &mut self.member;
        let content = |(key, stored): &(Vec<u8>, Option<Bytes>)| {
            let id = record::body_of(key)?;
            if id >= record::BLOB_FIRST {
                return None;
            }
            let stored = stored.as_ref()?;
            let body_bytes = member.machine.queue().body_bytes(id)?;
            let content = Content::from_stored(stored, body_bytes)?;
            Some((id, content))
        };
        let bodies: Contents = records.iter().filter_map(content).collect();
        match member.fetches.remove(&ticket) {
            Some(FetchFor::Bodies { reply_to, answer, found }) => {
                let bodies: Contents = found.into_iter().chain(bodies).collect();
                if bodies.is_empty() && matches!(answer, WithoutBodies::Searched(_)) {
                    return self.answer(step, reply_to, Ok(answer.with_bodies(&|_| None)));
                }
                if bodies.is_empty() {
                    // A dequeue was executed, but a peek can simply be repeated.
                    let code = if matches!(answer, WithoutBodies::Delivered(_)) {
                        ErrorCode::OutcomeUnknown
                    } else {
                        ErrorCode::Overloaded
                    };
                    let why = "the messages' bodies are gone: they were acknowledged while they were looked up";
                    return self.answer(step, reply_to, Err(Error::new(code, why)));
                }
                self.add_bodies(step, reply_to, answer, &bodies);
            }
            Some(FetchFor::Value(blob)) => {
                let value = records.first().and_then(|(_, value)| value.as_ref());
                self.value_read(step, blob, value);
            }
            Some(FetchFor::Slabs) => self.slabs_read(step, records),
            Some(FetchFor::Copy { to, id }) => {
                if let Some((_, stored @ Some(_))) = records.first() {
                    step.send(to, GroupMessage::BodyCopy(BodyCopy { id, stored: stored.clone() }));
                }
            }
            None => {}
        }
    }

    /// Proposes an entry that only carries the time, if a deadline has passed.
    pub(crate) fn tick_log_time(&mut self, step: &mut Step) {
        if !self.leads() {
            return;
        }
        let member = &mut self.member;
        let Some(leadership) = &mut member.leadership else { return };
        let raft = &member.raft;
        let is_due = member.machine.next_deadline_ms().is_some_and(|due_ms| due_ms <= raft.log_time_ms(step.now))
            || member.machine.queue.next_elapsed_ms().is_some_and(|due_ms| due_ms <= raft.elapsed_time_ms(step.now))
            || raft.has_news_of_time();
        if is_due && leadership.tick_index.is_none() {
            let command = record::encode(&Command::Tick);
            leadership.tick_index = member.raft.propose(step.now, command.into()).ok();
        }
    }
}

/// The result of an entry that the home proposed.
fn home_result(outcome: Outcome) -> Committed {
    match outcome {
        Outcome::Bus(applied) => Committed::Applied(applied),
        Outcome::Once { result: Ok(Answer::Own(applied)), repeated: false } => Committed::Applied(applied),
        Outcome::Once { result: Ok(Answer::Own(applied)), repeated: true } => Committed::Repeated(applied),
        Outcome::Once { result: Err(error), repeated: false } => Committed::Refused(error),
        Outcome::Once { result: Err(error), repeated: true } => Committed::RefusedBefore(error),
        _ => Committed::Applied(cache::Applied::Void),
    }
}

impl Replica {
    /// Converts a result to the client's answer.
    pub(crate) fn response(&self, result: Stored) -> Result<Response, Error> {
        let internal = || Error::new(ErrorCode::Internal, "an answer that is not for clients");
        Ok(match result? {
            Answer::Queue(queue::Answer::Enqueued { id, duplicate }) => Response::Enqueue(self.enqueued(id, duplicate)),
            Answer::Queue(queue::Answer::EnqueuedBatch(batch)) => {
                let reached = self.enqueued(batch.first_id, false).reached;
                Response::EnqueueBatch(EnqueuedBatch { reached, ..batch })
            }
            Answer::Queue(answer) => answer.into_response().ok_or_else(internal)?,
            Answer::HandedOff { acked, enqueued } => {
                let enqueued = enqueued.map(|(id, duplicate)| self.enqueued(id, duplicate));
                Response::HandOff(HandedOff { acked, enqueued })
            }
            Answer::Transacted(done) => {
                let enqueued = done.enqueued.map(|(id, duplicate)| self.enqueued(id, duplicate));
                Response::Transact(Transacted { enqueued, ..done.into() })
            }
            Answer::Lock(answer) => answer.into_response().ok_or_else(internal)?,
            Answer::Reshaped(version) => Response::Reshape(trine_protocol::cluster::Reshaped { version }),
            Answer::PlacementHeld(version) => Response::HoldPlacement(trine_protocol::cluster::Reshaped { version }),
            Answer::Kept => Response::KeepAlive(trine_protocol::cluster::Kept {}),
            Answer::Written(done) => Response::WriteKeys(done.into()),
            Answer::Own(_) => return Err(internal()),
        })
    }

    /// The answer to an enqueue, with the number of replicas on which the entry is durable by now.
    fn enqueued(&self, id: Index, duplicate: bool) -> Enqueued {
        let raft = &self.member.raft;
        let index = self.member.batches.entry_of(id);
        let reached = match (raft.durable_voters(index), raft.term_at(index)) {
            (Some((replicas, voters)), Some(term)) => Some(Durability { term, index, replicas, voters, flushed: true }),
            _ => None,
        };
        Enqueued { id, duplicate, reached }
    }
}
