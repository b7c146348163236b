//! Waiting for something that can be observed, with a deadline; and the only clock that tests read.

use std::time::{Duration, Instant};

/// The deadline for an event that must come. It only ends a test that would hang, and says nothing about speed.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// The tests' clock.
pub fn now() -> Instant {
    #[expect(clippy::disallowed_methods, reason = "a test of real processes measures real time")]
    Instant::now()
}

/// Calls `attempt` until it returns something.
///
/// # Panics
/// If that takes longer than `within`; the message names `what` was awaited.
pub async fn until<T>(what: &str, within: Duration, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let started = now();
    loop {
        if let Some(found) = attempt().await {
            return found;
        }
        assert!(started.elapsed() < within, "waited {within:?} for {what}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// The same for a test without an asynchronous runtime.
pub fn until_blocking<T>(what: &str, within: Duration, mut attempt: impl FnMut() -> Option<T>) -> T {
    let started = now();
    loop {
        if let Some(found) = attempt() {
            return found;
        }
        assert!(started.elapsed() < within, "waited {within:?} for {what}");
        std::thread::sleep(PAUSE);
    }
}
