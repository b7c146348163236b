//! The REST endpoints, their documentation and the metrics, served by hyper.
//!
//! REST is a second way into the same node: a request becomes the command that a native client would send, goes through
//! [`Gateway::call`], and the answer becomes JSON. So a lock taken here fences against one taken over the native
//! protocol, and the queues are the same. Every address of the node serves every route; there are three addresses only
//! because the system that this one replaces had three services.
//!
//! ```text
//!   connection ──> body ──> dispatch ──> v1 │ compat ──> Gateway
//!   (timeouts,    (size,                                    │
//!    limit)        time)    reply <── status of each error <┘
//! ```
//!
//! `v1` is the complete API. `compat` has the frozen routes of the replaced system. Each has its own table, validator
//! and errors.
//!
//! # Invariants
//! * The tables of `compat` and `v1` list all routes with their fields. `/openapi.json` follows from that of `v1`, and a
//!   test holds its stored part against that of `compat`.
//! * Every request is answered: its head, its body and the node each have a time limit ([`RestOptions`]). A client that
//!   stops reading is disconnected.
//! * Every answer except the console, the documentation, the metrics and server-sent events is JSON, and every error has
//!   `detail`. Errors of the node also have `code` (the protocol's error) and `outcome`: `refused`, `not_done` (send it
//!   again) or `unknown` (it may have been executed).
//!
//! # Decisions that the contract leaves open
//! * **Bodies that are not UTF-8** (enqueued natively): `message` shows them with U+FFFD, and `message_base64` has the
//!   bytes. The receipt acknowledges such a message, and so does the text that was shown.
//! * **Cache values** keep the bytes of `data` as they were sent, so numbers keep their digits and objects their order.
//!   A value that is not JSON (written natively) is returned as a string if it is UTF-8, otherwise as base64;
//!   `encoding` says which.
//! * **64-bit numbers**: `fencing_token` is a JSON number. A double holds it exactly below 2^53, which only
//!   `--above-token` or the restores of older versions pass; `fencing_token_str` is always exact. Receipts and versions are strings.
//! * **Integers** may be written as `5`, `5.0` or `"5"`, as in FastAPI; `true` is not an integer.
//! * **Authentication**: the client authenticates with the request's head, before the body is read. See
//!   `authorization`.
//! * **`Content-Type`**: whatever parses as JSON is JSON. Its `charset` counts only if the body is in no encoding of
//!   Unicode; see `encoding`.
//! * **Browsers**: requests of pages of other sites are refused if they would change anything; see `origin`. So are all
//!   requests of pages that reach the node through DNS rebinding; see `host`.
//! * **Unknown names** in a query or a body are ignored, as callers of the replaced system expect. If the answer is a
//!   JSON object, it lists them in its last members, `ignored` and `did_you_mean`. The routes of `v1` refuse them.
//! * **`HEAD`** works wherever `GET` changes nothing, so not for `/dequeue`. `OPTIONS` lists the allowed methods.
//! * **An invalid receipt** gets 404 like a used one: receipts are opaque to their callers.
//!
//! # Caveats
//! * A request that reaches its deadline gets 503 with `outcome: unknown`; sending an enqueue again may then enqueue
//!   twice. REST has no sessions, so programs that need exactly-once execution use the native protocol.
//! * Input that is not HTTP gets hyper's own bare 400 (431 if the head is too long), without `detail`.

pub(super) mod authorization;
pub(super) mod body;
pub(super) mod connection;
pub(super) mod dispatch;
pub(super) mod docs;
pub(super) mod encoding;
mod event_source;
mod gateway;
pub(super) mod host;
pub(super) mod io;
pub(super) mod memory;
pub(super) mod node;
pub(super) mod origin;
pub(super) mod problem;
pub(super) mod reply;
pub(super) mod service;
pub(super) mod socket;
pub(crate) mod unknown;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use trine_gateway::Gateway;
use trine_gateway::request_memory::RequestMemory;
use trine_gateway::test_clock::TestClock;
use trine_protocol::limits::{DEADLINE_MS_DEFAULT, VALUE_BYTES_MAX};
use trine_tls::Acceptor;

use crate::sqs;

/// Size limit of a request's body; above it the answer is 413. It holds the largest value three times over, because
/// JSON may write a character of two bytes as `\u00e9`. The value itself has its own limit.
pub const BODY_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX + 64 * 1024;
/// Longest wait of a request for a fill, or for a lock on the older routes. Shorter than the longest deadline, so that the answer still arrives
/// in time.
pub(super) const WAIT_MS_MAX: u32 = 55_000;
/// Connections at once, unless the options say otherwise.
pub const CONNECTIONS_MAX: usize = 5_120;
/// Size limit of a request's line and headers; above it hyper answers 431.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Settings of the REST service. The defaults are the published ones; tests shorten the times.
#[derive(Clone, Debug)]
pub struct RestOptions {
    /// Whether a follower answers lock requests with 307 and the leader's address instead of forwarding them.
    pub redirect_locks: bool,
    /// Origins of the pages that may send requests besides those of the node itself, such as `https://queues.example`.
    pub origins: Vec<String>,
    /// Names of this machine in lower case, besides `localhost`. Requests that arrive at a loopback address under
    /// another name are refused.
    pub hosts: Vec<String>,
    /// Whether a request under a name that is not in `hosts` is served, with a warning in the log.
    pub allow_foreign_hosts: bool,
    /// Whether only the routes of a node's health and metrics are served.
    pub only_health: bool,
    /// Present for an address that speaks SQS instead, beside `/healthz` and `/readyz`.
    pub sqs: Option<Arc<sqs::Endpoint>>,
    /// Whether an address with `only_health` also serves the metrics that name queues.
    pub public_queue_metrics: bool,
    /// Connections at once, over all listeners; further ones get 503, unless they are probes or it is their identity's
    /// turn. `trine_gateway::connection_slots` explains how identities share the connections.
    pub connections_max: usize,
    /// Those of them that may come from one address. A proxy needs many; the rest is for others.
    pub connections_of_address_max: usize,
    /// Memory for the bodies that the node receives or processes, and for answers; without it a request gets 503.
    pub memory: RequestMemory,
    /// Whether connections may or must use TLS.
    pub acceptor: Acceptor,
    /// Milliseconds for which a connection is kept between two requests. Load balancers keep theirs for 60 s, and the
    /// one that closes first must not be the node: the balancer would send a request into a closed connection.
    pub keep_alive_ms: u64,
    /// Milliseconds for the head of a request, counted from its first byte or from the start of the connection.
    pub head_ms_max: u64,
    /// Milliseconds for the body of a request.
    pub body_ms_max: u64,
    /// Milliseconds after which a client that reads nothing of its answer is disconnected.
    pub write_ms_max: u64,
    /// Milliseconds that the node has for a request.
    pub deadline_ms: u64,
    /// Milliseconds that a shutdown waits for the requests under way.
    pub drain_ms_max: u64,
    /// Present on an ephemeral node.
    pub clock: Option<TestClock>,
}

impl Default for RestOptions {
    fn default() -> Self {
        Self {
            redirect_locks: false,
            origins: Vec::new(),
            hosts: Vec::new(),
            allow_foreign_hosts: false,
            only_health: false,
            sqs: None,
            public_queue_metrics: false,
            connections_max: CONNECTIONS_MAX,
            connections_of_address_max: 4_096,
            memory: RequestMemory::default(),
            acceptor: Acceptor::default(),
            keep_alive_ms: 75_000,
            head_ms_max: 20_000,
            body_ms_max: 10_000,
            write_ms_max: 10_000,
            deadline_ms: DEADLINE_MS_DEFAULT.into(),
            drain_ms_max: 10_000,
            clock: None,
        }
    }
}

impl RestOptions {
    /// The same for an address that serves only health and metrics, without authentication. Many probes speak no TLS.
    #[must_use]
    pub fn for_health(self) -> Self {
        Self { only_health: true, acceptor: self.acceptor.allowing_plain(), ..self }
    }
}

/// For the fuzzer: parses a request as the service does, without calling the node. `bytes` has a line with method and
/// target, headers, an empty line, and the body.
pub fn read(bytes: &[u8]) {
    dispatch::read(bytes);
}

/// Serves every route on every listener until `shutdown`, and until the requests under way are answered.
pub async fn serve<G: Gateway>(
    listeners: Vec<TcpListener>,
    gateway: G,
    options: RestOptions,
    shutdown: CancellationToken,
) {
    serve_boxed(listeners, service::RestService::new(Arc::new(gateway), options), shutdown).await;
}

/// The body of an `async fn` is compiled in the crate that awaits it. A boxed future is compiled here.
#[inline(never)]
fn serve_boxed(
    listeners: Vec<TcpListener>,
    service: service::RestService,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(connection::serve(listeners, Arc::new(service), shutdown))
}

#[cfg(test)]
mod tests;
