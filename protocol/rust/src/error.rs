//! The errors of this crate, and JSON with those errors.

use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_protocol::ErrorCode;
use trine_protocol::queue::JobState;

use crate::finite;

/// Why a call has failed, or a worker has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request has failed, or was refused before it was sent. Its code says whether it may have taken effect.
    #[error(transparent)]
    Request(#[from] trine_protocol::Error),
    /// A value has no form in JSON, such as NaN, or JSON does not fit its type.
    #[error("cannot convert {what}: {cause}")]
    #[non_exhaustive]
    Json {
        /// Which value it is, such as "the result".
        what: &'static str,
        /// What serde says.
        cause: serde_json::Error,
    },
    /// The awaited job has ended without a result.
    #[error("the job has no result ({}): {reason}", state.name())]
    #[non_exhaustive]
    NoResult {
        /// Such as `Dead` or `Cancelled`. It is `Done` or `Gone` if the task keeps no result.
        state: JobState,
        /// The last failure of a dead job, or else what is known of the end.
        reason: String,
    },
    /// The handler has been told to stop, for this reason.
    #[error("{0}")]
    Stopped(String),
    /// Handlers that cannot be stopped have used up the worker, or have outlasted its drain. Only a new process helps.
    #[error("{handlers} handlers block their threads although they were stopped: restart the process")]
    #[non_exhaustive]
    Stuck {
        /// How many there are.
        handlers: usize,
    },
    /// The worker cannot start its thread, or listen for signals.
    #[error("the worker cannot run: {0}")]
    Io(#[from] std::io::Error),
    /// The database has not written to the outbox. This is the error of your driver, to which you can downcast it.
    #[error("cannot write to the outbox: {0}")]
    Outbox(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl Error {
    /// The code of a failed request.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Request(error) => Some(error.code),
            _ => None,
        }
    }

    pub(crate) fn invalid(why: impl Into<String>) -> Self {
        trine_protocol::Error::new(ErrorCode::InvalidArgument, why).into()
    }
}

pub(crate) fn to_json(what: &'static str, value: &(impl Serialize + ?Sized)) -> Result<String, Error> {
    let refused = |cause| Error::Json { what, cause };
    let json = serde_json::to_string(value).map_err(refused)?;
    // serde_json writes NaN and infinity as `null`, which would be read back as `None`.
    if json.contains("null") {
        finite::check(value).map_err(refused)?;
    }
    Ok(json)
}

/// A step or a signal without a value has an empty text, which counts as `null`.
pub(crate) fn from_json<T: DeserializeOwned>(what: &'static str, json: &[u8]) -> Result<T, Error> {
    let json = if json.is_empty() { b"null" } else { json };
    serde_json::from_slice(json).map_err(|cause| Error::Json { what, cause })
}
