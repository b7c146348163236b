//! Writes a backup under a temporary name, and gives it its own name only when it is complete.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::lock::lock_file;

/// A backup that is being written. It is removed if it is dropped before [`Partial::keep`].
#[derive(Debug)]
pub struct Partial {
    path: PathBuf,
    partial: PathBuf,
    kept: bool,
}

impl Partial {
    /// Creates `FILE.partial`. Fails if FILE exists, unless `force` is set.
    ///
    /// # Errors
    /// `AlreadyExists`, or any disk error.
    pub fn create(path: &Path, force: bool) -> io::Result<(Self, File)> {
        Self::open(path, force, File::options().create(true).truncate(false))
    }

    /// Creates a `FILE.partial` that must not exist, with these permissions less the umask.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_new(path: &Path, mode: u32) -> io::Result<(Self, File)> {
        Self::open(path, true, File::options().create_new(true).mode(mode))
    }

    fn open(path: &Path, force: bool, options: &mut fs::OpenOptions) -> io::Result<(Self, File)> {
        if !force && fs::symlink_metadata(path).is_ok() {
            let what = format!("{} exists already; use --force to replace it", path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, what));
        }
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(".partial");
        let partial = path.with_file_name(name);
        let file = options.read(true).write(true).open(&partial)?;
        if !lock_file(&file, false)? {
            let what = format!("another backup is writing {}", partial.display());
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, what));
        }
        file.set_len(0)?;
        Ok((Self { path: path.to_owned(), partial, kept: false }, file))
    }

    /// The directory of the file.
    pub fn folder(&self) -> &Path {
        self.path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    /// Changes the name that the file gets, within its directory.
    pub fn named(mut self, path: &Path) -> Self {
        self.path = path.to_owned();
        self
    }

    /// Gives the file its name, durably. Without `force`, a file that was created in the meantime is not replaced.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep(mut self, file: &File, force: bool) -> io::Result<()> {
        file.sync_all()?;
        // Unlike a rename, a hard link never replaces an existing file. Not every file system supports links.
        let linked = if force { None } else { Some(fs::hard_link(&self.partial, &self.path)) };
        match linked {
            Some(Ok(())) => fs::remove_file(&self.partial)?,
            Some(Err(error)) if fs::symlink_metadata(&self.path).is_ok() => return Err(error),
            _ => fs::rename(&self.partial, &self.path)?,
        }
        self.kept = true;
        File::open(self.folder())?.sync_all()
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if !self.kept {
            // If this fails, the name still shows that the backup is incomplete.
            let _ = fs::remove_file(&self.partial);
        }
    }
}
