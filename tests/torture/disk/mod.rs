//! A disk that loses unsynced data: the library `unsynced.c` below the program, and a simulated power cut after its
//! death.
//!
//! ```text
//!   folder/root   the program's files, as the page cache shows them     -- compared after the kill, -->  root: what the
//!   folder/keep   their durable content, updated by each sync           -- and mixed by a seed           disk has
//! ```
//!
//! After a cut, each 4 KiB block that no sync covered has its old or its new content, regardless of the order in which
//! blocks were written; a quarter of them are torn between their 512-byte sectors. A new length may be there, or not,
//! or partly. Created, renamed and removed names may be lost until their folder is synced, in the order of a journal or
//! in no order. Then everything that is left is durable, and both folders are the same again.
//!
//! # What this cannot show
//! - A block has its content at the last sync or its newest one. A real disk may have a version in between.
//! - An allocated block that was never written reads as zeros, as on ext4 and XFS. Other file systems may show old
//!   data.
//! - The program calls fallocate by a raw system call, which no library sees. It only sets the length of a file and
//!   fills it with zeros, so the next sync notices the new length; if no sync follows, the shorter image shows it.
//! - Trine cannot survive a disk that lies about syncs. Such a disk serves to show that the checks would notice lost
//!   data.

mod blocks;
mod mounted;
mod names;
mod probe;

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

pub(crate) use blocks::Damage;
use blocks::SECTOR_BYTES;
pub(crate) use mounted::{FileSystem, Mounted};

use crate::support::preload::preload;
use crate::torture::random::Random;
use names::Tree;

/// Longest time of a sync in microseconds, as on a good disk, so that some kills fall between a write and its sync.
const SYNC_US_MAX: u64 = 2_000;

/// The variables that load the library.
fn library() -> Vec<(&'static str, OsString)> {
    preload("torture/unsynced.c").into()
}

/// How the disk behaves while a program works on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner {
    /// Synced data is durable.
    Good,
    /// Syncs by this call do nothing, but report success.
    Deaf(&'static str),
    /// The program dies before this one of its syncs and changes of names, from 1.
    DeadlyAt(u64),
}

/// How much unsynced data a cut takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    Some,
    All,
}

impl Cut {
    /// How much of the unsynced data survives: a random one of the `possible` percentages.
    fn keep_percent(self, possible: &[u64], random: &mut Random) -> u64 {
        let drawn = usize::try_from(random.below(possible.len() as u64)).expect("an index");
        match self {
            Self::Some => possible[drawn],
            Self::All => 0,
        }
    }
}

/// The disks of one machine, which lose their power together.
pub(crate) trait Machine {
    /// The data directory of its node.
    fn data(&self) -> PathBuf;

    /// The environment variables of its node.
    fn variables(&self) -> Vec<(&'static str, OsString)>;

    /// Cuts the power and brings it back. The node must be dead. Returns whether the cut has lost anything.
    fn cut_power(&mut self, cut: Cut, random: &mut Random) -> bool;
}

impl Machine for Disk {
    fn data(&self) -> PathBuf {
        // Nested folders: each of them is a name that a cut can remove.
        self.root().join("data/of/node")
    }

    fn variables(&self) -> Vec<(&'static str, OsString)> {
        self.environment(&Manner::Good)
    }

    fn cut_power(&mut self, cut: Cut, random: &mut Random) -> bool {
        self.cut(cut, random).is_any()
    }
}

/// A folder on such a disk.
#[derive(Debug)]
pub(crate) struct Disk {
    folder: TempDir,
    /// The names after the last cut, all of them durable.
    tree: Tree,
}

impl Disk {
    /// An empty disk.
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        for name in ["root", "keep", "keep/files", "keep/held"] {
            fs::create_dir(folder.path().join(name)).expect("a folder");
        }
        let tree = Tree::scan(&folder.path().join("root"));
        Self { folder, tree }
    }

    /// The folder for the program's files.
    pub(crate) fn root(&self) -> PathBuf {
        self.folder.path().join("root")
    }

    fn keep(&self) -> PathBuf {
        self.folder.path().join("keep")
    }

    /// The environment variables that put a program on this disk.
    pub(crate) fn environment(&self, manner: &Manner) -> Vec<(&'static str, OsString)> {
        let mut variables = library();
        variables.extend([
            ("UNSYNCED_ROOT", self.root().into()),
            ("UNSYNCED_KEEP", self.keep().into()),
            ("UNSYNCED_DELAY_US", SYNC_US_MAX.to_string().into()),
        ]);
        match manner {
            Manner::Good => {}
            Manner::Deaf(call) => variables.push(("UNSYNCED_DEAF", call.into())),
            Manner::DeadlyAt(step) => variables.push(("UNSYNCED_DIE_AT", step.to_string().into())),
        }
        variables
    }

    /// Cuts the power. The program must be dead.
    pub(crate) fn cut(&mut self, cut: Cut, random: &mut Random) -> Damage {
        let root = self.root();
        let keep = self.keep();
        let mut log = Vec::new();
        let journal = fs::read_to_string(keep.join("names")).unwrap_or_default();
        let tree = std::mem::take(&mut self.tree).after(&journal, cut, random, &mut log);
        let names_lost = log.iter().filter(|line| line.starts_with("loses")).count();
        let mut damage = Damage { names: names_lost as u64, ..Damage::default() };
        let files = tree.restore(&root, &keep.join("held"));
        for (path, inode) in &files {
            let of_file = blocks::cut(path, &keep.join("files").join(inode.to_string()), cut, random);
            log.push(format!("{}: {of_file:?}", path.display()));
            damage.add(of_file);
        }
        for image in fs::read_dir(keep.join("files")).expect("the images").map(|entry| entry.expect("an entry")) {
            let name = image.file_name();
            if !files.iter().any(|(_, inode)| *inode.to_string() == *name) {
                fs::remove_file(image.path()).expect("our own image can be removed");
            }
        }
        let _ = fs::remove_file(keep.join("names"));
        fs::write(keep.join("last-cut"), log.join("\n")).expect("our own file can be written");
        self.tree = Tree::scan(&root);
        damage
    }

    /// Keeps the files for a person to look at, and says where.
    pub(crate) fn leave(self) -> PathBuf {
        self.folder.keep()
    }
}
