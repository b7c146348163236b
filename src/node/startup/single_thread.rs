//! Runs a node whose tasks share one thread. Between the tasks, that thread writes the log while the disk is fast.
//!
//! Whichever thread is in `block_on` of tokio's single-threaded runtime runs its tasks. The node's thread leaves
//! `block_on` for each round of the log. So if that round hangs, the log's thread can enter it, and the node still
//! answers, hands over its lead and obeys signals. See [`Loans`].
//!
//! The main thread only waits for the result, so that the process can end while a round hangs.

use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};

use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;
use trine_runtime::{SHUTDOWN_MAX, clock};
use trine_storage::writer::{Borrower, Loans, STACK_BYTES, Written};
use trine_telemetry::metrics;

/// For this long after a read of the cache, the node expects more.
const EXPECTS_READS_US: u64 = 1_000_000;

static LOANS: OnceLock<Arc<Loans>> = OnceLock::new();

/// The loans of the log, if the process's node runs in [`run`].
pub(crate) fn loans() -> Option<Arc<Loans>> {
    LOANS.get().cloned()
}

struct NodeThread {
    runtime: Weak<Runtime>,
    reads_seen: AtomicU64,
    expects_reads_until_us: AtomicU64,
}

impl Borrower for NodeThread {
    /// A cache hit takes a fraction of a sync, and must not wait for one.
    fn had_urgent_work(&self) -> bool {
        let (found, missing) = metrics::node().reads();
        let now_us = clock::mono_us();
        if self.reads_seen.swap(found + missing, Ordering::Relaxed) != found + missing {
            self.expects_reads_until_us.store(now_us + EXPECTS_READS_US, Ordering::Relaxed);
        }
        now_us < self.expects_reads_until_us.load(Ordering::Relaxed)
    }

    fn stand_in(&self, back: Pin<Box<dyn Future<Output = ()>>>) {
        if let Some(runtime) = self.runtime.upgrade() {
            runtime.block_on(back);
        }
    }
}

/// Runs the process's only node to its end.
///
/// # Errors
/// If the operating system cannot start a thread or a timer.
pub(crate) fn run<T: Send + 'static>(node: Pin<Box<dyn Future<Output = T> + Send>>) -> io::Result<T> {
    let runtime = Arc::new(Builder::new_current_thread().enable_all().build()?);
    let borrower = NodeThread {
        runtime: Arc::downgrade(&runtime),
        reads_seen: AtomicU64::new(0),
        expects_reads_until_us: AtomicU64::new(0),
    };
    let loans = LOANS.get_or_init(|| Loans::new(borrower, clock::mono_us));
    let handle = runtime.handle().clone();
    let node = handle.spawn(node);
    let stop = CancellationToken::new();
    let stop_on_drop = stop.clone().drop_guard();
    let (on_end, ended) = mpsc::channel::<()>();
    std::thread::Builder::new().name("trine-node".into()).stack_size(STACK_BYTES).spawn(move || {
        run_tasks_and_rounds(&runtime, loans, &stop);
        if let Some(runtime) = Arc::into_inner(runtime) {
            runtime.shutdown_timeout(SHUTDOWN_MAX);
        }
        drop(on_end);
    })?;
    // Unlike that of the runtime, the `block_on` of a handle runs no tasks.
    let result = handle.block_on(node).unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    drop(stop_on_drop);
    let _ = ended.recv_timeout(SHUTDOWN_MAX);
    Ok(result)
}

fn run_tasks_and_rounds(runtime: &Runtime, loans: &Loans, stop: &CancellationToken) {
    let mut stopping = pin!(stop.cancelled());
    let mut written: Option<Written> = None;
    while !stop.is_cancelled() {
        // The runtime polls this only after the tasks that are ready, so a leader has sent its entries before it syncs.
        runtime.block_on(async {
            if let Some(written) = written.take() {
                written.report();
            }
            tokio::select! {
                () = &mut stopping => {}
                () = loans.wanted() => {}
            }
        });
        written = loans.write();
    }
}
