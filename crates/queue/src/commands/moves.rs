//! The commands that start, cancel and record moves between queues.
//!
//! No entry reaches another group, so the state only says which moves are due. [`transfers`](crate::transfers) does
//! them. Below feature level 5 a [`Mover`](crate::Mover) does, and reports each round with the commands here.
//!
//! A move is either a *task*, which a client starts for the ready messages of
//! a queue, or the standing move of dead messages to the queue's `dead_to`.
//!
//! In one *round*, the mover copies some messages to their target, and then has the originals removed here. A
//! *forwarding record* leads from the old id to the copy. A queue's *profile* has its `dead_to` and its tasks, newest
//! first.

use trine_base::ids::{At, Index};
use trine_protocol::limits::MOVES_KEPT_MAX;
use trine_protocol::queue::{
    CancelMove, IfQueue, JobPlace, JobState, MoveByCauseStarted, MoveBySourceStarted, MoveCancelled, MoveRecorded,
    MoveSettled, MoveStarted, MoveState, MoveTask, MovedMessage, RecordMove, SettleMove, StartMove, StartMoveByCause,
    StartMoveBySource,
};
use trine_protocol::{Error, ErrorCode};

use super::Handle;
use super::settings::{draft_profile, set_profile};
use crate::jobs::event::JobRef;
use crate::jobs::moves::DEAD_LETTERS;
use crate::lifecycle::Engine;
use crate::request::{Progress, SOME_STAY};
use crate::store::profiles::StoredProfile;
use crate::store::{Store, StoredState};
use crate::time::Clock;

impl Handle for StartMove {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<MoveStarted, Error> {
        self.check()?;
        Ok(MoveStarted { task: start_task(engine, at, self, None)? })
    }
}

impl Handle for StartMoveByCause {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<MoveByCauseStarted, Error> {
        self.check()?;
        Ok(MoveByCauseStarted { task: start_task(engine, at, &self.start, Some(self.cause.clone()))? })
    }
}

impl Handle for StartMoveBySource {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<MoveBySourceStarted, Error> {
        self.check()?;
        let task = start_task(engine, at, &self.start, self.cause.clone())?;
        engine.jobs.streams.set_task_source(&self.start.queue, &self.source);
        Ok(MoveBySourceStarted { task })
    }
}

/// Returns the number of the task, which is the first id that it does not take.
fn start_task(engine: &mut Engine, at: At, start: &StartMove, cause: Option<String>) -> Result<u64, Error> {
    let store = &engine.store;
    let queue = &start.queue;
    store.check_condition(queue, Some(IfQueue::Declared))?;
    let slot = store.find_consumable(queue)?;
    if let Some(MoveTask { task, .. }) = store.profiles.running_task(queue) {
        let why = format!("move {task} of queue '{queue}' still runs: wait for its end, or cancel it");
        return Err(Error::new(ErrorCode::VersionMismatch, why).with_hint(task.to_string()));
    }
    let task = MoveTask {
        task: store.first_id(at),
        to: start.to.clone(),
        per_second: start.per_second,
        started_ms: store.time.read(Clock::Wall, at.into()),
        messages: slot.map_or(0, |slot| store.queues[slot].ready.len()),
        cause,
        ..MoveTask::default()
    };
    let number = task.task;
    let mut draft = draft_profile(store, at, queue);
    draft.profile.moves.insert(0, task);
    draft.profile.moves.truncate(MOVES_KEPT_MAX);
    draft.task_payer = store.ledger.identity();
    draft.skipped = None;
    draft.only_unwanted = false;
    store.profiles.charge(store.ledger.payer(), queue, &mut draft)?;
    set_profile(engine, queue, Some(draft));
    engine.jobs.streams.forget_task(queue);
    // A first profile changes the version that a waiting receive may require.
    if let Some(slot) = slot {
        engine.order_tables.wake(slot);
    }
    Ok(number)
}

/// The running task of a queue, if it has this number.
pub(super) fn running_task<'a>(store: &'a Store, queue: &str, task: u64) -> Option<&'a MoveTask> {
    store.profiles.running_task(queue).filter(|running| running.task == task)
}

impl Handle for CancelMove {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<MoveCancelled, Error> {
        let CancelMove { queue, task } = self;
        engine.store.check_is_no_topic(queue, "a move")?;
        engine.store.check_condition(queue, Some(IfQueue::Declared))?;
        let Some(&MoveTask { moved, .. }) = running_task(&engine.store, queue, *task) else {
            return Err(Error::new(ErrorCode::NoSuchJob, format!("queue '{queue}' has no running move {task}")));
        };
        // A round may be under way, so the mover ends the task when it settles that.
        engine.store.profiles.update(queue, |stored| stored.profile.moves[0].state = MoveState::Cancelling);
        Ok(MoveCancelled { moved })
    }
}

/// Stops the deliveries of a queue for a round of its running task, or lets them go on. A report of any other move
/// must not end the hold of the running task.
pub(super) fn set_held(engine: &mut Engine, queue: &str, task: u64, is_held: bool) {
    let applies = match engine.store.profiles.running_task(queue) {
        Some(running) => running.task == task,
        None => !is_held,
    };
    if applies {
        let effects = engine.jobs.rate_limiter.set_held_by_move(&engine.store, queue, is_held);
        engine.perform(effects);
    }
}

fn is_in_queue(store: &Store, queue: &str, id: Index) -> bool {
    matches!(store.state_of(id), StoredState::Queued(_)) && *store.queue_of(id).name == *queue
}

/// Begins a round, or ends one and leaves a forwarding record for each message that it has moved.
impl Handle for RecordMove {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<MoveRecorded, Error> {
        self.check()?;
        let RecordMove { queue, task, to, moved, stays_through, begins, unwanted, .. } = self;
        if *begins {
            set_held(engine, queue, *task, true);
            return Ok(MoveRecorded::default());
        }
        for MovedMessage { id, new_id } in moved {
            if is_in_queue(&engine.store, queue, *id) {
                // The copy has taken over the wish for a tombstone, so the original leaves none.
                let keep_ms = engine.store.job_options.update(id, |options| std::mem::take(&mut options.keep_ms));
                let copy = JobPlace { queue: to.clone(), id: *new_id };
                engine.jobs.moves.record_departure(&engine.store, at, *id, copy, keep_ms.unwrap_or(0));
            }
        }
        if *task == DEAD_LETTERS {
            keep_dead_letter(engine, queue, *stays_through);
        } else if *stays_through > 0 && running_task(&engine.store, queue, *task).is_some() {
            engine.store.profiles.update(queue, |stored| {
                stored.only_unwanted = *unwanted && (stored.only_unwanted || stored.skipped.is_none());
                stored.skipped = stored.skipped.max(Some(*stays_through));
            });
        }
        let ids = moved.iter().map(|message| message.id).collect();
        let settle = SettleMove { queue: queue.clone(), task: *task, ids, ..SettleMove::default() };
        Ok(MoveRecorded { removed: settle.handle(engine, at, from)?.removed })
    }
}

/// Lets the other dead messages of a queue move without this one.
pub(super) fn keep_dead_letter(engine: &mut Engine, queue: &str, id: Index) {
    let Some(slot) = engine.store.queues.find(queue) else { return };
    if !engine.store.queues[slot].dead.contains(&id) {
        return;
    }
    let mut options = engine.store.job_options.get(&id).cloned().unwrap_or_default();
    options.flags.cannot_move = true;
    engine.store.job_options.insert(id, options);
    engine.jobs.moves.index_staying(JobRef { id, slot });
}

/// Ends a round: removes the messages whose copies are stored, and updates the record of the move.
impl Handle for SettleMove {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<MoveSettled, Error> {
        self.check()?;
        set_held(engine, &self.queue, self.task, false);
        let mut removed = 0;
        for id in &self.ids {
            if is_in_queue(&engine.store, &self.queue, *id) {
                engine.revoke(*id, JobState::Removed);
                removed += 1;
            }
        }
        // A round that outlives the upgrade does not see the jobs in transit, so it cannot tell how its move stands.
        let is_outdated = engine.jobs.streams.has_begun(&self.queue, self.task);
        engine.store.profiles.update(&self.queue, |stored| record_round(stored, self, removed, is_outdated));
        engine.jobs.moves.update_due(&engine.store, &self.queue);
        Ok(MoveSettled { removed })
    }
}

fn record_round(stored: &mut StoredProfile, settle: &SettleMove, removed: u32, is_outdated: bool) {
    let profile = &mut stored.profile;
    let error = &settle.trouble;
    if settle.task == DEAD_LETTERS {
        return profile.trouble.clone_from(error);
    }
    let is_running = profile.running().is_some_and(|running| running.task == settle.task);
    let Some(task) = profile.moves.iter_mut().find(|task| task.task == settle.task) else { return };
    // A late round of a task that has ended still counts what it has moved.
    task.moved += u64::from(removed);
    if !is_running || is_outdated {
        return;
    }
    let has_left_wanted_messages = stored.skipped.is_some() && !stored.only_unwanted;
    let ends_short = settle.ends && error.is_empty() && has_left_wanted_messages;
    task.trouble = if ends_short { SOME_STAY.to_owned() } else { error.clone() };
    task.state = match task.state {
        MoveState::Cancelling => MoveState::Cancelled,
        _ if !settle.ends => MoveState::Running,
        _ if task.trouble.is_empty() => MoveState::Completed,
        _ => MoveState::Failed,
    };
}
