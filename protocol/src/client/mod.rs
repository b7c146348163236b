//! The client. It sends any number of calls at once over one connection per node, and executes each at most once.
//!
//! ```no_run
//! # async fn example() -> Result<(), trine_protocol::Error> {
//! use trine_protocol::client::{Client, ClientConfig};
//!
//! let client = Client::connect(ClientConfig::new(["127.0.0.1:4101", "127.0.0.1:4102"])).await?;
//! client.enqueue("orders", "one more").await?;
//! for delivery in client.dequeue("orders", 30_000, 10).await?.deliveries {
//!     client.ack("orders", &delivery).await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A client is cheap to clone, and clones share connections and sessions. A call starts when its future is first polled. Calls
//! are sent in the order in which they start. Enqueues and acknowledgements for one queue that start together travel as one batch, each
//! with its own result.
//!
//! # What a call guarantees
//! - It ends within its deadline plus a tenth of a second, in which the node itself may still answer.
//! - An error whose [`Outcome`](crate::error::Outcome) is `Refused` or `NotDone` means that nothing was done.
//! - With `retry`, it is repeated while that is safe: always for reads and for requests that were certainly not executed. A
//!   queue or lock command with an unknown outcome is only repeated with `session`, under the same session and number. The
//!   picture in the `call` module has the details.
//! - A cache request goes to the first endpoint, and to another one while that node fails. It stays at the node given to [`Client::at`],
//!   unless `cache_any` is set. Requests about one node, such as [`Client::explain`] and backups, always stay.
//!   [`Client::write_back`] and `WriteBackAll` also go to the nodes that have taken this client's writes in a failover.
//! - A client stays with the cluster that it first connected to. If its endpoints lead to another one, as after a restore, calls fail
//!   with `WrongCluster`.
//!
//! # Caveats
//! - A connection runs on the runtime that opened it, and so do the deadlines of its calls. If nobody drives that runtime, they wait.
//! - Dropping the future of a call does not cancel its request.
//! - Calls keep their order only while they go to the same node: a change of the group's leader may reorder them.
//! - A client trusts the cluster: it follows the hint of a `NotLeader` to any address, and sends its credentials there.
//! - [`Client::acquire`] returns a bare grant, whose lease the caller has to count from before the call. [`Client::lock`]
//!   returns a guard that does so itself.

#[doc(hidden)]
pub mod addresses;
mod backoff;
mod batching;
mod call;
mod clock;
mod connection;
mod endpoint;
mod ephemeral;
pub mod fresh;
mod handover;
mod health;
pub mod lock;
mod mutex;
pub mod near;
mod order;
mod partitioned;
mod required_tokens;
mod route;
mod session;
mod shared;
mod subscription;
mod topics;
#[cfg(not(feature = "tls"))]
mod without_tls;
mod write_back;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::cache::{
    Add, AddExpiring, Added, Delete, Evacuate, Evacuated, Explain, Explained, Filling, Get, GetOrFill, GetTtl, Got,
    KeyWrite, KeyWritten, Keys, KeysWritten, ListKeys, MultiGet, MultiGot, MultiPut, MultiWritten, OnlyIf, Put, TtlGot,
    WriteBack, WriteKey, WriteKeys, Written, WrittenBack, refuse_parts,
};
use crate::cluster::{NodeStatus, Status, Survey, Surveyed, Transfer, Transferring};
use crate::command::{Request, Response, Rpc};
use crate::error::{Error, ErrorCode};
use crate::limits::{
    CREDENTIALS_BYTES_MAX, DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX, NAME_BYTES_MAX, SESSION_MS_MAX, SESSION_MS_MIN,
};
use crate::lock::{
    Acquire, ClientExplained, ExplainClient, ExplainLock, Fence, FenceFor, FencePage, Fenced, FencedFor, ForceRelease,
    ForceReleased, Granted, Inspect, Inspected, ListFences, ListLocks, LockExplained, LockPage, Release, Released,
    Renew, Unfence, Unfenced,
};
use crate::operations::answer;
use crate::placement::Ring;
use crate::queue::{Ack, AckWhich, Acked, Dequeue, Dequeued, Enqueue, Enqueued};

pub use partitioned::Partitioned;
pub use subscription::{Subscription, SubscriptionConfig};
pub use topics::Listener;

use call::Call;
use route::Chosen;
use shared::Shared;
#[cfg(not(feature = "tls"))]
use without_tls::Tls;

#[cfg(feature = "tls")]
use crate::tls::Tls;

/// Maximum number of endpoints in a configuration.
pub const ENDPOINTS_MAX: usize = 64;

/// How a client behaves.
#[derive(Clone)]
pub struct ClientConfig {
    /// `host:port` of each node, 1 to [`ENDPOINTS_MAX`]. Cache requests prefer the first.
    pub endpoints: Vec<String>,
    /// A name for the nodes' logs and metrics, 1 to [`NAME_BYTES_MAX`] bytes.
    pub name: String,
    /// The credentials that the nodes require, or empty. At most [`CREDENTIALS_BYTES_MAX`] bytes.
    pub credentials: Bytes,
    /// The longest time for a call, including all retries. 1 ms to [`DEADLINE_MS_MAX`].
    pub deadline: Duration,
    /// Whether to repeat a call if that is safe. Otherwise every failure is returned.
    pub retry: bool,
    /// Whether queue and lock commands use a session, so that a retry is not executed twice. It costs one command per group.
    pub session: bool,
    /// The cluster ends a session, and releases all that is held through it, after this time without a sign of life. The client sends
    /// one three times as often. [`SESSION_MS_MIN`] to [`SESSION_MS_MAX`] milliseconds.
    pub session_timeout: Duration,
    /// Whether cache requests fail over even from a node given to [`Client::at`]. Those of the client itself always do.
    pub cache_any: bool,
}

impl ClientConfig {
    /// Retries, sessions, and a deadline of 5 s.
    pub fn new<T: Into<String>>(endpoints: impl IntoIterator<Item = T>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            name: "client".into(),
            credentials: Bytes::new(),
            deadline: Duration::from_millis(DEADLINE_MS_DEFAULT.into()),
            retry: true,
            session: true,
            session_timeout: Duration::from_secs(60),
            cache_any: false,
        }
    }

    fn check(&self) -> Result<(), Error> {
        let sessions = Duration::from_millis(SESSION_MS_MIN.into())..=Duration::from_millis(SESSION_MS_MAX.into());
        let deadlines = Duration::from_millis(1)..=Duration::from_millis(DEADLINE_MS_MAX.into());
        let wrong = if self.endpoints.is_empty() || self.endpoints.len() > ENDPOINTS_MAX {
            format!("{} endpoints are given, 1 to {ENDPOINTS_MAX} are allowed", self.endpoints.len())
        } else if self.endpoints.iter().any(|endpoint| endpoint.contains("://")) {
            // The URL is not quoted, because it may have a token.
            "an endpoint is a URL: give HOST:PORT of each node, and a token as the credentials".to_owned()
        } else if self.name.is_empty() || self.name.len() > NAME_BYTES_MAX {
            format!("the name has {} bytes, 1 to {NAME_BYTES_MAX} are allowed", self.name.len())
        } else if self.credentials.len() > CREDENTIALS_BYTES_MAX {
            let bytes = self.credentials.len();
            format!("the credentials have {bytes} bytes, {CREDENTIALS_BYTES_MAX} are allowed")
        } else if !sessions.contains(&self.session_timeout) {
            let (timeout, min, max) = (self.session_timeout, sessions.start(), sessions.end());
            format!("the session's timeout is {timeout:?}, {min:?} to {max:?} are allowed")
        } else if !deadlines.contains(&self.deadline) {
            format!("the deadline is {:?}, {:?} to {:?} are allowed", self.deadline, deadlines.start(), deadlines.end())
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorCode::InvalidArgument, wrong))
    }
}

impl fmt::Debug for ClientConfig {
    /// Omits the credentials, which do not belong in logs.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { endpoints, name, credentials, deadline, retry, session, session_timeout, cache_any } = self;
        formatter
            .debug_struct("ClientConfig")
            .field("endpoints", endpoints)
            .field("name", name)
            .field("credentials", &format_args!("{} bytes", credentials.len()))
            .field("deadline", deadline)
            .field("retry", retry)
            .field("session", session)
            .field("session_timeout", session_timeout)
            .field("cache_any", cache_any)
            .finish()
    }
}

/// A client of a cluster.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    cache: Chosen,
}

macro_rules! answers {
    ($($(#[$doc:meta])* $method:ident($($argument:ident: $type:ty),*) -> $answer:ty { $message:expr })*) => {
        impl Client {
            $(
                $(#[$doc])*
                ///
                /// # Errors
                /// Those of the command in `README.md` and those of [`Client::call`].
                pub async fn $method(&self, $($argument: $type),*) -> Result<$answer, Error> {
                    self.ask($message).await
                }
            )*
        }
    };
}

answers! {
    /// Appends a message to a queue.
    enqueue(queue: impl Into<String>, body: impl Into<Bytes>) -> Enqueued {
        Enqueue { queue: queue.into(), body: body.into(), ..Enqueue::default() }
    }
    /// Takes up to `count_max` messages from the front of a queue and hides them from others for `visibility_ms`. 0 means the
    /// default. Does not wait for messages.
    dequeue(queue: impl Into<String>, visibility_ms: u32, count_max: u32) -> Dequeued {
        Dequeue { queue: queue.into(), visibility_ms, count_max, ..Dequeue::default() }
    }
    /// Removes a message in flight: that of a [`Delivery`](crate::queue::Delivery), or one with a given body.
    ack(queue: impl Into<String>, which: impl Into<AckWhich>) -> Acked {
        Ack { queue: queue.into(), which: which.into(), if_token: None }
    }
    /// Acquires a lock for `client`, or returns an error that names the holder.
    acquire(lock: impl Into<String>, client: impl Into<String>, lease_ms: u32) -> Granted {
        Acquire { lock: lock.into(), client: client.into(), lease_ms, ..Acquire::default() }
    }
    /// Releases a lock. Token 0 releases any grant of `client`.
    release(lock: impl Into<String>, client: impl Into<String>, token: u64) -> Released {
        Release { lock: lock.into(), client: client.into(), token, ..Release::default() }
    }
    /// Returns the holder of a lock.
    inspect(lock: impl Into<String>) -> Inspected {
        Inspect { lock: lock.into() }
    }
    /// Ends all grants of a lock, whoever holds it.
    force_release(lock: impl Into<String>) -> ForceReleased {
        ForceRelease { lock: lock.into() }
    }
    /// Presents a token for a resource that cannot store tokens itself.
    fence(resource: impl Into<String>, token: u64) -> Fenced {
        Fence { resource: resource.into(), token }
    }
    /// The same for a fence that is removed after `ttl_ms` without an accepted token; 0 keeps it for ever.
    fence_for(resource: impl Into<String>, token: u64, ttl_ms: u64) -> FencedFor {
        FenceFor { resource: resource.into(), token, ttl_ms }
    }
    /// Removes a fence that accepts this token; with 0, any fence. The resource then accepts every token again.
    unfence(resource: impl Into<String>, token: u64) -> Unfenced {
        Unfence { resource: resource.into(), token }
    }
    /// Lists the fences of a group. [`crate::operations::list_fences`] lists those of all groups.
    list_fences(group: u32, prefix: impl Into<String>, after: impl Into<String>) -> FencePage {
        ListFences { group, prefix: prefix.into(), after: after.into() }
    }
    /// Returns the holders and waiters of a lock.
    explain_lock(lock: impl Into<String>) -> LockExplained {
        ExplainLock { lock: lock.into() }
    }
    /// Returns the locks that a client holds and waits for in one group.
    explain_client(group: u32, client: impl Into<String>) -> ClientExplained {
        ExplainClient { group, client: client.into() }
    }
    /// Lists the locks of a group.
    list_locks(group: u32, prefix: impl Into<String>, after: impl Into<String>) -> LockPage {
        ListLocks { group, prefix: prefix.into(), after: after.into() }
    }
    /// Hands the leadership of a group to one of its voters.
    transfer(group: u32, node: impl Into<String>) -> Transferring {
        Transfer { group, node: node.into() }
    }
    /// Renews the lease of a lock.
    renew(lock: impl Into<String>, client: impl Into<String>, token: u64, lease_ms: u32) -> Granted {
        Renew { lock: lock.into(), client: client.into(), token, lease_ms, ..Renew::default() }
    }
    /// Reads a key through the cache of the chosen node.
    get(key: impl Into<String>) -> Got {
        Get { key: key.into() }
    }
    /// Writes a key in the cache of the chosen node.
    put(key: impl Into<String>, value: impl Into<Bytes>) -> Written {
        Put { key: key.into(), value: value.into(), ..Put::default() }
    }
    /// Writes a key if it meets a condition. For a compare-and-swap, [`Client::update`] is simpler.
    put_if(key: impl Into<String>, value: impl Into<Bytes>, only_if: OnlyIf) -> Written {
        Put { key: key.into(), value: value.into(), only_if, ..Put::default() }
    }
    /// Writes a key that expires after `ttl_ms` milliseconds.
    put_for(key: impl Into<String>, value: impl Into<Bytes>, ttl_ms: u64) -> Written {
        Put { key: key.into(), value: value.into(), ttl_ms, ..Put::default() }
    }
    /// Writes a key with further options, such as write-back.
    write_key(write: WriteKey) -> KeyWritten {
        write
    }
    /// Deletes a key.
    delete(key: impl Into<String>) -> Written {
        Delete { key: key.into(), ..Delete::default() }
    }
    /// Adds to the number in a key.
    add(key: impl Into<String>, by: i64) -> Added {
        Add { key: key.into(), by, ..Add::default() }
    }
    /// Adds to a counter that expires `ttl_ms` after its first addition.
    add_for(key: impl Into<String>, by: i64, ttl_ms: u64) -> Added {
        AddExpiring { key: key.into(), by, ttl_ms, if_token: None }
    }
    /// Reads when a key ends.
    ttl(key: impl Into<String>) -> TtlGot {
        GetTtl { key: key.into() }
    }
    /// Reads a key, or gets its fill lease, or waits for whoever has that lease.
    get_or_fill(key: impl Into<String>, lease_ms: u32) -> Filling {
        GetOrFill { key: key.into(), lease_ms }
    }
    /// Writes a key under its fill lease.
    fill(key: impl Into<String>, value: impl Into<Bytes>, token: u64) -> Written {
        Put { key: key.into(), value: value.into(), fill: token, ..Put::default() }
    }
    /// Reads several keys.
    multi_get(keys: Vec<String>) -> MultiGot {
        MultiGet { keys }
    }
    /// Writes several keys.
    multi_put(puts: Vec<Put>) -> MultiWritten {
        MultiPut { puts }
    }
    /// Writes and deletes keys, each by itself, with one log entry for each group.
    write_keys(writes: Vec<KeyWrite>) -> KeysWritten {
        WriteKeys { writes, ..WriteKeys::default() }
    }
    /// Lists the keys of a group.
    list_keys(group: u32, prefix: impl Into<String>, after: impl Into<String>) -> Keys {
        ListKeys { group, prefix: prefix.into(), after: after.into() }
    }
    /// Asks the chosen node for all it knows about a key.
    explain(key: impl Into<String>) -> Explained {
        Explain { key: key.into() }
    }
    /// Declares the unwritten lines of a dead node in one group lost.
    evacuate(group: u32, node: impl Into<String>) -> Evacuated {
        Evacuate { group, node: node.into() }
    }
    /// Asks the chosen node to write its dirty line back, and also the nodes that have taken writes in its place.
    write_back(key: impl Into<String>) -> WrittenBack {
        WriteBack { key: key.into() }
    }
    /// Asks a node for its state and that of its cluster.
    status() -> NodeStatus {
        Status {}
    }
}

// These use the macro `answers`, which must be defined before them.
mod cache;
mod jobs;
mod queues;

impl Client {
    /// Connects to the first endpoint whose node takes part in the cluster, or else to the first that can be reached.
    ///
    /// # Errors
    /// `InvalidArgument` if the configuration is out of range; the node's own error if it rejects the client (`Unauthenticated`,
    /// `UnsupportedVersion`); `Unreachable` if no node could be reached within the deadline.
    pub async fn connect(config: ClientConfig) -> Result<Self, Error> {
        Self::connect_over(config, None).await
    }

    /// Connects over TLS, to nodes of the cluster that the certificates are for.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use trine_protocol::client::{Client, ClientConfig};
    /// use trine_protocol::tls::Tls;
    ///
    /// let tls = Tls::read("billing.pem".as_ref())?;
    /// let client = Client::connect_with_tls(ClientConfig::new(["10.0.0.1:4101"]), tls).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::connect`]; `Unauthenticated` if a node's certificate is not taken, `BadFrame` if a node speaks no
    /// TLS.
    #[cfg(feature = "tls")]
    pub async fn connect_with_tls(config: ClientConfig, tls: Tls) -> Result<Self, Error> {
        Self::connect_over(config, Some(tls)).await
    }

    /// Connects a new client with this one's certificates. It shares no connection and no session with this one, so it can run on
    /// another runtime.
    ///
    /// # Errors
    /// Those of [`Client::connect`].
    pub async fn connect_another(&self, config: ClientConfig) -> Result<Self, Error> {
        Self::connect_over(config, self.shared.tls.clone()).await
    }

    async fn connect_over(config: ClientConfig, tls: Option<Tls>) -> Result<Self, Error> {
        config.check()?;
        let shared = Shared::new(config, tls);
        shared.connect().await?;
        let endpoints = shared.routes.configured();
        let cache = Chosen::new(endpoints[0].clone(), endpoints.len() > 1);
        Ok(Self { shared, cache })
    }

    /// The same client, with the cache of this node. Its cache requests fail over only with [`ClientConfig::cache_any`].
    ///
    /// # Errors
    /// `InvalidArgument` if the client already knows the maximum number of addresses.
    pub fn at(&self, endpoint: &str) -> Result<Self, Error> {
        let endpoint = self.shared.routes.endpoint(endpoint).ok_or_else(|| {
            Error::new(ErrorCode::InvalidArgument, format!("{endpoint} is one address more than a client keeps"))
        })?;
        Ok(Self { shared: self.shared.clone(), cache: Chosen::new(endpoint, self.shared.config.cache_any) })
    }

    /// The configuration that the client was connected with.
    pub fn config(&self) -> &ClientConfig {
        &self.shared.config
    }

    /// The address of the node whose cache is used while it is healthy.
    pub fn cache_endpoint(&self) -> &str {
        self.cache.endpoint.address()
    }

    /// The end of the certificate with which that node has last proven who it is, in seconds since 1970. None without TLS, and
    /// while there is no connection to it.
    pub fn certificate_ends(&self) -> Option<u64> {
        self.cache.endpoint.certificate_ends()
    }

    /// How many calls of this client and its clones have failed because a node or a leader was away. A call that has only missed
    /// a deadline of less than two seconds does not count.
    pub fn calls_lost_to_outages(&self) -> u64 {
        self.shared.calls_lost_to_outages.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The mapping from names to the groups of this cluster.
    pub fn ring(&self) -> &Ring {
        self.shared.ring().expect("a client is connected once before anybody has it")
    }

    /// Returns the status of each node that answers, gathered by the node that serves this queue. Any other may be cut off, and
    /// reach none.
    ///
    /// # Errors
    /// Those of [`Client::call`].
    pub async fn survey_through(&self, queue: &str) -> Result<Surveyed, Error> {
        let request = Request::from(Survey {});
        let mut call = Call::new(&self.shared, &request, &self.cache).through(self.ring().group_of_queue(queue));
        answer::<Survey>(call.run().await?)
    }

    /// Sends any request.
    ///
    /// # Errors
    /// Those of the node, and those of the client: `TooLarge` and `InvalidArgument` before anything is sent, `Unreachable` if no node
    /// could be reached, `OutcomeUnknown` if the connection was lost before the answer, `DeadlineExceeded` if no answer came in time.
    pub async fn call(&self, request: impl Into<Request>) -> Result<Response, Error> {
        self.send(request.into()).await
    }

    /// Not generic, so that it is compiled once and not for each kind of request.
    async fn send(&self, mut request: Request) -> Result<Response, Error> {
        request.cut_notes();
        request.check()?;
        if !self.shared.ephemeral_keys.is_empty() {
            return Box::pin(self.send_as_holder(request)).await;
        }
        self.send_as_given(&request).await
    }

    async fn send_as_given(&self, request: &Request) -> Result<Response, Error> {
        match request {
            Request::WriteBack(_) => Box::pin(write_back::key(self, request)).await,
            Request::WriteBackAll(all) => Box::pin(write_back::group(self, request, all.group)).await,
            _ => Call::new(&self.shared, request, &self.cache).run().await.and_then(refuse_parts),
        }
    }

    /// Sends a request and returns its answer. Unlike [`crate::operations::ask`], it boxes no future.
    async fn ask<R: Rpc>(&self, request: R) -> Result<R::Answer, Error> {
        answer::<R>(self.send(request.into()).await?)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("Client");
        debug.field("config", &self.shared.config).field("cache", &self.cache.endpoint.address()).finish()
    }
}
