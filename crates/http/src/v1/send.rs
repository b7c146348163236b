//! Sends messages.

use trine_protocol::Error;
use trine_protocol::limits::{
    BATCH_MAX, DEDUP_ID_BYTES_MAX, ENQUEUE_BATCH_BYTES_MAX, HEADERS_BYTES_MAX, HEADERS_MAX, JOIN_MEMBERS_MAX,
    ORDER_KEY_BYTES_MAX, PRIORITY_MAX, TENANT_BYTES_MAX, UNIQUE_KEY_BYTES_MAX,
};
use trine_protocol::operations::{Each, Queue, Sent};
use trine_protocol::queue::dedup_stream::StreamId;
use trine_protocol::queue::{
    BATCH_DEDUP_ID_LEVEL, BatchMessage, EnqueueBatch, EnqueueOptions, Header, IfQueue, Join, Member, OnCancelled,
    OnDead, Submit, Unique,
};

use super::common::{ATOMIC, ID, IF_DELIVERY, IF_TOKEN, NAME, PARTITION, QUEUE, TTL_MS};
use super::error::{ERROR, FAILED, failed, refusal};
use super::form::{Asked, DATA, FLAG, Form, NUMBER, nonempty, plain, range, text};
use super::node::Caller;
use super::policy::BACK_OFF;
use super::shape::{Kind, Pattern};
use super::trace;

pub(super) const ORDER_KEY: Form = nonempty(ORDER_KEY_BYTES_MAX);
pub(super) const TENANT: Form = nonempty(TENANT_BYTES_MAX);
pub(super) const UNIQUE_KEY: Form = nonempty(UNIQUE_KEY_BYTES_MAX);
pub(super) const UNIQUE: Asked<(Unique, bool)> = UNIQUE_RULE.about("Makes the job unique.");
pub(super) const KEEP_MS: Form = TTL_MS.about("How long the queue remembers how the job has ended.");
const BATCH_DEDUP_ID: Form = plain(Kind::Pattern(&Pattern {
    regex: "^trine:seq:[0-9a-f]{16}:[0-9a-f]{12}:[0-9a-f]{12}:[0-9a-f]{8}$",
    fits: |text| StreamId::has_form(text),
    expected: "trine:seq:STREAM:NUMBER:FLOOR:RANDOM, with 16, 12, 12 and 8 lower-case hex digits",
}))
.about("Makes a retry safe. A message without a `dedup_id` gets this one, with its position added to the number.");
const IF_DECLARED: Form = FLAG.about("Only if the queue is declared; otherwise `NoSuchQueue`.");
const HEADERS: Form =
    plain(Kind::Map { names: &nonempty(HEADERS_BYTES_MAX).kind, of: &text(HEADERS_BYTES_MAX).kind, max: HEADERS_MAX });
const OPTIONS_IF_ANY: Asked<Option<Box<EnqueueOptions>>> = Asked::new(OPTIONS.kind, |input, options| {
    let Kind::Object(shape) = OPTIONS.kind else { unreachable!("the options are members of an object") };
    // Most messages have none, and reading and comparing them all would be a good part of a batch's time.
    if input.parts().iter().any(|(name, _)| shape.find(name).is_some()) {
        *options = Some(OPTIONS.parse(input)).filter(|given| *given != EnqueueOptions::default()).map(Box::new);
    }
});

words! {
    ON_DEAD = OnDead(OnDead) { Fail => "fail", Count => "count", Wait => "wait" };
    ON_CANCELLED = OnCancelled(OnCancelled) { Fail => "fail", Count => "count" };
}

requests! {
    pub(super) MESSAGE = Message(job: Submit) {
        body: DATA, "At most 1 MiB." => job.enqueue.body = body;
        headers?: HEADERS,
            "At most 4 KiB in all, or each in a batch. The request's `traceparent` and `tracestate` are added.";
        ..OPTIONS_IF_ANY => job.enqueue.options;
    };
    pub(super) CHILD = ChildMessage(job: Submit) {
        ..MESSAGE;
        detached?: FLAG, "It goes on when its parent is cancelled or removed."
            => if detached { *job = std::mem::take(job).detached() };
    };
    BATCH_JOB = BatchJob(job: Submit) { ..MESSAGE; unique?: UNIQUE => make_unique(job, unique); keep_ms?: KEEP_MS };
    OPTIONS = Options(options: EnqueueOptions) {
        priority?: range(0, PRIORITY_MAX as u32), "Higher ones are delivered first; by default 0.";
        key?: ORDER_KEY, "Messages with the same key are delivered in order, one at a time.";
        tenant?: TENANT, "Whose share it counts for in a fair queue.";
        delay_ms?: NUMBER, "Delays the delivery.";
        at_ms?: NUMBER, "The earliest delivery, in milliseconds since 1970.";
        ttl_ms?: TTL_MS, "The message expires unless it is delivered within this time.";
        dedup_id?: nonempty(DEDUP_ID_BYTES_MAX), "A second message with it is not stored, so a retry is safe.";
        max_deliveries?: range(1, u32::MAX), "A message is a dead letter after so many failed deliveries.";
        back_off?: BACK_OFF, "The wait after a failed delivery.";
    };
    UNIQUE_RULE = Unique(unique: Unique, again: bool) {
        key: UNIQUE_KEY, "One job of the queue holds it, until that job is done, dead or cancelled.";
        replace?: FLAG, "Replaces the holder if that is still ready or delayed, and otherwise runs after it.";
        latest_ms?: TTL_MS, "With `replace`: the longest delay after the first of the replaced jobs.";
        *again?: FLAG, "If the holder has begun, this job runs once more after it. Not for a join.";
    };
    pub(super) JOIN_RULE = JoinRule(join: Join) {
        on_dead?: ON_DEAD, "How a dead member counts; by default `fail`, which makes the join dead.";
        on_cancelled?: ON_CANCELLED, "The same for a cancelled one.";
        open_ms?: range(1, u32::MAX), "The join fails if a missing member takes longer; by default 60,000.";
    };
    JOIN = Join(join: Join) { members: range(0, JOIN_MEMBERS_MAX), "The number of members."; ..JOIN_RULE };
    JOIN_MEMBER = PlaceInJoin(member: Member) {
        queue: NAME, "The queue of the join, with its partition if it has one, as in `jobs#0`.";
        id: NUMBER, "The id of the join.";
        place: range(0, JOIN_MEMBERS_MAX - 1), "Position in the join, from 0. A second job there is a duplicate.";
    };
}

answers! {
    pub(super) SENT = Sent(sent: Sent) {
        id: ID => sent.submitted.id;
        duplicate: FLAG, "Whether `id` is that of an earlier message with this `dedup_id` or key."
            => sent.submitted.duplicate;
        partition?: PARTITION;
        running?: FLAG, "Present if that earlier job is running." => sent.submitted.running;
        replaced?: NUMBER, "The id of the job that this one has replaced." => sent.submitted.replaced;
    };
    RESULT = SendResult(result: Result<Sent, Error>) {
        sent?: SENT, "The message." => result.as_ref().ok();
        error?: ERROR => refusal(result);
    };
}

routes! {
    /// Appends a message. The answer comes when a majority has it on disk.
    changes "/v1/queue/send" {
        example: r#"{"queue": "jobs", "body": {"json": {"order": 17}}, "priority": 3}"#,
        request: SendRequest(job: Submit, if_declared: bool) {
            queue: QUEUE => job.enqueue.queue = queue;
            ..MESSAGE;
            unique?: UNIQUE => make_unique(job, unique);
            keep_ms?: KEEP_MS;
            join?: JOIN, "Makes the job wait for members that you send next.";
            member?: JOIN_MEMBER, "Makes the job a member of such a join.";
            if_token?: IF_TOKEN => job.enqueue.if_token = Some(if_token);
            if_delivery?: IF_DELIVERY;
            *if_declared?: IF_DECLARED;
        },
        answer: SENT,
        execute: |caller| send(caller, job, if_declared).await?,
    }

    /// Appends messages in their order. If the first one fails and no other is stored, the request fails.
    changes "/v1/queue/send-batch" {
        example: r#"{"queue": "jobs", "messages": [{"body": {"text": "one"}}, {"body": {"text": "two"}}]}"#,
        request: SendBatchRequest(batch: EnqueueBatch, messages: Vec<Submit>) {
            queue: QUEUE;
            *messages: BATCH_JOB.list_of(1, BATCH_MAX as usize), "Each is stored or fails by itself, unless `atomic`.";
            dedup_id?: BATCH_DEDUP_ID;
            atomic?: ATOMIC;
            if_token?: IF_TOKEN;
            if_delivery?: IF_DELIVERY;
            if_declared?: IF_DECLARED => batch.if_queue = bool::then_some(if_declared, IfQueue::Declared);
        },
        answer: SentBatch(results: Each<Sent>) {
            failed: FAILED => failed(results);
            *results: RESULT.list(), "One for each message.";
        },
        execute: |caller| send_batch(caller, batch, messages).await?,
    }
}

/// Call this after the request's `headers` are read: `again` adds a header, which they would overwrite.
pub(super) fn make_unique(job: &mut Submit, (unique, again): (Unique, bool)) {
    job.unique = Some(unique);
    if again {
        *job = std::mem::take(job).again();
    }
}

async fn send(caller: Caller<'_>, mut job: Submit, if_declared: bool) -> Result<Sent, Error> {
    trace::add(&trace::of(caller), &mut job.headers);
    let queue = Queue::new(job.enqueue.queue.as_str());
    if if_declared { queue.submit_if_declared(caller.node, &job).await } else { queue.submit(caller.node, &job).await }
}

async fn send_batch(caller: Caller<'_>, mut batch: EnqueueBatch, messages: Vec<Submit>) -> Result<Each<Sent>, Error> {
    batch.messages = batch_messages(caller, messages)?;
    // The nodes may be in the middle of an upgrade.
    if !batch.dedup_id.is_empty() && caller.node.gateway().level() < BATCH_DEDUP_ID_LEVEL {
        batch.spread_dedup_id()?;
    }
    Queue::new(batch.queue.as_str()).send_batch(caller.node, &batch).await
}

/// Adds the request's trace to each message, and checks it. An error names the position of its message.
pub(super) fn batch_messages(caller: Caller<'_>, messages: Vec<Submit>) -> Result<Vec<BatchMessage>, Error> {
    let mut trace = trace::of(caller);
    let own_bytes: usize = messages.iter().map(|it| it.enqueue.body.len() + Header::bytes(&it.headers)).sum();
    // A trace must not make the batch too large, so its last headers go until it fits.
    while !trace.is_empty() && own_bytes + messages.len() * Header::bytes(&trace) > ENQUEUE_BATCH_BYTES_MAX {
        trace.pop();
    }
    let convert = |(index, message)| {
        batch_message(&trace, message)
            .map_err(|error| Error { message: format!("/messages/{index}: {}", error.message), ..error })
    };
    messages.into_iter().enumerate().map(convert).collect()
}

pub(super) fn batch_message(trace: &[Header], mut job: Submit) -> Result<BatchMessage, Error> {
    trace::add(trace, &mut job.headers);
    let message = BatchMessage::from(job);
    message.check()?;
    Ok(message)
}
