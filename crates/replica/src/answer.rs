//! Answers on their way from the part that has made them to the client.

use std::mem::take;
use std::sync::Arc;

use trine_primitives::ids::{GroupId, Index, NodeId};
use trine_primitives::refusal::invalid;
use trine_protocol::cache::Written;
use trine_protocol::queue::{
    AckedAndDequeued, Cause, Delivery, Dequeued, ExplainedQueue, MessageContent, Peeked, PeekedMessage,
    ReceivedMessages, TransferRead,
};
use trine_protocol::{Error, Request, Response};
use trine_queue as queue;

use crate::machine::body::Content;

/// Whom to answer: the node that forwarded the request (None for this one), and the node's number for it.
pub(crate) type ReplyTo = (Option<NodeId>, u64);

/// An answer whose messages still lack their bodies.
#[derive(Clone, Debug)]
pub(crate) enum WithoutBodies {
    Delivered(Delivered),
    Peeked(Peeked),
    /// The result of a query of a transfer, and the messages whose contents it needs.
    Transfer(Vec<u8>, Vec<Index>),
    Searched(Box<queue::Scan>),
    /// An answer with values of a job.
    Values(queue::Unread),
}

/// The messages that a command has delivered.
#[derive(Clone, Debug)]
pub(crate) struct Delivered {
    pub(crate) messages: Vec<queue::DeliveredMessage>,
    /// The command's answer, still without its deliveries.
    response: Box<Response>,
}

impl WithoutBodies {
    /// Builds the response. A message without a body is left out: a repeated dequeue returns its stored result, which
    /// may name messages that were acknowledged since.
    pub(crate) fn with_bodies(self, content_of: &dyn Fn(Index) -> Option<Content>) -> Result<Response, Error> {
        // The header with a job's steps is internal, so clients do not see it.
        let visible_content = |id| {
            let mut content = content_of(id)?;
            content.headers.retain(|header| header.name != trine_protocol::queue::Header::STEPS);
            Some(content)
        };
        let filled = |mut message: PeekedMessage| {
            let content = visible_content(message.id)?;
            message.body = content.body;
            message.attributes.headers = content.headers;
            Some(message)
        };
        let Delivered { messages, mut response } = match self {
            Self::Delivered(delivered) => delivered,
            Self::Peeked(Peeked { messages, more }) => {
                let messages = messages.into_iter().filter_map(filled).collect();
                return Ok(Response::Peek(Peeked { messages, more }));
            }
            Self::Transfer(result, ids) => {
                let content =
                    |id| visible_content(id).map(|Content { body, headers }| MessageContent { id, body, headers });
                let contents = ids.into_iter().filter_map(content).collect();
                return Ok(Response::ReadTransfer(TransferRead { result: result.into(), contents }));
            }
            Self::Searched(scan) => return Ok(Response::SearchMessages(scan.finish(&filled))),
            Self::Values(unread) => return unread.finish(&|id| Some(content_of(id)?.body)),
        };
        if let Some(deliveries) = deliveries_of(&mut response) {
            deliveries.reserve_exact(messages.len());
            for message in messages {
                let queue::DeliveredMessage { id, token, deliveries: count, mut attributes, terms } = message;
                let Some(Content { body, headers }) = visible_content(id) else { continue };
                if !headers.is_empty() {
                    attributes.get_or_insert_default().headers = headers;
                }
                deliveries.push(Delivery { id, token, deliveries: count, body, attributes, terms });
            }
        }
        Ok(*response)
    }
}

pub(crate) fn deliveries_of(response: &mut Response) -> Option<&mut Vec<Delivery>> {
    match response {
        Response::Dequeue(Dequeued { deliveries })
        | Response::AckAndDequeue(AckedAndDequeued { deliveries, .. })
        | Response::Receive(ReceivedMessages { deliveries, .. }) => Some(deliveries),
        _ => None,
    }
}

impl Delivered {
    /// Leaves out a message, and the later ones with its key, which must not overtake it. Returns them all.
    pub(crate) fn withhold(&mut self, id: Index) -> Vec<queue::DeliveredMessage> {
        fn key_of(message: &queue::DeliveredMessage) -> &str {
            message.attributes.as_ref().map_or("", |attributes| &attributes.key)
        }
        let Some(position) = self.messages.iter().position(|message| message.id == id) else { return Vec::new() };
        let withheld = self.messages.remove(position);
        let key = key_of(&withheld);
        let behind =
            Vec::from_iter(self.messages.extract_if(position.., |message| !key.is_empty() && key_of(message) == key));
        std::iter::once(withheld).chain(behind).collect()
    }

    /// Moves the messages out of an answer. Returns None if the command is not one that delivers messages.
    pub(crate) fn of(answer: &mut queue::Answer) -> Option<Self> {
        let deliveries = Vec::new();
        let (messages, response) = match answer {
            queue::Answer::Delivered(messages) => (take(messages), Response::Dequeue(Dequeued { deliveries })),
            queue::Answer::AckedAndDelivered(acked, messages) => {
                (take(messages), Response::AckAndDequeue(AckedAndDequeued { acked: take(acked), deliveries }))
            }
            queue::Answer::Received(received) => {
                let queue::Received { messages, dates, died } = take(&mut **received);
                (messages, Response::Receive(ReceivedMessages { deliveries, dates, died }))
            }
            _ => return None,
        };
        Some(Self { messages, response: Box::new(response) })
    }
}

/// How the cache's result is turned into the client's answer.
#[derive(Debug)]
pub(crate) enum CacheReply {
    /// Unchanged.
    Plain,
    /// The cache answers every addition alike.
    AddExpiring,
    /// The cache answers every write like a put.
    Written(fn(Written) -> Response),
    /// The answer to the write that a `WriteKey` wraps is converted to its own.
    KeyWritten,
    /// A read by the client with this number, which wants to keep a copy.
    Copy { client: u64, key: String },
    /// Unchanged, and it may carry a fill lease.
    Fill,
    /// Unchanged, and it comes when the key differs.
    Watch,
    /// A read of the node itself, for the watchers of this key.
    WatchRead(Arc<str>),
}

impl CacheReply {
    pub(crate) fn to(request: Request) -> Self {
        match request {
            Request::Delete(_) => Self::Written(Response::Delete),
            Request::SetTtl(_) => Self::Written(Response::SetTtl),
            Request::PutEphemeral(_) => Self::Written(Response::PutEphemeral),
            Request::WriteKey(_) => Self::KeyWritten,
            Request::GetCopy(get) => Self::Copy { client: get.copies, key: get.key },
            Request::AddExpiring(_) => Self::AddExpiring,
            Request::GetOrFill(_) => Self::Fill,
            _ => Self::Plain,
        }
    }
}

/// The explanation of a queue whose group does not answer.
pub(crate) fn no_quorum(group: GroupId) -> Response {
    let cause = Cause::NoQuorum { group: group.0 };
    Response::ExplainQueue(ExplainedQueue { summary: cause.to_string(), causes: vec![cause], further: Vec::new() })
}

pub(crate) fn not_for_a_group() -> Error {
    invalid("this command does not go through the log")
}
