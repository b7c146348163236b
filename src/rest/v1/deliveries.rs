//! Receives messages, and acknowledges, returns or extends their deliveries.

use std::collections::BTreeMap;

use trine_core::node::claim::Won;
use trine_protocol::limits::{BATCH_MAX, CONSUMER_BYTES_MAX, VALUE_BYTES_MAX, VISIBILITY_MS_MAX, WAIT_MS_MAX};
use trine_protocol::operations::{self, Queue, RESULT_MS_DEFAULT, Received, ask};
use trine_protocol::queue::{
    Ack, AckMany, AckWhich, Attributes, CacheWrite, Delivery, Dequeue, Extend, Nack, QueueReceipt,
};
use trine_protocol::{Error, ErrorCode};

use crate::rest::receipt;

use super::common::{
    DATA, ENCODING, Encoding, FAILED, ID, IF_TOKEN, QUEUE, RECEIPT, RECEIPT_TEXT, TTL_MS, data, delivery, if_token,
};
use super::error::{self, ERROR};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::queries::STATES;
use super::send::HEADERS;
use super::shape::{Kind, Member, NUMBER, Shape, list, name, optional, range, required, text};
use super::{Answer, Route};

pub(super) const CONSUMER: Kind = name(CONSUMER_BYTES_MAX);
const VISIBILITY_MS: Member = optional(
    "visibility_ms",
    range(1, VISIBILITY_MS_MAX),
    "How long the message is hidden from others; by default the queue's setting, or 30,000.",
);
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

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/receive",
        summary: "Takes messages. One that is not acknowledged is delivered again after its visibility timeout.",
        changes: true,
        request: &Shape::new(
            "ReceiveRequest",
            &[&[
                QUEUE,
                optional("count_max", range(1, BATCH_MAX), "The most messages; by default 1."),
                optional("wait_ms", range(0, WAIT_MS_MAX), "How long to wait if none is ready; by default 0."),
                VISIBILITY_MS,
                optional("consumer", CONSUMER, "Your name, for `peek` and `explain`."),
                ENCODING,
            ]],
        ),
        example: r#"{"queue": "jobs", "count_max": 10}"#,
        response: &Shape::new(
            "Received",
            &[&[required("messages", list(&Kind::Object(&DELIVERED)), "Empty if none is ready.")]],
        ),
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
        summary: "Acknowledges deliveries, each by itself.",
        changes: true,
        request: &Shape::new("AckBatchRequest", &[&[QUEUE, required("receipts", RECEIPTS, "The receipts."), IF_TOKEN]]),
        example: r#"{"queue": "jobs", "receipts": ["a-c", "b-c"]}"#,
        response: &Shape::new(
            "AckedBatch",
            &[&[FAILED, required("results", list(&Kind::Object(&RESULT)), "One for each receipt.")]],
        ),
        handler: |caller, input| Box::pin(ack_batch(caller, input)),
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

async fn receive(caller: Caller<'_>, input: &mut Input) -> Answer {
    let encoding = Encoding::read(input);
    let dequeue = Dequeue {
        queue: input.text("queue"),
        visibility_ms: input.number("visibility_ms"),
        count_max: input.number_if("count_max").unwrap_or(1),
        wait_ms: input.number("wait_ms"),
        consumer: input.text("consumer"),
    };
    let named = Queue::new(dequeue.queue.as_str());
    let Received { queue, partition, deliveries } = named.receive(caller.node, &dequeue).await?;
    let mut messages = deliveries.iter().map(|delivery| {
        let Delivery { id, token, deliveries, body, attributes } = delivery;
        let message = Json::new().number("id", *id).text("receipt", &receipt::write_in(partition, delivery));
        let message = message.number("token", *token).number("deliveries", *deliveries);
        content(message, encoding.show(body), attributes.as_deref().unwrap_or(&Attributes::default()))
    });
    let reply = Json::new().list("messages", &mut messages).reply();
    let receipts = deliveries.iter().map(Delivery::receipt).collect();
    Ok(reply.winning((!deliveries.is_empty()).then_some(Won::Messages { queue, receipts })))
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
    let (queue, if_token) = (input.text("queue"), if_token(input));
    let given: Vec<_> = input.texts("receipts").iter().filter_map(|text| receipt::read_in(&queue, text)).collect();
    let mut places = BTreeMap::<&str, Vec<usize>>::new();
    for (place, one) in given.iter().enumerate() {
        places.entry(&one.queue).or_default().push(place);
    }
    let mut requests = Vec::new();
    for (queue, places) in &places {
        let receipts = places.iter().map(|place| given[*place].receipt).collect();
        requests.push(AckMany { queue: (*queue).to_owned(), receipts, if_token: if_token.clone() }.into());
    }
    let answers = caller.node.call_all(requests).await;
    let code = |answer: &Result<_, Error>| -> Option<ErrorCode> { answer.as_ref().err().map(|error| error.code) };
    if let Some(Err(error)) = answers.first()
        && answers.iter().all(|answer| code(answer) == Some(error.code))
    {
        return Err(error.clone().into());
    }
    let mut results: Vec<_> = given.iter().map(|one| Ok(Json::new().number("id", one.receipt.id))).collect();
    for (places, answer) in places.values().zip(answers) {
        match answer {
            Err(error) => places.iter().for_each(|place| results[*place] = Err(error.clone())),
            Ok(response) => {
                for refused in operations::answer::<AckMany>(response)?.refused {
                    let Some(place) = places.get(refused.place as usize) else { continue };
                    results[*place] = Err(Error::new(refused.code, refused.code.meaning()));
                }
            }
        }
    }
    Ok(error::results(results))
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
