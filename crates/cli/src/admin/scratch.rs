//! A temporary directory that does not stay for ever if its process is killed: the next one of its kind removes it.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use tempfile::{NamedTempFile, TempDir};
use trine_storage::lock_file;

/// The directory, which is removed when this is dropped.
pub struct Scratch {
    folder: TempDir,
    /// Shows other processes that the directory is in use.
    _lock: File,
}

impl Scratch {
    /// Makes a directory whose name begins with `prefix`, with a locked file of the name `lock`.
    pub fn new(prefix: &str, lock: &str) -> io::Result<Self> {
        remove_leftovers(prefix, lock);
        let folder = TempDir::with_prefix(prefix)?;
        // The file gets its name only once it is locked.
        let file = NamedTempFile::new_in(&folder)?;
        let wait = true;
        lock_file(file.as_file(), wait)?;
        Ok(Self { _lock: file.persist(folder.path().join(lock))?, folder })
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }
}

/// Removes the directories of processes that were killed, as far as this user may.
fn remove_leftovers(prefix: &str, lock: &str) {
    let entries = fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix)) {
        let lock = File::options().read(true).write(true).open(entry.path().join(lock));
        // A lock that is free shows that its process has ended.
        let wait = false;
        if lock.and_then(|lock| lock_file(&lock, wait)).unwrap_or(false) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
