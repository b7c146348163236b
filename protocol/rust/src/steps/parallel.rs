//! Runs branches side by side, each until it ends or halts.

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use super::branch::Facts;
use super::lock;
use crate::failure::{Failure, Outcome};
use crate::job::Job;

type Start<'a, T> = Box<dyn FnOnce(Job) -> BoxFuture<'a, Result<T, Failure>> + Send + 'a>;

/// One of the branches of [`Job::all`] or [`Job::first`].
#[must_use]
pub struct Branch<'a, T> {
    pub(super) label: String,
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
pub(super) struct Ran<T> {
    pub(super) label: String,
    /// None if it has halted or snoozed.
    pub(super) output: Option<Result<T, Failure>>,
    pub(super) snooze: Option<Duration>,
    pub(super) facts: Facts,
}

impl Job {
    pub(super) async fn fork<T>(&self, branches: Vec<Branch<'_, T>>) -> Vec<Ran<T>> {
        let (mut children, mut running) = (Vec::new(), Vec::new());
        for Branch { label, start } in branches {
            let state = Arc::new(self.branch.child());
            children.push(state.clone());
            let code = start(Job { attempt: self.attempt.clone(), branch: state.clone() });
            running.push(async move {
                let output = state.run(code).await;
                // A branch may return its guard. The branches beside it have their own records, so they may still wait.
                self.branch.locks.include(&state.locks);
                let snooze = output.as_ref().and_then(|result| result.as_ref().err()?.snooze_delay());
                let output = output.filter(|_| snooze.is_none());
                Ran { label, output, snooze, facts: std::mem::take(&mut *state.facts()) }
            });
        }
        let ran = join_all(running).await;
        let trails = Vec::from_iter(children.iter().map(|child| std::mem::take(&mut *lock(&child.trail))));
        lock(&self.branch.trail).join(trails);
        ran
    }

    /// Halts this branch with the halts and snoozes of those that it has started. Never returns.
    pub(super) async fn halt_with<T, Never>(&self, mut ran: Vec<Ran<T>>) -> Never {
        for branch in &mut ran {
            if let Some(delay) = branch.snooze {
                self.attempt.prepare_snooze(branch.facts.unhandled.clone()).await;
                branch.facts.halts.push(self.attempt.steps.end(Outcome::Snoozed(delay)));
            }
        }
        self.branch.update(|facts| facts.halts.extend(ran.into_iter().flat_map(|branch| branch.facts.halts)));
        pending().await
    }
}
