//! What keeps one bad job or one deploy from costing other jobs their attempts.

use serde::{Deserialize, Serialize};

use super::{BackOff, JobState, MessageState, Receipt};
use crate::spec::specs;

/// The attempts of a task if neither the task, nor its message, nor its queue has a limit.
pub const ATTEMPTS_DEFAULT: u32 = 10;

/// The back-off of a task if neither the task, nor its message, nor its queue has one.
pub const BACK_OFF_DEFAULT: BackOff = BackOff::Exponential { first_ms: 1_000, max_ms: 600_000, jitter_percent: 20 };

/// For how long declines in a row can delay a message without using attempts: 24 hours. That outlasts a deploy that is
/// rolled back in the evening and repeated the next morning.
pub const DECLINES_FREE_MS: u64 = 86_400_000;

/// The reason of the [`super::Nack`] by which a node returns the deliveries of a subscriber that is gone. The
/// subscriber may have crashed, so the queue takes it as a timeout.
pub const CONNECTION_ENDED: &str = "the consumer's connection ended";

/// How likely it is that a message crashes its consumer. A crash shows as a timeout of all the consumer's deliveries,
/// or as the end of a subscriber's connection, which counts the same. Only deliveries to a consumer with a name count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Suspicion {
    /// Its last delivery has not timed out.
    #[default]
    None,
    /// Its last delivery has timed out. Usually a machine has failed, so such messages may run side by side.
    TimedOut,
    /// Its last two deliveries have timed out, or the last one has and only one attempt is left.
    Suspect,
}

impl Suspicion {
    /// Whether both messages have timed out, and one is a suspect. A consumer must not hold both if one of them is in its
    /// last attempt.
    pub fn conflicts_with(self, other: Self) -> bool {
        self.max(other) == Self::Suspect && self.min(other) != Self::None
    }
}

/// Returns a delivery for which no handler has begun, for example because the worker does not know its task. The
/// message moves behind the ready ones. For 1 second to 1 minute, it is hidden from the consumers that have declined a
/// message for the same reason; from all if this one has no name. The delivery does not count as an attempt, unless
/// declines in a row have delayed it for 24 hours. Then it is dead after its maximum of deliveries, or after 10 if it
/// has none.
///
/// Errors: those of [`super::Extend`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Decline {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// Why no handler has begun, in the same words for all jobs with that cause. The node cuts it to
    /// [`crate::limits::REASON_BYTES_MAX`] bytes.
    pub reason: String,
    /// The worker could run the job, but must keep it apart from another one: see [`Suspicion`]. Such a decline is no
    /// failure, and never counts as an attempt.
    #[serde(default)]
    pub waits_for_suspect: bool,
}

impl Decline {
    /// Declines this delivery.
    pub fn new(queue: impl Into<String>, receipt: Receipt, reason: impl Into<String>) -> Self {
        Self { queue: queue.into(), receipt, reason: reason.into(), waits_for_suspect: false }
    }

    /// Sets the field of this name.
    #[must_use]
    pub fn waits_for_suspect(self, waits_for_suspect: bool) -> Self {
        Self { waits_for_suspect, ..self }
    }
}

/// Answer to [`Decline`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Declined {
    /// The state of the message now: ready, delayed or dead. Also dead if its time to live is over and it was dropped.
    pub state: MessageState,
    /// Milliseconds until this consumer may get the message again.
    pub delay_ms: u32,
    /// Whether the delivery has counted as an attempt.
    pub counted: bool,
}

/// Returns the states of several jobs of one queue, which is much cheaper than a [`super::ShowJob`] for each.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowJobs {
    /// Name of the queue.
    pub queue: String,
    /// 1 to [`crate::limits::BATCH_MAX`].
    pub ids: Vec<u64>,
    /// As in [`super::ShowJob::as_consumer`].
    #[serde(default)]
    pub as_consumer: bool,
}

impl ShowJobs {
    /// Asks for these jobs, with the permission `queue:look`.
    pub fn new(queue: impl Into<String>, ids: Vec<u64>) -> Self {
        Self { queue: queue.into(), ids, as_consumer: false }
    }
}

/// Answer to [`ShowJobs`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobsShown {
    /// One for each id, in the order of the request.
    pub jobs: Vec<JobBrief>,
}

/// One job in [`JobsShown`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobBrief {
    /// Its state. A job that has moved to another queue is `Removed`.
    pub state: JobState,
    /// Whether its deliveries have timed out. `None` once the running one has lasted long enough to clear it.
    pub suspicion: Suspicion,
    /// It is dead, and its caller has gone on without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub given_up: bool,
}

impl Declined {
    /// The answer with these fields.
    pub fn new(state: MessageState, delay_ms: u32, counted: bool) -> Self {
        Self { state, delay_ms, counted }
    }
}

impl JobsShown {
    /// The answer for these jobs.
    pub fn new(jobs: Vec<JobBrief>) -> Self {
        Self { jobs }
    }
}

impl JobBrief {
    /// A job in this state.
    pub fn new(state: JobState, suspicion: Suspicion) -> Self {
        Self { state, suspicion, given_up: false }
    }
}

specs! {
    Decline { queue, receipt, reason, waits_for_suspect } {
        check: [name("queue", queue), at_most("reason", reason.len(), REASON_BYTES_MAX)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { settles: Settles::One(*receipt), ..Effect::NONE },
    }
    ShowJobs { queue, ids, as_consumer } {
        check: [name("queue", queue), count("ids", ids, 1, BATCH_MAX as usize)],
        needs: [On(if *as_consumer { QueueTake } else { QueueLook }, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
}
