//! Keeps a job that may have crashed a worker apart from the jobs that another crash would harm most: those that have
//! timed out too, and those in their last attempt.
//!
//! The cluster sees only one queue or partition at a time, and may not know a task's limit on attempts. A crash ends
//! the whole process, so all its workers share one list of such jobs.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};
use trine_protocol::client::Client;
use trine_protocol::operations;
use trine_protocol::queue::{QueueReceipt, Suspicion};

/// A job that may crash the process waits this long, so that the declines of its neighbours reach the cluster first.
const PAUSE: Duration = Duration::from_millis(250);
/// How long a suspect waits for the last attempts that are running. No other last attempt can start meanwhile, so one
/// that never ends must not be waited for.
const LAST_ATTEMPTS_WAIT: Duration = Duration::from_secs(30);
/// How often the node is asked whether it has cleared a suspect that keeps slots idle.
const ASK_EVERY: Duration = Duration::from_secs(1);

static PROCESS: LazyLock<Mutex<Process>> = LazyLock::new(Mutex::default);

/// One lock covers a check and the entry after it, so that exactly one passes of two jobs that arrive together.
#[derive(Default)]
struct Process {
    suspected: Vec<Arc<SuspectedJob>>,
    /// Has a token for each running job that is in its last attempt and under no suspicion, and for the report of
    /// each job that was admitted or declined here.
    last_attempts: TaskTracker,
}

fn process() -> MutexGuard<'static, Process> {
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Process {
    fn check_apart(&self, suspicion: Suspicion) -> Result<(), Conflicts> {
        let conflicting = self.suspected.iter().filter(|other| other.suspicion.conflicts_with(suspicion));
        let conflicting: Vec<_> = conflicting.cloned().collect();
        if conflicting.is_empty() { Ok(()) } else { Err(Conflicts(conflicting)) }
    }
}

pub(super) struct SuspectedJob {
    /// That of the job's own worker, because another worker may serve another cluster.
    client: Client,
    delivery: QueueReceipt,
    suspicion: Suspicion,
    /// Cancelled when the job has ended, or the node has cleared it.
    over: CancellationToken,
    /// Of all who wait for that, only the holder of this lock asks the node.
    asking: tokio::sync::Mutex<()>,
}

impl SuspectedJob {
    pub(super) fn new(client: Client, delivery: QueueReceipt, suspicion: Suspicion) -> Self {
        Self { client, delivery, suspicion, over: CancellationToken::new(), asking: tokio::sync::Mutex::default() }
    }

    /// The node clears a job that has run long enough or is over. Without an answer, the job stays suspected.
    async fn forget_if_cleared(self: &Arc<Self>) {
        if matches!(operations::suspicion(&self.client, &self.delivery).await, Ok(Suspicion::None)) {
            self.forget();
        }
    }

    fn forget(self: &Arc<Self>) {
        process().suspected.retain(|other| !Arc::ptr_eq(other, self));
        self.over.cancel();
    }
}

/// The jobs of this process that keep another one from starting.
pub(super) struct Conflicts(Vec<Arc<SuspectedJob>>);

impl Conflicts {
    /// Completes when each has ended or is cleared.
    pub(super) async fn until_over(self) {
        for job in self.0 {
            let keep_asking = async {
                let _turn = job.asking.lock().await;
                loop {
                    sleep(ASK_EVERY).await;
                    job.forget_if_cleared().await;
                }
            };
            job.over.run_until_cancelled(keep_asking).await;
        }
    }
}

/// Counts a job as running in this process until it is dropped.
pub(super) enum Admitted {
    Suspected(Arc<SuspectedJob>),
    WaitedFor { _token: TaskTrackerToken },
}

impl Admitted {
    /// For a job of which only the report remains. That lets the node deliver the next suspect, which must not be
    /// declined because of this job. But it has to wait for the report, which a crash would lose.
    pub(super) fn for_report() -> Self {
        Self::WaitedFor { _token: process().last_attempts.token() }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if let Self::Suspected(job) = self {
            job.forget();
        }
    }
}

/// Calls `enter`, unless a job with this suspicion conflicts with one that its node still suspects.
async fn enter_if_apart(
    suspicion: Suspicion,
    enter: impl FnOnce(&mut Process) -> Admitted,
) -> Result<Admitted, Conflicts> {
    let first_check = process().check_apart(suspicion);
    if let Err(Conflicts(jobs)) = first_check {
        for job in jobs {
            // Boxed, because every job would otherwise carry the room for the request.
            Box::pin(job.forget_if_cleared()).await;
        }
    }
    let mut process = process();
    process.check_apart(suspicion)?;
    Ok(enter(&mut process))
}

/// Admits the last attempt of a job that is under no suspicion, unless the process holds a suspect.
pub(super) async fn admit_last_attempt() -> Result<Admitted, Conflicts> {
    let enter = |process: &mut Process| Admitted::WaitedFor { _token: process.last_attempts.token() };
    // It has to avoid the same jobs as one that has timed out.
    enter_if_apart(Suspicion::TimedOut, enter).await
}

/// Admits a job under suspicion, and returns when it may start. None if it conflicts with another one.
pub(super) async fn admit(job: SuspectedJob) -> Option<Admitted> {
    let suspicion = job.suspicion;
    let enter = |process: &mut Process| {
        let job = Arc::new(job);
        process.suspected.push(job.clone());
        Admitted::Suspected(job)
    };
    let admitted = enter_if_apart(suspicion, enter).await.ok()?;
    if suspicion == Suspicion::Suspect {
        wait_for_last_attempts().await;
    }
    sleep(PAUSE).await;
    Some(admitted)
}

async fn wait_for_last_attempts() {
    let running = process().last_attempts.clone();
    // Only a closed tracker reports that it is empty. It still hands out tokens.
    running.close();
    if timeout(LAST_ATTEMPTS_WAIT, running.wait()).await.is_err() {
        // Later suspects do not wait for the same jobs again.
        process().last_attempts = TaskTracker::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[tokio::test(start_paused = true)]
    async fn a_last_attempt_that_never_ends_is_waited_for_only_once() {
        let _endless = admit_last_attempt().await;
        let began = clock::now();
        for _suspect in 0..3 {
            wait_for_last_attempts().await;
            assert_eq!(clock::now() - began, LAST_ATTEMPTS_WAIT);
        }
    }
}
