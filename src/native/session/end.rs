//! The reasons for which a client's connection closes, and what the client is told.

use std::io;

use trine_gateway::connection_slots::Full;
use trine_gateway::log_limit;
use trine_protocol::{Error, ErrorCode};
use trine_telemetry::metrics::{self, Refused};

use crate::native::limits::{FRAME_BYTES_PER_SECOND_MIN, FRAME_SECONDS_FREE};
use crate::native::slot::too_many;
use crate::native::subscription::cut_off;

const LOG_TARGET: &str = "trine::api::native::session::end";

/// Why a connection closes.
#[derive(Debug)]
pub(super) enum End {
    /// The client closed it, or said goodbye.
    Client,
    /// The stream failed.
    Failed(io::Error),
    /// The client sent a malformed frame, or one that only nodes may send.
    Bad(Error),
    /// The client's credentials are revoked, or a permission for its copies.
    Revoked(Error),
    /// The client does not read, or is silent.
    Unresponsive,
    /// A frame comes too slowly.
    TooSlow,
    /// Another identity at the client's address has got its slot.
    Evicted,
    /// The node is shutting down.
    ShuttingDown,
    /// The node is cut off, and the client's subscriptions would get nothing here.
    CutOff,
}

impl End {
    /// Whether the client may still work on its deliveries.
    pub(super) fn leaves_client_working(&self) -> bool {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        match self {
            Self::Unresponsive | Self::TooSlow | Self::Evicted | Self::CutOff => true,
            // TCP keepalive has failed.
            Self::Failed(error) => matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable),
            Self::Client | Self::Bad(_) | Self::Revoked(_) | Self::ShuttingDown => false,
        }
    }

    /// Counts a refusal, and returns the reason that the client gets, if it can still read one.
    pub(super) fn goodbye(self) -> Option<Error> {
        Some(match self {
            Self::Revoked(error) => error,
            Self::Client => return None,
            Self::Failed(error) => {
                tracing::debug!(target: LOG_TARGET, %error, "a client's connection failed");
                return None;
            }
            Self::Evicted => {
                metrics::node().refuse(Refused::TooManyFromAddress);
                too_many(Full::Address)
            }
            Self::Bad(error) => {
                metrics::node().refuse(Refused::BadFrame);
                if let Some(suppressed) = log_limit::allow("bad frame") {
                    tracing::warn!(target: LOG_TARGET, %error, suppressed, "a client's connection was closed");
                }
                error
            }
            Self::Unresponsive => {
                metrics::node().refuse(Refused::Unresponsive);
                Error::new(ErrorCode::BadFrame, "the connection was silent, or took no answers, for too long")
            }
            Self::TooSlow => {
                metrics::node().refuse(Refused::TooSlow);
                let what = format!(
                    "a frame arrives too slowly: after {FRAME_SECONDS_FREE} s it must have {FRAME_BYTES_PER_SECOND_MIN} bytes per second"
                );
                Error::new(ErrorCode::BadFrame, what)
            }
            Self::ShuttingDown => Error::new(ErrorCode::ShuttingDown, "the node is shutting down"),
            Self::CutOff => cut_off(),
        })
    }
}
