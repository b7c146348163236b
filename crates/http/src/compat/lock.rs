//! Handles `/lock/acquire` and `/lock/release`.

use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use serde_json::json;
use trine_protocol::cluster::Role;
use trine_protocol::lock::{Acquire, Granted, Mode, Release};
use trine_protocol::operations::{ask, mismatch};
use trine_protocol::placement::Ring;
use trine_protocol::{Error, ErrorCode, Response};
use trine_replica::claim::Claim;

use super::field::Arguments;
use crate::http::node::{http_address, scheme};
use crate::http::reply::{Failure, Reply};
use crate::http::service::RestService;
use crate::http::unknown::NAME_CHARS_MAX;

/// The answer of every route that makes or renews a grant.
fn grant(lock: &str, client: &str, granted: &Granted) -> Reply {
    Reply::ok(&json!({
        "status": "acquired",
        "lock": lock,
        "client_id": client,
        "fencing_token": granted.token,
        "fencing_token_str": granted.token.to_string(),
        "expires_in_ms": granted.lease_ms,
    }))
}

pub(crate) async fn acquire(service: &RestService, mut arguments: Arguments, head: &Parts) -> Result<Reply, Failure> {
    let lock = arguments.text("lock_name");
    let client = arguments.text("client_id");
    let lease_ms = arguments.lease_ms();
    let wait_ms = arguments.milliseconds("wait_ms").unwrap_or(0);
    let mode = match arguments.text_if("mode").as_deref() {
        None | Some("exclusive") => Mode::Exclusive,
        Some("shared") => Mode::Shared,
        Some(other) => {
            let other: String = other.chars().take(NAME_CHARS_MAX).collect();
            let what = format!("mode is '{other}', but must be `exclusive` or `shared`");
            return Err(Error::new(ErrorCode::InvalidArgument, what).into());
        }
    };
    redirect(service, &lock, head)?;
    let acquire = Acquire { mode, wait_ms, ..Acquire::new(lock.as_str(), client.as_str(), lease_ms) };
    let response = service.call_waiting(acquire, wait_ms).await?;
    let Response::Acquire(granted) = &response else { return Err(mismatch(&response).into()) };
    let reply = grant(&lock, &client, granted);
    Ok(reply.undo_if_unsent(Claim::Locks { lock, also: Vec::new(), client }.won(&response)))
}

pub(crate) async fn release(service: &RestService, mut arguments: Arguments, head: &Parts) -> Result<Reply, Failure> {
    let lock = arguments.text("lock_name");
    let client = arguments.text("client_id");
    let token = arguments.integer_if("fencing_token").unwrap_or(0);
    redirect(service, &lock, head)?;
    let status = match ask(service, Release { lock: lock.clone(), client, token, ..Release::default() }).await {
        Ok(released) if released.was_held => "released",
        Ok(_) => "not_held",
        Err(error) if error.code == ErrorCode::LockNotHeld => "not_held",
        Err(error) => return Err(error.into()),
    };
    Ok(Reply::ok(&json!({ "status": status, "lock": lock })))
}

/// If `redirect_locks` is set, redirects the caller to the leader of the lock's group unless that is this node.
fn redirect(service: &RestService, lock: &str, head: &Parts) -> Result<(), Failure> {
    if !service.options().redirect_locks {
        return Ok(());
    }
    let status = service.gateway().status();
    let group = Ring::new(status.groups.len() as u32)?.group_of_lock(lock);
    let Some(replica) = status.groups.iter().find(|candidate| candidate.group == group) else {
        return Err(Error::new(ErrorCode::NotReady, format!("group {group} has not started yet")).into());
    };
    if replica.role == Role::Leader {
        return Ok(());
    }
    // A replica that has just lost the lead may still name itself, and the caller would be redirected in a circle.
    let leader = replica.leader.as_deref().filter(|leader| *leader != status.node);
    let address = leader.and_then(|leader| http_address(&status, leader, scheme(head)));
    let Some(address) = address else {
        return Err(Error::new(ErrorCode::NoLeader, ErrorCode::NoLeader.meaning()).into());
    };
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    match HeaderValue::from_bytes(format!("{address}{path}").as_bytes()) {
        Ok(location) => Err(Failure::Redirect { location, detail: format!("the leader is at {address}") }),
        Err(_) => Err(Error::new(ErrorCode::Internal, "the leader's advertised address is invalid").into()),
    }
}
