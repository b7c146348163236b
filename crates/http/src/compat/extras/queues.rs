//! `/v1/queues/...`: negative acknowledgements, extensions, and inspecting a queue.

use serde_json::json;
use trine_protocol::operations::{self, Explanation, ask};
use trine_protocol::queue::{About, Extend, Nack};

use crate::compat::field::Arguments;
use crate::compat::queue::{node_and_queue, read_receipt};
use crate::http::reply::{Failure, Reply};
use crate::http::service::RestService;

/// The states of a message, in the order of the protocol's enum.
const STATES: &[&str] = &["ready", "delayed", "in_flight", "dead"];
/// The flows of a queue, in the order of the protocol's enum.
const FLOWS: &[&str] = &["open", "paused", "draining"];

pub(crate) async fn nack(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let receipt = read_receipt(&arguments.text("receipt"))?;
    let delay_ms = arguments.milliseconds("delay_ms");
    let reason = arguments.text_if("reason").unwrap_or_default();
    let nacked = ask(service, Nack { queue, receipt, delay_ms, reason, reject: false, if_token: None }).await?;
    Ok(Reply::ok(&json!({ "status": "given_back", "node": node, "state": STATES[nacked.state as usize] })))
}

pub(crate) async fn extend(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let receipt = read_receipt(&arguments.text("receipt"))?;
    let visibility_ms = arguments.milliseconds("visibility_ms").unwrap_or(0);
    let extended = ask(service, Extend { queue, receipt, visibility_ms }).await?;
    Ok(Reply::ok(&json!({ "status": "extended", "node": node, "id": extended.id })))
}

pub(crate) async fn show(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let (node, queue) = node_and_queue(service, &mut arguments);
    let shown = operations::show(service, &queue).await?;
    let line = shown.line;
    let body = json!({
        "node": node,
        "queue": queue,
        "group": shown.group,
        "declared": line.declared,
        "flow": FLOWS[line.flow as usize],
        "ready": line.ready,
        "held_by_key": line.held_by_key,
        "delayed": line.delayed,
        "in_flight": line.in_flight,
        "dead": line.dead,
        "bytes": line.bytes,
        "waiting": line.waiting,
    });
    Ok(Reply::ok(&body).no_store())
}

pub(crate) async fn explain(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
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
            causes.push(json!({ "name": cause.name(), "sentence": format!("{prefix}{cause}") }));
        }
    }
    Ok(Reply::ok(&json!({ "node": node, "queue": queue, "summary": summaries.join("; "), "causes": causes }))
        .no_store())
}
