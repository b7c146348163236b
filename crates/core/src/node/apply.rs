//! Applies committed entries to the machine, and passes the results to their waiters.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use trine_protocol::cluster::SessionOpened;
use trine_protocol::queue::{
    AckedAndDequeued, Delivery, Dequeued, Durability, Enqueued, EnqueuedBatch, HandedOff, MovePage, MovingMessage,
    Peeked, PeekedMessage, ReceivedMessages, Transacted,
};
use trine_protocol::{Error, ErrorCode, Request, Response, error};

use crate::cache::{self, Committed, Proposal, WriteId};
use crate::ids::Index;
use crate::ledger::Payer;
use crate::marks::{Rare, mark};
use crate::raft::Entry;
use crate::{lock, queue, record};

use crate::node::effect::Fetch;
use crate::node::leader::lock_waits::ReplyTo;
use crate::node::machine::body::{Content, Contents, body_key};
use crate::node::machine::command::{Answer, Command, Outcome, Stored};
use crate::node::{Replica, Step};

/// The receiver of an entry's result.
#[derive(Clone, Debug)]
pub(crate) enum Waiter {
    /// A client's command.
    Client(ReplyTo),
    /// The cache's home.
    Home(Box<Proposal>),
    /// The same, for the commands of one entry.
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
    Bodies { reply_to: ReplyTo, answer: Bodiless, found: Contents },
    /// A large value of the cache.
    Value(cache::Filed),
    /// The oldest slabs of the cache's cells.
    Slabs,
}

/// An answer whose messages still lack their bodies.
#[derive(Clone, Debug)]
pub(crate) enum Bodiless {
    Taken(Taken),
    Peeked(Peeked),
    Moving(MovePage),
    Searched(Box<queue::Scan>),
}

/// The messages that a command has delivered.
#[derive(Clone, Debug)]
pub(crate) struct Taken {
    pub(crate) messages: Vec<queue::DeliveredMessage>,
    /// The command's answer, still without its deliveries.
    response: Box<Response>,
}

impl Bodiless {
    /// Leaves out a message without a body: it was acknowledged meanwhile, and a repeated dequeue may still deliver it.
    fn with_bodies(self, body: &dyn Fn(Index) -> Option<Content>) -> Response {
        let body = |id| {
            let mut content = body(id)?;
            content.headers.retain(|header| header.name != trine_protocol::queue::Header::STEPS);
            Some(content)
        };
        let filled = |mut message: PeekedMessage| {
            Content { body: message.body, headers: message.attributes.headers } = body(message.id)?;
            Some(message)
        };
        let Taken { messages, mut response } = match self {
            Self::Taken(taken) => taken,
            Self::Peeked(Peeked { messages, more }) => {
                return Response::Peek(Peeked { messages: messages.into_iter().filter_map(filled).collect(), more });
            }
            Self::Searched(scan) => return Response::SearchMessages(scan.finish(&filled)),
            Self::Moving(MovePage { messages, stays_through }) => {
                let fill = |moving: MovingMessage| Some(MovingMessage { message: filled(moving.message)?, ..moving });
                let messages = messages.into_iter().filter_map(fill).collect();
                return Response::PeekMove(MovePage { messages, stays_through });
            }
        };
        let count = messages.len();
        let deliveries = messages.into_iter().filter_map(|message| {
            let queue::DeliveredMessage { id, token, deliveries, mut attributes, terms } = message;
            let Content { body, headers } = body(id)?;
            if !headers.is_empty() {
                attributes.get_or_insert_default().headers = headers;
            }
            Some(Delivery { id, token, deliveries, body, attributes, terms })
        });
        if let Some(list) = deliveries_of(&mut response) {
            list.reserve_exact(count);
            list.extend(deliveries);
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

impl Taken {
    /// None for the answer of a command that delivers nothing.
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
            member.raft.set_date_ahead(*ahead_ms);
        }
        if let Some(leadership) = &mut member.leadership {
            leadership.tick_index = leadership.tick_index.filter(|index| *index > entry.index);
        }
        if let Some(Command::Once(once) | Command::OnceBeforeGap(once, _)) = &command {
            if let Some(batch) = once.operation.batch() {
                member.batches.push(entry.index, batch.messages.len());
            }
            if once.operation.ends_move() {
                member.last_move = entry.index;
            }
        }
        member.checkpoints.removed(&member.batches, member.machine.queue.take_removed());
        self.report_lock_changes(step);
        self.report_ended_jobs(step);
        if let Some(Command::Fire(firing)) = &command {
            self.fired(step, firing);
        }
        self.go_on(step, entry, command.as_ref(), &outcome);
        match self.member.take_waiter(entry.index) {
            Some(Waiter::Client(reply_to)) => match (command, &outcome) {
                (Some(Command::Once(once)), Outcome::Once { result: Ok(Answer::Lock(lock::Answer::Waiting)), .. }) => {
                    self.wait_for_lock(step, reply_to, &once);
                }
                (
                    Some(Command::Once(once)),
                    Outcome::Once { result: Ok(Answer::Lock(lock::Answer::Granted(_))), repeated },
                ) => {
                    if let Some(leadership) = &mut self.member.leadership {
                        leadership.lock_waits.asked.told((once.session, once.sequence), reply_to, !repeated);
                    }
                    match self.taken_back(&once) {
                        None => self.client_applied(step, reply_to, outcome),
                        Some(error) => self.answer(step, reply_to, Err(error)),
                    }
                }
                (
                    Some(Command::Once(once) | Command::OnceBeforeGap(once, _)),
                    Outcome::Once { result: Err(error), .. },
                ) => {
                    let command = WriteId { session: once.session, sequence: once.sequence };
                    let error = self.marked_if_stored(command, error.clone());
                    self.answer(step, reply_to, Err(error));
                }
                _ => self.client_applied(step, reply_to, outcome),
            },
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
                Outcome::Polled(result) => self.dequeue_applied(step, ticket, result.map(|mut it| Taken::of(&mut it))),
                _ => self.dequeue_applied(step, ticket, Ok(None)),
            },
            None => self.answer_from_log(step, command, outcome),
        }
        if self.setup.group.0 == 0 && self.member.machine.roster().version > self.roster.version {
            let roster = self.member.machine.roster().clone();
            self.receive_roster(step, roster);
        }
    }

    /// Marks an error that invites a retry, if the session keeps it as the answer to every duplicate of this command.
    pub(crate) fn marked_if_stored(&self, command: WriteId, error: Error) -> Error {
        let kept = self.member.machine.sessions().result(command.session, command.sequence);
        match error.code.outcome() == error::Outcome::NotDone && matches!(kept, Some(Err(kept)) if *kept == error) {
            true => error.with_hint(error::STORED),
            false => error,
        }
    }

    fn client_applied(&mut self, step: &mut Step, reply_to: ReplyTo, outcome: Outcome) {
        let result = match outcome {
            Outcome::Session(result) => result.map(|session| {
                let timeout_ms = self.member.machine.sessions().timeout_ms(session).unwrap_or_default();
                Response::OpenSession(SessionOpened { session, timeout_ms })
            }),
            Outcome::Once { result: Ok(Answer::Queue(mut answer)), .. } => match Taken::of(&mut answer) {
                Some(taken) => return self.add_bodies(step, reply_to, Bodiless::Taken(taken), &BTreeMap::new()),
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
    pub(crate) fn add_bodies(&mut self, step: &mut Step, reply_to: ReplyTo, answer: Bodiless, fetched: &Contents) {
        let member = &self.member;
        let body = |id: Index| fetched.get(&id).cloned().or_else(|| member.content(id));
        let ids: Vec<Index> = match &answer {
            Bodiless::Taken(taken) => taken.messages.iter().map(|message| message.id).collect(),
            Bodiless::Peeked(peeked) => peeked.messages.iter().map(|message| message.id).collect(),
            Bodiless::Moving(page) => page.messages.iter().map(|moving| moving.message.id).collect(),
            Bodiless::Searched(scan) => scan.unread(),
        };
        let base = member.last_compacted_id();
        let missing: Vec<Vec<u8>> =
            ids.iter().copied().filter(|id| *id <= base && fetched.is_empty()).map(body_key).collect();
        if !missing.is_empty() {
            mark(Rare::BodyFetched);
            let found = ids.into_iter().filter_map(|id| Some((id, body(id)?))).collect();
            return self.fetch(step, missing, FetchFor::Bodies { reply_to, answer, found });
        }
        let mut response = answer.with_bodies(&body);
        for delivery in deliveries_of(&mut response).into_iter().flatten() {
            self.member.machine.queue.learn_task(delivery.id, &delivery.body);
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
        let index = |key: &[u8]| key.get(1..).and_then(|index| index.try_into().ok()).map(u64::from_be_bytes);
        let content = |(key, stored): &(Vec<u8>, Option<Bytes>)| {
            let id = index(key).filter(|id| *id < record::BLOB_FIRST)?;
            Some((id, Content::from_stored(stored.as_ref()?, member.machine.queue().body_bytes(id)?)?))
        };
        let bodies: Contents = records.iter().filter_map(content).collect();
        match member.fetches.remove(&ticket) {
            Some(FetchFor::Bodies { reply_to, answer, found }) => {
                let bodies: Contents = found.into_iter().chain(bodies).collect();
                if bodies.is_empty() && matches!(answer, Bodiless::Searched(_)) {
                    return self.answer(step, reply_to, Ok(answer.with_bodies(&|_| None)));
                }
                if bodies.is_empty() {
                    // A dequeue was executed, but a peek can simply be repeated.
                    let code = if matches!(answer, Bodiless::Taken(_)) {
                        ErrorCode::OutcomeUnknown
                    } else {
                        ErrorCode::Overloaded
                    };
                    let why = "the messages' bodies are gone: they were acknowledged while they were looked up";
                    return self.answer(step, reply_to, Err(Error::new(code, why)));
                }
                self.add_bodies(step, reply_to, answer, &bodies);
            }
            Some(FetchFor::Value(filed)) => self.value_read(step, filed, records.first().and_then(|it| it.1.as_ref())),
            Some(FetchFor::Slabs) => self.slabs_read(step, records),
            None => {}
        }
    }

    /// Proposes an entry that only carries the time, if a deadline has passed.
    pub(crate) fn tick_log_time(&mut self, step: &mut Step) {
        let leads = self.leads();
        let member = &mut self.member;
        let Some(leadership) = member.leadership.as_mut().filter(|_| leads) else { return };
        let due = member.machine.next_deadline_ms().is_some_and(|due| due <= member.raft.log_time_ms(step.now));
        let due = due
            || member.machine.queue.next_elapsed_ms().is_some_and(|due| due <= member.raft.elapsed_time_ms(step.now));
        let due = due || member.raft.has_news_of_time();
        if due && leadership.tick_index.is_none() {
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
                Response::EnqueueBatch(EnqueuedBatch { reached: self.enqueued(batch.first_id, false).reached, ..batch })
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
            Answer::Kept => Response::KeepAlive(trine_protocol::cluster::Kept {}),
            Answer::Written(done) => Response::WriteKeys(done.into()),
            Answer::Own(_) => return Err(internal()),
        })
    }

    /// The answer to an enqueue, with the number of replicas on which the entry is durable by now.
    fn enqueued(&self, id: Index, duplicate: bool) -> Enqueued {
        let (raft, index) = (&self.member.raft, self.member.batches.entry_of(id));
        let reached = raft
            .durable_voters(index)
            .zip(raft.term_at(index))
            .map(|((replicas, voters), term)| Durability { term, index, replicas, voters, flushed: true });
        Enqueued { id, duplicate, reached }
    }
}
