//! Writes a backup from the data directories of stopped nodes.
//!
//! Each group comes from the directory with the newest log, which is applied to its end ([`Salvaged`]). The cache
//! journals of all directories are applied too. So the directories of a majority give every entry that was
//! acknowledged.
//!
//! # Invariants
//! - A directory is locked while it is read. Nothing in it changes but the file `lock`.
//!
//! # Caveats
//! - A directory on a read-only file system cannot be opened: copy it first.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use trine_primitives::ids::{GroupId, Incarnation, NodeId, ReplicaId};
use trine_primitives::level;
use trine_protocol::small_code::SharedSort;
use trine_raft::SnapshotMeta;
use trine_replica::roster::Raised;
use trine_replica::{Roster, Salvaged, body_key};

use super::cleanse::{self, Survey};
use super::{Cut, GroupEnd, Header, Summary, Verified, Writer, check_level, pairs};
use crate::assemble::{Stores, read_records};
use crate::identity::{RESTORING, lock, read_json, refused, stored_bootstrap, stored_identity};
use crate::lock::Locked;
use crate::{Identity, Recovered, Recovery, StateDisk, StateStore as _, StorageError, StorageOptions, outdated};

/// The bytes of a group's stream in one block.
const PART_BYTES: usize = 1024 * 1024;

/// The data directory of a node that does not run.
#[derive(Debug)]
pub struct Stopped {
    path: PathBuf,
    identity: Identity,
    roster: Roster,
    peers: BTreeMap<NodeId, Incarnation>,
    groups: BTreeMap<GroupId, Recovered>,
    state: StateDisk,
    _lock: Locked,
}

impl Stopped {
    /// Opens a directory, whichever node it belongs to.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if a node uses it, if it holds no data, or if a newer version wrote it;
    /// [`StorageError::Corrupt`] if it is damaged; otherwise any disk error.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        Recovery::check_none(path)?;
        if outdated::is_moving(path) {
            return Err(refused(path, "its node was moving an old copy; start the node once, and stop it"));
        }
        let identity = stored_identity(path)?.filter(|identity| identity.ready && identity.cluster.is_some());
        let identity = identity.filter(|_| !path.join(RESTORING).exists());
        let identity = identity.ok_or_else(|| refused(path, "it holds no data of a node"))?;
        check_user(path)?;
        let lock = lock(path)?;
        let roster: Roster = match read_json(&path.join("nodes"), "list of nodes")? {
            Some(roster) => roster,
            // A restored node has its list in the bootstrap until it runs.
            None => stored_bootstrap(path, &identity)?
                .map(|bootstrap| bootstrap.roster)
                .filter(Roster::is_restored)
                .unwrap_or_default(),
        };
        let peers = read_json(&path.join("peers"), "list of peers")?.unwrap_or_default();
        roster.raised.as_ref().map_or(Ok(()), check_level).map_err(|why| refused(path, &why))?;
        let Stores { mut state, recovered: groups, .. } = Stores::read(path, &identity, &StorageOptions::default())?;
        state.records_mut().unlink_copy();
        Ok(Self { path: path.to_owned(), identity, roster, peers, groups, state, _lock: lock })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The identity of the directory.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The newest list of nodes that the node knew; empty if it stored none.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The term and index of the last entry of this node's replica. None if it has no data, or was removed from the
    /// group.
    fn newness(&self, group: GroupId) -> Option<(u64, u64)> {
        let Identity { node, incarnation, joins, .. } = self.identity;
        self.groups.get(&group)?.newness(ReplicaId::of(node, incarnation, joins))
    }

    /// The voters of a group, as far as this node knows.
    fn voters(&self, group: GroupId) -> BTreeSet<ReplicaId> {
        // `false` leaves out the learners.
        let founders = || self.roster.placement(group, false).into_iter().collect();
        self.groups[&group].membership().map_or_else(founders, |members| members.all_voters())
    }
}

/// Refuses root in the directory of another user, whose node could not open the files that root creates.
fn check_user(path: &Path) -> Result<(), StorageError> {
    let owner = path.join("identity").metadata().map_or(0, |metadata| metadata.uid());
    if owner != 0 && rustix::process::geteuid().is_root() {
        return Err(refused(path, &format!("it belongs to user {owner}; run this command as that user (sudo -u)")));
    }
    Ok(())
}

/// Removes the founders that another directory knows with another incarnation, and returns their names. They have lost
/// their disks and begun an empty cluster under the old id, whose logs may look newer.
pub fn drop_rebootstrapped(nodes: &mut Vec<Stopped>) -> Vec<NodeId> {
    let is_rebootstrapped = |own: &&Identity| {
        !own.joins
            && nodes.iter().any(|other| other.peers.get(&own.node).is_some_and(|known| *known != own.incarnation))
    };
    let rebootstrapped: Vec<Identity> =
        nodes.iter().map(Stopped::identity).filter(is_rebootstrapped).copied().collect();
    nodes.retain(|node| !rebootstrapped.contains(&node.identity));
    rebootstrapped.iter().map(|identity| identity.node).collect()
}

/// The groups of which none of these nodes has a replica.
pub fn lacking(nodes: &[Stopped]) -> Vec<u32> {
    let groups = nodes.first().map_or(0, |node| node.identity.groups);
    (0..groups).filter(|group| nodes.iter().all(|node| node.newness(GroupId(*group)).is_none())).collect()
}

/// Writes the backup. A group that the nodes [lack](lacking) is empty in it. `warn` gets a line for each damaged
/// replica that is left out.
///
/// # Errors
/// [`StorageError::Refused`] unless the nodes are of one cluster, [`StorageError::Corrupt`] if all replicas of a group
/// are damaged; otherwise any disk error.
pub fn write<W: Cut>(nodes: &[Stopped], out: W, now_ms: u64, warn: fn(&str)) -> Result<(W, Verified), StorageError> {
    let first = nodes.first().ok_or_else(|| StorageError::Refused { what: "no directory holds data".to_owned() })?;
    if let Some(other) = nodes.iter().find(|node| node.identity.cluster != first.identity.cluster) {
        return Err(refused(&other.path, &format!("it belongs to another cluster than {}", first.path.display())));
    }
    // The tail of a log may raise the level beyond that of the stored list of nodes.
    let raised = |node: &Stopped| node.groups.values().map(Recovered::level_in_log).fold(node.roster.level(), u32::max);
    let level = nodes.iter().map(raised).fold(level::FIRST, u32::max);
    let level = Raised { level, version: level::version_of(level).to_owned(), founded_at: None };
    let header = Header::new(first.identity.cluster.unwrap_or_default(), first.identity.groups, now_ms, level);
    let mut writer = Writer::begin(out, &header).map_err(unwritable)?;
    let (mut groups, mut surveys, mut stale) = (Vec::new(), Vec::new(), Vec::new());
    for group in (0..header.groups).map(GroupId) {
        let (end, survey, is_sure) = write_newest(nodes, group, &mut writer, warn)?.unwrap_or_else(|| {
            let empty = SnapshotMeta { term: 1, elapsed_ms: now_ms, ..SnapshotMeta::default() };
            (end_of(group, &empty), Survey::default(), false)
        });
        writer.group_end(&end).map_err(unwritable)?;
        stale.extend((!is_sure).then_some(group.0));
        groups.push(end);
        surveys.push(survey);
    }
    let missing = cleanse::missing(&surveys, |_| "its data directory was not read".to_owned());
    let summary = Summary::of(&groups, &surveys, missing, stale);
    let (out, bytes, digest) = writer.finish(&summary).map_err(unwritable)?;
    Ok((out, Verified { header, groups, summary, bytes, digest }))
}

/// Writes a group from its newest replica that is not damaged, if there is a replica. Also returns whether that one
/// surely has all that was acknowledged.
fn write_newest<W: Cut>(
    nodes: &[Stopped],
    group: GroupId,
    writer: &mut Writer<W>,
    warn: fn(&str),
) -> Result<Option<(GroupEnd, Survey, bool)>, StorageError> {
    let mut replicas: Vec<&Stopped> = nodes.iter().filter(|node| node.newness(group).is_some()).collect();
    replicas.shared_sort_by_key(|node| node.newness(group));
    let mark = writer.mark();
    while let Some(newest) = replicas.pop() {
        match write_group(newest, nodes, group, writer) {
            Err(error @ (StorageError::Corrupt { .. } | StorageError::DamagedBody { .. })) if !replicas.is_empty() => {
                let (number, path) = (group.0, newest.path.display());
                warn(&format!(
                    "group {number} is damaged in {path}, and comes from a replica that may be older: {error}"
                ));
                writer.back_to(&mark).map_err(unwritable)?;
            }
            written => {
                let voters = newest.voters(group);
                let is_read =
                    |voter: &&ReplicaId| replicas.iter().chain([&newest]).any(|read| read.identity.node == voter.node);
                let is_majority = voters.iter().filter(is_read).count() * 2 > voters.len();
                return written.map(|(end, survey)| Some((end, survey, is_majority)));
            }
        }
    }
    Ok(None)
}

fn write_group<W: Cut>(
    node: &Stopped,
    nodes: &[Stopped],
    group: GroupId,
    writer: &mut Writer<W>,
) -> Result<(GroupEnd, Survey), StorageError> {
    let damaged = |why: String| StorageError::Corrupt { what: format!("{}: {group}: {why}", node.path.display()) };
    let salvaged = read_records(&node.state, group, |records| Salvaged::new(&node.groups[&group], records))?;
    let mut salvaged = salvaged.map_err(|bad| damaged(bad.to_string()))?;
    for Stopped { identity, groups, .. } in nodes {
        let journal = groups.get(&group).map_or(&[][..], |found| &found.journal);
        salvaged.write_back(identity.node, identity.incarnation, journal);
    }
    let mut end = end_of(group, salvaged.machine().applied());
    end.voters = node.voters(group).iter().map(ToString::to_string).collect();
    let mut stream = Vec::new();
    let mut put = |key: &[u8], value: &[u8]| {
        let before = stream.len();
        pairs::put(&mut stream, key, Some(value));
        end.records += 1;
        end.bytes += (stream.len() - before) as u64;
        while stream.len() >= PART_BYTES {
            writer.bytes(&stream[..PART_BYTES]).map_err(unwritable)?;
            stream.drain(..PART_BYTES);
        }
        Ok::<(), StorageError>(())
    };
    let mut survey = Survey::default();
    for (key, value) in salvaged.machine().records() {
        survey.note(&key, Some(&value)).map_err(|bad| damaged(bad.to_string()))?;
        put(&key, &value)?;
    }
    for (id, in_log) in salvaged.bodies() {
        let key = body_key(id);
        let body = if in_log.is_some() { in_log } else { node.state.read(group, &key)?.map(Vec::from) };
        put(&key, &body.ok_or_else(|| damaged(format!("message {id} has no body")))?)?;
    }
    writer.bytes(&stream).map_err(unwritable)?;
    let was_read = |node, incarnation| {
        nodes.iter().any(|read| (read.identity.node, read.identity.incarnation) == (node, incarnation))
    };
    survey.owned.retain(|_, owner| !was_read(owner.node, owner.incarnation));
    Ok((end, survey))
}

/// The end of a group without records.
fn end_of(group: GroupId, applied: &SnapshotMeta) -> GroupEnd {
    let SnapshotMeta { index, term, log_ms, elapsed_ms: wall_ms, .. } = *applied;
    let (voters, learners) = (Vec::new(), Vec::new());
    GroupEnd { group: group.0, index, term, stamp_ms: log_ms, wall_ms, voters, learners, records: 0, bytes: 0 }
}

fn unwritable(source: io::Error) -> StorageError {
    StorageError::Io { what: "write the backup".to_owned(), source }
}
