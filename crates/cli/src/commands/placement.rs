//! `trine cluster plan`, and the commands that stop and resume the moves of replicas.

use serde_json::json;
use trine_diagnostics::placement::findings;
use trine_protocol::cluster::{HoldPlacement, PlacedNode, PlacementShown, ReplicaMove, ShowPlacement};
use trine_protocol::operations::ask;
use trine_text::printable::escaped;

use crate::admin::cluster::let_followers_learn;
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, layout, print_json, print_prose};

pub(super) async fn plan(args: &ClientArgs) -> Result<Exit, Failure> {
    let shown = ask(&args.connect().await?, ShowPlacement::default()).await?;
    if args.json {
        print_json(&json!(shown))?;
    } else {
        print_prose(&format!("{}\n{}{}", nodes(&shown), moves(&shown), notes(&shown)))?;
    }
    Ok(Exit::Done)
}

/// Stops or resumes the moves of one node, or with None those of the cluster.
pub(super) async fn hold(args: &ClientArgs, node: Option<String>, hold: bool) -> Result<Exit, Failure> {
    let client = args.connect().await?;
    let version = ask(&client, HoldPlacement::new(node.clone(), hold)).await?.version;
    let_followers_learn(&client, args, version).await;
    let (status, line) = match (&node, hold) {
        (None, true) => ("paused", "paused: no further move of a replica begins".to_owned()),
        (None, false) => ("resumed", "resumed: the cluster moves replicas as needed".to_owned()),
        (Some(node), true) => ("in_maintenance", format!("{node} is in maintenance: it keeps its replicas while away")),
        (Some(node), false) => ("in_service", format!("{node} is no longer in maintenance")),
    };
    args.answer(line, &json!({ "status": status, "node": node }))
}

/// A paragraph with a line for each finding; empty if there is none.
pub(super) fn notes(shown: &PlacementShown) -> String {
    let lines = Vec::from_iter(findings(shown).iter().map(|finding| escaped(&finding.text).to_string()));
    if lines.is_empty() { String::new() } else { format!("\n{}\n", lines.join("\n")) }
}

fn nodes(shown: &PlacementShown) -> String {
    let mut rows = vec![["node", "zone", "replicas", "leads", "state"].map(String::from).to_vec()];
    for placed @ PlacedNode { node, zone, replicas, leads, .. } in &shown.nodes {
        let zone = if zone.is_empty() { "-" } else { zone };
        let state = match placed {
            PlacedNode { dead: true, .. } => "dead",
            PlacedNode { draining: true, .. } => "draining",
            PlacedNode { maintenance: true, .. } => "in maintenance",
            PlacedNode { nearly_full: true, .. } => "nearly full",
            _ => "in service",
        };
        rows.push(vec![node.clone(), zone.into(), replicas.to_string(), leads.to_string(), state.into()]);
    }
    layout::table(&rows)
}

fn moves(shown: &PlacementShown) -> String {
    if shown.moving.is_none() && shown.planned.is_empty() {
        let why = match shown.state.as_str() {
            "inherited" => ": after an upgrade, `trine cluster resume` begins the balancing",
            _ => "",
        };
        return format!("no move is planned{why}\n");
    }
    let row = |ReplicaMove { group, from_node, to_node, reason, .. }: &ReplicaMove, state: &str| {
        vec![group.to_string(), from_node.clone(), to_node.clone(), reason.clone(), state.into()]
    };
    let mut rows = vec![["group", "from", "to", "reason", "state"].map(String::from).to_vec()];
    rows.extend(shown.moving.iter().map(|moving| row(moving, "under way")));
    rows.extend(shown.planned.iter().map(|planned| row(planned, "planned")));
    layout::table(&rows)
}
