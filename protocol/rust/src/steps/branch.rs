//! One line of a handler's steps: the handler itself, or a [`Branch`](crate::Branch) that it has started.
//!
//! A branch *halts* if a step cannot have its outcome in this attempt. That step never returns, and no other one begins.
//! Once those that run beside it have ended, the branch is dropped. So no handler can mistake a wait for an error.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;
use trine_protocol::client::lock::HeldLocks;
use trine_protocol::queue::{StepKind, StepName};

use super::all::Abandonment;
use super::lock;
use super::replay::Trail;
use crate::failure::Fault;

/// Why a branch has halted.
#[derive(Debug)]
pub(super) enum Halt {
    Waits {
        step: StepName,
        left_ms: u64,
    },
    /// An earlier run has gone on without the branch that waited here.
    Abandoned(StepName),
    /// A function has failed, and has attempts left.
    Retries {
        fault: Fault,
        left_ms: u64,
    },
    /// The whole attempt is over, with the outcome that its `Steps` have.
    Ended,
}

#[derive(Default)]
pub(crate) struct BranchState {
    facts: Mutex<Facts>,
    changed: Notify,
    /// The branch that has started this one. None for the handler itself.
    pub(super) parent: Option<Arc<Self>>,
    pub(super) trail: Mutex<Trail>,
    /// The locks that it has acquired, or has got from the branch around it or from those that it has started.
    pub(super) locks: HeldLocks,
}

#[derive(Default)]
pub(super) struct Facts {
    pub(super) halts: Vec<Halt>,
    /// The steps whose functions or requests are under way.
    pub(super) running: usize,
    /// The failures that the branch has got. They become final before it begins another step.
    pub(super) unhandled: Vec<StepName>,
    /// The waits that it has left behind. The cluster has to know them by then too.
    pub(super) abandonments: Vec<Abandonment>,
    /// The functions that the handler has dropped half-way, as a timeout around a step does.
    pub(super) dropped: Vec<Function>,
    /// The steps that have returned a value, and so keep their names.
    pub(super) finished: Vec<StepName>,
    /// How long ago its last step has got its outcome.
    pub(super) last_age_ms: u64,
    /// Its last step, if that was a function that has used up its attempts.
    pub(super) just_failed: Option<StepName>,
    /// The names of the failed steps that have yet to return their errors.
    failing: BTreeSet<String>,
}

impl Facts {
    /// Whether the cluster knows all that has led the branch here.
    pub(super) fn is_settled(&self) -> bool {
        self.unhandled.is_empty() && self.abandonments.is_empty()
    }

    /// Takes over what a branch has done that this one has started.
    pub(super) fn join(&mut self, mut child: Self) {
        // It has begun with copies of these two.
        child.unhandled.retain(|step| !self.unhandled.contains(step));
        child.abandonments.retain(|abandonment| !self.abandonments.contains(abandonment));
        self.unhandled.extend(child.unhandled);
        self.abandonments.extend(child.abandonments);
        self.dropped.extend(child.dropped);
        self.finished.extend(child.finished);
    }
}

/// A step of the kind `Run`.
#[derive(Clone)]
pub(super) struct Function {
    pub(super) name: String,
    /// 0 for as many as the job has.
    pub(super) attempts_max: u32,
}

impl Function {
    pub(super) fn step(&self) -> StepName {
        StepName { kind: StepKind::Run, name: self.name.clone() }
    }
}

/// Changes the facts of a branch when it is dropped, which may happen at any await.
pub(super) struct OnDrop<'a, F: FnMut(&mut Facts)>(pub(super) &'a BranchState, pub(super) F);

impl<F: FnMut(&mut Facts)> Drop for OnDrop<'_, F> {
    fn drop(&mut self) {
        self.0.update(&mut self.1);
    }
}

impl BranchState {
    /// A branch that this one starts. Its first step follows what this one has left open.
    pub(super) fn child(self: &Arc<Self>) -> Self {
        let own = self.facts();
        let facts =
            Facts { unhandled: own.unhandled.clone(), abandonments: own.abandonments.clone(), ..Facts::default() };
        let locks = HeldLocks::default();
        locks.include(&self.locks);
        let trail = Mutex::new(lock(&self.trail).child());
        Self { facts: Mutex::new(facts), changed: Notify::new(), parent: Some(self.clone()), trail, locks }
    }

    pub(super) fn is_child(&self) -> bool {
        self.parent.is_some()
    }

    pub(super) fn facts(&self) -> MutexGuard<'_, Facts> {
        lock(&self.facts)
    }

    /// For changes that somebody may wait for.
    pub(super) fn update(&self, change: impl FnOnce(&mut Facts)) {
        change(&mut self.facts());
        self.changed.notify_waiters();
    }

    async fn until(&self, holds: impl Fn(&Facts) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.facts()) {
                return;
            }
            changed.await;
        }
    }

    /// Never returns if the branch halts.
    pub(super) async fn go_on_when(&self, holds: impl Fn(&Facts) -> bool) {
        self.until(|facts| facts.halts.is_empty() && holds(facts)).await;
    }

    /// Runs the code of the branch. None if that has halted, even if it has dropped the halted step and returned.
    pub(super) async fn run<T>(&self, code: impl Future<Output = T>) -> Option<T> {
        let output = tokio::select! {
            biased;
            output = self.locks.track(code) => Some(output),
            () = self.until(|facts| !facts.halts.is_empty() && facts.running == 0) => None,
        };
        output.filter(|_| self.facts().halts.is_empty())
    }

    /// Never returns an error.
    pub(super) async fn or_halt<T>(&self, result: Result<T, Halt>) -> T {
        match result {
            Ok(value) => return value,
            Err(halt) => self.update(|facts| facts.halts.push(halt)),
        }
        pending().await
    }

    /// Does the work of a step, which no halt and no failure beside it cuts short.
    pub(super) async fn work<T>(&self, work: impl Future<Output = Result<T, Halt>>) -> T {
        self.facts().running += 1;
        let running = OnDrop(self, |facts| facts.running -= 1);
        match work.await {
            Ok(value) => return value,
            Err(halt) => self.facts().halts.push(halt),
        }
        drop(running);
        pending().await
    }

    /// Waits until a failed step may return its error, at which `try_join!` drops the steps beside it.
    pub(super) async fn prepare_to_raise(&self, step: &StepName) {
        self.facts().failing.insert(step.name.clone());
        let _raised = OnDrop(self, |facts| {
            facts.failing.remove(&step.name);
            // Also if it is dropped for another's error, because the handler then compensates both.
            facts.unhandled.push(step.clone());
            facts.just_failed = (step.kind == StepKind::Run).then(|| step.clone());
        });
        // In a replay, the steps beside it may not have been polled yet.
        tokio::task::yield_now().await;
        // Several errors return in the order of their names, which is the same in every replay.
        self.go_on_when(|facts| facts.running == 0 && facts.failing.first() == Some(&step.name)).await;
    }
}
