//! State that all clones of a client share: endpoints, sessions, and facts about the cluster.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::task::TaskTracker;

use crate::cluster::{KeepAlive, NodeStatus, OpenSession, Status};
use crate::command::{Request, RequestHeader, Response};
use crate::error::{Error, ErrorCode, Outcome};
use crate::handshake::Hello;
use crate::handshake::offers::OFFERED_SESSION_MS;
use crate::limits::{HANDSHAKE_MS_MAX, SESSION_MS_MAX};
use crate::placement::Ring;
use crate::small_code::boxed;

use super::backoff::Backoff;
use super::batching::Batching;
use super::clock::{self, LeaseTime};
use super::connection::{Connection, Failure};
use super::endpoint::Endpoint;
use super::ephemeral::EphemeralKeys;
use super::handover::Handovers;
use super::lock::Unreleased;
use super::mutex::Mutex;
use super::order::Order;
use super::route::Routes;
use super::session::{Purpose, Session, Sessions};
use super::{ClientConfig, Tls};

/// Number of keep-alives per session timeout.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 3;
/// Least number of attempts in the time between two keep-alives, if they fail. The third keep-alive would come when the timeout is over, so a
/// session that waited for it would not survive the loss of two in a row.
const ATTEMPTS_PER_KEEP_ALIVE: u32 = 8;

/// Interval between polls of the list of nodes, by which even an idle client follows nodes that move one after the other.
const POLL_MEMBERS_EVERY: Duration = Duration::from_secs(5);

/// The longest wait for another node to show that it is alive.
const DOUBT_FOR: Duration = Duration::from_secs(1);

/// Number of connections in which a load balancer has to lead to a node that takes part.
const BALANCER_ATTEMPTS_MAX: usize = 8;

/// A node's answer when asked for the leaders.
enum LeadersReply {
    Nothing,
    Leaders,
    /// The node takes no part in the cluster.
    Outside(Box<NodeStatus>),
}

/// A client, without its choice of a cache.
pub(super) struct Shared {
    pub(super) config: ClientConfig,
    pub(super) tls: Option<Tls>,
    pub(super) routes: Routes,
    /// The cancels of waits for locks that are under way.
    pub(super) cancelled_waits: TaskTracker,
    pub(super) sessions: Sessions,
    pub(super) order: Order,
    pub(super) handovers: Handovers,
    pub(super) unreleased: Unreleased,
    pub(super) ephemeral_keys: EphemeralKeys,
    pub(super) batching: Batching,
    /// How many partitions have delivered too late, and are about to get their messages back.
    pub(super) returning: watch::Sender<u32>,
    pub(super) calls_lost_to_outages: AtomicU64,
    /// Whether the client has ever asked for a lock or a message, so that any of its connections may carry renewals.
    pub(super) holds_leases: AtomicBool,
    cluster: OnceLock<Cluster>,
}

/// Facts about the cluster from the first welcome. They never change.
struct Cluster {
    id: u64,
    ring: &'static Ring,
}

/// The ring of a cluster with this number of groups. All clients of a process share it, which keeps it in the CPU cache.
fn shared_ring(groups: u32) -> Result<&'static Ring, Error> {
    static RINGS: Mutex<BTreeMap<u32, &'static Ring>> = Mutex::new(BTreeMap::new());
    let mut rings = RINGS.lock();
    Ok(match rings.entry(groups) {
        Entry::Occupied(known) => known.get(),
        // `Ring::new` limits the number of groups, and so the number of rings.
        Entry::Vacant(new) => new.insert(Box::leak(Box::new(Ring::new(groups)?))),
    })
}

impl Shared {
    pub(super) fn new(config: ClientConfig, tls: Option<Tls>) -> Arc<Self> {
        let routes = Routes::new(&config.endpoints);
        Arc::new(Self {
            config,
            tls,
            routes,
            cancelled_waits: TaskTracker::new(),
            sessions: Sessions::default(),
            order: Order::default(),
            handovers: Handovers::default(),
            unreleased: Unreleased::default(),
            ephemeral_keys: EphemeralKeys::default(),
            batching: Batching::default(),
            returning: watch::Sender::new(0),
            calls_lost_to_outages: AtomicU64::new(0),
            holds_leases: AtomicBool::new(false),
            cluster: OnceLock::new(),
        })
    }

    /// The group of a request. None before the first connection, and if the request concerns only one node.
    pub(super) fn group_of(&self, request: &Request) -> Option<u32> {
        self.cluster.get().and_then(|cluster| cluster.ring.group_of_request(request))
    }

    /// The mapping from names to groups. None before the first connection.
    pub(super) fn ring(&self) -> Option<&Ring> {
        self.cluster.get().map(|cluster| cluster.ring)
    }

    /// The hello of every connection. After the first welcome it names the cluster: an address may have passed to a node of
    /// another one.
    pub(super) fn hello(&self) -> Hello {
        let cluster_id = self.cluster.get().map_or(0, |cluster| cluster.id);
        Hello { cluster_id, ..Hello::client(&self.config.name, self.config.credentials.clone()) }
    }

    /// Returns the connection to an endpoint for a request that another one can take as well. Only the configured endpoints can refuse the
    /// client for good: one address may lead to another cluster or to another program, and the next one to the right node.
    pub(super) async fn connection(&self, endpoint: &Endpoint, until: Instant) -> Result<Arc<Connection>, Error> {
        if let Some(connection) = endpoint.open_connection().filter(|_| self.cluster.get().is_some()) {
            return Ok(connection);
        }
        let is_configured = self.routes.is_configured(endpoint);
        self.connection_to_chosen(endpoint, self.share(endpoint, until)).await.map_err(|error| {
            let has_others = || !self.routes.configured().iter().all(|other| other.is_foreign());
            match error.code {
                ErrorCode::WrongCluster if self.cluster.get().is_some() && has_others() => {}
                code if code.outcome() == Outcome::Refused && !is_configured => {}
                _ => return error,
            }
            Error { code: ErrorCode::Unreachable, ..error }
        })
    }

    /// The end of an endpoint's share of the time until `until`. If there are others to try, it gets half, because an
    /// address that swallows packets would use up all of it.
    pub(super) fn share(&self, endpoint: &Endpoint, until: Instant) -> Instant {
        let is_candidate = |other: &Arc<Endpoint>| other.address() != endpoint.address() && !other.is_gone();
        let has_others = !self.routes.is_configured(endpoint) || self.routes.configured().iter().any(is_candidate);
        if has_others { until - until.saturating_duration_since(clock::now()) / 2 } else { until }
    }

    /// Returns the connection to an endpoint, and opens one if necessary.
    pub(super) async fn connection_to_chosen(
        &self,
        endpoint: &Endpoint,
        until: Instant,
    ) -> Result<Arc<Connection>, Error> {
        let connection = match endpoint.open_connection() {
            Some(connection) => connection,
            None => Box::pin(async { endpoint.connection(&self.hello(), self.tls.as_ref(), until).await }).await?,
        };
        if self.cluster.get().is_none() {
            let welcome = connection.welcome();
            let _ = self.cluster.set(Cluster { id: welcome.cluster_id, ring: shared_ring(welcome.groups)? });
        }
        Ok(connection)
    }

    /// The endpoint for a cache request: the chosen one or, while that is gone, the new address of its node. If the request fails over and
    /// that node is avoided, it is the one whose last failure is longest ago.
    pub(super) fn cache_or_next(self: &Arc<Self>, chosen: &Arc<Endpoint>, fails_over: bool) -> Arc<Endpoint> {
        if !chosen.health.is_avoided() {
            return chosen.clone();
        }
        let own = self.routes.moved(chosen).filter(|moved| !moved.is_gone()).unwrap_or_else(|| chosen.clone());
        let others = self.routes.configured().iter().filter(|_| fails_over);
        others.clone().chain([chosen]).for_each(|endpoint| self.try_again(endpoint));
        let best = [&own]
            .into_iter()
            .chain(others)
            .min_by_key(|node| (node.is_gone(), node.health.is_in_doubt(), node.health.failed_at()));
        best.unwrap_or(chosen).clone()
    }

    /// After a node has refused a cache request, asks the other nodes for their status, and waits for the first result.
    /// A healthy node refuses too if its leader has frozen, and a write that failed over to that leader would end as
    /// unknown. So nodes that have answered are preferred.
    pub(super) async fn check_others(self: &Arc<Self>, refusing: &Endpoint, until: Instant) {
        if refusing.health.is_avoided() {
            return;
        }
        let is_candidate = |other: &&Arc<Endpoint>| other.address() != refusing.address() && !other.health.is_avoided();
        let others = Vec::from_iter(self.routes.configured().iter().filter(is_candidate));
        let checked = Arc::new(Notify::new());
        for &other in &others {
            other.health.set_in_doubt(true);
            let (shared, other, checked) = (self.clone(), other.clone(), checked.clone());
            tokio::spawn(boxed(async move {
                shared.status_of(&other).await;
                other.health.set_in_doubt(false);
                checked.notify_one();
            }));
        }
        refusing.health.avoid();
        if !others.is_empty() {
            let _ = timeout_at(self.share(refusing, until).min(clock::now() + DOUBT_FOR), checked.notified()).await;
        }
    }

    /// Finds out in the background whether a node that is avoided is ready again.
    fn try_again(self: &Arc<Self>, endpoint: &Arc<Endpoint>) {
        if !endpoint.health.is_poll_due() {
            return;
        }
        let (shared, endpoint) = (self.clone(), endpoint.clone());
        tokio::spawn(boxed(async move {
            let Some(status) = shared.status_of(&endpoint).await else { return };
            endpoint.health.note_answer();
            if status.outside.is_empty() && status.groups.iter().all(|group| group.ready) {
                endpoint.health.note_ready();
            }
        }));
    }

    /// The status of one node, for work in the background.
    pub(super) async fn status_of(&self, endpoint: &Endpoint) -> Option<Arc<NodeStatus>> {
        let until = || clock::now() + Duration::from_millis(HANDSHAKE_MS_MAX);
        self.connection_to_chosen(endpoint, until()).await.ok()?.recent_status(until()).await
    }

    /// Connects to the first endpoint whose node takes part, or else to the first that accepts the client, and asks for the leaders.
    pub(super) async fn connect(self: &Arc<Self>) -> Result<(), Error> {
        let until = clock::now() + self.config.deadline;
        let mut backoff = Backoff::default();
        loop {
            let mut errors = Vec::new();
            let mut outsider = None;
            for (index, endpoint) in self.routes.configured().iter().enumerate() {
                match self.meet(endpoint, until).await {
                    Ok(LeadersReply::Nothing | LeadersReply::Leaders) => {
                        self.start_polling_members();
                        return Ok(());
                    }
                    Ok(LeadersReply::Outside(status)) => outsider = outsider.or(Some((index, status))),
                    Err(error) => errors.push(error),
                }
                self.routes.forget(None, endpoint);
            }
            if let Some((index, status)) = outsider {
                for down in &self.routes.configured()[..index] {
                    self.routes.forget(None, down);
                }
                self.routes.learn_all(&status, &self.routes.configured()[index]);
                self.start_polling_members();
                return Ok(());
            }
            let refused = errors.iter().find(|error| error.code.outcome() == Outcome::Refused);
            let resume = clock::now() + backoff.next_in_outage();
            if refused.is_some() || !self.config.retry || resume >= until {
                let mut all: Vec<_> = errors.iter().map(|error| error.message.as_str()).collect();
                all.dedup();
                let code = refused.unwrap_or(&errors[0]).code;
                let hint = refused.map_or("", |refusal| &refusal.hint);
                return Err(Error::new(code, all.join("; ")).with_hint(hint));
            }
            sleep_until(resume).await;
        }
    }

    fn start_polling_members(self: &Arc<Self>) {
        if self.config.retry && self.routes.members() > 0 {
            tokio::spawn(boxed(poll_members(Arc::downgrade(self))));
        }
    }

    /// Asks at an endpoint for the leaders. If its node takes no part and has another address, a load balancer may have a better node.
    async fn meet(&self, endpoint: &Arc<Endpoint>, until: Instant) -> Result<LeadersReply, Error> {
        let mut reply = self.ask_for_leaders(endpoint, until).await?;
        for _ in 1..BALANCER_ATTEMPTS_MAX {
            let LeadersReply::Outside(status) = &reply else { break };
            if !self.config.retry || status.nodes.iter().any(|listed| listed.client == endpoint.address()) {
                break;
            }
            if let Ok(next) = self.ask_for_leaders(endpoint, until).await {
                reply = next;
            }
        }
        Ok(reply)
    }

    /// Learns the leaders from a node's status. Getting no status is no error: any node forwards requests, at the cost
    /// of a hop.
    async fn ask_for_leaders(&self, endpoint: &Arc<Endpoint>, until: Instant) -> Result<LeadersReply, Error> {
        let connection = self.connection(endpoint, until).await?;
        let answer = match connection.take_first_status() {
            Some(status) => Ok(Response::Status(*status)),
            None => connection.call(RequestHeader::default(), &Status {}.into(), self.share(endpoint, until)).await,
        };
        let Ok(Response::Status(status)) = answer else { return Ok(LeadersReply::Nothing) };
        if !status.outside.is_empty() {
            endpoint.leave_outsider();
            return Ok(LeadersReply::Outside(Box::new(status)));
        }
        self.routes.learn_all(&status, endpoint);
        Ok(LeadersReply::Leaders)
    }

    /// Asks for the nodes and leaders. With `retry`, it goes on to other nodes until one answers that takes part.
    async fn refresh(&self) {
        let until = clock::now() + self.config.deadline;
        for _ in 0..self.routes.configured().len() + 2 * self.routes.members() {
            let endpoint = self.routes.preferred();
            let answered = matches!(self.ask_for_leaders(&endpoint, until).await, Ok(LeadersReply::Leaders));
            if answered || !self.config.retry || clock::now() >= until {
                return;
            }
            self.routes.forget(None, &endpoint);
        }
    }

    fn refresh_in_background(self: &Arc<Self>) {
        self.routes.configured().iter().for_each(|endpoint| self.try_again(endpoint));
        let weak = Arc::downgrade(self);
        tokio::spawn(boxed(async move {
            if let Some(shared) = weak.upgrade() {
                shared.refresh().await;
                for successor in shared.routes.successors() {
                    drop(shared.connection(&successor, clock::now() + shared.config.deadline).await);
                }
            }
        }));
    }

    /// Asks for the leaders in the background if that of the group is unknown, at most once a second.
    pub(super) fn refresh_leaders(self: &Arc<Self>, group: Option<u32>) {
        if self.routes.wants_refresh(group) {
            self.refresh_in_background();
        }
    }

    /// Asks in the background where the nodes are, at most once a second.
    pub(super) fn refresh_members(self: &Arc<Self>) {
        if self.routes.members() > 1 && self.routes.may_refresh() {
            self.refresh_in_background();
        }
    }

    /// Whether the client uses the sessions that nodes offer. An offer may be out of date, which takes a retry.
    fn takes_offers(&self) -> bool {
        let has_usual_timeout = self.config.session_timeout == Duration::from_millis(OFFERED_SESSION_MS.into());
        self.config.session && self.config.retry && has_usual_timeout
    }

    /// Lets a new client's commands go through the node that it is connected to, while it connects to the group's leader.
    /// One hop between nodes is quicker than a handshake. Returns whether this command is the first to take that detour.
    pub(super) fn avoid_handshake(self: &Arc<Self>, group: u32, may_detour: bool) -> bool {
        if !self.takes_offers() {
            return false;
        }
        let Some(leader) = self.routes.postpone_leader(group, may_detour) else { return false };
        let shared = self.clone();
        tokio::spawn(boxed(
            async move { drop(shared.connection(&leader, clock::now() + shared.config.deadline).await) },
        ));
        true
    }

    /// A session that is kept alive from now on.
    fn start_session(
        self: &Arc<Self>,
        group: u32,
        purpose: Purpose,
        id: u64,
        sent: LeaseTime,
        timeout_ms: u32,
    ) -> Arc<Session> {
        let timeout = Duration::from_millis(timeout_ms.into());
        let session = Session::new(id, sent, timeout);
        let task =
            tokio::spawn(boxed(keep_alive(Arc::downgrade(self), Arc::downgrade(&session), group, purpose, timeout)));
        session.set_keep_alive(task.abort_handle());
        session
    }

    /// Returns the session for a group's commands of this purpose, and opens one over this connection if necessary.
    pub(super) async fn session(
        self: &Arc<Self>,
        group: u32,
        purpose: Purpose,
        connection: &Connection,
        until: Instant,
    ) -> Result<Arc<Session>, Failure> {
        let slot = self.sessions.slot(group, purpose);
        let unreachable = |message: String| Failure::NotSent(Error::new(ErrorCode::Unreachable, message));
        let Ok(mut slot) = timeout_at(until, slot.lock()).await else {
            return Err(unreachable(format!("no session could be opened in group {group} in time")));
        };
        if let Some(session) = &*slot {
            return Ok(session.clone());
        }
        if purpose == Purpose::Commands
            && self.takes_offers()
            && let Some(offer) = connection.take_offer(group)
        {
            let session = self.start_session(group, purpose, offer.session, LeaseTime::now(), OFFERED_SESSION_MS);
            session.open_with_commands(offer.opens);
            return Ok(slot.insert(session).clone());
        }
        let timeout_ms = u32::try_from(self.config.session_timeout.as_millis()).unwrap_or(SESSION_MS_MAX);
        let request = OpenSession { group, timeout_ms }.into();
        let sent = LeaseTime::now();
        match connection.call(RequestHeader::default(), &request, until).await {
            Ok(Response::OpenSession(opened)) => {
                let session = self.start_session(group, purpose, opened.session, sent, opened.timeout_ms);
                Ok(slot.insert(session).clone())
            }
            Ok(other) => Err(unreachable(format!("OpenSession was answered as {:?}", other.command()))),
            // Perhaps a session was opened after all. It is harmless, because no command uses it.
            Err(Failure::Node(error)) if error.code.outcome() != Outcome::Unknown => Err(Failure::Node(error)),
            Err(failure) => Err(unreachable(format!("no session in group {group}: {}", failure.into_error()))),
        }
    }
}

/// Keeps the list of nodes up to date until the client is dropped.
async fn poll_members(shared: Weak<Shared>) {
    loop {
        tokio::time::sleep(POLL_MEMBERS_EVERY).await;
        let Some(shared) = shared.upgrade() else { return };
        shared.refresh_members();
    }
}

/// Keeps a session alive until it is dropped or the cluster reports that it has ended.
async fn keep_alive(shared: Weak<Shared>, session: Weak<Session>, group: u32, purpose: Purpose, timeout: Duration) {
    let pause = (timeout / KEEP_ALIVES_PER_TIMEOUT).max(Duration::from_millis(1));
    let (mut next, mut backoff) = (clock::now() + pause, Backoff::default());
    loop {
        sleep_until(next).await;
        let (Some(shared), Some(session)) = (shared.upgrade(), session.upgrade()) else { return };
        let sent = LeaseTime::now();
        // Skip the keep-alive if a command has renewed the session lately, as a waiting acquire does. That acquire
        // holds `acked_below` back, so the cluster would have to store the answer to each keep-alive.
        if let Some((alive, _)) = session.alive().filter(|(alive, _)| sent < *alive + pause) {
            next = (alive + pause).awake();
            continue;
        }
        next = clock::now() + pause;
        let until = next;
        let number = session.begin_beyond_window();
        let endpoint = shared.routes.leader_or_preferred(Some(group));
        let result = match shared.connection(&endpoint, until).await {
            Ok(connection) => connection.call(number.header(), &KeepAlive { group }.into(), until).await,
            Err(error) => Err(Failure::NotSent(error)),
        };
        match result {
            Ok(_) => {
                session.renew(sent);
                backoff = Backoff::default();
            }
            Err(Failure::Node(error)) if error.code == ErrorCode::SessionExpired => {
                session.end();
                shared.sessions.leave(group, purpose, &session).await;
                return;
            }
            Err(_) => {
                shared.routes.forget(Some(group), &endpoint);
                next = next.min(clock::now() + (pause / ATTEMPTS_PER_KEEP_ALIVE).min(backoff.next_in_outage()));
            }
        }
    }
}
