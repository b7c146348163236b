//! Real file systems on loop devices. Mounting them takes root.
//!
//! A cut shuts a file system down without a flush of its journal (`FS_IOC_SHUTDOWN`), and mounts it again. That loses
//! the page cache and the open transactions. Everything that has reached the device stays, as on a disk without a
//! volatile cache.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::{Cut, Machine, library};
use crate::torture::random::Random;

/// The size of each image, which is sparse.
const IMAGE_BYTES: u64 = 4 << 30;

#[derive(Clone, Copy, Debug)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
}

/// An image and its mount point.
#[derive(Debug)]
struct Drive {
    image: PathBuf,
    at: PathBuf,
}

/// The file systems of one node.
#[derive(Debug)]
pub(crate) struct Mounted {
    kind: FileSystem,
    /// Each is mounted inside the one before.
    drives: Vec<Drive>,
    folder: TempDir,
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Mounted {
    /// One file system for all data.
    pub(crate) fn new(kind: FileSystem) -> Self {
        Self::with_drives(kind, &["disk"])
    }

    /// The folder `state` has a second one, so no sync of the log commits the journal that sled depends on.
    pub(crate) fn with_state_apart(kind: FileSystem) -> Self {
        Self::with_drives(kind, &["disk", "disk/data/state"])
    }

    fn with_drives(kind: FileSystem, mount_points: &[&str]) -> Self {
        let mut mounted = Self { kind, drives: Vec::new(), folder: tempfile::tempdir().expect("a folder") };
        for (number, mount_point) in mount_points.iter().enumerate() {
            let [image, at] = [&format!("{number}.image"), *mount_point].map(|name| mounted.folder.path().join(name));
            File::create(&image).and_then(|file| file.set_len(IMAGE_BYTES)).expect("an image");
            let program = match kind {
                FileSystem::Ext4 => "mkfs.ext4",
                FileSystem::Xfs => "mkfs.xfs",
            };
            run(Command::new(program).arg(&image));
            mounted.drives.push(Drive { image, at });
        }
        mounted.mount();
        mounted
    }

    fn mount(&self) {
        let options = match self.kind {
            // By default ext4 commits its journal every 5 s, which would hide a missing sync on a slow machine.
            FileSystem::Ext4 => "loop,commit=600,noinit_itable",
            FileSystem::Xfs => "loop",
        };
        for Drive { image, at } in &self.drives {
            fs::create_dir_all(at).expect("a mount point");
            run(Command::new("mount").args(["-o", options]).arg(image).arg(at));
        }
    }
}

impl Machine for Mounted {
    fn data(&self) -> PathBuf {
        self.folder.path().join("disk/data")
    }

    fn variables(&self) -> Vec<(&'static str, OsString)> {
        library()
    }

    /// The kernel decides what is lost. A file that was written just before the cut shows whether anything is.
    fn cut_power(&mut self, _: Cut, _: &mut Random) -> bool {
        let witness = self.drives[0].at.join("unsynced");
        fs::write(&witness, "written").expect("room for a small file");
        for drive in self.drives.iter().rev() {
            run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&drive.at));
            run(Command::new("umount").arg(&drive.at));
        }
        self.mount();
        let is_lost = !fs::read(&witness).is_ok_and(|bytes| bytes == b"written");
        let _ = fs::remove_file(witness);
        is_lost
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        for drive in self.drives.iter().rev() {
            // Lazily: after a failure, the node may still end.
            let _ = Command::new("umount").arg("--lazy").arg(&drive.at).status();
        }
    }
}
