//! What a replica records. Files store a [`What`] by the names of its cases and the positions of its fields, so a new
//! field goes last, with a default. Times are elapsed times, which never go back and are the same on every replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::Identity;
use trine_protocol::limits::{NAME_BYTES_MAX, RECORDED_BYTES_MAX};
use trine_protocol::placement::partition;
use trine_protocol::queue::{AttemptReport, BackOff, Header, JobPlace, JobState, SCHEDULE_HEADER, StepRecord};
use trine_task_formats::describe;

use super::{Gap, Retentions};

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
    /// It follows the send of a job that can run again.
    Original(Box<Original>),
    /// Its caller has gone on without it, or was cancelled.
    GivenUp,
}

/// What it takes beside a record to send its job again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    pub body: Bytes,
    /// Those of its sender.
    pub headers: Vec<Header>,
    pub priority: u8,
    pub max_deliveries: u32,
    pub back_off: Option<BackOff>,
    pub keep_ms: u64,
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
    /// Whether its arguments, its result, its logs and the values of its steps are kept. A search expects this to be
    /// the last byte of the event.
    pub has_values: bool,
    /// For [`Sent::read_body`], which is too slow for the replica's task.
    #[serde(skip)]
    pub unread_body: Option<Bytes>,
    /// None if the job cannot run again. The body is added when it is read.
    #[serde(skip)]
    pub original: Option<Original>,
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
    /// Whether `queue` is the start of the names.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_prefix: bool,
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
    /// The times of the events that were dropped from it, because the disk did not keep up.
    pub dropped: BTreeMap<Arc<str>, Gap>,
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
    /// Adds the next batch, which must have no start and must have dropped nothing.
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
        self.erasures.len() * EVENT_BYTES + self.events.iter().map(Event::bytes).sum::<usize>()
    }

    /// Replaces each body with the part of it that the history keeps.
    pub fn read_bodies(&mut self) {
        for event in &mut self.events {
            if let What::Sent(sent) = &mut event.what {
                sent.read_body();
            }
        }
    }

    /// Drops the events of these queues, and notes that.
    pub fn drop_events(&mut self, is_dropped: &dyn Fn(&str) -> bool) {
        for Event { queue, at_ms, .. } in self.events.extract_if(.., |event| is_dropped(&event.queue)) {
            self.dropped.entry(queue).or_insert(Gap { from_ms: at_ms, to_ms: at_ms }).to_ms = at_ms;
        }
    }
}

impl Event {
    /// About the memory that it holds.
    pub fn bytes(&self) -> usize {
        let long_values = match &self.what {
            // Once a body is read, the event has the arguments as a text, and perhaps the body beside them.
            What::Sent(sent) => sent.unread_body.as_ref().map_or(2 * sent.arguments.len(), Bytes::len),
            What::Result(text) | What::StepValue { start: text, .. } => text.len(),
            What::Reported(report) => report.bytes(),
            What::Ended { ending: Some(ending), .. } => (ending.steps.len() + ending.members.len()) * EVENT_BYTES,
            _ => 0,
        };
        EVENT_BYTES + long_values
    }
}

impl Erasure {
    /// Whether it is about this queue or partition.
    pub fn covers(&self, queue: &str) -> bool {
        match queue.strip_prefix(&self.queue) {
            Some(_) if self.is_prefix => true,
            Some(rest) => rest.is_empty() || partition(queue).is_some_and(|(whole, _)| whole == self.queue),
            None => false,
        }
    }

    /// Whether it is about this job.
    pub fn has(&self, queue: &str, id: Index) -> bool {
        (self.first..=self.last).contains(&id) && self.covers(queue)
    }
}

impl Sent {
    /// A message with this body and these headers.
    pub fn new(body: Bytes, headers: &[Header]) -> Self {
        let header =
            |name| Header::find(headers, name).filter(|value| value.len() <= 2 * NAME_BYTES_MAX).unwrap_or_default();
        let caller = header(Header::CALLER).split_once('@');
        Self {
            unread_body: Some(body),
            unique: header(Header::UNIQUE).to_owned(),
            schedule: header(SCHEDULE_HEADER).to_owned(),
            trace_id: trace_id_in(header("traceparent")),
            parent: caller.and_then(|(id, queue)| Some(JobPlace { queue: queue.to_owned(), id: id.parse().ok()? })),
            ..Self::default()
        }
    }

    /// Replaces the body with what it says. Further calls do nothing.
    pub fn read_body(&mut self) {
        let Some(body) = self.unread_body.take() else { return };
        let said = describe(&body, self.has_values);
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
        // The sender of a Celery task may hide arguments from those who watch it, and its body has them all.
        let keeps_body = self.has_values && !self.reports_outcome && body.len() <= RECORDED_BYTES_MAX;
        self.original = self.original.take().filter(|_| keeps_body).map(|original| Original { body, ..original });
    }
}

impl Original {
    /// Whether a header belongs to a job's sender, and not to its parent, its schedule, its moves or its trace.
    pub(crate) fn keeps(header: &Header) -> bool {
        let name = header.name.as_str();
        let is_of_trine = name.starts_with("trine:") || name.starts_with("trine-") || name == Header::SQS_SENDER;
        name == Header::ROUTING_KEY || !(is_of_trine || matches!(name, "traceparent" | "tracestate"))
    }
}

fn trace_id_in(traceparent: &str) -> String {
    traceparent.split('-').nth(1).filter(|id| id.len() == 32).unwrap_or_default().to_owned()
}
