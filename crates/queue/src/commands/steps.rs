//! The commands for the steps of a job. `jobs::steps` keeps the steps.
//!
//! A step is a part of a job whose outcome is stored, so that a later delivery need not repeat it. A *call* is a step
//! that waits for another job. That job may be in any group, so the leader polls for its end.

use trine_primitives::ids::{At, Index};
use trine_primitives::refusal::invalid;
use trine_protocol::queue::{
    JobPlace, JobState, JobSteps, Nack, Receipt, ResumeSteps, SMALL_VALUE_BYTES_MAX, Signal, Signalled, StepAction,
    StepChange, StepHistory, StepKind, StepState, StepsResumed, TakeStep, UpdateSteps,
};
use trine_protocol::{Error, ErrorCode};

use super::transfers::calls;
use super::{Handle, ack};
use crate::history::What;
use crate::jobs::steps::calls::CallKey;
use crate::jobs::tasks::RETRY_AFTER_MS;
use crate::lifecycle::Engine;
use crate::request::transfer::CallState;
use crate::request::{Acknowledgement, Progress};

/// A job that finds no room to begin its steps comes again after this time.
const ROOM_WAIT_MS: u64 = 5_000;

impl Handle for TakeStep {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<JobSteps, Error> {
        self.check()?;
        if self.action == StepAction::Late {
            reject_late_step(engine, at, self, from)?;
            return Ok(JobSteps::default());
        }
        engine.find_in_flight(&self.queue, self.receipt)?;
        let id = self.receipt.id;
        if let StepAction::Sent(job) = &self.action {
            let was_awaited = engine.jobs.steps.awaits_call(self.receipt, &self.name);
            let call = Self::new(&self.queue, self.receipt, &self.name, StepAction::Call(job.clone()));
            let taken = call.handle(engine, at, from);
            // A late duplicate must not undo the `Call` that has followed it.
            if !was_awaited {
                engine.jobs.steps.stop_awaiting_call(id, &self.name);
            }
            return taken;
        }
        // A job that expired in a sleep would be left half done.
        engine.store.clear_ttl(id);
        let local_callee = match &self.action {
            StepAction::Begin => return engine.jobs.steps.begin_without_history(&engine.store, id),
            StepAction::Call(job) => find_unfinished(engine, job),
            _ => None,
        };
        let position = engine.jobs.steps.count_of(id);
        engine.jobs.steps.take(&engine.store, self, local_callee)?;
        // A worker may wait for a job that another parent has sent, which then must not cancel it.
        if let Some(callee) = local_callee.filter(|_| engine.store.rules.cancels_children)
            && engine.jobs.steps.is_polled(id, &self.name)
        {
            engine.store.update_link(callee, |link| link.is_detached = true);
        }
        if let StepAction::Run(value) = &self.action {
            engine.record(id, |_| What::StepRan(self.name.clone()));
            if value.len() > SMALL_VALUE_BYTES_MAX && engine.store.rules.keeps_job_data {
                engine.record_step_value(id, &self.name, value);
            }
            if engine.jobs.steps.end_events_of_step(self.receipt, &self.name) {
                engine.changed.push(id);
            }
        } else if engine.jobs.steps.count_of(id) > position {
            engine.record(id, |_| What::StepBegan(position));
        }
        if matches!(self.action, StepAction::Call(_)) {
            // A restore begins a new generation, and may lack the called job. This tells that case from a removal.
            engine.jobs.steps.note_seen(id, &self.name, at.generation);
            // A job of this group may have ended since it was sent.
            settle_locally(engine, id, &self.name, |engine, call, called| engine.state_of_call(call, called));
        }
        renew_attempts(engine, self.receipt);
        engine.jobs.steps.show_taken(&engine.store, self)
    }
}

impl Handle for UpdateSteps {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<StepHistory, Error> {
        self.check()?;
        let Self { queue, receipt, change, .. } = self;
        if let StepChange::Finish(result) = change {
            finish_called_job(engine, queue, *receipt, result)?;
            return Ok(StepHistory::default());
        }
        engine.find_in_flight(queue, *receipt)?;
        let id = receipt.id;
        let steps = &mut engine.jobs.steps;
        let mut history = StepHistory::default();
        match change {
            StepChange::Resume => {
                match steps.check_fits_one_answer(&engine.store, id).and_then(|()| steps.begin(&engine.store, id)) {
                    Ok(()) => history = steps.resume(&engine.store, *receipt),
                    Err(_) => return Ok(StepHistory { wait_ms: ROOM_WAIT_MS, ..history }),
                }
            }
            StepChange::Fail(failure) => history.steps.push(steps.fail(&engine.store, *receipt, failure)?),
            StepChange::Handle(step) => {
                steps.handle_failure(&engine.store, *receipt, step)?;
                if step.kind == StepKind::Call {
                    settle_locally(engine, id, &step.name, calls::give_up);
                }
                history.steps.extend(engine.jobs.steps.entry(&engine.store, *receipt, step));
            }
            StepChange::LiftDefaultLimit => {
                engine.store.lift_default_limit(id);
                // This is no step, so the job keeps its time to live.
                return Ok(history);
            }
            StepChange::Ignore(names) | StepChange::Abandon(names) => {
                let is_abandoned = matches!(change, StepChange::Abandon(_));
                steps.ignore(id, names, is_abandoned);
            }
            StepChange::RejectUnstored(reason) => {
                // The flag comes first, because a caller in this group learns of the death at once.
                engine.store.mark_result_unstored(id);
                let nack = Nack {
                    queue: queue.clone(),
                    receipt: *receipt,
                    reason: reason.clone(),
                    reject: true,
                    ..Nack::default()
                };
                return nack.handle(engine, at, from).map(|_| history);
            }
            _ => return Err(invalid("this node does not know the change: upgrade it")),
        }
        engine.store.clear_ttl(id);
        renew_attempts(engine, *receipt);
        Ok(history)
    }
}

impl Handle for ResumeSteps {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<StepsResumed, Error> {
        self.check()?;
        engine.find_in_flight(&self.queue, self.receipt)?;
        let steps = &mut engine.jobs.steps;
        if steps.begin(&engine.store, self.receipt.id).is_err() {
            let history = StepHistory { wait_ms: ROOM_WAIT_MS, ..StepHistory::default() };
            return Ok(StepsResumed { history, ..StepsResumed::default() });
        }
        let resumed = steps.resume_page(&engine.store, at, self);
        if steps.restart_unfinished_steps(self.receipt) {
            engine.changed.push(self.receipt.id);
        }
        engine.store.clear_ttl(self.receipt.id);
        Ok(resumed)
    }
}

/// Makes a delivery the first attempt of its job if it has taken a new step, so that a job that makes progress does
/// not run out of attempts. It cannot go on for ever, because the number of its steps is limited.
fn renew_attempts(engine: &mut Engine, receipt: Receipt) {
    let store = &mut engine.store;
    if store.rules.steps_renew_attempts && engine.jobs.steps.has_advanced(receipt) {
        let earlier = store.counted_deliveries(store.queue_of(receipt.id), receipt.id).saturating_sub(1);
        store.excuse(receipt.id, earlier);
    }
}

/// Gives the running job `id` the outcome of its call `name` without waiting for the leader's poll, if the called job
/// is in this group. `ask` returns the state of that job.
fn settle_locally(engine: &mut Engine, id: Index, name: &str, ask: fn(&mut Engine, &CallKey, Index) -> CallState) {
    let Some((call, called)) = engine.jobs.steps.watched_call(id, name) else { return };
    let state = ask(engine, &call, called);
    // A job of another group looks lost here, so `Lost` is left to the poll.
    if matches!(state, CallState::Done { .. } | CallState::Dead(_) | CallState::Unstored | CallState::GivenUp) {
        engine.jobs.steps.tell_running_caller(&engine.store, id, &call, &state);
    }
}

fn finish_called_job(engine: &mut Engine, queue: &str, receipt: Receipt, result: &str) -> Result<(), Error> {
    engine.check_receipt(queue, receipt)?;
    // Unlike `State::acknowledge`, this comes with no write of the result to the cache.
    let is_cached = false;
    if !engine.jobs.keep_result(&engine.store, receipt.id, result.as_bytes(), is_cached) {
        return Err(invalid(format!(
            "no step waits for job {} in this way: store the result in its record",
            receipt.id
        )));
    }
    engine.record_result(receipt.id, result.as_bytes());
    ack::finish(engine, Acknowledgement { receipt, any_delivery: false });
    Ok(())
}

/// The id of a job if it is in this group under that id, and has not ended.
fn find_unfinished(engine: &Engine, job: &JobPlace) -> Option<Index> {
    let (id, state) = engine.find_job(&job.queue, &job.id.into()).ok()?;
    (id == job.id && !state.has_ended()).then_some(id)
}

/// Makes a job dead that has begun a step while a wait was already ending its attempt ([`StepAction::Late`]). That step
/// cannot run any more, and if the wait depends on it, the job would hang.
///
/// A job whose wait is over needs nothing, because its next delivery takes the step.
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
        engine.store.check_is_no_topic(&self.queue, "a signal")?;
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
    // Below feature level 5, a dead job moves by being copied and then removed. The copy may have been made already.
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
