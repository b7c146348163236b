//! The endpoint that speaks Amazon SQS: an adapter from its two protocols to the commands of native clients.
//!
//! ```text
//!   exchange --> input --> manage | listing | send | receive | handles | moves --> Gateway
//!   (limits,     (JSON or     |                                                       |
//!    signature)   Query)      '-- queue: the settings, by version          output <---'
//! ```
//!
//! An SQS queue is the declared queue of the same name. Its settings are in its policy and its profile (`attributes`),
//! and the attributes of a message are its headers (`message`). The port shares the limits and the connection handling
//! of REST.
//!
//! # Invariants
//! - A node keeps no state that matters. Each command that rests on remembered settings requires their version.
//! - A passing fault is never a 400. It is a 503, which SDKs repeat, or for a receive an empty answer.
//! - The valid messages of a batch are stored together or not at all, because SDKs do not repeat a single entry.
//!
//! # Caveats
//! - A send that gets a 503 may have been stored, so its repeat doubles a message of a standard queue, as on AWS.

mod attributes;
mod batch;
mod context;
mod exchange;
mod fault;
mod handles;
mod input;
mod listing;
mod manage;
mod message;
mod moves;
mod output;
mod queue;
mod receive;
mod seeds;
mod send;
mod signature;

use std::sync::OnceLock;

use serde_json::Value;

use context::Context;
use fault::{Fault, Kind};
use input::Input;

pub use exchange::read;
pub(crate) use exchange::{answer, refuse};

/// Bytes of a request's body. Some JSON writers spend six bytes on `<`.
const BODY_BYTES_MAX: usize = 6 * message::MESSAGE_BYTES_MAX + 64 * 1024;

/// The settings of a port that speaks SQS, and the queues that it remembers.
#[derive(Debug)]
pub struct Endpoint {
    account: String,
    url: Option<String>,
    known: queue::Known,
    seeds: OnceLock<seeds::Seeds>,
}

impl Endpoint {
    /// An endpoint with this account in its URLs and ARNs. The URLs begin with `url`, or else with the address that
    /// each request has named.
    pub fn new(account: String, url: Option<String>) -> Self {
        Self { account, url, known: queue::Known::default(), seeds: OnceLock::new() }
    }
}

/// Performs an action, and returns the members of its result; null if it has no result.
async fn perform(cx: &Context<'_>, action: &str, input: Input<'_>) -> Result<Value, Fault> {
    match action {
        "" if cx.is_at_queue() => Err(Kind::UnknownOperation.of("name an action")),
        "CreateQueue" | "ListQueues" if cx.is_at_queue() => {
            Err(Kind::InvalidAction.of(format!("{action} is no action of one queue: send it to the path /")))
        }
        "SendMessage" => send::one(cx, input).await,
        "SendMessageBatch" => send::many(cx, input).await,
        "ReceiveMessage" => receive::receive(cx, input).await,
        "DeleteMessage" => handles::delete(cx, input).await,
        "DeleteMessageBatch" => handles::delete_many(cx, input).await,
        "ChangeMessageVisibility" => handles::change(cx, input).await,
        "ChangeMessageVisibilityBatch" => handles::change_many(cx, input).await,
        "CreateQueue" => manage::create(cx, input).await,
        "DeleteQueue" => manage::delete(cx, input, false).await,
        "PurgeQueue" => manage::delete(cx, input, true).await,
        "GetQueueUrl" => manage::url(cx, input).await,
        "GetQueueAttributes" => manage::get(cx, input).await,
        "SetQueueAttributes" => manage::set(cx, input).await,
        "TagQueue" => manage::tag(cx, input).await,
        "UntagQueue" => manage::untag(cx, input).await,
        "ListQueueTags" => manage::tags(cx, input).await,
        "ListQueues" => listing::queues(cx, input).await,
        "ListDeadLetterSourceQueues" => listing::sources(cx, input).await,
        "StartMessageMoveTask" => moves::start(cx, input).await,
        "CancelMessageMoveTask" => moves::cancel(cx, input).await,
        "ListMessageMoveTasks" => moves::list(cx, input).await,
        "AddPermission" | "RemovePermission" => {
            Err(Kind::Unsupported.of("permissions are set in the nodes' access file: change them there"))
        }
        "" => Err(Kind::MissingAction.of("this port speaks SQS: name an action in X-Amz-Target or in Action")),
        other => Err(Kind::InvalidAction.of(format!("{other:.80} is no action of SQS"))),
    }
}
