//! Sends messages to other nodes: each peer has a queue and a connection.
//!
//! ```text
//!            +--> connecting --handshake--> connected --+
//!            |        |                         |       |
//!            |      failed                 failed, silent, or asked to stop
//!            |        v                         |
//!            +---- waiting <--------------------+
//! ```
//!
//! While a peer is not connected, its task discards the peer's messages, and tries its possible addresses in turn.
//!
//! A ping carries this node's *news*, which say whether it is short of space, and its *age*, a counter by which peers
//! notice an old copy of its disk. An *inquiry* is a question to a peer, such as for its status, over a connection of
//! its own.
//!
//! # Invariants
//! - A connection is closed if nothing arrives on it for [`Silence::max`]. A ping goes out every
//!   [`Silence::ping_every`], and the other side must answer. A ping's id is the sender's wall clock.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use ::metrics::Gauge;
use bytes::Bytes;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;
use trine_gateway::inquiry::{Question, Report};
use trine_gateway::log_limit;
use trine_gateway::vitals::{Link, Recent};
use trine_primitives::ids::{GroupId, Incarnation, NodeId};
use trine_protocol::build::{Build, Life, introduction_of_sender};
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::{Hello, Welcome};
use trine_protocol::{Error, ErrorCode};
use trine_replica::message::GroupMessage;
use trine_runtime::clock;
use trine_telemetry::metrics;
use trine_tls::{Dialer, Socket};

use super::inquiry::NoReport;
use super::lanes::{Lanes, Queued};
use super::outage::Outage;
use super::{Age, PeerHandler, batch};
use crate::native::{Connection, NodeIdentity};

const LOG_TARGET: &str = "trine::api::native::peer::outgoing";

/// Messages that wait for one peer, in each lane; further ones are dropped. Appends and new work have their windows, so
/// the limit is only reached if the peer does not read.
pub const QUEUE_MESSAGES_MAX: usize = 65_536;
/// Decayed sum of the messages of recent frames, in which each frame counts half as much as the next one. From this
/// value on, the task yields once before it sends, so that concurrent messages share a frame. Single messages
/// let the sum fall to 2.
const SHARED_RECENT_MIN: usize = 3;
/// Messages taken from the queue at a time.
const TAKE_MAX: usize = 1024;
/// Unsent bytes above which only control messages enter the write buffer. They wait behind what is in there.
const WRITE_BUFFER_BYTES_MAX: usize = 512 * 1024;
/// Unsent bytes above which those wait too: the peer does not read. That is more than the largest frame.
const STALLED_BYTES: usize = 8 * 1024 * 1024;
/// Time allowed for a connection and its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest and longest pause between two attempts. The longest is below the time for which a new node listens before
/// it founds a cluster.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// When a peer counts as gone.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    /// Time between two pings.
    pub ping_every: Duration,
    /// Time without a byte from the peer after which its connection is closed.
    pub max: Duration,
}

impl Default for Silence {
    fn default() -> Self {
        Self { ping_every: Duration::from_secs(1), max: Duration::from_secs(5) }
    }
}

/// The milliseconds that the last pings took.
type RoundTrips = Recent<9>;

/// Takes messages for other nodes. Never waits.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    queues: Arc<RwLock<BTreeMap<NodeId, PeerQueue>>>,
    dialer: Dialer,
}

/// One peer's queue. Dropping it stops the peer's task.
#[derive(Debug)]
struct PeerQueue {
    address: String,
    sender: mpsc::Sender<Queued>,
    /// Whether the peer is connected without TLS.
    is_plain: Arc<AtomicBool>,
    link: watch::Receiver<Link>,
    is_back: Arc<Notify>,
}

impl Outbox {
    /// Creates an outbox with these peers, and returns the sender of each.
    pub fn new(peers: impl IntoIterator<Item = (NodeId, String)>) -> (Self, Vec<PeerSender>) {
        let outbox = Self::default();
        let senders = outbox.set(peers.into_iter().collect());
        (outbox, senders)
    }

    /// An outbox without peers, which connects through this dialer.
    pub fn over(dialer: Dialer) -> Self {
        Self { dialer, ..Self::default() }
    }

    /// Replaces the peers, and returns the senders of those that are new or have a new address. The senders of removed
    /// peers exit by themselves.
    pub fn set(&self, peers: BTreeMap<NodeId, String>) -> Vec<PeerSender> {
        let mut queues = self.queues.write().unwrap_or_else(PoisonError::into_inner);
        queues.retain(|node, queue| peers.get(node) == Some(&queue.address));
        let mut senders = Vec::new();
        for (node, address) in peers {
            if queues.contains_key(&node) {
                continue;
            }
            let (sender, queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
            let is_plain = Arc::default();
            let link = watch::Sender::new(Link::default());
            let is_back = Arc::default();
            let peer = PeerQueue {
                address: address.clone(),
                sender,
                is_plain: Arc::clone(&is_plain),
                link: link.subscribe(),
                is_back: Arc::clone(&is_back),
            };
            queues.insert(node, peer);
            let connected = metrics::peer_connected(node.as_str());
            let dialer = self.dialer.clone();
            let silence = Silence::default();
            senders.push(PeerSender {
                node,
                address,
                queue,
                connected,
                silence,
                dialer,
                had_tls: false,
                is_plain,
                link,
                is_back,
            });
        }
        senders
    }

    /// One future for each peer, which asks the peer the question.
    pub(crate) fn inquire<'a>(
        &self,
        own: &'a NodeIdentity,
        question: &'a Question,
    ) -> Vec<impl Future<Output = Option<Report>> + use<'a>> {
        let queues = self.queues.read().unwrap_or_else(PoisonError::into_inner);
        queues
            .iter()
            .map(|(node, queue)| {
                super::inquiry::ask(self.way(Some(queue)), *node, queue.address.clone(), own, question)
            })
            .collect()
    }

    /// Asks one peer.
    pub(crate) async fn inquire_of(&self, node: NodeId, own: &NodeIdentity, question: &Question) -> Option<Report> {
        let address = self.queues.read().unwrap_or_else(PoisonError::into_inner).get(&node)?.address.clone();
        self.inquire_at(node, address, own, question).await
    }

    /// Asks one node, which need not be a peer yet.
    pub(crate) async fn inquire_at(
        &self,
        node: NodeId,
        address: String,
        own: &NodeIdentity,
        question: &Question,
    ) -> Option<Report> {
        let way = self.way(self.queues.read().unwrap_or_else(PoisonError::into_inner).get(&node));
        super::inquiry::ask(way, node, address, own, question).await
    }

    /// Asks one node for its status, and tells a node before 0.2.0 from one that does not answer. This comes before the
    /// first connection to that node, and chooses between TLS and plain text as that does.
    pub(crate) async fn ask_status(
        &self,
        node: NodeId,
        address: String,
        own: &NodeIdentity,
    ) -> Result<Report, NoReport> {
        super::inquiry::try_ask((self.dialer.clone(), false), node, address, own, &Question::Status).await
    }

    /// The dialer of an inquiry, and whether it needs TLS. The secret goes without TLS only to a peer that has such a
    /// connection anyway.
    fn way(&self, queue: Option<&PeerQueue>) -> (Dialer, bool) {
        (self.dialer.clone(), !queue.is_some_and(|queue| queue.is_plain.load(Ordering::Relaxed)))
    }

    /// Ends the pause before the next connection to a peer, which has just connected to this node.
    pub(crate) fn hear_is_back(&self, node: NodeId) {
        let queues = self.queues.read().unwrap_or_else(PoisonError::into_inner);
        queues.get(&node).inspect(|queue| queue.is_back.notify_waiters());
    }

    /// The state of the connection to each peer.
    pub(crate) fn links(&self) -> BTreeMap<String, Link> {
        let queues = self.queues.read().unwrap_or_else(PoisonError::into_inner);
        queues.iter().map(|(node, queue)| (node.to_string(), queue.link.borrow().clone())).collect()
    }

    /// The number of peers that are connected without TLS.
    pub(crate) fn plain_peers(&self) -> usize {
        let queues = self.queues.read().unwrap_or_else(PoisonError::into_inner);
        queues.values().filter(|queue| queue.is_plain.load(Ordering::Relaxed)).count()
    }

    /// Queues a message, or drops it.
    pub fn send(&self, to: NodeId, group: GroupId, message: Arc<GroupMessage>) {
        let queues = self.queues.read().unwrap_or_else(PoisonError::into_inner);
        let Some(queue) = queues.get(&to) else {
            return metrics::node().dropped_away.increment(1);
        };
        if queue.sender.try_send((group, message)).is_err() {
            metrics::node().dropped_full.increment(1);
        }
    }
}

/// Sends this node's messages to one peer.
#[derive(Debug)]
pub struct PeerSender {
    /// The other node.
    pub node: NodeId,
    /// The peer's advertised address.
    pub address: String,
    /// When the peer counts as gone.
    pub silence: Silence,
    queue: mpsc::Receiver<Queued>,
    connected: Gauge,
    dialer: Dialer,
    /// Whether the peer has spoken TLS since this node started.
    had_tls: bool,
    is_plain: Arc<AtomicBool>,
    link: watch::Sender<Link>,
    is_back: Arc<Notify>,
}

/// Why a connection to a peer closed or failed.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Frame(#[from] trine_protocol::frame::FrameError),
    #[error("{0}")]
    Refused(#[from] Error),
    /// This node refuses the peer.
    #[error("{0}")]
    NotAdmitted(Error),
    #[error("no answer within {0:?}")]
    Silent(Duration),
    #[error("the peer closed the connection")]
    Closed,
}

impl PeerSender {
    /// The number of queued messages.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Keeps a connection to the peer until `close`, and sends the queued messages.
    pub async fn run<H: PeerHandler>(mut self, identity: Arc<NodeIdentity>, handler: H, close: CancellationToken) {
        let mut pause = PAUSE_MIN;
        let mut failures = 0;
        let mut outage = None;
        while !close.is_cancelled() {
            let ways = handler.ways_to(self.node);
            if !ways.is_empty() {
                self.address.clone_from(&ways[failures % ways.len()]);
            }
            failures += 1;
            let way = (&self.dialer, &mut self.had_tls);
            let connection = tokio::select! {
                connection = connect(self.node, &self.address, way, &identity, &handler) => connection,
                () = discard(&mut self.queue) => return,
                () = close.cancelled() => return,
            };
            let broken = match connection {
                Ok(connection) => {
                    tracing::info!(target: LOG_TARGET, peer = %self.node, address = self.address, "connected to peer");
                    (pause, failures) = (PAUSE_MIN, 0);
                    self.connected.set(1.0);
                    self.report(None, None);
                    self.is_plain.store(!self.had_tls, Ordering::Relaxed);
                    let news = handler.news();
                    let connected_us = clock::mono_us();
                    let end = self.converse(connection, &handler, news, &close).await;
                    outage.take_if(|_| Outage::is_ended_by(connected_us, clock::mono_us()));
                    self.connected.set(0.0);
                    self.is_plain.store(false, Ordering::Relaxed);
                    match end {
                        Ok(()) => return,
                        Err(broken) => broken,
                    }
                }
                Err(broken) => broken,
            };
            self.report(Some(broken.to_string()), None);
            // A refusal by the other side concerns this node; one by this node does not.
            if let LinkError::Refused(error) = &broken {
                handler.refused(self.node, error);
            }
            self.log(outage.get_or_insert_with(|| Outage::new(clock::mono_us())), broken.to_string());
            // A peer that refuses this node, and is woken by it in turn, would otherwise be dialled without a pause.
            let was_away = matches!(broken, LinkError::Io(_));
            let waited = timeout(pause, discard(&mut self.queue));
            tokio::select! {
                () = self.is_back.notified(), if was_away => {}
                // `discard` returns only when the queue is closed, which stops this task.
                waited = waited => if waited.is_ok() { return },
                () = close.cancelled() => return,
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn log(&self, outage: &mut Outage, error: String) {
        let (peer, address, now_us) = (self.node, &self.address, clock::mono_us());
        let Some(level) = outage.level(&error, now_us) else { return };
        let Some(suppressed) = log_limit::allow("peer unreachable") else { return };
        if level == tracing::Level::WARN {
            let seconds = (now_us - outage.since_us) / 1_000_000;
            tracing::warn!(target: LOG_TARGET, %peer, address, %error, seconds, suppressed, "no connection to peer");
        } else {
            tracing::info!(target: LOG_TARGET, %peer, address, %error, suppressed, "no connection to peer");
        }
        outage.logged(error, now_us);
    }

    fn report(&self, error: Option<String>, round_trip_ms: Option<u64>) {
        self.link.send_replace(Link { address: self.address.clone(), error, round_trip_ms });
    }

    /// Sends the queued messages. Returns Ok if the node shuts down.
    async fn converse<H: PeerHandler>(
        &mut self,
        mut connection: Connection<Socket>,
        handler: &H,
        mut news: watch::Receiver<Bytes>,
        close: &CancellationToken,
    ) -> Result<(), LinkError> {
        let mut ping = tokio::time::interval(self.silence.ping_every);
        ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard_us = clock::mono_us();
        let mut dequeued: Vec<Queued> = Vec::with_capacity(TAKE_MAX);
        let mut lanes = Lanes::default();
        let mut recent = 0;
        // On one thread, the tasks that were ready have run already. A yield would put the messages behind a sync.
        let has_other_threads = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
        let mut round_trips = RoundTrips::new();
        let mut closing = pin!(close.cancelled());
        loop {
            if !lanes.is_empty() {
                put_waiting(&mut connection, &mut lanes);
            }
            tokio::select! {
                count = self.queue.recv_many(&mut dequeued, TAKE_MAX) => {
                    if count == 0 {
                        return Ok(());
                    }
                    // Under load other tasks are about to send too. Let them run first, so that the messages share a
                    // frame.
                    if has_other_threads && recent >= SHARED_RECENT_MIN {
                        tokio::task::yield_now().await;
                    }
                    while dequeued.len() < TAKE_MAX && let Ok(queued) = self.queue.try_recv() {
                        dequeued.push(queued);
                    }
                    recent = recent / 2 + dequeued.len();
                    put_new(&mut connection, &mut lanes, &mut dequeued);
                }
                progress = connection.progress(true) => {
                    let progress = progress?;
                    if progress.read > 0 {
                        heard_us = clock::mono_us();
                        listen(&mut connection, &mut round_trips)?;
                        self.report(None, round_trips.median());
                    }
                    if progress.ended {
                        return Err(LinkError::Closed);
                    }
                }
                _ = ping.tick() => {
                    if Duration::from_micros(clock::mono_us().saturating_sub(heard_us)) > self.silence.max {
                        return Err(LinkError::Silent(self.silence.max));
                    }
                    connection.put_frame(&ping_with(handler, &mut news))?;
                }
                () = changed(&mut news) => connection.put_frame(&ping_with(handler, &mut news))?,
                () = &mut closing => {
                    let error = Error::new(ErrorCode::ShuttingDown, "the node is shutting down");
                    connection.close_with(&Frame::goodbye(&error)).await;
                    return Ok(());
                }
            }
        }
    }
}

/// Waits until the news change.
async fn changed(news: &mut watch::Receiver<Bytes>) {
    if news.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// A ping with this node's age and latest news. The peer compares its wall clock with the ping's id.
fn ping_with<H: PeerHandler>(handler: &H, news: &mut watch::Receiver<Bytes>) -> Frame {
    let body = Age::of(&handler.lives()).join(&news.borrow_and_update());
    Frame { body, ..Frame::ping(clock::wall_ms()) }
}

/// Drops messages until the queue is closed.
async fn discard(queue: &mut mpsc::Receiver<Queued>) {
    while queue.recv().await.is_some() {
        metrics::node().dropped_away.increment(1);
    }
}

async fn connect<H: PeerHandler>(
    node: NodeId,
    address: &str,
    (dialer, had_tls): (&Dialer, &mut bool),
    identity: &NodeIdentity,
    handler: &H,
) -> Result<Connection<Socket>, LinkError> {
    let connecting = async {
        let stream = match dialer.connect(address, node.as_str(), had_tls).await? {
            Ok(stream) => stream,
            Err((stream, why)) => {
                let error = Error::new(ErrorCode::Unauthenticated, why);
                Connection::new(stream).close_with(&Frame::goodbye(&error)).await;
                return Err(LinkError::NotAdmitted(error));
            }
        };
        let mut connection = Connection::new(stream);
        let hello = Hello::peer(
            identity.node.as_str(),
            identity.incarnation.0,
            identity.cluster_id,
            identity.credentials.clone(),
        );
        let build = identity.build.clone();
        connection.put_frame(&build.hello_with_introduction(hello, handler.lives(), handler.introduce(node)))?;
        let frame = connection.read_frame().await?.ok_or(LinkError::Closed)?;
        let welcome = Welcome::from_frame(&frame)?;
        if welcome.node != node.as_str() || welcome.cluster_id != identity.cluster_id {
            let message =
                format!("{} of cluster {:016x} answers at this address, not {node}", welcome.node, welcome.cluster_id);
            return Err(Error::new(ErrorCode::WrongCluster, message).into());
        }
        let incarnation = Incarnation(welcome.incarnation);
        handler.admit(node, incarnation, introduction_of_sender(&frame)?).await.map_err(LinkError::NotAdmitted)?;
        handler.check_build(node, Build::of_sender(&frame)?).await.map_err(LinkError::NotAdmitted)?;
        handler.meet(node, incarnation, Life::of_sender(&frame)?).await.map_err(LinkError::NotAdmitted)?;
        Ok(connection)
    };
    timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or(Err(LinkError::Silent(CONNECT_TIMEOUT)))
}

/// Puts new messages into the write buffer as long as it has room and none waits, and the others into their lanes.
fn put_new(connection: &mut Connection<Socket>, lanes: &mut Lanes, dequeued: &mut Vec<Queued>) {
    let mut put = 0;
    while put < dequeued.len() && lanes.is_empty() && connection.waiting_bytes() < WRITE_BUFFER_BYTES_MAX {
        put += put_batch(connection, &dequeued[put..]);
    }
    for queued in dequeued.drain(..).skip(put) {
        if !lanes.push(queued) {
            metrics::node().dropped_full.increment(1);
        }
    }
}

/// Puts the waiting control messages into the write buffer, and as many of the others as it has room for.
fn put_waiting(connection: &mut Connection<Socket>, lanes: &mut Lanes) {
    if connection.waiting_bytes() >= STALLED_BYTES {
        return;
    }
    let control = lanes.take_control();
    let mut put = 0;
    while put < control.len() {
        put += put_batch(connection, &control[put..]);
    }
    while !lanes.is_empty() && connection.waiting_bytes() < WRITE_BUFFER_BYTES_MAX {
        let count = put_batch(connection, lanes.next_bulk());
        lanes.bulk_sent(count);
    }
}

/// Puts one frame with the first messages into the write buffer. Returns their number, which is at least one.
fn put_batch(connection: &mut Connection<Socket>, messages: &[Queued]) -> usize {
    let mut count = 0;
    match connection.put_peer(|buffer| count = batch::put_body(buffer, messages)) {
        Ok(bytes) => {
            let sent = &metrics::node().sent;
            sent.frames.increment(1);
            sent.bytes.increment(bytes as u64);
            sent.messages.increment(count as u64);
        }
        // The limits of a message's parts should prevent that.
        Err(error) => {
            metrics::node().dropped_full.increment(1);
            if let Some(suppressed) = log_limit::allow("message too large") {
                let (group, _) = messages[0];
                tracing::error!(target: LOG_TARGET, %group, %error, suppressed, "a message between nodes was dropped");
            }
        }
    }
    count
}

/// Reads the answers on a connection that carries messages in one direction: pongs, and a goodbye.
fn listen(connection: &mut Connection<Socket>, round_trips: &mut RoundTrips) -> Result<(), LinkError> {
    while let Some(frame) = connection.take_frame()? {
        match frame.kind {
            Kind::Pong => round_trips.add(clock::wall_ms().saturating_sub(frame.id)),
            Kind::Goodbye => return Err(frame.decode_error()?.into()),
            other => {
                let message = format!("a listening peer may not send a frame of the kind {}", other.name());
                return Err(Error::new(ErrorCode::BadFrame, message).into());
            }
        }
    }
    Ok(())
}
