//! The steps of one attempt as the cluster has them, and the requests that read and change them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;
use trine_protocol::Error;
use trine_protocol::error::Outcome as RequestOutcome;
use trine_protocol::limits::{LIST_MAX, STEPS_MAX};
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{
    StepAction, StepChange, StepEntry, StepHistory, StepLine, StepName, StepState, UpdateSteps,
};

use super::branch::Halt;
use super::replay::remaining;
use super::resumed::{Resume, Resumed};
use super::{StepKey, key_of, lock};
use crate::failure::Outcome;
use crate::job::Attempt;
use crate::retry::{is_refusal, pause_after, until_answered};

pub(super) struct StoredSteps {
    /// Never changes, because it goes to the worker's cache after the run.
    resumed: Arc<Resumed>,
    changes: Mutex<Changes>,
    /// The positions of the steps that [remain](super::replay).
    pub(super) remaining: Mutex<BTreeSet<usize>>,
}

/// The steps that this run has added or changed.
#[derive(Default)]
struct Changes {
    entries: BTreeMap<StepKey, StepEntry>,
    added: usize,
}

impl StoredSteps {
    fn new(resumed: Resumed) -> Self {
        let remaining = Mutex::new(remaining(&resumed.entries));
        Self { resumed: Arc::new(resumed), changes: Mutex::default(), remaining }
    }

    pub(super) fn idempotency_key(&self, name: &str) -> String {
        format!("{}:{name}", self.resumed.key)
    }

    /// The position and the entry of a step that was stored before this run.
    pub(super) fn resumed(&self, step: &StepName) -> Option<(usize, &StepEntry)> {
        let position = *self.resumed.positions.get(&key_of(step))?;
        Some((position, &self.resumed.entries[position]))
    }

    /// A step that is not stored counts as waiting.
    pub(super) fn get(&self, step: &StepName) -> StepEntry {
        let changes = lock(&self.changes);
        changes.entries.get(&key_of(step)).or_else(|| Some(self.resumed(step)?.1)).cloned().unwrap_or_default()
    }

    /// Whether this run or an earlier one has begun the step.
    pub(super) fn contains(&self, step: &StepName) -> bool {
        lock(&self.changes).entries.contains_key(&key_of(step)) || self.resumed(step).is_some()
    }

    /// Counts a step that is about to begin. Returns false if the job has too many.
    pub(super) fn reserve(&self, step: &StepName) -> bool {
        self.edit(step, |_| {});
        self.resumed.entries.len() + lock(&self.changes).added <= STEPS_MAX
    }

    /// Adds up a measure of all steps.
    fn total(&self, measure: impl Fn(&StepEntry) -> usize) -> usize {
        let changed = &lock(&self.changes).entries;
        let unchanged = self.resumed.positions.iter().filter(|(key, _)| !changed.contains_key(key));
        unchanged.map(|(_, position)| &self.resumed.entries[*position]).chain(changed.values()).map(measure).sum()
    }

    /// Adds up a measure of the steps that are in this state.
    pub(super) fn sum(&self, state: StepState, measure: impl Fn(&StepLine) -> usize) -> usize {
        self.total(|entry| if entry.step.state == state { measure(&entry.step) } else { 0 })
    }

    pub(super) fn any(&self, holds: impl Fn(&StepEntry) -> bool) -> bool {
        self.total(|entry| holds(entry).into()) > 0
    }

    pub(super) fn edit(&self, step: &StepName, change: impl FnOnce(&mut StepEntry)) {
        let Changes { entries, added } = &mut *lock(&self.changes);
        let entry = entries.entry(key_of(step)).or_insert_with(|| {
            let stored = self.resumed(step).map(|(_, entry)| entry.clone());
            *added += usize::from(stored.is_none());
            stored.unwrap_or_default()
        });
        change(entry);
    }
}

impl Attempt {
    /// The first step of an attempt reads the history.
    pub(super) async fn history(&self) -> Result<&StoredSteps, Halt> {
        self.steps.history.get_or_try_init(|| Box::pin(self.resume())).await
    }

    async fn resume(&self) -> Result<StoredSteps, Halt> {
        let known = self.host.step_cache.take(&self.delivery);
        match known.refresh(&self.client, &self.delivery).await {
            Ok(Resume::Ready(steps)) => Ok(StoredSteps::new(steps)),
            Ok(Resume::NotYet(wait_ms)) => Err(self.steps.end(Outcome::Snoozed(Duration::from_millis(wait_ms)))),
            Err(error) => Err(self.steps.fail(error)),
        }
    }

    /// Lets the worker keep the steps that this run has read, unless the job ends with this outcome.
    pub(crate) fn cache_steps(&self, outcome: &Outcome) {
        let Some(history) = self.steps.history.get() else { return };
        let comes_back = match outcome {
            Outcome::Done(_) | Outcome::Unstored(_) | Outcome::Rejected(_) => false,
            Outcome::Failed(_) => !self.is_last_of_job(&lock(&self.steps.state)),
            _ => true,
        };
        if comes_back {
            self.host.step_cache.put(&self.delivery, history.resumed.clone());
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

    /// Waits until the cluster has the events that were sent so far. Any refusal only fails the attempt: `TooLarge`
    /// means a full quota here, which may have room again for the next one.
    pub(super) async fn flush_events(&self) -> Result<(), Halt> {
        match self.emitter.get() {
            // Boxed, because a job that never emits would otherwise carry the room for this wait.
            Some(emitter) => Box::pin(emitter.flush()).await.map_err(|refusal| self.steps.fail(refusal)),
            None => Ok(()),
        }
    }

    /// Repeats the request, and never the work, until the cluster has the step.
    pub(super) async fn store(&self, name: &str, action: StepAction) -> Result<StepLine, Halt> {
        self.try_store(name, action).await?.map_err(|error| self.steps.refused(name, &error))
    }

    /// Like [`Self::store`], but leaves a refusal of the step to the caller.
    pub(super) async fn try_store(&self, name: &str, action: StepAction) -> Result<Result<StepLine, Error>, Halt> {
        self.flush_events().await?;
        Ok(until_answered(|| operations::step(&self.client, &self.delivery, name, action.clone())).await)
    }
}
