//! The address of a node and the connection to it, which is opened on demand and reopened after a loss.
//!
//! After a failed attempt, the endpoint is not tried again for a while, which grows with each failure. Callers get the error
//! of the last attempt at once in the meantime, and can go on to another endpoint.
//!
//! An *outsider* is a node that answers but takes no part in the cluster. Its status gives the reason in `outside`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{Instant, timeout_at};

use crate::cluster::{NodeAddresses, Status};
use crate::command::{RequestHeader, Response};
use crate::error::{Error, ErrorCode};
use crate::handshake::Hello;

use super::backoff::Backoff;
use super::connection::{Connection, Dial, OnPush};
use super::health::Health;
use super::mutex::Mutex;
use super::{ENDPOINTS_MAX, Tls, clock};

/// The address of a node and the connection to it.
pub(super) struct Endpoint {
    address: String,
    connection: Mutex<Option<Arc<Connection>>>,
    /// The connections that have brought a fill lease, each with the end of its last lease.
    filling: Mutex<Vec<(Arc<Connection>, Instant)>>,
    connecting: AsyncMutex<Failures>,
    pub(super) health: Arc<Health>,
    behind: Mutex<Behind>,
}

/// Who is behind the address.
#[derive(Default)]
struct Behind {
    /// For an address that the cluster has advertised: the node that has to answer there.
    expected: Option<NodeAddresses>,
    /// The node that was there last.
    node: Option<String>,
    /// When the newest connection was opened.
    opened_at: Option<Instant>,
    /// Whether a node of another cluster has answered the last attempt.
    is_foreign: bool,
    /// The list of nodes, once a node that takes part in the cluster has given one.
    listed: Vec<NodeAddresses>,
    /// Whether a node that takes no part has ever answered here.
    had_outsider: bool,
    /// [`Dial::avoided`].
    avoided: Vec<SocketAddr>,
}

/// The failures since the last connection.
#[derive(Default)]
struct Failures {
    backoff: Backoff,
    last: Option<(Instant, Error)>,
}

/// How long a connection is kept at least, so that a cluster without a leader does not get a new one with each request.
const CONNECTION_AGE_MIN: Duration = Duration::from_secs(1);

impl Endpoint {
    pub(super) fn new(address: &str) -> Arc<Self> {
        Arc::new(Self {
            address: address.into(),
            connection: Mutex::default(),
            filling: Mutex::default(),
            connecting: AsyncMutex::default(),
            health: Arc::default(),
            behind: Mutex::default(),
        })
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// The name of the node that was there last.
    pub(super) fn node(&self) -> Option<String> {
        self.behind.lock().node.clone()
    }

    /// Whether a node of another cluster has answered the last attempt.
    pub(super) fn is_foreign(&self) -> bool {
        self.behind.lock().is_foreign
    }

    /// Notes that the cluster advertises this address for a node. With `checks`, no other node is accepted here from now on.
    pub(super) fn is_advertised_for(&self, listed: &NodeAddresses, checks: bool) {
        let mut behind = self.behind.lock();
        behind.node.get_or_insert_with(|| listed.node.clone());
        behind.expected = checks.then(|| listed.clone());
    }

    /// Notes the list of a node that takes part. From now on, a node that takes no part counts as down here.
    pub(super) fn set_listed(&self, listed: &[NodeAddresses]) {
        self.behind.lock().listed = listed.to_vec();
    }

    /// Lets go of the connection, because its node takes no part. Requests in flight keep the connection.
    pub(super) fn leave_outsider(&self) {
        self.behind.lock().had_outsider = true;
        self.leave_address();
    }

    /// Lets go of the connection. If the host has several addresses, the next connection goes to another one.
    fn leave_address(&self) {
        let left = self.connection.lock().take();
        if let Some(connection) = left {
            self.avoid(connection.address());
        }
    }

    fn avoid(&self, address: SocketAddr) {
        let avoided = &mut self.behind.lock().avoided;
        avoided.retain(|other| *other != address);
        if avoided.len() == ENDPOINTS_MAX {
            avoided.remove(0);
        }
        avoided.push(address);
    }

    /// Whether the node with this incarnation has to say first that it takes part.
    fn doubts(&self, incarnation: u64) -> bool {
        let behind = self.behind.lock();
        let is_listed = behind.listed.iter().any(|listed| listed.may_have(incarnation));
        !behind.listed.is_empty() && (behind.had_outsider || !is_listed)
    }

    /// Turns down a node that takes no part, which would hold each request until its deadline.
    async fn unless_outside(&self, connection: Connection, until: Instant) -> Result<Connection, Error> {
        if !self.doubts(connection.welcome().incarnation) {
            return Ok(connection);
        }
        let answer = connection.call(RequestHeader::default(), &Status {}.into(), until).await;
        match answer {
            Ok(Response::Status(status)) if !status.outside.is_empty() => {
                self.avoid(connection.address());
                Err(Error::new(ErrorCode::Unreachable, format!("{}: {}", self.address, status.outside)))
            }
            _ => Ok(connection),
        }
    }

    /// Lets the next request open a new connection, which a load balancer may give to another node. Requests in flight keep the old one.
    pub(super) fn retire_connection(&self) {
        if self.behind.lock().opened_at.is_some_and(|opened_at| clock::now() >= opened_at + CONNECTION_AGE_MIN) {
            self.leave_address();
        }
    }

    /// Keeps a connection open for a lease even if it is retired, because a fill lease ends with its connection. The first call after
    /// that lease lets go of the connection.
    pub(super) fn keep_open(&self, connection: Arc<Connection>, lease: Duration) {
        let now = clock::now();
        let mut filling = self.filling.lock();
        filling.retain(|(retained, until)| now < *until && retained.is_open());
        match filling.iter_mut().find(|(retained, _)| Arc::ptr_eq(retained, &connection)) {
            Some((_, until)) => *until = (now + lease).max(*until),
            None => filling.push((connection, now + lease)),
        }
    }

    /// Opens a connection that nobody else uses.
    ///
    /// # Errors
    /// Those of [`Connection::open`]; `Unreachable` if another node than the expected one answers, or one that takes no part.
    pub(super) async fn open(
        &self,
        hello: &Hello,
        tls: Option<&Tls>,
        until: Instant,
        on_push: Option<OnPush>,
    ) -> Result<Connection, Error> {
        let avoided = self.behind.lock().avoided.clone();
        let dial = Dial { endpoint: &self.address, avoided: &avoided, hello, tls, until };
        let opened = Connection::open(dial, on_push).await;
        let opened = match opened {
            Ok(connection) => self.unless_outside(connection, until).await,
            Err(error) => Err(error),
        };
        let mut behind = self.behind.lock();
        behind.is_foreign = opened.as_ref().is_err_and(|error| error.code == ErrorCode::WrongCluster);
        let connection =
            opened.map_err(|error| if behind.is_foreign { self.of_another_cluster(&error) } else { error })?;
        let welcome = connection.welcome();
        if let Some(expected) = behind.expected.as_ref().filter(|listed| !listed.may_have(welcome.incarnation)) {
            let message =
                format!("from this machine, {} does not lead to {} of this cluster", self.address, expected.node);
            return Err(Error::new(ErrorCode::Unreachable, message));
        }
        (behind.node, behind.opened_at) = (Some(welcome.node.clone()), Some(clock::now()));
        connection.report_silence_to(&self.health);
        self.health.note_answer();
        Ok(connection)
    }

    /// A client never changes its cluster: the program would go on with grants and versions that the new one does not know.
    fn of_another_cluster(&self, refusal: &Error) -> Error {
        let message = format!(
            "{} leads to another cluster than this client began with ({}). If the cluster was restored or recovered, \
             restart the program or connect a new client",
            self.address, refusal.message
        );
        Error::new(ErrorCode::WrongCluster, message)
    }

    /// Whether the last attempt to connect failed, or the node has fallen silent since.
    pub(super) fn is_gone(&self) -> bool {
        self.health.is_gone()
    }

    /// The connection, if there is one that new requests should use.
    pub(super) fn open_connection(&self) -> Option<Arc<Connection>> {
        let connection = self.connection.lock();
        connection.as_ref().filter(|connection| connection.is_usable()).cloned()
    }

    /// The end of the certificate of the node that is connected, in seconds since 1970.
    pub(super) fn certificate_ends(&self) -> Option<u64> {
        self.connection.lock().as_ref().filter(|connection| connection.is_open())?.certificate_ends()
    }

    /// Returns the connection, and opens one if necessary. Only one of several concurrent callers connects.
    ///
    /// # Errors
    /// Those of [`Endpoint::open`], or the last of them while the endpoint is not tried again.
    pub(super) async fn connection(
        &self,
        hello: &Hello,
        tls: Option<&Tls>,
        until: Instant,
    ) -> Result<Arc<Connection>, Error> {
        if let Some(connection) = self.open_connection() {
            return Ok(connection);
        }
        let Ok(mut failures) = timeout_at(until, self.connecting.lock()).await else {
            return Err(Error::new(ErrorCode::Unreachable, format!("{} did not answer in time", self.address)));
        };
        if let Some(connection) = self.open_connection() {
            return Ok(connection);
        }
        if let Some((retry_at, error)) = &failures.last
            && clock::now() < *retry_at
        {
            return Err(error.clone());
        }
        match self.open(hello, tls, until, None).await {
            Ok(connection) => {
                *failures = Failures::default();
                let connection = Arc::new(connection);
                *self.connection.lock() = Some(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                self.health.note_gone();
                failures.last = Some((clock::now() + failures.backoff.next_in_outage(), error.clone()));
                Err(error)
            }
        }
    }
}
