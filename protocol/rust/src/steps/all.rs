//! Waits for all of several branches, and gives up the waits of the others if one fails.

use sha2::{Digest, Sha256};
use trine_protocol::queue::{StepAction, StepChange, StepKind, StepName, StepState};

use super::branch::Halt;
use super::history::StoredSteps;
use super::parallel::Branch;
use super::{Steps, key_of, lock};
use crate::failure::Failure;
use crate::job::Job;

/// A wait that the job has gone on without. A loop may do that to the same wait in each round.
#[derive(Clone, PartialEq)]
pub(super) struct Abandonment {
    pub(super) step: StepName,
    /// From 1.
    count: u32,
}

impl Abandonment {
    /// The cluster marks a step only once, so each further time is stored as a step of its own.
    fn marker(&self) -> Option<StepName> {
        (self.count > 1).then(|| {
            let digest = Sha256::digest(format!("{} {}", self.step.kind.name(), self.step.name));
            let prefix = u64::from_be_bytes(std::array::from_fn(|position| digest[position]));
            StepName { kind: StepKind::Run, name: format!("trine:abandoned:{}:{prefix:016x}", self.count) }
        })
    }

    pub(super) fn is_stored(&self, history: &StoredSteps) -> bool {
        history.get(&self.step).abandoned
            && self.marker().is_none_or(|marker| history.get(&marker).step.state == StepState::Done)
    }
}

impl Steps {
    pub(super) fn next_abandonment(&self, step: &StepName) -> Abandonment {
        let so_far = lock(&self.state).abandoned.get(&key_of(step)).copied().unwrap_or_default();
        Abandonment { step: step.clone(), count: so_far + 1 }
    }

    fn abandon(&self, step: &StepName) -> Abandonment {
        let abandonment = self.next_abandonment(step);
        lock(&self.state).abandoned.insert(key_of(step), abandonment.count);
        abandonment
    }
}

/// The step of a halt that leaves no work unfinished.
fn idle_step(halt: &Halt) -> Option<&StepName> {
    match halt {
        Halt::Waits { step, .. } => matches!(step.kind, StepKind::Sleep | StepKind::Wait).then_some(step),
        Halt::Abandoned(step) => Some(step),
        Halt::Retries { .. } | Halt::Ended => None,
    }
}

impl Job {
    /// Runs branches side by side, and returns the label and the value of each, in their order. Until all have ended,
    /// the job waits as in [`Job::sleep`].
    ///
    /// # Errors
    /// That of the first branch in the list that has failed. It comes once the functions and calls of the others have
    /// ended, so that no compensation runs beside them. A branch that only sleeps or waits for a signal is given up.
    pub async fn all<T>(&mut self, branches: Vec<Branch<'_, T>>) -> Result<Vec<(String, T)>, Failure> {
        let history = self.prepare().await;
        let ran = self.fork(branches).await;
        self.forget_losers(history);
        let halts = Vec::from_iter(ran.iter().flat_map(|branch| &branch.facts.halts));
        let failed = ran.iter().find(|branch| matches!(branch.output, Some(Err(_))));
        let is_working = halts.iter().any(|halt| idle_step(halt).is_none());
        let has_snoozed = ran.iter().any(|branch| branch.snooze.is_some());
        if is_working || has_snoozed || (failed.is_none() && !halts.is_empty()) {
            return self.halt_with(ran).await;
        }

        let left_behind = halts.into_iter().filter_map(idle_step);
        let abandonments = Vec::from_iter(left_behind.map(|step| self.attempt.steps.abandon(step)));
        let just_failed = failed.and_then(|branch| branch.facts.just_failed.clone());
        let ended = ran.iter().filter(|branch| branch.output.is_some());
        let last_age_ms = ended.map(|branch| branch.facts.last_age_ms).min();
        let mut outputs = Vec::new();
        self.branch.update(|facts| {
            for branch in ran {
                facts.join(branch.facts);
                outputs.extend(branch.output.map(|output| output.map(|value| (branch.label, value))));
            }
            facts.abandonments.extend(abandonments);
            facts.last_age_ms = last_age_ms.unwrap_or(facts.last_age_ms);
            facts.just_failed = just_failed;
        });
        outputs.into_iter().collect()
    }

    /// Stores which waits this branch has left behind, so that no late signal lets a replay go on after them.
    pub(super) async fn store_abandonments(&self, history: &StoredSteps) -> Result<(), Halt> {
        let attempt = &self.attempt;
        let mut missing = self.branch.facts().abandonments.clone();
        missing.retain(|abandonment| !abandonment.is_stored(history));
        let waits = Vec::from_iter(missing.iter().map(|abandonment| abandonment.step.clone()));
        attempt.stop_waiting(&waits, StepChange::Abandon).await?;
        for abandonment in missing {
            history.edit(&abandonment.step, |entry| entry.abandoned = true);
            if let Some(marker) = abandonment.marker() {
                let line = attempt.store(&marker.name, StepAction::Run("null".into())).await?;
                history.edit(&marker, |entry| entry.step = line);
            }
        }
        self.branch.facts().abandonments.clear();
        Ok(())
    }
}
