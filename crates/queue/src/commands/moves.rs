//! The commands that start and cancel moves between queues.
//!
//! No entry reaches another group, so the state only says which moves are due. [`transfers`](crate::transfers) does
//! them.
//!
//! A move is either a *task*, which a client starts for the ready messages of
//! a queue, or the standing move of dead messages to the queue's `dead_to`.
//!
//! A *forwarding record* leads from a job's old id to its copy. A queue's *profile* has its `dead_to` and its tasks,
//! newest first.

use trine_primitives::ids::{At, Index};
use trine_protocol::limits::MOVES_KEPT_MAX;
use trine_protocol::queue::{
    CancelMove, IfQueue, MoveByCauseStarted, MoveBySourceStarted, MoveCancelled, MoveStarted, MoveState, MoveTask,
    StartMove, StartMoveByCause, StartMoveBySource,
};
use trine_protocol::{Error, ErrorCode};

use super::Handle;
use super::settings::{draft_profile, set_profile};
use crate::jobs::event::JobRef;
use crate::lifecycle::Engine;
use crate::request::Progress;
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
pub(crate) fn running_task<'a>(store: &'a Store, queue: &str, task: u64) -> Option<&'a MoveTask> {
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
        // A round may be under way, so the leader ends the task when it settles that.
        engine.store.profiles.update(queue, |stored| stored.profile.moves[0].state = MoveState::Cancelling);
        Ok(MoveCancelled { moved })
    }
}

/// Stops the deliveries of a queue for a round of its running task, or lets them go on. A report of any other move
/// must not end the hold of the running task.
pub(crate) fn set_held(engine: &mut Engine, queue: &str, task: u64, is_held: bool) {
    let applies = match engine.store.profiles.running_task(queue) {
        Some(running) => running.task == task,
        None => !is_held,
    };
    if applies {
        let effects = engine.jobs.rate_limiter.set_held_by_move(&engine.store, queue, is_held);
        engine.perform(effects);
    }
}

pub(crate) fn is_in_queue(store: &Store, queue: &str, id: Index) -> bool {
    matches!(store.state_of(id), StoredState::Queued(_)) && *store.queue_of(id).name == *queue
}

/// Lets the other dead messages of a queue move without this one.
pub(crate) fn keep_dead_letter(engine: &mut Engine, queue: &str, id: Index) {
    let Some(slot) = engine.store.queues.find(queue) else { return };
    if !engine.store.queues[slot].dead.contains(&id) {
        return;
    }
    let mut options = engine.store.job_options.get(&id).cloned().unwrap_or_default();
    options.flags.cannot_move = true;
    engine.store.job_options.insert(id, options);
    engine.jobs.moves.index_staying(JobRef { id, slot });
}
