//! Leaves the data directories as they were found if a restore fails, so that the next attempt can use them.
//!
//! # Invariants
//! - Only a directory that was empty, or did not exist, is emptied.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use trine_replica::start::Bootstrap;
use trine_storage::{Claim, Restoring, StorageError, is_empty, names_in};

use crate::terminal::print_error;

/// While this file exists, no node starts from its directory.
const MARKER: &str = "restoring";

/// The directories that a restore has begun. Dropping this removes what was written there, unless they are kept.
#[derive(Default)]
pub(crate) struct NewDirectories(Vec<NewDirectory>);

struct NewDirectory {
    path: PathBuf,
    /// How many of the last parts of the path did not exist.
    parts_created: usize,
    /// The empty folders that it had, which may be disks of their own.
    folders: Vec<String>,
}

impl NewDirectories {
    /// As [`Restoring::begin`].
    pub(crate) fn begin(
        &mut self,
        path: &Path,
        claim: &Claim,
        bootstrap: &Bootstrap,
    ) -> Result<Restoring, StorageError> {
        let (was_empty, folders) = (is_empty(path)?, names_in(path)?);
        let is_missing = |part: &&Path| !part.as_os_str().is_empty() && !part.exists();
        let parts_created = path.ancestors().take_while(is_missing).count();
        let begun = Restoring::begin(path, claim, bootstrap);
        // If an empty directory is refused, another process has just taken it.
        if was_empty && !matches!(begun, Err(StorageError::Refused { .. })) {
            self.0.push(NewDirectory { path: path.to_owned(), parts_created, folders });
        }
        begun
    }

    /// The restore has succeeded.
    pub(crate) fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewDirectories {
    fn drop(&mut self) {
        // The first directory may have created the parent of the others.
        for directory in self.0.iter().rev() {
            if let Err(error) = directory.remove() {
                print_error(&format!("empty {} before the next restore: {error}", directory.path.display()));
            }
        }
    }
}

impl NewDirectory {
    fn remove(&self) -> io::Result<()> {
        // A node that was complete has no marker any more. A full disk must not keep its files from being removed.
        drop(fs::write(self.path.join(MARKER), ""));
        empty(&self.path, &self.folders)?;
        // Only an empty folder is removed, so this fails if somebody else has put a file there.
        self.path.ancestors().take(self.parts_created).for_each(|part| drop(fs::remove_dir(part)));
        Ok(())
    }
}

/// Removes what a directory contains. The folders with the names in `kept` stay, and are emptied.
fn empty(directory: &Path, kept: &[String]) -> io::Result<()> {
    let mut names = names_in(directory).map_err(io::Error::other)?;
    // The marker goes last, in case this process is killed meanwhile.
    names.sort_by_key(|name| name == MARKER);
    for name in names {
        let path = directory.join(&name);
        if kept.contains(&name) {
            empty(&path, &[])?;
        } else if path.is_dir() {
            fs::remove_dir_all(path)?;
        } else {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use trine_primitives::ids::NodeId;

    use super::*;

    #[test]
    fn a_failed_restore_leaves_each_directory_as_it_was() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for made in ["disks/log", "disks/state/lost+found", "used/other"] {
            fs::create_dir_all(path(made)).unwrap();
        }
        let claim = Claim { node: NodeId::numbered(1), cluster: Some(7), groups: 1, joins: false };
        let bootstrap = Bootstrap::restored(trine_replica::Roster::default(), 0);
        let mut directories = NewDirectories::default();
        let mut begin = |name: &str| directories.begin(&path(name), &claim, &bootstrap);
        begin("new/node1/data").unwrap().finish().unwrap();
        begin("new/node2/data").unwrap();
        begin("disks").unwrap();
        begin("used").unwrap_err();
        assert!(path("disks").join(MARKER).exists());
        drop(directories);
        assert!(!path("new").exists() && is_empty(&path("disks")).unwrap());
        assert!(["disks/log", "disks/state/lost+found", "used/other"].iter().all(|kept| path(kept).exists()));
    }
}
