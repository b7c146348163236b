//! The directory that the log's segments lie in, reduced to the few operations that durability depends on.
//!
//! [`Folder`] is a directory of the operating system. The simulator's counterpart keeps bytes in memory and loses what
//! no sync has covered. The log's code is the same on both, so the simulator tests the code that runs in production.

use std::fmt::Debug;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use trine_platform::{sync_all, sync_data, write_in_place};

use crate::StorageError;
use crate::files::{create_directory, failed, names_in, preallocate, sync_directory};

/// A directory. Files are addressed by their names in it.
pub trait Medium: Debug {
    /// An open file in the directory.
    type File: MediumFile;

    /// The path of the directory, for messages.
    fn path(&self) -> &Path;

    /// Lists the names of all files.
    ///
    /// # Errors
    /// If the disk fails.
    fn names(&self) -> Result<Vec<String>, StorageError>;

    /// Reads up to `bytes` bytes of a file from `offset` on; fewer if the file ends before.
    ///
    /// # Errors
    /// If the disk fails.
    fn read_at(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError>;

    /// Returns the length of a file in bytes.
    ///
    /// # Errors
    /// If the disk fails.
    fn length(&self, name: &str) -> Result<u64, StorageError>;

    /// Reads a whole file.
    ///
    /// # Errors
    /// If the disk fails.
    fn read(&self, name: &str) -> Result<Vec<u8>, StorageError>;

    /// Bytes that are free on the disk; None if that is unknown.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Creates a file of `bytes` zeros whose blocks are allocated durably. Its name is not durable yet.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn allocate(&self, name: &str, bytes: u64) -> Result<Self::File, StorageError>;

    /// Opens an existing file.
    ///
    /// # Errors
    /// If the disk fails.
    fn open(&self, name: &str) -> Result<Self::File, StorageError>;

    /// Renames a file.
    ///
    /// # Errors
    /// If the disk fails.
    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError>;

    /// Removes a file.
    ///
    /// # Errors
    /// If the disk fails.
    fn remove(&self, name: &str) -> Result<(), StorageError>;

    /// Makes the creation, renaming and removal of files durable.
    ///
    /// # Errors
    /// If the disk fails.
    fn sync_names(&self) -> Result<(), StorageError>;
}

/// An open file.
pub trait MediumFile: Debug {
    /// Writes all bytes at an offset.
    ///
    /// # Errors
    /// If the disk fails.
    fn write_at(&self, bytes: &[u8], offset: u64) -> std::io::Result<()>;

    /// Makes all written data durable.
    ///
    /// # Errors
    /// If the disk fails. The data may be lost even if a second call succeeds.
    fn sync_bytes(&self) -> std::io::Result<()>;

    /// Sets the length of the file, and makes the length and all data durable.
    ///
    /// # Errors
    /// If the disk fails.
    fn sync_length(&self, bytes: u64) -> std::io::Result<()>;
}

/// A directory of the operating system.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
}

impl Folder {
    /// Opens the directory, and creates it if it is missing.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        create_directory(path)?;
        write_in_place(path);
        Ok(Self::at(path))
    }

    /// The directory as it is. One that is missing has no files.
    pub(crate) fn at(path: &Path) -> Self {
        Self { path: path.to_owned() }
    }
}

impl Medium for Folder {
    type File = File;

    fn path(&self) -> &Path {
        &self.path
    }

    fn names(&self) -> Result<Vec<String>, StorageError> {
        names_in(&self.path)
    }

    fn read_at(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError> {
        let path = self.path.join(name);
        let file = File::open(&path).map_err(failed("open", &path))?;
        let mut data = vec![0; bytes];
        let mut filled = 0;
        while filled < bytes {
            match file.read_at(&mut data[filled..], offset + filled as u64).map_err(failed("read", &path))? {
                0 => break,
                count => filled += count,
            }
        }
        data.truncate(filled);
        Ok(data)
    }

    fn length(&self, name: &str) -> Result<u64, StorageError> {
        let path = self.path.join(name);
        Ok(std::fs::metadata(&path).map_err(failed("read metadata of", &path))?.len())
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, StorageError> {
        let path = self.path.join(name);
        std::fs::read(&path).map_err(failed("read", &path))
    }

    fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.path).ok()?;
        // Some network file systems have no size.
        (disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn allocate(&self, name: &str, bytes: u64) -> Result<File, StorageError> {
        preallocate(&self.path.join(name), bytes)
    }

    fn open(&self, name: &str) -> Result<File, StorageError> {
        let path = self.path.join(name);
        File::options().read(true).write(true).open(&path).map_err(failed("open", &path))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError> {
        let path = self.path.join(to);
        std::fs::rename(self.path.join(from), &path).map_err(failed("rename to", &path))
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        let path = self.path.join(name);
        std::fs::remove_file(&path).map_err(failed("remove", &path))
    }

    fn sync_names(&self) -> Result<(), StorageError> {
        sync_directory(&self.path)
    }
}

impl MediumFile for File {
    fn write_at(&self, bytes: &[u8], offset: u64) -> std::io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync_bytes(&self) -> std::io::Result<()> {
        sync_data(self)
    }

    fn sync_length(&self, bytes: u64) -> std::io::Result<()> {
        self.set_len(bytes).and_then(|()| sync_all(self))
    }
}
