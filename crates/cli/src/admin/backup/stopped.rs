//! Opens the data directories of stopped nodes, for `trine backup --data-dir` and `trine recover`.
//!
//! A path is the data directory of one node, or the directory of `trine up`, which stands for the directories of all
//! its nodes. Among several directories a damaged one is skipped with a warning, so that it stops no backup. A
//! directory in use is refused: each directory stays locked while it is open.

use std::path::{Path, PathBuf};

use trine_runtime::clock;
use trine_storage::StorageError;
use trine_storage::backup::file::Partial;
use trine_storage::backup::{Stopped, Verified, stopped};

use super::unusable;
use crate::admin::directory_lock::DirectoryLock;
use crate::admin::up;
use crate::terminal::{Failure, print_error};

pub(crate) async fn open(paths: &[PathBuf]) -> Result<Vec<Stopped>, Failure> {
    let mut directories = Vec::new();
    for path in paths {
        DirectoryLock::cluster(path).wait(print_error).await;
        match up::stopped_cluster(path)? {
            // A node of `trine up` that has lost its disk has no identity.
            Some(cluster) => directories.extend(cluster.data(path).filter(|data| data.join("identity").exists())),
            None => directories.push(path.clone()),
        }
    }
    let mut nodes = Vec::new();
    for directory in &directories {
        DirectoryLock::node(directory).wait(print_error).await;
        match Stopped::open(directory) {
            Ok(node) => nodes.push(node),
            Err(error @ (StorageError::Corrupt { .. } | StorageError::DamagedBody { .. })) if directories.len() > 1 => {
                print_error(&format!("{} is damaged, and left out: {error}", directory.display()));
            }
            Err(error) => return Err(with_way_out(error)),
        }
    }
    for node in stopped::drop_rebootstrapped(&mut nodes) {
        print_error(&format!("{node} lost its data and began anew, so its directory is left out"));
    }
    if nodes.is_empty() {
        return Err(Failure::failed("no node has data there; `trine restore` makes a cluster from a backup"));
    }
    Ok(nodes)
}

pub(super) fn with_way_out(error: StorageError) -> Failure {
    let (StorageError::Corrupt { .. } | StorageError::DamagedBody { .. }) = error else { return error.into() };
    let way_out = "use the data directory of another node, or `trine restore` with the last backup";
    Failure::failed(format!("the data is damaged: {error}; {way_out}"))
}

/// Refuses nodes that lack a group, unless the operator has `given_up` that group. `way_out` explains how to name more
/// directories.
pub(crate) fn check_groups(nodes: &[Stopped], given_up: &[u32], way_out: &str) -> Result<(), Failure> {
    let lacking = stopped::lacking(nodes).into_iter().filter(|group| !given_up.contains(group));
    let lacking: Vec<String> = lacking.map(|group| group.to_string()).collect();
    if lacking.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = nodes.iter().map(|node| node.identity().node.as_str()).collect();
    let line = format!("there is no replica of group {} on {}: {way_out}", lacking.join(", "), names.join(", "));
    Err(Failure::refused(line))
}

/// Writes a plain backup of these nodes, in place of any file at `path`.
pub(crate) fn write(nodes: &[Stopped], path: &Path) -> Result<Verified, Failure> {
    let overwrite = true;
    let (partial, file) = Partial::create(path, overwrite).map_err(|error| unusable(path, &error))?;
    let (file, verified) = stopped::write(nodes, file, clock::wall_ms(), print_error).map_err(with_way_out)?;
    partial.keep(&file, overwrite).map_err(|error| unusable(path, &error))?;
    Ok(verified)
}
