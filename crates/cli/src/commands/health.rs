//! `trine health`: reports whether nodes are ready, as an exit code.
//!
//! Health checks of containers run this command, because a small image has no other client. Unlike `trine status`, it
//! asks only the given nodes, so a node does not fail its check because another node is down. Only `--may-stop`
//! asks all nodes.

use clap::Args;
use serde_json::json;
use trine_diagnostics::{majority, why_not_ready};
use trine_protocol::handshake::offers::{HEALTH_CHECK_NAME, health_hint};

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
    for endpoint in &args.client.endpoints()? {
        let mut way = args.client.way(vec![endpoint.clone()])?;
        way.config.name = HEALTH_CHECK_NAME.to_owned();
        let (name, why) = match args.client.connect_by(way).await {
            // A node tells a client without credentials only whether it is ready.
            Err(refusal) if refusal.hint == health_hint(true) => (None, None),
            Err(refusal) if refusal.hint == health_hint(false) => {
                (None, Some("ask with credentials to see why".into()))
            }
            connected => {
                let status = connected?.status().await?;
                (Some(status.node.clone()), why_not_ready(&status))
            }
        };
        let node = name.as_deref().unwrap_or(endpoint);
        if let Some(why) = why {
            return Err(Failure::new(Exit::NotDone, format!("{node} is not ready: {why}")));
        }
        let object = json!({ "node": name, "endpoint": endpoint, "ready": true });
        args.client.answer(format!("{node} is ready"), &object)?;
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
