//! Waits for the first of several branches.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::future::ready;

use trine_protocol::queue::{StepChange, StepKind, StepName, StepState};

use super::branch::{Facts, Halt};
use super::parallel::{Branch, Ran};
use super::{key_of, lock};
use crate::failure::Failure;
use crate::job::Job;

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

        let mut ran = self.fork(branches).await;
        let ended = (0..ran.len()).filter(|position| ran[*position].output.is_some());
        let Some(position) = ended.min_by_key(|position| Reverse(ran[*position].facts.last_age_ms)) else {
            return self.halt_with(ran).await;
        };
        let Ran { label, output, facts: winner, .. } = ran.remove(position);
        let losers = Vec::from_iter(ran.into_iter().map(|branch| branch.facts));
        self.branch.work(self.leave_behind(losers)).await;
        // Before this branch gets the winner's failure, which the choice would otherwise make final.
        let label = self.step(name, |_| ready(Ok(label))).await?;
        self.note_choice(history, &choice);
        self.forget_losers(history);
        self.branch.update(|facts| {
            facts.last_age_ms = winner.last_age_ms;
            facts.just_failed.clone_from(&winner.just_failed);
            facts.join(winner);
        });
        Ok((label, output.expect("the winner has ended")?))
    }

    /// Frees the names of the branches that have lost, and lets their waits no longer wake the job.
    async fn leave_behind(&self, losers: Vec<Facts>) -> Result<(), Halt> {
        let steps = &self.attempt.steps;
        let mut waits = Vec::new();
        for loser in losers {
            for step in &loser.finished {
                lock(&steps.state).names.remove(&key_of(step));
            }
            waits.extend(loser.abandonments.into_iter().map(|abandonment| abandonment.step));
            for halt in loser.halts {
                match halt {
                    Halt::Waits { step, .. } => waits.push(step),
                    Halt::Abandoned(_) | Halt::Retries { .. } => {}
                    Halt::Ended => return Err(halt),
                }
            }
        }
        self.attempt.stop_waiting(&waits, StepChange::Ignore).await
    }
}
