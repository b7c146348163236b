//! Sends messages.

use trine_protocol::limits::{
    BATCH_MAX, DEDUP_ID_BYTES_MAX, HEADERS_BYTES_MAX, HEADERS_MAX, JOIN_MEMBERS_MAX, ORDER_KEY_BYTES_MAX, PRIORITY_MAX,
    TENANT_BYTES_MAX, UNIQUE_KEY_BYTES_MAX,
};
use trine_protocol::lock::IfToken;
use trine_protocol::operations::{Queue, Sent};
use trine_protocol::queue::{
    self, BatchMessage, Enqueue, EnqueueBatch, EnqueueOptions, Header, IfQueue, Join, OnCancelled, OnDead, Submit,
    Transact, Unique,
};

use crate::api::http::reply::Failure;

use super::common::{
    ATOMIC, DATA, FAILED, ID, IF_DELIVERY, IF_TOKEN, PARTITION, QUEUE, TTL_MS, data, if_delivery, if_token,
};
use super::error::{self, ERROR};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::policy::{BACK_OFF, MAX_DELIVERIES, back_off};
use super::shape::{Kind, Member, NUMBER, Shape, Words, list, name, optional, range, required, text, words};
use super::{Answer, Route, trace};

/// The feature level from which messages have headers.
const HEADERS_LEVEL: u32 = 2;

pub(super) const ORDER_KEY: Kind = name(ORDER_KEY_BYTES_MAX);
pub(super) const TENANT: Kind = name(TENANT_BYTES_MAX);
const HEADERS: Kind = Kind::Map { names: &name(HEADERS_BYTES_MAX), of: &text(HEADERS_BYTES_MAX), max: HEADERS_MAX };
pub(super) const MESSAGE: &[Member] = &[
    required("body", DATA, "At most 1 MiB."),
    optional(
        "headers",
        HEADERS,
        "At most 4 KiB in all, or each in a batch. The request's `traceparent` and `tracestate` are added.",
    ),
    optional("priority", range(0, PRIORITY_MAX as u32), "Higher ones are delivered first; by default 0."),
    optional("key", ORDER_KEY, "Messages with the same key are delivered in order, one at a time."),
    optional("tenant", TENANT, "Whose share it counts for in a fair queue."),
    optional("delay_ms", NUMBER, "Delays the delivery."),
    optional("at_ms", NUMBER, "The earliest delivery, in milliseconds since 1970."),
    optional("ttl_ms", TTL_MS, "The message expires unless it is delivered within this time."),
    optional("dedup_id", name(DEDUP_ID_BYTES_MAX), "A second message with it is not stored, so a retry is safe."),
    MAX_DELIVERIES,
    BACK_OFF,
];
pub(super) const UNIQUE_KEY: Kind = name(UNIQUE_KEY_BYTES_MAX);
const UNIQUE_RULE: Shape = Shape::new(
    "Unique",
    &[&[
        required("key", UNIQUE_KEY, "One job of the queue holds it, until that job is done, dead or cancelled."),
        optional("replace", Kind::Flag, "Takes the place of the holder, if that still waits."),
        optional("latest_ms", TTL_MS, "With `replace`: the longest delay after the first of the replaced jobs."),
    ]],
);
pub(super) const UNIQUE: Member = optional("unique", Kind::Object(&UNIQUE_RULE), "Makes the job unique.");
pub(super) const KEEP_MS: Member = optional("keep_ms", TTL_MS, "How long the queue remembers how the job has ended.");
const ON_DEAD: Words<OnDead> =
    words!("OnDead": OnDead::Fail => "fail", OnDead::Count => "count", OnDead::Wait => "wait");
const ON_CANCELLED: Words<OnCancelled> =
    words!("OnCancelled": OnCancelled::Fail => "fail", OnCancelled::Count => "count");
pub(super) const JOIN_RULE: &[Member] = &[
    optional("on_dead", ON_DEAD.kind, "How a dead member counts; by default `fail`, which makes the join dead."),
    optional("on_cancelled", ON_CANCELLED.kind, "The same for a cancelled one."),
    optional("open_ms", range(1, u32::MAX), "The join fails if a missing member takes longer; by default 60,000."),
];
const JOIN: Shape =
    Shape::new("Join", &[&[required("members", range(0, JOIN_MEMBERS_MAX), "The number of members.")], JOIN_RULE]);
const PLACE: Shape = Shape::new(
    "PlaceInJoin",
    &[&[
        required("queue", QUEUE.kind, "The queue of the join, with its partition if it has one, as in `jobs#0`."),
        required("id", NUMBER, "The id of the join."),
        required("place", range(0, JOIN_MEMBERS_MAX - 1), "From 0. A second job for a place is a duplicate."),
    ]],
);
const JOB: &[Member] = &[
    UNIQUE,
    KEEP_MS,
    optional("join", Kind::Object(&JOIN), "Makes the job wait for members that you send next."),
    optional("member", Kind::Object(&PLACE), "Makes the job a member of such a join."),
];
pub(super) const SENT: Shape = Shape::new(
    "Sent",
    &[&[
        ID,
        required("duplicate", Kind::Flag, "Whether `id` is that of an earlier message with this `dedup_id` or key."),
        PARTITION,
        optional("running", Kind::Flag, "Present if that earlier job is running."),
        optional("replaced", NUMBER, "The id of the job that this one has replaced."),
    ]],
);
const IF_DECLARED: Member =
    optional("if_declared", Kind::Flag, "Only if the queue is declared; otherwise `NoSuchQueue`.");
const MESSAGES: Kind =
    Kind::List { of: &Kind::Object(&Shape::new("Message", &[MESSAGE])), min: 1, max: BATCH_MAX as usize };
const RESULT: Shape = Shape::new("SendResult", &[&[optional("sent", Kind::Object(&SENT), "The message."), ERROR]]);

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/send",
        summary: "Appends a message. The answer comes when a majority has it on disk.",
        changes: true,
        request: &Shape::new("SendRequest", &[&[QUEUE], MESSAGE, JOB, &[IF_TOKEN, IF_DELIVERY, IF_DECLARED]]),
        example: r#"{"queue": "jobs", "body": {"json": {"order": 17}}, "priority": 3}"#,
        response: &SENT,
        handler: |caller, input| Box::pin(send(caller, input)),
    },
    Route {
        path: "/v1/queue/send-batch",
        summary: "Appends messages in their order. If the first one fails and no other is stored, the request fails.",
        changes: true,
        request: &Shape::new(
            "SendBatchRequest",
            &[&[
                QUEUE,
                required("messages", MESSAGES, "Each is stored or fails by itself, unless `atomic`."),
                ATOMIC,
                IF_TOKEN,
                IF_DELIVERY,
                IF_DECLARED,
            ]],
        ),
        example: r#"{"queue": "jobs", "messages": [{"body": {"text": "one"}}, {"body": {"text": "two"}}]}"#,
        response: &Shape::new(
            "SentBatch",
            &[&[FAILED, required("results", list(&Kind::Object(&RESULT)), "One for each message.")]],
        ),
        handler: |caller, input| Box::pin(send_batch(caller, input)),
    },
];

/// The context of the request's trace. Proxies add it unasked, so it must not make a request fail on an older cluster.
pub(super) fn trace(caller: Caller<'_>) -> Vec<Header> {
    let trace = trace::of(caller.headers);
    if trace.is_empty() || caller.node.status().level >= HEADERS_LEVEL { trace } else { Vec::new() }
}

/// Reads the members of [`MESSAGE`].
pub(super) fn read(
    queue: String,
    if_token: Option<IfToken>,
    trace: &[Header],
    input: &mut Input,
) -> Result<Transact, Failure> {
    let options = EnqueueOptions {
        priority: input.number("priority"),
        key: input.text("key"),
        tenant: input.text("tenant"),
        delay_ms: input.number("delay_ms"),
        at_ms: input.number("at_ms"),
        ttl_ms: input.number("ttl_ms"),
        dedup_id: input.text("dedup_id"),
        max_deliveries: input.number("max_deliveries"),
        back_off: back_off(input),
    };
    let options = (options != EnqueueOptions::default()).then(|| Box::new(options));
    let given = input.entries("headers").iter_mut();
    let mut headers: Vec<Header> = given.map(|(name, value)| Header::new(name.as_str(), value.take_text())).collect();
    trace::add(trace, &mut headers);
    Ok(Transact::enqueue(Enqueue { queue, body: data(input, "body")?, if_token, options }, headers))
}

/// Reads the members of [`JOIN_RULE`].
pub(super) fn read_join_rule(input: &mut Input) -> Join {
    Join {
        members: input.number("members"),
        on_dead: input.choice("on_dead", &ON_DEAD).unwrap_or_default(),
        on_cancelled: input.choice("on_cancelled", &ON_CANCELLED).unwrap_or_default(),
        open_ms: input.number("open_ms"),
    }
}

/// Reads the members of [`MESSAGE`] and [`JOB`], and the conditions.
pub(super) fn read_job(queue: String, trace: &[Header], input: &mut Input) -> Result<Submit, Failure> {
    let Transact { enqueue, headers, .. } = read(queue, if_token(input), trace, input)?;
    let unique =
        |it: &mut Input| Unique { key: it.text("key"), replace: it.flag("replace"), latest_ms: it.number("latest_ms") };
    let member =
        |it: &mut Input| queue::Member { queue: it.text("queue"), id: it.number("id"), place: it.number("place") };
    Ok(Submit {
        enqueue: *enqueue.unwrap_or_default(),
        headers,
        if_delivery: if_delivery(input),
        unique: input.part("unique").map(unique),
        keep_ms: input.number("keep_ms"),
        join: input.part("join").map(read_join_rule),
        member: input.part("member").map(member),
    })
}

/// Writes [`SENT`].
pub(super) fn show_job(Sent { partition, submitted, .. }: &Sent) -> Json {
    let sent = Json::new().number("id", submitted.id).flag("duplicate", submitted.duplicate);
    let sent = sent.maybe("partition", partition.map(i128::from)).number_if("replaced", submitted.replaced);
    if submitted.running { sent.flag("running", true) } else { sent }
}

async fn send(caller: Caller<'_>, input: &mut Input) -> Answer {
    let job = read_job(input.text("queue"), &trace(caller), input)?;
    let queue = Queue::new(job.enqueue.queue.as_str());
    let sent = match input.flag("if_declared") {
        true => queue.submit_if_declared(caller.node, &job).await?,
        false => queue.submit(caller.node, &job).await?,
    };
    Ok(show_job(&sent).reply())
}

async fn send_batch(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, if_token, if_delivery) = (input.text("queue"), if_token(input), if_delivery(input));
    let trace = trace(caller);
    let mut batch = EnqueueBatch {
        queue,
        messages: Vec::new(),
        atomic: input.flag("atomic"),
        if_token,
        if_delivery,
        if_queue: input.flag("if_declared").then_some(IfQueue::Declared),
    };
    for (place, message) in input.entries("messages") {
        let locate = |failure: Failure| failure.in_item("messages", place);
        let Transact { enqueue, headers, .. } = read(String::new(), None, &trace, message).map_err(locate)?;
        let Enqueue { body, options, .. } = *enqueue.unwrap_or_default();
        let message = BatchMessage { body, headers, options, job: None };
        message.check().map_err(|error| locate(error.into()))?;
        batch.messages.push(message);
    }
    let results = Queue::new(batch.queue.as_str()).send_batch(caller.node, &batch).await?;
    let show = |sent: Sent| Json::new().object("sent", show_job(&sent));
    Ok(error::results(results.into_iter().map(|result| result.map(show)).collect()))
}
