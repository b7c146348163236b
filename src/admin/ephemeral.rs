//! `trine up --ephemeral`: one node for tests, in this process.
//!
//! # Invariants
//! - The node reads no `TRINE_*` variable and no settings file, so it cannot reach the data or the Redis of a cluster.
//! - Standard output gets one line, when the node is ready.
//!
//! # Caveats
//! - A parent that dies before this process has looked for it is noticed only if it was the reader of that line.

use std::ffi::OsString;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Command, FromArgMatches, Parser};
use serde_json::json;
use trine_protocol::limits::GROUPS_MAX;

use crate::config::{GROUPS_DEFAULT, ServeArgs, ServeConfig};
use crate::server::{self, EphemeralNode, Ports};
use crate::terminal::signals::StopSignals;
use crate::terminal::{Exit, Failure, print_data};

use super::scratch::Scratch;
use super::{keep_from_others, log};

/// Time between two polls of the parent. The parent-death signal of Linux would come when the parent's *thread* ends.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts one node for tests, on free ports and in a temporary directory, and prints its addresses as one line of JSON.
/// It syncs nothing, ignores all TRINE_* variables, and ends with its parent. POST /v1/clock/advance moves its clock.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, override_usage = "trine up --ephemeral [--groups <GROUPS>] [--log <FILTER>]")]
pub(crate) struct EphemeralArgs {
    /// Number of Raft groups.
    #[arg(long, default_value_t = GROUPS_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=i64::from(GROUPS_MAX)))]
    groups: u32,
    /// Filter of the log on standard error, in the syntax of RUST_LOG.
    #[arg(long, default_value = "warn", value_name = "FILTER")]
    log: String,
}

impl EphemeralArgs {
    /// Reads a command line if it asks for an ephemeral node. The parser of `trine up` would read the environment too.
    pub(crate) fn among(arguments: &[OsString]) -> Option<Result<Self, clap::Error>> {
        let flags = match arguments.get(1..)? {
            [command, flags @ ..] if command == "up" => flags,
            flags @ [first, ..] if first.as_encoded_bytes().starts_with(b"-") => flags,
            _ => return None,
        };
        let others = Vec::from_iter(flags.iter().filter(|flag| *flag != "--ephemeral"));
        (others.len() < flags.len()).then(|| Self::try_parse_from(others))
    }

    fn of_node(&self, [client, peer, http, sqs]: &[String; 4], folder: &Path) -> Result<ServeArgs, clap::Error> {
        let flags = format!(
            "serve --node=node1 --member=node1,{client},{peer},{http} --listen-sqs={sqs} --random-cluster-id \
             --replicas=1 --groups={} --memory-mb={} --memory-reserve=0 --data-dir",
            self.groups,
            server::default_memory_mb(1)
        );
        let words = flags.split(' ').map(OsString::from).chain([folder.join("data").into()]);
        let command = ServeArgs::augment_args(Command::new("serve")).mut_args(|flag| flag.env(None));
        let args = ServeArgs::from_arg_matches(&command.try_get_matches_from(words)?)?;
        Ok(ServeArgs { log_filter: self.log.clone(), ..args })
    }
}

/// Runs the node until a signal comes or the parent ends.
pub(crate) async fn run(args: EphemeralArgs) -> Result<Exit, Failure> {
    let parent = parent_id();
    keep_from_others();
    let mut signals = StopSignals::new()?;
    let folder = Scratch::new("trine-ephemeral-", "running").map_err(|error| {
        Failure::failed(format!("cannot make a temporary directory (TMPDIR selects its parent): {error}"))
    })?;
    let ports = Ports::free().await.map_err(cannot_start)?;
    let addresses = ports.addresses();
    let flags = args.of_node(&addresses, folder.path()).map_err(cannot_start)?;
    log::start(&flags)?;
    let mut node = EphemeralNode::start(ServeConfig::new(flags).map_err(cannot_start)?, ports).map_err(cannot_start)?;
    let outcome = tokio::select! {
        outcome = serve(&mut node, addresses, folder.path()) => outcome,
        () = signals.recv() => Ok(Exit::Done),
        () = end_of(parent) => Ok(Exit::Done),
    };
    node.halt().await;
    outcome
}

fn cannot_start(error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("cannot start an ephemeral node: {error}"))
}

async fn serve(node: &mut EphemeralNode, [client, _, http, sqs]: [String; 4], folder: &Path) -> Result<Exit, Failure> {
    node.ready().await;
    let line = json!({
        "client": client,
        "http": format!("http://{http}"),
        "sqs": format!("http://{sqs}"),
        "data_dir": folder.to_string_lossy(),
        "pid": std::process::id(),
        "durable": false,
    });
    let has_reader = print_data(format!("{line}\n").as_bytes(), true)?;
    if !has_reader {
        return Ok(Exit::Done);
    }
    node.serve().await;
    Err(Failure::failed("a replica has ended"))
}

async fn end_of(parent: u32) {
    while parent_id() == parent {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
