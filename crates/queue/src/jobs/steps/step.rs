//! One step of a job, and the stored steps of one job.
//!
//! A *call* is a step that sends another job, and waits for its result. If the cluster *watches* the call, it takes
//! that result to the step. Otherwise the caller's worker polls for it.

use serde::{Deserialize, Serialize};
use trine_primitives::ledger::{Identity, Table};
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::queue::{JobPlace, JobState, StepEntry, StepKind, StepLine, StepState};

pub(super) use crate::request::step_details::Failure;
use crate::request::step_details::StepDetails;
use crate::store::side_table::Row;

/// What a job and each of its steps count beside names and values.
pub(super) const OVERHEAD_BYTES: usize = 128;

/// The steps of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StepList {
    /// The job's idempotency key, which is the same in all its attempts and after a move.
    pub(super) key: String,
    /// The first ones: see `table`.
    pub(super) steps: Vec<Step>,
    /// What all of them take in memory.
    pub(super) bytes: usize,
    /// Who has last made them larger, and so pays for them.
    pub(super) identity: Identity,
    /// The token of the last delivery that has added or finished a step.
    pub(super) advanced_by: u64,
    /// The token of the last delivery whose worker knows of failures in the history, from feature level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) resumed_by: Option<u64>,
}

impl StepList {
    pub(super) fn count_bytes<'a>(steps: impl Iterator<Item = &'a Step>) -> usize {
        OVERHEAD_BYTES + steps.map(Step::bytes).sum::<usize>()
    }
}

impl Row for StepList {
    const LETTER: u8 = b'v';
    const TABLES: &[Table] = &[Table::StepBytes];

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn amount(&self, _: Table) -> usize {
        self.bytes
    }
}

/// Its times are log times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) kind: StepKind,
    pub(super) state: StepState,
    /// Its result or its failure. In a call that still waits, why the called job had no result at the last poll.
    /// Only the start of a result that is on disk.
    pub(super) value: String,
    /// When a sleep ends, a wait times out, or a call polls its job next.
    pub(super) due_ms: u64,
    /// When it got its state.
    pub(super) since_ms: u64,
    /// The job that a call has sent.
    pub(super) job: Option<JobPlace>,
    /// The token of the last delivery that has found it waiting; 0 if none waits for it.
    pub(super) awaited_by: u64,
    /// The unique key of the job that a call has yet to send.
    #[serde(default)]
    pub(super) unique: String,
    /// The job was redriven, and the step has not been tried since.
    #[serde(default)]
    pub(super) redriven: bool,
    #[serde(default, skip_serializing_if = "StepDetails::is_default")]
    pub(super) details: StepDetails,
}

impl Step {
    /// A step that begins now, and waits for `for_ms`.
    pub(super) fn new(kind: StepKind, name: &str, now_ms: u64, for_ms: u64) -> Self {
        Self { name: name.to_owned(), kind, due_ms: now_ms + for_ms, since_ms: now_ms, ..Self::default() }
    }

    /// A step that a job has brought along from another queue.
    pub(super) fn from_line(line: StepLine, now_ms: u64) -> Self {
        let StepLine { name, kind, state, value, left_ms, age_ms, job, unique, large: _ } = line;
        let due_ms = now_ms + left_ms.min(TTL_MS_MAX);
        let since_ms = now_ms.saturating_sub(age_ms);
        // A caller whose call has failed is on its way to a dead-letter queue, or back.
        let redriven = !value.is_empty();
        Self {
            name,
            kind,
            state,
            value,
            due_ms,
            since_ms,
            job,
            awaited_by: 0,
            unique,
            redriven,
            details: StepDetails::default(),
        }
    }

    /// The step as clients see it at this time.
    pub(super) fn to_line(&self, now_ms: u64) -> StepLine {
        let Self { name, kind, state, value, due_ms, since_ms, job, unique, .. } = self.at(now_ms);
        let left_ms = due_ms.saturating_sub(now_ms);
        let age_ms = now_ms.saturating_sub(since_ms);
        StepLine { name, kind, state, value, left_ms, age_ms, job, unique, large: self.details.large }
    }

    /// The step as its worker sees it, to which a call has failed as soon as the called job has.
    pub(super) fn to_outcome(&self, now_ms: u64) -> StepLine {
        let line = self.to_line(now_ms);
        if self.has_failed() { StepLine { state: StepState::Failed, ..line } } else { line }
    }

    /// The same with its history, for the delivery with this token.
    pub(super) fn to_entry(&self, now_ms: u64, token: u64) -> StepEntry {
        // Only the worker would notice that the called job was redriven, so it has to look again.
        let step = if self.is_polled_by_worker() { self.to_line(now_ms) } else { self.to_outcome(now_ms) };
        StepEntry {
            failures: self.details.failures,
            handled: self.is_handled(),
            awaited: step.state == StepState::Waiting && self.awaited_by == token,
            abandoned: self.details.is_abandoned,
            early: false,
            step,
        }
    }

    /// Whether it is a call that the cluster does not watch, such as one from below feature level 5.
    pub(super) fn is_polled_by_worker(&self) -> bool {
        self.kind == StepKind::Call && self.details.watched_key.is_empty() && self.details.failure != Failure::Lost
    }

    /// Whether it has failed for good. A call stays in the state `Waiting` until then.
    pub(super) fn is_handled(&self) -> bool {
        self.state == StepState::Failed && (self.kind == StepKind::Call || self.details.failure == Failure::Handled)
    }

    /// Makes its failure final.
    pub(super) fn fail_for_good(&mut self, now_ms: u64) {
        self.state = StepState::Failed;
        self.details.failure = Failure::Handled;
        self.due_ms = now_ms;
    }

    pub(super) fn bytes(&self) -> usize {
        let call_bytes = self.unique.len() + self.job.as_ref().map_or(0, |job| job.queue.len());
        OVERHEAD_BYTES + self.name.len() + self.value.len() + call_bytes
    }

    /// The length of its whole value.
    pub(super) fn value_bytes(&self) -> usize {
        self.details.large.map_or(self.value.len(), |value| value.bytes as usize)
    }

    /// Its state at this time, and since when it has that: a sleep may be over, and a wait may have timed out.
    pub(super) fn state_at(&self, now_ms: u64) -> (StepState, u64) {
        let is_due = self.state == StepState::Waiting && self.due_ms <= now_ms;
        match self.kind {
            StepKind::Sleep if is_due => (StepState::Done, self.due_ms),
            StepKind::Wait if is_due => (StepState::TimedOut, self.due_ms),
            StepKind::Sleep | StepKind::Wait | StepKind::Run | StepKind::Call => (self.state, self.since_ms),
        }
    }

    /// The step as it is at this time.
    pub(super) fn at(&self, now_ms: u64) -> Self {
        let (state, since_ms) = self.state_at(now_ms);
        Self { state, since_ms, ..self.clone() }
    }

    /// See [`StepEntry::early`].
    pub(super) fn is_early_signal(&self) -> bool {
        (self.kind, self.state) == (StepKind::Wait, StepState::Done)
            && self.details.is_ignored
            && !self.details.is_abandoned
    }

    /// Whether it has its result, and nothing waits for it or for its called job.
    pub(super) fn is_settled(&self) -> bool {
        let has_result = matches!(self.state, StepState::Done | StepState::TimedOut);
        has_result && self.awaited_by == 0 && self.details.watched_key.is_empty()
    }

    /// Whether it is a call whose job had no result at the last poll. That is final once its caller goes on to a wait.
    pub(super) fn has_failed(&self) -> bool {
        self.state == StepState::Waiting && !self.value.is_empty()
    }

    /// The state of the job that it has called, as far as the step tells. `Waiting` stands for any unfinished one.
    pub(super) fn state_of_called_job(&self) -> JobState {
        match self.state {
            StepState::Done => JobState::Done,
            StepState::Waiting if !self.has_failed() => JobState::Waiting,
            StepState::Waiting | StepState::TimedOut | StepState::Failed => JobState::Dead,
        }
    }

    pub(super) fn finish(&mut self, value: &str, now_ms: u64) {
        self.state = StepState::Done;
        value.clone_into(&mut self.value);
        self.due_ms = now_ms;
        self.since_ms = now_ms;
    }
}
