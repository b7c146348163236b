//! `/v1/locks/...`: the features of the lock manager that the contract does not have.

use serde_json::{Value, json};
use trine_protocol::lock::{Ending, ExplainLock, Fence, ForceRelease, HolderView, Mode, Previous, Renew, WaiterView};
use trine_protocol::operations::ask;

use crate::api::compat::field::{Arguments, Field, Kind};
use crate::api::compat::lock::GrantBody;
use crate::api::compat::route::{
    CLIENT_ID, FOREIGN, Form, GRANT, LEASE_SEC, LEASE_SEC_DEFAULT, LOCK_NAME, NAME, NUMBER, Operation, Route, Verb,
    answer, field, required, status,
};
use crate::api::http::reply::{Failure, Reply};
use crate::api::http::service::RestService;
use crate::gateway::Gateway;

pub(in crate::api) const ROUTES: &[Route] = &[
    Route {
        verb: Verb::Get,
        path: "/v1/locks/explain",
        operation: Operation::LockExplain,
        tag: "lock",
        id: "lock_explain",
        summary: "Explains the state of a lock: its holders, the waiting line, and how the last grant ended.",
        query: &[LOCK_NAME],
        body: None,
        body_example: "",
        answers: &[answer(200, "The lock's state at the leader of its group.", Form::Object(EXPLAINED))],
    },
    Route {
        verb: Verb::Post,
        path: "/v1/locks/renew",
        operation: Operation::LockRenew,
        tag: "lock",
        id: "lock_renew",
        summary: "Renews the lease of a held lock.",
        query: &[],
        body: Some(&[
            LOCK_NAME,
            CLIENT_ID,
            required("fencing_token", NUMBER, "The token of the grant."),
            field("timeout_sec", LEASE_SEC, LEASE_SEC_DEFAULT, "The new lease in seconds."),
        ]),
        body_example: r#"{"lock_name": "demo", "client_id": "c1", "fencing_token": 17, "timeout_sec": 5}"#,
        answers: &[
            answer(200, "The lease is renewed; the token stays the same.", Form::Object(GRANT)),
            FOREIGN,
            answer(409, "The lease has expired, or there is a later grant.", Form::Detail),
        ],
    },
    Route {
        verb: Verb::Post,
        path: "/v1/locks/force-release",
        operation: Operation::LockForce,
        tag: "lock",
        id: "lock_force_release",
        summary: "Releases a lock, whoever holds it.",
        query: &[],
        body: Some(&[LOCK_NAME]),
        body_example: r#"{"lock_name": "demo"}"#,
        answers: &[
            answer(
                200,
                "The former holders have lost the lock. If somebody waited for it, they hold it now.",
                Form::Object(&[
                    status(&["released", "not_held"]),
                    required("lock", Kind::Text, "The lock."),
                    required("holders", Kind::List, "The former holders."),
                    required(
                        "fencing_token",
                        NUMBER,
                        "Greater than all their tokens. Present it to the protected resource to lock them out.",
                    ),
                ]),
            ),
            FOREIGN,
        ],
    },
    Route {
        verb: Verb::Post,
        path: "/v1/locks/fence",
        operation: Operation::LockFence,
        tag: "lock",
        id: "lock_fence",
        summary: "Checks a fencing token for a resource that cannot check tokens itself: the cluster remembers the highest token and rejects lower ones.",
        query: &[],
        body: Some(&[
            required("resource", NAME, "Name of the resource, in the namespace of the lock that protects it."),
            required("fencing_token", NUMBER, "The token of the grant."),
        ]),
        body_example: r#"{"resource": "disk", "fencing_token": 1}"#,
        answers: &[
            answer(
                200,
                "The token is accepted; lower ones will be rejected.",
                Form::Object(&[
                    status(&["passed"]),
                    required("resource", Kind::Text, "The resource."),
                    required("before", NUMBER, "The highest token before this one; 0 if there was none."),
                ]),
            ),
            FOREIGN,
            answer(409, "A higher token was presented before.", Form::Detail),
        ],
    },
];

const EXPLAINED: &[Field] = &[
    required("lock", Kind::Text, "The lock."),
    required("group", NUMBER, "The lock's group."),
    required("holders", Kind::List, "The holders, the oldest grant first: client, token, times in milliseconds."),
    required("holders_total", NUMBER, "The number of holders; if there are many, only the first are listed."),
    required("waiters", Kind::List, "The clients that wait for the lock, in their order."),
    required("waiters_total", NUMBER, "The number of waiting clients."),
    required(
        "delayed_ms",
        NUMBER,
        "Milliseconds for which nobody can acquire the lock, because its last holder asked for that.",
    ),
    required("previous", Kind::List, "How the last grant ended, if that is known: one entry or none."),
];

pub(crate) async fn explain<G: Gateway>(service: &RestService<G>, mut arguments: Arguments) -> Result<Reply, Failure> {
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

pub(crate) async fn renew<G: Gateway>(service: &RestService<G>, mut arguments: Arguments) -> Result<Reply, Failure> {
    let lock = arguments.text("lock_name");
    let client = arguments.text("client_id");
    let token = arguments.integer("fencing_token");
    let lease_ms = u32::try_from(arguments.integer("timeout_sec") * 1000).expect("the route's table bounds it");
    let renew = Renew { lock: lock.clone(), client: client.clone(), token, lease_ms, ..Renew::default() };
    let granted = ask(service, renew).await?;
    Ok(Reply::ok(&GrantBody::new(&lock, &client, &granted)))
}

pub(crate) async fn force<G: Gateway>(service: &RestService<G>, mut arguments: Arguments) -> Result<Reply, Failure> {
    let lock = arguments.text("lock_name");
    let forced = ask(service, ForceRelease { lock: lock.clone() }).await?;
    let status = if forced.holders.is_empty() { "not_held" } else { "released" };
    let holders: Vec<Value> = forced.holders.iter().map(|holder| json!({ "client_id": holder })).collect();
    Ok(Reply::ok(&json!({
        "status": status, "lock": lock, "holders": holders, "fencing_token": forced.token,
    })))
}

pub(crate) async fn fence<G: Gateway>(service: &RestService<G>, mut arguments: Arguments) -> Result<Reply, Failure> {
    let resource = arguments.text("resource");
    let token = arguments.integer("fencing_token");
    let fenced = ask(service, Fence { resource: resource.clone(), token }).await?;
    Ok(Reply::ok(&json!({ "status": "passed", "resource": resource, "before": fenced.before })))
}
