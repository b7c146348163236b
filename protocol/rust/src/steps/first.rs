//! Waits for the first of several branches.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use trine_protocol::limits::LIST_MAX;
use trine_protocol::queue::{StepChange, StepKind, StepName, StepState};

use super::branch::{BranchState, Facts, Halt};
use super::{key_of, lock};
use crate::failure::{Failure, Outcome};
use crate::job::Job;

type Start<'a, T> = Box<dyn FnOnce(Job) -> BoxFuture<'a, Result<T, Failure>> + Send + 'a>;

/// One of the branches of [`Job::first`].
#[must_use]
pub struct Branch<'a, T> {
    label: String,
    start: Start<'a, T>,
}

impl<'a, T> Branch<'a, T> {
    /// A branch whose function takes its steps with the job that it gets.
    pub fn new<F>(label: impl Into<String>, function: impl FnOnce(Job) -> F + Send + 'a) -> Self
    where
        F: Future<Output = Result<T, Failure>> + Send + 'a,
    {
        Self { label: label.into(), start: Box::new(|job| Box::pin(function(job))) }
    }
}

impl<T> fmt::Debug for Branch<'_, T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Branch").field("label", &self.label).finish_non_exhaustive()
    }
}

/// A branch that has gone as far as it can.
struct Ran<T> {
    label: String,
    /// None if it has halted or snoozed.
    output: Option<Result<T, Failure>>,
    snooze: Option<Duration>,
    facts: Facts,
}

impl Job {
    /// Runs branches side by side, and returns the label and the value of the one that ends first. Until one has ended,
    /// the job waits as in [`Job::sleep`]. The choice is stored under `name`, and later attempts run only that branch.
    ///
    /// The other branches stop where they are, and the names of their steps are free again. A job that one of them has
    /// called keeps running.
    ///
    /// # Errors
    /// That of the branch which ends first.
    pub async fn first<T>(&mut self, name: &str, mut branches: Vec<Branch<'_, T>>) -> Result<(String, T), Failure> {
        let steps = &self.attempt.steps;
        let choice = StepName { kind: StepKind::Run, name: name.to_owned() };
        let labels = BTreeSet::from_iter(branches.iter().map(|branch| branch.label.clone())).len();
        if labels < branches.len().max(1) {
            let why = format!("'{name}' needs at least one branch, and a different label for each");
            return self.branch.or_halt(Err(steps.fail(why))).await;
        }
        // A wrong name must be found before any branch has run.
        drop(self.branch.or_halt(self.claim(&choice)).await);
        let history = self.prepare().await;
        let stored = history.get(&choice).step;
        if stored.state == StepState::Done {
            let label: String = self.decode("the choice", &stored).await;
            branches.retain(|branch| branch.label == label);
            if branches.is_empty() {
                let why = format!("'{name}' has chosen the branch '{label}' earlier: keep a branch with that label");
                return self.branch.or_halt(Err(steps.fail(why))).await;
            }
        }

        let mut running = Vec::new();
        for Branch { label, start } in branches {
            let state = Arc::new(BranchState::default());
            state.facts().unhandled.clone_from(&self.branch.facts().unhandled);
            let code = start(Job { attempt: self.attempt.clone(), branch: state.clone() });
            running.push(async move {
                let output = state.run(code).await;
                let snooze = output.as_ref().and_then(|result| result.as_ref().err()?.snooze_delay());
                let output = output.filter(|_| snooze.is_none());
                Ran { label, output, snooze, facts: std::mem::take(&mut *state.facts()) }
            });
        }
        let mut ran = join_all(running).await;
        let ended = (0..ran.len()).filter(|position| ran[*position].output.is_some());
        let Some(position) = ended.min_by_key(|position| Reverse(ran[*position].facts.last_age_ms)) else {
            for branch in &mut ran {
                if let Some(delay) = branch.snooze {
                    self.attempt.prepare_snooze(branch.facts.unhandled.clone()).await;
                    branch.facts.halts.push(steps.end(Outcome::Snoozed(delay)));
                }
            }
            self.branch.update(|facts| facts.halts.extend(ran.into_iter().flat_map(|branch| branch.facts.halts)));
            return pending().await;
        };
        let Ran { label, output, facts: winner, .. } = ran.remove(position);
        let losers = Vec::from_iter(ran.into_iter().map(|branch| branch.facts));
        self.branch.work(self.leave_behind(losers)).await;
        // Before this branch gets the winner's failure, which the choice would otherwise make final.
        let label = self.step(name, |_| ready(Ok(label))).await?;
        self.branch.update(|facts| {
            facts.unhandled.extend(winner.unhandled);
            facts.dropped.extend(winner.dropped);
            facts.finished.extend(winner.finished);
            facts.last_age_ms = winner.last_age_ms;
            facts.has_just_failed = winner.has_just_failed;
        });
        Ok((label, output.expect("the winner has ended")?))
    }

    /// Frees the names of the branches that have lost, and lets their waits no longer wake the job.
    async fn leave_behind(&self, losers: Vec<Facts>) -> Result<(), Halt> {
        let steps = &self.attempt.steps;
        let history = self.attempt.history().await?;
        let mut waits = Vec::new();
        for loser in losers {
            for step in &loser.finished {
                lock(&steps.state).names.remove(&key_of(step));
            }
            for halt in loser.halts {
                match halt {
                    Halt::Waits { step, .. } => waits.push(step),
                    Halt::Retries { .. } => {}
                    Halt::Ended => return Err(halt),
                }
            }
        }
        if history.stores_failures {
            waits.iter().for_each(|step| history.edit(step, |entry| entry.awaited = false));
            for batch in waits.chunks(LIST_MAX) {
                self.attempt.update(StepChange::Ignore(batch.to_vec())).await.map_err(|error| steps.fail(error))?;
            }
        }
        Ok(())
    }
}
