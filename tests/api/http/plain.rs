//! The REST service on free ports, with a client that sends exactly what a test writes.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use trine_http::http::{RestOptions, serve};
use trine_testkit::http::Answer;

use crate::support::fake::Fake;

/// A running service and the node behind it.
pub(crate) struct Service {
    pub(crate) node: Fake,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) shutdown: CancellationToken,
    pub(crate) task: JoinHandle<()>,
}

impl Service {
    pub(crate) async fn start(options: RestOptions) -> Self {
        let mut listeners = Vec::new();
        for _ in 0..3 {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
        let node = Fake::new();
        let shutdown = CancellationToken::new();
        let task = tokio::spawn(serve(listeners, node.clone(), options, shutdown.clone()));
        Self { node, addresses, shutdown, task }
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.addresses[0]).await.unwrap()
    }

    /// Sends a request with more headers, each of which ends in a line break.
    pub(crate) async fn ask_at(
        &self,
        at: SocketAddr,
        method: &str,
        target: &str,
        headers: &str,
        body: &[u8],
    ) -> Answer {
        let mut stream = TcpStream::connect(at).await.unwrap();
        let length = body.len();
        let head = format!(
            "{method} {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n"
        );
        stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
        read(&mut stream).await
    }

    pub(crate) async fn ask(&self, method: &str, target: &str, body: &str) -> Answer {
        self.ask_at(self.addresses[0], method, target, "", body.as_bytes()).await
    }

    pub(crate) async fn get(&self, target: &str) -> Answer {
        self.ask("GET", target, "").await
    }

    pub(crate) async fn post(&self, target: &str, body: &str) -> Answer {
        self.ask("POST", target, body).await
    }
}

/// Reads the answer to one request, after which the service must close the connection.
pub(crate) async fn read(stream: &mut TcpStream) -> Answer {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.unwrap();
    Answer::parse(&bytes)
}
