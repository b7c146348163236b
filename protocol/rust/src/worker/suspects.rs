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
/// The longest that the slot of a declined last attempt stays empty. A long suspect must not stop a whole queue.
const SLOT_REST: Duration = Duration::from_secs(10);

static PROCESS: LazyLock<Mutex<Process>> = LazyLock::new(Mutex::default);

/// One lock covers a check and the entry after it, so that exactly one passes of two jobs that arrive together.
#[derive(Default)]
struct Process {
    suspected: Vec<Arc<SuspectedJob>>,
    /// Has a token for each last attempt that is not in `suspected`, and for the report of each job that was.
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
}

impl SuspectedJob {
    pub(super) fn new(client: Client, delivery: QueueReceipt, suspicion: Suspicion) -> Self {
        Self { client, delivery, suspicion, over: CancellationToken::new() }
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
    /// Completes when each has ended or is cleared, or else after [`SLOT_REST`].
    pub(super) async fn rest_slot(self) {
        let all_over = async {
            for job in self.0 {
                job.over.cancelled().await;
            }
        };
        let _ = timeout(SLOT_REST, all_over).await;
    }
}

/// Counts a job as running in this process until it is dropped.
pub(super) enum Admitted {
    Suspected(Arc<SuspectedJob>),
    WaitedFor { _token: TaskTrackerToken },
}

impl Admitted {
    /// Makes a suspect wait for this job, and keeps no job from being admitted.
    pub(super) fn waited_for() -> Self {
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
async fn enter_if_apart<T>(suspicion: Suspicion, enter: impl FnOnce(&mut Process) -> T) -> Result<T, Conflicts> {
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

/// Checks that the process holds no suspect. The caller must be [`Admitted::waited_for`] already, so that either it sees
/// a suspect, or that waits for it.
pub(super) async fn check_last_attempt() -> Result<(), Conflicts> {
    // It has to avoid the same jobs as one that has timed out.
    enter_if_apart(Suspicion::TimedOut, |_| ()).await
}

/// Admits a job under suspicion, and returns true when it may start. Returns false if it conflicts with another one.
///
/// It replaces `admitted` before it waits, or a last attempt would wait for itself.
pub(super) async fn admit(job: SuspectedJob, admitted: &mut Option<Admitted>) -> bool {
    let suspicion = job.suspicion;
    let enter = |process: &mut Process| {
        let job = Arc::new(job);
        process.suspected.push(job.clone());
        Admitted::Suspected(job)
    };
    let Ok(entered) = enter_if_apart(suspicion, enter).await else { return false };
    *admitted = Some(entered);
    sleep(PAUSE).await;
    if suspicion == Suspicion::Suspect {
        wait_for_last_attempts().await;
    }
    true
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
        let _endless = Admitted::waited_for();
        let began = clock::now();
        for _suspect in 0..3 {
            wait_for_last_attempts().await;
            assert_eq!(clock::now() - began, LAST_ATTEMPTS_WAIT);
        }
    }
}
