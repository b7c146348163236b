//! A job that moves stays the same job: what it takes along, and the trace that it leaves.
//!
//! ```text
//!   mail: 41 --- dies ---> failed: 7 --- moves back ---> mail: 90
//!   the trace of 41:       "dead, and now 7 of failed"   "the same as 90"
//! ```
//!
//! Joins and their members never move: a join counts its members by their ids in its own group.
//!
//! # Invariants
//! - A trace that leads to its own queue leads to a higher id.
//!
//! # Caveats
//! - A group knows nothing of another one. A trace says where a job has gone, and that queue knows what became of it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_base::ledger::{Identity, Table};
use trine_protocol::queue::{
    About, Cause, FurtherCause, JobMoves, JobPlace, JobShown, JobState, MessageState, MovePage, MoveRecorded,
    MovedMessage, MovingMessage, PeekMove, PeekedMessage, RecordMove, SettleMove,
};
use trine_protocol::{Error, ErrorCode};

use super::Job;
use super::chores::RETRY_AFTER_MS;
use crate::inspect::queries::Instants;
use crate::state::State;
use crate::store::table::Slot;
use crate::store::timed::Row;
use crate::{Handle, Progress};

/// Traces of one group. One more evicts the one that expires first, of the identity that has the most. They are no
/// endings, because they last longer, and a flood of dead letters would evict the endings that jobs have asked for.
const TRACES_MAX: usize = 250_000;
/// A trace lasts for a week, like the progress of a job, unless the job asks for longer.
const TRACE_MS_MIN: u64 = 604_800_000;
/// The steps in one page of a move, which has to fit a frame beside its bodies.
const PAGE_STEP_BYTES_MAX: usize = 2 * trine_protocol::limits::STEPS_BYTES_MAX;

/// Where a job has gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trace {
    queue: String,
    to: JobPlace,
    /// The message as it left, without attributes and history, if it was dead.
    dead: Option<Box<PeekedMessage>>,
    /// Log time at which the trace is forgotten.
    until_ms: u64,
    /// The sender of the job.
    identity: Identity,
}

/// The ids that a job had before, newest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Earlier(Vec<JobPlace>);

impl Row for Earlier {}

/// A unique key of a queue whose jobs have moved away. It lasts as long as their traces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MovedKey {
    /// Its jobs with lower ids are outdated.
    pub(super) newest_edit: Index,
    until_ms: u64,
    identity: Identity,
}

super::lasting!(Trace, MovedKey);

impl Trace {
    fn sentence(&self) -> String {
        let moved = format!("it has moved to queue '{}' as job {}", self.to.queue, self.to.id);
        match self.dead.as_ref().and_then(|message| message.dead.clone()) {
            Some(dead) => format!("{}; {moved}", Cause::Dead { reason: dead.reason, note: dead.note }),
            None if self.to.queue == self.queue => format!("it has come back as job {}", self.to.id),
            None => moved,
        }
    }

    fn state(&self) -> JobState {
        if self.dead.is_some() { JobState::Dead } else { JobState::Removed }
    }
}

impl Handle<RecordMove> for State {
    fn handle(&mut self, at: At, record: &RecordMove, from: Progress) -> Result<MoveRecorded, Error> {
        record.check()?;
        let RecordMove { queue, task, to, moved, stays_through, begins, unwanted, .. } = record;
        if *begins {
            self.hold_for_move(queue, *task, true);
            return Ok(MoveRecorded::default());
        }
        let slot = self.queues.find(queue);
        for MovedMessage { id, new_id } in moved {
            if let Some(slot) = slot.filter(|slot| self.messages.get(*id).is_some_and(|it| it.slot == *slot)) {
                self.leave_trace(at, slot, *id, JobPlace { queue: to.clone(), id: *new_id });
            }
        }
        if let Some(slot) = slot.filter(|slot| *task == 0 && self.queues[*slot].dead.contains(stays_through)) {
            self.keep_dead_letter(slot, *stays_through);
        }
        self.skip_in_move(queue, *task, *stays_through, *unwanted);
        let ids = moved.iter().map(|message| message.id).collect();
        let settle = SettleMove { queue: queue.clone(), task: *task, ids, ..SettleMove::default() };
        Ok(MoveRecorded { removed: self.handle(at, &settle, from)?.removed })
    }
}

impl State {
    /// The next messages of a move. The caller fills in the bodies.
    ///
    /// # Errors
    /// `InvalidArgument`, `TooLarge`, `QueuePartitioned`.
    pub fn peek_move(&self, now: Instants, peek: &PeekMove) -> Result<MovePage, Error> {
        peek.check()?;
        let Some(slot) = self.find_unpartitioned(&peek.queue)? else { return Ok(MovePage::default()) };
        let (queue, none) = (&self.queues[slot], BTreeSet::new());
        let messages = if peek.task == 0 {
            let leaving = queue.dead.difference(self.jobs.staying_dead.get(&slot).unwrap_or(&none));
            self.page(now, slot, MessageState::Dead, leaving.copied(), peek.count_max).0
        } else {
            let skipped = self.skipped_in_move(&peek.queue);
            let ready = || queue.in_state(MessageState::Ready, skipped).take_while(|id| *id < peek.task);
            let staying = ready().take(self.limits.budget.looks_max).take_while(|id| self.is_in_join(*id));
            if let Some(stays_through) = staying.last() {
                return Ok(MovePage { messages: Vec::new(), stays_through });
            }
            self.page(now, slot, MessageState::Ready, ready().take_while(|id| !self.is_in_join(*id)), peek.count_max).0
        };
        let mut step_bytes = 0;
        let fitting = messages.into_iter().take_while(|message| {
            step_bytes += self.bytes_of_steps(message.id);
            step_bytes <= PAGE_STEP_BYTES_MAX
        });
        Ok(MovePage { messages: fitting.map(|message| self.moving(message, now)).collect(), stays_through: 0 })
    }

    fn moving(&self, message: PeekedMessage, now: Instants) -> MovingMessage {
        let attributes = self.attributes.get(&message.id).filter(|_| !bugs::has(Bug::MoveDropsLimits));
        let (max_deliveries, back_off) = attributes.map_or((0, None), |it| (it.max_deliveries, it.back_off));
        let Job { unique, keep_ms, .. } = self.jobs.jobs.get(&message.id).cloned().unwrap_or_default();
        let message = PeekedMessage { history: Vec::new(), ..message };
        let steps = self.steps_of(message.id, now.log_ms);
        MovingMessage { message, max_deliveries, back_off, keep_ms, unique, steps }
    }

    /// Lets the earlier ids of a job that has arrived lead to it.
    pub(super) fn note_earlier(&mut self, queue: &str, id: Index, earlier: Vec<JobPlace>) {
        for place in earlier.iter().filter(|place| place.queue == queue && place.id < id) {
            if self.trace(queue, place.id).is_some() {
                let to = JobPlace { queue: queue.to_owned(), id };
                self.jobs.traces.update(&place.id, |trace| (trace.to, trace.dead) = (to, None));
            }
        }
        if !earlier.is_empty() {
            self.jobs.earlier.insert(id, Earlier(earlier));
        }
    }

    /// Lets the other dead messages of a queue move without this one.
    fn keep_dead_letter(&mut self, slot: Slot, id: Index) {
        let mut job = self.jobs.jobs.get(&id).cloned().unwrap_or_default();
        job.stays.cannot_move = true;
        self.jobs.jobs.insert(id, job);
        self.note_dead(slot, id, true);
    }

    /// Remembers where a message goes that is still in its queue.
    fn leave_trace(&mut self, at: At, slot: Slot, id: Index, to: JobPlace) {
        let dead = self.queues[slot].dead.contains(&id).then(|| {
            let message = self.peeked_message(at.into(), slot, id, MessageState::Dead);
            Box::new(PeekedMessage { attributes: Default::default(), history: Vec::new(), ..message })
        });
        // The copy has taken over the wish for an ending.
        let keep_ms = self.jobs.jobs.update(&id, |job| std::mem::take(&mut job.keep_ms)).unwrap_or(0);
        if self.jobs.traces.len() >= TRACES_MAX {
            self.jobs.traces.evict(Table::Endings);
        }
        let (queue, until_ms) = (self.queues[slot].name.to_string(), at.log_ms + keep_ms.max(TRACE_MS_MIN));
        if let Some((unique, _)) = self.needed_key(id) {
            let key = (queue.clone(), unique.to_owned());
            let before = self.jobs.moved_keys.remove(&key).unwrap_or_default();
            if self.jobs.moved_keys.len() >= TRACES_MAX {
                self.jobs.moved_keys.evict(Table::Endings);
            }
            let newest_edit = before.newest_edit.max(if self.is_outdated(id) { id + 1 } else { 0 });
            let until_ms = until_ms.max(before.until_ms);
            self.jobs.moved_keys.insert(key, MovedKey { newest_edit, until_ms, identity: self.sender_of(id) });
        }
        self.jobs.traces.insert(id, Trace { queue, to, dead, until_ms, identity: self.sender_of(id) });
    }

    fn trace(&self, queue: &str, id: Index) -> Option<&Trace> {
        self.jobs.traces.get(&id).filter(|trace| trace.queue == queue)
    }

    /// The id that a job has had last in its queue.
    pub(super) fn latest_id(&self, queue: &str, id: Index) -> Index {
        let next = |id: &Index| self.trace(queue, *id).filter(|trace| trace.to.queue == queue).map(|trace| trace.to.id);
        std::iter::successors(Some(id), next).take(self.limits.budget.looks_max).last().unwrap_or(id)
    }

    /// Refuses to cancel or replace a job whose copy may be on its way, because that copy would run.
    pub(crate) fn check_not_moving(&self, id: Index) -> Result<(), Error> {
        let slot = self.messages[id].slot;
        let queue = &self.queues[slot];
        let task = || self.profile(&queue.name).and_then(|profile| profile.running()).map_or(0, |running| running.task);
        if self.is_held_by_move(slot) && queue.ready.contains(id) && id < task() {
            let why = format!("a move may be copying job {id} to another queue: try again");
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(RETRY_AFTER_MS));
        }
        Ok(())
    }

    /// Refuses a command on a job that is in another queue now.
    pub(super) fn check_not_moved(&self, queue: &str, id: Index) -> Result<(), Error> {
        let Some(trace) = self.trace(queue, id) else { return Ok(()) };
        let why = format!("job {id} has left queue '{queue}': {}", trace.sentence());
        Err(Error::new(ErrorCode::NoSuchJob, why).with_hint(trace.state().name()))
    }

    /// Shows a job that has moved to another queue.
    pub fn show_moved(&self, queue: &str, id: Index) -> Option<JobShown> {
        let id = self.latest_id(queue, id);
        let trace = self.trace(queue, id)?;
        let moves = Some(Box::new(JobMoves { to: Some(trace.to.clone()), earlier: Vec::new() }));
        let (state, summary, message) = (trace.state(), trace.sentence(), trace.dead.clone());
        // Only the last fields of an answer can be left out.
        Some(JobShown { id, state, summary, message, max_deliveries: Some(0), moves, ..JobShown::default() })
    }

    /// The earlier ids of a job that is in its queue.
    pub(super) fn moves_of(&self, id: Index) -> Option<Box<JobMoves>> {
        self.jobs.earlier.get(&id).map(|Earlier(earlier)| Box::new(JobMoves { to: None, earlier: earlier.clone() }))
    }

    /// Why a message is not in its queue, if it has moved.
    pub(crate) fn moved_cause(&self, queue: &str, about: &About) -> Option<FurtherCause> {
        let About::Message(id) = about else { return None };
        Some(FurtherCause { kind: "Moving".into(), sentence: self.trace(queue, *id)?.sentence(), ends_in_ms: 0 })
    }

    /// Whether a message is a join or a member of one.
    pub(super) fn is_in_join(&self, id: Index) -> bool {
        self.jobs.jobs.get(&id).is_some_and(|job| job.member.is_some() || self.jobs.joins.get(&id).is_some())
    }

    /// Whether a message stays in its queue when it dies.
    pub(super) fn dies_in_place(&self, id: Index) -> bool {
        self.jobs.jobs.get(&id).is_some_and(|job| job.dies_in_place(self.jobs.joins.get(&id).is_some()))
    }

    /// The dead messages of a queue that do not move.
    pub(super) fn count_staying_dead(&self, slot: Slot) -> usize {
        self.jobs.staying_dead.get(&slot).map_or(0, BTreeSet::len)
    }

    /// The dead messages that would move if their queue had a target.
    pub(crate) fn count_dead_letters(&self, slot: Slot) -> usize {
        self.queues[slot].dead.len() - self.count_staying_dead(slot)
    }

    /// Notes that a message has become dead, or is dead no longer.
    pub(crate) fn note_dead(&mut self, slot: Slot, id: Index, is_dead: bool) {
        if is_dead && self.dies_in_place(id) {
            self.jobs.staying_dead.entry(slot).or_default().insert(id);
        } else if !is_dead && self.jobs.staying_dead.get_mut(&slot).is_some_and(|ids| ids.remove(&id)) {
            if self.count_staying_dead(slot) == 0 {
                self.jobs.staying_dead.remove(&slot);
            }
        } else if self.count_dead_letters(slot) == usize::from(is_dead) {
            self.update_due_moves(slot);
        }
    }

    /// See [`State::check_invariants`].
    pub(super) fn check_moved(&self) {
        assert!(self.jobs.earlier.range(..).all(|(id, _)| self.is_live(*id)), "earlier ids of no message");
        assert!(self.jobs.traces.range(..).all(|(id, _)| !self.is_live(*id)), "a trace of a message that is there");
        let of_queue = |(slot, dead): (Slot, &BTreeSet<Index>)| {
            let ids = BTreeSet::from_iter(dead.iter().copied().filter(|id| self.dies_in_place(*id)));
            (!ids.is_empty()).then_some((slot, ids))
        };
        let recounted = self.queues.iter().map(|(slot, queue)| (slot, &queue.dead)).filter_map(of_queue);
        assert_eq!(self.jobs.staying_dead, recounted.collect(), "dead messages that stay");
    }
}
