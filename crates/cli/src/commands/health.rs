//! `trine health`: reports whether nodes are ready, as an exit code.
//!
//! Health checks of containers run this command, because a small image has no other client. Unlike `trine status`, it
//! asks only the given nodes, so a node does not fail its check because another node is down. Only `--may-stop`
//! asks all nodes.

use clap::Args;
use serde_json::json;
use trine_diagnostics::{majority, why_not_ready};

use crate::admin::nodes;
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure};

#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    /// Ask instead whether this node may be stopped now, which needs a healthy majority without it in each of its groups.
    #[arg(long, value_name = "NODE")]
    may_stop: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Asks the nodes one after the other, and fails at the first that is not ready.
pub(super) async fn run(args: HealthArgs) -> Result<Exit, Failure> {
    if let Some(node) = &args.may_stop {
        return may_stop(&args.client, node).await;
    }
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

async fn may_stop(client: &ClientArgs, node: &str) -> Result<Exit, Failure> {
    let (_, answers) = nodes::ask(&client.connect().await?, client).await?;
    if !answers.contains_key(node) {
        let nodes = Vec::from_iter(answers.keys().map(String::as_str)).join(", ");
        return Err(Failure::refused(format!("the cluster has no node '{node}'; its nodes are {nodes}")));
    }
    if let Some(why) = majority::why_needed(&answers, node) {
        return Err(Failure::new(Exit::NotDone, format!("{node} may not stop now: {why}")));
    }
    client.answer(format!("{node} may stop"), &json!({ "node": node, "may_stop": true }))
}
