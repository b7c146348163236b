//! The data directory of a cluster on one machine: checks the directory, and locks it against other processes.
//!
//! A directory belongs to `trine up` if it holds the marker file `cluster` with the right first line. `trine up` writes
//! to such a directory, to an empty one, and to one that does not exist yet, and deletes nothing anywhere else.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use trine_storage::{DirectoryAccess, Draft, Recovery, is_empty, lock_file, names_in, restrict_permissions};

use super::NODES_MAX;
use super::plan::CERTIFICATES;
use crate::terminal::{Failure, print_error};

/// The marker file, and its name while it is being written.
const MARKER: &str = "cluster";
const MARKER_NEW: &str = "cluster.new";
/// The first line of the marker, with the version of its format.
const FIRST_LINE: &str = "trine cluster 1";

/// The content of the marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Marker {
    cluster_id: u64,
    nodes: u32,
    groups: u32,
}

/// A directory that passed the checks and is still unchanged.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// The marker that the directory has, or gets.
    marker: Marker,
    /// The locked marker file of an existing cluster.
    locked: Option<File>,
    /// Whether to delete the existing cluster.
    fresh: bool,
}

/// A directory that this process uses until this value is dropped.
#[derive(Debug)]
pub(super) struct OwnedDirectory {
    pub(super) cluster_id: u64,
    _locked: File,
}

impl Directory {
    /// Checks that the directory can be used for a cluster of this size, and changes nothing in it.
    ///
    /// # Errors
    /// One line with the reason and the remedy.
    pub(super) fn check(path: &Path, nodes: u32, groups: u32, fresh: bool) -> Result<Self, Failure> {
        let shown = path.display();
        let entries = names_in(path).map_err(|error| unusable(path, &error))?;
        Recovery::check_none(path)?;
        may_write(path)?;
        let marker = Marker { cluster_id: new_cluster_id()?, nodes, groups };
        if !entries.iter().any(|name| name == MARKER) {
            if entries.iter().any(|name| name != MARKER_NEW) {
                return Err(Failure::failed(format!(
                    "{shown} is not empty and holds no cluster of `trine up`; choose another --data-dir"
                )));
            }
            return Ok(Self { path: path.to_owned(), marker, locked: None, fresh: false });
        }
        let (existing, locked) = read(path)?;
        if fresh {
            if let Some(foreign) = entries.iter().find(|name| !is_ours(name)) {
                return Err(Failure::failed(format!(
                    "--fresh would delete {shown}/{foreign}, which `trine up` did not create; delete or move it yourself"
                )));
            }
            return Ok(Self { path: path.to_owned(), marker, locked: Some(locked), fresh: true });
        }
        for (what, had, asked) in [("nodes", existing.nodes, nodes), ("groups", existing.groups, groups)] {
            if had != asked {
                let way_out = format!("use --{what} {had}, --fresh, or another --data-dir");
                return Err(Failure::failed(format!(
                    "{shown} holds a cluster of {had} {what}, not {asked}; {way_out}"
                )));
            }
        }
        Ok(Self { path: path.to_owned(), marker: existing, locked: Some(locked), fresh: false })
    }

    /// Writes the marker if there is none yet. With `--fresh`, deletes the existing cluster first.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub(super) fn take(self) -> Result<OwnedDirectory, Failure> {
        let wrong = |error: std::io::Error| unusable(&self.path, &error);
        if self.fresh {
            self.empty().map_err(wrong)?;
        }
        let locked = match self.locked {
            Some(locked) if !self.fresh => locked,
            // With `--fresh`, the old marker stays locked until the new one is.
            _ => self.write().map_err(wrong)?,
        };
        if restrict_permissions(&self.path, is_ours) == DirectoryAccess::Open {
            let shown = self.path.display();
            print_error(&format!("other users of this machine can read {shown}, where the nodes keep data and logs"));
        }
        Ok(OwnedDirectory { cluster_id: self.marker.cluster_id, _locked: locked })
    }

    /// Deletes the directories of the nodes and the certificates. The marker stays until it is replaced, so that an
    /// interrupted `--fresh` can be repeated.
    fn empty(&self) -> std::io::Result<()> {
        let nodes = (1..=NODES_MAX).map(|number| format!("node{number}"));
        for name in nodes.chain([CERTIFICATES.to_owned()]) {
            match fs::remove_dir_all(self.path.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Writes the marker atomically, and locks it. Fails rather than waits if another process has the lock.
    fn write(&self) -> std::io::Result<File> {
        fs::create_dir_all(&self.path)?;
        let Marker { cluster_id, nodes, groups } = self.marker;
        let text = format!("{FIRST_LINE}\ncluster_id {cluster_id:016x}\nnodes {nodes}\ngroups {groups}\n");
        let draft = Draft::write(self.path.join(MARKER_NEW), text.as_bytes())?;
        if !lock_file(draft.file(), false)? {
            return Err(std::io::Error::new(ErrorKind::ResourceBusy, "another trine up is starting"));
        }
        draft.replace(&self.path.join(MARKER))
    }
}

/// Checks that a backup can be restored to a directory: it must be empty or not exist.
///
/// # Errors
/// One line with the reason.
pub(crate) fn may_restore(path: &Path) -> Result<(), Failure> {
    let empty = is_empty(path).map_err(|error| unusable(path, &error))?;
    may_write(path)?;
    match empty {
        true => Ok(()),
        false => Err(Failure::failed(format!("{} is not empty; a restore needs a new directory", path.display()))),
    }
}

/// Writes the marker after the directories of the nodes were restored. Without it, `trine up` rejects a directory whose
/// restore was interrupted.
///
/// # Errors
/// If the marker cannot be written.
pub(crate) fn mark_restored(path: &Path, cluster_id: u64, nodes: u8, groups: u32) -> Result<(), Failure> {
    let marker = Marker { cluster_id, nodes: nodes.into(), groups };
    let directory = Directory { path: path.to_owned(), marker, locked: None, fresh: false };
    directory.write().map(drop).map_err(|error| unusable(path, &error))
}

/// A cluster of `trine up` that does not run, and cannot start while this value lives.
pub(crate) struct StoppedCluster {
    pub(crate) cluster_id: u64,
    pub(crate) nodes: u8,
    _locked: File,
}

impl StoppedCluster {
    /// The data directories of the nodes, if the cluster is in `path`.
    pub(crate) fn data(&self, path: &Path) -> impl Iterator<Item = PathBuf> + use<> {
        super::members(path, self.nodes).into_iter().map(|(_, data)| data)
    }
}

/// The cluster of `trine up` in a directory, if it holds one.
///
/// # Errors
/// If the cluster runs.
pub(crate) fn stopped_cluster(path: &Path) -> Result<Option<StoppedCluster>, Failure> {
    if !path.join(MARKER).exists() {
        return Ok(None);
    }
    let (Marker { cluster_id, nodes, .. }, locked) = read(path)?;
    let nodes = u8::try_from(nodes).unwrap_or(u8::MAX).min(NODES_MAX);
    Ok(Some(StoppedCluster { cluster_id, nodes, _locked: locked }))
}

/// The directory of `trine up` that has this data directory of a node, if there is one.
pub(crate) fn cluster_around(data: &Path) -> Option<PathBuf> {
    let data = data.canonicalize().ok()?;
    let cluster = data.parent()?.parent()?;
    let text = fs::read_to_string(cluster.join(MARKER)).ok()?;
    parse(&text).map(|_| cluster.to_owned())
}

/// Whether `trine up` created an entry of the directory.
pub(crate) fn is_ours(name: &str) -> bool {
    let node = |number: u8| name == format!("node{number}");
    [MARKER, MARKER_NEW, CERTIFICATES].contains(&name) || (1..=NODES_MAX).any(node)
}

/// Reads the marker of an existing cluster, and locks it against another `trine up`.
fn read(path: &Path) -> Result<(Marker, File), Failure> {
    let at = path.join(MARKER);
    let text = fs::read_to_string(&at).map_err(|error| unusable(&at, &error))?;
    let shown = at.display();
    let marker = parse(&text)
        .ok_or_else(|| Failure::failed(format!("{shown} is not a cluster marker that this version knows")))?;
    let file = File::options().read(true).write(true).open(&at).map_err(|error| unusable(&at, &error))?;
    match lock_file(&file, false).map_err(|error| unusable(&at, &error))? {
        true => Ok((marker, file)),
        false => Err(Failure::failed(format!("{} is in use by another trine up", path.display()))),
    }
}

fn parse(text: &str) -> Option<Marker> {
    let mut lines = text.lines();
    if lines.next()? != FIRST_LINE {
        return None;
    }
    let mut value = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
    Some(Marker {
        cluster_id: u64::from_str_radix(value("cluster_id")?, 16).ok()?,
        nodes: value("nodes")?.parse().ok()?,
        groups: value("groups")?.parse().ok()?,
    })
}

/// Checks that the directory can be written to, or that it can be created.
fn may_write(path: &Path) -> Result<(), Failure> {
    let whole = std::path::absolute(path).map_err(|error| unusable(path, &error))?;
    let nearest = whole.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"));
    if !nearest.is_dir() {
        return Err(Failure::failed(format!("{} is not a directory", nearest.display())));
    }
    access(nearest, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| unusable(nearest, &std::io::Error::from(error)))
}

/// A random id, never the invalid 0.
fn new_cluster_id() -> Result<u64, Failure> {
    let random = getrandom::u64().map_err(|error| Failure::failed(format!("cannot get random numbers: {error}")))?;
    Ok(random.max(1))
}

fn unusable(path: &Path, error: &dyn std::error::Error) -> Failure {
    Failure::failed(format!("cannot use {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(path: &Path, nodes: u32, fresh: bool) -> String {
        Directory::check(path, nodes, 3, fresh).expect_err("accepted").line
    }

    #[test]
    fn a_new_directory_gets_a_cluster_and_keeps_it() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("a/b");
        let directory = Directory::check(&path, 3, 3, false).unwrap();
        assert!(!path.exists(), "checking writes nothing");
        let first = directory.take().unwrap();
        assert!(refused(&path, 3, false).contains("in use by another trine up"));
        let id = first.cluster_id;
        drop(first);
        let again = Directory::check(&path, 3, 3, false).unwrap().take().unwrap();
        assert_eq!(again.cluster_id, id);
        drop(again);
        assert!(refused(&path, 5, false).contains("a cluster of 3 nodes, not 5"));
        assert!(Directory::check(&path, 3, 4, false).unwrap_err().line.contains("3 groups, not 4"));
    }

    #[test]
    fn fresh_deletes_the_cluster_and_nothing_else() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("data");
        let id = Directory::check(&path, 3, 3, true).unwrap().take().unwrap().cluster_id;
        fs::create_dir_all(path.join("node3/data")).unwrap();
        fs::write(path.join("node3/data/file"), "x").unwrap();
        fs::write(path.join("notes.txt"), "mine").unwrap();
        assert!(refused(&path, 1, true).contains("notes.txt"));
        assert!(path.join("node3/data/file").exists());
        fs::remove_file(path.join("notes.txt")).unwrap();
        let checked = Directory::check(&path, 1, 3, true).unwrap();
        assert!(path.join("node3").exists(), "checking removes nothing");
        let fresh = checked.take().unwrap();
        assert!(!path.join("node3").exists());
        assert_ne!(fresh.cluster_id, id);
        assert!(refused(&path, 1, false).contains("in use"), "the new marker is held");
        drop(fresh);
        assert!(Directory::check(&path, 1, 3, false).is_ok());
    }

    #[test]
    fn directories_without_a_cluster_are_left_alone() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join("thesis.tex"), "years").unwrap();
        for fresh in [false, true] {
            assert!(refused(temp.path(), 3, fresh).contains("holds no cluster"));
            assert!(refused(&temp.path().join("thesis.tex"), 3, fresh).contains("cannot use"));
        }
        // Directories of nodes are not enough without a marker.
        let other = tempfile::tempdir().unwrap();
        fs::create_dir(other.path().join("node1")).unwrap();
        assert!(refused(other.path(), 3, true).contains("holds no cluster"));
        // Nor is a file that only has the name of the marker.
        fs::write(other.path().join(MARKER), "trine cluster 2\n").unwrap();
        assert!(refused(other.path(), 3, true).contains("not a cluster marker"));
        assert!(other.path().join("node1").exists());
        // A crash during the first start leaves an unfinished marker. The directory still counts as empty.
        let crashed = tempfile::tempdir().unwrap();
        fs::write(crashed.path().join(MARKER_NEW), "").unwrap();
        assert!(Directory::check(crashed.path(), 3, 3, false).is_ok());
    }
}
