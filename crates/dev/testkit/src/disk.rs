//! A small file system for the data directory of a node.
//!
//! Mounting it takes root.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::statvfs;

use crate::wait;

/// From the last message until a node has moved it to where it stays.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
/// A disk that has not changed for so long does not change by itself.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// A file system that is gone at the end.
#[derive(Debug)]
pub struct SmallDisk {
    at: PathBuf,
    bytes: u64,
}

impl SmallDisk {
    /// Mounts one in memory.
    pub fn mount(at: &Path, bytes: u64) -> Self {
        std::fs::create_dir(at).expect("a new folder");
        mount(at, &format!("size={bytes}")).expect("the right to mount");
        Self { at: at.to_owned(), bytes }
    }

    /// Mounts a btrfs, which copies on write. Its image lies beside `at`.
    pub fn btrfs(at: &Path, bytes: u64) -> Self {
        let image = at.with_extension("image");
        std::fs::create_dir(at).expect("a new folder");
        File::create(&image).and_then(|file| file.set_len(bytes)).expect("an image");
        run(Command::new("mkfs.btrfs").arg(&image)).expect("mkfs.btrfs");
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(at)).expect("a kernel with btrfs, and root");
        Self { at: at.to_owned(), bytes }
    }

    /// Takes all space that is free, as the log of another program would.
    pub fn fill(&self) {
        let mut file = File::options().create(true).append(true).open(self.at.join("other")).expect("a file");
        while file.write_all(&[0; 4096]).is_ok() {}
        // It fails if the last bytes do not fit after all.
        let _ = rustix::fs::syncfs(&file);
    }

    fn used_bytes(&self) -> u64 {
        let disk = statvfs(&self.at).expect("a mounted file system");
        (disk.f_blocks - disk.f_bfree) * disk.f_frsize
    }

    /// Waits until the node holds its reserve and has nothing more to move. Then the reserve is all that it can give up.
    pub async fn settles(&self) {
        let mut before = 0;
        wait::until("a disk on which nothing happens", SETTLED_WITHIN, async || {
            let used = self.used_bytes();
            let is_settled = used == before && self.at.join("state/bodies/reserve").exists();
            before = used;
            tokio::time::sleep(SETTLED_AFTER).await;
            is_settled.then_some(())
        })
        .await;
    }

    /// Leaves the node so many bytes, as if another program had taken the rest.
    pub fn leave(&self, bytes: u64) {
        // The node may take some of them between the check and the change, which is refused then.
        wait::until_blocking("a full disk", SETTLED_WITHIN, || {
            mount(&self.at, &format!("remount,size={}", self.used_bytes() + bytes)).ok()
        });
    }

    /// Gives it its first size again.
    pub fn make_room(&self) {
        mount(&self.at, &format!("remount,size={}", self.bytes)).expect("a larger disk");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: the node may still end.
        let _ = Command::new("umount").arg("--lazy").arg(&self.at).status();
    }
}

fn mount(at: &Path, options: &str) -> Result<(), String> {
    run(Command::new("mount").args(["-t", "tmpfs", "-o", options, "trine-test"]).arg(at))
}

fn run(command: &mut Command) -> Result<(), String> {
    match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
