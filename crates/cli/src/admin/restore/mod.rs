//! `trine restore`: creates the data directories of a new cluster from a backup.
//!
//! With `--node` the command creates the directory of one node. Run it once for each node, with the same file, with the
//! members that `trine serve` gets later, and with the id that the first of these runs has generated. Without `--node`
//! the command creates the directory of a cluster that `trine up` starts on this machine.
//!
//! # Invariants
//! - The whole file is verified before anything is written. The restore then reads it a second time and checks that the
//!   digest is the same.
//! - A directory that is not empty is left as it is. A restore that fails removes what it has written, and so does
//!   this command after a signal. If it is killed, no node starts from its directory.
//! - The new cluster has the replicas of the old one, and for `trine up` its number of nodes, unless a flag says
//!   otherwise.
//! - Each restore makes another cluster, also from the same file ([`Successor`]): it rejects nodes of the old one, and
//!   its fencing tokens are greater than all old ones.
//!
//! # Caveats
//! - Several nodes that are restored without `--restore-id` get an id that depends on the file alone. Scripts for
//!   earlier versions rely on this.
//! - As at a first start, nodes that were restored with different members or replicas do not form a cluster.

mod directories;
mod nodes;
mod rehearse;

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use trine_primitives::ids::NodeId;
use trine_primitives::level;
use trine_replica::Roster;
use trine_runtime::clock;
use trine_settings::{Member, REPLICAS_DEFAULT, roster_of};
use trine_storage::backup::{Missing, RestoreId, Successor, Wishes};

use super::backup::{Checked, Source, check, object, refuse_break, stale, text};
use super::keep_from_others;
use super::owner::{self, Owner};
use super::up::{self, NODES_MAX};
use crate::terminal::signals::Interruption;
use crate::terminal::{Exit, Failure, print_answer, print_error};
pub(crate) use directories::NewDirectories;

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup: a file, - for standard input, or a directory for its newest backup.
    file: PathBuf,
    /// Only check that the backup is complete and undamaged.
    #[arg(long)]
    check: bool,
    /// Only try the restore: start one node on a copy in TMPDIR, apart from any cluster, count its data, and remove it.
    #[arg(long, conflicts_with_all = ["check", "data_dir", "node", "members", "restore_id", "replicas", "nodes", "above_token"])]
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
    #[arg(
        long,
        value_parser = clap::value_parser!(u32).range(1..),
        help = "Nodes that hold a copy of each group; in a smaller cluster, all nodes do [default: 3, or what the backup records]"
    )]
    replicas: Option<u32>,
    /// Number of nodes that `trine up` will start.
    #[arg(
        long,
        value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)),
        conflicts_with = "node",
        help = "Number of nodes that `trine up` will start [default: 3, or what the backup records]"
    )]
    nodes: Option<u8>,
    /// Let fencing tokens begin above this one, and do not check the clock; the same on every node.
    #[arg(long, value_name = "TOKEN")]
    above_token: Option<u64>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

/// Restores the backup, or only checks or rehearses it.
pub(crate) async fn run(args: RestoreArgs) -> Result<Exit, Failure> {
    keep_from_others();
    if args.file.is_dir() && args.members.len() > 1 {
        let line = "name a file and not a directory: every node needs the same backup, and a newer one may come";
        return Err(Failure::usage(line));
    }
    let source = Source::open(&args.file, &args.identity)?;
    let checked = check(if args.check { source } else { source.repeatable()? })?;
    refuse_break(&args.file, &checked)?;
    if args.check {
        let Checked { source, backup, .. } = checked;
        return print_answer(args.json, &text(&source.path, &backup), &object("whole", &source.path, &backup));
    }
    if args.rehearse {
        let (text, object) = rehearse::run(checked).await?;
        return print_answer(args.json, &text, &object);
    }
    let (mut interruption, stop) = (Interruption::listen()?, CancellationToken::new());
    let stopped = stop.clone();
    let mut restoring = tokio::task::spawn_blocking(move || restore(&args, &checked, stopped));
    let outcome = match interruption.unless(&mut restoring).await {
        Ok(outcome) => outcome,
        Err(interrupted) => {
            stop.cancel();
            restoring.await.map(|outcome| outcome.map_err(|_| interruption.pass_on(interrupted)))
        }
    };
    outcome.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn restore(args: &RestoreArgs, checked: &Checked, stop: CancellationToken) -> Result<Exit, Failure> {
    let backup = &checked.backup;
    let id = match args.restore_id {
        // No other node needs the id.
        None if args.members.len() <= 1 => Some(new_restore_id().map_err(Failure::failed)?),
        given => given,
    };
    let old = checked.roster().cloned().unwrap_or_default();
    let restore = Restore::new(checked, &old, Wishes { id, above_token: args.above_token }, Some(clock::wall_ms()))?;
    let restore = Restore { stop, ..restore };
    let (cluster_id, generation) = (restore.successor.cluster_id, restore.successor.history.restores);
    let replicas = args.replicas.unwrap_or_else(|| replicas_of(&old));
    let voters = Some(old.voters()).filter(|voters| *voters > 0).unwrap_or(REPLICAS_DEFAULT as usize);
    let nodes = args.nodes.unwrap_or(voters.min(NODES_MAX.into()) as u8);
    // When dropped, hands the new files over to the owner of the directory.
    let _owner = Owner::of(&args.data_dir);
    let mut directories = NewDirectories::default();
    let mut fill = |nodes: &[(NodeId, PathBuf)], members: &[Member]| {
        let roster = roster_of(members, replicas);
        restore.nodes(nodes, &roster, |path, claim, bootstrap| directories.begin(path, claim, bootstrap))
    };
    let begin = match args.node {
        Some(node) => {
            let names: Vec<NodeId> = args.members.iter().map(|member| member.name).collect();
            if !names.contains(&node) {
                return Err(Failure::usage(format!("--node {node} is not one of the members")));
            }
            fill(&[(node, args.data_dir.clone())], &args.members)?;
            let others = id.filter(|_| args.members.len() > 1);
            let others = others.map_or(String::new(), |id| format!("restore the other nodes with --restore-id {id}\n"));
            format!(
                "{others}start each node with `trine serve` and the same members; leave out --cluster-id, or give all of them {cluster_id:016x}"
            )
        }
        None => {
            up::may_restore(&args.data_dir)?;
            let members = up::members(&args.data_dir, nodes);
            let all: Vec<Member> = members.iter().map(|(member, _)| member.clone()).collect();
            fill(&Vec::from_iter(members.into_iter().map(|(member, data)| (member.name, data))), &all)?;
            up::mark_restored(&args.data_dir, cluster_id, nodes, backup.header.groups)?;
            let dir = args.data_dir.display();
            let groups = backup.header.groups;
            format!("start it with `trine up --data-dir {dir} --nodes {nodes} --groups {groups}`")
        }
    };
    directories.keep();
    let nodes = if args.node.is_some() { args.members.len() } else { nodes.into() };
    restore.warn(&old, nodes, replicas);
    owner::advise(&args.data_dir);
    warn_of_gaps(checked);
    if id.is_none() {
        print_error("without --restore-id, another restore of this file makes a cluster with the same id");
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
        "nodes": nodes,
        "replicas": replicas,
    });
    print_answer(args.json, &line, &object)
}

/// Says what an incomplete backup lacks.
pub(crate) fn warn_of_gaps(Checked { backup, .. }: &Checked) {
    for Missing { node, keys, .. } in &backup.summary.missing {
        print_error(&format!(
            "the backup lacks the last cache writes of {node}: the newest value of up to {keys} keys"
        ));
    }
    if let Some(stale) = stale(&backup.summary) {
        print_error(&stale);
    }
}

/// The replicas of an old cluster; the default if its list of nodes is missing.
pub(crate) fn replicas_of(old: &Roster) -> u32 {
    if old.replicas == 0 { REPLICAS_DEFAULT } else { old.replicas }
}

fn parse_restore_id(text: &str) -> Result<RestoreId, String> {
    if text == "new" { new_restore_id() } else { text.parse() }
}

pub(crate) fn new_restore_id() -> Result<RestoreId, String> {
    let random = getrandom::u32().map_err(|error| format!("no random numbers: {error}"))?;
    Ok(RestoreId::new(clock::wall_ms(), random))
}

/// A restore from a verified file.
pub(crate) struct Restore<'a> {
    /// Cancelled to give the restore up.
    stop: CancellationToken,
    checked: &'a Checked,
    pub(crate) successor: Successor,
}

impl<'a> Restore<'a> {
    /// See [`Successor::new`].
    pub(crate) fn new(
        checked: &'a Checked,
        old: &Roster,
        wishes: Wishes,
        now_ms: Option<u64>,
    ) -> Result<Self, Failure> {
        let successor = Successor::new((&checked.backup, &checked.surveys), old, wishes, now_ms);
        let successor = successor.map_err(Failure::refused)?;
        Ok(Self { stop: CancellationToken::new(), checked, successor })
    }

    /// Warns if the new cluster has too few nodes for its replicas, or a higher feature level than the old one.
    pub(crate) fn warn(&self, old: &Roster, nodes: usize, replicas: u32) {
        if self.successor.history.wants_replicas && nodes < replicas as usize {
            print_error(&format!("each group has {nodes} of its {replicas} copies until more nodes are added"));
        }
        if old.version > 0 && old.level() < level::HIGHEST {
            let (from, to, version) = (old.level(), level::HIGHEST, level::version_of(level::HIGHEST));
            print_error(&format!(
                "the feature level rises from {from} to {to}: every node needs Trine {version} or later"
            ));
        }
    }
}
