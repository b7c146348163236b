//! Checks the steps that workers are told of.
//!
//! - The pages of a `ResumeSteps` have all steps, except results that the worker has read before.
//! - A client gets each result whole and as it was first stored. In the log, a large one is only a reference.

use std::collections::BTreeSet;

use trine_primitives::ids::GroupId;
use trine_protocol::queue::{JobValue, ResumeSteps, StepKind, StepLine, StepState, StepsResumed};
use trine_protocol::{Request, Response};
use trine_queue::{Instants, State};

use super::WorkflowsChecker;
use crate::checker::jobs::same;
use crate::checker::{Check, Operation};

/// What a worker has once it has read all pages of one version.
#[derive(Debug)]
pub(super) struct Reading {
    log_ms: u64,
    /// The names of the steps that were done or had timed out.
    finished: BTreeSet<String>,
}

impl WorkflowsChecker {
    /// Compares a page with all steps of its job.
    pub(super) fn check_page(
        &mut self,
        (group, now): (GroupId, Instants),
        resume: &ResumeSteps,
        page: &StepsResumed,
        state: &State,
    ) -> Check {
        let global_id = (group, resume.receipt.id);
        let shown = state.show_job(now, &resume.queue, &global_id.1.into()).map_err(|error| error.to_string())?;
        let earlier = self.readings.get(&(global_id, resume.known.clone())).filter(|_| page.aged_ms.is_some());
        same("the age of the known steps", page.aged_ms, earlier.map(|earlier| now.log_ms - earlier.log_ms))?;

        let end = if page.next == 0 { shown.steps().len() } else { page.next as usize };
        let of_page = shown.steps().get(resume.from as usize..end).ok_or("a page ends outside of the steps")?;
        let told = Vec::from_iter(page.history.steps.iter().map(|entry| &entry.step.name));
        let is_known = |name: &String| earlier.is_some_and(|earlier| earlier.finished.contains(name));
        let needed = of_page.iter().map(|step| &step.name).filter(|name| told.contains(name) || !is_known(name));
        same("the steps of a page", &told, &needed.collect())?;
        self.reached.note("known step left out", told.len() < of_page.len());
        if page.next > 0 {
            self.reached.note("steps in several pages", true);
        }

        let is_finished = |step: &&StepLine| matches!(step.state, StepState::Done | StepState::TimedOut);
        let finished = shown.steps().iter().filter(is_finished).map(|step| step.name.clone()).collect();
        // The entries of one millisecond share a version, and a worker may have read only the first.
        self.readings.entry((global_id, page.version.clone())).or_insert(Reading { log_ms: now.log_ms, finished });
        page.history.steps.iter().try_for_each(|entry| self.answered(global_id, entry))
    }

    /// Compares the results in an answer with those in the log.
    pub(in crate::checker::jobs) fn check_answer(&self, operation: &Operation, response: &Response) -> Check {
        let (receipt, lines) = match (&operation.request, response) {
            (Request::TakeStep(take), Response::TakeStep(got)) => (take.receipt, Vec::from_iter(&got.steps)),
            (Request::BeginCall(call), Response::BeginCall(got)) => (call.receipt, vec![&got.step]),
            (Request::UpdateSteps(update), Response::UpdateSteps(got)) => {
                (update.receipt, got.steps.iter().map(|entry| &entry.step).collect())
            }
            (Request::ResumeSteps(resume), Response::ResumeSteps(got)) => {
                (resume.receipt, got.history.steps.iter().map(|entry| &entry.step).collect())
            }
            (Request::ReadJobValue(read), Response::ReadJobValue(got)) => {
                let (JobValue::Step(step), Some(value)) = (&read.which, &got.value) else { return Ok(()) };
                return self.check_result(operation.group, read.id, &step.name, value);
            }
            _ => return Ok(()),
        };
        for line in lines.into_iter().filter(|line| line.state == StepState::Done && line.kind != StepKind::Sleep) {
            same("the reference in an answer to a worker", line.large, None)?;
            self.check_result(operation.group, receipt.id, &line.name, line.value.as_bytes())?;
        }
        Ok(())
    }

    fn check_result(&self, group: GroupId, id: u64, name: &str, value: &[u8]) -> Check {
        let Some(order) = self.bodies.get(&(group, id)) else { return Ok(()) };
        let stored = self.outcomes.get(order).and_then(|outcomes| outcomes.get(name)).map(|(_, value)| value);
        if stored.is_some_and(|stored| stored.as_bytes() == value) {
            return Ok(());
        }
        let (read, stored) = (String::from_utf8_lossy(value), stored.map_or("nothing", String::as_str));
        Err(format!("step '{name}' of '{order}' is read as {read:.100} in {} bytes, not as {stored:.100}", value.len()))
    }
}
