//! `trine recover`: makes a new cluster from the last disks of one that has lost its majority.
//!
//! A recovery is a backup of stopped nodes, and a restore of that backup in their place ([`Recovery`]). In the data
//! directory of a node, the result is a cluster of that node alone, which the others then join. In the directory of
//! `trine up`, all nodes are restored.
//!
//! # Invariants
//! - The new cluster has another id and greater fencing tokens. So a node of the old cluster that comes back is
//!   refused, and harms nothing.
//! - The old data stays in the directory. If the command is interrupted, no node starts until the command is repeated.
//!
//! # Caveats
//! - Clients of the old cluster get `WrongCluster` and must reconnect. With the old id, they would also accept old
//!   nodes that come back with a majority, and two clusters would grant the same locks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use trine_protocol::cluster::NodeStanding;
use trine_replica::Roster;
use trine_replica::roster::Listed;
use trine_runtime::clock;
use trine_settings::{parse_cluster_id, roster_of};
use trine_storage::backup::{Stopped, Wishes};
use trine_storage::{Recovery, RecoveryPlan};

use super::backup::{self, Checked, Source, stopped};
use super::directory_lock::DirectoryLock;
use super::owner::Owner;
use super::restore::{Restore, new_restore_id, replicas_of};
use super::{keep_from_others, up};
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, print_error};

#[derive(Debug, Args)]
#[command(mut_arg("endpoints", |endpoints| endpoints.hide(true)))]
pub(crate) struct RecoverArgs {
    /// Data directory of the stopped node that has the newest data, or the directory of `trine up`.
    #[arg(long, env = "TRINE_DATA_DIR", default_value = "trine-data", value_name = "DIR")]
    data_dir: PathBuf,
    /// Give up what only the lost nodes had. Without it, nothing is changed.
    #[arg(long)]
    accept_loss: bool,
    /// Copy of the data directory of another node that is left; may be repeated. Each group comes from the newest
    /// replica.
    #[arg(long, value_name = "DIR")]
    from: Vec<PathBuf>,
    /// Begin this group empty if no directory has a replica of it; may be repeated.
    #[arg(long, value_name = "GROUP")]
    empty_group: Vec<u32>,
    /// Recover only this cluster. If the directory has another one, such as that of an earlier recovery, change nothing
    /// and end with code 4.
    #[arg(long, value_name = "HEX", value_parser = parse_cluster_id)]
    only_cluster: Option<u64>,
    /// Nodes that are to hold a copy of each group; by default, as in the old cluster.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    replicas: Option<u32>,
    /// Let fencing tokens begin above this one, and do not check the clock.
    #[arg(long, value_name = "TOKEN")]
    above_token: Option<u64>,
    /// For the check that no other node of the old cluster runs.
    #[command(flatten)]
    client: ClientArgs,
}

/// Recovers the cluster, or finishes a recovery that was interrupted.
pub(crate) async fn run(args: RecoverArgs) -> Result<Exit, Failure> {
    let path = &args.data_dir;
    if !args.accept_loss {
        let line = "a recovery makes a new cluster without what only the lost nodes had. If a majority of the nodes can still start, \
                    start them instead; otherwise add --accept-loss";
        return Err(Failure::usage(line));
    }
    keep_from_others();
    DirectoryLock::recovery(path).wait(print_error).await;
    let resumed = Recovery::resume(path)?.map(|recovery| read_backup(path).map(|checked| (recovery, checked)));
    let resumed = resumed.transpose()?;
    if args.only_cluster.is_some() {
        args.check_cluster(match (&resumed, up::stopped_cluster(path)?) {
            (Some((_, checked)), _) => Some(checked.backup.header.cluster_id),
            (None, Some(cluster)) => Some(cluster.cluster_id),
            (None, None) => Recovery::cluster_in(path)?,
        })?;
    }
    // When dropped, hands the new files over to the owner of the directory.
    let _owner = Owner::of(path);
    let (mut recovery, checked) = match resumed {
        Some((recovery, _)) if args.above_token > recovery.plan().above_token => {
            let line = "an interrupted recovery has chosen its tokens already: finish it without --above-token, start its \
                        node and stop it, and then recover again with the flag";
            return Err(Failure::refused(line));
        }
        Some((recovery, checked)) => {
            backup::warn_of_gaps(&checked.backup.summary);
            (recovery, checked)
        }
        None => begin(&args).await?,
    };
    let cluster = up::stopped_cluster(path)?;
    let plan = recovery.plan().clone();
    let restore = restore_of(&checked, &plan, None)?;
    let RecoveryPlan { old_roster, roster, nodes, .. } = &plan;
    restore.nodes(nodes, roster, |data, claim, bootstrap| recovery.restore(data, claim, bootstrap))?;
    restore.warn(old_roster, nodes.len(), roster.replicas);
    let (cluster_id, groups, dir) = (restore.successor.cluster_id, checked.backup.header.groups, path.display());
    let next = match (&cluster, nodes.as_slice()) {
        (None, [(node, _)]) => format!(
            "start {node} with --cluster-id {cluster_id:016x} and itself as the only --member\n\
             keep every old disk until the data is checked: it may have what this one lacks\n\
             start each other node on an empty directory with --join and that id, and run `trine cluster add ADDRESS --promote`"
        ),
        _ => {
            let count = u8::try_from(nodes.len()).unwrap_or(u8::MAX);
            up::mark_restored(path, cluster_id, count, groups)?;
            format!("start it with `trine up --data-dir {dir} --nodes {count} --groups {groups}`")
        }
    };
    let old_copies: Vec<PathBuf> = nodes.iter().map(|(_, data)| path.join(data).join(recovery.old_copy())).collect();
    let old_copies: Vec<String> = old_copies.iter().map(|folder| folder.display().to_string()).collect();
    recovery.end()?;
    let (records, generation) = (checked.backup.summary.records, restore.successor.history.restores);
    let text = format!(
        "recovered {records} records in {dir}: cluster {cluster_id:016x}, generation {generation}\n\
         the old data is in {}\n{next}\nrestart the clients",
        old_copies.join(", ")
    );
    let object = json!({
        "status": "recovered",
        "data_dir": dir.to_string(),
        "cluster_id": format!("{cluster_id:016x}"),
        "generation": generation,
        "records": records,
        "old_copies": old_copies,
    });
    args.client.answer_lines(text, &object)
}

impl RecoverArgs {
    /// Refuses data of another cluster than that of `--only-cluster`.
    fn check_cluster(&self, found: Option<u64>) -> Result<(), Failure> {
        let Some((found, only)) = found.zip(self.only_cluster).filter(|(found, only)| found != only) else {
            return Ok(());
        };
        let dir = self.data_dir.display();
        let line = format!(
            "{dir} holds cluster {found:016x}, not {only:016x}, so nothing is changed. If an earlier recovery has made \
             that cluster, start it under its id"
        );
        Err(Failure::refused(line))
    }
}

fn read_backup(path: &Path) -> Result<Checked, Failure> {
    backup::check(Source::open(&Recovery::backup(path), &[])?)
}

fn restore_of<'a>(checked: &'a Checked, plan: &RecoveryPlan, now_ms: Option<u64>) -> Result<Restore<'a>, Failure> {
    let wishes = Wishes { id: Some(plan.id), above_token: plan.above_token };
    Restore::new(checked, checked.roster().unwrap_or(&plan.old_roster), wishes, now_ms)
}

/// Reads the old data into a backup, and decides which nodes the new cluster has.
async fn begin(args: &RecoverArgs) -> Result<(Recovery, Checked), Failure> {
    let path = &args.data_dir;
    if let Some(cluster) = up::cluster_around(path) {
        let line = format!("{} belongs to `trine up`: use --data-dir {}", path.display(), cluster.display());
        return Err(Failure::usage(line));
    }
    let old = stopped::open(&[std::slice::from_ref(path), &args.from].concat()).await?;
    if args.only_cluster.is_some() && old.iter().all(|node| node.roster().is_restored() && node.roster().version == 0) {
        let line = format!("{} is recovered or restored, and has not run since: start its node", path.display());
        return Err(Failure::refused(line));
    }
    let way_out = "copy the data directory of a node that has one, and name it with --from DIR; if none is left, \
                   give the group up with --empty-group GROUP";
    stopped::check_groups(&old, &args.empty_group, way_out)?;
    let id = new_restore_id().map_err(Failure::failed)?;
    let old_roster = old.iter().map(Stopped::roster).max_by_key(|roster| roster.version).cloned().unwrap_or_default();
    let (roster, nodes) = match up::stopped_cluster(path)? {
        Some(cluster) => {
            let members = up::members(Path::new(""), cluster.nodes);
            let nodes = members.iter().map(|(member, data)| (member.name, data.clone())).collect();
            let members: Vec<_> = members.into_iter().map(|(member, _)| member).collect();
            (roster_of(&members, 0), nodes)
        }
        None => {
            let own = old.iter().find(|node| node.path() == path).ok_or_else(|| {
                let line =
                    format!("{} cannot be used: run the command on the directory of another node", path.display());
                Failure::failed(line)
            })?;
            check_others_are_stopped(own, &args.client).await?;
            (alone(own, &old)?, vec![(own.identity().node, PathBuf::new())])
        }
    };
    // Below feature level 3, the file does not name the stale groups.
    backup::warn_of_gaps(&stopped::write(&old, &Recovery::backup(path))?.summary);
    let checked = read_backup(path)?;
    let replicas = args.replicas.unwrap_or_else(|| replicas_of(checked.roster().unwrap_or(&old_roster)));
    let roster = Roster { replicas, ..roster };
    let plan = RecoveryPlan { id, above_token: args.above_token, old_roster, roster, nodes };
    if let Err(refusal) = restore_of(&checked, &plan, Some(clock::wall_ms())) {
        // If the backup stays, the next recovery replaces it.
        let _ = std::fs::remove_file(Recovery::backup(path));
        return Err(refusal);
    }
    Ok((Recovery::begin(path, plan)?, checked))
}

/// The roster of a cluster that has only this node.
fn alone(own: &Stopped, old: &[Stopped]) -> Result<Roster, Failure> {
    let node = own.identity().node;
    let lists = old.iter().map(Stopped::roster).filter(|roster| roster.nodes.contains_key(&node));
    let roster = lists.max_by_key(|roster| roster.version).ok_or_else(|| {
        Failure::refused(format!("{node} is in no list of nodes: run the command on the directory of another node"))
    })?;
    let listed = Listed { incarnation: None, standing: NodeStanding::Voter, ..roster.nodes[&node].clone() };
    Ok(Roster { nodes: BTreeMap::from([(node, listed)]), ..Roster::default() })
}

/// Refuses a recovery while a node runs with data of the old cluster. That node may still have a majority, or newer
/// data.
async fn check_others_are_stopped(own: &Stopped, args: &ClientArgs) -> Result<(), Failure> {
    let others = own.roster().nodes.iter().filter(|(node, _)| **node != own.identity().node);
    for (address, answer) in backup::dial_all(args, others.map(|(_, listed)| listed.client.clone()).collect()).await? {
        match answer {
            Ok((_, status))
                if Some(status.cluster_id) == own.identity().cluster
                    && status.groups.iter().any(|group| group.last_index > 0) =>
            {
                let line = format!(
                    "{} still runs at {address} with data of this cluster. If `trine status` shows a majority, no recovery is needed; \
                     otherwise stop that node first",
                    status.node
                );
                return Err(Failure::refused(line));
            }
            Err(error) if error.code != trine_protocol::ErrorCode::Unreachable => {
                print_error(&format!("make sure that no node of the old cluster runs at {address}: {error}"));
            }
            _ => {}
        }
    }
    Ok(())
}
