//! Passes the result of each applied entry to its waiter, and converts results to the answers that clients get.

use trine_cache::{self as cache, Committed, Proposal, WriteId};
use trine_lock as lock;
use trine_primitives::ids::Index;
use trine_protocol::cluster::SessionOpened;
use trine_protocol::queue::{Durability, Enqueued, EnqueuedBatch, HandedOff, Transacted};
use trine_protocol::{Error, ErrorCode, Response, error};
use trine_queue as queue;
use trine_raft::Entry;

use crate::answer::{Delivered, ReplyTo, WithoutBodies};
use crate::group::Group;
use crate::handoff::ToBodies;
use crate::leader::Leadership;
use crate::leader::requesters::taken_back;
use crate::machine::command::{Answer, Command, Outcome, Stored};
use crate::step::Step;

/// The receiver of an entry's result.
#[derive(Clone, Debug)]
pub(super) enum Waiter {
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

impl Leadership {
    /// Does what an applied entry has made due, apart from answering its own waiter.
    pub(super) fn follow_entry(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        entry: &Entry,
        command: Option<&Command>,
        outcome: &Outcome,
    ) {
        self.tick_index.take_if(|index| *index <= entry.index);
        self.report_changed_jobs(group, step);
        if let Some(Command::Fire(firing)) = command {
            self.fired(group, step, firing);
        }
        for id in group.machine.queue.take_tasks_to_read() {
            step.hand_off(ToBodies::NameTask(id));
        }
        self.continue_unfinished_work(group, step, entry, command, outcome);
    }

    pub(super) fn pass_result(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        waiter: Waiter,
        command: Option<Command>,
        outcome: Outcome,
    ) {
        match waiter {
            Waiter::Client(reply_to) => self.client_command_applied(group, step, reply_to, command, outcome),
            Waiter::Home(proposal) => {
                self.with_home(group, step, |home, turn| home.committed(turn, &proposal, home_result(outcome)));
            }
            Waiter::Batched(proposals) => {
                if let Outcome::Buses(results) = outcome {
                    self.batched_applied(group, step, &proposals, results);
                }
            }
            Waiter::Batch(write) => self.batch_applied(group, step, write, outcome),
            Waiter::Dequeue { ticket } => match outcome {
                Outcome::Polled(result) => {
                    let delivered = result.map(|mut answer| Delivered::of(&mut answer));
                    self.dequeue_applied(group, step, ticket, delivered);
                }
                _ => self.dequeue_applied(group, step, ticket, Ok(None)),
            },
        }
    }

    /// Proposes the next entry at once if this one has left work. The client of an unfinished command then waits for
    /// that entry.
    fn continue_unfinished_work(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        entry: &Entry,
        command: Option<&Command>,
        outcome: &Outcome,
    ) {
        if let Some(Command::Once(once) | Command::OnceBeforeGap(once, _)) = command
            && matches!(outcome, Outcome::Once { result: Ok(_), .. })
            && group.machine.sessions().unfinished(once.session, once.sequence).is_some()
            && let Some(Waiter::Client(reply_to)) = self.take_waiter(entry.index)
        {
            // If the log is full, the node gets no answer and repeats the command, which also continues the work.
            if let Ok(index) = group.raft.propose(step.now, entry.data.clone()) {
                self.proposed(index, reply_to, (once.session, once.sequence));
            }
        } else if group.machine.is_behind() {
            self.tick_log_time(group, step);
        }
    }

    /// Answers the client of an applied command, or lets its acquire wait.
    fn client_command_applied(
        &mut self,
        group: &Group,
        step: &mut Step,
        reply_to: ReplyTo,
        command: Option<Command>,
        outcome: Outcome,
    ) {
        let Outcome::Once { result, repeated } = &outcome else {
            return answer_with_outcome(group, step, reply_to, outcome);
        };
        match (&command, result) {
            (Some(Command::Once(once)), Ok(Answer::Lock(lock::Answer::Waiting))) => {
                self.wait_for_lock(group, step, reply_to, once);
            }
            (Some(Command::Once(once)), Ok(Answer::Lock(lock::Answer::Granted(_)))) => {
                let acquire_id = (once.session, once.sequence);
                self.lock_waits.requesters.note_grant_sent(acquire_id, reply_to, !repeated);
                match taken_back(group, once) {
                    None => answer_with_outcome(group, step, reply_to, outcome),
                    Some(error) => step.answer(reply_to, Err(error)),
                }
            }
            (Some(Command::Once(once) | Command::OnceBeforeGap(once, _)), Err(error)) => {
                let command = WriteId { session: once.session, sequence: once.sequence };
                let error = marked_if_stored(group, command, error.clone());
                step.answer(reply_to, Err(error));
            }
            _ => answer_with_outcome(group, step, reply_to, outcome),
        }
    }
}

/// Marks a retryable error if the session has stored it. Every duplicate of the command gets the same error, so the
/// client must retry under a new sequence.
pub(super) fn marked_if_stored(group: &Group, command: WriteId, error: Error) -> Error {
    let stored = group.machine.sessions().result(command.session, command.sequence);
    let is_retryable = error.code.outcome() == error::Outcome::NotDone;
    if is_retryable && matches!(stored, Some(Err(stored)) if *stored == error) {
        return error.with_stored();
    }
    error
}

pub(super) fn answer_with_outcome(group: &Group, step: &mut Step, reply_to: ReplyTo, outcome: Outcome) {
    let result = match outcome {
        Outcome::Session(result) => result.map(|session| {
            let timeout_ms = group.machine.sessions().timeout_ms(session).unwrap_or_default();
            Response::OpenSession(SessionOpened { session, timeout_ms })
        }),
        Outcome::Once { result: Ok(Answer::Queue(mut answer)), .. } => match Delivered::of(&mut answer) {
            Some(delivered) => {
                return step.answer_with_bodies(reply_to, WithoutBodies::Delivered(delivered));
            }
            None => response_to(group, Ok(Answer::Queue(answer))),
        },
        Outcome::Once { result, .. } => response_to(group, result),
        Outcome::Nothing | Outcome::Bus(_) | Outcome::Buses(_) | Outcome::Polled(_) => {
            Err(Error::new(ErrorCode::Internal, "the entry is no command of a client"))
        }
    };
    step.answer_with_values(reply_to, result);
}

/// Converts a result to the client's answer.
pub(super) fn response_to(group: &Group, result: Stored) -> Result<Response, Error> {
    let internal = || Error::new(ErrorCode::Internal, "an answer that is not for clients");
    Ok(match result? {
        Answer::Queue(queue::Answer::Enqueued { id, duplicate }) => {
            Response::Enqueue(enqueue_answer(group, id, duplicate))
        }
        Answer::Queue(queue::Answer::EnqueuedBatch(batch)) => {
            let reached = enqueue_answer(group, batch.first_id, false).reached;
            Response::EnqueueBatch(EnqueuedBatch { reached, ..batch })
        }
        Answer::Queue(queue::Answer::PublishedBatch(mut published)) => {
            published.batch.reached = enqueue_answer(group, published.batch.first_id, false).reached;
            Response::Publish(published)
        }
        Answer::Queue(queue::Answer::JobSent(mut sent)) => {
            sent.reached = enqueue_answer(group, sent.job.id, false).reached.filter(|_| !sent.job.duplicate);
            Response::SendJob(sent)
        }
        Answer::Queue(answer) => answer.into_response().ok_or_else(internal)?,
        Answer::HandedOff { acked, enqueued } => {
            let enqueued = enqueued.map(|(id, duplicate)| enqueue_answer(group, id, duplicate));
            Response::HandOff(HandedOff { acked, enqueued })
        }
        Answer::Transacted(done) => {
            let enqueued = done.enqueued.map(|(id, duplicate)| enqueue_answer(group, id, duplicate));
            Response::Transact(Transacted { enqueued, ..done.into() })
        }
        Answer::Lock(answer) => answer.into_response().ok_or_else(internal)?,
        Answer::Reshaped(version) => Response::Reshape(trine_protocol::cluster::Reshaped { version }),
        Answer::DrainNoted(version) => Response::DrainNode(trine_protocol::cluster::Reshaped { version }),
        Answer::PlacementHeld(version) => Response::HoldPlacement(trine_protocol::cluster::Reshaped { version }),
        Answer::Kept => Response::KeepAlive(trine_protocol::cluster::Kept {}),
        Answer::Written(done) => Response::WriteKeys(done.into()),
        Answer::Own(_) => return Err(internal()),
    })
}

/// The answer to an enqueue, with the number of replicas on which the entry is durable by now.
fn enqueue_answer(group: &Group, id: Index, duplicate: bool) -> Enqueued {
    let raft = &group.raft;
    let index = group.message_ids.entry_of(id);
    let reached = match (raft.durable_voters(index), raft.term_at(index)) {
        (Some((replicas, voters)), Some(term)) => Some(Durability { term, index, replicas, voters, flushed: true }),
        _ => None,
    };
    Enqueued { id, duplicate, reached }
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
