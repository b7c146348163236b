//! What a handler returns in place of a result, and how an attempt ends.

use std::fmt;
use std::panic::Location;
use std::time::Duration;

use bytes::Bytes;
use trine_protocol::client::lock::Lost;

use crate::error::Error;
use crate::retry::is_outage;

type Cause = Box<dyn std::error::Error + Send + Sync>;
/// None for the failure of a step in an earlier attempt.
type SourceLocation = Option<&'static Location<'static>>;

/// The error of a handler. `?` makes one from any error or text, and the job is then retried after its back-off.
/// If the error or one of its sources is that of a call in an outage of the worker's cluster, the retry uses no attempt.
///
/// Like `anyhow::Error`, this type does not implement `Error`, because that would rule the conversion out.
///
/// The job's reason is the error with its sources, and its traceback is the location of the `?`. A panic fails the
/// attempt in the same way, with its message and location. With `panic = "abort"`, the process ends instead.
#[derive(Debug)]
pub struct Failure {
    kind: Kind,
    location: SourceLocation,
}

#[derive(Debug)]
enum Kind {
    Retry(Cause),
    Reject(Cause),
    /// The last failure of a step, which another attempt of the job would only repeat.
    Exhausted(Cause),
    Snooze(Duration),
}

impl Failure {
    /// Makes the job dead at once, because no further attempt would help. Inside a step, fails that step for good.
    #[track_caller]
    pub fn reject(cause: impl Into<Cause>) -> Self {
        Self { kind: Kind::Reject(cause.into()), location: Some(Location::caller()) }
    }

    /// Puts the job off for this time, without using an attempt.
    #[track_caller]
    pub fn snooze(delay: Duration) -> Self {
        Self { kind: Kind::Snooze(delay), location: Some(Location::caller()) }
    }

    /// Whether [`Failure::reject`] has made it. For the error of a step, false means that its attempts are used up.
    pub fn is_rejection(&self) -> bool {
        matches!(self.kind, Kind::Reject(_))
    }

    pub(crate) fn of_step(message: String, is_rejection: bool, location: SourceLocation) -> Self {
        let kind = if is_rejection { Kind::Reject(message.into()) } else { Kind::Exhausted(message.into()) };
        Self { kind, location }
    }

    pub(crate) fn snooze_delay(&self) -> Option<Duration> {
        if let Kind::Snooze(delay) = self.kind { Some(delay) } else { None }
    }

    pub(crate) fn location(&self) -> SourceLocation {
        self.location
    }
}

impl<E: Into<Cause>> From<E> for Failure {
    #[track_caller]
    fn from(cause: E) -> Self {
        Self { kind: Kind::Retry(cause.into()), location: Some(Location::caller()) }
    }
}

impl fmt::Display for Failure {
    /// Writes the error with its sources.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match &self.kind {
            Kind::Retry(cause) | Kind::Reject(cause) | Kind::Exhausted(cause) => cause,
            Kind::Snooze(delay) => return write!(formatter, "snoozed for {delay:?}"),
        };
        write!(formatter, "{cause}")?;
        let mut sources = std::iter::successors(cause.source(), |source| source.source());
        sources.try_for_each(|source| write!(formatter, ": {source}"))
    }
}

/// How a delivery has ended, as the cluster is to learn it.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The handler succeeded. Holds its result if the worker has to store one.
    Done(Option<Bytes>),
    /// The handler succeeded, but its result cannot be stored, for this reason.
    Unstored(String),
    Failed(Fault),
    Rejected(Fault),
    /// The function of a step has failed, and runs again after this time. That uses none of the job's own attempts.
    RetriesStep(Fault, Duration),
    Snoozed(Duration),
    /// No handler has begun, for this reason.
    Declined(String),
    /// No handler has begun, because the job must not run beside another one of this process.
    WaitsForSuspect,
}

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) reason: String,
    /// Where in the source it happened, if that is known.
    pub(crate) location: Option<String>,
    /// The reason of the [`Error::NoResult`] among its sources. That of a call has the id of the called job.
    pub(crate) failed_job: Option<String>,
    /// It comes from a call that no node has served, or from a lock that was lost.
    pub(crate) is_unserved: bool,
}

impl Fault {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), location: None, failed_job: None, is_unserved: false }
    }

    pub(crate) fn traceback(&self) -> String {
        self.location.as_ref().map_or_else(String::new, |location| format!("{}\n\nat {location}", self.reason))
    }
}

impl Outcome {
    /// Returns the job to its queue at once, without using an attempt.
    pub(crate) const GIVEN_BACK: Self = Self::Snoozed(Duration::ZERO);
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Self {
        let fault = Fault { location: failure.location.map(Location::to_string), ..Fault::new(failure.to_string()) };
        match failure.kind {
            Kind::Retry(cause) => {
                Self::Failed(Fault { failed_job: failed_job(&*cause), is_unserved: is_unserved(&*cause), ..fault })
            }
            Kind::Reject(_) | Kind::Exhausted(_) => Self::Rejected(fault),
            Kind::Snooze(delay) => Self::Snoozed(delay),
        }
    }
}

fn is_unserved(error: &(dyn std::error::Error + 'static)) -> bool {
    let of_request = match error.downcast_ref() {
        Some(Error::Request(of_request)) => Some(of_request),
        _ => error.downcast_ref::<trine_protocol::Error>(),
    };
    // A lock is lost if no node renews it. Whether that was the cause shows only in the state of the cluster.
    of_request.is_some_and(is_outage) || error.is::<Lost>() || error.source().is_some_and(is_unserved)
}

fn failed_job(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    match error.downcast_ref() {
        Some(Error::NoResult { reason, .. }) => Some(reason.clone()),
        _ => failed_job(error.source()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_lock_may_be_due_to_an_outage() {
        let lost = Lost { lock: "report".into(), token: 7, why: "its lease may have expired".into() };
        assert!(matches!(Outcome::from(Failure::from(lost)), Outcome::Failed(Fault { is_unserved: true, .. })));
    }
}
