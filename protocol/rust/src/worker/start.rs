//! Settles whether a spawned handler starts. It may wait long for a thread, if other handlers block them all.

use std::future::pending;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::Notify;

use crate::timer::RunTimer;

/// The first call of [`Start::begin`] or [`Start::prevent`] decides, so a job that was given back never runs here.
#[derive(Default)]
pub(super) struct Start {
    is_allowed: OnceLock<bool>,
    begun: Notify,
}

impl Start {
    /// For the first poll of the handler. Returns whether it may run.
    pub(super) fn begin(&self) -> bool {
        let is_allowed = *self.is_allowed.get_or_init(|| true);
        self.begun.notify_one();
        is_allowed
    }

    /// Returns whether the handler will never run. Otherwise it has begun already.
    pub(super) fn prevent(&self) -> bool {
        !*self.is_allowed.get_or_init(|| false)
    }

    /// Completes when a run has taken this long. The first one counts from the handler's first poll.
    pub(super) async fn elapsed(&self, timer: &RunTimer, limit: Option<Duration>) -> Duration {
        let Some(limit) = limit else { return pending().await };
        self.begun.notified().await;
        timer.elapsed(limit).await;
        limit
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::timeout;

    use super::*;
    use crate::clock;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_counts_from_the_start_of_the_handler() {
        const LIMIT: Duration = Duration::from_secs(60);
        let (start, timer) = (Start::default(), RunTimer::default());
        let mut elapsed = pin!(start.elapsed(&timer, Some(LIMIT)));
        assert!(timeout(LIMIT * 10, &mut elapsed).await.is_err(), "the wait for a thread has counted");

        assert!(start.begin());
        let began = clock::now();
        elapsed.await;
        assert_eq!(clock::now() - began, LIMIT);
    }
}
