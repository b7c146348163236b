//! `trine restore`: creates the data directories of a new cluster from a backup.
//!
//! With `--node` the command creates the directory of one node. Run it once for each node, with the same file, with the
//! members that `trine serve` gets later, and with the id that the first of these runs has generated. Without `--node`
//! the command creates the directory of a cluster that `trine up` starts on this machine.
//!
//! # Invariants
//! - The whole file is verified before anything is written. The restore then reads it a second time and checks that the
//!   digest is the same.
//! - A directory that is not empty is left as it is. If a restore was interrupted, no node starts from its directory.
//! - Each restore makes another cluster, also from the same file. Its generation is one higher, and its log begins at
//!   an index of its own: the new cluster rejects nodes of the old one, and its fencing tokens are greater than all old
//!   ones.
//!
//! # Caveats
//! - Several nodes that are restored without `--restore-id` get an id that depends on the file alone. Scripts for
//!   earlier versions rely on this.
//! - As at a first start, nodes that were restored with different members or replicas do not form a cluster.

mod rehearse;

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::config::{Member, REPLICAS_DEFAULT, roster_of};
use trine_core::ids::{GroupId, NodeId};
use trine_core::node::Roster;
use trine_core::node::start::Founding;
use trine_storage::backup::{self, Missing, RestoreId, cleanse};
use trine_storage::{Claim, Restoring, StorageError};

use super::backup::{Checked, Source, check, object, stale, text};
use super::up::{self, NODES_MAX};
use super::{Exit, Failure, keep_from_others, print, print_error, print_prose};

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// The backup: a file, - for standard input, or a directory for its newest backup.
    file: PathBuf,
    /// Only check that the backup is complete and undamaged.
    #[arg(long)]
    check: bool,
    /// Only try the restore: start one node on a copy in TMPDIR, apart from any cluster, count its data, and remove it.
    #[arg(long, conflicts_with_all = ["check", "data_dir", "node", "members", "restore_id", "replicas", "nodes"])]
    rehearse: bool,
    /// File with the private key of an encrypted backup; may be repeated.
    #[arg(long, value_name = "FILE")]
    identity: Vec<PathBuf>,
    /// Directory to create; it must be empty or not exist.
    #[arg(long, default_value = "trine-data", value_name = "DIR")]
    data_dir: PathBuf,
    /// Restore the data directory of this node only; by default, restore a whole cluster for `trine up`.
    #[arg(long, value_name = "NAME", requires = "members")]
    node: Option<NodeId>,
    /// A member of the new cluster, as for `trine serve`; repeat it for each member, with the same list on every node.
    #[arg(long = "member", value_name = "NAME,CLIENT_ADDR,PEER_ADDR,HTTP_ADDR", requires = "node")]
    members: Vec<Member>,
    /// Id of this restore: 'new' for the first node, which prints it, and then that id for the others. Two restores of
    /// one file then have nothing in common.
    #[arg(long, value_name = "new|HEX", requires = "node", value_parser = parse_restore_id)]
    restore_id: Option<RestoreId>,
    /// Nodes that hold a copy of each group; in a smaller cluster, all nodes do.
    #[arg(long, default_value_t = REPLICAS_DEFAULT, value_parser = clap::value_parser!(u32).range(1..))]
    replicas: u32,
    /// Number of nodes that `trine up` will start.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)), conflicts_with = "node")]
    nodes: u8,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

/// Restores the backup, or only checks or rehearses it.
pub(super) async fn run(args: RestoreArgs) -> Result<Exit, Failure> {
    keep_from_others();
    if args.file.is_dir() && args.members.len() > 1 {
        let line = "name a file and not a directory: every node needs the same backup, and a newer one may come";
        return Err(Failure::new(Exit::Usage, line));
    }
    let source = Source::open(&args.file, &args.identity)?;
    if args.check {
        let Checked { source, backup, .. } = check(source)?;
        return args.answer(text(&source.path, &backup), &object("whole", &source.path, &backup));
    }
    let checked = check(source.repeatable()?)?;
    if args.rehearse {
        let (text, object) = rehearse::run(checked).await?;
        return args.answer(text, &object);
    }
    restore(&args, &checked)
}

fn restore(args: &RestoreArgs, checked: &Checked) -> Result<Exit, Failure> {
    let backup = &checked.backup;
    let id = match args.restore_id {
        // No other node needs the id.
        None if args.members.len() <= 1 => Some(new_restore_id().map_err(|error| Failure::new(Exit::Failed, error))?),
        given => given,
    };
    let restore = Restore::new(checked, id)?;
    let Restore { cluster_id, generation, .. } = restore;
    let begin = match args.node {
        Some(node) => {
            let names: Vec<NodeId> = args.members.iter().map(|member| member.name).collect();
            if !names.contains(&node) {
                return Err(Failure::new(Exit::Usage, format!("--node {node} is not one of the members")));
            }
            let roster = roster_of(&args.members, args.replicas);
            restore.node(node, &roster, |claim, founding| Restoring::begin(&args.data_dir, claim, founding))?;
            let others = id.filter(|_| args.members.len() > 1);
            let others = others.map_or(String::new(), |id| format!("restore the other nodes with --restore-id {id}\n"));
            format!(
                "{others}start each node with `trine serve` and the same members; leave out --cluster-id, or give all of them {cluster_id:016x}"
            )
        }
        None => {
            up::may_restore(&args.data_dir)?;
            let members = up::members(&args.data_dir, args.nodes, backup.header.groups);
            let all: Vec<Member> = members.iter().map(|(member, _)| member.clone()).collect();
            let roster = roster_of(&all, args.replicas);
            for (member, directory) in &members {
                restore.node(member.name, &roster, |claim, founding| Restoring::begin(directory, claim, founding))?;
            }
            up::restored(&args.data_dir, cluster_id, args.nodes, backup.header.groups)?;
            let dir = args.data_dir.display();
            let groups = backup.header.groups;
            format!("start it with `trine up --data-dir {dir} --nodes {} --groups {groups}`", args.nodes)
        }
    };
    for missing in &backup.summary.missing {
        let Missing { node, keys, .. } = missing;
        print_error(&format!(
            "the backup lacks the last cache writes of {node}: the newest value of up to {keys} keys"
        ));
    }
    if let Some(stale) = stale(&backup.summary) {
        print_error(&stale);
    }
    if id.is_none() {
        print_error(
            "without --restore-id, another restore of this file makes the same cluster again, with the same tokens",
        );
    }
    let records = backup.summary.records;
    let dir = args.data_dir.display();
    let line =
        format!("restored {records} records to {dir}: cluster {cluster_id:016x}, generation {generation}\n{begin}");
    let object = json!({
        "status": "restored",
        "data_dir": dir.to_string(),
        "cluster_id": format!("{cluster_id:016x}"),
        "restore_id": id.map(|id| id.to_string()),
        "generation": generation,
        "records": records,
    });
    args.answer(line, &object)
}

impl RestoreArgs {
    fn answer(&self, text: String, object: &serde_json::Value) -> Result<Exit, Failure> {
        if self.json { print(format!("{object}\n").as_bytes()) } else { print_prose(&(text + "\n")) }?;
        Ok(Exit::Done)
    }
}

fn parse_restore_id(text: &str) -> Result<RestoreId, String> {
    if text == "new" { new_restore_id() } else { text.parse() }
}

pub(super) fn new_restore_id() -> Result<RestoreId, String> {
    let random = getrandom::u32().map_err(|error| format!("no random numbers: {error}"))?;
    Ok(RestoreId::new(clock::wall_ms(), random))
}

/// A restore from a verified file.
pub(super) struct Restore<'a> {
    /// Cancelled to give the restore up.
    stop: CancellationToken,
    checked: &'a Checked,
    id: Option<RestoreId>,
    /// The id of the new cluster.
    pub(super) cluster_id: u64,
    /// The generation of the new cluster.
    pub(super) generation: u16,
}

impl<'a> Restore<'a> {
    pub(super) fn new(checked: &'a Checked, id: Option<RestoreId>) -> Result<Self, Failure> {
        let Some(generation) = checked.backup.summary.generation.checked_add(1) else {
            let line = "the cluster was restored 65535 times, and there are no higher tokens left for a new one";
            return Err(Failure::new(Exit::Refused, line));
        };
        let digest = &checked.backup.digest;
        let cluster_id = id.map_or_else(|| backup::cluster_id(digest), |restore| restore.cluster_id(digest));
        Ok(Self { stop: CancellationToken::new(), checked, id, cluster_id, generation })
    }

    /// Fills the data directory of one node, which `begin` opens.
    pub(super) fn node(
        &self,
        node: NodeId,
        roster: &Roster,
        begin: impl FnOnce(&Claim, &Founding) -> Result<Restoring, StorageError>,
    ) -> Result<(), Failure> {
        let Checked { source, backup, surveys } = self.checked;
        let groups = backup.header.groups;
        let votes = |group: u32| roster.placement(GroupId(group), false).iter().any(|replica| replica.node == node);
        let claim = Claim { node, cluster: Some(self.cluster_id), groups, joins: false };
        let mut restoring = begin(&claim, &Founding::restored(roster.clone(), clock::wall_ms()))?;
        let again = backup::verify(source.read()?, |group, changes| {
            if self.stop.is_cancelled() {
                return Err("the restore was stopped".to_owned());
            }
            let found = backup.groups.get(group as usize).zip(surveys.get(group as usize));
            let Some((end, survey)) = found.filter(|_| votes(group)) else { return Ok(()) };
            let kept = changes.into_iter().filter_map(|change| survey.cleanse(change).transpose());
            let kept = kept.collect::<Result<Vec<_>, _>>().map_err(|bad| bad.to_string())?;
            restoring.put(GroupId(group), &end.meta(self.id), kept).map_err(|error| error.to_string())
        });
        let again =
            again.map_err(|damage| Failure::new(Exit::Failed, format!("{}: {damage}", source.path.display())))?;
        if again.digest != backup.digest {
            return Err(Failure::new(Exit::Failed, format!("{} changed while it was read", source.path.display())));
        }
        for end in backup.groups.iter().filter(|end| votes(end.group)) {
            restoring.put(GroupId(end.group), &end.meta(self.id), vec![cleanse::raise(backup.summary.generation)])?;
        }
        Ok(restoring.finish()?)
    }
}
