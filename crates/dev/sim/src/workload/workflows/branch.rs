//! How far each step of an order is in one delivery.
//!
//! The simulator has no node that would execute a `CallJob`, so the worker sends the requests that it consists of.

use trine_protocol::queue::{CallBegun, JobPlace, StepEntry, StepLine, StepState};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Branch {
    New,
    /// An earlier delivery has begun its step, and this one has to take it again.
    Begun,
    /// A call has to send its job with this unique key, and may then wait so long for the result.
    Unsent {
        key: String,
        wait_ms: u32,
    },
    /// A map has to send its items from this position on.
    Opened {
        id: u64,
        next: u32,
    },
    /// A call has to note this job, and then to wait so long for the result.
    Unnoted {
        job: JobPlace,
        wait_ms: u32,
    },
    /// A call has to wait so long for the result of this job.
    Noted {
        job: JobPlace,
        wait_ms: u32,
    },
    /// A call has to name this job, so that the delivery can be suspended.
    Sent(JobPlace),
    Failed,
    Compensated,
    Retries,
    Waits,
    Ended,
}

impl Branch {
    pub(super) fn of(entry: &StepEntry) -> Self {
        match entry.step.state {
            _ if entry.handled => Self::Compensated,
            _ if entry.abandoned => Self::Ended,
            StepState::Done | StepState::TimedOut => Self::Ended,
            StepState::Failed => Self::Failed,
            StepState::Waiting if entry.awaited => Self::Waits,
            StepState::Waiting => Self::Begun,
        }
    }

    /// After the delivery has taken a step.
    pub(super) fn of_taken(step: &StepLine) -> Self {
        match step.state {
            StepState::Done | StepState::TimedOut => Self::Ended,
            StepState::Failed => Self::Failed,
            StepState::Waiting => Self::Waits,
        }
    }

    /// After the first request of a call.
    pub(super) fn of_call(CallBegun { step, is_sent, wait_ms, .. }: &CallBegun) -> Self {
        let wait_ms = *wait_ms;
        match step.job.clone() {
            _ if step.state != StepState::Waiting => Self::of_taken(step),
            None => Self::Unsent { key: step.unique.clone(), wait_ms },
            Some(job) if !is_sent => Self::Sent(job),
            Some(job) if wait_ms > 0 => Self::Noted { job, wait_ms },
            Some(_) => Self::Waits,
        }
    }
}
