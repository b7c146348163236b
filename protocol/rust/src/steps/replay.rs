//! Tells whether a run is still replaying, and what depends on that: patches, and the events of code outside steps.
//!
//! A stored step *remains* until this run reaches it. While steps remain, an earlier run may have been here already.
//! So an event from outside a step is *held* by its branch until the next step tells. If that is stored, the event is
//! dropped. If it is new, or if the run ends, the event is sent.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_protocol::limits::STREAM_BYTES_MAX;
use trine_protocol::queue::{NewEvent, StepAction, StepEntry, StepKind, StepName};

use super::branch::BranchState;
use super::history::StoredSteps;
use super::{INSIDE_A_STEP, VALUE, lock, refuse_inside_a_step};
use crate::error::Error;
use crate::job::{Attempt, Job};

/// The steps that workers store for themselves. A replay need not reach them, except for the markers of patches.
const PRIVATE_PREFIX: &str = "trine:";
const MARKER_PREFIX: &str = "trine:patched:";

/// The positions of the steps that an earlier run has reached, and this one has not.
pub(super) fn remaining(entries: &[StepEntry]) -> BTreeSet<usize> {
    let remains = |StepEntry { step, early, .. }: &StepEntry| {
        !early && (!step.name.starts_with(PRIVATE_PREFIX) || step.name.starts_with(MARKER_PREFIX))
    };
    (0..entries.len()).filter(|position| remains(&entries[*position])).collect()
}

/// Where a branch is in its code, and the events that it holds.
#[derive(Default)]
pub(super) struct Trail {
    /// The name of the step that it has passed last. None before any step.
    last_step: Option<String>,
    held: Vec<NewEvent>,
    held_bytes: usize,
    /// It has sent its events since that step, because there were too many to hold.
    has_overflowed: bool,
    /// The position of the newest stored choice of [`Job::first`] that it has passed.
    last_choice: usize,
}

impl Trail {
    pub(super) fn child(&self) -> Self {
        Self { last_step: self.last_step.clone(), has_overflowed: self.has_overflowed, ..Self::default() }
    }

    pub(super) fn pass(&mut self, step: &StepName) {
        self.last_step = Some(step.name.clone());
        self.has_overflowed = false;
    }

    /// The `step` of the events that it emits now outside a step.
    fn part(&self) -> String {
        self.last_step.as_ref().map_or_else(String::new, |name| format!("after {name}"))
    }

    /// Whether those events have to be held.
    fn holds(&self, history: Option<&StoredSteps>) -> bool {
        let has_steps_ahead = history.is_some_and(|history| !lock(&history.remaining).is_empty());
        // Before the first step, it is the node that leaves out the events of a replay.
        self.last_step.is_some() && has_steps_ahead && !self.has_overflowed
    }

    fn hold(&mut self, event: NewEvent) {
        self.held_bytes += size_of::<NewEvent>() + event.step.len() + event.value.len();
        self.held.push(event);
    }

    /// Takes over from the branches that this one has started. They come in the order of their list, and not of their
    /// ends, so that every replay arrives at the same last step.
    pub(super) fn join(&mut self, children: Vec<Self>) {
        let step_at_fork = self.last_step.clone();
        for child in children {
            if child.last_step != step_at_fork {
                (self.last_step, self.has_overflowed) = (child.last_step, child.has_overflowed);
            }
            self.last_choice = self.last_choice.max(child.last_choice);
            child.held.into_iter().for_each(|event| self.hold(event));
        }
    }
}

impl BranchState {
    /// Removes the events that this branch and those around it hold, and returns them with the oldest first.
    fn take_held(&self) -> Vec<NewEvent> {
        let mut events = self.parent.as_ref().map(|parent| parent.take_held()).unwrap_or_default();
        let mut trail = lock(&self.trail);
        trail.held_bytes = 0;
        events.append(&mut trail.held);
        events
    }
}

impl Attempt {
    pub(super) fn send_held(&self, branch: &BranchState) {
        branch.take_held().into_iter().for_each(|event| self.emitter().push(event));
    }
}

impl Job {
    /// Lets a deploy change a workflow for new runs only. Returns false for a job that has already gone beyond this
    /// place with the old code, and true for any other one. The answer is stored as a step, so it never changes for
    /// this job. A loop may ask again with the same name.
    ///
    /// ```no_run
    /// # use trine_worker::{Failure, Job};
    /// async fn order(_id: u64, job: Job) -> Result<(), Failure> {
    ///     if job.patched("fraud-check").await? {
    ///         job.step("check", async |_| Ok(())).await?;
    ///     }
    ///     job.step("charge", async |_| Ok(())).await
    /// }
    /// ```
    ///
    /// # Errors
    /// If the name is empty, or if this is inside a step. Also inside a [`Branch`](crate::Branch), unless the handler has
    /// asked before, because the stored steps of the other branches would make a new job look old.
    pub async fn patched(&self, name: &str) -> Result<bool, Error> {
        if name.is_empty() {
            return Err(Error::invalid("the name of a patch is empty: name it after the change"));
        }
        let marker = StepName { kind: StepKind::Run, name: format!("{MARKER_PREFIX}{name}") };
        refuse_inside_a_step(&marker)?;
        let answer = Arc::clone(lock(&self.attempt.steps.state).patches.entry(name.to_owned()).or_default());
        if self.branch.is_child() && !answer.initialized() {
            let advice = format!("ask job.patched(\"{name}\") before the branches begin");
            return Err(Error::invalid(format!("a branch cannot tell whether this job is new: {advice}")));
        }
        answer.get_or_try_init(|| self.take_marker(&marker)).await.copied()
    }

    async fn take_marker(&self, marker: &StepName) -> Result<bool, Error> {
        let attempt = &self.attempt;
        let decide = async {
            let is_new_run = lock(&attempt.history().await?.remaining).is_empty();
            attempt.store(&marker.name, StepAction::Run(is_new_run.to_string())).await
        };
        let line = self.take(marker, decide).await?;
        Ok(self.decode(VALUE, &line).await)
    }

    /// Sends an event under the name of this part of the job, or holds it if it may be a replay.
    pub(crate) fn send_or_hold(&self, value: String) {
        let attempt = &self.attempt;
        if let Ok(step) = INSIDE_A_STEP.try_with(|function| function.name.clone()) {
            return attempt.emitter().push(NewEvent { step, value });
        }
        let mut trail = lock(&self.branch.trail);
        let step = trail.part();
        trail.hold(NewEvent { step, value });
        // If they are a replay after all, the node's restart tells the reader to drop the earlier ones.
        trail.has_overflowed |= trail.held_bytes > STREAM_BYTES_MAX;
        let keeps_holding = trail.holds(attempt.steps.history.get());
        drop(trail);
        if !keeps_holding {
            attempt.send_held(&self.branch);
        }
    }

    /// The `step` that an event would have here, or None if it would be held. Like an event, this sends the held ones.
    pub(crate) fn part_of_bookmark(&self) -> Option<String> {
        if let Ok(step) = INSIDE_A_STEP.try_with(|function| function.name.clone()) {
            return Some(step);
        }
        let trail = lock(&self.branch.trail);
        let part = (!trail.holds(self.attempt.steps.history.get())).then(|| trail.part());
        drop(trail);
        part.inspect(|_| self.attempt.send_held(&self.branch))
    }

    /// Notes that this branch has reached a step, and drops or sends its held events if the step tells which is right.
    pub(super) fn reach(&self, history: &StoredSteps, step: &StepName) {
        let stored = history.resumed(step).filter(|(_, entry)| !entry.early);
        let mut remaining = lock(&history.remaining);
        if let Some((position, _)) = stored {
            remaining.remove(&position);
        }
        let is_replaying = !remaining.is_empty();
        drop(remaining);
        match stored {
            Some(_) => drop(self.branch.take_held()),
            None if is_replaying && step.name.starts_with(MARKER_PREFIX) => {}
            None => self.attempt.send_held(&self.branch),
        }
    }

    /// Notes that this branch has passed the choice of a [`Job::first`].
    pub(super) fn note_choice(&self, history: &StoredSteps, choice: &StepName) {
        if let Some((position, _)) = history.resumed(choice) {
            let mut trail = lock(&self.branch.trail);
            trail.last_choice = trail.last_choice.max(position);
        }
    }

    /// A replay skips the branches that have lost a [`Job::first`], so their steps would remain for ever. This drops
    /// all steps that are older than the choice. Inside a branch it does nothing, because a branch beside this one may
    /// have yet to reach some of them.
    pub(super) fn forget_losers(&self, history: &StoredSteps) {
        if self.branch.is_child() {
            return;
        }
        let last_choice = lock(&self.branch.trail).last_choice;
        let mut remaining = lock(&history.remaining);
        while remaining.first().is_some_and(|position| *position < last_choice) {
            remaining.pop_first();
        }
    }
}
