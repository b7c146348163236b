//! The only place in this crate that reads a clock.

use std::time::Duration;

use tokio::time::Instant;

#[expect(clippy::disallowed_methods, reason = "the one place of the worker that reads the clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Rounds up, because 0 often means "no limit" on the wire.
pub(crate) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
