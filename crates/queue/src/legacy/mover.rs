//! Moves messages to a queue of any group below feature level 5, by ordinary commands. The node that leads the source's
//! group runs this.
//!
//! ```text
//!   ShowQueue --> PeekMove --> (ShowQueue of their first queue) --> EnqueueBatch at the target --> RecordMove
//! ```
//!
//! A *task* is a move that a client has started, and copies ready messages. A consumer could take one of them
//! meanwhile. So before the task peeks, a `RecordMove` holds the queue's deliveries until the round's end.
//!
//! Below feature level 4 the cluster refuses `PeekMove` and `RecordMove`. `Peek` and `SettleMove`, which know no jobs,
//! stand in.
//!
//! # Invariants
//! - A message is removed only after the target has stored its copy. So a round may stop anywhere, and two may overlap.
//! - Copies have a deduplication id, so the next round stores no second one within the target's window.
//! - The copies for one target are stored in the order of their ids: all of a round, or none.
//! - A job that has no target, is too large for it, or whose unique key is held there stays where it is, and holds up no other.

use trine_base::bugs::{self, Bug};

use trine_base::refusal::invalid;
use trine_protocol::cause::has_cause;
use trine_protocol::error::Outcome;
use trine_protocol::limits::{BATCH_MAX, ENQUEUE_BATCH_BYTES_MAX, HEADERS_MAX, REASON_BYTES_MAX};
use trine_protocol::placement::{partition, partition_name, partition_of};
use trine_protocol::queue::{
    BatchMessage, EnqueueBatch, Header, IfQueue, MOVED_DEDUP_PREFIX, MessageState, MovePage, MoveState, MovedMessage,
    MovingMessage, Peek, PeekMove, Profile, QueueShown, RecordMove, SettleMove, ShowQueue,
};
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::copy_ids::{self, OLD_PREFIX};
use crate::request::past::{died_in, for_target};
use crate::request::{CopyKind, TASK_PREFIX, steps_header};

/// The pause after a round that has moved nothing.
const RETRY_MS: u64 = 500;
/// That pause doubles up to so much for each move that is due in the group, and at most to a minute. So a few moves
/// notice the end of their errors at once, and thousands take a small part of a core.
const RETRY_MS_PER_MOVE: u64 = 20;
const RETRY_MS_MAX: u64 = 60_000;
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
    /// The round is over, and has moved nothing. The next one begins after [`Mover::retry_ms`].
    Retry,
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
    /// If the messages go back to a partition: the name of the whole queue, until `ask_whole` has used it.
    whole: Option<String>,
    /// The first messages up to this id go back to the same queue.
    alike_through: u64,
    per_second: u32,
    /// The most messages that this round moves.
    count_max: u32,
    /// The cause of the dead letters that a task takes; None for all messages.
    cause: Option<String>,
    /// The last error that the source has on record.
    last_error: String,
    /// The messages of this round by their ids, as they go to the target.
    copies: Vec<(u64, BatchMessage)>,
    /// Whether the current request goes to the target.
    sends: bool,
    /// Whether the round has held the queue's deliveries.
    holds: bool,
    /// The target that a task with an error names, until its group has answered. The hold begins only then, or the source
    /// would stand still for as long as that group is down.
    probed_target: Option<String>,
    /// Whether the cluster is below feature level 4.
    is_old: bool,
    /// The request to send if the cluster refuses the current one because it is below feature level 4.
    old_peek: Option<Peek>,
}

fn ask(request: impl Into<Request>) -> MoveStep {
    MoveStep::Ask(Box::new(request.into()))
}

impl Mover {
    /// Begins a round of one of the [due moves](crate::State::due_moves). `task` is 0 for the move of dead letters.
    pub fn begin(queue: &str, task: u64) -> (Self, MoveStep) {
        let source = if task == 0 { Source::DeadLetters } else { Source::Task { before_id: task } };
        (Self { queue: queue.to_owned(), source, ..Self::default() }, ask(ShowQueue { queue: queue.to_owned() }))
    }

    /// The pause after so many rounds in a row have ended with [`MoveStep::Retry`], while so many moves are due.
    pub fn retry_ms(retries: u32, due: usize) -> u64 {
        let longest_ms = (due as u64 * RETRY_MS_PER_MOVE).clamp(RETRY_MS, RETRY_MS_MAX);
        (RETRY_MS << retries.saturating_sub(1).min(16)).min(longest_ms)
    }

    /// Takes the result of the last request, at this wall-clock time.
    pub fn next(&mut self, result: Result<Response, Error>, wall_ms: u64) -> MoveStep {
        let was_send = std::mem::take(&mut self.sends);
        match (self.old_peek.take(), &result) {
            (Some(peek), Err(error)) if error.code == ErrorCode::InvalidArgument => {
                self.is_old = true;
                self.probed_target = None;
                return ask(peek);
            }
            (Some(peek), Ok(Response::RecordMove(_))) => {
                self.holds = true;
                return ask(PeekMove::new(&self.queue, self.task(), peek.count_max));
            }
            _ => {}
        }
        match result {
            Ok(Response::ShowQueue(shown)) if self.copies.is_empty() => {
                self.begin_round(*shown.profile.unwrap_or_default())
            }
            Ok(Response::PeekMove(MovePage { messages, stays_through: 0 })) => self.choose(messages, wall_ms),
            Ok(Response::PeekMove(page)) => self.skip(page.stays_through, self.cause.is_some()),
            Ok(Response::Peek(peeked)) => {
                let plain = |message| MovingMessage { message, ..MovingMessage::default() };
                self.choose(peeked.messages.into_iter().map(plain).collect(), wall_ms)
            }
            Ok(Response::ShowQueue(shown)) => match self.probed_target.take() {
                Some(to) => {
                    self.to = to;
                    self.copies.clear();
                    self.peek(MessageState::Ready, 1)
                }
                None => self.confirm(shown),
            },
            Ok(Response::EnqueueBatch(stored)) => match stored.refused.first() {
                None if self.is_old => self.settle(String::new(), false),
                None => {
                    let stored = stored.results(self.copies.len()).into_iter().flatten();
                    let moved =
                        self.copies.iter().zip(stored).map(|((id, _), new)| MovedMessage { id: *id, new_id: new.id });
                    ask(RecordMove::new(&self.queue, self.task(), &self.to, moved.collect()))
                }
                Some(refused) => self.refused(&refused.error),
            },
            Ok(Response::RecordMove(_)) if self.copies.is_empty() => MoveStep::Pause(0),
            Ok(Response::SettleMove(_) | Response::RecordMove(_)) if !self.copies.is_empty() => match self.per_second {
                0 => MoveStep::Pause(0),
                per_second => MoveStep::Pause((self.copies.len() as u64 * 1_000).div_ceil(per_second.into())),
            },
            Err(error) if was_send => self.refused(&error),
            // The peek has failed. The report ends the hold.
            Err(error) if self.holds && self.copies.is_empty() => self.report(&error),
            // The source has got partitions, so its task would never end.
            Err(error) if error.code == ErrorCode::QueuePartitioned => self.report(&error),
            _ => MoveStep::Retry,
        }
    }

    /// Reads the state of the move from the profile of its source.
    fn begin_round(&mut self, profile: Profile) -> MoveStep {
        let own_task = profile.running().filter(|running| self.source == Source::Task { before_id: running.task });
        let state = match own_task.cloned() {
            Some(task) if task.state == MoveState::Cancelling => return self.settle(String::new(), true),
            Some(task) => {
                self.to = task.to;
                self.last_error = task.trouble;
                self.cause = task.cause;
                self.per_second = if task.per_second == 0 { PER_SECOND_DEFAULT } else { task.per_second };
                MessageState::Ready
            }
            None if self.source == Source::DeadLetters && !profile.dead_to.is_empty() => {
                self.to = profile.dead_to;
                self.last_error = profile.trouble;
                MessageState::Dead
            }
            None => return MoveStep::Retry,
        };
        self.count_max = match self.per_second {
            _ if !self.last_error.is_empty() => 1,
            0 => BATCH_MAX,
            per_second => (per_second / ROUNDS_PER_SECOND).clamp(1, BATCH_MAX),
        };
        self.probed_target = (state == MessageState::Ready && !self.last_error.is_empty()).then(|| self.to.clone());
        // The letters of other causes are passed in whole pages, whatever the rate.
        self.peek(state, if self.cause.is_some() { BATCH_MAX } else { self.count_max })
    }

    fn peek(&mut self, state: MessageState, count_max: u32) -> MoveStep {
        self.old_peek = Some(Peek { queue: self.queue.clone(), state, after: 0, count_max });
        if self.source == Source::DeadLetters || self.probed_target.is_some() {
            return ask(PeekMove::new(&self.queue, self.task(), count_max));
        }
        let mut record = RecordMove::new(&self.queue, self.task(), "", Vec::new());
        record.begins = true;
        ask(record)
    }

    /// Copies the first message, and as many others for the same target as fit one batch.
    fn choose(&mut self, mut messages: Vec<MovingMessage>, wall_ms: u64) -> MoveStep {
        if let Source::Task { before_id } = self.source {
            messages.retain(|moving| moving.message.id < before_id);
        }
        if let Some(cause) = &self.cause {
            let is_wanted = |moving: &MovingMessage| {
                Header::find(&moving.message.attributes.headers, Header::DIED_OF)
                    .is_some_and(|reason| has_cause(reason, cause))
            };
            if let Some(last) = messages.iter().take_while(|moving| !is_wanted(moving)).last() {
                return self.skip(last.message.id, true);
            }
            messages.retain(is_wanted);
            messages.truncate(self.count_max as usize);
        }
        let Some(MovingMessage { message: first, .. }) = messages.first() else {
            return if self.source == Source::DeadLetters {
                MoveStep::Pause(0)
            } else {
                self.settle(String::new(), true)
            };
        };
        let goes_back = self.to.is_empty();
        if goes_back {
            let source = died_in(&first.attributes.headers, &self.queue);
            let is_alike = |moving: &MovingMessage| died_in(&moving.message.attributes.headers, &self.queue) == source;
            self.alike_through =
                messages.iter().take_while(|moving| is_alike(moving)).last().map_or(0, |last| last.message.id);
            messages.retain(is_alike);
            let Some(source) = source else { return self.skip_without_source() };
            self.whole = partition(&source).map(|(whole, _)| whole.to_owned());
            self.to = source;
        }
        let mut bytes = 0;
        for moving in messages {
            let id = moving.message.id;
            let copy = self.copy(moving, wall_ms);
            bytes += copy.payload_bytes();
            // An atomic batch has no unique jobs, so each goes alone.
            let is_full =
                |(_, first): &(u64, _)| bytes > ENQUEUE_BATCH_BYTES_MAX || is_unique(first) || is_unique(&copy);
            if self.copies.first().is_some_and(is_full) {
                break;
            }
            self.copies.push((id, copy));
        }
        if goes_back || self.probed_target.is_some() { self.ask_target(self.to.clone()) } else { self.send() }
    }

    /// The same job at the target, with as many headers about its past as a client could send.
    fn copy(&self, mut moving: MovingMessage, wall_ms: u64) -> BatchMessage {
        let hash = copy_ids::hash(&self.queue, moving.message.id, moving.message.token, &moving.message.body);
        let (kind, prefix) = match self.source {
            Source::DeadLetters => (CopyKind::DeadLetter, MOVED_DEDUP_PREFIX),
            Source::Task { .. } => (CopyKind::Task, TASK_PREFIX),
        };
        let steps = moving.steps.take();
        let (mut copy, mut past) = for_target(&self.queue, kind, moving, wall_ms);
        let prefix = if self.is_old { OLD_PREFIX } else { prefix };
        copy.options.get_or_insert_default().dedup_id = format!("{prefix}{hash:x}");
        if self.is_old {
            copy.job = None;
            past.retain(|header| ![Header::EARLIER, Header::UNIQUE, Header::DEATHS].contains(&header.name.as_str()));
        }
        // The header with the steps is added even if it does not fit. The target then refuses the copy, and the job
        // stays here and loses no steps.
        copy.headers.extend(steps.as_ref().map(steps_header));
        for header in past {
            let room = ENQUEUE_BATCH_BYTES_MAX.saturating_sub(copy.payload_bytes());
            if copy.headers.len() < HEADERS_MAX && header.name.len() + header.value.len() <= room {
                copy.headers.push(header);
            }
        }
        copy
    }

    /// Before messages go back to the queue that their header names, checks that it sends its dead letters here. Its
    /// name may be another queue's by now, and before version 0.3.0 any sender could write the header.
    fn confirm(&mut self, shown: QueueShown) -> MoveStep {
        match shown.policy.map(|policy| policy.partitions) {
            Some(count @ 2..) => self.choose_partition(count),
            None if self.whole.is_some() => self.ask_whole(),
            _ if shown.profile.is_some_and(|profile| profile.dead_to == self.queue) => self.send(),
            _ => self.skip_without_source(),
        }
    }

    /// Leaves the messages that have no queue to go back to.
    fn skip_without_source(&mut self) -> MoveStep {
        if self.is_old {
            return self.report(&invalid("the next message comes from no queue with this dead_to: name a target"));
        }
        self.skip(self.alike_through, false)
    }

    /// Asks about the whole queue, because its partitions have changed since the messages died.
    fn ask_whole(&mut self) -> MoveStep {
        let whole = self.whole.take().unwrap_or_default();
        self.ask_target(whole)
    }

    /// Keeps the copies that belong to the partition of the first one.
    fn choose_partition(&mut self, count: u32) -> MoveStep {
        let batch = EnqueueBatch::new(&self.to, []);
        let number_of = |copy: &BatchMessage| {
            let job = batch.single(copy.clone());
            job.partition_key().filter(|key| !key.is_empty()).map_or(0, |key| partition_of(key, count))
        };
        let number = number_of(&self.copies[0].1);
        self.copies.retain(|(_, copy)| number_of(copy) == number);
        self.ask_target(partition_name(&self.to, number))
    }

    fn ask_target(&mut self, queue: String) -> MoveStep {
        self.to.clone_from(&queue);
        self.sends = true;
        ask(ShowQueue { queue })
    }

    fn send(&mut self) -> MoveStep {
        self.sends = true;
        let batch = EnqueueBatch::new(&self.to, self.copies.iter().map(|(_, copy)| copy.clone()));
        let atomic = !batch.messages.iter().any(is_unique);
        ask(EnqueueBatch { atomic, if_queue: Some(IfQueue::Declared), ..batch })
    }

    fn refused(&mut self, error: &Error) -> MoveStep {
        match error.code {
            _ if bugs::has(Bug::RemovedWithoutCopy) => self.settle(String::new(), false),
            ErrorCode::QueueFull | ErrorCode::TooLarge if self.copies.len() > 1 => {
                self.copies.truncate(1);
                self.send()
            }
            ErrorCode::UniqueHeld | ErrorCode::TooLarge if !self.is_old => self.skip(self.copies[0].0, false),
            ErrorCode::QueuePartitioned if self.whole.is_some() => self.ask_whole(),
            _ => self.report(error),
        }
    }

    /// Leaves the messages up to `through` where they are, and lets the move go on behind them. `unwanted`: they have
    /// another cause than the task takes, as opposed to being unable to move.
    fn skip(&mut self, through: u64, unwanted: bool) -> MoveStep {
        self.copies.clear();
        let mut record = RecordMove::new(&self.queue, self.task(), "", Vec::new());
        record.stays_through = through;
        record.unwanted = unwanted;
        ask(record)
    }

    /// Records why nothing has moved. A refusal for good ends a task; dead messages wait for a better target.
    fn report(&mut self, error: &Error) -> MoveStep {
        self.copies.clear();
        let ends = self.source != Source::DeadLetters && error.code.outcome() == Outcome::Refused;
        let mut text = error.to_string();
        while text.len() > REASON_BYTES_MAX {
            text.pop();
        }
        let has_held = std::mem::take(&mut self.holds);
        if has_held || ends || text != self.last_error { self.settle(text, ends) } else { MoveStep::Retry }
    }

    /// Removes the copied messages from the source, and records `error`, which is empty for none. `ends` ends the task.
    fn settle(&self, error: String, ends: bool) -> MoveStep {
        let ids = self.copies.iter().map(|(id, _)| *id).collect();
        ask(SettleMove { queue: self.queue.clone(), task: self.task(), ids, trouble: error, ends })
    }

    fn task(&self) -> u64 {
        match self.source {
            Source::DeadLetters => 0,
            Source::Task { before_id } => before_id,
        }
    }
}

fn is_unique(copy: &BatchMessage) -> bool {
    copy.job.as_ref().is_some_and(|job| job.unique.is_some())
}
