//! `trine health`: reports whether nodes are ready, as an exit code.
//!
//! Health checks of containers run this command, because a small image has no other client. Unlike `trine status`, it
//! asks only the given nodes, so a node does not fail its check because another node is down.

use clap::Args;
use serde_json::json;

use crate::findings::why_not_ready;

use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure};

#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    #[command(flatten)]
    client: ClientArgs,
}

/// Asks the nodes one after the other, and fails at the first that is not ready.
pub(super) async fn run(args: HealthArgs) -> Result<Exit, Failure> {
    for endpoint in &args.client.endpoints {
        let status = args.client.connect_to(std::slice::from_ref(endpoint)).await?.status().await?;
        if let Some(why) = why_not_ready(&status) {
            return Err(Failure::new(Exit::NotDone, format!("{} is not ready: {why}", status.node)));
        }
        let object = json!({ "node": status.node, "endpoint": endpoint, "ready": true });
        args.client.answer(format!("{} is ready", status.node), &object)?;
    }
    Ok(Exit::Done)
}
