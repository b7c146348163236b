//! The resources that a request can win for its client, which holds them exclusively until it gives them back.
//!
//! If the client is gone when the answer comes, the node gives them back at once. Otherwise other clients could not
//! have them until a timeout or a lease expires.

use trine_protocol::lock::{Acquire, Cancel, Release};
use trine_protocol::placement::Ring;
use trine_protocol::queue::{AckedAndDequeued, Delivery, Dequeued, Receipt, ReceivedMessages};
use trine_protocol::{Request, Response, requests};

use crate::effect::SessionRef;

/// A resource that a request can win.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Messages of this queue.
    Messages { queue: String },
    /// The same for a named receive, whose client may have received the same deliveries through a retry.
    Named { queue: String },
    /// Locks.
    Locks { lock: String, also: Vec<String>, client: String },
    /// The fill lease of this key.
    Fill { key: String },
}

impl Claim {
    /// The resource that this request can win; None for most requests. Also None for a command in a client's own
    /// session: the client may ask for its result through another connection. For acquires see
    /// `requests::abandoned_acquires`.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn of(request: &Request, session: Option<SessionRef>) -> Option<Self> {
        use Request::*;
        Some(match request {
            Dequeue(_) | Receive(_) if request.wait_ms() == 0 && session.is_some() => return None,
            Receive(receive) if !receive.attempt.is_empty() => Self::Named { queue: receive.dequeue.queue.clone() },
            Dequeue(_) | Receive(_) => Self::Messages { queue: request.dequeue()?.queue.clone() },
            AckAndDequeue(_) if session.is_some() => return None,
            AckAndDequeue(step) => Self::Messages { queue: step.dequeue.queue.clone() },
            Acquire(_) if session.is_some() => return None,
            Acquire(acquire) => {
                Self::Locks { lock: acquire.lock.clone(), also: acquire.also.clone(), client: acquire.client.clone() }
            }
            AcquireInLine(in_line) => return Self::of(&Acquire((*in_line.acquire).clone()), session),
            GetOrFill(get) => Self::Fill { key: get.key.clone() },
            // A command that wins something is in one of the sections `Log` and `Cache`, so each of their rows decides
            // here.
            OpenSession(_) | KeepAlive(_) | Reshape(_) | HoldPlacement(_) | DrainNode(_) | Enqueue(_) | HandOff(_)
            | Transact(_) | Renew(_) | Get(_) | Put(_) | Delete(_) | WriteBack(_) | WriteBackAll(_) | Add(_)
            | AddExpiring(_) | MultiGet(_) | MultiPut(_) | WriteKeys(_) | DeletePrefix(_) | Explain(_) | GetCopy(_)
            | KeepCopies(_) | DropCopies(_) | ReportCopies(_) | GetTtl(_) | SetTtl(_) | PutEphemeral(_)
            | WatchKey(_) | WriteKey(_) => {
                return None;
            }
            requests!(Queue, Lock, Read, Leader, Node, Connection) => return None,
        })
    }

    /// The resource that this answer brought, if any.
    pub fn won(self, response: &Response) -> Option<Won> {
        Some(match (self, response) {
            (
                Self::Messages { queue },
                Response::Dequeue(Dequeued { deliveries })
                | Response::Receive(ReceivedMessages { deliveries, .. })
                | Response::AckAndDequeue(AckedAndDequeued { deliveries, .. }),
            ) if !deliveries.is_empty() => {
                Won::Messages { queue, receipts: deliveries.iter().map(Delivery::receipt).collect() }
            }
            (Self::Named { queue }, Response::Receive(received)) if !received.deliveries.is_empty() => {
                Won::Named { queue, receipts: received.deliveries.iter().map(Delivery::receipt).collect() }
            }
            (Self::Locks { lock, also, client }, Response::Acquire(granted) | Response::AcquireInLine(granted)) => {
                Won::Locks(Release { lock, client, token: granted.token, also, ..Release::default() })
            }
            (Self::Fill { key }, Response::GetOrFill(filling)) if filling.token > 0 => {
                Won::Fill { key, token: filling.token }
            }
            _ => return None,
        })
    }
}

/// A resource that an answer gave to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Won {
    /// These deliveries of messages.
    Messages { queue: String, receipts: Vec<Receipt> },
    /// The same for a named receive. They go back only if it was not repeated.
    Named { queue: String, receipts: Vec<Receipt> },
    /// Locks, with the command that releases them.
    Locks(Release),
    /// The fill lease of this key.
    Fill { key: String, token: u64 },
}

impl Won {
    /// The group of the resource.
    pub fn group(&self, ring: &Ring) -> u32 {
        match self {
            Self::Messages { queue, .. } | Self::Named { queue, .. } => ring.group_of_queue(queue),
            Self::Locks(release) => ring.group_of_lock(&release.lock),
            Self::Fill { key, .. } => ring.group_of_key(key),
        }
    }
}

/// The answer to a wait for messages that has won none.
pub(crate) fn no_messages(request: &Request) -> Response {
    match request {
        Request::Receive(_) => Response::Receive(ReceivedMessages::default()),
        _ => Response::Dequeue(Dequeued { deliveries: Vec::new() }),
    }
}

/// The command that cancels an acquire whose client will not get the answer, and releases any grant.
pub(crate) fn cancellation(acquire: &Acquire, sequence: u64) -> Cancel {
    let Acquire { lock, client, also, .. } = acquire.clone();
    Cancel { lock, client, also, sequence, give_back: true }
}

/// Whether the replica has to hear that the client is gone, although the request may have no [`Claim`].
pub fn follows_client(request: &Request) -> bool {
    matches!(request, Request::Acquire(_) | Request::AcquireInLine(_) | Request::Receive(_) | Request::WatchKey(_))
}

/// Whether a request can win something.
pub(crate) fn wins(request: &Request) -> bool {
    request.dequeue().is_some()
        || matches!(request, Request::AckAndDequeue(_) | Request::Acquire(_) | Request::GetOrFill(_))
}

/// Whether a node sends this request itself, to undo a wait or a win that has no client. It then has to succeed.
pub(crate) fn undoes(request: &Request) -> bool {
    matches!(request, Request::GiveBack(_) | Request::Nack(_) | Request::Release(_) | Request::Cancel(_))
}
