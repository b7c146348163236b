//! Handles `/enqueue`, `/dequeue` and `/ack`. Without `?queue=` they use `queue:<node>`, the queue of the node that is
//! asked.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::operations::{answer, ask, mismatch};
use trine_protocol::queue::{Ack, AckWhich, Delivery, Dequeue, Enqueue, Receipt};
use trine_protocol::{Error, ErrorCode, Response};
use trine_replica::claim::Claim;

use super::field::Arguments;
use super::shown;
use crate::http::problem::{Part, Problem};
use crate::http::reply::{Failure, Reply};
use crate::http::service::RestService;
use crate::receipt;

#[derive(Serialize)]
struct EnqueuedBody<'a> {
    status: &'static str,
    node: &'a str,
    queue: &'a str,
    message: &'a str,
    id: u64,
}

#[derive(Serialize)]
struct DequeuedBody<'a> {
    status: &'static str,
    node: &'a str,
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_base64: Option<String>,
    id: u64,
    receipt: String,
    deliveries: u32,
    queue: &'a str,
}

#[derive(Serialize)]
struct AckedBody<'a> {
    status: &'static str,
    node: &'a str,
    message: Option<&'a str>,
    id: u64,
}

pub(crate) async fn enqueue(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let message = arguments.text("message");
    if message.len() > VALUE_BYTES_MAX {
        return Err(Failure::TooLarge { bytes_max: VALUE_BYTES_MAX });
    }
    let body = Bytes::from(message.clone());
    let enqueued = ask(service, Enqueue { queue: queue.clone(), body, ..Enqueue::default() }).await?;
    Ok(Reply::ok(&EnqueuedBody { status: "enqueued", node: &node, queue: &queue, message: &message, id: enqueued.id }))
}

pub(crate) async fn dequeue(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let visibility_ms = arguments.milliseconds("visibility_ms").unwrap_or(0);
    let dequeue = Dequeue { queue: queue.clone(), visibility_ms, count_max: 1, ..Dequeue::default() };
    let response = service.call(dequeue).await?;
    let Response::Dequeue(dequeued) = &response else { return Err(mismatch(&response).into()) };
    let reply = match dequeued.deliveries.first() {
        Some(delivery) => delivered(&node, &queue, delivery),
        None => Reply::ok(&json!({ "status": "empty", "node": node, "queue": queue })),
    };
    Ok(reply.no_store().undo_if_unsent((Claim::Messages { queue }).won(&response)))
}

fn delivered(node: &str, queue: &str, delivery: &Delivery) -> Reply {
    let message = String::from_utf8_lossy(&delivery.body);
    // If nothing was replaced, the text is borrowed and has exactly the bytes of the body.
    let replaced = matches!(message, std::borrow::Cow::Owned(_));
    Reply::ok(&DequeuedBody {
        status: "dequeued",
        node,
        message: &message,
        message_base64: replaced.then(|| STANDARD.encode(&delivery.body)),
        id: delivery.id,
        receipt: receipt::write(delivery.id, delivery.token),
        deliveries: delivery.deliveries,
        queue,
    })
}

pub(crate) async fn ack(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let message = arguments.text_if("message");
    let which = match (arguments.text_if("receipt"), &message) {
        (Some(receipt), _) => read_receipt(&receipt).map(|Receipt { id, token }| AckWhich::Receipt { id, token })?,
        (None, Some(message)) if message.len() > VALUE_BYTES_MAX && !shown::may_stand_for_bytes(message) => {
            return Err(Failure::TooLarge { bytes_max: VALUE_BYTES_MAX });
        }
        (None, Some(message)) => AckWhich::Body(Bytes::from(message.clone())),
        (None, None) => {
            return Err(Failure::Invalid(vec![Problem::missing(&[Part::Name("body"), Part::Name("message")])]));
        }
    };
    // The text to search for if no body equals it.
    let shown = match &which {
        AckWhich::Body(_) => message.as_deref().filter(|message| shown::may_stand_for_bytes(message)),
        AckWhich::Receipt { .. } => None,
    };
    let mut acked = service.call(Ack { queue: queue.clone(), which, if_token: None }).await;
    match (&acked, shown) {
        (Err(error), Some(shown)) if matches!(error.code, ErrorCode::NotInFlight | ErrorCode::TooLarge) => {
            let which = shown::find(service, &queue, shown).await?;
            acked = service.call(Ack { queue, which, if_token: None }).await;
        }
        _ => {}
    }
    let id = answer::<Ack>(acked?)?.id;
    Ok(Reply::ok(&AckedBody { status: "acknowledged", node: &node, message: message.as_deref(), id }))
}

/// An invalid receipt gets the same error as that of a delivery that is no longer in flight.
fn read_receipt(text: &str) -> Result<Receipt, Error> {
    let not_in_flight = || Error::new(ErrorCode::NotInFlight, ErrorCode::NotInFlight.meaning());
    receipt::read(text).map(|(id, token)| Receipt { id, token }).ok_or_else(not_in_flight)
}

/// Returns the name of this node, and of the queue that the request means.
fn node_and_queue(service: &RestService, arguments: &mut Arguments) -> (String, String) {
    let node = service.node().to_owned();
    let queue = arguments.text_if("queue").unwrap_or_else(|| format!("queue:{node}"));
    (node, queue)
}
