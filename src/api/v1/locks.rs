//! Locks, semaphores and fences.

use trine_core::node::claim::Claim;
use trine_protocol::Request;
use trine_protocol::limits::{
    LEASE_MS_MAX, LEFT_BYTES_MAX, LOCK_DELAY_MS_MAX, LOCKS_TOGETHER_MAX, NOTE_BYTES_MAX, PERMITS_MAX,
};
use trine_protocol::lock::{
    Acquire, Ending, ExplainLock, Fence, FenceFor, ForceRelease, Granted, HolderView, Mode, Previous, Release, Renew,
    Unfence, WaiterView,
};
use trine_protocol::operations::{answer, ask, unfence_prefix};
use trine_protocol::queue::Transact;

use crate::api::http::WAIT_MS_MAX;

use super::common::{IF_DELIVERY, LOCK, NAME, TOKEN, TTL_MS};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::shape::{Kind, Member, NUMBER, Rule, Shape, Words, list, optional, range, required, text, words};
use super::transact::guarded;
use super::{Answer, Route};

const ENDINGS: Words<Ending> =
    words!("Ending": Ending::Released => "released", Ending::Expired => "expired", Ending::Forced => "forced");
pub(super) const IDENTITY: Member = optional("identity", Kind::Text, "Its identity in the access file, if it has one.");
const CLIENT: Member = required("client", NAME, "Name of the client.");
const LEASE_MS: Member = required("lease_ms", range(1, LEASE_MS_MAX), "Count it from before you sent the request.");
const ALSO: Member = optional(
    "also",
    Kind::List { of: &NAME, min: 0, max: LOCKS_TOGETHER_MAX - 1 },
    "Further locks of the same grant, all in one group and each named once.",
);
const PERMITS: Shape = Shape::new(
    "Permits",
    &[&[
        required("count", range(1, PERMITS_MAX), "The permits of this holder; at most `of`."),
        required("of", range(1, PERMITS_MAX), "The permits of all holders."),
    ]],
);
const MODE: &[Member] = &[
    optional("mode", Kind::Choice { name: "LockMode", words: &["exclusive", "shared"] }, "By default `exclusive`."),
    optional("permits", Kind::Object(&PERMITS), "Instead of `mode`: the lock is a semaphore."),
];
const NOTE: Member = optional("note", text(NOTE_BYTES_MAX), "What the holder tells those who look at the lock.");
const LEFT: Member = optional("left", text(LEFT_BYTES_MAX), "What the holder leaves for the next one.");
const PREVIOUS: Kind = Kind::Object(&Shape::new(
    "PreviousGrant",
    &[&[
        LOCK,
        CLIENT,
        TOKEN,
        required("ending", ENDINGS.kind, "Unless it is `released`, the holder may have stopped half-way."),
        LEFT,
    ]],
));
const GRANT: Shape = Shape::new(
    "Grant",
    &[&[
        TOKEN,
        LEASE_MS,
        required("previous", list(&PREVIOUS), "How the grants before ended, if there is something to tell."),
    ]],
);
pub(super) const HOLDER: Kind = Kind::Object(&Shape::new(
    "Holder",
    &[
        &[CLIENT, IDENTITY],
        MODE,
        &[
            TOKEN,
            required("held_ms", NUMBER, "The age of the grant."),
            required("lease_left_ms", NUMBER, "0 if the grant lasts as long as a native client's session."),
            NOTE,
        ],
    ],
));
const WAITER: Kind = Kind::Object(&Shape::new(
    "Waiter",
    &[
        &[CLIENT, IDENTITY],
        MODE,
        &[
            required("waited_ms", NUMBER, "How long it has waited."),
            optional("gives_up_in_ms", NUMBER, "Absent if it never does."),
            required("locks", list(&Kind::Text), "All locks that it wants at once."),
        ],
    ],
));
pub(super) const TOTALS: &[Member] = &[
    required("holders_total", NUMBER, "The number of holders."),
    required("waiters_total", NUMBER, "The number of clients that wait."),
];
const OF_LOCK: Shape = Shape::new("LockRequest", &[&[LOCK]]);
pub(super) const RENEW: Shape = Shape::new("RenewRequest", &[&[LOCK, CLIENT, TOKEN, LEASE_MS, ALSO]]);
pub(super) const RELEASE: Shape = Shape::new("ReleaseRequest", &[&[LOCK, CLIENT, TOKEN, LEFT, ALSO]]);
pub(super) const RESOURCE: Member =
    required("resource", NAME, "Name of the resource, in the group that gave the token.");
pub(super) const FENCE: &[Member] = &[RESOURCE, TOKEN];

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/lock/acquire",
        summary: "Acquires a lock, several locks at once, or permits of a semaphore.",
        changes: true,
        request: &Shape::new(
            "AcquireRequest",
            &[
                &[LOCK, CLIENT, LEASE_MS, ALSO],
                MODE,
                &[
                    optional("wait_ms", range(0, WAIT_MS_MAX), "How long to wait in line; by default 0."),
                    optional("delay_ms", range(0, LOCK_DELAY_MS_MAX), "If the lease expires, nobody gets it so long."),
                    NOTE,
                ],
            ],
        )
        .with(Rule::NotBoth("mode", "permits")),
        example: r#"{"lock": "report", "client": "c1", "lease_ms": 10000}"#,
        response: &GRANT,
        handler: |caller, input| Box::pin(acquire(caller, input)),
    },
    Route {
        path: "/v1/lock/renew",
        summary: "Restarts the lease of a grant. The token stays the same.",
        changes: true,
        request: &RENEW,
        example: r#"{"lock": "report", "client": "c1", "token": 17, "lease_ms": 10000}"#,
        response: &GRANT,
        handler: |caller, input| Box::pin(renew(caller, input)),
    },
    Route {
        path: "/v1/lock/release",
        summary: "Ends a grant.",
        changes: true,
        request: &RELEASE,
        example: r#"{"lock": "report", "client": "c1", "token": 17}"#,
        response: &Shape::new("Released", &[&[required("was_held", Kind::Flag, "False if nobody held the lock.")]]),
        handler: |caller, input| Box::pin(release(caller, input)),
    },
    Route {
        path: "/v1/lock/force-release",
        summary: "Ends all grants of a lock, whoever holds it.",
        changes: true,
        request: &OF_LOCK,
        example: r#"{"lock": "report"}"#,
        response: &Shape::new(
            "ForceReleased",
            &[&[
                required("clients", list(&Kind::Text), "The former holders."),
                required("token", NUMBER, "Above all their tokens. Present it to a fence to lock them out."),
            ]],
        ),
        handler: |caller, input| Box::pin(force_release(caller, input)),
    },
    Route {
        path: "/v1/lock/fence",
        summary: "Presents a token for a resource. It gets `StaleToken` if a higher one was presented before.",
        changes: true,
        request: &Shape::new(
            "FenceRequest",
            &[
                FENCE,
                &[IF_DELIVERY, optional("ttl_ms", TTL_MS, "The fence goes after so long without an accepted token.")],
            ],
        ),
        example: r#"{"resource": "disk", "token": 1}"#,
        response: &Shape::new("Fenced", &[&[required("before", NUMBER, "The highest token before; 0 for none.")]]),
        handler: |caller, input| Box::pin(fence(caller, input)),
    },
    Route {
        path: "/v1/lock/unfence",
        summary: "Removes a fence. Its resource then accepts any token again.",
        changes: true,
        request: &Shape::new(
            "UnfenceRequest",
            &[&[
                RESOURCE,
                optional("token", TOKEN.kind, "A token that the fence accepts. Without one, any fence goes."),
            ]],
        ),
        example: r#"{"resource": "disk", "token": 1}"#,
        response: &Shape::new(
            "Unfenced",
            &[&[optional("token", NUMBER, "The fence's token; absent if there was none.")]],
        ),
        handler: |caller, input| Box::pin(unfence(caller, input)),
    },
    Route {
        path: "/v1/lock/unfence-prefix",
        summary: "Removes the fences of all resources with a prefix.",
        changes: true,
        request: &Shape::new("UnfencePrefixRequest", &[&[required("prefix", NAME, "The start of the resources.")]]),
        example: r#"{"prefix": "orders/2025-"}"#,
        response: &Shape::new("PrefixUnfenced", &[&[required("removed", NUMBER, "The number of fences.")]]),
        handler: |caller, input| Box::pin(unfence_all(caller, input)),
    },
    Route {
        path: "/v1/lock/explain",
        summary: "Tells who holds a lock, who waits, and how the last grant ended.",
        changes: false,
        request: &OF_LOCK,
        example: r#"{"lock": "report"}"#,
        response: &Shape::new(
            "LockExplained",
            &[
                TOTALS,
                &[
                    required("holders", list(&HOLDER), "The first 64, the oldest grant first."),
                    required("waiters", list(&WAITER), "The first 64 in line."),
                    required("delayed_ms", NUMBER, "How long the last holder's `delay_ms` still lasts."),
                    optional("previous", PREVIOUS, "How the last grant ended, if that is known."),
                ],
            ],
        ),
        handler: |caller, input| Box::pin(explain(caller, input)),
    },
];

async fn acquire(caller: Caller<'_>, input: &mut Input) -> Answer {
    let is_shared = input.text("mode") == "shared";
    let mode = match input.part("permits") {
        Some(permits) => Mode::Permits { count: permits.number("count"), of: permits.number("of") },
        None if is_shared => Mode::Shared,
        None => Mode::Exclusive,
    };
    let wait_ms = input.number("wait_ms");
    let request = Request::from(Acquire {
        mode,
        wait_ms,
        also: input.texts("also"),
        delay_ms: input.number("delay_ms"),
        note: input.text("note").into(),
        ..Acquire::new(input.text("lock"), input.text("client"), input.number("lease_ms"))
    });
    let claim = Claim::of(&request, None);
    let response = caller.node.call_waiting(request, wait_ms).await?;
    let won = claim.and_then(|claim| claim.won(&response));
    Ok(grant(&answer::<Acquire>(response)?).reply().winning(won))
}

pub(super) fn read_renew(input: &mut Input) -> Renew {
    let (lock, client, also) = (input.text("lock"), input.text("client"), input.texts("also"));
    Renew { lock, client, also, token: input.number("token"), lease_ms: input.number("lease_ms") }
}

pub(super) fn read_release(input: &mut Input) -> Release {
    let (lock, client, also) = (input.text("lock"), input.text("client"), input.texts("also"));
    Release { lock, client, also, token: input.number("token"), left: input.text("left").into() }
}

pub(super) fn read_fence(input: &mut Input) -> Fence {
    Fence { resource: input.text("resource"), token: input.number("token") }
}

async fn fence(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (node, fence) = (caller.node, read_fence(input));
    let timed = |ttl_ms| FenceFor { resource: fence.resource.clone(), token: fence.token, ttl_ms };
    let timed = input.number_if("ttl_ms").map(timed);
    if let Some(timed) = timed.clone().filter(|_| input.part("if_delivery").is_none()) {
        return Ok(Json::new().number("before", ask(node, timed).await?.before).reply());
    }
    let reply = guarded(caller, Transact { fence: Some(fence), ..Transact::default() }, input).await?;
    // A transaction has no field for the time to live.
    if let Some(timed) = timed {
        ask(node, timed).await?;
    }
    Ok(reply)
}

async fn unfence(caller: Caller<'_>, input: &mut Input) -> Answer {
    let unfenced = ask(caller.node, Unfence { resource: input.text("resource"), token: input.number("token") }).await?;
    Ok(Json::new().number_if("token", unfenced.token).reply())
}

async fn unfence_all(caller: Caller<'_>, input: &mut Input) -> Answer {
    let groups = caller.node.status().groups.len() as u32;
    Ok(Json::new().number("removed", unfence_prefix(caller.node, groups, &input.text("prefix")).await?).reply())
}

async fn renew(caller: Caller<'_>, input: &mut Input) -> Answer {
    Ok(grant(&ask(caller.node, read_renew(input)).await?).reply())
}

async fn release(caller: Caller<'_>, input: &mut Input) -> Answer {
    let released = ask(caller.node, read_release(input)).await?;
    Ok(Json::new().flag("was_held", released.was_held).reply())
}

async fn force_release(caller: Caller<'_>, input: &mut Input) -> Answer {
    let forced = ask(caller.node, ForceRelease { lock: input.text("lock") }).await?;
    Ok(Json::new().texts("clients", &forced.holders).number("token", forced.token).reply())
}

async fn explain(caller: Caller<'_>, input: &mut Input) -> Answer {
    let explained = ask(caller.node, ExplainLock { lock: input.text("lock") }).await?;
    Ok(Json::new()
        .number("holders_total", explained.holders_total)
        .number("waiters_total", explained.waiters_total)
        .list("holders", &mut explained.holders.iter().map(holder))
        .list("waiters", &mut explained.waiters.iter().map(waiter))
        .number("delayed_ms", explained.delayed_ms)
        .object("previous", explained.previous.as_ref().map(previous))
        .reply())
}

fn grant(granted: &Granted) -> Json {
    let grant = Json::new().number("token", granted.token).number("lease_ms", granted.lease_ms);
    grant.list("previous", &mut granted.previous.iter().map(previous))
}

fn previous(previous: &Previous) -> Json {
    Json::new()
        .text("lock", &previous.lock)
        .text("client", &previous.client)
        .number("token", previous.token)
        .text("ending", ENDINGS.of(previous.ending))
        .text_if("left", &String::from_utf8_lossy(&previous.left))
}

fn client(name: &str, mode: Mode) -> Json {
    let client = Json::new().text("client", name);
    match mode {
        Mode::Exclusive => client.text("mode", "exclusive"),
        Mode::Shared => client.text("mode", "shared"),
        Mode::Permits { count, of } => client.object("permits", Json::new().number("count", count).number("of", of)),
    }
}

pub(super) fn holder(holder: &HolderView) -> Json {
    client(&holder.client, holder.mode)
        .text_if("identity", &holder.identity)
        .number("token", holder.token)
        .number("held_ms", holder.held_ms)
        .number("lease_left_ms", holder.lease_left_ms)
        .text_if("note", &String::from_utf8_lossy(&holder.note))
}

fn waiter(waiter: &WaiterView) -> Json {
    client(&waiter.client, waiter.mode)
        .text_if("identity", &waiter.identity)
        .number("waited_ms", waiter.waited_ms)
        .number_if("gives_up_in_ms", waiter.gives_up_in_ms)
        .texts("locks", &waiter.locks)
}
