//! Sets the content of a data directory aside that turned out to be an old copy, and takes it back.
//!
//! A node on an old copy lacks what it has acknowledged since. So it starts empty, as one that lost its disk, and waits
//! to be admitted. The copy may be the newest data that is left, so only that of a node that has left is deleted.
//!
//! ```text
//!   <data>/identity, log, state, ...  ── set aside ──▶  <data>/old-copy-1/identity, log, state, ...
//!                                     ◀── taken back ──
//! ```
//! A `log` or `state` that is a mount point cannot be moved. Its content stays on its disk: `<data>/log/*` goes to
//! `<data>/log/old-copy-1/`.
//!
//! # Invariants
//! - A move that was begun is finished at the next start, from any point: the file `moving` says where to, and the
//!   identity moves last.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::StorageError;
use super::files::{LOST_AND_FOUND, create_directory, failed, read_if_exists, replace, sync_directory};
use super::identity::refused;

/// The file that exists while files are moved. On a mount point, the folder of what comes back.
pub(super) const MOVING: &str = "moving";
/// The start of the name of each folder with an old copy.
pub(super) const FOLDER: &str = "old-copy-";
/// A node's files, the identity last.
const CONTENT: [&str; 7] = ["founding", "lives", "log", "nodes", "peers", "state", "identity"];
/// Those that may be mount points.
const FOLDERS: [&str; 2] = ["log", "state"];
/// Most copies that one directory keeps.
const COPIES_MAX: u32 = 1_000;

/// A move in progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Moving {
    /// The folder of the old copy.
    folder: String,
    /// Whether the copy is taken back.
    back: bool,
    /// The cluster of the node.
    pub(super) cluster: Option<u64>,
    /// Whether the copy is deleted after the move.
    #[serde(default)]
    discard: bool,
}

/// Whether files are being moved, so that the directory may be incomplete.
pub(super) fn is_moving(path: &Path) -> bool {
    path.join(MOVING).exists()
}

fn copies(path: &Path) -> impl DoubleEndedIterator<Item = String> {
    let path = path.to_owned();
    (1..=COPIES_MAX).map(|number| format!("{FOLDER}{number}")).filter(move |name| path.join(name).exists())
}

/// Whether an old copy lies in the directory.
pub(super) fn has_copy(path: &Path) -> bool {
    copies(path).next().is_some()
}

/// The folder with the identity of a directory: while files are moved, that may be the folder of the old copy.
pub(super) fn identity_folder(path: &Path) -> Result<PathBuf, StorageError> {
    let copy = read(path)?.map(|moving| path.join(moving.folder));
    Ok(copy.filter(|copy| copy.join("identity").exists()).unwrap_or_else(|| path.to_owned()))
}

fn write(path: &Path, moving: &Moving) -> Result<(), StorageError> {
    replace(&path.join(MOVING), &serde_json::to_vec(moving).expect("names and numbers have a JSON form"))
}

/// Makes the next start set the content aside, and with `discard` delete it then. Returns the folder that it goes to.
pub(super) fn set_aside(path: &Path, cluster: Option<u64>, discard: bool) -> Result<PathBuf, StorageError> {
    if let Some(moving) = read(path).ok().flatten().filter(|moving| !moving.back && moving.discard == discard) {
        return Ok(path.join(moving.folder));
    }
    let is_taken =
        |name: &String| path.join(name).exists() || FOLDERS.iter().any(|folder| path.join(folder).join(name).exists());
    let free = (1..=COPIES_MAX).map(|number| format!("{FOLDER}{number}")).find(|name| !is_taken(name));
    let folder = free.ok_or_else(|| refused(path, &format!("it holds {COPIES_MAX} old copies; remove some")))?;
    write(path, &Moving { folder: folder.clone(), back: false, cluster, discard })?;
    Ok(path.join(folder))
}

/// Takes the newest copy back that was set aside, if there is one.
pub(super) fn take_back(path: &Path) -> Result<(), StorageError> {
    let moving = read(path)?.map(|moving| moving.folder);
    if let Some(folder) = moving.or_else(|| copies(path).next_back()) {
        write(path, &Moving { folder, back: true, cluster: None, discard: false })?;
    }
    finish(path).map(drop)
}

fn read(path: &Path) -> Result<Option<Moving>, StorageError> {
    let path = path.join(MOVING);
    let bad = |error: serde_json::Error| StorageError::Corrupt {
        what: format!("{} does not say what moves: {error}", path.display()),
    };
    read_if_exists(&path)?.map(|bytes| serde_json::from_slice(&bytes).map_err(bad)).transpose()
}

/// Finishes a move that was begun. If the content was set aside, the caller writes a new identity, and then calls
/// [`end`].
pub(super) fn finish(path: &Path) -> Result<Option<Moving>, StorageError> {
    let Some(moving) = read(path)? else { return Ok(None) };
    let folder = path.join(&moving.folder);
    if moving.back {
        if folder.exists() {
            move_back(path, &moving.folder)?;
            std::fs::remove_dir(&folder).map_err(failed("remove", &folder))?;
        }
        end(path)?;
        return Ok(None);
    }
    create_directory(&folder)?;
    // The identity moves last. If the copy has it, the move is done, and an identity in the data directory is a new
    // one.
    if !folder.join("identity").exists() {
        move_aside(path, &moving.folder)?;
    }
    Ok(Some(moving))
}

/// Notes that the move is complete.
pub(super) fn end(path: &Path) -> Result<(), StorageError> {
    let discarded = read(path)?.filter(|moving| moving.discard).map(|moving| path.join(moving.folder));
    let marker = path.join(MOVING);
    std::fs::remove_file(&marker).map_err(failed("remove", &marker))?;
    sync_directory(path)?;
    discarded.map_or(Ok(()), |copy| std::fs::remove_dir_all(&copy).map_err(failed("remove", &copy)))
}

/// Moves what a node keeps to the folder of the copy. Everything else stays, because a node may not be able to move it:
/// the root of a file system has a `lost+found`, for example.
pub(super) fn move_aside(path: &Path, copy: &str) -> Result<(), StorageError> {
    // No erasure would reach a copy of the history. The next start deletes what is left of it.
    let _ = std::fs::remove_dir_all(path.join(crate::history::FOLDER));
    let folder = path.join(copy);
    for name in CONTENT {
        let source = path.join(name);
        if !source.exists() {
            continue;
        }
        match std::fs::rename(&source, folder.join(name)) {
            // It is a mount point.
            Err(error) if error.kind() == ErrorKind::ResourceBusy => move_content(&source, &source.join(copy))?,
            moved => moved.map_err(failed("set aside", &source))?,
        }
        // Sync after each move, so that after a power cut a copy that has the identity has everything else too.
        sync_directory(&folder)?;
        sync_directory(path)?;
    }
    Ok(())
}

/// Moves what a node keeps back from the folder of the copy, and replaces what is there.
fn move_back(path: &Path, copy: &str) -> Result<(), StorageError> {
    let folder = path.join(copy);
    for name in CONTENT {
        let (source, target) = (folder.join(name), path.join(name));
        let (on_its_disk, coming) = (target.join(copy), target.join(MOVING));
        if on_its_disk.exists() || coming.exists() {
            // `target` is a mount point. Renaming the copy to `moving` records that `target` was cleared. So a start
            // after a crash does not clear it again, which would delete the files that have already come back.
            if !coming.exists() {
                clear(&target)?;
                std::fs::rename(&on_its_disk, &coming).map_err(failed("rename to", &coming))?;
                sync_directory(&target)?;
            }
            move_content(&coming, &target)?;
            std::fs::remove_dir(&coming).map_err(failed("remove", &coming))?;
        } else if source.exists() {
            if target.is_dir() {
                std::fs::remove_dir_all(&target).map_err(failed("remove", &target))?;
            }
            std::fs::rename(&source, &target).map_err(failed("rename to", &target))?;
        } else {
            continue;
        }
        sync_directory(path)?;
        sync_directory(&folder)?;
    }
    Ok(())
}

/// Moves what a node keeps in one folder to another one on the same disk.
fn move_content(from: &Path, to: &Path) -> Result<(), StorageError> {
    create_directory(to)?;
    for source in content(from)? {
        let target = to.join(source.file_name().expect("an entry has a name"));
        std::fs::rename(&source, &target).map_err(failed("rename to", &target))?;
    }
    sync_directory(to)?;
    sync_directory(from)
}

/// Removes what a node keeps in its data directory, and no copy that was set aside.
pub(super) fn remove_content(path: &Path) -> Result<(), StorageError> {
    for path in CONTENT.iter().rev().map(|name| path.join(name)).filter(|path| path.exists()) {
        if path.is_dir() { clear(&path)? } else { std::fs::remove_file(&path).map_err(failed("remove", &path))? }
    }
    sync_directory(path)
}

/// Removes what a node keeps in a folder, and neither the folder, which may be a mount point, nor an old copy in it.
pub(super) fn clear(folder: &Path) -> Result<(), StorageError> {
    for path in content(folder)? {
        let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        removed.map_err(failed("remove", &path))?;
    }
    Ok(())
}

/// A node's files in a folder, which may be the root of a file system.
fn content(folder: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(failed("list", folder))? {
        let path = entry.map_err(failed("list", folder))?.path();
        let is_kept = |name: &str| name != LOST_AND_FOUND && !name.starts_with(FOLDER);
        if path.file_name().is_some_and(|name| is_kept(&name.to_string_lossy())) {
            found.push(path);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The remains, after [`move_aside`], of a log that is a mount point, with the first segments of a new one.
    fn set_aside_on_its_disk(path: &Path) -> PathBuf {
        let log = path.join("log");
        fs::create_dir_all(log.join("lost+found")).unwrap();
        fs::create_dir(path.join("old-copy-1")).unwrap();
        for name in ["1.segment", "2.segment"] {
            fs::write(log.join(name), "old").unwrap();
        }
        move_content(&log, &log.join("old-copy-1")).unwrap();
        assert!(log.join("lost+found").exists() && !log.join("1.segment").exists());
        for name in ["1.segment", "3.segment"] {
            fs::write(log.join(name), "new").unwrap();
        }
        log
    }

    #[test]
    fn what_stayed_on_its_disk_comes_back_from_any_point() {
        for moved in [None, Some(0), Some(1), Some(2)] {
            let directory = tempfile::tempdir().unwrap();
            let log = set_aside_on_its_disk(directory.path());
            if let Some(moved) = moved {
                clear(&log).unwrap();
                fs::rename(log.join("old-copy-1"), log.join(MOVING)).unwrap();
                for name in ["1.segment", "2.segment"].into_iter().take(moved) {
                    fs::rename(log.join(MOVING).join(name), log.join(name)).unwrap();
                }
            }
            take_back(directory.path()).unwrap();
            for name in ["1.segment", "2.segment"] {
                assert_eq!(fs::read(log.join(name)).unwrap(), b"old", "{name}, {moved:?}");
            }
            assert!(!log.join("3.segment").exists() && !log.join(MOVING).exists() && log.join("lost+found").exists());
            assert!(!directory.path().join("old-copy-1").exists());
        }
    }

    #[test]
    fn a_copy_does_not_mix_with_an_older_one_on_another_disk() {
        let directory = tempfile::tempdir().unwrap();
        set_aside_on_its_disk(directory.path());
        fs::remove_dir(directory.path().join("old-copy-1")).unwrap();
        let folder = set_aside(directory.path(), None, false).unwrap();
        assert_eq!(folder, directory.path().join("old-copy-2"));
    }
}
