//! `/v1/locks/...`: the features of the lock manager that the contract does not have.

use serde_json::{Value, json};
use trine_protocol::lock::{Ending, ExplainLock, Fence, ForceRelease, HolderView, Mode, Previous, Renew, WaiterView};
use trine_protocol::operations::ask;

use crate::compat::field::Arguments;
use crate::compat::lock::grant;
use crate::http::reply::{Failure, Reply};
use crate::http::service::RestService;

pub(crate) async fn explain(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let lock = arguments.text("lock_name");
    let explained = ask(service, ExplainLock { lock: lock.clone() }).await?;
    Ok(Reply::ok(&json!({
        "lock": lock,
        "group": explained.group,
        "holders": explained.holders.iter().map(holder).collect::<Vec<_>>(),
        "holders_total": explained.holders_total,
        "waiters": explained.waiters.iter().map(waiter).collect::<Vec<_>>(),
        "waiters_total": explained.waiters_total,
        "delayed_ms": explained.delayed_ms,
        "previous": explained.previous.iter().map(previous).collect::<Vec<_>>(),
    }))
    .no_store())
}

fn mode(mode: Mode) -> Value {
    match mode {
        Mode::Exclusive => json!("exclusive"),
        Mode::Shared => json!("shared"),
        Mode::Permits { count, of } => json!({ "permits": count, "of": of }),
    }
}

fn holder(holder: &HolderView) -> Value {
    json!({
        "client_id": holder.client, "fencing_token": holder.token, "mode": mode(holder.mode), "held_ms": holder.held_ms,
        "lease_left_ms": holder.lease_left_ms, "session": holder.session, "depth": holder.depth,
    })
}

fn waiter(waiter: &WaiterView) -> Value {
    json!({
        "client_id": waiter.client, "mode": mode(waiter.mode), "waited_ms": waiter.waited_ms,
        "gives_up_in_ms": waiter.gives_up_in_ms, "locks": waiter.locks,
    })
}

fn previous(previous: &Previous) -> Value {
    let ending = match previous.ending {
        Ending::Released => "released",
        Ending::Expired => "expired",
        Ending::Forced => "forced",
    };
    json!({
        "ending": ending, "client_id": previous.client, "fencing_token": previous.token,
        "left": String::from_utf8_lossy(&previous.left),
    })
}

pub(crate) async fn renew(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let lock = arguments.text("lock_name");
    let client = arguments.text("client_id");
    let token = arguments.integer("fencing_token");
    let lease_ms = arguments.lease_ms();
    let renew = Renew { lock: lock.clone(), client: client.clone(), token, lease_ms, ..Renew::default() };
    let granted = ask(service, renew).await?;
    Ok(grant(&lock, &client, &granted))
}

pub(crate) async fn force(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let lock = arguments.text("lock_name");
    let forced = ask(service, ForceRelease { lock: lock.clone() }).await?;
    let status = if forced.holders.is_empty() { "not_held" } else { "released" };
    let holders: Vec<Value> = forced.holders.iter().map(|holder| json!({ "client_id": holder })).collect();
    Ok(Reply::ok(&json!({
        "status": status, "lock": lock, "holders": holders, "fencing_token": forced.token,
    })))
}

pub(crate) async fn fence(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let resource = arguments.text("resource");
    let token = arguments.integer("fencing_token");
    let fenced = ask(service, Fence { resource: resource.clone(), token }).await?;
    Ok(Reply::ok(&json!({ "status": "passed", "resource": resource, "before": fenced.before })))
}
