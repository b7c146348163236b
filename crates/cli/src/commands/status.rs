//! `trine status`: asks every node of the cluster and shows the answers side by side.
//!
//! The first endpoint gives the list of nodes, and each listed node is then asked directly, because a node knows only
//! its own view of each group. A node that this machine cannot reach is asked through the first one, with `Survey`.
//! [`findings`] judges the answers.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};
use trine_diagnostics::{Answers, Measured, limits, majority, role, security, standing, upgrade, why_not_ready};
use trine_protocol::cluster::NodeStatus;
use trine_protocol::operations::probe;
use trine_protocol::tls::date;
use trine_runtime::clock;
use trine_text::printable::escaped;
use trine_tls::CERTIFICATE_DAYS_MIN;

use crate::admin::nodes::{Asked, Expiries, ask_each, examine};
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, layout, print_json, print_prose};

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    client: ClientArgs,
}

/// Prints the state of the cluster. The exit code is 5 unless every node answers and is ready.
pub(super) async fn run(args: StatusArgs) -> Result<Exit, Failure> {
    let client = args.client.connect().await?;
    let (asked, vitals) = tokio::join!(ask_each(&client, &args.client), probe(examine(&client)));
    let Asked { first, answers, expiries, through, .. } = asked?;
    // A status needs no permission, so it leaves out Redis and the repairs for a client that may not read the vitals.
    let vitals = vitals.unwrap_or_default();
    let placement = trine_diagnostics::placement::show(&client).await;
    if args.client.json {
        let mut object = object(&first, &answers, &expiries, &through, &vitals);
        object["placement"] = json!(placement);
        print_json(&object)?;
    } else {
        let near: String = limits::lines(&answers).iter().map(|line| format!("{line}\n")).collect();
        let near = if near.is_empty() { near } else { format!("\n{near}") };
        let found = [trine_diagnostics::redis::state(&vitals), trine_diagnostics::repairs::findings(&vitals)].concat();
        let found: String = found.iter().map(|finding| format!("\n{}\n", escaped(&finding.text))).collect();
        let notes = super::placement::notes(&placement)
            + &found
            + &near
            + &relayed(&through)
            + &expiring(&expiries, clock::wall_seconds());
        print_prose(&(text(&first, &answers, !expiries.is_empty()) + &notes))?;
    }
    let well = answers.values().all(|answer| answer.as_ref().is_ok_and(|status| why_not_ready(status).is_none()));
    Ok(if well { Exit::Done } else { Exit::NotDone })
}

/// A line that names the nodes which this machine does not reach, although they run.
fn relayed(through: &BTreeMap<String, String>) -> String {
    let Some(asker) = through.values().next() else { return String::new() };
    let nodes = through.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    format!("\nnot reached from this machine, and asked through {}: {}\n", escaped(asker), escaped(&nodes))
}

fn text(first: &NodeStatus, answers: &Answers, over_tls: bool) -> String {
    let mut out =
        format!("cluster {:016x}: {} nodes, {} groups\n\n", first.cluster_id, first.nodes.len(), first.groups.len());
    let mut nodes = vec![["node", "part", "clients", "http", "version", "up", "state"].map(String::from).to_vec()];
    for node in &first.nodes {
        let (version, up, state) = match &answers[&node.node] {
            Ok(status) => {
                let state = trine_diagnostics::state(answers, status).unwrap_or_else(|| "ready".into());
                (status.version.clone(), duration(status.uptime_ms), state)
            }
            Err(error) => ("-".into(), "-".into(), format!("no answer: {error}")),
        };
        let part = standing(node.standing).to_owned();
        let http = format!("{}://{}", if over_tls { "https" } else { "http" }, node.http);
        nodes.push(vec![node.node.clone(), part, node.client.clone(), http, version, up, state]);
    }
    out += &layout::table(&nodes);
    if let Some(upgrade) = upgrade(answers) {
        out += &format!("\n{upgrade}\n");
    }
    out.push('\n');
    let mut head = ["group", "leader", "term", "committed"].map(String::from).to_vec();
    head.extend(first.nodes.iter().map(|node| node.node.clone()));
    let mut groups = vec![head];
    for group in &first.groups {
        let newest = trine_diagnostics::newest(answers, group.group).unwrap_or(group);
        let committed = trine_diagnostics::views(answers, group.group)
            .map(|view| view.commit_index)
            .max()
            .unwrap_or(group.commit_index);
        let leader = newest.leader.clone().unwrap_or_else(|| "none".into());
        let mut row = vec![group.group.to_string(), leader, newest.term.to_string(), committed.to_string()];
        row.extend(first.nodes.iter().map(|node| {
            let status = answers[&node.node].as_ref().ok();
            let view = status.and_then(|status| status.groups.iter().find(|view| view.group == group.group));
            view.map_or("-".into(), |view| format!("{} {}", role(view.role), view.applied_index))
        }));
        groups.push(row);
    }
    out += &layout::table(&groups);
    for line in majority::advice(answers)
        .into_iter()
        .chain(trine_diagnostics::full(answers))
        .chain(trine_diagnostics::changes(answers))
    {
        out += &format!("\n{}\n", escaped(&line));
    }
    let lines = security::lines(&trine_diagnostics::protection(answers));
    if !lines.is_empty() {
        out += &format!("\n{}\n", lines.join("\n"));
    }
    out
}

/// A line for each certificate that expires soon.
fn expiring(expiries: &Expiries, now: u64) -> String {
    let soon = now + CERTIFICATE_DAYS_MIN * 86_400;
    let expiring_soon = expiries.iter().filter(|(_, end)| **end < soon);
    expiring_soon
        .map(|(node, end)| format!("\nthe certificate of {} ends on {}\n", escaped(node), date(*end)))
        .collect()
}

pub(super) fn duration(ms: u64) -> String {
    let seconds = ms / 1000;
    match (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, seconds) => format!("{seconds}s"),
        (0, 0, minutes, seconds) => format!("{minutes}m{seconds:02}s"),
        (0, hours, minutes, _) => format!("{hours}h{minutes:02}m"),
        (days, hours, _, _) => format!("{days}d{hours:02}h"),
    }
}

fn object(
    first: &NodeStatus,
    answers: &Answers,
    expiries: &Expiries,
    through: &BTreeMap<String, String>,
    vitals: &Measured,
) -> Value {
    let nodes = first.nodes.iter().map(|node| {
        let part = standing(node.standing);
        let mut object =
            json!({ "node": node.node, "part": part, "client": node.client, "http": node.http, "peer": node.peer });
        if let Some(end) = expiries.get(&node.node) {
            object["certificate_ends"] = (*end).into();
        }
        match &answers[&node.node] {
            Ok(status) => {
                object["version"] = status.version.clone().into();
                object["incarnation"] = format!("{:016x}", status.incarnation).into();
                object["uptime_ms"] = status.uptime_ms.into();
                object["level_max"] = status.build.level_max.into();
                object["ready"] = why_not_ready(status).is_none().into();
                object["security"] = json!(status.security);
                if !status.near_limits.is_empty() {
                    object["near_limits"] = json!(status.near_limits);
                }
                object["groups"] = status.groups.iter().map(group).collect();
            }
            Err(error) => {
                object["ready"] = false.into();
                object["error"] = error.to_string().into();
            }
        }
        if let Some(vitals) = vitals.get(&node.node) {
            object["repairs"] = json!(vitals.repairs);
            object["redis"] = json!(vitals.redis);
        }
        if let Some(asker) = through.get(&node.node) {
            object["asked_through"] = asker.as_str().into();
        }
        object
    });
    let level = answers.values().flatten().map(|status| status.level.max(1)).max();
    json!({ "cluster_id": format!("{:016x}", first.cluster_id), "nodes": nodes.collect::<Vec<_>>(), "level": level, "way_out": majority::advice(answers) })
}

fn group(group: &trine_protocol::cluster::GroupStatus) -> Value {
    json!({
        "group": group.group,
        "role": role(group.role),
        "term": group.term,
        "leader": group.leader,
        "last_index": group.last_index,
        "commit_index": group.commit_index,
        "applied_index": group.applied_index,
        "bus_lease": group.bus_lease,
        "ready": group.ready,
        "why_not_ready": group.why_not_ready,
        "voters": group.voters,
        "learners": group.learners,
        "change": group.change,
        "full": group.full,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_mentioned_in_time() {
        let expiries = Expiries::from([("node1".to_owned(), 40 * 86_400), ("node2".to_owned(), 20 * 86_400)]);
        assert_eq!(expiring(&expiries, 0), format!("\nthe certificate of node2 ends on {}\n", date(20 * 86_400)));
        assert_eq!(expiring(&expiries, 15 * 86_400).lines().filter(|line| !line.is_empty()).count(), 2);
    }

    #[test]
    fn durations_read_well() {
        let spelled = [0, 59_999, 60_000, 3_599_000, 3_600_000, 86_400_000, 180_000_000].map(duration);
        assert_eq!(spelled, ["0s", "59s", "1m00s", "59m59s", "1h00m", "1d00h", "2d02h"]);
    }
}
