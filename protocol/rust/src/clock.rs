//! The only place in this crate that reads a clock.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

#[expect(clippy::disallowed_methods, reason = "the one place of the worker that reads the clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Rounds up, because 0 often means "no limit" on the wire.
pub(crate) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Milliseconds since 1970, or 0 for an earlier time.
pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    ms(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}
