//! The syncs of a node's storage. On macOS, `fsync` leaves the data in the disk's cache, so the standard library calls
//! `fcntl(F_FULLFSYNC)` for both kinds.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

static ARE_SKIPPED: AtomicBool = AtomicBool::new(false);

/// Gives up durability for the rest of this process. Only for data that ends with the process.
pub fn skip_syncs() {
    ARE_SKIPPED.store(true, Ordering::Relaxed);
}

pub(crate) fn are_skipped() -> bool {
    ARE_SKIPPED.load(Ordering::Relaxed)
}

/// Makes a file's data and metadata durable, or a directory's names.
pub fn sync_all(file: &File) -> io::Result<()> {
    if are_skipped() { Ok(()) } else { file.sync_all() }
}

/// Makes a file's data durable.
pub fn sync_data(file: &File) -> io::Result<()> {
    if are_skipped() { Ok(()) } else { file.sync_data() }
}
