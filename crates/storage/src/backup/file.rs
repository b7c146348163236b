//! Writes a backup under a temporary name, and gives it its own name only when it is complete.
//!
//! A backup has the data of all clients. From its first byte on, it is as private as the file that it replaces. A new
//! one is for its owner and its group alone.
//!
//! # Invariants
//! - The temporary file is always a new one: somebody may hold open what a killed backup has left.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use crate::lock::lock_file;

/// The mode of a new file, less the umask.
const NEW_MODE: u32 = 0o660;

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
        if !force && fs::symlink_metadata(path).is_ok() {
            let what = format!("{} exists already; use --force to replace it", path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, what));
        }
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(".partial");
        let partial = path.with_file_name(name);
        if let Ok(left) = fs::symlink_metadata(&partial) {
            let _locked = left.is_file().then(|| claim(&partial, File::options().write(true))).transpose()?;
            fs::remove_file(&partial)?;
        }
        let replaced = fs::metadata(path).ok();
        let mode = if replaced.is_some() { 0o600 } else { NEW_MODE };
        let file = claim(&partial, File::options().read(true).write(true).create_new(true).mode(mode))?;
        let new = Self { path: path.to_owned(), partial, kept: false };
        match replaced {
            // The target of a link may owe its privacy to its own directory.
            Some(_) if path.is_symlink() => give_to_owner(&file, new.folder()),
            Some(replaced) => copy_access(path, &replaced, &file),
            None => give_to_owner(&file, new.folder()),
        }
        Ok((new, file))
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

/// Opens and locks a temporary file, unless another backup has it or has just removed it.
fn claim(partial: &Path, options: &fs::OpenOptions) -> io::Result<File> {
    let file = options.open(partial)?;
    let inode = file.metadata()?.ino();
    if lock_file(&file, false)? && fs::symlink_metadata(partial).is_ok_and(|named| named.ino() == inode) {
        return Ok(file);
    }
    Err(io::Error::new(io::ErrorKind::ResourceBusy, format!("another backup is writing {}", partial.display())))
}

/// One run by root must not lock the directory's owner out. Other users cannot give a file away, and keep theirs.
pub fn give_to_owner(new: &File, folder: &Path) {
    let _ = folder.metadata().and_then(|owner| fchown(new, Some(owner.uid()), Some(owner.gid())));
}

/// Gives a private file the owner, the group, the access control list and the mode of the file at `path`. If a step
/// fails, the file stays private: the same mode would let in other users than before.
fn copy_access(path: &Path, old: &Metadata, new: &File) {
    let copy = || -> io::Result<()> {
        fchown(new, Some(old.uid()), Some(old.gid())).or_else(|_| fchown(new, None, Some(old.gid())))?;
        trine_platform::copy_access_list(path, new)?;
        new.set_permissions(Permissions::from_mode(old.mode() & 0o777))
    };
    let _ = copy();
}

impl Drop for Partial {
    fn drop(&mut self) {
        if !self.kept {
            // If this fails, the name still shows that the backup is incomplete.
            let _ = fs::remove_file(&self.partial);
        }
    }
}
