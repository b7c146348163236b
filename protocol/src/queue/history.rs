//! What has happened in a queue lately, and what goes wrong in it.
//!
//! Each replica derives these figures from the entries that it applies, and keeps them in memory only. So they cost
//! nothing in the log and outlast a failover, and a replica that restarts begins again.

use serde::{Deserialize, Serialize};

use super::JobState;
use crate::spec::specs;

/// Returns the traffic of a queue in the last hour, or its last jobs. A group keeps that for the
/// [`crate::limits::HISTORIES_MAX`] queues that were used last.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowHistory {
    /// Name of the queue.
    pub queue: String,
    /// Returns the jobs and the tasks in place of the samples.
    #[serde(default)]
    pub jobs: bool,
}

/// Answer to [`ShowHistory`]. Its times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueHistory {
    /// The time from which the leader knows the queue.
    pub since_ms: u64,
    /// The time of the answer.
    pub now_ms: u64,
    /// Oldest first. A period without traffic has none.
    pub samples: Vec<TrafficSample>,
    /// Newest first; at most [`crate::limits::FINISHED_MAX`].
    pub finished: Vec<FinishedJob>,
    /// At most [`crate::limits::TASKS_MAX`] with a name.
    pub tasks: Vec<TaskFigures>,
}

/// The traffic of [`crate::limits::TRAFFIC_SAMPLE_MS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficSample {
    /// The start of the period.
    pub at_ms: u64,
    /// Messages that were accepted.
    pub sent: u32,
    /// Messages that were acknowledged.
    pub acknowledged: u32,
    /// Deliveries that were nacked or timed out.
    pub failed: u32,
}

/// A job that has died or left its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedJob {
    /// Its id.
    pub id: u64,
    /// Its task; empty if it has none, or if that is unknown.
    pub task: String,
    /// How it has ended.
    pub outcome: JobState,
    /// Its deliveries.
    pub attempts: u32,
    /// Milliseconds of the attempt that has ended it; nil if none has, or if that is unknown.
    pub duration_ms: Option<u32>,
    /// Its time in the queue, in milliseconds.
    pub age_ms: u64,
    /// When it has ended.
    pub ended_ms: u64,
}

/// What the jobs of one task have done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFigures {
    /// The task; empty for all other messages.
    pub task: String,
    /// Jobs that are done.
    pub done: u64,
    /// Attempts that have failed.
    pub failed: u64,
    /// Jobs that have died.
    pub dead: u64,
    /// Attempts whose duration is known.
    pub timed: u64,
    /// The sum of those durations, in milliseconds.
    pub total_ms: u64,
    /// The longest of them.
    pub longest_ms: u32,
}

/// What a person who watches a queue wants to know first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueHealth {
    /// Delayed messages that back off after a failed attempt.
    pub retrying: u64,
    /// Present while most attempts fail.
    pub failing: Option<Failing>,
    /// Present while one message fails again and again.
    pub looping: Option<Looping>,
    /// For how many milliseconds the queue has been paused; nil if it is not, or if that is unknown.
    pub paused_ms: Option<u64>,
    /// Milliseconds since the newest of its dead messages has died; nil if it has none.
    pub died_ms: Option<u64>,
    /// Its dead-letter queue; empty for none.
    pub dead_to: String,
}

/// More than half of a queue's last 64 attempts have failed, and at least five. That ends five minutes after the last
/// failure, unless messages are retrying.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failing {
    /// The attempts that have failed.
    pub failed: u64,
    /// All attempts that count.
    pub attempts: u64,
    /// Milliseconds since the failures began.
    pub for_ms: u64,
    /// The reason of the last failure.
    pub reason: String,
}

/// A message without a limit of attempts has failed at least five times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Looping {
    /// Its id.
    pub id: u64,
    /// Its failed attempts.
    pub attempts: u32,
    /// Its age in milliseconds.
    pub for_ms: u64,
    /// The reason of its last failure.
    pub reason: String,
}

impl ShowHistory {
    /// Asks for the jobs and tasks, or for the samples.
    pub fn new(queue: impl Into<String>, jobs: bool) -> Self {
        Self { queue: queue.into(), jobs }
    }
}

impl TaskFigures {
    /// Adds the figures of another partition.
    pub fn add(&mut self, other: &Self) {
        self.done += other.done;
        self.failed += other.failed;
        self.dead += other.dead;
        self.timed += other.timed;
        self.total_ms += other.total_ms;
        self.longest_ms = self.longest_ms.max(other.longest_ms);
    }

    /// The mean duration of an attempt, if any is known.
    pub fn mean_ms(&self) -> Option<u64> {
        self.total_ms.checked_div(self.timed)
    }
}

impl QueueHealth {
    /// Adds another queue. If both have an error, the older one stays.
    pub fn add(&mut self, other: &Self) {
        self.retrying += other.retrying;
        self.failing = self.failing.take().into_iter().chain(other.failing.clone()).max_by_key(|it| it.for_ms);
        self.looping = self.looping.take().into_iter().chain(other.looping.clone()).max_by_key(|it| it.for_ms);
        self.paused_ms = self.paused_ms.max(other.paused_ms);
        self.died_ms = self.died_ms.into_iter().chain(other.died_ms).min();
    }
}

impl std::fmt::Display for Failing {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { failed, attempts, reason, .. } = self;
        write!(formatter, "most attempts fail ({failed} of the last {attempts}), the last with: {reason}")
    }
}

impl std::fmt::Display for Looping {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self { id, attempts, reason, .. }, span) = (self, crate::words::span(self.for_ms));
        write!(formatter, "message {id} has failed {attempts} times in {span}, without a limit; the last: {reason}")
    }
}

specs! {
    // The name of a task is a part of a body.
    ShowHistory { queue, jobs } {
        check: [name("queue", queue)],
        needs: [On(if *jobs { QueueTake } else { QueueLook }, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
}
