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
use trine_core::node::Roster;
use trine_core::node::roster::Listed;
use trine_protocol::cluster::NodeStanding;
use trine_storage::backup::Stopped;
use trine_storage::{Recovery, RecoveryPlan};

use crate::config::{REPLICAS_DEFAULT, roster_of};

use super::backup::{self, Source, stopped};
use super::client::ClientArgs;
use super::directory_lock::DirectoryLock;
use super::restore::{Restore, new_restore_id};
use super::{Exit, Failure, keep_from_others, print_error, up};

#[derive(Debug, Args)]
#[command(mut_arg("endpoints", |endpoints| endpoints.hide(true)))]
pub(super) struct RecoverArgs {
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
    /// For the check that no other node of the old cluster runs.
    #[command(flatten)]
    client: ClientArgs,
}

/// Recovers the cluster, or finishes a recovery that was interrupted.
pub(super) async fn run(args: RecoverArgs) -> Result<Exit, Failure> {
    let path = &args.data_dir;
    if !args.accept_loss {
        let line = "a recovery makes a new cluster without what only the lost nodes had. If a majority of the nodes can still start, \
                    start them instead; otherwise add --accept-loss";
        return Err(Failure::new(Exit::Usage, line));
    }
    keep_from_others();
    DirectoryLock::recovery(path).wait(print_error).await;
    let mut recovery = match Recovery::resume(path)? {
        Some(recovery) => {
            backup::warn_of_gaps(&backup::check(Source::open(&Recovery::backup(path), &[])?)?.backup.summary);
            recovery
        }
        None => begin(&args).await?,
    };
    let cluster = up::stopped_cluster(path)?;
    let file = Recovery::backup(path);
    let checked = backup::check(Source::open(&file, &[])?)?;
    let RecoveryPlan { id, roster, nodes } = recovery.plan().clone();
    let restore = Restore::new(&checked, Some(id))?;
    for (node, data) in &nodes {
        restore.node(*node, &roster, |claim, founding| recovery.restore(data, claim, founding))?;
    }
    let (cluster_id, groups, dir) = (restore.cluster_id, checked.backup.header.groups, path.display());
    let next = match (&cluster, nodes.as_slice()) {
        (None, [(node, _)]) => format!(
            "start {node} with --cluster-id {cluster_id:016x} and itself as the only --member\n\
             keep every old disk until the data is checked: it may have what this one lacks\n\
             start each other node on an empty directory with --join and that id, and run `trine cluster add ADDRESS --promote`"
        ),
        _ => {
            let count = u8::try_from(nodes.len()).unwrap_or(u8::MAX);
            up::restored(path, cluster_id, count, groups)?;
            format!("start it with `trine up --data-dir {dir} --nodes {count} --groups {groups}`")
        }
    };
    let old_copies: Vec<PathBuf> = nodes.iter().map(|(_, data)| path.join(data).join(recovery.old_copy())).collect();
    let old_copies: Vec<String> = old_copies.iter().map(|folder| folder.display().to_string()).collect();
    recovery.end()?;
    let (records, generation) = (checked.backup.summary.records, restore.generation);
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

/// Reads the old data into a backup, and decides which nodes the new cluster has.
async fn begin(args: &RecoverArgs) -> Result<Recovery, Failure> {
    let path = &args.data_dir;
    if let Some(cluster) = up::cluster_around(path) {
        let line = format!("{} belongs to `trine up`: use --data-dir {}", path.display(), cluster.display());
        return Err(Failure::new(Exit::Usage, line));
    }
    let old = stopped::open(&[std::slice::from_ref(path), &args.from].concat()).await?;
    let way_out = "copy the data directory of a node that has one, and name it with --from DIR; if none is left, \
                   give the group up with --empty-group GROUP";
    stopped::check_groups(&old, &args.empty_group, way_out)?;
    let id = new_restore_id().map_err(|error| Failure::new(Exit::Failed, error))?;
    let plan = match up::stopped_cluster(path)? {
        Some(cluster) => {
            let members = up::members(Path::new(""), cluster.nodes, old[0].identity().groups);
            let nodes = members.iter().map(|(member, data)| (member.name, data.clone())).collect();
            let members: Vec<_> = members.into_iter().map(|(member, _)| member).collect();
            RecoveryPlan { id, roster: roster_of(&members, REPLICAS_DEFAULT), nodes }
        }
        None => {
            let own = old.iter().find(|node| node.path() == path).ok_or_else(|| {
                let line =
                    format!("{} cannot be used: run the command on the directory of another node", path.display());
                Failure::new(Exit::Failed, line)
            })?;
            check_others_are_stopped(own, &args.client).await?;
            RecoveryPlan { id, roster: alone(own, &old)?, nodes: vec![(own.identity().node, PathBuf::new())] }
        }
    };
    // Below feature level 3, the file does not name the stale groups.
    backup::warn_of_gaps(&stopped::write(&old, &Recovery::backup(path))?.summary);
    Ok(Recovery::begin(path, plan)?)
}

/// The roster of a cluster that has only this node. The number of replicas stays, for the nodes that join.
fn alone(own: &Stopped, old: &[Stopped]) -> Result<Roster, Failure> {
    let node = own.identity().node;
    let lists = old.iter().map(Stopped::roster).filter(|roster| roster.nodes.contains_key(&node));
    let roster = lists.max_by_key(|roster| roster.version).ok_or_else(|| {
        Failure::new(
            Exit::Refused,
            format!("{node} is in no list of nodes: run the command on the directory of another node"),
        )
    })?;
    let listed = Listed { incarnation: None, standing: NodeStanding::Voter, ..roster.nodes[&node].clone() };
    Ok(Roster {
        version: 0,
        replicas: roster.replicas,
        nodes: BTreeMap::from([(node, listed)]),
        raised: None,
        token_floor: 0,
    })
}

/// Refuses a recovery while a node runs with data of the old cluster. That node may still have a majority, or newer
/// data.
async fn check_others_are_stopped(own: &Stopped, args: &ClientArgs) -> Result<(), Failure> {
    let others = own.roster().nodes.iter().filter(|(node, _)| **node != own.identity().node);
    for (address, answer) in backup::dial_all(args, others.map(|(_, it)| it.client.clone()).collect()).await? {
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
                return Err(Failure::new(Exit::Refused, line));
            }
            Err(error) if error.code != trine_protocol::ErrorCode::Unreachable => {
                print_error(&format!("make sure that no node of the old cluster runs at {address}: {error}"));
            }
            _ => {}
        }
    }
    Ok(())
}
