//! `trine up --ephemeral`: one node for tests, in this process.
//!
//! # Invariants
//! - The node reads no `TRINE_*` variable and no settings file, so it cannot reach the data or the Redis of a cluster.
//! - Standard output gets one line, when the node is ready.
//!
//! # Caveats
//! - A parent that dies before this process has looked for it is noticed only if it was the reader of that line.

use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use trine_cli::admin::ephemeral::EphemeralArgs;
use trine_cli::admin::scratch::Scratch;
use trine_cli::admin::{keep_from_others, log};
use trine_cli::terminal::signals::StopSignals;
use trine_cli::terminal::{Exit, Failure, print_data};
use trine_settings::ServeConfig;

use crate::node::{EphemeralNode, Ports};

/// Time between two polls of the parent. The parent-death signal of Linux would come when the parent's *thread* ends.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
