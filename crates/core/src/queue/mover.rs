//! Moves messages to a queue of any group, by ordinary commands. The node that leads the source's group runs this.
//!
//! ```text
//!   ShowQueue --> Peek --> (ShowQueue of the queue that they died in) --> EnqueueBatch at the target --> SettleMove
//! ```
//!
//! # Invariants
//! - A message is removed only after the target has stored its copy. So a round may stop anywhere, and two may overlap.
//! - Copies have a deduplication id, so the next round stores no second one within the target's window.
//! - The copies for one target are stored in the order of their ids: all of a round, or none.

use trine_protocol::error::Outcome;
use trine_protocol::limits::{BATCH_MAX, ENQUEUE_BATCH_BYTES_MAX, HEADERS_MAX, REASON_BYTES_MAX};
use trine_protocol::queue::{
    BatchMessage, EnqueueBatch, EnqueueOptions, Header, IfQueue, MessageState, MoveState, Peek, PeekedMessage, Profile,
    SettleMove, ShowQueue,
};
use trine_protocol::{Error, ErrorCode, Request, Response};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::bugs::{self, Bug};
use crate::record;
use crate::refusal::invalid;

/// The pause after a round that has moved nothing.
const RETRY_MS: u64 = 500;
/// The rate of a task that names none. At full speed its copies would use up the deduplication ids of their group.
const PER_SECOND_DEFAULT: u32 = 500;
/// Rounds in a second of a move with a rate.
const ROUNDS_PER_SECOND: u32 = 10;

/// What the caller of a [`Mover`] does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// Executes this request, and passes its result to [`Mover::next`].
    Ask(Box<Request>),
    /// The round is over. If the move is still due after so many milliseconds, begins the next one.
    Pause(u64),
}

/// Which messages move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Source {
    #[default]
    DeadLetters,
    /// The ready messages that were there when the task began. The bound is also the task's number.
    Task { before_id: u64 },
}

/// One round of a move.
#[derive(Clone, Debug, Default)]
pub struct Mover {
    queue: String,
    source: Source,
    to: String,
    per_second: u32,
    /// The trouble on record.
    trouble: String,
    /// The messages of this round by their ids, as they go to the target.
    copies: Vec<(u64, BatchMessage)>,
    /// Whether the current request stores the copies.
    sends: bool,
}

fn ask(request: impl Into<Request>) -> MoveStep {
    MoveStep::Ask(Box::new(request.into()))
}

impl Mover {
    /// Begins a round of one of the [due moves](super::State::due_moves).
    pub fn begin(queue: &str, task: u64) -> (Self, MoveStep) {
        let source = if task == 0 { Source::DeadLetters } else { Source::Task { before_id: task } };
        (Self { queue: queue.to_owned(), source, ..Self::default() }, ask(ShowQueue { queue: queue.to_owned() }))
    }

    /// Takes the result of the last request, at this date.
    pub fn next(&mut self, result: Result<Response, Error>, date_ms: u64) -> MoveStep {
        let was_send = std::mem::take(&mut self.sends);
        match result {
            Ok(Response::ShowQueue(shown)) if self.copies.is_empty() => self.look(*shown.profile.unwrap_or_default()),
            Ok(Response::Peek(peeked)) => self.choose(peeked.messages, date_ms),
            // Any sender can write the header, so the target has to confirm it.
            Ok(Response::ShowQueue(shown)) => {
                match shown.profile.is_some_and(|profile| profile.dead_to == self.queue) {
                    true => self.send(),
                    false => {
                        let why = format!("'{}' sends no dead messages here any more: name a target", self.to);
                        self.report(&invalid(why))
                    }
                }
            }
            Ok(Response::EnqueueBatch(stored)) => match stored.refused.first() {
                None => self.settle(String::new(), false),
                Some(refused) => self.refused(&refused.error),
            },
            Ok(Response::SettleMove(_)) if !self.copies.is_empty() => match self.per_second {
                0 => MoveStep::Pause(0),
                per_second => MoveStep::Pause((self.copies.len() as u64 * 1_000).div_ceil(per_second.into())),
            },
            Err(error) if was_send => self.refused(&error),
            // The source has got partitions, so its task would never end.
            Err(error) if error.code == ErrorCode::QueuePartitioned => self.report(&error),
            _ => MoveStep::Pause(RETRY_MS),
        }
    }

    fn look(&mut self, profile: Profile) -> MoveStep {
        let state = match profile
            .running()
            .filter(|running| self.source == Source::Task { before_id: running.task })
            .cloned()
        {
            Some(task) if task.state == MoveState::Cancelling => return self.settle(String::new(), true),
            Some(task) => {
                (self.to, self.trouble) = (task.to, task.trouble);
                self.per_second = if task.per_second == 0 { PER_SECOND_DEFAULT } else { task.per_second };
                MessageState::Ready
            }
            None if self.source == Source::DeadLetters && !profile.dead_to.is_empty() => {
                (self.to, self.trouble) = (profile.dead_to, profile.trouble);
                MessageState::Dead
            }
            None => return MoveStep::Pause(RETRY_MS),
        };
        let count_max = match self.per_second {
            _ if !self.trouble.is_empty() => 1,
            0 => BATCH_MAX,
            per_second => (per_second / ROUNDS_PER_SECOND).clamp(1, BATCH_MAX),
        };
        ask(Peek { queue: self.queue.clone(), state, after: 0, count_max })
    }

    /// Copies the first message, and as many others for the same target as fit one batch.
    fn choose(&mut self, mut messages: Vec<PeekedMessage>, date_ms: u64) -> MoveStep {
        if let Source::Task { before_id } = self.source {
            messages.retain(|message| message.id < before_id);
        }
        let Some(first) = messages.first() else {
            return if self.source == Source::DeadLetters {
                MoveStep::Pause(0)
            } else {
                self.settle(String::new(), true)
            };
        };
        let goes_back = self.to.is_empty();
        if goes_back {
            let Some(source) = died_in(first).filter(|name| ShowQueue { queue: (*name).to_owned() }.check().is_ok())
            else {
                let why = format!("message {} has died in no other queue: name a target", first.id);
                return self.report(&invalid(why));
            };
            self.to = source.to_owned();
            messages.retain(|message| died_in(message) == Some(&self.to));
        }
        let mut bytes = 0;
        for message in messages {
            let (id, copy) = (message.id, self.copy(message, date_ms));
            bytes += copy.payload_bytes();
            if bytes > ENQUEUE_BATCH_BYTES_MAX && !self.copies.is_empty() {
                break;
            }
            self.copies.push((id, copy));
        }
        if goes_back { ask(ShowQueue { queue: self.to.clone() }) } else { self.send() }
    }

    /// A dead message keeps its past in headers, as far as they fit. A task makes a new message.
    fn copy(&self, message: PeekedMessage, date_ms: u64) -> BatchMessage {
        let PeekedMessage { id, body, age_ms, deliveries, token, attributes, dead, first_delivery_ms, .. } = message;
        let old = |name| Header::find(&attributes.headers, name).map(str::to_owned);
        let earlier: u32 = old(Header::DELIVERIES).and_then(|count| count.parse().ok()).unwrap_or(0);
        let first_delivery_ms = first_delivery_ms.map(|ms| ms.to_string());
        let died_of = dead.map(|dead| if dead.note.is_empty() { format!("{:?}", dead.reason) } else { dead.note });
        let past = [
            (Header::DIED_IN, Some(self.queue.clone())),
            (Header::FIRST_ID, old(Header::FIRST_ID).or_else(|| Some(format!("{id}@{}", self.queue)))),
            (Header::SENT_MS, old(Header::SENT_MS).or_else(|| Some(date_ms.saturating_sub(age_ms).to_string()))),
            (Header::DELIVERIES, Some(earlier.saturating_add(deliveries).to_string())),
            (Header::FIRST_DELIVERY_MS, old(Header::FIRST_DELIVERY_MS).or(first_delivery_ms)),
            (Header::DIED_OF, died_of),
        ];
        // The token and the body tell messages apart whose ids repeat after a restore.
        let dedup_id = format!("moved:{:x}", xxh3_128(&record::encode(&(&self.queue, id, token, xxh3_64(&body)))));
        let (priority, key, tenant) = (attributes.priority, attributes.key, attributes.tenant);
        let options = Some(Box::new(EnqueueOptions { priority, key, tenant, dedup_id, ..EnqueueOptions::default() }));
        let mut copy = BatchMessage { body, headers: attributes.headers, options, job: None };
        copy.headers.retain(|header| past.iter().all(|(name, _)| header.name != *name));
        for (name, value) in past.into_iter().filter(|_| self.source == Source::DeadLetters) {
            let room = ENQUEUE_BATCH_BYTES_MAX.saturating_sub(copy.payload_bytes());
            let value = value.filter(|value| copy.headers.len() < HEADERS_MAX && name.len() + value.len() <= room);
            copy.headers.extend(value.map(|value| Header { name: name.to_owned(), value }));
        }
        copy
    }

    fn send(&mut self) -> MoveStep {
        self.sends = true;
        let batch = EnqueueBatch::new(&self.to, self.copies.iter().map(|(_, copy)| copy.clone()));
        ask(EnqueueBatch { atomic: true, if_queue: Some(IfQueue::Declared), ..batch })
    }

    fn refused(&mut self, error: &Error) -> MoveStep {
        match error.code {
            _ if bugs::has(Bug::RemovedWithoutCopy) => self.settle(String::new(), false),
            ErrorCode::QueueFull | ErrorCode::TooLarge if self.copies.len() > 1 => {
                self.copies.truncate(1);
                self.send()
            }
            _ => self.report(error),
        }
    }

    /// Records why nothing has moved. A refusal for good ends a task; dead messages wait for a better target.
    fn report(&mut self, error: &Error) -> MoveStep {
        self.copies.clear();
        let ends = self.source != Source::DeadLetters && error.code.outcome() == Outcome::Refused;
        let mut trouble = error.to_string();
        while trouble.len() > REASON_BYTES_MAX {
            trouble.pop();
        }
        if ends || trouble != self.trouble { self.settle(trouble, ends) } else { MoveStep::Pause(RETRY_MS) }
    }

    fn settle(&self, trouble: String, ends: bool) -> MoveStep {
        let ids = self.copies.iter().map(|(id, _)| *id).collect();
        let task = match self.source {
            Source::DeadLetters => 0,
            Source::Task { before_id } => before_id,
        };
        ask(SettleMove { queue: self.queue.clone(), task, ids, trouble, ends })
    }
}

fn died_in(message: &PeekedMessage) -> Option<&str> {
    Header::find(&message.attributes.headers, Header::DIED_IN)
}
