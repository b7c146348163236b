//! Copies the groups of a running cluster to a backup.
//!
//! 1. Every node that is reached writes its dirty cache lines back. For up to a second after a write, they are only on
//!    that node's disk.
//! 2. A replica of each group sends its state in parts: the leader, or else a follower that has caught up. If a
//!    transfer breaks off (the node died, a record is damaged), the group is copied again from its start, from the next
//!    replica.
//! 3. If a node that was not reached owns keys of the group, they are read through another node, which makes the owner
//!    write them back. The group is then copied again.
//! 4. Messages do not move out of a group until it is copied. A message that moved from there to a group that is
//!    already copied would be in neither copy. If such a move may have *slipped through* all the same, all groups are
//!    copied again.
//!
//! So the file has everything that was acknowledged before the backup began, except for the gaps that its summary
//! names: the dirty lines of a node that is down, and groups that had no leader. For such a group the file has the
//! applied state of the newest replica.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use tokio::task::JoinSet;
use trine_primitives::level;
use trine_protocol::client::Client;
use trine_protocol::cluster::{Backup, BackupPart, BackupRead, BackupReplica, BackupStands, NodeStatus, Role};
use trine_protocol::operations::{answer, mismatch};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::roster::Raised;
use trine_runtime::clock;
use trine_storage::backup::cleanse::{self, Survey};
use trine_storage::backup::pairs::Pairs;
use trine_storage::backup::{Cut, GroupEnd, Header, Mark, Summary, Verified, Writer};

use super::moves::Hold;
use super::nodes::{Nodes, within};
use super::{PAUSE, unusable};
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, print_error};

/// Rounds over the replicas of one group.
const ROUNDS_MAX: u32 = 20;
/// Passes over all groups. Only a fault, such as the restart of a node, lets a move slip through.
const PASSES_MAX: u32 = 5;
/// Rounds without a leader after which a stale state is accepted. An election takes far less.
const LEADERLESS_ROUNDS: u32 = 10;
/// How often a node may answer that it is still removing erased jobs. It waits for a second each time.
const ERASURE_WAITS_MAX: u32 = 600;
/// Keys that are read at once, so that their owners write them back.
const READS_MAX: usize = 64;

/// Writes a backup to `file`. Errors name `path`. Also returns whether a group had no leader.
pub(super) async fn write(args: &ClientArgs, path: &Path, file: &mut dyn Cut) -> Result<(Verified, bool), Failure> {
    let begun_ms = clock::wall_ms();
    let first = args.connect().await?.status().await?;
    let mut nodes = Nodes::find(args, &first).await?;
    let written_back = nodes.write_back().await;
    let hold = Hold::new(&nodes);
    hold.during(passes(&first, &nodes, &written_back, &hold, begun_ms, path, file)).await
}

/// Copies all groups, again and again until no message has slipped through.
async fn passes(
    first: &NodeStatus,
    nodes: &Nodes,
    written_back: &BTreeSet<(String, u64)>,
    hold: &Hold<'_>,
    begun_ms: u64,
    path: &Path,
    file: &mut dyn Cut,
) -> Result<(Verified, bool), Failure> {
    let unwritable = |error: std::io::Error| unusable(path, &error);
    let groups = u32::try_from(first.groups.len()).unwrap_or(u32::MAX);
    let mut level = level_of(first);
    for pass in 0..PASSES_MAX {
        if pass > 0 {
            // Moves that are under way finish during the pause, and the hold keeps new ones from beginning.
            hold.begin(groups).await;
            tokio::time::sleep(PAUSE * (1 << pass)).await;
        }
        file.cut(0).map_err(unwritable)?;
        let header = Header::new(first.cluster_id, groups, begun_ms, level.clone());
        let writer = Writer::begin(&mut *file as &mut dyn Cut, &header).map_err(unwritable)?;
        let mut copying = Copying { path, nodes, written_back, writer, leaderless: 0 };
        let Some(copies) = copying.all_groups(groups, hold).await? else { continue };
        let lacks_leader = copies.iter().any(|copied| copied.is_stale);
        let (mut ends, mut surveys, mut stale) = (Vec::new(), Vec::new(), Vec::new());
        for copied in copies {
            let group = copied.end.group;
            let may_lack_moves = group > 0 && copied.last_move.is_none() && copied.survey.has_moves;
            if may_lack_moves {
                print_error(&format!(
                    "group {group} comes from version 0.2.0, so the backup may lack messages that were moving to other \
                     queues: upgrade all nodes, or back up stopped nodes with --data-dir"
                ));
            }
            stale.extend((copied.is_stale || may_lack_moves).then_some(group));
            ends.push(copied.end);
            surveys.push(copied.survey);
        }
        let why = |node: &str| match nodes.failed.get(node) {
            Some(error) => error.to_string(),
            None => "it lost its data directory since it wrote them, or has left the cluster".to_owned(),
        };
        let summary = Summary::of(&ends, &surveys, cleanse::missing(&surveys, why), stale);
        let (_, bytes, digest) = copying.writer.finish(&summary).map_err(unwritable)?;
        // The header names the level, which may have risen while the groups were copied.
        let now = nodes.statuses().await.into_iter().map(|(_, status)| level_of(&status));
        let copied = surveys.iter().filter_map(|survey| survey.roster.as_ref()?.raised.clone());
        level = now.chain(copied).max_by_key(|raised| raised.level).unwrap_or(level);
        if header.covers(level.level) {
            return Ok((Verified { header, groups: ends, summary, bytes, digest }, lacks_leader));
        }
    }
    let line = format!(
        "messages kept moving between queues in {PASSES_MAX} attempts, so the backup could lack some: \
         see in `trine status` that all nodes run this version and reach each other, and try again"
    );
    Err(Failure::new(Exit::NotDone, line))
}

/// The cluster's feature level as a node knows it, and a version that reads it.
fn level_of(status: &NodeStatus) -> Raised {
    let level = status.level.max(level::FIRST);
    let version = if level > level::HIGHEST { &status.version } else { level::version_of(level) };
    Raised { level, version: version.to_owned(), founded_at: None }
}

/// A backup in progress.
struct Copying<'a> {
    path: &'a Path,
    nodes: &'a Nodes,
    /// The nodes that wrote their dirty lines back, each with its incarnation.
    written_back: &'a BTreeSet<(String, u64)>,
    writer: Writer<&'a mut dyn Cut>,
    /// Rounds since a leader was last seen.
    leaderless: u32,
}

/// A group that is in the file.
struct Copied {
    end: GroupEnd,
    survey: Survey,
    is_stale: bool,
    /// [`BackupStands::last_move`].
    last_move: Option<u64>,
    /// The node that sent the group.
    source: Client,
}

impl Copying<'_> {
    /// Copies every group. None if a message may have moved to a group that was copied before.
    async fn all_groups(&mut self, groups: u32, hold: &Hold<'_>) -> Result<Option<Vec<Copied>>, Failure> {
        let mut copies = Vec::new();
        for (group, held_at) in (0..).zip(hold.begin(groups).await) {
            let copied = self.group(group).await?;
            // No group is copied before group 0, so a message that leaves it is in the later copy of its target.
            if group > 0 && copied.last_move > Some(held_at) {
                return Ok(None);
            }
            hold.release(group);
            copies.push(copied);
        }
        Ok(Some(copies))
    }

    /// Copies one group. Its survey has only those owned keys whose newest value may be missing.
    async fn group(&mut self, group: u32) -> Result<Copied, Failure> {
        let mark = self.writer.mark();
        let mut copied = self.copy(group, &mark).await?;
        if !copied.is_stale && read_keys(&copied.source, self.nodes, &copied.survey).await {
            let first_index = copied.end.index;
            copied = self.copy(group, &mark).await?;
            // A later ownership has only writes from after the beginning of the backup.
            copied.survey.owned.retain(|_, owner| owner.epoch <= first_index);
        }
        Ok(copied)
    }

    /// Tries the replicas of a group until one has sent all of it. Each attempt first cuts the file back to `mark`.
    async fn copy(&mut self, group: u32, mark: &Mark) -> Result<Copied, Failure> {
        let mut last = Error::new(ErrorCode::NoLeader, "it has no leader");
        let mut damaged = BTreeSet::new();
        for _ in 0..ROUNDS_MAX {
            let statuses = self.nodes.statuses().await;
            let views = statuses.iter().filter_map(|(client, status)| {
                Some((client, &status.node, status.groups.iter().find(|view| view.group == group)?))
            });
            let mut replicas: Vec<_> = views.filter(|(.., view)| view.role != Role::Outside).collect();
            replicas.retain(|(_, node, _)| !damaged.contains(*node));
            replicas.sort_by_key(|(.., view)| Reverse((view.role == Role::Leader, view.applied_index)));
            if replicas.is_empty() && damaged.is_empty() {
                let what = "no node that has a replica of it answers: add one to --endpoints";
                last = Error::new(ErrorCode::Unreachable, what);
            }
            let has_leader = replicas.iter().any(|(.., view)| view.leader.is_some());
            self.leaderless = if has_leader { 0 } else { self.leaderless + 1 };
            let is_stale = self.leaderless >= LEADERLESS_ROUNDS;
            for (client, node, view) in replicas.into_iter().filter(|(.., view)| is_stale || view.leader.is_some()) {
                let from_disk =
                    format!("stop {node} and run `trine backup --accept-loss --data-dir` on its data directory");
                if is_stale && view.applied_index == 0 {
                    last = Error::new(ErrorCode::NoLeader, format!("it has no leader: {from_disk}"));
                    continue;
                }
                self.writer.back_to(mark).map_err(|error| unusable(self.path, &error))?;
                match self.attempt(client, group, view.role == Role::Leader, is_stale).await {
                    Ok(copied) => {
                        let behind = view.last_index.saturating_sub(copied.end.index);
                        if is_stale && behind > 0 {
                            print_error(&format!(
                                "{node} has {behind} more entries of group {group}, which it does not apply without a leader. To get them too, {from_disk}"
                            ));
                        }
                        return Ok(copied);
                    }
                    Err(Broken::File(failure)) => return Err(failure),
                    Err(Broken::Node(error)) => {
                        if error.code == ErrorCode::Internal {
                            print_error(&format!(
                                "{node} cannot read group {group}: {error}. If its disk is damaged, replace the node"
                            ));
                            damaged.insert(node.clone());
                        }
                        last = error;
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(Failure { line: format!("group {group} could not be copied: {last}"), ..Failure::from(last) })
    }

    async fn attempt(&mut self, node: &Client, group: u32, leads: bool, is_stale: bool) -> Result<Copied, Broken> {
        let request: Request =
            if leads && !is_stale { Backup { group }.into() } else { BackupReplica { group, stale: is_stale }.into() };
        let mut waits = 0..ERASURE_WAITS_MAX;
        let begun = loop {
            match within(self.nodes.deadline, node.call(request.clone())).await {
                Ok(Response::Backup(begun) | Response::BackupReplica(begun)) => break begun,
                Ok(other) => return Err(mismatch(&other).into()),
                Err(error) if error.code == ErrorCode::StillWaiting && waits.next().is_some() => {}
                Err(error) => return Err(error.into()),
            }
        };
        let unreadable = |what: String| Error::new(ErrorCode::Internal, what);
        let (mut pairs, mut survey) = (Pairs::default(), Survey::default());
        let (mut records, mut bytes) = (0, 0);
        for part in 0.. {
            let read = BackupRead { backup: begun.backup, part };
            let BackupPart { bytes: copied, stands } = answer::<BackupRead>(node.call(read).await?)?;
            if !copied.is_empty() {
                self.writer.bytes(&copied).map_err(|error| Broken::File(unusable(self.path, &error)))?;
            }
            for change in pairs.push(&copied).map_err(unreadable)? {
                survey.note(&change.key, change.value.as_deref()).map_err(|bad| unreadable(bad.to_string()))?;
                records += 1;
            }
            bytes += copied.len() as u64;
            let Some(BackupStands { index, term, stamp_ms, wall_ms, voters, learners, last_move }) = stands else {
                continue;
            };
            pairs.end().map_err(unreadable)?;
            if index < begun.index {
                return Err(unreadable(format!("the copy ends at index {index}, before {}", begun.index)).into());
            }
            let end = GroupEnd { group, index, term, stamp_ms, wall_ms, voters, learners, records, bytes };
            self.writer.group_end(&end).map_err(|error| Broken::File(unusable(self.path, &error)))?;
            let is_written_back = |node, incarnation| self.written_back.contains(&(node, incarnation));
            survey.owned.retain(|_, owner| !is_written_back(owner.node.to_string(), owner.incarnation.0));
            return Ok(Copied { end, survey, is_stale, last_move, source: node.clone() });
        }
        Err(unreadable("the copy has 4 billion parts and no end".to_owned()).into())
    }
}

/// Reads the owned keys through a node, which revokes their ownerships. Returns whether any key was read. An owner that
/// is down is not asked again.
async fn read_keys(through: &Client, nodes: &Nodes, survey: &Survey) -> bool {
    let mut is_any_read = false;
    let mut away = BTreeSet::new();
    for keys in survey.owned.iter().collect::<Vec<_>>().chunks(READS_MAX) {
        let mut reading = JoinSet::new();
        for (key, owner) in keys.iter().filter(|(_, owner)| !away.contains(&owner.node)) {
            let (client, key, owner, deadline) = (through.clone(), (*key).clone(), owner.node, nodes.deadline);
            reading.spawn(async move { within(deadline, client.get(key)).await.map(drop).map_err(|_| owner) });
        }
        for read in reading.join_all().await {
            is_any_read |= read.is_ok();
            away.extend(read.err());
        }
    }
    is_any_read
}

/// Why a transfer broke off.
enum Broken {
    /// The node failed: another attempt may succeed.
    Node(Error),
    /// The file cannot be written: another attempt would fail too.
    File(Failure),
}

impl From<Error> for Broken {
    fn from(error: Error) -> Self {
        Self::Node(error)
    }
}
