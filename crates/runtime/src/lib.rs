//! What the tasks of a node run on: tokio's runtime, the [`clock`] and the [`process`].

pub mod clock;
pub mod mutex;
pub mod process;

use std::io;
use std::time::Duration;

use tokio::runtime::Builder;

/// How long a process that is done waits for its threads. One may wait for a disk that hangs, or for a reader that has
/// stopped.
pub const SHUTDOWN_MAX: Duration = Duration::from_secs(1);

/// Runs a future to its end, with so many threads for the tasks that it spawns.
///
/// # Errors
/// If the operating system cannot start a thread or a timer.
pub fn block_on<F: Future>(threads: usize, future: F) -> io::Result<F::Output> {
    let mut builder = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let runtime = builder.worker_threads(threads).enable_all().build()?;
    let output = runtime.block_on(future);
    runtime.shutdown_timeout(SHUTDOWN_MAX);
    Ok(output)
}
