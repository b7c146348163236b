//! The types that describe a route: its path, its fields and its answers. Also the fields that several routes share.

use hyper::Method;
use trine_protocol::limits::{KEY_BYTES_MAX, LEASE_MS_MAX, NAME_BYTES_MAX};
use trine_protocol::needs::Action;

use super::field::{Field, Kind, Presence};
use crate::api::http::WAIT_MS_MAX;

/// The operation of a route; `dispatch` maps each one to its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Describe,
    Enqueue,
    Dequeue,
    Ack,
    Nack,
    Extend,
    ShowQueue,
    ExplainQueue,
    LockAcquire,
    LockRelease,
    LockExplain,
    LockRenew,
    LockForce,
    LockFence,
    CacheRead,
    CacheWrite,
    CacheWriteBack,
    Docs,
    Redoc,
    OpenApi,
    Healthz,
    Readyz,
    Metrics,
}

/// The authorisation that an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rights {
    /// None: the operation reveals no stored data.
    Everybody,
    /// A grant for this action.
    Of(Action),
    /// The grants for the operation's native requests, which the node checks.
    OfItsRequests,
}

impl Operation {
    /// The authorisation that the operation requires. The match has no wildcard, so none can be forgotten.
    pub(crate) const fn rights(self) -> Rights {
        match self {
            Self::Describe | Self::Docs | Self::Redoc | Self::OpenApi | Self::Healthz | Self::Readyz => {
                Rights::Everybody
            }
            Self::Metrics => Rights::Of(Action::NodeMetrics),
            Self::Enqueue
            | Self::Dequeue
            | Self::Ack
            | Self::Nack
            | Self::Extend
            | Self::ShowQueue
            | Self::ExplainQueue
            | Self::LockAcquire
            | Self::LockRelease
            | Self::LockExplain
            | Self::LockRenew
            | Self::LockForce
            | Self::LockFence
            | Self::CacheRead
            | Self::CacheWrite
            | Self::CacheWriteBack => Rights::OfItsRequests,
        }
    }

    /// Whether the operation changes anything. `GET /dequeue` does, although it is a `GET`.
    pub(crate) const fn changes(self) -> bool {
        matches!(
            self,
            Self::Enqueue
                | Self::Dequeue
                | Self::Ack
                | Self::Nack
                | Self::Extend
                | Self::LockAcquire
                | Self::LockRelease
                | Self::LockRenew
                | Self::LockForce
                | Self::LockFence
                | Self::CacheWrite
                | Self::CacheWriteBack
        )
    }

    /// Whether the operation only reports the node's health or metrics.
    pub(crate) const fn is_health(self) -> bool {
        matches!(self, Self::Healthz | Self::Readyz | Self::Metrics)
    }
}

/// The HTTP methods of the routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Post,
}

impl Verb {
    pub(crate) const fn upper(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
        }
    }

    pub(crate) const fn lower(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Post => "post",
        }
    }
}

/// The body of an answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    Object(&'static [Field]),
    /// An error: `{"detail": "..."}`.
    Detail,
    Html,
    Text,
    /// The OpenAPI description itself.
    OpenApi,
}

/// One answer of a route. `openapi` adds those that every route may give (422, 503...).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) about: &'static str,
    pub(crate) form: Form,
}

/// One route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) verb: Verb,
    pub(crate) path: &'static str,
    pub(crate) operation: Operation,
    /// `queue`, `lock`, `cache` or `node`.
    pub(crate) tag: &'static str,
    /// The operation's name, for generated clients.
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) query: &'static [Field],
    pub(crate) body: Option<&'static [Field]>,
    /// A valid body as JSON. The documentation offers it and a test sends it.
    pub(crate) body_example: &'static str,
    pub(crate) answers: &'static [Answer],
}

impl Route {
    /// Whether the route also accepts `HEAD`.
    pub(crate) const fn head(&self) -> bool {
        matches!(self.verb, Verb::Get) && !self.operation.changes()
    }

    pub(crate) fn takes(&self, method: &Method) -> bool {
        method.as_str() == self.verb.upper() || (self.head() && method == Method::HEAD)
    }

    /// The methods of the path, for `Allow`.
    pub(crate) fn allow(&self) -> String {
        let head = if self.head() { ", HEAD" } else { "" };
        format!("{}{head}, OPTIONS", self.verb.upper())
    }
}

pub(super) const fn field(name: &'static str, kind: Kind, presence: Presence, about: &'static str) -> Field {
    Field { name, kind, presence, about }
}

pub(super) const fn required(name: &'static str, kind: Kind, about: &'static str) -> Field {
    field(name, kind, Presence::Required, about)
}

pub(super) const fn optional(name: &'static str, kind: Kind, about: &'static str) -> Field {
    field(name, kind, Presence::Optional, about)
}

pub(super) const fn answer(status: u16, about: &'static str, form: Form) -> Answer {
    Answer { status, about, form }
}

pub(super) const NAME: Kind = Kind::Name { bytes_max: NAME_BYTES_MAX };
pub(super) const KEY: Kind = Kind::Name { bytes_max: KEY_BYTES_MAX };
pub(super) const NUMBER: Kind = Kind::Integer { min: 0, max: u64::MAX };
pub(super) const LEASE_SEC: Kind = Kind::Integer { min: 1, max: LEASE_MS_MAX as u64 / 1000 };
pub(super) const WAIT_MS: Kind = Kind::Integer { min: 0, max: WAIT_MS_MAX as u64 };
pub(super) const LEASE_SEC_DEFAULT: Presence = Presence::Default(10);

pub(super) const QUEUE: Field = optional(
    "queue",
    NAME,
    "Name of the queue; by default `queue:<node>`, the queue of the node that receives the request.",
);
pub(super) const NODE: Field = required("node", Kind::Text, "The node that answered.");
pub(super) const LOCK_NAME: Field =
    required("lock_name", NAME, "Name of the lock. The part before the first `/` is its namespace.");
pub(super) const CLIENT_ID: Field = required("client_id", NAME, "The client that acquires or releases the lock.");
pub(super) const FOREIGN: Answer = answer(403, "A browser sent the request for a page of another site.", Form::Detail);

pub(super) const fn status(choices: &'static [&'static str]) -> Field {
    required("status", Kind::Choice(choices), "The result.")
}

/// A grant of a lock.
pub(super) const GRANT: &[Field] = &[
    status(&["acquired"]),
    required("lock", Kind::Text, "The lock."),
    required("client_id", Kind::Text, "The holder."),
    required("fencing_token", NUMBER, "Greater than the token of every earlier grant of this lock."),
    required("fencing_token_str", Kind::Text, "The same as a string, for programs whose numbers are doubles."),
    required("expires_in_ms", NUMBER, "The lease. It counts from before you sent the request."),
];
