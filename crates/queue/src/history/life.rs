//! Folds the events of one job into its record. Any of them may be missing, if the replica has a gap.

use std::collections::BTreeMap;

use trine_primitives::ids::Index;
use trine_protocol::limits::{REASON_BYTES_MAX, RECORDED_ATTEMPTS_MAX};
use trine_protocol::queue::{
    AttemptRecord, AttemptReport, JobRecord, JobState, StepKind, StepLine, StepRecord, StepState,
};
use trine_task_formats::{cut, failure_of, text_of};

use super::{Ending, Original, Rerun, Sent, What};

const RUNNING: &str = "running";
const ACKNOWLEDGED: &str = "acknowledged";
/// The attempts from a job's start that stay in its record, however many follow.
const FIRST_ATTEMPTS: usize = 10;
/// The start of the names of the steps that workers take for their own purposes.
const INTERNAL_STEP: &str = "trine:";

/// A job, as far as its events have been added.
#[derive(Debug, Default)]
pub struct Life {
    record: JobRecord,
    reports_outcome: bool,
    has_values: bool,
    /// By token.
    attempts: BTreeMap<u64, AttemptRecord>,
    /// By token, each with its time. They count last, because they may come before the end of their deliveries.
    reports: BTreeMap<u64, (u64, AttemptReport)>,
    /// By position.
    steps_began_ms: BTreeMap<usize, u64>,
    /// By name.
    functions_ended_ms: BTreeMap<String, u64>,
    /// The starts of their large results.
    large_values: BTreeMap<String, String>,
    original: Option<Box<Original>>,
    is_given_up: bool,
    /// When it has left its queue.
    pub left_ms: Option<u64>,
    /// The time of its last event.
    pub last_ms: u64,
}

impl Life {
    pub fn new(queue: &str, id: Index, sent_ms: u64, sent: Sent) -> Self {
        let mut record = JobRecord::default();
        record.queue = queue.to_owned();
        record.id = id;
        record.sent_ms = sent_ms;
        record.recorded = true;
        record.task = sent.task;
        record.arguments = sent.arguments;
        record.unique = sent.unique;
        record.key = sent.key;
        record.tenant = sent.tenant;
        record.task_id = sent.task_id;
        record.parent_task_id = sent.parent_task_id;
        record.schedule = sent.schedule;
        record.trace_id = sent.trace_id;
        record.parent = sent.parent;
        record.earlier = sent.earlier;
        Self {
            record,
            reports_outcome: sent.reports_outcome,
            has_values: sent.has_values,
            last_ms: sent_ms,
            ..Self::default()
        }
    }

    /// Adds the next event.
    pub fn add(&mut self, at_ms: u64, what: What) {
        match what {
            What::Sent(_) => {}
            What::Delivered { token, worker } => {
                // A delivery that was declined ends without an event.
                self.end_running(0, "waited");
                let attempt = self.attempts.entry(token).or_default();
                attempt.worker = worker;
                attempt.began_ms = at_ms;
                attempt.outcome = RUNNING.to_owned();
                self.record.attempt_count += 1;
            }
            What::Failed { token, reason } => self.end_attempt(token, at_ms, "failed", reason),
            What::TimedOut { token } => self.end_attempt(token, at_ms, "timed_out", "timed out".to_owned()),
            What::Waited { token } => {
                self.end_attempt(token, at_ms, "waited", String::new());
                self.record.attempt_count = self.record.attempt_count.saturating_sub(1);
            }
            What::StepBegan(position) => drop(self.steps_began_ms.insert(position, at_ms)),
            What::StepRan(name) => {
                self.functions_ended_ms.entry(name).or_insert(at_ms);
            }
            What::StepValue { name, start } => {
                self.large_values.entry(name).or_insert(start);
            }
            What::Result(result) => self.record.result = result,
            What::Reported(report) => self.note_report(at_ms, *report),
            What::Ended { state, attempts, ending } => {
                self.record.attempt_count = attempts;
                self.end(at_ms, state, ending.map(|ending| *ending).unwrap_or_default());
            }
            What::Original(original) => self.original = Some(original),
            What::GivenUp => self.is_given_up = true,
            What::Revived => {
                self.is_given_up = false;
                self.record.state.clear();
                self.record.ended_ms = 0;
            }
            What::Missing if self.left_ms.is_none() => self.end(self.last_ms, JobState::Gone, Ending::default()),
            What::Missing => {}
        }
        self.last_ms = at_ms;
    }

    /// Whether the record has all that a search of its arguments could find.
    pub fn has_whole_arguments(&self) -> bool {
        let arguments = &self.record.arguments;
        // Celery shows long and deeply nested values as three dots.
        self.has_values && !arguments.ends_with('…') && !(self.reports_outcome && arguments.contains("..."))
    }

    /// What running the job again takes beside its record.
    pub fn take_rerun(&mut self) -> Rerun {
        Rerun { original: self.original.take(), has_values: self.has_values, is_given_up: self.is_given_up }
    }

    fn end_attempt(&mut self, token: u64, at_ms: u64, outcome: &str, error: String) {
        let attempt = self.attempts.entry(token).or_default();
        attempt.ended_ms = at_ms;
        attempt.outcome = outcome.to_owned();
        attempt.error = error;
    }

    fn running(&self) -> Option<u64> {
        self.attempts.last_key_value().filter(|(_, last)| last.outcome == RUNNING).map(|(token, _)| *token)
    }

    fn end_running(&mut self, at_ms: u64, outcome: &str) {
        if let Some(token) = self.running() {
            self.end_attempt(token, at_ms, outcome, String::new());
        }
    }

    fn end(&mut self, at_ms: u64, state: JobState, Ending { why, steps, members, moved_to, earlier_steps }: Ending) {
        if state != JobState::Dead {
            self.left_ms = Some(at_ms);
        }
        let has_moved = moved_to.is_some();
        self.record.moved_to = moved_to;
        self.record.steps = steps;
        self.record.earlier_steps = (earlier_steps > 0).then_some(earlier_steps as u32);
        self.record.children = members;
        // A job stays dead when it moves to its dead-letter queue.
        if has_moved && self.record.state == JobState::Dead.name() {
            return;
        }
        let word = match state {
            _ if has_moved => "moved",
            JobState::Done if self.reports_outcome => ACKNOWLEDGED,
            state => state.name(),
        };
        self.end_running(at_ms, word);
        self.record.state = word.to_owned();
        self.record.summary = if why.is_empty() { Self::summary_of(word).to_owned() } else { why };
        self.record.ended_ms = at_ms;
    }

    /// A sentence for a state in which a job has ended.
    pub fn summary_of(state: &str) -> &'static str {
        match state {
            "done" => "it is done",
            "failed" => "the task has failed",
            "retried" => "its worker has sent it again, as a new job with the same task id",
            ACKNOWLEDGED => "it was acknowledged, and no worker has reported how it ended",
            "cancelled" => "it was cancelled",
            "replaced" => "a later job with its unique key has replaced it",
            "removed" => "it was deleted, or dropped from a full queue",
            "moved" => "it has moved to another queue",
            _ => "it has left its queue, and the history has missed how",
        }
    }

    /// A worker may send the traceback and the log of one attempt in separate reports.
    fn note_report(&mut self, at_ms: u64, mut report: AttemptReport) {
        let token = report.receipt.token;
        if let Some((_, earlier)) = self.reports.remove(&token) {
            for (text, earlier) in [(&mut report.traceback, earlier.traceback), (&mut report.log, earlier.log)] {
                if text.is_empty() {
                    *text = earlier;
                }
            }
        }
        self.reports.insert(token, (at_ms, report));
    }

    fn add_report(&mut self, at_ms: u64, report: AttemptReport) {
        let token = report.receipt.token;
        let is_last = self.attempts.last_key_value().is_some_and(|(last, _)| *last == token);
        let Some(attempt) = self.attempts.get_mut(&token) else { return };
        attempt.traceback = report.traceback;
        if self.has_values {
            attempt.log = report.log;
        }
        if !self.reports_outcome || report.outcome.is_empty() {
            return;
        }
        // Such a worker takes tasks long before it begins them.
        let duration_ms = u64::from(report.duration_ms);
        attempt.began_ms = at_ms.saturating_sub(u64::from(report.ago_ms) + duration_ms).max(attempt.began_ms);
        attempt.ended_ms = attempt.began_ms + duration_ms;
        attempt.error = report.error;
        attempt.outcome.clone_from(&report.outcome);
        if is_last && self.record.state == ACKNOWLEDGED {
            self.record.summary = Self::summary_of(&report.outcome).to_owned();
            self.record.state = report.outcome;
            self.record.result = report.result;
            self.record.ended_ms = attempt.ended_ms;
        }
    }

    /// The record, with wall-clock times. Only the queue knows whether a `waiting` job is in fact delayed.
    pub fn into_record(mut self, wall_offset_ms: i64) -> JobRecord {
        if self.record.state.is_empty() {
            self.record.state = self.running().map_or("waiting", |_| RUNNING).to_owned();
        }
        for (at_ms, report) in std::mem::take(&mut self.reports).into_values() {
            self.add_report(at_ms, report);
        }
        let mut record = self.record;
        record.attempts = self.attempts.into_values().collect();
        let last_failure = record.attempts.iter().rfind(|attempt| !attempt.error.is_empty());
        record.error = last_failure.map(|attempt| attempt.error.clone()).unwrap_or_default();
        let mut steps = std::mem::take(&mut record.steps);
        for (position, step) in (record.earlier_steps.unwrap_or(0) as usize..).zip(&mut steps) {
            step.began_ms = self.steps_began_ms.get(&position).copied().unwrap_or(0);
            if let Some(ended_ms) = self.functions_ended_ms.get(&step.name).filter(|_| step.kind == StepKind::Run) {
                step.ended_ms = *ended_ms;
                if let Some(start) = self.large_values.remove(&step.name) {
                    step.value = start;
                }
            }
        }
        if !self.has_values {
            record.result.clear();
            steps.iter_mut().for_each(|step| step.value.clear());
        }
        Self::set_steps(&mut record, steps);
        if let Some(excess) = record.attempts.len().checked_sub(RECORDED_ATTEMPTS_MAX) {
            record.attempts.drain(FIRST_ATTEMPTS..FIRST_ATTEMPTS + excess);
        }

        let of_attempts = record.attempts.iter_mut().flat_map(|it| [&mut it.began_ms, &mut it.ended_ms]);
        let of_steps = record.steps.iter_mut().flat_map(|it| [&mut it.began_ms, &mut it.ended_ms]);
        for time_ms in of_attempts.chain(of_steps).chain([&mut record.sent_ms, &mut record.ended_ms]) {
            if *time_ms != 0 {
                *time_ms = time_ms.saturating_add_signed(wall_offset_ms);
            }
        }
        record
    }

    /// Gives a record its steps, and their jobs as its children.
    ///
    /// The cluster hears of a function only when it has ended. So a step without a start counts from the last thing
    /// that the job did before: the end of an earlier step, or for a function also the start of an attempt.
    pub fn set_steps(record: &mut JobRecord, mut steps: Vec<StepRecord>) {
        let mut previous_ms = record.attempts.first().map_or(0, |first| first.began_ms);
        for step in &mut steps {
            if step.began_ms == 0 && (step.ended_ms == 0 || previous_ms <= step.ended_ms) {
                let attempt =
                    record.attempts.iter().rfind(|it| step.kind == StepKind::Run && it.began_ms <= step.ended_ms);
                step.began_ms = previous_ms.max(attempt.map_or(0, |attempt| attempt.began_ms));
            }
            previous_ms = previous_ms.max(step.ended_ms);
            if let Some(job) = step.job.as_ref().filter(|job| !record.children.contains(job)) {
                record.children.push(job.clone());
            }
        }
        steps.retain(|step| !step.name.starts_with(INTERNAL_STEP));
        record.steps = steps;
    }
}

/// What a record has of a step's result.
pub(crate) fn start_of_value(value: &str) -> String {
    // One more character, so that the cut is marked.
    let start = &value[..value.ceil_char_boundary(REASON_BYTES_MAX + 1)];
    cut(&text_of(start.as_bytes()), REASON_BYTES_MAX)
}

/// A step as the queue shows it at this time.
pub fn step_record(line: StepLine, now_ms: u64) -> StepRecord {
    let mut step = StepRecord::default();
    let since_ms = now_ms.saturating_sub(line.age_ms);
    if line.state == StepState::Waiting {
        step.began_ms = since_ms;
    } else {
        step.ended_ms = since_ms;
    }
    // A call whose job has died waits on, in case that job is redriven.
    let has_failed = line.state == StepState::Waiting && !line.value.is_empty();
    step.state = if has_failed { StepState::Failed } else { line.state };
    step.name = line.name;
    step.kind = line.kind;
    step.value = match step.state {
        StepState::Failed => cut(&failure_of(&line.value), REASON_BYTES_MAX),
        _ => start_of_value(&line.value),
    };
    step.job = line.job;
    step
}
