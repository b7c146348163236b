//! The routes for compatibility: their paths, methods and fields are fixed.

use hyper::Method;
use trine_protocol::limits::{KEY_BYTES_MAX, LEASE_MS_MAX, NAME_BYTES_MAX, VISIBILITY_MS_MAX};

use super::field::{Field, Kind, Presence};
use crate::http::WAIT_MS_MAX;

/// The operation of a route; `dispatch` maps each one to its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Describe,
    Enqueue,
    Dequeue,
    Ack,
    LockAcquire,
    LockRelease,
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

/// One route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    /// `GET` or `POST`.
    pub(crate) verb: &'static str,
    pub(crate) path: &'static str,
    pub(crate) operation: Operation,
    pub(crate) query: &'static [Field],
    /// A route without fields here ignores any body.
    pub(crate) body: &'static [Field],
}

const NAME: Kind = Kind::Name { bytes_max: NAME_BYTES_MAX };
const NUMBER: Kind = Kind::Integer { min: 0, max: u64::MAX };
const LEASE_SEC: Kind = Kind::Integer { min: 1, max: LEASE_MS_MAX as u64 / 1000 };

const QUEUE: Field = optional("queue", NAME);
const VISIBILITY_MS: Field = optional("visibility_ms", Kind::Integer { min: 1, max: VISIBILITY_MS_MAX as u64 });
const LOCK: Field = required("lock_name", NAME);
const CLIENT: Field = required("client_id", NAME);
const LEASE: Field = Field { name: "timeout_sec", kind: LEASE_SEC, presence: Presence::Default(10) };
const WAIT_MS: Field = optional("wait_ms", Kind::Integer { min: 0, max: WAIT_MS_MAX as u64 });
const KEY: Field = required("key", Kind::Name { bytes_max: KEY_BYTES_MAX });

/// Every route, in the order of the documentation.
pub(crate) const ROUTES: &[Route] = &[
    get("/", Operation::Describe, &[]),
    post("/enqueue", Operation::Enqueue, &[QUEUE], &[required("message", Kind::Text)]),
    get("/dequeue", Operation::Dequeue, &[QUEUE, VISIBILITY_MS]),
    post("/ack", Operation::Ack, &[QUEUE], &[optional("message", Kind::Text), optional("receipt", Kind::Text)]),
    post("/lock/acquire", Operation::LockAcquire, &[], &[LOCK, CLIENT, LEASE, WAIT_MS, optional("mode", Kind::Text)]),
    // `timeout_sec` is ignored. It is allowed because callers reuse the body of the acquire.
    post(
        "/lock/release",
        Operation::LockRelease,
        &[],
        &[LOCK, CLIENT, optional("timeout_sec", LEASE_SEC), optional("fencing_token", NUMBER)],
    ),
    get("/cache/read", Operation::CacheRead, &[KEY]),
    post("/cache/write", Operation::CacheWrite, &[], &[KEY, required("data", Kind::Any)]),
    post("/cache/writeback", Operation::CacheWriteBack, &[KEY], &[]),
    get("/docs", Operation::Docs, &[]),
    get("/redoc", Operation::Redoc, &[]),
    get("/openapi.json", Operation::OpenApi, &[]),
    get("/healthz", Operation::Healthz, &[]),
    get("/readyz", Operation::Readyz, &[]),
    get("/metrics", Operation::Metrics, &[]),
];

const fn required(name: &'static str, kind: Kind) -> Field {
    Field { name, kind, presence: Presence::Required }
}

const fn optional(name: &'static str, kind: Kind) -> Field {
    Field { name, kind, presence: Presence::Optional }
}

const fn get(path: &'static str, operation: Operation, query: &'static [Field]) -> Route {
    Route { verb: "GET", path, operation, query, body: &[] }
}

const fn post(path: &'static str, operation: Operation, query: &'static [Field], body: &'static [Field]) -> Route {
    Route { verb: "POST", path, operation, query, body }
}

impl Route {
    /// Whether the route changes anything. `/dequeue` does, although it is a `GET`.
    pub(crate) fn changes(&self) -> bool {
        self.verb == "POST" || self.operation == Operation::Dequeue
    }

    /// Whether the route only reports the node's health or metrics.
    pub(crate) fn is_health(&self) -> bool {
        matches!(self.operation, Operation::Healthz | Operation::Readyz | Operation::Metrics)
    }

    pub(crate) fn takes(&self, method: &Method) -> bool {
        method.as_str() == self.verb || (method == Method::HEAD && !self.changes())
    }

    /// The methods of the path, for `Allow`.
    pub(crate) fn allow(&self) -> String {
        format!("{}{}, OPTIONS", self.verb, if self.changes() { "" } else { ", HEAD" })
    }
}
