//! A connection to one node. Any number of requests can be in flight, and answers are matched by request id in any order.
//!
//! ```text
//!  callers --encode--> one buffer ---> writer task ---> socket ---> node
//!     ^
//!     +----- one-shot ------- requests in flight <--- reader task <--- socket
//! ```
//!
//! A request that waits for an event, such as an acquire, may take long. All of these together get only a part of the slots for requests
//! in flight, so that other requests find room at any time. Sends and cache writes are limited too (`backlog`).
//!
//! # Caveats
//! - If a caller gives up, its request stays in flight until the answer arrives, because the node still counts it.

mod backlog;
mod dial;
mod in_flight;
mod pause;
mod send_window;
mod tasks;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex as AsyncMutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::cluster::{NodeStatus, Status};
use crate::command::{Request, RequestHeader, Response};
use crate::error::{Error, ErrorCode};
use crate::handshake::Welcome;
use crate::handshake::offers::{FullHeader, Greeting, OFFERED_SESSION_MS, SessionOffer};
use crate::limits::IN_FLIGHT_MAX;
use crate::operations::is_probing;
use crate::push::Push;
use crate::queue::{Delivery, Subscribe};

use super::clock;
use super::health::Health;
use super::mutex::Mutex;
use backlog::Outgoing;
use dial::Greeted;
use in_flight::InFlight;

pub(super) use dial::Dial;

/// How long after the deadline to wait for the node's own answer, which may settle that nothing was done.
const GRACE: Duration = Duration::from_millis(100);

/// For this long, all subscriptions on a connection share one status of its node.
const STATUS_CACHED_FOR: Duration = Duration::from_millis(250);

/// For how long a session that came with the greeting is taken up: half of its timeout. The offer is valid for at least
/// the whole timeout, which leaves the other half for retries.
const OFFERS_USED_FOR: Duration = Duration::from_millis(OFFERED_SESSION_MS as u64 / 2);

/// Handles pushes.
pub(super) type OnPush = Box<dyn Fn(Push) + Send + Sync>;

/// Why a request failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The node answered with this error.
    Node(Error),
    /// The request did not leave this process.
    NotSent(Error),
    /// The request may have reached the node, but its answer did not arrive.
    CutOff(Error),
}

/// A connection to a node, open until it is dropped or lost.
pub(super) struct Connection {
    address: SocketAddr,
    welcome: Welcome,
    /// The parts of the greeting that were not used yet.
    greeting: Mutex<Greeting>,
    opened_at: Instant,
    certificate_ends: Option<u64>,
    ids: AtomicU64,
    /// A request that may take long needs one of these in addition to its slot.
    long_permits: Arc<Semaphore>,
    /// A watch needs one of these in addition to the other two, so that watches leave slots to the waits for messages
    /// and locks.
    watch_permits: Arc<Semaphore>,
    in_flight_max: usize,
    in_flight: Arc<InFlight>,
    /// The last answer of [`Connection::recent_status`], and when it came.
    status: AsyncMutex<Option<(Instant, Arc<NodeStatus>)>>,
}

/// Receives the pushes of a subscription. An error is always the last item.
pub(super) type Pushes = mpsc::UnboundedSender<Result<Vec<Delivery>, Error>>;

impl Connection {
    /// Connects and performs the handshake. Calls `on_push` for each push, in order and before any later
    /// frame is handled.
    ///
    /// # Errors
    /// The node's own error if it rejects the hello; `Unreachable` if nothing answers; `BadFrame` if the answer is not Trine's.
    pub(super) async fn open(dial: Dial<'_>, on_push: Option<OnPush>) -> Result<Self, Error> {
        let Greeted { address, reader, write, welcome, greeting, certificate_ends } = dial.run().await?;
        let in_flight_max = (welcome.limits.in_flight_max as usize).clamp(1, IN_FLIGHT_MAX);
        let in_flight = Arc::new(InFlight::new(in_flight_max));
        tasks::start(reader, write, &in_flight, on_push);
        let long_permits = Arc::new(Semaphore::new(in_flight_max - in_flight_max / 4));
        let watch_permits = Arc::new(Semaphore::new(in_flight_max.div_ceil(2)));
        Ok(Self {
            address,
            welcome,
            greeting: Mutex::new(greeting),
            opened_at: clock::now(),
            certificate_ends,
            ids: 1.into(),
            long_permits,
            watch_permits,
            in_flight_max,
            in_flight,
            status: AsyncMutex::default(),
        })
    }

    /// Keeps the first sends of each burst so few that a node reads a renewal behind them.
    pub(super) fn expect_renewals(&self) {
        self.in_flight.expect_renewals();
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn report_silence_to(&self, health: &Arc<Health>) {
        self.in_flight.health.get_or_init(|| health.clone());
    }

    /// The node's status of a moment ago. None if it gives none.
    pub(super) async fn recent_status(&self, until: Instant) -> Option<Arc<NodeStatus>> {
        let mut cached = timeout_at(until, self.status.lock()).await.ok()?;
        if cached.as_ref().is_none_or(|(at, _)| clock::now() >= *at + STATUS_CACHED_FOR) {
            let response = self.call(RequestHeader::default(), &Status {}.into(), until).await.ok()?;
            *cached = Some((clock::now(), Arc::new(super::answer::<Status>(response).ok()?)));
        }
        cached.as_ref().map(|(_, status)| status.clone())
    }

    /// The status that came with the welcome, once and only while it is recent.
    pub(super) fn take_first_status(&self) -> Option<Box<NodeStatus>> {
        self.greeting.lock().status.take().filter(|_| clock::now() < self.opened_at + STATUS_CACHED_FOR)
    }

    /// Whether [`Connection::take_offer`] would return one.
    pub(super) fn has_offer(&self, group: u32) -> bool {
        clock::now() < self.opened_at + OFFERS_USED_FOR
            && self.greeting.lock().offers.iter().any(|offer| offer.group == group)
    }

    /// The session that the node has offered in this group, once.
    pub(super) fn take_offer(&self, group: u32) -> Option<SessionOffer> {
        if !self.has_offer(group) {
            return None;
        }
        self.greeting.lock().offers.extract_if(.., |offer| offer.group == group).next()
    }

    /// The node's answer to the hello.
    pub(super) fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// The end of the node's certificate, in seconds since 1970.
    pub(super) fn certificate_ends(&self) -> Option<u64> {
        self.certificate_ends
    }

    /// Whether the connection is open. Once lost, it never recovers.
    pub(super) fn is_open(&self) -> bool {
        self.in_flight.is_open()
    }

    /// Whether new requests should use this connection. After a pause of the process they should not, unless they could
    /// overtake queue commands that are still in flight.
    pub(super) fn is_usable(&self) -> bool {
        let has_paused = self.in_flight.pauses.lock().has_paused();
        self.is_open() && (!has_paused || self.in_flight.has_queue_commands())
    }

    /// Sends a request and waits for its answer, until slightly after `until`.
    pub(super) async fn call(
        &self,
        header: impl Into<FullHeader>,
        request: &Request,
        until: Instant,
    ) -> Result<Response, Failure> {
        self.call_with_id(self.next_id(), header.into(), request, until, GRACE).await
    }

    /// Like [`Connection::call`], but waits `grace` longer than `until` for the node's answer.
    pub(super) async fn call_with_grace(
        &self,
        header: impl Into<FullHeader>,
        request: &Request,
        until: Instant,
        grace: Duration,
    ) -> Result<Response, Failure> {
        self.call_with_id(self.next_id(), header.into(), request, until, grace).await
    }

    fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the id for a new subscription, whose deliveries go to `pushes` until it is forgotten or ends.
    pub(super) fn expect_deliveries(&self, pushes: Pushes) -> u64 {
        let id = self.next_id();
        self.in_flight.subscribers.lock().insert(id, pushes);
        id
    }

    /// Subscribes to a queue under this id.
    pub(super) async fn subscribe(&self, id: u64, subscribe: Subscribe, until: Instant) -> Result<(), Failure> {
        let request = Request::Subscribe(subscribe);
        let response = self.call_with_id(id, FullHeader::default(), &request, until, GRACE).await?;
        super::answer::<Subscribe>(response).map(drop).map_err(Failure::Node)
    }

    /// Discards all further deliveries of a subscription.
    pub(super) fn forget_subscription(&self, subscription: u64) {
        self.in_flight.subscribers.lock().remove(&subscription);
    }

    async fn call_with_id(
        &self,
        id: u64,
        header: FullHeader,
        request: &Request,
        until: Instant,
        grace: Duration,
    ) -> Result<Response, Failure> {
        let header = FullHeader { is_probe: is_probing(), ..header };
        let full = || {
            let message = format!("{} requests are in flight on this connection", self.in_flight_max);
            Failure::NotSent(Error::new(ErrorCode::TooManyInFlight, message))
        };
        // In this order: a long request that waits for a slot must not hold one that others could use.
        let _watch_permit = match request {
            Request::WatchKey(_) | Request::WatchPrefix(_) => {
                Some(take_permit(&self.watch_permits, until).await.ok_or_else(full)?)
            }
            _ => None,
        };
        let long_permit = match request.effect().waits {
            true => Some(take_permit(&self.long_permits, until).await.ok_or_else(full)?),
            false => None,
        };
        let cost = backlog::cost_of(request);
        let permits = match cost {
            Some(_) => None,
            None => Some((take_permit(&self.in_flight.permits, until).await.ok_or_else(full)?, long_permit)),
        };
        let (reply, outcome) = oneshot::channel();
        let (given_up_at, cost) = (until + grace, cost.unwrap_or(0));
        self.in_flight.send(Outgoing { id, header, until, given_up_at, cost, permits, reply }, request);
        outcome.await.unwrap_or_else(|_| Err(Failure::CutOff(tasks::lost("it was closed"))))
    }
}

async fn take_permit(permits: &Arc<Semaphore>, until: Instant) -> Option<OwnedSemaphorePermit> {
    if let Ok(permit) = permits.clone().try_acquire_owned() {
        return Some(permit);
    }
    Box::pin(timeout_at(until, permits.clone().acquire_owned())).await.ok()?.ok()
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.in_flight.close(Error::new(ErrorCode::OutcomeUnknown, "the client was closed"));
    }
}

impl Failure {
    /// The error without its kind.
    pub(super) fn into_error(self) -> Error {
        match self {
            Self::Node(error) | Self::NotSent(error) | Self::CutOff(error) => error,
        }
    }
}
