//! Receives messages, and acknowledges, returns or extends their deliveries.

use trine_core::node::claim::Won;
use trine_protocol::Error;
use trine_protocol::limits::{
    BATCH_MAX, CONSUMER_BYTES_MAX, HEADERS_MAX, VALUE_BYTES_MAX, VISIBILITY_MS_MAX, WAIT_MS_MAX,
};
use trine_protocol::operations::{self, Acks, Each, Queue, RESULT_MS_DEFAULT, Received, ask};
use trine_protocol::queue::{Ack, AckWhich, Attributes, CacheWrite, Delivery, Dequeue, Extend, Nack, QueueReceipt};

use crate::api::http::reply::Reply;
use crate::api::receipt;

use super::common::{
    ATOMIC, DATA, ENCODING, Encoding, FAILED, ID, IF_TOKEN, QUEUE, RECEIPT, RECEIPT_TEXT, TTL_MS, data, delivery,
    if_token,
};
use super::error::{self, ERROR};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::queries::STATES;
use super::shape::{Kind, Member, NUMBER, Shape, list, name, optional, range, required, text};
use super::{Answer, Route};

pub(super) const CONSUMER: Kind = name(CONSUMER_BYTES_MAX);
const VISIBILITY_MS: Member = optional(
    "visibility_ms",
    range(1, VISIBILITY_MS_MAX),
    "How long the message is hidden from others; by default the queue's setting, or 30,000.",
);
/// A message from a batch or from SQS may have longer headers than a request here.
const HEADERS: Kind = Kind::Map { names: &Kind::Text, of: &Kind::Text, max: HEADERS_MAX };
/// The members that [`content`] writes.
pub(super) const CONTENT: &[Member] = &[
    required("body", DATA, "The body."),
    required("headers", HEADERS, "The headers, as they were sent."),
    required("priority", NUMBER, "The priority."),
    optional("key", Kind::Text, "The key, if it has one."),
    optional("tenant", Kind::Text, "The tenant, if it has one."),
];
const DELIVERED: Shape = Shape::new(
    "Delivery",
    &[
        &[
            ID,
            RECEIPT,
            required("token", NUMBER, "The fencing token of this delivery."),
            required("deliveries", NUMBER, "How often it has been delivered, including this time."),
        ],
        CONTENT,
    ],
);
const OUTCOME: Shape = Shape::new(
    "JobResult",
    &[&[
        required("value", DATA, "Python reads it as JSON."),
        optional("keep_ms", TTL_MS, "How long it stays; by default an hour."),
    ]],
);
const RECEIPTS: Kind = Kind::List { of: &RECEIPT_TEXT, min: 1, max: BATCH_MAX as usize };
const RESULT: Shape = Shape::new("AckResult", &[&[optional("id", NUMBER, "The id of the removed message."), ERROR]]);
const LAST_RECEIPTS: Kind = Kind::List { of: &RECEIPT_TEXT, min: 0, max: BATCH_MAX as usize };
const RESULTS: &[Member] = &[FAILED, required("results", list(&Kind::Object(&RESULT)), "One for each receipt.")];
const MESSAGES: Member = required("messages", list(&Kind::Object(&DELIVERED)), "Empty if none is ready.");
const RECEIVE: &[Member] = &[
    optional("count_max", range(1, BATCH_MAX), "The most messages; by default 1."),
    optional("wait_ms", range(0, WAIT_MS_MAX), "How long to wait if none is ready; by default 0."),
    VISIBILITY_MS,
    optional("consumer", CONSUMER, "Your name, for `peek` and `explain`."),
    ENCODING,
];

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/receive",
        summary: "Takes messages. One that is not acknowledged is delivered again after its visibility timeout.",
        changes: true,
        request: &Shape::new("ReceiveRequest", &[&[QUEUE], RECEIVE]),
        example: r#"{"queue": "jobs", "count_max": 10}"#,
        response: &Shape::new("Received", &[&[MESSAGES]]),
        handler: |caller, input| Box::pin(receive(caller, input)),
    },
    Route {
        path: "/v1/queue/ack",
        summary: "Acknowledges a delivery, which removes its message.",
        changes: true,
        request: &Shape::new(
            "AckRequest",
            &[&[
                QUEUE,
                RECEIPT,
                IF_TOKEN,
                optional("result", Kind::Object(&OUTCOME), "Stored in the same step, for `/v1/queue/result`."),
            ]],
        ),
        example: r#"{"queue": "jobs", "receipt": "a-c"}"#,
        response: &Shape::new("Acked", &[&[ID]]),
        handler: |caller, input| Box::pin(ack(caller, input)),
    },
    Route {
        path: "/v1/queue/ack-batch",
        summary: "Acknowledges deliveries: each by itself, or all or none.",
        changes: true,
        request: &Shape::new(
            "AckBatchRequest",
            &[&[QUEUE, required("receipts", RECEIPTS, "The receipts."), ATOMIC, IF_TOKEN]],
        ),
        example: r#"{"queue": "jobs", "receipts": ["a-c", "b-c"]}"#,
        response: &Shape::new("AckedBatch", &[RESULTS]),
        handler: |caller, input| Box::pin(ack_batch(caller, input)),
    },
    Route {
        path: "/v1/queue/ack-and-receive",
        summary: "Acknowledges deliveries, and takes the next messages in the same step.",
        changes: true,
        request: &Shape::new(
            "AckAndReceiveRequest",
            &[
                &[
                    QUEUE,
                    required("receipts", LAST_RECEIPTS, "The receipts; none in the first round."),
                    ATOMIC,
                    IF_TOKEN,
                ],
                RECEIVE,
            ],
        ),
        example: r#"{"queue": "jobs", "receipts": ["a-c", "b-c"], "count_max": 10}"#,
        response: &Shape::new("AckedAndReceived", &[RESULTS, &[MESSAGES]]),
        handler: |caller, input| Box::pin(ack_and_receive(caller, input)),
    },
    Route {
        path: "/v1/queue/nack",
        summary: "Returns a delivery to its queue, or makes its message a dead letter.",
        changes: true,
        request: &Shape::new(
            "NackRequest",
            &[&[
                QUEUE,
                RECEIPT,
                optional("delay_ms", range(0, VISIBILITY_MS_MAX), "Until it is ready; by default its back-off."),
                optional("reason", text(VALUE_BYTES_MAX), "For the message's history. The node cuts a long one."),
                optional("reject", Kind::Flag, "Makes it a dead letter at once."),
                IF_TOKEN,
            ]],
        ),
        example: r#"{"queue": "jobs", "receipt": "a-c", "delay_ms": 500}"#,
        response: &Shape::new("Nacked", &[&[required("state", STATES.kind, "The state of the message now.")]]),
        handler: |caller, input| Box::pin(nack(caller, input)),
    },
    Route {
        path: "/v1/queue/extend",
        summary: "Restarts the visibility timeout of a delivery.",
        changes: true,
        request: &Shape::new("ExtendRequest", &[&[QUEUE, RECEIPT, VISIBILITY_MS]]),
        example: r#"{"queue": "jobs", "receipt": "a-c", "visibility_ms": 60000}"#,
        response: &Shape::new("Extended", &[&[ID]]),
        handler: |caller, input| Box::pin(extend(caller, input)),
    },
];

pub(super) fn content(message: Json, body: Json, attributes: &Attributes) -> Json {
    let Attributes { priority, key, tenant, headers } = attributes;
    let headers = headers.iter().fold(Json::new(), |all, header| all.text(&header.name, &header.value));
    let message = message.object("body", body).object("headers", headers);
    message.number("priority", *priority).text_if("key", key).text_if("tenant", tenant)
}

/// Reads the members of [`RECEIVE`].
fn read_dequeue(queue: String, input: &mut Input) -> (Dequeue, Encoding) {
    let dequeue = Dequeue {
        queue,
        visibility_ms: input.number("visibility_ms"),
        count_max: input.number_if("count_max").unwrap_or(1),
        wait_ms: input.number("wait_ms"),
        consumer: input.text("consumer"),
    };
    (dequeue, Encoding::read(input))
}

fn read_acks(queue: &str, input: &mut Input) -> Acks {
    let deliveries = input.texts("receipts").iter().filter_map(|text| receipt::read_in(queue, text)).collect();
    Acks { deliveries, atomic: input.flag("atomic"), if_token: if_token(input) }
}

async fn receive(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (dequeue, encoding) = read_dequeue(input.text("queue"), input);
    let received = Queue::new(dequeue.queue.as_str()).receive(caller.node, &dequeue).await?;
    Ok(with_messages(Json::new(), received, encoding))
}

async fn ack_and_receive(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (dequeue, encoding) = read_dequeue(input.text("queue"), input);
    let acks = read_acks(&dequeue.queue, input);
    let (results, received) = Queue::new(dequeue.queue.as_str()).ack_and_receive(caller.node, &acks, &dequeue).await?;
    let reply = with_messages(error::with_results(show_acks(&acks, results)), received, encoding);
    Ok(if acks.deliveries.is_empty() { reply } else { reply.lasting() })
}

/// Ends an answer with [`MESSAGES`].
fn with_messages(answer: Json, Received { queue, partition, deliveries }: Received, encoding: Encoding) -> Reply {
    let mut messages = deliveries.iter().map(|delivery| {
        let Delivery { id, token, deliveries, body, attributes } = delivery;
        let message = Json::new().number("id", *id).text("receipt", &receipt::write_in(partition, delivery));
        let message = message.number("token", *token).number("deliveries", *deliveries);
        content(message, encoding.show(body), attributes.as_deref().unwrap_or(&Attributes::default()))
    });
    let reply = answer.list("messages", &mut messages).reply();
    let receipts = deliveries.iter().map(Delivery::receipt).collect();
    reply.winning((!deliveries.is_empty()).then_some(Won::Messages { queue, receipts }))
}

async fn ack(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (delivery, if_token) = (delivery(input), if_token(input));
    let receipt = delivery.receipt;
    if let Some(result) = input.part("result") {
        let keep_ms = result.number_if("keep_ms").unwrap_or(RESULT_MS_DEFAULT);
        let mut steps = operations::result_steps(&caller.ring()?, delivery, data(result, "value")?, keep_ms);
        if let Some(CacheWrite::Put(put)) = steps.write.as_deref_mut() {
            put.if_token = if_token;
        }
        ask(caller.node, steps).await?;
    } else {
        let which = AckWhich::Receipt { id: receipt.id, token: receipt.token };
        ask(caller.node, Ack { queue: delivery.queue, which, if_token }).await?;
    }
    Ok(Json::new().number("id", receipt.id).reply())
}

async fn ack_batch(caller: Caller<'_>, input: &mut Input) -> Answer {
    let acks = read_acks(&input.text("queue"), input);
    Ok(error::results(show_acks(&acks, operations::ack_all(caller.node, &acks).await?)))
}

fn show_acks(acks: &Acks, results: Each<()>) -> Vec<Result<Json, Error>> {
    let results = results.into_iter().zip(&acks.deliveries);
    results.map(|(result, delivery)| result.map(|()| Json::new().number("id", delivery.receipt.id))).collect()
}

async fn nack(caller: Caller<'_>, input: &mut Input) -> Answer {
    let QueueReceipt { queue, receipt } = delivery(input);
    let (delay_ms, reason, reject) = (input.number_if("delay_ms"), input.text("reason"), input.flag("reject"));
    let nack = Nack { queue, receipt, delay_ms, reason, reject, if_token: if_token(input) };
    let nacked = ask(caller.node, nack).await?;
    Ok(Json::new().text("state", STATES.of(nacked.state)).reply())
}

async fn extend(caller: Caller<'_>, input: &mut Input) -> Answer {
    let QueueReceipt { queue, receipt } = delivery(input);
    let extend = Extend { queue, receipt, visibility_ms: input.number("visibility_ms") };
    let extended = ask(caller.node, extend).await?;
    Ok(Json::new().number("id", extended.id).reply())
}
