//! What a replica records. Files store a [`What`] by the names of its cases and the positions of its fields, so a new
//! field goes last, with a default. Times are elapsed times, which never go back and are the same on every replica.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::Identity;
use trine_protocol::limits::NAME_BYTES_MAX;
use trine_protocol::placement::partition;
use trine_protocol::queue::{AttemptReport, Header, JobPlace, JobState, SCHEDULE_HEADER, StepRecord};
use trine_task_formats::describe;

use super::Retentions;

/// About what an event takes in memory, beside its long values.
const EVENT_BYTES: usize = 256;

/// Something that has happened to a job.
#[derive(Clone, Debug)]
pub struct Event {
    pub queue: Arc<str>,
    pub id: Index,
    pub at_ms: u64,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum What {
    Sent(Box<Sent>),
    Delivered {
        token: u64,
        worker: String,
    },
    Failed {
        token: u64,
        reason: String,
    },
    TimedOut {
        token: u64,
    },
    /// A delivery has ended in a way that does not count as an attempt.
    Waited {
        token: u64,
    },
    /// The step at this position has begun to wait.
    StepBegan(usize),
    /// The function with this name has returned. The queue dates that in log time, which leaves an outage out.
    StepRan(String),
    Result(String),
    Reported(Box<AttemptReport>),
    /// It has died, or left its queue. Most jobs need no [`Ending`].
    Ended {
        state: JobState,
        attempts: u32,
        ending: Option<Box<Ending>>,
    },
    Revived,
    /// It is not in its queue any more, and this replica has missed how it left.
    Missing,
    /// The start of a large result of the function with this name.
    StepValue {
        name: String,
        start: String,
    },
}

/// A job as it was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    pub task: String,
    pub arguments: String,
    pub unique: String,
    pub key: String,
    pub tenant: String,
    /// See [`JobTask::reports_outcome`](trine_protocol::queue::JobTask::reports_outcome).
    pub reports_outcome: bool,
    pub task_id: String,
    pub parent_task_id: String,
    pub schedule: String,
    pub trace_id: String,
    pub parent: Option<JobPlace>,
    pub earlier: Vec<JobPlace>,
    /// Whether its arguments, its result and the values of its steps are kept.
    pub has_values: bool,
    /// For [`Sent::read_body`], which is too slow for the replica's task.
    #[serde(skip)]
    pub body: Bytes,
    #[serde(skip)]
    pub sender: Identity,
}

/// What the queue knows of a job at its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ending {
    /// Empty if the state says it all.
    pub why: String,
    pub steps: Vec<StepRecord>,
    pub members: Vec<JobPlace>,
    pub moved_to: Option<JobPlace>,
    /// The number of its steps before `steps`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub earlier_steps: usize,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// An order to delete the history of the jobs with ids from `first` to `last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    /// The entry that has ordered it.
    pub index: Index,
    pub queue: String,
    pub first: Index,
    pub last: Index,
}

/// A log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub index: Index,
    pub at_ms: u64,
}

/// A replica begins to record, after a restart or a snapshot.
#[derive(Clone, Debug, Default)]
pub struct Start {
    /// The last entry that it has not seen. It is the default if the group has kept no history until then.
    pub after: Point,
    /// The group may have forgotten erasures up to this entry.
    pub forgotten_index: Index,
}

/// What a replica has recorded since its last batch.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub start: Option<Start>,
    /// When the group has reached the feature level of the history, if that was in this batch; otherwise 0.
    pub began_ms: u64,
    pub events: Vec<Event>,
    /// They count after the events. With a `start`, these are all that the group remembers.
    pub erasures: Vec<Erasure>,
    /// The last applied entry.
    pub through: Point,
    /// None below the feature level of the history.
    pub retentions: Option<Arc<Retentions>>,
    /// By how much the wall clock is ahead of elapsed time.
    pub wall_offset_ms: i64,
}

impl Batch {
    /// Adds the next batch, which must have no start.
    pub fn append(&mut self, mut next: Self) {
        self.began_ms = self.began_ms.max(next.began_ms);
        self.events.append(&mut next.events);
        self.erasures.append(&mut next.erasures);
        self.through = next.through;
        self.retentions = next.retentions;
        self.wall_offset_ms = next.wall_offset_ms;
    }

    /// About the memory that it holds.
    pub fn bytes(&self) -> usize {
        let long_values = |event: &Event| match &event.what {
            What::Sent(sent) => sent.body.len(),
            What::Result(text) | What::StepValue { start: text, .. } => text.len(),
            What::Reported(report) => report.bytes(),
            What::Ended { ending: Some(ending), .. } => (ending.steps.len() + ending.members.len()) * EVENT_BYTES,
            _ => 0,
        };
        (self.events.len() + self.erasures.len()) * EVENT_BYTES + self.events.iter().map(long_values).sum::<usize>()
    }
}

impl Erasure {
    /// Whether it is about this queue or partition.
    pub fn covers(&self, queue: &str) -> bool {
        queue == self.queue || partition(queue).is_some_and(|(whole, _)| whole == self.queue)
    }
}

impl Sent {
    /// A message with this body and these headers.
    pub fn new(body: Bytes, headers: &[Header]) -> Self {
        let header =
            |name| Header::find(headers, name).filter(|value| value.len() <= 2 * NAME_BYTES_MAX).unwrap_or_default();
        let caller = header(Header::CALLER).split_once('@');
        Self {
            body,
            unique: header(Header::UNIQUE).to_owned(),
            schedule: header(SCHEDULE_HEADER).to_owned(),
            trace_id: trace_id_in(header("traceparent")),
            parent: caller.and_then(|(id, queue)| Some(JobPlace { queue: queue.to_owned(), id: id.parse().ok()? })),
            ..Self::default()
        }
    }

    /// Replaces the body with what it says.
    pub fn read_body(&mut self) {
        let said = describe(&std::mem::take(&mut self.body), self.has_values);
        let task = said.task.unwrap_or_default();
        self.task = task.name;
        self.reports_outcome = task.reports_outcome;
        self.arguments = said.arguments;
        self.task_id = said.task_id;
        self.parent_task_id = said.parent_task_id;
        if self.trace_id.is_empty() {
            self.trace_id = trace_id_in(&said.traceparent);
        }
        // The keys of frameworks and of steps are generated, so a search for "17" would find them by chance.
        if self.reports_outcome || self.parent.is_some() {
            self.unique.clear();
        }
    }
}

fn trace_id_in(traceparent: &str) -> String {
    traceparent.split('-').nth(1).filter(|id| id.len() == 32).unwrap_or_default().to_owned()
}
