//! Says what a job waits for in its steps, for `explain` and for searches.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::placement::partition;
use trine_protocol::queue::{JobPlace, StepKind, StepState};
use trine_protocol::words::span;

use super::Steps;
use super::step::Step;
use crate::store::Store;
use crate::store::side_table::Row;

/// Why a job may not take its steps now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Obstacle {
    Quota,
    /// The worker would take a stored failure for a result.
    OldWorker,
    DataQuota,
    /// The worker reads all steps at once, and they do not fit into one answer.
    NoPages,
}

impl Obstacle {
    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Quota => {
                "waits to begin its steps, because those of other jobs fill the limit or quota of step_bytes"
            }
            Self::OldWorker => {
                "waits for a worker of version 0.4 or later, because an older one would misread its steps"
            }
            Self::DataQuota => {
                "waits to begin its steps, because the data of other jobs fills the limit or quota of job_data_bytes"
            }
            Self::NoPages => {
                "waits for a worker of version 0.6 or later, because an older one cannot read so many steps"
            }
        }
    }
}

/// A job whose last worker was refused its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Refusal {
    pub(super) obstacle: Obstacle,
    /// The log time of the first refusal.
    pub(super) since_ms: u64,
}

impl Row for Refusal {
    const LETTER: u8 = b'F';
}

/// What a job waits for.
pub(crate) struct Wait {
    pub(crate) what: String,
    /// The same without the parts that differ between jobs.
    pub(crate) cause: String,
    /// A log time.
    pub(crate) since_ms: u64,
}

/// A step's name with `*` for each word that has a digit, as in `month:*`.
fn without_numbers(name: &str) -> String {
    let is_separator = |character: char| !character.is_alphanumeric() && character != '-';
    let mask = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        if word.contains(|character: char| character.is_ascii_digit()) {
            piece.replacen(word, "*", 1)
        } else {
            piece.to_owned()
        }
    };
    name.split_inclusive(is_separator).map(mask).collect()
}

impl Step {
    fn describe_called(&self, JobPlace { queue, id }: &JobPlace) -> String {
        if self.details.call.is_map {
            format!("the jobs of a map in queue '{queue}'")
        } else {
            format!("job {id} of queue '{queue}'")
        }
    }
}

impl Steps {
    /// What a job waits for, if it is snoozed for its steps.
    pub(crate) fn wait_of(&self, store: &Store, id: Index) -> Option<Wait> {
        store.delivery_of(id).filter(|delivery| delivery.is_snoozed() && delivery.deadline_ms.is_some())?;
        if let Some(Refusal { obstacle, since_ms }) = self.refusals.get(&id) {
            return Some(Wait { what: obstacle.words().into(), cause: obstacle.words().into(), since_ms: *since_ms });
        }
        // A sleep beside another wait is usually only its deadline.
        let waiting = self.awaited(store, id).filter(|step| step.state == StepState::Waiting);
        let unsent = || self.open_steps(id).map(|(_, step)| step).find(|step| !step.unique.is_empty());
        let step = waiting.min_by_key(|step| (step.kind == StepKind::Sleep, step.since_ms)).or_else(unsent)?;
        let by_name =
            |verb: &str| (format!("{verb} '{}'", step.name), format!("{verb} '{}'", without_numbers(&step.name)));
        let (what, cause) = match (step.kind, &step.job) {
            (_, Some(job)) => {
                let whole = partition(&job.queue).map_or(job.queue.as_str(), |(whole, _)| whole);
                let what = format!("waits for {} in its step '{}'", step.describe_called(job), step.name);
                (what, format!("waits for a job of queue '{whole}'"))
            }
            (StepKind::Wait, None) => by_name("waits for the signal"),
            (StepKind::Call, None) => by_name("waits for room in the queue of its call"),
            (StepKind::Sleep | StepKind::Run, None) => by_name("sleeps in its step"),
        };
        Some(Wait { what, cause, since_ms: step.since_ms })
    }

    /// The wait of a snoozed job that ends first, in words.
    pub(crate) fn describe_wait(&self, store: &Store, id: Index, due_in_ms: u64) -> Option<String> {
        let Some(first) = self.awaited(store, id).min_by_key(|step| step.due_ms) else {
            return self.wait_of(store, id).map(|wait| format!("it {}", wait.what));
        };
        let Step { name, kind, job, due_ms, since_ms, .. } = first;
        let has_timeout = due_ms.wrapping_sub(*since_ms) != TTL_MS_MAX;
        Some(match (kind, job) {
            (_, Some(job)) => format!("its step '{name}' waits for {}", first.describe_called(job)),
            (StepKind::Wait, None) if !has_timeout => format!("it waits for the signal '{name}'"),
            (StepKind::Wait, None) => format!("it waits for the signal '{name}', for {} more at most", span(due_in_ms)),
            (_, None) => format!("its step '{name}' sleeps for {} more", span(due_in_ms)),
        })
    }
}
