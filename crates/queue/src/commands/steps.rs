//! The commands for the steps of a job. `jobs::steps` keeps the steps.

use trine_base::ids::{At, Index};
use trine_protocol::queue::{JobPlace, JobState, JobSteps, Nack, Signal, Signalled, StepAction, StepState, TakeStep};
use trine_protocol::{Error, ErrorCode};

use super::Handle;
use crate::jobs::tasks::RETRY_AFTER_MS;
use crate::lifecycle::Engine;
use crate::request::Progress;

impl Handle for TakeStep {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<JobSteps, Error> {
        self.check()?;
        if self.action == StepAction::Late {
            reject_late_step(engine, at, self, from)?;
            return Ok(JobSteps::default());
        }
        engine.find_in_flight(&self.queue, self.receipt)?;
        let id = self.receipt.id;
        // A job that expired in a sleep would be left half done.
        engine.store.clear_ttl(id);
        let local_callee = match &self.action {
            StepAction::Begin => return engine.jobs.steps.begin(&engine.store, id),
            StepAction::Call(job) => find_unfinished(engine, job),
            _ => None,
        };
        engine.jobs.steps.take(&engine.store, self, local_callee)
    }
}

/// The id of a job if it is in this group under that id, and has not ended.
fn find_unfinished(engine: &Engine, job: &JobPlace) -> Option<Index> {
    let (id, state) = engine.find_job(&job.queue, &job.id.into()).ok()?;
    (id == job.id && !state.has_ended()).then_some(id)
}

/// See [`StepAction::Late`]. A job whose wait is over needs nothing, because its next delivery takes the step.
fn reject_late_step(engine: &mut Engine, at: At, take: &TakeStep, from: Progress) -> Result<(), Error> {
    let TakeStep { queue, receipt, name, .. } = take;
    let (id, state) = engine.find_job(queue, &receipt.id.into())?;
    let may_be_waiting = matches!(state, JobState::Running | JobState::Delayed);
    if !may_be_waiting || !engine.jobs.steps.is_awaited_by(&engine.store, id, receipt.token) {
        return Ok(());
    }
    let reason = format!(
        "'{name}' comes beside a wait, which ends the attempt: await it before the wait, or make both branches of \
        job.gather, job.all or trine.All"
    );
    if state == JobState::Running {
        let nack = Nack { queue: queue.clone(), receipt: *receipt, reason, reject: true, ..Nack::default() };
        nack.handle(engine, at, from)?;
    } else if engine.jobs.steps.is_suspended(&engine.store, id) {
        engine.reject(id, reason, at.elapsed_ms);
    }
    Ok(())
}

impl Handle for Signal {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<Signalled, Error> {
        self.check()?;
        let (id, state) = engine.find_live_job(&self.queue, &self.job)?;
        check_keeps_signal(engine, id, state)?;
        let before = engine.jobs.steps.signal(&engine.store, id, &self.name, &self.value)?;
        if before == StepState::Waiting {
            engine.wake_if_due(id);
        }
        Ok(Signalled { id, duplicate: before == StepState::Done, late: before == StepState::TimedOut })
    }
}

/// Refuses a signal that could be lost, because a copy or a replacement without it may take the job's place.
fn check_keeps_signal(engine: &Engine, id: Index, state: JobState) -> Result<(), Error> {
    let Engine { store, jobs, .. } = engine;
    jobs.check_not_moving(store, id)?;
    let may_be_copied = !store.rules.uses_streams && state == JobState::Dead;
    if may_be_copied && store.has_dead_letter_queue(store.slot_of(id)) && !jobs.stays_when_dead(store, id) {
        let why = format!("job {id} is on its way to a dead-letter queue, and its copy would lack the signal");
        return Err(Error::new(ErrorCode::Overloaded, why).retry_after(RETRY_AFTER_MS));
    }
    if let Some(holder) = jobs.unique_keys.runs_after(store, id) {
        let why = format!("job {id} follows job {holder}, and may still be replaced: signal it when that has ended");
        return Err(Error::new(ErrorCode::UniqueHeld, why).with_hint(holder.to_string()));
    }
    Ok(())
}
