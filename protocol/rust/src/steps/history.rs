//! The steps of one attempt as the cluster has them, and the requests that read and change them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::sleep;
use trine_protocol::error::Outcome as RequestOutcome;
use trine_protocol::limits::{LIST_MAX, STEPS_MAX};
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{
    StepAction, StepChange, StepEntry, StepHistory, StepLine, StepName, StepState, UpdateSteps,
};
use trine_protocol::{Error, ErrorCode};

use super::branch::Halt;
use super::{StepKey, key_of, lock};
use crate::failure::Outcome;
use crate::job::Attempt;
use crate::retry::{is_refusal, pause_after, until_answered};

pub(super) struct StoredSteps {
    /// The first part of each idempotency key.
    pub(super) key: String,
    entries: Mutex<BTreeMap<StepKey, StepEntry>>,
}

impl StoredSteps {
    fn new(key: String, entries: impl Iterator<Item = StepEntry>) -> Self {
        let entries = entries.map(|entry| ((entry.step.kind.name(), entry.step.name.clone()), entry));
        Self { key, entries: Mutex::new(entries.collect()) }
    }

    /// A step that is not stored counts as waiting.
    pub(super) fn get(&self, step: &StepName) -> StepEntry {
        lock(&self.entries).get(&key_of(step)).cloned().unwrap_or_default()
    }

    /// Whether this run or an earlier one has begun the step.
    pub(super) fn contains(&self, step: &StepName) -> bool {
        lock(&self.entries).contains_key(&key_of(step))
    }

    /// Counts a step that is about to begin. Returns false if the job has too many.
    pub(super) fn reserve(&self, step: &StepName) -> bool {
        let mut entries = lock(&self.entries);
        entries.entry(key_of(step)).or_default();
        entries.len() <= STEPS_MAX
    }

    /// Adds up a measure of the steps that are in this state.
    pub(super) fn sum(&self, state: StepState, measure: impl Fn(&StepLine) -> usize) -> usize {
        lock(&self.entries).values().map(|entry| &entry.step).filter(|step| step.state == state).map(measure).sum()
    }

    pub(super) fn any(&self, holds: impl Fn(&StepEntry) -> bool) -> bool {
        lock(&self.entries).values().any(holds)
    }

    pub(super) fn edit(&self, step: &StepName, change: impl FnOnce(&mut StepEntry)) {
        change(lock(&self.entries).entry(key_of(step)).or_default());
    }
}

impl Attempt {
    /// The first step of an attempt reads the history.
    pub(super) async fn history(&self) -> Result<&StoredSteps, Halt> {
        self.steps.history.get_or_try_init(|| Box::pin(self.resume())).await
    }

    async fn resume(&self) -> Result<StoredSteps, Halt> {
        match self.update(StepChange::Resume).await {
            Ok(StepHistory { key, steps, wait_ms: 0, .. }) => Ok(StoredSteps::new(key, steps.into_iter())),
            Ok(StepHistory { wait_ms, .. }) => Err(self.steps.end(Outcome::Snoozed(Duration::from_millis(wait_ms)))),
            Err(error) => Err(self.steps.fail(error)),
        }
    }

    async fn update(&self, change: StepChange) -> Result<StepHistory, Error> {
        let update = UpdateSteps::new(&self.delivery.queue, self.delivery.receipt, change);
        until_answered(|| ask(&self.client, update.clone())).await
    }

    /// Sends a change whose answer is this step.
    pub(super) async fn update_step(&self, step: &StepName, change: StepChange) -> Result<StepEntry, Halt> {
        let mut answer = self.update(change).await.map_err(|error| self.steps.refused(&step.name, &error))?;
        let entry = answer.steps.pop().ok_or_else(|| self.steps.fail("the node answered with no step"))?;
        self.history().await?.edit(step, |known| known.clone_from(&entry));
        Ok(entry)
    }

    /// Lets these steps no longer wake the job.
    pub(super) async fn stop_waiting(
        &self,
        waits: &[StepName],
        change: fn(Vec<StepName>) -> StepChange,
    ) -> Result<(), Halt> {
        let history = self.history().await?;
        waits.iter().for_each(|step| history.edit(step, |entry| entry.awaited = false));
        for batch in waits.chunks(LIST_MAX) {
            lock(&self.steps.state).unanswered_updates += 1;
            self.update_or_give_back(change(batch.to_vec())).await?;
            lock(&self.steps.state).unanswered_updates -= 1;
        }
        Ok(())
    }

    /// After an unknown outcome, this gives the job back, because repeating the request would open a race: the
    /// repetition succeeds, the handler waits for one of the steps again, and only then the first request arrives. The
    /// job would sleep through the end of that wait. Once the delivery is over, the node refuses the late request.
    ///
    /// The client's own retries are safe, because its session executes them only once.
    async fn update_or_give_back(&self, change: StepChange) -> Result<(), Halt> {
        let update = UpdateSteps::new(&self.delivery.queue, self.delivery.receipt, change);
        while let Err(error) = ask(&self.client, update.clone()).await {
            if error.code.outcome() == RequestOutcome::Unknown {
                return Err(self.steps.end(Outcome::GIVEN_BACK));
            }
            if is_refusal(&error) {
                return Err(self.steps.fail(error));
            }
            sleep(pause_after(&error)).await;
        }
        Ok(())
    }

    /// Repeats the request, and never the work, until the cluster has the step.
    pub(super) async fn store(&self, name: &str, action: StepAction) -> Result<StepLine, Error> {
        until_answered(|| operations::step(&self.client, &self.delivery, name, action.clone())).await
    }
}

/// Moves the error of a queue without room into the answer, so that [`until_answered`] does not repeat the request.
pub(super) async fn unless_full<T>(request: impl Future<Output = Result<T, Error>>) -> Result<Result<T, Error>, Error> {
    match request.await {
        Err(error) if !matches!(error.code, ErrorCode::QueueFull | ErrorCode::QueueDraining) => Err(error),
        answer => Ok(answer),
    }
}
