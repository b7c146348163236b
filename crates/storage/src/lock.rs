//! Locks files against other processes.
//!
//! Network file systems have rules of their own, which hold here everywhere, so that a test on a local disk finds what
//! would fail on NFS: it locks a file only for a process that may write to it.

use std::fs::File;
use std::io;

use rustix::fs::{FlockOperation, OFlags, fcntl_getfl, flock};
use rustix::io::Errno;

/// Locks a file for the owner of this handle, until it is closed. Returns whether it could, or with `wait`, waits for
/// it.
///
/// # Errors
/// If the handle cannot write, or if the file system has no locks.
pub fn lock_file(file: &File, wait: bool) -> io::Result<bool> {
    if fcntl_getfl(file)?.intersection(OFlags::RWMODE) == OFlags::RDONLY {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "only a file that is open for writing can be locked"));
    }
    let operation = if wait { FlockOperation::LockExclusive } else { FlockOperation::NonBlockingLockExclusive };
    match flock(file, operation) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => {
            Err(io::Error::new(io::ErrorKind::Unsupported, NO_LOCKS))
        }
        Err(errno) => Err(errno.into()),
    }
}

/// A locked file that is unlocked when it is dropped. Closing alone is not enough: a child that another thread starts
/// just then has a copy of the handle for a moment, and the lock with it.
#[derive(Debug)]
pub(crate) struct Locked(pub(crate) File);

impl Drop for Locked {
    fn drop(&mut self) {
        // If this fails, the lock ends with the last handle.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

const NO_LOCKS: &str = "this file system has no file locks, without which two processes could write to the same data; use \
                        a local disk, or mount NFS with version 4 or with a running lock manager";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_handle_does_not_keep_the_lock() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let locked = Locked(file.reopen().unwrap());
        assert!(lock_file(&locked.0, false).unwrap());
        let _copy = locked.0.try_clone().unwrap();
        drop(locked);
        assert!(lock_file(file.as_file(), false).unwrap());
    }

    #[test]
    fn a_lock_is_exclusive_and_needs_write_permission() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lock");
        let first = File::create(&path).unwrap();
        assert!(lock_file(&first, false).unwrap());
        let second = File::options().read(true).write(true).open(&path).unwrap();
        assert!(!lock_file(&second, false).unwrap());
        drop(first);
        assert!(lock_file(&second, true).unwrap());
        let error = lock_file(&File::open(&path).unwrap(), false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
