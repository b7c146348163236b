//! Handles `/`, `/healthz`, `/readyz` and `/metrics`: the node and its status.

use hyper::StatusCode;
use hyper::http::request::Parts;
use hyper::http::uri::Scheme;
use serde_json::{Value, json};
use trine_protocol::cluster::{GroupStatus, NodeAddresses, NodeStatus, Role};
use trine_protocol::placement::{NAMESPACE_DEFAULT, Ring};
use trine_protocol::{Error, ErrorCode};

use super::reply::{Failure, Reply};

/// The content type of the Prometheus text format.
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// `GET /`.
pub(crate) fn describe(status: &NodeStatus, scheme: &str) -> Result<Reply, Failure> {
    let group = Ring::new(status.groups.len() as u32)
        .map_err(|_| Error::new(ErrorCode::NotReady, "the node has no group yet"))?
        .group_of_lock(NAMESPACE_DEFAULT);
    let Some(replica) = status.groups.iter().find(|candidate| candidate.group == group) else {
        return Err(Error::new(ErrorCode::NotReady, format!("group {group} has not started yet")).into());
    };
    let addresses =
        |node: &NodeAddresses| json!({ "node": node.node, "client": node.client, "http": url(scheme, &node.http) });
    let body = json!({
        "node_id": status.node,
        "status": "running",
        "state": state(replica.role),
        "current_term": replica.term,
        "voted_for": replica.voted_for,
        "current_leader": replica.leader.as_deref().and_then(|leader| http_address(status, leader, scheme)),
        "log_length": replica.last_index,
        "group": group,
        "version": status.version,
        "cluster_id": format!("{:016x}", status.cluster_id),
        "uptime_ms": status.uptime_ms,
        "nodes": status.nodes.iter().map(addresses).collect::<Value>(),
        "groups": status.groups.iter().map(group_body).collect::<Value>(),
    });
    Ok(Reply::ok(&body).no_store())
}

fn group_body(group: &GroupStatus) -> Value {
    json!({
        "group": group.group,
        "state": if group.role == Role::Outside { "OUTSIDE" } else { state(group.role) },
        "current_term": group.term,
        "voted_for": group.voted_for,
        "leader": group.leader,
        "last_index": group.last_index,
        "commit_index": group.commit_index,
        "applied_index": group.applied_index,
        "bus_lease": group.bus_lease,
        "ready": group.ready,
        "why_not_ready": group.why_not_ready,
    })
}

/// The three states of the contract. A node without a replica of the group counts as a follower.
const fn state(role: Role) -> &'static str {
    match role {
        Role::Leader => "LEADER",
        Role::Candidate => "CANDIDATE",
        Role::Follower | Role::Outside => "FOLLOWER",
    }
}

/// The public HTTP address of a node, without a path.
pub(crate) fn http_address(status: &NodeStatus, node: &str, scheme: &str) -> Option<String> {
    status.nodes.iter().find(|candidate| candidate.node == node).map(|found| url(scheme, &found.http))
}

/// How the request came, which is also how its sender goes on to other nodes: a token must not leave TLS.
pub(crate) fn scheme(head: &Parts) -> &str {
    head.extensions.get::<Scheme>().map_or("http", Scheme::as_str)
}

fn url(scheme: &str, advertised: &str) -> String {
    format!("{scheme}://{advertised}")
}

/// `GET /healthz`.
pub(crate) fn healthz(node: &str) -> Reply {
    Reply::ok(&json!({ "status": "ok", "node": node })).no_store()
}

/// `GET /readyz`. A node stays ready while free space is short: those who free some must reach it.
pub(crate) fn readyz(status: &NodeStatus, readiness: Result<(), String>) -> Reply {
    let node = status.node.as_str();
    match readiness {
        Ok(()) => match status.groups.iter().find(|group| !group.full.is_empty()) {
            Some(group) => Reply::ok(&json!({ "status": "ready", "node": node, "detail": group.full })),
            None => Reply::ok(&json!({ "status": "ready", "node": node })),
        },
        Err(why) => {
            let body = json!({ "status": "not_ready", "node": node, "detail": why });
            Reply::json(StatusCode::SERVICE_UNAVAILABLE, &body).retry_after_seconds(1)
        }
    }
    .no_store()
}

/// `GET /healthz`, for a client that the port does not admit.
pub(crate) fn bare_healthz() -> Reply {
    Reply::ok(&json!({ "status": "ok" })).no_store()
}

/// `GET /readyz`, for the same client.
pub(crate) fn bare_readyz(is_ready: bool) -> Reply {
    match is_ready {
        true => Reply::ok(&json!({ "status": "ready" })),
        false => Reply::json(StatusCode::SERVICE_UNAVAILABLE, &json!({ "status": "not_ready" })).retry_after_seconds(1),
    }
    .no_store()
}

/// `GET /metrics`.
pub(crate) fn metrics(text: String) -> Reply {
    Reply::text(StatusCode::OK, PROMETHEUS, text).no_store()
}
