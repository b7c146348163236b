//! What the attempts of one worker share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use trine_protocol::client::Client;
use trine_protocol::placement::partition;

use crate::steps::StepCache;

pub(crate) struct Host {
    /// The worker's own client. Use it only on `runtime`.
    pub(crate) client: Client,
    /// That of the worker's own thread, which no handler can block.
    pub(crate) runtime: Handle,
    /// Cancelled when the worker takes no more jobs.
    pub(crate) stopping: CancellationToken,
    /// By the name of each queue that the worker serves.
    pub(crate) loads: BTreeMap<String, Arc<Load>>,
    pub(crate) step_cache: StepCache,
}

/// The use of one queue's slots.
#[derive(Default)]
pub(crate) struct Load {
    pub(crate) concurrency: usize,
    /// The jobs that have no outcome yet.
    pub(crate) running: AtomicUsize,
    /// The slots of handlers that block a thread although they were stopped.
    pub(crate) stuck: AtomicUsize,
}

impl Host {
    /// Whether a job may keep its slot while it waits briefly for a job that it has called in this queue. It may not if
    /// that would delay a drain, or if the called job may need that very slot.
    pub(crate) fn may_wait_for(&self, queue: &str) -> bool {
        let whole = partition(queue).map_or(queue, |(whole, _)| whole);
        let has_free_slot = |load: &Arc<Load>| load.running.load(Relaxed) + load.stuck.load(Relaxed) < load.concurrency;
        !self.stopping.is_cancelled() && self.loads.get(queue).or(self.loads.get(whole)).is_none_or(has_free_slot)
    }
}
