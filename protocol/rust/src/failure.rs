//! What a handler returns in place of a result, and how an attempt ends.

use std::fmt;
use std::panic::Location;
use std::time::Duration;

use bytes::Bytes;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The error of a handler. `?` makes one from any error or text, and the job is then retried after its back-off.
///
/// Like `anyhow::Error`, this type does not implement `Error`, because that would rule the conversion out.
#[derive(Debug)]
pub struct Failure {
    kind: Kind,
    place: &'static Location<'static>,
}

#[derive(Debug)]
enum Kind {
    Retry(Cause),
    Reject(Cause),
    Snooze(Duration),
}

impl Failure {
    /// Makes the job dead at once, because no further attempt would help.
    #[track_caller]
    pub fn reject(cause: impl Into<Cause>) -> Self {
        Self { kind: Kind::Reject(cause.into()), place: Location::caller() }
    }

    /// Puts the job off for this time, without using an attempt.
    #[track_caller]
    pub fn snooze(delay: Duration) -> Self {
        Self { kind: Kind::Snooze(delay), place: Location::caller() }
    }
}

impl<E: Into<Cause>> From<E> for Failure {
    #[track_caller]
    fn from(cause: E) -> Self {
        Self { kind: Kind::Retry(cause.into()), place: Location::caller() }
    }
}

impl fmt::Display for Failure {
    /// Writes the error with its sources.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match &self.kind {
            Kind::Retry(cause) | Kind::Reject(cause) => cause,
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
    Failed(Fault),
    Rejected(Fault),
    Snoozed(Duration),
    /// No handler has begun, for this reason.
    Declined(String),
    /// No handler has begun, because the job must not run beside another one of this process.
    WaitsForSuspect,
}

#[derive(Debug)]
pub(crate) struct Fault {
    pub(crate) reason: String,
    /// Where in the source it happened, if that is known.
    pub(crate) place: Option<String>,
}

impl Fault {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), place: None }
    }

    pub(crate) fn traceback(&self) -> String {
        self.place.as_ref().map_or_else(String::new, |place| format!("{}\n\nat {place}", self.reason))
    }
}

impl Outcome {
    /// Returns the job to its queue at once, without using an attempt.
    pub(crate) const GIVEN_BACK: Self = Self::Snoozed(Duration::ZERO);
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Self {
        let fault = Fault { reason: failure.to_string(), place: Some(failure.place.to_string()) };
        match failure.kind {
            Kind::Retry(_) => Self::Failed(fault),
            Kind::Reject(_) => Self::Rejected(fault),
            Kind::Snooze(delay) => Self::Snoozed(delay),
        }
    }
}
