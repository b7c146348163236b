//! The timeout of a task applies to each run. A call ends a run, also if the worker waits for its result.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use trine_protocol::limits::CALL_WAIT_MS_MAX;

use crate::clock;

const CALL_WAIT_MAX: Duration = Duration::from_millis(CALL_WAIT_MS_MAX as u64);

#[derive(Default)]
pub(crate) struct RunTimer {
    /// When the present run begins, unless that is the handler's first one.
    restart: Mutex<Option<Instant>>,
    restarted: Notify,
}

/// Starts the next run when it is dropped.
pub(crate) struct Paused<'a>(&'a RunTimer);

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.0.restart_at(clock::now());
    }
}

impl RunTimer {
    /// Keeps the wait of a call from counting. If the node takes longer than any such wait, the rest does count.
    pub(crate) fn pause_for_call(&self) -> Paused<'_> {
        self.restart_at(clock::now() + CALL_WAIT_MAX);
        Paused(self)
    }

    fn restart(&self) -> MutexGuard<'_, Option<Instant>> {
        self.restart.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn restart_at(&self, time: Instant) {
        *self.restart() = Some(time);
        self.restarted.notify_one();
    }

    /// Completes when one run has taken this long. The first one begins now.
    pub(crate) async fn elapsed(&self, limit: Duration) {
        let mut left = limit;
        loop {
            tokio::select! {
                biased;
                () = self.restarted.notified() => {}
                () = sleep(left) => return,
            }
            let now = clock::now();
            let restart = self.restart().unwrap_or(now);
            // One of the two differences is 0.
            left = limit.saturating_add(restart - now).saturating_sub(now - restart);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(100);

    /// The time until the timeout of a handler that works for 90 ms, and then makes a call that takes this long.
    async fn time_with_call(call: Duration) -> Duration {
        let (timer, began) = (RunTimer::default(), clock::now());
        let handler = async {
            sleep(Duration::from_millis(90)).await;
            let _paused = timer.pause_for_call();
            sleep(call).await;
        };
        let timeout = async {
            timer.elapsed(LIMIT).await;
            clock::now() - began
        };
        tokio::join!(handler, timeout).1
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_starts_again_after_a_call_even_if_that_takes_longer_than_the_timeout() {
        assert_eq!(time_with_call(Duration::from_millis(5)).await.as_millis(), 90 + 5 + 100);
        assert_eq!(time_with_call(Duration::from_millis(700)).await.as_millis(), 90 + 700 + 100);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_without_an_answer_times_out() {
        assert_eq!(time_with_call(Duration::from_hours(1)).await.as_millis(), 90 + 1_000 + 100);
    }
}
