//! Failures as a part of a job's history, from feature level 5.
//!
//! ```text
//!               its last attempt fails              the task catches that, and begins another step
//!   waiting  ---------------------------> failed ---------------------------------------------------> handled
//!            <---------------------------
//!                     a redrive
//! ```
//!
//! The worker reports that a failure is handled *before* the next step begins. So a step that was compensated never runs
//! again, even if the worker crashes in the middle of the compensation. Only the worker can tell which step is the next
//! one, because a parallel branch goes on without knowing of the failure.
//!
//! A *function* is a step that runs code in the worker, and a *call* is one that waits for another job. A
//! *compensation* is what a task does after it has caught a failure, such as a refund.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_primitives::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::limits::BACK_OFF_MS_MAX;
use trine_protocol::queue::{
    ATTEMPTS_DEFAULT, BackOff, Receipt, StepEntry, StepFailure, StepKind, StepName, StepState,
};

use super::Steps;
use super::step::{Failure, Step};
use crate::store::Store;

impl Step {
    pub(super) fn is_failed_function(&self) -> bool {
        self.kind == StepKind::Run && self.state == StepState::Failed
    }

    /// Whether it will get an outcome without any request of a worker.
    pub(super) fn ends_by_itself(&self, now_ms: u64) -> bool {
        let is_pending = match self.kind {
            StepKind::Run => false,
            StepKind::Sleep | StepKind::Wait => self.due_ms > now_ms,
            StepKind::Call => {
                self.watched_call().is_some() && !self.has_failed() && self.details.failure == Failure::Open
            }
        };
        self.state == StepState::Waiting && is_pending
    }
}

impl Steps {
    /// Whether a delivery has reported a failure of a function that has attempts left.
    pub(crate) fn retries_step(&self, Receipt { id, token }: Receipt) -> bool {
        self.open_steps(id).any(|(_, step)| step.state == StepState::Waiting && step.details.failed_by == token)
    }

    /// Whether a function of a job has failed so often.
    pub(crate) fn has_used_attempts(&self, id: Index, attempts: u32) -> bool {
        self.open_steps(id).any(|(_, step)| step.is_failed_function() && step.details.failures >= attempts)
    }

    /// Undoes the failures that a new delivery has to try again. Until then, a dead letter still shows them.
    pub(super) fn reopen_failures(&mut self, store: &Store, id: Index) {
        let is_affected =
            |step: &Step| (step.redriven && !step.is_polled_by_worker()) || step.details.failure == Failure::Unlimited;
        let now_ms = store.time.now.log_ms;
        for position in self.open_positions(id, is_affected) {
            self.reopen_call(store, id, position);
            self.edit(id, position, |step| {
                let is_final = step.is_handled() && !bugs::has(Bug::HandledFailureReopened);
                if step.kind == StepKind::Run && step.state != StepState::Done && !is_final {
                    let failures = if step.redriven { 0 } else { step.details.failures };
                    *step = Step::new(StepKind::Run, &step.name, now_ms, 0);
                    step.details.failures = failures;
                }
                step.redriven = false;
            });
        }
    }

    /// Counts a failed attempt of a function, once for each delivery.
    pub(crate) fn fail(&mut self, store: &Store, receipt: Receipt, failure: &StepFailure) -> Result<StepEntry, Error> {
        let Receipt { id, token } = receipt;
        let now_ms = store.time.now.log_ms;
        let stored = self.find(id, StepKind::Run, &failure.name).cloned();
        let mut step = stored.unwrap_or_else(|| Step::new(StepKind::Run, &failure.name, now_ms, 0));
        // A task that snoozes because of the failure wants another attempt, so its worker reports it with a higher limit.
        if step.is_failed_function() && !step.is_handled() && failure.attempts_max > step.details.failures {
            step.state = StepState::Waiting;
            step.value.clear();
            step.details.failure = Failure::Open;
            step.details.failed_by = token;
            self.put(store, id, Some(step.clone()))?;
        }
        if step.state != StepState::Waiting || step.details.failed_by == token {
            return Ok(step.to_entry(now_ms, token));
        }
        let failures = step.details.failures.saturating_add(1);
        step.details.failures = failures;
        step.details.failed_by = token;

        let queue = store.queue_of(id);
        // A plain consumer has no task, so the defaults of the job's sender stand in.
        let (task_attempts_max, task_back_off) = match (failure.task_attempts_max, failure.task_back_off) {
            (0, BackOff::None) => store.default_retries(id),
            (attempts_max, back_off) => (attempts_max, Some(back_off)),
        };
        // The first limit that is set counts: that of the step, of the job or its queue, or of the task.
        let limits = [failure.attempts_max, store.max_deliveries(queue, id), task_attempts_max];
        let attempts_max = limits.into_iter().find(|limit| *limit > 0);
        let back_off = store.back_off(queue, id).or(task_back_off).unwrap_or(BackOff::None);
        step.due_ms = now_ms + u64::from(back_off.wait_ms(id, token, failures).min(BACK_OFF_MS_MAX));
        // Even without a limit the task gets to see the failure, because it may know another way.
        let is_last = failures >= attempts_max.unwrap_or(ATTEMPTS_DEFAULT);
        if is_last {
            step.state = StepState::Failed;
            step.since_ms = now_ms;
            step.value.clone_from(&failure.error);
            step.details.failure = if attempts_max.is_some() { Failure::Open } else { Failure::Unlimited };
        }
        let entry = step.to_entry(now_ms, token);
        self.put(store, id, Some(step))?;
        self.void_events_of_step(id, &failure.name);
        if is_last && attempts_max.is_some() {
            self.by_job.update(&id, |list| list.advanced_by = token);
        }
        Ok(entry)
    }

    /// Makes a failure final, or for a dead job that the cluster watches, begins to do so.
    pub(crate) fn handle_failure(&mut self, store: &Store, receipt: Receipt, name: &StepName) -> Result<(), Error> {
        let id = receipt.id;
        let position = self.position(id, name.kind, &name.name);
        let position =
            position.ok_or_else(|| invalid(format!("job {id} has no step '{}': name a failed one", name.name)))?;
        let step = self.step(id, position);
        if step.watched_call().is_some() {
            self.begin_to_give_up(store, receipt, position);
        } else if step.has_failed() || step.is_failed_function() {
            self.edit(id, position, |step| {
                step.fail_for_good(store.time.now.log_ms);
                step.awaited_by = 0;
            });
        }
        Ok(())
    }

    /// One step as a delivery sees it.
    pub(crate) fn entry(&self, store: &Store, receipt: Receipt, name: &StepName) -> Option<StepEntry> {
        Some(self.find(receipt.id, name.kind, &name.name)?.to_entry(store.time.now.log_ms, receipt.token))
    }

    /// Lets a job no longer wait for these steps.
    /// `is_abandoned` also marks them, so that a replay goes on without them even if they have ended since.
    pub(crate) fn ignore(&mut self, id: Index, names: &[StepName], is_abandoned: bool) {
        for name in names {
            let Some(position) = self.position(id, name.kind, &name.name) else { continue };
            self.edit(id, position, |step| {
                step.awaited_by = 0;
                step.details.is_ignored = true;
                step.details.is_abandoned |= is_abandoned;
            });
        }
    }
}
