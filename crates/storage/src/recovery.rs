//! Replaces the data of stopped nodes by a restore of that same data, in their own directories: the files of
//! `trine recover`.
//!
//! ```text
//!   <dir>/recovering.bak     the backup, complete and synced
//!   <dir>/recovering         the plan: from here on no node starts, and the command continues where it was interrupted
//!   <data>/old-copy-ID/      the old data is moved here; the plan then says so
//!   <data>/...               the restore, which begins again after an interruption
//!   the plan is removed, then the backup
//! ```
//! `<dir>` is the data directory of a node, or the directory of `trine up` with one `<data>` for each node.
//!
//! # Invariants
//! - Nothing of the old data is deleted.
//! - Before the plan exists, the old data is in use. After the plan is gone, the new data is.

use std::fs::File;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::NodeId;
use trine_replica::Roster;
use trine_replica::start::Bootstrap;

use super::backup::RestoreId;
use super::files::{create_directory, failed, sync_directory};
use super::identity::{read_json, refused, stored_identity, write_json};
use super::{Claim, Restoring, StorageError, lock_file, outdated};

const PLAN: &str = "recovering";

/// The target of a recovery. The old data, from which this is derived, may be gone from its directory when the command
/// is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The id of the restore.
    pub id: RestoreId,
    /// The token that the operator has named.
    #[serde(default)]
    pub above_token: Option<u64>,
    /// The newest list of nodes of the old cluster, which the backup lacks if group 0 was given up.
    #[serde(default)]
    pub old_roster: Roster,
    /// The nodes of the new cluster.
    pub roster: Roster,
    /// The data directory of each of them, relative to the directory of the recovery.
    pub nodes: Vec<(NodeId, PathBuf)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Progress {
    plan: Plan,
    /// Whether all old data is moved, so that whatever is in its place belongs to the restore.
    is_set_aside: bool,
}

/// A recovery that has begun.
#[derive(Debug)]
pub struct Recovery {
    path: PathBuf,
    progress: Progress,
    /// The backup, locked against a second recovery.
    _lock: File,
}

impl Recovery {
    /// The name of the backup, which is locked while a process works on the recovery.
    pub const BACKUP: &str = "recovering.bak";

    /// Where the backup of a recovery in this directory lies.
    pub fn backup(path: &Path) -> PathBuf {
        path.join(Self::BACKUP)
    }

    /// Refuses a directory whose recovery has not ended.
    ///
    /// # Errors
    /// [`StorageError::Refused`], with the way out.
    pub fn check_none(path: &Path) -> Result<(), StorageError> {
        match path.join(PLAN).exists() {
            true => Err(refused(path, "its recovery has not ended; run `trine recover --accept-loss` again")),
            false => Ok(()),
        }
    }

    /// The cluster whose data the directory of a node has, if it has any. Changes nothing.
    ///
    /// # Errors
    /// If the identity cannot be read.
    pub fn cluster_in(path: &Path) -> Result<Option<u64>, StorageError> {
        Ok(stored_identity(&outdated::identity_folder(path)?)?.and_then(|identity| identity.cluster))
    }

    /// Whether a recovery writes a file of this name.
    pub fn writes(name: &str) -> bool {
        name.split('.').next() == Some(PLAN)
    }

    /// Begins a recovery whose [backup](Self::backup) is written. The caller must still have the nodes' directories
    /// locked.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin(path: &Path, plan: Plan) -> Result<Self, StorageError> {
        let lock = lock(path)?;
        let progress = Progress { plan, is_set_aside: false };
        write_json(&path.join(PLAN), &progress)?;
        Ok(Self { path: path.to_owned(), progress, _lock: lock })
    }

    /// The recovery that was interrupted in this directory, if there is one.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if another process works on it; otherwise any disk error.
    pub fn resume(path: &Path) -> Result<Option<Self>, StorageError> {
        let file = path.join(PLAN);
        if !file.exists() {
            return Ok(None);
        }
        let lock = lock(path)?;
        let progress = read_json(&file, "plan")?;
        Ok(progress.map(|progress| Self { path: path.to_owned(), progress, _lock: lock }))
    }

    /// The recovery's target.
    pub fn plan(&self) -> &Plan {
        &self.progress.plan
    }

    /// The name of the folder in each data directory that has the old data.
    pub fn old_copy(&self) -> String {
        format!("{}{}", outdated::FOLDER, self.plan().id)
    }

    /// Sets the old data of all nodes aside, unless that is done, and begins the restore of one node in its data
    /// directory.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn restore(&mut self, data: &Path, claim: &Claim, bootstrap: &Bootstrap) -> Result<Restoring, StorageError> {
        if !self.progress.is_set_aside {
            let copy = self.old_copy();
            for data in self.plan().nodes.iter().map(|(_, data)| self.path.join(data)) {
                create_directory(&data.join(&copy))?;
                outdated::move_aside(&data, &copy)?;
            }
            self.progress.is_set_aside = true;
            write_json(&self.path.join(PLAN), &self.progress)?;
        }
        let data = self.path.join(data);
        outdated::remove_content(&data)?;
        Restoring::begin_beside(&data, claim, bootstrap)
    }

    /// Ends the recovery after every node is restored.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn end(self) -> Result<(), StorageError> {
        for file in [PLAN, Self::BACKUP].map(|name| self.path.join(name)) {
            std::fs::remove_file(&file).map_err(failed("remove", &file))?;
            sync_directory(&self.path)?;
        }
        Ok(())
    }
}

fn lock(path: &Path) -> Result<File, StorageError> {
    let backup = Recovery::backup(path);
    let file = File::options().write(true).open(&backup).map_err(failed("open", &backup))?;
    match lock_file(&file, false).map_err(failed("lock", &backup))? {
        true => Ok(file),
        false => Err(refused(path, "another `trine recover` works on it")),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{LogOptions, open};

    #[test]
    fn an_interrupted_recovery_keeps_nodes_out_and_goes_on_from_any_step() {
        let claim = |cluster| Claim { node: NodeId::numbered(1), cluster, groups: 1, joins: false };
        let plan = Plan {
            id: RestoreId::new(0, 7),
            above_token: None,
            old_roster: Roster::default(),
            roster: Roster::default(),
            nodes: vec![(NodeId::numbered(1), PathBuf::new())],
        };
        let bootstrap = Bootstrap::restored(Roster::default(), 0);
        for steps in 0..4 {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path();
            drop(open(path, &claim(Some(1)), LogOptions::default()).unwrap());
            fs::write(Recovery::backup(path), b"").unwrap();
            let mut recovery = Recovery::begin(path, plan.clone()).unwrap();
            let old = path.join(recovery.old_copy());
            match steps {
                0 => {}
                1 => fs::create_dir(&old).and_then(|()| fs::rename(path.join("log"), old.join("log"))).unwrap(),
                2 => drop(recovery.restore(Path::new(""), &claim(Some(2)), &bootstrap).unwrap()),
                _ => recovery.restore(Path::new(""), &claim(Some(2)), &bootstrap).unwrap().finish().unwrap(),
            }
            assert!(Recovery::resume(path).unwrap_err().to_string().contains("another `trine recover`"));
            drop(recovery);
            let refused = open(path, &claim(None), LogOptions::default()).unwrap_err();
            assert!(refused.to_string().contains("run `trine recover --accept-loss` again"), "{refused}");

            let mut recovery = Recovery::resume(path).unwrap().unwrap();
            assert_eq!(recovery.plan(), &plan);
            recovery.restore(Path::new(""), &claim(Some(2)), &bootstrap).unwrap().finish().unwrap();
            recovery.end().unwrap();
            for (data, cluster) in [(path, 2), (old.as_path(), 1)] {
                let opened = open(data, &claim(None), LogOptions::default()).unwrap();
                assert_eq!(opened.directory.identity().cluster, Some(cluster), "after {steps} steps");
            }
        }
    }
}
