//! `/v1/queues/...`: negative acknowledgements, extensions, and inspecting a queue.

use serde::Serialize;
use trine_protocol::limits::VISIBILITY_MS_MAX;
use trine_protocol::operations::{self, Explanation, ask};
use trine_protocol::queue::{About, Extend, Nack, Receipt};
use trine_protocol::{Error, ErrorCode};

use crate::api::compat::field::{Arguments, Kind, Presence};
use crate::api::compat::queue::node_and_queue;
use crate::api::compat::route::{
    Answer, FOREIGN, Form, NODE, NUMBER, Operation, QUEUE, Route, Verb, answer, field, optional, required, status,
};
use crate::api::http::reply::{Failure, Reply};
use crate::api::http::service::RestService;
use crate::api::receipt;
use crate::gateway::Gateway;

const NOT_IN_FLIGHT: Answer = answer(404, "No such delivery is in flight.", Form::Detail);

pub(in crate::api) const ROUTES: &[Route] = &[
    Route {
        verb: Verb::Post,
        path: "/v1/queues/nack",
        operation: Operation::Nack,
        tag: "queue",
        id: "nack",
        summary: "Returns a delivery to its queue. The receipt is invalid afterwards.",
        query: &[QUEUE],
        body: Some(&[
            required("receipt", Kind::Text, "The receipt of the delivery."),
            optional(
                "delay_ms",
                Kind::Integer { min: 0, max: VISIBILITY_MS_MAX as u64 },
                "Milliseconds until the message is ready again; by default the back-off of the message or its queue.",
            ),
            optional("reason", Kind::Text, "The reason, for the message's history; at most 256 bytes."),
        ]),
        body_example: r#"{"receipt": "1-1"}"#,
        answers: &[
            answer(
                200,
                "The delivery is returned.",
                Form::Object(&[
                    status(&["given_back"]),
                    NODE,
                    required("state", Kind::Choice(STATES), "The new state of the message."),
                ]),
            ),
            NOT_IN_FLIGHT,
            FOREIGN,
        ],
    },
    Route {
        verb: Verb::Post,
        path: "/v1/queues/extend",
        operation: Operation::Extend,
        tag: "queue",
        id: "extend",
        summary: "Restarts the visibility timeout of a delivery.",
        query: &[QUEUE],
        body: Some(&[
            required("receipt", Kind::Text, "The receipt of the delivery."),
            optional(
                "visibility_ms",
                Kind::Integer { min: 1, max: VISIBILITY_MS_MAX as u64 },
                "Milliseconds for which the message is hidden from others; by default the queue's setting.",
            ),
        ]),
        body_example: r#"{"receipt": "1-1"}"#,
        answers: &[
            answer(
                200,
                "The timeout has been restarted.",
                Form::Object(&[status(&["extended"]), NODE, required("id", NUMBER, "The message's id.")]),
            ),
            NOT_IN_FLIGHT,
            FOREIGN,
        ],
    },
    Route {
        verb: Verb::Get,
        path: "/v1/queues/show",
        operation: Operation::ShowQueue,
        tag: "queue",
        id: "show_queue",
        summary: "Shows the state of a queue.",
        query: &[QUEUE],
        body: None,
        body_example: "",
        answers: &[answer(
            200,
            "The queue; all numbers are 0 if it does not exist.",
            Form::Object(&[
                NODE,
                required("queue", Kind::Text, "The queue."),
                required("group", NUMBER, "The queue's group."),
                required("declared", Kind::Flag, "Whether the queue was declared."),
                required("flow", Kind::Choice(FLOWS), "Whether the queue accepts and delivers messages."),
                required("ready", NUMBER, "Messages that are ready."),
                required("held_by_key", NUMBER, "Ready messages that wait for an earlier one with the same key."),
                required("delayed", NUMBER, "Messages that are not due yet."),
                required("in_flight", NUMBER, "Messages that are delivered and not acknowledged."),
                required("dead", NUMBER, "Messages that are not delivered any more."),
                required("bytes", NUMBER, "Bytes of the bodies of all messages."),
                required("waiting", NUMBER, "Dequeues that wait at the leader."),
            ]),
        )],
    },
    Route {
        verb: Verb::Get,
        path: "/v1/queues/explain",
        operation: Operation::ExplainQueue,
        tag: "queue",
        id: "explain_queue",
        summary: "Explains why a queue, a message or a consumer makes no progress.",
        query: &[
            QUEUE,
            optional("message", NUMBER, "Explains the message with this id."),
            optional("consumer", Kind::Text, "Explains this consumer, if no message is given."),
        ],
        body: None,
        body_example: "",
        answers: &[answer(
            200,
            "The causes, the most important one first.",
            Form::Object(&[
                NODE,
                required("queue", Kind::Text, "The queue."),
                required("summary", Kind::Text, "The first cause, in a sentence."),
                field("causes", Kind::List, Presence::Required, "Each with a `name` and a `sentence`."),
            ]),
        )],
    },
];

/// The states of a message, in the order of the protocol's enum.
const STATES: &[&str] = &["ready", "delayed", "in_flight", "dead"];
/// The flows of a queue, in the order of the protocol's enum.
const FLOWS: &[&str] = &["open", "paused", "draining"];

#[derive(Serialize)]
struct GivenBackBody<'a> {
    status: &'static str,
    node: &'a str,
    state: &'static str,
}

#[derive(Serialize)]
struct ExtendedBody<'a> {
    status: &'static str,
    node: &'a str,
    id: u64,
}

#[derive(Serialize)]
struct ShownBody<'a> {
    node: &'a str,
    queue: &'a str,
    group: u32,
    declared: bool,
    flow: &'static str,
    ready: u64,
    held_by_key: u64,
    delayed: u64,
    in_flight: u64,
    dead: u64,
    bytes: u64,
    waiting: u32,
}

#[derive(Serialize)]
struct CauseBody {
    name: String,
    sentence: String,
}

#[derive(Serialize)]
struct ExplainedBody<'a> {
    node: &'a str,
    queue: &'a str,
    summary: &'a str,
    causes: Vec<CauseBody>,
}

/// Reads the receipt. An invalid one gets the same error as that of a delivery that is no longer in flight.
fn receipt(arguments: &mut Arguments) -> Result<Receipt, Failure> {
    match receipt::read(&arguments.text("receipt")) {
        Some((id, token)) => Ok(Receipt { id, token }),
        None => Err(Error::new(ErrorCode::NotInFlight, ErrorCode::NotInFlight.meaning()).into()),
    }
}

fn milliseconds(arguments: &mut Arguments, name: &'static str) -> Option<u32> {
    let given = arguments.integer_if(name);
    given.map(|number| u32::try_from(number).expect("the route's table bounds it"))
}

pub(crate) async fn nack<G: Gateway>(service: &RestService<G>, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let receipt = receipt(&mut arguments)?;
    let delay_ms = milliseconds(&mut arguments, "delay_ms");
    let reason = arguments.text_if("reason").unwrap_or_default();
    let nacked = ask(service, Nack { queue, receipt, delay_ms, reason, reject: false, if_token: None }).await?;
    let state = STATES[nacked.state as usize];
    Ok(Reply::ok(&GivenBackBody { status: "given_back", node: &node, state }))
}

pub(crate) async fn extend<G: Gateway>(service: &RestService<G>, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let receipt = receipt(&mut arguments)?;
    let visibility_ms = milliseconds(&mut arguments, "visibility_ms").unwrap_or(0);
    let extended = ask(service, Extend { queue, receipt, visibility_ms }).await?;
    Ok(Reply::ok(&ExtendedBody { status: "extended", node: &node, id: extended.id }))
}

pub(crate) async fn show<G: Gateway>(service: &RestService<G>, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let shown = operations::show(service, &queue).await?;
    let line = shown.line;
    let body = ShownBody {
        node: &node,
        queue: &queue,
        group: shown.group,
        declared: line.declared,
        flow: FLOWS[line.flow as usize],
        ready: line.ready,
        held_by_key: line.held_by_key,
        delayed: line.delayed,
        in_flight: line.in_flight,
        dead: line.dead,
        bytes: line.bytes,
        waiting: line.waiting,
    };
    Ok(Reply::ok(&body).no_store())
}

pub(crate) async fn explain<G: Gateway>(service: &RestService<G>, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let about = match (arguments.integer_if("message"), arguments.text_if("consumer")) {
        (Some(id), _) => About::Message(id),
        (None, Some(consumer)) => About::Consumer(consumer),
        (None, None) => About::Queue,
    };
    let (mut summaries, mut causes) = (Vec::new(), Vec::new());
    for explanation in operations::explain(service, &queue, &about).await? {
        let Explanation { queue, partition, explained } = &explanation;
        let prefix = partition.map(|_| format!("{queue}: ")).unwrap_or_default();
        summaries.push(format!("{prefix}{}", explained.summary));
        for cause in explanation.causes() {
            causes.push(CauseBody { name: cause.name(), sentence: format!("{prefix}{cause}") });
        }
    }
    Ok(Reply::ok(&ExplainedBody { node: &node, queue: &queue, summary: &summaries.join("; "), causes }).no_store())
}
