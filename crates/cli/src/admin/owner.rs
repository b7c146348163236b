//! Gives what root writes in a data directory to the directory's owner, so that the node's user can open it.
//!
//! # Invariants
//! - Only files of root change their owner, and only under the names that Trine uses.
//! - The owner can put links into its directory. None of them wins it a file from elsewhere: each file is opened
//!   through the handle of its folder, and one with a second name stays as it is.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, openat};
use rustix::io::Errno;
use trine_storage::{DataDirectory, Recovery};

use super::up;
use crate::terminal::print_error;

/// Gives the files away when it is dropped, so also after a command that failed.
pub(crate) struct Owner {
    uid: u32,
    gid: u32,
    /// The data directory, or the nearest directory above it if it does not exist yet.
    folder: PathBuf,
    /// The folder in it that the command creates.
    created: Option<PathBuf>,
}

impl Owner {
    /// The owner of the directory of a node or of `trine up`, or of the directory in which it will be created. None
    /// unless root works for another user.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let path = std::path::absolute(path).ok().filter(|_| rustix::process::geteuid().is_root())?;
        let folder = path.ancestors().find(|above| above.exists())?;
        let created = path.strip_prefix(folder).ok()?.iter().next().map(PathBuf::from);
        // The files of a node show its user. The root of a volume often belongs to another one.
        let shown = [path.join("identity"), path.join("cluster"), path.join("lock"), folder.to_owned()];
        let owner = shown.iter().find_map(|path| path.metadata().ok()).filter(|owner| owner.uid() != 0)?;
        Some(Self { uid: owner.uid(), gid: owner.gid(), folder: folder.to_owned(), created })
    }

    fn give_below(&self, folder: &File, is_meant: &dyn Fn(&OsStr) -> bool) -> io::Result<()> {
        for entry in Dir::read_from(folder)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if is_meant(name) && ![".", "..", "lost+found"].iter().any(|other| name == *other) {
                self.give(folder, name)?;
            }
        }
        Ok(())
    }

    fn give(&self, folder: &File, name: &OsStr) -> io::Result<()> {
        let open =
            |flags| openat(folder, name, flags | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).map(File::from);
        let file = match open(OFlags::NOFOLLOW | OFlags::NONBLOCK) {
            // `log` and `state` may be links to folders of the owner on other disks.
            Err(Errno::LOOP) => match open(OFlags::DIRECTORY) {
                Ok(linked) if (name == "log" || name == "state") && linked.metadata()?.uid() == self.uid => linked,
                _ => return Ok(()),
            },
            opened => opened?,
        };
        let found = file.metadata()?;
        if found.is_dir() {
            self.give_below(&file, &|_| true)?;
        }
        if found.uid() == 0 && (found.is_dir() || (found.is_file() && found.nlink() == 1)) {
            fchown(&file, Some(self.uid), Some(self.gid))?;
            file.sync_all()?;
        }
        Ok(())
    }
}

/// Says how a node can get what root has restored, if the directory is meant for a group.
pub(crate) fn advise(path: &Path) {
    let is_for_group = path.metadata().is_ok_and(|folder| folder.uid() == 0 && folder.gid() != 0);
    if is_for_group && rustix::process::geteuid().is_root() && Owner::of(path).is_none() {
        let path = path.display();
        print_error(&format!("only root can open the files: if the node has another user, run `chown -R USER {path}`"));
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let is_ours = |name: &str| DataDirectory::has_name(name) || Recovery::writes(name) || up::is_ours(name);
        let is_meant = |name: &OsStr| match &self.created {
            Some(created) => name == created,
            None => name.to_str().is_some_and(is_ours),
        };
        if let Err(error) = File::open(&self.folder).and_then(|folder| self.give_below(&folder, &is_meant)) {
            let (Self { uid, gid, .. }, folder) = (&*self, self.folder.display());
            print_error(&format!("files of root stay in {folder}: {error}; give them to {uid}:{gid} with chown"));
        }
    }
}
