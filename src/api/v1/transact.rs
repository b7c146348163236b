//! `/v1/transact`, and the execution of every write that may need a transaction.

use trine_protocol::Request;
use trine_protocol::operations::{Executed, execute, plain};
use trine_protocol::queue::{LockStep, Transact, Transacted};

use super::common::{DELIVERY, IF_DELIVERY, IF_TOKEN, PAIR, QUEUE, delivery, if_delivery, if_token};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::shape::{Kind, NUMBER, Rule, SIGNED, Shape, optional, required};
use super::{Answer, Route, cache, locks, send};

const SEND: Shape = Shape::new("SendStep", &[&[QUEUE], send::MESSAGE, &[IF_TOKEN]]);
const LOCK: Shape = Shape::new(
    "LockStep",
    &[&[
        optional("release", Kind::Object(&locks::RELEASE), "Releases the grant, which must be active."),
        optional("renew", Kind::Object(&locks::RENEW), "Renews its lease."),
    ]],
)
.with(Rule::ExactlyOne);
const CACHE: Shape = Shape::new(
    "CacheStep",
    &[&[
        optional("put", Kind::Object(&cache::PUT_STEP), "Writes a key."),
        optional("delete", Kind::Object(&cache::DELETE_STEP), "Deletes a key."),
        optional("add", Kind::Object(&cache::ADD_STEP), "Adds to a number."),
    ]],
)
.with(Rule::ExactlyOne);
const STEPS: Shape = Shape::new(
    "Steps",
    &[&[
        optional("ack", DELIVERY, "Acknowledges a delivery."),
        optional("send", Kind::Object(&SEND), "Sends a message."),
        optional("lock", Kind::Object(&LOCK), "Releases or renews a lock."),
        optional("fence", Kind::Object(&Shape::new("FenceStep", &[locks::FENCE])), "Presents a token."),
        optional("cache", Kind::Object(&CACHE), "Writes to the cache."),
    ]],
)
.with(Rule::AtLeastOne);

pub(super) const ROUTES: &[Route] = &[Route {
    path: "/v1/transact",
    summary: "Executes all steps or none. Their names must be in one group, which a common `{tag}` ensures.",
    changes: true,
    request: &Shape::new(
        "TransactRequest",
        &[&[required("steps", Kind::Object(&STEPS), "A condition in one of them guards all."), IF_DELIVERY]],
    ),
    example: r#"{"steps": {
        "send": {"queue": "jobs", "body": {"text": "next"}},
        "cache": {"put": {"key": "{jobs}result", "value": {"text": "done"}}}}}"#,
    response: &Shape::new(
        "Transacted",
        &[&[
            optional("acked", NUMBER, "The id of the acknowledged message."),
            optional("sent", Kind::Object(&send::SENT), "The message that was sent."),
            optional("before", NUMBER, "The highest token that the fence had seen; 0 for none."),
            optional("version", PAIR, "The version of the cache write."),
            optional("sum", SIGNED, "The new number, after `add`."),
        ]],
    ),
    handler: |caller, input| Box::pin(transact(caller, input)),
}];

async fn transact(caller: Caller<'_>, input: &mut Input) -> Answer {
    let given = input.part("steps").expect("the shape demands it");
    let mut steps = match given.part("send") {
        Some(step) => send::read(step.text("queue"), if_token(step), &send::trace(caller), step)?,
        None => Transact::default(),
    };
    steps.ack = given.part("ack").map(delivery);
    steps.fence = given.part("fence").map(locks::read_fence);
    if let Some(step) = given.part("lock") {
        let release = step.part("release").map(locks::read_release).map(LockStep::Release);
        steps.lock = release.or(step.part("renew").map(locks::read_renew).map(LockStep::Renew)).map(Box::new);
    }
    if let Some(step) = given.part("cache") {
        let put = step.part("put").map(cache::read_put).transpose()?;
        let delete = step.part("delete").map(cache::read_delete);
        steps.write = put.or(delete).or(step.part("add").map(cache::read_add)).map(Box::new);
    }
    steps.if_delivery = if_delivery(input);
    Ok(show(&execute(caller.node, steps, Request::from).await?).reply())
}

/// Executes one step of a cache or a fence under the request's `if_delivery`.
pub(super) async fn guarded(caller: Caller<'_>, step: Transact, input: &mut Input) -> Answer {
    let steps = Transact { if_delivery: if_delivery(input), ..step };
    Ok(show(&execute(caller.node, steps, plain).await?).reply())
}

fn show_sent(done: &Executed) -> Option<Json> {
    let enqueued = done.steps.enqueued.as_ref()?;
    let sent = Json::new().number("id", enqueued.id).flag("duplicate", enqueued.duplicate);
    Some(sent.maybe("partition", done.partition.map(i128::from)))
}

pub(super) fn show(done: &Executed) -> Json {
    let Transacted { acked, enqueued: _, fenced, version, sum } = &done.steps;
    Json::new()
        .maybe("acked", acked.map(i128::from))
        .object("sent", show_sent(done))
        .maybe("before", fenced.as_ref().map(|fenced| fenced.before.into()))
        .text_if("version", &version.map(|version| version.to_string()).unwrap_or_default())
        .maybe("sum", sum.map(i128::from))
}
