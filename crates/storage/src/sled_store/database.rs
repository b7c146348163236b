//! The sled databases of a store, each in a directory `sled-N`.
//!
//! A database is valid once its marker is durable. The newest valid one is in use, and a start removes all others.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use trine_platform::{sled_syncs_are_real, sync_all, sync_data, write_in_place};

use crate::StorageError;
use crate::files::{create_directory, failed, names_in, replace, sync_directory};
use crate::lock::{Locked, lock_file};

use super::{SLED_SEGMENT_BYTES, sled_failed};

/// The prefix of the name of a database's directory.
const NAME: &str = "sled-";
/// The file that marks a database as complete.
const MARKER: &str = "whole";

/// An open sled database.
#[derive(Debug)]
pub(super) struct Database {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    pub(super) tree: sled::Db,
    /// Our own descriptor of sled's file.
    file: File,
}

pub(super) fn directory(parent: &Path, number: u64) -> PathBuf {
    parent.join(format!("{NAME}{number}"))
}

/// The numbers of all databases in a directory.
pub(super) fn numbers(parent: &Path) -> Result<Vec<u64>, StorageError> {
    Ok(names_in(parent)?.iter().filter_map(|name| name.strip_prefix(NAME)?.parse().ok()).collect())
}

/// The number of the newest valid database.
pub(super) fn newest(parent: &Path) -> Result<u64, StorageError> {
    let whole = numbers(parent)?.into_iter().filter(|number| directory(parent, *number).join(MARKER).exists());
    whole.max().ok_or_else(|| StorageError::Corrupt {
        what: format!("{}: the state store is missing, as there is no file {NAME}*/{MARKER}", parent.display()),
    })
}

impl Database {
    /// Creates the first database of a store.
    pub(super) fn create(parent: &Path, cache_bytes: u64) -> Result<Self, StorageError> {
        create_directory(parent)?;
        write_in_place(parent);
        let database = Self::open(parent, 1, cache_bytes)?;
        database.sync()?;
        database.mark_whole(parent)?;
        Ok(database)
    }

    /// Opens a database, or creates it.
    pub(super) fn open(parent: &Path, number: u64, cache_bytes: u64) -> Result<Self, StorageError> {
        let path = directory(parent, number);
        create_directory(&path)?;
        Self::open_as(&path, &path, number, cache_bytes)
    }

    /// Opens the files in `folder`, which are those of the database in `path` or a copy of them.
    pub(super) fn open_as(folder: &Path, path: &Path, number: u64, cache_bytes: u64) -> Result<Self, StorageError> {
        prepare(folder)?;
        let config = sled::Config::new()
            .path(folder)
            .segment_size(SLED_SEGMENT_BYTES)
            .cache_capacity(cache_bytes)
            .flush_every_ms(None);
        let tree = config.open().map_err(sled_failed("open", path))?;
        let synced = |name: &str| {
            let file = folder.join(name);
            File::open(&file).and_then(|open| sync_all(&open).map(|()| open)).map_err(failed("sync", &file))
        };
        synced("conf")?;
        let file = synced("db")?;
        sync_directory(folder)?;
        Ok(Self { number, path: path.to_owned(), tree, file })
    }

    pub(super) fn apply(&self, batch: sled::Batch) -> Result<(), StorageError> {
        self.tree.apply_batch(batch).map_err(sled_failed("write", &self.path))
    }

    /// Makes all writes durable.
    pub(super) fn sync(&self) -> Result<(), StorageError> {
        let flushed_bytes = self.tree.flush().map_err(sled_failed("flush", &self.path))?;
        if flushed_bytes > 0 && !sled_syncs_are_real() {
            let what = "this program is linked so that sled's writes do not survive a power cut: build it with plain `cargo build`";
            return Err(StorageError::Refused { what: what.to_owned() });
        }
        sync_data(&self.file).map_err(failed("sync", &self.path.join("db")))?;
        check_blobs(&self.path)
    }

    pub(super) fn mark_whole(&self, parent: &Path) -> Result<(), StorageError> {
        replace(&self.path.join(MARKER), b"This database counts; see the one with the highest number.\n")?;
        sync_directory(parent)
    }

    /// The size of the database's file.
    pub(super) fn bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |metadata| metadata.len())
    }
}

/// Removes all databases but this valid one.
pub(super) fn leave_alone(parent: &Path, number: u64) -> Result<(), StorageError> {
    write_in_place(parent);
    // A process that was killed may have left the marker unsynced.
    sync_directory(&directory(parent, number))?;
    sync_directory(parent)?;
    numbers(parent)?.into_iter().filter(|other| *other != number).try_for_each(|other| remove(parent, other))
}

/// Removes a database, if it exists.
pub(super) fn remove(parent: &Path, number: u64) -> Result<(), StorageError> {
    let path = directory(parent, number);
    if !path.exists() {
        return Ok(());
    }
    std::fs::remove_dir_all(&path).map_err(failed("remove", &path))?;
    sync_directory(parent)
}

/// Finishes or removes the snapshot that sled was writing at a crash, and syncs what a killed process wrote.
///
/// sled would take a partial snapshot for its newest one, and would make a snapshot of unsynced data. It also erases
/// the segments that a new snapshot frees before that snapshot's final name is durable. So a whole snapshot has to
/// stay.
pub(super) fn prepare(path: &Path) -> Result<(), StorageError> {
    for name in names_in(path)?.iter().filter(|name| name.starts_with("snap.")) {
        let Some(finished) = name.strip_suffix(".generating") else { continue };
        let snapshot = path.join(name);
        let bytes = std::fs::read(&snapshot).map_err(failed("read", &snapshot))?;
        if is_whole_snapshot(&bytes) {
            File::open(&snapshot).and_then(|file| sync_all(&file)).map_err(failed("sync", &snapshot))?;
            std::fs::rename(&snapshot, path.join(finished)).map_err(failed("rename", &snapshot))?;
        } else {
            std::fs::remove_file(&snapshot).map_err(failed("remove", &snapshot))?;
        }
    }
    sync_directory(path)?;
    wait_for_file(path)?.map_or(Ok(()), |file| sync_data(&file.0).map_err(failed("sync", &path.join("db"))))
}

/// A snapshot ends with the length and the CRC-32 of its contents.
fn is_whole_snapshot(bytes: &[u8]) -> bool {
    bytes.split_last_chunk::<12>().is_some_and(|(contents, end)| {
        let (length, checksum) = (contents.len() as u64, crc32fast::hash(contents));
        length > 0 && end[..8] == length.to_le_bytes() && end[8..] == checksum.to_le_bytes()
    })
}

/// Waits until no sled uses the file of a database, and returns that file if it exists.
///
/// The data directory is locked, so sled's own lock can only be held by a store of this process that is being dropped.
/// Its threads release the lock a little later, which sled does not wait for.
pub(super) fn wait_for_file(path: &Path) -> Result<Option<Locked>, StorageError> {
    let database = path.join("db");
    let file = match File::options().read(true).write(true).open(&database) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed("open", &database))?,
    };
    lock_file(&file, true).map_err(failed("lock", &database))?;
    Ok(Some(Locked(file)))
}

/// Fails if sled has put a value into a file of its own. sled syncs none of these files, and hangs at the next open if
/// one is missing.
pub(super) fn check_blobs(path: &Path) -> Result<(), StorageError> {
    let blobs = path.join("blobs");
    names_in(&blobs)?.first().map_or(Ok(()), |name| {
        let what = format!("{}: sled put a value into a file that it never syncs", blobs.join(name).display());
        Err(StorageError::Corrupt { what })
    })
}
