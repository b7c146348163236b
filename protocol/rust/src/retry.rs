//! Repeats a request through an outage that is longer than the client's deadline.

use std::time::Duration;

use tokio::time::sleep;
use trine_protocol::error::Outcome;
use trine_protocol::{Error, ErrorCode};

const PAUSE_MS_MIN: u32 = 100;

/// Repeats a request until it succeeds or is refused. The request must do no harm if it is executed twice.
pub(crate) async fn until_answered<T, F>(mut request: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match request().await {
            Err(error) if !is_refusal(&error) => sleep(pause_after(&error)).await,
            answer => return answer,
        }
    }
}

/// A node also cancels the wait of a process that was paused for long, and that request may be sent again.
pub(crate) fn is_refusal(error: &Error) -> bool {
    error.code.outcome() == Outcome::Refused && error.code != ErrorCode::WaitCancelled
}

/// Whether a request about a delivery was refused because that is over: the job has ended, or is another worker's.
pub(crate) fn is_void(error: &Error) -> bool {
    matches!(error.code, ErrorCode::NotInFlight | ErrorCode::StaleReceipt)
}

/// Whether a call has ended because no node has served it, or because its answer is lost.
pub(crate) fn is_outage(error: &Error) -> bool {
    matches!(
        error.code,
        ErrorCode::Unreachable
            | ErrorCode::NoLeader
            | ErrorCode::NotLeader
            | ErrorCode::NotReady
            | ErrorCode::BusLeaseLapsed
            | ErrorCode::ShuttingDown
            | ErrorCode::OutcomeUnknown
            | ErrorCode::DeadlineExceeded
    )
}

pub(crate) fn pause_after(error: &Error) -> Duration {
    Duration::from_millis(error.retry_after_ms.max(PAUSE_MS_MIN).into())
}
