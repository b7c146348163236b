//! The interface between the front ends for clients, the native protocol and REST, and the node behind them.
//!
//! ```text
//!   transport (native protocol) --+                  +--> server::NodeGateway
//!                                 +--> Gateway ------+
//!   rest (HTTP) ------------------+                  +--> fakes in the tests of the front ends
//! ```
//!
//! The front ends know this module and not `server`, so that they compile and can be tested without a node. [`Pushes`]
//! brings a client the messages that it did not request. [`log_limit`] and [`keepalive`] are here because every front
//! end needs them, `connection_slots` because two do, and [`request_memory`] because they share it.

pub mod connection_slots;
pub mod inquiry;
pub mod keepalive;
pub mod log_limit;
pub mod paging;
mod pushes;
pub mod request_memory;
pub mod test_clock;
pub mod vitals;

use std::borrow::Cow;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use trine_primitives::ledger::Payer;
use trine_protocol::cluster::NodeStatus;
use trine_protocol::handshake::offers::Greeting;
use trine_protocol::needs::Need;
use trine_protocol::placement::Ring;
use trine_protocol::{Error, Request, Response};
use trine_replica::Roster;
use trine_replica::claim::Won;
use trine_replica::effect::SessionRef;

use trine_tls::Proof;

use inquiry::{ClientPermissions, Inquired, Question};
use request_memory::RequestMemory;

pub use pushes::{PushClients, Pushes};

/// How a request is to be executed.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// The client's own session. Without one the node uses its own, and executes the request at most once per call.
    pub session: Option<SessionRef>,
    /// Time allowed for the request; after it the answer is `DeadlineExceeded`.
    pub deadline: Duration,
    /// Who pays for what the request adds. The authorizer sets it.
    pub payer: Payer,
    /// Calls with the same number count as those of one connection: their sends to a queue keep their order, and on a
    /// busy node they share their turns.
    pub connection: u64,
    /// Whether the client has sent it as a [probe](trine_protocol::operations::probe).
    pub is_probe: bool,
}

/// A number for [`CallOptions::connection`] that no earlier call has had.
pub fn new_connection() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl CallOptions {
    /// A request without a session that may take so long, and has no order with any other.
    pub fn within(deadline: Duration) -> Self {
        Self::of_connection(new_connection(), deadline)
    }

    /// The same for one of the requests of a connection.
    pub fn of_connection(connection: u64, deadline: Duration) -> Self {
        Self { session: None, deadline, payer: Payer::default(), connection, is_probe: false }
    }
}

impl Default for CallOptions {
    fn default() -> Self {
        Self::within(Duration::from_millis(trine_protocol::limits::DEADLINE_MS_DEFAULT.into()))
    }
}

/// Checks the fields of a request, before any of them is kept, repeated or logged.
///
/// # Errors
/// `TooLarge`, `InvalidArgument`. The request counts as answered.
pub fn check_sizes(request: &mut Request) -> Result<(), Error> {
    request.cut_notes();
    let checked = request.check();
    if checked.is_err() {
        trine_telemetry::metrics::node().answered(request.command(), &checked, Duration::ZERO);
    }
    checked
}

/// The credentials that a client presents.
pub struct Credentials<'a> {
    /// The identity that the client's connection has authenticated.
    pub proof: &'a Proof,
    /// The name that comes with the secret, if the protocol has a field for one.
    pub name: Option<&'a str>,
    /// An access token, or the cluster's secret; None if the protocol does not require any and the client gives none.
    pub secret: Option<&'a [u8]>,
    /// The signature of the request, in place of a secret.
    pub signed: Option<Signed<'a>>,
}

/// A request's claim to be signed with an access key.
pub struct Signed<'a> {
    /// The id of the key.
    pub key: &'a str,
    /// Checks the signature against the key's secret. The client reads the error.
    pub check: &'a dyn Fn(&str) -> Result<(), String>,
}

/// An identity's memory for requests. All its clients share it for as long as this value lives.
pub type OwnMemory = Arc<dyn AsRef<RequestMemory> + Send + Sync>;

/// One node, as its front ends see it. A trait, so that the front ends can be tested without a node behind them.
pub trait Gateway: Clone + Send + Sync + 'static {
    /// Executes one request. Always answers, soon after the deadline at the latest. Dropping the future means that the
    /// client is gone: its wait is cancelled, and its acquired resources go back.
    ///
    /// The first poll of the future fixes the request's order: two sends of one connection to one queue that are
    /// first polled in turn are executed in turn. While the node is busy, other requests may overtake new work.
    fn call(&self, request: Request, options: CallOptions) -> impl Future<Output = Result<Response, Error>> + Send;
    /// Answers a read from the node's own cache, without the cost of a future. None if the request needs
    /// [`Gateway::call`], which also has the error for a refused request.
    fn hit(&self, _request: &Request) -> Option<Response> {
        None
    }
    /// Gives back the acquired resources of an answer that did not reach the client.
    fn take_back(&self, _won: Won) {}
    /// Authenticates a client. Returns the same node with the permissions of this client, or None if every client has
    /// all permissions.
    ///
    /// # Errors
    /// `Unauthenticated` if the credentials are missing or wrong.
    fn admit(&self, _shown: &Credentials<'_>) -> Result<Option<Self>, Error> {
        Ok(None)
    }
    /// The name of the client's identity; empty if the node tells no clients apart.
    fn identity(&self) -> &str {
        ""
    }
    /// Whether the client administers the cluster: a node reserves some connection slots for administrators.
    fn administers(&self) -> bool {
        false
    }
    /// The memory that the requests and answers of this client may take; None if only the limit of the node counts.
    fn memory(&self) -> Option<RequestMemory> {
        None
    }
    /// The same for a client that is not admitted yet, because its signature covers a body that is still to come.
    ///
    /// # Errors
    /// As [`Gateway::admit`].
    fn memory_for(&self, _shown: &Credentials<'_>) -> Result<Option<OwnMemory>, Error> {
        Ok(None)
    }
    /// Whether the client has reached its fair share of requests while others use the node too. Its next request should
    /// wait for an answer.
    fn has_its_share(&self) -> bool {
        false
    }
    /// Checks the client's permissions. [`Gateway::call`] checks them itself; this is for actions that are no request
    /// to the node.
    ///
    /// # Errors
    /// `Forbidden` if a need is not granted. `Unauthenticated` even without a need, if the port would not admit the
    /// client.
    fn permit(&self, _needs: &[Need<'_>]) -> Result<(), Error> {
        Ok(())
    }
    /// Yields after each change of the access rules from now on, and never ends. Subscribe before [`Gateway::admit`], so
    /// that no change falls between the two.
    fn changes(&self) -> BoxStream<'static, ()> {
        stream::pending().boxed()
    }
    /// Decides after a change whether the client's connection may stay open.
    ///
    /// # Errors
    /// `Unauthenticated` if its credentials count no more; `Forbidden` if it has copies and has lost a permission for
    /// some.
    fn review(&self, _has_copies: bool) -> Result<(), Error> {
        Ok(())
    }
    /// The same node without the client's permissions and limits, for what the node does to clean up after the client.
    #[must_use]
    fn unchecked(&self) -> Self {
        self.clone()
    }
    /// Subscribes to the pushes for the client with this self-chosen id. Returns None if another connection uses the
    /// id, or if this gateway has no pushes.
    fn listen(&self, client: u64) -> Option<Pushes>;
    /// Waits until the node has the list of nodes of a bootstrapped cluster, and returns it.
    fn bootstrapped(&self) -> BoxFuture<'_, Roster> {
        Box::pin(std::future::ready(Roster::default()))
    }
    /// The node's status, without a message to any other node.
    fn status(&self) -> NodeStatus;
    /// What the client gets with its welcome, so that it can send its first command at once.
    fn greeting(&self) -> Option<Greeting> {
        None
    }
    /// The number of the cluster's groups.
    fn group_count(&self) -> u32 {
        self.status().groups.len() as u32
    }

    /// The placement of names in those groups.
    ///
    /// # Errors
    /// Those of [`Ring::new`].
    fn ring(&self) -> Result<Cow<'_, Ring>, Error> {
        Ring::new(self.group_count()).map(Cow::Owned)
    }
    /// The cluster's feature level, as far as this node knows.
    fn level(&self) -> u32 {
        self.status().level
    }
    /// Asks every node.
    ///
    /// # Errors
    /// `Forbidden`; `Overloaded` if too many questions about keys are running.
    fn inquire(&self, _question: Question) -> BoxFuture<'_, Result<Inquired, Error>> {
        Box::pin(std::future::ready(Ok(Inquired { reports: vec![self.status().into()] })))
    }
    /// Who the client is, and what it may do.
    fn client_permissions(&self) -> ClientPermissions {
        ClientPermissions::default()
    }
    /// Whether the node can serve every kind of request.
    ///
    /// # Errors
    /// The reason why the node is not ready, for a person to read.
    fn readiness(&self) -> Result<(), String>;
    /// Whether the node has heard no leader of this queue's group for longer than a failover takes.
    fn is_cut_off_from(&self, _queue: &str) -> bool {
        false
    }
    /// Every metric in Prometheus' text form.
    fn metrics(&self) -> String;
    /// The same for the metrics with the name of a queue, as far as the client may look at the queue and `is_shown`
    /// agrees.
    fn queue_metrics(&self, _is_shown: &dyn Fn(&str) -> bool) -> String {
        String::new()
    }
}
