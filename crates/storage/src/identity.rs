//! The data directory of one node: its identity, and the lock that lets only one process use it.
//!
//! ```text
//! <data>/lock        locked with flock while a process uses the directory; holds its process id
//! <data>/identity    format, node, incarnation, cluster, groups; rewritten rarely, see below
//! <data>/founding    the first list of nodes, see [`start`](trine_replica::start)
//! <data>/peers       the incarnation of each founder that this node has met or heard of
//! <data>/lives       the lives of this node and the newest of each peer, see [`lives`](super::lives)
//! <data>/nodes       the newest known list of nodes
//! <data>/backed-up   when the cluster was last backed up, as far as this node has heard
//! <data>/restoring   exists while a backup is being restored; no node uses such a directory
//! <data>/recovering  the same during `trine recover`
//! <data>/rebuilding  exists from when a damaged node sets its data aside until it votes again
//! <data>/log/        the segments
//! <data>/state/      sled
//! <data>/old-copy-1/ what was here when the disk turned out to be an old copy, or damaged
//! ```
//!
//! A directory is claimed in two steps, so that a first start may be killed at any point: the identity is written with
//! `ready: false`, then the log and the state store are created, then the identity is written again with `ready: true`.
//! From then on a missing log is a loss, not a first start: a node that started with an empty log under its old name
//! could vote twice.
//!
//! The **incarnation** is a random number drawn when the directory is claimed. Peers remember it: a node that comes
//! back under its name with another incarnation has lost its disk, and does not vote until the cluster has admitted it
//! again. If its disk is an old copy, it sets the copy aside and claims the directory again.
//!
//! All mismatches are detected before anything in the directory is changed.
//!
//! Caveats: `flock` works on one machine; on a network file system it may not.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::{GroupId, Incarnation, NodeId};
use trine_primitives::level;
use trine_replica::start::{Bootstrap, Disk, Known, Start};
use trine_replica::{Recovered, Roster};

use super::files::{create_directory, failed, names_in, read_if_exists, replace, sync_ancestors, sync_directory};
use super::lives::Lives;
use super::lock::{Locked, lock_file};
use super::permissions::{DirectoryAccess, restrict_permissions};
use super::recovery::Recovery;
use super::{StorageError, last_backup, outdated, rebuilding};

/// The format of a new data directory. Every version of the program reads it.
pub const FORMAT_VERSION: u32 = 1;
/// The format of a data directory whose cluster has risen above the first feature level. The first release, which knows
/// no feature levels, refuses it.
const FORMAT_WITH_LEVEL: u32 = 2;

/// The file that exists in a directory while a backup is being restored into it.
pub(super) const RESTORING: &str = "restoring";

/// A process's expectations of a data directory.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// The name of the node.
    pub node: NodeId,
    /// The cluster; None if the node accepts any cluster in the directory or has yet to learn its own from a peer.
    pub cluster: Option<u64>,
    /// The number of groups in the cluster.
    pub groups: u32,
    /// Whether a new directory is for a node that joins an existing cluster. It is not used if the directory has an
    /// identity.
    pub joins: bool,
}

/// The identity stored in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The format of the directory; see [`FORMAT_VERSION`].
    pub format: u32,
    /// The name of the node.
    pub node: NodeId,
    /// A random number drawn when the directory was claimed.
    pub incarnation: Incarnation,
    /// The cluster; None until it is known.
    pub cluster: Option<u64>,
    /// The number of groups in the cluster.
    pub groups: u32,
    /// Whether log and state store have been created, so that they must exist from then on.
    pub ready: bool,
    /// Whether the node joined an existing cluster or has lost an earlier data directory. It votes only after it was
    /// admitted.
    #[serde(default)]
    pub joins: bool,
    /// Whether a version made the directory that refuses HTTP requests of this machine under foreign names of hosts.
    /// Nodes with older directories only warn of them, as a proxy may send such requests.
    #[serde(default)]
    pub refuses_foreign_hosts: bool,
}

/// A data directory that this process uses.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    identity: Identity,
    peers: Known,
    lives: Lives,
    /// Keeps the directory locked while it is open.
    _lock: Locked,
}

impl DataDirectory {
    /// Opens the directory, and claims it if it is new.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if another process uses it, if a restore into it is unfinished, if it belongs to
    /// another node, cluster, format or number of groups, or if it holds data but no identity; otherwise any disk
    /// error.
    pub fn open(path: &Path, claim: &Claim) -> Result<Self, StorageError> {
        Recovery::check_none(path)?;
        if path.join(RESTORING).exists() {
            return Err(refused(path, "a restore into it has not ended; empty it, and restore again"));
        }
        Self::open_restoring(path, claim)
    }

    /// Opens the directory for a restore, which ignores the `restoring` file.
    pub(super) fn open_restoring(path: &Path, claim: &Claim) -> Result<Self, StorageError> {
        // Checked before the lock file is created, so that a refusal leaves no trace.
        match read_identity(&outdated::identity_folder(path)?, claim) {
            // The identity is a part of the damaged data that is being set aside.
            Err(StorageError::Corrupt { .. }) if outdated::is_moving(path) => {}
            checked => drop(checked?),
        }
        create_directory(path)?;
        let lock = lock(path)?;
        let set_aside = outdated::finish(path)?;
        let identity = match &set_aside {
            // An identity that is there now is that of a start that was killed here.
            Some(old) => claim_new(path, &Claim { joins: true, cluster: old.cluster.or(claim.cluster), ..*claim })?,
            None => match read_identity(path, claim)? {
                Some(identity) => identity,
                None => claim_new(path, claim)?,
            },
        };
        if set_aside.is_some() {
            outdated::end(path)?;
        }
        // The names found here may be only in the page cache, left by a start that was killed before it synced them. A
        // ready directory has been synced by an earlier start.
        sync_directory(path)?;
        if !identity.ready {
            sync_ancestors(path)?;
        }
        let peers = read_json(&path.join("peers"), "list of peers")?.unwrap_or_default();
        let mut directory = Self { path: path.to_owned(), identity, peers, lives: Lives::read(path)?, _lock: lock };
        if let (None, Some(cluster)) = (identity.cluster, claim.cluster) {
            directory.adopt_cluster(cluster)?;
        }
        Ok(directory)
    }

    /// Goes on with the data that was set aside as an old copy, and forgets which lives the peers had, as theirs may be
    /// old copies too. Changes nothing if nothing was set aside, or if the node was admitted since.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if another process uses the directory, or if it belongs to another node, cluster,
    /// format or number of groups; otherwise any disk error.
    pub fn accept_old_copy(path: &Path, claim: &Claim) -> Result<(), StorageError> {
        // A node that waits to be admitted has stored no list of nodes.
        let is_set_aside = || outdated::is_moving(path) || (!path.join("nodes").exists() && outdated::has_copy(path));
        if !is_set_aside() {
            return Ok(());
        }
        read_identity(&outdated::identity_folder(path)?, claim)?;
        let _lock = lock(path)?;
        // Another process may have had the directory until now.
        if !is_set_aside() {
            return Ok(());
        }
        outdated::take_back(path)?;
        Lives::read(path)?.forget_peers()
    }

    /// Makes the next start set the data aside, because this disk is an old copy. Returns where to.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_aside(&mut self) -> Result<PathBuf, StorageError> {
        // `false`: the data is kept, and not discarded.
        outdated::set_aside(&self.path, self.identity.cluster, false)
    }

    /// Makes the next start of a stopped node set its data aside, however damaged it is, and wait to be admitted.
    /// Returns where the data goes.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if a process uses the directory, if it holds no data, or if it belongs to another
    /// node, cluster, format or number of groups; otherwise any disk error.
    pub fn give_up(path: &Path, claim: &Claim) -> Result<PathBuf, StorageError> {
        Recovery::check_none(path)?;
        match read_identity(&outdated::identity_folder(path)?, claim) {
            Ok(Some(_)) => {}
            Err(StorageError::Corrupt { .. }) if path.join("lock").exists() => {}
            Ok(None) | Err(StorageError::Corrupt { .. }) => return Err(refused(path, "it holds no data of a node")),
            Err(error) => return Err(error),
        }
        let _lock = lock(path)?;
        outdated::set_aside(path, claim.cluster, false)
    }

    /// Makes the next start delete the data, and wait to be admitted.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn discard(&mut self) -> Result<(), StorageError> {
        outdated::set_aside(&self.path, self.identity.cluster, true).map(drop)
    }

    /// Closes the directory to other users, unless something else is in it.
    pub fn restrict_permissions(&self) -> DirectoryAccess {
        restrict_permissions(&self.path, Self::has_name)
    }

    /// Whether a node keeps a file or a folder of this name in its directory.
    pub fn has_name(name: &str) -> bool {
        let name = name.strip_suffix(".new").unwrap_or(name);
        let files = [
            last_backup::FILE,
            crate::history::FOLDER,
            "founding",
            "identity",
            "lives",
            "lock",
            "nodes",
            "peers",
            outdated::MOVING,
            rebuilding::FILE,
            RESTORING,
        ];
        files.contains(&name) || ["log", "state"].contains(&name) || name.starts_with(outdated::FOLDER)
    }

    /// The lives of this node and of its peers.
    pub fn lives(&mut self) -> &mut Lives {
        &mut self.lives
    }

    /// The identity of the directory.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The directory of the log.
    pub fn log_path(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The directory of the state store.
    pub fn state_path(&self) -> PathBuf {
        self.path.join("state")
    }

    /// Records that log and state store are created, so that they must exist from now on.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn mark_ready(&mut self) -> Result<(), StorageError> {
        if self.identity.ready {
            return Ok(());
        }
        self.write_identity(Identity { ready: true, ..self.identity })
    }

    /// Remembers the cluster of this node, as learned from a peer.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if the node belongs to another cluster; otherwise any disk error.
    pub fn adopt_cluster(&mut self, cluster: u64) -> Result<(), StorageError> {
        match self.identity.cluster {
            Some(known) if known == cluster => Ok(()),
            Some(known) => Err(mismatch(&self.path, "cluster", &format!("{known:016x}"), &format!("{cluster:016x}"))),
            None => self.write_identity(Identity { cluster: Some(cluster), ..self.identity }),
        }
    }

    /// The directory's state for the next start, together with the logs in it.
    ///
    /// # Errors
    /// If the disk fails, or a file is damaged.
    pub fn found<'a>(&self, logs: &'a BTreeMap<GroupId, Recovered>) -> Result<Disk<'a>, StorageError> {
        let Identity { incarnation, joins, .. } = self.identity;
        let (bootstrap, roster) = (self.bootstrap()?, self.roster()?);
        Ok(Disk { incarnation, joins, bootstrap, roster, known: self.peers.clone(), logs })
    }

    /// Stores what a start has decided, as far as that is new.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep_start(&mut self, start: &Start) -> Result<(), StorageError> {
        if start.joins && !self.identity.joins {
            self.write_identity(Identity { joins: true, ..self.identity })?;
        }
        if self.bootstrap()?.as_ref() != Some(&start.bootstrap) {
            self.keep_bootstrap(&start.bootstrap)?;
        }
        self.keep_known(&start.known)
    }

    /// Returns how the cluster began. None if an older version made the directory, or made it again after it set the
    /// data aside.
    ///
    /// # Errors
    /// If the disk fails, or the file is damaged.
    pub fn bootstrap(&self) -> Result<Option<Bootstrap>, StorageError> {
        stored_bootstrap(&self.path, &self.identity)
    }

    /// Stores how the cluster began, durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep_bootstrap(&mut self, bootstrap: &Bootstrap) -> Result<(), StorageError> {
        self.raise_format(&bootstrap.roster)?;
        let file = BootstrapFile { incarnation: self.identity.incarnation, bootstrap: bootstrap.clone() };
        write_json(&self.path.join("founding"), &file)
    }

    /// Reads the identity and the list of nodes of a directory, without locking or creating it. Each is None if it is
    /// missing or unreadable.
    pub fn peek(path: &Path) -> (Option<Identity>, Option<Roster>) {
        let identity = read_json(&path.join("identity"), "identity").ok().flatten();
        (identity, read_json(&path.join("nodes"), "list of nodes").ok().flatten())
    }

    /// Returns the newest stored list of nodes.
    ///
    /// # Errors
    /// If the disk fails, or the file holds no valid list.
    pub fn roster(&self) -> Result<Option<Roster>, StorageError> {
        read_json(&self.path.join("nodes"), "list of nodes")
    }

    /// Stores a list of nodes durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep_roster(&mut self, roster: &Roster) -> Result<(), StorageError> {
        self.raise_format(roster)?;
        write_json(&self.path.join("nodes"), roster)
    }

    /// Raises the format before the node acts on a list: the first release must not start on data that is written from
    /// now on.
    fn raise_format(&mut self, roster: &Roster) -> Result<(), StorageError> {
        if roster.level() > level::FIRST && self.identity.format < FORMAT_WITH_LEVEL {
            self.write_identity(Identity { format: FORMAT_WITH_LEVEL, ..self.identity })?;
        }
        Ok(())
    }

    fn write_identity(&mut self, identity: Identity) -> Result<(), StorageError> {
        write_json(&self.path.join("identity"), &identity)?;
        self.identity = identity;
        Ok(())
    }

    /// Stores the incarnations of the founders durably. Writes nothing if they are stored already.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep_known(&mut self, known: &Known) -> Result<(), StorageError> {
        if self.peers != *known {
            write_json(&self.path.join("peers"), known)?;
            self.peers.clone_from(known);
        }
        Ok(())
    }
}

/// See [`DataDirectory::founding`].
pub(super) fn stored_bootstrap(path: &Path, identity: &Identity) -> Result<Option<Bootstrap>, StorageError> {
    let file: Option<BootstrapFile> = read_json(&path.join("founding"), "founding")?;
    Ok(file.filter(|file| file.incarnation == identity.incarnation).map(|file| file.bootstrap))
}

/// The content of `<data>/founding`.
#[derive(Serialize, Deserialize)]
struct BootstrapFile {
    /// The data directory that it was written for.
    incarnation: Incarnation,
    #[serde(rename = "founding")]
    bootstrap: Bootstrap,
}

pub(super) fn read_json<T: DeserializeOwned>(path: &Path, what: &str) -> Result<Option<T>, StorageError> {
    let bad = |error| StorageError::Corrupt { what: format!("{}: invalid {what}: {error}", path.display()) };
    read_if_exists(path)?.map(|bytes| serde_json::from_slice(&bytes).map_err(bad)).transpose()
}

pub(super) fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), StorageError> {
    replace(path, &serde_json::to_vec_pretty(value).expect("names and numbers have a JSON form"))
}

pub(super) fn refused(path: &Path, what: &str) -> StorageError {
    StorageError::Refused { what: format!("data directory {}: {what}", path.display()) }
}

fn mismatch(path: &Path, what: &str, found: &str, wanted: &str) -> StorageError {
    refused(path, &format!("it belongs to {what} {found}, but this node was started for {what} {wanted}"))
}

/// Reads the identity. Returns None if the directory has neither an identity nor data.
pub(super) fn stored_identity(path: &Path) -> Result<Option<Identity>, StorageError> {
    let Some(bytes) = read_if_exists(&path.join("identity"))? else {
        for name in ["log", "state"] {
            if !names_in(&path.join(name))?.is_empty() {
                let what = format!("{}: it holds a {name} directory with data, but no identity file", path.display());
                return Err(StorageError::Corrupt { what });
            }
        }
        return Ok(None);
    };
    let bad = |error: serde_json::Error| StorageError::Corrupt {
        what: format!("{}: invalid identity: {error}", path.join("identity").display()),
    };
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let Format { format } = serde_json::from_slice(&bytes).map_err(bad)?;
    if !(FORMAT_VERSION..=FORMAT_WITH_LEVEL).contains(&format) {
        let reads = format!("this program reads formats {FORMAT_VERSION} to {FORMAT_WITH_LEVEL}");
        return Err(refused(path, &format!("it has format {format}, {reads}: install a newer version")));
    }
    serde_json::from_slice(&bytes).map(Some).map_err(bad)
}

/// The same, and checks it against the claim.
fn read_identity(path: &Path, claim: &Claim) -> Result<Option<Identity>, StorageError> {
    let Some(identity) = stored_identity(path)? else { return Ok(None) };
    if identity.node != claim.node {
        return Err(mismatch(path, "node", identity.node.as_str(), claim.node.as_str()));
    }
    if let (Some(found), Some(wanted)) = (identity.cluster, claim.cluster)
        && found != wanted
    {
        return Err(mismatch(path, "cluster", &format!("{found:016x}"), &format!("{wanted:016x}")));
    }
    if identity.groups != claim.groups {
        let found = identity.groups;
        let wanted = claim.groups;
        return Err(refused(path, &format!("its cluster has {found} groups, but this node was started for {wanted}")));
    }
    Ok(Some(identity))
}

pub(super) fn no_randomness(what: &str) -> impl FnOnce(getrandom::Error) -> StorageError {
    move |error| StorageError::Io { what: what.to_owned(), source: std::io::Error::other(error.to_string()) }
}

fn claim_new(path: &Path, claim: &Claim) -> Result<Identity, StorageError> {
    let incarnation = getrandom::u64().map_err(no_randomness("draw an incarnation"))?;
    let identity = Identity {
        format: FORMAT_VERSION,
        node: claim.node,
        incarnation: Incarnation(incarnation),
        cluster: claim.cluster,
        groups: claim.groups,
        ready: false,
        joins: claim.joins,
        refuses_foreign_hosts: true,
    };
    write_json(&path.join("identity"), &identity)?;
    Ok(identity)
}

/// Locks the directory for this process, and stores the process id for the error message of a second process.
pub(super) fn lock(path: &Path) -> Result<Locked, StorageError> {
    let file = path.join("lock");
    let options = File::options().read(true).write(true).create(true).truncate(false).clone();
    let mut lock = options.open(&file).map_err(failed("open", &file))?;
    // `false`: do not wait for the lock. The answer says whether this process has got it.
    match lock_file(&lock, false) {
        Ok(true) => {}
        Ok(false) => {
            let mut holder = String::new();
            // The process id only improves the message, so failing to read it is harmless.
            let known = lock.read_to_string(&mut holder).is_ok() && !holder.trim().is_empty();
            let holder = if known { format!("process {}", holder.trim()) } else { "another process".to_owned() };
            return Err(refused(path, &format!("it is in use by {holder}")));
        }
        Err(error) => return Err(failed("lock", &file)(error)),
    }
    lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id())).map_err(failed("write", &file))?;
    Ok(Locked(lock))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use trine_protocol::build::Life;

    use super::*;

    /// A directory that is a mount point until this is dropped.
    struct Mounted(PathBuf);

    impl Mounted {
        fn at(path: &Path) -> Self {
            let mounted = Command::new("mount").arg("--bind").args([path, path]).output().unwrap();
            assert!(mounted.status.success(), "a directory must become a mount point: {mounted:?}");
            Self(path.to_owned())
        }
    }

    impl Drop for Mounted {
        fn drop(&mut self) {
            let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
        }
    }

    fn claim() -> Claim {
        Claim { node: NodeId::numbered(1), cluster: Some(7), groups: 3, joins: false }
    }

    fn listing(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        let entries = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<_> = entries.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect();
        files.sort();
        files
    }

    #[test]
    fn identity_is_kept_and_differs_between_directories() {
        let one = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let mut first = DataDirectory::open(one.path(), &claim()).unwrap();
        assert!(!first.identity().ready);
        first.mark_ready().unwrap();
        let identity = *first.identity();
        drop(first);
        assert_eq!(*DataDirectory::open(one.path(), &claim()).unwrap().identity(), identity);
        let elsewhere = *DataDirectory::open(other.path(), &claim()).unwrap().identity();
        assert_ne!(elsewhere.incarnation, identity.incarnation);
    }

    #[test]
    fn mismatch_is_refused_in_one_line_and_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        drop(DataDirectory::open(directory.path(), &claim()).unwrap());
        std::fs::remove_file(directory.path().join("lock")).unwrap();
        let before = listing(directory.path());
        let wrong = [
            (Claim { node: NodeId::numbered(2), ..claim() }, "belongs to node node1"),
            (Claim { cluster: Some(8), ..claim() }, "belongs to cluster 0000000000000007"),
            (Claim { groups: 4, ..claim() }, "has 3 groups, but this node was started for 4"),
        ];
        for (claim, says) in wrong {
            let error = DataDirectory::open(directory.path(), &claim).unwrap_err();
            assert!(matches!(error, StorageError::Refused { .. }), "{error:?}");
            assert!(error.to_string().contains(says) && !error.to_string().contains('\n'), "{error}");
            assert_eq!(listing(directory.path()), before);
        }
    }

    #[test]
    fn unknown_format_is_refused_whatever_the_other_fields_say() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("identity"), br#"{"format": 3, "shape": "new"}"#).unwrap();
        let error = DataDirectory::open(directory.path(), &claim()).unwrap_err();
        assert!(error.to_string().contains("format 3, this program reads formats 1 to 2"), "{error}");
    }

    #[test]
    fn directory_with_a_raised_level_is_refused_by_the_first_release() {
        let directory = tempfile::tempdir().unwrap();
        let mut open = DataDirectory::open(directory.path(), &claim()).unwrap();
        let format = || {
            let identity = std::fs::read(directory.path().join("identity")).unwrap();
            serde_json::from_slice::<serde_json::Value>(&identity).unwrap()["format"].clone()
        };
        let mut roster = Roster::default();
        open.keep_roster(&roster).unwrap();
        assert_eq!(format(), 1, "the first release reads it");
        roster.raised = Some(trine_replica::roster::Raised { level: 2, version: "0.1.1".into(), founded_at: None });
        open.keep_roster(&roster).unwrap();
        assert_eq!(format(), 2);
        drop(open);
        let open = DataDirectory::open(directory.path(), &claim()).unwrap();
        assert_eq!(open.roster().unwrap(), Some(roster));
    }

    #[test]
    fn data_without_an_identity_is_refused() {
        for name in ["log", "state"] {
            let directory = tempfile::tempdir().unwrap();
            std::fs::create_dir(directory.path().join(name)).unwrap();
            std::fs::write(directory.path().join(name).join("1.segment"), "entries").unwrap();
            let error = DataDirectory::open(directory.path(), &claim()).unwrap_err();
            assert!(error.to_string().contains("no identity file"), "{error}");
        }
    }

    #[test]
    fn a_first_start_takes_empty_disks_for_log_and_state() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        std::fs::create_dir_all(path.join("log/lost+found")).unwrap();
        std::fs::create_dir(path.join("state")).unwrap();
        drop(crate::open(path, &claim(), crate::LogOptions::default()).unwrap());
        assert!(DataDirectory::open(path, &claim()).unwrap().identity().ready);
        assert!(path.join("log/lost+found").exists());
    }

    #[test]
    fn second_process_is_refused_until_the_first_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        let first = DataDirectory::open(directory.path(), &claim()).unwrap();
        let error = DataDirectory::open(directory.path(), &claim()).unwrap_err();
        assert!(error.to_string().ends_with(&format!("in use by process {}", std::process::id())), "{error}");
        drop(first);
        DataDirectory::open(directory.path(), &claim()).unwrap();
    }

    #[test]
    fn cluster_learned_later_is_kept_and_cannot_change() {
        let directory = tempfile::tempdir().unwrap();
        let unknown = Claim { cluster: None, ..claim() };
        let mut open = DataDirectory::open(directory.path(), &unknown).unwrap();
        open.adopt_cluster(9).unwrap();
        open.adopt_cluster(9).unwrap();
        assert!(matches!(open.adopt_cluster(7), Err(StorageError::Refused { .. })));
        drop(open);
        assert!(DataDirectory::open(directory.path(), &claim()).is_err());
        assert_eq!(DataDirectory::open(directory.path(), &unknown).unwrap().identity().cluster, Some(9));
    }

    #[test]
    fn a_start_is_remembered_for_its_incarnation_alone() {
        let directory = tempfile::tempdir().unwrap();
        let logs = BTreeMap::new();
        let known = Known::from([(NodeId::numbered(2), Incarnation(5)), (NodeId::numbered(3), Incarnation(u64::MAX))]);
        let bootstrap = Bootstrap::restored(Roster::default(), 7);
        let mut open = DataDirectory::open(directory.path(), &claim()).unwrap();
        open.keep_known(&known).unwrap();
        open.keep_bootstrap(&bootstrap).unwrap();
        drop(open);
        let found = || DataDirectory::open(directory.path(), &claim()).unwrap().found(&logs).unwrap();
        assert_eq!((found().known, found().bootstrap), (known, Some(bootstrap)));
        // An older version that sets the data aside leaves the file where it is.
        std::fs::remove_file(directory.path().join("identity")).unwrap();
        assert_eq!(found().bootstrap, None);
    }

    #[test]
    fn an_old_copy_is_set_aside_and_the_node_starts_anew() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let mut open = DataDirectory::open(path, &claim()).unwrap();
        open.mark_ready().unwrap();
        std::fs::create_dir(open.log_path()).unwrap();
        std::fs::write(open.log_path().join("1.segment"), "entries").unwrap();
        open.keep_roster(&Roster::default()).unwrap();
        open.lives().begin().unwrap();
        std::fs::create_dir(path.join("lost+found")).unwrap();
        let old = *open.identity();
        let aside = open.set_aside().unwrap();
        assert!(!aside.exists(), "this process still uses the data");
        drop(open);
        let open = DataDirectory::open(path, &Claim { cluster: None, ..claim() }).unwrap();
        let new = *open.identity();
        assert_ne!(new.incarnation, old.incarnation);
        assert_eq!((new.joins, new.ready, new.cluster), (true, false, Some(7)));
        assert!(!open.log_path().exists() && aside.join("log/1.segment").exists());
        assert!(path.join("lost+found").exists(), "it is not the node's");
        drop(open);
        assert_eq!(*DataDirectory::open(path, &claim()).unwrap().identity(), new, "another start changes nothing");

        let other = Claim { node: NodeId::numbered(2), ..claim() };
        assert!(DataDirectory::accept_old_copy(path, &other).is_err() && aside.exists(), "it is not that node's");
        DataDirectory::accept_old_copy(path, &claim()).unwrap();
        let mut open = DataDirectory::open(path, &claim()).unwrap();
        assert_eq!(*open.identity(), old);
        assert!(open.log_path().join("1.segment").exists() && !aside.exists());
        // It is set aside again, and then admitted: what it has now is the newest.
        open.set_aside().unwrap();
        drop(open);
        let mut open = DataDirectory::open(path, &claim()).unwrap();
        open.keep_roster(&Roster::default()).unwrap();
        open.lives().remember_peer(NodeId::numbered(2), Incarnation(5), &[Life { number: 3, id: 1, age: 0 }]).unwrap();
        let admitted = *open.identity();
        drop(open);
        let lives = std::fs::read(path.join("lives")).unwrap();
        DataDirectory::accept_old_copy(path, &claim()).unwrap();
        assert_eq!(std::fs::read(path.join("lives")).unwrap(), lives, "it forgets nobody");
        assert_eq!(*DataDirectory::open(path, &claim()).unwrap().identity(), admitted);
    }

    #[test]
    #[ignore = "privileged: mounts a file system"]
    fn a_log_on_a_disk_of_its_own_is_set_aside_there() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let mut open = DataDirectory::open(path, &claim()).unwrap();
        let log = open.log_path();
        std::fs::create_dir(&log).unwrap();
        let _mounted = Mounted::at(&log);
        std::fs::write(log.join("1.segment"), "entries").unwrap();
        let old = *open.identity();
        let aside = open.set_aside().unwrap();
        drop(open);
        assert!(DataDirectory::open(path, &claim()).unwrap().identity().joins);
        assert!(aside.join("identity").exists() && log.join("old-copy-1/1.segment").exists());
        assert!(!log.join("1.segment").exists());
        DataDirectory::accept_old_copy(path, &claim()).unwrap();
        assert_eq!(*DataDirectory::open(path, &claim()).unwrap().identity(), old);
        assert!(log.join("1.segment").exists() && !log.join("old-copy-1").exists());
    }

    /// A directory whose first `moved` files were moved when the process was killed.
    #[test]
    fn a_move_that_was_interrupted_is_finished() {
        for moved in 0..=3 {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path();
            let mut open = DataDirectory::open(path, &claim()).unwrap();
            std::fs::create_dir(open.log_path()).unwrap();
            open.lives().begin().unwrap();
            let old = *open.identity();
            let aside = open.set_aside().unwrap();
            drop(open);
            std::fs::create_dir(&aside).unwrap();
            for name in ["lives", "log", "identity"].into_iter().take(moved) {
                std::fs::rename(path.join(name), aside.join(name)).unwrap();
            }
            let other = Claim { node: NodeId::numbered(2), ..claim() };
            assert!(DataDirectory::open(path, &other).is_err(), "{moved}: it is not that node's");
            let new = *DataDirectory::open(path, &claim()).unwrap().identity();
            assert!(new.joins && new.incarnation != old.incarnation, "{moved}: {new:?}");
            assert!(aside.join("identity").exists() && aside.join("log").exists() && !path.join("log").exists());
            DataDirectory::accept_old_copy(path, &claim()).unwrap();
            assert_eq!(*DataDirectory::open(path, &claim()).unwrap().identity(), old, "{moved}");
        }
    }
}
