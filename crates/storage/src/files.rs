//! The few file operations that durability depends on. Each returns an error that names the path.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use trine_platform::sync_all;

use super::{Draft, StorageError};

/// Converts an I/O error into a [`StorageError`] that names the operation and the path.
pub(super) fn failed(what: &str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let what = format!("{what} {}", path.display());
    move |source| StorageError::Io { what, source }
}

/// The folder that a new file system has in its root. It is not Trine's, and makes no directory a used one.
pub(super) const LOST_AND_FOUND: &str = "lost+found";

/// The names in a directory, without `lost+found`. A directory that does not exist has none.
///
/// # Errors
/// If the directory cannot be read.
pub fn names_in(path: &Path) -> Result<Vec<String>, StorageError> {
    let entries = match std::fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("list", path))?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>().map_err(failed("list", path))?;
    names.retain(|name| name != LOST_AND_FOUND);
    Ok(names)
}

/// Whether a directory holds no more than new file systems do. Its `log` and `state` may be disks of their own.
///
/// # Errors
/// If the directory cannot be read.
pub fn is_empty(path: &Path) -> Result<bool, StorageError> {
    for name in names_in(path)? {
        let folder = path.join(&name);
        if !["log", "state"].contains(&name.as_str()) || !folder.is_dir() || !names_in(&folder)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Creates the directory and its missing parents, and makes each new directory entry durable.
pub(super) fn create_directory(path: &Path) -> Result<(), StorageError> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    create_directory(parent)?;
    match std::fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => {
            return Err(failed("create", path)(error));
        }
        _ => {}
    }
    sync_directory(parent)
}

/// Makes the entries of a directory and of its ancestors durable, up to the root of the file system: the process that
/// created them may have been killed before it synced them.
///
/// # Errors
/// If the disk fails.
pub fn sync_ancestors(path: &Path) -> Result<(), StorageError> {
    let path = path.canonicalize().map_err(failed("resolve", path))?;
    let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).map_err(failed("read metadata of", path));
    let own = device(&path)?;
    for above in path.ancestors().skip(1) {
        if device(above)? != own {
            break;
        }
        match sync_directory(above) {
            // We cannot have created a directory that we may not read, so it existed before us.
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => break,
            synced => synced?,
        }
    }
    Ok(())
}

/// Makes the creation, renaming and removal of files in a directory durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), StorageError> {
    File::open(path).and_then(|directory| sync_all(&directory)).map_err(failed("sync directory", path))
}

/// Replaces a small file atomically: a reader finds the old bytes or the new ones, even after a power cut.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let temporary = path.with_extension("new");
    let draft = Draft::write(temporary.clone(), bytes).map_err(failed("write", &temporary))?;
    draft.replace(path).map(drop).map_err(failed("replace", path))
}

/// Reads a small file; None if it does not exist.
pub(super) fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("read", path)(error)),
    }
}

/// Creates a file of `bytes` zeros whose blocks are allocated, durably.
///
/// If the file system cannot allocate blocks without writing (NFS before 4.2), the zeros are written. If that fails,
/// nothing is left of the file, because a full disk would otherwise keep a part of it. ZFS accepts the call and
/// reserves nothing.
pub(super) fn preallocate(path: &Path, bytes: u64) -> Result<File, StorageError> {
    fill(path, bytes).inspect_err(|_| drop(std::fs::remove_file(path)))
}

fn fill(path: &Path, bytes: u64) -> Result<File, StorageError> {
    let options = OpenOptions::new().read(true).write(true).create(true).truncate(true).clone();
    let mut file = options.open(path).map_err(failed("create", path))?;
    let allocated = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes);
    match allocated {
        Ok(()) => {}
        Err(rustix::io::Errno::OPNOTSUPP) => {
            io::copy(&mut io::Read::take(io::repeat(0), bytes), &mut file).map_err(failed("fill", path))?;
        }
        Err(errno) => return Err(failed("allocate", path)(errno.into())),
    }
    sync_all(&file).map_err(failed("sync", path))?;
    Ok(file)
}
