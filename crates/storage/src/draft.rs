//! Replaces a file atomically: a reader finds the old bytes or the new ones.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use trine_platform::sync_all;

/// The next version of a file, under another name in the same directory.
#[derive(Debug)]
pub struct Draft {
    file: File,
    path: PathBuf,
}

impl Draft {
    /// Writes a draft, over one that a crash has left.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write(path: PathBuf, bytes: &[u8]) -> io::Result<Self> {
        Self::fill(File::create(&path)?, path, bytes)
    }

    /// Writes a draft of the file `target` that only its owner may use, with the permissions `mode`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write_private(target: &Path, mode: u32, bytes: &[u8]) -> io::Result<Self> {
        let path = target.with_file_name(format!(".draft-{}", std::process::id()));
        // A crashed process with the same id may have left one, which would keep its own permissions.
        discard(&path);
        Self::fill(OpenOptions::new().write(true).create_new(true).mode(mode).open(&path)?, path, bytes)
    }

    fn fill(mut file: File, path: PathBuf, bytes: &[u8]) -> io::Result<Self> {
        file.write_all(bytes).inspect_err(|_| discard(&path))?;
        Ok(Self { file, path })
    }

    /// The open file, to lock it before others can find it.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Puts the draft in the place of `target`, also through a power cut. Returns the open file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn replace(self, target: &Path) -> io::Result<File> {
        sync_all(&self.file).inspect_err(|_| discard(&self.path))?;
        let file = self.replace_without_sync(target)?;
        let directory = target.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        sync_all(&File::open(directory)?)?;
        Ok(file)
    }

    /// The same for a file that may be empty or old after a power cut.
    pub(crate) fn replace_without_sync(self, target: &Path) -> io::Result<File> {
        fs::rename(&self.path, target).inspect_err(|_| discard(&self.path))?;
        Ok(self.file)
    }
}

/// Removes a draft, which may hold a private key, if there is one.
fn discard(path: &Path) {
    drop(fs::remove_file(path));
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_file_is_old_until_its_draft_replaces_it() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("ca.pem");
        fs::write(&target, "old").unwrap();
        let left_by_crash = Draft::write_private(&target, 0o644, b"half").unwrap();
        drop(left_by_crash);

        let draft = Draft::write_private(&target, 0o600, b"new").unwrap();
        assert_eq!(fs::read_to_string(&target).unwrap(), "old");
        draft.replace(&target).unwrap();

        assert_eq!(fs::read_to_string(&target).unwrap(), "new");
        assert_eq!(target.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_draft_that_cannot_replace_its_file_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("node.key");
        fs::create_dir(&target).unwrap();

        Draft::write_private(&target, 0o600, b"key").unwrap().replace(&target).unwrap_err();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
