//! Counts the failures of a step's function, stores the last one, and makes it final before a compensation begins.
//!
//! A *compensation* is a step that the handler takes after it has caught a failure, such as a refund. The failure is
//! then *handled*, or final: not even a redrive runs its function again.

use serde::{Deserialize, Serialize};
use trine_protocol::limits::STEP_ERROR_BYTES_MAX;
use trine_protocol::queue::{StepChange, StepFailure, StepKind, StepLine, StepName, StepState};

use super::branch::{Function, Halt};
use super::{key_of, lock};
use crate::failure::{Failure, Fault, Outcome};
use crate::job::{Attempt, Job};

/// How often a loop may take a final failure, beyond the attempts of its step, before it counts as endless.
const EXTRA_ROUNDS_MAX: u32 = 100;
/// How often a handler may snooze after a final failure, without finishing a step, before that counts as endless.
const SNOOZES_MAX: u32 = 100;
/// Once the failures of a job have this size, further ones are cut short, which leaves room for their compensation.
const FULL_FAILURES_BYTES: usize = 32 * 1024;
const SHORT_FAILURE_BYTES: usize = 400;

/// The value of a failed function, in the form that all languages read.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StoredFailure {
    #[serde(rename = "type", default)]
    type_name: String,
    pub(super) message: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) reject: bool,
    /// The function has done its work, but its result cannot be stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) fatal: bool,
}

impl StoredFailure {
    fn new(message: &str) -> Self {
        Self { type_name: "Failure".into(), message: message.to_owned(), ..Self::default() }
    }

    pub(super) fn read(value: &str) -> Self {
        serde_json::from_str(value).unwrap_or_else(|_| Self::new(value))
    }

    /// Cuts the message to fit.
    fn into_json(mut self, bytes_max: usize) -> String {
        loop {
            let json = serde_json::to_string(&self).expect("it has only texts and flags");
            if json.len() <= bytes_max {
                return json;
            }
            let kept = self.message.chars().count() * bytes_max / json.len();
            self.message = self.message.chars().take(kept).collect();
        }
    }
}

impl Attempt {
    /// Reports the error of a function. Returns its step if that was its last attempt.
    pub(super) async fn function_failed(&self, function: &Function, failure: Failure) -> Result<StepLine, Halt> {
        // A function that was told to stop may return any error, which says nothing about its work.
        self.stop.check().map_err(|stop| self.steps.fail(stop))?;
        let (fault, reject) = match Outcome::from(failure) {
            Outcome::Failed(fault) => {
                if let Some(snoozed) = self.snooze_if_outage(&fault).await {
                    return Err(self.steps.end(snoozed));
                }
                (fault, false)
            }
            Outcome::Rejected(fault) => (fault, true),
            snoozed => return Err(self.steps.end(snoozed)),
        };
        let stored = StoredFailure { reject, ..StoredFailure::new(&fault.reason) };
        match self.store_failure(function, stored).await? {
            line if line.state == StepState::Failed => Ok(line),
            line => Err(Halt::Retries { fault, left_ms: line.left_ms }),
        }
    }

    /// Ends the job of a function whose result cannot be stored. Its work is done, so nothing may repeat or undo it.
    pub(super) async fn result_refused(&self, function: &Function, why: String) -> Result<StepLine, Halt> {
        let message = format!("step '{}' is not stored: {why}; to run it again, rename it", function.name);
        let halt = self.steps.end(Outcome::Rejected(Fault::new(&message)));
        self.store_failure(function, StoredFailure { fatal: true, ..StoredFailure::new(&message) }).await?;
        self.update_step(&function.step(), StepChange::Handle(function.step())).await?;
        Err(halt)
    }

    /// Lets the functions run again whose failures the handler answers with a snooze. A refusal ends the attempt.
    pub(super) async fn prepare_snooze(&self, failures: Vec<StepName>) {
        for step in failures {
            if self.stop.check().is_err() || self.reopen(&step).await.is_err() {
                return;
            }
        }
        let last_failed = lock(&self.steps.state).last_failed.clone();
        if let Some(failed) = last_failed.filter(|_| self.stop.check().is_ok()) {
            let _ends_the_attempt = self.count_snooze(&failed).await;
        }
    }

    /// A snooze after a final failure may poll for something else, or wait in vain for that step to run again. Only
    /// their number tells them apart. The cluster counts them as the failures of a step, which a redrive resets.
    async fn count_snooze(&self, failed: &StepName) -> Result<(), Halt> {
        let history = self.history().await?;
        if !history.get(failed).handled || lock(&self.steps.state).has_renewed_attempts {
            return Ok(());
        }
        // This made-up step is named after the number of finished steps, so any progress starts a new count.
        let name = format!("trine:snoozes:{}", history.sum(StepState::Done, |_| 1));
        let advice = "since a step has followed its failure: snooze inside a step";
        let why = format!("no snooze runs step '{}' again, {advice}", failed.name);
        let counter = Function { name, attempts_max: SNOOZES_MAX };
        match self.store_failure(&counter, StoredFailure::new(&why)).await?.state {
            StepState::Failed => Err(self.steps.end(Outcome::Rejected(Fault::new(why)))),
            _ => Ok(()),
        }
    }

    /// The handler's own loop gets a failure once for each attempt so far. A further round is a further attempt.
    pub(super) async fn retry_for_loop(&self, step: &StepName, message: String) -> Result<(), Halt> {
        let failures = self.history().await?.get(step).failures.max(1);
        let extra_rounds = {
            let mut state = lock(&self.steps.state);
            let rounds = state.raised.entry(key_of(step)).or_default();
            *rounds += 1;
            rounds.saturating_sub(failures)
        };
        if extra_rounds == 0 {
            return Ok(());
        }
        match self.reopen(step).await? {
            Some(left_ms) => Err(Halt::Retries { fault: Fault::new(message), left_ms }),
            None if extra_rounds <= EXTRA_ROUNDS_MAX => Ok(()),
            None => {
                let why = format!("step '{}' has no attempt left, but a loop keeps taking it: {message}", step.name);
                Err(self.steps.end(Outcome::Rejected(Fault::new(why))))
            }
        }
    }

    /// Gives a failed function one more attempt, and returns its back-off. None if the failure is final.
    async fn reopen(&self, step: &StepName) -> Result<Option<u64>, Halt> {
        let known = self.history().await?.get(step);
        if step.kind != StepKind::Run || known.step.state != StepState::Failed || known.handled {
            return Ok(None);
        }
        let mut failure = StepFailure::new(&step.name, known.step.value);
        // The same failure with a higher limit makes the cluster put the step back to waiting.
        failure.attempts_max = u32::MAX;
        let line = self.update_step(step, StepChange::Fail(failure)).await?.step;
        Ok((line.state == StepState::Waiting).then_some(line.left_ms))
    }

    async fn store_failure(&self, function: &Function, stored: StoredFailure) -> Result<StepLine, Halt> {
        let attempts_max = if stored.reject || stored.fatal { 1 } else { function.attempts_max };
        self.flush_events().await?;
        let history = self.history().await?;
        let stored_bytes = || history.sum(StepState::Failed, |step| step.value.len());
        let json = {
            let mut state = lock(&self.steps.state);
            let used_bytes = state.failure_bytes.get_or_insert_with(stored_bytes);
            let has_room = *used_bytes < FULL_FAILURES_BYTES || stored.fatal;
            let json = stored.into_json(if has_room { STEP_ERROR_BYTES_MAX } else { SHORT_FAILURE_BYTES });
            *used_bytes += json.len();
            json
        };
        let mut failure = StepFailure::new(&function.name, json);
        failure.attempts_max = attempts_max;
        failure.task_attempts_max = self.retries.max_deliveries;
        failure.task_back_off = self.retries.back_off;
        Ok(self.update_step(&function.step(), StepChange::Fail(failure)).await?.step)
    }
}

impl Job {
    /// Counts a failure for each function that the handler has dropped, since it goes on without their results.
    pub(super) async fn fail_dropped_functions(&self) -> Result<(), Halt> {
        let dropped = self.branch.facts().dropped.clone();
        for function in dropped {
            let failure = format!("step '{}' was dropped before its end, as by a timeout", function.name).into();
            self.attempt.function_failed(&function, failure).await?;
            self.branch.update(|facts| {
                facts.dropped.retain(|other| other.name != function.name);
                facts.unhandled.push(function.step());
            });
        }
        Ok(())
    }

    /// Makes the failures final that this branch has got, before it begins another step.
    pub(super) async fn handle_failures(&self) -> Result<(), Halt> {
        let history = self.attempt.history().await?;
        let mut unhandled = self.branch.facts().unhandled.clone();
        // Calls come first, because one may turn out to have been retried. The handler then takes another way.
        unhandled.sort_by_key(|step| step.kind != StepKind::Call);
        for step in unhandled {
            if !history.get(&step).handled {
                let entry = self.attempt.update_step(&step, StepChange::Handle(step.clone())).await?;
                if !entry.handled {
                    return Err(Halt::Waits { step, left_ms: entry.step.left_ms });
                }
            }
            self.branch.update(|facts| facts.unhandled.retain(|other| *other != step));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_is_cut_to_fit_and_any_text_is_a_message() {
        for letter in ["a", "😀", "\u{1}"] {
            let json = StoredFailure::new(&letter.repeat(9_000)).into_json(STEP_ERROR_BYTES_MAX);
            assert!((STEP_ERROR_BYTES_MAX - 100..=STEP_ERROR_BYTES_MAX).contains(&json.len()), "{}", json.len());
            assert!(StoredFailure::read(&json).message.starts_with(letter));
        }
        assert_eq!(StoredFailure::read("no carrier").message, "no carrier");
    }
}
