//! The private copy of a database that a start examines.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use trine_platform::{exchange, file_in_memory, spare_directory, sync_all};

use crate::StorageError;
use crate::files::{failed, names_in, sync_directory};
use crate::log::{Folder, Medium as _};

use super::{SLED_SEGMENT_BYTES, database};

/// The start of the name of a copy.
const NAME: &str = "trine-examined-";
/// Free space for what a start writes to the copy.
const SPARE_BYTES: u64 = 2 * SLED_SEGMENT_BYTES as u64;

/// A folder that only this user can read. It is removed when this is dropped.
#[derive(Debug)]
pub(super) struct Copy {
    folder: TempDir,
    /// Whether all of it is in the folder of its store.
    pub(super) is_beside_original: bool,
    /// sled's file, if the folder has only a link to it.
    _in_memory: Option<File>,
}

impl Copy {
    /// Copies the database `original` of the store in `store`: to a disk that has free space, or else to memory.
    pub(super) fn of(store: &Path, original: &Path) -> Result<Self, StorageError> {
        database::check_blobs(original)?;
        database::wait_for_file(original)?;
        let paths = names_in(original)?.into_iter().map(|name| original.join(name));
        let files: Vec<PathBuf> = paths.filter(|path| path.is_file()).collect();
        let bytes: u64 = files.iter().filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum();
        let id = store.metadata().map_err(failed("read metadata of", store))?;
        let prefix = format!("{NAME}{}-{}-", id.dev(), id.ino());
        let (temporary, memory) = (std::env::temp_dir(), &*spare_directory());
        // A start may have been killed within `replace`.
        sync_directory(store)?;
        // The number of a device may change with a reboot. Only the other directories have copies of other stores.
        for (parent, own) in [(store, NAME), (&temporary, &prefix), (memory, &prefix)] {
            // The copy of a start that was killed only takes space, so a failure to remove it is harmless.
            for name in names_in(parent).unwrap_or_default().into_iter().filter(|name| name.starts_with(own)) {
                let _ = fs::remove_dir_all(parent.join(name));
            }
        }
        // Other processes use a disk too, so one on which the copy takes half of the free space at most comes first.
        for (parent, needed) in
            [2 * bytes, bytes].into_iter().flat_map(|needed| [(store, needed), (&*temporary, needed)])
        {
            if Folder::at(parent).free_bytes().is_some_and(|free| free < needed + SPARE_BYTES) {
                continue;
            }
            if let Ok(copy) = Self::make(parent, &prefix, &files, Medium::Disk) {
                return Ok(Self { is_beside_original: parent == store, ..copy });
            }
        }
        let in_memory = |parent| Self::make(parent, &prefix, &files, Medium::Memory);
        in_memory(memory).or_else(|_| in_memory(&temporary)).or_else(|_| in_memory(store)).map_err(|source| {
            let what = format!("copy {} for its check (TMPDIR may name a directory for that)", original.display());
            StorageError::Io { what, source }
        })
    }

    fn make(parent: &Path, prefix: &str, files: &[PathBuf], medium: Medium) -> io::Result<Self> {
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new().prefix(prefix).permissions(private).tempdir_in(parent)?;
        let mut in_memory = None;
        for file in files {
            let target = folder.path().join(file.file_name().expect("an entry has a name"));
            if medium == Medium::Memory && file.ends_with("db") {
                let (copy, path) = file_in_memory(NAME)?;
                io::copy(&mut File::open(file)?, in_memory.insert(copy))?;
                symlink(path, target)?;
            } else {
                fs::copy(file, target)?;
            }
        }
        Ok(Self { folder, is_beside_original: false, _in_memory: in_memory })
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Replaces the original in one durable step, and removes it. Returns false if the file system cannot
    /// exchange two folders.
    pub(super) fn replace(self, original: &Path) -> Result<bool, StorageError> {
        for file in names_in(self.path())?.into_iter().map(|name| self.path().join(name)) {
            File::open(&file).and_then(|open| sync_all(&open)).map_err(failed("sync", &file))?;
        }
        sync_directory(self.path())?;
        if !exchange(self.path(), original) {
            return Ok(false);
        }
        // The original must stay whole until the exchange is durable.
        let replaced = self.folder.keep();
        sync_directory(replaced.parent().expect("a copy is in a folder"))?;
        fs::remove_dir_all(&replaced).map_err(failed("remove", &replaced))?;
        Ok(true)
    }
}

/// Where sled's file goes. Its other files are small.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Medium {
    Disk,
    Memory,
}

#[cfg(test)]
mod tests {
    use super::database::Database;
    use super::*;

    #[test]
    fn a_copy_in_memory_has_the_records_and_takes_the_writes() {
        let store = tempfile::tempdir().unwrap();
        let original = Database::create(store.path(), 1 << 20).unwrap();
        original.tree.insert("key", "value").unwrap();
        original.sync().unwrap();
        let files = ["conf", "db"].map(|name| original.path.join(name));
        let before = fs::read(&files[1]).unwrap();
        let copy = Copy::make(store.path(), NAME, &files, Medium::Memory).unwrap();
        let examined = Database::open_as(copy.path(), &original.path, 1, 1 << 20).unwrap();
        drop(copy);
        assert_eq!(examined.tree.insert("key", "other").unwrap().unwrap(), "value");
        examined.sync().unwrap();
        assert!(fs::read(&files[1]).unwrap() == before);
    }
}
