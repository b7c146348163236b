//! Tells a node from an older copy of its disk, such as a machine that was restored from yesterday's image.
//!
//! Each start of a node is a new **life** ([`Life`]): a number, a random id, and an age, which the node raises on its
//! disk while it runs. The node tells its lives to its peers, and each peer keeps the newest one. Who comes back from
//! an old copy does not have that life, or has it at a lower age, and whatever it acknowledged since is missing too.
//!
//! ```text
//!   node3:  1 ── 2 ── 3, age 7 ── ... ── age 900          node1 and node2 keep: 3, age 900
//!                     |
//!                     copy, restored later: 3, age 7 ── 4      has never been 900: refused
//! ```
//!
//! # Invariants
//! - A life and an age are on disk before a peer hears of them. So a node whose disk keeps what it was given always
//!   follows what its peers know, wherever it is killed.
//!
//! # Caveats
//! - A copy that is younger than the last age that a peer has heard is not noticed here. The group's leader may notice
//!   it.
//! - Peers that were away while the node acknowledged something cannot know that it did.
//! - If a node starts more than [`LIVES_MAX`] times while a peer is away, that peer accepts any copy of its disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::build::Life;

use super::StorageError;
use super::files::replace;
use super::identity::{no_randomness, read_json};

/// Lives of its own that a node keeps and tells.
pub const LIVES_MAX: usize = 64;

/// The newest life of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PeerLife {
    /// The data directory that the life belongs to.
    incarnation: Incarnation,
    life: Life,
    /// The directory is not accepted any more, because a leader has found that it lacks entries.
    #[serde(default)]
    lost: bool,
    /// The directory is accepted the next time that it comes, even if it is an old copy.
    #[serde(default)]
    forgiven: bool,
}

/// The content of `<data>/lives`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LivesFile {
    /// This node's lives, the present one last.
    own: Vec<Life>,
    #[serde(default)]
    peers: BTreeMap<NodeId, PeerLife>,
    /// The last start was told to accept old copies.
    #[serde(default)]
    accepts_old_copies: bool,
}

/// Why a peer is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Outdated {
    /// The peer's lives do not continue the one that this node knows.
    #[error(
        "its disk is an old copy: this node has met it in life {number} at age {age}, of which the disk knows nothing"
    )]
    OldCopy {
        /// Number of the life.
        number: u64,
        /// Its age.
        age: u32,
    },
    /// A leader has found that entries are missing that the peer had confirmed.
    #[error("its disk has lost entries that it had confirmed")]
    LostEntries,
}

/// The lives of this node and of its peers.
#[derive(Debug)]
pub struct Lives {
    path: PathBuf,
    file: LivesFile,
}

impl Lives {
    /// Reads the file in a data directory.
    pub(super) fn read(directory: &Path) -> Result<Self, StorageError> {
        let path = directory.join("lives");
        let file = read_json(&path, "lives")?.unwrap_or_default();
        Ok(Self { path, file })
    }

    fn write(&self) -> Result<(), StorageError> {
        replace(&self.path, &serde_json::to_vec(&self.file).expect("names and numbers have a JSON form"))
    }

    /// This node's lives, the present one last.
    pub fn own(&self) -> &[Life] {
        &self.file.own
    }

    /// Begins a new life, durably. Call it at each start, before a peer hears of this node.
    ///
    /// # Errors
    /// If the disk fails, or the operating system gives no randomness. The last life then goes on.
    pub fn begin(&mut self) -> Result<(), StorageError> {
        let before = self.file.own.clone();
        let id = getrandom::u32().map_err(no_randomness("draw the id of a life"))?;
        let number = self.file.own.last().map_or(1, |last| last.number + 1);
        let forgotten = (self.file.own.len() + 1).saturating_sub(LIVES_MAX);
        self.file.own.drain(..forgotten);
        self.file.own.push(Life { number, id, age: 0 });
        self.write().inspect_err(|_| self.file.own = before)
    }

    /// Raises the age of the present life, durably, together with what was heard of the peers.
    ///
    /// # Errors
    /// If the disk fails. The age is then as before.
    pub fn grow_older(&mut self) -> Result<(), StorageError> {
        let Some(life) = self.file.own.last_mut() else { return Ok(()) };
        let before = *life;
        life.age = life.age.saturating_add(1);
        self.write().inspect_err(|_| {
            if let Some(life) = self.file.own.last_mut() {
                *life = before;
            }
        })
    }

    /// Checks the lives that a peer tells. One that tells none runs a version without lives.
    ///
    /// # Errors
    /// [`Outdated`]: what the peer acknowledged may be missing on its disk.
    pub fn check_peer(&self, node: NodeId, incarnation: Incarnation, told: &[Life]) -> Result<(), Outdated> {
        let counts = |known: &&PeerLife| known.incarnation == incarnation && !known.forgiven;
        let Some(known) = self.file.peers.get(&node).filter(counts) else { return Ok(()) };
        if known.lost {
            return Err(Outdated::LostEntries);
        }
        if told.is_empty() || follows(told, known.life) {
            return Ok(());
        }
        Err(Outdated::OldCopy { number: known.life.number, age: known.life.age })
    }

    /// Keeps the present life of a peer that was accepted. Writes nothing if it is known, at whatever age.
    ///
    /// # Errors
    /// If the disk fails. The life is then known until this process exits.
    pub fn remember_peer(&mut self, node: NodeId, incarnation: Incarnation, told: &[Life]) -> Result<(), StorageError> {
        let Some(life) = told.last().copied() else { return Ok(()) };
        let is_known =
            |known: &&mut PeerLife| known.incarnation == incarnation && known.life.id == life.id && !known.forgiven;
        if let Some(known) = self.file.peers.get_mut(&node).filter(is_known) {
            known.life.age = known.life.age.max(life.age);
            return Ok(());
        }
        self.file.peers.insert(node, PeerLife { incarnation, life, lost: false, forgiven: false });
        self.write()
    }

    /// Notes the age of a peer's life. It is on disk with this node's own next age.
    pub fn hear_of_age(&mut self, node: NodeId, id: u32, age: u32) {
        if let Some(known) = self.file.peers.get_mut(&node).filter(|known| known.life.id == id) {
            known.life.age = known.life.age.max(age);
        }
    }

    /// Stops accepting a peer's present data directory, because entries are missing in it. Returns false if its life is
    /// not known: then it runs a version without lives.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn lost_entries(&mut self, node: NodeId) -> Result<bool, StorageError> {
        let Some(known) = self.file.peers.get_mut(&node) else { return Ok(false) };
        if !known.lost {
            known.lost = true;
            self.write()?;
        }
        Ok(true)
    }

    /// Takes note of whether this start was told to accept old copies: of each peer that is known, one. Of several such
    /// starts in a row the first one counts, because a flag that stays in the environment would switch the check off
    /// for good. Returns whether this one does. It is on disk with the next life.
    pub fn accept_old_copies(&mut self, accepts: bool) -> bool {
        let counts = accepts && !self.file.accepts_old_copies;
        self.file.accepts_old_copies = accepts;
        if counts {
            self.file.peers.values_mut().for_each(|known| known.forgiven = true);
        }
        counts
    }

    /// Forgets the lives of all peers, so that old copies of them are accepted.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn forget_peers(&mut self) -> Result<(), StorageError> {
        self.file.peers.clear();
        self.write()
    }
}

/// Whether a node with these lives has been through `known`.
pub fn follows(told: &[Life], known: Life) -> bool {
    if bugs::has(Bug::OldCopyTaken) {
        return true;
    }
    match told.iter().position(|life| life.number == known.number) {
        // The present life has perhaps grown older since the node told it, and a ping has said so already.
        Some(index) if index + 1 == told.len() => told[index].id == known.id,
        Some(index) => told[index].id == known.id && told[index].age >= known.age,
        // A node keeps only its newest lives, so it may have forgotten this one.
        None => told.first().is_some_and(|oldest| known.number < oldest.number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INCARNATION: Incarnation = Incarnation(5);

    fn node() -> NodeId {
        NodeId::numbered(3)
    }

    fn open(folder: &tempfile::TempDir) -> Lives {
        Lives::read(folder.path()).unwrap()
    }

    /// A peer that accepts a node with these lives, if it does, and remembers them.
    fn meet(peer: &mut Lives, lives: &Lives) -> Result<(), Outdated> {
        peer.check_peer(node(), INCARNATION, lives.own())?;
        peer.remember_peer(node(), INCARNATION, lives.own()).unwrap();
        Ok(())
    }

    fn copy(from: &tempfile::TempDir) -> tempfile::TempDir {
        let to = tempfile::tempdir().unwrap();
        std::fs::copy(from.path().join("lives"), to.path().join("lives")).unwrap();
        to
    }

    #[test]
    fn a_node_that_keeps_its_disk_is_accepted_however_often_it_starts() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        open(&own).begin().unwrap();
        meet(&mut open(&other), &open(&own)).unwrap();
        // No peer hears of these starts.
        for _ in 0..2 * LIVES_MAX {
            open(&own).begin().unwrap();
        }
        assert_eq!(open(&own).own().len(), LIVES_MAX);
        assert_eq!(meet(&mut open(&other), &open(&own)), Ok(()));
        assert_eq!(meet(&mut open(&other), &open(&own)), Ok(()), "met again");
    }

    #[test]
    fn a_copy_from_before_the_last_start_is_noticed() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        open(&own).begin().unwrap();
        meet(&mut open(&other), &open(&own)).unwrap();
        let old = copy(&own);
        open(&own).begin().unwrap();
        meet(&mut open(&other), &open(&own)).unwrap();
        // Its number is the one that is known, and later a higher one.
        for _ in 0..3 {
            open(&old).begin().unwrap();
            assert_eq!(meet(&mut open(&other), &open(&old)), Err(Outdated::OldCopy { number: 2, age: 0 }));
        }
        assert_eq!(meet(&mut open(&other), &open(&own)), Ok(()), "the node itself is as welcome as before");
        let mut replaced = open(&other);
        assert_eq!(replaced.check_peer(node(), Incarnation(6), open(&old).own()), Ok(()), "another directory");
        replaced.forget_peers().unwrap();
        assert_eq!(meet(&mut open(&other), &open(&old)), Ok(()));
    }

    #[test]
    fn one_old_copy_is_accepted_however_many_starts_in_a_row_are_told_to() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        open(&own).begin().unwrap();
        let old = copy(&own);
        open(&own).begin().unwrap();
        open(&old).begin().unwrap();
        meet(&mut open(&other), &open(&own)).unwrap();
        let start = |accepts| {
            let mut peer = open(&other);
            let counts = peer.accept_old_copies(accepts);
            peer.begin().unwrap();
            counts
        };
        assert!(!start(false));
        assert!(meet(&mut open(&other), &open(&old)).is_err());
        assert!(start(true));
        assert!(!start(true), "it was killed before it met anybody");
        assert_eq!(meet(&mut open(&other), &open(&old)), Ok(()));
        assert!(!start(true), "nobody has removed the flag");
        assert!(meet(&mut open(&other), &open(&own)).is_err());
        assert!(!start(false) && start(true));
        assert_eq!(meet(&mut open(&other), &open(&own)), Ok(()));
    }

    #[test]
    fn a_copy_of_a_running_node_is_noticed_by_its_age() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (mut lives, mut peer) = (open(&own), open(&other));
        lives.begin().unwrap();
        peer.begin().unwrap();
        meet(&mut peer, &lives).unwrap();
        let old = copy(&own);
        lives.grow_older().unwrap();
        let Life { id, age, .. } = *lives.own().last().unwrap();
        peer.hear_of_age(node(), id.wrapping_add(1), 9);
        peer.hear_of_age(node(), id, age);
        peer.grow_older().unwrap();
        open(&own).begin().unwrap();
        open(&old).begin().unwrap();
        assert_eq!(meet(&mut open(&other), &open(&old)), Err(Outdated::OldCopy { number: 1, age: 1 }));
        assert_eq!(meet(&mut open(&other), &open(&own)), Ok(()));
    }

    #[test]
    fn a_greeting_that_was_overtaken_by_a_ping_is_accepted() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (mut lives, mut peer) = (open(&own), open(&other));
        lives.begin().unwrap();
        meet(&mut peer, &lives).unwrap();
        let greeting = lives.own().to_vec();
        peer.hear_of_age(node(), greeting[0].id, 3);
        assert_eq!(peer.check_peer(node(), INCARNATION, &greeting), Ok(()));
        peer.remember_peer(node(), INCARNATION, &greeting).unwrap();
        // The higher age is still the one that counts.
        let later = [greeting[0], Life { number: 2, id: 1, age: 0 }];
        assert_eq!(peer.check_peer(node(), INCARNATION, &later), Err(Outdated::OldCopy { number: 1, age: 3 }));
    }

    #[test]
    fn a_peer_that_is_an_old_copy_itself_accuses_nobody() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        open(&own).begin().unwrap();
        meet(&mut open(&other), &open(&own)).unwrap();
        let old = copy(&other);
        open(&own).begin().unwrap();
        meet(&mut open(&other), &open(&own)).unwrap();
        assert_eq!(meet(&mut open(&old), &open(&own)), Ok(()));
    }

    #[test]
    fn a_version_without_lives_is_accepted_and_the_last_life_is_kept() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        open(&own).begin().unwrap();
        let old = copy(&own);
        open(&own).begin().unwrap();
        let mut peer = open(&other);
        meet(&mut peer, &open(&own)).unwrap();
        assert_eq!(peer.check_peer(node(), INCARNATION, &[]), Ok(()));
        peer.remember_peer(node(), INCARNATION, &[]).unwrap();
        open(&old).begin().unwrap();
        assert!(meet(&mut peer, &open(&old)).is_err());
        assert!(!peer.lost_entries(NodeId::numbered(2)).unwrap(), "nothing is known of it");
    }

    #[test]
    fn who_has_lost_entries_comes_back_as_another_only() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        open(&own).begin().unwrap();
        let mut peer = open(&other);
        meet(&mut peer, &open(&own)).unwrap();
        assert!(peer.lost_entries(node()).unwrap());
        open(&own).begin().unwrap();
        let mut peer = open(&other);
        assert_eq!(meet(&mut peer, &open(&own)), Err(Outdated::LostEntries));
        assert_eq!(peer.check_peer(node(), Incarnation(6), open(&own).own()), Ok(()));
        peer.remember_peer(node(), Incarnation(6), open(&own).own()).unwrap();
        assert_eq!(peer.check_peer(node(), Incarnation(6), open(&own).own()), Ok(()), "as long as it stays the other");
    }
}
