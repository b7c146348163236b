//! A crowd of hostile connections to every port of a node that is open to all: silent ones, halves of everything, and clients that read no
//! answer.
//!
//! A process may have fewer open files than the crowd needs. So this test starts itself several times, and a variable says which part of
//! the crowd each process is.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Semaphore, watch};
use trine_protocol::cache::{Get, Put};
use trine_protocol::client::Client;
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::Frame;
use trine_protocol::handshake::Hello;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::queue::Enqueue;
use trine_testkit::cluster::Cluster;
use trine_testkit::ports::{CLIENT, LOCK_HTTP, PEER};
use trine_testkit::process::{Process, resident_bytes};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;

/// Which part of the crowd this process is, and where the node listens: for clients, for nodes and for HTTP.
const PART: &str = "STRANGERS_PART";
const NAME: &str = "a_crowd_of_strangers_takes_the_memory_that_is_stated_and_keeps_nobody_out";
/// Processes, and the connections that each keeps open.
const PARTS: usize = 2;
const CONNECTIONS: usize = 10_000;
/// Connections that one process opens at the same time.
const OPENING_MAX: usize = 64;
/// Pause before a connection is opened again that the node has closed.
const PAUSE: Duration = Duration::from_secs(5);
/// The longest that it takes to open all connections, on a busy machine.
const OPENING_WITHIN: Duration = Duration::from_secs(150);
/// The longest that a crowd lasts whose test has been killed.
const LASTS: Duration = Duration::from_secs(240);

/// The memory that docs/reference/security.md allows strangers: for requests and answers, and for each connection.
const STATED: (u64, u64) = (256 * 1024 * 1024, 32 * 1024);
/// Calls of a client, of which the slowest in a hundred is compared, and how many clients make them.
const CALLS: usize = 250;
const CLIENTS: usize = 4;
/// The allowance for a busy machine.
const SLACK: Duration = Duration::from_millis(20);
/// A value of the largest size, for those who do not read it.
const LARGE: &str = "large";

/// A hostile connection's behaviour.
#[derive(Clone, Copy, Debug)]
enum Hostile {
    /// Says hello, and nothing more.
    Greets,
    /// Says nothing at all to the port for clients, or to that for nodes.
    IsSilent,
    IsNoNode,
    /// Sends half of a request's head.
    HalfHead,
    /// Sends most of a large frame or body.
    HalfFrame,
    HalfBody,
    /// Asks for large values and reads none.
    ReadsNothing,
    ReadsNoHttp,
}

impl Hostile {
    fn of(number: usize) -> Self {
        match number % 20 {
            0..12 => Self::Greets,
            12..16 => Self::HalfHead,
            16 => Self::IsSilent,
            17 | 18 => Self::IsNoNode,
            _ => [Self::HalfFrame, Self::HalfBody, Self::ReadsNothing, Self::ReadsNoHttp][number / 20 % 4],
        }
    }

    /// Its bytes, in one piece.
    fn says(self) -> Vec<u8> {
        let most = VALUE_BYTES_MAX * 9 / 10;
        let frames = |requests: &[Frame]| {
            let hello = Hello::client("stranger", Bytes::new()).to_frame();
            let all = std::iter::once(&hello).chain(requests);
            all.flat_map(|frame| frame.to_bytes().expect("a frame").to_vec()).collect::<Vec<u8>>()
        };
        let header = RequestHeader::default();
        match self {
            Self::IsSilent | Self::IsNoNode => Vec::new(),
            Self::Greets => frames(&[]),
            Self::HalfHead => b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n".to_vec(),
            Self::HalfFrame => {
                let put = Put { key: "half".into(), value: vec![7; VALUE_BYTES_MAX].into(), ..Put::default() };
                let mut bytes = frames(&[Frame::request(1, &header, &put.into())]);
                bytes.truncate(most);
                bytes
            }
            Self::HalfBody => {
                let head =
                    format!("POST /enqueue HTTP/1.1\r\nhost: localhost\r\ncontent-length: {VALUE_BYTES_MAX}\r\n\r\n");
                [head.into_bytes(), vec![b' '; most]].concat()
            }
            Self::ReadsNothing => {
                let get = |id| Frame::request(id, &header, &Get { key: LARGE.into() }.into());
                frames(&(1..=16).map(get).collect::<Vec<_>>())
            }
            Self::ReadsNoHttp => {
                format!("GET /cache/read?key={LARGE} HTTP/1.1\r\nhost: localhost\r\n\r\n").repeat(4).into_bytes()
            }
        }
    }

    /// Connects from an address that it shares with others of its kind.
    async fn connect(self, number: usize, [client, peer, http]: [SocketAddr; 3]) -> std::io::Result<TcpStream> {
        let to = match self {
            Self::IsNoNode => peer,
            Self::HalfHead | Self::HalfBody | Self::ReadsNoHttp => http,
            _ => client,
        };
        // One host is a few clients, and many hosts pose as nodes.
        let hosts = if to == peer { 32 } else { 4 };
        let host = u8::try_from(1 + number % hosts).expect("a few hosts");
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::from((Ipv4Addr::new(127, 0, 1 + u8::from(to == peer), host), 0)))?;
        socket.connect(to).await
    }

    /// Stays connected for ever, without reading more than it has to.
    async fn run(self, number: usize, to: [SocketAddr; 3], opening: Arc<Semaphore>, connected: watch::Sender<usize>) {
        let mut is_counted = false;
        loop {
            let permit = opening.acquire().await.expect("nobody closes it");
            let stream = self.connect(number, to).await;
            if let Ok(mut stream) = stream {
                drop(permit);
                if !std::mem::replace(&mut is_counted, true) {
                    connected.send_modify(|count| *count += 1);
                }
                // The node may refuse to take all of it.
                let _ = tokio::time::timeout(PAUSE, stream.write_all(&self.says())).await;
                let reads = !matches!(self, Self::ReadsNothing | Self::ReadsNoHttp);
                while reads && stream.read(&mut [0; 512]).await.is_ok_and(|bytes| bytes > 0) {}
                if !reads {
                    let _ = stream.ready(Interest::ERROR).await;
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// One part of the crowd, until its process is killed.
async fn crowd(part: &str) {
    let words: Vec<&str> = part.split(' ').collect();
    let first = words[0].parse::<usize>().expect("a number") * CONNECTIONS;
    let to = [1, 2, 3].map(|word: usize| words[word].parse::<SocketAddr>().expect("an address"));
    let opening = Arc::new(Semaphore::new(OPENING_MAX));
    let (connected, mut count) = watch::channel(0);
    for number in first..first + CONNECTIONS {
        tokio::spawn(Hostile::of(number).run(number, to, Arc::clone(&opening), connected.clone()));
    }
    let all = tokio::time::timeout(LASTS, count.wait_for(|count| *count == CONNECTIONS)).await;
    assert!(all.is_ok(), "only {} are connected", *connected.borrow());
    println!("all are connected");
    tokio::time::sleep(LASTS).await;
}

/// The time of the slowest in a hundred calls, which several clients make at the same time.
async fn slowest(clients: &[Client]) -> Duration {
    let mut times = Vec::new();
    let calls = clients.iter().map(|client| async move {
        let mut times = Vec::with_capacity(CALLS);
        for number in 0..CALLS {
            let began = wait::now();
            if number % 2 == 0 {
                let enqueue = Enqueue { queue: "orders".into(), body: vec![7; 100].into(), ..Enqueue::default() };
                client.call(enqueue).await.expect("others are served");
            } else {
                client.call(Get { key: format!("key{number}") }).await.expect("others are served");
            }
            times.push(began.elapsed());
        }
        times
    });
    for of_client in futures_util::future::join_all(calls).await {
        times.extend(of_client);
    }
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

/// The same when other programs of this machine disturb the least.
async fn undisturbed(clients: &[Client]) -> Duration {
    let mut best = slowest(clients).await;
    for _ in 0..2 {
        best = best.min(slowest(clients).await);
    }
    best
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: opens 20,000 connections and compares latencies"]
async fn a_crowd_of_strangers_takes_the_memory_that_is_stated_and_keeps_nobody_out() {
    if let Ok(part) = std::env::var(PART) {
        return crowd(&part).await;
    }
    let mut cluster = Cluster::start_in(Sandbox::alone(TRINE), &[]).await;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(cluster.sandbox.patient_client(&[1]).await);
    }
    let value = Put { key: LARGE.into(), value: vec![7; VALUE_BYTES_MAX].into(), ..Put::default() };
    clients[0].call(value).await.expect("a write");
    slowest(&clients).await;
    let alone = undisturbed(&clients).await;
    let before = resident_bytes(cluster.node(1).pid());

    let began = wait::now();
    let program = std::env::current_exe().expect("this program");
    let at = [CLIENT, PEER, LOCK_HTTP].map(|family| cluster.sandbox.address(family, 1).to_string()).join(" ");
    let parts: Vec<Process> = (0..PARTS)
        .map(|part| {
            let variable = format!("{PART}={part} {at}");
            let arguments = [variable.as_str(), program.to_str().expect("UTF-8"), "--ignored", NAME, "--nocapture"];
            Process::start("env", cluster.sandbox.folder(), &format!("crowd{part}"), arguments)
        })
        .collect();
    wait::until("the crowd", OPENING_WITHIN, async || {
        parts.iter().all(|part| part.printed().contains("all are connected")).then_some(())
    })
    .await;
    println!("20,000 connections after {:?}", began.elapsed());

    let beside = undisturbed(&clients).await;
    let taken = resident_bytes(cluster.node(1).pid()).saturating_sub(before);
    println!("the slowest in a hundred calls: {alone:?} alone, {beside:?} beside the crowd, which takes {taken} bytes");
    let (requests, connection) = STATED;
    let stated = requests + connection * (PARTS * CONNECTIONS) as u64;
    assert!(taken <= stated, "{taken} bytes, and {stated} are stated");
    assert!(beside <= 2 * alone + SLACK, "{alone:?} alone, {beside:?} beside the crowd");
    let newcomer = cluster.sandbox.patient_client(&[1]).await;
    newcomer.status().await.expect("a newcomer finds a slot");

    let began = wait::now();
    cluster.node(1).kill();
    cluster.restart(1);
    cluster.sandbox.ready(&[1]).await;
    println!("node1 is back after {:?}", began.elapsed());
    drop(parts);
}
