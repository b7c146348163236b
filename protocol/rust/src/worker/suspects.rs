//! Keeps jobs apart that may have crashed a worker.
//!
//! The cluster does that only within one queue or partition, and may not know a task's limit on attempts. A crash ends
//! the whole process, so all its workers share one list of such jobs.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trine_protocol::client::Client;
use trine_protocol::operations;
use trine_protocol::queue::{QueueReceipt, ShowJobs, Suspicion};

static HELD: Mutex<Vec<Arc<SuspectedJob>>> = Mutex::new(Vec::new());

pub(super) struct SuspectedJob {
    /// That of the job's own worker, because another worker may serve another cluster.
    pub(super) client: Client,
    pub(super) delivery: QueueReceipt,
    pub(super) suspicion: Suspicion,
}

/// Counts a job as held until it is dropped.
pub(super) struct Held(Arc<SuspectedJob>);

/// Whether the node has cleared a held job, because it has run long enough or is over. Without an answer, it has not.
async fn is_cleared(job: &SuspectedJob) -> bool {
    let mut show = ShowJobs::new(&job.delivery.queue, vec![job.delivery.receipt.id]);
    show.as_consumer = true;
    let shown = operations::ask(&job.client, show).await;
    shown.is_ok_and(|shown| shown.jobs.iter().all(|job| job.suspicion == Suspicion::None))
}

/// Notes a job as held, unless it must not run beside one that the process holds already.
pub(super) async fn admit(job: SuspectedJob) -> Option<Held> {
    let conflicts = |other: &&Arc<SuspectedJob>| other.suspicion.conflicts_with(job.suspicion);
    let conflicting = Vec::from_iter(held().iter().filter(conflicts).cloned());
    for other in conflicting {
        if is_cleared(&other).await {
            forget(&other);
        }
    }
    // One lock covers the check and the entry, so that exactly one passes of two that arrive together.
    let mut held = held();
    if held.iter().any(|other| conflicts(&other)) {
        return None;
    }
    let job = Arc::new(job);
    held.push(job.clone());
    Some(Held(job))
}

fn held() -> MutexGuard<'static, Vec<Arc<SuspectedJob>>> {
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}

fn forget(job: &Arc<SuspectedJob>) {
    held().retain(|other| !Arc::ptr_eq(other, job));
}

impl Drop for Held {
    fn drop(&mut self) {
        forget(&self.0);
    }
}
