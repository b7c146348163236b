//! The threads that do a node's disk work: one for the log, one for the state store, and one that reads the state store
//! concurrently.
//!
//! ```text
//!   replicas --submit--> [queue] --round--> append, append, ..., one sync --> completed(group, sequence) --> replicas
//!                            |  ^
//!             snapshot       v  | installed
//!   replicas --submit--> [queue] --round--> checkpoints, installs, one sync --> Checkpointed; then disk space is freed
//!   replicas --fetch---> [queue] --------> reads --> Fetched
//! ```
//!
//! **A round of the log** takes the queued writes, appends them and syncs once; writes that arrive meanwhile go into
//! the next round. So the slower the disk, the more writes share a sync. Writes of one group stay in order. A round
//! takes at most 1 MiB of cache journal and 4 MiB of consensus data, so that votes and entries do not wait behind bulk
//! data and no sync takes too long. On a fast disk, the thread that submits the writes may run the rounds ([`Loans`]).
//! On a slow one, a round may wait briefly for the clients that the last one has answered (`delay`).
//!
//! **A snapshot inside a write** goes to the state store first. The write, and later writes of its group, wait until
//! the snapshot is durable there; other groups go on. If a crash comes in between, the next start finishes the work
//! ([`super::assemble()`]). The snapshot is queued at the state store when the write is submitted, so a checkpoint of
//! the same replica cannot overtake it.
//!
//! **A round of the state store** processes the queued jobs in order, syncs once, and then reports which checkpoints
//! are durable. A state that a follower needs as a snapshot is read a piece at a time, as jobs like all others
//! ([`Pieces`](super::Pieces)). If the follower needs it as a whole, a part is read in each round, and the later
//! checkpoints of its group wait for that. If the queue is empty after a round, the store frees disk space. Reads have
//! a thread of their own if the store supports concurrent reads ([`RecordReader`](super::RecordReader)), so a consumer
//! does not wait for a sync.
//!
//! # Invariants
//! - Nothing is reported before the sync that covers it has returned.
//! - A step for which the disk has no free space waits for it, and so does what follows it in its group. Checkpoints of
//!   other groups go on, because they may free space, and so do reads, unless they need a snapshot that waits. A piece
//!   of a snapshot waits only for a moment, and is then reported as `NoSpace`.
//! - The first other error ends the thread: it calls `fatal` once and reports nothing after that. A panic counts as an
//!   error.
//! - `stop` finishes the queued work before it ends the thread, except for reading states. Stop the log first, because
//!   it may wait for the state store.
//! - Callbacks must not block: a replica may be waiting for room in a queue here at that moment.
//!
//! # Caveats
//! - If a writer is dropped without `stop`, its thread waits for work until the process exits.
//! - Reads wait while a snapshot is being installed.
//! - While a group's state is read as a whole, its log is not compacted, and the store frees no disk space.
//! - The queue limits count writes, not bytes. The limit on a replica's uncommitted entries bounds the bytes.

mod delay;
mod inbox;
mod loan;
mod log;
mod reads;
mod state;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

pub use inbox::Stopped;
pub use loan::{Borrower, Loans, Written};
pub use log::{LogHandle, LogWriter};
pub use state::{StateHandle, StateWriter};

use super::StorageError;

/// Maximum number of writes queued for the log. A replica that waits for room can neither hand over the lead nor send
/// its clients elsewhere, so this is more than a node can submit in the second that it takes to notice a hanging disk.
pub const LOG_WAITING_MAX: usize = 131_072;
/// Maximum number of checkpoints and fetches queued for the state store.
pub const STATE_WAITING_MAX: usize = 1024;
/// Maximum bytes of consensus data in a round of the log, unless a single write is larger. Longer rounds would delay
/// votes.
pub const ROUND_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum bytes of cache journal in a round of the log, unless a single write is larger.
pub const ROUND_BULK_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of checkpoints, installs and fetches in a round of the state store.
pub const STATE_ROUND_MAX: usize = 64;

/// The stack of a thread that may run a node's tasks: as large as that of a main thread.
pub const STACK_BYTES: usize = 8 * 1024 * 1024;

/// Time between two attempts of a step for which the disk has no free space.
const SPACE_RETRY: Duration = Duration::from_millis(100);
/// How long a piece of a snapshot waits for free space. A checkpoint of another group may be about to free some, and a
/// snapshot that is given up begins again from its first byte.
const PIECE_PATIENCE_US: u64 = 2_000_000;

/// Reports a thread's error to `fatal`, and a panic too, because it is dropped by one.
struct Fatal {
    what: &'static str,
    fatal: SharedFatal,
}

/// The callback, shared by the threads. Only the first that fails calls it.
#[derive(Clone)]
struct SharedFatal(Arc<Mutex<Option<FatalCall>>>);

type FatalCall = Box<dyn FnOnce(StorageError) + Send>;

impl SharedFatal {
    fn new(fatal: impl FnOnce(StorageError) + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::new(fatal)))))
    }
}

impl Fatal {
    fn call(&mut self, error: StorageError) {
        let fatal = self.fatal.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(fatal) = fatal {
            fatal(error);
        }
    }
}

impl Drop for Fatal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let what = format!("the {} thread panicked", self.what);
            self.call(StorageError::Corrupt { what });
        }
    }
}

/// Starts a named thread.
fn spawn_thread<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>, StorageError> {
    let what = format!("start the thread {name}");
    std::thread::Builder::new()
        .name(name.to_owned())
        .stack_size(STACK_BYTES)
        .spawn(run)
        .map_err(|source| StorageError::Io { what, source })
}
