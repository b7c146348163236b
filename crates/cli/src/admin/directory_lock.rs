//! Waits for the previous process of a directory, if that process is about to exit.
//!
//! A process holds a lock (`flock`) on a file in its directory until it exits: a node on `lock` in its data directory,
//! and `trine up` on `cluster`. While it stops, it also locks the directory itself, which shows others that waiting is
//! worthwhile. The kernel releases both locks, however the process exits, so nothing has to be written or cleaned up.
//!
//! A killed process cannot take the second lock. It is gone in a moment, so every command waits that long.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tokio::time::{sleep, timeout};
use trine_runtime::process::STOP_MAX;

/// Longest wait for a process that is stopping: a node's longest shutdown, and a moment for its process to exit.
pub(crate) const STOPPING_MAX: Duration = STOP_MAX.saturating_add(Duration::from_secs(1));
/// Longest wait for a process that may have been killed.
const KILLED_MAX: Duration = Duration::from_secs(2);
/// Pause between two probes of a lock. The kernel reports a release only to a process that takes the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Attempts to lock a directory that others probe.
const TRIES_MAX: usize = 100;

/// A directory, and the file in it that its process locks.
#[derive(Clone, Debug)]
pub struct DirectoryLock {
    directory: PathBuf,
    file: &'static str,
}

impl DirectoryLock {
    /// The data directory of a node.
    pub fn node(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), file: "lock" }
    }

    /// The directory of a cluster of `trine up`.
    pub(crate) fn cluster(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), file: "cluster" }
    }

    /// A directory in which `trine recover` works.
    pub(crate) fn recovery(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), file: trine_storage::Recovery::BACKUP }
    }

    pub fn is_held(&self) -> bool {
        is_locked(&self.directory.join(self.file))
    }

    /// Returns when the lock is released, or when its holder does not seem to stop. Calls `say` before a long wait.
    pub async fn wait(&self, say: impl FnOnce(&str)) {
        if timeout(KILLED_MAX, self.released()).await.is_ok() || !is_locked(&self.directory) {
            return;
        }
        say(&format!("waiting for the process that still uses {}: it is stopping", self.directory.display()));
        drop(timeout(STOPPING_MAX, self.released()).await);
    }

    /// Returns when the lock is released.
    pub(crate) async fn released(&self) {
        while self.is_held() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits until all these locks are released, for processes that are certain to exit.
pub(crate) async fn wait_for_all(directories: &[DirectoryLock]) {
    let released = async {
        for directory in directories {
            directory.released().await;
        }
    };
    drop(timeout(STOPPING_MAX, released).await);
}

/// Waits briefly until `are_free` is true of some ports: a killed process keeps them a little longer.
pub async fn wait_for_ports(are_free: impl Fn() -> bool) {
    let free = async {
        while !are_free() {
            sleep(POLL_INTERVAL).await;
        }
    };
    drop(timeout(KILLED_MAX, free).await);
}

/// Marks a directory as about to be released, until the returned file is dropped.
pub fn stopping(directory: &Path) -> Option<File> {
    let directory = File::open(directory).ok()?;
    // A process that probes the lock holds it for an instant.
    for _ in 0..TRIES_MAX {
        if flock(&directory, FlockOperation::NonBlockingLockExclusive).is_ok() {
            return Some(directory);
        }
        std::thread::yield_now();
    }
    None
}

/// Whether another process has locked a file or directory. A missing one is not locked.
fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A node that uses a directory, as far as others can see.
    fn used(directory: &Path) -> File {
        let file = File::create(directory.join("lock")).unwrap();
        flock(&file, FlockOperation::NonBlockingLockExclusive).unwrap();
        file
    }

    #[tokio::test]
    async fn a_process_that_is_stopping_is_waited_for_and_named() {
        let temp = tempfile::tempdir().unwrap();
        let directory = DirectoryLock::node(temp.path());
        assert!(!directory.is_held());
        let process = Cell::new(Some((used(temp.path()), stopping(temp.path()).unwrap())));
        assert!(directory.is_held());
        // The process exits only after the wait was announced.
        let say = |line: &str| {
            assert!(line.contains("is stopping"), "{line}");
            process.take();
        };
        directory.wait(say).await;
        assert!(process.take().is_none() && !directory.is_held());
    }

    #[tokio::test]
    async fn a_process_that_goes_on_is_not_waited_for() {
        let temp = tempfile::tempdir().unwrap();
        let _process = used(temp.path());
        let directory = DirectoryLock::node(temp.path());
        let waited = timeout(KILLED_MAX * 5, directory.wait(|line| panic!("{line}"))).await;
        assert!(waited.is_ok() && directory.is_held());
    }
}
