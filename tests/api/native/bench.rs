//! A listener on a free port with a fake gateway behind it, and a client that can send anything.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trine::native::{Connection, NodeIdentity, Permits, listener, session};
use trine_gateway::request_memory::RequestMemory;
use trine_gateway::{CallOptions, Credentials, Gateway, Pushes};
use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::cache::{Got, LineState, Source, Version};
use trine_protocol::cluster::NodeStatus;
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::{Hello, Welcome};
use trine_protocol::queue::{Delivery, Dequeued, Enqueued};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::claim::Won;
use trine_tls::Acceptor;

/// Longest wait for anything that must come.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// The cluster's id.
pub(crate) const CLUSTER: u64 = 0x5eed;

/// A gateway that holds requests until the test releases them. Only a `Get` of a key such as `now3` is answered at
/// once, with so many bytes.
#[derive(Clone)]
pub(crate) struct Held {
    waiting: Arc<Mutex<BTreeMap<String, oneshot::Sender<()>>>>,
    /// The names of all requests, in the order in which they arrived.
    seen: watch::Sender<Vec<String>>,
    /// From so many requests in flight on, a client has its share.
    pub(crate) share: Arc<AtomicUsize>,
    /// The identity of the clients that connect from now on.
    pub(crate) identity: Arc<Mutex<&'static str>>,
    pub(crate) taken_back: watch::Sender<Vec<Won>>,
}

impl Held {
    pub(crate) fn new() -> Self {
        Self {
            waiting: Arc::default(),
            seen: watch::channel(Vec::new()).0,
            share: Arc::new(usize::MAX.into()),
            identity: Arc::default(),
            taken_back: watch::Sender::default(),
        }
    }

    /// Waits until so many requests have arrived, and returns their names.
    pub(crate) async fn seen(&self, count: usize) -> Vec<String> {
        let mut seen = self.seen.subscribe();
        let arrived = seen.wait_for(|seen| seen.len() >= count);
        tokio::time::timeout(PATIENCE, arrived).await.expect("they arrive").expect("the sender lives").clone()
    }

    /// How many requests have arrived so far.
    pub(crate) fn count(&self) -> usize {
        self.seen.borrow().len()
    }

    /// Answers a request.
    pub(crate) fn release(&self, name: &str) {
        let sender = self.waiting.lock().unwrap().remove(name).unwrap_or_else(|| panic!("{name} does not wait"));
        let _ = sender.send(());
    }
}

/// The name of a request: the body of an `Enqueue`, the key of a `Get`.
fn name_of(request: &Request) -> String {
    match request {
        Request::Enqueue(enqueue) => String::from_utf8(enqueue.body.to_vec()).unwrap(),
        Request::Get(get) => get.key.clone(),
        other => format!("{other:?}"),
    }
}

impl Gateway for Held {
    async fn call(&self, request: Request, _: CallOptions) -> Result<Response, Error> {
        let name = name_of(&request);
        let answer = match &request {
            Request::Enqueue(_) => Response::Enqueue(Enqueued { id: name.len() as u64, ..Enqueued::default() }),
            Request::Dequeue(_) => Response::Dequeue(Dequeued { deliveries: vec![Delivery::default()] }),
            _ => {
                let bytes = name.strip_prefix("now").and_then(|count| count.parse().ok()).unwrap_or(0);
                Response::Get(Got {
                    value: Some(vec![7; bytes].into()),
                    version: Version::default(),
                    state: LineState::S,
                    source: Source::LocalCache,
                    content_type: String::new(),
                })
            }
        };
        self.seen.send_modify(|seen| seen.push(name.clone()));
        if !name.starts_with("now") {
            let (sender, released) = oneshot::channel();
            self.waiting.lock().unwrap().insert(name, sender);
            released.await.map_err(|_| Error::new(ErrorCode::Internal, "the test is over"))?;
        }
        Ok(answer)
    }

    fn admit(&self, _: &Credentials<'_>) -> Result<Option<Self>, Error> {
        Ok(Some(self.clone()))
    }

    fn identity(&self) -> &str {
        *self.identity.lock().unwrap()
    }

    fn take_back(&self, won: Won) {
        self.taken_back.send_modify(|all| all.push(won));
    }

    fn has_its_share(&self) -> bool {
        self.waiting.lock().unwrap().len() >= self.share.load(Ordering::Relaxed)
    }

    fn listen(&self, _: u64) -> Option<Pushes> {
        None
    }

    fn status(&self) -> NodeStatus {
        unreachable!("no session asks for it")
    }

    fn readiness(&self) -> Result<(), String> {
        unreachable!("no session asks for it")
    }

    fn metrics(&self) -> String {
        unreachable!("no session asks for it")
    }
}

/// The part of a node that listens to clients.
pub(crate) struct Bench {
    pub(crate) gateway: Held,
    pub(crate) close: CancellationToken,
    address: SocketAddr,
}

/// How a node introduces itself in a handshake.
pub(crate) fn local(number: usize, credentials: &'static str) -> Arc<NodeIdentity> {
    Arc::new(NodeIdentity {
        node: NodeId::numbered(number),
        incarnation: Incarnation(number as u64),
        cluster_id: CLUSTER,
        groups: 3,
        credentials: Bytes::from(credentials),
        build: trine_protocol::build::Build::default(),
    })
}

impl Bench {
    pub(crate) async fn start() -> Self {
        Self::start_with("", 1_000).await
    }

    pub(crate) async fn start_with(credentials: &'static str, connections_max: usize) -> Self {
        Self::start_from(credentials, Permits::new(connections_max, metrics::Gauge::noop())).await
    }

    /// A node that has so many bytes for requests.
    pub(crate) async fn start_within(bytes_max: usize) -> Self {
        let permits = Permits::new(1_000, metrics::Gauge::noop());
        Self::start_from("", permits.within(RequestMemory::new(bytes_max))).await
    }

    /// A node whose port for clients has this entrance.
    pub(crate) async fn start_behind(acceptor: Acceptor) -> Self {
        Self::start_from("", Permits::new(1_000, metrics::Gauge::noop()).behind(acceptor)).await
    }

    pub(crate) async fn start_from(credentials: &'static str, permits: Permits) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let gateway = Held::new();
        let close = CancellationToken::new();
        let serve = {
            let local = local(1, credentials);
            let gateway = gateway.clone();
            let close = close.clone();
            move |connection| session::serve(connection, local.clone(), gateway.clone(), close.clone())
        };
        tokio::spawn(listener::accept(listener, permits, TaskTracker::new(), close.clone(), serve));
        Self { gateway, close, address }
    }

    /// Where the node listens.
    pub(crate) fn address(&self) -> String {
        self.address.to_string()
    }

    /// A connection before its handshake.
    pub(crate) async fn connect(&self) -> Client {
        Client::connect(&self.address()).await
    }

    /// A connection after its handshake.
    pub(crate) async fn client(&self) -> Client {
        let mut client = self.connect().await;
        let welcome = client.greet(&Hello::client("test", Bytes::new())).await.unwrap();
        assert_eq!((welcome.node.as_str(), welcome.cluster_id, welcome.groups), ("node1", CLUSTER, 3));
        client
    }
}

/// A client that can send anything.
pub(crate) struct Client {
    stream: Option<TcpStream>,
    connection: Option<Connection<TcpStream>>,
}

impl Client {
    /// A connection to any node, before its handshake.
    pub(crate) async fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self { connection: None, stream: Some(stream) }
    }

    /// Sends bytes as they are; only before the handshake.
    pub(crate) async fn send_raw(&mut self, bytes: &[u8]) {
        // The node may have closed the connection already; the test then reads its last words.
        let _ = self.stream.as_mut().expect("before the first frame").write_all(bytes).await;
    }

    /// Closes the sending half.
    pub(crate) async fn finish_sending(&mut self) {
        let _ = self.stream.as_mut().expect("before the first frame").shutdown().await;
    }

    fn connection(&mut self) -> &mut Connection<TcpStream> {
        let stream = &mut self.stream;
        self.connection.get_or_insert_with(|| Connection::new(stream.take().expect("one or the other")))
    }

    pub(crate) async fn greet(&mut self, hello: &Hello) -> Result<Welcome, Error> {
        self.send(&hello.to_frame()).await;
        let frame = self.receive().await.expect("an answer to the hello");
        Welcome::from_frame(&frame)
    }

    /// Sends a frame.
    pub(crate) async fn send(&mut self, frame: &Frame) {
        let connection = self.connection();
        connection.put_frame(frame).unwrap();
        connection.flush().await.unwrap();
    }

    /// Appends a request to the send buffer.
    pub(crate) fn put(&mut self, id: u64, request: impl Into<Request>) {
        self.connection().put_frame(&Frame::request(id, &RequestHeader::default(), &request.into())).unwrap();
    }

    /// Sends the buffer.
    pub(crate) async fn flush(&mut self) {
        self.connection().flush().await.unwrap();
    }

    /// The next frame; None if the node has closed the connection.
    pub(crate) async fn receive(&mut self) -> Option<Frame> {
        let frame = tokio::time::timeout(PATIENCE, self.connection().read_frame());
        frame.await.expect("a frame or an end").unwrap_or(None)
    }

    /// The error that the node sends before it closes the connection.
    pub(crate) async fn last_words(&mut self) -> Error {
        let frame = self.receive().await.expect("one last frame");
        assert_eq!(frame.kind, Kind::Goodbye);
        let error = frame.decode_error().unwrap();
        assert_eq!(self.receive().await, None, "nothing comes after the goodbye");
        error
    }
}

/// The bytes of a frame with any kind and body, and the right length.
pub(crate) fn raw_frame(kind: u8, command: u16, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(11 + body.len()).unwrap();
    [&length.to_be_bytes()[..], &[kind], &9_u64.to_be_bytes(), &command.to_be_bytes(), body].concat()
}
